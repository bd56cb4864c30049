"""Generates statements in which a column meets values. ``{c}`` stands for the column, and each ``{}`` for a value."""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import Final

from tests.fuzz.operands.columns import COLUMNS, Column

SELECT, UPDATE, DELETE = "SELECT id FROM narrow", "UPDATE narrow SET mark = mark + 1", "DELETE FROM narrow"
#: These conditions on a primary key see rows that have not been refreshed.
_BY_KEY: Final = ("{c} = {}", "{c} = {}", "{} = {c}", "{c} IN ({}, {})", "{c} IN ({}, {}, {})", "{c} = {} OR {c} = {}")
_CONDITIONS: Final = (
    *_BY_KEY,
    *(f"{{c}} {operator} {{}}" for operator in ("<", "<=", ">", ">=", "<>", "IS DISTINCT FROM")),
    "{} < {c}",
    "{c} NOT IN ({}, {})",
    "{c} BETWEEN {} AND {}",
    "{c} NOT BETWEEN {} AND {}",
    "{} BETWEEN {c} AND {c}",
    "{} IN ({c}, {c})",
    "({c}, 1) > ({}, 0)",
    "({c}, 1) IN (({}, 1), ({}, 1))",
    "CASE {c} WHEN {} THEN TRUE WHEN {} THEN TRUE ELSE FALSE END",
    "nullif({c}, {}) IS NULL",
    "{} IN (SELECT {c} FROM narrow WHERE id < 5)",
    "id IN (SELECT id FROM narrow GROUP BY id HAVING max({c}) >= {})",
)
_RESULTS: Final = (
    *(
        f"SELECT id, {expression} FROM narrow"
        for expression in (
            "coalesce({c}, {})",
            "coalesce({}, {c})",
            "greatest({c}, {})",
            "least({}, {c}, {})",
            "nullif({c}, {})",
            "CASE WHEN id < 4 THEN {c} ELSE {} END",
            "CASE WHEN id < 4 THEN {} ELSE {c} END",
            "lag({c}, 1, {}) OVER (ORDER BY id)",
            "lead({c}, 2, {}) OVER (ORDER BY id)",
            "(ARRAY[{c}, {}])[2]",
        )
    ),
    "SELECT {c} FROM narrow UNION SELECT {}",
    "SELECT {} UNION ALL SELECT {c} FROM narrow",
    "SELECT {c} FROM narrow EXCEPT SELECT {}",
    "SELECT {c} FROM narrow INTERSECT SELECT {}",
    "SELECT id FROM narrow WHERE coalesce({c}, {}) = {}",
    "SELECT id FROM narrow WHERE greatest({c}, {}) > {c}",
)


@dataclass(frozen=True)
class Shape:
    column: Column
    #: A query. For a write, it selects the ids of the rows that must change.
    query: str
    #: The beginning of the statement that replaces ``SELECT`` in the query.
    verb: str = SELECT
    #: True if the statement is sent before the rows are refreshed.
    is_by_key: bool = False

    @property
    def value_count(self) -> int:
        return self.query.count("{}")

    def write(self, values: list[str], *, is_ours: bool) -> str:
        text = self.query.replace(SELECT, self.verb, 1) if is_ours else self.query
        return text.format(*values, c=self.column.written(is_ours=is_ours))


def choose_shape(chance: random.Random, key: Column) -> Shape:
    verb, draw = chance.choice((SELECT, SELECT, SELECT, UPDATE, DELETE)), chance.random()
    if draw < 0.2:
        return Shape(key, f"{SELECT} WHERE {chance.choice(_BY_KEY)}", verb, is_by_key=True)
    if draw < 0.45:
        return Shape(chance.choice([column for column in COLUMNS if column.is_in_results]), chance.choice(_RESULTS))
    return Shape(chance.choice((key, *COLUMNS)), f"{SELECT} WHERE {chance.choice(_CONDITIONS)}", verb)
