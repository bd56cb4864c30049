"""Tests that a bad record costs no other record, and that a body of another kind is not acknowledged."""

import contextlib
import json
import struct
from functools import partial

import pytest

from cratepy.errors import BadRequest
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.decoded_rows import expand_rows
from cratepy.protocols.decoding.invalid_text import REPAIR_WARNING, repair_json, repair_utf8
from cratepy.protocols.http.requests import BodyRefused
from cratepy.telemetry.decoders.otlp.decoder import decode_export_request
from cratepy.telemetry.decoders.prometheus.remote_read import decode_read_request
from cratepy.telemetry.decoders.prometheus.remote_write import decode_write_request
from harness.prometheus import encode_fields as fields
from harness.prometheus import encode_query, encode_references, encode_series, encode_version_2
from tests.named_limits import limits

NOW_NS = 1_767_225_600 * 10**9
decode_otlp = partial(decode_export_request, schema="s", now_us=0, is_json=False)
decode_write = partial(decode_write_request, schema="s")


@pytest.fixture(autouse=True, params=[64 * 1024, 40], ids=["whole", "in runs"])
def _chunk_bytes(request, monkeypatch):
    monkeypatch.setattr(limits, "INGEST_PARSE_CHUNK_BYTES", request.param)


def fixed(number, value=NOW_NS):
    return bytes([number << 3 | 1]) + struct.pack("<Q", value)


def pair(key, value):
    return fields((1, key), (2, fields((1, value))))


def export(*records, resource=b""):
    """Encode a request of any signal. The resource follows its scopes, which protobuf allows."""
    return fields((1, fields((2, fields(*((2, one) for one in records))), (1, resource))))


def log(body, more=b""):
    return fixed(1) + fields((5, fields((1, body)))) + more


def span(name="GET"):
    return fields((1, b"\xf1" * 16), (2, b"\xf2" * 8), (5, name)) + fixed(7)


def metric(*points, name="m", kind=5, temporality=0):
    data = fields(*((1, one) for one in points), *([(2, temporality)] if temporality else []))
    return fields((1, name), (kind, data))


def point(value, nanos=0, more=b""):
    return fixed(3, NOW_NS + nanos) + fields((4, float(value))) + more


def column(decoded, name, index=0):
    return expand_rows(decoded[0][index].rows)[name].to_pylist()


def test_invalid_text_is_repaired_in_any_string_of_otlp():
    records = [log("good"), log(b"caf\xe9 \xc3\xa9", fields((6, pair(b"k\xff", b"\xc3")))), log("last")]
    decoded = decode_otlp(export(*records, resource=fields((1, pair("service.name", b"\x80")))), signal="logs")
    assert column(decoded, "body") == ["good", "caf\ufffdE9 é", "last"]
    assert json.loads(column(decoded, "attributes")[1]) == {"k\ufffdFF": "\ufffdC3"}
    assert column(decoded, "service") == ["\ufffd80"] * 3
    assert (decoded[1].refused, decoded[1].warnings) == (0, [REPAIR_WARNING])
    decoded = decode_otlp(export(span(b"\xfe")), signal="traces")
    assert (column(decoded, "name"), column(decoded, "span_id")) == (["\ufffdFE"], ["f2" * 8])
    assert decode_otlp(export(log("é")), signal="logs")[1].warnings == []


def test_series_that_differ_only_in_invalid_bytes_stay_different():
    texts = [b"a\xe8", b"a\xe9", "a\ufffd", "a\\xe9", "a"]
    first = decode_write(b"".join(encode_series({"l": text}, [(1, 1)]) for text in texts))
    series = [encode_references(1, 2 + index) + fields((2, fields((2, 1)))) for index in range(len(texts))]
    second = decode_write(encode_version_2(["", "l", *texts], *series), version=2)
    assert column(first, "series_id") == column(second, "series_id")
    assert first[1].warnings == second[1].warnings == [REPAIR_WARNING]
    third = decode_otlp(export(*(metric(point(1), name=text) for text in texts)), signal="metrics")
    assert len(set(column(first, "series_id"))) == len(set(column(third, "series_id"))) == len(texts)
    assert column(decode_write(fields((3, fields((2, "m"), (4, b"\xb5s"))))), "help") == ["\ufffdB5s"]
    assert decode_read_request(encode_query(0, 1, [("l", "=", b"a\xe9")]))[0].matchers[0].value == "a\ufffdE9"


def test_repairs_keep_valid_text():
    valid = "€".encode() * 50_000
    assert repair_utf8(valid, Allowance()) is valid
    assert repair_utf8(valid + b"\xe2\x82", Allowance()) == valid + "\ufffdE2\ufffd82".encode()
    text = rb'"\ud83d\ude00 \\ud800 \ud800 \uDC00\ud83d\ud83d\ude00 ' + b'\xe9"'
    assert json.loads(repair_json(text, Allowance())) == "😀 \\ud800 \ufffdD800 \ufffdDC00\ufffdD83D😀 \ufffdE9"


def test_a_damaged_record_or_resource_is_refused_alone():
    nested = fields((1, "x"))
    for _ in range(60):
        nested = fields((5, fields((1, nested))))
    body = export(log("a"), b"\x2a\x7f", fields((5, nested)), log("b")) + export(log("c"), log("d"), resource=b"\x0a")
    decoded = decode_otlp(body + fields((1, b"\xff")) + export(log("e")), signal="logs")
    assert column(decoded, "body") == ["a", "b", "e"]
    assert [position for position, _ in decoded[1].errors] == [2, 3, 5, 6, 7]
    decoded = decode_otlp(export(metric(point(1), b"\x19", point(2, 1000))), signal="metrics")
    assert (column(decoded, "value"), decoded[1].refused) == ([1, 2], 1)
    decoded = decode_write(fields((1, b"\x0a\x09")) + encode_series({"a": "b"}, [(1, 7)]))
    assert (column(decoded, "value"), decoded[1].refused) == ([7], 1)


def test_a_record_of_json_with_a_wrong_value_is_refused_alone():
    records = [{"body": {"stringValue": "\ud800"}}, {"traceId": "xyz"}, {"body": "text"}, 5, {"timeUnixNano": "soon"}]
    records.append({"body": {"stringValue": "BYTE"}})
    body = json.dumps({"resourceLogs": [{"scope_logs": [{"logRecords": records}]}]}).encode().replace(b"BYTE", b"\xe9")
    decoded = decode_otlp(body, signal="logs", is_json=True)
    assert column(decoded, "body") == ["\ufffdD800", "\ufffdE9"]
    assert (decoded[1].refused, decoded[1].warnings) == (4, [REPAIR_WARNING])


def test_a_series_of_version_2_with_bad_references_is_refused_alone():
    sample = fields((2, fields((1, 1.0), (2, 1))))
    series = [encode_references(*indexes) + sample for indexes in ((1, 9), (1,), (1, 2, 1, 2), (), (1, 2))]
    decoded = decode_write(encode_version_2([], *series) + encode_version_2(["", "a", "b"]), version=2)
    assert (column(decoded, "labels"), decoded[1].refused) == (['{"a":"b"}'], 4)


RESOURCE = fields((1, pair("service.name", "shop")))
BODIES = {
    "logs": [export(log("a line"), resource=RESOURCE), export(fixed(11) + fields((5, fields((1, "a line")))))],
    "traces": [export(span(), resource=RESOURCE), export(span(""))],
    "metrics": [export(metric(point(1), kind=kind), resource=RESOURCE) for kind in (5, 7)],
    "write": [encode_series({"__name__": "up", "job": "node"}, [(10**12, 1)])],
    "write 2.0": [encode_version_2(["", "a", "b"], encode_references(1, 2) + fields((2, fields((2, 10**12)))))],
    "read": [encode_query(10**12, 10**12, matchers) for matchers in ([], [("job", "=", "node")])],
}
DECODERS = {signal: partial(decode_otlp, signal=signal) for signal in ("logs", "traces", "metrics")} | {
    "write": decode_write,
    "write 2.0": partial(decode_write, version=2),
    "read": decode_read_request,
}


@pytest.mark.parametrize("receiver", DECODERS)
def test_a_body_for_another_endpoint_is_an_error(receiver):
    for kind, bodies in BODIES.items():
        for body in bodies:
            if kind == receiver:
                DECODERS[receiver](body)
            elif receiver == "write" and kind != "write 2.0":
                # A refused sample gives the whole request the status 400.
                with contextlib.suppress(BadRequest):
                    batches, outcome = decode_write(body)
                    assert (batches, outcome.refused > 0) == ([], True)
            else:
                with pytest.raises((BadRequest, BodyRefused)):
                    DECODERS[receiver](body)


def test_json_for_another_endpoint_is_an_error():
    for body in (b'{"resourceSpans": [{}]}', b'{"message": "hello"}'):
        with pytest.raises(BadRequest, match="Check the URL"):
            decode_otlp(body, signal="logs", is_json=True)
    for body in (b"", b" { } ", b'{"resourceLogs": [], "later": 1}', b'{"resource_logs": null}'):
        assert decode_otlp(body, signal="logs", is_json=True)[0] == []


def test_records_that_the_key_cannot_tell_apart_are_refused_unless_they_are_equal():
    nan = float("nan")
    body = encode_series({"a": "b"}, [(1, 1), (1, 2), (1, 1), (2, nan), (2, nan)])
    assert [position for position, _ in decode_write(body)[1].errors] == [2]
    assert decode_write(body, keys={"samples": ()})[1].refused == 0
    assert decode_otlp(export(span(), span(), span("PUT")), signal="traces")[1].refused == 1
    assert column(decode_otlp(export(log("a"), log("a")), signal="logs"), "body") == ["a", "a"]
    deltas = export(metric(point(1, 100), point(1, 700), point(2, 700), kind=7, temporality=1))
    assert decode_otlp(deltas, signal="metrics")[1].refused == 0
    old_key = {"metrics": ("series_id", "time", "time_partition")}
    assert decode_otlp(deltas, signal="metrics", keys=old_key)[1].refused == 2


def test_a_point_id_never_changes():
    body = export(metric(point(1, 100), kind=7, temporality=1), metric(point(1, 2345)))
    assert column(decode_otlp(body, signal="metrics"), "point_id") == [-9010664508868106234, 345]
