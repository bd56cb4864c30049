"""Reads the changes of a shard since a cursor: the newest version of each changed row, and the deleted ids.

Rows are read in seq_no order (:mod:`cratepy.storage.replica.written_order`), and the initial copy is the same read from
the start. Deletes come from the tombstones. No files or logs are retained for a reader, and a cursor is valid on every
copy of the shard, however its segments are sorted.

A page holds the current state of its ids, not their history, so rereading from an older cursor is harmless.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import StaleRouting
from cratepy.model.catalog.mirrors import ChangeCursor, HashRange, LogPoint
from cratepy.model.catalog.row_placement import can_routing_value_change
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.routing import key_array, routing_column, routing_hashes
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.maintenance.maintainer import ShardMaintainer
from cratepy.storage.replica.written_order import OrderedRows, list_rows_after
from cratepy.storage.row_routing import routing_texts
from cratepy.storage.rows.missing_values import stored_field
from cratepy.storage.segment.blocks import ID, VERSION, Layout, conform_to_schema
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.storage.translog.log_batches import HistoryTrimmed
from cratepy.support.records import dataclass
from cratepy.types.arrow import stored_type

#: The schema metadata key under which a page lists, as JSON, the sub-columns that may have been widened to double
#: precision.
DOUBLE_SUBCOLUMNS: Final = b"double_leaves"


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangePage:
    """One page of replicated changes. Apply the deletes before the rows."""

    deleted: list[str]
    #: The table columns in storage representation, followed by ``_id`` and ``_version``.
    rows: pa.RecordBatch | None
    cursor: ChangeCursor
    #: True if the reader now has everything written before this read.
    is_last: bool


@dataclass(frozen=True, slots=True)
class _Selection:
    """The range of hashes that a reader wants, and that of the shard from which it wants only some rows."""

    wanted: HashRange
    of_shard: HashRange


class ChangeFeed:
    """Reads the changes of one shard copy page by page. Use it on worker threads."""

    def __init__(self, core: ShardCore, maintainer: ShardMaintainer) -> None:
        self._core = core
        self._maintainer = maintainer

    @property
    def end(self) -> LogPoint:
        """Return the seq_no and primary term of the copy's last operation. Thread-safe."""
        seq_no = self._core.history.max_seq_no
        return LogPoint(seq_no, self._core.history.term_of(seq_no))

    def has(self, point: LogPoint) -> bool:
        """Return True if this copy's history contains the operation. Thread-safe."""
        return self._core.history.snapshot().has(point.seq_no, point.primary_term)

    def read(
        self, cursor: ChangeCursor | None, wanted: HashRange, *, lists_updates: bool = False, skips_rows: bool = False
    ) -> ChangePage:
        """Return the next page: the changed rows whose routing hash is in ``wanted``, and all deletes.

        Without a cursor, start at the first row of the shard. Raises HistoryTrimmed if the reader must start over,
        StaleRouting if this copy does not keep tombstones yet, and any error of a refresh.

        With ``lists_updates``, the ids of updated rows are among the deletes, and their new versions follow on the same
        page or a later one. In a table with a primary key that includes inserted rows, which may have taken the id of a
        deleted one. With ``skips_rows``, the page has only deletes.
        """
        core = self._core
        core.wake()  # A cold copy may wait for its repository, which must not happen under the lock.
        with core.write_lock:
            core.raise_if_unusable()
            definition, last = core.layout.definition, core.history.max_seq_no
            tombstones = self._tombstones_after(cursor)
        shard_range = HashRange.of_shard(core.shard, shards=definition.shards, routing_shards=definition.routing_shards)
        selection = None if wanted.covers(shard_range) else _Selection(wanted, shard_range)
        # An update can take a row from one reader's range to another's. Such a table has no primary key.
        lists_updates |= selection is not None and can_routing_value_change(definition)
        if core.visibility.seq_no < last:
            # This waits until all of these operations are replicated.
            self._maintainer.refresh(indexes_texts=core.layout.may_lag)
        with core.write_lock:
            segments, layout = core.state.searchable, core.layout
            seen = LogPoint(core.visibility.seq_no, core.history.term_of(core.visibility.seq_no))
            if lists_updates:
                # The reader must not get a row before the delete that stands for its update.
                last = seen.seq_no
                tombstones = [entry for entry in self._tombstones_after(cursor) if entry[1] <= last]
        after = -1 if cursor is None else cursor.rows
        try:
            if lists_updates and cursor is not None:
                first_version = 1 if definition.primary_key else 2
                updates = _updates_after(segments, cursor.deletes, core.cache, first_version=first_version)
                tombstones = sorted([*tombstones, *updates], key=itemgetter(1))
            deleted = _page_of_deleted_ids(tombstones)
            deletes_end = last if len(deleted) == len(tombstones) else tombstones[len(deleted) - 1][1]
            rows, rows_end = (
                (None, after)
                if skips_rows or (lists_updates and deletes_end < last)
                else _rows_after(segments, after, layout, core.cache, selection)
            )
        except SegmentDamaged as error:
            raise core.health.fail_with(error) from error
        return ChangePage(
            deleted=deleted,
            rows=rows,
            cursor=ChangeCursor(seen.seq_no if rows_end is None else rows_end, deletes_end, seen),
            is_last=(rows_end is None or skips_rows) and deletes_end == last,
        )

    def _tombstones_after(self, cursor: ChangeCursor | None) -> list[tuple[str, int]]:
        """Return the (id, seq_no) of the deletes after the cursor.

        Raise HistoryTrimmed if the cursor is no longer valid.
        """
        core = self._core
        known_from = core.tombstones.known_from
        if known_from is None:
            raise StaleRouting(f"{core} does not keep its deletes yet")
        if cursor is None:
            return []
        if not self.has(cursor.seen):
            raise HistoryTrimmed(f"{core} has lost operation {cursor.seen.seq_no}")
        if cursor.deletes + 1 < known_from:
            raise HistoryTrimmed(f"{core} knows deletes from operation {known_from} on, not from {cursor.deletes + 1}")
        return core.tombstones.after(cursor.deletes)

    def oldest_ids(self, *, until: int) -> list[str]:
        """Refresh, and return up to one block of live ids whose last change has a seq_no of at most ``until``.

        The oldest comes first.
        """
        self._maintainer.refresh(indexes_texts=self._core.layout.may_lag)
        try:
            for rows in list_rows_after(self._core.state.searchable, -1, (ID,), self._core.cache):
                return rows.read((ID,)).column(ID).filter(pa.array(rows.seq_nos <= until)).to_pylist()
        except SegmentDamaged as error:
            raise self._core.health.fail_with(error) from error
        return []


def _page_of_deleted_ids(tombstones: Sequence[tuple[str, int]]) -> list[str]:
    """Return the ids of as many leading tombstones as fit in a page."""
    ids, size = [], 0
    for row_id, _ in tombstones[: limits.CHANGE_PAGE_ROWS]:
        ids.append(row_id)
        size += len(row_id)
        if size >= limits.CHANGE_PAGE_BYTES:
            break
    return ids


def _updates_after(
    segments: Sequence[SearchableSegment], after: int, cache: ColumnCache, *, first_version: int
) -> list[tuple[str, int]]:
    """Return the (id, seq_no) of the first rows that were updated after a seq_no: all, or more than fit in a page."""
    found: list[tuple[str, int]] = []
    for rows in list_rows_after(segments, after, (ID, VERSION), cache):
        batch = rows.read((ID, VERSION))
        is_updated = batch.column(VERSION).to_numpy() >= first_version
        ids = batch.column(ID).filter(pa.array(is_updated))
        found += zip(ids.to_pylist(), rows.seq_nos[is_updated].tolist(), strict=True)
        if len(found) > limits.CHANGE_PAGE_ROWS:
            break
    return found


def _rows_after(
    segments: Sequence[SearchableSegment], after: int, layout: Layout, cache: ColumnCache, wanted: _Selection | None
) -> tuple[pa.RecordBatch | None, int | None]:
    """Return a page of the live rows with a seq_no above ``after``, and the last seq_no that it covers.

    The page is None if it has no rows, and the seq_no is None if no rows remain after it. If ``wanted`` is given, only
    rows whose routing hash is in that range are included.
    """
    system = (pa.field(name, stored_type(layout.types[name])) for name in (ID, VERSION))
    schema = pa.schema([*map(stored_field, layout.definition.columns), *system])
    names = schema.names
    if leaves := sorted(layout.inferred_doubles.difference(names)):
        schema = schema.with_metadata({DOUBLE_SUBCOLUMNS: msgspec.json.encode(leaves)})
    batches: list[pa.RecordBatch] = []
    looked_at = size = 0
    for rows in list_rows_after(segments, after, names, cache):
        if looked_at >= limits.CHANGE_PAGE_ROWS or size >= limits.CHANGE_PAGE_BYTES:
            return _concat_batches(batches), after
        assert (np.diff(rows.seq_nos, prepend=after) > 0).all(), "rows are in the order in which they were written"
        looked_at += len(rows.seq_nos)
        after = int(rows.seq_nos[-1])
        chosen = rows if wanted is None else _select_range(rows, layout.definition, schema, wanted)
        if len(chosen.seq_nos):
            batch = conform_to_schema(chosen.read(names), schema).replace_schema_metadata(schema.metadata)
            batches.append(_cut_to_page(batch))
            size += batches[-1].nbytes
            if batches[-1].num_rows < batch.num_rows:
                return _concat_batches(batches), int(chosen.seq_nos[batches[-1].num_rows - 1])
    return _concat_batches(batches), None


def _select_range(
    rows: OrderedRows, definition: TableDefinition, schema: pa.Schema, selection: _Selection
) -> OrderedRows:
    """Return the rows whose routing hash is in the range, having read only the columns that route them.

    When a shard is split, each new shard asks for all its rows, so this work is repeated for each of them.
    """
    part, wanted, shard_range = routing_column(definition), selection.wanted, selection.of_shard
    if part is None:
        return rows.select(find_rows_in_range(definition, rows.read((ID,)), wanted))
    source = f"c{part.oid}"
    if part.name in definition.primary_key and part.subcolumn is None:
        # A key is never NULL, so the ids are not needed. Those of samples would have to be built first.
        keys = conform_to_schema(rows.read((source, VERSION)), pa.schema([schema.field(source)])).column(0)
        return rows.select(_find_in_range(key_array(keys, part.type), wanted))
    batch = conform_to_schema(rows.read((source, ID)), pa.schema([schema.field(source), schema.field(ID)]))
    if shard_range.modulus != wanted.modulus:
        return rows.select(find_rows_in_range(definition, batch, wanted))
    # Only the readers whose ranges overlap this shard's ask it. A row whose routing value an UPDATE has changed may be
    # in none of them, so its hash is folded into the shard's range. That leaves all other hashes as they are.
    hashes: np.ndarray = routing_hashes(routing_texts(definition, batch.column(ID), batch))
    hashes = hashes % (shard_range.end - shard_range.first) + shard_range.first
    return rows.select((wanted.first <= hashes) & (hashes < wanted.end))


def find_rows_in_range(definition: TableDefinition, rows: pa.RecordBatch, wanted: HashRange) -> np.ndarray:
    """Return a mask of the rows, which must have the column ``_id``, whose routing hash is in the range."""
    return _find_in_range(routing_texts(definition, rows.column(ID), rows), wanted)


def _find_in_range(routings: pa.StringArray, wanted: HashRange) -> np.ndarray:
    hashes: np.ndarray = routing_hashes(routings) % wanted.modulus
    is_wanted: np.ndarray = (wanted.first <= hashes) & (hashes < wanted.end)
    return is_wanted


def _cut_to_page(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Return as many of the first rows as fit in a page, and at least one. The next page reads the others again."""
    while batch.num_rows > 1 and batch.nbytes > 2 * limits.CHANGE_PAGE_BYTES:
        batch = batch.slice(0, batch.num_rows // 2)
    return batch


def _concat_batches(batches: list[pa.RecordBatch]) -> pa.RecordBatch | None:
    """Concatenate the batches, or return None if there are none."""
    return pa.concat_batches(batches) if batches else None
