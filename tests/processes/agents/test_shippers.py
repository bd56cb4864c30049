"""Tests Loki's push API, Elasticsearch's ``_bulk`` and JSON lines against real nodes."""

import gzip
import http.client
import json
import random
import socket
from base64 import b64encode

import pytest

from harness import shippers
from tests import effort
from tests.processes.agents.test_otlp import NOW, NOW_MS, SPAN, TRACE, encode_logs, post, select, to_pairs
from tests.processes.web import request
from tests.telemetry.decoders.shippers.test_shippers import decode, make_document

pytestmark = pytest.mark.one_node


def send(node, schema, path, body, **headers):
    status, reply = request(node, "POST", f"/schemas/{schema}{path}", body, **headers)
    return status, json.loads(reply) if reply.startswith(b"{") else reply


def assert_kept(stored, sent):
    """Check that a value is stored. A key without a value may be left out."""
    if isinstance(sent, dict):
        assert stored.keys() >= {key for key in sent if sent[key] is not None}
        for key in sent:
            assert_kept(stored.get(key), sent[key])
    elif isinstance(sent, list):
        for one, other in zip(stored, sent, strict=True):
            assert_kept(one, other)
    else:
        assert stored == sent


def test_every_protocol_gives_the_row_that_otlp_gives(cluster):
    node = cluster.nodes[0]
    record = {
        "time_unix_nano": NOW + 1500,
        "severity_text": "warn",
        "severity_number": 13,
        "body": {"string_value": "disk is slow"},
        "attributes": to_pairs({"http.method": "GET"}),
        "trace_id": bytes.fromhex(TRACE),
        "span_id": bytes.fromhex(SPAN),
    }
    assert post(node, "logs", "same_row", encode_logs([record])) == (200, b"")
    fields = {"level": "warn", "http.method": "GET", "trace_id": TRACE, "span_id": SPAN}
    streams = [({"service.name": "shop"}, [(NOW + 1500, "disk is slow", fields)])]
    document = {
        "@timestamp": "2026-01-01T01:00:00.0000015+01:00",
        "message": "disk is slow",
        "log": {"level": "warn"},
        "http": {"method": "GET"},
        "service": {"name": "shop"},
        "trace": {"id": TRACE},
        "span.id": SPAN,
    }
    push, protobuf = "/loki/api/v1/push", shippers.encode_loki_protobuf(streams)
    assert send(node, "same_row", push, shippers.encode_loki_json(streams))[0] == 204
    assert send(node, "same_row", push, protobuf, Content_Type="application/x-protobuf")[0] == 204
    assert send(node, "same_row", "/elasticsearch/_bulk", shippers.encode_bulk([document]))[1]["errors"] is False
    lines = gzip.compress(shippers.encode_lines([document]))
    assert send(node, "same_row", "/jsonlines", lines, Content_Encoding="gzip") == (200, {"rowcount": 1})
    rows = [row | {"scope": None} for row in select(cluster.nodes[-1], "same_row.logs", "*")]
    assert rows == rows[:1] * 5
    counts = "SELECT protocol, sum(row_count) FROM sys.ingest_counts WHERE table_schema = 'same_row' GROUP BY 1"
    assert dict(node.sql(counts)["rows"]) == {"otlp": 1, "loki": 2, "elasticsearch": 1, "json_lines": 1}


@pytest.mark.parametrize("encoding", ["", "snappy", "gzip"])
def test_protobuf_is_read_whether_or_not_the_sender_names_snappy(cluster, encoding):
    body = shippers.encode_loki_protobuf([({"job": "a"}, [(NOW, encoding, {})])])
    headers = {"Content_Type": "application/x-protobuf", "Content_Encoding": encoding, "X_Scope_OrgID": "team"}
    body = gzip.compress(body) if encoding == "gzip" else body
    assert send(cluster.nodes[0], "snappy", "/loki/api/v1/push", body, **headers) == (204, b"")
    rows = select(cluster.nodes[0], "snappy.logs", "service, resource", f"WHERE body = '{encoding}'")
    assert rows == [{"service": "a", "resource": {"job": "a", "service.name": "a", "loki.tenant": "team"}}]


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=4))
def test_no_document_is_refused_for_its_keys_or_values(cluster, seed):
    node, chance, schema, sent = cluster.nodes[0], random.Random(seed), f"odd_documents_{seed}", []
    wide = {f"key{number}": number for number in range(1500)}
    for size, path in [
        (3, "/jsonlines"),
        (150, "/jsonlines"),
        (1, "/elasticsearch/_bulk"),
        (70, "/elasticsearch/_bulk"),
    ]:
        documents = [make_document(chance, len(sent) + index) for index in range(size)]
        documents[-1] |= wide if size == 70 else {}
        body = (shippers.encode_lines if path == "/jsonlines" else shippers.encode_bulk)(documents)
        status, reply = send(node, schema, path, body)
        assert (status, reply.get("errors", False)) == (200, False), reply.get("error", reply)
        sent += documents
    rows = select(node, f"{schema}.logs", "body, attributes, resource", "")
    assert sorted(row["body"] for row in rows) == sorted(f"line {number}" for number in range(len(sent)))
    decoded = {row["body"]: row for row in decode("lines", shippers.encode_lines(sent))[0]}
    for row in rows:
        assert_kept(row["attributes"], decoded[row["body"]]["attributes"])


def test_one_odd_value_among_many_of_the_known_types_is_noticed(cluster):
    node, usual = cluster.nodes[0], {"n": 1, "t": "a", "host": "a"}
    odd = [{}, {"n": "x"}, {"t": 5}, {"host": 5}, {"n": 2**64}, {"new": [1]}, {"n": 0.5}]
    for number, fields in enumerate(odd):
        documents = [usual] * 40 + [usual | fields | {"msg": f"odd {number}"}] + [usual] * 40
        assert send(node, "one_odd", "/jsonlines", shippers.encode_lines(documents))[0] == 200
    outputs = "attributes['n'] AS n, attributes['t'] AS t, resource['host'] AS host, attributes['new'] AS new"
    rows = select(node, "one_odd.logs", outputs, "WHERE NOT is_body_json ORDER BY body")
    without = {name: {key: value for key, value in usual.items() if key != name} for name in usual}
    assert rows == [usual, *map(without.get, ("n", "t", "host", "n")), usual | {"new": [1]}, usual | {"n": 0.5}]


def test_each_item_of_a_bulk_reply_says_what_became_of_its_action(cluster):
    node = cluster.nodes[0]
    node.sql("CREATE TABLE items.logs (body TEXT CHECK (body <> 'bad')) WITH (column_policy = 'dynamic')")
    good, bad = b'{"create":{"_id":"a"}}\n{"message":"good"}\n', b'{"index":{}}\n{"message":"bad"}\n'
    body = b'{"delete":{"_id":"1"}}\n' + bad * 30 + b'{"update":{"_id":"1"}}\n{"doc":{}}\n' + good + bad
    status, reply = send(node, "items", "/elasticsearch/app/_bulk", body)
    items = [(name, item["status"]) for one in reply["items"] for name, item in one.items()]
    assert (status, reply["errors"]) == (200, True)
    assert items == [("delete", 400), *[("index", 400)] * 30, ("update", 400), ("create", 201), ("index", 400)]
    assert "action delete" in reply["items"][0]["delete"]["error"]["reason"]
    assert select(node, "items.logs", "body", "") == [{"body": "good"}]
    entries = shippers.encode_loki_json([({}, [(NOW, "bad", {}), (NOW, "fine", {})])])
    assert send(node, "items", "/loki/api/v1/push", entries)[0] == 400
    assert send(node, "items", "/loki/api/v1/push", entries, User_Agent="Telegraf/1.37")[0] == 200
    assert send(node, "items", "/jsonlines", b'{"msg":"bad"}\n{"msg":"fine"}')[1]["rowcount"] == 1


def test_parameters_name_the_fields(cluster):
    node, path = cluster.nodes[0], "/jsonlines?time_field=at.s&time_unit=s&message_field=text&resource_fields=rack"
    body = b'{"at": {"s": 86400.5}, "text": "a", "message": "b", "rack": 4}'
    assert send(node, "named", path, body) == (200, {"rowcount": 1})
    assert select(node, "named.logs", "time, body, attributes, resource") == [
        {"time": 86_400_500, "body": "a", "attributes": {"message": "b"}, "resource": {"rack": 4}}
    ]
    assert send(node, "named", "/jsonlines?time_unit=weeks", body)[0] == 400
    assert send(node, "named", "/jsonlines", b"\x81\xa1a\x01", Content_Type="application/msgpack")[0] == 415


def test_senders_are_told_that_all_is_set_up_and_queries_are_refused_by_name(cluster):
    node = cluster.nodes[0]
    for path in ("", "/", "/_license", "/_xpack", "/_cluster/health", "/_cat/health", "/_ilm/policy/filebeat"):
        assert request(node, "GET", f"/elasticsearch{path}")[0] == 200, path
    for path in ("_index_template/filebeat-8", "_template/logstash", "_data_stream/a", "_ingest/pipeline/a", "app"):
        assert request(node, "HEAD", f"/elasticsearch/{path}") == (200, b"")
        more = b',"shards_acknowledged":true,"index":"app"' * (path == "app")
        assert request(node, "PUT", f"/elasticsearch/{path}", b"{}") == (200, b'{"acknowledged":true%b}' % more)
    for method, path in [("POST", "app/_search"), ("GET", "_search"), ("DELETE", "app"), ("POST", "a/b/1/_update")]:
        status, reply = request(node, method, f"/elasticsearch/{path}", b"{}")
        assert (status, f"{method} /{path} is not supported".encode() in reply) == (400, True)
    status, reply = request(node, "GET", "/loki/api/v1/query_range?query=1")
    assert (status, b"LogQL" in reply) == (400, True)
    document = json.dumps({"message": "alone", "time": NOW_MS}, indent=1).encode()
    for path in ("/system/events", "/app/_doc", "/app/_create/_a%2Fb"):
        assert send(node, "single", f"/elasticsearch{path}", document)[0] == 201
    assert select(node, "single.logs", "time, body") == [{"time": NOW_MS, "body": "alone"}] * 3


def test_replies_have_what_typed_clients_require_and_only_what_filter_path_names(cluster):
    node = cluster.nodes[0]
    reply = send(node, "filtered", "/elasticsearch/app/_doc", b"{}")[1]
    assert reply.keys() >= {"_id", "_index", "_version", "result", "_shards"}
    version = json.loads(request(node, "GET", "/elasticsearch?filter_path=version.build_*")[1])["version"]
    assert version.keys() == {"build_date", "build_flavor", "build_hash", "build_snapshot", "build_type"}
    body = b'{"index":{"pipeline":null},"attempts":0}\n{"message":"from winston"}\n{"delete":{}}\n'
    statuses = [{"index": {"status": 201}}, {"delete": {"status": 400}}]
    for path, expected in {
        "errors,items.*.status": {"errors": True, "items": statuses},
        "**.status,-items.delete": {"items": statuses[:1]},
        "items.**.type": {"items": [{"delete": {"error": {"type": "illegal_argument_exception"}}}]},
        "-took,-it*": {"errors": True},
        "errors.none": {},
    }.items():
        assert send(node, "filtered", f"/elasticsearch/_bulk?filter_path={path}", body) == (200, expected)


@pytest.mark.parametrize("count", [1, 300])
def test_skipped_repeats_are_counted_and_an_applications_date_makes_none(cluster, count):
    node, schema = cluster.nodes[0], f"repeats_{count}"
    for name in ("date", "time") * 3:
        body = shippers.encode_lines([{name: NOW + 1500, "message": f"paid {number}"} for number in range(count)])
        assert send(node, schema, "/jsonlines", body) == (200, {"rowcount": count})
    assert select(node, f"{schema}.logs", "count(*) AS n", "") == [{"n": 4 * count}]
    counts = node.sql(f"SELECT outcome, row_count FROM sys.ingest_counts WHERE table_schema = '{schema}'")["rows"]
    assert dict(counts) == {"accepted": 4 * count, "repeated": 2 * count}
    assert b"cratepy_ingest_repeated_rows_total{" in request(node, "GET", "/metrics")[1]


def test_bodies_are_not_read_if_the_setting_or_the_table_forbids_it(cluster):
    node, line = cluster.nodes[0], "level=warn status=502"

    def read(schema):
        assert send(node, schema, "/jsonlines", shippers.encode_lines([{"message": line}]))[0] == 200
        assert post(node, "logs", schema, encode_logs([{"body": {"string_value": line}}])) == (200, b"")
        return [row["attributes"] for row in select(node, f"{schema}.logs", "attributes")]

    assert read("read_bodies") == [{"status": 502}] * 2
    node.sql("CREATE TABLE strict_keys.logs (attributes OBJECT(STRICT)) WITH (column_policy = 'dynamic')")
    assert read("strict_keys") == [{}] * 2
    node.sql("SET GLOBAL ingest.read_log_bodies = false")
    try:
        assert read("unread_bodies") == [{}] * 2
    finally:
        node.sql("RESET GLOBAL ingest.read_log_bodies")


def test_rsyslog_gets_a_reply_that_it_cannot_take_for_a_delivery(cluster):
    node, body = cluster.nodes[0], shippers.encode_bulk([{"message": "a"}])
    node.sql("""CREATE TABLE blocked.logs (body TEXT) WITH ("blocks.write" = true)""")
    status, reply = send(node, "blocked", "/elasticsearch/_bulk", body)
    assert (status, reply["status"]) == (503, 503)
    with pytest.raises(http.client.IncompleteRead):
        send(node, "blocked", "/elasticsearch/_bulk", body, Accept="*/*", Content_Type="text/json; charset=utf-8")


def test_a_token_is_accepted_as_an_api_key_and_grants_no_more(cluster):
    node, body = cluster.nodes[0], shippers.encode_bulk([{"message": "a"}])
    node.sql("CREATE USER shipper")
    node.sql("GRANT INSERT ON SCHEMA keyed TO shipper")
    token = node.sql("CREATE TOKEN beats FOR shipper")["rows"][0][0]
    for key in (token, b64encode(f"shipper:{token}".encode()).decode()):
        assert send(node, "keyed", "/elasticsearch/_bulk", body, Authorization=f"ApiKey {key}")[1]["errors"] is False
        for path in ("/elasticsearch/_bulk", "/jsonlines", "/loki/api/v1/push"):
            assert send(node, "other", path, body, Authorization=f"ApiKey {key}")[0] == 403
    assert send(node, "keyed", "/elasticsearch/_bulk", body, Authorization=f"ApiKey {token}x")[0] == 401
    assert (
        send(node, "other", "/loki/api/v1/push", body, Authorization=f"Bearer {token}", User_Agent="promtail/3")[0]
        == 503
    )


def test_senders_of_other_protocols_are_counted(cluster):
    node = cluster.nodes[0]
    assert request(node, "POST", "/services/collector/event", b"{}", Authorization="Splunk 1")[0] == 401
    assert b"under /elasticsearch" in request(node, "POST", "/_bulk", b"{}")[1]
    assert request(node, "POST", "/anything", b"{}")[0] == 405
    streams = {
        "syslog": b"57 <13>1 2026-01-01T00:00:00Z host app - - - started\n",
        "beats": b"2W\0\0\0\x012C\0\0\0\0",
        "fluent_forward": b"\x93\xa3app\x01\x81\xa1a\x01",
        "tls": b"\x16\x03\x01\x02\0\x01\0\x01\xfc",
    }
    for first in streams.values():
        for port in (node.http_port, node.psql_port):
            with socket.create_connection((node.host, port), timeout=30) as connection:
                connection.sendall(first)
                connection.shutdown(socket.SHUT_WR)
                while connection.recv(1000):
                    pass
    counts = dict(
        node.sql("SELECT protocol, request_count FROM sys.ingest_counts WHERE reason = 'unsupported'")["rows"]
    )
    assert {name: counts.get(name) for name in streams} == dict.fromkeys(streams, 2)
    assert counts.keys() >= {"splunk", "elasticsearch", "unknown"}
