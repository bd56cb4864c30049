"""Scans the live rows of a shard's segments and of its write buffer, as of the last refresh.

Each block gives one batch, with columns named by source and in execution representation. Concurrent writes do not
affect a scan, because rows are immutable and the refresh fixed which of them exist and which are deleted.

Besides the stored sources, a scan provides ``_doc`` and ``_raw`` (built from all columns, which is slow: 0.3 µs per
cell), ``_uid``, ``_docid`` and ``_score`` (always 1.0, as in CrateDB).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Any, Final, TypeVar

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.errors import ShardFailed
from cratepy.functions.exact_values import has_large_integer, holds_large_integers
from cratepy.storage.buffer.buffered_segment import BufferedBlock, SearchableSegment
from cratepy.storage.chunks.column_cache import ColumnCache, live_rows, take_rows
from cratepy.storage.chunks.dictionary_codes import Codes
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.lookup import ShardState
from cratepy.storage.rows.missing_values import repeat_value
from cratepy.storage.segment.blocks import ID, Layout, make_batch
from cratepy.storage.segment.object_keys import key_codes, key_column, key_metadata
from cratepy.storage.segment.runs import Run, find_run
from cratepy.storage.segment.shredding import shred
from cratepy.storage.segment.stored_blocks import SegmentDamaged, StoredBlock
from cratepy.storage.segment.time_slice import TimeSlice
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type, from_arrow, is_text, to_arrow
from cratepy.types.casts import has_time_form, to_json_value
from cratepy.types.data_types import innermost
from cratepy.types.fixed_width import to_numpy

#: The number of documents held in memory as Python objects at a time.
_DOCUMENTS_AT_ONCE: Final = 4_096
#: Up to this many values of a block are read one by one instead of decoding the column.
_CELLS_MAX: Final = 32
#: Rebuilding any objects of a block has a fixed cost of about this many rows.
_REBUILD_SETUP_ROWS: Final = 4_096
#: The memory of a cache entry, and of a string in a Python dictionary, beyond their data.
_ENTRY_BYTES: Final = 512
_DICTIONARY_ENTRY_BYTES: Final = 128
T = TypeVar("T")
_encode_lines: Final = msgspec.json.Encoder().encode_lines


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
    #: Set if the rows are not a block of the segment. ``index`` then only names them, and ``first`` has no meaning.
    time_slice: TimeSlice | None = None

    @property
    def stored(self) -> StoredBlock | BufferedBlock | TimeSlice:
        """Return the segment's underlying block, which includes deleted rows."""
        return self.time_slice or self.live.segment.blocks[self.index]

    @property
    def long_run(self) -> Run | None:
        """Return the block's run if that is sorted and has several blocks."""
        run = find_run(self.live.segment.runs, self.index)
        return run if run.sorted_by and len(run.blocks) > 1 and self.time_slice is None else None

    def column(self, source: str, positions: np.ndarray | None = None) -> pa.Array:
        """Return a column in execution representation: all live rows, or only those at ``positions``."""
        if positions is not None:
            if (codes := self.codes(source)) is not None:
                return codes.take(positions).decode()
            if (cells := self.cells(source, positions)) is not None:
                return to_arrow(cells, self.layout.type_of(source))
        try:
            if positions is not None and self._should_copy_strings(source, positions):
                return self.stored.execution_column(
                    source, self.layout.type_of(source), self.stored_positions(positions)
                )[0]
            whole = _column(self, source)
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error
        return whole if positions is None else take_rows(whole, positions)

    def _should_copy_strings(self, source: str, positions: np.ndarray) -> bool:
        """Return True if the positions select a few strings, which are cheaper to copy than decoding the
        whole column.
        """
        chunk = self.stored.chunk_metadata(source)
        if chunk is None or not self.stored.is_sparse_selection(chunk, positions):
            return False
        if chunk.encoding is Encoding.OBJECT:
            return self._should_rebuild_few(source, len(positions))
        return is_text(self.layout.type_of(source))

    def _should_rebuild_few(self, source: str, count: int) -> bool:
        """Return True unless all the block's objects are cached, or rebuilding a few at a time has cost as much."""
        if self.cache.find(_column_key(self.live, self.index, self.selection, source, self.layout)) is not None:
            return False
        spent = self.compute_cached(source, "rebuilt rows", lambda: ([0], _ENTRY_BYTES))
        total = spent[0] + count + _REBUILD_SETUP_ROWS
        spent[0] = total if total < self.row_count else 0
        return total < self.row_count

    def codes(self, source: str) -> Codes | None:
        """Return the live rows' values as small integer codes, or None if the column is not stored that way.

        A code is an index into a dictionary, or an offset from a base value.
        """
        stored = self.stored
        if not stored.has(source) and self.chunk_metadata(source) is None:
            return None
        key = self._cache_key(source, "codes")
        try:
            found: Codes | None = self.cache.get(key, lambda: self.read_codes(source, self.selection))
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error
        return found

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

    def codes_by_value(self, source: str) -> tuple[np.ndarray, Mapping[Any, int]] | None:
        """Return the live rows' dictionary codes and a map from string to code, or None without a dictionary.

        A code is the position of a value in the block's dictionary for the column.
        """

        def make() -> tuple[tuple[np.ndarray, dict[Any, int]] | None, int]:
            codes = self.codes(source)
            if codes is None or codes.dictionary is None:
                return None, _ENTRY_BYTES
            by_value = dict(zip(codes.dictionary.to_pylist(), range(codes.count), strict=True))
            size = codes.numbers.nbytes + codes.dictionary.nbytes + _DICTIONARY_ENTRY_BYTES * codes.count
            return (codes.numbers, by_value), size + _ENTRY_BYTES

        found: tuple[np.ndarray, Mapping[Any, int]] | None = self.cache.get(self._cache_key(source, "by value"), make)
        return found

    def numbers(self, source: str, positions: np.ndarray | None) -> tuple[np.ndarray, np.ndarray | None]:
        """Return a fixed-width column as NumPy values, and a mask of those that are not NULL (None if all are).

        For a few rows this is several times as fast as :meth:`column`, because it makes no Arrow array.
        """
        if positions is None:
            return to_numpy(self.column(source))
        numbers, table, is_valid = self.cache.get(self._cache_key(source, "numbers"), lambda: self._lookup(source))
        # Unlike ``take``, indexing does not hand the interpreter's lock to another thread for a few rows.
        numbers = numbers[positions]
        if table is None:
            return numbers, None if is_valid is None else is_valid[positions]
        codes = numbers.astype(np.intp)
        return table[codes], None if is_valid is None else is_valid[codes]

    def _lookup(self, source: str) -> tuple[tuple[np.ndarray, np.ndarray | None, np.ndarray | None], int]:
        """Return what :meth:`numbers` picks from, and its size: the values or codes of the rows, the value of each
        code if there are codes, and the mask of the values that are not NULL.
        """
        if (codes := self.codes(source)) is None:
            numbers, is_valid = to_numpy(self.column(source))
            return (numbers, None, is_valid), numbers.nbytes + len(numbers) + _ENTRY_BYTES
        table, is_valid = to_numpy(codes.with_numbers(np.arange(codes.count)).decode())
        return (codes.numbers, table, is_valid), codes.numbers.nbytes + table.nbytes + _ENTRY_BYTES

    def _cache_key(self, source: str, name: Hashable) -> tuple[Any, ...]:
        """Return the cache key of something that is derived from the live rows of a column."""
        return *_column_key(self.live, self.index, self.selection, source, self.layout), name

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

    def compute_cached(self, source: str, name: Hashable, make: Callable[[], tuple[T, int]]) -> T:
        """Return a value computed from a column, cached under ``name`` in the node's column cache.

        ``make`` returns it and its size.
        """
        found: T = self.cache.get(self._cache_key(source, name), make)
        return found

    def cells(self, source: str, positions: np.ndarray) -> list[Any] | None:
        """Return the SQL values at ``positions``, read cell by cell, or None if there are too many or the column is not
        stored.
        """
        stored = self.stored
        if len(positions) > _CELLS_MAX or not stored.has(source):
            return None
        try:
            return list(
                map(stored.reader(source, self.layout.type_of(source)), self.stored_positions(positions).tolist())
            )
        except SegmentDamaged as error:
            raise self.fail_as_corrupt(error) from error


def live_blocks(
    segments: Sequence[SearchableSegment],
    ranges: Sequence[ColumnRange],
    layout: Layout,
    cache: ColumnCache,
    on_corrupt: Callable[[SegmentDamaged], ShardFailed],
) -> list[LiveBlock]:
    """Return the non-empty blocks of the segments, oldest first, skipping those whose statistics rule
    out ``ranges``.
    """
    blocks = []
    first = 0
    for live in segments:
        starts, deletes = live.segment.starts, live.deletes
        for index in live.segment.matching_blocks(ranges, layout):
            selection, start = _selection(live, index, cache), starts[index]
            count = starts[index + 1] - start if selection is None else len(selection)
            if count:
                preceding = first + start - (0 if deletes is None else deletes.range_cardinality(0, start))
                blocks.append(LiveBlock(live, index, selection, count, preceding, layout, cache, on_corrupt))
        first += starts[-1] - (0 if deletes is None else len(deletes))
    return blocks


def _selection(live: SearchableSegment, index: int, cache: ColumnCache) -> np.ndarray | None:
    """Return the cached positions of a block's live rows, or None if all are live."""
    deletes = live.deletes
    if deletes is None:
        return None

    def make() -> tuple[np.ndarray | None, int]:
        rows = live_rows(live.segment, index, deletes)
        return rows, 64 if rows is None else rows.nbytes

    # The cache also stores None, so "all rows are live" is remembered too.
    selection: np.ndarray | None = cache.get((live.segment.key, "rows", index, live.generation), make)
    return selection


def _column(rows: LiveBlock, source: str) -> pa.Array:
    """Return a stored or virtual column for a block's live rows in execution representation, using the cache."""
    source = ID if source == "_uid" else source
    live, index, selection, layout, cache = rows.live, rows.index, rows.selection, rows.layout, rows.cache
    block, count = rows.stored, rows.row_count
    if source == "_docid":
        return pa.array(np.arange(rows.first, rows.first + count, dtype=np.int32))
    if source == "_score":
        return pa.array(np.ones(count, dtype=np.float32))
    if source in ("_doc", "_raw"):
        return _documents(live, index, selection, layout)
    data_type = layout.type_of(source)
    leaf = layout.subcolumns.get(source)
    key = _column_key(live, index, selection, source, layout)
    if source in layout.missing and not block.has(source if leaf is None else leaf.base):
        filled: pa.Array = cache.get(key, lambda: _repeat_missing_value(source, layout, count))
        return filled
    if leaf is not None and not block.has(source):
        made: pa.Array = cache.get(key, lambda: key_column(block, leaf, selection))
        return made
    if not block.has(source):
        return pa.nulls(count, arrow_type(data_type))
    column: pa.Array = cache.get(key, lambda: block.execution_column(source, data_type, selection, key))
    return column


def _column_key(
    live: SearchableSegment, index: int, selection: np.ndarray | None, source: str, layout: Layout
) -> tuple[Any, ...]:
    """Return the cache key of the live rows of a column."""
    generation = 0 if selection is None else live.generation
    # Scans from before and after a widening read the same stored column as different types.
    element = innermost(layout.type_of(source))
    return live.segment.key, source, index, generation, element.kind, element.precision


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
            values = from_arrow(array, kind := layout.types[source])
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
