"""Produces the blocks of the segment that replaces a write buffer with a head.

A *head* is the part of a write buffer that stores the labels of each series only once. The buffer's other rows are
called *ordinary*. Rows written as (a, 10:00), (b, 10:00), (a, 10:01), (b, 10:01) come out with both rows of a first.

The rows become one run in the order of the table's sort key, as a merge would have made it. Only the series are
compared by their columns. A row is then sorted by the rank of its series and by its time. The buffer's ordinary rows,
such as those that an UPDATE has written, are sorted in among the others, each as if it were a series.

The rows stay in the order of writing, and are left to merges, if the sort key does not begin with series columns and
the time, or if most series have a single row.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.storage.buffer.segment_order import SegmentOrder
from cratepy.storage.buffer.write_buffer import FIRST_HEAD_ROW, WriteBuffer
from cratepy.storage.chunks.dictionary_arrays import concatenate
from cratepy.storage.head.growing_columns import to_indexes
from cratepy.storage.head.head_rows import HeadRows
from cratepy.storage.head.series_head import SeriesHead, halve_to_fit
from cratepy.storage.head.sorted_rows import sort_by_series
from cratepy.storage.maintenance.run_planning import find_sort_key, is_full_run
from cratepy.storage.rows.cells import cast_stored_column
from cratepy.storage.rows.missing_values import fill_missing
from cratepy.storage.segment.blocks import ID, SEQ_NO, Layout
from cratepy.storage.segment.derived_ids import can_derive_ids
from cratepy.storage.segment.key_recipes import make_ids
from cratepy.storage.segment.object_storage import find_changes
from cratepy.storage.segment.row_order import find_order, invert_order
from cratepy.storage.segment.runs import RunMeta
from cratepy.storage.segment.shredding import shred
from cratepy.types.fixed_width import view_numbers

#: The most cells (rows times columns) in a block. Blocks with more than 128 columns therefore get fewer rows.
HEAD_BLOCK_CELLS_MAX: Final = 8_388_608
#: Sorting and packing pay if the series have this many rows on average.
_ROWS_PER_SERIES_MIN: Final = 2


class HeadContents:
    """The live rows of a frozen buffer with a head, in the order of their segment.

    An *index* counts the live ordinary rows first, and then all rows of the head.
    """

    def __init__(self, buffer: WriteBuffer, head: SeriesHead, layout: Layout) -> None:
        self._head = head
        self._layout = layout
        #: The table columns and the system columns.
        self.schema = layout.stored_schema([*buffer.schemas(), head.schema])
        live = buffer.live_rows()
        self._ordinary_count = len(live)
        self._ordinary = buffer.table(live, self.schema).combine_chunks().to_batches()[0] if len(live) else None
        self._key = find_sort_key(layout)
        self._series_count = head.series_count
        indexes = self._sort()
        self.is_sorted = indexes is not None
        if indexes is None:
            indexes = self._keep_written_order()
        if len(dead := buffer.list_dead_head_rows()):
            is_live: np.ndarray = np.ones(len(indexes), bool)
            is_live[dead + len(live)] = False
            indexes = indexes[is_live[indexes]]
        self._indexes = indexes
        self._live_ordinary_rows = live
        self._ordinary_row_bytes = 0 if self._ordinary is None else self._ordinary.nbytes // len(live)
        self._blocks = self._cut_blocks()

    def _cut_blocks(self) -> list[np.ndarray]:
        """Return the row indexes of each block. Blocks are equally long, unless large rows need shorter ones."""
        if not self.row_count:
            return []
        # A column that one row of a block has takes memory in all of them, although the head stores no such NULLs.
        rows_max = min(limits.SEGMENT_BLOCK_ROWS, max(HEAD_BLOCK_CELLS_MAX // len(self.schema), 1))
        equal_parts = np.array_split(self._indexes, -(-self.row_count // rows_max))
        return [block for part in equal_parts for block in halve_to_fit(part, self._measure)]

    def _measure(self, indexes: np.ndarray) -> int:
        """Estimate the bytes of the rows with these indexes."""
        head_rows = indexes[indexes >= self._ordinary_count] - self._ordinary_count
        return self._head.measure_rows(head_rows) + self._ordinary_row_bytes * (len(indexes) - len(head_rows))

    @property
    def row_count(self) -> int:
        return len(self._indexes)

    def list_runs(self) -> list[RunMeta]:
        """Return the runs of the segment. A segment that lists none is in the order of writing."""
        if not self.is_sorted:
            return []
        is_full = is_full_run(self.row_count, self._series_count)
        return [RunMeta(len(self._blocks), self._key, is_sorted=True, is_full=is_full)]

    def find_order(self) -> SegmentOrder:
        """Return the row of the buffer that each row of the segment was."""
        rows = self._indexes + np.uint32(FIRST_HEAD_ROW - self._ordinary_count)
        if self._ordinary_count:
            is_ordinary = self._indexes < self._ordinary_count
            rows[is_ordinary] = self._live_ordinary_rows[self._indexes[is_ordinary]]
        return SegmentOrder(rows, is_ascending=False)

    def read_blocks(self) -> Iterator[pa.RecordBatch]:
        """Yield the rows as blocks. They lack ``_id`` if the segment can derive it."""
        fields = [field for field in self.schema if field.name != ID or not self._can_omit_ids()]
        for indexes in self._blocks:
            yield pa.RecordBatch.from_arrays(self._read(fields, indexes), names=[field.name for field in fields])

    def _can_omit_ids(self) -> bool:
        recipe = self._layout.key_recipe
        if recipe != self._head.key.recipe or not can_derive_ids(self.schema, self._layout):
            return False
        if self._ordinary is None:
            return True
        keys = [self._ordinary.column(part.source) for part in recipe]
        return not any(key.null_count for key in keys) and make_ids(recipe, keys).equals(self._ordinary.column(ID))

    def _read(self, fields: Sequence[pa.Field], indexes: np.ndarray) -> list[pa.Array]:
        """Return columns of the rows with these indexes. Strings may be dictionary arrays."""
        is_ordinary = indexes < self._ordinary_count
        if self._ordinary is None or not is_ordinary.any():
            return HeadRows(self._head, indexes - self._ordinary_count).read_fields(fields)
        ordinary = self._ordinary.select([field.name for field in fields]).take(to_indexes(indexes[is_ordinary]))
        if ordinary.num_rows == len(indexes):
            return list(ordinary.columns)
        of_head = HeadRows(self._head, indexes[~is_ordinary] - self._ordinary_count).read_fields(fields)
        places = to_indexes(invert_order(is_ordinary.argsort(kind="stable")))
        return [concatenate(pair).take(places) for pair in zip(of_head, ordinary.columns, strict=True)]

    # --- the order of rows -------------------------------------------------------------------------------------------

    def _keep_written_order(self) -> np.ndarray:
        rows: np.ndarray = np.arange(self._head.row_count, dtype=np.uint32)
        if self._ordinary is None:
            return rows
        seq_nos = np.concatenate([view_numbers(self._ordinary.column(SEQ_NO)), self._head.read_seq_nos(rows)])
        return seq_nos.argsort(kind="stable").astype(np.uint32)

    def _sort(self) -> np.ndarray | None:
        """Return the indexes of all rows in the order of the sort key, or None if they are not to be sorted."""
        head, time = self._head, self._head.key.time
        # A column that no row has is the same in all of them.
        key = [source for source in self._key if self._find_base(source) in self.schema.names]
        if time not in key or head.row_count < _ROWS_PER_SERIES_MIN * head.series_count:
            return None
        leading, later = key[: key.index(time)], key[key.index(time) + 1 :]
        if not leading or any(self._find_base(source) in head.points.columns for source in leading):
            return None
        series_ranks = _rank_rows([self._read_series_key(source) for source in leading])
        self._series_count = int(series_ranks.max()) + 1
        ranks = series_ranks.take(head.row_numbers[: head.row_count])
        times = head.times[: head.row_count]
        if self._ordinary is not None:
            ordinary_times = self._ordinary.column(time)
            if ordinary_times.null_count or ordinary_times.type != head.points.columns[time].type:
                return None
            ranks = np.concatenate([series_ranks[head.series_count :], ranks])
            times = np.concatenate([view_numbers(ordinary_times), times])

        def read_later_keys(indexes: np.ndarray) -> list[pa.Array]:
            bases = self._read([self.schema.field(self._find_base(source)) for source in later], indexes)
            return list(map(self._extract, later, bases))

        return sort_by_series(ranks, times, read_later_keys).positions

    def _find_base(self, source: str) -> str:
        """Return the column that has a part of the sort key, which may be a sub-column."""
        leaf = self._layout.subcolumns.get(source)
        return source if leaf is None else leaf.base

    def _extract(self, source: str, base: pa.Array) -> pa.Array:
        leaf = self._layout.subcolumns.get(source)
        return base if leaf is None else shred(base, [leaf])[0]

    def _read_series_key(self, source: str) -> pa.Array:
        """Return a part of the sort key for each series of the head, and then for each ordinary row."""
        head, field = self._head, self.schema.field(self._find_base(source))
        if field.name in head.series.columns:
            values = cast_stored_column(head.read_series(field.name, np.arange(head.series_count)), field.type)
        else:
            values = fill_missing(field, head.series_count)
        if self._ordinary is not None:
            values = pa.concat_arrays([values, self._ordinary.column(field.name)])
        return self._extract(source, values)


def _rank_rows(columns: Sequence[pa.Array]) -> np.ndarray:
    """Return the place of each row among the distinct rows in ascending order (int32)."""
    order = find_order(columns)
    if order is None:
        order = np.arange(len(columns[0]))
    differs: np.ndarray = np.zeros(len(order), bool)
    for column in columns:
        differs[1:] |= find_changes(column.take(to_indexes(order)))
    ranks: np.ndarray = np.empty(len(order), np.int32)
    ranks[order] = differs.cumsum()
    return ranks
