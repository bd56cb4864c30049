"""Runs a cluster of one node, outside the faults, that subscribes to the tables.

A failover could happen at any moment, so its tables are read all the time. No reading may be behind an earlier one,
whether the publisher fails, or resizes or rewrites a table. When the writers rest, both clusters must have equal rows.
"""

from __future__ import annotations

import contextlib
import random
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from harness.processes import Cluster, polls
from tests.chaos.answers import Refused, Unknown
from tests.chaos.clients import COUNTERS, FIRST_MEMBER, KEYS_PER_EPOCH
from tests.chaos.retention import EVENTS, is_expired
from tests.chaos.rewrites import PRICES
from tests.chaos.sessions import PATIENCE_S, POLL_S, Session


def find_setbacks(earlier: Mapping[Any, int], later: Mapping[Any, int]) -> list[str]:
    """Describe the numbers of a reading that a later one lacks or has smaller."""
    return [f"{key} from {was} to {later.get(key)}" for key, was in earlier.items() if later.get(key, -1) < was]


class Subscriber:
    """The subscriber of the clients' ``tables`` and of those that are rewritten and expire."""

    def __init__(self, directory: Path, tables: Sequence[str], failures: list[str]) -> None:
        self._cluster = Cluster(directory / "subscriber", size=1)
        self._session = Session(self._cluster.nodes, random.Random(0), failures)
        self._failures = failures
        self._columns = dict.fromkeys(tables, "id, epoch, v, swept, _version")
        self._columns |= {PRICES: "id, amount, pg_typeof(amount)", EVENTS: "id, ts"}
        is_counter = f"id < {FIRST_MEMBER} AND id % {KEYS_PER_EPOCH} >= {COUNTERS.start}"
        #: For each table, a query for named numbers that only grow.
        self._progress = {
            table: f"SELECT 'members of epoch ' || epoch, count(*) FROM {table} WHERE epoch IS NOT NULL GROUP BY epoch "
            f"UNION ALL SELECT 'counter ' || id, v FROM {table} WHERE {is_counter}"
            for table in tables
        }
        self._progress[PRICES] = (
            f"SELECT 'rows of partition ' || part, count(*) FROM {PRICES} GROUP BY part "
            f"UNION ALL SELECT 'generation of partition ' || part, amount FROM {PRICES} WHERE id < 2"
        )
        self._progress[EVENTS] = f"SELECT ts, count(*) FROM {EVENTS} GROUP BY ts"

    @contextlib.contextmanager
    def following(self, publisher: Session, *, pause_s: float) -> Iterator[None]:
        """Start the node, subscribe, and read the tables again and again during the block."""
        is_over = threading.Event()
        with self._cluster:
            publisher.ask(f"CREATE PUBLICATION everything FOR TABLE {', '.join(self._columns)}")
            hosts = ",".join(f"{node.host}:{node.psql_port}" for node in publisher.nodes)
            self._session.ask(
                f"CREATE SUBSCRIPTION standby CONNECTION 'crate://{hosts}?user=crate' PUBLICATION everything"
            )
            self.wait_until_equal(publisher)
            threading.Thread(target=self._watch, args=(is_over, pause_s), daemon=True).start()
            try:
                yield
            finally:
                is_over.set()

    def wait_until_equal(self, publisher: Session) -> None:
        """Wait until each table has had the publisher's rows. Raises AssertionError."""
        for table, columns in self._columns.items():
            for _ in polls(PATIENCE_S, interval_s=POLL_S):
                theirs, ours = (_read_sorted(session, table, columns) for session in (publisher, self._session))
                if theirs == ours:
                    break
            else:
                states = self._session.read(
                    "SELECT srrelid::text, srsubstate, srsubstate_reason FROM pg_subscription_rel"
                )
                raise AssertionError(
                    f"the subscriber's {table} stays at {len(ours)} rows for {len(theirs)}; "
                    f"these differ: {[*{*ours} ^ {*theirs}][:6]}; {states}"
                )

    def _watch(self, is_over: threading.Event, pause_s: float) -> None:
        readings: dict[str, dict[Any, int]] = {table: {} for table in self._progress}
        while not is_over.wait(pause_s):
            for table, query in self._progress.items():
                try:
                    reading = dict(map(tuple, self._session.ask(query).rows))
                except (Refused, Unknown) as error:
                    if not is_over.is_set():
                        self._failures.append(
                            f"{time.strftime('%H:%M:%S')} the subscriber cannot read {table}: {error}"
                        )
                    return
                earlier, readings[table] = readings[table], reading
                if table == EVENTS:
                    earlier = {ts: count for ts, count in earlier.items() if not is_expired(ts, time.monotonic())}
                if setbacks := find_setbacks(earlier, reading):
                    self._failures.append(
                        f"{time.strftime('%H:%M:%S')} the subscriber's {table} fell back: {setbacks[:5]}"
                    )
                    return


def _read_sorted(session: Session, table: str, columns: str) -> list[tuple[Any, ...]]:
    session.read(f"REFRESH TABLE {table}")
    return [*map(tuple, session.read(f"SELECT {columns} FROM {table} ORDER BY id"))]
