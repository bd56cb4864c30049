"""Tests that the writer of one schema changes neither the PromQL results nor the room for shards of another."""

import json
import time

import pyarrow as pa
import pytest

from harness.processes import Cluster, polls
from harness.prometheus import HEADERS, compress, encode_series
from tests import effort
from tests.processes.guides import sql_blocks
from tests.processes.promql_api import START, Api, metric, point, write_lines, write_metrics, write_samples
from tests.processes.web import request

SCHEMAS = ("prometheus", "otel", "telegraf", "team", "guest")
LEFT_OUT = "Metrics of the schema '{}' were left out"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A node of a cluster that no other module shares, because the tests fill the default schemas."""
    with Cluster(tmp_path_factory.mktemp("isolation"), size=3 if effort.is_long else 1) as cluster:
        fill_schemas(cluster.nodes[0])
        yield cluster.nodes[0]


def fill_schemas(node):
    """Give each schema a writer of its own, and let it imitate the metrics of every schema before it."""
    for rank, schema in enumerate(SCHEMAS):
        node.sql(f"CREATE USER {schema}_writer")
        node.sql(f"GRANT INSERT ON SCHEMA {schema} TO {schema}_writer")
        points = [(f"{schema}_v", "a", -10, 0), (f"{schema}_gone", "a", -20 * 86_400, 0)]
        for victim in SCHEMAS[:rank]:
            points += [(f"{victim}_v", "a", -5, 1), (f"{victim}_v", "b", -5, 1), (f"{victim}_gone", "a", -5, 1)]
        write_points(node, schema, points)


def write_points(node, schema, points):
    """Write points of a name, a host, seconds after START and a value, in the schema's own protocol."""
    if schema == "prometheus":
        series = (encode_series({"__name__": n, "host": h}, [((START + t) * 1000, v)]) for n, h, t, v in points)
        write_samples(node, schema, *series)
    elif schema == "otel":
        gauges = (metric(n.replace("_", "."), "gauge", point(t, {"host": h}, as_int=v)) for n, h, t, v in points)
        write_metrics(node, schema, {}, *gauges)
    else:
        lines = (f"{n.split('_')[0]},host={h} {n.split('_')[1]}={v} {START + t}" for n, h, t, v in points)
        write_lines(node, schema, *lines)


@pytest.mark.parametrize("schema", SCHEMAS)
def test_a_later_schema_neither_changes_nor_adds_series(node, schema):
    api, name = Api(node), f"{schema}_v"
    assert api.query(name) == {f"{name}{{host=a}}": 0}
    assert api.query(f"count({name}) + sum(sum_over_time({name}[1m]))") == {"{}": 1}
    assert api.query(f'absent({name}{{host="b"}})') == {"{host=b}": 1}
    assert api.query(f"absent({schema}_gone)") == {"{}": 1}
    assert api.query(f'count({{__name__=~"{schema}_.*"}})') == {"{}": 1}
    assert api.ask("label/host/values", match=name) == ["a"]
    reply = api.send("query_range", query=name, start=START, end=START, step=1)[1]
    assert [one["values"] for one in reply["data"]["result"]] == [[[START, "0"]]]
    later = SCHEMAS[SCHEMAS.index(schema) + 1 :]
    assert sorted(text.split(",")[0] for text in reply.get("warnings", ())) == sorted(map(LEFT_OUT.format, later))
    assert node.sql(f"SELECT value FROM promql('{name}', {START * 1000})")["rows"] == [[0]]


def test_a_selector_without_a_name_lists_all_schemas_but_computes_with_the_first(node):
    api = Api(node)
    assert api.query('{host=~".+"}') == {f"{schema}_v{{host=a}}": 0 for schema in SCHEMAS} | {
        f"{schema}_gone{{host=a}}": 1
        for schema in SCHEMAS[:2]  # A pattern remembers the metrics in rows for only a day.
    }
    assert api.query('count({host=~".+"})') == {"{}": 1}
    assert api.query('absent({host="b"})') == {"{host=b}": 1}
    assert len(api.ask("series", match='{host=~".+"}')) == 2 * len(SCHEMAS)


def test_the_rule_holds_wherever_sql_can_call_the_function(node):
    call = f"promql('sum(prometheus_v)', {START * 1000})"
    node.sql(f"CREATE VIEW team.plain AS SELECT value FROM {call}")
    node.sql(f"CREATE MATERIALIZED VIEW team.kept AS SELECT value FROM {call}")
    for query in (
        "SELECT value FROM team.plain",
        "SELECT value FROM team.kept",
        f"WITH p AS (SELECT value FROM {call}) SELECT a.value + b.value FROM p AS a, p AS b",
        f"SELECT (SELECT max(value) FROM {call} WHERE value < n) FROM generate_series(5, 5) AS t (n)",
        f"SELECT (SELECT value FROM {call} WHERE value < n ORDER BY 1 LIMIT 1) FROM generate_series(5, 5) AS t (n)",
        f"SELECT value FROM promql('sum(prometheus_v{{host=$1}})', {START * 1000}, label_values => ['a'])",
    ):
        assert node.sql(query)["rows"] == [[0]], query
    assert "otel.metrics" in str(node.sql(f"EXPLAIN SELECT * FROM {call}")["rows"])


def test_a_new_metric_is_protected_as_soon_as_it_is_seen(node):
    write_lines(node, "guest", f"fresh v=1 {START}")
    node.sql("ALTER TABLE prometheus.samples SET (refresh_interval = 0)")
    body = compress(encode_series({"__name__": "fresh_v"}, [((START - 9 * 86_400) * 1000, 0)]))
    assert request(node, "POST", "/api/v1/write", body, **HEADERS)[0] == 204
    assert any(Api(node).query("fresh_v") == {} for _ in polls(10))
    node.sql("DROP TABLE guest.fresh")


def test_a_tag_cannot_forge_the_name_of_a_metric(node):
    write_lines(node, "guest", f"forged,__name__=prometheus_v,host=a v=1 {START}")
    assert Api(node).query("prometheus_v") == {"prometheus_v{host=a}": 0}
    node.sql("DROP TABLE guest.forged")


@pytest.mark.long
def test_a_table_whose_shards_never_start_fails_no_query_of_others(node):
    node.sql(
        'CREATE TABLE guest."%70rometheus" (time TIMESTAMPTZ, tags OBJECT, series_id BIGINT, v BIGINT) WITH '
        """("routing.allocation.require._name" = 'nobody', "write.wait_for_active_shards" = 0)"""
    )
    reply = Api(node).send("query", query="prometheus_v", time=START, timeout=5)[1]
    node.sql('DROP TABLE guest."%70rometheus"')
    assert len(reply["data"]["result"]) == 1
    assert any("has never started" in text for text in reply["warnings"])


def test_schemas_are_merged_if_they_are_named_or_have_the_same_writers(node):
    merged = {"team_v{host=a}": 1, "team_v{host=b}": 1}
    assert Api(node, "team,guest").query("team_v") == merged
    node.sql("GRANT INSERT ON SCHEMA team TO guest_writer")
    assert Api(node).query("team_v") == merged
    node.sql("REVOKE INSERT ON SCHEMA team FROM guest_writer")
    assert Api(node).query("team_v") == {"team_v{host=a}": 0}


def test_an_operator_can_put_a_schema_first(node):
    node.sql("SET GLOBAL promql.schema_order = 'telegraf'")
    try:
        assert Api(node).query("sum(prometheus_v) + sum(otel_v)") == {"{}": 4}
    finally:
        node.sql("RESET GLOBAL promql.schema_order")


def test_metadata_and_exemplars_follow_the_metric(node):
    exemplar = {"time_unix_nano": START * 10**9, "as_double": 1}
    gauges = (metric(name, "gauge", point(-5, as_int=1, exemplars=[exemplar])) for name in ("prometheus.v", "otel.x"))
    write_metrics(node, "otel", {}, *gauges)
    api = Api(node)
    status, reply = api.send("query_exemplars", query="prometheus_v + otel_x", start=START - 9, end=START + 9)
    assert (status, [one["seriesLabels"]["__name__"] for one in reply["data"]]) == (200, ["otel_x"])
    assert reply["warnings"][0].startswith(LEFT_OUT.format("otel"))
    assert {"prometheus_v", "otel_x"} & api.ask("metadata").keys() == {"otel_x"}
    node.sql("DELETE FROM otel.metrics WHERE metric = 'otel.x'")
    node.sql("REFRESH TABLE otel.metrics")


@pytest.mark.parametrize("count", [1, 300])
def test_points_too_far_ahead_are_refused_and_the_others_stored(node, count):
    now, schema = int(time.time()), f"ahead{count}"
    times = [now + 60, *(now + 40 * 86_400 * (n + 1) for n in range(count))]
    samples = compress(encode_series({"__name__": "m"}, [(one * 1000, 1) for one in times]))
    stream, rows = pa.BufferOutputStream(), pa.table({"at": pa.array(times, pa.timestamp("s", "UTC"))})
    with pa.ipc.new_stream(stream, rows.schema) as writer:
        writer.write(rows)
    gauge = {"name": "g", "gauge": {"dataPoints": [{"timeUnixNano": str(t * 10**9), "asInt": 1} for t in times[:150]]}}
    otlp = json.dumps({"resourceMetrics": [{"scopeMetrics": [{"metrics": [gauge]}]}]})
    node.sql("SET GLOBAL ingest.max_time_ahead = '1 hour'")
    try:
        lines = "\n".join(f"m v=1 {one}" for one in times)
        status, body = request(node, "POST", f"/write?db={schema}&precision=s", lines)
        assert (status, b"ingest.max_time_ahead" in body) == (400, True)
        assert request(node, "POST", f"/api/v1/write?schema={schema}", samples, **HEADERS)[0] == 400
        status, body = request(node, "POST", f"/v1/metrics?schema={schema}", otlp, Content_Type="application/json")
        assert (status, b"rejectedDataPoints" in body) == (200, True)
        path, kind = f"/_upload/{schema}.arrow?time_column=at", "application/vnd.apache.arrow.stream"
        for _ in ("created", "existing"):
            assert request(node, "POST", path, stream.getvalue().to_pybytes(), Content_Type=kind)[0] == 400
            path = path.partition("?")[0]
    finally:
        node.sql("RESET GLOBAL ingest.max_time_ahead")
    for table, stored in (("m", 1), ("samples", 1), ("metrics", 1), ("arrow", 2)):
        node.sql(f"REFRESH TABLE {schema}.{table}")
        assert node.sql(f"SELECT count(*) FROM {schema}.{table}")["rows"] == [[stored]]
    refused = "SELECT sum(row_count) FROM sys.ingest_counts WHERE table_schema = ? AND outcome = 'refused'"
    assert node.sql(refused, [schema])["rows"] == [[4 * count + min(count, 149)]]
    node.sql(f"DROP SCHEMA {schema} CASCADE")


def test_an_agent_at_the_limit_of_its_schema_keeps_its_data_and_the_usage_is_visible(node):
    node.sql("SET GLOBAL cluster.max_shards_of_schema.small = 1")
    node.sql("SET GLOBAL ingest.number_of_shards = 1, ingest.number_of_replicas = '0'")
    try:
        write_lines(node, "small", f"m v=1 {START}")
        status, body = request(node, "POST", "/write?db=small&precision=s", f"m v=1 {START + 40 * 86_400}")
        assert (status, b"cluster.max_shards_of_schema.small" in body) == (503, True)
        usage = node.sql("SELECT shard_copies, shard_limit FROM sys.schema_shards WHERE schema_name = 'small'")
        assert usage["rows"] == [[1, 1]]
        assert node.sql("SELECT passed FROM sys.checks WHERE id = 118")["rows"] == [[False]]
        with pytest.raises(Exception, match="many"):
            node.sql("SET GLOBAL cluster.max_shards_of_schema.small = 'many'")
    finally:
        node.sql("RESET GLOBAL cluster.max_shards_of_schema.small")
    write_lines(node, "small", f"m v=1 {START + 40 * 86_400}")
    for statement in next(one for one in sql_blocks("operations/security.md") if "per_schema" in one[0]):
        limited = node.sql(statement)["rows"]
    assert {schema: allowed for schema, _, allowed in limited}.items() >= {("prometheus", 4000), ("small", 1000)}
    node.sql("RESET GLOBAL ingest, cluster.max_shards_per_schema, cluster.max_shards_of_schema.prometheus")
    node.sql("DROP SCHEMA small CASCADE")
