"""Decides conditions on columns that are constant in a series, by the directories of series of sorted segments.

``host LIKE 'db%'`` is evaluated once for each host of a segment. The directory then says where the rows of the series
that pass are (:mod:`cratepy.storage.series.series_selection`). It also knows the first and the last time of those rows
in each block, so it skips blocks by time, and decides a range of time that covers all rows that it keeps.

A segment without a directory, such as the write buffer, is left as it is.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy import limits
from cratepy.execution.scan.indexes.interface import ScanRequest, SegmentRows, Segments, Selection
from cratepy.execution.scan.indexes.series_conditions import list_series_conditions
from cratepy.execution.scan.programs import ScanProgram
from cratepy.model.plan.walk import column_ids
from cratepy.model.settings.access_paths import Declined, pays
from cratepy.storage.operations import ColumnRange
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.series_directory import SeriesDirectory
from cratepy.storage.series.series_selection import SegmentSeries

_TOO_MANY_SERIES: Final = Declined("too many series pass the conditions")


def choose_series(request: ScanRequest, given: Segments) -> Segments | Declined | None:
    """Keep the rows of the series that pass, in each segment in which those are few."""
    if request.text_matches:
        return None  # The text index usually leaves fewer rows than a directory would.
    for rows in given.parts:
        directory = rows.live.segment.directory
        if directory is not None and _may_help(request, directory, rows.layout):
            return _choose_in_directories(request, given)
    return None


def _choose_in_directories(request: ScanRequest, given: Segments) -> Segments | Declined | None:
    selected = _select_series(request, given.parts)
    if request.reducer is not None:
        # A reducer may drop a row in favour of another only if it knows that the other one passes.
        all_conditions = request.program.all_conditions
        request.reducer(
            [
                series
                for series in selected.values()
                if series.has_times and series.decided | _find_time_conditions(request, series) == all_conditions
            ]
        )

    parts = list(given.parts)
    is_taken = False
    for number, series in selected.items():
        if not series.has_times:
            parts[number] = parts[number].with_blocks(())
            is_taken = True
        elif series.is_reduced or (series.decided and _is_selective(request, series)):
            parts[number] = _locate_rows(request, series, parts[number])
            is_taken = True
    if is_taken:
        return Selection(parts)
    return _TOO_MANY_SERIES if any(series.decided for series in selected.values()) else None


def _may_help(request: ScanRequest, directory: SeriesDirectory, layout: Layout) -> bool:
    """Return True if a directory may know a column of the conditions."""
    if request.reducer:
        return True
    for source in request.program.analyze(_list_filtered_sources):  # noqa: SIM110 - it is faster
        if directory.is_constant(source, layout):
            return True
    return False


def _list_filtered_sources(program: ScanProgram) -> list[str]:
    ids = column_ids(*program.conditions)
    return [column.source for column in program.plan.columns if column.id in ids]


def _select_series(request: ScanRequest, segments: Sequence[SegmentRows]) -> dict[int, SegmentSeries]:
    """Return the series that pass in each segment that has a directory, by the segment's index in ``segments``."""
    # The exact ranges are there even if `block_statistics` is closed, and a time is decided only within them.
    ranges = [*request.bounds.ranges, *[exact.range for exact in request.bounds.exact.values()]]
    selected = {}
    for number, rows in enumerate(segments):
        directory = rows.live.segment.directory
        if directory is not None and not rows.positions:
            series = SegmentSeries(rows.live, directory, rows.layout, ranges)
            if series.has_times:
                series.select(list_series_conditions(request, time_source=series.time_source))
            selected[number] = series
    return selected


def _is_selective(request: ScanRequest, series: SegmentSeries) -> bool:
    """Return True if listing the rows of the selected series is better than leaving the filter to the engine."""
    share = 1 if series.series is None else len(series.series) / series.directory.series_count
    expected_rows = share * series.live.segment.rows
    is_few = share <= limits.ROW_SELECTION_SHARE_MAX or expected_rows <= limits.SMALL_FRAGMENT_ROWS_MAX
    return pays(request.context, is_few)


def _find_time_conditions(request: ScanRequest, series: SegmentSeries) -> int:
    """Return the conditions that a row satisfies if it has one of the selected times."""
    if series.time_source is None:
        return 0
    exact = request.bounds.exact.get(series.time_source)
    if exact is None or exact.range.values:
        return 0  # `ts IN (1, 9)` selects the times from 1 to 9, but 5 does not pass.
    return exact.conditions


def _locate_rows(request: ScanRequest, series: SegmentSeries, given: SegmentRows) -> SegmentRows:
    """Return the rows of a segment's selected series."""
    located = series.locate_rows()
    decided = given.decided | series.decided
    if located.are_all_times_selected:
        decided |= _find_time_conditions(request, series)
    blocks = list(located.positions)
    if len(given.blocks) < len(given.live.segment.blocks):
        blocks = sorted(set(blocks).intersection(given.blocks))
    ranges = _list_untested_ranges(request, series, given.ranges)
    return SegmentRows(given.live, given.layout, blocks, ranges, located.positions, decided)


def _list_untested_ranges(
    request: ScanRequest, series: SegmentSeries, ranges: Sequence[ColumnRange]
) -> list[ColumnRange]:
    """Return the ranges of the columns that the directory was not asked about. Bounds add nothing for the others."""
    tested = {series.time_source}
    for condition in list_series_conditions(request):
        if condition.bits & series.decided:
            for tests in condition.options:
                for test in tests:
                    tested.add(test.source)
    return [wanted for wanted in ranges if wanted.source not in tested]
