"""Looks up rows by id in real time, first in the write buffers and then in the segments.

The functions only read, take no lock, and see everything written before the shard state was taken. A single get takes
2–5 µs and is latency-critical.

The readable sources are ``c<oid>``, ``_id`` (or ``_uid``), ``_seq_no``, ``_primary_term``, ``_version``, ``_doc`` (an
object of the non-NULL columns), ``_raw`` (the same as JSON) and ``_score`` (always NULL, as there is no search).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.storage.buffer.buffered_segment import LiveRange, SearchableSegment
from cratepy.storage.buffer.write_buffer import UNKNOWN, BufferBlock, WriteBuffer
from cratepy.storage.chunks.numeric_take import BlockPositions
from cratepy.storage.io.hashing import DROPPED_BITS, hash_id, hash_ids
from cratepy.storage.read.read_budget import BudgetSpent, ReadBudget
from cratepy.storage.rows.cells import CellReader
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.segment.blocks import (
    ID,
    PRIMARY_TERM,
    SEQ_NO,
    SYSTEM_TYPES,
    VERSION,
    Layout,
    column_reader,
    read_document,
    to_raw_json,
)
from cratepy.storage.segment.generated_ids import find_shared_prefix
from cratepy.storage.segment.key_recipes import KeyRecipe
from cratepy.storage.segment.object_shapes import SHAPES_SUFFIX
from cratepy.storage.segment.segment import TAKE_ROWS_MIN, LiveSegment, Segment
from cratepy.storage.segment.shredding import subcolumn_reader
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.segment.wanted_keys import WantedIds, parse_key
from cratepy.support.records import dataclass
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import TypeKind
from cratepy.types.temporal import TICKS_PER_DAY
from cratepy.types.value_sizes import ELEMENT_BYTES, value_bytes

#: Up to this many ids are looked up one by one; more are looked up as a batch.
_SINGLE_LOOKUPS_MAX: Final = 128

#: The sources starting with an underscore that are stored as segment columns.
_STORED: Final = frozenset(SYSTEM_TYPES)
#: The places of these sources in the result of ``version_info``.
_VERSION_PARTS: Final = {SEQ_NO: 0, PRIMARY_TERM: 1, VERSION: 2}
#: The SQL values that can be of any size.
_SIZED_TYPES: Final = frozenset({str, list, dict})

RowHolder = WriteBuffer | LiveSegment
#: The buffer or segment that holds a row, and the row's number in it.
RowLocation = tuple[RowHolder, int]
_OpenReader = Callable[[BufferBlock | StoredBlock, str], CellReader]


@dataclass(frozen=True, slots=True)
class ShardState:
    """A snapshot of a shard's write buffers and segments. It is replaced atomically; only ``active`` keeps growing."""

    active: WriteBuffer
    #: The buffer that is currently being written to a segment. It gets no more rows.
    frozen: WriteBuffer | None
    #: The segments, oldest rows first.
    segments: tuple[LiveSegment, ...]
    #: The refreshed rows of ``frozen``, and then those of ``active``. Lookups by id ask the buffers instead.
    ranges: tuple[LiveRange, ...] = ()
    #: The uncommitted rows of the transaction that looks up ids in this state. They go before all others.
    draft: WriteBuffer | None = None

    def with_draft(self, draft: WriteBuffer) -> ShardState:
        return ShardState(self.active, self.frozen, self.segments, self.ranges, draft)

    @property
    def searchable(self) -> tuple[SearchableSegment, ...]:
        """Return what scans read: the rows as of the last refresh, oldest first."""
        return self.segments + self.ranges


def find_row(state: ShardState, id: str) -> RowLocation | None:
    """Return the location of the live row with this id, or None if there is none."""
    if state.draft is not None and (row := state.draft.find(id)) is not None:
        return (state.draft, row) if row >= 0 else None
    row = state.active.find(id)
    if row is not None:
        return (state.active, row) if row >= 0 else None
    if state.frozen is not None:
        row = state.frozen.find(id)
        if row is not None:
            return (state.frozen, row) if row >= 0 else None
    return find_in_segments(state.segments, id)


def find_in_segments(segments: Sequence[LiveSegment], id: str) -> RowLocation | None:
    """Return the location of the row with this id that was alive at the segments' refresh."""
    id_hash, shape, key = -1, "", None
    # A match counts only if the row is alive, because replaced versions stay in their segments.
    for live in reversed(segments):
        segment = live.segment
        if segment.id_file is not None:
            if id_hash < 0:
                id_hash = hash_id(id) >> DROPPED_BITS
            for found in segment.id_file.find(id_hash):
                if not live.is_dead(found) and segment.has_id(found, id):
                    return live, found
        elif (search := segment.key_search) is not None:
            if search.shape != shape:
                shape, key = search.shape, parse_key(id, search.shape)
            if key is not None and (found := search.find(key)) >= 0 and not live.is_dead(found):
                return live, found
    return None


def mark_new_ids(state: ShardState, ids: Sequence[str]) -> list[bool]:
    """Return for each of a few ids whether it has no row, and does not repeat an earlier one of them.

    The log records of a request share the prefix of their ids, so a segment is asked only once for all of them.
    """
    buffers = [state.active] if state.frozen is None else [state.active, state.frozen]
    if len(set(ids)) < len(ids) or any(buffer.may_know_any(ids) for buffer in buffers):
        firsts: dict[str, int] = {}
        return [
            firsts.setdefault(row_id, index) == index and find_row(state, row_id) is None
            for index, row_id in enumerate(ids)
        ]
    segments: Sequence[LiveSegment] = state.segments
    if segments and (prefix := find_shared_prefix(ids)) is not None:
        segments = [live for live in segments if _may_have_prefix(live.segment, prefix)]
    return [find_in_segments(segments, row_id) is None for row_id in ids] if segments else [True] * len(ids)


def _may_have_prefix(segment: Segment, prefix: str) -> bool:
    return segment.id_file is not None or (search := segment.key_search) is None or search.may_have_prefix(prefix)


def last_buffered_seq_no(state: ShardState, ids: Sequence[str]) -> int:
    """Return the highest seq_no of any operation on these ids that is still buffered, or -1 if there is none.

    A head is not searched, because the event loop calls this. Its last row counts for every id instead.
    """
    newest = -1
    for buffer in (state.active, state.frozen):
        if buffer is not None and buffer.head is not None:
            newest = max(newest, buffer.head.last_seq_no)
    for row_id in ids:
        change = state.active.last_seq_no_of(row_id)
        if change is None and state.frozen is not None:
            change = state.frozen.last_seq_no_of(row_id)
        if change is not None and change > newest:
            newest = change
    return newest


@dataclass(frozen=True, slots=True)
class RowLocations:
    """The locations of the live rows of many ids: for each id, an index into ``holders`` (-1 if it has no row) and a
    row number.
    """

    holders: tuple[RowHolder, ...]
    holder_of: np.ndarray
    rows: np.ndarray

    @property
    def is_empty(self) -> bool:
        """Return True if none of the ids has a row."""
        return not self.holders

    def in_holder(self, holder: int) -> tuple[np.ndarray, np.ndarray]:
        """Return the positions of the ids found in the ``holder``-th buffer or segment, and their row numbers, sorted
        by row.
        """
        positions = np.flatnonzero(self.holder_of == holder)
        rows = self.rows[positions]
        order = np.argsort(rows)
        return positions[order], rows[order]

    def at(self, position: int) -> RowLocation | None:
        """Return the location of the id at ``position``, or None if it has no row."""
        holder = int(self.holder_of[position])
        return None if holder < 0 else (self.holders[holder], int(self.rows[position]))


def find_rows(state: ShardState, wanted: WantedIds) -> RowLocations:
    """Return the locations of the live rows of the wanted ids.

    Takes up to 0.1 µs per missing id and 1 to 2 µs per existing one.
    """
    ids = wanted.ids
    holders: list[RowHolder] = []
    holder_of: np.ndarray = np.full(len(ids), -1, dtype=np.int16)
    rows: np.ndarray = np.full(len(ids), -1, dtype=np.int64)
    #: The positions of the ids that no newer buffer knows.
    left: np.ndarray = np.arange(len(ids))
    for buffer in (state.draft, state.active, state.frozen):
        if buffer is None or buffer.is_empty:
            continue
        # The head is asked first, because a writer adds a replacement before it marks the head's row dead.
        in_head = None if buffer.head is None else buffer.find_many_in_head(wanted)
        found = buffer.find_many(ids)
        if in_head is not None:
            found[in_head[0]] = in_head[1]
        found = found[left]
        alive = found >= 0
        if alive.any():
            holder_of[left[alive]] = len(holders)
            rows[left[alive]] = found[alive]
            holders.append(buffer)
        left = left[found == UNKNOWN]
    if not state.segments or not len(left):
        return RowLocations(tuple(holders), holder_of, rows)
    is_left: np.ndarray = np.zeros(len(ids), dtype=bool)
    is_left[left] = True
    for live in reversed(state.segments):
        places, numbers = live.segment.find_many(wanted)
        if len(numbers) and len(left) < len(ids):
            places, numbers = places[is_left[places]], numbers[is_left[places]]
        if len(numbers) and live.deletes is not None:
            # An id is alive in at most one segment.
            alive = ~live.are_dead(numbers)
            places, numbers = places[alive], numbers[alive]
        if len(numbers):
            holder_of[places] = len(holders)
            rows[places] = numbers
            holders.append(live)
    return RowLocations(tuple(holders), holder_of, rows)


def list_missing_ids(state: ShardState, ids: Sequence[str]) -> list[str]:
    """Return the ids that have no live row."""
    if len(ids) <= _SINGLE_LOOKUPS_MAX:
        return [row_id for row_id in ids if find_row(state, row_id) is None]
    holders = find_rows(state, WantedIds(IdArray.of(ids))).holder_of
    return list(map(ids.__getitem__, np.flatnonzero(holders < 0).tolist()))


def versions_of(holder: RowHolder, rows: np.ndarray) -> np.ndarray:
    """Return the ``_version`` of each of the given ascending rows of a write buffer or segment (int64)."""
    return _read_system_column(holder, VERSION, rows)


def seq_nos_of(holder: RowHolder, rows: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the seq_nos and the primary terms of the given ascending rows (int64)."""
    return _read_system_column(holder, SEQ_NO, rows), _read_system_column(holder, PRIMARY_TERM, rows)


def _read_system_column(holder: RowHolder, source: str, rows: np.ndarray) -> np.ndarray:
    """Read a numeric system column, which is never NULL, for the given rows (int64)."""
    if isinstance(holder, WriteBuffer):
        return holder.read_numbers(source, rows)
    segment = holder.segment
    located = segment.locate_many(rows)
    column = segment.number_column(source, located)
    assert column is not None
    return column.numbers(located)


def row_version_info(location: RowLocation) -> tuple[int, int, int]:
    """Return the (seq_no, primary_term, version) of the row at a location."""
    holder, row = location
    if isinstance(holder, WriteBuffer):
        return holder.version_info(row)
    block, at = holder.segment.locate(row)
    reader, types = block.reader, SYSTEM_TYPES
    return (
        reader(SEQ_NO, types[SEQ_NO])(at),
        reader(PRIMARY_TERM, types[PRIMARY_TERM])(at),
        reader(VERSION, types[VERSION])(at),
    )


def get_rows(
    state: ShardState, ids: Sequence[str], sources: Sequence[str], layout: Layout, bytes_max: int | None = None
) -> list[tuple[Any, ...] | None]:
    """Return the SQL values of the columns ``sources`` for each id, or None where there is no such row.

    A source is the name under which a column is stored, or that of a system column. Rows that have not been refreshed
    are found too. Raises StaleRouting for an unknown source. With ``bytes_max``, the result may end early, once
    its rows take about that much. It always covers the first id.
    """
    rows = _stored_rows(state, ids, sources, layout, bytes_max)
    return _widen(rows, sources, layout) if layout.widenings else rows


def read_located(
    locations: Sequence[RowLocation | None], sources: Sequence[str], layout: Layout
) -> list[tuple[Any, ...] | None]:
    """Return what :func:`get_rows` does for rows that have been found already."""
    return _widen([_row_values(location, sources, layout) for location in locations], sources, layout)


def _widen(rows: list[tuple[Any, ...] | None], sources: Sequence[str], layout: Layout) -> list[tuple[Any, ...] | None]:
    if not layout.widenings or layout.widenings.keys().isdisjoint(sources):
        return rows
    widenings = list(map(layout.widenings.get, sources))
    return [
        row and tuple(widen(value) if widen else value for value, widen in zip(row, widenings, strict=True))
        for row in rows
    ]


def _stored_rows(
    state: ShardState, ids: Sequence[str], sources: Sequence[str], layout: Layout, bytes_max: int | None
) -> list[tuple[Any, ...] | None]:
    """Return a tuple of values or None for each id, as stored: integers in widened columns are not converted to
    doubles.
    """
    if bytes_max is not None:
        ids = ids[: bytes_max // (ELEMENT_BYTES * max(len(sources), 1)) + 1]
    if len(ids) > _SINGLE_LOOKUPS_MAX:
        # Reading by column cannot end after some of the rows, so it starts over by row if they do not all fit.
        with suppress(BudgetSpent):
            return _read_by_column(state, ids, sources, layout, None if bytes_max is None else ReadBudget(bytes_max))
    if bytes_max is None or len(ids) == 1:
        return [_row_values(find_row(state, row_id), sources, layout) for row_id in ids]
    rows = []
    for row_id in ids:
        rows.append(row := _row_values(find_row(state, row_id), sources, layout))
        bytes_max -= sum([value_bytes(value) for value in row or () if type(value) in _SIZED_TYPES])
        if bytes_max < 0:
            break
    return rows


def _read_by_column(
    state: ShardState, ids: Sequence[str], sources: Sequence[str], layout: Layout, budget: ReadBudget | None
) -> list[tuple[Any, ...] | None]:
    """Do the work of :func:`_stored_rows` for many ids. The budget applies if all sources are stored columns."""

    def open_reader(block: BufferBlock | StoredBlock, source: str) -> CellReader:
        read = block.readers.get(source) if not isinstance(block, StoredBlock) else None
        read = read or open_cells(block, source, layout)
        return read if budget is None else budget.meter(read, layout.type_of(source))

    places = find_rows(state, WantedIds(IdArray.of(ids)))
    result: list[tuple[Any, ...] | None] = [None] * len(ids)
    is_stored = bool(sources) and _STORED.issuperset(source for source in sources if source[0] == "_")
    for number, holder in enumerate(places.holders):
        positions, rows = places.in_holder(number)
        if isinstance(holder, LiveSegment) and is_stored:
            _fill_values(result, holder.segment, positions.tolist(), rows, sources, layout, open_reader)
        elif isinstance(holder, WriteBuffer) and is_stored:
            columns = [_read_buffered(holder, source, rows, open_reader) for source in sources]
            for position, values in zip(positions.tolist(), zip(*columns, strict=True), strict=True):
                result[position] = values
        else:
            for position, row in zip(positions.tolist(), rows.tolist(), strict=True):
                result[position] = _row_values((holder, row), sources, layout)
    return result


def _read_buffered(buffer: WriteBuffer, source: str, rows: np.ndarray, open_reader: _OpenReader) -> list[Any]:
    """Read a column's values for many rows of a write buffer."""
    if source in SYSTEM_TYPES:
        return buffer.read_system_column(source, rows)
    return buffer.read_column(lambda block: open_reader(block, source), rows)


def _fill_values(
    result: list[tuple[Any, ...] | None],
    segment: Segment,
    positions: list[int],
    rows: np.ndarray,
    sources: Sequence[str],
    layout: Layout,
    open_reader: _OpenReader,
) -> None:
    """Read the given segment rows into ``result`` at ``positions``.

    Reading by column costs a quarter of reading by row.
    """
    located = segment.locate_many(rows) if len(rows) >= TAKE_ROWS_MIN else None
    columns = []
    for source in sources:
        values = None if located is None else _take_numbers(segment, source, located, layout)
        columns.append(_read_cells(segment, source, rows.tolist(), open_reader) if values is None else values)
    for position, row in zip(positions, zip(*columns, strict=True), strict=True):
        result[position] = row


def _take_numbers(segment: Segment, source: str, rows: BlockPositions, layout: Layout) -> list[Any] | None:
    """Return the values of a numeric column for many rows in one take, or None if it cannot be read in place."""
    if source in layout.subcolumns:
        return None
    data_type = layout.type_of(source)
    column = segment.number_column(source, rows)
    if column is None or segment.schema.field(source).type != stored_type(data_type):
        return None
    return column.values(rows, factor=TICKS_PER_DAY if data_type.kind == TypeKind.DATE else 1)


def _read_cells(segment: Segment, source: str, rows: list[int], open_reader: _OpenReader) -> list[Any]:
    """Read a column's values for ascending rows of a segment, one cell at a time."""
    values: list[Any] = []
    for block, start, end in segment.group_by_block(rows):
        read, first = open_reader(segment.blocks[block], source), segment.starts[block]
        values += [read(row - first) for row in rows[start:end]]
    return values


def _row_values(location: RowLocation | None, sources: Sequence[str], layout: Layout) -> tuple[Any, ...] | None:
    """Read the columns ``sources`` of the row at ``location``, or return None if there is no location."""
    if location is None:
        return None
    holder, row = location
    block: BufferBlock | StoredBlock
    buffer = None
    if isinstance(holder, WriteBuffer):
        buffer = holder
        block, at = holder.locate(row)
    else:
        block, at = holder.segment.locate(row)
    readers = block.readers
    values = []
    version = None
    for source in sources:
        reader = readers.get(source)
        if reader is not None:
            values.append(reader(at))
        elif buffer is not None and source in _VERSION_PARTS:
            version = version or buffer.version_info(row)
            values.append(version[_VERSION_PARTS[source]])
        elif source[0] == "_":
            values.append(_system_value(holder, block, row, at, source, layout))
        else:
            values.append(open_cells(block, source, layout)(at))
    return tuple(values)


def open_cells(block: BufferBlock | StoredBlock, source: str, layout: Layout) -> CellReader:
    """Return a cell reader for a column or sub-column.

    A sub-column is read from its object, unless that would have to be put together from all its sub-columns.
    """
    leaf = layout.subcolumns.get(source)
    if leaf is None:
        return column_reader(block, source, layout)
    if isinstance(block, StoredBlock) and block.has(source) and block.has(leaf.base + SHAPES_SUFFIX):
        if block.schema.field(source).type == stored_type(leaf.type):
            return block.reader(source, leaf.type)
    return subcolumn_reader(leaf, column_reader(block, leaf.base, layout))


def _system_value(
    holder: WriteBuffer | LiveSegment,
    block: BufferBlock | StoredBlock,
    row: int,
    at: int,
    source: str,
    layout: Layout,
) -> Any:
    """Return a row's value for a source that starts with an underscore, such as ``_id``, ``_doc`` or ``_score``."""
    if source == "_doc":
        return read_document(block, at, layout)
    if source == "_raw":
        return to_raw_json(read_document(block, at, layout))
    if source == "_score":
        return None
    source = ID if source == "_uid" else source
    if isinstance(holder, WriteBuffer) and source in SYSTEM_TYPES:
        return holder.system_value(row, source)
    return open_cells(block, source, layout)(at)


def are_all_new(
    state: ShardState,
    ids: Sequence[str],
    hashes: np.ndarray | None = None,
    *,
    rows: pa.RecordBatch | None = None,
    recipe: KeyRecipe = (),
) -> bool:
    """Return True if the ids are distinct and none has a row. May return False when in doubt.

    Pass ``hashes`` if the ids' hashes are already known. ``rows`` and ``recipe`` are those of ``WantedIds``.

    For a few hundred ids, sets and one search per segment are faster than both single lookups (0.7 µs, plus 0.5 per
    segment) and :func:`find_rows`, which also computes locations.
    """
    buffers = [state.active] if state.frozen is None else [state.active, state.frozen]
    if len(set(ids)) < len(ids) or not all(buffer.rows_by_id.keys().isdisjoint(ids) for buffer in buffers):
        return False
    if any(buffer.head is not None for buffer in buffers):
        return find_rows(state, WantedIds(IdArray(pa.array(ids, pa.string()), hashes=hashes), rows, recipe)).is_empty
    indexed, segments = [buffer for buffer in buffers if buffer.has_index], [live.segment for live in state.segments]
    if not indexed and not segments:
        return True
    if hashes is None and (indexed or any(segment.id_file is not None for segment in segments)):
        hashes = hash_ids(ids)
    if hashes is not None and any(buffer.has_any_hash(hashes) for buffer in indexed):
        return False
    if not segments:
        return True
    wanted = WantedIds(IdArray(pa.array(ids, pa.string()), hashes=hashes), rows, recipe)
    return not any(len(segment.find_many(wanted)[1]) for segment in segments)


def are_all_new_ids(state: ShardState, ids: Sequence[str], *, rows: pa.RecordBatch | None, recipe: KeyRecipe) -> bool:
    """Return True if the ids are distinct and none has a row.

    Like :func:`are_all_new`, but also efficient for an ``IdArray``.
    """
    if isinstance(ids, IdArray):
        return not ids.has_repeats and find_rows(state, WantedIds(ids, rows, recipe)).is_empty
    return are_all_new(state, ids, rows=rows, recipe=recipe)
