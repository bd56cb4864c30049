"""Decodes a request of Prometheus' remote write into rows for samples, native histograms, exemplars and metadata.

The sources are the "Prometheus Remote-Write" specifications 1.0 and 2.0. As in Prometheus, the order of labels does not
matter, and a label with an empty value is the same as no label. Both versions give the same rows and series ids.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import Any, Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import BodyTooLarge
from cratepy.protocols.http.requests import BodyRefused, Refusal
from cratepy.protocols.ingest.allowances import Allowance
from cratepy.protocols.ingest.batches import OnDuplicate, Outcome, TableBatch, series_id, shorten
from cratepy.protocols.ingest.fixed_tables import (
    BIGINT,
    BOOLEAN,
    DOUBLE,
    DOUBLES,
    ELEMENT_BYTES,
    INTEGER,
    JSON_FACTOR,
    OBJECT,
    TEXT,
    TIME,
    ColumnType,
    FixedTable,
    InvalidRecord,
    RecordCollector,
    Row,
    TableKeys,
    encode_json,
    name_enum,
)
from cratepy.protocols.ingest.invalid_text import REPAIR_WARNING
from cratepy.protocols.ingest.message_reader import MessageReader, check_kind
from cratepy.protocols.ingest.prometheus_messages import (
    NAME_LABEL,
    TIME_MS_MAX,
    TIME_MS_MIN,
    WriteRequest,
    WriteRequestV2,
    is_stale,
)

_SERIES: Final = {"time": TIME, "metric": TEXT, "labels": OBJECT, "series_id": BIGINT}
_INDEXES: Final = ColumnType("BIGINT[]", pa.list_(pa.int64()))

SAMPLES: Final = FixedTable(
    name="samples",
    columns={**_SERIES, "value": DOUBLE, "is_stale": BOOLEAN, "start_time": TIME},
    key=("series_id", "time"),
    derived=frozenset({"series_id", "is_stale", "start_time"}),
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
        "start_time": TIME,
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

_METADATA_DESCRIPTOR: Final = WriteRequest.DESCRIPTOR.fields_by_name["metadata"].message_type
_METRIC_TYPES: Final = ("unknown", "counter", "gauge", "histogram", "gaugehistogram", "summary", "info", "stateset")
_RESET_HINTS: Final = ("unknown", "yes", "no", "gauge")
#: The endings that the series of a metric add to its name, by the metric's type.
_SUFFIXES: Final = {
    "histogram": ("_bucket", "_sum", "_count"),
    "gaugehistogram": ("_bucket", "_gsum", "_gcount"),
    "summary": ("_sum", "_count"),
}
_OF_VERSION_1: Final = ("series_of_version_1", "metadata_of_version_1")
#: The memory of a symbol apart from its text.
_SYMBOL_BYTES: Final = 64

#: Returns the labels of a series or an exemplar that have a value. Raises InvalidRecord.
_ReadLabels = Callable[[Any], dict[str, str]]


def decode_write_request(
    body: bytes, *, schema: str, version: int = 1, allowance: Allowance | None = None, keys: TableKeys | None = None
) -> tuple[list[TableBatch], Outcome]:
    """Return the batches for the tables of the schema, and an outcome that counts the invalid records.

    Raises CrateError if the decompressed body is bad as a whole or the allowance lacks the memory for it, and
    BodyRefused if it is of the other version.
    """
    records = RecordCollector(schema, SAMPLES, allowance or Allowance())
    reader = MessageReader(WriteRequest if version == 1 else WriteRequestV2, body, allowance=records.allowance)
    (_add_version_1 if version == 1 else _add_version_2)(reader, records)
    if reader.has_repaired:
        records.outcome.warnings.append(REPAIR_WARNING)
    return records.build_batches(keys or {}), records.outcome


def _add_version_1(reader: MessageReader, records: RecordCollector) -> None:
    for part in reader.open(reader.root, "timeseries", "metadata", "series_of_version_2")[1]:
        if isinstance(part, bytes):
            raise BodyRefused(Refusal(415, "The body is of remote write 2.0, but its Content-Type does not say so"))
        try:
            message = reader.parse(part)
            if message.DESCRIPTOR is _METADATA_DESCRIPTOR:
                check_kind(message)
                kind = name_enum(message.type, _METRIC_TYPES)
                records.add(
                    METADATA,
                    {"metric": message.metric_family_name, "type": kind, "help": message.help, "unit": message.unit},
                )
            else:
                _add_series(message, _read_labels, records, start_ms=0)
        except InvalidRecord as error:
            records.refuse(error)


def _add_version_2(reader: MessageReader, records: RecordCollector) -> None:
    # The symbols may follow the series that refer to them.
    symbols = _Symbols(records.allowance)
    for symbol in reader.list_values(reader.root, "symbols"):
        symbols.add(reader.decode_text(symbol))
    metadata: dict[str, Row] = {}
    for part in reader.open(reader.root, "timeseries", "symbols", *_OF_VERSION_1)[1]:
        if isinstance(part, bytes):
            continue
        try:
            series = reader.parse(part)
            metric = _add_series(series, symbols.read_labels, records, start_ms=series.created_timestamp)
            if metric is not None and (row := _convert_metadata(series, metric, symbols)) is not None:
                metadata[row["metric"]] = row
        except InvalidRecord as error:
            records.refuse(error)
    if records.is_empty and any(value for name in _OF_VERSION_1 for value in reader.list_values(reader.root, name)):
        raise BodyRefused(Refusal(415, "The body is of remote write 1.0, but its Content-Type says 2.0"))
    for row in metadata.values():
        records.add(METADATA, row)


class _Symbols:
    """The strings of a request of version 2.0, to which its series refer by their indexes."""

    def __init__(self, allowance: Allowance) -> None:
        self._allowance, self._texts, self._expanded_bytes = allowance, list[str](), 0

    def add(self, text: str) -> None:
        """Append a symbol."""
        self._allowance.take(_SYMBOL_BYTES)
        self._texts.append(text)

    def look_up(self, references: Sequence[int]) -> list[str]:
        """Return the symbols with these indexes. Raises InvalidRecord."""
        try:
            return list(map(self._texts.__getitem__, references))
        except IndexError:
            raise InvalidRecord(
                f"There is no symbol {max(references)} among the {len(self._texts)} of the request"
            ) from None

    def read_labels(self, message: Any) -> dict[str, str]:
        """Return the labels of a series or an exemplar that have a value. Raises InvalidRecord or CrateError."""
        texts = self.look_up(message.labels_refs[:])
        if len(texts) % 2:
            raise InvalidRecord("The references to the names and values of labels are not pairs")
        # One long symbol can be the value of very many labels. JSON takes at most six bytes for a character.
        size = sum(map(len, texts))
        self._expanded_bytes += size
        if self._expanded_bytes > limits.INGEST_EXPANDED_BYTES_MAX // 4:
            raise BodyTooLarge(
                f"The labels have more than {limits.INGEST_EXPANDED_BYTES_MAX // 4:,} characters. Send smaller batches."
            )
        self._allowance.check(12 * size)
        names = texts[::2]
        return _check_labels(dict(zip(names, texts[1::2], strict=True)), len(names), lambda: names)


def _convert_metadata(series: Any, metric: str, symbols: _Symbols) -> Row | None:
    """Return the metadata that a series of version 2.0 gives for its metric, if any. Raises InvalidRecord."""
    given = series.metadata
    number, references = given.type, (given.help_ref, given.unit_ref)
    if not number and not any(references):
        return None
    kind, (text, unit) = name_enum(number, _METRIC_TYPES), symbols.look_up(references)
    if kind in _SUFFIXES and not series.histograms and metric.endswith(_SUFFIXES[kind]):
        metric = metric.rpartition("_")[0]
    return {"metric": metric, "type": kind, "help": text, "unit": unit}


def _add_series(series: Any, read_labels: _ReadLabels, records: RecordCollector, *, start_ms: int) -> str | None:
    """Add the records of a series, and return its metric if it has one. Raises MalformedRecord if it is no series."""
    # A slice of a repeated field is a list, which is faster to iterate over.
    samples, histograms, exemplars = series.samples[:], series.histograms[:], series.exemplars[:]
    try:
        if not (labels := read_labels(series)):
            raise InvalidRecord("The series has no labels")
    except InvalidRecord as error:
        check_kind(series)
        records.allowance.take(_SYMBOL_BYTES)  # This bounds the series that have no records.
        records.refuse(error, len(samples) + len(histograms) + len(exemplars))
        return None
    metric = labels.pop(NAME_LABEL, None)
    text = encode_json(labels)
    records.allowance.take(JSON_FACTOR * (len(text) + len(metric or "")) + _SYMBOL_BYTES)
    shared = {"metric": metric, "labels": text, "series_id": series_id(encode_json(metric) + text)}
    for sample in samples:
        try:
            value = sample.value
            records.add(
                SAMPLES, {**shared, **_convert_times(sample, start_ms), "value": value, "is_stale": is_stale(value)}
            )
        except InvalidRecord as error:
            records.refuse(error)
    for histogram in histograms:
        try:
            row = {**shared, **_convert_times(histogram, start_ms), **_convert_histogram(histogram)}
            records.add(
                HISTOGRAMS, row, ELEMENT_BYTES * sum(len(one) + 2 for one in row.values() if isinstance(one, list))
            )
        except InvalidRecord as error:
            records.refuse(error, table=HISTOGRAMS)
    for exemplar in exemplars:
        try:
            row = {**shared, "time": _convert_time(exemplar.timestamp), **_convert_exemplar(exemplar, read_labels)}
            records.add(EXEMPLARS, row, JSON_FACTOR * len(row["exemplar_labels"]))
        except InvalidRecord as error:
            records.refuse(error, table=EXEMPLARS)
    return metric


def _read_labels(message: Any) -> dict[str, str]:
    """Return the labels of a series or an exemplar of version 1.0 that have a value. Raises InvalidRecord."""
    pairs = message.labels[:]
    return _check_labels({pair.name: pair.value for pair in pairs}, len(pairs), lambda: [pair.name for pair in pairs])


def _check_labels(labels: dict[str, str], count: int, list_names: Callable[[], list[str]]) -> dict[str, str]:
    """Return the labels that have a value. Raises InvalidRecord if a name is empty, or ``count`` shows a repetition."""
    if len(labels) < count or "" in labels:
        names = [shorten(name) for name in list_names()[: limits.INGEST_ERRORS_MAX]]
        raise InvalidRecord(f"The name of a label is empty or repeated in {names}")
    return labels if all(labels.values()) else {name: value for name, value in labels.items() if value}


def _convert_times(message: Any, series_start_ms: int) -> Row:
    """Return the time of a sample or a histogram, and its start if it has one. Raises InvalidRecord."""
    if not (time_ms := message.timestamp):
        check_kind(message)
    if start_ms := message.start_timestamp or series_start_ms:
        return {"time": _convert_time(time_ms), "start_time": _convert_time(start_ms)}
    return {"time": _convert_time(time_ms)}


def _convert_time(time_ms: int) -> int:
    """Return a timestamp in microseconds. Raises InvalidRecord."""
    if not TIME_MS_MIN <= time_ms <= TIME_MS_MAX:
        raise InvalidRecord(f"The timestamp {time_ms} is not in the years 1 to 9999, counted in milliseconds")
    return time_ms * 1000


def _convert_exemplar(exemplar: Any, read_labels: _ReadLabels) -> Row:
    labels, value = encode_json(read_labels(exemplar)), exemplar.value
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
