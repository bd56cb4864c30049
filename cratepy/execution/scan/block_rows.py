"""Describes the rows and columns that a scan selects from each block, without reading them yet."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import StaleRouting
from cratepy.execution.batches import batch_of
from cratepy.model.catalog.guessed_types import find_widened
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import MATCH_SOURCE_PREFIX, Scan, ScanColumn, output_columns
from cratepy.model.settings.access_paths import AccessPath, is_open
from cratepy.records import dataclass
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.column_index import IndexSearch
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.column_cache import VIEW_BYTES
from cratepy.storage.segment.dictionary_codes import Codes
from cratepy.storage.segment.encoding import ColumnChunk
from cratepy.storage.shard import Shard
from cratepy.storage.text.matches import Matches
from cratepy.types.arrow import arrow_schema, from_arrow, to_arrow

#: The source name of a virtual column that numbers a scan's rows: the block's number in the high bits, and the row's
#: index in the low bits.
ROW_NUMBER: Final = "_row_number"
POSITION_BITS: Final = 16
#: Up to this many rows from several blocks are read value by value into one batch. Building an Arrow array costs as
#: much as reading thirty values.
CELL_ROWS_MAX: Final = 128


@dataclass(frozen=True, slots=True)
class BlockRows:
    """A selection of rows and columns of one block that has not been read yet."""

    block: LiveBlock
    columns: tuple[ScanColumn, ...]
    #: The Arrow schema of `columns`.
    schema: pa.Schema
    #: The block's number, which forms the high bits of ROW_NUMBER.
    number: int
    #: The positions of the selected rows in ascending order, or None for all live rows.
    positions: np.ndarray | None = None

    @property
    def row_count(self) -> int:
        return self.block.row_count if self.positions is None else len(self.positions)

    @property
    def has_all_rows(self) -> bool:
        """Return True if every row stored in the block is selected, so none was deleted or filtered out."""
        return self.row_count == self.block.stored.row_count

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
            piece = stored.chunk_metadata(column.source)
            made = 4 * stored.raw_bytes if column.source in ("_doc", "_raw") else 0
            total += self.row_count * width + (made if piece is None else piece.raw_size)
        return total

    def read(self) -> pa.RecordBatch:
        arrays = [self.column(column.source) for column in self.columns]
        return batch_of(self.schema, arrays, self.row_count)

    def column(self, source: str) -> pa.Array:
        if source.startswith(MATCH_SOURCE_PREFIX):
            return pa.repeat(True, self.row_count)  # A MATCH column is only requested for matching rows.
        if source != ROW_NUMBER:
            return self.block.column(source, self.positions)
        first = self.number << POSITION_BITS
        return pa.array(np.arange(first, first + self.row_count))

    def codes(self, source: str) -> Codes | None:
        """Return the dictionary codes of a column for the selected rows, or None if it is not stored as codes."""
        codes = self.block.codes(source)
        return codes if codes is None or self.positions is None else codes.take(self.positions)

    def with_columns(self, columns: tuple[ScanColumn, ...], schema: pa.Schema) -> BlockRows:
        return BlockRows(self.block, columns, schema, self.number, self.positions)

    def values(self, column: ScanColumn) -> list[Any]:
        """Return a column of the selected rows as Python values."""
        cells = None if self.positions is None else self.block.cells(column.source, self.positions)
        return from_arrow(self.column(column.source), column.type) if cells is None else cells

    def take(self, rows: np.ndarray) -> BlockRows:
        """Return a narrower selection. ``rows`` are indexes into the current selection."""
        positions = rows.astype(np.uint16) if self.positions is None else self.positions[rows]
        return BlockRows(self.block, self.columns, self.schema, self.number, positions)

    def statistics(self, source: str) -> ColumnChunk | None:
        """Return the block's metadata (min, max, NULL count) for a column, or None if it is not stored."""
        return self.block.stored.chunk_metadata(source)

    def may_match(self, wanted: ColumnRange) -> bool:
        """Return False if the block's statistics prove that no row is in the range."""
        return self.block.live.segment.may_match(self.block.index, (wanted,))


@dataclass(frozen=True, slots=True)
class UnsearchedRows:
    """The rows of a block that match a full-text query, before the index has been asked which rows those are."""

    #: All rows of the block.
    all_rows: BlockRows
    matches: Matches

    @property
    def row_count(self) -> int:
        """Return an upper bound on the number of matching rows."""
        return self.all_rows.row_count

    def memory_bytes(self) -> int:
        return self.all_rows.memory_bytes()

    def search(self) -> BlockRows:
        """Ask the full-text index for the block's matching rows and return them as a selection."""
        positions = self.matches.positions(self.all_rows.block)
        return self.all_rows if positions is None else self.all_rows.take(positions)

    def read(self) -> pa.RecordBatch:
        return self.search().read()


def row_count(blocks: Sequence[BlockRows]) -> int:
    return sum(block.row_count for block in blocks)


def read_all(blocks: Sequence[BlockRows]) -> list[pa.RecordBatch]:
    """Read the selected rows: one batch for each block, or a single batch if there are only a few rows."""
    rows = row_count(blocks)
    if len(blocks) < 2 or rows > CELL_ROWS_MAX or any(block.positions is None for block in blocks):
        return [block.read() for block in blocks]
    arrays = [to_arrow([value for block in blocks for value in block.values(c)], c.type) for c in blocks[0].columns]
    return [batch_of(blocks[0].schema, arrays, rows)]


def forces_optimizations(context: StatementContext) -> bool:
    """Return True if scan optimizations apply whatever the input size.

    Tests use this to reach them with small tables.
    """
    return not is_open(AccessPath.SHORT_FRAGMENTS, context.settings)


def select_block_rows(
    scan: Scan, shards: Sequence[Shard], ranges: Sequence[ColumnRange], context: StatementContext
) -> list[BlockRows]:
    """Return the blocks and rows of a scan that remain after pruning by statistics and column indexes.

    Raise StaleRouting if a shard and the plan disagree about a column.
    """
    indexed = ranges if is_open(AccessPath.COLUMN_INDEX, context.settings) else ()
    of_shards, schema = [shard.blocks(ranges) for shard in shards], arrow_schema(output_columns(scan))
    search = IndexSearch(indexed, is_forced=forces_optimizations(context))
    found: list[BlockRows] = []
    for blocks in of_shards:
        _check_columns(scan, blocks)
        for block in blocks:
            positions = search.candidate_rows(block)
            if positions is None or len(positions):
                found.append(BlockRows(block, scan.columns, schema, len(found), positions))
    return found


def select_unsearched_rows(
    scan: Scan, shard: Shard, matches: Matches, ranges: Sequence[ColumnRange]
) -> list[UnsearchedRows]:
    """Return a shard's blocks that remain after pruning by statistics, with their full-text search deferred.

    Raise StaleRouting as :func:`select_block_rows` does.
    """
    blocks, schema = shard.blocks_of(matches, ranges) if matches.count else [], arrow_schema(output_columns(scan))
    _check_columns(scan, blocks)
    return [UnsearchedRows(BlockRows(block, scan.columns, schema, 0), matches) for block in blocks]


def _check_columns(scan: Scan, blocks: Sequence[LiveBlock]) -> None:
    """Raise StaleRouting if a scanned column was widened, so that its stored and planned types differ."""
    for column in scan.columns if blocks else ():
        if not column.source.startswith("_"):
            stored = blocks[0].layout.type_of(column.source)
            if stored != column.type and (find_widened(column.type, stored) or find_widened(stored, column.type)):
                raise column_widened_error(column)


def column_widened_error(column: ScanColumn) -> StaleRouting:
    """Return the error that makes a statement recompile because its plan and a shard disagree about a column's type."""
    return StaleRouting(f"column {column.name} was widened after the statement had been planned")
