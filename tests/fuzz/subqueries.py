"""Generates correlated subqueries that would fail for some keys, in statements that may not ask for those keys.

The keys of the small tables have duplicates, their numbers include 0, and few of their texts are numbers. A statement
that PostgreSQL refuses is skipped, so those that remain must not fail because of rows that nobody asked for.
"""

from __future__ import annotations

import random
from collections.abc import Sequence

from tests.fuzz.marks import optional
from tests.fuzz.tables import NAMES, ROWS_MAX, VALUES


class FailingSubqueries:
    def __init__(self, chance: random.Random) -> None:
        self.chance = chance

    def statement(self) -> tuple[str, Sequence[str]]:
        """Return a random query and the kinds of its columns."""
        table, value, kept = self.chance.choice(NAMES), self._guarded_value("o"), self._few_rows("o")
        rows = self._rows("o")
        other = f"JOIN {self.chance.choice(NAMES)} AS p ON p.id = o.id AND {self._few_rows('p')}"
        forms = (
            f"SELECT o.id, {value} FROM {table} AS o WHERE {kept}",
            f"SELECT o.id, {value} FROM {table} AS o{optional(f' WHERE {kept}')}",
            f"SELECT o.id, {value} FROM {table} AS o",
            f"SELECT o.id, {value} FROM {table} AS o {other}",
            f"SELECT o.id, o.num FROM {table} AS o WHERE {kept} AND {value} IS NOT NULL",
            f"SELECT min(o.id), max({value}) FROM {table} AS o WHERE {kept}",
            f"SELECT o.id, {value} FROM (SELECT * FROM {table} ORDER BY id LIMIT 2) AS o",
            f"SELECT o.id, x.c FROM {table} AS o, LATERAL (SELECT {value} AS c) AS x WHERE {kept}",
            f"SELECT o.id, x.c FROM {table} AS o, LATERAL (SELECT max(84 / s.alt) AS c FROM {rows}) AS x WHERE {kept}",
        )
        return self.chance.choice(forms), ("integer", "integer")

    def write(self, table: str) -> str:
        value, kept = self._guarded_value(table), self._few_rows(table)
        update = f"UPDATE {table} SET alt = {value} WHERE {kept}"
        return self.chance.choice((update, update, f"DELETE FROM {table} WHERE {kept} AND {value} > 0"))

    def _few_rows(self, outer: str) -> str:
        number, one, other = self.chance.choice(VALUES["integer"]), *self.chance.sample(range(ROWS_MAX), 2)
        forms = (f"id = {one}", f"id IN ({one}, {other})", f"num = {number}", f"alt = {number}", "id < 2")
        return f"{outer}.{self.chance.choice(forms)}"

    def _guarded_value(self, outer: str) -> str:
        """Return an integer with a subquery that may fail, which a condition may keep from being evaluated."""
        rows = self._rows(outer)
        value = self.chance.choice(("s.alt", "s.alt", "84 / s.alt", "84 % s.num", "CAST(s.txt AS INTEGER)"))
        shown = self.chance.choice((value, value, f"max({value})", f"CAST(count({value}) AS INTEGER)"))
        subquery = f"(SELECT {shown} FROM {rows})"
        forms = (
            *[subquery] * 3,
            f"CASE WHEN (SELECT count(*) FROM {rows}) = 1 THEN {subquery} END",
            f"CASE WHEN {self._few_rows(outer)} THEN {subquery} ELSE 0 END",
            f"CASE WHEN NOT coalesce({self._few_rows(outer)}, FALSE) THEN 0 ELSE {subquery} END",
            f"coalesce({outer}.alt, {subquery})",
        )
        return self.chance.choice(forms)

    def _rows(self, outer: str) -> str:
        inner_key, outer_key = self.chance.choice(("num", "num", "alt", "id")), self.chance.choice(("num", "id"))
        more = self.chance.choice(("", "", "", " AND s.yes", f" AND s.id <> {outer}.id", f" AND s.id > {outer}.alt"))
        return f"{self.chance.choice(NAMES)} AS s WHERE s.{inner_key} = {outer}.{outer_key}{more}"
