"""Skips the blocks whose minimum, maximum and count of NULLs show that no row can pass the filter.

For ``ts >= 100``, a block whose times end at 99 is skipped. A block from 90 to 110 is kept whole, so no condition is
decided here. (Zone maps: Moerkotte, "Small Materialized Aggregates", 1998.)
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.execution.scan.indexes.interface import ScanRequest, SegmentRows, Segments, narrow_segments
from cratepy.model.settings.access_paths import Declined
from cratepy.resources.work_budget import spend_work
from cratepy.storage.chunks.statistics import may_match

#: The rough time in nanoseconds for testing the bounds of a block.
_BLOCK_NS: Final = 1_000
#: The time for this many blocks is part of what listing a segment announces.
_FEW_BLOCKS: Final = 8
_NO_BOUNDS: Final = Declined("the filter sets no bounds for a column")
_NO_BLOCK_SKIPPED: Final = Declined("every block may have a row that passes the filter")


def skip_by_columns(request: ScanRequest, given: Segments) -> Segments | Declined | None:
    """Skip blocks by the bounds that their segment has in memory."""
    if not request.bounds.ranges:
        return _NO_BOUNDS if request.program.conditions else None
    return narrow_segments(given, _test_bounds) or _NO_BLOCK_SKIPPED


def skip_by_keys(request: ScanRequest, given: Segments) -> Segments | None:
    """Skip blocks by the bounds of keys that are stored only inside their objects, and have to be computed."""
    subcolumns = given.parts[0].layout.subcolumns
    for wanted in request.bounds.ranges:
        if wanted.source in subcolumns:
            return narrow_segments(given, _test_keys)
    return None


def _test_keys(rows: SegmentRows) -> Sequence[int]:
    return _test_bounds(rows, of_keys=True)


def _test_bounds(rows: SegmentRows, *, of_keys: bool = False) -> Sequence[int]:
    """Return the blocks that may have a value in all ranges of columns, or in all ranges of keys inside objects."""
    segment, layout, blocks = rows.live.segment, rows.layout, rows.blocks
    if len(blocks) > _FEW_BLOCKS:
        spend_work(_BLOCK_NS * len(blocks))
    for wanted in rows.ranges:
        # A key that has a column of its own in this segment counts as a column.
        is_key = wanted.source in layout.subcolumns and not segment.blocks[0].has(wanted.source)
        if is_key != of_keys or wanted.members:
            continue
        statistics = segment.statistics(wanted.source, layout)
        if statistics is not None:
            blocks = [index for index in blocks if may_match(statistics[index], wanted)]
            if not blocks:
                break
    return blocks
