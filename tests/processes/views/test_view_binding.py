"""Tests that views keep the meaning of their names, and follow the types of their tables without changing a value."""

from __future__ import annotations

import itertools
from decimal import Decimal

import pytest

from tests.processes.views.test_rollups import NEVER, Client
from tests.processes.waiting import wait_for

pytestmark = pytest.mark.one_node

_SCHEMAS = itertools.count()
ONE_SHARD = "CLUSTERED INTO 1 SHARDS"
STORED = f"{ONE_SHARD} WITH ({NEVER})"


@pytest.fixture
def client(cluster):
    client = Client(cluster.node(1), f"bound_{next(_SCHEMAS)}")
    yield client
    client.run(f"DROP SCHEMA IF EXISTS {client.schema} CASCADE")
    client.connection.close()


def dump(client, name):
    """Return the query of a view as pg_dump gets it."""
    ((oid,),) = client.run(f"SELECT '{name}'::regclass::oid")
    ((path,),) = client.run("SHOW search_path")
    ((text,),) = client.run("SET dump_mode = dump", f"SELECT pg_get_viewdef('{oid}'::oid)")
    client.run("RESET ALL", f"SET search_path = {path}")
    return text.rstrip(";")


QUERIES = (
    "SELECT date_trunc('day', ts) AS bucket, sum(v) AS total FROM t GROUP BY bucket",
    "SELECT date_trunc('day', {schema}.t.ts) AS bucket, count(*) AS n FROM {schema}.t GROUP BY bucket",
    "SELECT k, label FROM t JOIN u USING (k)",
    "SELECT label FROM u WHERE EXISTS (SELECT 1 FROM t AS x (moment) WHERE label = 'one' AND moment IS NOT NULL)",
    "SELECT v, row_number() OVER (ORDER BY v) AS bucket FROM t QUALIFY bucket = 1",
    "SELECT label FROM (SELECT * FROM t) AS s JOIN u ON s.k = u.k",
    "SELECT label FROM every_t, u",
    "SELECT * FROM t JOIN u USING (k) ORDER BY 4 LIMIT 1 -- a comment",
    "SELECT * FROM t UNION ALL SELECT NULL, 1, 1",
    "SELECT t.*, -v AS negative FROM t ORDER BY 4 LIMIT 1",
)


def test_later_columns_change_neither_a_view_nor_its_dump(client):
    client.run(
        f"CREATE TABLE t (ts TIMESTAMPTZ, k INT, v INT) {ONE_SHARD}",
        f"CREATE TABLE u (k INT, label TEXT) {ONE_SHARD}",
        "INSERT INTO t VALUES ('2024-01-01', 1, 1), ('2024-01-02', 2, 5)",
        "INSERT INTO u VALUES (1, 'one'), (2, 'two')",
        "REFRESH TABLE t, u",
        "CREATE VIEW every_t AS SELECT * FROM t",
    )
    expected = {}
    for number, text in enumerate(QUERIES):
        query = text.format(schema=client.schema)
        expected[f"v{number}"] = expected[f"m{number}"] = client.run(query)
        client.run(f"CREATE VIEW v{number} AS {query}", f"CREATE MATERIALIZED VIEW m{number} {STORED} AS {query}")
    client.run("ALTER TABLE t ADD COLUMN bucket INT, ADD COLUMN label TEXT")
    assert len(client.run("SELECT * FROM every_t")[0]) == 5
    for name, rows in expected.items():
        if name.startswith("m"):
            client.run(f"REFRESH MATERIALIZED VIEW {name}")
        assert client.run(f"SELECT * FROM {name}") == rows, name
        assert client.run(dump(client, name)) == rows, name
    client.run("DROP MATERIALIZED VIEW m0", f"CREATE MATERIALIZED VIEW m0 {STORED} AS {dump(client, 'v0')}")
    assert client.notices[-1] == 'materialized view "m0" is incremental'
    columns = "SELECT column_name FROM information_schema.columns WHERE table_schema = current_schema"
    assert client.run(f"{columns} AND table_name = 'v0'") == [("bucket",), ("total",)]
    client.run("ALTER TABLE t RENAME TO renamed", "REFRESH MATERIALIZED VIEW m1")
    assert client.run("SELECT * FROM m1") == client.run(dump(client, "m1")) == expected["m1"]


def test_a_star_grows_only_with_cratedbs_meaning_and_a_replaced_table_is_read_as_it_is(client):
    client.run(
        f"CREATE TABLE t (a INT) {ONE_SHARD}",
        "CREATE VIEW grows AS SELECT * FROM t",
        "CREATE VIEW stays AS SELECT /* compatibility=postgres */ * FROM t",
        "ALTER TABLE t ADD COLUMN b INT",
        "INSERT INTO t VALUES (1, 2)",
        "REFRESH TABLE t",
    )
    assert [client.run(f"SELECT * FROM {name}") for name in ("grows", "stays")] == [[(1, 2)], [(1,)]]
    client.run("ALTER TABLE t RENAME a TO c")
    assert client.run("SELECT c FROM stays") == [(1,)]


def test_a_later_table_does_not_hide_the_one_that_a_view_reads(client):
    earlier = f"{client.schema}_earlier"
    client.run(
        "CREATE VIEW t AS SELECT 1 AS a",
        f"SET search_path = {earlier}, {client.schema}",
        f"CREATE VIEW {client.schema}.v AS SELECT a FROM t",
        "CREATE VIEW t AS SELECT 2 AS a",
    )
    assert client.run("SELECT a FROM v") == client.run(dump(client, "v")) == [(1,)]
    client.run("DROP VIEW t")


@pytest.mark.parametrize("compatibility", ["cratedb", "postgres"])
def test_a_rollup_widens_at_once_with_its_expired_buckets(client, cluster, compatibility):
    """The expected rows are those of the same query on a table that has kept all rows."""
    query = (
        "SELECT date_trunc('day', ts) AS d, g, max(v) AS most, sum(v) AS total, avg(v) AS mean, stddev(v) AS spread, "
        "round(avg(v)::numeric, 2) AS rounded, count(*) FILTER (WHERE v > 1.5) AS high, sum(v * 0.5) AS half, "
        "max(abs(v) / 1) AS size, last(v, ts) AS newest, array_agg(v ORDER BY v) AS each, "
        "avg(DISTINCT v) AS kinds, avg(v * 3) + sum(v * 2) AS mixed FROM {} GROUP BY 1, 2"
    )

    def insert(values):
        for table in "t", "kept":
            client.run(f"INSERT INTO {table} (ts, g, v) VALUES {values}", f"REFRESH TABLE {table}")

    layout = f"{ONE_SHARD} PARTITIONED BY (p) WITH (column_policy = 'dynamic')"
    client.run(f"SET compatibility = {compatibility}")
    client.run(
        *(f"CREATE TABLE {name} (ts TIMESTAMPTZ, p AS date_trunc('year', ts)) {layout}" for name in ("t", "kept"))
    )
    insert("('2020-01-01 01:00', 1, 1), ('2020-01-01 02:00', 1, 2), ('2200-01-01', 1, 4)")
    client.run(
        f"CREATE MATERIALIZED VIEW m {STORED} AS {query.format('t')}",
        f"CREATE MATERIALIZED VIEW top {STORED} AS SELECT date_trunc('year', d) AS y, sum(total) FROM m GROUP BY 1",
        "SET GLOBAL cluster.retention.interval = '1s'",
        """ALTER TABLE t SET ("retention.column" = 'ts', "retention.period" = '30 days')""",
    )
    wait_for(cluster.node(1), f"SELECT count(*) FROM {client.schema}.t", [[1]])
    client.run("RESET GLOBAL cluster.retention.interval")
    insert("('2200-01-01 01:00', 0.5::float8, 7.5::float8)")
    for _ in range(2):
        assert client.run("SELECT * FROM m") == client.run(query.format("kept"))
        assert client.run("SELECT sum FROM top") == [(11.5,), (3.0,)]
        assert client.run(
            "SELECT data_type FROM information_schema.columns WHERE table_schema = current_schema "
            "AND table_name = 'm' AND column_name = 'most'"
        ) == [("double precision",)]
        client.run("REFRESH MATERIALIZED VIEW m", "REFRESH MATERIALIZED VIEW top")


@pytest.mark.parametrize(
    "value", ["avg(v)", "avg(v) + sum(v * 2) + count(v)", "var_pop(v * 0.5) + sum(v)", "avg(DISTINCT v)"]
)
def test_a_widening_may_change_the_aggregates_of_a_rollup(client, value):
    """With PostgreSQL's meaning, only the average of integers is a quotient of two aggregates."""
    query = f"SELECT date_trunc('day', ts), ({value})::float8 AS x FROM t {{}} GROUP BY 1"
    client.run(
        "SET compatibility = postgres",
        f"CREATE TABLE t (ts TIMESTAMPTZ) {ONE_SHARD} WITH (column_policy = 'dynamic')",
        "INSERT INTO t (ts, v) VALUES ('2020-01-01', 1), ('2020-01-01', 2)",
        f"CREATE MATERIALIZED VIEW m {STORED} AS {query.format('')}",
        "INSERT INTO t (ts, v) VALUES ('2020-01-02', 0.5::float8)",
        "REFRESH TABLE t",
    )
    assert client.run("SELECT * FROM m") == client.run_on_raw_rows(query.format(""))
    stored = client.run("SET materialized_view_reads = stored", "SELECT * FROM m")
    assert stored == client.run_on_raw_rows(query.format("WHERE v >= 1"))


def test_stored_results_keep_their_digits_and_long_texts(client):
    small = Decimal("0.1234567890123456789012345")
    client.run(
        f"CREATE TABLE t (ts TIMESTAMPTZ, n NUMERIC, b BIGINT, s TEXT) {ONE_SHARD}",
        f"INSERT INTO t SELECT '2024-01-01', '{small}', 9000000000000000000, repeat('ü', 40000) "
        "FROM generate_series(1, 12)",
        "REFRESH TABLE t",
    )
    query = (
        "SELECT date_trunc('day', ts) AS d, s, max(n) AS most, sum(b::numeric) AS total, avg(b) AS mean, "
        "round(avg(n), 2) AS rounded, [max(n) * 2] AS doubled FROM t GROUP BY 1, 2"
    )
    client.run(
        f"CREATE TABLE copied AS {query}",
        "REFRESH TABLE copied",
        f"CREATE MATERIALIZED VIEW whole {STORED} AS {query} LIMIT 5",
        f"CREATE MATERIALIZED VIEW rolled {ONE_SHARD} PARTITIONED BY (s) AS {query}",
        "REFRESH MATERIALIZED VIEW whole",
    )
    assert client.notices[-1] == 'materialized view "rolled" is incremental'
    for name in "copied", "whole", "rolled":
        found = client.run(f"SELECT length(s), most, total::text, mean, rounded::text, doubled FROM {name}")
        assert found == [(40000, small, "108000000000000000000", 9e18, "0.12", [small * 2])], name


@pytest.mark.parametrize("partitioning", ["p AS date_trunc('day', ts)", "p TIMESTAMPTZ DEFAULT '2024-01-10'"])
def test_a_rollup_may_bucket_a_partition_column(client, partitioning):
    client.run(
        f"CREATE TABLE t (ts TIMESTAMPTZ, v INT, {partitioning}) {ONE_SHARD} PARTITIONED BY (p)",
        "INSERT INTO t (ts, v) VALUES ('2024-01-10', 1), ('2024-02-11', 2)",
        f"CREATE MATERIALIZED VIEW m {STORED} AS SELECT date_trunc('month', p) AS d, sum(v) AS total FROM t GROUP BY 1",
    )
    monthly = "SELECT date_trunc('month', p), sum(v) FROM t {} GROUP BY 1"
    for change in "INSERT INTO t (ts, v) VALUES ('2024-01-12', 4), (NULL, 8)", "DELETE FROM t WHERE v IN (1, 2)":
        client.run(change, "REFRESH TABLE t")
        assert client.run("SELECT * FROM m") == client.run_on_raw_rows(monthly.format(""))
        for query in map(monthly.format, ("WHERE p >= '2024-01-01'", "WHERE p < now()", "WHERE p > '2024-01-10'")):
            assert client.uses_rollup(query)
            assert client.run(query) == client.run_on_raw_rows(query)
        client.run("REFRESH MATERIALIZED VIEW m")


def test_buckets_of_integers_survive_a_widening(client):
    query = "SELECT date_trunc('day', ts) AS day, time_bucket('2', v) AS bar, count(*) AS n FROM t GROUP BY 1, 2"
    client.run(
        f"CREATE TABLE t (ts TIMESTAMPTZ) {ONE_SHARD} WITH (column_policy = 'dynamic')",
        "INSERT INTO t (ts, v) VALUES ('2024-01-01', 3)",
        "REFRESH TABLE t",
        f"CREATE VIEW plain AS {query}",
        f"CREATE MATERIALIZED VIEW stored {STORED} AS {query}",
        "INSERT INTO t (ts, v) VALUES ('2024-01-01', 3.9), ('2024-01-01', -0.1)",
        "REFRESH TABLE t",
    )
    for name in "plain", "stored":
        assert client.run(f"SELECT bar, n FROM {name}") == [(-2, 1), (2, 2)]


def test_a_whole_row_has_no_later_columns_in_a_dump(client):
    client.run(f"CREATE TABLE t (a INT, b INT) {ONE_SHARD}", "INSERT INTO t VALUES (1, 2)", "REFRESH TABLE t")
    queries = ("SELECT row_to_json(t)::text AS c FROM t", "SELECT *, to_json(x.*)::text AS j FROM t x (first)")
    for number, query in enumerate(queries):
        client.run(f"CREATE MATERIALIZED VIEW m{number} {STORED} AS {query}")
    client.run("ALTER TABLE t ADD COLUMN c INT")
    assert client.run(dump(client, "m0")) == [('{"a":1,"b":2}',)]
    assert client.run(dump(client, "m1")) == [(1, 2, '{"first":1,"b":2}')]


def test_a_materialized_view_can_be_written_with_table(client):
    client.run(f"CREATE TABLE t (a INT) {ONE_SHARD}", "INSERT INTO t VALUES (1)", "REFRESH TABLE t")
    client.run(f"CREATE MATERIALIZED VIEW m {STORED} AS TABLE t", "ALTER TABLE t ADD COLUMN b INT")
    assert client.run("REFRESH MATERIALIZED VIEW m", "SELECT * FROM (TABLE m) AS q") == [(1,)]
    assert client.run(dump(client, "m")) == [(1,)]
