"""The grammar "placed_joins": joins and set operations of tables that are routed, partitioned and copied differently.

It is meant for ``--nodes 3``. Its nodes take a thousand rows for many, so they plan every kind of exchange. Every
fourth statement has percentiles, totals in a window or a deep page.
"""

from __future__ import annotations

import contextlib
import random
from collections import Counter
from typing import Final

from cratepy.model.settings.access_paths import AccessPath
from tests.fuzz.comparing import Comparison, Failure
from tests.fuzz.databases import PROTOCOLS, Database, Refused
from tests.fuzz.marks import optional, plain
from tests.fuzz.report import STATEMENTS
from tests.fuzz.servers import SMALL_BLOCKS, Servers

#: The steps that the checker counts, as EXPLAIN VERBOSE shows them.
STEPS: Final = (
    "route by",
    "keep in place",
    "KeyFilter",
    ", up to ",
    "whole table on each node",
    "frequent keys",
    "values near the percentiles",
    "totals of earlier nodes",
    "totals of all nodes",
    "shared phase",
)
_ONE_COPY: Final = "WITH (number_of_replicas = 0)"
_ALL_COPIES: Final = "WITH (number_of_replicas = '0-all')"
#: The rows, the type of the column ``k``, the primary key and the layout of each table.
_TABLES: Final = {
    "by_id": (1_200, "integer", "id", f"CLUSTERED INTO 3 SHARDS {_ONE_COPY}"),
    "by_number": (900, "bigint", "", f"CLUSTERED BY (k) INTO 4 SHARDS {_ONE_COPY}"),
    "by_text": (300, "smallint", "", f"CLUSTERED BY (s) INTO 2 SHARDS {_ONE_COPY}"),
    "by_pair": (700, "integer", "id, p", "CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = '0-1')"),
    "partitioned": (800, "integer", "", f"CLUSTERED BY (k) INTO 3 SHARDS PARTITIONED BY (p) {_ONE_COPY}"),
    "resized": (500, "integer", "", f"CLUSTERED BY (j) INTO 2 SHARDS {_ONE_COPY}"),
    "few_copied": (45, "integer", "id", f"CLUSTERED INTO 2 SHARDS {_ALL_COPIES}"),
    "more_copied": (130, "integer", "", f"CLUSTERED BY (k) INTO 1 SHARDS {_ALL_COPIES}"),
}
_COLUMNS: Final = ("id", "k", "j", "p", "v", "s")
_KEYS: Final = ("id", "k", "j")
_FREQUENT_KEY: Final = 7
_JOINS: Final = ("JOIN", "JOIN", "JOIN", "JOIN", "LEFT JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN")
_SET_OPERATIONS: Final = ("UNION ALL", "UNION ALL", "UNION", "INTERSECT", "EXCEPT", "INTERSECT ALL", "EXCEPT ALL")
_CLOSED: Final = (
    (),
    (AccessPath.LOOKUP_JOINS,),
    (AccessPath.LOOKUP_JOINS, AccessPath.SMALL_BATCHES),
    (AccessPath.LOOKUP_JOINS, AccessPath.TABLE_SIZES),
    (AccessPath.LOOKUP_JOINS, AccessPath.JOIN_FILTERS),
)


class _Queries:
    def __init__(self, chance: random.Random) -> None:
        self._chance = chance
        #: The sources so far. Some are used again, as a view or a WITH query would be.
        self._sources: list[str] = []

    def statement(self) -> str:
        chance = self._chance
        joined, names = self._join()
        match chance.randrange(4):
            case 0:
                return f"SELECT count(*), sum({names[0]}.id), sum({names[-1]}.v) FROM {joined}"
            case 1:
                top = chance.choice(("", optional(" ORDER BY 2 DESC, 1 NULLS LAST LIMIT 5")))
                return f"SELECT {self._key(*names)}, count(*) FROM {joined} GROUP BY 1{top}"
        other, other_names = chance.choice((self._join(), (f"{self._source()} t0", ["t0"])))
        first, second = f"{self._key(*names)} AS k FROM {joined}", f"{self._key(*other_names)} FROM {other}"
        return f"SELECT k, count(*) FROM (SELECT {first} {chance.choice(_SET_OPERATIONS)} SELECT {second}) y GROUP BY 1"

    def ordered_statement(self) -> str:
        chance = self._chance
        rows = chance.choice((f"{self._source()} t0", f"{self._source()} t0", self._join()[0]))
        match chance.randrange(5):
            case 0:
                rows = chance.choice([*_TABLES]) + " t0" + chance.choice(("", f" WHERE {self._filter('t0')}"))
                return f"SELECT id FROM {rows} ORDER BY {self._order()}, id LIMIT 9 OFFSET ‹{chance.randrange(700)}›"
            case 1 | 2:
                key = chance.choice(("", "", "t0.p", "t0.s", "t0.k > 50"))
                calls = ", ".join(self._percentile() for _ in range(chance.randint(1, 3)))
                return f"SELECT {key or 0}, {calls}, sum(t0.v) FROM {rows}" + " GROUP BY 1" * bool(key)
        order = ", ".join(self._order() for _ in range(chance.randint(1, 2)))
        totals = f"{self._total(order)} AS a, {self._total(order)} AS b, count(*) OVER (ORDER BY {order}) AS n"
        # This condition fails only if it sees a row that the query does not have.
        kept = chance.choice(("", optional(" WHERE 1000 / n > 1"), optional(" WHERE ln(n) > 1")))
        # Peers may get their row numbers in any order, so these results do not tell them apart.
        results = "count(*), count(a), sum(a), min(a), sum(b), max(b), sum(p)"
        return f"SELECT {results} FROM (SELECT t0.p, {totals} FROM {rows}) y{kept}"

    def _value(self) -> str:
        return self._key("t0") + self._chance.choice(("", "", " / 4::float8", " % 5"))

    def _order(self) -> str:
        return self._value() + self._chance.choice(("", " DESC", " NULLS FIRST", " DESC NULLS LAST"))

    def _aggregate_filter(self) -> str:
        return self._chance.choice(("", "", optional(f" FILTER (WHERE {self._filter('t0')})")))

    def _percentile(self) -> str:
        chance = self._chance
        fraction = chance.choice(("0", "1", "0.5", f"0.{chance.randrange(1_000)}", "ARRAY[0.1, 0.99]::float8[]"))
        call = f"percentile_{chance.choice(('cont', 'disc'))}({fraction})"
        return f"{call} WITHIN GROUP (ORDER BY {self._order()}){self._aggregate_filter()}"

    def _total(self, order: str) -> str:
        chance = self._chance
        function = chance.choice(("row_number", "rank", "count", "sum", "sum", "avg", "min", "max"))
        if function in ("row_number", "rank"):
            return f"{function}() OVER (ORDER BY {order})"
        value = chance.choice((self._value(), "*" if function == "count" else "t0.k::numeric(9, 2)"))
        window = chance.choice(("", f"ORDER BY {order}", f"ORDER BY {order} GROUPS UNBOUNDED PRECEDING"))
        return f"{function}({value}){self._aggregate_filter()} OVER ({window})"

    def _join(self) -> tuple[str, list[str]]:
        """Return a FROM clause with its WHERE, and the names of its sources."""
        chance = self._chance
        names = [f"t{number}" for number in range(chance.choice((2, 2, 3)))]
        joined = f"{self._source()} t0"
        for number, name in enumerate(names[1:], 1):
            equality = self._equate(chance.choice(names[:number]), name)
            joined += f" {chance.choice(_JOINS)} {self._source()} {name} ON {equality}"
        name, negation = chance.choice(names), chance.choice(("", "NOT "))
        conditions = (
            f"{negation}EXISTS (SELECT 1 FROM {self._source()} z WHERE {self._equate(name, 'z')})",
            f"{self._key(name)} {negation}IN (SELECT {self._key('z')} FROM {self._source()} z)",
            self._filter(name),
        )
        return joined + chance.choice(("", optional(f" WHERE {chance.choice(conditions)}"))), names

    def _source(self) -> str:
        grouped = [source for source in self._sources if "GROUP BY" in source]
        is_repeated = grouped and self._chance.random() < 0.6
        self._sources.append(self._chance.choice(grouped) if is_repeated else self._new_source())
        return self._sources[-1]

    def _new_source(self) -> str:
        chance = self._chance
        table, other = chance.choices([*_TABLES], k=2)
        key = chance.choice(_KEYS)
        grouped = ", ".join(name if name == key else f"min({name}) AS {name}" for name in _COLUMNS)
        # No filter can pass the LIMIT, which has room for all rows.
        second_branch = chance.choice((f"{table} WHERE id < -10", f"(SELECT j FROM {table} LIMIT 5000) l"))
        derived = (
            f"(SELECT {grouped} FROM {table} GROUP BY {key})",
            f"(SELECT * FROM {table} {chance.choice(_SET_OPERATIONS)} SELECT * FROM {other})",
            f"(SELECT * FROM {table} GROUP BY {', '.join(_COLUMNS)})",
            f"(SELECT * FROM {table} ORDER BY id LIMIT 70)",
            f"(SELECT id, k, j, p, count(*) OVER (PARTITION BY {key}) AS v, s FROM {table})",
            f"(SELECT l.id, l.k, r.j, l.p, r.v, r.s FROM {table} l LEFT JOIN {other} r ON l.k = r.id)",
            # Every row has a partner, so this fails only if a filter takes that away.
            (
                f"(SELECT l.id, l.v AS k, l.j, l.p, max(100 / coalesce(r.p + 1, 0)) AS v, l.s FROM {table} l "
                "LEFT JOIN by_id r ON r.v = l.v GROUP BY 1, 2, 3, 4, 6, r.id)"
            ),
            # This fails only if a filter leaves a group with the rows of the second branch alone.
            (
                f"(SELECT j AS id, j AS k, j, 1 AS p, 100 / max(n) AS v, 'é1' AS s FROM (SELECT j, 1 AS n FROM {table} "
                f"UNION ALL SELECT j, 0 FROM {second_branch}) u GROUP BY j)"
            ),
        )
        return chance.choice((table, f"(SELECT * FROM {table} WHERE {self._filter(table)})", chance.choice(derived)))

    def _key(self, *names: str) -> str:
        return f"{self._chance.choice(names)}.{self._chance.choice(_KEYS)}"

    def _equate(self, left: str, right: str) -> str:
        rare = (
            f"{left}.s = {right}.s",
            f"{left}.id = {right}.id AND {left}.p = {right}.p",
            f"{left}.id + 1 = {right}.k",
        )
        usual = f"{self._key(left)} = {self._key(right)}"
        return self._chance.choice((usual, usual, self._chance.choice(rare)))

    def _filter(self, name: str) -> str:
        chance = self._chance
        return chance.choice(
            (
                f"{name}.v < ‹{chance.choice((0, 3, 10))}›",
                f"{name}.v < ‹{chance.choice((5, 40))}›",
                f"{name}.p = ‹{chance.randrange(4)}›",
                f"{self._key(name)} IN (‹{_FREQUENT_KEY}›, ‹{chance.randrange(-10, 40)}›)",
                # The planner expects few rows to pass, but all do. A broadcast of them is given up.
                " AND ".join(f"{name}.{column} + 0 = abs({name}.{column})" for column in ("v", "p")),
            )
        )


def _generate_rows(name: str, count: int) -> str:
    """Return the rows of a table. Its keys include NULL, negative numbers, the empty string and a frequent value."""
    chance = random.Random(name)

    def draw_key() -> int | str:
        return chance.choices(("NULL", _FREQUENT_KEY, chance.randrange(-100, 400)), (8, 5, 87))[0]

    def draw_text() -> str:
        key = draw_key()
        return {"NULL": "NULL", _FREQUENT_KEY: "''"}.get(key, f"'é{key}'")

    return ", ".join(
        f"({row - 20}, {draw_key()}, {draw_key()}, {row % 3}, {chance.randrange(100)}, {draw_text()})"
        for row in range(count)
    )


def _create_tables(database: Database) -> None:
    for name, (count, kind, key, layout) in _TABLES.items():
        columns = f"id integer, k {kind}, j bigint, p integer, v integer, s text" + f", PRIMARY KEY ({key})" * bool(key)
        database.do(f"DROP TABLE IF EXISTS {name}")
        database.do(f"CREATE TABLE {name} ({columns}) {layout if database.is_ours else ''}")
        database.do(f"INSERT INTO {name} VALUES {_generate_rows(name, count)}")
    database.do("ALTER TABLE resized SET (number_of_shards = 4)" if database.is_ours else "ANALYZE")
    database.refresh(*_TABLES)


class PlacedJoinChecker:
    """Compares sessions on two nodes with PostgreSQL, or without it with a session that hashes all rows."""

    def __init__(self, servers: Servers, counts: Counter[str]) -> None:
        self.counts = counts
        self.ours = [servers.connect(SMALL_BLOCKS, name="cratepy", schema="placed", node=node) for node in range(2)]
        _create_tables(self.ours[0])
        if reference := servers.connect_postgres("placed"):
            _create_tables(reference)
        else:
            reference = servers.connect(SMALL_BLOCKS, name="cratepy with plain exchanges", schema="placed")
            reference.do(
                "SET closed_access_paths = 'colocation, join_filters, skewed_keys, table_sizes, replica_reads'"
            )
        self._reference = reference

    def check(self, seed: int, grammar: str, *, shrinks: bool) -> Failure | None:
        """Generate the statement for this seed and compare its answers. Return the failure, if any."""
        self.counts[STATEMENTS] += 1
        chance = random.Random(seed)
        text = _Queries(chance).statement() if seed % 4 else _Queries(chance).ordered_statement()
        ours = chance.choice(self.ours)
        settings = (
            f"SET closed_access_paths = '{', '.join(chance.choice(_CLOSED))}'",
            f"SET force_optimizations = {chance.choice(('on', 'off'))}",
        )
        for setting in settings:
            ours.do(setting)
        ours.protocol = PROTOCOLS[0]
        with contextlib.suppress(Refused):  # The comparison reports the error.
            plan = str(ours.read(f"EXPLAIN VERBOSE {plain(text)}"))
            self.counts.update(name_count(step) for step in STEPS if step in plan)
        ours.protocol = chance.choice(PROTOCOLS)
        comparison = Comparison(self._reference, ours)
        if (difference := comparison.difference(text, self.counts)) is None:
            return None
        if shrinks:
            text, difference = comparison.shrink(text, difference)
        context = [*(f"{setting};" for setting in settings), f"-- sent as {ours.protocol}"]
        return Failure(seed, difference, plain(text), context=context, is_shrunk=shrinks)


def name_count(step: str) -> str:
    """Return the name under which the plans with this step are counted."""
    return f"plans with '{step}'"
