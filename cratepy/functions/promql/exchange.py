"""Converts vectors to and from Arrow batches with a fixed schema, so that they can pass between operators and nodes.

A row is a series. Its ``values`` have an item for each step, which is NULL where it has no float. Its ``histograms``
are NULL or a list of numbers: how many there are, then the step, the number of buckets and the fields of each, then
the key and the count of each bucket. Nodes of different versions exchange this format, so it must not change.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.promql import histograms, series
from cratepy.functions.promql.arrays import Indexes, Mask, expand_runs, owners_of, to_offsets
from cratepy.functions.promql.histograms import FIELD_COUNT, HistogramCells, Histograms
from cratepy.functions.promql.labels import EMPTY, Labels
from cratepy.functions.promql.series import Samples, Vector
from cratepy.types import lazy_compute as pc

_STRINGS: Final = pa.list_(pa.string())
_NO_STRINGS: Final = pa.array([], pa.string())
_DOUBLES: Final = pa.list_(pa.float64())
SCHEMA: Final = pa.schema(
    [("label_names", _STRINGS), ("label_values", _STRINGS), ("values", _DOUBLES), ("histograms", _DOUBLES)]
)
_HEADER_SIZE: Final = 2 + FIELD_COUNT


def to_batch(vector: Vector) -> pa.RecordBatch:
    """Return a row for each series of a vector."""
    count = vector.labels.count
    validity = None if vector.present.all() else pa.py_buffer(np.packbits(vector.present, bitorder="little"))
    data = pa.py_buffer(np.ascontiguousarray(vector.values).reshape(-1))
    values = pa.Array.from_buffers(pa.float64(), vector.values.size, [validity, data])
    packed = pa.nulls(count, _DOUBLES) if vector.histograms is None else _pack(vector.histograms)
    columns = [*label_lists(vector.labels), _to_lists(np.arange(count + 1) * vector.step_count, values), packed]
    return pa.RecordBatch.from_arrays(columns, schema=SCHEMA)


def from_batches(batches: Iterable[pa.RecordBatch], width: int) -> Vector:
    """Return the series of batches in their order. Each has ``width`` values."""
    return series.concat([_from_batch(batch, width) for batch in batches if batch.num_rows], width)


def samples_to_batch(samples: Samples) -> pa.RecordBatch:
    """Return a row for each series, with the column ``times`` before those of ``SCHEMA``. A sample counts as a step."""
    packed = pa.nulls(samples.labels.count, _DOUBLES)
    if samples.histograms is not None:
        is_used = _mark_samples(samples.offsets)
        slots = np.full(is_used.shape, -1, np.int64)
        slots[is_used] = samples.histograms.slots
        packed = _pack(HistogramCells(slots, samples.histograms.table))
    times, values = pa.array(samples.times, pa.int64()), pa.array(samples.values, pa.float64())
    columns = [_to_lists(samples.offsets, times), *label_lists(samples.labels), _to_lists(samples.offsets, values)]
    return pa.RecordBatch.from_arrays([*columns, packed], ["times", *SCHEMA.names])


def samples_from_batch(batch: pa.RecordBatch) -> Samples:
    """Reverse :func:`samples_to_batch`."""
    times, names, texts, values, packed = batch.columns
    offsets, cells = to_offsets(times.value_lengths().to_numpy().astype(np.int64)), None
    if packed.null_count < len(packed):
        is_used = _mark_samples(offsets)
        padded = _unpack(packed, is_used.shape[1])
        cells = HistogramCells(padded.slots[is_used], padded.table)
    return Samples(_read_labels(names, texts), offsets, times.flatten().to_numpy(), values.flatten().to_numpy(), cells)


def _mark_samples(offsets: Indexes) -> Mask:
    """Return a row for each series, in which as many cells are true as it has samples."""
    lengths = np.diff(offsets)
    return np.arange(lengths.max(initial=0)) < lengths[:, np.newaxis]


def label_lists(labels: Labels) -> tuple[pa.Array, pa.Array]:
    """Return a list of the sorted names of its labels for each series, and a list of their values."""
    if not (names := sorted(labels.columns)):
        empty = _to_lists(np.zeros(labels.count + 1, np.int64), _NO_STRINGS)
        return empty, empty
    values = pa.concat_arrays([labels.columns[name] for name in names])
    is_set = pc.binary_length(values).to_numpy().reshape(len(names), labels.count).T > 0
    rows, columns = is_set.nonzero()
    offsets = to_offsets(is_set.sum(axis=1))
    return (
        _to_lists(offsets, pa.array(names, pa.string()).take(pa.array(columns, pa.int64()))),
        _to_lists(offsets, values.take(pa.array(columns * labels.count + rows, pa.int64()))),
    )


def _to_lists(offsets: Indexes, items: pa.Array) -> pa.Array:
    return pa.ListArray.from_arrays(pa.array(offsets, pa.int32()), items)


def _from_batch(batch: pa.RecordBatch, width: int) -> Vector:
    names, texts, lists, packed = batch.columns
    shape, items = (batch.num_rows, width), lists.flatten()
    values = np.frombuffer(items.buffers()[1] or b"", np.float64, len(items), items.offset * 8).reshape(shape)
    present = items.is_valid().to_numpy(zero_copy_only=False) if items.null_count else np.ones(len(items), np.bool_)
    cells = None if packed.null_count == len(packed) else _unpack(packed, width)
    return Vector(_read_labels(names, texts), values, present.reshape(shape), cells)


def _read_labels(names: pa.Array, texts: pa.Array) -> Labels:
    if not len(names.values):
        return Labels(len(names), {})
    encoded, values = names.flatten().dictionary_encode(), texts.flatten().cast(pa.string())
    # The empty string after the last value stands for every missing label.
    positions: np.ndarray = np.full((len(encoded.dictionary), len(names)), len(values), np.int64)
    positions[encoded.indices.to_numpy(), owners_of(names.value_lengths().to_numpy())] = np.arange(len(values))
    taken = pa.concat_arrays([values, pa.repeat(EMPTY, 1)]).take(pa.array(positions.reshape(-1), pa.int64()))
    count = len(names)
    return Labels(count, {name: taken.slice(i * count, count) for i, name in enumerate(encoded.dictionary.to_pylist())})


def _pack(cells: HistogramCells) -> pa.Array:
    rows, steps = (cells.slots >= 0).nonzero()
    table = histograms.take(cells.table, cells.slots[rows, steps])
    counts = np.bincount(rows, minlength=len(cells.slots))
    header_sizes, bucket_sizes = counts * _HEADER_SIZE, 2 * np.diff(table.offsets[to_offsets(counts)])
    offsets = to_offsets(1 + header_sizes + bucket_sizes)
    starts, numbers = offsets[:-1], np.empty(offsets[-1])
    numbers[starts] = counts
    numbers[expand_runs(starts + 1, header_sizes)] = np.vstack([steps, np.diff(table.offsets), table.fields]).T.ravel()
    numbers[expand_runs(starts + 1 + header_sizes, bucket_sizes)] = np.column_stack([table.keys, table.counts]).ravel()
    return _to_lists(offsets, pa.array(numbers, pa.float64()))


def _unpack(packed: pa.Array, width: int) -> HistogramCells:
    sizes = packed.value_lengths().fill_null(pa.scalar(0, pa.int32())).to_numpy().astype(np.int64)
    rows, numbers = sizes.nonzero()[0], packed.flatten().to_numpy()
    starts = to_offsets(sizes)[rows]
    counts = numbers[starts].astype(np.int64)
    header_sizes = counts * _HEADER_SIZE
    headers = numbers[expand_runs(starts + 1, header_sizes)].reshape(-1, _HEADER_SIZE).T
    buckets = numbers[expand_runs(starts + 1 + header_sizes, sizes[rows] - 1 - header_sizes)]
    table = Histograms(
        headers[2:].copy(), to_offsets(headers[1].astype(np.int64)), buckets[0::2].copy(), buckets[1::2].copy()
    )
    slots: np.ndarray = np.full((len(packed), width), -1, np.int64)
    slots[np.repeat(rows, counts), headers[0].astype(np.int64)] = np.arange(len(table))
    return HistogramCells(slots, table)
