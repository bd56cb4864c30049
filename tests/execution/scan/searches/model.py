"""Generates Boolean combinations of filters, MATCH and knn_match, and answers them naively with sets of rows."""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

#: The share of the rows that have each word.
WORDS = {"oak": 0.7, "pine": 0.45, "elm": 0.2, "yew": 0.02, "fir": 0.002, "teak": 0}
LISTED_SHOPS = (1, 4, 9, 16)


class Row(NamedTuple):
    id: int
    part: int
    shop: int
    price: int | None
    tag: str | None
    body: str | None
    place: list[float]
    v: list[float] | None


@dataclass(frozen=True, eq=False)
class Predicate:
    sql: str
    holds: Callable[[Row], bool | None]
    #: The word whose score it adds.
    word: str | None = None


@dataclass(frozen=True, eq=False)
class Nearest:
    target: list[float]
    count: int

    @property
    def sql(self) -> str:
        return f"knn_match(v, {self.target}, {self.count})"

    def score(self, row: Row) -> float:
        return 1 / (1 + math.dist(row.v, self.target) ** 2)


@dataclass(frozen=True, eq=False)
class Combination:
    operator: str
    operands: Sequence[Condition]

    @property
    def sql(self) -> str:
        return f"({'NOT ' * (self.operator == 'NOT')}{f' {self.operator} '.join(part.sql for part in self.operands)})"


Condition = Predicate | Nearest | Combination


def make_row(chance: random.Random, key: int, *, parts: int) -> Row:
    def or_null(value):
        return None if chance.random() < 0.03 else value

    words = [word for word, share in WORDS.items() if chance.random() < share for _ in range(chance.randint(1, 3))]
    return Row(
        id=key,
        part=key % parts,
        shop=chance.randrange(20),
        price=or_null(chance.randrange(1_000)),
        tag=or_null(f"t{chance.randrange(300)}"),
        body=or_null(" ".join(words + ["wood"] * chance.randint(1, 20))),
        place=[float(chance.randrange(10)), 0.0],
        v=or_null([chance.randrange(2**16) / 2**13 for _ in range(2)]),
    )


def make_match(word: str) -> Predicate:
    return Predicate(f"MATCH(body, '{word}')", lambda row: word in (row.body or ""), word)


def make_filter(chance: random.Random) -> Predicate:
    small, large = chance.randrange(20), chance.randrange(1_000)
    filters = {
        f"shop = {small}": lambda row: row.shop == small,
        f"price < {large}": lambda row: None if row.price is None else row.price < large,
        f"tag = 't{small}'": lambda row: row.tag and row.tag == f"t{small}",
        "tag LIKE '%7'": lambda row: row.tag and row.tag.endswith("7"),
        "price IS NULL": lambda row: row.price is None,
        f"id BETWEEN {4 * large} AND {5 * large}": lambda row: 4 * large <= row.id <= 5 * large,
        f"(id + shop) % {small + 2} = 0": lambda row: (row.id + row.shop) % (small + 2) == 0,
        "(shop <> 0 AND 40 / shop > 3)": lambda row: row.shop != 0 and 40 // row.shop > 3,
        "shop IN (SELECT id FROM shops)": lambda row: row.shop in LISTED_SHOPS,
        "shop NOT IN (SELECT id FROM shops)": lambda row: row.shop not in LISTED_SHOPS,
        "distance(place, [0, 0]) < 280000": lambda row: row.place[0] <= 2,
        "within(place, 'POLYGON ((3.5 -1, 7.5 -1, 7.5 1, 3.5 1, 3.5 -1))')": lambda row: 4 <= row.place[0] <= 7,
    }
    return Predicate(*chance.choice(list(filters.items())))


def make_condition(chance: random.Random, depth: int, *, has_nearest: bool) -> Condition:
    if depth and chance.random() < 0.8:
        operator = chance.choice(["AND", "AND", "AND", "OR", "OR", "NOT"])
        count = 1 if operator == "NOT" else chance.choice([2, 2, 3])
        return Combination(operator, [make_condition(chance, depth - 1, has_nearest=has_nearest) for _ in range(count)])
    if has_nearest and chance.random() < 0.3:
        return Nearest([chance.randrange(64) / 8 for _ in range(2)], chance.choice([1, 5, 40]))
    if chance.random() < 0.5:
        return make_filter(chance)
    if chance.random() < 0.15:
        return Predicate("(body IS NOT NULL AND search(body, 'elm'))", make_match("elm").holds)
    return make_match(chance.choices(list(WORDS), [4, 4, 3, 2, 1, 1])[0])


def list_leaves(condition: Condition) -> Iterator[Predicate | Nearest]:
    if isinstance(condition, Combination):
        for operand in condition.operands:
            yield from list_leaves(operand)
    else:
        yield condition


class Answer:
    """The rows that pass a condition in a table with one shard for each value of ``part``."""

    def __init__(self, condition: Condition, rows: dict[int, Row]) -> None:
        self._rows = rows
        self._known: dict[tuple[Predicate, bool], set[int]] = {}
        self.neighbours: dict[Nearest, set[int]] = {}
        self.neighbours = dict(self._find_neighbours(condition, set(rows), True))
        self.keys = self._select(condition, True)

    def _select(self, condition: Condition, value: bool) -> set[int]:
        """Return the rows for which a condition has a value. A knn_match without neighbours yet may have either."""
        match condition:
            case Predicate():
                if (condition, value) not in self._known:
                    self._known[condition, value] = {
                        k for k, row in self._rows.items() if condition.holds(row) is value
                    }
                return self._known[condition, value]
            case Nearest() if value and condition in self.neighbours:
                return self.neighbours[condition]
            case Nearest():
                return self._rows.keys() - self.neighbours.get(condition, ())
            case Combination("NOT", [operand]):
                return self._select(operand, not value)
        combine = set.intersection if (condition.operator == "AND") == value else set.union
        return combine(*(self._select(operand, value) for operand in condition.operands))

    def _find_neighbours(
        self, condition: Condition, among: set[int], value: bool
    ) -> Iterator[tuple[Nearest, set[int]]]:
        match condition:
            case Nearest():
                ranked = sorted((self._rows[key] for key in among if self._rows[key].v), key=condition.score)
                shards = [[row.id for row in ranked if row.part == part] for part in {row.part for row in ranked}]
                yield condition, {key for keys in shards for key in keys[-condition.count :]}
            case Combination(operator, operands):
                for operand in operands:
                    # NOT (a OR b) is an AND too.
                    others = [other for other in operands if other is not operand and (operator == "AND" or not value)]
                    narrowed = among.intersection(*(self._select(other, operator == "AND") for other in others))
                    yield from self._find_neighbours(operand, narrowed, value != (operator == "NOT"))
