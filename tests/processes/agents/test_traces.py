"""Tests Jaeger's query API and the console's queries of traces. ``tests/clients/test_jaeger.py`` runs a real Jaeger."""

import json
from base64 import b64encode
from urllib.parse import urlencode

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceResponse

from harness.traces import to_pairs
from tests.processes.web import request
from tests.telemetry.traces import replies
from tests.telemetry.traces.seeded import (
    HOUR_US,
    MARKUP,
    START_US,
    encode_spans,
    generate_traces,
    list_questions,
    make_span,
    print_time,
)

pytestmark = pytest.mark.one_node
LATER_US = START_US + 50 * HOUR_US
LAST_MINUTE = {"start": LATER_US, "end": LATER_US + 60 * 10**6}
ALL_TIMES = {"start": 0, "end": 2**62}


def send(node, schema, body, **headers):
    path = f"/v1/traces?schema={schema}"
    status, reply = request(node, "POST", path, body, Content_Type="application/x-protobuf", **headers)
    assert status == 200, reply
    return ExportTraceServiceResponse.FromString(reply).partial_success


def get(node, path, **parameters):
    status, body = request(node, "GET", f"{path}?{urlencode(parameters)}", Default_Schema="traced")
    assert status == 200, body
    return json.loads(body)


@pytest.fixture(scope="module")
def node(cluster):
    """A node with a failed job of two days and 2,501 spans, a trace without its root, and 100 short requests."""
    job = make_span(1, 1, START_US, 51 * HOUR_US, name="billing", status={"code": 2})
    inserts = [make_span(1, number, LATER_US + 10**7 + number, parent=1, name="insert") for number in range(2, 2502)]
    pages = [make_span(100 + ms, 1, LATER_US + ms, ms * 1000, name="page", kind=2) for ms in range(1, 101)]
    orphan = make_span(2, 2, LATER_US + 10**6, 7 * 10**6, parent=1, name=MARKUP, kind=1)
    body = encode_spans("jobs", [job]) + encode_spans("db", inserts) + encode_spans("web", [*pages, orphan])
    send(cluster.node(0), "traced", body)
    return cluster.node(1)


def test_every_route_gives_the_answer_that_jaeger_gave(cluster):
    body, traces = generate_traces(replies.RECORDED_SEED, replies.RECORDED_TRACES)
    send(cluster.node(0), "seeded_traces", body)
    recorded = json.loads(replies.RECORDED.read_text())
    for path in list_questions(traces, replies.RECORDED_SERVICES):
        answer = replies.normalize(*request(cluster.node(1), "GET", f"/schemas/seeded_traces{path}"))
        assert replies.digest(answer) == recorded[path], (path, answer)


def test_a_search_reports_whole_traces_even_if_one_has_most_of_the_spans(node):
    job, orphaned, page = get(node, "/_traces/search", limit=3, **LAST_MINUTE)["traces"]
    assert [job[key] for key in ("name", "start", "duration", "spans", "errors")] == [
        "billing",
        START_US,
        51 * HOUR_US,
        2501,
        1,
    ]
    assert (orphaned["name"], orphaned["has_root"], page["duration"]) == (MARKUP, False, 100_000)
    slowest = get(node, "/_traces/search", q="page", order="slowest", max_duration=2000.5, **LAST_MINUTE)
    assert [trace["duration"] for trace in slowest["traces"]] == [2000, 1000]
    assert all(node.sql(statement)["rowcount"] == 2 for statement in slowest["statements"])
    assert len(get(node, "/_traces/trace", id=f"{1:016x}")["spans"]) == 2501
    assert len(get(node, "/api/traces/1", **LAST_MINUTE)["data"][0]["spans"]) == 2501


def test_a_search_knows_the_tags_of_jaeger_2(node):
    unset = make_span(1, 1, attributes=to_pairs({"host.name": "b"}))
    others = [make_span(2, 1, status={"code": 1}, kind=2), make_span(3, 1, status={"code": 2})]
    send(node, "tagged", encode_spans("web", [unset]) + encode_spans("web", others, host="b", scope={"name": "lib"}))
    for tag, expected in {
        "error:false": {1, 2},
        "error:True": {3},
        "span.status:unset": {1},
        "span.status:OK": {2},
        "span.status:Error": {3},
        "span.kind:SERVER": {2},
        "scope.name:lib": {2, 3},
        "resource.host.name:b": {2, 3},
        "resource.service.name:web": {1, 2, 3},
    }.items():
        found = get(node, "/schemas/tagged/api/traces", service="web", tag=tag, **ALL_TIMES)["data"]
        assert {int(trace["traceID"], 16) for trace in found} == expected, tag


def test_a_search_returns_as_many_traces_as_its_limit_allows(node):
    send(node, "many", encode_spans("web", [make_span(0xABC << 112 | number, 1) for number in range(10_000)]))
    found = get(node, "/schemas/many/api/traces", service="web", limit=10_000, **ALL_TIMES)["data"]
    assert [len(trace["spans"]) for trace in found] == [1] * 10_000
    query = {
        "query.startTimeMin": print_time(0),
        "query.startTimeMax": print_time(LATER_US),
        "query.searchDepth": 10_000,
    }
    assert len(get(node, "/schemas/many/api/v3/trace-summaries", **query)["summaries"]) == 10_000


def test_summaries_take_the_parameters_of_the_newest_ui(node):
    query = {"startTimeMin": print_time(LATER_US), "startTimeMax": "2100-01-01T00:00:00.123456789Z", "searchDepth": 2}
    parameters = {f"query.{name}": value for name, value in query.items()} | {"query.attributes": '{"host.name":"a"}'}
    job, orphaned = get(node, "/api/v3/trace-summaries", **parameters)["summaries"]
    assert job == {
        "traceId": f"{1:032x}",
        "rootServiceName": "jobs",
        "rootOperationName": "billing",
        "minStartTimeUnixNano": f"{START_US}000",
        "maxEndTimeUnixNano": f"{START_US + 51 * HOUR_US}000",
        "spanCount": 2501,
        "errorSpanCount": 1,
        "orphanSpanCount": 0,
        "services": [
            {"name": "db", "spanCount": 2500, "errorSpanCount": 0},
            {"name": "jobs", "spanCount": 1, "errorSpanCount": 1},
        ],
    }
    assert orphaned["orphanSpanCount"] == 1
    assert get(node, "/api/v3/trace-summaries", **parameters, **{"query.serviceName": "nobody"}) == {"summaries": []}


def test_services_are_measured_by_their_requests_and_callers_are_found_before_the_range(node):
    db, web = get(node, "/_traces/services", step=10**7, **LAST_MINUTE)["rows"]
    assert db["points"] == [[LATER_US + 10**7, 2500, 0, 1000, 1000, 1000, 1000]]
    assert (web["name"], web["count"], web["max"], web["total"]) == ("web", 100, 100_000, 5_050_000)
    assert [web["p50"], web["p95"]] == pytest.approx([50_500, 95_500], rel=0.02)
    operations = get(node, "/_traces/services", service="web", **LAST_MINUTE)["rows"]
    assert [(row["name"], row["kind"], row["count"]) for row in operations] == [
        ("page", "server", 100),
        (MARKUP, "internal", 1),
    ]
    assert get(node, "/_traces/services", start=0, end=10**6, step=1000)["rows"] == []
    calls = get(node, "/_traces/dependencies", **LAST_MINUTE)["calls"]
    assert calls == [{"parent": "jobs", "child": "db", "count": 2500, "errors": 0, "mean": 1000}]
    links = get(node, "/api/v3/dependencies", startTime=print_time(0), endTime=print_time(2 * LATER_US))
    assert links == {"dependencies": [{"parent": "jobs", "child": "db", "callCount": "2500"}]}


def test_a_call_counts_once_even_if_several_spans_have_the_id_of_its_parent(node):
    parents = [make_span(1, 1, START_US + attempt) for attempt in range(3)]
    children = [make_span(1, number, parent=1, kind=2) for number in (2, 3)]
    send(node, "repeated_ids", encode_spans("web", parents) + encode_spans("pay", children))
    for _ in range(2):
        links = get(node, "/schemas/repeated_ids/api/dependencies", lookback=2**50)["data"]
        assert links == [{"parent": "web", "child": "pay", "callCount": 2}]
        send(node, "repeated_ids", encode_spans("worker", [make_span(1, 1, START_US + 9)]))


def test_traces_stay_the_same_without_the_columns_that_others_imply(node):
    send(node, "altered", encode_spans("web", [make_span(1, 1)]) + encode_spans("pay", [make_span(1, 2, parent=1)]))

    def ask():
        parameters = {"schema": "altered", "service": "pay", "lookback": 2**50, **ALL_TIMES}
        return [get(node, f"/api/{route}", **parameters)["data"] for route in ("services", "traces", "dependencies")]

    before = ask()
    assert all(before)
    for change in ("RENAME COLUMN service TO app", "DROP COLUMN duration_ns", "ADD COLUMN started INT"):
        node.sql(f"ALTER TABLE altered.spans {change}")
    assert ask() == before


def test_an_attribute_can_be_renamed_to_a_name_with_dots(node):
    send(node, "renamed", encode_spans("web", [make_span(1, 1, attributes=to_pairs({"http.method": "GET"}))]))
    node.sql("OPTIMIZE TABLE renamed.spans")
    node.sql("ALTER TABLE renamed.spans RENAME COLUMN attributes['http.method'] TO attributes['http.request.method']")
    send(node, "renamed", encode_spans("web", [make_span(2, 1, attributes=to_pairs({"http.request.method": "GET"}))]))
    for tag, count in (("http.request.method:GET", 2), ("http.method:GET", 0)):
        assert len(get(node, "/schemas/renamed/api/traces", service="web", tag=tag, **ALL_TIMES)["data"]) == count


def test_a_table_needs_only_a_few_columns_and_may_have_short_ids(node):
    node.sql(
        'CREATE TABLE traced.own ("time" TIMESTAMP, end_time TIMESTAMP, trace_id TEXT, '
        "span_id INT, parent_span_id INT, name TEXT)"
    )
    node.sql("INSERT INTO traced.own VALUES (1000, 1005, '00000000000000ab', 1, NULL, 'a')")
    node.sql("INSERT INTO traced.own VALUES (1001, NULL, '00000000000000ab', 2, 1, NULL), (1, 2, NULL, 3, 9, 'b')")
    [trace] = get(node, f"/schemas/traced/tables/own/api/traces/{0xAB:032X}")["data"]
    assert [(span["startTime"], span["duration"]) for span in trace["spans"]] == [(1_000_000, 5000), (1_001_000, 0)]
    [service] = get(node, "/api/services", table="own")["data"]
    assert get(node, "/api/traces", table="own", service=service, **ALL_TIMES)["data"] == [trace]
    assert get(node, "/api/traces", table="own", service=service, tag="error:true", **ALL_TIMES)["data"] == []
    assert [found["duration"] for found in get(node, "/_traces/search", table="own", **ALL_TIMES)["traces"]] == [5000]
    assert [
        row["count"] for row in get(node, "/_traces/services", table="own", start=0, end=10**7, step=10**6)["rows"]
    ] == [1]
    assert get(node, "/_traces/dependencies", table="own", **ALL_TIMES)["calls"] == []
    assert get(node, "/schemas/no_spans_yet/api/services")["data"] == []


def test_the_console_finds_a_long_job_in_the_range_in_which_it_ended(node):
    node.sql(
        "CREATE VIEW traced.without_ends AS "
        "SELECT time, duration_ns, trace_id, span_id, parent_span_id, name, service, status FROM traced.spans"
    )
    ended_us = START_US + 51 * HOUR_US
    for table in ("spans", "without_ends"):
        around = {"table": table, "start": ended_us - 10**8, "end": ended_us + 10**8}
        assert [job["name"] for job in get(node, "/_traces/search", status="error", **around)["traces"]] == ["billing"]
        assert get(node, "/_traces/names", **around)["names"] == ["jobs"]
        [jobs] = get(node, "/_traces/services", step=10**7, **around)["rows"]
        assert jobs["points"] == [[ended_us, 1, 1, *[51 * HOUR_US] * 4]]
        assert get(node, "/_traces/search", **around | {"start": ended_us + 1000})["traces"] == []


def test_a_view_may_have_unpadded_ids_in_upper_case_and_zeros_for_no_parent(node):
    node.sql(
        "CREATE VIEW traced.imported AS SELECT time, end_time, upper(ltrim(trace_id, '0')) AS trace_id, span_id, "
        "repeat('0', 16) AS parent_span_id, name FROM traced.spans WHERE name = 'page'"
    )
    [trace] = get(node, f"/api/traces/{0xAB:016x}", table="imported")["data"]
    assert [span["references"] for span in trace["spans"]] == [[]]
    assert get(node, "/_traces/search", table="imported", limit=1, **LAST_MINUTE)["traces"][0]["has_root"]


def test_a_tag_finds_a_number_with_an_exponent(node):
    send(node, "exponents", encode_spans("lab", [make_span(1, 1, attributes=to_pairs({"rate": 1e-7, "mass": 1e21}))]))
    for tag, count in (("rate:1e-07", 1), ("mass:1e+21", 1), ("mass:1e+22", 0)):
        assert len(get(node, "/schemas/exponents/api/traces", service="lab", tag=tag, **ALL_TIMES)["data"]) == count


def test_a_token_reads_only_the_view_that_its_user_may_read(node):
    node.sql("CREATE VIEW traced_web.spans AS SELECT * FROM traced.spans WHERE service = 'web'")
    node.sql("CREATE USER trace_reader")
    node.sql("GRANT DQL ON VIEW traced_web.spans TO trace_reader")
    secret = node.sql("CREATE TOKEN tracing FOR trace_reader")["rows"][0][-1]

    def ask(path):
        status, body = request(node, "GET", path, Authorization=f"Bearer {secret}")
        return status, json.loads(body).get("data")

    assert ask("/schemas/traced_web/api/services") == (200, ["web"])
    assert len(ask("/schemas/traced_web/api/traces?service=web&start=0&tag=host.name:a&limit=7")[1]) == 7
    assert ask("/schemas/traced_web/api/traces/1") == (404, None)
    for path in ("/api/traces/1?", "/api/v3/services?", "/_traces/trace?id=1&", "/api/services?table=unknown&"):
        assert ask(f"{path}schema=traced") == (403, None)
    node.sql("ALTER USER trace_reader SET (max_statement_time = '1ms')")
    assert ask(f"/schemas/traced_web/api/dependencies?lookback={2**50}") == (503, None)
    node.sql("REVOKE DQL ON VIEW traced_web.spans FROM trace_reader")
    assert ask("/schemas/traced_web/api/services") == (403, None)
    node.sql("DROP USER trace_reader")
    assert ask("/schemas/traced_web/api/services") == (401, None)


def test_bad_parameters_get_errors_that_name_them(node):
    search = "/api/traces?service=web&"
    for path, expected, words in (
        ("/api/traces", 400, "'service' is required"),
        ("/api/operations", 400, "'service' is required"),
        ("/api/traces/xyz'", 400, "hexadecimal"),
        (f"/api/v3/traces/{'1' * 33}", 400, "hexadecimal"),
        (search + "limit=-1", 400, "limit"),
        (search + "start=yesterday", 400, "start"),
        (search + "start=9&end=2", 400, "before its start"),
        (search + "minDuration=5", 400, "minDuration"),
        (search + "minDuration=2s&maxDuration=1s", 400, "maxDuration"),
        (search + "tags=error", 400, "JSON object"),
        (search + "tags=[1]", 400, "JSON object"),
        (search + "tag=error", 400, "key:value"),
        (search + "operation=%ff", 400, "UTF-8"),
        (search + f"operation=%00&tag=:&minDuration={'9' * 20}h&start=-{'9' * 19}", 200, '"data":[]'),
        ("/api/dependencies?lookback=1h", 400, "lookback"),
        ("/api/v3/traces", 400, "query.start_time_min"),
        ("/api/v3/trace-summaries?query.startTimeMin=2026-01-01", 400, "query.startTimeMin"),
        ("/api/services?table=unknown", 404, "unknown"),
        ("/schemas/sys/tables/nodes/api/services", 400, "trace_id"),
        ("/_traces/timeline?start=0&end=9000000000&step=1000", 400, "step"),
        ("/_traces/search?start=0&end=1&q=duration_ns:>x", 400, '"position"'),
    ):
        status, body = request(node, "GET", path, Default_Schema="traced")
        assert status == expected, (path, body)
        assert words in body.decode(), (path, body)


@pytest.mark.parametrize("count", [1, 300])
def test_a_different_span_with_a_stored_key_is_reported_but_a_repeated_one_is_not(cluster, count):
    node = cluster.node(0)
    clients = encode_spans("web", [make_span(count, number + 1, kind=3) for number in range(count)])
    servers = encode_spans("pay", [make_span(count, number + 1, kind=2) for number in range(count + 1)])
    assert [send(node, "shared_ids", clients).error_message for _ in range(2)] == ["", ""]
    assert send(node, "shared_ids", servers).rejected_spans == count
    node.sql("CREATE USER span_sender WITH (password = 'secret')")
    node.sql("GRANT DML ON SCHEMA shared_ids TO span_sender")
    reply = send(node, "shared_ids", servers, Authorization=f"Basic {b64encode(b'span_sender:secret').decode()}")
    node.sql("DROP USER span_sender")
    assert "skipped" in reply.error_message


def test_a_repeated_span_is_not_reported_after_a_column_is_renamed(cluster):
    node = cluster.node(0)
    clients = encode_spans("web", [make_span(1, 1, kind=3)])
    send(node, "renamed_spans", clients)
    node.sql("ALTER TABLE renamed_spans.spans RENAME COLUMN name TO operation")
    assert [send(node, "renamed_spans", clients).error_message for _ in range(2)] == ["", ""]
    assert send(node, "renamed_spans", encode_spans("web", [make_span(1, 1, kind=2)])).rejected_spans == 1
    node.sql("DROP TABLE renamed_spans.spans")
