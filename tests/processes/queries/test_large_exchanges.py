"""Tests that large queries on three nodes give correct results and send few rows between nodes."""

import psycopg
import pytest

from harness.processes import polls
from tests.processes.jobs import figure


def test_each_node_reports_its_work_and_rows_are_sent_compressed(cluster):
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as session:
        session.execute("CREATE TABLE travelling (s text) CLUSTERED INTO 6 SHARDS WITH (number_of_replicas = 0)")
        session.execute("INSERT INTO travelling SELECT repeat('x', 100) || n FROM generate_series(1, 30000) g(n)")
        sql = "SELECT s FROM travelling"
        assert sorted(int(s[100:]) for (s,) in session.execute(sql)) == list(range(1, 30001))
        session.execute("SET closed_access_paths = 'short_fragments'")  # So few rows would not travel in streams.
        assert figure(session, sql, "read") == 30_000
        assert 0 < figure(session, sql, "sent") < 1_000_000
        session.execute("DROP TABLE travelling")


@pytest.fixture(scope="module")
def spread(cluster):
    """Yield a session on three nodes, each with more rows of a wide table than one read returns."""
    wide = ", ".join(f"md5((n + {k})::text) AS t{k}" for k in range(8))
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as session:
        columns = ", ".join(f"t{k} text" for k in range(8))
        session.execute(
            f"CREATE TABLE spread (n int, tie int, {columns}) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 0)"
        )
        session.execute("SET closed_access_paths = 'id_pools'")  # Neighbouring rows have to be on different nodes.
        session.execute(f"INSERT INTO spread SELECT n, n % 2, {wide} FROM generate_series(1, 240000) g(n)")
        session.execute("RESET closed_access_paths")
        session.execute("REFRESH TABLE spread")
        yield session
        session.execute("DROP TABLE spread")


def test_wide_columns_are_read_and_sent_only_for_the_global_top_k_rows(spread):
    sql = "SELECT * FROM spread ORDER BY n DESC LIMIT 600 OFFSET 300"
    assert [row[0] for row in spread.execute(sql)] == list(range(239_700, 239_100, -1))
    assert figure(spread, sql, "read") == 2 * 900  # Once by the data nodes, and once by the handler node.
    assert figure(spread, sql, "sent") < 900 * 8 * 48


@pytest.mark.parametrize(
    ("rest", "rows"),
    [
        ("ORDER BY tie LIMIT 500", 500),
        ("WHERE n % 239999 = 1 ORDER BY t0 LIMIT 500", 2),
        ("WHERE n = 5 ORDER BY n LIMIT 500", 1),
    ],
)
def test_ties_and_nodes_without_candidates_leave_enough_rows(spread, rest, rows):
    assert len({row[0] for row in spread.execute(f"SELECT * FROM spread {rest}")}) == rows


def test_unique_groups_are_aggregated_once_and_strings_are_partitioned_by_hash(spread):
    sql = "SELECT count(*), max(rows) FROM (SELECT t0, count(*) AS rows FROM spread GROUP BY 1) g"
    # Vary the SQL text: plans are cached, and the first may predate the row counts.
    plans = (spread.execute(f"EXPLAIN {sql} LIMIT {n}").fetchall()[0][0] for n, _ in enumerate(polls(20), 1))
    assert any(plan.count("GroupHashAggregate") == 2 for plan in plans)
    assert spread.execute(sql).fetchall() == [(240_000, 1)]
    assert spread.execute("SELECT count(*) FROM spread a JOIN spread b ON a.t1 = b.t0").fetchall() == [(239_999,)]


def test_a_distinct_count_with_other_aggregates_is_distributed_over_the_nodes(spread):
    sql = "SELECT count(DISTINCT tie), count(*), max(t0) FROM spread"
    assert spread.execute(sql).fetchall()[0][:2] == (2, 240_000)
    assert figure(spread, sql, "sent") < 10_000
    mixed = (
        "SELECT tie, sum(DISTINCT n % 5), count(DISTINCT n % 5), avg(n), count(*) FILTER (WHERE n < 4) FROM spread "
        "GROUP BY 1"
    )
    assert sorted(spread.execute(mixed)) == [(0, 10, 5, 120_001, 1), (1, 10, 5, 120_000, 2)]
    assert spread.execute(f"{sql} WHERE n + 1 < 0").fetchall() == [(0, 0, None)]


@pytest.mark.parametrize(
    ("key", "rows"),
    [
        ("'x', n", 240_000),
        ("'x', abs(n)", 240_000),
        ("'x', 7", 240_000),
        ("nullif('x', 'x'), n", 0),
        ("left('x' || t0, 1), length(t0)", 240_000),
    ],
)
def test_join_keys_match_however_the_engine_computed_them(spread, key, rows):
    other = "(SELECT CASE WHEN n > 0 THEN 'x' END AS s, n FROM spread) b"
    sql = f"SELECT count(*) FROM (SELECT {key} FROM spread) a(s, n) JOIN {other} ON a.s = b.s AND a.n = b.n"
    assert spread.execute(sql).fetchall() == [(rows,)]
