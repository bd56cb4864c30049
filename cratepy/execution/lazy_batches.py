"""Provides a sequence of batches that makes each batch only while it is used.

Arrow needs about 500 bytes for each column of a batch, even if the values stay in a mapped file. The batches of a spill
file with 900 columns would therefore take half as much memory as their rows, if they all existed at once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import overload

import pyarrow as pa


class LazyBatches(Sequence[pa.RecordBatch]):
    """A sequence whose batch at an index is ``make(index)``. Any thread may ask for a batch, and more than once."""

    def __init__(self, make: Callable[[int], pa.RecordBatch], row_counts: Sequence[int]) -> None:
        self._make = make
        self.row_counts = row_counts

    def __len__(self) -> int:
        return len(self.row_counts)

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        return map(self._make, range(len(self)))

    @overload
    def __getitem__(self, index: int) -> pa.RecordBatch: ...

    @overload
    def __getitem__(self, index: slice) -> LazyBatches: ...

    def __getitem__(self, index: int | slice) -> pa.RecordBatch | LazyBatches:
        chosen = range(len(self))[index]
        if isinstance(chosen, int):
            return self._make(chosen)
        return LazyBatches(lambda place: self._make(chosen[place]), [self.row_counts[place] for place in chosen])


def list_row_counts(batches: Sequence[pa.RecordBatch]) -> Sequence[int]:
    """Return the number of rows in each batch, without making lazy batches."""
    return batches.row_counts if type(batches) is LazyBatches else [batch.num_rows for batch in batches]


def chain_batches(partitions: Sequence[Sequence[pa.RecordBatch]]) -> Sequence[pa.RecordBatch]:
    """Return the batches of all partitions that have rows. Lazy batches stay lazy."""
    if not any(type(partition) is LazyBatches for partition in partitions):
        return [batch for partition in partitions for batch in partition if batch.num_rows]
    places = [
        (partition, index, rows)
        for partition in partitions
        for index, rows in enumerate(list_row_counts(partition))
        if rows
    ]

    def make(place: int) -> pa.RecordBatch:
        partition, index, _ = places[place]
        return partition[index]

    return LazyBatches(make, [rows for _, _, rows in places])
