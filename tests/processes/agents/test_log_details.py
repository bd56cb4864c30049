"""Tests with real nodes that a line has the same fields by every route, and is never refused or repeated for them."""

import json
import random
from contextlib import closing

import pytest
from google.protobuf.json_format import MessageToJson
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

from cratepy.telemetry.decoders.otlp.grpc import Code
from harness import shippers
from harness.grpc_client import METHODS, GrpcClient, frame_message
from harness.processes import Cluster, checked_out
from tests import effort
from tests.processes.agents.test_repeated_requests import FINE_NS, JSON, PROTOBUF, PROTOCOLS, count_lines, send
from tests.processes.files.test_log_files import copy, stored, upload
from tests.processes.waiting import wait_until_green
from tests.processes.web import request
from tests.protocols.log_reader.detailed_lines import make_detailed_line, make_documents
from tests.protocols.log_reader.logger_lines import LINES, make_line
from tests.protocols.log_reader.test_details import encode_with_ids

COLUMNS = ("body", "severity_text", "severity_number", "trace_id", "span_id", "service", "attributes", "resource")
OWN_TABLE = (
    "CREATE TABLE {schema}.logs (time timestamptz(6), body text, severity_text text, severity_number int, "
    'trace_id text, span_id text, service text, scope object, {columns}) WITH ("mapping.keep_conflicts" = true{more})'
)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("log_details"), size=1) as cluster:
        yield cluster.nodes[0]


def post(node, path, schema, body, content_type=JSON):
    status, reply = request(node, "POST", f"{path}?schema={schema}", body, Content_Type=content_type)
    assert status < 300, reply
    return reply


def send_by_every_route(node, schema, lines, directory):
    """Store the lines by one route after the other, and yield after each."""
    documents = [{"message": line} for line in lines]
    streams = [({}, [(0, line, {}) for line in lines])]
    records = [{"body": {"string_value": line}} for line in lines]
    otlp = ExportLogsServiceRequest(resource_logs=[{"scope_logs": [{"log_records": records}]}])
    yield post(node, "/jsonlines", schema, shippers.encode_lines(documents))
    yield post(node, "/elasticsearch/_bulk", schema, shippers.encode_bulk(documents))
    yield post(node, "/elasticsearch/_bulk", schema, encode_with_ids(documents))
    yield post(node, "/loki/api/v1/push", schema, shippers.encode_loki_json(streams))
    yield post(node, "/loki/api/v1/push", schema, shippers.encode_loki_protobuf(streams), PROTOBUF)
    yield post(node, "/v1/logs", schema, otlp.SerializeToString(), PROTOBUF)
    yield post(node, "/v1/logs", schema, MessageToJson(otlp).encode())
    with closing(GrpcClient(node.host, node.http_port)) as client:
        answer = client.call(METHODS["logs"], frame_message(otlp.SerializeToString()), {"default-schema": schema})
    assert answer.code == Code.OK
    yield answer
    # In a file, a line of JSON is a record itself, as it is in JSON lines.
    text = "\n".join(json.dumps({"message": line}) if line.startswith("{") else line for line in lines)
    yield upload(node, f"{schema}.logs", text)
    yield copy(node, f"{schema}.logs", directory / "lines.log", text)


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=20))
def test_every_route_and_a_file_give_a_line_the_same_fields(node, tmp_path, seed):
    chance = random.Random(seed)
    schema = f"routes{seed}"
    # A few records take another path to their shard than many do.
    expected = dict(make_detailed_line(chance, f"w{number}") for number in range(400 if seed % 2 else 30))
    expected |= {make_line(name, name): {} for name in (LINES if seed % 2 else ())}
    expected["Mar 23 09:00:01 gate dockerd[9]: msg=stopped container=ab12"] = {"service": "dockerd"}
    expected["Mar 23 09:00:01 gate java[9]: msg=started service=pay"] = {"service": "pay"}
    lines = chance.sample(list(expected), len(expected))
    routes = len(list(send_by_every_route(node, schema, lines, tmp_path)))
    records = {line: [] for line in lines}
    for row in stored(node, f"{schema}.logs", ", ".join(COLUMNS)):
        record = dict(zip(COLUMNS, row, strict=True))
        for own_key in ("log.record.uid", "log.file.line", "loki.timestamp"):
            record["attributes"].pop(own_key, None)
        records[record["body"]].append(record)
    for line, (first, *others) in records.items():
        assert others == [first] * (routes - 1)
        fields = first["attributes"] | first["resource"] | first
        assert {name: fields.get(name) for name in expected[line]} == expected[line], line
    failed = sum(fields.get("status") == 500 for fields in expected.values())
    query = f"SELECT count(*) FROM {schema}.logs WHERE search_record(body, 'status:500')"
    assert node.sql(query)["rows"] == [[routes * failed]]


@pytest.mark.parametrize(
    ("schema", "columns", "more", "has_details"),
    [
        ("types", "resource object AS (host int), attributes object AS (path object, bytes smallint)", "", True),
        ("crowded", "resource object, attributes object", ', "mapping.total_fields.limit" = 11', True),
        ("address", "resource object, attributes object AS (remote_addr ip)", "", False),
        ("closed", "resource object(strict), attributes object", "", False),
        ("checked", "resource object, attributes object, CHECK (trace_id IS NULL)", "", False),
    ],
)
def test_a_table_refuses_no_line_for_its_details(node, schema, columns, more, has_details):
    node.sql(OWN_TABLE.format(schema=schema, columns=columns, more=more))
    chance = random.Random(0)
    lines = [make_detailed_line(chance, f"w{number}")[0].replace("web-1  | ", "") for number in range(100)]
    for part in (lines[:80], lines[80:]):
        post(node, "/jsonlines", schema, shippers.encode_lines({"message": line} for line in part))
    records = [{"time_unix_nano": FINE_NS, "body": {"string_value": line}} for line in lines * 6]
    otlp = ExportLogsServiceRequest(resource_logs=[{"scope_logs": [{"log_records": records}]}])
    post(node, "/v1/logs", schema, otlp.SerializeToString(), PROTOBUF)
    assert count_lines(node, schema) == dict.fromkeys(lines, 7)
    found = node.sql(f"SELECT count(field_text(attributes, 'path')) > 0 FROM {schema}.logs")["rows"]
    assert found == [[has_details]]


@pytest.mark.long
@pytest.mark.parametrize("commit", ["134a4804", "61781f1f"])
def test_a_request_that_is_repeated_across_an_upgrade_is_stored_once(tmp_path, commit):
    batches = []

    def send_new_and_repeat_all(nodes):
        """Send a new request of each kind to the first node, and then all requests so far to every node."""
        batches.append(make_documents(random.Random(len(batches)), 20 if len(batches) % 2 else 120))
        for node in nodes:
            for documents in batches:
                post(node, "/elasticsearch/_bulk", "otel", encode_with_ids(documents))
                lines = [(FINE_NS + at, document["message"]) for at, document in enumerate(documents)]
                assert all(send(node, protocol, "otel", lines)[0] < 300 for protocol in PROTOCOLS)
        assert sum(count_lines(nodes[0], "otel").values()) == (len(PROTOCOLS) + 1) * sum(map(len, batches))

    cluster = Cluster(tmp_path / "cluster")
    prefix = checked_out(commit, tmp_path / "old")
    for node in cluster.nodes:
        node.prefix = prefix
    with cluster:
        send_new_and_repeat_all(cluster.nodes[:1])
        event = {"attributes": [{"key": "exception.type", "value": {"stringValue": "Declined"}}]}
        span = {"spanId": "ab" * 8, "startTimeUnixNano": FINE_NS, "endTimeUnixNano": FINE_NS, "events": [event]}
        spans = [span | {"traceId": f"{number:032x}"} for number in range(1, 21)]
        body = json.dumps({"resourceSpans": [{"scopeSpans": [{"spans": spans}]}]}).encode()
        post(cluster.nodes[0], "/v1/traces", "otel", body)
        for upgraded in (cluster.nodes[:1], cluster.nodes[1:]):
            for node in upgraded:
                wait_until_green(node)
                node.stop()
                node.prefix = ()
                node.start()
                cluster.wait_ready()
            wait_until_green(cluster.nodes[0])
            send_new_and_repeat_all(cluster.nodes[:2])
            send_new_and_repeat_all(cluster.nodes[1::-1])
            query = "SELECT count(*) > 0 FROM otel.logs WHERE search_record(body, 'remote_addr:192.0.2.0/24')"
            assert cluster.nodes[0].sql(query)["rows"] == [[True]]
            cluster.nodes[0].sql("REFRESH TABLE otel.spans")
            query = "SELECT count(*) FROM otel.spans WHERE search_record(name, 'exception.type:Declined')"
            assert cluster.nodes[0].sql(query)["rows"] == [[len(spans)]]
