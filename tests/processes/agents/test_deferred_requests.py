"""Tests that a request of an agent writes no row if the reason to defer it is known, and that others get no trial."""

from __future__ import annotations

import json

import pyarrow as pa
import pytest

from harness.processes import Cluster, polls
from harness.prometheus import compress, encode_fields, encode_labels, encode_series
from tests.processes.agents.test_agents import T0, query, write
from tests.processes.agents.test_refused_rows import MONTH_MS, login
from tests.processes.web import request

LATER = T0 + MONTH_MS
PARTITION = f"{{s}}.other PARTITION (time_partition = {T0})"
#: The statements that cause and end an obstacle for the table ``other``, and a line that meets it.
OBSTACLES = {
    "block": ('ALTER TABLE {s}.other SET ("blocks.write" = true)', 'ALTER TABLE {s}.other RESET ("blocks.write")', T0),
    "partition": (
        f'ALTER TABLE {PARTITION} SET ("blocks.read_only_allow_delete" = true)',
        f'ALTER TABLE {PARTITION} RESET ("blocks.read_only_allow_delete")',
        T0,
    ),
    "closed": (f"ALTER TABLE {PARTITION} CLOSE", f"ALTER TABLE {PARTITION} OPEN", T0),
    "privilege": ("DENY DML ON TABLE {s}.other TO agent", "GRANT DML ON TABLE {s}.other TO agent", T0),
    "shards": ("SET GLOBAL cluster.max_shards_per_node = 1", "RESET GLOBAL cluster.max_shards_per_node", LATER),
    "quota": ("SET GLOBAL cluster.max_shards_per_schema = 2", "RESET GLOBAL cluster.max_shards_per_schema", LATER),
    "parts": (
        "SET GLOBAL cluster.max_partitions_per_table = 1",
        "RESET GLOBAL cluster.max_partitions_per_table",
        LATER,
    ),
}


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("deferred"), 1) as cluster:
        cluster.nodes[0].sql("CREATE USER agent WITH (password = 'pw')")
        cluster.nodes[0].sql("GRANT DML, DDL TO agent")
        yield cluster.nodes[0]


def send(node, schema, lines):
    return write(node, lines, f"/write?db={schema}&precision=ms", **login("agent"))[0]


def check_deferred(node, schema, line, cause, remedy, *, sizes=(1, 300)):
    """Send lines for ``meter`` together with one that is deferred, as tuples and as batches."""
    bodies = ["".join(f"meter,id={size}-{one} v=1 {T0}\n" for one in range(size)) + line for size in sizes]
    count = f"SELECT count(*) FROM {schema}.meter"
    ((before,),) = query(node, count)
    node.sql(cause)
    try:
        assert {send(node, schema, body) for body in bodies} <= {403, 503}
        assert query(node, count) == [[before]]
    finally:
        node.sql(remedy)
    assert {send(node, schema, body) for body in bodies} == {204}
    assert query(node, count) == [[before + sum(sizes)]]


def create_tables(node, schema):
    assert send(node, schema, f"meter,id=a v=1 {T0}\nother v=1 {T0}") == 204


@pytest.mark.parametrize("name", OBSTACLES)
def test_an_obstacle_of_one_table_keeps_the_rows_out_of_the_others(node, name):
    cause, remedy, time = OBSTACLES[name]
    schema = f"of_{name}"
    create_tables(node, schema)
    check_deferred(node, schema, f"other v=2 {time}", cause.format(s=schema), remedy.format(s=schema))


def test_limits_on_tables_and_columns_defer_everything_if_a_table_has_a_rollup(node):
    for schema, line, cause, remedy in (
        ("tables", "third v=1", "SET GLOBAL ingest.max_tables_per_schema = 1", "RESET GLOBAL ingest"),
        (
            "columns",
            f"other a=1,b=1,c=1,d=1 {T0}",
            'ALTER TABLE columns.other SET ("mapping.total_fields.limit" = 9)',
            'ALTER TABLE columns.other RESET ("mapping.total_fields.limit")',
        ),
    ):
        create_tables(node, schema)
        node.sql(
            f"CREATE MATERIALIZED VIEW {schema}.daily CLUSTERED INTO 1 SHARDS AS "
            f"SELECT date_trunc('day', time) AS day, sum(v) AS v FROM {schema}.meter GROUP BY 1"
        )
        check_deferred(node, schema, line, cause, remedy)


@pytest.mark.long
def test_a_shard_without_a_primary_keeps_the_rows_out_of_the_others(node):
    create_tables(node, "lost")
    setting = "cluster.routing.allocation.enable"
    node.sql(f"SET GLOBAL {setting} = 'none'")
    assert send(node, "lost", f"other v=2 {LATER}") == 503
    check_deferred(node, "lost", f"other v=2 {LATER}", "SELECT 1", f"RESET GLOBAL {setting}", sizes=(1,))


@pytest.mark.long
@pytest.mark.parametrize(("rule", "value"), [("enable", "none"), ("require._name", "nowhere")])
def test_a_partition_that_no_node_may_take_defers_the_first_attempt(node, rule, value):
    schema, setting = f"unplaced_{value}", f'"routing.allocation.{rule}"'
    create_tables(node, schema)
    cause, remedy = (
        f"ALTER TABLE {schema}.other {one}" for one in (f"SET ({setting} = '{value}')", f"RESET ({setting})")
    )
    check_deferred(node, schema, f"other v=2 {LATER}", cause, remedy, sizes=(1,))


@pytest.mark.long
def test_a_time_that_a_rollup_skips_keeps_the_rows_out_of_the_others(node):
    create_tables(node, "sealed")
    for name in ("events", "saved"):
        node.sql(f"CREATE TABLE sealed.{name} (time TIMESTAMPTZ, v DOUBLE PRECISION) CLUSTERED INTO 1 SHARDS")
        node.sql(f"INSERT INTO sealed.{name} VALUES (1000, 1)")
    node.sql(
        "CREATE MATERIALIZED VIEW sealed.daily CLUSTERED INTO 1 SHARDS AS "
        "SELECT date_trunc('day', time) AS day, sum(v) AS v FROM sealed.events GROUP BY 1"
    )
    node.sql("""ALTER TABLE sealed.events SET ("retention.column" = 'time', "retention.period" = '30 days')""")
    node.sql("SET GLOBAL cluster.retention.interval = '200ms'")
    assert any(query(node, "SELECT count(*) FROM sealed.events") == [[0]] for _ in polls(60, interval_s=0.1))
    node.sql("ALTER CLUSTER SWAP TABLE sealed.saved TO sealed.events WITH (drop_source = true)")
    assert send(node, "sealed", "events v=1 2000") == 503
    assert send(node, "sealed", f"meter,id=b v=1 {T0}\nevents v=1 2000") == 503
    assert query(node, "SELECT count(*) FROM sealed.meter") == [[1]]
    assert send(node, "sealed", "events v=1") == 204


def test_the_metrics_of_otlp_are_deferred_as_a_whole(node):
    def export(value):
        points = [{"timeUnixNano": str((ms + value) * 10**6), "asDouble": value} for ms in (T0, LATER)]
        body = {"resourceMetrics": [{"scopeMetrics": [{"metrics": [{"name": "m", "gauge": {"dataPoints": points}}]}]}]}
        return request(node, "POST", "/v1/metrics", json.dumps(body), content_type="application/json")[0]

    assert export(1) == 200
    node.sql(f'ALTER TABLE otel.metrics PARTITION (time_partition = {LATER}) SET ("blocks.write" = true)')
    assert (export(2), query(node, "SELECT count(*) FROM otel.metrics")) == (503, [[2]])


@pytest.mark.parametrize("table", ["exemplars", "metadata"])
def test_remote_write_stores_no_sample_while_another_of_its_tables_is_blocked(node, table):
    schema = f"remote_{table}"

    def send_sample(time_ms):
        exemplar = encode_fields((3, encode_labels({"trace": "a"}) + encode_fields((2, 1.0), (3, time_ms))))
        metadata = encode_fields((3, encode_fields((1, 2), (2, "up"), (4, f"Help at {time_ms}"))))
        body = compress(encode_series({"__name__": "up"}, [(time_ms, 1)], exemplar) + metadata)
        headers = {"content_type": "application/x-protobuf", "content_encoding": "snappy"}
        status = request(node, "POST", f"/api/v1/write?schema={schema}", body, **headers)[0]
        return status, query(node, f"SELECT count(*) FROM {schema}.samples")

    assert send_sample(T0) == (204, [[1]])
    node.sql(f'ALTER TABLE {schema}.{table} SET ("blocks.write" = true)')
    assert send_sample(T0 + 1) == (503, [[1]])
    node.sql(f'ALTER TABLE {schema}.{table} RESET ("blocks.write")')
    assert send_sample(T0 + 1) == (204, [[2]])


def test_an_arrow_stream_stores_no_row_while_one_of_its_partitions_is_blocked(node):
    def upload(*times_ms):
        rows, stream = pa.table({"time": pa.array(times_ms, pa.timestamp("ms", "UTC"))}), pa.BufferOutputStream()
        with pa.ipc.new_stream(stream, rows.schema) as writer:
            writer.write_table(rows, max_chunksize=1)
        body, kind = stream.getvalue().to_pybytes(), "application/vnd.apache.arrow.stream"
        status = request(node, "POST", "/_upload/frames.other?time_column=time", body, content_type=kind)[0]
        return status, query(node, "SELECT count(*) FROM frames.other")

    assert upload(T0) == (200, [[1]])
    node.sql(f'ALTER TABLE {PARTITION.format(s="frames")} SET ("blocks.write" = true)')
    assert upload(LATER, T0 + 1) == (503, [[1]])
    node.sql(f'ALTER TABLE {PARTITION.format(s="frames")} RESET ("blocks.write")')
    assert upload(LATER, T0 + 1) == (200, [[3]])


def test_rows_for_writable_partitions_get_no_trial(node):
    create_tables(node, "usual")
    assert send(node, "usual", f"other v=1 {LATER}") == 204
    node.sql(f'ALTER TABLE {PARTITION.format(s="usual")} SET ("blocks.write" = true)')
    node.sql("SET GLOBAL cluster.max_shards_per_schema = 3")
    jobs = "SELECT count(*) FROM sys.jobs_log WHERE stmt LIKE 'INSERT INTO%usual%other%'"
    try:
        for size in (1, 300):
            ((before,),) = query(node, jobs)
            assert send(node, "usual", "".join(f"other v=1 {LATER + size + one}\n" for one in range(size))) == 204
            assert query(node, jobs) == [[before + 1]]
    finally:
        node.sql("RESET GLOBAL cluster.max_shards_per_schema")
