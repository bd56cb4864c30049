"""Lays drafts over the refreshed rows of a shard, for one statement that scans them or reads them by key.

A *draft* is a transaction's private rows on the shard. A *range* is some buffered rows that scans read like a segment,
and the *head* is the buffer of a time series.

If a draft has updated the row 7, the view has a copy of its segment's deletes in which that row is dead, and the
draft's rows as a further range. Scans need to know nothing else.

``spend_work`` announces an estimated time in nanoseconds. If that is too much for the event loop, it raises, and the
work is repeated on a thread. ``leave_event_loop`` always asks for that. ``last_view`` caches a pair: a segment, and the
same segment without the hidden rows.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, cast

import numpy as np
import pyarrow as pa

from cratepy.resources.work_budget import leave_event_loop, spend_work
from cratepy.storage.buffer.buffered_segment import BufferedSegment, LiveRange, SearchableSegment
from cratepy.storage.buffer.write_buffer import FIRST_HEAD_ROW
from cratepy.storage.drafts.draft import Draft, HiddenRows
from cratepy.storage.head.head_segment import HeadSegment
from cratepy.storage.read.lookup import RowLocation, ShardState, find_in_segments
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.segment.blocks import ID, Layout
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.segment.wanted_keys import WantedIds
from cratepy.types import lazy_compute as pc

#: Caches identify a segment's deletes by their generation. Private deletes count downwards, and never share a number
#: with each other, with those of a refresh, or with those of a rollup's snapshot, which are negated counts of rows.
_PRIVATE_GENERATIONS: Final = itertools.count(-(2**40), -1)
#: Up to this many ids are looked up one by one, which takes about so long for each.
_FEW_IDS: Final = 64
_LOOKUP_NS: Final = 3_000
#: The ids that are looked up together. A thread keeps the interpreter's lock while it converts them.
_STEP_IDS: Final = 32_768
#: The time for each row of a range whose ids have to be searched.
_SEARCHED_ROW_NS: Final = 100


def add_committed(state: ShardState, draft: Draft, layout: Layout) -> ShardState:
    """Return a view with the rows of a committed draft, some or all of which the state may have already."""
    spend_work(_LOOKUP_NS * len(draft.bases))
    ids = list(draft.bases)
    hidden: dict[object, HiddenRows] = {live.segment.key: HiddenRows() for live in state.searchable}
    for live in state.searchable:
        for found in _find_in_steps(live, ids):
            hidden[live.segment.key].positions.update(found.values())
    with draft.view_lock:
        return _add_rows(state, draft, hidden, layout)


def add_uncommitted(state: ShardState, draft: Draft, layout: Layout) -> ShardState:
    """Return a view with the reader's own draft. The state must have been refreshed since the draft's last write."""
    # A block that alternates between writes and scans would otherwise look up all its ids for each scan.
    with draft.view_lock:
        known: dict[object, HiddenRows] = {}
        for live in state.searchable:
            hidden = known[live.segment.key] = draft.hidden_rows.get(live.segment.key) or HiddenRows()
            ids = draft.replaced_ids[hidden.searched_count :]
            for found in _find_in_steps(live, ids):
                hidden.by_id.update(found)
                hidden.positions.update(found.values())
                hidden.last_view = None
            hidden.searched_count += len(ids)
        draft.hidden_rows = known
        return _add_rows(state, draft, known, layout)


def _add_rows(state: ShardState, draft: Draft, hidden: dict[object, HiddenRows], layout: Layout) -> ShardState:
    ranges = _hide(state.ranges, hidden) + draft.list_ranges(layout)
    return replace(state, segments=_hide(state.segments, hidden), ranges=ranges)


def _hide[Live: (LiveSegment, LiveRange)](
    segments: tuple[Live, ...], hidden: dict[object, HiddenRows]
) -> tuple[Live, ...]:
    """Return the segments without some rows. An unchanged tuple is not copied, so that it keeps its text searcher."""
    if not any(hidden[live.segment.key].positions for live in segments):
        return segments
    return tuple(cast(Live, _hide_in_segment(live, hidden[live.segment.key])) for live in segments)


def _hide_in_segment(live: SearchableSegment, hidden: HiddenRows) -> SearchableSegment:
    if not hidden.positions:
        return live
    if hidden.last_view is None or hidden.last_view[0] is not live:
        hidden.last_view = live, live.without(hidden.positions.copy(), next(_PRIVATE_GENERATIONS))
    return hidden.last_view[1]


def locate_rows(state: ShardState, ids: Sequence[str]) -> list[RowLocation | None]:
    """Return the location of each id's row among those that a scan of the state sees."""
    found: dict[str, RowLocation] = {}
    for live in state.searchable:
        for row_id, position in _find_positions(live, ids).items():
            if isinstance(live, LiveSegment):
                found[row_id] = live, position
            elif isinstance(live.segment, BufferedSegment):
                found[row_id] = live.buffer, live.segment.block.first + position
            else:
                found[row_id] = live.buffer, FIRST_HEAD_ROW + int(live.segment.rows_by_series.rows[position])
    return list(map(found.get, ids))


def _find_in_steps(live: SearchableSegment, ids: Sequence[str]) -> Iterator[dict[str, int]]:
    """Yield the result of :func:`_find_positions` in pieces, none of which is empty."""
    for first in range(0, len(ids), _STEP_IDS):
        if found := _find_positions(live, ids[first : first + _STEP_IDS]):
            yield found


def _find_positions(live: SearchableSegment, ids: Sequence[str]) -> dict[str, int]:
    """Return the positions of the live rows that a segment has for some ids."""
    if not ids:
        return {}
    spend_work(_LOOKUP_NS * len(ids))
    if isinstance(live, LiveSegment):
        pairs = _search_segment(live, ids)
    elif isinstance(live.segment, BufferedSegment):
        pairs = _search_range(live.segment, ids)
    else:
        pairs = _search_head(live.segment, ids)
    return {row_id: position for row_id, position in pairs if live.deletes is None or position not in live.deletes}


def _search_segment(live: LiveSegment, ids: Sequence[str]) -> list[tuple[str, int]]:
    if len(ids) <= _FEW_IDS:
        return [(row_id, found[1]) for row_id in ids if (found := find_in_segments((live,), row_id)) is not None]
    indexes, positions = live.segment.find_many(WantedIds(IdArray.of(ids)))
    return list(zip(map(ids.__getitem__, indexes.tolist()), positions.tolist(), strict=True))


def _search_range(segment: BufferedSegment, ids: Sequence[str]) -> list[tuple[str, int]]:
    """Find ids in a range. The buffer knows only the newest row of each, so older ones need a search."""
    block = segment.block
    pairs, searched = [], ids
    if len(ids) <= _FEW_IDS:
        newest = {row_id: row for row_id in ids if (row := block.buffer.find(row_id)) is not None}
        pairs = [(row_id, row - block.first) for row_id, row in newest.items() if block.first <= row < block.end]
        # If the newest row is a delete (a negative number) or lies after this range, the range may have an older one.
        searched = [row_id for row_id, row in newest.items() if not 0 <= row < block.end]
    if searched:
        spend_work(_SEARCHED_ROW_NS * block.row_count)
        stored = block.buffer.column(pa.field(ID, pa.string()), block.first, block.end)
        positions = pc.indices_nonzero(pc.is_in(stored, IdArray.of(searched).array))
        pairs += zip(stored.take(positions).to_pylist(), positions.to_pylist(), strict=True)
    return pairs


def _search_head(segment: HeadSegment, ids: Sequence[str]) -> list[tuple[str, int]]:
    """Find ids in the head, and return their positions in the order in which scans read it."""
    leave_event_loop()
    keys = WantedIds(IdArray.of(ids)).keys(segment.head.key_shape)
    if not keys.count:
        return []
    found, rows = segment.head.find_keys(keys.columns)
    id_of = dict(zip(rows.tolist(), map(ids.__getitem__, keys.positions[found].tolist()), strict=True))
    sorted_rows = segment.rows_by_series.rows
    return [(id_of[int(sorted_rows[at])], at) for at in np.flatnonzero(np.isin(sorted_rows, rows)).tolist()]
