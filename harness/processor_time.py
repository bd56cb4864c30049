"""Measures and limits the processor time of a query, which varies far less than its duration on a busy machine."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from typing import Any, Final

from harness.processes import Node

Clock = Callable[[], float]
_POLL_S: Final = 0.03
#: How often the clock is read after a cancellation, until the work has ended.
_IDLE_POLLS_MAX: Final = 200


@dataclass(frozen=True)
class Outcome:
    """The processor time of a query, and its rows or its error. A query that was cancelled has neither."""

    seconds: float
    rows: list[Any] | None = None
    error: str | None = None


def make_node_clock(node: Node) -> Clock:
    """Return a function that reads the processor seconds of all of a node's processes."""
    # These are Linux's ids for the clocks of processes. /proc counts only hundredths of a second.
    clocks = [~process.pid * 8 + 2 for process in node.list_processes()]
    return lambda: sum(map(time.clock_gettime, clocks))


def run_limited(connection: Any, sql: str, *, cancel: Callable[[], None], clock: Clock, limit_s: float) -> Outcome:
    """Run a query on a connection of psycopg or DuckDB, and cancel it once it has taken ``limit_s`` on the clock."""
    started, is_cancelled = clock(), False
    with ThreadPoolExecutor(1) as pool:
        answer = pool.submit(lambda: connection.execute(sql).fetchall())
        while wait([answer], _POLL_S).not_done:
            if clock() - started > limit_s:
                is_cancelled = True
                cancel()
    seconds = clock() - started
    if is_cancelled:
        wait_until_idle(clock)
    if answer.exception() is None:
        return Outcome(seconds, answer.result())
    return Outcome(seconds, error=None if is_cancelled else str(answer.exception()))


def wait_until_idle(clock: Clock) -> None:
    """Wait for the end of work in the background, which would otherwise count for the next query."""
    for _ in range(_IDLE_POLLS_MAX):
        before = clock()
        time.sleep(2 * _POLL_S)
        if clock() - before < _POLL_S / 10:
            return
