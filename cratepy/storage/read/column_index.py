"""Builds and searches adaptive indexes on scalar columns. An index lists a block's row positions in value order, at two
bytes per row.

An index is scheduled when a second scan applies a selective filter to the column. It is built in the background and
lives in the node's cache, so it costs nothing on writes or on disk (Idreos, Kersten and Manegold, "Database Cracking",
2007). A binary search reads about thirty cells in place.

A column of strings with a dictionary, such as the names of series, gets *posting lists* in the same way: the positions
of each string's rows, which a lookup finds without a search.
"""

from __future__ import annotations

import bisect
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, Final

import numpy as np

from cratepy import limits
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.rows.cells import CellReader
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.types import lazy_compute as pc

#: An index is used only if at most one in this many rows matches.
_SELECTIVE: Final = 64
#: The posting lists of several strings are joined only if at most one in this many rows is in them.
_SORTED_SHARE: Final = 8
_ENTRY_OVERHEAD_BYTES: Final = 256
#: The memory of a string and its posting list's range as Python objects, beyond the characters.
_POSTING_LIST_BYTES: Final = 224
#: In a block with fewer rows, comparing all dictionary codes is as fast as a posting list.
_POSTINGS_ROWS_MIN: Final = 4_096
_NO_ROWS: Final[np.ndarray] = np.empty(0, np.uint16)
assert limits.SEGMENT_BLOCK_ROWS <= 2**16

_Build = Callable[[LiveBlock, str], tuple[Any, int]]


class IndexSearch:
    """Looks up the range predicates of one scan in column indexes, and schedules the indexes that are missing."""

    def __init__(self, ranges: Sequence[ColumnRange], *, at_once: bool) -> None:
        """Prepare the search. With ``at_once``, indexes are built immediately and used however many rows match."""
        bounded = [one for one in ranges if one.minimum is not None or one.maximum is not None]
        self._ranges = sorted(bounded, key=lambda one: one.minimum != one.maximum)
        self._at_once = at_once
        self._name = object()
        #: The sources for which a sample showed that few rows match.
        self._selective: set[str] = set()
        #: The size of the indexes that this scan uses or has scheduled. Beyond the cache size they would keep evicting
        #: each other.
        self._index_bytes = 0

    def candidate_rows(self, block: LiveBlock) -> np.ndarray | None:
        """Return the ascending positions of the block's live rows that may match the ranges, or None if no index
        applies.
        """
        for wanted in tuple(self._ranges):
            try:
                found = self._search_range(block, wanted)
            except SegmentDamaged as error:
                raise block.fail_as_corrupt(error) from error
            if found is not None:
                return block.live_positions(found)
        return None

    def _search_range(self, block: LiveBlock, wanted: ColumnRange) -> np.ndarray | None:
        """Return the ascending stored positions of the rows that may match one range, using the column's index.

        Return None if the index is not built or too many rows match. A missing index is scheduled once a second search
        asks for it, or built at once. A range that a sample shows to be unselective is dropped for
        all later blocks.
        """
        stored, source = block.stored, wanted.source
        piece = stored.chunk_metadata(source)
        # A chunk without min/max contains NaN, so its values cannot be ordered.
        if piece is None or piece.minimum is None or piece.maximum is None or source not in block.layout.indexed:
            return None
        spans: list[tuple[Any, Any]] = [(value, value) for value in wanted.values]
        if not 0 < len(spans) <= limits.INDEX_VALUES_MAX:
            low, high = wanted.minimum, wanted.maximum
            spans = [(piece.minimum if low is None else low, piece.maximum if high is None else high)]
        read = stored.reader(source, block.layout.type_of(source))
        self._index_bytes += 2 * (stored.row_count + _ENTRY_OVERHEAD_BYTES)
        if (order := _find_index(block, source, _build_index, at_once=self._at_once)) is None:
            if source not in self._selective and _seems_unselective(spans, read, stored.row_count):
                self._ranges.remove(wanted)
                return None
            self._selective.add(source)
            if self._index_bytes <= block.cache.indexes.bytes_max:
                _request_index(block, source, _build_index, self._name)
            return None
        runs = [run for low, high in spans if len(run := _binary_search(order, read, low, high))]
        if sum(map(len, runs)) * _SELECTIVE > stored.row_count and not self._at_once:
            return None
        return np.sort(np.concatenate(runs)) if runs else _NO_ROWS


def find_in_postings(block: LiveBlock, source: str, values: Collection[Any], *, at_once: bool) -> np.ndarray | None:
    """Return the ascending positions of the live rows whose column ``source`` holds one of the strings.

    Return None if the column has no posting lists (the rows of each string). It must be indexed and stored with a
    dictionary. Its lists are scheduled when they are asked for the second time, or built now with ``at_once``.
    Without ``at_once``, None is also returned for a small block, or if so many rows match that comparing their
    dictionary codes is faster.
    """
    rows = block.stored.row_count
    if source not in block.layout.indexed or (rows < _POSTINGS_ROWS_MIN and not at_once):
        return None
    if (postings := _find_index(block, source, _build_postings, at_once=at_once)) is None:
        _request_index(block, source, _build_postings, object())
        return None
    order, spans = postings
    if order is None:
        return None
    lists = [order[spans[value]] for value in values if value in spans] or [_NO_ROWS]
    if len(lists) > 1 and sum(map(len, lists)) * _SORTED_SHARE > rows and not at_once:
        return None
    found = lists[0] if len(lists) == 1 else np.sort(np.concatenate(lists))
    return (found if block.selection is None else block.live_positions(found)).astype(np.intp)


def _find_index(block: LiveBlock, source: str, build: _Build, *, at_once: bool) -> Any:
    """Return the cached index of the kind that ``build`` makes. If it is missing, build it or return None."""
    key, indexes = (block.live.segment.key, source, block.index, build), block.cache.indexes
    return indexes.get(key, partial(build, block, source)) if at_once else indexes.find(key)


def _request_index(block: LiveBlock, source: str, build: _Build, scan: object) -> None:
    """Schedule the build of a missing index, unless ``scan`` is the first to ask for it."""
    key, indexes = (block.live.segment.key, source, block.index, build), block.cache.indexes
    if indexes.get((*key, "asked by"), lambda: (scan, _ENTRY_OVERHEAD_BYTES)) is not scan:
        indexes.schedule_build(key, partial(build, block, source))


def _build_postings(block: LiveBlock, source: str) -> tuple[tuple[np.ndarray | None, dict[str, slice]], int]:
    """Return the positions of a column's rows grouped by their string, the part of each string, and the size of both.

    There are no positions if the dictionary cannot be used, as when its strings are not valid UTF-8.
    """
    try:
        codes, _ = block.read_codes(source, None)
    except SegmentDamaged as error:
        raise block.fail_as_corrupt(error) from error
    if codes is None or codes.dictionary is None:
        return (None, {}), _ENTRY_OVERHEAD_BYTES
    order = codes.numbers.argsort(kind="stable").astype(np.uint16)
    ends = np.bincount(codes.numbers, minlength=codes.count).cumsum().tolist()
    spans = dict(zip(codes.dictionary.to_pylist(), map(slice, [0, *ends], ends), strict=True))
    return (order, spans), order.nbytes + codes.dictionary.nbytes + _POSTING_LIST_BYTES * codes.count


def _binary_search(order: memoryview, read: CellReader, low: Any, high: Any) -> memoryview:
    """Return the slice of the sorted positions whose values are between ``low`` and ``high``, inclusive."""
    first = bisect.bisect_left(order, low, key=read)
    if first == len(order) or read(order[first]) > high:
        return order[:0]
    return order[first : bisect.bisect_right(order, high, first, key=read)]


def _seems_unselective(spans: Sequence[tuple[Any, Any]], read: CellReader, rows: int) -> bool:
    """Return True if a sample of the block suggests that too many rows match for an index to help."""
    sample = [read(row) for row in range(0, rows, max(1, rows // (2 * _SELECTIVE)))]
    found = sum(value is not None and low <= value <= high for value in sample for low, high in spans)
    return found * _SELECTIVE > max(len(sample), 2 * _SELECTIVE)


def _build_index(block: LiveBlock, source: str) -> tuple[memoryview, int]:
    """Return the positions of a column's non-NULL rows in value order, and the size of that index in bytes."""
    try:
        column = block.stored.column(source)
    except SegmentDamaged as error:
        raise block.fail_as_corrupt(error) from error
    assert column is not None, "it has bounds"
    places = pc.array_sort_indices(column)[: len(column) - column.null_count].to_numpy().astype(np.uint16)
    return memoryview(places), places.nbytes + _ENTRY_OVERHEAD_BYTES
