"""Tests the ids and points that OTLP's ``.proto`` files call invalid, in protobuf and in JSON."""

import json
import math
from base64 import b64encode

import pytest
from google.protobuf.json_format import ParseDict

from cratepy.protocols.decoding.decoded_rows import expand_rows
from cratepy.telemetry.decoders.otlp import decoder, validity
from tests.named_limits import limits

TRACE, SPAN = "ab" * 16, "cd" * 8
_KEYS = {
    "logs": (decoder.ExportLogsServiceRequest, "resourceLogs", "scopeLogs", "logRecords"),
    "traces": (decoder.ExportTraceServiceRequest, "resourceSpans", "scopeSpans", "spans"),
    "metrics": (decoder.ExportMetricsServiceRequest, "resourceMetrics", "scopeMetrics", "metrics"),
}


def _with_base64_ids(pairs):
    return {key: b64encode(bytes.fromhex(value)).decode() if key.endswith("Id") else value for key, value in pairs}


@pytest.fixture(params=["json", "protobuf", "protobuf in columns"])
def decode(request, monkeypatch):
    """Return a function that gives the rows and the outcome for some records."""
    monkeypatch.setattr(limits, "INGEST_COLUMNAR_LOGS_BYTES_MIN", 0 if "columns" in request.param else math.inf)

    def run(signal, *records):
        kind, resources, scopes, own = _KEYS[signal]
        body = json.dumps({resources: [{scopes: [{own: records}]}]}).encode()
        if request.param != "json":
            body = ParseDict(json.loads(body, object_pairs_hook=_with_base64_ids), kind()).SerializeToString()
        is_json = request.param == "json"
        batches, outcome = decoder.decode_export_request(body, signal=signal, is_json=is_json, schema="s", now_us=1)
        return [row for batch in batches for row in expand_rows(batch.rows).to_pylist()], outcome

    return run


@pytest.mark.parametrize(
    ("sent", "stored", "warns"),
    [
        ((TRACE, SPAN), (TRACE, SPAN), False),
        (("00" * 16, ""), (None, None), False),
        (("abcd", "ab"), (None, None), True),
        ((SPAN, TRACE), (None, None), True),
        ((TRACE, SPAN + "ef"), (TRACE, None), True),
    ],
)
def test_an_id_of_a_wrong_length_is_not_stored(decode, sent, stored, warns):
    ids = {"traceId": sent[0], "spanId": sent[1]}
    span = {"traceId": TRACE, "spanId": SPAN, "startTimeUnixNano": 1, "parentSpanId": sent[1], "links": [ids]}
    point = {"timeUnixNano": 1, "asInt": 1, "exemplars": [ids | {"asInt": 1}]}
    for signal, record, column in (
        ("logs", ids | {"timeUnixNano": 1}, None),
        ("traces", span, "links"),
        ("metrics", {"name": "m", "gauge": {"dataPoints": [point]}}, "exemplars"),
    ):
        (row,), outcome = decode(signal, record)
        found = row if column is None else json.loads(row[column])[0]
        assert (found.get("trace_id"), found.get("span_id")) == stored
        assert row.get("parent_span_id") == (stored[1] if signal == "traces" else None)
        assert (outcome.refused, outcome.warnings) == (0, [validity.INVALID_ID] * warns)


def _metric(kind, point, temporality=2):
    data = {"dataPoints": [point | {"timeUnixNano": 1}]}
    return {
        "name": kind,
        kind: data if kind in ("gauge", "summary") else data | {"aggregationTemporality": temporality},
    }


def _quantiles(*numbers):
    return {"quantileValues": [{"quantile": number} for number in numbers]}


@pytest.mark.parametrize(
    ("kind", "point"),
    [
        ("gauge", {}),
        ("sum", {}),
        ("histogram", {"count": 3, "bucketCounts": [1, 2], "explicitBounds": [1, 2, 3]}),
        ("histogram", {"count": 3, "bucketCounts": [1, 2]}),
        ("histogram", {"explicitBounds": [1]}),
        ("histogram", {"bucketCounts": [0, 0, 0], "explicitBounds": [2, 1]}),
        ("histogram", {"bucketCounts": [0, 0, 0], "explicitBounds": [1, 1]}),
        ("histogram", {"bucketCounts": [0, 0], "explicitBounds": ["NaN"]}),
        ("summary", _quantiles(0.5, 99)),
        ("summary", _quantiles("NaN")),
    ],
)
def test_an_invalid_point_is_rejected_alone_unless_it_ends_its_series(decode, kind, point):
    rows, outcome = decode("metrics", _metric(kind, point), _metric("gauge", {"asInt": 0}))
    assert ([row["value"] for row in rows], outcome.refused, outcome.errors[0][0]) == ([0], 1, 1)
    rows, outcome = decode("metrics", _metric(kind, point | {"flags": validity.NO_RECORDED_VALUE}))
    assert (len(rows), outcome.refused, outcome.warnings) == (1, 0, [])


@pytest.mark.parametrize(
    ("metric", "warning"),
    [
        (_metric("histogram", {"count": 3}), None),
        (_metric("histogram", {"count": 3, "bucketCounts": [3]}), None),
        (_metric("histogram", {"count": 4, "bucketCounts": [1, 2], "explicitBounds": [1]}), validity.WRONG_COUNT),
        (_metric("histogram", {"count": 4, "bucketCounts": [1, 2], "explicitBounds": [1, 2]}), validity.NO_LAST_BUCKET),
        (_metric("histogram", {"bucketCounts": [0, 0], "explicitBounds": [1, "Infinity"]}), validity.NO_LAST_BUCKET),
        (_metric("exponentialHistogram", {"count": 3, "zeroCount": 1, "negative": {"bucketCounts": [2]}}), None),
        (_metric("exponentialHistogram", {"count": 3, "positive": {"bucketCounts": [2]}}), validity.WRONG_COUNT),
        (_metric("summary", _quantiles(0, 1)), None),
        (_metric("summary", _quantiles(1, 0)), validity.UNORDERED_QUANTILES),
        (_metric("sum", {"asInt": 1}, temporality=0), validity.NO_TEMPORALITY),
        (_metric("gauge", {"asInt": 1, "exemplars": [{"traceId": TRACE}]}), validity.EMPTY_EXEMPLAR),
    ],
)
def test_a_point_with_a_lesser_fault_is_stored_with_a_warning(decode, metric, warning):
    (row,), outcome = decode("metrics", metric)
    assert (row.get("exemplars"), outcome.refused, outcome.warnings) == (None, 0, [warning] if warning else [])
