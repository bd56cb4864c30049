"""Collects the samples of one remote write in arrays, and builds their batch."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from functools import cached_property
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.protocols.ingest.allowances import Allowance
from cratepy.protocols.ingest.batches import FlatRows, json_column
from cratepy.protocols.ingest.fixed_tables import JSON_FACTOR, TIME, ColumnRows, Row
from cratepy.protocols.ingest.prometheus.messages import STALE_BITS
from cratepy.protocols.ingest.prometheus.series_batches import SeriesBatch, concatenate_series, unpack_identities
from cratepy.protocols.ingest.series import unpack_one_series

#: The bits of a sample's value, its time, its start or 0, the index of its series, and its position in the request.
_SAMPLE: Final = struct.Struct("=d4q")
#: The memory of a sample, and of a series apart from its identity, until the batch is built.
_SAMPLE_BYTES, _SERIES_BYTES = 256, 160
#: An odd number with well-mixed bits, by which the hash of a key is multiplied.
_MIXER: Final = 0x2545F4914F6CDD1D


class SampleCollector:
    """The samples of a request, in any order. Times are in milliseconds. Its methods raise like ``Allowance.take``."""

    def __init__(self, allowance: Allowance) -> None:
        self._allowance = allowance
        #: The identities of the series that were added one by one, and the batches of the others.
        self._identities: list[bytes] = []
        self._batches: list[SeriesBatch] = []
        self._batched_count = 0
        self._singles = bytearray()
        self._arrays: list[np.ndarray] = []

    def add_series(self, identity: bytes) -> int:
        """Add one series, and return its index. That is negative, because these series come last, in reverse."""
        self._allowance.take((1 + JSON_FACTOR) * len(identity) + _SERIES_BYTES)
        self._identities.append(identity)
        return -len(self._identities)

    def add_batch(self, series: SeriesBatch) -> int:
        """Add some series, and return the index of the first."""
        self._allowance.take((1 + JSON_FACTOR) * int(series.text_bytes.sum()) + _SERIES_BYTES * len(series.ids))
        self._batches.append(series)
        self._batched_count += len(series.ids)
        return self._batched_count - len(series.ids)

    def add(self, value: float, *, time_ms: int, start_ms: int, series: int, position: int) -> None:
        """Add one sample of the series with this index."""
        self._allowance.take(_SAMPLE_BYTES)
        self._singles += _SAMPLE.pack(value, time_ms, start_ms, series, position)

    def extend(self, samples: np.ndarray, *, series: np.ndarray, positions: np.ndarray) -> None:
        """Add samples, which are given as three rows: the bits of their values, their times and their starts."""
        self._allowance.take(_SAMPLE_BYTES * len(positions))
        self._arrays.append(np.vstack((samples, series, positions)))

    @cached_property
    def series(self) -> SeriesBatch:
        """The columns of all series. No more may be added after the first use."""
        singles = [unpack_identities(self._identities[::-1])] if self._identities else []
        return concatenate_series([*self._batches, *singles])

    def list_rows(self) -> tuple[list[Row], list[int]] | None:
        """Return the samples as rows with their positions, or None unless all were added one by one."""
        if self._arrays or not self._singles:
            return None
        rows, positions = [], []
        for value, time_ms, start_ms, series, position in _SAMPLE.iter_unpack(self._singles):
            if value != value:
                return None  # Only the bits tell a stale marker from other NaNs.
            series_id, metric, _, labels = unpack_one_series(self._identities[-1 - series])
            row = {"time": time_ms * 1000, "metric": metric.decode() or None, "labels": labels, "series_id": series_id}
            rows.append(row | {"value": value, "is_stale": False, "start_time": start_ms * 1000 or None})
            positions.append(position)
        return rows, positions

    def build(self, key: Sequence[str]) -> ColumnRows | None:
        """Return the collected samples as columns, in the order of the request, or None if there are none.

        ``key`` names the primary key columns of the table that they go to.
        """
        samples = np.hstack([*self._arrays, np.frombuffer(self._singles, np.int64).reshape(-1, 5).T])
        if not samples.shape[1]:
            return None
        if self._singles and self._arrays:
            samples = samples[:, np.argsort(samples[4])]
        bits, times, starts, indexes, positions = np.ascontiguousarray(samples)
        series = self.series
        codes = (indexes + (indexes < 0) * len(series.ids)).astype(np.int32)
        has_metric = series.has_metric[indexes]
        columns = {"time": pa.array(times * 1000).view(TIME.arrow)}
        if has_metric.any():
            given = pa.array(codes, mask=None if has_metric.all() else ~has_metric)
            columns["metric"] = pa.DictionaryArray.from_arrays(given, series.metrics, safe=False)
        columns["labels"] = json_column(series.labels, codes)
        columns["series_id"] = pa.array(series.ids[indexes])
        columns["value"] = pa.array(bits.view(np.float64))
        columns["is_stale"] = pa.array(bits == STALE_BITS)
        if starts.any():
            columns["start_time"] = pa.array(starts * 1000, mask=starts == 0).view(TIME.arrow)
        return ColumnRows(
            rows=pa.record_batch(columns),
            positions=positions.copy(),
            flat=FlatRows(
                text_bytes=int(series.text_bytes[indexes].sum()),
                keys={"labels": frozenset[str]().union(*series.name_sets)},
            ),
            conflicts=_find_conflicts(samples, series, key),
        )


def _find_conflicts(samples: np.ndarray, series: SeriesBatch, key: Sequence[str]) -> np.ndarray:
    """Return the indexes of the samples that differ from the first one with their key. A NaN equals a NaN."""
    bits, times, starts, indexes, _ = samples

    def number_values(name: str) -> np.ndarray:
        """Return integers that are equal for the equal values of a column."""
        match name:
            case "metric" | "labels":
                texts = series.metrics if name == "metric" else series.labels
                return texts.dictionary_encode().indices.to_numpy().astype(np.int64)[indexes]
            case "value":
                return np.where(np.isnan(bits.view(np.float64)), STALE_BITS, np.where(bits << 1, bits, 0))
            case "is_stale":
                return (bits == STALE_BITS).astype(np.int64)
            case "series_id":
                return series.ids[indexes]
            case _:
                return times if name == "time" else starts

    names = ("time", "metric", "labels", "series_id", "value", "is_stale", "start_time")
    if not key or not set(key).issubset(names):
        return np.arange(0)
    keys = list(map(number_values, key))
    hashes: np.ndarray = np.zeros(len(bits), np.int64)
    for numbers in keys:
        hashes = (hashes + numbers) * _MIXER
    if np.diff(np.sort(hashes)).all():
        return np.arange(0)
    _, firsts, groups = np.unique(np.stack(keys, axis=1), axis=0, return_index=True, return_inverse=True)
    firsts = firsts[groups.ravel()]
    return np.flatnonzero(np.any([numbers != numbers[firsts] for numbers in map(number_values, names)], axis=0))
