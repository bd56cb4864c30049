"""Compares a large load and reads by key with an earlier commit, in elapsed time and in processor time.

The load is that of :mod:`benchmarks.growth`, with its merges, and the reads are those of :mod:`benchmarks.point_read`.
``BENCH_COMMIT`` names the commit and ``BENCH_ROWS`` the rows of the load. Both versions use this environment's
libraries, so that only their own code differs.
"""

from __future__ import annotations

import contextlib
import os
import random
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import psutil

from benchmarks import growth, point_read
from benchmarks.common import Claim
from benchmarks.regression import SLOWDOWN_MAX
from benchmarks.side_by_side import Prepared, Server
from harness.processes import Cluster, Node, checked_out

#: Release 0.2.0.
EARLIER = os.environ.get("BENCH_COMMIT", "006f5d27")
#: Many short turns make the other work of the machine affect both versions alike.
TURNS = 200


def run() -> list[Claim]:
    return [*compare_loads(), *compare_reads()]


def compare_loads() -> list[Claim]:
    rows, seconds, cpu_us = growth.ROWS[1], [], []
    for commit in (None, EARLIER):
        with start_version(commit, f"memory.limit={growth.LIMIT_MIB}mb") as (node, server):
            node.sql(growth.TABLE)
            before_s = server.cpu_seconds()
            seconds.append(_time_s(partial(growth.load, node, 0, rows)))
            cpu_us.append((server.cpu_seconds() - before_s) / rows * 1e6)
    return [
        _claim(f"loading {rows:,} rows", seconds, "s"),
        _claim("the same, processor time of a row", cpu_us, "µs"),
    ]


def compare_reads() -> list[Claim]:
    with start_version(None) as (_, current), start_version(EARLIER) as (_, earlier):
        servers = current, earlier
        for server in servers:
            point_read.fill(server)
            # The segments that a load leaves depend on its timing, and so would the cost of a read.
            with server.connect() as connection:
                connection.execute("OPTIMIZE TABLE bench_keys")
        return [
            *_read_in_turns(servers, "row by its key", keys=1, statements=100),
            *_read_in_turns(servers, f"{point_read.KEYS} rows by their keys", keys=point_read.KEYS, statements=5),
        ]


def _read_in_turns(servers: Sequence[Server], name: str, *, keys: int, statements: int) -> list[Claim]:
    """Read the same random keys from each server, with so many statements in a turn."""
    chance, places = random.Random(0), ", ".join(f"${place + 1}" for place in range(keys))
    text = f"SELECT id, name, value FROM bench_keys WHERE id {'=' if keys == 1 else 'IN'} ({places})"
    times: list[list[float]] = [[] for _ in servers]
    with contextlib.ExitStack() as stack:
        prepared = [Prepared(stack.enter_context(server.connect()), text) for server in servers]
        before = [server.cpu_seconds() for server in servers]
        for _ in range(TURNS):
            turn = [[b"%d" % key for key in chance.sample(range(1, point_read.ROWS), keys)] for _ in range(statements)]
            for statement, taken in zip(prepared, times, strict=True):
                taken.extend(_time_s(partial(_read, statement, wanted)) for wanted in turn)
        cpu_s = [server.cpu_seconds() - seconds for server, seconds in zip(servers, before, strict=True)]
    return [
        _claim(f"{name}, p50", [statistics.median(taken) * 1e6 for taken in times], "µs"),
        _claim("the same, processor time", [seconds / (TURNS * statements) * 1e6 for seconds in cpu_s], "µs"),
    ]


def _read(statement: Prepared, keys: Sequence[bytes]) -> None:
    if statement.rows(*keys) != len(keys):
        raise RuntimeError(f"rows are missing among {keys}")


@contextlib.contextmanager
def start_version(commit: str | None, *settings: str) -> Iterator[tuple[Node, Server]]:
    """Run an empty node of a commit, or of the working tree."""
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        cluster = Cluster(Path(directory), size=1, settings=settings)
        (node,) = cluster.nodes
        if commit is not None:
            node.prefix = checked_out(commit, Path(directory) / "source")
        with cluster:
            assert node.process is not None
            yield node, Server("cratepy", node.psql_port, "crate", "doc", psutil.Process(node.process.pid))


def _time_s(work: Callable[[], None]) -> float:
    started = time.perf_counter()
    work()
    return time.perf_counter() - started


def _claim(name: str, figures: Sequence[float], unit: str) -> Claim:
    return Claim(name, figures[0], figures[1], unit, EARLIER, SLOWDOWN_MAX, True)
