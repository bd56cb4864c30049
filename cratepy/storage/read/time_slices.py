"""Lets an aggregation over all series read only its range of time from a sorted run.

Every block of a run that is sorted by series covers the run's whole time, so a few minutes of all series are a few rows
of each block. The run's *time index* lists its rows in the order of time, at four bytes a row. Like a column index, it
is built in the background when a second scan asks for it, and lives in the node's cache.

The index cuts the run into *slices* of equal length. A scan reads them in place of the blocks, skips them by
their bounds and caches their groups, as if the rows had stayed in the order of writing. A column of a slice is gathered
from the run's blocks when it is first read.

For example, the rows (a, 1), (a, 2), (b, 1), (b, 2) in two slices are rows [0, 2] for time 1 and [1, 3] for time 2.
Start at ``TimeSlicer.replace_runs``. The parameter ``some`` is any block of the run; it supplies the segment and cache.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import groupby
from typing import Any, Final

import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy.storage.chunks.statistics import BlockStatistics, combine_bounds, may_match
from cratepy.storage.operations import Bounds, ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.memory_blocks import encode_in_memory
from cratepy.storage.segment.row_order import find_order
from cratepy.storage.segment.runs import Run
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.segment.time_slice import TimeSlice
from cratepy.support.records import dataclass
from cratepy.types.arrow import stored_type
from cratepy.types.fixed_width import from_numpy, is_fixed_width

#: One time index may take this share of the cache for indexes.
_CACHE_SHARE_MAX: Final = 1 / 4
#: Slices are shorter than blocks, because those at the ends of a range are read whole.
_SLICES_PER_BLOCK: Final = 2
#: A scan that reads the names of series, and this share of a run's time, has fewer groups in blocks than in slices.
_WIDE_SHARE: Final = 1 / 4
_ENTRY_BYTES: Final = 2_048


@dataclass(frozen=True, slots=True)
class _SliceRows:
    """The part of a time index for one slice: the bounds of its time, and its ascending rows in the run (uint32)."""

    bounds: BlockStatistics
    rows: np.ndarray


class TimeSlicer:
    """Chooses between blocks and slices for one scan of ``sources`` within ``ranges``.

    ``searched`` is a column of which the scan needs only one end. With ``at_once``, indexes are built immediately.
    """

    def __init__(
        self, sources: Sequence[str], ranges: Sequence[ColumnRange], searched: str | None, *, at_once: bool
    ) -> None:
        self._sources, self._ranges, self._searched, self._at_once = sources, ranges, searched, at_once
        #: Identifies this scan, so that its own repeated request for an index does not count as a second scan.
        self._name = object()

    def replace_runs(self, blocks: Sequence[LiveBlock]) -> list[LiveBlock] | None:
        """Return the blocks with those of some runs replaced by slices, or None if none are."""
        result: list[LiveBlock] = []
        is_replaced = False
        for (_, run), group in groupby(blocks, lambda block: (block.live.segment.key, block.long_run)):
            listed = list(group)
            slices = None if run is None or 2 * len(listed) <= len(run.blocks) else self._slice(listed[0], run)
            result += listed if slices is None else slices
            is_replaced = is_replaced or slices is not None
        return result if is_replaced else None

    def _slice(self, some: LiveBlock, run: Run) -> list[LiveBlock] | None:
        """Return the slices of the run of a block that the ranges do not rule out, or None to read its blocks."""
        key = (some.live.segment.key, "time", run.blocks.start)
        if (found := some.cache.get(key, lambda: (_find_time(some, run), _ENTRY_BYTES))) is None:
            return None
        time, bounds = found
        ranges = [wanted for wanted in self._ranges if wanted.source == time]
        reads_series = any(source in self._sources for source in run.sorted_by[: run.sorted_by.index(time)])
        if time != self._searched and _estimate_share(ranges, bounds) >= (_WIDE_SHARE if reads_series else 1):
            return None
        if not all(_can_gather(some, source) for source in (time, *self._sources)):
            return None
        if (index := self._find_index(some, run, time, bounds)) is None:
            return None
        slices = (
            _open_slice(some, run, time, number, slice_rows)
            for number, slice_rows in enumerate(index, _SLICES_PER_BLOCK * run.blocks.start)
            if all(may_match(slice_rows.bounds, wanted) for wanted in ranges)
        )
        return [time_slice for time_slice in slices if time_slice.row_count]

    def _find_index(self, some: LiveBlock, run: Run, time: str, bounds: Bounds) -> Sequence[_SliceRows] | None:
        """Return the run's time index. If it is missing, schedule it unless this is the first scan to ask for it."""
        key, indexes = (some.live.segment.key, time, run.blocks.start, _build_index), some.cache.indexes
        build = partial(_build_index, some, run, time)
        index: Sequence[_SliceRows] | None = indexes.get(key, build) if self._at_once else indexes.find(key)
        is_wanted = index is None and 4 * bounds.rows <= indexes.bytes_max * _CACHE_SHARE_MAX
        if is_wanted and indexes.get((*key, "asked by"), lambda: (self._name, _ENTRY_BYTES)) is not self._name:
            indexes.schedule_build(key, build)
        return index


def _find_time(some: LiveBlock, run: Run) -> tuple[str, Bounds] | None:
    """Return the column in whose order each series of the run is, and its bounds. It has integers or times, no NULL.

    That is the first column of times in the key that varies, or else the last such column of integers.
    """
    segment, layout = some.live.segment, some.layout
    found = None
    for source in run.sorted_by[1:]:
        blocks = segment.statistics(source, layout) if source in layout.types else None
        bounds = None if blocks is None else combine_bounds(blocks[index] for index in run.blocks)
        if bounds and not bounds.null_count and type(bounds.minimum) is int and bounds.minimum != bounds.maximum:
            if layout.types[source].is_timestamp:
                return source, bounds
            found = (source, bounds) if layout.types[source].is_integer else found
    return found


def _estimate_share(ranges: Sequence[ColumnRange], bounds: Bounds) -> float:
    """Return the share of a run's time that is within the ranges."""
    first: Any = bounds.minimum
    last: Any = bounds.maximum
    low = max([first, *(wanted.minimum for wanted in ranges if isinstance(wanted.minimum, int))])
    high = min([last, *(wanted.maximum for wanted in ranges if isinstance(wanted.maximum, int))])
    return float((high - low) / (last - first))


def _can_gather(some: LiveBlock, source: str) -> bool:
    """Return True for a column or sub-column of numbers, times, booleans or strings."""
    if source.startswith("_") or source not in some.layout.types:
        return False
    kind = stored_type(some.layout.types[source])
    return is_fixed_width(kind) or kind in (pa.string(), pa.bool_())


def _list_stored_rows(some: LiveBlock, run: Run) -> list[LiveBlock]:
    """Return the blocks of a run including their deleted rows, so that what is made of them outlasts a delete."""
    blocks = some.live.segment.blocks
    return [replace(some, index=index, selection=None, row_count=blocks[index].row_count) for index in run.blocks]


def _build_index(some: LiveBlock, run: Run, time: str) -> tuple[list[_SliceRows], int]:
    """Return the time index of a run, and its size in bytes."""
    times = np.concatenate([block.numbers(time, None)[0] for block in _list_stored_rows(some, run)]).astype(np.int64)
    order = find_order([from_numpy(times, pa.int64())])
    count = min(_SLICES_PER_BLOCK * len(run.blocks), len(times))
    parts = np.array_split(np.arange(len(times), dtype=np.uint32) if order is None else order, count)
    index = [
        _SliceRows(BlockStatistics(int(times[rows[0]]), int(times[rows[-1]]), 0, len(rows)), np.sort(rows))
        for rows in parts
    ]
    return index, 4 * len(times) + _ENTRY_BYTES * len(index)


def _open_slice(some: LiveBlock, run: Run, time: str, number: int, slice_rows: _SliceRows) -> LiveBlock:
    """Return the live rows of a slice, which has this number among those of its segment."""
    segment, cache = some.live.segment, some.cache
    index = len(segment.blocks) + number  # This keeps its cache entries apart from those of the blocks.

    def read(source: str) -> StoredBlock:
        kind = stored_type(some.layout.type_of(source))
        key = (segment.key, source, index, "slice", kind)
        block: StoredBlock = cache.get(key, partial(_gather, some, run, pa.field(source, kind), slice_rows.rows))
        return block

    selection = None
    if some.live.deletes is not None:
        key = (segment.key, "rows", index, some.live.generation)
        selection = cache.get(key, partial(_find_live_rows, some, run, slice_rows.rows))
    count = len(slice_rows.rows) if selection is None else len(selection)
    return replace(
        some,
        index=index,
        selection=selection,
        row_count=count,
        generation=some.live.generation,
        time_slice=TimeSlice(time, slice_rows.bounds, read),
    )


def _split_by_block(some: LiveBlock, run: Run, rows: np.ndarray) -> list[np.ndarray]:
    """Return ascending rows of a run as positions in each of its blocks."""
    starts = np.array(some.live.segment.starts[run.blocks.start : run.blocks.stop])
    starts -= starts[0]
    return [part - start for part, start in zip(np.split(rows, rows.searchsorted(starts[1:])), starts, strict=True)]


def _gather(some: LiveBlock, run: Run, column: pa.Field, rows: np.ndarray) -> tuple[StoredBlock, int]:
    """Return a block in memory with one column of some rows of a run, and its size."""
    pairs = zip(_list_stored_rows(some, run), _split_by_block(some, run, rows), strict=True)
    parts = [block.column(column.name, positions) for block, positions in pairs if len(positions)]
    made = encode_in_memory(column, pa.concat_arrays(parts).cast(column.type), some.cache, object())
    return made, made.raw_bytes + _ENTRY_BYTES


def _find_live_rows(some: LiveBlock, run: Run, rows: np.ndarray) -> tuple[np.ndarray | None, int]:
    """Return the positions of the live ones among some rows of a run (None if all are), and their size."""
    segment, deletes = some.live.segment, some.live.deletes
    assert deletes is not None
    first, end = segment.starts[run.blocks.start], segment.starts[run.blocks.stop]
    dead = np.array((deletes & BitMap(range(first, end))).to_array(), np.int64) - first
    is_dead = np.isin(rows, dead, kind="table") if len(dead) else np.zeros(0, bool)
    return (np.flatnonzero(~is_dead), 8 * len(rows)) if is_dead.any() else (None, _ENTRY_BYTES)
