"""Tests the decoders of Prometheus and OTLP with damaged and oversized requests."""

import json
import random
from functools import partial

import pyarrow as pa
import pytest
from google.protobuf import json_format
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from cratepy.errors import BadRequest, BodyTooLarge
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.decoded_rows import expand_rows
from cratepy.protocols.http.requests import BodyRefused
from cratepy.telemetry.decoders.compression import decompress
from cratepy.telemetry.decoders.otlp import attributes as otlp_attributes
from cratepy.telemetry.decoders.otlp.decoder import decode_export_request
from cratepy.telemetry.decoders.prometheus.messages import ReadRequest, ReadResponse, WriteRequest
from cratepy.telemetry.decoders.prometheus.remote_read import ResponseBuilder, decode_read_request
from cratepy.telemetry.decoders.prometheus.remote_write import decode_write_request
from cratepy.telemetry.decoders.series_cache import SeriesCache
from harness.prometheus import STALE, encode_fields, encode_query, encode_series
from tests import effort
from tests.named_limits import limits

SIGNALS = {
    "logs": ExportLogsServiceRequest,
    "traces": ExportTraceServiceRequest,
    "metrics": ExportMetricsServiceRequest,
}
decode_otlp = partial(decode_export_request, schema="s", now_us=0)
decode_write = partial(decode_write_request, schema="s")


def fill(message, chance, depth=0):
    """Give most fields of a message random values, many of them extreme."""
    for field in message.DESCRIPTOR.fields:
        if chance.random() < 0.2 or depth > 8 or field.name == "series_of_version_2":
            continue
        target = getattr(message, field.name)
        for _ in range(chance.randint(1, 2) if field.is_repeated else 1):
            if field.message_type is not None:
                fill(target.add() if field.is_repeated else target, chance, depth + 1)
            elif field.is_repeated:
                target.append(choose_scalar(field, chance))
            else:
                setattr(message, field.name, choose_scalar(field, chance))
    return message


def choose_scalar(field, chance):
    if field.type == field.TYPE_BYTES:
        return chance.randbytes(chance.choice([3, *[16 if field.name == "trace_id" else 8] * 4]))
    choices = {
        field.CPPTYPE_STRING: ["", "a", "b", "__name__", "service.name", "\0'\"é", "(", ".*"],
        field.CPPTYPE_BOOL: [False, True],
        field.CPPTYPE_DOUBLE: [0.0, 0.5, STALE, float("inf")],
        field.CPPTYPE_ENUM: [0, 1, 99, -1],
        field.CPPTYPE_INT32: [0, 1, 2, 3, -(2**31), 2**31 - 1],
        field.CPPTYPE_UINT32: [0, 1, 2, 2**32 - 1],
        field.CPPTYPE_INT64: [0, 1, 10**12, -(2**63), 2**63 - 1],
        field.CPPTYPE_UINT64: [0, 1, 10**18, 2**64 - 1],
    }
    return chance.choice(choices[field.cpp_type])


def check(decode, body):
    """Assert that a body is refused as the sender's fault, or gives valid batches."""
    try:
        decoded = decode(body)
    except (BadRequest, BodyRefused) as error:
        str(error).encode(errors="replace")
        return
    for batch in decoded[0] if isinstance(decoded, tuple) else ():
        expand_rows(batch.rows).validate(full=True)
        assert len(batch.positions) == batch.rows.num_rows


@pytest.mark.parametrize(
    ("message_class", "decode"),
    [
        (WriteRequest, decode_write),
        (ReadRequest, decode_read_request),
        *((message_class, partial(decode_otlp, signal=name, is_json=False)) for name, message_class in SIGNALS.items()),
    ],
)
def test_random_and_damaged_messages_are_decoded_or_refused(message_class, decode):
    chance = random.Random(effort.seed(1))
    for _ in range(20):
        body = bytearray(fill(message_class(), chance).SerializeToString() or b"\0")
        for _ in range(4):
            check(decode, bytes(body))
            body[chance.randrange(len(body))] = chance.randrange(256)


def walk(value):
    """Yield each container of a JSON document with each of its keys or indexes."""
    for key in list(value) if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
        yield value, key
        yield from walk(value[key])


@pytest.mark.parametrize("signal", SIGNALS)
def test_json_with_a_value_of_the_wrong_type_is_decoded_or_refused(signal):
    chance, decode = random.Random(effort.seed(2)), partial(decode_otlp, signal=signal, is_json=True)
    wrong = [None, True, -1, 10**400, 1e999, 0.5, "", "é", "\ud800", [], [None], [[]], {}, {"\ud800": 1}, {"[a]": 1}]
    for _ in range(30):
        document = json_format.MessageToDict(fill(SIGNALS[signal](), chance, depth=4), use_integers_for_enums=True)
        places = list(walk(document))
        for container, key in places:
            if str(key).endswith("Id"):
                container[key] = "ab" * (16 if key == "traceId" else 8)
        decode(json.dumps(document).encode())
        for container, key in chance.sample(places, min(1, len(places))):
            container[key] = chance.choice(wrong)
        check(decode, json.dumps(document).encode())
    for body in (
        b"[]",
        b'{"resourceLogs": ["a"], "resourceSpans": [[]], "resourceMetrics": [1]}',
        b"\xff",
        b"[" * 100_000,
        b'{"a":' * 100_000,
    ):
        with pytest.raises(BadRequest):
            decode(body)


def test_labels_that_many_samples_share_are_not_expanded():
    ((batch,), _) = decode_write(encode_series({"long": "x" * 100_000}, [(time, 0) for time in range(1000)]))
    assert batch.rows.num_rows == 1000
    assert expand_rows(batch.rows).nbytes < 200_000


def test_a_series_id_never_changes():
    ((batch,), _) = decode_write(encode_series({"job": "a", "__name__": "up"}, [(0, 0)]))
    assert expand_rows(batch.rows)["series_id"].to_pylist() == [1028227663209159562]
    metric = {"name": "m", "gauge": {"dataPoints": [{"timeUnixNano": 1, "asInt": 0}]}}
    body = json.dumps({"resourceMetrics": [{"scopeMetrics": [{"metrics": [metric]}]}]}).encode()
    ((batch,), _) = decode_otlp(body, signal="metrics", is_json=True)
    assert expand_rows(batch.rows)["series_id"].to_pylist() == [1385018509840768828]


def test_a_metric_of_an_unknown_kind_gets_a_warning():
    body = json.dumps({"resourceMetrics": [{"scopeMetrics": [{"metrics": [{"name": "m", "sketch": {}}]}]}]}).encode()
    assert decode_otlp(body, signal="metrics", is_json=True)[1].warnings == ["Metric 'm' has no data of a known kind"]


def test_a_request_has_a_limited_number_of_records_and_matchers(monkeypatch):
    monkeypatch.setattr(limits, "INGEST_RECORDS_MAX", 2)
    decode_write(encode_series({"a": "b"}, [(0, 0)] * 2))
    for labels in ({"a": "b"}, {}):
        with pytest.raises(BodyTooLarge):
            decode_write(encode_series(labels, [(0, 0)] * 3))
    with pytest.raises(BadRequest, match="matchers"):
        decode_read_request(encode_query(0, 1, []) * (limits.REMOTE_READ_MATCHERS_MAX + 1))
    with pytest.raises(BadRequest, match="SAMPLES"):
        decode_read_request(encode_fields((2, 1)))


def build_rows(*labels):
    """Return rows for a response, with one sample for each text of labels. They say that their NaN is stale."""
    count = len(labels)
    columns = [["m"] * count, labels, range(count), [float("nan")] * count, [True] * count]
    return pa.record_batch(list(map(pa.array, columns)), names=list("abcde"))


@pytest.mark.parametrize(
    ("limit", "value"),
    [("REMOTE_READ_SAMPLES_MAX", 2), ("REMOTE_READ_SERIES_MAX", 2), ("REMOTE_READ_LABEL_BYTES_MAX", 20)],
)
def test_the_limits_of_a_response_count_all_its_queries(monkeypatch, limit, value):
    monkeypatch.setattr(limits, limit, value)
    response = ResponseBuilder()
    response.add_rows(build_rows('{"a":"1"}', '{"a":"2"}'))
    response.finish_query()
    with pytest.raises(BadRequest, match=f"more than {value} "):
        response.add_rows(build_rows('{"a":"1"}'))


def test_rows_that_a_user_has_written_are_grouped_by_the_meaning_of_their_labels():
    response = ResponseBuilder()
    response.add_rows(build_rows('{"b":"x","a":1}', '{"a":"1","b":"x","c":"","d":null}'))
    response.finish_query()
    expected = encode_series({"__name__": "m", "a": "1", "b": "x"}, [(0, STALE), (1, STALE)])
    found = decompress(response.encode(), "snappy", bytes_max=1000)
    assert found == ReadResponse.FromString(encode_fields((1, expected))).SerializeToString()


def test_cached_attributes_are_those_of_points_that_are_converted_one_by_one(monkeypatch):
    def describe(body, **options):
        allowance = Allowance()
        batches, outcome = decode_otlp(body, signal="metrics", is_json=False, allowance=allowance, **options)
        rows = [
            repr((one.view(pa.int64()) if pa.types.is_timestamp(one.type) else one).to_pylist())
            for batch in batches
            for one in expand_rows(batch.rows)
        ]
        return rows, outcome.refused, allowance.used_bytes

    chance, large = random.Random(effort.seed(7)), SeriesCache(10 * limits.MIB)
    small = SeriesCache(50 * limits.KIB)
    for _ in range(effort.choose(short=8, long=500)):
        body = fill(ExportMetricsServiceRequest(), chance).SerializeToString()
        monkeypatch.setattr(otlp_attributes, "_CACHED_POINTS_MIN", 10**9)
        expected = describe(body)
        monkeypatch.setattr(otlp_attributes, "_CACHED_POINTS_MIN", 1)
        monkeypatch.setattr(limits, "FEW_ROWS_MAX", chance.choice([0, 64]))
        assert [describe(body, cache=cache.for_user("u")) for cache in (large, large, small)] == [expected] * 3
    assert large.size
