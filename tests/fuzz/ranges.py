"""Generates joins and subqueries on inequalities, ranges, bands and overlaps, with and without equalities.

The tables are tiny, so the sessions force their paths. Their values have NULLs, ties, NaN and periods that end before
they start.
"""

from __future__ import annotations

import random
from collections.abc import Sequence

from tests.fuzz.tables import NAMES

_ORDERED = ("id", "num", "num", "alt", "big", "dbl", '"dec"', "txt", "at", "yes")
_AGGREGATES = {
    "count(*)": "bigint",
    "count(b.alt)": "bigint",
    "count(*) FILTER (WHERE b.yes)": "bigint",
    "sum(b.num)": "bigint",
    "sum(b.num * b.alt)": "bigint",
    "sum(coalesce(b.num, 1))": "bigint",
    "CAST(sum(CAST(b.alt AS BIGINT)) AS BIGINT)": "bigint",
    'sum(b."dec")': "numeric",
    "avg(b.dbl)": "double",
    "max(b.num)": "integer",
    "min(b.txt)": "text",
    "max(b.at)": "timestamp",
    'min(b."dec")': "numeric",
}


class RangeQueries:
    def __init__(self, chance: random.Random) -> None:
        self.chance = chance

    def statement(self) -> tuple[str, Sequence[str]]:
        """Return a random query and the kinds of its columns."""
        pick = self.chance.choice
        column = pick(_ORDERED)
        left, right, condition = f"{pick(NAMES)} AS a", f"{pick(NAMES)} AS b", self._condition(column)
        # PostgreSQL needs an equality for a full join.
        kind = pick(("INNER", "LEFT", "RIGHT", *(["FULL"] * 2 if condition.startswith("a.yes = ") else [])))
        joined, matches = f"{left} {kind} JOIN {right} ON {condition}", f"FROM {right} WHERE {condition}"
        order = f"b.{pick((column, column, 'alt'))}{pick(('', ' DESC', ' NULLS FIRST'))}, b.id{pick(('', ' DESC'))}"
        if self.chance.random() < 0.25:
            difference = pick(("a.num - b.alt", 'b."dec" - a."dec"', "extract(epoch FROM a.at - b.at)"))
            order = f"abs({difference}){pick(('', ' NULLS FIRST'))}, b.id"
        page = f"SELECT b.id {matches} ORDER BY {order} LIMIT {pick((1, 2, 3))}{pick(('', '', ' OFFSET 1'))}"
        first, second = self.chance.sample(sorted(_AGGREGATES), 2)
        totals, kinds = f"{first} AS c1, {second} AS c2", [_AGGREGATES[first], _AGGREGATES[second]]
        forms = (
            (f"a.id AS c0, b.id AS c1, b.txt AS c2 FROM {joined}", ["integer", "text"]),
            (f"a.id AS c0, b.num AS c1 FROM {joined}", ["integer"]),
            (f"a.id AS c0 FROM {left} WHERE {pick(('', 'NOT '))}EXISTS (SELECT 1 {matches})", []),
            (f"a.{pick(('id', 'num'))} AS c0, {totals} FROM {joined} GROUP BY 1", kinds),
            (f"a.id AS c0, (SELECT {first} {matches}) AS c1 FROM {left}", kinds[:1]),
            (f"a.id AS c0, (SELECT count(DISTINCT b.{column}) {matches}) AS c1 FROM {left}", ["bigint"]),
            (f"a.id AS c0, EXISTS (SELECT 1 {matches}) AS c1 FROM {left}", ["boolean"]),
            (f"a.id AS c0, c1, c2 FROM {left}, LATERAL (SELECT {totals} {matches}) AS s", kinds),
            (f"a.id AS c0, (SELECT b.id {matches} ORDER BY {order} LIMIT 1) AS c1 FROM {left}", ["integer"]),
            (f"a.id AS c0, s.id AS c1 FROM {left} LEFT JOIN LATERAL ({page}) AS s ON TRUE", ["integer"]),
            (f"DISTINCT ON (a.num) a.num AS c0, b.id AS c1 FROM {joined} ORDER BY a.num, {order}", ["integer"]),
        )
        text, kinds = pick(forms)
        return f"SELECT {text}", ["integer", *kinds]

    def write(self, table: str) -> str:
        other = f"{self.chance.choice(NAMES)} AS b WHERE {self._condition('num').replace('a.', f'{table}.')}"
        return self.chance.choice((f"UPDATE {table} SET alt = 5 FROM {other}", f"DELETE FROM {table} USING {other}"))

    def _condition(self, column: str) -> str:
        pick = self.chance.choice
        keys = ("a.yes = b.yes", "a.yes = b.yes", "a.dbl = b.dbl", "a.yes IS NOT DISTINCT FROM b.yes")
        others = (
            *["b.alt <> a.num"] * 3,
            "a.alt > 0",
            "b.alt < 3",
            "a.id + b.id > 7",
            "a.txt NOT LIKE b.txt",
            "b.id * 2 > 3",
        )
        terms = ((pick(keys), 0.4), (self._bound(column), 1), (self._bound(pick(_ORDERED)), 0.25), (pick(others), 0.3))
        return " AND ".join(term for term, share in terms if self.chance.random() < share)

    def _bound(self, column: str) -> str:
        pick = self.chance.choice
        (x, y), sign, less = pick(("ab", "ba")), pick(("<", "<=", ">", ">=")), pick(("<", "<="))
        number, span = pick(("num", "dbl", '"dec"')), f"INTERVAL '{pick(('0 days', '0.001 seconds', '60 years'))}'"
        forms = (
            f"{x}.num BETWEEN {y}.num AND {y}.alt",
            f"{x}.id BETWEEN {y}.num - 1 AND {y}.num + 2",
            f"{x}.num {less} {y}.alt AND {y}.num {less} {x}.alt",
            f"NOT ({x}.alt {less} {y}.num OR {x}.num > {y}.alt)",
            f"({x}.num BETWEEN {y}.num AND {y}.alt OR {y}.num BETWEEN {x}.num AND {x}.alt)",
            f"greatest({x}.num, {y}.num) {less} least({x}.alt, {y}.alt)",
            f"({x}.{column} {sign} {y}.{column} OR {pick((f'{y}.{column} IS NULL', f'{y}.yes OR {x}.num IS NULL'))})",
            f"{x}.num >= {y}.num AND {x}.num {less} coalesce({y}.alt, {pick(('99', f'{x}.num'))})",
            f"({x}.{column}, {x}.alt) {sign} ({y}.{column}, {y}.alt)",
            f"({x}.{column} > {y}.{column} OR ({x}.{column} = {y}.{column} AND {x}.alt {sign} {y}.alt))",
            f"abs({x}.{number} - {y}.{number}) {less} {pick(('1', '1.25', f'{x}.alt'))}",
            f"{x}.{number} - {y}.{number} {sign} {pick(('1', '-1', f'{x}.alt', f'{y}.{number}'))}",
            f"({x}.id - {y}.num) / 3 {sign} {pick((-1, 0, 1))}",
            f"{x}.at - {y}.at {sign} {span}",
            f"abs(extract(epoch FROM {x}.at - {y}.at)) {less} 0.001",
            f"({x}.at, {span}) OVERLAPS ({y}.at, CASE WHEN {y}.yes THEN TIMESTAMP '2000-01-01' END)",
            f"int4range({x}.num, {x}.alt + 10) {pick((f'@> {y}.id', f'&& int4range({y}.id, {y}.id + 2)'))}",
        )
        return f"{x}.{column} {sign} {y}.{column}" if self.chance.random() < 0.35 else pick(forms)
