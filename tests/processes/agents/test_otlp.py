"""Tests OTLP over HTTP against three nodes. ``tests/clients`` runs OpenTelemetry's SDK."""

import gzip
import json
import math
from base64 import b64encode

from google.rpc.status_pb2 import Status
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest, ExportLogsServiceResponse
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import (
    ExportMetricsServiceRequest,
    ExportMetricsServiceResponse,
)

from harness.traces import to_any_value, to_pairs
from tests.named_limits import limits
from tests.processes.web import request

NOW_MS = 1_767_225_600_000
NOW = NOW_MS * 10**6
TRACE, SPAN = "5B8EFFF798038103D269B633813FC60C", "EEE19B7EC3C1B174"
PROTOBUF = "application/x-protobuf"
ODD = "it's \"a\"['b'] \\ \n\0 ünï"


def encode_logs(records):
    resource = {"attributes": to_pairs({"service.name": "shop"})}
    groups = [{"resource": resource, "scope_logs": [{"scope": {"name": "app"}, "log_records": records}]}]
    return ExportLogsServiceRequest(resource_logs=groups).SerializeToString()


def post(node, signal, schema, body, content_type=PROTOBUF, **headers):
    return request(node, "POST", f"/v1/{signal}?schema={schema}", body, Content_Type=content_type, **headers)


def select(node, table, outputs, rest="ORDER BY time"):
    """Return the rows of a query, each as a dict without its NULLs."""
    node.sql(f"REFRESH TABLE {table}")
    reply = node.sql(f"SELECT {outputs} FROM {table} {rest}")
    rows = (zip(reply["cols"], row, strict=True) for row in reply["rows"])
    return [{name: value for name, value in row if value is not None} for row in rows]


def test_attributes_of_any_name_and_type_are_kept_and_bodies_are_searchable(cluster):
    first, second, third = cluster.nodes
    sent = [
        {"http.status": 200, "http": {"status": "nested"}, ODD: ODD, "": 0, "ratio": 0.5, "big": 2**63 - 1, "l": [1]},
        {"http.status": "timeout", "http": 1, "_id": False, "ratio": math.inf, "big": 0.5, "l": [1, "a", None]},
        {"http.status": [{"a": []}], "traceId": b"\xff", "none": None, "ratio": "", "k" * 1000: 1, "l": {"": {}}},
    ]
    bodies = ["Connection timeout after 3 s", {"error": "timeout"}, None]
    records = [
        {"time_unix_nano": NOW + 1999 * index, "body": to_any_value(body), "attributes": to_pairs(attributes)}
        for index, (body, attributes) in enumerate(zip(bodies, sent, strict=True))
    ]
    body = gzip.compress(encode_logs(records[:2]))
    assert post(first, "logs", "otlp_logs", body, Content_Encoding="gzip") == (200, b"")
    assert post(second, "logs", "", encode_logs(records[2:]), Default_Schema="otlp_logs") == (200, b"")
    sent[1]["ratio"], sent[2]["traceId"] = "Infinity", "/w=="
    assert select(third, "otlp_logs.logs", "attributes") == [{"attributes": one} for one in sent]
    outputs = "time, service, scope['name'] AS scope, attributes['http.status'] AS status, body, is_body_json AS json"
    shared = {"service": "shop", "scope": "app"}
    assert select(third, "otlp_logs.logs", outputs, "WHERE MATCH(body, 'TIMEOUT') ORDER BY time") == [
        {"time": NOW_MS, "status": 200, "body": bodies[0], "json": False, **shared},
        {"time": NOW_MS + 0.001, "body": '{"error":"timeout"}', "json": True, **shared},
    ]
    first.sql("DROP TABLE otlp_logs.logs")


def test_logs_that_are_decoded_as_arrays_change_a_table_like_others(cluster):
    """Only the large requests are decoded as arrays. In each, one record brings what the table has not seen yet."""
    node, usual = cluster.nodes[0], {"text": "a", "number": 1, "ratio": 0.5, "flag": True, "list": [1]}
    changes = [{}, {}, {"number": 2**53 + 1}, {"ratio": 2}, {"text": 3}, {"flag": "x"}, {"new": "\n"}, {"list": [0.5]}]
    for schema, padding in (("otlp_arrays", limits.INGEST_COLUMNAR_LOGS_BYTES_MIN), ("otlp_records", 0)):
        for index, change in enumerate(changes):
            records = [
                {"time_unix_nano": NOW + 10_000 * index + 1000 * at, "attributes": to_pairs(usual | own)}
                for at, own in enumerate(({}, change, {"number": 5}))
            ]
            records[0]["event_name"] = "x" * padding
            assert post(node, "logs", schema, encode_logs(records)) == (200, b"")
    outputs = "attributes::TEXT AS whole, resource, scope, service, " + ", ".join(
        f"attributes['{key}']" for key in usual
    )
    rows = select(node, "otlp_arrays.logs", outputs)
    assert (len(rows), rows) == (3 * len(changes), select(node, "otlp_records.logs", outputs))
    columns = "SELECT column_name, data_type FROM information_schema.columns WHERE table_schema = '{}' ORDER BY 1"
    assert node.sql(columns.format("otlp_arrays"))["rows"] == node.sql(columns.format("otlp_records"))["rows"]
    node.sql("DROP TABLE otlp_arrays.logs")
    node.sql("DROP TABLE otlp_records.logs")


def test_spans_in_json_are_stored_once_and_invalid_ones_counted(cluster):
    attributes = [{"key": "n", "value": {"intValue": "7"}}]
    span = {
        "traceId": TRACE,
        "spanId": SPAN,
        "parentSpanId": "",
        "name": "GET /",
        "kind": 2,
        "startTimeUnixNano": str(NOW),
        "endTimeUnixNano": NOW + 1_000_001,
        "status": {"code": 2, "message": "failed"},
        "events": [{"timeUnixNano": str(NOW + 500_000), "name": "retry", "attributes": attributes}],
        "links": [{"traceId": TRACE.lower(), "spanId": SPAN, "flags": 1}],
        "addedInALaterVersion": {"a": 1},
    }
    body = json.dumps({"resourceSpans": [{"scopeSpans": [{"spans": [span, {**span, "spanId": "00" * 8}]}]}]})
    for node in cluster.nodes[:2]:
        status, reply = post(node, "traces", "otlp_spans", body, "application/json; charset=utf-8")
        partial = json.loads(reply)["partialSuccess"]
        assert (status, partial["rejectedSpans"]) == (200, "1")
        assert "span 2: A span needs a trace id" in partial["errorMessage"]
    ids = {"trace_id": TRACE.lower(), "span_id": SPAN.lower()}
    outputs = "trace_id, span_id, parent_span_id, kind, status, duration_ns, events, links"
    assert select(node, "otlp_spans.spans", outputs) == [
        {
            **ids,
            "kind": "server",
            "status": "error",
            "duration_ns": 1_000_001,
            "events": [{"time": NOW_MS + 0.5, "name": "retry", "attributes": {"n": 7}}],
            "links": [{**ids, "flags": 1}],
        }
    ]
    node.sql("DROP TABLE otlp_spans.spans")


def test_every_kind_of_metric_is_stored_once(cluster):
    buckets = {"positive": {"offset": -2, "bucket_counts": [1, 0, 2]}, "negative": {"bucket_counts": [1]}}
    exemplar = {"time_unix_nano": NOW, "as_double": math.nan, "span_id": bytes.fromhex(SPAN)}
    points = {
        "exponential_histogram": [{"count": 5, "scale": -1, "zero_count": 1, "max": 0.0, **buckets}],
        "gauge": [{"as_double": -math.inf, "exemplars": [exemplar]}, {"as_double": 1.0, "time_unix_nano": 0}],
        "histogram": [{"count": 3, "sum": 1.5, "explicit_bounds": [0.5], "bucket_counts": [2, 1]}],
        "sum": [{"as_int": 2**53 + 1}],
        "summary": [
            {"count": 2, "sum": 3.0, "quantile_values": [{"quantile": 0.5, "value": 1.5}]},
            {"count": 2**63, "time_unix_nano": NOW + 1000},
        ],
    }
    metrics = [
        {"name": "m", kind: {"data_points": [{"time_unix_nano": NOW, **point} for point in own]}}
        for kind, own in points.items()
    ]
    metrics[3]["sum"] |= {"aggregation_temporality": 1, "is_monotonic": True}
    body = ExportMetricsServiceRequest(resource_metrics=[{"scope_metrics": [{"metrics": metrics}]}]).SerializeToString()
    for node in cluster.nodes[:2]:
        status, reply = post(node, "metrics", "otlp_metrics", body)
        assert (status, ExportMetricsServiceResponse.FromString(reply).partial_success.rejected_data_points) == (200, 2)
    shared = {"time": NOW_MS, "metric": "m", "attributes": {}, "resource": {}, "scope": {}}
    rows = select(node, "otlp_metrics.metrics", "*", "ORDER BY kind")
    for row, kind in zip(rows, points, strict=True):
        assert {name: row.pop(name) for name in (*shared, "kind")} == {**shared, "kind": kind}
        del row["series_id"], row["point_id"], row["time_partition"]
    assert rows == [
        {"temporality": "unspecified", "count": 5, "max": 0, "scale": -1, "zero_threshold": 0, "zero_count": 1}
        | {"positive_offset": -2, "positive_counts": [1, 0, 2], "negative_offset": 0, "negative_counts": [1]},
        {"value": "-Infinity", "exemplars": [{"time": NOW_MS, "value": "NaN", "span_id": SPAN.lower()}]},
        {"temporality": "unspecified", "count": 3, "sum": 1.5, "bucket_bounds": [0.5], "bucket_counts": [2, 1]},
        {"temporality": "delta", "is_monotonic": True, "value": 2**53, "int_value": 2**53 + 1},
        {"count": 2, "sum": 3, "quantiles": [0.5], "quantile_values": [1.5]},
    ]
    node.sql("DROP TABLE otlp_metrics.metrics")


def test_a_users_table_is_used_as_it_is_and_only_with_dml(cluster):
    node = cluster.nodes[2]
    node.sql(
        "CREATE TABLE otlp_own.logs (time TIMESTAMPTZ, body TEXT CHECK (body <> 'secret'), attributes OBJECT,"
        " resource OBJECT(IGNORED), scope OBJECT(IGNORED)) CLUSTERED INTO 1 SHARDS"
    )
    node.sql("CREATE USER otlp_user WITH (password = 'secret')")
    login = "Basic " + b64encode(b"otlp_user:secret").decode()
    records = [{"body": to_any_value(text)} for text in ("kept", "secret")]
    body = encode_logs([*records, {"severity_text": "INFO"}])
    status, reply = post(node, "logs", "otlp_own", body, Authorization=login)
    assert (status, "otlp_own" in Status.FromString(reply).message) == (403, True)
    node.sql("GRANT DML ON TABLE otlp_own.logs TO otlp_user")
    status, reply = post(node, "logs", "otlp_own", body, Authorization=login)
    partial = ExportLogsServiceResponse.FromString(reply).partial_success
    assert (status, partial.rejected_log_records) == (200, 2)
    assert "log record 3: Column severity_text unknown" in partial.error_message
    assert select(node, "otlp_own.logs", "body, time > '2020-01-01' AS is_new") == [{"body": "kept", "is_new": True}]
    node.sql("DROP USER otlp_user")
    status, reply = post(node, "logs", "otlp_own", "{}", "application/json", Authorization=login)
    assert (status, "otlp_user" in json.loads(reply)["message"]) == (401, True)
    node.sql("DROP TABLE otlp_own.logs")


def test_bad_requests_get_a_status_message_in_their_own_encoding(cluster):
    node = cluster.nodes[0]
    assert post(node, "logs", "otlp_bad", b"") == (200, b"")
    assert post(node, "logs", "otlp_bad", b"{}", "application/json") == (200, b"{}")
    for body, headers, expected in [
        (b"\x0a\x05", {}, 400),
        (b"", {"Content_Encoding": "br"}, 415),
        (b"", {"content_type": "text/plain"}, 415),
        (gzip.compress(bytes(33 * 2**20), 1), {"Content_Encoding": "gzip"}, 413),
    ]:
        status, reply = post(node, "traces", "otlp_bad", body, **headers)
        assert (status, bool(Status.FromString(reply).message)) == (expected, True)
    body = json.dumps({"resourceSpans": [{"scopeSpans": [{"spans": [{"traceId": "W47/95gDgQPSabYzgT/GDA=="}]}]}]})
    status, reply = post(node, "traces", "otlp_bad", body, "application/json")
    assert (status, "traceId is not hexadecimal" in json.loads(reply)["message"]) == (400, True)
    assert node.sql("SELECT * FROM information_schema.tables WHERE table_schema = 'otlp_bad'")["rows"] == []


def post_deltas(node, schema, *points, **headers):
    """Send delta points as (nanoseconds after NOW, value), and return the partial success."""
    own = [{"start_time_unix_nano": NOW - 1000, "time_unix_nano": NOW + nanos, "as_int": one} for nanos, one in points]
    metric = {"name": "orders", "sum": {"aggregation_temporality": 1, "data_points": own}}
    body = ExportMetricsServiceRequest(resource_metrics=[{"scope_metrics": [{"metrics": [metric]}]}])
    status, reply = post(node, "metrics", schema, body.SerializeToString(), **headers)
    assert status == 200, reply
    return ExportMetricsServiceResponse.FromString(reply).partial_success


def test_delta_points_of_one_microsecond_are_all_stored_but_only_once(cluster):
    node = cluster.nodes[0]
    for points in ([(100, 1), (700, 2)], [(700, 4)], [(700, 2), (100, 1)]):
        assert post_deltas(node, "otlp_deltas", *points).error_message == ""
    # This is how a node of an earlier version writes.
    node.sql("INSERT INTO otlp_deltas.metrics (series_id, time, value) VALUES (1, ?, 8)", [NOW_MS])
    assert select(node, "otlp_deltas.metrics", "sum(value) AS total", "") == [{"total": 15}]
    node.sql("DROP TABLE otlp_deltas.metrics")


def test_deltas_are_stored_once_after_point_id_is_renamed(cluster):
    node = cluster.nodes[0]
    points = [(nanos, 1) for nanos in range(300)]
    post_deltas(node, "otlp_renamed", *points[:200])
    for change in ("RENAME COLUMN point_id TO other", "ADD COLUMN point_id BIGINT"):
        node.sql(f"ALTER TABLE otlp_renamed.metrics {change}")
        for sent in (points[:2], points):
            assert post_deltas(node, "otlp_renamed", *sent).error_message == ""
        assert select(node, "otlp_renamed.metrics", "sum(value) AS total", "") == [{"total": 300}]
    node.sql("DROP TABLE otlp_renamed.metrics")
    node.sql(
        "CREATE TABLE otlp_renamed.metrics (series_id BIGINT, time TIMESTAMPTZ(6), tenant BIGINT DEFAULT 0,"
        " PRIMARY KEY (series_id, time, tenant)) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')"
    )
    post_deltas(node, "otlp_renamed", (1, 1))
    assert select(node, "otlp_renamed.metrics", "tenant") == [{"tenant": 0}]
    node.sql("DROP TABLE otlp_renamed.metrics")


def test_logs_are_stored_once_after_their_time_is_renamed(cluster):
    node = cluster.nodes[0]
    records = [{"time_unix_nano": NOW + 1999 * number, "body": to_any_value("a" * 99)} for number in range(1, 501)]
    bodies = [encode_logs(records[:2]), encode_logs(records[2:])]
    for body in bodies:
        post(node, "logs", "otlp_renamed", body)
    node.sql("ALTER TABLE otlp_renamed.logs RENAME COLUMN time TO other")
    for body in bodies * 2:
        assert post(node, "logs", "otlp_renamed", body) == (200, b"")
    assert select(node, "otlp_renamed.logs", "count(*) AS total", "") == [{"total": 500}]
    node.sql("DROP TABLE otlp_renamed.logs")


def test_a_table_of_an_earlier_version_reports_the_delta_points_that_it_cannot_hold(cluster):
    node = cluster.nodes[0]
    node.sql(
        "CREATE TABLE otlp_old.metrics (series_id BIGINT, time TIMESTAMPTZ(6), start_time TIMESTAMPTZ(6),"
        " value DOUBLE PRECISION, PRIMARY KEY (series_id, time)) CLUSTERED INTO 1 SHARDS"
        " WITH (column_policy = 'dynamic')"
    )
    assert post_deltas(node, "otlp_old", (100, 1), (700, 2)).rejected_data_points == 1
    assert post_deltas(node, "otlp_old", (100, 1)).error_message == ""
    assert post_deltas(node, "otlp_old", (700, 2), (1000, 4)).rejected_data_points == 1
    assert select(node, "otlp_old.metrics", "sum(value) AS total", "") == [{"total": 5}]
    node.sql("CREATE USER otlp_writer WITH (password = 'secret')")
    node.sql("GRANT DML ON SCHEMA otlp_old TO otlp_writer")
    login = "Basic " + b64encode(b"otlp_writer:secret").decode()
    assert "point_id" in post_deltas(node, "otlp_old", (700, 2), Authorization=login).error_message
    assert post(node, "metrics", "otlp_other", b"not parsed", Authorization=login)[0] == 403
    node.sql("DROP USER otlp_writer")
    node.sql("DROP TABLE otlp_old.metrics")
