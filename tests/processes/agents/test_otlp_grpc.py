"""Tests OTLP over gRPC against a real node with little memory. tests/clients has the real exporters."""

import contextlib
import gzip
import http.client
import re
import signal
import ssl

import pytest
from h2.errors import ErrorCodes
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceResponse

from cratepy.telemetry.decoders.otlp.grpc import Code
from harness.grpc_client import METHODS, GrpcClient, encode_frame, frame_message
from harness.processes import Cluster, peak_memory_mib, polls
from harness.prometheus import encode_fields
from tests.named_limits import limits
from tests.processes.web import request
from tests.telemetry.decoders.test_bad_records import export, log, metric, point, span

LOGS = METHODS["logs"]
GZIP = {"grpc-encoding": "gzip"}
ONE_LINE = frame_message(export(log("one line")))


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("grpc"), size=1, settings=("memory.limit=512mb",)) as running:
        running.nodes[0].sql("SET GLOBAL ingest.number_of_shards = 1")
        yield running.nodes[0]


def connect(node, **options):
    return contextlib.closing(GrpcClient(node.host, node.http_port, **options))


@pytest.fixture
def client(node):
    with connect(node) as connected:
        yield connected


def count(node, table):
    node.sql(f"REFRESH TABLE {table}")
    return node.sql(f"SELECT count(*) FROM {table}")["rows"][0][0]


def wait_until_held(node, is_expected):
    """Wait until the bytes that the node counts for requests are as expected."""
    for _ in polls(60):
        metrics = request(node, "GET", "/metrics")[1]
        held = float(re.search(rb'cratepy_client_memory_bytes\{part="requests"\} (\S+)', metrics)[1])
        if is_expected(held):
            return
    raise AssertionError(f"the node holds {held} bytes")


def test_all_three_signals_are_written_and_counted(node, client):
    for name, record in (("logs", log("hello")), ("traces", span()), ("metrics", metric(point(1)))):
        answer = client.call(METHODS[name], frame_message(gzip.compress(export(record)), is_compressed=True), GZIP)
        assert (answer.code, answer.body, answer.headers[":status"]) == (Code.OK, frame_message(b""), "200")
    assert [count(node, f"otel.{table}") for table in ("logs", "spans", "metrics")] == [1, 1, 1]
    counted = "SELECT sum(row_count) FROM sys.ingest_counts WHERE protocol = 'otlp' AND table_schema = 'otel'"
    assert node.sql(counted)["rows"] == [[3]]


def test_concurrent_large_calls_of_one_connection_are_all_written(node, client):
    streams = [client.open(LOGS, {"default-schema": "large"}) for _ in range(8)]
    bodies = [frame_message(export(*(log(f"{one} {n} " + "x" * 900) for n in range(200)))) for one in streams]
    for stream_id, body in zip(streams, bodies, strict=True):
        client.send(stream_id, body[:100_000], is_last=False)
    for stream_id, body in reversed(list(zip(streams, bodies, strict=True))):
        client.send(stream_id, body[100_000:])
    assert [client.wait(one).code for one in streams] == [Code.OK] * 8
    assert count(node, "large.logs") == 1600
    wait_until_held(node, lambda held: held == 0)


def test_refused_records_are_a_partial_success(client):
    answer = client.call(METHODS["traces"], frame_message(export(span(), encode_fields((5, "no ids")))))
    partial = ExportLogsServiceResponse.FromString(answer.body[5:]).partial_success  # All three have one layout.
    assert (answer.code, partial.rejected_log_records, "1 of 2" in partial.error_message) == (Code.OK, 1, True)


@pytest.mark.parametrize(
    ("body", "headers", "code", "words"),
    [
        (frame_message(b"\xff\xff"), {}, Code.INVALID_ARGUMENT, ""),
        (b"", {}, Code.INVALID_ARGUMENT, "ends before"),
        (ONE_LINE[:-1], {}, Code.INVALID_ARGUMENT, "ends before"),
        (ONE_LINE * 2, {}, Code.INVALID_ARGUMENT, "more than one"),
        (frame_message(b"x", is_compressed=True), {}, Code.INVALID_ARGUMENT, "grpc-encoding"),
        (frame_message(b"x", is_compressed=True), GZIP, Code.INVALID_ARGUMENT, "not gzip"),
        (frame_message(b"x", is_compressed=True), {"grpc-encoding": "br"}, Code.UNIMPLEMENTED, "gzip"),
        (ONE_LINE, {"content-type": "application/grpc+json"}, Code.UNIMPLEMENTED, "protobuf"),
        (ONE_LINE, {"grpc-timeout": "soon"}, Code.INVALID_ARGUMENT, "grpc-timeout"),
        (b"\0\xff\xff\xff\xff", {}, Code.RESOURCE_EXHAUSTED, "smaller batches"),
    ],
)
def test_a_wrong_call_gets_a_final_code_and_leaves_the_connection_usable(client, body, headers, code, words):
    answer = client.call(LOGS, body, headers)
    assert (answer.code, words in answer.error, "grpc-status-details-bin" in answer.headers) == (code, True, False)
    assert client.call(LOGS, frame_message(b"")).code == Code.OK


def test_oversized_and_deeply_nested_messages_take_little_memory(node, client):
    nested = b""
    for _ in range(3000):
        nested = encode_fields((5, encode_fields((1, nested))))
    with peak_memory_mib(node) as peak:
        bomb = frame_message(gzip.compress(bytes(2**20)) * 1000, is_compressed=True)
        assert client.call(LOGS, bomb, GZIP).code == Code.RESOURCE_EXHAUSTED
        answer = client.call(LOGS, frame_message(export(log("flat"), encode_fields((5, nested)))))
        assert (answer.code, b"1 of 2" in answer.body) == (Code.OK, True)
        assert peak() < 400


def test_what_an_operator_can_mend_is_retried(node, client):
    schema = {"default-schema": "blocked"}
    assert client.call(LOGS, ONE_LINE, schema).code == Code.OK
    node.sql('ALTER TABLE blocked.logs SET ("blocks.write" = true)')
    answer = client.call(LOGS, frame_message(export(log("another line"))), schema)
    assert (answer.code, "grpc-status-details-bin" in answer.headers) == (Code.UNAVAILABLE, True)


def test_each_call_has_its_own_login_and_privileges(node, client):
    node.sql("CREATE USER shipper")
    node.sql("GRANT INSERT ON SCHEMA mine TO shipper")
    token = {"authorization": "Bearer " + node.sql("CREATE TOKEN fleet FOR shipper")["rows"][0][0]}
    mine, collector = {"default-schema": "mine"}, {"user-agent": "otelcol/0.165.0 grpc-go/1.85.0"}
    assert client.call(LOGS, ONE_LINE, token | mine).code == Code.OK
    assert client.call(LOGS, ONE_LINE, token).code == Code.PERMISSION_DENIED
    node.sql("DROP TOKEN fleet FOR shipper")
    assert client.call(LOGS, ONE_LINE, token | mine).code == Code.UNAUTHENTICATED
    assert client.call(LOGS, ONE_LINE, token | mine | collector).code == Code.UNAVAILABLE


def test_another_method_is_refused_by_name_before_its_body_ends(node, client):
    method = "/jaeger.api_v2.CollectorService/PostSpans"
    answer = client.wait(client.open(method))
    assert (answer.code, method in answer.error) == (Code.UNIMPLEMENTED, True)
    counted = node.sql("SELECT outcome, reason, request_count FROM sys.ingest_counts WHERE protocol = 'grpc'")["rows"]
    assert (counted, method in node.log.read_text()) == ([["refused", "unsupported", 1]], True)
    answer = client.call("/_sql", b"{}", {"content-type": "application/json"})
    assert (answer.headers[":status"], b"HTTP/1.1" in answer.body) == ("505", True)


def test_a_deadline_a_reset_and_a_disconnect_each_release_the_memory_of_a_call(node, client):
    beginning = frame_message(bytes(5_000_000))[:200_000]
    late = client.open(LOGS, {"grpc-timeout": "50m"})
    client.send(late, beginning, is_last=False)
    assert client.wait(late).code == Code.DEADLINE_EXCEEDED
    for end in (lambda: (client.h2.reset_stream(stream_id), client.flush()), client.close):
        wait_until_held(node, lambda held: held == 0)
        client.send(stream_id := client.open(LOGS), beginning, is_last=False)
        wait_until_held(node, lambda held: 5_000_000 < held < 5_100_000)
        end()
    wait_until_held(node, lambda held: held == 0)


@pytest.mark.long
def test_stalled_calls_get_only_the_memory_that_there_is_and_lose_it_to_others(node, client):
    streams = [client.open(LOGS) for _ in range(8)]
    for stream_id in streams:
        client.send(stream_id, b"\0" + (30_000_000).to_bytes(4), is_last=False)
    wait_until_held(node, lambda held: held > 90_000_000)
    client.ping()
    assert sum(client.h2.local_flow_control_window(one) > 65_535 for one in streams) == 3
    with connect(node) as other:
        assert other.call(LOGS, frame_message(encode_fields((15, bytes(10_000_000))))).code == Code.INVALID_ARGUMENT
    evicted = [answer for answer in map(client.answers.get, streams) if client.ping() or answer.is_complete]
    assert {(answer.code, "too slowly" in answer.error) for answer in evicted} == {(Code.UNAVAILABLE, True)}


def test_a_flood_ends_only_its_connection(node, client):
    with connect(node) as flooder:
        flooder.socket.sendall(encode_frame(2, 1, bytes(5)) * 2 * limits.HTTP2_CREDIT_MAX)
        while flooder.goaway_code is None:
            flooder.receive()
        assert flooder.goaway_code == ErrorCodes.ENHANCE_YOUR_CALM
    assert client.call(LOGS, frame_message(b"")).code == Code.OK
    assert "Traceback" not in node.log.read_text()


def test_tls_serves_both_versions_of_http_and_a_stopping_node_finishes_its_calls(tmp_path, pki):
    def offer(*protocols):
        context = ssl.create_default_context(cafile=pki / "ca.pem")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.set_alpn_protocols(protocols)
        return context

    with Cluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        node.stop()
        files = (f"ssl.certificate_filepath={pki / 'server.pem'}", f"ssl.key_filepath={pki / 'server.key'}")
        node.settings = (*node.settings, "ssl.http.enabled=true", *files)
        node.start()
        both = http.client.HTTPSConnection(node.host, node.http_port, context=offer("h2", "http/1.1"))
        for _ in polls(60):
            with contextlib.suppress(ConnectionError), contextlib.closing(both):
                both.request("POST", LOGS, ONE_LINE, {"Content-Type": "application/grpc"})
                assert both.sock.selected_alpn_protocol() == "http/1.1"
                if (reply := both.getresponse()).status == 200:
                    assert (reply.getheader("grpc-status"), reply.read()) == ("0", frame_message(b""))
                    break
        else:
            raise AssertionError("the node did not take the call over HTTP/1.1")
        with connect(node, tls=offer("h2")) as busy, connect(node, tls=offer("h2")) as idle:
            assert idle.socket.selected_alpn_protocol() == "h2"
            assert idle.call(LOGS, frame_message(b"")).code == Code.OK
            body = frame_message(export(*(log(f"line {n}") for n in range(20_000))))
            busy.send(stream_id := busy.open(LOGS, {"default-schema": "last"}), body)
            busy.ping()
            busy.ping()
            node.process.send_signal(signal.SIGTERM)
            assert busy.wait(stream_id).code == Code.OK
            for one in (busy, idle):
                while one.goaway_code is None:
                    one.receive()
                assert one.goaway_code == ErrorCodes.NO_ERROR
        assert node.process.wait(60) == 0
