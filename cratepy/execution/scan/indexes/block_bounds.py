"""Skips the blocks whose minimum, maximum and count of NULLs show that no row can pass the filter.

For ``ts >= 100``, a block whose times end at 99 is skipped. A block from 90 to 110 is kept whole, so no condition is
decided here. (Zone maps: Moerkotte, "Small Materialized Aggregates", 1998.)
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.execution.scan.indexes.interface import ScanRequest, SegmentRows, Segments, narrow_segments
from cratepy.model.settings.access_paths import Declined
from cratepy.storage.chunks.statistics import may_match
from cratepy.storage.operations import ColumnRange
from cratepy.work_budget import spend_work

#: The rough time in nanoseconds for testing the bounds of a block.
_BLOCK_NS: Final = 1_000
_NO_BOUNDS: Final = Declined("the filter sets no bounds for a column")
_NO_BLOCK_SKIPPED: Final = Declined("every block may have a row that passes the filter")


def skip_by_columns(request: ScanRequest, given: Segments) -> Segments | Declined | None:
    """Skip blocks by the bounds that their segment has in memory."""
    if not request.bounds.ranges:
        return _NO_BOUNDS if request.program.conditions else None
    spend_work(_BLOCK_NS * sum([len(rows.blocks) for rows in given.parts]))
    return narrow_segments(given, _test_columns) or _NO_BLOCK_SKIPPED


def skip_by_keys(request: ScanRequest, given: Segments) -> Segments | None:
    """Skip blocks by the bounds of keys that are stored only inside their objects, and have to be computed."""
    for wanted in request.bounds.ranges:
        if given.parts and wanted.source in given.parts[0].layout.subcolumns:
            return narrow_segments(given, _test_keys)
    return None


def _test_columns(rows: SegmentRows) -> Sequence[int]:
    blocks = rows.blocks
    for wanted in rows.ranges:
        if blocks and not wanted.members and not _is_inside_object(rows, wanted):
            blocks = _test_bounds(rows, blocks, wanted)
    return blocks


def _test_keys(rows: SegmentRows) -> Sequence[int]:
    blocks = rows.blocks
    for wanted in rows.ranges:
        if blocks and not wanted.members and _is_inside_object(rows, wanted):
            blocks = _test_bounds(rows, blocks, wanted)
    return blocks


def _is_inside_object(rows: SegmentRows, wanted: ColumnRange) -> bool:
    """Return True if a range is on a key that has no column of its own in this segment."""
    return wanted.source in rows.layout.subcolumns and not rows.live.segment.blocks[0].has(wanted.source)


def _test_bounds(rows: SegmentRows, blocks: Sequence[int], wanted: ColumnRange) -> Sequence[int]:
    """Return those of the blocks that may have a value in the range."""
    statistics = rows.live.segment.statistics(wanted.source, rows.layout)
    if statistics is None:
        return blocks
    return [index for index in blocks if may_match(statistics[index], wanted)]
