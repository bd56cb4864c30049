"""Fills a table that gets a partition every few seconds, and checks that retention drops the old ones and no others."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from tests.chaos.answers import Refused
from tests.chaos.ledgers import Period, find_doubled_keys
from tests.chaos.linearizability import NEVER
from tests.chaos.sessions import Rows, Session

EVENTS: Final = "side.events"
_PARTITION_S: Final = 20
_RETENTION_S: Final = 45


@dataclass(frozen=True, slots=True)
class Event:
    """A row: the time of its partition, and when it was acknowledged."""

    ts_ms: int
    acknowledged: float = NEVER


def is_expired(ts_ms: int, at: float) -> bool:
    """Return True if retention may have dropped a partition by a time of ``time.monotonic``."""
    return ts_ms / 1000 + _RETENTION_S <= at + time.time() - time.monotonic()


class Events:
    """The table, its writer and their ledger."""

    table: Final = EVENTS
    columns: Final = "id, ts"

    def __init__(self, counts: Counter[str]) -> None:
        #: The rows by key. Those that were refused are removed.
        self.events: dict[int, Event] = {}
        self._counts = counts

    @staticmethod
    def create(session: Session) -> None:
        session.ask("SET GLOBAL PERSISTENT cluster.retention.interval = '2s'")
        session.ask(
            f"CREATE TABLE {EVENTS} (id BIGINT PRIMARY KEY, ts TIMESTAMPTZ PRIMARY KEY) CLUSTERED INTO 1 SHARDS "
            "PARTITIONED BY (ts) WITH (number_of_replicas = 1, \"unassigned.node_left.delayed_timeout\" = '5s', "
            f"\"retention.column\" = 'ts', \"retention.period\" = '{_RETENTION_S} seconds')"
        )

    def write(self, session: Session, key: int) -> None:
        ts_ms = int(time.time()) // _PARTITION_S * _PARTITION_S * 1000
        self.events[key] = Event(ts_ms)
        try:
            session.ask(f"INSERT INTO {EVENTS} VALUES ({key}, {ts_ms})")
        except Refused:
            del self.events[key]
            raise
        self.events[key] = Event(ts_ms, time.monotonic())

    def wait_until_expired_rows_are_gone(self, session: Session) -> None:
        """Wait for retention to drop what has expired by now. Raises AssertionError."""
        now = time.monotonic()
        session.wait_for(
            f"SELECT DISTINCT ts FROM {EVENTS}", lambda rows: not any(is_expired(ts, now) for (ts,) in rows)
        )
        filled = {event.ts_ms for event in self.events.copy().values() if event.acknowledged != NEVER}
        self._counts["expired partitions"] = sum(is_expired(ts_ms, now) for ts_ms in filled)

    def find_wrong_rows(self, rows: Rows, period: Period) -> Iterator[str]:
        """Describe what is wrong with the ``columns`` of a copy of the table."""
        yield from find_doubled_keys(rows)
        found, events = dict(map(tuple, rows)), self.events.copy()
        for key, ts_ms in found.items():
            if key not in events or events[key].ts_ms != ts_ms:
                yield f"row {key} was refused, or written with another time than {ts_ms}"
        for key, event in events.items():
            if key not in found and event.acknowledged < period.begun and not is_expired(event.ts_ms, period.ended):
                yield f"the acknowledged row {key} is missing before it has expired: {event}"
