"""Decides whether rows of series go into the head, and which of them need a lookup of their keys.

A sample is certainly new if it is later than every row of its series, in the head and outside it, and if its batch does
not have its series and time twice. That holds for nearly all samples, and takes a few comparisons of arrays. The others
are looked up by id like any row. Those that turn out to be new go into the head too, however late they are.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.storage.buffer.write_buffer import WriteBuffer
from cratepy.storage.head.series_head import EARLIEST_TIME, PreparedRows, SeriesHead
from cratepy.storage.head.series_keys import SeriesIds, SeriesKey
from cratepy.storage.head.time_bounds import LATEST_TIME, TimeBounds
from cratepy.storage.read.lookup import ShardState
from cratepy.storage.rows.tuple_rows import CONVERSION_ERRORS
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.wanted_keys import hash_keys
from cratepy.types.arrow import stored_type
from cratepy.types.fixed_width import view_numbers

#: The share of its quota that one batch may add to a head as NULLs, in columns that the rows before it lack. A batch
#: that would add more is buffered as ordinary rows.
HEAD_PADDING_SHARE: Final = 0.25


def find_head(buffer: WriteBuffer, ids: SeriesIds, *, quota_bytes: int) -> SeriesHead | None:
    """Return the buffer's head, or a new one if it has none. Return None if that head does not accept the rows."""
    head = buffer.head or SeriesHead(ids.key, ids.rows)
    if not head.accepts(ids.rows, ids.key):
        return None
    # After a million rows without them, a line with 500 fields would add 4.5 GB of NULLs at once.
    if head.points.measure_padding(ids.rows.points) > HEAD_PADDING_SHARE * quota_bytes:
        return None
    return head


def find_uncertain_rows(state: ShardState, layout: Layout, head: SeriesHead, prepared: PreparedRows) -> np.ndarray:
    """Return the ascending indexes of the rows whose keys may exist, or may occur twice among them."""
    ids, times = prepared.rows.series_ids, prepared.times
    is_uncertain = head.may_have(prepared)
    if (is_covered := _update_bounds(state, layout, head.key).find_covered(ids, times)) is not None:
        is_uncertain |= is_covered
    # Most requests have each series once, and then need no hashes.
    if len(_list_repeated(prepared.numbering.first_numbers)):
        hashes = hash_keys([ids, times])
        if len(repeated := _list_repeated(hashes)):
            is_uncertain |= np.isin(hashes, repeated)
    rows: np.ndarray = is_uncertain.nonzero()[0]
    return rows


def _list_repeated(numbers: np.ndarray) -> np.ndarray:
    ascending = numbers.copy()
    ascending.sort()
    repeated: np.ndarray = ascending[1:][ascending[1:] == ascending[:-1]]
    return repeated


def _update_bounds(state: ShardState, layout: Layout, key: SeriesKey) -> TimeBounds:
    """Return the bounds of the times of all rows outside the active head."""
    active, frozen = state.active, state.frozen
    bounds = active.time_bounds
    if bounds is None or bounds.key != key:
        # Nothing was inherited, as after a restart or a promotion.
        bounds = TimeBounds(key, EARLIEST_TIME)
        for live in state.segments:
            known = live.segment.bounds(key.time, layout)
            bounds.include(known.maximum if known is not None and isinstance(known.maximum, int) else LATEST_TIME)
        if frozen is not None:
            bounds.include(_find_latest_time(frozen, 0, key))
            if frozen.head is not None:
                bounds.include(int(frozen.head.list_last_times()[1].max()))
        active.time_bounds = bounds
    if bounds.included_rows < active.row_count:
        bounds.include(_find_latest_time(active, bounds.included_rows, key))
        bounds.included_rows = active.row_count
    return bounds


def _find_latest_time(buffer: WriteBuffer, first: int, key: SeriesKey) -> int:
    """Return the latest time of a buffer's ordinary rows from ``first`` on."""
    if first == buffer.row_count:
        return EARLIEST_TIME
    time_type = stored_type(key.recipe[key.position_of(key.time)].type)
    try:
        times = buffer.column(pa.field(key.time, time_type), first, buffer.row_count)
    except CONVERSION_ERRORS:
        return LATEST_TIME  # Building a segment reports the error.
    return LATEST_TIME if times.null_count else int(view_numbers(times).max())
