"""Divides rows among the nodes by ranges of a sort key, so that all rows of a node sort before those of the next.

The senders exchange samples of their keys, and so all arrive at the same boundaries. With the samples 1, 4, 5, 8, 9 and
12 and three receivers, those are 5 and 9. Rows with equal keys have the same receiver.

An *ordinal* is a 64-bit integer that sorts as its key does. ``KeyRanges`` gives the id of the key's column, which a
batch names ``c<id>``, and the direction of the order.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.partitioning import Parts, Split, split_by_partition, take
from cratepy.execution.rows.arrays.ordering import to_ordinals
from cratepy.execution.rows.arrays.vectors import from_array
from cratepy.model.plan.plans import KeyRanges

#: So many samples of each sender make the ranges equal within a few percent.
_SAMPLES: Final = 1_024
_INT64: Final = np.iinfo(np.int64)


def sample_keys(batches: Sequence[pa.RecordBatch], ranges: KeyRanges) -> pa.RecordBatch:
    """Return the ordinals of evenly spaced rows, each with the number of rows that it stands for."""
    step = sum(batch.num_rows for batch in batches) // _SAMPLES + 1
    sampled: list[np.ndarray] = [np.empty(0, np.int64)]
    first = 0
    for batch in batches:
        keys = take(batch.column(f"c{ranges.column}"), np.arange(first, batch.num_rows, step))
        sampled.append(_to_ordinals(keys, ranges))
        first = (first - batch.num_rows) % step  # The spacing continues in the next batch.
    ordinals = np.concatenate(sampled)
    return pa.record_batch([pa.array(ordinals), pa.array(np.full(len(ordinals), step))], ["ordinal", "rows"])


def split_by_ranges(samples: Sequence[pa.RecordBatch], ranges: KeyRanges, receivers: int) -> Split:
    """Return the function that splits a batch, given the samples of all senders in any order."""
    ordinals, rows = (column.to_numpy() for column in pa.concat_batches(samples).columns)
    order = ordinals.argsort()
    # Each boundary is the sample at which the rows so far exceed the shares of the earlier receivers.
    shares = np.arange(1, receivers) * rows.sum() // receivers
    boundaries = ordinals  # Without any samples there are no rows, and this empty array remains.
    if len(order):
        rows_so_far = rows[order].cumsum()
        boundaries = ordinals[order[rows_so_far.searchsorted(shares, "right")]]

    def split(batch: pa.RecordBatch) -> Parts:
        targets = boundaries.searchsorted(_to_ordinals(batch.column(f"c{ranges.column}"), ranges), "right")
        return split_by_partition(batch, targets, receivers)

    return split


def _to_ordinals(keys: pa.Array, ranges: KeyRanges) -> np.ndarray:
    """Return integers that never descend in the wanted order. NULL shares its integer with the value next to it."""
    vector = from_array(keys)
    ordinals: np.ndarray = to_ordinals(vector).astype(np.int64, copy=False)
    if ranges.is_descending:
        ordinals = ~ordinals  # This reverses the order, and unlike a negation it cannot overflow.
    if vector.is_valid is None:
        return ordinals
    return np.where(vector.is_valid, ordinals, _INT64.min if ranges.nulls_first else _INT64.max)
