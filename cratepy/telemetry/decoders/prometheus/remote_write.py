"""Decodes a request of Prometheus' remote write into rows for samples, native histograms, exemplars and metadata.

The sources are the "Prometheus Remote-Write" specifications 1.0 and 2.0. Both versions give the same rows and series
ids. ``series_arrays`` decodes the usual series as arrays, and the protobuf library parses all other parts.

Start at ``decode_write_request``. A series ``up{job="a"}`` with two samples becomes two rows with the same series id. A
*part* is a top-level entry of the request, such as a series. A *record* is what becomes one row, such as a sample.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import accumulate
from typing import Any, Final, NamedTuple

import numpy as np

from cratepy import limits
from cratepy.errors import BodyTooLarge
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import Batch, Outcome
from cratepy.protocols.decoding.invalid_text import REPAIR_WARNING
from cratepy.protocols.decoding.series import series_id
from cratepy.protocols.http.requests import BodyRefused, Refusal
from cratepy.telemetry.decoders.fixed_tables import (
    ELEMENT_BYTES,
    JSON_FACTOR,
    InvalidRecord,
    RecordCollector,
    Row,
    TableKeys,
    encode_json,
    name_enum,
)
from cratepy.telemetry.decoders.prometheus.labels import identify_series, pair_labels, read_labels
from cratepy.telemetry.decoders.prometheus.messages import (
    TIME_MS_MAX,
    TIME_MS_MIN,
    WriteRequest,
    WriteRequestV2,
    is_stale,
)
from cratepy.telemetry.decoders.prometheus.samples import SampleCollector
from cratepy.telemetry.decoders.prometheus.series_arrays import SeriesGroup, SeriesReader, open_series_reader
from cratepy.telemetry.decoders.prometheus.tables import EXEMPLARS, HISTOGRAMS, METADATA, SAMPLES
from cratepy.telemetry.decoders.protobuf.message_reader import MessageReader, check_kind
from cratepy.telemetry.decoders.series_cache import NO_CACHE, KnownSeries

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
    body: bytes,
    *,
    schema: str,
    version: int = 1,
    allowance: Allowance | None = None,
    keys: TableKeys | None = None,
    cache: KnownSeries = NO_CACHE,
    tuples_max: int = 0,
) -> tuple[list[Batch], Outcome]:
    """Return the batches for the tables of the schema, and an outcome that counts the invalid records.

    Up to ``tuples_max`` records may be returned as tuples.

    Raises CrateError if the decompressed body is bad as a whole or the allowance lacks the memory for it, and
    BodyRefused if it is of the other version.
    """
    records = RecordCollector(schema, SAMPLES, allowance or Allowance())
    reader = MessageReader(WriteRequest if version == 1 else WriteRequestV2, body, allowance=records.allowance)
    arrays = open_series_reader(body, version=version, allowance=records.allowance, cache=cache)
    decoder = _Decoder(reader, arrays, records)
    if version == 1:
        decoder.add_version_1()
    else:
        decoder.add_version_2()
    if records.count <= tuples_max and (few := decoder.samples.list_rows()) is not None:
        records.add_rows(SAMPLES, *few)
    elif (samples := decoder.samples.build(SAMPLES.find_key(keys or {}))) is not None:
        records.add_columns(SAMPLES, samples)
    if reader.has_repaired:
        records.outcome.warnings.append(REPAIR_WARNING)
    return records.build_batches(keys or {}, tuples_max=tuples_max), records.outcome


class _Metadata(NamedTuple):
    """The metadata of a metric in version 2.0. If several series give some, the last one wins."""

    #: The position of the last record of that series. A series without records comes after the one before it.
    order: tuple[int, bool]
    row: Row


class _Decoder:
    """Adds the parts of one request to its records: the usual series in arrays, and the others one by one."""

    def __init__(self, reader: MessageReader, arrays: SeriesReader | None, records: RecordCollector) -> None:
        self.samples = SampleCollector(records.allowance)
        self._reader = reader
        self._arrays = arrays
        self._records = records
        self._symbols = _Symbols(records.allowance)
        self._metadata: dict[str, _Metadata] = {}

    def add_version_1(self) -> None:
        """Add all records of a request of version 1.0."""
        reader, records = self._reader, self._records
        for part in self._list_parts("timeseries", "metadata", "series_of_version_2"):
            if isinstance(part, bytes):
                raise BodyRefused(Refusal(415, "The body is of remote write 2.0, but its Content-Type does not say so"))
            try:
                message = reader.parse(part)
                if message.DESCRIPTOR is _METADATA_DESCRIPTOR:
                    check_kind(message)
                    name, kind = message.metric_family_name, name_enum(message.type, _METRIC_TYPES)
                    records.add(METADATA, {"metric": name, "type": kind, "help": message.help, "unit": message.unit})
                else:
                    self._add_series(message, read_labels, start_ms=0)
            except InvalidRecord as error:
                records.refuse(error)

    def add_version_2(self) -> None:
        """Add all records of a request of version 2.0."""
        reader, records, symbols = self._reader, self._records, self._symbols
        # The symbols may follow the series that refer to them.
        encoded = reader.list_values(reader.root, "symbols") if self._arrays is None else self._arrays.list_symbols()
        for symbol in encoded:
            symbols.add(reader.decode_text(symbol))
        for part in self._list_parts("timeseries", "symbols", *_OF_VERSION_1):
            if isinstance(part, bytes):
                continue
            try:
                series = reader.parse(part)
                if metric := self._add_series(series, symbols.read_labels, start_ms=series.created_timestamp):
                    given = series.metadata.type, series.metadata.help_ref, series.metadata.unit_ref
                    self._add_metadata(metric, given, (records.count, True), is_native=bool(series.histograms))
            except InvalidRecord as error:
                records.refuse(error)
        if records.is_empty and any(value for name in _OF_VERSION_1 for value in reader.list_values(reader.root, name)):
            raise BodyRefused(Refusal(415, "The body is of remote write 1.0, but its Content-Type says 2.0"))
        for metric in sorted(self._metadata):
            records.add(METADATA, self._metadata[metric].row)

    def _list_parts(self, *names: str) -> Iterator[Any]:
        """Yield the parts in the named fields that the library has to parse, and add the other series meanwhile.

        Records are numbered in the order of the request. If the library's part between two usual series has three
        records, those series get the positions 1 and 5.
        """
        if self._arrays is None:
            yield from self._reader.open(self._reader.root, *names)[1]
            return
        records = self._records
        for chunk in self._arrays.read(self._symbols.count_expanded):
            records_before = records.count
            samples_so_far = chunk.counts.cumsum()
            counts, numbered_samples = chunk.counts.copy(), 0
            for index, part in chunk.others:
                before_part = records.advance(int(samples_so_far[index]) - numbered_samples)
                numbered_samples = int(samples_so_far[index])
                yield part
                counts[index] = records.count - before_part
            records.advance(int(samples_so_far[-1]) - numbered_samples)
            last_positions = records_before + counts.cumsum()
            for group in chunk.groups:
                self._add_group(group, last_positions[group.parts])

    def _add_group(self, group: SeriesGroup, last_positions: np.ndarray) -> None:
        """Add series that were decoded as arrays. The last sample of each gets one of ``last_positions``."""
        positions = last_positions
        sample_count = len(group.samples.bits)
        if sample_count > len(last_positions):
            positions = np.arange(1, sample_count + 1) + (last_positions - group.counts.cumsum()).repeat(group.counts)
        self.samples.add_arrays(
            group.series, group.samples, counts=group.counts, positions=positions, key_bytes=group.key_bytes
        )
        if group.metadata is None:
            return
        # Only the last series of a metric counts. The type is in the key because it decides which metric is meant.
        described = np.flatnonzero(group.metadata.any(axis=0))
        keys = zip(group.series.metrics[described].tolist(), group.metadata[0, described].tolist(), strict=True)
        for (metric, _), index in dict(zip(keys, described.tolist(), strict=True)).items():
            if metric is not None:
                order = int(last_positions[index]), False
                self._add_metadata(metric, group.metadata[:, index].tolist(), order, is_native=False)

    def _add_metadata(self, metric: str, given: Sequence[int], order: tuple[int, bool], *, is_native: bool) -> None:
        """Keep the type, help and unit that a series of version 2.0 gives for its metric. Raises InvalidRecord."""
        if not any(given):
            return
        kind = name_enum(given[0], _METRIC_TYPES)
        text, unit = self._symbols.look_up(given[1:])
        if kind in _SUFFIXES and not is_native and metric.endswith(_SUFFIXES[kind]):
            metric = metric.rpartition("_")[0]
        if metric not in self._metadata or self._metadata[metric].order <= order:
            self._metadata[metric] = _Metadata(order, {"metric": metric, "type": kind, "help": text, "unit": unit})

    def _add_series(self, series: Any, read_labels: _ReadLabels, *, start_ms: int) -> str | None:
        """Add the records of a series, and return its metric, if any. Raises MalformedRecord for any other message."""
        records = self._records
        # A slice of a repeated field is a list, which is faster to iterate over.
        samples, histograms, exemplars = series.samples[:], series.histograms[:], series.exemplars[:]
        try:
            identity = identify_series(read_labels(series))
        except InvalidRecord as error:
            check_kind(series)
            records.allowance.take(_SYMBOL_BYTES)  # This bounds the series that have no records.
            records.refuse(error, len(samples) + len(histograms) + len(exemplars))
            return None
        shared = {"metric": identity.metric, "labels": identity.labels, "series_id": identity.id}
        if histograms or exemplars or not samples:
            records.allowance.take(JSON_FACTOR * (len(identity.labels) + len(identity.metric or "")) + _SYMBOL_BYTES)
        index = None
        for sample in samples:
            try:
                time_ms, created_ms = _read_times(sample, start_ms)
            except InvalidRecord as error:
                records.refuse(error)
                continue
            if index is None:
                index = self.samples.add_series(identity)
            position = records.advance(1)
            self.samples.add_sample(sample.value, time_ms=time_ms, start_ms=created_ms, series=index, position=position)
        for histogram in histograms:
            try:
                time_ms, created_ms = _read_times(histogram, start_ms)
                times = {"time": time_ms * 1000, "start_time": created_ms * 1000 or None}
                row = {**shared, **times, **_convert_histogram(histogram)}
                elements = sum(len(value) + 2 for value in row.values() if isinstance(value, list))
                records.add(HISTOGRAMS, row, ELEMENT_BYTES * elements)
            except InvalidRecord as error:
                records.refuse(error, table=HISTOGRAMS)
        for exemplar in exemplars:
            try:
                time_us = _check_time(exemplar.timestamp) * 1000
                row = {**shared, "time": time_us, **_convert_exemplar(exemplar, read_labels)}
                records.add(EXEMPLARS, row, JSON_FACTOR * len(row["exemplar_labels"]))
            except InvalidRecord as error:
                records.refuse(error, table=EXEMPLARS)
        return identity.metric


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
        size = sum(map(len, texts))
        self.count_expanded(size)
        self._allowance.check(18 * size)  # JSON takes at most six bytes for a character, and is copied twice.
        return pair_labels(texts)

    def count_expanded(self, size: int) -> None:
        """Count the size of labels, of which very many can share one long symbol. Raises BodyTooLarge."""
        self._expanded_bytes += size
        if self._expanded_bytes > limits.INGEST_EXPANDED_BYTES_MAX // 4:
            raise BodyTooLarge(
                f"The labels have more than {limits.INGEST_EXPANDED_BYTES_MAX // 4:,} characters. Send smaller batches."
            )


def _read_times(message: Any, series_start_ms: int) -> tuple[int, int]:
    """Return the time of a sample or a histogram, and its start or 0. Raises InvalidRecord."""
    if not (time_ms := message.timestamp):
        check_kind(message)
    return _check_time(time_ms), _check_time(message.start_timestamp or series_start_ms)


def _check_time(time_ms: int) -> int:
    """Return a timestamp if it can be stored. Raises InvalidRecord."""
    if not TIME_MS_MIN <= time_ms <= TIME_MS_MAX:
        raise InvalidRecord(f"The timestamp {time_ms} is not in the years 1 to 9999, counted in milliseconds")
    return time_ms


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
