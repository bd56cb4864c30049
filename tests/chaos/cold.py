"""Moves partitions to the failing object store and back while rows are inserted into them, and keeps their ledger."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from typing import Final

from harness.processes import polls
from tests.chaos.answers import Refused
from tests.chaos.bucket import REPOSITORY
from tests.chaos.ledgers import Period, find_doubled_keys
from tests.chaos.linearizability import NEVER
from tests.chaos.sessions import PATIENCE_S, POLL_S, Rows, Session
from tests.chaos.store import COLD_FOLDERS, Store

ARCHIVE: Final = "side.archive"
CHECKS: Final = ("moves to the store", "moves from the store", "reads of moved rows")
_PARTITIONS: Final = 3


class Archive:
    """The table, its activities and their ledger."""

    table: Final = ARCHIVE
    columns: Final = "id, part"

    def __init__(self, counts: Counter[str]) -> None:
        #: When each row was acknowledged, by key. Those that were refused are removed.
        self.rows: dict[int, float] = {}
        self._counts = counts

    def create(self, session: Session) -> None:
        session.ask("SET GLOBAL PERSISTENT cluster.cold.cache_size = '16kb', cluster.cold.copy_check_interval = '2s'")
        session.ask(
            f"CREATE TABLE {ARCHIVE} (id BIGINT PRIMARY KEY, part INTEGER PRIMARY KEY) CLUSTERED INTO 2 SHARDS "
            "PARTITIONED BY (part) WITH (number_of_replicas = 1, \"unassigned.node_left.delayed_timeout\" = '5s')"
        )
        for key in range(-_PARTITIONS, 0):  # All partitions exist from the start, so that writers create no shards.
            self.write(session, key)

    def write(self, session: Session, key: int) -> None:
        self.rows[key] = NEVER
        try:
            session.ask(f"INSERT INTO {ARCHIVE} VALUES ({key}, {key % _PARTITIONS})")
        except Refused:
            del self.rows[key]
            raise
        self.rows[key] = time.monotonic()

    def move(self, session: Session, _number: int) -> None:
        """Move a partition in a random direction, which may turn a move around whose answer was lost."""
        part, direction = session.chance.randrange(_PARTITIONS), session.chance.randrange(2)
        target = (f"REPOSITORY {REPOSITORY}", "LOCAL")[direction]
        session.ask(f"ALTER TABLE {ARCHIVE} PARTITION (part = {part}) MOVE TO {target}")
        self._counts[CHECKS[direction]] += 1

    def read(self, session: Session, _number: int) -> None:
        """Read an acknowledged row by its key. Whatever the store does, that finds the row or fails."""
        key = session.chance.choice([key for key, at in self.rows.copy().items() if at != NEVER])
        row = [key, key % _PARTITIONS]
        found = session.ask(f"SELECT {self.columns} FROM {ARCHIVE} WHERE id = {key} AND part = {row[1]}").rows
        assert found == [row], f"row {key} is read as {found}"
        self._counts[CHECKS[2]] += 1

    def find_wrong_rows(self, rows: Rows, period: Period) -> Iterator[str]:
        """Describe what is wrong with the ``columns`` of a copy of the table."""
        yield from find_doubled_keys(rows)
        found, written = {key for key, _ in rows}, self.rows.copy()
        yield from (f"row {key} was refused" for key in sorted(found - written.keys()))
        yield from (f"row {key} is lost" for key, at in written.items() if at < period.begun and key not in found)

    def finish(self, session: Session, store: Store) -> None:
        """Drop the table, and wait until the store has none of its files. Raises AssertionError."""
        session.read(f"DROP TABLE IF EXISTS {ARCHIVE}")
        for _ in polls(PATIENCE_S, interval_s=POLL_S):
            if not (left := [key for key, data in store.list_own().items() if data and key.startswith(COLD_FOLDERS)]):
                return
        raise AssertionError(f"{len(left)} cold files that no partition needs stay: {sorted(left)[:5]}")
