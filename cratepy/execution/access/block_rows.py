"""Rows of a scan that are not read yet: which of a block are still wanted, and which columns."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import StaleRouting
from cratepy.execution.batches import batch_of
from cratepy.model.access_paths import AccessPath, is_open
from cratepy.model.arrow import arrow_schema, from_arrow, to_arrow
from cratepy.model.guesses import find_widened
from cratepy.model.plan import StatementContext
from cratepy.model.relations import MATCH_SOURCE_PREFIX, Scan, ScanColumn, output_columns
from cratepy.records import dataclass
from cratepy.storage.codes import Codes
from cratepy.storage.column_index import IndexSearch
from cratepy.storage.columns import VIEW_BYTES
from cratepy.storage.encoding import Piece
from cratepy.storage.operations import ColumnRange
from cratepy.storage.scanning import LiveBlock
from cratepy.storage.shard import Shard
from cratepy.storage.text.matches import Matches

#: The source of a column that numbers the rows of a scan: the number of the block above the place in it.
ROW_NUMBER: Final = "_row_number"
PLACE_BITS: Final = 16
#: So few rows of several blocks are read value by value into one batch: an array costs as much as thirty values.
CELL_ROWS_MAX: Final = 128


@dataclass(frozen=True, slots=True)
class BlockRows:
    block: LiveBlock
    columns: tuple[ScanColumn, ...]
    #: Of the columns.
    schema: pa.Schema
    #: What ROW_NUMBER has above the place.
    number: int
    #: Ascending; None: all live rows.
    places: np.ndarray | None = None

    @property
    def row_count(self) -> int:
        return self.block.row_count if self.places is None else len(self.places)

    @property
    def is_whole(self) -> bool:
        """Whether it has all rows that were stored in the block."""
        return self.row_count == self.block.stored.row_count

    def source_of(self, column_id: int) -> str:
        return next(column.source for column in self.columns if column.id == column_id)

    def memory_bytes(self) -> int:
        """Texts stay in the mapped file unless they are compressed; what is not stored is made of the whole row."""
        stored, total = self.block.stored, 0
        for column, field in zip(self.columns, self.schema, strict=True):
            width = field.type.bit_width // 8 if pa.types.is_primitive(field.type) else VIEW_BYTES
            piece = stored.described(column.source)
            made = 4 * stored.raw_bytes if column.source in ("_doc", "_raw") else 0
            total += self.row_count * width + (made if piece is None else piece.raw_size)
        return total

    def read(self) -> pa.RecordBatch:
        arrays = [self.column(column.source) for column in self.columns]
        return batch_of(self.schema, arrays, self.row_count)

    def column(self, source: str) -> pa.Array:
        if source.startswith(MATCH_SOURCE_PREFIX):
            return pa.repeat(True, self.row_count)  # Only rows that were found have such a column.
        if source != ROW_NUMBER:
            return self.block.column(source, self.places)
        first = self.number << PLACE_BITS
        return pa.array(np.arange(first, first + self.row_count))

    def codes(self, source: str) -> Codes | None:
        codes = self.block.codes(source)
        return codes if codes is None or self.places is None else codes.of_rows(self.places)

    def with_columns(self, columns: tuple[ScanColumn, ...], schema: pa.Schema) -> BlockRows:
        return BlockRows(self.block, columns, schema, self.number, self.places)

    def values(self, column: ScanColumn) -> list[Any]:
        cells = None if self.places is None else self.block.cells(column.source, self.places)
        return from_arrow(self.column(column.source), column.type) if cells is None else cells

    def only(self, rows: np.ndarray) -> BlockRows:
        """These of its rows."""
        places = rows.astype(np.uint16) if self.places is None else self.places[rows]
        return BlockRows(self.block, self.columns, self.schema, self.number, places)

    def statistics(self, source: str) -> Piece | None:
        return self.block.stored.described(source)

    def may_match(self, wanted: ColumnRange) -> bool:
        return self.block.live.segment.may_match(self.block.index, (wanted,))


@dataclass(frozen=True, slots=True)
class UnsearchedRows:
    """Those rows of a block that a text index will find when it is asked."""

    #: All rows of the block.
    whole: BlockRows
    matches: Matches

    @property
    def row_count(self) -> int:
        """At most."""
        return self.whole.row_count

    def memory_bytes(self) -> int:
        return self.whole.memory_bytes()

    def searched(self) -> BlockRows:
        places = self.matches.places(self.whole.block)
        return self.whole if places is None else self.whole.only(places)

    def read(self) -> pa.RecordBatch:
        return self.searched().read()


def row_count(parts: Sequence[BlockRows]) -> int:
    return sum(part.row_count for part in parts)


def read_all(parts: Sequence[BlockRows]) -> list[pa.RecordBatch]:
    rows = row_count(parts)
    if len(parts) < 2 or rows > CELL_ROWS_MAX or any(part.places is None for part in parts):
        return [part.read() for part in parts]
    arrays = [to_arrow([value for part in parts for value in part.values(c)], c.type) for c in parts[0].columns]
    return [batch_of(parts[0].schema, arrays, rows)]


def takes_all_ways(context: StatementContext) -> bool:
    """Whether few rows are treated as many: then no access path asks whether it pays."""
    return not is_open(AccessPath.SHORT_FRAGMENTS, context.settings)


def block_rows(
    scan: Scan, shards: Sequence[Shard], ranges: Sequence[ColumnRange], context: StatementContext
) -> list[BlockRows]:
    """What statistics and indexes leave of a scan. Raises StaleRouting if a shard does not know a column yet."""
    indexed = ranges if is_open(AccessPath.COLUMN_INDEX, context.settings) else ()
    of_shards, schema = [shard.blocks(ranges) for shard in shards], arrow_schema(output_columns(scan))
    search = IndexSearch(indexed, is_forced=takes_all_ways(context))
    found: list[BlockRows] = []
    for blocks in of_shards:
        _check_columns(scan, blocks)
        for block in blocks:
            places = search.places(block)
            if places is None or len(places):
                found.append(BlockRows(block, scan.columns, schema, len(found), places))
    return found


def unsearched_rows(scan: Scan, shard: Shard, matches: Matches, ranges: Sequence[ColumnRange]) -> list[UnsearchedRows]:
    """What statistics leave of a shard that has matches. Raises StaleRouting as :func:`block_rows` does."""
    blocks, schema = shard.blocks_of(matches, ranges) if matches.count else [], arrow_schema(output_columns(scan))
    _check_columns(scan, blocks)
    return [UnsearchedRows(BlockRows(block, scan.columns, schema, 0), matches) for block in blocks]


def _check_columns(scan: Scan, blocks: Sequence[LiveBlock]) -> None:
    for column in scan.columns if blocks else ():
        if not column.source.startswith("_"):
            stored = blocks[0].layout.type_of(column.source)
            if stored != column.type and (find_widened(column.type, stored) or find_widened(stored, column.type)):
                raise widened_meanwhile(column)


def widened_meanwhile(column: ScanColumn) -> StaleRouting:
    """Return the error that has a statement compiled again, because its plan and a shard disagree about a type."""
    return StaleRouting(f"column {column.name} was widened after the statement had been planned")
