"""Measures the latency of small statements, both alone and concurrently with the click queries.

It also compares an equality filter on a non-key column with PostgreSQL using an index.
"""

from __future__ import annotations

import itertools
import multiprocessing
import statistics
import time

import psycopg

from benchmarks import clicks, engines
from benchmarks.common import PGBENCH_SECONDS, Claim, cratepy_node
from harness.postgres import postgres_server

SMALL = {
    "read by key": "SELECT * FROM small WHERE id = 1",
    "write": "UPDATE small SET n = n + 1 WHERE id = 1",
    "groups of 1,000 rows": "SELECT n % 3, count(*) FROM small GROUP BY 1",
}
#: The pause between small statements. A client that never pauses would occupy a whole core.
PAUSE_S = 0.002
MILLION = (
    "CREATE TABLE million AS SELECT n AS id, n * 7919 % 999983 AS other "
    "FROM generate_series(1::bigint, 1000000::bigint) g(n)"
)


def run() -> list[Claim]:
    with cratepy_node() as node:
        ours = engines.cratepy(node)
        claims = [_equality(node.dsn)]
        clicks.load(node, clicks.ROWS)
        node.sql("CREATE TABLE small (id int PRIMARY KEY, n int)")
        node.sql("INSERT INTO small SELECT n, n FROM generate_series(1, 1000) g(n)")
        ours("SELECT count(*) FROM small")
        alone = _tails(node.dsn)
        large = multiprocessing.get_context("spawn").Process(target=_ask_large, args=(node.dsn,), daemon=True)
        large.start()
        try:
            time.sleep(3)
            beside = _tails(node.dsn)
            assert large.is_alive()
        finally:
            large.terminate()
    return claims + [
        Claim(f"{name} beside large ones, p99", beside[name], alone[name], "ms", "alone", 3, True) for name in SMALL
    ]


def _ask_large(dsn: str) -> None:
    with psycopg.connect(dsn, autocommit=True) as connection:
        for sql in itertools.cycle(clicks.QUERIES.values()):
            connection.execute(sql).fetchall()


def _tails(dsn: str) -> dict[str, float]:
    """Return the p99 latency of each small statement, in milliseconds."""
    found = {}
    with psycopg.connect(dsn, autocommit=True) as connection:
        for name, sql in SMALL.items():
            times, end = [], time.monotonic() + PGBENCH_SECONDS
            while time.monotonic() < end:
                time.sleep(PAUSE_S)
                times.append(engines.milliseconds(connection.execute, sql, 1))
            found[name] = statistics.quantiles(times, n=100)[-1]
    return found


def _equality(dsn: str) -> Claim:
    times = []
    with postgres_server() as postgres:
        for address, finish in ((dsn, "OPTIMIZE TABLE million"), (postgres.dsn, "CREATE INDEX ON million (other)")):
            with psycopg.connect(address, autocommit=True) as connection:
                connection.execute(MILLION)
                connection.execute(finish)
                sql = "SELECT * FROM million WHERE other = 7919"
                assert sorted(connection.execute(sql)) == [(1, 7919), (999984, 7919)]
                times.append(engines.milliseconds(connection.execute, sql, 500))
    return Claim("equality, a million rows", *times, "ms", "PostgreSQL", 2, True)
