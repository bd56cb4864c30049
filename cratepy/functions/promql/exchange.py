"""Converts vectors to and from Arrow batches with a fixed schema, so that they can pass between operators and nodes.

A row is a series. Its ``values`` have an item for each step, which is NULL where it has no float. Its ``histograms``
are NULL or a list of numbers: how many there are, then the step, the number of buckets and the fields of each, then
the key and the count of each bucket. Nodes of different versions exchange this format, so it must not change.

The values of a panel or a rule change, but its labels seldom do. The sender keeps their encoded form, and the receiver
finds the decoded one by a digest. That digest is their identity, so their groups, order and texts are cached too.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from itertools import accumulate
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.promql import histograms, series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import Indexes, Mask, expand_runs, owners_of, to_offsets
from cratepy.functions.promql.histograms import FIELD_COUNT, HistogramCells, Histograms
from cratepy.functions.promql.labels import EMPTY, FEW_SERIES, Labels
from cratepy.functions.promql.series import Samples, Vector
from cratepy.limits import MIB
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import from_numpy, to_numpy

#: The labels in a batch of another node's series are cached up to this size.
PROMQL_RECEIVED_LABEL_BYTES_MAX: Final = MIB

_STRINGS: Final = pa.list_(pa.string_view())
_DOUBLES: Final = pa.list_(pa.float64())
SCHEMA: Final = pa.schema(
    [("label_names", _STRINGS), ("label_values", _STRINGS), ("values", _DOUBLES), ("histograms", _DOUBLES)]
)
_HEADER_SIZE: Final = 2 + FIELD_COUNT


def to_batch(vector: Vector) -> pa.RecordBatch:
    """Return a row for each series of a vector."""
    count = vector.labels.count
    present = None if vector.present.all() else vector.present
    values = from_numpy(np.ascontiguousarray(vector.values).reshape(-1), pa.float64(), present)
    packed = pa.nulls(count, _DOUBLES) if vector.histograms is None else _pack(vector.histograms)
    columns = [*label_lists(vector.labels), _to_lists(np.arange(count + 1) * vector.step_count, values), packed]
    return pa.RecordBatch.from_arrays(columns, schema=SCHEMA)


def from_batches(batches: Iterable[pa.RecordBatch], width: int) -> Vector:
    """Return the series of batches in their order. Each has ``width`` values."""
    return series.concat([_from_batch(batch, width) for batch in batches if batch.num_rows], width)


def samples_to_batch(samples: Samples) -> pa.RecordBatch:
    """Return a row for each series, with the column ``times`` before those of ``SCHEMA``. A sample counts as a step.

    If the samples have weights, each value is followed by its weight. Only a node that has asked for them gets those.
    """
    packed = pa.nulls(samples.labels.count, _DOUBLES)
    if samples.histograms is not None:
        is_used = _mark_samples(samples.offsets)
        slots = np.full(is_used.shape, -1, np.int64)
        slots[is_used] = samples.histograms.slots
        packed = _pack(HistogramCells(slots, samples.histograms.table))
    if samples.weights is None or (samples.weights == 1).all():
        values = _to_lists(samples.offsets, pa.array(samples.values, pa.float64()))
    else:
        pairs = np.column_stack([samples.values, samples.weights])
        values = _to_lists(2 * samples.offsets, pa.array(pairs.ravel(), pa.float64()))
    columns = [_to_lists(samples.offsets, pa.array(samples.times, pa.int64())), *label_lists(samples.labels), values]
    return pa.RecordBatch.from_arrays([*columns, packed], ["times", *SCHEMA.names])


def samples_from_batch(batch: pa.RecordBatch) -> Samples:
    """Reverse :func:`samples_to_batch`."""
    times, _, _, values, packed = batch.columns
    offsets, cells = to_offsets(times.value_lengths().to_numpy().astype(np.int64)), None
    if packed.null_count < len(packed):
        is_used = _mark_samples(offsets)
        padded = _unpack(packed, is_used.shape[1])
        cells = HistogramCells(padded.slots[is_used], padded.table)
    labels = _read_labels(batch.select((1, 2)))
    numbers = values.flatten().to_numpy()
    if len(numbers) == offsets[-1]:
        return Samples(labels, offsets, times.flatten().to_numpy(), numbers, cells)
    # An exchange may have joined rows that have weights with rows that have none.
    lengths = np.diff(offsets)
    has_weight = (values.value_lengths().to_numpy() > lengths).repeat(lengths)
    places = to_offsets(1 + has_weight)[:-1]
    weights = np.where(has_weight, numbers[places + has_weight], 1).astype(np.int64)
    return Samples(labels, offsets, times.flatten().to_numpy(), numbers[places], cells, weights)


def _mark_samples(offsets: Indexes) -> Mask:
    """Return a row for each series, in which as many cells are true as it has samples."""
    lengths = np.diff(offsets)
    return np.arange(lengths.max(initial=0)) < lengths[:, np.newaxis]


def label_lists(labels: Labels) -> tuple[pa.Array, pa.Array]:
    """Return a list of the sorted names of its labels for each series, and a list of their values."""
    return label_sets.remember(
        labels,
        "lists",
        lambda: _encode_labels(labels),
        lambda lists: sum([array.get_total_buffer_size() for array in lists]),
    )


def _encode_labels(labels: Labels) -> tuple[pa.Array, pa.Array]:
    names = sorted(labels.columns)
    if not names:
        empty = _to_lists(np.zeros(labels.count + 1, np.int64), _to_views([]))
        return empty, empty
    if labels.count <= FEW_SERIES:
        sets = label_sets.to_dicts(labels)
        offsets = np.array([0, *accumulate(map(len, sets))])
        return (
            _to_lists(offsets, _to_views([name for label_set in sets for name in label_set])),
            _to_lists(offsets, _to_views([value for label_set in sets for value in label_set.values()])),
        )
    values = pa.concat_arrays([labels.columns[name] for name in names])
    is_set = pc.binary_length(values).to_numpy().reshape(len(names), labels.count).T > 0
    rows, columns = is_set.nonzero()
    offsets = to_offsets(is_set.sum(axis=1))
    return (
        _to_lists(offsets, pa.array(names, pa.string()).take(pa.array(columns, pa.int64())).cast(pa.string_view())),
        _to_lists(offsets, values.take(pa.array(columns * labels.count + rows, pa.int64())).cast(pa.string_view())),
    )


def _to_views(texts: list[str]) -> pa.Array:
    return pa.array(texts, pa.string_view())


def _to_lists(offsets: Indexes, items: pa.Array) -> pa.Array:
    return pa.ListArray.from_arrays(from_numpy(offsets.astype(np.int32), pa.int32()), items)


def _from_batch(batch: pa.RecordBatch, width: int) -> Vector:
    lists, packed = batch.column(2), batch.column(3)
    shape = (batch.num_rows, width)
    values, is_valid = to_numpy(lists.values.slice(lists.offsets[0].as_py(), batch.num_rows * width))
    present = np.ones(shape, np.bool_) if is_valid is None else is_valid.reshape(shape)
    cells = None if packed.null_count == len(packed) else _unpack(packed, width)
    return Vector(_read_labels(batch.select((0, 1))), values.reshape(shape), present, cells)


def _read_labels(lists: pa.RecordBatch) -> Labels:
    """Return the label sets of a batch that has only their names and their values."""
    if lists.get_total_buffer_size() > PROMQL_RECEIVED_LABEL_BYTES_MAX:
        return _decode_labels(*lists.columns)
    # Users choose labels, and must not be able to make those of another user's query collide with theirs.
    identity = hashlib.sha256(lists.serialize()).digest()

    def decode() -> Labels:
        return Labels(lists.num_rows, _decode_labels(*lists.columns).columns, identity=identity)

    return label_sets.remember(Labels(lists.num_rows, {}, identity=identity), "decoded", decode, label_sets.count_bytes)


def _decode_labels(names: pa.Array, texts: pa.Array) -> Labels:
    if not len(names.values):
        return Labels(len(names), {})
    if len(names) <= FEW_SERIES:
        return label_sets.from_dicts(list(map(dict, map(zip, names.to_pylist(), texts.to_pylist()))))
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
