"""Decodes a request of Prometheus' remote write 1.0 into rows for samples, native histograms, exemplars and metadata.

The source is the "Prometheus Remote-Write 1.0 specification". As in Prometheus, the order of labels does not matter,
and a label with an empty value is the same as no label.
"""

from __future__ import annotations

from itertools import accumulate
from typing import Any, Final

import pyarrow as pa

from cratepy.protocols.http.requests import BodyRefused, Refusal
from cratepy.protocols.ingest.batches import OnDuplicate, Outcome, TableBatch, series_id
from cratepy.protocols.ingest.fixed_tables import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    DOUBLES,
    INTEGER,
    OBJECT,
    TEXT,
    TIME,
    ColumnType,
    FixedTable,
    InvalidRecord,
    RecordCollector,
    Row,
    encode_json,
    name_enum,
)
from cratepy.protocols.ingest.prometheus_messages import (
    NAME_LABEL,
    TIME_MS_MAX,
    TIME_MS_MIN,
    WriteRequest,
    is_stale,
    parse_message,
)

_SERIES: Final = {"time": TIME, "metric": TEXT, "labels": OBJECT, "series_id": BIGINT}
_INDEXES: Final = ColumnType("BIGINT[]", pa.list_(pa.int64()))

SAMPLES: Final = FixedTable(
    name="samples",
    columns={**_SERIES, "value": DOUBLE, "is_stale": BOOLEAN},
    key=("series_id", "time"),
    derived=frozenset({"series_id", "is_stale"}),
)
HISTOGRAMS: Final = FixedTable(
    name="histograms",
    columns={
        **_SERIES,
        "count": DOUBLE,
        "sum": DOUBLE,
        "scale": INTEGER,
        "zero_threshold": DOUBLE,
        "zero_count": DOUBLE,
        "positive_indexes": _INDEXES,
        "positive_counts": DOUBLES,
        "negative_indexes": _INDEXES,
        "negative_counts": DOUBLES,
        "custom_bounds": DOUBLES,
        "reset_hint": TEXT,
        "is_stale": BOOLEAN,
    },
    key=SAMPLES.key,
    derived=SAMPLES.derived,
)
EXEMPLARS: Final = FixedTable(
    name="exemplars",
    columns={**_SERIES, "value": DOUBLE, "exemplar_labels": OBJECT, "exemplar_id": BIGINT},
    key=("series_id", "time", "exemplar_id"),  # One series can have several exemplars in one millisecond.
    derived=frozenset({"series_id", "exemplar_id"}),
)
METADATA: Final = FixedTable(
    name="metadata",
    columns={"metric": TEXT, "type": TEXT, "help": TEXT, "unit": TEXT},
    key=("metric",),
    on_duplicate=OnDuplicate.MERGE,
)

_METRIC_TYPES: Final = ("unknown", "counter", "gauge", "histogram", "gaugehistogram", "summary", "info", "stateset")
_RESET_HINTS: Final = ("unknown", "yes", "no", "gauge")


def decode_write_request(body: bytes, *, schema: str) -> tuple[list[TableBatch], Outcome]:
    """Return the batches for the tables of the schema, and an outcome that counts the invalid records.

    Raises CrateError if the decompressed body is bad as a whole, and BodyRefused if it is of version 2.0.
    """
    request, records = parse_message(WriteRequest, body), RecordCollector(schema)
    if request.series_of_version_2:
        raise BodyRefused(Refusal(415, "The body is of remote write 2.0, but only 1.0 is supported"))
    for series in request.timeseries:
        parts = (
            (SAMPLES, series.samples, _convert_sample),
            (HISTOGRAMS, series.histograms, _convert_histogram),
            (EXEMPLARS, series.exemplars, _convert_exemplar),
        )
        try:
            shared = _identify_series(series.labels)
        except InvalidRecord as error:
            records.refuse(error, sum(len(messages) for _, messages, _ in parts))
            continue
        for table, messages, convert in parts:
            # A slice of a repeated field is a list, which is faster to iterate over.
            for message in messages[:]:
                try:
                    records.add(table, {**shared, "time": _convert_time(message.timestamp), **convert(message)})
                except InvalidRecord as error:
                    records.refuse(error)
    for one in request.metadata:
        kind = name_enum(one.type, _METRIC_TYPES)
        records.add(METADATA, {"metric": one.metric_family_name, "type": kind, "help": one.help, "unit": one.unit})
    return records.build_batches(), records.outcome


def _identify_series(messages: Any) -> Row:
    """Return the columns that all records of a series share. Raises InvalidRecord."""
    labels = _convert_labels(messages)
    if not labels:
        raise InvalidRecord("The series has no labels")
    metric = labels.pop(NAME_LABEL, None)
    text = encode_json(labels)
    return {"metric": metric, "labels": text, "series_id": series_id(encode_json(metric) + text)}


def _convert_labels(messages: Any) -> dict[str, str]:
    """Return the labels that have a value. Raises InvalidRecord for a name that is empty or repeated."""
    labels = {label.name: label.value for label in messages[:]}
    if len(labels) < len(messages) or "" in labels:
        raise InvalidRecord(f"The name of a label is empty or repeated in {[label.name for label in messages]}")
    return labels if all(labels.values()) else {name: value for name, value in labels.items() if value}


def _convert_time(time_ms: int) -> int:
    """Return a timestamp in microseconds. Raises InvalidRecord."""
    if not TIME_MS_MIN <= time_ms <= TIME_MS_MAX:
        raise InvalidRecord(f"The timestamp {time_ms} is not in the years 1 to 9999, counted in milliseconds")
    return time_ms * 1000


def _convert_sample(sample: Any) -> Row:
    value = sample.value
    return {"value": value, "is_stale": is_stale(value)}


def _convert_exemplar(exemplar: Any) -> Row:
    labels, value = encode_json(_convert_labels(exemplar.labels)), exemplar.value
    return {"value": value, "exemplar_labels": labels, "exemplar_id": series_id(labels + value.hex().encode())}


def _convert_histogram(histogram: Any) -> Row:
    """Return the columns of a native histogram, whose counts may be integers or floats. Raises InvalidRecord."""
    row = {
        "count": float(histogram.count_int or histogram.count_float),
        "sum": histogram.sum,
        "scale": histogram.schema,
        "zero_threshold": histogram.zero_threshold,
        "zero_count": float(histogram.zero_count_int or histogram.zero_count_float),
        "custom_bounds": histogram.custom_values[:] or None,
        "reset_hint": name_enum(histogram.reset_hint, _RESET_HINTS),
        "is_stale": is_stale(histogram.sum),
    }
    for side in ("positive", "negative"):
        spans, deltas, floats = (getattr(histogram, f"{side}_{part}") for part in ("spans", "deltas", "counts"))
        row[f"{side}_counts"] = counts = [*map(float, accumulate(deltas)), *floats]
        row[f"{side}_indexes"] = _expand_spans(spans, len(counts))
    return row


def _expand_spans(spans: Any, bucket_count: int) -> list[int]:
    """Return the index of each bucket. The offset of a span counts from the end of the one before it.

    Raises InvalidRecord if the spans have another number of buckets.
    """
    if sum(span.length for span in spans) != bucket_count:
        raise InvalidRecord(f"The spans of the histogram do not match its {bucket_count} buckets")
    indexes, end = list[int](), 0
    for span in spans:
        end += span.offset + span.length
        indexes += range(end - span.length, end)
    return indexes
