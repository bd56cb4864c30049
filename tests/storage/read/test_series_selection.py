"""Compares what a directory says about a period with a segment's rows, for every period of a short time."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations_with_replacement
from pathlib import Path
from typing import Final

import pytest

from cratepy.storage.operations import ColumnRange
from cratepy.storage.series.series_selection import SegmentSeries
from cratepy.storage.shard import Shard
from tests.named_limits import limits
from tests.storage.segment.test_series_directory import merge
from tests.storage.shards import delete

_TIME: Final = "c3"
#: Each series has 20 rows. Their gaps are just below, at and just above a power of two.
_TIMES: Final = [[*range(start - 19, start), start + gap - 1] for start in (0, 3) for gap in (1, 7, 8, 9, 15)]
_ROWS: Final = [(series, time) for series, times in enumerate(_TIMES) for time in times]


@pytest.fixture(params=[False, True], ids=["whole", "with deletes"])
def shard(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> Iterator[Shard]:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 64)
    monkeypatch.setattr(limits, "RUN_ROWS_PER_SERIES", 16)
    in_time_order = sorted(_ROWS, key=lambda row: row[1])
    shard, _ = merge(tmp_path, [("m", series, time, "{}", 0, 0.5) for series, time in in_time_order])
    if request.param:
        last_rows = [in_time_order.index((series, _TIMES[series][-1])) for series in (1, 4, 7)]
        shard.write(delete(*(f"k{row}" for row in last_rows)))
        shard.refresh()
    yield shard
    shard.close()


def select_every_period(shard: Shard) -> Iterator[tuple[range, SegmentSeries]]:
    """Yield each period around the gaps, and all series with that period selected."""
    block = shard.blocks()[0]
    directory = block.live.segment.directory
    assert directory is not None
    for low, high in combinations_with_replacement(range(-21, 19), 2):
        selected = SegmentSeries(block.live, directory, block.layout, [ColumnRange(_TIME, low, high)])
        if selected.has_times:
            yield range(low, high + 1), selected


def test_a_stretch_that_is_certain_has_a_live_row_in_the_period(shard: Shard) -> None:
    deletes = shard.blocks()[0].live.deletes or ()
    certain_without_end = 0
    for period, selected in select_every_period(shard):
        stretches = selected.stretches
        are_certain = selected.have_selected_rows(stretches).tolist()
        for first, length, is_certain in zip(stretches.first_rows, stretches.lengths, are_certain, strict=True):
            rows = range(first, first + length)
            passing = [row for row in rows if row not in deletes and _ROWS[row][1] in period]
            has_end = rows[0] in passing or rows[-1] in passing
            assert has_end <= is_certain <= bool(passing), (period, rows)
            certain_without_end += is_certain and not has_end
    assert deletes or certain_without_end


def test_the_located_rows_have_all_of_the_period_and_say_if_they_have_others(shard: Shard) -> None:
    starts = shard.blocks()[0].live.segment.starts
    for period, selected in select_every_period(shard):
        located = selected.locate_rows()
        rows: set[int] = set()
        for index, positions in located.positions.items():
            start, end = starts[index : index + 2]
            rows.update(range(start, end) if positions is None else (positions.astype(int) + start).tolist())
        wanted = {row for row, (_, time) in enumerate(_ROWS) if time in period}
        assert wanted <= rows, period
        assert located.are_all_times_selected == (wanted == rows), period
