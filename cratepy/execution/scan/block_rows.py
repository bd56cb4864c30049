"""Describes the rows and columns that a scan selects from each block, without reading them yet.

A scan starts with a ``BlockRows`` for each block, and indexes and filters narrow it. For example, ``keep`` with the
mask [True, False, True] narrows the positions [2, 5, 9] to [2, 9]. ``read_all`` then builds batches of only those rows.
A *mask of conditions* is an integer with one bit for each condition of the scan's filter.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import StaleRouting
from cratepy.execution.batches import batch_of
from cratepy.model.catalog.inferred_types import find_widened
from cratepy.model.plan.relations import MATCH_SOURCE_PREFIX, Scan, ScanColumn
from cratepy.resources import bulk
from cratepy.resources.work_budget import spend_work
from cratepy.storage.buffer.buffered_segment import BufferedBlock
from cratepy.storage.chunks.column_cache import VIEW_BYTES
from cratepy.storage.chunks.dictionary_codes import Codes
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.rows.cells import cast_stored_column
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.runs import find_run
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.text.matches import Matches
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_type, from_arrow, to_arrow
from cratepy.types.fixed_width import from_numpy, is_fixed_width

#: The source name of a virtual column that numbers a scan's rows: the block's number in the high bits, and the row's
#: index in the low bits.
ROW_NUMBER: Final = "_row_number"
POSITION_BITS: Final = 16
#: Up to this many rows from several blocks are read value by value into one batch. Building an Arrow array costs as
#: much as reading thirty values.
CELL_ROWS_MAX: Final = 128
#: Batches with fewer rows on average are concatenated: the engine's overhead per batch equals the work for a few
#: thousand rows.
_SHORT_BATCH_ROWS: Final = 8_192
#: A scan of this many columns reads a few buffered rows as whole rows.
_WHOLE_ROW_COLUMNS_MIN: Final = 8
#: Rough times in nanoseconds for making an array, for picking rows from a column of a block, and for each of those.
_ARRAY_NS: Final = 6_000
_PICK_NS: Final = 4_000
_VALUE_NS: Final = 15
#: Narrower rows need not be measured, because the limits on their number keep them within a few dozen MiB.
_WIDE_ROW_BYTES: Final = 512
#: A column takes about this much of a row even if the block does not store it.
_CELL_BYTES: Final = 8
_STRINGS: Final = pa.string_view()


class BlockRows(msgspec.Struct, frozen=True):
    """A selection of rows and columns of one block that has not been read yet.

    A scan makes several for each block, and a Struct is much cheaper to create than a frozen dataclass.
    """

    block: LiveBlock
    columns: tuple[ScanColumn, ...]
    #: The Arrow schema of `columns`.
    schema: pa.Schema
    #: The block's number, which forms the high bits of ROW_NUMBER.
    number: int
    #: The positions of the selected rows in ascending order, or None for all live rows.
    positions: np.ndarray | None = None
    #: The conditions that these rows were found to satisfy when they were listed, as a mask.
    decided: int = 0
    #: The conditions that an index has yet to test while the shard is listed (``SegmentRows.pending``).
    pending: int = 0

    @property
    def row_count(self) -> int:
        return self.block.row_count if self.positions is None else len(self.positions)

    def source_of(self, column_id: int) -> str:
        """Return the storage source name of the scan column with this id."""
        return next(column.source for column in self.columns if column.id == column_id)

    def memory_bytes(self) -> int:
        """Estimate the memory that reading the selection takes.

        Strings stay in the memory-mapped file unless they are compressed. ``_doc`` and ``_raw`` are not stored and are
        built from the whole row.
        """
        stored, total = self.block.stored, 0
        for column, field in zip(self.columns, self.schema, strict=True):
            width = field.type.bit_width // 8 if pa.types.is_primitive(field.type) else VIEW_BYTES
            chunk = stored.chunk_metadata(column.source)
            decoded_bytes = 4 * stored.raw_bytes if column.source in ("_doc", "_raw") else 0
            if chunk is not None:
                cached = chunk.raw_size or (0 if self.block.live.segment.is_mapped else chunk.size)
                decoded_bytes = chunk.count if chunk.encoding is Encoding.OBJECT else cached
            total += self.row_count * width + decoded_bytes
        return total

    def wide_bytes(self) -> int:
        """Estimate the size of the selected values if the block has wide rows. For any other, return 0 quickly."""
        stored, cell_bytes = self.block.stored, _CELL_BYTES * len(self.columns)
        if isinstance(stored, StoredBlock) and stored.expanded_bytes >= _WIDE_ROW_BYTES * stored.row_count:
            return self.row_count * max(sum(self.value_bytes()), cell_bytes)
        return self.row_count * cell_bytes if cell_bytes >= _WIDE_ROW_BYTES else 0

    def read(self) -> pa.RecordBatch:
        arrays = [self.column(column.source) for column in self.columns]
        return batch_of(self.schema, arrays, self.row_count)

    def value_bytes(self) -> list[int]:
        """Estimate the average size of a value in each column."""
        return [
            field.type.bit_width // 8 if pa.types.is_primitive(field.type) else self.block.value_bytes(column.source)
            for column, field in zip(self.columns, self.schema, strict=True)
        ]

    def read_slices(self, rows_max: int) -> Iterator[pa.RecordBatch]:
        """Read up to ``rows_max`` rows at a time. Strings that are not cached are read only for the next batch."""
        readers = [self.block.open_strings(column.source) for column in self.columns]
        wholes: list[pa.Array] = [
            None if read else self.column(column.source) for read, column in zip(readers, self.columns, strict=True)
        ]
        positions = np.arange(self.row_count) if self.positions is None else self.positions.astype(np.int64)
        # The strings between those of the selected rows are decompressed too, so their rows count.
        counted = self.block.stored_positions(positions) if any(readers) else np.arange(len(positions))
        slice_numbers: np.ndarray = counted.astype(np.int64) // min(
            rows_max, 2 * limits.RESULT_BATCH_BYTES // (sum(self.value_bytes()) or 1) + 1
        )
        for start, end in pairwise([*np.flatnonzero(np.diff(slice_numbers, prepend=-1)).tolist(), len(positions)]):
            arrays = [
                whole[start:end] if read is None else read(positions[start:end])
                for read, whole in zip(readers, wholes, strict=True)
            ]
            yield batch_of(self.schema, arrays, end - start)

    def column(self, source: str) -> pa.Array:
        """Read one column of the selected rows, given its name in storage.

        A MATCH flag column is true in every row, and ``ROW_NUMBER`` is computed from the block's number and each row's
        index in the selection.
        """
        if source.startswith(MATCH_SOURCE_PREFIX):
            return pa.repeat(True, self.row_count)  # A MATCH column is only requested for matching rows.
        if self._is_long_run() and not source.startswith("_"):
            assert self.positions is not None
            return self.block.column(source).slice(int(self.positions[0]), len(self.positions))
        if source != ROW_NUMBER:
            return self.block.column(source, self.positions)
        first = self.number << POSITION_BITS
        return pa.array(np.arange(first, first + self.row_count))

    def _is_long_run(self) -> bool:
        """Return True if many adjacent rows are selected, as at the end of a time range. They need not be copied."""
        rows = self.positions
        return rows is not None and len(rows) >= _SHORT_BATCH_ROWS and int(rows[-1]) - int(rows[0]) + 1 == len(rows)

    def codes(self, source: str) -> Codes | None:
        """Return the dictionary codes of a column for the selected rows, or None if it is not stored as codes."""
        if self.positions is None:
            return self.block.codes(source)
        codes = self.block.with_deleted.codes(source)
        return None if codes is None else codes.take(self.block.stored_positions(self.positions))

    def with_positions(self, positions: np.ndarray) -> BlockRows:
        """Return a selection of the block's rows at ``positions``, which replace the current positions."""
        return BlockRows(self.block, self.columns, self.schema, self.number, positions, self.decided, self.pending)

    def keep(self, mask: np.ndarray, *, decided: int = 0) -> BlockRows:
        """Return the selected rows for which a mask is true. They are known to satisfy the conditions ``decided``."""
        kept = self.take(mask.nonzero()[0])
        return msgspec.structs.replace(kept, decided=self.decided | decided) if decided else kept

    def values(self, column: ScanColumn) -> list[Any]:
        """Return a column of the selected rows as Python values."""
        cells = None if self.positions is None else self.block.cells(column.source, self.positions)
        return from_arrow(self.column(column.source), column.type) if cells is None else cells

    def take(self, rows: np.ndarray) -> BlockRows:
        """Return a narrower selection. ``rows`` are indexes into the current selection."""
        return self.with_positions(rows.astype(np.uint16) if self.positions is None else self.positions[rows])

    def statistics(self, source: str) -> ColumnChunk | None:
        """Return the block's metadata (min, max, NULL count) for a column, or None if it is not stored."""
        return self.block.chunk_metadata(source)

    def has_series_of(self, source: str) -> bool:
        """Return True if the block is sorted by series, and each series by this column or by one before it."""
        is_slice = self.block.time_slice is not None
        return not is_slice and source in find_run(self.block.live.segment.runs, self.block.index).sorted_by[1:]

    def count_overlapping(self, source: str) -> int:
        """Return how many blocks share this block's range of a column because they are sorted together, at least 1.

        The time of a series is such a column. In the order of writing, its range would be that many times narrower.
        """
        run = self.block.long_run
        return len(run.blocks) if run is not None and source in run.sorted_by[1:] else 1

    def may_match(self, wanted: ColumnRange) -> bool:
        """Return False if the block's statistics prove that no row is in the range."""
        if self.block.time_slice is not None:
            return self.block.time_slice.may_match(wanted)
        return self.block.live.segment.may_match(self.block.index, (wanted,), self.block.layout)


@dataclass(frozen=True, slots=True)
class UnsearchedRows:
    """The rows of a block that match a full-text query, before the index has been asked which rows those are."""

    #: The rows of the block among which the matches are wanted.
    all_rows: BlockRows
    matches: Matches

    @property
    def row_count(self) -> int:
        """Return an upper bound on the number of matching rows."""
        return self.all_rows.row_count

    def memory_bytes(self) -> int:
        return self.all_rows.memory_bytes()

    def wide_bytes(self) -> int:
        return self.all_rows.wide_bytes()

    def search(self) -> BlockRows:
        """Ask the full-text index for the block's matching rows and return them as a selection."""
        rows = self.all_rows
        positions = self.matches.positions(rows.block)
        if positions is None:
            return rows
        if rows.positions is None:
            return rows.take(positions)
        return rows.with_positions(np.intersect1d(rows.positions, positions, assume_unique=True))

    def read(self) -> pa.RecordBatch:
        return self.search().read()

    def value_bytes(self) -> list[int]:
        return self.all_rows.value_bytes()

    def read_slices(self, rows_max: int) -> Iterator[pa.RecordBatch]:
        yield from self.search().read_slices(rows_max)


def row_count(blocks: Sequence[BlockRows]) -> int:
    return sum([block.row_count for block in blocks])


def find_decided(blocks: Sequence[BlockRows]) -> int:
    """Return the conditions that the rows of all the blocks are known to satisfy, as a mask."""
    decided = -1
    for block in blocks:
        decided &= block.decided
    return decided


def would_fill_memory(blocks: Sequence[BlockRows]) -> bool:
    """Return True if the selected rows are too large to be read at once, however few they are."""
    return sum([block.wide_bytes() for block in blocks]) > bulk.run_bytes()


def read_all(blocks: Sequence[BlockRows]) -> list[pa.RecordBatch]:
    """Read the selected rows: one batch for each block, or a single batch if those would be short."""
    if not blocks:
        return []
    rows, first = row_count(blocks), blocks[0]
    if rows >= _SHORT_BATCH_ROWS * len(blocks) or (len(blocks) == 1 and first.positions is None):
        return [block.read() for block in blocks]
    spend_work(len(first.columns) * (_ARRAY_NS + _PICK_NS * len(blocks) + _VALUE_NS * rows))
    if not 0 < rows <= limits.LEADING_ROWS_MAX or len(first.columns) < _WHOLE_ROW_COLUMNS_MIN:
        return [batch_of(first.schema, [read_column(blocks, column, rows) for column in first.columns], rows)]
    groups = groupby((block for block in blocks if block.row_count), _find_buffer)
    batches = [_read_whole_rows(list(alike)) for _, alike in groups]
    return batches if len(batches) == 1 else [pa.concat_batches(batches)]


def _find_buffer(rows: BlockRows) -> tuple[object, pa.Schema] | None:
    """Return the write buffer that has the rows and their schema there, or None if they are elsewhere."""
    stored = rows.block.stored
    return (stored.buffer, stored.schema) if isinstance(stored, BufferedBlock) and rows.positions is not None else None


def _read_whole_rows(blocks: Sequence[BlockRows]) -> pa.RecordBatch:
    """Read many columns of a few rows, for which :func:`_find_buffer` gives one result.

    Buffered rows are taken as they were written. Otherwise the newest hundred lines of a log would have all columns of
    all buffered rows encoded, and again by each refresh.
    """
    first, count, taken = blocks[0], row_count(blocks), {}
    numbers: list[np.ndarray] = [
        rows.block.stored_positions(rows.positions).astype(np.int64) + stored.first
        for rows in blocks
        if isinstance(stored := rows.block.stored, BufferedBlock) and rows.positions is not None
    ]
    if numbers and isinstance(stored := first.block.stored, BufferedBlock):
        taken = stored.take((column.source for column in first.columns), np.concatenate(numbers))
    arrays = []
    for column, kind in zip(first.columns, first.schema.types, strict=True):
        array = taken[column.source] if column.source in taken else read_column(blocks, column, count)
        arrays.append(array if array.type == kind else cast_stored_column(array, kind))
    return batch_of(first.schema, arrays, count)


def read_column(blocks: Sequence[BlockRows], column: ScanColumn, rows: int) -> pa.Array:
    """Read one column of the selected rows of some blocks into one array."""
    source, kind = column.source, arrow_type(column.type)
    if not source.startswith("_"):
        # For the few rows of a single block, it does not pay to decode a column that has no codes.
        if is_fixed_width(kind) and (len(blocks) > 1 or rows > CELL_ROWS_MAX or blocks[0].block.has_dictionary(source)):
            return _join([block.block.numbers(source, block.positions) for block in blocks], kind)
        if kind == _STRINGS and (strings := _pick_strings(blocks, source)) is not None:
            return strings
    if len(blocks) == 1:
        return blocks[0].column(source)
    if rows <= CELL_ROWS_MAX and all(block.positions is not None for block in blocks):
        return to_arrow([value for block in blocks for value in block.values(column)], column.type)
    return pa.concat_arrays([block.column(source) for block in blocks])


def _join(parts: Sequence[tuple[np.ndarray, np.ndarray | None]], kind: pa.DataType) -> pa.Array:
    """Return the values of several blocks, each with its mask of those that are not NULL, as one array."""
    values, is_valid = parts[0] if len(parts) == 1 else _concatenate(parts)
    return from_numpy(values, kind, is_valid)


def _concatenate(parts: Sequence[tuple[np.ndarray, np.ndarray | None]]) -> tuple[np.ndarray, np.ndarray | None]:
    values, masks = zip(*parts, strict=True)
    if not [mask for mask in masks if mask is not None]:
        return np.concatenate(values), None
    return np.concatenate(values), np.concatenate([np.ones(len(rows), bool) if m is None else m for rows, m in parts])


def _pick_strings(blocks: Sequence[BlockRows], source: str) -> pa.Array | None:
    """Return the selected strings of a column as views into the blocks' dictionaries, or None unless all have one.

    A view of more than 12 bytes has its length in its first word, and the index of its buffer in the third.
    """
    parts, buffers, firsts = [], list[pa.Buffer](), []
    for block in blocks:
        if block.positions is None or (table := block.block.value_table(source)) is None:
            return None
        parts.append(table.pick(block.positions))
        firsts.append(len(buffers))
        buffers += table.buffers
    views, is_valid = parts[0] if len(parts) == 1 else _concatenate(parts)
    if firsts[-1]:
        words: np.ndarray = views.view(np.int32).reshape(-1, 4)
        words[:, 2] += np.array(firsts, np.int32).repeat([len(rows) for rows, _ in parts]) * (words[:, 0] > 12)
    validity = None if is_valid is None else pa.py_buffer(np.packbits(is_valid, bitorder="little"))
    return pa.Array.from_buffers(_STRINGS, len(views), [validity, pa.py_buffer(views), *buffers])


def check_columns(scan: Scan, blocks: Sequence[LiveBlock]) -> None:
    """Do what :func:`check_layout` does, for the shard of some blocks."""
    if blocks:
        check_layout(scan, blocks[0].layout)


def check_layout(scan: Scan, layout: Layout) -> None:
    """Raise StaleRouting if a scanned column was widened, so that its stored and planned types differ."""
    for column in scan.columns:
        if column.source[0] != "_" and (stored := layout.type_of(column.source)) is not column.type:
            if stored != column.type and (find_widened(column.type, stored) or find_widened(stored, column.type)):
                raise column_widened_error(column)


def column_widened_error(column: ScanColumn) -> StaleRouting:
    """Return the error that makes a statement recompile because its plan and a shard disagree about a column's type."""
    return StaleRouting(f"column {column.name} was widened after the statement had been planned")
