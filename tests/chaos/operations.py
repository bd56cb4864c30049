"""Schema changes, resizes, snapshots and restores that run while the clients write and the faults happen.

Each activity is a thread that repeats one step. A failed statement guarantees nothing, and its step is abandoned. The
guarantees of an acknowledged statement are checked as soon as a node answers:

- A value in a new column or a new key of an object survives, although other statements keep rewriting its row.
- A snapshot that reports SUCCESS restores everything that was acknowledged before it began, even a partition that was
  dropped meanwhile, and no row that was refused.
- A dropped partition can be restored into its table, and a row written during that restore survives whatever its
  outcome.

The clients' history checks that none of this, nor a resize, loses or changes a row.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import shutil
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Self

from harness.processes import Node, polls
from tests.chaos.answers import Answer, HttpClient, NotConnected, Refused, Unknown
from tests.chaos.clients import Clients, counters_of
from tests.chaos.faults import RECOVERY_TIMEOUT_S
from tests.chaos.linearizability import NEVER, Add

#: The checks that a complete run must pass at least once.
CHECKS: Final = (
    "added columns",
    "dynamic columns",
    "object keys",
    "resizes",
    "restored snapshots",
    "restored partitions",
)
#: The number of added columns to keep. Older ones are dropped.
_COLUMNS_KEPT: Final = 3
#: DROP SNAPSHOT on a node that is killed would hold up later snapshots for minutes, so whole repositories are removed.
_SNAPSHOTS_PER_REPOSITORY: Final = 5
_SWEEP_PAUSE_S: Final = 0.01
_POLL_S: Final = 0.2
_DAYS: Final = "side.days"
_DAY_ROWS: Final = 20


@dataclass(frozen=True, slots=True)
class AddedValue:
    """An acknowledged value in a new column of a row."""

    table: str
    key: int
    column: str
    value: object


@dataclass(frozen=True, slots=True)
class Acknowledged:
    """What a snapshot of a table must contain: members, the minimum value of each counter, and the values of new
    columns.
    """

    members: set[int]
    counters: dict[int, int]
    values: list[AddedValue]


class Operations:
    """Runs the activities while it is entered. ``pause_s`` is the mean pause between two steps of one activity.

    The first of the clients' tables is resized. Only the last gets object columns, because a table with an object does
    not use the path for single rows. ``repositories`` is the nodes' ``path.repo``.
    """

    def __init__(
        self, nodes: Sequence[Node], clients: Clients, *, repositories: Path, seed: int, pause_s: float
    ) -> None:
        #: How often each of ``CHECKS`` has passed, and how snapshots have ended.
        self.counts: Counter[str] = Counter()
        #: Violated guarantees, and errors that no statement should get.
        self.failures: list[str] = []
        self._nodes, self._clients, self._repositories = nodes, clients, repositories
        self._tables = clients.tables
        #: The list is replaced and never changed, so that other threads can read it.
        self._values: list[AddedValue] = []
        self._columns: list[tuple[str, str]] = []
        #: The table that is getting a column.
        self._swept_table: str | None = None
        self._is_over = threading.Event()
        self._is_paused = False
        #: Held during the steps that create shards.
        self._locks = (threading.Lock(), threading.Lock())
        clients.resized.add(self._tables[0])
        activities = (
            (self._add_column, pause_s, None),
            (self._sweep, _SWEEP_PAUSE_S, None),
            (self._resize, 4 * pause_s, self._locks[0]),
            (self._back_up, 2 * pause_s, self._locks[1]),
        )
        self._threads = [
            threading.Thread(target=self._repeat, args=(*activity, random.Random(f"{seed}/{number}")), daemon=True)
            for number, activity in enumerate(activities)
        ]

    def create_tables(self) -> None:
        """Prepare the clients' tables, and create the partitioned one."""
        node = self._nodes[0]
        for table in self._tables:
            node.sql(f"ALTER TABLE {table} ADD COLUMN swept BIGINT")
            node.sql(f"ALTER TABLE {table} SET (column_policy = 'dynamic')")
        node.sql(
            f"CREATE TABLE {_DAYS} (id INTEGER PRIMARY KEY, day INTEGER PRIMARY KEY, o OBJECT) CLUSTERED INTO 1 SHARDS "
            "PARTITIONED BY (day) WITH (number_of_replicas = 1, \"unassigned.node_left.delayed_timeout\" = '5s')"
        )

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self._is_over.set()
        if failure is None:
            for thread in self._threads:
                thread.join(2 * RECOVERY_TIMEOUT_S)
                assert not thread.is_alive(), "an operation does not end"
            session = self._open_session(random.Random(0))
            self._wait_until_idle(session)
            self._check_values(session)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Create no shards during the block. A new shard has one copy for a moment, and cannot survive a lost disk."""
        self._is_paused = True
        try:
            with self._locks[0], self._locks[1]:
                self._wait_until_idle(self._open_session(random.Random(0)))
                yield
        finally:
            self._is_paused = False

    def wait_for_all_checks(self) -> None:
        """Wait until each kind of check has passed once, or one has failed. Raises AssertionError."""
        for _ in polls(RECOVERY_TIMEOUT_S):
            if self.failures or all(self.counts[check] for check in CHECKS):
                return
        raise AssertionError(f"some operations never succeed: {self.counts}")

    def _open_session(self, chance: random.Random) -> _Session:
        return _Session(self._nodes, chance, self.failures, self._clients.closed_paths)

    def _repeat(
        self, step: Callable[[_Session, int], None], pause_s: float, lock: threading.Lock | None, chance: random.Random
    ) -> None:
        session = self._open_session(chance)
        for number in itertools.count():
            if self._is_over.wait(chance.uniform(0, 2 * pause_s)):
                return
            if lock is not None and self._is_paused:
                continue
            try:
                with lock or contextlib.nullcontext(), contextlib.suppress(Refused, Unknown):
                    step(session, number)
            except Exception as error:  # The main thread reports it.
                self.failures.append(f"{step.__name__} {number}: {error!r}")
                return

    @staticmethod
    def _wait_until_idle(session: _Session) -> None:
        session.wait_for(
            "SELECT table_name FROM sys.resizes WHERE state <> 'FAILED' "
            "UNION ALL SELECT name FROM sys.snapshot_restore WHERE state = 'STARTED'",
            lambda rows: not rows,
        )

    # --- columns -----------------------------------------------------------------------------------------------------

    def _add_column(self, session: _Session, number: int) -> None:
        """Add a column and fill it in one row while that row is being rewritten; then drop an old column."""
        kind = CHECKS[number % 3]
        table = self._tables[-1] if kind == "object keys" else session.chance.choice(self._tables)
        key, column = session.chance.choice(counters_of(self._clients.epoch)), f"added_{number}"
        target, value = (f"{column}['key']", {"key": number}) if kind == "object keys" else (column, number)
        self._columns.append((table, column))
        self._swept_table = table
        try:
            time.sleep(session.chance.uniform(0, 10 * _SWEEP_PAUSE_S))
            if kind != "dynamic columns":
                session.ask(f"ALTER TABLE {table} ADD COLUMN {column} {'INT' if target == column else 'OBJECT'}")
            assert session.ask(f"UPDATE {table} SET {target} = {number} WHERE id = {key}").row_count == 1
        finally:
            self._swept_table = None
        self._values = [*self._values, AddedValue(table, key, column, value)]
        self._check_values(session)
        self.counts[kind] += 1
        while len(self._columns) > _COLUMNS_KEPT:
            table, column = self._columns[0]
            self._values = [added for added in self._values if added.column != column]
            session.ask(f"ALTER TABLE {table} DROP COLUMN IF EXISTS {column}")
            del self._columns[0]

    def _check_values(self, session: _Session) -> None:
        for added in self._values:
            _check_value(session, added.table, added)

    def _sweep(self, session: _Session, number: int) -> None:
        """Rewrite the current counters, and sometimes the members, without changing what the clients look at."""
        table, epoch = self._swept_table, self._clients.epoch
        if table is None:
            return
        keys = ", ".join(map(str, counters_of(epoch)))
        rows = ", ".join(f"({key})" for key in counters_of(epoch))
        statements = (
            f"UPDATE {table} SET swept = {number} WHERE epoch = {epoch} OR id IN ({keys})",
            f"UPDATE {table} SET swept = {number} WHERE id IN ({keys})",
            f"INSERT INTO {table} (id) VALUES {rows} ON CONFLICT (id) DO UPDATE SET swept = {number}",
            f"UPDATE {table} SET swept = s.id FROM (VALUES {rows}) s (id) WHERE s.id = {table}.id",
            f"MERGE INTO {table} t USING (VALUES {rows}) s (id) ON s.id = t.id WHEN MATCHED THEN UPDATE SET swept = 0",
        )
        session.ask(session.chance.choice(statements))

    # --- resizes -----------------------------------------------------------------------------------------------------

    def _resize(self, session: _Session, _number: int) -> None:
        table = self._tables[0]
        query = (
            "SELECT number_of_shards FROM information_schema.tables WHERE table_schema = 'doc' "
            f"AND table_name = '{table}'"
        )
        ((before,),) = session.ask(query).rows
        shards = session.chance.choice([count for count in (2, 3, 4) if count != before])
        session.ask(f"ALTER TABLE {table} SET (number_of_shards = {shards}) WITH (timeout = '30s')")
        self.counts["resizes"] += session.read(query) == [[shards]]

    # --- snapshots ---------------------------------------------------------------------------------------------------

    def _back_up(self, session: _Session, day: int) -> None:
        """Save a table and a new partition, drop the partition during the snapshot or after it, and restore both."""
        self._remove_leftovers(session, day)
        repository, table = self._create_repository(session, day), session.chance.choice(self._tables)
        rows = ", ".join(f"({key}, {day}, {{a = {key}}})" for key in range(_DAY_ROWS))
        session.ask(f"INSERT INTO {_DAYS} VALUES {rows}")
        before = self._collect_acknowledged(table)
        session.ask(f"CREATE SNAPSHOT {repository}.s{day} TABLE {table}, {_DAYS}")
        # Any other column may have been dropped before the snapshot began.
        values = [added for added in before.values if added in self._values]
        drop = f"DELETE FROM {_DAYS} WHERE day = {day}"
        if is_dropped := session.chance.random() < 0.5:
            time.sleep(session.chance.uniform(0, 0.5))
            session.ask(drop)
        ((state,),) = session.wait_for(
            f"SELECT state FROM sys.snapshots WHERE name = 's{day}'", lambda rows: rows not in ([], [["IN_PROGRESS"]])
        )
        self.counts[f"snapshots {state}"] += 1
        if state != "SUCCESS":
            return
        restore, schema = f"RESTORE SNAPSHOT {repository}.s{day}", f"restored_{day}"
        session.ask(f"{restore} TABLES WITH (wait_for_completion = true, schema_rename_replacement = '{schema}')")
        self._check_restored(session, table, schema, Acknowledged(before.members, before.counters, values))
        found = session.read(f"SELECT id FROM {schema}.days WHERE day = {day} ORDER BY id")
        assert found == [[key] for key in range(_DAY_ROWS)], f"snapshot s{day} has these rows of its partition: {found}"
        self.counts["restored snapshots"] += 1
        session.ask(f"DROP SCHEMA {schema} CASCADE")
        if not is_dropped:
            session.ask(drop)
        self._restore_partition(session, restore, day)

    def _restore_partition(self, session: _Session, restore: str, day: int) -> None:
        """Restore the dropped partition after the table's object has gained a key, and write to it at once."""
        session.ask(f"ALTER TABLE {_DAYS} ADD COLUMN o['key_{day}'] INTEGER")
        session.ask(f"{restore} TABLE {_DAYS} PARTITION (day = {day})")
        session.ask(f"INSERT INTO {_DAYS} (id, day) VALUES ({_DAY_ROWS}, {day})")
        # This is the second restore of the snapshot; the first has succeeded.
        states = session.wait_for(
            f"SELECT state FROM sys.snapshot_restore WHERE name = 's{day}'",
            lambda rows: len(rows) == 2 and ["STARTED"] not in rows,
        )
        restored = range(0 if ["FAILURE"] in states else _DAY_ROWS)
        expected = [*([key, key] for key in restored), [_DAY_ROWS, None]]
        keys = ", ".join(map(str, range(_DAY_ROWS + 1)))
        # A node that is cut off may not know the partition yet. A row that is lost stays lost.
        session.wait_for(
            f"SELECT id, o['a'] FROM {_DAYS} WHERE id IN ({keys}) AND day = {day} ORDER BY id", expected.__eq__
        )
        self.counts["restored partitions"] += bool(restored)

    def _collect_acknowledged(self, table: str) -> Acknowledged:
        history = self._clients.history
        members = {key for (name, key), outcome in history.members.copy().items() if (name, outcome) == (table, "ok")}
        with history.lock:
            counters = {
                key: sum(isinstance(call.operation, Add) and call.ended != NEVER for call in calls)
                for (name, key), calls in history.calls.items()
                if name == table and (name, key) in history.initial
            }
        return Acknowledged(members, counters, [added for added in self._values if added.table == table])

    def _check_restored(self, session: _Session, table: str, schema: str, promised: Acknowledged) -> None:
        restored = f"{schema}.{table}"
        rows = session.read(f"SELECT id, v, epoch FROM {restored}")
        values = {key: value for key, value, _ in rows}
        assert len(values) == len(rows), f"{restored} has a key twice"
        missing = promised.members - values.keys()
        assert not missing, f"{restored} lacks {len(missing)} acknowledged rows: {sorted(missing)[:5]}"
        known = self._clients.history.members
        dirty = [key for key, _, epoch in rows if epoch is not None and known.get((table, key), "refused") == "refused"]
        assert not dirty, f"{restored} has rows that were refused: {dirty[:5]}"
        behind = {key: least for key, least in promised.counters.items() if values.get(key, -1) < least}
        assert not behind, f"counters of {restored} are below these acknowledged values: {behind}"
        for added in promised.values:
            _check_value(session, restored, added)

    def _create_repository(self, session: _Session, day: int) -> str:
        name = f"r{day // _SNAPSHOTS_PER_REPOSITORY}"
        names = [known for (known,) in session.ask("SELECT name FROM sys.repositories").rows]
        if name not in names:
            session.ask(f"CREATE REPOSITORY {name} TYPE fs WITH (location = '{name}')")
        for old in set(names) - {name}:
            with contextlib.suppress(Refused):  # A snapshot whose answer was lost may still use it.
                session.ask(f"DROP REPOSITORY {old}")
                shutil.rmtree(self._repositories / old, ignore_errors=True)
        return name

    @staticmethod
    def _remove_leftovers(session: _Session, day: int) -> None:
        query = "SELECT DISTINCT table_schema FROM information_schema.tables WHERE table_schema LIKE 'restored%'"
        for (schema,) in session.ask(query).rows:
            session.ask(f"DROP SCHEMA IF EXISTS {schema} CASCADE")
        session.ask(f"DELETE FROM {_DAYS} WHERE day < {day}")


def _check_value(session: _Session, table: str, added: AddedValue) -> None:
    rows = session.read(f"SELECT {added.column} FROM {table} WHERE id = {added.key}")
    assert rows == [[added.value]], f"{added} was acknowledged, and {table} has {rows}"


class _Session:
    """Sends the statements of one activity, each to a random node."""

    def __init__(self, nodes: Sequence[Node], chance: random.Random, failures: list[str], closed_paths: str) -> None:
        self.chance, self._closed_paths = chance, closed_paths
        self._nodes, self._failures = nodes, failures

    def ask(self, statement: str) -> Answer:
        """Send a statement once, to a node that can be reached if there is one. Raises Refused and Unknown."""
        for node in self.chance.sample(self._nodes, len(self._nodes)):
            try:
                with contextlib.closing(HttpClient(node, self._closed_paths)) as client:
                    return client.ask(statement, ())
            except NotConnected:
                continue
            except Refused as error:
                if str(error).startswith(("InternalError", "TableSchemaIncompatible")):
                    self._failures.append(f"{node.name} answered {statement} with {error}")
                raise
        raise NotConnected("no node is running")

    def read(self, query: str) -> Sequence[Sequence[Any]]:
        """Return the first answer to a query that any node gives."""
        return self.wait_for(query, lambda _: True)

    def wait_for(self, query: str, is_expected: Callable[[Any], bool]) -> Sequence[Sequence[Any]]:
        """Repeat a query until its rows are as expected, and return them. Raises AssertionError."""
        last: object = None
        for _ in polls(RECOVERY_TIMEOUT_S, interval_s=_POLL_S):
            try:
                last = rows = self.ask(query).rows
            except (Refused, Unknown) as error:
                last = error
            else:
                if is_expected(rows):
                    return rows
        raise AssertionError(f"the answer to {query} stays {last!r}")
