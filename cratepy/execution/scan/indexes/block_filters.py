"""Skips the blocks that do not have the value of ``=`` or IN, by the filters that their segment stores.

Bounds cannot help with ``trace_id = 'ab12'``, because every block has smaller and larger ids. A filter
(:mod:`cratepy.storage.segment.block_filters`) may keep a block that lacks the value, so no condition is decided here.
"""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.execution.scan.indexes.interface import ScanRequest, SegmentRows, Segments, narrow_segments
from cratepy.storage.segment.segment import Segment


def skip_by_values(request: ScanRequest, given: Segments) -> Segments | None:
    """Skip the blocks whose filter rules out all values that a condition lists."""
    for rows in given.parts:
        if rows.blocks and rows.ranges and rows.live.segment.filters is not None:
            return narrow_segments(given, _ask_filters)
    return None


def _ask_filters(rows: SegmentRows) -> Sequence[int]:
    segment = rows.live.segment
    if not isinstance(segment, Segment):
        return rows.blocks  # The write buffer has no filters.
    return segment.ask_filters(rows.ranges, rows.layout, rows.blocks)
