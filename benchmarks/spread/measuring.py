"""Runs a query on several clusters in turns, and reads what each node has used."""

from __future__ import annotations

import contextlib
import itertools
import re
import statistics
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

import psycopg

from benchmarks.scale.meters import read_cpu_seconds
from harness.answers import difference
from harness.processes import Node

#: A node that uses less of a processor has finished its merges.
_QUIET_SHARE: Final = 0.04
_QUIET_WAIT_S: Final = 120
_WRITES_PER_S: Final = 10
#: TPC-H uses eight of every 32 keys of orders, so this step always finds one.
_ORDER_KEY_STEP: Final = 32 * 97


@dataclass(frozen=True)
class Cost:
    """The medians of several executions of a query on one cluster."""

    busiest_ms: float
    total_ms: float
    elapsed_ms: float
    sent_bytes: int

    def describe(self, alone_ms: float) -> str:
        return (
            f"| gain {alone_ms / self.busiest_ms:4.1f}, all nodes {self.total_ms:5.0f} ms, "
            f"{self.sent_bytes / 1e6:5.1f} MB, elapsed {self.elapsed_ms:5.0f} ms"
        )


class Client:
    """A connection to the first node of a cluster, which measures all its nodes."""

    def __init__(self, nodes: Sequence[Node], search_path: str) -> None:
        self._pids = [node.list_processes()[0].pid for node in nodes]
        self._connection = psycopg.connect(nodes[0].dsn, autocommit=True)
        self._connection.execute(f"SET search_path = {search_path}")
        self._idle_shares = [0.0] * len(nodes)
        #: The rows that the last measurement has returned or changed.
        self.rowcount = 0

    def close(self) -> None:
        self._connection.close()

    def ask(self, sql: str) -> list[Any]:
        return self._connection.execute(sql).fetchall()

    def measure_idle_use(self) -> float:
        """Remember what each node uses in a second without queries, and return the most."""
        before = list(map(read_cpu_seconds, self._pids))
        time.sleep(1)
        self._idle_shares = [read_cpu_seconds(pid) - earlier for pid, earlier in zip(self._pids, before, strict=True)]
        return max(self._idle_shares)

    def wait_until_quiet(self) -> None:
        for _ in range(_QUIET_WAIT_S):
            if self.measure_idle_use() < _QUIET_SHARE:
                return

    def measure(self, sql: str, parameter_rows: Sequence[Any] = (None,)) -> tuple[list[float], float]:
        """Return each node's processor time for a query without its idle use, and the elapsed time, in milliseconds."""
        before, began = list(map(read_cpu_seconds, self._pids)), time.perf_counter()
        self.rowcount = sum(self._connection.execute(sql, row).rowcount for row in parameter_rows)
        elapsed = time.perf_counter() - began
        used = [
            read_cpu_seconds(pid) - earlier - idle_share * elapsed
            for pid, earlier, idle_share in zip(self._pids, before, self._idle_shares, strict=True)
        ]
        return [max(seconds * 1000, 0.1) for seconds in used], elapsed * 1000

    def count_sent_bytes(self, sql: str) -> int:
        profile = "\n".join(str(row[0]) for row in self.ask(f"EXPLAIN ANALYZE {sql}"))
        return sum(map(int, re.findall(r"sent=(\d+)", profile)))


def measure_in_turns(clients: Sequence[Client], sql: str, runs: int) -> list[Cost]:
    """Return the cost of a query on each cluster. Raise RuntimeError if their answers differ."""
    wanted, *others = [client.ask(sql) for client in clients]
    for answer in others:
        if problem := difference(answer, wanted, is_ordered=False):
            raise RuntimeError(f"{problem}: {sql}")
    sent = [client.count_sent_bytes(sql) for client in clients]
    turns = [[client.measure(sql) for client in clients] for _ in range(runs)]
    return [
        Cost(
            busiest_ms=statistics.median(max(used) for used, _ in own),
            total_ms=statistics.median(sum(used) for used, _ in own),
            elapsed_ms=statistics.median(elapsed for _, elapsed in own),
            sent_bytes=sent_bytes,
        )
        for own, sent_bytes in zip(zip(*turns, strict=True), sent, strict=True)
    ]


@contextlib.contextmanager
def keep_writing(nodes: Sequence[Node], statement: str) -> Iterator[None]:
    """Send a statement to each of these nodes ten times a second, with the key of another order each time."""
    has_ended, errors = threading.Event(), list[Exception]()

    def write() -> None:
        try:
            for key in itertools.count(1, _ORDER_KEY_STEP):
                if has_ended.wait(1 / _WRITES_PER_S):
                    return
                for node in nodes:
                    node.sql(statement, [key % 6_000_000])
        except Exception as error:
            errors.append(error)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield
    finally:
        has_ended.set()
        writer.join()
    if errors:
        raise errors[0]
