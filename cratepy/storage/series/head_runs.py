"""Goes from the codes of a head's labels straight to the runs of a selector's series, one run for each."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import numpy as np
from pyroaring import BitMap

from cratepy.functions.promql.labels import FEW_SERIES
from cratepy.resources.work_budget import spend_work
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.head.head_segment import HeadSegment
from cratepy.storage.head.series_head import QueriedMetric, SeriesHead
from cratepy.storage.head.sorted_rows import SortedRows
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.series_directory import expand_ranges
from cratepy.storage.series.head_samples import HeadSamples
from cratepy.storage.series.head_selection import find_series, list_keys, narrow_series
from cratepy.storage.series.runs import KnownSeries, Runs, count_kept_rows, make_known_runs
from cratepy.storage.series.selectors import SeriesColumns, SeriesCondition, SeriesSelector, ValueTest
from cratepy.storage.series.series_selection import SegmentSeries
from cratepy.types.data_types import TypeKind
from cratepy.types.memory_checks import reserve

#: The metrics that a head remembers as queried, so that their blocks are unpacked when it is written.
HEAD_QUERIED_METRICS_MAX: Final = 512
#: Rough times in nanoseconds: for a range, for a series in it, and for listing a row and testing its time.
_RANGE_NS: Final = 5_000
_SERIES_NS: Final = 50
_ROW_NS: Final = 12
#: A longer pattern for the names of metrics is not worth keeping for as long as a head lives.
_REMEMBERED_CHARS_MAX: Final = 1_000
#: Stands in the place of a deleted row.
_DELETED: Final = -1


def select_head_runs(
    head: SeriesHead, ranges: Sequence[SearchableSegment], selector: SeriesSelector, layout: Layout, cache: ColumnCache
) -> list[Runs] | None:
    """Return the runs in some ranges of a head, as one part or none. Return None if its codes cannot find them."""
    columns = selector.columns
    if selector.filters or selector.may_read_widened(layout) or head.key.time != columns.time_source:
        return None
    if layout.types.get(head.key.time) != columns.time.type:
        return None
    overlapping = []
    has_other_rows = False
    for live in ranges:
        assert isinstance(live.segment, HeadSegment)
        sorted_rows = live.segment.rows_by_series
        if selector.overlaps(sorted_rows.first_time, sorted_rows.last_time):
            overlapping.append((sorted_rows, live.deletes))
            if live.deletes is not None or not selector.covers(sorted_rows.first_time, sorted_rows.last_time):
                has_other_rows = True
    if not overlapping:
        return []

    numbers = find_series(head, selector.tests, cache)
    if numbers is None:
        return None
    for find_options in selector.option_finders:
        if len(numbers) and (options := find_options(partial(list_keys, head, layout))):
            numbers = narrow_series(head, numbers, options, cache)
    if not len(numbers):
        return []
    if not _has_columns(head, columns, layout):
        return None

    _note_metric(head, selector)
    rows, lengths = _list_rows(overlapping, numbers)
    if has_other_rows:
        kept = (selector.mask_times(head.times[rows]) & (rows != _DELETED)).nonzero()[0]
        rows = rows[kept]
        lengths = count_kept_rows(kept, lengths)
    if not len(rows):
        return []
    return [
        make_known_runs(HeadSamples(head, rows, columns.sources), None, lengths, KnownSeries(numbers, layout.types))
    ]


def _note_metric(head: SeriesHead, selector: SeriesSelector) -> None:
    """Remember a selector's metric without its labels, because the next viewer will choose another host."""
    name_tests = [test for test in selector.tests if test.label is None]
    # In line protocol, the metric is the column that is read.
    key = (*[test.name for test in name_tests], *selector.columns.types)
    if key in head.queried_metrics or len(head.queried_metrics) >= HEAD_QUERIED_METRICS_MAX:
        return
    if sum([len(str(test.name)) for test in name_tests]) <= _REMEMBERED_CHARS_MAX:
        head.queried_metrics[key] = QueriedMetric(list(selector.columns.types), partial(_find_blocks, name_tests))


def _find_blocks(tests: Sequence[ValueTest], live: SearchableSegment, layout: Layout) -> list[int]:
    """Return the blocks of a segment whose series pass some tests, or none if it has no directory that can tell."""
    if live.segment.directory is None:
        return []
    selection = SegmentSeries(live, live.segment.directory, layout, ())
    if not selection.select_by_all([SeriesCondition(1 << number, ((test,),)) for number, test in enumerate(tests)]):
        return []
    indexes = np.searchsorted(live.segment.starts, selection.stretches.first_rows, "right") - 1
    return list(np.unique(indexes).tolist())


def _has_columns(head: SeriesHead, columns: SeriesColumns, layout: Layout) -> bool:
    """Return True if a head keeps the labels with its series, and each column is stored as planned or is NULL."""
    for source, planned in columns.types.items():
        if planned.kind is not TypeKind.OBJECT and layout.types.get(source) != planned:
            return False
        is_stored = source in head.points.columns or source in head.series.columns
        if not is_stored and (source[0] == "_" or source in layout.missing or source in layout.subcolumns):
            return False
    return head.series.columns.keys() >= columns.series_sources


def _list_rows(
    ranges: Sequence[tuple[SortedRows, BitMap | None]], numbers: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return the head's rows of some series, series by series, and how many each has. Ranges come with deletes."""
    spend_work((_RANGE_NS + _SERIES_NS * len(numbers)) * len(ranges))
    if len(numbers) * len(ranges) <= FEW_SERIES and all(deletes is None for _, deletes in ranges):
        return _slice_rows([sorted_rows for sorted_rows, _ in ranges], numbers)
    # The rows of a series end where those of the next number would start.
    wanted = np.array([numbers, numbers + 1], np.int32)
    bounds = np.array([sorted_rows.find_starts(wanted) for sorted_rows, _ in ranges], np.int64)
    # This has a row for each range and a column for each series.
    lengths = bounds[:, 1] - bounds[:, 0]
    ends = lengths.cumsum().reshape(lengths.shape)
    row_count = ends.item(-1)
    spend_work(_ROW_NS * row_count)
    reserve("a PromQL query", 0, work_bytes=2 * row_count * lengths.itemsize)

    # The array first has positions in the ranges, which are then replaced by the rows at those positions.
    rows = expand_ranges(bounds[:, 0].ravel(), lengths.ravel())
    first = 0
    for (sorted_rows, deletes), end in zip(ranges, ends[:, -1].tolist(), strict=True):
        positions = rows[first:end]
        if deletes is None:
            positions[:] = sorted_rows.rows[positions]
        else:
            spend_work(_ROW_NS * (len(deletes) + len(positions)))
            is_deleted = np.isin(positions, np.asarray(deletes.to_array()), kind="table")
            positions[:] = sorted_rows.rows[positions]
            positions[is_deleted] = _DELETED
        first = end
    if len(ranges) > 1 and len(numbers) > 1:
        # The rows are ordered by range and then by series, and have to be so by series and then by range.
        rows = rows[expand_ranges((ends - lengths).T.ravel(), lengths.T.ravel())]
    return rows, np.add.reduce(lengths)


def _slice_rows(ranges: Sequence[SortedRows], numbers: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Do what :func:`_list_rows` does for the few series of a host's panel, with two calls of NumPy and not twenty."""
    slices = []
    lengths = []
    for number in numbers.tolist():
        of_series = [sorted_rows.get_rows(number) for sorted_rows in ranges]
        slices += of_series
        lengths.append(sum(map(len, of_series)))
    spend_work(_ROW_NS * sum(lengths))
    reserve("a PromQL query", 0, work_bytes=2 * sum(lengths) * np.dtype(np.int64).itemsize)
    return np.concatenate(slices, dtype=np.int64), np.array(lengths, np.int64)
