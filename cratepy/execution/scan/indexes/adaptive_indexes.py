"""Looks up selective ranges in the indexes that a node builds in memory for the columns that scans keep asking about.

For ``order_id = 44`` or ``name LIKE 'abc%'``, a binary search in :mod:`cratepy.storage.read.column_index` replaces
comparing all rows of a block. An index may report more rows than pass, so no condition is decided here.

The same access path covers the posting lists that :mod:`range_tests` uses in place of a comparison.
"""

from __future__ import annotations

from typing import Final

from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.indexes.comparisons import plan_comparisons
from cratepy.execution.scan.indexes.interface import Blocks, ScanRequest, Selection
from cratepy.model.settings.access_paths import Declined, is_forced
from cratepy.storage.read.column_index import IndexSearch

_NO_INDEX: Final = Declined("no index is built for the columns, or too many rows match")


def look_up_ranges(request: ScanRequest, given: Blocks) -> Blocks | Declined | None:
    """Narrow each whole block to the rows that an index reports for it."""
    if given.decided or not request.bounds.ranges:
        return None  # Where a condition is decided, another index has chosen the rows already.
    comparisons = request.remember(plan_comparisons, given.parts)
    at_once = is_forced(request.context)
    if comparisons is not None and comparisons.uses_codes and not at_once:
        return None  # Comparing dictionary codes is as fast as a lookup.
    search = IndexSearch(request.bounds.ranges, at_once=at_once)
    kept: list[BlockRows] = []
    is_narrowed = False
    for rows in given.parts:
        candidates = search.candidate_rows(rows.block) if rows.positions is None else None
        if candidates is None:
            kept.append(rows)
            continue
        is_narrowed = is_narrowed or len(candidates) < rows.row_count
        if len(candidates):
            kept.append(rows.with_positions(candidates))
    return Selection(kept) if is_narrowed else _NO_INDEX
