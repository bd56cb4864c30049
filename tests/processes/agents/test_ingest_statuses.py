"""Each protocol of agents gets the statuses that the table in ``docs/reference/agents.md`` lists."""

import base64
import contextlib
import gzip
import http.client
import json
import time

from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

from cratepy.telemetry.decoders.otlp.grpc import Code
from harness.processes import Cluster
from harness.prometheus import encode_series
from tests.processes.manual.test_examples import table_rows

GRPC_PATH = "/opentelemetry.proto.collector.logs.v1.LogsService/Export"
PROTOBUF, JSON = "application/x-protobuf", "application/json"


def encode_lines(times):
    return "".join(f"m v=1 {seconds}\n" for seconds in times).encode()


def encode_samples(times):
    return encode_series({"__name__": "m"}, [(seconds * 1000, 1) for seconds in times])


def encode_export(times):
    records = [{"time_unix_nano": seconds * 10**9} for seconds in times]
    return ExportLogsServiceRequest(resource_logs=[{"scope_logs": [{"log_records": records}]}]).SerializeToString()


def encode_push(times):
    values = [[str(seconds * 10**9), "line"] for seconds in times]
    return json.dumps({"streams": [{"stream": {"job": "a"}, "values": values}]}).encode()


def encode_records(times, action=""):
    return "".join(f"{action}{json.dumps({'time': seconds, 'message': 'line'})}\n" for seconds in times).encode()


#: The path, the content type and the encoder of each protocol, in the order of the table's columns.
PROTOCOLS = [
    ("/write?db=otel&precision=s", "text/plain", encode_lines),
    ("/api/v1/write?schema=otel", PROTOBUF, encode_samples),
    ("/v1/logs", PROTOBUF, encode_export),
    (GRPC_PATH, "application/grpc", encode_export),
    ("/loki/api/v1/push", JSON, encode_push),
    ("/elasticsearch/shop/_bulk", JSON, lambda times: encode_records(times, '{"index": {}}\n')),
    ("/jsonlines", JSON, encode_records),
]


def send(node, path, content_type, body, *, encoding="gzip", login=None, agent="test"):
    """Send a compressed body, and return the status as the table writes it."""
    headers = {"Content-Type": content_type, "User-Agent": agent}
    headers["Grpc-Encoding" if path == GRPC_PATH else "Content-Encoding"] = encoding
    if login is not None:
        headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
    if path == GRPC_PATH:
        body = b"\1" + len(body).to_bytes(4) + body
    with contextlib.closing(http.client.HTTPConnection(node.host, node.http_port, timeout=60)) as connection:
        connection.request("POST", path, body, headers)
        reply = connection.getresponse()
        assert (reply.getheader("retry-after") == "1") == (reply.status == 503) or path == GRPC_PATH
        return Code(int(reply.getheader("grpc-status"))).name if path == GRPC_PATH else str(reply.status)


def test_each_outcome_has_the_listed_status_in_each_protocol(tmp_path):
    def send_all(times=(), body=None, **options):
        return [
            send(node, path, content_type, body or gzip.compress(encode(times)), **options)
            for path, content_type, encode in PROTOCOLS
        ]

    now = int(time.time())
    with Cluster(tmp_path, size=1, settings=("http.max_content_length=1mb",)) as cluster:
        (node,) = cluster.nodes
        node.sql("SET GLOBAL ingest.max_time_ahead = '1 hour'")
        node.sql("CREATE USER reader WITH (password = 'right')")
        found = [
            send_all([now]),
            send_all([now, now + 86_400]),
            send_all(body=b"not gzip"),
            # The failed logins of one name would be delayed more and more.
            [send(node, path, kind, b"", login=f"user{n}:wrong") for n, (path, kind, _) in enumerate(PROTOCOLS)],
            send_all([now], login="reader:right"),
            send_all(body=gzip.compress(bytes(2**21))),
            send_all([now], encoding="br"),
        ]
        denied_agent = send_all([now], login="reader:right", agent="Telegraf/1.37")
        for table in ("m", "samples", "logs"):
            node.sql(f'ALTER TABLE otel.{table} SET ("blocks.write" = true)')
        found.append(send_all([now]))
    assert found == [row[1 : 1 + len(PROTOCOLS)] for row in table_rows("docs/reference/agents.md", "Outcome")]
    assert denied_agent == found[-1]
