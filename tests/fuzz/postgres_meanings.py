"""Generates queries that are rich in the expressions to which CrateDB and PostgreSQL give different meanings.

They are only asked with ``compatibility = postgres``.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

from tests.fuzz.expressions import Expressions, Scope
from tests.fuzz.marks import mark
from tests.fuzz.queries import Queries

_DECIMALS: Final = ("0.1", "0.2", "2.5", "-2.5", "3.5", "0.5", "-0.49", "1e3", "1.25e-1")
_PATTERNS: Final = ("a", "^a", "b$", "^$", "a|1", "[[:upper:]]", r"\d+", r"\ya", "(a)(b)?", ".", "[$%]", "(?i)AB")
_REPLACEMENTS: Final = ("", "$1", r"<\&>", r"\&0", r"\\")
_FIELDS: Final = ("dow", "isodow", "century", "decade", "millennium", "second", "year")
_INTERVALS: Final = ("36 hours", "1 day", "-90 minutes", "1 month 25 hours", "1.5 seconds")
_ZONES: Final = ("+02:00", "-03:30", "UTC+3", "Asia/Tokyo")
_Of = Callable[[str], str]


class DifferingExpressions(Expressions):
    def one(self, kind: str, scope: Scope, depth: int) -> str:
        """Return a random expression of this kind, which half of the time is one of those that differ."""
        make = getattr(self, f"_differing_{kind}", None)
        if make is None or depth <= 0 or self.chance.random() < 0.5:
            return super().one(kind, scope, depth)
        return mark(kind, self.chance.choice(make(lambda wanted: self.one(wanted, scope, depth - 1)))())

    def _aggregate(self, kind: str, rows: Scope, depth: int) -> str:
        def of(wanted: str) -> str:
            return self.one(wanted, Scope(rows.columns), 0)

        forms = {
            "numeric": (f"sum({of('bigint')}) / 2", f"avg({of('numeric')})", f"round(avg({of('integer')}))"),
            "double": (f"round(CAST(variance({of('integer')}) AS FLOAT) * 997)",),
            "boolean": (f"(array_agg({of('integer')}) FILTER (WHERE {of('boolean')}) IS NULL)",),
        }
        if kind in forms and self.chance.random() < 0.5:
            return f"({self.chance.choice(forms[kind])})"
        return super()._aggregate(kind, rows, depth)

    def _any(self, *choices: object) -> object:
        return self.chance.choice(choices)

    def _interval(self, of: _Of) -> str:
        def written() -> str:
            return f"INTERVAL '{self._any(*_INTERVALS)}'"

        return self.chance.choice(
            (
                lambda: f"({written()} {self._any('+', '-')} {written()})",
                lambda: f"({written()} * {of('integer')})",
                lambda: f"age({of('timestamp')}, {of('timestamp')})",
            )
        )()

    def _differing_integer(self, of: _Of) -> tuple[Callable[[], str], ...]:
        return (
            lambda: f"CAST({self._any(*_DECIMALS)} AS INTEGER)",
            lambda: (
                f"CAST({of('integer')} * {self._any('0.5', 'CAST(0.5 AS FLOAT)', 'CAST(0.75 AS REAL)')} AS INTEGER)"
            ),
            lambda: f"((CAST({of('timestamp')} AS DATE) - CAST({of('timestamp')} AS DATE)) % 10)",
            lambda: f"CAST(extract({self._any(*_FIELDS)} FROM {of('timestamp')}) AS INTEGER)",
            lambda: f"CAST(extract({self._any('day', 'hour', 'month')} FROM {self._interval(of)}) AS INTEGER)",
            lambda: f"regexp_count({of('text')}, '{self._any(*_PATTERNS)}')",
        )

    def _differing_double(self, of: _Of) -> tuple[Callable[[], str], ...]:
        return (
            lambda: f"{self._any('round', 'floor', 'ceil', 'trunc')}({of('double')})",
            lambda: f"({self._any('round', 'floor')}({of('integer')}) / 2)",
            lambda: (
                f"(CAST({of('double')} AS FLOAT) / {self._any('2', '-0.5', 'nullif(sign(' + of('integer') + '), 0)')})"
            ),
            lambda: f"(date_part('{self._any('dow', 'year', 'century')}', {of('timestamp')}) / 4)",
        )

    def _differing_numeric(self, of: _Of) -> tuple[Callable[[], str], ...]:
        return (
            lambda: f"({of('numeric')} {self._any('+', '-', '*')} {self._any(*_DECIMALS)})",
            lambda: f"round({of('numeric')} / {self._any('3', '7.5', '-0.07')}, 12)",
            lambda: f"({of('integer')} / {self._any('3.0', '70000.0', '-0.07')})",
            lambda: f"{self._any('round', 'floor', 'ceil', 'trunc')}({of('integer')} * {self._any(*_DECIMALS)})",
            lambda: f"log({self._any('2, 8', '10, 1000', '4, 2', '0.5, 16')})",
        )

    def _differing_text(self, of: _Of) -> tuple[Callable[[], str], ...]:
        def pattern() -> str:
            return f"'{self._any(*_PATTERNS)}'"

        def rounded() -> str:
            double = f"(round(CAST({of('double')} AS FLOAT) * 8) / 8 * {scale} + 0)"
            # From 2**54 to 2**129, the databases may choose different texts for the same double (compatibility.md).
            return f"{double} * CASE WHEN abs({double}) BETWEEN 1.8e16 AND 7e38 THEN 1e23 ELSE 1 END"

        scale = self._any("1", "1e7", "1e15", "1e-5")
        return (
            lambda: f"CAST({of('boolean')} AS TEXT)",
            lambda: f"({of('text')} || {of('boolean')})",
            lambda: f"concat({of('boolean')}, CAST({of('integer')} AS FLOAT))",
            lambda: f"CAST({rounded()} AS TEXT)",
            lambda: f"CAST({self._interval(of)} AS TEXT)",
            lambda: f"CAST(CAST({of('timestamp')} AS TIMESTAMPTZ) AS TEXT)",
            lambda: f"substr({of('text')}, {of('integer')}, {self._any(0, 1, 3)})",
            lambda: f"substring({of('text')} FROM {pattern()})",
            lambda: (
                f"regexp_replace({of('text')}, {pattern()}, '{self._any(*_REPLACEMENTS)}', '{self._any('', 'g', 'i')}')"
            ),
            lambda: rf"regexp_replace({of('text')}, '(a)(.)', '\2\1')",
        )

    def _differing_boolean(self, of: _Of) -> tuple[Callable[[], str], ...]:
        return (
            lambda: f"({of('text')} {self._any('~', '~*', '!~', '!~*')} '{self._any(*_PATTERNS)}')",
            lambda: f"({of('text')} ~ {of('text')})",
            lambda: f"CAST(CAST({of('integer')} AS INTEGER) AS BOOLEAN)",
            lambda: f"({of('double')} {self._any('<', '=', '>=')} {of('numeric')})",
            lambda: f"({self._any(*_DECIMALS)} + {self._any(*_DECIMALS)} = 0.3)",
        )

    def _differing_timestamp(self, of: _Of) -> tuple[Callable[[], str], ...]:
        return (
            lambda: f"date_trunc('{self._any('week', 'day', 'second')}', {of('timestamp')})",
            lambda: f"({of('timestamp')} + INTERVAL '1 microsecond')",
            lambda: f"(CAST({of('timestamp')} AS TIMESTAMPTZ) AT TIME ZONE '{self._any(*_ZONES)}')",
            lambda: f"CAST(to_char({of('timestamp')}, 'YYYYMMDD') AS TIMESTAMP)",
            lambda: "CAST('2024-02-29 12:30:00.123456' AS TIMESTAMP)",
        )


class DifferingQueries(Queries):
    def __init__(self, chance: random.Random) -> None:
        super().__init__(chance)
        self.expressions = DifferingExpressions(chance, self.body)

    def _condition_of_all_rows(self, condition: str) -> str:
        return condition
