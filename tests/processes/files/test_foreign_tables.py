"""Tests foreign tables on a real PostgreSQL server and on cratepy itself."""

import glob
import socket

import psycopg
import pytest

from harness.postgres import postgres_server
from harness.processes import Cluster, SqlError, peak_memory_mib, polls

pytestmark = pytest.mark.one_node

TABLE = """CREATE TABLE far.orders AS
SELECT g AS id, 'k' || g % 4 AS kind, (g / 4.0)::numeric(10, 2) AS price, nullif(g % 5, 0)::float8 AS weight,
       '2024-01-01T00:00:00Z'::timestamptz + g * INTERVAL '1 hour' AS at, ARRAY[g, 1] AS pair, g % 2 = 0 AS even,
       '{"a": 1}'::jsonb AS doc
FROM generate_series(1, 25000) AS s (g)"""
QUERIES = {
    "SELECT * FROM {} WHERE id IN (3, 5) ORDER BY id": " IN (",
    "SELECT kind, count(*), sum(id), avg(weight), max(at) FROM {} WHERE NOT even GROUP BY 1 ORDER BY 1": "GROUP BY",
    "SELECT id FROM {} ORDER BY weight DESC, id LIMIT 3 OFFSET 2": "LIMIT",
    "SELECT count(*) FROM {} WHERE at <= '2024-01-02' AND kind LIKE 'k1%'": "LIKE",
    "SELECT count(*) FROM {} WHERE md5(kind) > '5' AND price > 10.5": '"price"',
    "SELECT count(*) FROM {} a JOIN far.orders b ON a.id = b.id + 1 WHERE a.weight IS NULL": "IS NULL",
}


@pytest.fixture(scope="module")
def node(cluster):
    cluster.nodes[0].sql(TABLE)
    yield cluster.nodes[0]
    cluster.nodes[0].sql("DROP TABLE far.orders")


@pytest.fixture(scope="module")
def postgres():
    if not glob.glob("/usr/lib/postgresql/*/bin/initdb"):
        pytest.skip("needs PostgreSQL: apt-get install postgresql")
    with (
        postgres_server() as server,
        psycopg.connect(host="127.0.0.1", port=server.port, user="postgres", autocommit=True) as connection,
    ):
        connection.execute(f"CREATE SCHEMA far; {TABLE}; CREATE VIEW far.slow AS SELECT pg_sleep(60)::text AS x")
        yield connection


@pytest.fixture
def link(node):
    def link(port, user):
        node.sql(f"CREATE SERVER next FOREIGN DATA WRAPPER jdbc OPTIONS (url 'jdbc:postgresql://127.0.0.1:{port}/')")
        node.sql(f"""CREATE USER MAPPING FOR crate SERVER next OPTIONS ("user" '{user}', password 'hush')""")
        node.sql("IMPORT FOREIGN SCHEMA far FROM SERVER next INTO near")

    yield link
    node.sql("DROP SERVER next CASCADE")


@pytest.mark.parametrize("user", ["postgres", "crate"])
def test_results_match_a_local_table_and_the_work_is_pushed_down(request, cluster, node, link, user):
    link(cluster.node(1).psql_port if user == "crate" else request.getfixturevalue("postgres").info.port, user)
    for query, pushed in QUERIES.items():
        assert node.sql(query.format("near.orders"))["rows"] == node.sql(query.format("far.orders"))["rows"], query
        assert pushed in str(node.sql("EXPLAIN " + query.format("near.orders"))["rows"]), query
    assert node.sql("SELECT count(*) FROM near.orders WHERE kind = ?", ["' OR ''='"])["rows"] == [[0]]
    assert "hush" not in str(node.sql("SELECT stmt FROM sys.jobs_log")["rows"])
    for refused in (
        "DELETE FROM near.orders",
        "CREATE VIEW near.orders AS SELECT 1",
        "CREATE TABLE near.orders (x int)",
        "DROP SERVER next",
    ):
        with pytest.raises(SqlError) as error:
            node.sql(refused)
        assert error.value.status < 500


ODD = """CREATE TABLE odd.finer AS SELECT id, n::numeric(10, 3) AS n, f::float8 AS f, f::float8 AS whole,
       day::date AS day, at::timestamptz AS at, at::timestamptz AS at_day, digits
FROM (VALUES (1, 1.009, 1.1, '9999-12-31', '9999-12-31 23:59:59.999', '7'),
             (2, 1.010, 1.10000000001, '2020-01-01', '2020-01-01 10:00', '07'),
             (3, 1.004, 1.9, '0001-01-01', '0001-01-01', '10'), (4, NULL, 2, NULL, '2020-01-01 11:00', NULL))
     AS v (id, n, f, day, at, digits)"""
DECLARED = "id bigint, n numeric(10, 2), f real, whole int, day date, at timestamptz, at_day date, digits int"
AGREEING = [
    *(
        f"SELECT {column}, count(*), sum(id) FROM {{}} GROUP BY 1 ORDER BY 1"
        for column in ("n", "f", "whole", "day", "at_day", "digits")
    ),
    *(
        f"SELECT id FROM {{}} WHERE {condition} ORDER BY id"
        for condition in (
            *("n = 1.01::numeric(10, 2)", "f = 1.1::real", "whole = 1", "digits > 7", "at_day = '2020-01-01'"),
            *("day = '9999-12-31'", "day < '9999-12-31'", "day IN ('0001-01-01', '2020-01-01')", "day = at_day"),
            *("at <= '9999-12-31 23:59:59.999'", "at > '0001-01-01'", "at >= '0001-01-01'"),
        )
    ),
    "SELECT sum(n), sum(whole), count(DISTINCT f), count(DISTINCT day), max(digits), min(at) FROM {}",
    *(
        f"SELECT id FROM {{}} ORDER BY {key}, id DESC LIMIT 2"
        for key in ("n", "whole", "digits", "day DESC NULLS LAST")
    ),
]


@pytest.mark.parametrize("user", ["postgres", "crate"])
def test_pushed_down_work_agrees_with_the_declared_values(request, cluster, node, link, user):
    if user == "postgres":
        postgres = request.getfixturevalue("postgres")
        postgres.execute(f"CREATE SCHEMA odd; {ODD}")
        postgres.execute("INSERT INTO odd.finer (id, day, at) VALUES (5, 'infinity', 'infinity')")
        postgres.execute("INSERT INTO odd.finer (id, day, at) VALUES (6, '-infinity', '-infinity')")
    else:
        node.sql(ODD)
        node.sql("REFRESH TABLE odd.finer")
    link(postgres.info.port if user == "postgres" else cluster.node(1).psql_port, user)
    node.sql(f"CREATE FOREIGN TABLE near.finer ({DECLARED}) SERVER next OPTIONS (schema_name 'odd')")
    node.sql("CREATE TABLE odd.copied AS SELECT * FROM near.finer")
    node.sql("REFRESH TABLE odd.copied")
    try:
        assert node.sql("SELECT n, whole, day::text, digits FROM odd.copied WHERE id < 4 ORDER BY id")["rows"] == [
            [1.01, 1, "9999-12-31", 7],
            [1.01, 1, "2020-01-01", 7],
            [1.0, 1, "0001-01-01", 10],
        ]
        for query in AGREEING:
            assert node.sql(query.format("near.finer"))["rows"] == node.sql(query.format("odd.copied"))["rows"], query
    finally:
        node.sql("DROP SCHEMA odd CASCADE")


def test_infinite_dates_in_arrays_are_the_first_and_the_last_day(node, link, postgres):
    postgres.execute("CREATE VIEW far.ends AS SELECT '{-infinity,infinity}'::date[] AS days")
    link(postgres.info.port, "postgres")
    assert node.sql("SELECT days[1]::text, days[2]::text FROM near.ends")["rows"] == [["0001-01-01", "9999-12-31"]]


def test_a_slow_or_changed_remote_table_gives_a_clear_error(node, link, postgres):
    postgres.execute("CREATE TABLE far.changing AS SELECT 1 AS a, 2 AS b")
    link(postgres.info.port, "postgres")
    postgres.execute("ALTER TABLE far.changing DROP a, ALTER b TYPE text USING 'two'")
    with pytest.raises(SqlError, match=r"near.changing, server next: column .* does not exist"):
        node.sql("SELECT a FROM near.changing")
    with pytest.raises(SqlError, match=r"Column b of foreign table near.changing.*two"):
        node.sql("SELECT b FROM near.changing")
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        connection.execute("SET statement_timeout = 500")
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute("SELECT * FROM near.slow")


def test_long_rows_after_short_ones_keep_to_the_memory_limit(tmp_path, postgres):
    postgres.execute(
        "CREATE VIEW growing AS SELECT g AS id, repeat(repeat('x', 1000), CASE WHEN g > 100 THEN 2000 END) AS body "
        "FROM generate_series(1, 300) AS g"
    )
    with Cluster(tmp_path, size=1, settings=("memory.limit=384mb",)) as cluster:
        (node,) = cluster.nodes
        options = f"host '127.0.0.1', port '{postgres.info.port}'"
        node.sql(f"CREATE SERVER s FOREIGN DATA WRAPPER postgres_fdw OPTIONS ({options})")
        node.sql("""CREATE USER MAPPING FOR crate SERVER s OPTIONS ("user" 'postgres')""")
        node.sql("CREATE FOREIGN TABLE growing (id int, body text) SERVER s OPTIONS (schema_name 'public')")
        with peak_memory_mib(node) as peak:
            node.sql("CREATE TABLE t AS SELECT id, octet_length(body) AS size FROM growing")
            assert node.sql("SELECT id FROM growing WHERE md5(body) <> '' LIMIT 1")["rowcount"] == 1
        assert peak() < 384
        node.sql("REFRESH TABLE t")
        assert node.sql("SELECT count(*), sum(id), sum(size) FROM t")["rows"] == [[300, 45_150, 400_000_000]]
        connections = "SELECT 1 FROM pg_stat_activity WHERE application_name = 'cratepy'"
        assert any(not postgres.execute(connections).fetchall() for _ in polls(20)), "the abandoned FETCH has ended"
        cluster.discard()


def test_the_error_for_an_unreachable_server_names_it(link):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(SqlError, match="server next"):
            link(closed.getsockname()[1], "nobody")


@pytest.mark.parametrize("user", ["postgres", "crate"])
def test_conditions_on_an_imported_timestamp_keep_their_microseconds(request, cluster, node, link, user):
    postgres = request.getfixturevalue("postgres") if user == "postgres" else None
    run = postgres.execute if postgres else node.sql
    run("CREATE VIEW far.moments AS SELECT '2026-03-01 10:00:00.123456Z'::timestamptz(6) AS at")
    link(postgres.info.port if postgres else cluster.node(1).psql_port, user)
    for operator, micros, count in (("=", 123456, 1), ("=", 123000, 0), ("<", 123457, 1), (">", 123456, 0)):
        query = f"SELECT count(*) FROM near.moments WHERE at {operator} '2026-03-01 10:00:00.{micros}Z'"
        assert node.sql(query)["rows"] == [[count]], query
    run("DROP VIEW far.moments")
