"""Lists the indexes in the order in which a scan asks them. Each sees only the rows that those before it have left."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from cratepy.execution.scan.indexes import (
    block_bounds,
    block_filters,
    bounding_boxes,
    comparisons,
    dictionary_filters,
    series_directories,
    sorted_indexes,
    term_tests,
    text_index,
    time_slices,
    word_filters,
)
from cratepy.execution.scan.indexes.interface import EngineIndex, Index, ScanIndex, SegmentIndex, ShardIndex
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.access_paths import CLOSED_PATHS, AccessPath, may_try

#: The four kinds follow each other in this order. An access path may have several entries.
INDEXES: Final[Sequence[Index]] = (
    # A directory names the blocks of a few series without looking at the others, so it comes first.
    SegmentIndex(AccessPath.SERIES_DIRECTORIES, series_directories.choose_series),
    SegmentIndex(AccessPath.DICTIONARY_FILTERS, dictionary_filters.choose_conditions),
    # The bounds of a column are in memory, a filter costs a page, and the bounds of a key may cost its extraction.
    SegmentIndex(AccessPath.BLOCK_BOUNDS, block_bounds.skip_by_columns),
    SegmentIndex(AccessPath.BLOCK_FILTERS, block_filters.skip_by_values),
    SegmentIndex(AccessPath.WORD_FILTERS, word_filters.skip_by_words),
    SegmentIndex(AccessPath.BLOCK_BOUNDS, block_bounds.skip_by_keys),
    ShardIndex(AccessPath.DICTIONARY_FILTERS, dictionary_filters.decide_pending_conditions),
    ShardIndex(AccessPath.STORED_INDEXES, sorted_indexes.search_stored),
    # Slices replace whole blocks, so they come after what chooses rows from stored structures.
    ShardIndex(AccessPath.TIME_SLICES, time_slices.replace_sorted_runs),
    # An adaptive index is built only for what the others leave.
    ShardIndex(AccessPath.ADAPTIVE_INDEXES, sorted_indexes.search_adaptive),
    ShardIndex(AccessPath.BOUNDING_BOXES, bounding_boxes.choose_points),
    # A MATCH is not tested again, so the text index comes before any index that stops at a LIMIT.
    ScanIndex(AccessPath.TEXT_INDEX, text_index.choose_matches),
    ScanIndex(AccessPath.COMPARISONS, comparisons.compare_values),
    ScanIndex(AccessPath.TERM_TESTS, term_tests.decide_terms),
    # The box of a shape costs its parsing, which the rows that the others drop are spared.
    ScanIndex(AccessPath.BOUNDING_BOXES, bounding_boxes.choose_shapes),
    EngineIndex(AccessPath.TERM_TESTS, term_tests.decide_many_terms),
    EngineIndex(AccessPath.DICTIONARY_FILTERS, dictionary_filters.decide_in_engine),
)


class OpenIndexes(msgspec.Struct, frozen=True):
    """The indexes that a session has not closed, by their kind."""

    of_segments: Sequence[SegmentIndex]
    of_shards: Sequence[ShardIndex]
    of_scans: Sequence[ScanIndex]
    of_engine: Sequence[EngineIndex]


def list_open_indexes(context: StatementContext) -> OpenIndexes:
    """Return the indexes that a statement may ask, and note the others as closed."""
    if not context.settings.get(CLOSED_PATHS):
        return _ALL_OPEN
    for index in INDEXES:
        if index.path.group is not None:
            may_try(index.path.group, context)
    return _group_by_kind([index for index in INDEXES if may_try(index.path, context)])


def _group_by_kind(indexes: Sequence[Index]) -> OpenIndexes:
    return OpenIndexes(
        of_segments=[index for index in indexes if isinstance(index, SegmentIndex)],
        of_shards=[index for index in indexes if isinstance(index, ShardIndex)],
        of_scans=[index for index in indexes if isinstance(index, ScanIndex)],
        of_engine=[index for index in indexes if isinstance(index, EngineIndex)],
    )


_ALL_OPEN: Final = _group_by_kind(INDEXES)
