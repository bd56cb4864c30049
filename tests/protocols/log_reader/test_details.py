"""Tests which details a line gives, and that they change nothing by which a retry is recognized."""

import hashlib
import json
import random

import pytest
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

from cratepy.telemetry.decoders.otlp.decoder import decode_export_request
from cratepy.telemetry.ingest.retries import IdScope, make_record_ids
from harness import shippers
from tests.named_limits import limits
from tests.protocols.log_reader.detailed_lines import RSYSLOG_TIME, make_access_line, make_documents, make_traced_line
from tests.protocols.log_reader.logger_lines import ISO, LINES, LOCAL, make_line
from tests.protocols.log_reader.test_reader import decode_otlp
from tests.telemetry.decoders.shippers.test_shippers import DECODERS, NOW_NS, decode_one, make_target

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
SPAN = "00f067aa0ba902b7"
REQUEST = '[23/Mar/2026:09:00:01 +0000] "GET /a HTTP/1.1" 500 17'
RSYSLOG = {"host": "web1", "app": "pay"}


def encode_with_ids(documents):
    pairs = (({"create": {"_id": str(number)}}, document) for number, document in enumerate(documents))
    return shippers.encode_lines(line for pair in pairs for line in pair)


def make_request_with_ids():
    return encode_with_ids(make_documents(random.Random(1), 2000) + [{"message": make_line(name)} for name in LINES])


def test_records_with_ids_get_the_row_ids_of_release_0_4():
    """The digest was computed by that release. If it changes, a retry across an upgrade is stored twice."""
    (batch,), *_ = DECODERS["bulk"](make_request_with_ids(), make_target())
    ids = make_record_ids(batch, IdScope(user="crate", layout=(1, 1), unique="")).ids.to_pylist()
    assert hashlib.sha256(" ".join(ids).encode()).hexdigest()[:16] == "640f147b32acf45d"


@pytest.mark.parametrize(
    "line",
    [
        *(f"{ISO} connection failed: timeout", f"{RSYSLOG_TIME} Request failed: late", f"{ISO} INFO shop[7]: up"),
        *("Mar 23 09:00:01 ERROR shop: down", "Mar 23 09:00:01 Connection failed: late", '[a] "GET /" 200 1'),
        *(f"saw parent_trace_id={TRACE}", f"saw backtrace={TRACE}", f"saw trace_id={TRACE}0", f"saw {TRACE}"),
        *(f"saw trace_id={'0' * 32}", "saw dd.trace_id=1234567890123456", f"saw trace_id={TRACE[:24]}"),
        *("saw [1711184401000000,1711184401000001,1711184401000002]", f"saw traceId={TRACE}.12.3"),
        *('saw {"dd":{"trace_id":"1234567890123456"}}', f"ERROR bad line\nof input\n10.0.0.1 - - {REQUEST}"),
    ],
)
def test_a_similar_line_has_no_details(line):
    row = decode_one({"message": line})
    assert (row["attributes"], row["resource"], row.get("trace_id")) == ({}, {}, None)


@pytest.mark.parametrize(
    ("fields", "message", "text", "number"),
    [
        ({"severity": "notice"}, f"{LOCAL},120 ERROR declined", "notice", 17),
        ({"severity": "notice"}, f" {LOCAL},120 WARN slow", "notice", 13),
        ({"severity": "notice"}, ' {"level": 50}', "notice", 17),
        ({"severity": "notice"}, "level=error a=1", "notice", 17),
        ({"severity": "notice"}, "no ERROR here", "notice", 10),
        ({"severity": "notice", "severity_number": 11}, "ERROR declined", "notice", 11),
        ({"severity": "info", **RSYSLOG}, "ERROR declined", "info", 17),
        ({"severity": "crit", **RSYSLOG}, "INFO up", "crit", 18),
        ({"severity": "NOTICE", "facility": "user"}, "ERROR declined", "NOTICE", 17),
        ({"severity": "info", "programname": "pay"}, "ERROR declined", "info", 17),
        ({"PRIORITY": "6"}, "ERROR declined", "info", 17),
        ({"level": "info"}, "ERROR declined", "info", 9),
        ({"log": {"syslog": {"severity": {"code": 3}}}}, "declined", "err", 17),
    ],
)
def test_only_a_default_of_syslog_yields_to_the_level_of_its_line(fields, message, text, number):
    row = decode_one({"message": message, **fields})
    assert (row["severity_text"], row["severity_number"]) == (text, number)


@pytest.mark.parametrize(
    "form",
    [
        *("trace_id=0x{} span_id=0x{}", '"traceId" => "{}", "spanId" => "{}"', "traceId=00-{}-{}-01", "[{},{}]"),
        *("\x1b[36mtrace_id\x1b[0m=\x1b[35m{}\x1b[0m \x1b[2mspan_id=\x1b[0m{}", "mdc_trace_id={} mdc_span_id={}"),
    ],
)
def test_rarer_forms_of_ids_are_found(form):
    row = decode_one({"message": f"ERROR not paid {form.format(TRACE, SPAN)}"})
    assert (row["trace_id"], row["span_id"]) == (TRACE, SPAN)


@pytest.mark.parametrize(
    ("form", "address"),
    [
        *((form, "10.0.0.1") for form in ("INFO:access:{} - -", f"{LOCAL} INFO aiohttp.access {{}}", "{} -")),
        ("{} - [10.0.0.2] - -", "10.0.0.1"),
        ("{} - -", "::ffff:10.0.0.1"),
    ],
)
def test_the_words_of_a_logger_are_not_taken_for_the_client(form, address):
    fields = decode_one({"message": f"{form.format(address)} {REQUEST}"})["attributes"]
    assert (fields["remote_addr"], fields.get("remote_user"), fields["status"]) == (address, None, 500)


@pytest.mark.parametrize(
    ("header", "host", "service"), [("web1 ERROR:", "web1", None), ("dnsmasq[3]:", None, "dnsmasq")]
)
def test_a_header_of_syslog_may_lack_a_part(header, host, service):
    row = decode_one({"message": f"Mar 23 09:00:01 {header} down"})
    assert (row["resource"].get("host"), row.get("service")) == (host, service)


def test_details_replace_nothing_that_the_sender_says():
    access, fields = make_access_line(random.Random(0), f"?trace_id={TRACE}&")
    line = f"Mar 23 09:00:01 gate nginx: {access}"
    for message in (line, json.dumps({"log": f"{line}\n"})):
        row = decode_one({"message": message, "status": "ok", "trace_id": "ab" * 16, "host": "relay", "job": "tail"})
        assert row["attributes"].items() >= (fields | {"status": "ok", "host": "gate"}).items()
        assert (row["trace_id"], row["service"], row["resource"]["host"]) == ("ab" * 16, "tail", "relay")


def test_a_large_request_of_otlp_gets_the_ids_that_its_records_lack():
    chance = random.Random(0)
    records, expected = [], []
    for _ in range(900):
        line, fields = make_traced_line(chance, "paid")
        given, trace_id = chance.choice(
            [({}, fields["trace_id"]), ({"trace_id": bytes.fromhex(TRACE)}, TRACE), ({"severity_number": 9}, None)]
        )
        records.append({"time_unix_nano": NOW_NS, "body": {"string_value": line}, **given})
        expected.append(trace_id)
    assert [row["trace_id"] for row in decode_otlp(records)] == expected


def test_both_decoders_of_otlp_give_the_same_details(monkeypatch):
    chance = random.Random(0)
    pairs = [{"key": key, "value": {"string_value": "given"}} for key in ("service.name", "host", "status")]
    groups = []
    for count in range(3):
        lines = [document["message"] for document in make_documents(chance, 150)] + list(map(make_line, LINES))
        bodies = [{"string_value": line} for line in lines] + [{"kvlist_value": {"values": pairs}}, {}]
        records = [{"time_unix_nano": NOW_NS, "body": body, "attributes": chance.sample(pairs, 1)} for body in bodies]
        groups.append({"resource": {"attributes": pairs[:count]}, "scope_logs": [{"log_records": records}]})
    body = ExportLogsServiceRequest(resource_logs=groups).SerializeToString()

    def decode():
        return decode_export_request(body, signal="logs", is_json=False, schema="s", now_us=NOW_NS // 1000)[0][0]

    by_columns = decode()
    monkeypatch.setattr(limits, "INGEST_COLUMNAR_LOGS_BYTES_MIN", len(body) + 1)
    by_records = decode()
    assert by_records.flat is None
    assert by_columns.rows.to_pylist() == by_records.rows.to_pylist()
    for name in ("attributes", "resource"):
        objects = list(map(json.loads, by_columns.rows[name].to_pylist()))
        described = {(key, type(value)) for example in by_columns.flat.examples[name] for key, value in example.items()}
        assert {(key, type(value)) for fields in objects for key, value in fields.items()} == described
        assert by_columns.flat.keys[name] == set().union(*objects)
