"""Indexes of plain columns: the places of a block's rows in the order of their values, two bytes a row.

An index is built when a selective filter asks for the column a second time, and lives in the node's cache: writes and the disk pay
nothing (adaptive indexing: Idreos, Kersten and Manegold, "Database Cracking", 2007). A search reads some thirty cells where they lie.
"""

from __future__ import annotations

import bisect
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.model import compute as pc
from cratepy.storage.cells import CellReader
from cratepy.storage.operations import ColumnRange
from cratepy.storage.scanning import LiveBlock
from cratepy.storage.stored import SegmentDamaged

#: An index serves if it leaves at most one row in so many.
_SELECTIVE: Final = 64
#: Sorting a block takes twenty times as long as scanning it, so several scans share the work.
_SCANS_TO_BUILD: Final = 8
_NOTE_BYTES: Final = 256
_NO_ROWS: Final[np.ndarray] = np.empty(0, np.uint16)
assert limits.SEGMENT_BLOCK_ROWS <= 2**16


class IndexSearch:
    """The searches of one scan."""

    def __init__(self, ranges: Sequence[ColumnRange], *, blocks: int, is_forced: bool = False) -> None:
        """``blocks``: how many the scan has. ``is_forced``: indexes are built at once, and used however many rows they leave."""
        bounded = [one for one in ranges if one.minimum is not None or one.maximum is not None]
        self._ranges = sorted(bounded, key=lambda one: one.minimum != one.maximum)
        self._builds = min(max(2, blocks // _SCANS_TO_BUILD), limits.INDEX_BUILDS_MAX)
        self._is_forced = is_forced
        self._name = object()

    def places(self, block: LiveBlock) -> np.ndarray | None:
        """Ascending places of live rows, among which are all that are in the ranges; None: any may be."""
        for wanted in tuple(self._ranges):
            try:
                found = self._stored_places(block, wanted)
            except SegmentDamaged as error:
                raise block.damaged(error) from error
            if found is not None:
                return found if block.selection is None else _live(found, block.selection)
        return None

    def _stored_places(self, block: LiveBlock, wanted: ColumnRange) -> np.ndarray | None:
        stored, source = block.stored, wanted.source
        piece = stored.described(source)
        # Without bounds there is no order: NaN is among the values.
        if piece is None or piece.minimum is None or piece.maximum is None or source not in block.layout.indexed:
            return None
        spans: list[tuple[Any, Any]] = [(value, value) for value in wanted.values]
        if not 0 < len(spans) <= limits.INDEX_VALUES_MAX:
            low, high = wanted.minimum, wanted.maximum
            spans = [(piece.minimum if low is None else low, piece.maximum if high is None else high)]
        read = stored.reader(source, block.layout.type_of(source))
        key = (block.live.segment.key, source, block.index, "order")
        order = block.cache.indexes.find(key)
        if order is None:
            if not self._is_forced:
                if not self._builds or _seems_common(spans, read, stored.row_count):
                    self._ranges.remove(wanted)
                    return None
                if block.cache.indexes.get((*key, "asked by"), lambda: (self._name, _NOTE_BYTES)) is self._name:
                    return None
                self._builds -= 1
            order = block.cache.indexes.get(key, lambda: _order(stored.column(source)))
        runs = [run for low, high in spans if len(run := _run(order, read, low, high))]
        if sum(map(len, runs)) * _SELECTIVE > stored.row_count and not self._is_forced:
            return None
        return np.sort(np.concatenate(runs)) if runs else _NO_ROWS


def _run(order: memoryview, read: CellReader, low: Any, high: Any) -> memoryview:
    first = bisect.bisect_left(order, low, key=read)
    if first == len(order) or read(order[first]) > high:
        return order[:0]
    return order[first : bisect.bisect_right(order, high, first, key=read)]


def _seems_common(spans: Sequence[tuple[Any, Any]], read: CellReader, rows: int) -> bool:
    sample = [read(row) for row in range(0, rows, max(1, rows // (2 * _SELECTIVE)))]
    found = sum(value is not None and low <= value <= high for value in sample for low, high in spans)
    return found * _SELECTIVE > max(len(sample), 2 * _SELECTIVE)


def _order(column: pa.Array) -> tuple[memoryview, int]:
    places = pc.array_sort_indices(column)[: len(column) - column.null_count].to_numpy().astype(np.uint16)
    return memoryview(places), places.nbytes + _NOTE_BYTES


def _live(stored: np.ndarray, selection: np.ndarray) -> np.ndarray:
    places = selection.searchsorted(stored).clip(max=len(selection) - 1)
    return places[selection[places] == stored].astype(np.uint16)
