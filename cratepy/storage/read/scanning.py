"""Scans the live rows of a shard's segments and of its write buffer, as of the last refresh.

Start at ``live_blocks``, which returns a ``LiveBlock`` for each block that may match. Its methods read a column by its
*source*, the stored name, such as ``c3``. Their *positions* count live rows: if row 1 of four is deleted, the block's
``selection`` is [0, 2, 3], and position 1 is stored row 2.

Decoded columns and codes are cached with their deleted rows, which each read leaves out afterwards. Changing a row
therefore discards only what was computed from the live rows of its own block (``LiveBlock.compute_cached``).

Each block gives one batch, with columns named by source and in execution representation. Concurrent writes do not
affect a scan, because rows are immutable and the refresh fixed which of them exist and which are deleted.

Besides the stored sources, a scan provides ``_doc`` and ``_raw`` (built from all columns, which is slow: 0.3 µs per
cell), ``_uid``, ``_docid`` and ``_score`` (always 1.0, as in CrateDB).

Every read announces its cost (:mod:`cratepy.resources.work_budget`), so that a short scan can be tried on the event
loop.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from typing import Any, Final, Literal, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy.errors import ShardFailed
from cratepy.functions.exact_values import has_large_integer, holds_large_integers
from cratepy.resources.work_budget import leave_event_loop, spend_bytes, spend_work
from cratepy.storage.buffer.buffered_segment import BufferedBlock, SearchableSegment
from cratepy.storage.chunks.column_cache import VIEW_BYTES, ColumnCache, live_rows, take_rows
from cratepy.storage.chunks.dictionary_codes import Codes
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding
from cratepy.storage.head.head_segment import HeadBlock
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.lookup import ShardState
from cratepy.storage.rows.cells import cast_stored_column
from cratepy.storage.rows.missing_values import repeat_value
from cratepy.storage.segment.block_pieces import BlockPiece, count_pieces
from cratepy.storage.segment.blocks import ID, Layout, make_batch
from cratepy.storage.segment.derived_chunks import DERIVATIONS
from cratepy.storage.segment.object_keys import key_codes, key_column, key_metadata
from cratepy.storage.segment.read_ahead import ReadAhead
from cratepy.storage.segment.runs import Run, find_run
from cratepy.storage.segment.shredding import shred
from cratepy.storage.segment.stored_blocks import SegmentDamaged, StoredBlock
from cratepy.storage.segment.time_slice import TimeSlice
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type, from_arrow, is_text, to_arrow
from cratepy.types.casts import has_time_form, to_json_value
from cratepy.types.data_types import TypeKind, innermost
from cratepy.types.fixed_width import is_fixed_width, to_numpy, view_numbers
from cratepy.types.null_arrays import shared_nulls

#: The number of documents held in memory as Python objects at a time.
_DOCUMENTS_AT_ONCE: Final = 4_096
#: Up to this many values of a block are read one by one instead of decoding the column.
_CELLS_MAX: Final = 32
#: Rebuilding any objects of a block has a fixed cost of about this many rows.
_REBUILD_SETUP_ROWS: Final = 4_096
#: The memory of a cache entry, and of a string in a Python dictionary, beyond their data.
_ENTRY_BYTES: Final = 512
_DICTIONARY_ENTRY_BYTES: Final = 128
#: Rough times in nanoseconds: for a call of Arrow, for listing a segment and for testing the bounds of a block, for
#: decoding a row of a chunk, and for making a value in Python or rebuilding an object.
_CALL_NS: Final = 15_000
_SEGMENT_NS: Final = 8_000
_BOUNDS_NS: Final = 1_000
_DECODE_NS: Final = 10
_CELL_NS: Final = 1_000
#: The time of a segment covers the bounds of this many blocks.
_FEW_BLOCKS: Final = 8
#: Extracting a key from any objects of a block takes at least this long.
_EXTRACTION_NS: Final = 500_000
#: Leaving out the deleted rows of a column takes this long for each row.
_SELECT_NS: Final = 2
#: The sources that are computed from the live rows, and are never cached.
_COMPUTED_SOURCES: Final = frozenset({"_doc", "_raw", "_docid", "_score"})
#: Returns the ascending indexes of the blocks to read, by the key of their segment. Statistics decide for the others.
ChooseBlocks = Callable[[Sequence[SearchableSegment], Layout], Mapping[object, Sequence[int]]]
_encode_lines: Final = msgspec.json.Encoder().encode_lines


class ValueTable(msgspec.Struct, frozen=True, gc=False):
    """A column of a block as NumPy arrays, from which a few rows are picked without a call of Arrow."""

    #: The value of each row or, if there are ``codes``, of each code. A string is its view of 16 bytes.
    values: np.ndarray
    codes: np.ndarray | None
    #: For each of ``values``, whether it is not NULL. None if all are.
    is_valid: np.ndarray | None
    #: The buffers that the views of strings point into.
    buffers: Sequence[pa.Buffer] = ()
    #: If this is set, ``values`` are distances from it, which take half the memory of times.
    base: np.int64 | None = None
    #: The stored positions of the live rows, or None if all rows are live.
    selection: np.ndarray | None = None

    def pick(self, positions: np.ndarray | slice) -> tuple[np.ndarray, np.ndarray | None]:
        """Return the values of some rows, and a mask of those that are not NULL (None if all are)."""
        if self.selection is not None:
            positions = self.selection[positions]
        if self.base is not None:
            return np.add(self.values[positions], self.base, dtype=np.int64), None
        # Unlike ``take``, indexing does not hand the interpreter's lock to another thread for a few rows.
        if self.codes is not None:
            positions = self.codes[positions].astype(np.intp)
        return self.values[positions], None if self.is_valid is None else self.is_valid[positions]


class _BlockDeletes(NamedTuple):
    """Which rows of a block were deleted when a scan last listed it."""

    dead: BitMap
    selection: np.ndarray | None
    #: The generations of the segment's deletes in which a scan saw exactly these rows first and last.
    first_generation: int
    last_generation: int


@dataclass(slots=True)
class LiveBlock:
    """The live rows of one block as of one refresh.

    Columns are decoded on demand. Row positions count live rows only.
    """

    live: SearchableSegment
    index: int
    #: The stored positions of the live rows, or None if all rows are live.
    selection: np.ndarray | None
    row_count: int
    #: The number of the shard's live rows that precede this block.
    first: int
    layout: Layout
    cache: ColumnCache
    #: Fails the shard copy on corruption and returns the error to raise.
    fail_as_corrupt: Callable[[SegmentDamaged], Exception]
    #: Identifies ``selection`` in cache keys. Deletes in other blocks of the segment do not change it.
    generation: int = 0
    #: Set if the rows are not a block of the segment. ``index`` then only names them, and ``first`` has no meaning.
    time_slice: TimeSlice | None = None
    #: Keeps alive what the scan has said about the blocks that it will read.
    read_ahead: ReadAhead | None = None

    @property
    def stored(self) -> StoredBlock | BufferedBlock | HeadBlock | TimeSlice:
        """Return the segment's underlying block, which includes deleted rows."""
        return self.time_slice or self.live.segment.blocks[self.index]

    @property
    def with_deleted(self) -> LiveBlock:
        """Return the block as if none of its rows were deleted. Its cache entries outlast all deletes."""
        if self.selection is None:
            return self
        return replace(self, selection=None, row_count=self.stored.row_count)

    @property
    def long_run(self) -> Run | None:
        """Return the block's run if that is sorted and has several blocks."""
        runs = self.live.segment.runs
        run = runs[0] if len(runs) == 1 else find_run(runs, self.index)
        return run if run.meta.is_sorted and run.meta.key and len(run.blocks) > 1 and self.time_slice is None else None

    def column(self, source: str, positions: np.ndarray | None = None) -> pa.Array:
        """Return a column in execution representation: all live rows, or only those at ``positions``."""
        if self.selection is not None and source not in _COMPUTED_SOURCES:
            if positions is not None:
                return self.with_deleted.column(source, self.selection[positions])
            return self._drop_deleted(self.with_deleted.column(source))
        spend_work(_CALL_NS if positions is None else _CALL_NS + _DECODE_NS * len(positions))
        if positions is not None:
            if (codes := self.codes(source)) is not None:
                return codes.take(positions).decode()
            if (cells := self.cells(source, positions)) is not None:
                return to_arrow(cells, self.layout.type_of(source))
        try:
            if positions is not None and self._should_copy_strings(source, positions):
                spend_work(self._estimate_decoding(source, len(positions)))
                return self.stored.execution_column(
                    source, self.layout.type_of(source), self.stored_positions(positions)
                )[0]
            whole = _column(self, source)
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error
        return whole if positions is None else take_rows(whole, positions)

    def _drop_deleted(self, whole: pa.Array) -> pa.Array:
        assert self.selection is not None
        spend_work(_SELECT_NS * self.row_count)
        return take_rows(whole, self.selection)

    def column_once(self, source: str) -> pa.Array:
        """Return all live rows of a column for a caller that caches its own form of them, without adding an entry."""
        key = _column_key(self.with_deleted, source)
        was_cached, whole = self.cache.peek(key) is not None, self.column(source)
        if not was_cached:
            self.cache.remove(key)
        return whole

    def value_bytes(self, source: str) -> int:
        """Estimate the average size of a column's values without decoding the column."""
        block = self.live.segment.blocks[0 if self.time_slice else self.index]
        return block.raw_bytes // block.row_count if source in ("_doc", "_raw") else block.value_bytes(source)

    def _read_piece(self, stored: StoredBlock, source: str, positions: np.ndarray) -> pa.Array:
        """Return some live rows of an oversized block in execution representation, without decoding the others."""
        try:
            array = BlockPiece(stored, self.stored_positions(positions).astype(np.int64)).values(source, None)
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error
        return cast_stored_column(array, arrow_type(self.layout.type_of(source)))

    def open_strings(self, source: str) -> Callable[[np.ndarray], pa.Array] | None:
        """Return a function that reads the strings at some ascending positions, and leaves nothing in the caches.

        It holds all strings between the first position and the last. Return None if only :meth:`column` can read them.
        """
        stored = self.stored
        if isinstance(stored, StoredBlock) and stored.has(source) and count_pieces(stored) > 1:
            if self.layout.type_of(source).kind == TypeKind.OBJECT:
                return partial(self._read_piece, stored, source)
        if isinstance(stored, TimeSlice) or not stored.has(source) or not is_text(self.layout.type_of(source)):
            return None
        try:
            read_range = stored.open_strings(source)
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error
        if read_range is None:
            return None

        def read(positions: np.ndarray) -> pa.Array:
            rows = self.stored_positions(positions)
            first = int(rows[0])
            strings = read_range(first, int(rows[-1]) + 1).cast(pa.string_view())
            return strings if len(strings) == len(rows) else take_rows(strings, rows - first)

        return read

    def _estimate_decoding(self, source: str, rows: int) -> int:
        """Return the time in nanoseconds that decoding so many rows of a column may take."""
        stored, leaf = self.stored, self.layout.subcolumns.get(source)
        chunk = stored.chunk_metadata(source if leaf is None or stored.has(source) else leaf.base)
        if chunk is None:
            return _CALL_NS + _DECODE_NS * rows
        if chunk.encoding in DERIVATIONS:
            return _CELL_NS * (rows + _REBUILD_SETUP_ROWS // 4)
        return 2 * _CALL_NS + _DECODE_NS * rows + max(chunk.size, chunk.raw_size) * rows // stored.row_count

    def _should_copy_strings(self, source: str, positions: np.ndarray) -> bool:
        """Return True if the positions select a few strings, which are cheaper to copy than decoding the
        whole column.
        """
        chunk = self.stored.chunk_metadata(source)
        if chunk is None or not self.stored.is_sparse_selection(chunk, positions):
            return False
        if chunk.encoding is Encoding.OBJECT:
            return self._should_rebuild_few(source, len(positions), self.row_count)
        return is_text(self.layout.type_of(source))

    def should_extract(self, source: str, positions: np.ndarray) -> bool:
        """Return True if a source is a key that is better taken from a few objects than from all of the block."""
        stored, leaf = self.stored, self.layout.subcolumns.get(source)
        if leaf is None or stored.has(source) or (chunk := stored.chunk_metadata(leaf.base)) is None:
            return False
        if chunk.encoding is Encoding.DICTIONARY and isinstance(stored, StoredBlock):
            # A key is extracted from each distinct object only once.
            return self._should_rebuild_few(source, len(positions), min(chunk.count, self.row_count), "codes")
        is_few = chunk.encoding is Encoding.PLAIN and stored.is_sparse_selection(chunk, positions)
        return is_few and self._should_rebuild_few(source, len(positions), self.row_count, "codes")

    def extract(self, source: str, positions: np.ndarray) -> pa.Array:
        """Return a key of the objects at some positions in storage representation, without caching it."""
        leaf = self.layout.subcolumns[source]
        spend_work(_EXTRACTION_NS + _DECODE_NS * self.value_bytes(leaf.base) * len(positions))
        try:
            return shred(self.stored.values(leaf.base, self.stored_positions(positions)), [leaf], are_distinct=True)[0]
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error

    def _should_rebuild_few(self, source: str, count: int, count_of_all: int, name: str = "") -> bool:
        """Return True to compute only ``count`` rows, and False to use the whole column, cached under ``name``.

        The costs of partial reads are added up. Once they reach that of the whole column, caching it is cheaper.
        """
        if self.with_deleted.find_cached(source, name) is not None:
            return False
        key = _column_key(self.with_deleted, source, "rebuilt rows")
        spent: list[int] = self.cache.get(key, lambda: ([0], _ENTRY_BYTES))
        total = spent[0] + count + _REBUILD_SETUP_ROWS
        spent[0] = total if total < count_of_all else 0
        return total < count_of_all

    def codes(self, source: str) -> Codes | None:
        """Return the live rows' values as small integer codes, or None if the column is not stored that way.

        A code is an index into a dictionary, or an offset from a base value.
        """
        if self.selection is not None:
            if (codes := self.with_deleted.codes(source)) is None:
                return None
            spend_work(_SELECT_NS * self.row_count)
            return codes.take(self.selection)
        stored = self.stored
        if not stored.has(source) and self.chunk_metadata(source) is None:
            return None
        try:
            return self.compute_cached(source, "codes", lambda: self.read_codes(source, None))
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error

    def has_dictionary(self, source: str) -> bool:
        """Return True if the block stores a column as a dictionary."""
        chunk = self.stored.chunk_metadata(source)
        return chunk is not None and chunk.encoding is Encoding.DICTIONARY

    def has_value_filter(self, source: str) -> bool:
        """Return True if a filter of the segment knows the block's values of a column."""
        filters = self.live.segment.filters
        try:
            return filters is not None and self.time_slice is None and filters.covers(self.index, source, self.layout)
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error

    def match_strings(self, source: str, wanted: Collection[Any]) -> np.ndarray | None:
        """Return a mask of the live rows that have a wanted string, or None unless a segment stores those strings."""
        stored = self.stored
        if not isinstance(stored, StoredBlock) or not stored.has(source):
            return None
        if stored.schema.field(source).type != pa.string():
            return None
        try:
            mask = stored.match_strings(source, wanted)
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error
        return mask if self.selection is None else mask[self.selection]

    def read_codes(self, source: str, stored_rows: np.ndarray | None) -> tuple[Codes | None, int]:
        """Return the codes of the stored rows at some positions (all if None), uncached, and their size in bytes."""
        if self.stored.has(source):
            return self.stored.codes(source, self.layout.type_of(source), stored_rows)
        return key_codes(self.stored, self.layout.subcolumns[source], stored_rows)

    def chunk_metadata(self, source: str) -> ColumnChunk | None:
        """Return the statistics of a column or sub-column, including deleted rows, or None if the block lacks it."""
        if (chunk := self.stored.chunk_metadata(source)) is not None or source not in self.layout.subcolumns:
            return chunk
        try:
            return key_metadata(self.stored, self.layout.subcolumns[source])
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error

    def codes_by_value(self, source: str) -> tuple[np.ndarray, Mapping[Any, int]]:
        """Return a code for the string of each live row, and a map from string to code.

        They are those of the block's dictionary. If it has none, the strings are hashed.
        """
        if self.selection is not None:
            stored_codes, code_of = self.with_deleted.codes_by_value(source)
            spend_work(_SELECT_NS * self.row_count)
            return stored_codes.take(self.selection), code_of

        def make() -> tuple[tuple[np.ndarray, dict[Any, int]], int]:
            codes = self.codes(source)
            if codes is None or codes.dictionary is None:
                encoded = self.column(source).cast(pa.large_string()).dictionary_encode(null_encoding="encode")
                numbers, strings = view_numbers(encoded.indices), encoded.dictionary
            else:
                numbers, strings = codes.numbers, codes.dictionary
            spend_bytes(_CELL_NS * len(strings) // 4)
            by_value = dict(zip(strings.to_pylist(), range(len(strings)), strict=True))
            size = numbers.nbytes + strings.nbytes + _DICTIONARY_ENTRY_BYTES * len(strings)
            return (numbers, by_value), size + _ENTRY_BYTES

        return self.compute_cached(source, "by value", make)

    def numbers(self, source: str, positions: np.ndarray | None) -> tuple[np.ndarray, np.ndarray | None]:
        """Return a fixed-width column as NumPy values, and a mask of those that are not NULL (None if all are).

        For a few rows this is several times as fast as :meth:`column`, because it makes no Arrow array.
        """
        if positions is None:
            return to_numpy(self.column(source))
        if self.selection is not None:
            return self.with_deleted.numbers(source, self.selection[positions])
        table: ValueTable | None = self.cache.find(_column_key(self, source, "table"))
        if table is None and (few := self._unpack_few(source, positions)) is not None:
            return to_numpy(few)
        table = table or self.value_table(source)
        assert table is not None, "the column has a fixed width"
        return table.pick(positions)

    def _unpack_few(self, source: str, positions: np.ndarray) -> pa.Array | None:
        """Return some rows of a packed column that is not cached, or None if it is better unpacked as a whole."""
        if not isinstance(stored := self.stored, StoredBlock):
            return None
        try:
            return stored.unpack_few(source, self.stored_positions(positions), arrow_type(self.layout.type_of(source)))
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error

    def value_table(self, source: str) -> ValueTable | None:
        """Return the live rows of a column that has a fixed width or a dictionary of strings, and otherwise None."""
        if self.selection is not None:
            whole = self.with_deleted.value_table(source)
            return None if whole is None else msgspec.structs.replace(whole, selection=self.selection)
        key = _column_key(self, source, "table")
        table: ValueTable | Literal[False] | None = self.cache.find(key)
        if table is None:
            table = self.get_cached(key, source, lambda: self._make_value_table(source))
        return table or None

    def _make_value_table(self, source: str) -> tuple[ValueTable | Literal[False], int]:
        codes, kind = self.codes(source), arrow_type(self.layout.type_of(source))
        if codes is not None:
            values = codes.with_numbers(np.arange(codes.count)).decode()
        elif is_fixed_width(kind):
            values = self.column_once(source)  # The cache would otherwise count its memory twice.
        else:
            return False, _ENTRY_BYTES
        numbers = None if codes is None else codes.numbers
        size = values.get_total_buffer_size() + (0 if numbers is None else numbers.nbytes) + _ENTRY_BYTES
        size += len(values) if values.null_count else 0
        if is_fixed_width(values.type):
            table, is_valid = to_numpy(values)
            if codes is None and is_valid is None and self.layout.type_of(source).is_timestamp:
                base: np.int64 = table.min()
                if int(table.max()) - int(base) < 2**32:
                    distances = (table - base).astype(np.uint32)
                    return ValueTable(distances, None, None, base=base), distances.nbytes + _ENTRY_BYTES
            return ValueTable(table, numbers, is_valid), size
        if values.type != pa.string_view():
            return False, _ENTRY_BYTES
        _, views, *buffers = values.buffers()
        is_valid = values.is_valid().to_numpy(zero_copy_only=False) if values.null_count else None
        table = np.frombuffer(views, "V16", len(values), VIEW_BYTES * values.offset)
        return ValueTable(table, numbers, is_valid, buffers), size

    def get_cached[T](self, key: Hashable, source: str, make: Callable[[], tuple[T, int]]) -> T:
        """Return a cache entry that is made from all rows of a column. Its cost is announced if it is missing."""

        def announce_and_make() -> tuple[T, int]:
            spend_bytes(self._estimate_decoding(source, self.row_count))
            return make()

        found: T = self.cache.get(key, announce_and_make)
        return found

    def batch(self, sources: Sequence[str], positions: np.ndarray | None = None) -> pa.RecordBatch:
        """Read the columns ``sources`` into a batch, for the rows at ``positions`` or for all live rows if None."""
        columns = [self.column(source, positions) for source in sources]
        return make_batch(columns, sources, self.row_count if positions is None else len(positions))

    def stored_positions(self, positions: np.ndarray) -> np.ndarray:
        """Convert positions among the live rows to positions among the stored rows."""
        return positions if self.selection is None else self.selection[positions]

    def live_positions(self, stored: np.ndarray) -> np.ndarray:
        """Convert stored row positions to positions among the live rows, dropping deleted rows."""
        if self.selection is None:
            return stored.astype(np.uint16)
        positions = self.selection.searchsorted(stored).clip(max=len(self.selection) - 1)
        return positions[self.selection[positions] == stored].astype(np.uint16)

    def compute_cached[T](self, source: str, name: Hashable, make: Callable[[], tuple[T, int]]) -> T:
        """Return a value computed from a column, cached under ``name`` in the node's column cache.

        ``make`` returns it and its size. It is made again once another row of this block is deleted.
        """
        key = _column_key(self, source, name)
        return self.get_cached(key, source, make)

    def find_cached(self, source: str, name: Hashable) -> Any:
        """Return what :meth:`compute_cached` has kept under a name, or None."""
        return self.cache.find(_column_key(self, source, name))

    def cells(self, source: str, positions: np.ndarray) -> list[Any] | None:
        """Return the SQL values at ``positions``, read cell by cell, or None if there are too many or the column is not
        stored.
        """
        stored = self.stored
        if len(positions) > _CELLS_MAX or not stored.has(source):
            return None
        chunk = stored.chunk_metadata(source)
        assert chunk is not None
        cell_ns = (
            _CALL_NS
            if chunk.encoding in DERIVATIONS
            else _CELL_NS + 8 * (chunk.raw_size or chunk.size) // stored.row_count
        )
        spend_work(_CALL_NS // 4 + cell_ns * len(positions))
        try:
            read = stored.reader(source, self.layout.type_of(source))
            return self.layout.widen(source, list(map(read, self.stored_positions(positions).tolist())))
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error


def live_blocks(
    segments: Sequence[SearchableSegment],
    ranges: Sequence[ColumnRange],
    layout: Layout,
    cache: ColumnCache,
    on_corrupt: Callable[[SegmentDamaged], ShardFailed],
    choose: ChooseBlocks | None = None,
) -> list[LiveBlock]:
    """Return the non-empty blocks of the segments, oldest first, skipping those whose statistics or filters
    rule out ``ranges``.
    """
    try:
        chosen = {} if choose is None else choose(segments, layout)
    except SegmentDamaged as error:
        raise on_corrupt(error) from error
    spend_work(_SEGMENT_NS * len(segments))
    blocks = []
    first = 0
    for live in segments:
        starts, deletes = live.segment.starts, live.deletes
        indexes = chosen.get(live.segment.key)
        tested_blocks = len(starts if indexes is None else indexes)
        if tested_blocks > _FEW_BLOCKS:
            spend_work(_BOUNDS_NS * tested_blocks)
        if indexes is None:
            try:
                indexes = live.segment.matching_blocks(ranges, layout) if ranges else range(len(starts) - 1)
            except SegmentDamaged as error:
                raise on_corrupt(error) from error
        for index in indexes:
            start = starts[index]
            selection, generation, preceding = None, 0, first + start
            if deletes is not None:
                preceding -= deletes.range_cardinality(0, start)
                if deletes.range_cardinality(start, starts[index + 1]):
                    _, selection, generation, _ = _find_deletes(live, index, deletes, cache)
            count = starts[index + 1] - start if selection is None else len(selection)
            if count:
                blocks.append(
                    LiveBlock(live, index, selection, count, preceding, layout, cache, on_corrupt, generation)
                )
        first += starts[-1] - (0 if deletes is None else len(deletes))
    return blocks


def expect_reads(blocks: Sequence[LiveBlock], sources: Sequence[str], *, is_certain: bool) -> ReadAhead | None:
    """Let a scan fetch together those of its blocks that are not memory-mapped. Return None if there are none."""
    unmapped = [
        (block, stored)
        for block in blocks
        if not block.live.segment.is_mapped and isinstance(stored := block.stored, StoredBlock)
    ]
    if not unmapped:
        return None
    expected = ReadAhead([stored for _, stored in unmapped], sources, is_certain=is_certain)
    for block, _ in unmapped:
        block.read_ahead = expected
    return expected


def _find_deletes(live: SearchableSegment, index: int, deletes: BitMap, cache: ColumnCache) -> _BlockDeletes:
    """Return the deleted and the live rows of a block. They replace its earlier ones in the cache."""
    key, generation = (live.segment.key, "rows", index), live.generation
    known: _BlockDeletes | None = cache.find(key)
    if known is not None and known.last_generation == generation:
        return known
    rows = range(*live.segment.starts[index : index + 2])
    dead = deletes & BitMap(rows)
    if known is not None and known.dead == dead:
        known = known._replace(last_generation=generation)
    else:
        spend_bytes(_SELECT_NS * len(rows) + _DECODE_NS * len(dead))
        known = _BlockDeletes(dead, live_rows(live.segment, index, dead), generation, generation)
    cache.put(key, known, size=8 * len(rows) + _ENTRY_BYTES)
    return known


def _column(rows: LiveBlock, source: str) -> pa.Array:
    """Return a stored or virtual column for a block's live rows in execution representation, using the cache."""
    source = ID if source == "_uid" else source
    live, index, selection, layout = rows.live, rows.index, rows.selection, rows.layout
    block, count = rows.stored, rows.row_count
    if source == "_docid":
        return pa.array(np.arange(rows.first, rows.first + count, dtype=np.int32))
    if source == "_score":
        return pa.array(np.ones(count, dtype=np.float32))
    if source in ("_doc", "_raw"):
        leave_event_loop()
        return _documents(live, index, selection, layout)
    data_type = layout.type_of(source)
    leaf = layout.subcolumns.get(source)
    key = _column_key(rows, source)
    if source in layout.missing and not block.has(source if leaf is None else leaf.base):
        filled: pa.Array = rows.get_cached(key, source, lambda: _repeat_missing_value(source, layout, count))
        return filled
    if leaf is not None and not block.has(source):
        made: pa.Array = rows.get_cached(key, source, lambda: key_column(block, leaf, selection))
        return made
    if not block.has(source):
        return shared_nulls(count, arrow_type(data_type))
    column: pa.Array = rows.get_cached(key, source, lambda: block.execution_column(source, data_type, selection, key))
    return column


def _column_key(rows: LiveBlock, source: str, name: Hashable = "") -> tuple[Any, ...]:
    """Return the cache key of the live rows of a column, or of something that is derived from them."""
    generation, layout = 0 if rows.selection is None else rows.generation, rows.layout
    # Scans from before and after a widening read the same stored column as different types.
    kind = layout.types.get(source)
    if kind is None or kind.element is not None:
        kind = innermost(layout.type_of(source))
    return rows.live.segment.key, source, rows.index, generation, kind.kind, kind.precision, name


def _repeat_missing_value(source: str, layout: Layout, count: int) -> tuple[pa.Array, int]:
    """Return a column's missing value ``count`` times in execution representation, and the size of that in bytes."""
    array = layout.fill_missing(source, count)
    return array, array.get_total_buffer_size() + _ENTRY_BYTES


def _documents(live: SearchableSegment, index: int, selection: np.ndarray | None, layout: Layout) -> pa.Array:
    """Return each live row of a block as a JSON string, which is also the execution representation of an object."""
    block = live.segment.blocks[index]
    names: list[str] = []
    columns: list[list[Any]] = []
    has_nulls = False
    for name, source in layout.columns:
        array = block.column(source)
        if array is None and source in layout.missing:
            array = repeat_value(layout.missing[source], block.row_count)
        if array is not None:
            array = array if selection is None else array.take(pa.array(selection))
            has_nulls = has_nulls or array.null_count > 0
            names.append(name)
            values = layout.widen(source, from_arrow(array, kind := layout.types[source]))
            columns.append([to_json_value(value, kind) for value in values] if has_time_form(kind) else values)
    rows = block.row_count if selection is None else len(selection)
    cells: Iterator[tuple[Any, ...]] = zip(*columns, strict=True) if columns else iter([()] * rows)
    parts = []
    while chunk := list(islice(cells, _DOCUMENTS_AT_ONCE)):
        if has_nulls:
            parts.append(
                _encode_documents([{n: v for n, v in zip(names, row, strict=True) if v is not None} for row in chunk])
            )
        else:
            parts.append(_encode_documents([dict(zip(names, row, strict=True)) for row in chunk]))
    return pa.concat_arrays(parts)


def _encode_documents(documents: list[dict[str, Any]]) -> pa.Array:
    """Encode each document as a JSON string.

    Encoding all at once and splitting at newlines takes a third of the time.
    """
    data = _encode_lines(documents)
    ends: np.ndarray = np.flatnonzero(np.frombuffer(data, np.uint8) == ord("\n")) + 1
    offsets = np.concatenate([np.zeros(1, np.int64), ends])
    texts = pa.Array.from_buffers(pa.large_string(), len(documents), [None, pa.py_buffer(offsets), pa.py_buffer(data)])
    return pc.utf8_rtrim(texts, characters="\n").cast(pa.string_view())


def stores_large_integer(state: ShardState, blocks: Sequence[LiveBlock], source: str, layout: Layout) -> bool:
    """Return True if the state's write buffers or ``blocks`` hold an integer beyond 2**53 in this column.

    Most blocks are ruled out by their statistics.
    """
    leaf = layout.subcolumns.get(source)
    for buffer in (state.active, state.frozen):
        for batch in () if buffer is None else buffer.batches():
            place = batch.schema.get_field_index(source if leaf is None else leaf.base)
            if place < 0:
                continue
            values: pa.Array = batch.column(place)
            if holds_large_integers(values if leaf is None else shred(values, [leaf])[0]):
                return True
    return any(holds_large_integers(block.column(source)) for block in blocks if _may_be_large(block, source))


def _may_be_large(block: LiveBlock, source: str) -> bool:
    """Return True unless the block's statistics rule out an integer beyond 2**53 in the column."""
    piece = block.chunk_metadata(source)
    if piece is None or piece.null_count == block.stored.row_count:
        return False
    # Array columns have no min/max.
    return piece.minimum is None or has_large_integer([piece.minimum, piece.maximum])
