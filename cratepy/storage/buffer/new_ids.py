"""Checks quickly whether all ids of a batch are new, which is the usual case for an insert.

If the check is inconclusive, the caller looks up each id. For a few hundred ids, sets and one search per segment are
faster than both single lookups (0.7 µs, plus 0.5 per segment) and :func:`cratepy.storage.read.lookup.find_rows`, which
also computes locations.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from cratepy.storage.buffer.ids import IdArray
from cratepy.storage.io.hashing import hash_ids, stored_hashes
from cratepy.storage.read.lookup import ShardState, find_rows
from cratepy.storage.segment.segment import Segment


def are_all_new(state: ShardState, ids: Sequence[str], hashes: np.ndarray | None = None) -> bool:
    """Return True if the ids are distinct and none has a row. May return False when in doubt.

    Takes 0.3 µs per id, plus 20 ns per small segment. Pass ``hashes`` if the ids' hashes are already known.
    """
    buffers = [state.active] if state.frozen is None else [state.active, state.frozen]
    if len(set(ids)) < len(ids) or not all(buffer.rows_by_id.keys().isdisjoint(ids) for buffer in buffers):
        return False
    segments = _overlapping_segments(state, ids)
    if not segments and not any(buffer.has_index for buffer in buffers):
        return True
    if hashes is None:
        hashes = hash_ids(ids)
    if any(buffer.has_index and buffer.has_any_hash(hashes) for buffer in buffers):
        return False
    stored = stored_hashes(hashes)
    return not any(_has_any(segment, stored, ids) for segment in segments)


def are_all_new_ids(state: ShardState, ids: Sequence[str]) -> bool:
    """Return True if the ids are distinct and none has a row.

    Like :func:`are_all_new`, but also efficient for an ``IdArray``.
    """
    if isinstance(ids, IdArray):
        return not ids.has_repeats and find_rows(state, ids).is_empty
    return are_all_new(state, ids)


def _overlapping_segments(state: ShardState, ids: Sequence[str]) -> list[Segment]:
    """Return the segments whose id range overlaps that of ``ids``.

    New rows usually have higher keys than all earlier ones.
    """
    segments = [live.segment for live in state.segments]
    if not any(segment.id_bounds for segment in segments):
        return segments
    first, last = min(ids), max(ids)
    return [
        one for one in segments if one.id_bounds is None or (one.id_bounds[0] <= last and first <= one.id_bounds[1])
    ]


def _has_any(segment: Segment, wanted: np.ndarray, ids: Sequence[str]) -> bool:
    """Return True if any row of the segment, live or deleted, has one of the ids.

    ``wanted`` are their stored hashes.
    """
    hashes = np.frombuffer(segment.hashes, np.uint32)
    is_hit = hashes.take(hashes.searchsorted(wanted), mode="clip") == wanted
    if not np.count_nonzero(is_hit):
        return False
    return any(segment.find(int(wanted[hit]), ids[hit]) >= 0 for hit in np.flatnonzero(is_hit).tolist())
