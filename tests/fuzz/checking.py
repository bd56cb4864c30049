"""Checks the statements of the grammars whose tables have a dozen rows, and shrinks those tables after a failure."""

from __future__ import annotations

import contextlib
import random
from collections import Counter
from collections.abc import Iterator, Sequence

from cratepy.model.settings.access_paths import AccessPath
from tests.corpus.configurations import READ_STEPS
from tests.fuzz import times
from tests.fuzz.analytical import AnalyticalQueries
from tests.fuzz.closed_indexes import choose_closed
from tests.fuzz.comparing import WRITE, Comparison, Failure
from tests.fuzz.databases import TABLE_SETTINGS, Database, Refused, open_duckdb
from tests.fuzz.indexes import replace_indexes
from tests.fuzz.join_rules import JoinRuleQueries
from tests.fuzz.lookups import LookupQueries
from tests.fuzz.marks import plain
from tests.fuzz.nesting import NestedQueries
from tests.fuzz.postgres_meanings import DifferingQueries
from tests.fuzz.queries import Queries
from tests.fuzz.ranges import RangeQueries
from tests.fuzz.report import COLD_STATEMENTS, STATEMENTS
from tests.fuzz.rewriting import forms
from tests.fuzz.servers import ORDINARY, REPOSITORY, SMALL_BATCHES, Servers
from tests.fuzz.subqueries import FailingSubqueries
from tests.fuzz.tables import COLUMNS, NAMES, SEEDS_PER_TABLES, create_statement, random_rows

#: The generator of each grammar. The grammar "all" rotates through them, and through "differing" for PostgreSQL's
#: compatibility. The grammar "time" has a table and a session time zone of its own.
GENERATORS = {
    "expressions": Queries,
    "nested": NestedQueries,
    "analytical": AnalyticalQueries,
    "subqueries": FailingSubqueries,
}
LOOKUPS, JOIN_RULES, RANGES = "lookups", "join_rules", "ranges"
#: These grammars have turns of their own, in which the sessions force their paths.
_FORCED_GENERATORS = {LOOKUPS: LookupQueries, JOIN_RULES: JoinRuleQueries, RANGES: RangeQueries}
#: The kind of cluster and the number of shards of each of cratepy's sessions.
_SESSIONS = ((ORDINARY, 1), (ORDINARY, 4), (SMALL_BATCHES, 4))
_WRITE_SHARE = 0.04
_INDEX_KEYS = (*(f'"{column}"' for column in COLUMNS), "lower(txt)", "coalesce(num, 0)", "num + 1")
#: The columns by which cold tables are partitioned in turn. Both have few values, and NULL is one.
_COLD_COLUMNS = ("", "", "yes", "num")


class Checker:
    """Checks random statements. The databases in ``ours`` differ in storage; ``postgres`` is the
    reference if present, and ``duckdb`` is the reference for ASOF JOIN.
    """

    def __init__(self, servers: Servers, counts: Counter[str]) -> None:
        self.ours = []
        for kind, shards in _SESSIONS:
            name = f"cratepy ({kind}) with {shards} shards"
            self.ours.append(servers.connect(kind, name=name, schema=f"{kind}_{shards}"))
            self.ours[-1].is_postgres = servers.is_postgres
            self._create_tables(self.ours[-1], f" CLUSTERED INTO {shards} SHARDS WITH ({TABLE_SETTINGS.format(0)})")
        #: A second session on the tables of the first.
        self._without_lookups = servers.connect(ORDINARY, name="cratepy without lookups", schema=f"{ORDINARY}_1")
        self._without_lookups.is_postgres = servers.is_postgres
        self._without_lookups.do(f"SET closed_access_paths = '{AccessPath.LOOKUP_JOINS}, {AccessPath.STORED_INDEXES}'")
        self.postgres = servers.connect_postgres("tables")
        self.duckdb = servers.close_later(open_duckdb())
        self.is_postgres = servers.is_postgres
        self.databases = [*self.ours, self.duckdb, *([self.postgres] if self.postgres else [])]
        for database in self.databases[len(self.ours) :]:
            self._create_tables(database)
        self.counts = counts
        self._has_repository = servers.has_repository
        #: The number of the tables that are loaded and whether they are for the grammar "time", and their rows.
        self._tables: tuple[int, bool] | None = None
        self._rows: list[tuple[str, str]] = []
        self._is_forced = False
        self._kinds_seen: set[str] = set()
        #: If a test sets this, it counts the statements that each rule of the planner has changed.
        self.rule_counts: Counter[str] | None = None

    def check(self, seed: int, grammar: str, *, shrinks: bool) -> Failure | None:
        """Generate the statement for this seed and compare its answers. Return the failure, if any."""
        self.counts[STATEMENTS] += 1
        number, is_time = seed // SEEDS_PER_TABLES, grammar == "time"
        if self._tables != (number, is_time):
            self._fill(number, is_time=is_time)
        if self._is_forced != (grammar in _FORCED_GENERATORS):
            self._is_forced = grammar in _FORCED_GENERATORS
            for database in self.ours:
                database.do(f"SET force_optimizations = {'on' if self._is_forced else 'off'}")
        if is_time:
            text, templates = times.TimeQueries(random.Random(seed), number, self.is_postgres).statement(), []
        else:
            text, templates = self._generate(seed, grammar)
        comparisons = list(self._comparisons(seed, self.duckdb if " ASOF " in text else self.postgres, templates))
        if self.rule_counts is not None:
            with contextlib.suppress(Refused):
                self.rule_counts.update({step for step, _ in self.ours[0].read(f"EXPLAIN VERBOSE {plain(text)}")})
        if grammar == LOOKUPS:
            self._without_lookups.forget_answers()
            comparisons.append(Comparison(self._without_lookups, self.ours[0]))
        if comparisons[0].other.cold_column and any(name in text for name in (*NAMES, times.TABLE)):
            self.counts[COLD_STATEMENTS] += 1
        for comparison in comparisons:
            if (difference := comparison.difference(text, self.counts)) is not None:
                if shrinks:
                    return self._smallest(seed, comparison, text, difference)
                return Failure(seed, difference, plain(text), comparison.form, is_shrunk=False)
        return None

    def _generate(self, seed: int, grammar: str) -> tuple[str, list[str]]:
        """Return a statement over the ordinary tables, and the templates of rewritten forms to compare it with."""
        chance = random.Random(seed)
        generators = GENERATORS | ({"differing": DifferingQueries} if self.is_postgres else {})
        if grammar in _FORCED_GENERATORS:
            generators = _FORCED_GENERATORS
        queries = generators[[*generators][seed % len(generators)] if grammar == "all" else grammar](chance)
        if chance.random() < _WRITE_SHARE:
            return queries.write("written"), []
        text, kinds = queries.statement()
        if self.is_postgres and self.postgres:
            while " ASOF " in text:  # PostgreSQL has none.
                text, _ = queries.statement()
            return text, []
        return text, [] if self.postgres and (isinstance(queries, NestedQueries | FailingSubqueries) or seed % 5) else [
            forms(chance, kinds)
        ]

    def _fill(self, number: int, *, is_time: bool) -> None:
        """Fill the tables, and close some access paths in all sessions but the first.

        Those sessions always use the engine, because tables this small would often go to the Python executor.
        """
        self._tables = number, is_time
        self._rows = times.random_rows(number) if is_time else random_rows(random.Random(number))
        column = _COLD_COLUMNS[number % len(_COLD_COLUMNS)] if self._has_repository else ""
        for database, (_, shards) in zip(self.ours[1:], _SESSIONS[1:], strict=True):
            self._partition_tables(database, shards, "series" if column and is_time else column)
        if self.postgres:
            self._match_keys(self.postgres, has_keys=not column)
        zoned = [database for database in self.databases if database is not self.duckdb]
        for database in zoned:
            database.do(f"SET TIME ZONE '{times.setting(number)[0] if is_time else 'UTC'}'")
        fill(zoned if is_time else self.databases, self._rows, (times.TABLE,) if is_time else NAMES)
        for name in () if is_time else NAMES:
            for database in self.ours[:2]:
                replace_indexes(database, name, _INDEX_KEYS, count=number % 5, seed=number)
        chance = random.Random(number)
        for index, database in enumerate(self.ours[1:]):
            closed = {AccessPath.FEW_ROWS, *choose_closed(chance.choice(READ_STEPS), seed=(number, index))}
            database.do(f"SET closed_access_paths = '{', '.join(sorted(closed))}'")

    @staticmethod
    def _partition_tables(database: Database, shards: int, column: str) -> None:
        """Replace the tables that queries read by cold ones without a key, or without a column by the usual ones."""
        if column == database.cold_column:
            return
        database.cold_column = column
        for name, statement in {**{name: create_statement(name) for name in NAMES}, times.TABLE: times.CREATE}.items():
            layout = f"CLUSTERED INTO {shards} SHARDS"
            if column and (column == "series") == (name == times.TABLE):
                statement = statement.replace(" PRIMARY KEY", "")
                layout = f"CLUSTERED INTO 1 SHARDS PARTITIONED BY ({column})"
            database.do(f"DROP TABLE {name}")
            database.do(f"{statement} {layout} WITH ({TABLE_SETTINGS.format(0)})")

    @staticmethod
    def _match_keys(postgres: Database, *, has_keys: bool) -> None:
        """Give the reference keys only if all other tables have them, since grouping by one allows any column."""
        for name in NAMES:
            statement = create_statement(name)
            postgres.do(f"DROP TABLE {name}")
            postgres.do(statement if has_keys else statement.replace(" PRIMARY KEY", ""))

    def _comparisons(self, seed: int, reference: Database | None, templates: Sequence[str]) -> Iterator[Comparison]:
        ours = self.ours[seed // len(GENERATORS) % len(self.ours)]
        if reference:
            yield Comparison(reference, ours)
        else:
            yield Comparison(self.ours[0], self.ours[-1 if ours is self.ours[0] else self.ours.index(ours)])
        for template in templates:
            yield Comparison(ours, ours, template)

    def _smallest(self, seed: int, comparison: Comparison, text: str, difference: str) -> Failure:
        """Shrink the statement. For the first failure of a kind, also shrink the tables, which takes much longer."""
        text, difference = comparison.shrink(text, difference)
        names = {name for name in (*NAMES, times.TABLE) if name in plain(text)}
        names |= {NAMES[0]} if WRITE.search(text) else set()
        rows = [(name, row) for name, row in self._rows if name in names]
        kind = Failure(seed, difference, plain(text)).kind
        if kind not in self._kinds_seen and names:
            self._kinds_seen.add(kind)
            self._tables = None
            for row in list(rows):
                fewer = [one for one in rows if one != row]
                fill([comparison.database, comparison.other], fewer, sorted(names))
                if (found := comparison.difference(text)) is not None:
                    rows, difference = fewer, found
        inserts = [f"INSERT INTO {name} VALUES {row};" for name, row in rows]
        return Failure(seed, difference, plain(text), comparison.form, inserts)

    @staticmethod
    def _create_tables(database: Database, more: str = "") -> None:
        statements = {name: create_statement(name, more) for name in (*NAMES, "written")}
        if database.name != "DuckDB":
            statements[times.TABLE] = times.CREATE + more
        for name, statement in statements.items():
            database.do(f"DROP TABLE IF EXISTS {name}")
            database.do(statement)


def fill(databases: Sequence[Database], rows: Sequence[tuple[str, str]], names: Sequence[str]) -> None:
    """Replace the contents of the tables with these rows, in a merged segment, a new one and the write buffer."""
    for database in databases:
        for name in names:
            database.do(f"DELETE FROM {name}")
            own = [row for table, row in rows if table == name]
            for first in range(min(3, len(own))):
                database.do(f"INSERT INTO {name} VALUES {', '.join(own[first::3])}")
                if first < 2:
                    database.build_segments(name, is_merged=first == 0)
        database.refresh(*names)
        for name in names:
            database.make_cold(name, REPOSITORY)
