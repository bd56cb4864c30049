"""Durable writes of single rows over the PostgreSQL protocol, against PostgreSQL with synchronous_commit on."""

from __future__ import annotations

from functools import partial

from benchmarks.common import Claim
from benchmarks.side_by_side import Server, Turn, both_servers, check_same, compare, pgbench_turn

ROWS = 100_000
INSERT = (
    "\\set id random(1, 4611686018427387903)\n"
    "INSERT INTO bench_rows (id, name, value) VALUES (:id, 'some name', 1.5) ON CONFLICT (id) DO NOTHING;\n"
)
UPDATE = f"\\set id random(1, {ROWS})\nUPDATE bench_changes SET value = value + 1 WHERE id = :id;\n"
UPSERT = (
    f"\\set id random(1, {ROWS})\n"
    "INSERT INTO bench_changes (id, name, value) VALUES (:id, 'some name', 1) "
    "ON CONFLICT (id) DO UPDATE SET value = bench_changes.value + excluded.value;\n"
)
COLUMNS = "id BIGINT PRIMARY KEY, name TEXT, value DOUBLE PRECISION"


def run() -> list[Claim]:
    with both_servers() as servers:
        for server in servers:
            server.create_table("bench_rows", COLUMNS)
            server.create_table("bench_changes", COLUMNS)
            with server.connect() as connection:
                connection.execute(
                    f"INSERT INTO bench_changes SELECT i, 'some name', 0 FROM generate_series(1, {ROWS}) t(i)".encode()
                )
            server.settle("bench_changes")
        return [
            _compare("durable insert, p50", servers, "bench_rows", INSERT, clients=1, aim=1.2),
            _compare("durable inserts, 8 connections", servers, "bench_rows", INSERT, clients=8, aim=1.0),
            _compare("durable inserts, 64 connections", servers, "bench_rows", INSERT, clients=64, aim=1.0),
            _compare("updates by key, 8 connections", servers, "bench_changes", UPDATE, clients=8, aim=1.2),
            _compare("upserts by key, 8 connections", servers, "bench_changes", UPSERT, clients=8, aim=1.2),
        ]


def _compare(name: str, servers: tuple[Server, Server], table: str, script: str, *, clients: int, aim: float) -> Claim:
    claim = compare(
        name,
        servers,
        partial(_turn, table=table, script=script, clients=clients),
        unit="µs" if clients == 1 else "/s",
        aim=aim,
        is_upper_bound=clients == 1,
    )
    check_same(servers, "SELECT count(*) FROM bench_changes")
    return claim


def _turn(server: Server, *, table: str, script: str, clients: int) -> Turn:
    """Run one pgbench round and check that every statement changed one row: an insert adds a row, an update adds 1 to
    the sum.
    """
    done = "SELECT count(*)" if table == "bench_rows" else "SELECT sum(value)"
    before = _number(server, f"{done} FROM {table}")
    turn = pgbench_turn(server, script, clients=clients)
    if _number(server, f"{done} FROM {table}") - before != turn.count:
        raise RuntimeError(f"{server.name}: {turn.count} statements did not change a row each")
    return turn


def _number(server: Server, query: str) -> float:
    if server.is_ours:
        server.settle(query.split()[-1])
    found = server.value(query)
    assert isinstance(found, int | float)
    return found
