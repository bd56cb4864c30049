"""Reads what has changed in a shard since a cursor: the newest version of each row, and the ids that were deleted.

Segments keep rows in the order of their sequence numbers, so the rows behind a cursor are a suffix of the shard, and the first copy is
the same read from the beginning. Deletes come from the tombstones. No file and no log is held for a reader, and a cursor is good on
every copy of the shard.

A page says what is true of its ids now, not what happened to them. So reading from an older cursor again does no harm.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import StaleRouting
from cratepy.model.arrow import stored_type
from cratepy.model.mirrors import ChangeCursor, HashRange, LogPoint
from cratepy.model.routing import routing_hashes
from cratepy.model.schema import TableDefinition
from cratepy.records import dataclass
from cratepy.storage.blocks import ID, SEQ_NO, VERSION, Layout, conformed
from cratepy.storage.columns import live_rows
from cratepy.storage.core import ShardCore
from cratepy.storage.frames import HistoryTrimmed
from cratepy.storage.lineage import Lineage, term_of
from cratepy.storage.maintainer import ShardMaintainer
from cratepy.storage.merging import LiveSegment
from cratepy.storage.operations import ColumnRange
from cratepy.storage.row_routing import routing_texts
from cratepy.storage.stored import SegmentDamaged, StoredBlock

#: The metadata of a page that lists, in JSON, the sub-columns which may have been widened to double precision.
DOUBLE_LEAVES: Final = b"double_leaves"


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangePage:
    """Confirmed changes; the deletes are to be applied first."""

    deleted: list[str]
    #: The table's columns at rest, then ``_id`` and ``_version``.
    rows: pa.RecordBatch | None
    cursor: ChangeCursor
    #: Whether the reader now has everything that was written while ``definition`` or an earlier one held, up to this read.
    is_last: bool
    definition: TableDefinition


class ChangeFeed:
    """See the module. For worker threads."""

    def __init__(self, core: ShardCore, maintainer: ShardMaintainer) -> None:
        self._core = core
        self._maintainer = maintainer

    @property
    def end(self) -> LogPoint:
        """The last operation. Any thread."""
        seq_no = self._core.max_seq_no
        return LogPoint(seq_no, term_of(self._core.terms, seq_no))

    def has(self, point: LogPoint) -> bool:
        """Whether this copy has the operation. Any thread."""
        return Lineage(self._core.terms, self._core.max_seq_no).has(point.seq_no, point.primary_term)

    def read(self, cursor: ChangeCursor | None, wanted: HashRange) -> ChangePage:
        """The next page: rows of that range, and all deletes. Without a cursor the first page of all rows.

        Raises HistoryTrimmed: the reader has to begin anew; StaleRouting: deletes are not kept here yet; and what a refresh raises.
        """
        core = self._core
        with core.write_lock:
            core.raise_if_unusable()
            definition, last = core.layout.definition, core.max_seq_no
            tombstones = self._tombstones(cursor)
        if core.shown < last:
            self._maintainer.refresh()  # It waits until all of this is confirmed.
        with core.write_lock:
            segments, layout = core.state.segments, core.layout
            seen = LogPoint(core.shown, term_of(core.terms, core.shown))
        deleted = _first_ids(tombstones)
        deletes_end = last if len(deleted) == len(tombstones) else tombstones[len(deleted) - 1][1]
        own = HashRange.of_shard(core.shard, shards=definition.shards, routing_shards=definition.routing_shards)
        try:
            after = -1 if cursor is None else cursor.rows
            rows, rows_end = _rows_after(segments, after, layout, None if wanted.covers(own) else wanted)
        except SegmentDamaged as error:
            raise core.damaged(error) from error
        return ChangePage(
            deleted=deleted,
            rows=rows,
            cursor=ChangeCursor(seen.seq_no if rows_end is None else rows_end, deletes_end, seen),
            is_last=rows_end is None and deletes_end == last,
            definition=definition,
        )

    def _tombstones(self, cursor: ChangeCursor | None) -> list[tuple[str, int]]:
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
        """At most a block of the rows whose last change is no later than this operation; none if there are none."""
        self._maintainer.refresh()
        try:
            for block, places, seq_nos in _blocks_after(self._core.state.segments, -1):
                ids = block.column(ID)
                assert ids is not None
                return ids.take(pa.array(places[seq_nos <= until])).to_pylist()
        except SegmentDamaged as error:
            raise self._core.damaged(error) from error
        return []


def _first_ids(tombstones: Sequence[tuple[str, int]]) -> list[str]:
    """As many as fit a page."""
    ids, size = [], 0
    for row_id, _ in tombstones[: limits.CHANGE_PAGE_ROWS]:
        ids.append(row_id)
        size += len(row_id)
        if size >= limits.CHANGE_PAGE_BYTES:
            break
    return ids


def _blocks_after(segments: Sequence[LiveSegment], after: int) -> Iterator[tuple[StoredBlock, np.ndarray, np.ndarray]]:
    """The blocks with live rows behind a sequence number, each with the places and the sequence numbers of these."""
    newer = (ColumnRange(SEQ_NO, minimum=after + 1),)
    for live in segments:
        for index, block in enumerate(live.segment.blocks):
            if not live.segment.may_match(index, newer):
                continue
            column = block.column(SEQ_NO)
            assert column is not None
            seq_nos = column.to_numpy()
            alive = None if live.deletes is None else live_rows(live.segment, index, live.deletes)
            places = np.flatnonzero(seq_nos > after) if alive is None else alive[seq_nos[alive] > after]
            if len(places):
                yield block, places, seq_nos[places]


def _rows_after(
    segments: Sequence[LiveSegment], after: int, layout: Layout, wanted: HashRange | None
) -> tuple[pa.RecordBatch | None, int | None]:
    """A page of rows, and the last sequence number that it covers if there are more."""
    names = [*(source for _, source in layout.columns), ID, VERSION]
    schema = pa.schema([pa.field(name, stored_type(layout.types[name])) for name in names])
    if leaves := sorted(layout.guessed_doubles.difference(names)):
        schema = schema.with_metadata({DOUBLE_LEAVES: msgspec.json.encode(leaves)})
    batches: list[pa.RecordBatch] = []
    looked_at = size = 0
    for block, places, seq_nos in _blocks_after(segments, after):
        if looked_at >= limits.CHANGE_PAGE_ROWS or size >= limits.CHANGE_PAGE_BYTES:
            return _joined(batches), after
        assert (np.diff(seq_nos, prepend=after) > 0).all(), "rows are in the order in which they were written"
        looked_at += len(places)
        after = int(seq_nos[-1])
        batch = block.batch_of(pa.schema([block.schema.field(name) for name in names if block.has(name)]))
        batch = conformed(batch, schema).replace_schema_metadata(schema.metadata)
        if wanted is not None:
            texts = routing_texts(layout.definition, batch.column(ID), batch).take(pa.array(places))
            hashes: np.ndarray = routing_hashes(texts) % wanted.modulus
            is_wanted = (wanted.first <= hashes) & (hashes < wanted.end)
            places, seq_nos = places[is_wanted], seq_nos[is_wanted]
        if len(places):
            batches.append(_fitting(batch, places))
            size += batches[-1].nbytes
            if batches[-1].num_rows < len(places):
                return _joined(batches), int(seq_nos[batches[-1].num_rows - 1])
    return _joined(batches), None


def _fitting(batch: pa.RecordBatch, places: np.ndarray) -> pa.RecordBatch:
    """The first of these rows that fit a page, one at least."""
    count = max(1, limits.CHANGE_PAGE_BYTES * batch.num_rows // batch.nbytes)
    taken = batch.take(pa.array(places[:count]))
    while taken.num_rows > 1 and taken.nbytes > 2 * limits.CHANGE_PAGE_BYTES:
        taken = taken.slice(0, taken.num_rows // 2)
    return taken


def _joined(batches: list[pa.RecordBatch]) -> pa.RecordBatch | None:
    return pa.concat_batches(batches) if batches else None
