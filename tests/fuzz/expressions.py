"""Generates random expressions of a given kind over the columns in scope.

Each has exactly one correct answer: integers stay within their types, sums of doubles are exact, divisors are
constants, and order-dependent functions sort by all available columns.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import Final

from tests.fuzz.marks import mark, optional
from tests.fuzz.tables import TYPES, VALUES

KINDS: Final = tuple(VALUES)
_COMPARISONS: Final = ("=", "<>", "<", "<=", ">", ">=")
_PATTERNS: Final = ("'a%'", "'%b'", "'_'", "'%'", "''", "'A_'", r"'a\%'", "'%t''s'")
_FIELDS: Final = ("YEAR", "QUARTER", "MONTH", "WEEK", "DAY", "DOY", "HOUR", "MINUTE")
#: Pairs of (kind, SQL) for the qualified columns or group keys that an expression may use.
Columns = tuple[tuple[str, str], ...]
#: A function that returns a query with columns of the given kinds, which may refer to the outer columns.
MakeQuery = Callable[[Sequence[str], Columns, int], str]


@dataclass(frozen=True)
class Scope:
    """The columns that an expression may refer to."""

    columns: Columns
    outer: Columns = ()
    #: Under GROUP BY: the rows that aggregates read.
    rows: Scope | None = None
    has_windows: bool = False
    has_subqueries: bool = True


def _are_rows_of_tables(columns: Columns) -> bool:
    """Return True if the columns include the key of each of their relations."""
    relations = {column.partition(".")[0] for _, column in columns}
    return all(("integer", f"{relation}.id") in columns for relation in relations)


def _finite(number: str) -> str:
    """Clamp a number, because floor, ceil and casts to integers reject NaN and infinities."""
    return f"least(greatest({number}, -9), 9)"


def null_of(kind: str) -> str:
    return f"CAST(NULL AS {TYPES[kind]})"


class Expressions:
    def __init__(self, chance: random.Random, make_query: MakeQuery) -> None:
        self.chance = chance
        self.make_query = make_query

    def any_kind(self) -> str:
        return self.chance.choice(KINDS)

    def one(self, kind: str, scope: Scope, depth: int) -> str:
        """Return a random expression of this kind, nested at most ``depth`` deep."""
        if depth <= 0 or self.chance.random() < 0.25:
            return mark(kind, self._leaf(kind, scope))
        make = self._common if self.chance.random() < 0.3 else getattr(self, f"_{kind}")
        return mark(kind, make(kind, scope, depth - 1))

    def _leaf(self, kind: str, scope: Scope) -> str:
        if scope.rows is not None and self.chance.random() < 0.5:
            return self._aggregate(kind, scope.rows, 0)
        place = scope.outer if self.chance.random() < 0.25 else scope.columns
        columns = [column for found, column in place if found == kind]
        if columns and self.chance.random() < 0.8:
            return self.chance.choice(columns)
        return null_of(kind) if self.chance.random() < 0.1 else self.chance.choice(VALUES[kind])

    # --- of any kind -------------------------------------------------------------------------------------------------

    def _common(self, kind: str, scope: Scope, depth: int) -> str:
        def same() -> str:
            return self.one(kind, scope, depth)

        def condition() -> str:
            return self.one("boolean", scope, depth)

        def case_of() -> str:
            other = self.any_kind()
            subject, value = self.one(other, scope, depth), self.one(other, scope, depth)
            return f"CASE {subject} WHEN {value} THEN {same()}{optional(f' ELSE {same()}')} END"

        def scalar_subquery() -> str:
            columns = (*scope.columns, *scope.outer)
            return f"({self.make_query([kind], columns, depth)} ORDER BY 1 LIMIT 1)"

        forms = [
            lambda: f"CASE WHEN {condition()} THEN {same()}{optional(f' ELSE {same()}')} END",
            lambda: f"CASE WHEN {condition()} THEN {same()} WHEN {condition()} THEN {same()} ELSE {same()} END",
            case_of,
            lambda: f"COALESCE({same()}, {same()}{optional(f', {same()}')})",
            lambda: f"NULLIF({same()}, {same()})",
            lambda: f"greatest({same()}, {same()})",
            lambda: f"least({same()}, {same()})",
            *[scalar_subquery] * scope.has_subqueries,
        ]
        if scope.rows is not None:
            rows = scope.rows
            forms += [lambda: self._aggregate(kind, rows, depth)] * 6
        if scope.has_windows:
            forms += [lambda: self._window(kind, replace(scope, has_windows=False), depth)] * 6
        return self.chance.choice(forms)()

    def _aggregate(self, kind: str, rows: Scope, depth: int) -> str:
        """Return an aggregate over local columns only. One over outer columns alone would belong to the outer query."""
        rows = Scope(rows.columns)

        def of(wanted: str) -> str:
            return self.one(wanted, rows, depth)

        distinct = optional("DISTINCT ") if self.chance.random() < 0.3 else ""
        forms: dict[str, list[Callable[[], str]]] = {
            "integer": [
                lambda: "count(*)",
                lambda: f"count({distinct}{of(self.any_kind())})",
                lambda: f"sum({distinct}{of('integer')})",
            ],
            "double": [lambda: f"sum({distinct}{of('double')})", lambda: f"avg({distinct}{of('integer')})"],
            "numeric": [lambda: f"sum({distinct}{of('numeric')})"],
            "boolean": [lambda: f"bool_and({of('boolean')})", lambda: f"bool_or({of('boolean')})"],
            "text": [lambda: (lambda text: f"string_agg({distinct}{text}, ',' ORDER BY {text})")(of("text"))],
        }
        extremes = [] if kind == "boolean" else [lambda: f"min({of(kind)})", lambda: f"max({of(kind)})"]
        call = self.chance.choice(forms.get(kind, []) + extremes)()
        is_filtered = self.chance.random() < 0.2
        return call + (optional(f" FILTER (WHERE {of('boolean')})") if is_filtered else "")

    def _window(self, kind: str, scope: Scope, depth: int) -> str:
        """Return a deterministic window function: either peers get the same value, or the order is total.

        With duplicate rows, each function could order them differently.
        """
        value = self.one(kind, scope, depth)
        partition = optional(f"PARTITION BY {self.one(self.any_kind(), scope, depth)} ")
        order = ", ".join(column + self.direction() for _, column in scope.columns)
        if order and self.chance.random() < 0.6 and (scope.rows is not None or _are_rows_of_tables(scope.columns)):
            function = self.chance.choice(
                [f"first_value({value})", f"last_value({value})", f"nth_value({value}, 2)"]
                + [f"lag({value})", f"lead({value}, 2)", f"lag({value}, 1, {self.one(kind, scope, 0)})"]
                + (["row_number()", f"sum({value})", f"count({value})"] * 2 if kind == "integer" else [])
            )
            frame = "" if function[:3] in ("lag", "lea", "row") else self._frame()
            return f"{function} OVER ({partition}ORDER BY {order}{frame})"
        peers = optional(f"ORDER BY {self.one(self.any_kind(), scope, depth)}{self.direction()}")
        function = f"{self.chance.choice(('min', 'max'))}({value})"
        if kind == "integer":
            function = self.chance.choice((function, "rank()", "dense_rank()", "count(*)", f"sum({value})"))
        if kind == "boolean":
            function = f"bool_or({value})"
        return f"{function} OVER ({partition}{peers})"

    def _frame(self) -> str:
        start = self.chance.choice(("UNBOUNDED PRECEDING", "1 PRECEDING", "CURRENT ROW"))
        end = self.chance.choice(("CURRENT ROW", "1 FOLLOWING", "UNBOUNDED FOLLOWING"))
        return optional(f" ROWS BETWEEN {start} AND {end}")

    def direction(self) -> str:
        return self.chance.choice(("", "", " DESC", " NULLS FIRST", " DESC NULLS LAST"))

    # --- of one kind -------------------------------------------------------------------------------------------------

    def _integer(self, kind: str, scope: Scope, depth: int) -> str:
        def of(wanted: str) -> str:
            return self.one(wanted, scope, depth)

        return self.chance.choice(
            (
                lambda: f"({of('integer')} {self.chance.choice('+-*')} {of('integer')})",
                lambda: f"(- {of('integer')})",
                lambda: f"abs({of('integer')})",
                lambda: (
                    f"(CAST({of('integer')} AS BIGINT) {self.chance.choice('/%')} {self.chance.choice((2, 3, -2))})"
                ),
                lambda: f"length({of('text')})",
                lambda: f"CAST(CAST({of('integer')} AS TEXT) AS INTEGER)",
                lambda: f"CAST(EXTRACT({self.chance.choice(_FIELDS)} FROM {of('timestamp')}) AS INTEGER)",
                lambda: f"({of('integer')} {self.chance.choice('&|#')} {of('integer')})",
                lambda: f"CAST({self.chance.choice(('floor', 'ceil', 'sign'))}({_finite(of('double'))}) AS INTEGER)",
                lambda: f"ascii({of('text')})",
                lambda: f"position({self.chance.choice(VALUES['text'])} IN {of('text')})",
            )
        )()

    def _bigint(self, kind: str, scope: Scope, depth: int) -> str:
        return f"CAST({self.one('integer', scope, depth)} AS BIGINT)"

    def _double(self, kind: str, scope: Scope, depth: int) -> str:
        number, other = self.one("double", scope, depth), self.one("integer", scope, depth)
        return self.chance.choice(
            (
                f"({number} {self.chance.choice('+-')} {other})",
                f"({number} * 0.5)",
                f"abs({number})",
                f"floor({_finite(number)})",
                # A constant would be a numeric, whose root has more digits than in PostgreSQL.
                f"sqrt(CAST(abs({number}) AS DOUBLE PRECISION))",
                f"CAST({other} AS DOUBLE PRECISION)",
            )
        )

    def _numeric(self, kind: str, scope: Scope, depth: int) -> str:
        number, other = self.one("numeric", scope, depth), self.one("numeric", scope, depth)
        return self.chance.choice(
            (
                f"({number} {self.chance.choice('+-')} {other})",
                f"(- {number})",
                f"abs({number})",
                f"CAST({self.one('integer', scope, depth)} AS NUMERIC(12, 2))",
            )
        )

    def _text(self, kind: str, scope: Scope, depth: int) -> str:
        text, other = self.one("text", scope, depth), self.one("text", scope, depth)
        return self.chance.choice(
            (
                f"({text} || {other})",
                f"upper({text})",
                f"lower({text})",
                f"substr({text}, 1, 2)",
                f"replace({text}, 'a', {other})",
                f"trim({text})",
                f"concat({text}, {other})",
                f"concat_ws('-', {text}, {other})",
                f"left({text}, {self.chance.choice((0, 1, -1))})",
                f"right({text}, {self.chance.choice((0, 1, -1))})",
                f"lpad({text}, 3, 'x')",
                f"repeat({text}, 2)",
                f"reverse({text})",
                f"initcap({text})",
                f"split_part({text}, 'a', 1)",
                f"translate({text}, 'ab', 'b')",
                f"md5({text})",
                f"CAST({self.one(self.chance.choice(('integer', 'bigint')), scope, depth)} AS TEXT)",
            )
        )

    def _timestamp(self, kind: str, scope: Scope, depth: int) -> str:
        time = self.one("timestamp", scope, depth)
        unit = self.chance.choice(("year", "month", "day", "hour"))
        return self.chance.choice((f"CAST(date_trunc('{unit}', {time}) AS TIMESTAMP)", f"({time} - INTERVAL '1 day')"))

    def _boolean(self, kind: str, scope: Scope, depth: int) -> str:
        other = self.any_kind()
        negation = optional("NOT ") if self.chance.random() < 0.4 else ""

        def of(wanted: str) -> str:
            return self.one(wanted, scope, depth)

        def subquery(*kinds: str) -> str:
            return self.make_query(kinds, (*scope.columns, *scope.outer), depth)

        def items() -> str:
            return ", ".join(of(other) for _ in range(self.chance.randint(1, 3)))

        comparison = self.chance.choice(_COMPARISONS)
        of_subqueries = (
            lambda: f"({of(other)} {negation}IN ({subquery(other)}))",
            lambda: f"({of(other)} {comparison} {self.chance.choice(('ANY', 'ALL'))} ({subquery(other)}))",
            lambda: f"({negation}EXISTS ({subquery(other)}))",
        )
        return self.chance.choice(
            (
                lambda: f"({of(other)} {comparison} {of(other)})",
                lambda: f"({of(other)} {comparison} {of(other)})",
                lambda: f"({of('boolean')} AND {of('boolean')})",
                lambda: f"({of('boolean')} OR {of('boolean')})",
                lambda: f"(NOT {of('boolean')})",
                lambda: f"({of(other)} IS {negation}NULL)",
                lambda: f"({of('boolean')} IS {negation}{self.chance.choice(('TRUE', 'FALSE', 'UNKNOWN'))})",
                lambda: f"({of(other)} IS {negation}DISTINCT FROM {of(other)})",
                lambda: f"({of(other)} {negation}BETWEEN {optional('SYMMETRIC ')}{of(other)} AND {of(other)})",
                lambda: f"({of(other)} {negation}IN ({items()}))",
                lambda: (
                    f"({of('text')} {negation}{self.chance.choice(('LIKE', 'ILIKE'))} {self.chance.choice(_PATTERNS)})"
                ),
                lambda: f"({of(other)} {comparison} {self.chance.choice(('ANY', 'ALL'))} (ARRAY[{items()}]))",
                *(of_subqueries if scope.has_subqueries else ()),
            )
        )()
