"""Presents a range of rows of a head to scans as a segment that is sorted by series and has a directory.

Creating one sorts the numbers of its rows and copies nothing else. A column of a block is gathered and encoded when it
is first read, and is kept in the node's column cache. From then on it is read by the code that reads a stored block.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import accumulate
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.resources.work_budget import spend_bytes
from cratepy.storage.chunks.column_cache import ColumnCache, SegmentKey
from cratepy.storage.chunks.dictionary_codes import Codes
from cratepy.storage.chunks.encoding import ColumnChunk
from cratepy.storage.chunks.statistics import BlockStatistics, combine_bounds, may_match
from cratepy.storage.chunks.string_ranges import ReadStrings
from cratepy.storage.head.head_directory import open_directory
from cratepy.storage.head.head_rows import HeadRows
from cratepy.storage.head.series_head import SeriesHead, halve_to_fit
from cratepy.storage.head.sorted_rows import SortedRows
from cratepy.storage.operations import Bounds, ColumnRange
from cratepy.storage.rows.cells import CellReader, read_null
from cratepy.storage.segment.blocks import ID, SEQ_NO, SYSTEM_FIELDS, Layout
from cratepy.storage.segment.memory_blocks import encode_in_memory
from cratepy.storage.segment.object_keys import KeyStatistics
from cratepy.storage.segment.runs import locate_runs
from cratepy.storage.segment.series_directory import SeriesDirectory
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.types.data_types import DataType
from cratepy.types.fixed_width import is_fixed_width

#: Rough times in nanoseconds for encoding any column, and for each row of numbers and of other values.
_ENCODING_NS: Final = 200_000
_NUMBER_NS: Final = 20
_VALUE_NS: Final = 200
#: The memory of an encoded column beyond its bytes.
_COLUMN_BYTES: Final = 2_048
#: The rows from which the size of a column's values is estimated.
_SAMPLED_ROWS: Final = 16


class HeadBlock:
    """Some rows of a head, with the methods that scans call on a ``StoredBlock``. It stores no sub-column."""

    def __init__(
        self, head: SeriesHead, rows: np.ndarray, schema: pa.Schema, cache: ColumnCache, key: object, index: int
    ):
        self.row_count = len(rows)
        self.schema = schema
        self._head = head
        self._rows = rows
        self._cache = cache
        self._key = key
        self._index = index

    @property
    def raw_bytes(self) -> int:
        """Estimate the size of the rows, each with its own copy of its series."""
        head = self._head
        series_bytes = head.series.held_bytes // head.series_count
        return self.row_count * (series_bytes + head.points.held_bytes // head.row_count)

    def has(self, source: str) -> bool:
        """Return True if the rows have the column ``source``."""
        return bool(self.schema.get_field_index(source) >= 0)

    def chunk_metadata(self, source: str) -> ColumnChunk | None:
        """Return a column's encoding and statistics, or None if the rows lack the column."""
        return self._encode(source).chunks[0] if self.has(source) else None

    def value_bytes(self, source: str) -> int:
        """Estimate the average size of a column's values without encoding them. A missing column has 0."""
        if not self.has(source):
            return 0
        sample = self.values(source, np.arange(0, self.row_count, self.row_count // _SAMPLED_ROWS + 1))
        size: int = sample.nbytes // len(sample)
        return size

    def open_strings(self, source: str) -> ReadStrings | None:
        """Return a reader of ranges of a column's strings, or None if the column has no strings."""
        if not self.has(source) or self.schema.field(source).type != pa.string():
            return None
        return lambda start, end: self.values(source, np.arange(start, end))

    def column(self, source: str) -> pa.Array | None:
        """Return a column in storage representation, or None if the rows lack it."""
        return self.values(source, None) if self.has(source) else None

    def values(self, source: str, positions: np.ndarray | None) -> pa.Array:
        """Return the rows at ``positions`` (all if None) of a column that the rows have, in storage representation."""
        return HeadRows(self._head, self._rows if positions is None else self._rows[positions]).column(source)

    def batch_of(self, schema: pa.Schema) -> pa.RecordBatch:
        """Return the columns of ``schema`` in storage representation."""
        return HeadRows(self._head, self._rows).batch_of(schema)

    def execution_column(
        self, source: str, data_type: DataType, live: np.ndarray | None, cache_key: object = None
    ) -> tuple[pa.Array, int]:
        """Return a column's rows at the positions ``live`` in execution representation, and the memory they hold."""
        block = self._encode(source)
        array, size = block.execution_column(source, data_type, live)
        return array, size + block.raw_bytes

    def codes(self, source: str, data_type: DataType, live: np.ndarray | None) -> tuple[Codes | None, int]:
        """Return a column's rows at the positions ``live`` as codes if it has any, and the memory they hold."""
        block = self._encode(source)
        codes, size = block.codes(source, data_type, live)
        return codes, size + (0 if codes is None else block.raw_bytes)

    def is_sparse_selection(self, chunk: ColumnChunk, positions: np.ndarray) -> bool:
        """Return False, because decoding a whole column touches no file."""
        return False

    def reader(self, source: str, data_type: DataType) -> CellReader:
        """Return a function that maps a row position to the column's SQL value."""
        return self._encode(source).reader(source, data_type) if self.has(source) else read_null

    def cached[T](self, name: tuple[str, str], make: Callable[[], tuple[T, int]]) -> T:
        """Return what ``make`` builds from this block, through the node's cache. ``make`` also returns its size."""
        found: T = self._cache.get((self._key, name[0], self._index, name[1]), make)
        return found

    def _encode(self, source: str) -> StoredBlock:
        """Return a block in memory that stores one column of the rows."""

        def make() -> tuple[StoredBlock, int]:
            field = self.schema.field(source)
            row_ns = _NUMBER_NS if is_fixed_width(field.type) or field.type == pa.bool_() else _VALUE_NS
            spend_bytes(_ENCODING_NS + row_ns * self.row_count * (4 if source == ID else 1))
            array = HeadRows(self._head, self._rows).column_with_dictionary(source)
            block = encode_in_memory(field, array, self._cache, object())
            return block, block.raw_bytes + _COLUMN_BYTES

        return self.cached((source, "encoded"), make)


class _BlockStatistics(Sequence[BlockStatistics]):
    """The statistics of a column for each block. A block's column is encoded only when it is asked about."""

    def __init__(self, blocks: Sequence[HeadBlock], source: str) -> None:
        self._blocks = blocks
        self._source = source
        self._known: list[BlockStatistics | None] = [None] * len(blocks)

    def __len__(self) -> int:
        return len(self._known)

    def __getitem__(self, index: Any) -> Any:
        if (known := self._known[index]) is None:
            block = self._blocks[index]
            chunk = block.chunk_metadata(self._source)
            assert chunk is not None
            known = self._known[index] = BlockStatistics(
                chunk.minimum, chunk.maximum, chunk.null_count, block.row_count
            )
        return known


class HeadSegment:
    """The rows ``first`` to ``end`` of a head, with the methods that scans call on a ``Segment``. Thread-safe.

    Its ``runs`` claim no order, because the series are in the order of their arrival and not of the table's sort key.
    """

    has_directory: Final = True
    filters: Final = None
    is_mapped: Final = True
    vector_files: Final[Mapping[str, object]] = {}

    def __init__(self, head: SeriesHead, *, first: int, end: int, layout: Layout, cache: ColumnCache) -> None:
        self.head = head
        self.key = SegmentKey()
        self.rows = end - first
        self.rows_by_series = SortedRows(head, first, end)
        self.schema = pa.schema([*head.schema, *SYSTEM_FIELDS])
        parts: list[np.ndarray] = []
        for start in range(0, self.rows, limits.SEGMENT_BLOCK_ROWS):
            rows = self.rows_by_series.rows[start : start + limits.SEGMENT_BLOCK_ROWS]
            parts += halve_to_fit(rows, head.measure_rows)
        self.starts = (0, *accumulate(map(len, parts)))
        self.blocks = tuple(
            HeadBlock(head, rows, self.schema, cache, self.key, index) for index, rows in enumerate(parts)
        )
        self.runs = locate_runs((), len(self.blocks))
        self._layout = layout
        self._cache = cache
        # The rows of a series span the whole range, so the bounds of the range are nearly those of each block.
        first_seq_no, last_seq_no = head.read_seq_nos(np.array([first, end - 1])).tolist()
        self._statistics: dict[str, Sequence[BlockStatistics]] = {
            head.key.time: self._repeat_bounds(self.rows_by_series.first_time, self.rows_by_series.last_time),
            SEQ_NO: self._repeat_bounds(first_seq_no, last_seq_no),
        }

    def _repeat_bounds(self, minimum: int, maximum: int) -> list[BlockStatistics]:
        return [BlockStatistics(minimum, maximum, 0, block.row_count) for block in self.blocks]

    @cached_property
    def directory(self) -> SeriesDirectory:
        """The directory of the series that have rows in this range."""
        return open_directory(self.rows_by_series, self.starts, self._layout, self._cache, self.key)

    def statistics(self, source: str, layout: Layout) -> Sequence[BlockStatistics] | None:
        """Return bounds of a column and its NULL count for each block, or None if the rows lack the column."""
        if source in self._statistics or self.blocks[0].has(source):
            return self.stored_statistics(source)
        return KeyStatistics(self.blocks, layout.subcolumns[source]) if source in layout.subcolumns else None

    def stored_statistics(self, source: str) -> Sequence[BlockStatistics]:
        """Return bounds and the NULL count for each block, of a column that the rows have."""
        if source not in self._statistics:
            self._statistics[source] = _BlockStatistics(self.blocks, source)
        return self._statistics[source]

    def bounds(self, source: str, layout: Layout) -> Bounds | None:
        """Return a column's min/max and NULL count, deleted rows included, or None if they are unknown."""
        blocks = self.statistics(source, layout)
        return None if blocks is None else combine_bounds(blocks)

    def matching_blocks(
        self, ranges: Iterable[ColumnRange], layout: Layout, among: Sequence[int] | None = None
    ) -> Sequence[int]:
        """Return the indexes of the blocks, all or those in ``among``, whose statistics do not rule out the ranges."""
        found = range(len(self.blocks)) if among is None else among
        # Statistics that are known come first, and those of sub-columns, which cost most, come last.
        for wanted in sorted(
            ranges, key=lambda it: (it.source not in self._statistics, it.source in layout.subcolumns)
        ):
            if found and (blocks := self.statistics(wanted.source, layout)) is not None:
                found = [index for index in found if may_match(blocks[index], wanted)]
        return found

    def may_match(self, index: int, ranges: Iterable[ColumnRange], layout: Layout) -> bool:
        """Return False if the statistics prove that no row of a block is in all the ranges, otherwise True."""
        return bool(self.matching_blocks(ranges, layout, (index,)))
