"""Generates analytical queries: LATERAL, grouping sets, ordered sets, rows in subqueries, INTERSECT ALL and ASOF JOIN.

A query with ASOF JOIN is compared with DuckDB, so it keeps to what DuckDB and PostgreSQL compute alike.
"""

from __future__ import annotations

from collections.abc import Sequence

from tests.fuzz.expressions import Columns, Scope
from tests.fuzz.marks import optional
from tests.fuzz.queries import Queries
from tests.fuzz.tables import COLUMNS, NAMES

_REGRESSIONS = ("count", "avgx", "avgy", "sxx", "syy", "sxy", "slope", "intercept", "r2")
_OF_PAIRS = ("corr", "covar_pop", "covar_samp", *(f"regr_{name}" for name in _REGRESSIONS))
_FRACTIONS = ("0", "0.25", "0.5", "0.9", "1")
_DISTANCES = ("'0 days'", "'1 millisecond'", "'1 day'", "'1 month'", "'60 years'")


class AnalyticalQueries(Queries):
    def statement(self) -> tuple[str, Sequence[str]]:
        """Return a random query and the kinds of its columns."""
        kinds = [self.expressions.any_kind() for _ in range(self.chance.randint(1, 3))]
        forms = (self._lateral, self._grouping_sets, self._row_in, self._multisets, self._range_frame, self._asof)
        return self.chance.choice((*forms, self._lateral, self._asof))(kinds)

    def _values(self, kinds: Sequence[str], scope: Scope, depth: int = 1) -> str:
        return ", ".join(self.expressions.one(kind, scope, depth) for kind in kinds)

    def _lateral(self, kinds: Sequence[str]) -> tuple[str, Sequence[str]]:
        text, columns = self._table((), self.chance.choice((1, 1, 2)))
        for _ in range(self.chance.choice((1, 1, 2))):
            name, inner = self._name("x"), [self.expressions.any_kind() for _ in range(2)]
            query = self.body(inner, columns, 1) if self.chance.random() < 0.5 else self._first_rows(inner, columns)
            columns = (*columns, *((kind, f"{name}.c{place}") for place, kind in enumerate(inner)))
            item = f"LATERAL ({query}) AS {name} (c0, c1)"
            join = self.chance.choice((",", " CROSS JOIN", " JOIN", " LEFT JOIN", " LEFT JOIN"))
            condition = self.chance.choice(("TRUE", self.expressions.one("boolean", Scope(columns), 1)))
            joined = f"{join} {item}" if join in (",", " CROSS JOIN") else f"{join} {item} ON {condition}"
            # After a comma, the condition of a later join could not name the first table.
            text += joined if "LATERAL" in text else joined.replace(", LATERAL", " CROSS JOIN LATERAL", 1)
        shown = [*columns[-2:], self.chance.choice(columns)]
        items = f"{self._values(kinds, Scope(columns))}, {', '.join(column for _, column in shown)}"
        return f"SELECT {items} FROM {text}", [*kinds, *(kind for kind, _ in shown)]

    def _first_rows(self, kinds: Sequence[str], outer: Columns) -> str:
        """Return a subquery for the first rows of a table that match the outer row."""
        table, columns = self._table((), 0)
        condition = self._join_condition(outer, columns, (), 1, join="JOIN")
        order = ", ".join(f"{place}{self.expressions.direction()}" for place in self._shuffled(len(kinds)))
        limit = f"LIMIT {self.chance.choice((1, 1, 2))}{optional(' OFFSET 1') if self.chance.random() < 0.2 else ''}"
        return (
            f"SELECT {self._values(kinds, Scope(columns), 0)} FROM {table} WHERE {condition} ORDER BY {order} {limit}"
        )

    def _grouping_sets(self, kinds: Sequence[str]) -> tuple[str, Sequence[str]]:
        table, columns = self._table((), 1)
        rows = Scope(columns)
        keys = tuple(self._unfoldable_key(rows) for _ in range(3))
        a, b, c = (key for _, key in keys)
        grouping = self.chance.choice(
            (
                f"ROLLUP ({a}, {b}, {c})",
                f"CUBE ({a}, ({b}, {c}))",
                f"{a}, ROLLUP ({b}), CUBE ({c})",
                f"GROUPING SETS (({a}, {b}), {c}, (), ())",
                f"DISTINCT GROUPING SETS (ROLLUP ({a}, {b}), ({b}, {a}), {c})",
                f"({a}, {b}), {c}",
            )
        )
        where = optional(f" WHERE {self.expressions.one('boolean', rows, 1)}") if self.chance.random() < 0.4 else ""
        scope = Scope(keys, rows=rows)
        having = optional(f" HAVING {self.expressions.one('boolean', scope, 1)}") if self.chance.random() < 0.2 else ""
        kind, statistic = self._statistic(rows)
        items = f"{self._values(kinds, scope)}, {a}, grouping({c}, {a}), {statistic}"
        return f"SELECT {items} FROM {table}{where} GROUP BY {grouping}{having}", [*kinds, keys[0][0], "integer", kind]

    def _unfoldable_key(self, rows: Scope) -> tuple[str, str]:
        """Return a key that PostgreSQL 15 cannot fold to a constant, which would wrongly not be NULL in the totals."""
        kind, key = self._key(rows)
        if any(word in key for word in ("COALESCE", "CASE", " AND ", " OR ")):
            _, column = rows.columns[0]
            key = f"CASE WHEN {column} IS NULL OR {column} IS NOT NULL THEN {key} END"
        return kind, key

    def _statistic(self, rows: Scope) -> tuple[str, str]:
        """Return the kind and SQL of an ordered-set aggregate or a statistic of pairs."""
        kind, fraction = self.expressions.any_kind(), self.chance.choice(_FRACTIONS)

        def within(wanted: str) -> str:
            value = self.expressions.one(wanted, rows, 0)
            return f"WITHIN GROUP (ORDER BY {value}{self.expressions.direction()})"

        match self.chance.randrange(4):
            case 0:
                return kind, f"percentile_disc({fraction}) {within(kind)}"
            case 1:
                return kind, f"mode() {within(kind)}"
            case 2:
                return "double", f"percentile_cont({fraction}) {within('integer')}"
        # Adding 1 keeps the rounding errors of a result that should be 0 beyond the digits that are compared.
        return "double", f"{self.chance.choice(_OF_PAIRS)}({self._values(['integer'] * 2, rows, 0)}) + 1.0123"

    def _row_in(self, kinds: Sequence[str]) -> tuple[str, Sequence[str]]:
        table, columns = self._table((), 1)
        compared = [self.chance.choice(("integer", "boolean", self.expressions.any_kind())) for _ in range(2)]
        subquery = self.body(compared, columns if self.chance.random() < 0.4 else (), 1)
        operator = self.chance.choice(("IN", "IN", "NOT IN", "NOT IN", "= ANY", "<> ALL"))
        test = f"({self._values(compared, Scope(columns), 0)}) {operator} ({subquery})"
        items = self._values(kinds, Scope(columns), 0)
        if self.chance.random() < 0.5:
            return f"SELECT {items} FROM {table} WHERE {test}", kinds
        return f"SELECT {items}, {test} FROM {table}", [*kinds, "boolean"]

    def _multisets(self, kinds: Sequence[str]) -> tuple[str, Sequence[str]]:
        text = f"({self.body(kinds[:2], (), 0)})"
        for _ in range(self.chance.choice((1, 1, 2))):
            text += f" {self.chance.choice(('INTERSECT ALL', 'EXCEPT ALL'))} ({self.body(kinds[:2], (), 0)})"
        return text, kinds[:2]

    def _range_frame(self, _kinds: Sequence[str]) -> tuple[str, Sequence[str]]:
        start, end = (f"{self.chance.choice(('', 'INTERVAL '))}{self.chance.choice(_DISTANCES)}" for _ in range(2))
        frame = self.chance.choice((f"{start} PRECEDING", f"BETWEEN {start} PRECEDING AND {end} FOLLOWING"))
        window = f"{optional('PARTITION BY yes ')}ORDER BY at{self.expressions.direction()} RANGE {frame}"
        bucket = f"width_bucket(num, {self.chance.choice(('-1, 7', '3, -3', '0.5, 2.5'))}, 3)"
        items = f"id, count(*) OVER w, sum(num) OVER w, {bucket}, width_bucket(alt, ARRAY[0, 2, 2, 7])"
        return f"SELECT {items} FROM {self.chance.choice(NAMES)} WINDOW w AS ({window})", ["integer"] * 5

    def _asof(self, _kinds: Sequence[str]) -> tuple[str, Sequence[str]]:
        time = self.chance.choice(("id", "num", "big", "dbl", "dec", "txt", '"at"', '"at"'))
        keys = self.chance.sample(sorted({"alt", "yes", "txt"} - {time}), self.chance.choice((0, 1, 1, 2)))
        # The right side has one row for each key and time, because any of several would be right.
        grouped = ", ".join([*keys, time])
        right = (
            f"(SELECT {grouped}, sum(num) AS total, min(txt) AS word FROM {self.chance.choice(NAMES)} "
            f"GROUP BY {grouped})"
        )
        if self.chance.random() < 0.2:
            condition = f"USING ({grouped})"
        else:
            equal = self.chance.choice(("=", "=", "IS NOT DISTINCT FROM"))
            first, second = self.chance.sample("lr", 2)
            terms = [f"(l.{key} {equal} r.{key})" for key in keys]
            terms.append(f"{first}.{time} {self.chance.choice(('<', '<=', '>', '>='))} {second}.{time}")
            tolerance = [f"abs(l.{time} - r.{time}) <= 2"] if time in ("id", "num", "dec") else []
            terms += self.chance.choice(([], tolerance, tolerance, ["l.id - r.total < 4"], ["r.word <> 'a'"]))
            condition = f"ON {' AND '.join(terms)}"
        where = self.chance.choice(("", "", " WHERE l.alt > 0", " WHERE r.total > 0", " WHERE r.word IS NULL"))
        join = f"{self.chance.choice(NAMES)} AS l ASOF {self.chance.choice(('', 'LEFT '))}JOIN {right} AS r {condition}"
        text = f"SELECT l.id, r.{time}, r.total, r.word FROM {join}{optional(where)}"
        return text, ["integer", COLUMNS[time.strip('"')][0], "integer", "text"]
