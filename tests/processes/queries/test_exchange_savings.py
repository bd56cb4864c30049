"""On three nodes, the optimizations of exchanges send fewer rows or spread them better, and change no result."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from harness.processes import Cluster, polls

Session = psycopg.Connection[tuple[Any, ...]]


@pytest.fixture(scope="module")
def session(cluster: Cluster) -> Iterator[Session]:
    """A session with two tables. A third of the clicks have page 0, and the other pages get rarer with their number."""
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as connection:
        options = "INTO 3 SHARDS WITH (number_of_replicas = 0)"
        connection.execute(f"CREATE TABLE savings.clicks (n int, page int, visit int) CLUSTERED BY (visit) {options}")
        connection.execute(f"CREATE TABLE savings.pages (id int PRIMARY KEY, kind int) CLUSTERED {options}")
        connection.execute(
            """INSERT INTO savings.clicks SELECT n, CASE n % 3 WHEN 0 THEN 0 ELSE 180000 / n END, nullif(n / 7, 3)
            FROM generate_series(1, 120000) g(n)"""
        )
        connection.execute("INSERT INTO savings.pages SELECT n, n % 100 FROM generate_series(0, 59999) g(n)")
        connection.execute("REFRESH TABLE savings.clicks, savings.pages")
        _wait_for_sizes(connection, clicks=120_000, pages=60_000)
        yield connection
        connection.execute("DROP TABLE savings.clicks")
        connection.execute("DROP TABLE savings.pages")


def _run(session: Session, sql: str, closed: str) -> tuple[list[tuple[Any, ...]], str]:
    """Return a query's rows and its profile. A lookup join would spare the exchanges that are tested here."""
    closed = ", ".join(filter(None, (closed, "lookup_joins")))
    session.execute(f"SET closed_access_paths = '{closed}'")
    return session.execute(sql).fetchall(), session.execute(f"EXPLAIN ANALYZE {sql}").fetchall()[-1][0]


def _bytes_sent(profile: str) -> int:
    return sum(map(int, re.findall(r"sent=(\d+)", profile)))


@pytest.mark.parametrize(
    ("path", "sql"),
    [
        (
            "join_filters",
            # An inner join would broadcast the pages.
            """SELECT count(*), sum(c.page) FROM savings.pages p LEFT JOIN savings.clicks c ON p.id = c.n
            WHERE p.kind = 3""",
        ),
        (
            "top_groups",
            """SELECT 'page ' || CASE n % 2 WHEN 0 THEN page ELSE -n END, count(*) FROM savings.clicks
            GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 5 OFFSET 1""",
        ),
        ("colocation", "SELECT count(*), sum(a.n) FROM savings.clicks a JOIN savings.clicks b USING (visit)"),
        ("colocation", "SELECT visit, n % 9 + 0, sum(n) FROM savings.clicks GROUP BY 1, 2 ORDER BY 1 DESC, 2 LIMIT 9"),
    ],
)
def test_path_sends_a_fraction_of_the_bytes(session: Session, path: str, sql: str) -> None:
    (rows, profile), (wanted, plain) = _run(session, sql, ""), _run(session, sql, path)
    assert rows == wanted
    assert 3 * _bytes_sent(profile) < _bytes_sent(plain)


def test_frequent_join_key_is_spread_over_the_nodes(session: Session) -> None:
    sql = """SELECT count(*), sum(p.kind) FROM savings.clicks c
        LEFT JOIN savings.pages p ON p.id = CASE n % 10 WHEN 0 THEN n ELSE 42 END"""
    # If the planner knew their number, it would broadcast the pages.
    rows, profile = _run(session, sql, "table_sizes")
    wanted, plain = _run(session, sql, "table_sizes, skewed_keys")
    assert rows == wanted
    spread, skewed = (max(map(int, re.findall(r"Phase \d on .* read=(\d+)", one))) for one in (profile, plain))
    assert spread < 80_000
    assert skewed > 120_000


def test_small_query_gives_the_same_rows_and_errors_as_with_streams(session: Session) -> None:
    for sql in (
        "SELECT kind, count(*), avg(id) FROM savings.pages WHERE id < 500 GROUP BY 1 ORDER BY 1",
        "SELECT id FROM savings.pages WHERE kind < 0",
        "SELECT id, repeat('x', 200) || id FROM savings.pages ORDER BY 1",  # The replies would be too large.
    ):
        assert _run(session, sql, "")[0] == _run(session, sql, "small_queries")[0]
    session.execute("RESET closed_access_paths")
    with pytest.raises(psycopg.errors.DivisionByZero):
        session.execute("SELECT sum(1 / (id - 4711)) FROM savings.pages")


def test_the_rows_that_one_other_node_has_sorted_keep_their_order(cluster: Cluster, session: Session) -> None:
    options = "CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)"
    session.execute(f"CREATE TABLE savings.single (id int) {options}")
    session.execute("INSERT INTO savings.single SELECT n * 7919 % 100000 FROM generate_series(1, 100000) g(n)")
    session.execute("REFRESH TABLE savings.single")
    for node in cluster.nodes:
        with psycopg.connect(node.dsn, autocommit=True) as other:
            # A table of this size is sent in one reply, whose rows are enough for several threads of the engine.
            _wait_for_sizes(other, single=100_000)
            for _ in range(3):
                rows = other.execute("SELECT id FROM savings.single ORDER BY id").fetchall()
                assert [number for (number,) in rows] == list(range(100_000))
    session.execute("DROP TABLE savings.single")


def _wait_for_sizes(session: Session, **sizes: int) -> None:
    """Wait until the planner knows roughly the sizes of the tables, which the other nodes report with a delay."""
    for table, rows in sizes.items():
        for attempt, _ in enumerate(polls(60, interval_s=0.1)):
            # Each attempt has its own alias, because a cached plan would keep the first estimate.
            ((plan,),) = session.execute(f"EXPLAIN (COSTS true) SELECT * FROM savings.{table} t{attempt}").fetchall()
            if any(0.85 * rows < int(known) < 1.15 * rows for known in re.findall(r"rows=(\d+)", plan)):
                break
        else:
            pytest.fail(f"the size of {table} stays unknown")
