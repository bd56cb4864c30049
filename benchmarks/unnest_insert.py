"""Compares batch inserts with PostgreSQL, where each column is sent as one array that the server unnests."""

from __future__ import annotations

import asyncio
import datetime
import itertools
import time
from functools import partial
from typing import Any

import asyncpg

from benchmarks.common import Claim
from benchmarks.side_by_side import TURN_SECONDS, Server, Turn, both_servers, check_same, compare

COLUMNS = "id BIGINT PRIMARY KEY, host TEXT, value DOUBLE PRECISION, ts TIMESTAMP WITH TIME ZONE"
ARRAYS = "$1::bigint[], $2::text[], $3::double precision[], $4::timestamptz[]"
SELECTED = "INSERT INTO bench_unnest (id, host, value, ts) SELECT " + ", ".join(
    f"unnest({array})" for array in ARRAYS.split(", ")
)
FROM = f"INSERT INTO bench_unnest (id, host, value, ts) SELECT * FROM unnest({ARRAYS})"
START = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)
#: Both servers write the same rows in a turn.
BATCHES = 40 * TURN_SECONDS


def run() -> list[Claim]:
    claims = []
    first_ids = itertools.count(0, 10_000_000)
    with both_servers() as servers:
        for server in servers:
            server.create_table("bench_unnest", COLUMNS)
        for name, statement, rows, clients in (
            ("rows by SELECT unnest, batches of 500", SELECTED, 500, 1),
            ("rows by FROM unnest, batches of 500", FROM, 500, 1),
            ("rows by FROM unnest, batches of 1,000", FROM, 1000, 1),
            ("the same, 4 connections", FROM, 1000, 4),
        ):
            claims.append(
                compare(
                    name,
                    servers,
                    partial(_turn, statement=statement, rows=rows, clients=clients, ids=_by_server(first_ids)),
                    unit="rows/s",
                    aim=1.5,
                    is_upper_bound=False,
                )
            )
            servers[0].settle("bench_unnest")
            check_same(servers, "SELECT count(*) FROM bench_unnest")
            check_same(servers, "SELECT sum(value) FROM bench_unnest")
    return claims


def _by_server(first_ids: itertools.count[int]) -> dict[str, itertools.count[int]]:
    """Return a counter of first ids for each server's turns, so that both write the same ids."""
    first = next(first_ids)
    return {name: itertools.count(first, 1_000_000) for name in ("cratepy", "PostgreSQL")}


def _turn(server: Server, *, statement: str, rows: int, clients: int, ids: dict[str, itertools.count[int]]) -> Turn:
    return asyncio.run(load(server, statement, rows=rows, clients=clients, first=next(ids[server.name])))


async def load(server: Server, statement: str, *, rows: int, clients: int, first: int, count: int = BATCHES) -> Turn:
    """Write ``count`` batches."""
    batches = [columns(first + batch * rows, rows) for batch in range(count)]
    connections = [
        await asyncpg.connect(host="127.0.0.1", port=server.port, user=server.user, database=server.database)
        for _ in range(clients)
    ]
    try:
        prepared = [await connection.prepare(statement) for connection in connections]
        cpu_before = server.cpu_seconds()
        started = time.perf_counter()

        async def write(place: int) -> None:
            for batch in batches[place::clients]:
                await prepared[place].fetch(*batch)

        await asyncio.gather(*map(write, range(clients)))
        seconds = time.perf_counter() - started
        cpu_seconds = server.cpu_seconds() - cpu_before
    finally:
        for connection in connections:
            await connection.close()
    return Turn(rows * count / seconds, rows * count, cpu_seconds)


def columns(first: int, rows: int) -> tuple[list[Any], ...]:
    """Return ``rows`` rows starting at id ``first``, as one list per column."""
    ids = range(first, first + rows)
    return (
        list(ids),
        [f"host-{number % 100}" for number in ids],
        [number % 1000 * 0.5 for number in ids],
        [START + datetime.timedelta(seconds=number) for number in ids],
    )
