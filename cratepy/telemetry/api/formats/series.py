"""Prints the series of a query's result as the items of Prometheus' instant and range vectors.

A batch has a row for each series: its labels as JSON text, the times and the values of its floats, and the times and
the JSON texts of its native histograms. Python's loops run once for each series, and never for a float.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Final

import numpy as np
import orjson
import pyarrow as pa

from cratepy import limits
from cratepy.protocols.promql.numbers import make_points_format, print_values
from cratepy.resources.caches import Cache, CacheName
from cratepy.telemetry.api.formats.replies import print_seconds
from cratepy.types.fixed_width import view_numbers

#: The points that are printed at once on a thread.
PROMQL_API_SLICE_POINTS: Final = 50_000

#: The texts of recent steps, which all panels of a dashboard share.
PROMQL_API_STEP_TEXT_BYTES: Final = limits.MIB
_POINT_FORMATS: Final = Cache[bytes, bytes](CacheName.PROMQL_QUERIES, PROMQL_API_STEP_TEXT_BYTES)
_ENTRY_BYTES: Final = 256
_NUMBER_BYTES: Final = 8


def is_quick_to_print(batch: pa.RecordBatch) -> bool:
    """Return True if the event loop may print a batch. A slice counts as much as the batch that it is a part of."""
    histogram_count = len(batch.column(3).values) if batch.num_columns > 3 else 0
    points: int = len(batch.column(1).values) + limits.PROMQL_API_SERIES_POINTS * (batch.num_rows + histogram_count)
    return points <= limits.PROMQL_API_INLINE_POINTS


def count_points(batch: pa.RecordBatch) -> np.ndarray:
    """Return the work of printing each series, as a number of floats."""
    counts: np.ndarray = _count_items(batch.column(1)) + limits.PROMQL_API_SERIES_POINTS
    if _has_histograms(batch):
        counts += limits.PROMQL_API_SERIES_POINTS * _count_items(batch.column(3))
    return counts


def slice_series(batch: pa.RecordBatch) -> list[pa.RecordBatch]:
    """Cut a batch into parts that take a few milliseconds to print."""
    numbers = np.cumsum(count_points(batch)) // PROMQL_API_SLICE_POINTS
    bounds = [*np.flatnonzero(np.diff(numbers, prepend=-1)).tolist(), batch.num_rows]
    return [batch.slice(start, end - start) for start, end in pairwise(bounds)]


def print_series(batch: pa.RecordBatch, *, is_instant: bool) -> list[bytes]:
    """Return the JSON text of each series. In an instant vector, each has one point."""
    floats, histograms = _print_floats(batch, is_instant=is_instant), _print_histograms(batch, is_instant=is_instant)
    labels = map(str.encode, batch.column(0).to_pylist())
    return [b'{"metric":%b%b%b}' % texts for texts in zip(labels, floats, histograms, strict=True)]


def _has_histograms(batch: pa.RecordBatch) -> bool:
    return batch.num_columns > 3 and len(batch.column(3).values) > 0


def _count_items(lists: pa.Array) -> np.ndarray:
    offsets = view_numbers(lists.offsets)
    counts: np.ndarray = np.subtract(offsets[1:], offsets[:-1], dtype=np.int64)
    return counts * lists.is_valid().to_numpy(zero_copy_only=False) if lists.null_count else counts


def _read_lists(lists: pa.Array, kind: type[np.generic]) -> tuple[list[int], np.ndarray]:
    """Return where each of some lists of numbers starts, followed by the end of the last, and all their numbers."""
    if lists.null_count:
        return [0, *_count_items(lists).cumsum().tolist()], view_numbers(lists.flatten())
    _, offsets, _, items = lists.buffers()
    starts = memoryview(offsets)[4 * lists.offset : 4 * (lists.offset + len(lists) + 1)].cast("i").tolist()
    first = starts[0]
    if starts[-1] == first:
        return [0] * len(starts), np.zeros(0, kind)
    numbers: np.ndarray = np.frombuffer(items, kind, starts[-1] - first, _NUMBER_BYTES * (lists.values.offset + first))
    return [start - first for start in starts], numbers


def _print_floats(batch: pa.RecordBatch, *, is_instant: bool) -> list[bytes]:
    """Return for each series the key with its floats, or nothing if it has none."""
    if not batch.num_rows:
        return []
    starts, times = _read_lists(batch.column(1), np.int64)
    if not len(times):
        return [b""] * batch.num_rows
    values = tuple(print_values(_read_lists(batch.column(2), np.float64)[1]))
    # Most series of a result have the same times, which are then printed once. The key is the bytes of those times.
    formats = {b"": b""}
    time_bytes = times.tobytes()
    printed = []
    for start, end in pairwise(starts):
        key = time_bytes[start * _NUMBER_BYTES : end * _NUMBER_BYTES]
        if key not in formats:
            points = _POINT_FORMATS.get(key)
            if points is None:
                points = make_points_format(times[start:end])
                _POINT_FORMATS.put(key, points, size=len(key) + len(points) + _ENTRY_BYTES)
            formats[key] = (b',"value":%b' if is_instant else b',"values":[%b]') % points
        printed.append(formats[key] % values[start:end])
    return printed


def _print_histograms(batch: pa.RecordBatch, *, is_instant: bool) -> list[bytes]:
    """Return for each series the key with its native histograms, or nothing if it has none."""
    if not _has_histograms(batch):
        return [b""] * batch.num_rows
    printed = []
    for times, texts in zip(batch.column(3).to_pylist(), batch.column(4).to_pylist(), strict=True):
        pairs = zip(times or (), texts or (), strict=True)
        points = [(print_seconds(time_ms), orjson.Fragment(text)) for time_ms, text in pairs]
        key = b',"histogram":' if is_instant else b',"histograms":'
        printed.append(key + orjson.dumps(points[0] if is_instant else points) if points else b"")
    return printed
