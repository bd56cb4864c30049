"""Collects the samples of one remote write in arrays, and builds their rows.

Most samples arrive as arrays, and those that the protobuf library has parsed arrive one by one. Each has a *position*,
its number in the request, by which ``SampleCollector.build`` restores their order. It also finds *conflicts*: with the
key (series_id, time), a second sample for the same series and time is one if its value differs.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import FlatRows, json_column
from cratepy.protocols.decoding.decoded_rows import DecodedSeries
from cratepy.protocols.decoding.series import (
    SeriesBatch,
    SeriesIdentity,
    collect_series,
    concatenate_series,
    number_distinct,
)
from cratepy.telemetry.decoders.fixed_tables import TIME, ColumnRows, Row
from cratepy.telemetry.decoders.prometheus.messages import STALE_BITS
from cratepy.telemetry.decoders.prometheus.tables import SAMPLES
from cratepy.types.fixed_width import from_numpy, unpack_validity

#: A sample that is added alone: its value, its time, its start or 0, the index of its series, and its position.
_SINGLE_SAMPLE: Final = struct.Struct("=d4q")
#: The memory of a sample, and of a series apart from its texts, until the rows are built.
_SAMPLE_BYTES, _SERIES_BYTES = 256, 160
#: The labels of a series may exist twice: as they were decoded, and in the rows of a table that takes no series.
_TEXT_FACTOR: Final = 2
#: An odd number with well-mixed bits, by which the hash of a key is multiplied.
_MIXER: Final = 0x2545F4914F6CDD1D
_SERIES_TYPES: Final = {
    "metric": pa.dictionary(pa.int32(), pa.string()),
    "labels": pa.dictionary(pa.int32(), pa.json_()),
    "series_id": pa.int64(),
}


class Samples(NamedTuple):
    """Arrays with an item for each sample (int64)."""

    #: The bits of the value. Only they tell a stale marker from other NaNs.
    bits: np.ndarray
    times_ms: np.ndarray
    #: The time at which a counter was created, or 0.
    starts_ms: np.ndarray


class _PlacedSamples(NamedTuple):
    """The fields of `Samples`, with the index of each sample's series and its position in the request."""

    bits: np.ndarray
    times_ms: np.ndarray
    starts_ms: np.ndarray
    series: np.ndarray
    positions: np.ndarray


class SampleCollector:
    """The samples of a request, which may be added in any order. Its methods raise like ``Allowance.take``."""

    def __init__(self, allowance: Allowance) -> None:
        self._allowance = allowance
        self._batches: list[SeriesBatch] = []
        self._batched_count = 0
        self._arrays: list[_PlacedSamples] = []
        #: The series and the samples that the protobuf library has parsed.
        self._identities: list[SeriesIdentity] = []
        self._singles = bytearray()
        self._series_bytes = 0

    def add_arrays(
        self, series: SeriesBatch, samples: Samples, *, counts: np.ndarray, positions: np.ndarray, key_bytes: int
    ) -> None:
        """Add some series, each with ``counts`` consecutive samples."""
        self._reserve_series(len(series), text_bytes=int(series.text_bytes.sum()), key_bytes=key_bytes)
        self._allowance.take(_SAMPLE_BYTES * len(positions))
        indexes = np.arange(self._batched_count, self._batched_count + len(series)).repeat(counts)
        self._arrays.append(_PlacedSamples(*samples, indexes, positions))
        self._batches.append(series)
        self._batched_count += len(series)

    def add_series(self, identity: SeriesIdentity) -> int:
        """Add one series, and return its index for :meth:`add_sample`."""
        text_bytes = len(identity.labels) + len(identity.metric or "")
        self._reserve_series(1, text_bytes=text_bytes, key_bytes=text_bytes)
        self._identities.append(identity)
        return len(self._identities) - 1

    def add_sample(self, value: float, *, time_ms: int, start_ms: int, series: int, position: int) -> None:
        """Add one sample of the series with this index."""
        self._allowance.take(_SAMPLE_BYTES)
        self._singles += _SINGLE_SAMPLE.pack(value, time_ms, start_ms, series, position)

    def _reserve_series(self, count: int, *, text_bytes: int, key_bytes: int) -> None:
        size_bytes = _SERIES_BYTES * count + _TEXT_FACTOR * text_bytes + key_bytes
        self._allowance.take(size_bytes)
        self._series_bytes += size_bytes

    def list_rows(self) -> tuple[list[Row], list[int]] | None:
        """Return the samples as Python values with their positions, or None unless all were added one by one."""
        if self._arrays or not self._singles:
            return None
        rows, positions = [], []
        for value, time_ms, start_ms, series, position in _SINGLE_SAMPLE.iter_unpack(self._singles):
            if value != value:
                return None  # A Python float may not keep the bits of a stale marker.
            identity = self._identities[series]
            row = {"time": time_ms * 1000, "metric": identity.metric, "labels": identity.labels}
            row |= {"series_id": identity.id, "value": value, "is_stale": False, "start_time": start_ms * 1000 or None}
            rows.append(row)
            positions.append(position)
        return rows, positions

    def build(self, key: Sequence[str]) -> ColumnRows | None:
        """Return the samples in the order of the request, or None if there are none.

        ``key`` names the primary key columns of the table that they go to.
        """
        if not self._arrays and not self._singles:
            return None
        singles = [collect_series(self._identities)] if self._identities else []
        series = concatenate_series([*self._batches, *singles])
        samples = self._join_samples()
        return ColumnRows(
            rows=_build_rows(samples, series, self._series_bytes),
            positions=samples.positions,
            flat=FlatRows(
                text_bytes=int(series.text_bytes[samples.series].sum()), keys={"labels": series.collect_names()}
            ),
            conflicts=_find_conflicts(samples, series, key),
        )

    def _join_samples(self) -> _PlacedSamples:
        """Return all samples by their positions. The single series are numbered after those in batches."""
        pieces = self._arrays.copy()
        if self._singles:
            singles = _PlacedSamples(*np.frombuffer(self._singles, np.int64).reshape(-1, 5).T.copy())
            pieces.append(singles._replace(series=singles.series + self._batched_count))
        if len(pieces) == 1:
            return pieces[0]
        joined = _PlacedSamples(*map(np.concatenate, zip(*pieces, strict=True)))
        order = joined.positions.argsort(kind="stable")
        return _PlacedSamples(*(column[order] for column in joined))


def _build_rows(samples: _PlacedSamples, series: SeriesBatch, series_bytes: int) -> DecodedSeries:
    """Return the rows of the samples, without the columns that are NULL in all of them."""
    points = {
        "time": from_numpy(samples.times_ms * 1000, TIME.arrow),
        "value": from_numpy(samples.bits, pa.float64()),
        "is_stale": pa.array(samples.bits == STALE_BITS),
    }
    if samples.starts_ms.any():
        points["start_time"] = from_numpy(samples.starts_ms * 1000, TIME.arrow, samples.starts_ms != 0)
    has_metrics = any(series.metrics)
    types = {name: column.type for name, column in points.items()} | _SERIES_TYPES
    names = [name for name in SAMPLES.columns if name in types and (has_metrics or name != "metric")]
    return DecodedSeries(
        series_ids=series.ids[samples.series],
        fingerprints=series.fingerprints[samples.series],
        points=pa.RecordBatch.from_arrays(list(points.values()), names=list(points)),
        read_series=partial(_read_series, series, samples.series, has_metrics),
        schema=pa.schema([(name, types[name]) for name in names]),
        series_columns=SAMPLES.series_columns,
        series_bytes=series_bytes,
    )


def _read_series(series: SeriesBatch, series_of_row: np.ndarray, has_metrics: bool, rows: np.ndarray) -> pa.RecordBatch:
    """Return the series columns of some rows. The labels of a series with several rows are read once."""
    distinct, codes = number_distinct(series_of_row[rows])
    columns = {}
    if has_metrics:
        metrics = pa.array(series.metrics[distinct], pa.string())
        # A series without a metric has a NULL code, because a NULL in the dictionary would not count as one.
        is_named = unpack_validity(metrics)
        metric_codes = from_numpy(codes, pa.int32(), None if is_named is None else is_named[codes])
        columns["metric"] = pa.DictionaryArray.from_arrays(metric_codes, metrics, safe=False)
    columns["labels"] = json_column(series.read_labels(distinct), codes)
    columns["series_id"] = from_numpy(series.ids[distinct][codes], pa.int64())
    return pa.record_batch(columns)


def _find_conflicts(samples: _PlacedSamples, series: SeriesBatch, key: Sequence[str]) -> np.ndarray:
    """Return the indexes of the samples that differ from the first one with their key. A NaN equals a NaN."""
    if not key or not SAMPLES.columns.keys() >= set(key):
        return np.arange(0)
    keys = [_number_values(name, samples, series) for name in key]
    # Keys seldom repeat. Distinct hashes prove that none does, without the slower grouping below.
    hashes: np.ndarray = np.zeros(len(samples.bits), np.int64)
    for numbers in keys:
        hashes = (hashes + numbers) * _MIXER
    hashes.sort()
    if (hashes[1:] != hashes[:-1]).all():
        return np.arange(0)
    _, firsts, groups = np.unique(np.stack(keys, axis=1), axis=0, return_index=True, return_inverse=True)
    firsts = firsts[groups.ravel()]
    # The fingerprint stands for the metric and the labels.
    columns = [series.fingerprints[samples.series]]
    columns += (_number_values(name, samples, series) for name in SAMPLES.columns if name not in ("metric", "labels"))
    return np.flatnonzero(np.any([numbers != numbers[firsts] for numbers in columns], axis=0))


def _number_values(name: str, samples: _PlacedSamples, series: SeriesBatch) -> np.ndarray:
    """Return an integer for each sample, which is equal for those that have equal values in a column."""
    match name:
        case "series_id":
            return series.ids[samples.series]
        case "time":
            return samples.times_ms
        case "start_time":
            return samples.starts_ms
        case "is_stale":
            return (samples.bits == STALE_BITS).astype(np.int64)
        case "value":
            # All NaNs get one number, and so do 0.0 and -0.0, which differ only in their highest bit.
            is_nan, is_zero = np.isnan(samples.bits.view(np.float64)), samples.bits << 1 == 0
            return np.where(is_nan, STALE_BITS, np.where(is_zero, 0, samples.bits))
        case "metric":
            texts = pa.array(series.metrics, pa.string())
        case _:
            texts = series.read_labels(np.arange(len(series)))
    return texts.dictionary_encode("encode").indices.to_numpy().astype(np.int64)[samples.series]
