"""Skips the blocks, and the slices of blocks, that lack the words of a search, by the filters of their segment.

A filter (:mod:`cratepy.storage.segment.word_filters`) knows no single rows, so no condition is decided here.
"""

from __future__ import annotations

from functools import reduce
from operator import and_, or_

import numpy as np
from msgspec.structs import replace

from cratepy.execution.scan.indexes.interface import ScanRequest, SegmentRows, Segments, Selection
from cratepy.execution.scan.indexes.term_conditions import Combination, TermCondition, TermTest, list_term_conditions
from cratepy.model.settings.access_paths import Declined
from cratepy.storage.read.term_search import mask_slices
from cratepy.storage.segment.word_filters import ALL_SLICES


def skip_by_words(request: ScanRequest, given: Segments) -> Segments | Declined | None:
    """Keep the slices in which all conditions on terms may hold."""
    if not (conditions := list_term_conditions(request)):
        return None
    wanted = Combination("and", tuple(conditions.values()))
    narrowed = [_narrow_segment(rows, wanted) for rows in given.parts]
    if all(rows is before for rows, before in zip(narrowed, given.parts, strict=True)):
        return Declined("no filter of words rules out any rows")
    return Selection([rows for rows in narrowed if rows.blocks])


def _narrow_segment(rows: SegmentRows, wanted: TermCondition) -> SegmentRows:
    if rows.live.segment.filters is None:
        return rows
    blocks, positions = list[int](), dict[int, np.ndarray]()
    for index in rows.blocks:
        if slices := _find_slices(wanted, rows, index):
            blocks.append(index)
            if not (mask := mask_slices(rows.live, index, slices)).all():
                before = rows.positions.get(index)
                positions[index] = np.flatnonzero(mask).astype(np.uint16) if before is None else before[mask[before]]
    if len(blocks) == len(rows.blocks) and not positions:
        return rows
    return replace(rows, blocks=blocks, positions={**rows.positions, **positions})


def _find_slices(condition: TermCondition, rows: SegmentRows, index: int) -> int:
    """Return a bit for each slice of a block in which a condition may hold."""
    if isinstance(condition, TermTest):
        return condition.finder.find_slices(rows.live, index, condition.source, rows.layout)
    if condition is None or condition.operator == "not":
        return ALL_SLICES
    slices = [_find_slices(operand, rows, index) for operand in condition.operands]
    return reduce(and_ if condition.operator == "and" else or_, slices)
