"""Runs dashboards against cratepy and the reference, and changes their tables meanwhile.

The seeds of one set of tables form rounds. In a round, eight panels take turns, each in a session of its own::

    turn     0       1       2      change       3             4
    values   new     new     new    of the rows  those of 2    new

A query thus meets the plans and cached results that others of its shape have left, before and after a change.
"""

from __future__ import annotations

import json
import random
import zlib
from collections import Counter
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Final

import pyarrow as pa
import pyarrow.parquet as pq

from cratepy.model.settings.access_paths import AccessPath
from tests.fuzz.closed_indexes import choose_closed
from tests.fuzz.comparing import Comparison, Failure
from tests.fuzz.dashboards.panels import SCORED, Panels
from tests.fuzz.dashboards.tables import FLAT_COLUMNS, NAMES, Tables
from tests.fuzz.databases import PROTOCOLS, Database
from tests.fuzz.marks import inline_values, plain, written_for
from tests.fuzz.report import COLD_STATEMENTS, STATEMENTS
from tests.fuzz.servers import ORDINARY, REPOSITORY, SMALL_BLOCKS, Servers
from tests.fuzz.tables import SEEDS_PER_TABLES

PANELS: Final = 8
_SEEDS_PER_ROUND: Final = 5 * PANELS
_TURN_AFTER_CHANGE: Final = 3
#: The clusters that the sets of tables rotate through.
_CLUSTERS: Final = (SMALL_BLOCKS, SMALL_BLOCKS, SMALL_BLOCKS, SMALL_BLOCKS, ORDINARY)
_SCHEMA: Final = "dashboards"
_SHOWN_CHARS: Final = 500


class DashboardChecker:
    def __init__(self, servers: Servers, counts: Counter[str]) -> None:
        self.servers, self.counts = servers, counts
        self.postgres = servers.connect_postgres(_SCHEMA)
        self._files = servers.make_directory()
        #: For each kind of cluster: the sessions of the panels, one without access paths, and one that writes.
        self._sessions: dict[str, list[Database]] = {}
        #: The number of the tables that are loaded, how often they have been changed, and the statements so far.
        self._number: int | None = None
        self._changes = 0
        #: Whether the partitions of ``metrics`` are cold while they are queried.
        self._is_cold = False
        self._history: list[str] = []

    def check(self, seed: int, grammar: str, *, shrinks: bool) -> Failure | None:
        """Bring the tables to their state at this seed, and compare the answers to its query. Return any failure."""
        number, offset = divmod(seed, SEEDS_PER_TABLES)
        turn, panel = divmod(seed % _SEEDS_PER_ROUND, PANELS)
        changes = offset // _SEEDS_PER_ROUND + (turn >= _TURN_AFTER_CHANGE)
        if number != self._number or changes < self._changes:
            self._load(number)
        while self._changes < changes:
            self._changes += 1
            self._move_metrics("LOCAL")
            self._write(self._tables.change())
            self._move_metrics(f"REPOSITORY {REPOSITORY}")
        self.counts[STATEMENTS] += 1
        shape = random.Random(f"shape {seed - turn * PANELS}")
        values = random.Random(f"values {seed - PANELS * (turn == _TURN_AFTER_CHANGE)}")
        session = self._ours[panel]
        closed, settings = self._configure(session, shape)
        text = Panels(self._tables, self._files, shape=shape, values=values).statement()
        self.counts[COLD_STATEMENTS] += self._is_cold and "metrics" in text
        is_scored = text.startswith(SCORED)
        comparison = Comparison(self._ours[-1] if is_scored or not self.postgres else self.postgres, session)
        session.protocol = shape.choice((PROTOCOLS[0], *PROTOCOLS))
        difference = comparison.difference(text, self.counts)
        if difference is not None and is_scored:
            # A merge in the background changes the scores, and may have come between the two answers.
            comparison.database.forget_answers()
            difference = comparison.difference(text)
        if difference is None:
            return None
        context = [*self._history, *settings, f"-- The values are sent as {session.protocol}."]
        if shrinks:
            text, difference = comparison.shrink(text, difference)
            context.append(
                f"-- It is right without any one of: {', '.join(self._find_paths(comparison, text, closed))}"
            )
        statement = inline_values(plain(text)) if session.protocol == PROTOCOLS[0] else plain(text)
        return Failure(seed, difference, statement, context=context, is_shrunk=shrinks)

    def _configure(self, session: Database, shape: random.Random) -> tuple[list[AccessPath], list[str]]:
        """Close some paths in a panel's session, or force them. Return the closed paths and the statements."""
        share = shape.choice((0, 0, 0, 0.1, 0.3))
        # Each path has its own chance, so that a new path does not change the queries of a seed.
        draw = shape.random()
        drawn = [path for path in AccessPath if random.Random(f"{draw} {path}").random() < share]
        closed = [AccessPath(path) for path in choose_closed(drawn, seed=draw)]
        settings = [
            f"SET closed_access_paths = '{', '.join(closed)}';",
            f"SET force_optimizations = '{shape.choice(('on', 'off'))}';",
        ]
        session.do(" ".join(settings))
        return closed, settings

    def _find_paths(self, comparison: Comparison, text: str, closed: list[AccessPath]) -> list[AccessPath]:
        """Return the paths that make the difference go away if they are closed too."""
        found = []
        for path in AccessPath:
            comparison.other.do(f"SET closed_access_paths = '{', '.join((*closed, path))}'")
            found += [path] * (comparison.difference(text) is None)
        return found

    # --- tables ---

    def _load(self, number: int) -> None:
        kind = _CLUSTERS[number % len(_CLUSTERS)]
        if kind not in self._sessions:
            self._sessions[kind] = [
                self.servers.connect(kind, name=f"cratepy ({kind})", schema=_SCHEMA, node=panel)
                for panel in range(PANELS + 2)
            ]
            self._sessions[kind][PANELS].name += " without access paths"
            self._sessions[kind][PANELS].do("SET closed_access_paths = 'all'")
        self._number, self._changes, self._history = None, 0, []
        self._tables = Tables(number)
        *self._ours, self.writer = self._sessions[kind]
        # As in PostgreSQL, a prepared statement fails once its columns have other types.
        for session in self._ours:
            session.connection.execute("DEALLOCATE ALL", prepare=False)
        self._write_files()
        if self.postgres:
            for statement in self._tables.define(is_ours=False):
                self.postgres.do(statement)
        for statement in self._tables.define(is_ours=True):
            self.writer.do(statement)
            self._history += [f"{statement};"] * statement.startswith("CREATE")
        self._write(self._tables.load())
        self._write(self._tables.define_views())
        self._is_cold = self._tables.is_partitioned and self.servers.has_repository and number % 4 != 0
        self._move_metrics(f"REPOSITORY {REPOSITORY}")
        if self.postgres:
            self.postgres.do("ANALYZE metrics, logs, hosts, archive")
        # The writer stays in UTC, in which the views were defined.
        for database in (*self._ours, *([self.postgres] if self.postgres else [])):
            database.do(f"SET TIME ZONE '{self._tables.zone}'")
        self._history.append(f"-- The queries run in the time zone {self._tables.zone}.")
        self._number = number

    def _write(self, statements: Iterable[str]) -> None:
        """Run the statements in cratepy and in PostgreSQL, and make the rows of each visible, half in segments."""
        for statement in statements:
            text = written_for(statement, is_ours=True)
            self._history.append(f"{text[:_SHOWN_CHARS]} …" if len(text) > _SHOWN_CHARS else f"{text};")
            self.writer.do(statement)
            if (turn := zlib.crc32(text.encode()) % 4) < 2:
                self.writer.build_segments(*NAMES, is_merged=turn == 0)
            self.writer.refresh(*NAMES)
            if self.postgres:
                self.postgres.do(statement)
        self._ours[-1].forget_answers()

    def _move_metrics(self, target: str) -> None:
        if not self._is_cold:
            return
        self.writer.forget_answers()
        for (day,) in self.writer.read(
            """SELECT "values"['day']::bigint FROM sys.partition_tiers """
            f"WHERE table_schema = '{_SCHEMA}' AND table_name = 'metrics' ORDER BY 1"
        ):
            value = "NULL" if day is None else f"'{datetime.fromtimestamp(day / 1000, UTC)}'"
            self.writer.do(statement := f"ALTER TABLE metrics PARTITION (day = {value}) MOVE TO {target}")
            self._history.append(f"{statement};")

    def _write_files(self) -> None:
        """Write the rows of ``archive`` as Parquet in several row groups, and without floats and times as JSON."""
        rows = [dict(zip(FLAT_COLUMNS, row, strict=False)) for row in self._tables.rows]
        pq.write_table(pa.Table.from_pylist(rows), self._files / "archive.parquet", row_group_size=100)
        lines = [json.dumps({name: row[name] for name in row if name not in ("ts", "usage")}) for row in rows]
        (self._files / "archive.json").write_text("\n".join(lines))
