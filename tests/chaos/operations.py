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
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, Self

from harness.processes import Node, polls
from tests.chaos.answers import Refused, Unknown
from tests.chaos.clients import Clients, counters_of
from tests.chaos.drills import COMPARED, Drills
from tests.chaos.ledgers import Period, find_wrong_rows
from tests.chaos.sessions import PATIENCE_S, Activity, Session
from tests.chaos.store import UNAVAILABLE

#: The checks that a complete run must pass at least once.
CHECKS: Final = (
    "added columns",
    "dynamic columns",
    "object keys",
    "resizes",
    "restored snapshots",
    "restored partitions",
    COMPARED,
)
#: The number of added columns to keep. Older ones are dropped.
_COLUMNS_KEPT: Final = 3
#: Snapshots in directories are never dropped, so that the drills find them all. Their repositories are unregistered.
_SNAPSHOTS_PER_REPOSITORY: Final = 5
_SWEEP_PAUSE_S: Final = 0.01
_DAYS: Final = "side.days"
_DAY_ROWS: Final = 20


@dataclass(frozen=True, slots=True)
class AddedValue:
    """An acknowledged value in a new column of a row."""

    table: str
    key: int
    column: str
    value: object


class Operations:
    """Runs the activities while it is entered. ``pause_s`` is the mean pause between two steps of one activity.

    The first of the clients' tables is resized. Only the last gets object columns, because a table with an object does
    not use the path for single rows. Every other snapshot goes to the repository ``bucket``, if there is one.
    ``others`` are further activities to run. Counts and failures are added to those of the drills.
    """

    def __init__(
        self,
        nodes: Sequence[Node],
        clients: Clients,
        drills: Drills,
        *,
        seed: int,
        pause_s: float,
        bucket: str | None = None,
        others: Sequence[Activity] = (),
    ) -> None:
        self.counts, self.failures = drills.counts, drills.failures
        self._nodes, self._clients, self._drills, self._bucket = nodes, clients, drills, bucket
        self._tables = clients.tables
        #: The list is replaced and never changed, so that other threads can read it.
        self._values: list[AddedValue] = []
        self._columns: list[tuple[str, str]] = []
        #: The table that is getting a column.
        self._swept_table: str | None = None
        self._is_over = threading.Event()
        self._is_paused = self._is_resting = False
        clients.resized.add(self._tables[0])
        activities = (
            Activity(self._add_column, pause_s),
            Activity(self._sweep, _SWEEP_PAUSE_S),
            Activity(self._resize, 4 * pause_s, creates_shards=True),
            Activity(self._back_up, 2 * pause_s, creates_shards=True),
            *others,
        )
        #: Held during the steps that create shards.
        self._locks = {activity: threading.Lock() for activity in activities if activity.creates_shards}
        self._threads = [
            threading.Thread(target=self._repeat, args=(activity, random.Random(f"{seed}/{number}")), daemon=True)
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
                thread.join(2 * PATIENCE_S)
                assert not thread.is_alive(), "an operation does not end"
            session = self.open_session(random.Random(0))
            self._wait_until_idle(session)
            self._check_values(session)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Create no shards during the block. A new shard has one copy for a moment, and cannot survive a lost disk."""
        with self.settling(), contextlib.ExitStack() as stack:
            for lock in self._locks.values():
                stack.enter_context(lock)
            self._wait_until_idle(self.open_session(random.Random(0)))
            yield

    @contextlib.contextmanager
    def settling(self) -> Iterator[None]:
        """Start no steps that create shards during the block. On a slow machine they would keep the health yellow."""
        self._is_paused = True
        try:
            yield
        finally:
            self._is_paused = False

    @contextlib.contextmanager
    def resting(self) -> Iterator[None]:
        """Start no steps during the block. Steps that are under way continue."""
        self._is_resting = True
        try:
            yield
        finally:
            self._is_resting = False

    def wait_for_all_checks(self, checks: Sequence[str] = CHECKS) -> None:
        """Wait until each kind of check has passed once, or one has failed. Raises AssertionError."""
        for _ in polls(PATIENCE_S):
            if self.failures or all(self.counts[check] for check in checks):
                return
        raise AssertionError(f"some operations never succeed: {self.counts}")

    def open_session(self, chance: random.Random) -> Session:
        return Session(self._nodes, chance, self.failures, self._clients.closed_paths)

    def _repeat(self, activity: Activity, chance: random.Random) -> None:
        session, lock = self.open_session(chance), self._locks.get(activity)
        for number in itertools.count():
            if self._is_over.wait(chance.uniform(0, 2 * activity.pause_s)):
                return
            if self._is_resting or (lock is not None and self._is_paused):
                continue
            try:
                with lock or contextlib.nullcontext(), contextlib.suppress(Refused, Unknown):
                    activity.step(session, number)
            except Exception as error:  # The main thread reports it.
                self.failures.append(f"{activity.step.__qualname__} {number}: {error!r}")
                return

    @staticmethod
    def _wait_until_idle(session: Session) -> None:
        session.wait_for(
            "SELECT table_name FROM sys.resizes WHERE state <> 'FAILED' "
            "UNION ALL SELECT name FROM sys.snapshot_restore WHERE state = 'STARTED'",
            lambda rows: not rows,
        )

    # --- columns -----------------------------------------------------------------------------------------------------

    def _add_column(self, session: Session, number: int) -> None:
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

    def _check_values(self, session: Session) -> None:
        for added in self._values:
            _check_value(session, added.table, added)

    def _sweep(self, session: Session, number: int) -> None:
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

    def _resize(self, session: Session, _number: int) -> None:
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

    def _back_up(self, session: Session, day: int) -> None:
        """Save a table and a new partition, drop the partition during the snapshot or after it, and restore both."""
        self._remove_leftovers(session, day)
        repository = self._bucket if self._bucket and day % 2 else self._create_repository(session, day)
        table = session.chance.choice(self._tables)
        rows = ", ".join(f"({key}, {day}, {{a = {key}}})" for key in range(_DAY_ROWS))
        session.ask(f"INSERT INTO {_DAYS} VALUES {rows}")
        before, begun = [added for added in self._values if added.table == table], time.monotonic()
        # If the answer is lost, the snapshot may begin after the columns and the partition have been dropped.
        self._drills.checks[f"s{day}"] = {f"doc.{table}": partial(self.check_table, table), _DAYS: lambda *_: ()}
        session.ask(f"CREATE SNAPSHOT {repository}.s{day} TABLE {table}, {_DAYS}")
        # Any other column may have been dropped before the snapshot began.
        check = partial(self._check_saved_table, table, [added for added in before if added in self._values])
        self._drills.checks[f"s{day}"] = {f"doc.{table}": check, _DAYS: partial(_check_day, day)}
        if repository == self._bucket:
            self._drop_older_snapshots(session, day)
        drop = f"DELETE FROM {_DAYS} WHERE day = {day}"
        if is_dropped := session.chance.random() < 0.5:
            time.sleep(session.chance.uniform(0, 0.5))
            session.ask(drop)
        ((state, reason, failures),) = session.wait_for(
            f"SELECT state, reason, failures FROM sys.snapshots WHERE name = 's{day}'",
            lambda rows: bool(rows) and rows[0][0] != "IN_PROGRESS",
        )
        self.counts[f"snapshots {state}"] += 1
        assert UNAVAILABLE not in f"{reason} {failures}", f"s{day} has not outlasted an outage: {reason} {failures}"
        if state != "SUCCESS":
            return
        self._drills.reported.add(f"s{day}")
        period = Period(begun, time.monotonic())
        restore, schema = f"RESTORE SNAPSHOT {repository}.s{day}", f"restored_{day}"
        session.ask(f"{restore} TABLES WITH (wait_for_completion = true, schema_rename_replacement = '{schema}')")
        wrong = [*check(session, period, schema=schema), *_check_day(day, session, period, table=f"{schema}.days")]
        assert not wrong, f"snapshot s{day} of {table} has {len(wrong)} faults: {wrong[:5]}"
        self.counts["restored snapshots"] += 1
        session.ask(f"DROP SCHEMA {schema} CASCADE")
        if not is_dropped:
            session.ask(drop)
        self._restore_partition(session, restore, day)

    def _restore_partition(self, session: Session, restore: str, day: int) -> None:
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

    def check_table(self, table: str, session: Session, period: Period, *, schema: str = "doc") -> Iterator[str]:
        """Describe what is wrong with a copy of one of the clients' tables."""
        self._clients.wait_until_recorded(period.ended)
        return find_wrong_rows(
            self._clients.history, table, session.read(f"SELECT id, v FROM {schema}.{table}"), period
        )

    def _check_saved_table(
        self, table: str, values: Sequence[AddedValue], session: Session, period: Period, *, schema: str = "doc"
    ) -> Iterator[str]:
        for added in values:
            _check_value(session, f"{schema}.{table}", added)
        return self.check_table(table, session, period, schema=schema)

    def _drop_older_snapshots(self, session: Session, day: int) -> None:
        """Drop the earlier steps' snapshots from the bucket. A running snapshot makes that postpone its cleanup."""
        query = f"SELECT name FROM sys.snapshots WHERE repository = '{self._bucket}' AND name ~ 's[0-9]+'"
        with contextlib.suppress(Refused, Unknown):
            for (name,) in session.ask(f"{query} AND name <> 's{day}'").rows:
                session.ask(f"DROP SNAPSHOT {self._bucket}.{name}")

    def _create_repository(self, session: Session, day: int) -> str:
        name = f"r{day // _SNAPSHOTS_PER_REPOSITORY}"
        names = [known for (known,) in session.ask("SELECT name FROM sys.repositories").rows]
        if name not in names:
            session.ask(f"CREATE REPOSITORY {name} TYPE fs WITH (location = '{name}')")
        for old in set(names) - {name, self._bucket}:
            with contextlib.suppress(Refused):  # A snapshot whose answer was lost may still use it.
                session.ask(f"DROP REPOSITORY {old}")
        return name

    @staticmethod
    def _remove_leftovers(session: Session, day: int) -> None:
        query = "SELECT DISTINCT table_schema FROM information_schema.tables WHERE table_schema LIKE 'restored%'"
        for (schema,) in session.ask(query).rows:
            session.ask(f"DROP SCHEMA IF EXISTS {schema} CASCADE")
        session.ask(f"DELETE FROM {_DAYS} WHERE day < {day}")


def _check_value(session: Session, table: str, added: AddedValue) -> None:
    rows = session.read(f"SELECT {added.column} FROM {table} WHERE id = {added.key}")
    assert rows == [[added.value]], f"{added} was acknowledged, and {table} has {rows}"


def _check_day(day: int, session: Session, _period: Period, *, table: str = _DAYS) -> Iterator[str]:
    found = session.read(f"SELECT id FROM {table} WHERE day = {day} ORDER BY id")
    if found != [[key] for key in range(_DAY_ROWS)]:
        yield f"partition {day} has the rows {found}"
