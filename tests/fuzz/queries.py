"""Generates random queries and writes whose answers do not depend on the order in which rows are read.

What the manual lists as a difference from PostgreSQL is not generated, so every error of cratepy is a failure.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import replace

from tests.fuzz.expressions import KINDS, Columns, Expressions, Scope
from tests.fuzz.marks import mark, optional
from tests.fuzz.tables import COLUMNS, NAMES, VALUES

#: A suffix that marks a query whose row order is significant.
SORTED = "/* sorted */"
#: The nesting depths to choose from. Most faults show in small queries, which also run ten times as fast.
DEPTHS = (1, 1, 1, 1, 1, 2, 2, 3)


class Queries:
    def __init__(self, chance: random.Random) -> None:
        self.chance = chance
        self.expressions = Expressions(chance, self.body)
        self._names = 0
        #: The column kinds of each WITH query, by name.
        self._common: dict[str, Sequence[str]] = {}

    def statement(self) -> tuple[str, Sequence[str]]:
        """Return a random query and the kinds of its columns."""
        kinds = [self.expressions.any_kind() for _ in range(self.chance.randint(1, 6))]
        prefix = ""
        if self.chance.random() < 0.15:
            name, inner = self._name("w"), [self.expressions.any_kind() for _ in range(2)]
            prefix = f"WITH {name} (c0, c1) AS ({self.body(inner, (), 1)}) "
            self._common[name] = inner
        text = prefix + self.body(kinds, (), self.chance.choice(DEPTHS))
        order = ", ".join(f"{place}{self.expressions.direction()}" for place in self._shuffled(len(kinds)))
        match self.chance.randrange(4):
            case 0:
                text += optional(f" ORDER BY {order} {SORTED}")
            case 1:
                text += optional(f" ORDER BY {order} LIMIT {self.chance.choice((0, 1, 3, 5))} {SORTED}")
            case 2:
                text += optional(f" ORDER BY {order} LIMIT 4 OFFSET {self.chance.choice((0, 1, 1, 3))} {SORTED}")
        return text, kinds

    def write(self, table: str) -> str:
        """Return a random INSERT … SELECT, UPDATE or DELETE."""
        scope = Scope(tuple((kind, f"{table}.{column}") for column, (kind, _) in COLUMNS.items()))
        where = optional(f" WHERE {self.expressions.one('boolean', scope, 2)}")
        match self.chance.randrange(3):
            case 0:
                return f"DELETE FROM {table}{where}"
            case 1:
                changed = self.chance.sample([name for name in COLUMNS if name != "id"], 2)
                values = [f"{name} = {self._computed(COLUMNS[name][0], scope)}" for name in changed]
                return f"UPDATE {table} SET {', '.join(values)}{where}"
            case _:
                kinds = [kind for kind, _ in list(COLUMNS.values())[1:]]
                columns = ", ".join(f"c{place}" for place in range(len(kinds)))
                names = ", ".join(COLUMNS)
                keys = f"100 + row_number() OVER (ORDER BY {columns})"
                return (
                    f"INSERT INTO {table} ({names}) SELECT {keys}, {columns} "
                    f"FROM ({self.body(kinds, (), 1)}) AS q ({columns})"
                )

    def _computed(self, kind: str, scope: Scope) -> str:
        value = self.expressions.one(kind, scope, 2)
        return value if "SELECT" not in value else self.expressions.one(kind, scope, 0)

    def body(self, kinds: Sequence[str], outer: Columns, depth: int) -> str:
        """Return a SELECT, or two combined by UNION, INTERSECT or EXCEPT."""
        if depth <= 0 or self.chance.random() < 0.85:
            return mark("query" + "".join(kinds), self._select(kinds, outer, depth))
        word = self.chance.choice(("UNION", "UNION ALL", "INTERSECT", "EXCEPT"))
        left, right = (self.body(kinds, outer, depth - 1) for _ in range(2))
        return mark("query" + "".join(kinds), f"(({left}) {word} ({right}))")

    def _select(self, kinds: Sequence[str], outer: Columns, depth: int) -> str:
        tables, columns = self._tables(outer, depth)
        rows = Scope(columns, outer)
        where = optional(f" WHERE {self.expressions.one('boolean', rows, depth)}") if self.chance.random() < 0.4 else ""
        grouping, scope = "", Scope(columns, outer, has_windows=depth > 1 and self.chance.random() < 0.3)
        if self.chance.random() < 0.35:
            keys = tuple(self._key(rows) for _ in range(self.chance.choice((0, 1, 1, 2)))) if columns else ()
            scope = Scope(keys, outer, rows=rows, has_windows=scope.has_windows)
            grouping = " GROUP BY " + ", ".join(key for _, key in keys) if keys else ""
            if self.chance.random() < 0.3 or not keys:
                condition = self.expressions.one("boolean", replace(scope, has_windows=False), depth - 1)
                grouping += optional(f" HAVING {condition if keys else self._condition_of_all_rows(condition)}")
        distinct = optional("DISTINCT ") if self.chance.random() < 0.2 else ""
        items = ", ".join(self.expressions.one(kind, scope, depth) for kind in kinds)
        return f"SELECT {distinct}{items}{tables}{where}{grouping}"

    def _condition_of_all_rows(self, condition: str) -> str:
        """Add an aggregate to a HAVING without GROUP BY, because CrateDB's compatibility needs one there."""
        return f"count(*) >= 0 AND {condition}"

    def _key(self, rows: Scope) -> tuple[str, str]:
        """Return the kind and SQL of a group key that is neither a constant nor a subquery.

        A constant would be read as a column position. A subquery is matched only by position or name (``GROUP BY 1``),
        not by its text.
        """
        if self.chance.random() < 0.6:
            return self.chance.choice(rows.columns)
        kind = self.expressions.any_kind()
        key = self.expressions.one(kind, Scope(rows.columns), 1)
        has_column = any(column in key for _, column in rows.columns)
        return (kind, key) if has_column and "SELECT" not in key else self.chance.choice(rows.columns)

    # --- FROM --------------------------------------------------------------------------------------------------------

    def _tables(self, outer: Columns, depth: int) -> tuple[str, Columns]:
        if self.chance.random() < 0.04:
            return "", ()
        text, columns = self._table(outer, depth)
        for _ in range(self.chance.choice((0, 0, 0, 1, 1, 2) if depth > 1 else (0, 0, 0, 1))):
            right, added = self._table(outer, depth - 1)
            join = self.chance.choice(("JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN", "CROSS JOIN"))
            both = (*columns, *added)
            if (
                text.startswith(NAMES)
                and right.startswith(NAMES)
                and " JOIN " not in text
                and self.chance.random() < 0.2
            ):
                text, columns = f"{text} {join.replace('CROSS ', '')} {right} USING (id)", both
                continue
            text = f"{text} {join} {right}"
            if join != "CROSS JOIN":
                text += f" ON {self._join_condition(columns, added, outer, depth, join=join)}"
            columns = both
        return f" FROM {text}", columns

    def _join_condition(self, left: Columns, right: Columns, outer: Columns, depth: int, *, join: str) -> str:
        # Prefer integers: there are few distinct ones, so they often match.
        wanted = ("integer",) if self.chance.random() < 0.7 else KINDS
        pairs = [f"{a} = {b}" for kind, a in left for other, b in right if kind == other and kind in wanted]
        scope = Scope((*left, *right), outer)
        if join != "JOIN" and self.chance.random() < 0.3:
            scope = Scope(self.chance.choice((left, right)), outer)
        rest = self.expressions.one("boolean", scope, depth - 1)
        if not pairs or (join != "FULL JOIN" and self.chance.random() < 0.3):
            return rest
        return self.chance.choice(pairs) + (optional(f" AND {rest}") if self.chance.random() < 0.4 else "")

    def _table(self, outer: Columns, depth: int) -> tuple[str, Columns]:
        name = self._name("x")
        if depth <= 1 or self.chance.random() < 0.75:
            if self._common and self.chance.random() < 0.3:
                common, kinds = self.chance.choice(list(self._common.items()))
                return f"{common} AS {name}", tuple((kind, f"{name}.c{place}") for place, kind in enumerate(kinds))
            columns = tuple((kind, f"{name}.{column}") for column, (kind, _) in COLUMNS.items())
            return f"{self.chance.choice(NAMES)} AS {name}", columns
        kinds = [self.expressions.any_kind() for _ in range(self.chance.randint(1, 3))]
        names = ", ".join(f"c{place}" for place in range(len(kinds)))
        columns = tuple((kind, f"{name}.c{place}") for place, kind in enumerate(kinds))
        if self.chance.random() < 0.2:
            rows = ", ".join(f"({', '.join(self.chance.choice(VALUES[kind]) for kind in kinds)})" for _ in range(3))
            return f"(VALUES {rows}) AS {name} ({names})", columns
        if self.chance.random() < 0.1:
            series = self.chance.choice(
                ("generate_series(1, 3)", "generate_series(-1, 2, 2)", "unnest(ARRAY[1, NULL, 2, 2])")
            )
            return f"{series} AS {name} (c0)", (("integer", f"{name}.c0"),)
        query = self.body(kinds, outer, depth - 1)
        if self.chance.random() < 0.2:
            query += f" ORDER BY {', '.join(map(str, self._shuffled(len(kinds))))} LIMIT 3"
        return f"({query}) AS {name} ({names})", columns

    def _name(self, letter: str) -> str:
        self._names += 1
        return f"{letter}{self._names}"

    def _shuffled(self, count: int) -> list[int]:
        return self.chance.sample(range(1, count + 1), count)
