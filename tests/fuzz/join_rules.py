"""Generates the joins and subqueries that the join rules rewrite, on keys with NULLs and duplicates.

The tables are tiny, so the sessions force their paths. PostgreSQL refuses a full join without an equality, so those
get one that is always true.
"""

from __future__ import annotations

import random
from collections.abc import Sequence

from tests.fuzz.marks import optional
from tests.fuzz.tables import COLUMNS, NAMES, VALUES

_INTEGERS = ("id", "num", "num", "alt", "big")
_COMPARISONS = ("<", "<=", ">", ">=", "<>")


class JoinRuleQueries:
    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.pick = chance.choice

    def statement(self) -> tuple[str, Sequence[str]]:
        """Return a random query and the kinds of its columns."""
        pick, rows, test, join = self.pick, f"{self._input()} AS a", self._test("a"), self._join()
        value = f"CASE {test} WHEN TRUE THEN 1 WHEN FALSE THEN 0 END"
        first, second = (f"{pick('aab')}.{pick(('id', 'num', 'alt'))}" for _ in range(2))
        third = pick(("", "", f" {pick(('INNER', 'LEFT'))} JOIN {self._input()} AS c ON {self._condition('b', 'c')}"))
        kind, padded = pick((("LEFT", "b"), ("RIGHT", "a")))
        either = f"{self._equality('a', 'b')} OR {self._term('a', 'b')}"
        outer = f"{rows} {kind} JOIN {self._input()} AS b ON {self._condition('a', 'b')}"
        forms = (
            f"SELECT a.id, a.num FROM {rows} WHERE {test}",
            f"SELECT a.id, a.num FROM {rows} WHERE {test} {pick(('AND', 'AND', 'OR'))} {self._test('a')}",
            *[f"SELECT a.id, {value} FROM {rows}"] * 2,
            *[f"SELECT a.id, b.id FROM {join}{optional(third)}"] * 3,
            *[f"SELECT a.id, b.id FROM {outer} WHERE {padded}.{pick(_INTEGERS)} IS NULL"] * 2,
            f"SELECT a.id, (SELECT {pick(('CAST(count(*) AS INTEGER)', 'max(b.alt)', 'min(b.id) + a.num'))} "
            f"FROM {self._input()} AS b WHERE {either}) FROM {rows}",
            f"SELECT DISTINCT {first}, {second} FROM {join}{optional(third)}",
            f"SELECT {first}, {pick(('min(', 'max(', 'max(DISTINCT '))}{second}) FROM {join}{third} GROUP BY 1",
            f"SELECT {first}, {second} FROM {rows}, {self._input()} AS b "
            f"ORDER BY 1{pick(('', ' DESC'))}, 2 LIMIT {pick((1, 3, 14))} OFFSET {pick((0, 2))}",
        )
        chosen = pick(forms)
        return self._star() if self.chance.random() < 0.15 else chosen, ("integer", "integer")

    def _star(self) -> str:
        """Return a query whose filters can move past a left join, into a union, or into a WITH query."""
        pick, (one, other, third) = self.pick, (self.pick(NAMES) for _ in range(3))
        few = f"JOIN {third} AS c ON {pick('aaab')}.{pick(_INTEGERS)} = c.id AND c.num = {pick('123')}"
        union = f"(SELECT 1 AS tag, * FROM {one} UNION ALL SELECT {pick(('2', 'NULL', 'alt'))}, * FROM {other})"
        forms = (
            f"SELECT a.id, b.id FROM {one} AS a LEFT JOIN {other} AS b ON {self._condition('a', 'b')} {few}",
            f"SELECT a.tag, b.id FROM {union} AS a JOIN {third} AS b ON a.num = b.id AND b.alt > 1 "
            f"WHERE a.tag {pick(('= 1', '<> 1', 'IS NULL', 'IN (1, 2)'))}",
            f"WITH w AS MATERIALIZED (SELECT * FROM {self._input()} AS s) SELECT a.id, b.id FROM w AS a "
            f"{pick(('INNER', 'LEFT'))} JOIN w AS b ON a.num = b.alt AND b.yes WHERE a.id > {pick('123')}",
        )
        return pick(forms)

    def write(self, table: str) -> str:
        other = f"{self._input()} AS b WHERE {self._condition(table, 'b')}"
        return self.pick((f"UPDATE {table} SET alt = 5 FROM {other}", f"DELETE FROM {table} WHERE {self._test(table)}"))

    def _input(self) -> str:
        table = self.pick(NAMES)
        forms = (f"UNION ALL SELECT * FROM {table}", "ORDER BY id LIMIT 7", "WHERE alt > 2")
        return table if self.chance.random() < 0.8 else f"(SELECT * FROM {table} {self.pick(forms)})"

    def _join(self) -> str:
        kind = self.pick(("INNER", "INNER", "LEFT", "RIGHT", "FULL"))
        always = " AND (a.id < 0) = (b.id < 0)" if kind == "FULL" else ""
        return f"{self._input()} AS a {kind} JOIN {self._input()} AS b ON {self._condition('a', 'b')}{always}"

    def _test(self, outer: str) -> str:
        pick, rows = self.pick, f"FROM {self._input()} AS s"
        (first, of_first), (second, of_second) = self._operands(outer, "s"), self._operands(outer, "s")
        key, condition = self._equality(outer, "s"), self._condition(outer, "s")
        names = self.chance.sample([*COLUMNS], pick((2, 2, 3)))
        listed = (", ".join(pick((*VALUES[COLUMNS[name][0]] * 3, "NULL")) for name in names) for _ in range(12))
        forms = (
            *[f"EXISTS (SELECT 1 {rows} WHERE {condition})"] * 4,
            f"{first} {pick(('=', *_COMPARISONS))} {pick(('ANY', 'ALL'))} "
            f"(SELECT {of_first} {rows} WHERE {pick((key, key, condition))})",
            f"({first}, {second}) IN (SELECT {of_first}, {of_second} {rows} WHERE {pick((key, 's.id < 4'))})",
            f"({', '.join(f'{outer}.{name}' for name in names)}) IN (({'), ('.join(listed)}))",
        )
        return f"({pick(('', 'NOT '))}{pick(forms)})"

    def _condition(self, one: str, other: str) -> str:
        def branch() -> str:
            return self._term(one, other) + self.pick(("", "", optional(f" AND {self._term(one, other)}")))

        either = f"({' OR '.join(branch() for _ in range(self.pick((2, 2, 3))))})"
        key, comparison = self._equality(one, other), self._comparison(one, other)
        return self.pick((branch(), branch(), either, either, f"{key} AND {either}", f"{key} AND {comparison}"))

    def _term(self, *aliases: str) -> str:
        one, other = self.chance.sample(aliases, 2)
        forms = (
            *[self._equality(one, other)] * 4,
            self._comparison(one, other),
            f"{one}.{self.pick(('yes', 'num IS NULL', 'alt * 2 > 1'))}",
            f"{one}.num IN ({other}.id, {other}.alt)",
            f"{one}.{self.pick(_INTEGERS)} = ANY({self._array(other)})",
            *[f"{self._array(one)} {self.pick(('&&', '&&', '@>', '<@'))} {self._array(other)}"] * 2,
        )
        return self.pick(forms)

    def _array(self, alias: str) -> str:
        items = ", ".join(f"{alias}.{self.pick(('id', 'num', 'alt'))}" for _ in range(self.pick((1, 2, 3))))
        return f"CASE WHEN {alias}.id > 1 THEN ARRAY[{items}] WHEN {alias}.id = 1 THEN CAST(ARRAY[] AS INTEGER[]) END"

    def _equality(self, one: str, other: str) -> str:
        first, second = self._operands(one, other)
        spelled_out = f"({first} = {second} OR {first} IS NULL AND {second} IS NULL)"
        return self.pick((*[f"{first} = {second}"] * 4, f"{first} IS NOT DISTINCT FROM {second}", spelled_out))

    def _comparison(self, *aliases: str) -> str:
        one, other = self.chance.sample(aliases, 2)
        computed = (f"{one}.num + 1", f"{other}.alt"), (f"{one}.num - {other}.alt", "1")
        return f" {self.pick(_COMPARISONS)} ".join(self.pick((*[self._operands(one, other)] * 4, *computed)))

    def _operands(self, one: str, other: str) -> tuple[str, str]:
        if self.chance.random() < 0.1:
            return f"{one}.num", f"{other}.alt {self.pick('+-*')} 2"
        name = self.pick([*COLUMNS])
        return f"{one}.{name}", f"{other}.{self.pick(_INTEGERS) if name in _INTEGERS else name}"
