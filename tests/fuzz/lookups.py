"""Generates an application's joins, subqueries and pages, whose small inputs hand their keys to the other tables.

The tables are tiny, so the sessions force their paths. Keys have NULLs and duplicates, and pass through groups,
windows, unions, limits and outer joins, where a condition on them may or may not be applied early.
"""

from __future__ import annotations

import random
from collections.abc import Sequence

from tests.fuzz.marks import optional
from tests.fuzz.tables import NAMES, ROWS_MAX, VALUES

_COLUMNS = "id, num, alt, big, txt, at"


class LookupQueries:
    def __init__(self, chance: random.Random) -> None:
        self.chance = chance

    def statement(self) -> tuple[str, Sequence[str]]:
        """Return a random query and the kinds of its columns."""
        pick, aliases, tables = self.chance.choice, ["a"], f"{self._input()} AS a"
        for alias in "bcd"[: pick((0, 1, 1, 1, 2, 3))]:
            tables += self._join(alias, pick(aliases))
            aliases.append(alias)
        values = [f"{alias}.id" for alias in aliases]
        if len(aliases) == 1 or self.chance.random() < 0.3:
            values.append(self._subquery(pick(aliases)))
        where = pick(("TRUE", "TRUE", self._few_rows(pick(aliases)), self._few_rows("a"), self._test(pick(aliases))))
        items = ", ".join(f"{value} AS c{number}" for number, value in enumerate(values))
        text = f"SELECT {items} FROM {tables} WHERE {where}"
        if self.chance.random() < 0.12:
            key, having = f"a.{pick(('id', 'id', 'num'))}", optional(f" HAVING count(*) > {pick((0, 1))}")
            text = f"SELECT {key} AS c0, count({aliases[-1]}.id) AS c1 FROM {tables} WHERE {where} GROUP BY 1"
            if self.chance.random() < 0.4:  # Only the order's own column is returned, because it has ties.
                text = f"SELECT a.alt AS c0 FROM {tables} WHERE {where} GROUP BY {key}, a.alt"
                return f"{text}{pick(('', having))} ORDER BY 1 LIMIT 3", ("integer",)
            return f"{text}{pick(('', having))} ORDER BY {pick(('1', '1', '2, 1'))} LIMIT 3", ("integer", "bigint")
        if self.chance.random() < 0.6:
            first = pick(("a", "a", *aliases))
            leading = (f"{first}.num DESC", f"{first}.alt", f"coalesce({first}.num, 1)", f"{first}.id > 3, a.alt")
            order = [*pick(([], [pick(leading)], [pick(leading)])), f"{first}.id{pick(('', ' DESC'))}"]
            order += [str(number + 1) for number in range(len(values))]
            text += f" ORDER BY {', '.join(order)} LIMIT {pick((1, 2, 3, 5))} OFFSET {pick((0, 0, 1, 4))}"
        return text, ["integer"] * len(values)

    def write(self, table: str) -> str:
        other = f"{self._input()} AS b WHERE {self._equality(table, 'b')} AND {self._few_rows('b')}"
        forms = (
            f"UPDATE {table} SET alt = 5 FROM {other}",
            f"DELETE FROM {table} USING {other}",
            f"DELETE FROM {table} WHERE {self._test(table)}",
        )
        return self.chance.choice(forms)

    def _input(self) -> str:
        pick = self.chance.choice
        table, other = pick(NAMES), pick(NAMES)
        window = f"CAST(count(*) OVER (PARTITION BY {pick(('num', 'alt'))}) AS INTEGER)"
        forms = (
            f"SELECT {_COLUMNS} FROM {table} AS i WHERE {self._few_rows('i')}",
            f"SELECT {_COLUMNS} FROM {table} ORDER BY id DESC LIMIT {pick((1, 3, 6))}",
            f"SELECT {_COLUMNS} FROM {table} {pick(('UNION ALL', 'UNION', 'EXCEPT'))} "
            f"SELECT id, alt, num, big, txt, at FROM {other}",
            f"SELECT min(id) AS id, num, max(alt) AS alt, min(big) AS big, txt, max(at) AS at "
            f"FROM {table} GROUP BY num, txt",
            f"SELECT {window} AS id, num, alt, big, txt, at FROM {table}",
            f"SELECT id, coalesce(num, 1) AS num, 2 AS alt, big, lower(txt) AS txt, at FROM {table}",
        )
        return table if self.chance.random() < 0.65 else f"({pick(forms)})"

    def _join(self, alias: str, outer: str) -> str:
        pick = self.chance.choice
        kind = pick(("INNER", "INNER", "INNER", "LEFT", "LEFT", "LEFT", "RIGHT", "FULL"))
        if kind in ("INNER", "LEFT") and self.chance.random() < 0.2:
            rows = f"FROM {pick(NAMES)} AS s WHERE {self._equality('s', outer)}"
            totals = ", ".join(f"max(s.{name}) AS {name}" for name in _COLUMNS.split(", "))
            query = pick((f"SELECT s.* {rows} ORDER BY s.id LIMIT 2", f"SELECT {totals} {rows}"))
            return f" {kind} JOIN LATERAL ({query}) AS {alias} ON TRUE"
        more = pick(("TRUE", "TRUE", "TRUE", self._equality(alias, outer), self._few_rows(pick((alias, outer)))))
        return f" {kind} JOIN {self._input()} AS {alias} ON {self._equality(alias, outer)}{optional(f' AND {more}')}"

    def _equality(self, inner: str, outer: str) -> str:
        pick = self.chance.choice
        key, value = (f"{alias}.{pick(('id', 'id', 'num', 'num', 'alt', 'big'))}" for alias in (inner, outer))
        forms = (
            f"{key} IS NOT DISTINCT FROM {value}",
            f"coalesce({key}, 0) = {value}",
            f"{key} = coalesce({value}, 1)",
            f"{key} = {outer}.num + 1",
            f"{inner}.txt = {outer}.txt",
            f"{inner}.at = {outer}.at",
        )
        return f"{key} = {value}" if self.chance.random() < 0.55 else pick(forms)

    def _subquery(self, outer: str) -> str:
        rows = f"FROM {self._input()} AS s WHERE {self._equality('s', outer)}"
        forms = (
            f"CAST((SELECT count(*) {rows}) AS INTEGER)",
            f"(SELECT max(s.alt) {rows})",
            f"(SELECT s.id {rows} ORDER BY s.id DESC LIMIT 1)",
            f"(SELECT s.alt FROM {self.chance.choice(NAMES)} AS s WHERE s.id = {outer}.num)",
            f"CASE WHEN {self._test(outer)} THEN 1 ELSE 0 END",
        )
        return self.chance.choice(forms)

    def _test(self, outer: str) -> str:
        pick, rows = self.chance.choice, f"FROM {self._input()} AS s WHERE"
        forms = (
            f"EXISTS (SELECT 1 {rows} {self._equality('s', outer)})",
            f"{outer}.{pick(('id', 'num'))} IN (SELECT s.alt {rows} {self._few_rows('s')})",
            f"{outer}.num IN (SELECT s.num {rows} {self._equality('s', outer)})",
        )
        return pick(("", "", "NOT ")) + pick(forms)

    def _few_rows(self, alias: str) -> str:
        number, key = self.chance.choice(VALUES["integer"]), self.chance.randrange(ROWS_MAX)
        return f"{alias}." + self.chance.choice(
            (f"id = {key}", f"id < {key}", f"num = {number}", "alt > 0", "num IS NULL")
        )
