"""Tests with real nodes that a retry stores its log records once, in every protocol."""

from __future__ import annotations

import gzip
import json
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPException
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from cratepy.telemetry.decoders.otlp.grpc import Code
from harness import shippers
from harness.grpc_client import METHODS, GrpcClient, frame_message
from harness.processes import Cluster, Node, polls
from tests.processes.agents.test_otlp import PROTOBUF, encode_logs
from tests.processes.waiting import wait_until_green
from tests.processes.web import request

SECOND_NS = 1_767_225_600 * 10**9
FINE_NS = SECOND_NS + 123_456_789
JSON = "application/json"

#: A time in nanoseconds and a text for each record.
Lines = list[tuple[int, str]]


def list_documents(lines: Lines) -> list[dict[str, object]]:
    return [{"time": time_ns, "message": line} for time_ns, line in lines]


def list_streams(lines: Lines) -> list[shippers.Stream]:
    return [({"app": "shop"}, [(time_ns, line, {}) for time_ns, line in lines])]


def encode_otlp(lines: Lines) -> bytes:
    return encode_logs([{"time_unix_nano": time_ns, "body": {"string_value": line}} for time_ns, line in lines])


PROTOCOLS: dict[str, tuple[str, str, Callable[[Lines], bytes]]] = {
    "otlp": ("/v1/logs", PROTOBUF, encode_otlp),
    "loki": ("/loki/api/v1/push", PROTOBUF, lambda lines: shippers.encode_loki_protobuf(list_streams(lines))),
    "loki_json": ("/loki/api/v1/push", JSON, lambda lines: shippers.encode_loki_json(list_streams(lines))),
    "bulk": ("/elasticsearch/_bulk", JSON, lambda lines: shippers.encode_bulk(list_documents(lines))),
    "json_lines": ("/jsonlines", JSON, lambda lines: shippers.encode_lines(list_documents(lines))),
}


def send(node: Node, protocol: str, schema: str, lines: Lines, *, is_zipped: bool = False) -> tuple[int, bytes]:
    path, content_type, encode = PROTOCOLS[protocol]
    body, more = (gzip.compress(encode(lines)), {"Content_Encoding": "gzip"}) if is_zipped else (encode(lines), {})
    return request(node, "POST", f"{path}?schema={schema}", body, Content_Type=content_type, **more)


def count_lines(node: Node, schema: str) -> dict[str, int]:
    node.sql(f"REFRESH TABLE {schema}.logs")
    return dict(node.sql(f"SELECT body, count(*) FROM {schema}.logs GROUP BY 1")["rows"])


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_concurrent_and_later_attempts_on_all_nodes_store_a_request_once(cluster: Cluster, protocol: str) -> None:
    first, schema = cluster.nodes[0], "retried"
    many = [(FINE_NS + number // 2, f"{protocol} {number // 2}") for number in range(800)]
    few, coarse = [(FINE_NS, f"{protocol} few")] * 2, [(SECOND_NS, f"{protocol} coarse")]
    with ThreadPoolExecutor() as threads:
        for lines in (many, few, coarse):
            attempts = [threads.submit(send, node, protocol, schema, lines) for node in cluster.nodes]
            assert all(attempt.result()[0] < 300 for attempt in attempts)
    first.sql(f"REFRESH TABLE {schema}.logs")
    first.sql(f"DELETE FROM {schema}.logs WHERE body LIKE '{protocol} %7'")
    for lines in (many, few):
        assert send(cluster.nodes[1], protocol, schema, lines, is_zipped=True)[0] < 300
    stored = {line: count for line, count in count_lines(first, schema).items() if line.startswith(f"{protocol} ")}
    assert stored == Counter(line for _, line in many + few + coarse * 3)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_the_reply_says_that_records_were_taken_for_repeats(cluster: Cluster, protocol: str) -> None:
    (path, content_type, encode), node = PROTOCOLS[protocol], cluster.nodes[0]
    url, body = (
        f"http://{node.host}:{node.http_port}{path}?schema=retried",
        encode([(FINE_NS, f"warned {protocol}")] * 2),
    )
    for expected in (None, '299 - "Records that repeat an earlier request were not stored again: 2"'):
        with urlopen(Request(url, body, {"Content-Type": content_type})) as reply:
            assert reply.headers["warning"] == expected


def test_a_request_over_grpc_is_recognized_there_and_over_http(cluster: Cluster) -> None:
    lines = [(FINE_NS, "over grpc")]
    for node in cluster.nodes[:2]:
        with closing(GrpcClient(node.host, node.http_port)) as client:
            answer = client.call(METHODS["logs"], frame_message(encode_otlp(lines)), {"default-schema": "retried"})
            assert answer.code == Code.OK
    assert send(cluster.nodes[2], "otlp", "retried", lines)[0] == 200
    assert count_lines(cluster.nodes[0], "retried")["over grpc"] == 1


def test_ids_of_bulk_identify_records_in_other_requests_but_never_hide_other_values(cluster: Cluster) -> None:
    def create(node: Node, *records: tuple[str | None, str], index: str = "app") -> None:
        pairs = [({"create": {"_id": own, "_index": index}}, {"message": line}) for own, line in records]
        body = shippers.encode_lines(line for pair in pairs for line in pair)
        status, reply = request(node, "POST", "/schemas/retried/elasticsearch/_bulk", body, Content_Type=JSON)
        assert status == 200
        assert [item["create"]["status"] for item in json.loads(reply)["items"]] == [201] * len(records)

    create(cluster.nodes[0], ("1", "once"), ("2", "two ids"), (None, "no id"), ("4", "two indexes"))
    create(cluster.nodes[1], (None, "no id"), ("3", "two ids"), ("1", "once"), ("2", "reused id"))
    create(cluster.nodes[2], ("4", "two indexes"), index="other")
    for path, line in [("_doc/5", "document with id"), ("_doc", "document without id")] * 2:
        body = json.dumps({"time": FINE_NS, "message": line}).encode()
        assert request(cluster.nodes[0], "POST", f"/schemas/retried/elasticsearch/app/{path}", body)[0] == 201
    once = dict.fromkeys(("once", "reused id", "document with id"), 1)
    twice = dict.fromkeys(("two ids", "no id", "two indexes", "document without id"), 2)
    assert count_lines(cluster.nodes[0], "retried").items() >= (once | twice).items()


@pytest.mark.parametrize(
    ("protocol", "headers"),
    [
        ("bulk", {"Accept": "*/*", "Content_Type": "text/json; charset=utf-8"}),
        ("json_lines", {"User_Agent": "syslog-ng 3.38.1/libcurl 7.88.1"}),
    ],
)
def test_one_time_proves_no_retry_for_rsyslog_and_syslog_ng(
    cluster: Cluster, protocol: str, headers: dict[str, str]
) -> None:
    path, _, encode = PROTOCOLS[protocol]
    one, two = f"one time, {protocol}", f"two times, {protocol}"
    for lines in [[(FINE_NS, one)] * 3, [(FINE_NS, two), (FINE_NS + 1000, two)]] * 2:
        assert request(cluster.nodes[0], "POST", f"/schemas/retried{path}", encode(lines), **headers)[0] == 200
    assert count_lines(cluster.nodes[0], "retried").items() >= {one: 6, two: 2}.items()


def test_an_equal_body_of_another_tenant_is_no_retry(cluster: Cluster) -> None:
    body = shippers.encode_loki_json(list_streams([(FINE_NS, "two tenants")]))
    for tenant in "aba":
        reply = request(cluster.nodes[0], "POST", "/schemas/retried/loki/api/v1/push", body, X_Scope_OrgID=tenant)
        assert reply[0] == 204
    assert count_lines(cluster.nodes[0], "retried")["two tenants"] == 2


@pytest.mark.long
def test_retries_through_killed_nodes_store_every_line_once(tmp_path: Path) -> None:
    sent, is_over = list[tuple[str, Lines]](), False

    def deliver(protocol: str, lines: Lines) -> None:
        for attempt, _ in enumerate(polls(120), len(sent)):
            with suppress(OSError, HTTPException):
                if send(cluster.node(attempt), protocol, "otel", lines)[0] < 300:
                    return
        raise AssertionError("no node takes the request")

    def keep_sending(protocol: str) -> None:
        while not is_over:
            lines = [(FINE_NS + len(sent) * 10**9, f"{protocol} {len(sent)} {number // 2}") for number in range(100)]
            sent.append((protocol, lines))
            deliver(protocol, lines)

    with Cluster(tmp_path) as cluster, ThreadPoolExecutor(len(PROTOCOLS)) as threads:
        cluster.nodes[0].sql("SET GLOBAL ingest.number_of_shards = 0")
        senders = [threads.submit(keep_sending, protocol) for protocol in PROTOCOLS]
        try:
            for node in cluster.nodes:
                wanted = len(sent) + 20
                assert any(len(sent) > wanted for _ in polls(120))
                wait_until_green(node)
                node.kill()
                node.start()
                assert any(node.is_ready() for _ in polls(120))
        finally:
            is_over = True
        for sender in senders:
            sender.result()
        wait_until_green(cluster.nodes[0])
        cluster.nodes[0].sql("OPTIMIZE TABLE otel.logs WITH (max_num_segments = 1)")
        for protocol, lines in sent[::7]:
            deliver(protocol, lines)
        assert count_lines(cluster.nodes[0], "otel") == Counter(line for _, lines in sent for _, line in lines)
