"""Collects the distinct rows of a reply in Arrow arrays, and sorts them, within memory that it reserves."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from cratepy import limits

#: The rows are held as they were added, joined, and sorted.
_COPIES: Final = 3
#: The indexes and masks of a row while it is sorted.
_ROW_BYTES: Final = 24


class SortedRows:
    """Rows without NULLs, which are ordered by all their columns in turn. Strings are ordered by their bytes.

    ``reserve`` is told each change of the memory that it needs, and may raise. One thread may use it at a time.
    """

    def __init__(self, types: Sequence[pa.DataType], reserve: Callable[[int], None]) -> None:
        # The offsets of ordinary strings end at 2 GiB.
        self._types = [pa.large_string() if kind == pa.string() else kind for kind in types]
        self._schema = pa.schema([(str(index), kind) for index, kind in enumerate(self._types)])
        self._reserve = reserve
        self._parts = [pa.RecordBatch.from_pylist([], self._schema)]
        self._reserved_bytes = 0
        #: The number of rows, among which there may be repeated ones until :meth:`sort` is called.
        self.count = 0

    def add(self, *columns: pa.Array) -> None:
        """Add rows, given as one array for each column."""
        arrays = [column.cast(kind) for column, kind in zip(columns, self._types, strict=True)]
        batch = pa.RecordBatch.from_arrays(arrays, schema=self._schema)
        self._hold(self._reserved_bytes + _measure(batch))
        self._parts.append(batch)
        self.count += batch.num_rows

    def sort(self) -> None:
        """Sort the rows so far, and remove the repeated ones."""
        if len(self._parts) == 1:
            return
        rows, self._parts = pa.concat_batches(self._parts), []
        if rows.num_rows > 1:
            rows = rows.take(pc.sort_indices(rows, [(name, "ascending") for name in self._schema.names]))
            is_new = np.logical_or.reduce([find_changes(column) for column in rows.columns])
            rows = rows if is_new.all() else rows.filter(pa.array(is_new))
        self._parts, self.count = [rows], rows.num_rows
        self._hold(_measure(rows))

    def finish(self) -> pa.RecordBatch:
        """Return the sorted distinct rows, and release their reservation. The caller reserves what it prints."""
        self.sort()
        self._hold(0)
        return self._parts.pop()

    def _hold(self, size_bytes: int) -> None:
        self._reserve(size_bytes - self._reserved_bytes)
        self._reserved_bytes = size_bytes


def _measure(rows: pa.RecordBatch) -> int:
    size: int = _COPIES * rows.nbytes + _ROW_BYTES * rows.num_rows
    return size


def find_changes(column: pa.Array) -> np.ndarray:
    """Return for each value whether it is the first, or differs from the one before it."""
    differs: np.ndarray = np.ones(len(column), np.bool_)
    differs[1:] = pc.not_equal(column[1:], column[:-1]).to_numpy(zero_copy_only=False)
    return differs


def slice_rows(rows: pa.RecordBatch, starts: np.ndarray | None = None) -> Iterator[pa.RecordBatch]:
    """Cut rows into parts that are printed at once, with ordinary strings. A part begins at one of ``starts``."""
    step = max(1, rows.num_rows * limits.PROMQL_API_SLICE_BYTES // max(rows.nbytes, 1))
    cuts: np.ndarray = np.arange(0, rows.num_rows, step)
    if starts is not None:
        cuts = np.unique(starts[starts.searchsorted(cuts, "right") - 1])
    for start, end in zip(cuts.tolist(), [*cuts[1:].tolist(), rows.num_rows], strict=False):
        # Taking the rows makes their offsets begin at 0, so that they fit in 32 bits.
        part = rows.take(pa.array(np.arange(start, end)))
        arrays = [column.cast(pa.string()) if column.type == pa.large_string() else column for column in part.columns]
        yield pa.RecordBatch.from_arrays(arrays, part.schema.names)


def join_groups(texts: pa.Array, starts: np.ndarray) -> pa.Array:
    """Return the texts of each group, separated by commas. ``starts`` has the first row of each group."""
    offsets = pa.array(np.append(starts, len(texts)), pa.int32())
    return pc.binary_join(pa.ListArray.from_arrays(offsets, texts), ",")
