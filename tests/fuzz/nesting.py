"""Generates queries that stack sorts, limits, windows, groups, joins and WITH, and writes that use such queries.

Every step returns the same five columns, and ``id`` is unique among its rows. A sort that includes ``id`` is therefore
total, which gives each query exactly one correct answer, and the shrinker may replace any step by one below it.
Consecutive steps often sort by related keys (the same, a prefix, a longer list, the reverse), because that is where an
optimizer drops or merges sorts. Floats stay exact, and nothing distinguishes -0.0 from 0.0.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from tests.fuzz.marks import mark, optional
from tests.fuzz.queries import SORTED
from tests.fuzz.tables import NAMES, ROWS_MAX, VALUES

#: The kind of each column.
COLUMNS: Final = {"id": "integer", "num": "integer", "alt": "integer", "dbl": "double", "txt": "text"}
_VALUE_COLUMNS: Final = tuple(COLUMNS)[1:]
_ALL: Final = ", ".join(COLUMNS)
#: Most faults need two steps, and each further step costs the planner as much as a small query.
_DEPTHS: Final = (*(1, 1, 1, 2, 2, 2) * 3, 3, 3, 4)
#: Joins and unions multiply the ids. Above this bound the steps that would do so are left out.
_ID_BOUND_MAX: Final = 1_000
_COUNTS: Final = (0, "ALL", 100, 2**63 - 1, *(1, 2, 3, 4, 5, 5, 6, 7, 8, 9) * 3)
_REVERSED: Final = {"": " DESC", " DESC": "", " NULLS FIRST": " DESC NULLS LAST", " DESC NULLS LAST": " NULLS FIRST"}
_BOUNDS: Final = ("UNBOUNDED PRECEDING", "{} PRECEDING", "CURRENT ROW", "{} FOLLOWING", "UNBOUNDED FOLLOWING")

#: Sort keys, each as an expression and a direction.
Order = list[tuple[str, str]]


@dataclass(frozen=True)
class Rows:
    """The text of a query with the five columns, whose ids are at least 0 and less than ``id_bound``."""

    text: str
    id_bound: int


class NestedQueries:
    """Generates one statement."""

    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self._names = 0
        self._tables = dict.fromkeys(NAMES, ROWS_MAX)
        self._common: dict[str, int] = {}
        self._last_order: Order = []

    def statement(self) -> tuple[str, list[str]]:
        """Return a query and the kinds of its columns."""
        prefix = self._with_clause() if self.chance.random() < 0.1 else ""
        source, _ = self._source(self.chance.choice(_DEPTHS))
        shown = self.chance.sample(tuple(COLUMNS), self.chance.choice((1, 2, 3, 5, 5)))
        kinds = [COLUMNS[name] for name in shown]
        text = f"{prefix}SELECT {', '.join(shown)} FROM {source}"
        match self.chance.randrange(8):
            case 0 | 1:
                return text, kinds
            case 2:
                return f"{prefix}SELECT {', '.join(map(self._aggregate, kinds))} FROM {source}", kinds
            case 3 | 4:
                order = [(name, self._direction()) for name in shown]
            case _:
                order = self._total_order()
        limit = optional(self._limit()) if self.chance.random() < 0.6 else ""
        return text + optional(f" ORDER BY {_keys(order)}{limit} {SORTED}"), kinds

    def write(self, table: str) -> str:
        """Return a DELETE, UPDATE or INSERT whose rows come from a nested query, which often reads the table itself."""
        self._tables = {table: ROWS_MAX, NAMES[1]: ROWS_MAX}
        prefix = self._with_clause() if self.chance.random() < 0.2 else ""
        rows = self._rows(self.chance.choice((1, 1, 2, 3))).text
        column = self.chance.choice(_VALUE_COLUMNS)
        return prefix + self.chance.choice(
            (
                f"DELETE FROM {table} WHERE id IN (SELECT id FROM ({rows}) AS q)",
                f"DELETE FROM {table} WHERE {column} NOT IN (SELECT {column} FROM ({rows}) AS q)",
                f"DELETE FROM {table} USING ({rows}) AS q WHERE {table}.id = q.id",
                f"UPDATE {table} SET alt = 99 WHERE {column} IN (SELECT {column} FROM ({rows}) AS q)",
                f"UPDATE {table} SET {column} = q.{column} FROM ({rows}) AS q WHERE {table}.id = q.id",
                f"INSERT INTO {table} ({_ALL}) SELECT id + 100, {', '.join(_VALUE_COLUMNS)} FROM ({rows}) AS q",
            )
        )

    def _rows(self, depth: int) -> Rows:
        steps: list[Callable[[int], Rows]] = [self._page] * 7 + [self._windows] * 7 + [self._join] * 3
        steps += [self._groups, self._distinct_on, self._filter] * 2
        steps += [self._computed, self._union, self._distinct, self._subquery, self._subquery]
        steps += [self._numbered, self._with, self._random_with]
        rows = self.chance.choice(steps)(depth - 1)
        return Rows(mark("rows", rows.text), rows.id_bound)

    def _source(self, depth: int, alias: str = "") -> tuple[str, int]:
        """Return a FROM item and the upper bound of its ids."""
        if depth > 0:
            rows = self._rows(depth)
            text, bound = f"({rows.text})", rows.id_bound
        elif self._common and self.chance.random() < 0.7:
            text, bound = self.chance.choice(list(self._common.items()))
        elif self.chance.random() < 0.07:
            values = "g AS id, g % 3 AS num, -g AS alt, CAST(g AS DOUBLE PRECISION) AS dbl, CAST(g AS TEXT) AS txt"
            text, bound = f"(SELECT {values} FROM generate_series(0, 8) AS s (g))", 9
        else:
            text, bound = self.chance.choice(list(self._tables.items()))
        return f"{mark('source', text)} AS {alias or self._name('x')}", bound

    # --- steps -------------------------------------------------------------------------------------------------------

    def _page(self, depth: int) -> Rows:
        source, bound = self._source(depth)
        if (draw := self.chance.random()) < 0.07:
            ties = f"ORDER BY {_keys(self._order())} FETCH FIRST {self.chance.choice((1, 2, 5))} ROWS WITH TIES"
            return Rows(f"SELECT {_ALL} FROM {source} {ties}", bound)
        limit = self._limit() if draw < 0.93 else ""
        return Rows(f"SELECT {_ALL} FROM {source} ORDER BY {_keys(self._total_order())}{limit}", bound)

    def _windows(self, depth: int) -> Rows:
        source, bound = self._source(depth)
        changed = self.chance.sample(_VALUE_COLUMNS, self.chance.choice((1, 1, 2, 2, 3)))
        values = {name: self._window(COLUMNS[name]) for name in changed}
        if self.chance.random() < 0.1:
            values["id"], bound = _number(f"row_number() OVER (ORDER BY {_keys(self._total_order())})"), bound + 1
        if self.chance.random() < 0.4:
            self._last_order = [(changed[0], self._direction())]
        tail = optional(f" ORDER BY {self._output_order()}{self._limit()}") if self.chance.random() < 0.2 else ""
        return Rows(f"SELECT {_items(values)} FROM {source}{tail}", bound)

    def _numbered(self, depth: int) -> Rows:
        """Number the rows of a sorted subquery with a window that has no order of its own."""
        source, bound = self._source(depth)
        page = f"SELECT {_ALL} FROM {source} ORDER BY {_keys(self._total_order())}{optional(self._limit())}"
        values = {"num": _number("row_number() OVER ()"), "txt": "lag(txt) OVER ()"}
        return Rows(f"SELECT {_items(values)} FROM ({page}) AS {self._name('x')}", bound)

    def _groups(self, depth: int) -> Rows:
        source, bound = self._source(depth)
        keys = self.chance.sample(tuple(COLUMNS), self.chance.choice((1, 1, 2)))
        values = {name: self._aggregate(COLUMNS[name]) for name in _VALUE_COLUMNS if name not in keys}
        if self.chance.random() < 0.15:
            values = {name: self._aggregate(COLUMNS[name]) for name in _VALUE_COLUMNS} | {"id": "coalesce(max(id), 0)"}
            return Rows(f"SELECT {_items(values, can_shrink=False)} FROM {source}", bound)
        if "id" not in keys:
            values["id"] = f"{self.chance.choice(('min', 'max'))}(id)"
        tail = optional(f" ORDER BY {self._output_order()}{self._limit()}") if self.chance.random() < 0.4 else ""
        return Rows(f"SELECT {_items(values, can_shrink=False)} FROM {source} GROUP BY {', '.join(keys)}{tail}", bound)

    def _distinct_on(self, depth: int) -> Rows:
        source, bound = self._source(depth)
        keys = self.chance.sample(_VALUE_COLUMNS, self.chance.choice((1, 1, 2)))
        order = [(key, self._direction()) for key in keys] + [key for key in self._total_order() if key[0] not in keys]
        self._last_order = order
        limit = optional(self._limit()) if self.chance.random() < 0.3 else ""
        return Rows(
            f"SELECT DISTINCT ON ({', '.join(keys)}) {_ALL} FROM {source} ORDER BY {_keys(order)}{limit}", bound
        )

    def _distinct(self, depth: int) -> Rows:
        """Keep the rows whose value is on a page of the distinct values."""
        (source, bound), (other, _) = self._source(0), self._source(depth)
        column = self.chance.choice(_VALUE_COLUMNS)
        page = f"SELECT DISTINCT {column} FROM {other} ORDER BY 1{self._direction()}{self._limit()}"
        if self.chance.random() < 0.3:
            # Without an order only the number of rows is certain.
            count = f"(SELECT count(*) FROM (SELECT DISTINCT {column} FROM {other}{self._limit()}) AS q)"
            return Rows(f"SELECT {_items({'num': count})} FROM {source}", bound)
        return Rows(f"SELECT {_ALL} FROM {source} WHERE {column} IN ({page})", bound)

    def _filter(self, depth: int) -> Rows:
        source, bound = self._source(depth)
        return Rows(f"SELECT {_ALL} FROM {source} WHERE {self._condition()}", bound)

    def _computed(self, depth: int) -> Rows:
        source, bound = self._source(depth)
        values = {}
        for name in self.chance.sample(_VALUE_COLUMNS, 2):
            is_constant = self.chance.random() < 0.3
            values[name] = self._constant(COLUMNS[name]) if is_constant else self._expression(COLUMNS[name])
        return Rows(f"SELECT {_items(values)} FROM {source}", bound)

    def _join(self, depth: int) -> Rows:
        (left, left_bound), (right, right_bound) = self._source(depth, "a"), self._source(min(depth, 1), "b")
        if left_bound > _ID_BOUND_MAX:
            return Rows(f"SELECT {_ALL} FROM {left}", left_bound)
        kind = self.chance.choice(("integer", "integer", "integer", "double", "text"))
        word = self.chance.choice(("JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"))
        symbol = "<" if word != "FULL JOIN" and self.chance.random() < 0.15 else "="
        values = {name: f"{self.chance.choice('ab')}.{self._column(COLUMNS[name])}" for name in _VALUE_COLUMNS}
        values["id"] = f"coalesce(a.id + 1, 0) * {right_bound + 1} + coalesce(b.id + 1, 0)"
        self._last_order = [(name, "") for name in self.chance.sample(("num", "alt"), 2)]
        condition = f"a.{self._column(kind)} {symbol} b.{self._column(kind)}"
        text = f"SELECT {_items(values, can_shrink=False)} FROM {left} {word} {right} ON {condition}"
        return Rows(text, (left_bound + 1) * (right_bound + 1))

    def _union(self, depth: int) -> Rows:
        left, right = self._rows(max(depth, 1)), self._rows(1)
        word = self.chance.choice(("UNION ALL", "UNION ALL", "UNION", "INTERSECT", "EXCEPT"))
        if not word.startswith("UNION"):
            return Rows(f"({left.text}) {word} ({right.text})", left.id_bound)
        shifted = _items({"id": f"id + {left.id_bound}"})
        text = f"({left.text}) {word} (SELECT {shifted} FROM ({right.text}) AS {self._name('x')})"
        tail = optional(f" ORDER BY {self._output_order()}{self._limit()}") if self.chance.random() < 0.4 else ""
        return Rows(text + tail, left.id_bound + right.id_bound)

    def _subquery(self, depth: int) -> Rows:
        """Use a page of rows in an expression. Half of these subqueries are correlated."""
        outer = self._name("x")
        (source, bound), (inner, _) = self._source(self.chance.choice((0, depth)), outer), self._source(min(depth, 1))
        column, key = self.chance.choice(_VALUE_COLUMNS), self.chance.choice(_VALUE_COLUMNS)
        where = f" WHERE {key} {self.chance.choice(('=', '=', '<', '<>'))} {outer}.{key}"
        where = optional(where) if self.chance.random() < 0.5 else ""
        ordered = f"SELECT {column} FROM {inner}{where} ORDER BY {_keys(self._total_order())}"
        match self.chance.randrange(4):
            case 0:
                value = f"({ordered} LIMIT 1 OFFSET {self.chance.randrange(3)})"
            case 1:
                value = f"(SELECT max({column}) FROM ({ordered}{self._limit()}) AS q)"
            case 2:
                return Rows(f"SELECT {_ALL} FROM {source} WHERE EXISTS ({ordered}{self._limit()})", bound)
            case _:
                test = f"{column} {self.chance.choice(('IN', 'IN', 'NOT IN', '> ANY', '<= ALL'))}"
                return Rows(f"SELECT {_ALL} FROM {source} WHERE {test} ({ordered}{self._limit()})", bound)
        return Rows(f"SELECT {_items({column: value})} FROM {source}", bound)

    def _with(self, depth: int) -> Rows:
        outside = dict(self._common)
        prefix = self._with_clause()
        rows = self.chance.choice((self._join, self._union, self._subquery))(min(depth, 1))
        self._common = outside
        return Rows(f"{prefix}SELECT {_ALL} FROM ({mark('rows', rows.text)}) AS {self._name('x')}", rows.id_bound)

    def _random_with(self, depth: int) -> Rows:
        """Read a WITH query with random numbers twice.

        The result is certain only if both readers see the same numbers.
        """
        name, (source, bound) = self._name("w"), self._source(depth)
        common = (
            f"WITH {name} AS {self.chance.choice(('', 'MATERIALIZED '))}(SELECT {_ALL}, random() AS r FROM {source})"
        )
        readers = (
            f"SELECT {_ALL} FROM {name} WHERE r < 0.5 UNION ALL SELECT {_ALL} FROM {name} WHERE r >= 0.5",
            (
                f"SELECT {_ALL} FROM {name} WHERE r IN (SELECT r FROM {name} "
                f"ORDER BY {_keys(self._total_order())}{self._limit()})"
            ),
        )
        return Rows(f"{common} {self.chance.choice(readers)}", bound)

    def _with_clause(self) -> str:
        name, rows = self._name("w"), self._rows(self.chance.choice((1, 1, 2)))
        self._common[name] = rows.id_bound
        word = optional(self.chance.choice(("", "MATERIALIZED ", "NOT MATERIALIZED ")))
        return optional(f"WITH {name} AS {word}({rows.text}) ")

    # --- sorts and limits --------------------------------------------------------------------------------------------

    def _order(self) -> Order:
        """Return sort keys that may leave ties, usually related to the keys that were returned last."""
        last = self._last_order
        match self.chance.randrange(7) if last else None:
            case 0:
                order = last
            case 1:
                order = last[: self.chance.randint(1, len(last))]
            case 2:
                order = [*last, self._key()]
            case 3:
                order = [(key, _REVERSED[direction]) for key, direction in last]
            case _:
                order = [self._key() for _ in range(self.chance.choice((1, 1, 2)))]
        self._last_order = order
        return order

    def _total_order(self) -> Order:
        order = self._order()
        if all(key != "id" for key, _ in order):
            order = self._last_order = [*order, ("id", self._direction())]
        return order

    def _output_order(self) -> str:
        """Return a total order of plain output columns, for a query whose output columns hide its input columns."""
        return _keys([key for key in self._total_order() if key[0] in COLUMNS])

    def _key(self) -> tuple[str, str]:
        name = self.chance.choice(("id", *COLUMNS))
        return (self._expression(COLUMNS[name]) if self.chance.random() < 0.15 else name), self._direction()

    def _direction(self) -> str:
        return self.chance.choice(("", "", "", " DESC", " DESC", " NULLS FIRST", " DESC NULLS LAST"))

    def _limit(self) -> str:
        count = f" LIMIT {self.chance.choice(_COUNTS)}"
        offset = f" OFFSET {self.chance.choice((0, 1, 1, 1, 1, 2, 2, 3))}"
        return self.chance.choice((count, offset, optional(count) + optional(offset)))

    # --- expressions -------------------------------------------------------------------------------------------------

    def _window(self, kind: str) -> str:
        value = self._column(kind) if self.chance.random() < 0.8 else self._expression(kind)
        partition = optional(f"PARTITION BY {self._key()[0]} ") if self.chance.random() < 0.35 else ""
        totals = [f"min({value})", f"max({value})"] + ([] if kind == "text" else [f"sum({value})"])
        if kind == "integer":
            totals += ["count(*)", f"count({self.chance.choice(_VALUE_COLUMNS)})"]
        total = self.chance.choice(totals)
        if self.chance.random() < 0.15:
            total += optional(f" FILTER (WHERE {self._condition()})")
        match self.chance.randrange(10):
            case 0:
                return f"{total} OVER ({partition})"
            case 1:
                key = self.chance.choice(("id", "num", "alt", "dbl"))
                return f"{total} OVER ({partition}ORDER BY {key}{self._direction()}{self._frame('RANGE')})"
            case 2:
                return f"{total} OVER ({partition}ORDER BY {_keys(self._order())}{self._frame('GROUPS')})"
            case 3:
                function = self.chance.choice((total, "rank()", "dense_rank()")) if kind == "integer" else total
                return f"{function} OVER ({partition}ORDER BY {_keys(self._order())})"
        over = f"{partition}ORDER BY {_keys(self._total_order())}"
        if self.chance.random() < 0.3:
            functions = [
                f"lag({value})",
                f"lead({value})",
                f"lead({value}, 2)",
                f"lag({value}, 2, {self._column(kind)})",
            ]
            functions += ["row_number()", "ntile(3)"] if kind == "integer" else []
            return f"{self.chance.choice(functions)} OVER ({over})"
        over += self._frame("ROWS") if self.chance.random() < 0.7 else ""
        if kind == "text" and self.chance.random() < 0.5:
            return f"left(string_agg({value}, ',') OVER ({over}), 12)"
        positions = (f"first_value({value})", f"last_value({value})", f"nth_value({value}, 2)")
        return f"{self.chance.choice((total, total, total, *positions))} OVER ({over})"

    def _frame(self, unit: str) -> str:
        start = self.chance.randrange(4)
        end = self.chance.randrange(max(start, 1), 5)
        near, far = self.chance.choice(((1, 1), (1, 2), (2, 2), (0, 3)))
        first, last = (far, near) if end == 1 else (near, far)
        bounds = f"{_BOUNDS[start].format(first)} AND {_BOUNDS[end].format(last)}"
        excluded = self.chance.choice(("CURRENT ROW", "GROUP", "TIES", *[""] * 12))
        return optional(f" {unit} BETWEEN {bounds}{excluded and optional(f' EXCLUDE {excluded}')}")

    def _aggregate(self, kind: str) -> str:
        value = self._column(kind) if self.chance.random() < 0.8 else self._expression(kind)
        forms = [f"min({value})", f"max({value})"]
        if kind == "text":
            forms += [f"left(string_agg({value}, ',' ORDER BY {_keys(self._total_order())}), 12)"] * 2
        else:
            forms += [f"sum({value})", f"(array_agg({value} ORDER BY {_keys(self._total_order())}))[1]"]
        if kind == "integer":
            forms += ["count(*)", f"count(DISTINCT {self.chance.choice(_VALUE_COLUMNS)})"]
        return self.chance.choice(forms)

    def _condition(self) -> str:
        name = self.chance.choice(tuple(COLUMNS))
        kind, symbol = COLUMNS[name], self.chance.choice(("=", "<>", "<>", "<", "<=", ">", ">="))
        return self.chance.choice(
            (
                f"{name} {symbol} {self._constant(kind)}",
                f"{name} {symbol} {self._constant(kind)}",
                f"{name} {symbol} {self._expression(kind)}",
                f"{name} BETWEEN {(bound := self._constant(kind))} AND {bound}",
                f"{name} IS {self.chance.choice(('', 'NOT ', 'NOT '))}NULL",
                f"{name} IN ({', '.join(self._constant(kind) for _ in range(self.chance.choice((2, 5))))})",
            )
        )

    def _expression(self, kind: str) -> str:
        one, other, constant = self._column(kind), self._column(kind), self._constant(kind)
        forms = [f"coalesce({one}, {constant})", f"nullif({one}, {constant})", f"greatest({one}, {constant})"]
        if kind == "text":
            forms += [f"upper({one})", f"({one} || 'a')"]
        else:
            forms += [f"(- {one})", f"abs({one})", f"({one} - {other})", f"({one} + 1)", f"({one} * 0)"]
        return self.chance.choice(forms)

    def _column(self, kind: str) -> str:
        return self.chance.choice([name for name, own in COLUMNS.items() if own == kind])

    def _constant(self, kind: str) -> str:
        value = self.chance.choice(VALUES[kind])
        return f"CAST({value} AS DOUBLE PRECISION)" if kind == "double" and "CAST" not in value else value

    def _name(self, letter: str) -> str:
        self._names += 1
        return f"{letter}{self._names}"


def _items(values: Mapping[str, str], *, can_shrink: bool = True) -> str:
    """Return the select list of the five columns. With ``can_shrink``, the shrinker may revert to an input column."""
    return ", ".join(
        (optional if can_shrink and name != "id" else str)(f"{values[name]} AS ") + name if name in values else name
        for name in COLUMNS
    )


def _keys(order: Order) -> str:
    return ", ".join(key + direction for key, direction in order)


def _number(window: str) -> str:
    """Keep PostgreSQL 15 from making a run condition of a comparison with this column.

    Below a hash join it does not compute the window again when an outer row changes the value that it is compared with,
    and so returns wrong rows.
    """
    return f"({window} + 0)"
