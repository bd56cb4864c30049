"""Measures the p99 latency of small statements against PostgreSQL, on an idle server and with a concurrent batch
writer.

The time that the client or the serving thread waited for a core is subtracted from each statement, because it dominates
on a shared machine. The raw figures are printed too.
"""

from __future__ import annotations

import itertools
import multiprocessing
import random
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from multiprocessing.synchronize import Event
from typing import Final

import psycopg

from benchmarks.common import Claim
from benchmarks.side_by_side import (
    TURN_SECONDS,
    TURNS,
    Prepared,
    Server,
    WaitingTime,
    both_servers,
    check_same,
)

ROWS: Final = 100_000
BATCH_ROWS: Final = 500
BATCHES_PER_SECOND: Final = 20
BATCH: Final = (
    "INSERT INTO bench_tails (id, name, value) SELECT * FROM unnest($1::bigint[], $2::text[], $3::double precision[])"
)
#: Long enough to include the periodic refreshes and merges.
LOADED_SECONDS: Final = 3 * TURN_SECONDS
_STATEMENTS: Final = {
    "SELECT 1": "SELECT 1",
    "row by its key": "SELECT id, name, value FROM bench_tails WHERE id = $1::bigint",
    "durable insert": "INSERT INTO bench_tails (id, name, value) VALUES ($1::bigint, 'some name', 1.5)",
}


def run() -> list[Claim]:
    claims = []
    with both_servers() as servers:
        for server in servers:
            server.create_table("bench_tails", "id BIGINT PRIMARY KEY, name TEXT, value DOUBLE PRECISION")
            with server.connect() as connection:
                connection.execute(
                    f"INSERT INTO bench_tails SELECT i, 'some name', 1.5 FROM generate_series(1, {ROWS}) t(i)".encode()
                )
            server.settle("bench_tails")
        new_ids = {server.name: itertools.count(10_000_000) for server in servers}
        for load, seconds in (("idle", TURN_SECONDS), ("beside batches", LOADED_SECONDS)):
            turns = []
            for turn in range(TURNS):
                found = []
                for server in servers:
                    if load == "idle":
                        found.append(_tails(server, new_ids[server.name], seconds))
                    else:
                        with _writer(server, first_id=1_000_000_000 * (turn + 1), seconds=seconds):
                            found.append(_tails(server, new_ids[server.name], seconds))
                turns.append(found)
            for name in _STATEMENTS:
                ours, theirs = (_median(turn[side][name] for turn in turns) for side in range(2))
                print(f"  {name}, {load}: raw p99 {ours[0]:,.0f} : {theirs[0]:,.0f} µs")
                claims.append(Claim(f"{name}, p99, {load}", ours[1], theirs[1], "µs", "PostgreSQL", 2, True))
            servers[0].settle("bench_tails")
            check_same(servers, "SELECT count(*) FROM bench_tails WHERE id >= 1000000000 OR id <= 100000")
    return claims


def _median(tails: Iterator[tuple[float, float]]) -> tuple[float, float]:
    raw, own = zip(*tails, strict=True)
    return statistics.median(raw), statistics.median(own)


def _tails(server: Server, new_ids: Iterator[int], seconds: float) -> dict[str, tuple[float, float]]:
    """Return each statement's p99 in µs, both raw and without the time spent waiting for a core."""
    chance = random.Random(0)
    parameters: dict[str, Callable[[], tuple[bytes, ...]]] = {
        "SELECT 1": lambda: (),
        "row by its key": lambda: (str(chance.randint(1, ROWS)).encode(),),
        "durable insert": lambda: (str(next(new_ids)).encode(),),
    }
    times: dict[str, list[tuple[float, float]]] = {name: [] for name in _STATEMENTS}
    with server.connect() as connection:
        statements = {name: Prepared(connection, text) for name, text in _STATEMENTS.items()}
        waiting = WaitingTime([_answering_thread(server, connection), multiprocessing.current_process().pid or 0])
        ends = time.perf_counter() + seconds
        while time.perf_counter() < ends:
            for name, statement in statements.items():
                given = parameters[name]()
                before = waiting.microseconds()
                started = time.perf_counter_ns()
                rows = statement.rows(*given)
                taken = (time.perf_counter_ns() - started) / 1000
                times[name].append((taken, max(taken - (waiting.microseconds() - before), 0.0)))
                assert rows == 1, f"{server.name}: {name}: {rows} rows"
        waiting.close()
    return {
        name: (statistics.quantiles(raw, n=100)[98], statistics.quantiles(own, n=100)[98])
        for name, (raw, own) in ((name, zip(*found, strict=True)) for name, found in times.items())
    }


def _answering_thread(server: Server, connection: psycopg.Connection) -> int:
    """Return the id of the serving thread: our event loop or PostgreSQL's backend.

    A main thread's id is its process id.
    """
    return server.process.pid if server.is_ours else connection.info.backend_pid


@contextmanager
def _writer(server: Server, *, first_id: int, seconds: float) -> Iterator[None]:
    """Run a process that writes batches at a steady rate meanwhile. Both servers get the same number."""
    spawn = multiprocessing.get_context("spawn")
    started = spawn.Event()
    batches = round(seconds * BATCHES_PER_SECOND)
    writer = spawn.Process(target=_write, args=(server.port, server.user, server.database, first_id, batches, started))
    writer.start()
    if not started.wait(60):
        raise RuntimeError("the writer of batches has not started")
    yield
    writer.join(60)
    if writer.exitcode != 0:
        raise RuntimeError("the writer of batches has failed or hangs")


def _write(port: int, user: str, database: str, first_id: int, batches: int, started: Event) -> None:
    with psycopg.connect(host="127.0.0.1", port=port, user=user, dbname=database, autocommit=True) as connection:
        statement = Prepared(connection, BATCH)
        names = b"{" + b",".join([b"some name"] * BATCH_ROWS) + b"}"
        values = b"{" + b",".join([b"1.5"] * BATCH_ROWS) + b"}"
        started.set()
        next_at = time.perf_counter()
        for batch in range(batches):
            first = first_id + batch * BATCH_ROWS
            ids = b"{" + b",".join(str(number).encode() for number in range(first, first + BATCH_ROWS)) + b"}"
            assert statement.rows(ids, names, values) == BATCH_ROWS
            next_at += 1 / BATCHES_PER_SECOND
            time.sleep(max(0.0, next_at - time.perf_counter()))
