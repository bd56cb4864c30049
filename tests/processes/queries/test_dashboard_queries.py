"""Tests that small queries over a partitioned table with objects give DuckDB's answer and read few rows."""

import duckdb
import psycopg
import pytest

from harness.answers import difference
from harness.processes import Cluster
from tests.processes.jobs import figure

#: Twenty hosts report every ten seconds for 30 hours. Some rows lack a value or a second timestamp.
ROWS = """SELECT '2026-03-01'::timestamp + (n - n % 20) / 2 * interval '1 second' AS ts, 'host_' || n % 20 AS host,
    nullif(n * 7919 % 1000, 5) / 4.0::double precision AS x,
    CASE WHEN n <> 9 THEN '2026-03-01'::timestamp + n * interval '1 second' END AS seen
    FROM generate_series(0::bigint, 215999::bigint) g(n)"""
BY_MINUTE = "SELECT date_trunc('minute', {}), max(x), count(*) FROM m WHERE {} GROUP BY 1 ORDER BY 1 {}"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("dashboards"), size=1) as cluster:
        (node,) = cluster.nodes
        node.sql(
            """CREATE TABLE m (ts timestamp, tags object AS (host text), x double precision, seen timestamp,
            day timestamp AS date_trunc('day', ts)) CLUSTERED INTO 2 SHARDS PARTITIONED BY (day)"""
        )
        node.sql(
            f"INSERT INTO m (ts, tags, x, seen) SELECT ts, {{host = host}}, x, seen FROM ({ROWS}) r", timeout_s=300
        )
        for statement in ("REFRESH TABLE m", "DELETE FROM m WHERE x = 7", "REFRESH TABLE m"):
            node.sql(statement)
        yield node


@pytest.fixture(scope="module")
def duck():
    with duckdb.connect() as connection:
        connection.execute(
            f"CREATE TABLE m AS SELECT * FROM ({ROWS.replace(') / 2', ') // 2')}) WHERE x IS DISTINCT FROM 7"
        )
        yield connection


@pytest.mark.parametrize(
    ("form", "rows_max"),
    [
        (
            BY_MINUTE.format("ts", "host = 'host_{n}' AND ts >= '2026-03-01 0{n}:00' AND ts < '2026-03-01 09:00'", ""),
            3000,
        ),
        (BY_MINUTE.format("ts", "ts < '2026-03-02 0{n}:00:01'", "DESC LIMIT 5"), 1000),
        (BY_MINUTE.format("ts", "host IN ('host_{n}', 'host_9') AND x > 200", "LIMIT 3 OFFSET {n}"), 200),
        (BY_MINUTE.format("seen", "true", "DESC NULLS LAST LIMIT {n}"), 1000),
        (BY_MINUTE.format("seen", "x >= {n}", "DESC NULLS FIRST LIMIT 2"), 216_000),
        (BY_MINUTE.format("ts", "x * 4 > 99{n}", "DESC LIMIT 5"), 216_000),
        ("SELECT host, count(x), max(seen) FROM m WHERE ts > '2026-03-01 1{n}:00' GROUP BY 1 ORDER BY 1", 116_000),
        ("SELECT ts, host, min(x) FROM m GROUP BY 1, 2 ORDER BY 1 DESC, 2 LIMIT {n}", 1000),
        ("SELECT ts, host, x FROM m WHERE x > 24{n}.5 AND host = 'host_3' ORDER BY ts", 500),
        (
            "SELECT host, avg(x) FROM m WHERE date_trunc('hour', ts) = '2026-03-02 0{n}:00' GROUP BY 1 ORDER BY 1",
            44_000,
        ),
    ],
)
def test_a_dashboard_query_reads_few_rows(node, duck, form, rows_max):
    with psycopg.connect(node.dsn, autocommit=True) as session:
        for number in range(1, 5):
            theirs = form.format(n=number).strip()
            ours = theirs.replace("host ", "tags['host'] ").replace("host,", "tags['host'],")
            assert not difference(session.execute(ours).fetchall(), duck.execute(theirs).fetchall(), is_ordered=True)
        assert figure(session, ours, "read") <= rows_max
        assert session.execute("SELECT count(*) FROM sys.jobs_log WHERE stmt = %s", [ours]).fetchall() == [(1,)]
