"""Goes from a head or from a segment's directory straight to the rows of a selector's series.

Both know where the rows of each series are, so no key is read and no row is tested, except for its time at the ends of
the query's period. The result is a list of runs (:mod:`cratepy.execution.promql.sample_rows`)::

    up{job="api"} from 12:00 to 13:00
        head       the series 4 and 9 pass    their rows in each of its ranges    one part with two runs
        segment    the series 17 passes       its stretches in the blocks 3, 4    two parts with one run each

Whatever this cannot read is left to the scan of blocks: segments without a directory or with deleted rows, the ordinary
rows of a write buffer, and cold shards.

A stored series of OTLP or line protocol stands for several series of PromQL, so its runs are only candidates. They are
taken from heads. A segment is left to the scan unless its directory shows that it has none.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping, Sequence
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Final

import msgspec
import numpy as np

from cratepy.execution.promql.head_samples import HeadSamples
from cratepy.execution.promql.sample_rows import KnownRuns, Positions, Runs, StoredRows, as_column
from cratepy.execution.scan.indexes.interface import Matcher
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.relations import SeriesInput
from cratepy.resources.work_budget import spend_bytes, spend_work
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.head.head_segment import HeadSegment
from cratepy.storage.head.series_head import SeriesHead
from cratepy.storage.head.sorted_rows import SortedRows
from cratepy.storage.read.head_selection import find_series, list_labels, narrow_series
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.read.series_selection import SegmentSeries, SeriesCondition, ValueTest
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.series_directory import SeriesDirectory, Stretches, expand_ranges
from cratepy.types.data_types import TypeKind

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: Rough times in nanoseconds: for a block or a range of a head, for listing a row, and for testing its time.
_PART_NS: Final = 20_000
_ROW_NS: Final = 4
_TIME_NS: Final = 6
#: The time in nanoseconds for sorting a stretch, and the memory of a block's cached stretches beyond their table.
_STRETCH_NS: Final = 50
_BLOCK_BYTES: Final = 400


class _BlockStretches(msgspec.Struct, frozen=True):
    """The stretches of the selected series in one block, in the order of their rows."""

    index: int
    stretches: Stretches
    first_time: int
    last_time: int


class SeriesReader:
    """Collects the runs of one selector's series from the shards of a table. Its methods raise ShardFailed."""

    def __init__(
        self,
        given: SeriesInput,
        sources: Mapping[int, str],
        matchers: Sequence[Matcher],
        *,
        times: range,
        account_for_part: Callable[[int], None],
    ) -> None:
        """The tests have names, and ``times`` are as stored. ``account_for_part`` gets the bytes of each part."""
        self._given = given
        self._sources = sources
        self._tests = [test for test in matchers if isinstance(test, ValueTest)]
        self._option_finders = [find for find in matchers if not isinstance(find, ValueTest)]
        self._first_time = times.start
        self._last_time = times.stop - 1
        self._account_for_part = account_for_part
        self._time = as_column(given.time)
        self._values = [as_column(field.expression) for field in given.fields]
        identifying = (given.name, given.labels, *given.keys)
        self._series_sources = [sources[part.id] for part in identifying if isinstance(part, Column)]
        self._head_parts: list[KnownRuns] = []
        self._block_parts: list[KnownRuns] = []

    @property
    def parts(self) -> list[KnownRuns]:
        """The runs that have been found so far, with those of heads last."""
        return self._block_parts + self._head_parts

    def read_shard(self, shard: Shard) -> Shard | None:
        """Add the runs of a shard. Return it with only the segments that are left to a scan, or None if none is."""
        if shard.cold is not None:
            return shard  # A scan fetches the blocks of all cold shards together.
        left: list[SearchableSegment] = []
        chosen: dict[object, dict[int, _BlockStretches]] = {}

        # The shard calls this with the segments of one refresh, and fails its copy if a directory is damaged.
        def choose_blocks(segments: Sequence[SearchableSegment], layout: Layout) -> Mapping[object, Sequence[int]]:
            ranges_by_head: dict[SeriesHead, list[SearchableSegment]] = {}
            for live in segments:
                if live.deletes is not None or layout.widenings:
                    left.append(live)
                elif isinstance(live.segment, HeadSegment):
                    ranges_by_head.setdefault(live.segment.head, []).append(live)
                elif (blocks := self._select_stretches(live, layout)) is None:
                    left.append(live)
                else:
                    chosen[live.segment.key] = {block.index: block for block in blocks}
            for head, ranges in ranges_by_head.items():
                if not self._read_head(head, ranges, layout, shard.cache):
                    left.extend(ranges)
            return {live.segment.key: list(chosen.get(live.segment.key, ())) for live in segments}

        for block in shard.blocks((), choose_blocks):
            self._read_block(block, chosen[block.live.segment.key][block.index])
        return shard.with_segments(left) if left else None

    def _has_planned_types(self, layout: Layout) -> bool:
        """Return False if times or values may have to be converted, because a column has been widened."""
        types, sources = layout.types, self._sources
        return all(
            column.type.kind is TypeKind.OBJECT or types.get(sources[column.id]) == column.type
            for column in (self._time, *self._values)
        )

    # --- heads -------------------------------------------------------------------------------------------------------

    def _read_head(
        self, head: SeriesHead, ranges: Sequence[SearchableSegment], layout: Layout, cache: ColumnCache
    ) -> bool:
        """Add one run for each selected series that has rows in these ranges. Return False if a scan has to."""
        if head.key.time != self._sources[self._time.id] or layout.types.get(head.key.time) != self._time.type:
            return False
        overlapping = []
        for live in ranges:
            assert isinstance(live.segment, HeadSegment)
            sorted_rows = live.segment.rows_by_series
            if sorted_rows.first_time <= self._last_time and sorted_rows.last_time >= self._first_time:
                overlapping.append(sorted_rows)
        if not overlapping:
            return True
        numbers = find_series(head, self._tests, cache)
        if numbers is None:
            return False
        if len(numbers) and not self._has_columns(head, layout):
            return False
        for find_options in self._option_finders:
            if len(numbers) and (options := find_options(partial(list_labels, head), layout)):
                numbers = narrow_series(head, numbers, options, cache)
        if len(numbers):
            rows, lengths = self._list_head_rows(overlapping, numbers)
            if any(not self._covers(part.first_time, part.last_time) for part in overlapping):
                kept, lengths = self._find_selected_times(head.times.take(rows), lengths)
                rows = rows[kept]
            if len(rows):
                samples = HeadSamples(head, rows, self._sources)
                self._head_parts.append(_describe_runs(samples, None, lengths, numbers, head.identity, layout))
        return True

    def _has_columns(self, head: SeriesHead, layout: Layout) -> bool:
        """Return True if a head keeps the labels with its series, and each value is stored in it or is NULL."""
        if not self._has_planned_types(layout) or not head.series.columns.keys() >= {*self._series_sources}:
            return False
        is_stale = [] if self._given.is_stale is None else [as_column(self._given.is_stale)]
        sources = {self._sources[column.id] for column in (*self._values, *is_stale)}
        absent = sources.difference(head.points.columns, head.series.columns)
        return not any(source[0] == "_" or source in layout.missing or source in layout.subcolumns for source in absent)

    def _list_head_rows(self, ranges: Sequence[SortedRows], numbers: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the head's rows of some series in these ranges, series by series, and how many each has."""
        spend_work((_PART_NS + _STRETCH_NS * len(numbers)) * len(ranges))
        located = [sorted_rows.locate(numbers) for sorted_rows in ranges]
        # This has a row for each range and a column for each series.
        lengths = np.array([range_lengths for _, range_lengths in located])
        row_count = int(lengths.sum())
        spend_work(2 * _ROW_NS * row_count)
        self._account_for_part(row_count * lengths.itemsize)
        rows = np.concatenate(
            [sorted_rows.rows[expand_ranges(*found)] for sorted_rows, found in zip(ranges, located, strict=True)],
            dtype=np.int64,
        )
        if len(ranges) > 1 and len(numbers) > 1:
            # The rows are ordered by range and then by series, and have to be so by series and then by range.
            starts = lengths.cumsum().reshape(lengths.shape) - lengths
            rows = rows[expand_ranges(starts.T.ravel(), lengths.T.ravel())]
        return rows, lengths.sum(axis=0)

    # --- segments ----------------------------------------------------------------------------------------------------

    def _select_stretches(self, live: SearchableSegment, layout: Layout) -> list[_BlockStretches] | None:
        """Return a segment's blocks in which the series may have selected times, or None if a scan has to find them."""
        directory = live.segment.directory
        time = None if directory is None else directory.find_time(layout)
        if directory is None or time is None or time.source != self._sources[self._time.id]:
            return None
        if time.minimum > self._last_time or time.maximum < self._first_time:
            return []
        if self._given.layout:
            candidates = _select_series(live, directory, layout, self._tests).series
            return None if candidates is None or len(candidates) else []
        if not self._has_planned_types(layout):
            return None
        if not all(directory.is_constant(source, layout) for source in self._series_sources):
            return None
        name = ("stretches", *[(test.source, test.label, test.name) for test in self._tests])
        blocks = directory.file.cached(name, lambda: _list_stretches(live, directory, layout, self._tests))
        if blocks is None:
            return None
        return [
            block for block in blocks if block.first_time <= self._last_time and block.last_time >= self._first_time
        ]

    def _read_block(self, block: LiveBlock, selected: _BlockStretches) -> None:
        """Add a run for each of a block's stretches that has rows with selected times."""
        stretches = selected.stretches
        has_all_times = self._covers(selected.first_time, selected.last_time)
        if not has_all_times and len(stretches) > 1:
            overlaps = (stretches.first_times <= self._last_time) & (stretches.last_times >= self._first_time)
            stretches = stretches.take(overlaps)
            if not len(stretches):
                return
        lengths = stretches.lengths
        row_count = int(lengths.sum())
        rows = StoredRows(block, self._sources)
        positions: Positions = None
        spend_work(_PART_NS + _ROW_NS * row_count)
        if row_count < block.row_count:
            positions = expand_ranges(stretches.first_rows - block.live.segment.starts[block.index], lengths)
        if not has_all_times:
            kept, lengths = self._find_selected_times(rows.numbers(self._time, positions)[0], lengths)
            if not len(kept):
                return
            positions = kept if positions is None else positions[kept]
        if positions is not None:
            positions = positions.astype(np.uint16)
        self._account_for_part(2 * lengths.nbytes + (0 if positions is None else positions.nbytes))
        origin = block.live.segment.key
        self._block_parts.append(_describe_runs(rows, positions, lengths, stretches.series, origin, block.layout))

    # --- times -------------------------------------------------------------------------------------------------------

    def _covers(self, first_time: int, last_time: int) -> bool:
        return self._first_time <= first_time and last_time <= self._last_time

    def _find_selected_times(self, times: np.ndarray, lengths: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the indexes of the selected ones among the times of some runs, and how many of them each run has."""
        spend_work(_TIME_NS * len(times))
        kept = ((times >= self._first_time) & (times <= self._last_time)).nonzero()[0]
        kept_lengths = np.asarray(kept.searchsorted(lengths.cumsum()))
        kept_lengths[1:] -= kept_lengths[:-1].copy()
        return kept, kept_lengths


def _describe_runs(
    rows: HeadSamples | StoredRows,
    positions: Positions,
    lengths: np.ndarray,
    series: np.ndarray,
    origin: Hashable,
    layout: Layout,
) -> KnownRuns:
    """Return consecutive runs with these lengths and series, without those that are empty."""
    if np.count_nonzero(lengths) < len(lengths):
        series = series[lengths > 0]
        lengths = lengths[lengths > 0]
    return KnownRuns(Runs(rows, positions, lengths.cumsum() - lengths, lengths), origin, series, layout.types)


def _select_series(
    live: SearchableSegment, directory: SeriesDirectory, layout: Layout, tests: Sequence[ValueTest]
) -> SegmentSeries:
    """Return the series of a segment that pass those tests that its directory can decide."""
    selection = SegmentSeries(live, directory, layout, ())
    selection.select([SeriesCondition(1 << bit, ((test,),)) for bit, test in enumerate(tests)])
    return selection


def _list_stretches(
    live: SearchableSegment, directory: SeriesDirectory, layout: Layout, tests: Sequence[ValueTest]
) -> tuple[list[_BlockStretches] | None, int]:
    """Return the stretches of the series that pass by their blocks, and the size of that for the cache.

    The stretches are None if the directory cannot decide all tests.
    """
    selection = _select_series(live, directory, layout, tests)
    name_bytes = sum([len(str(test.name)) for test in tests])
    if selection.decided != (1 << len(tests)) - 1:
        return None, name_bytes
    stretches = selection.stretches
    if not len(stretches):
        return [], name_bytes
    spend_bytes(_STRETCH_NS * len(stretches))
    table = stretches.table.take(stretches.first_rows.argsort(), axis=1)
    # These are the indexes at which the stretches of each block begin.
    bounds: list[int] = np.asarray(Stretches(table).first_rows.searchsorted(live.segment.starts)).tolist()
    blocks = []
    for index, (first, end) in enumerate(pairwise(bounds)):
        if first < end:
            spend_bytes(_PART_NS)
            in_block = Stretches(table[:, first:end])
            blocks.append(
                _BlockStretches(index, in_block, int(in_block.first_times.min()), int(in_block.last_times.max()))
            )
    return blocks, name_bytes + table.nbytes + _BLOCK_BYTES * len(blocks)
