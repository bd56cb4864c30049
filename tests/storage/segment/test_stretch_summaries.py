"""Checks which stretches get summaries, what those say, and that stored ones can still be read."""

from __future__ import annotations

import math
import random
from itertools import accumulate, pairwise
from pathlib import Path

import numpy as np
import pytest

from cratepy.functions.promql.series import STALE
from cratepy.storage.segment.stretch_summaries import drop_final_markers, find_summaries
from cratepy.storage.shard import Shard
from tests.archives import unpack
from tests.named_limits import limits
from tests.storage.segment.test_series_directory import COLUMNS, SORT_KEY, merge
from tests.storage.shards import open_shard, table

_ROWS = 600


def make_series() -> list[list[float | None]]:
    """Return five series that can have summaries, and four that cannot. The fixture has these."""
    chance = random.Random(0)
    counter = [float(total) for total in accumulate(int(chance.random() * 40) for _ in range(_ROWS))]
    noise = [[chance.random() - 0.5 for _ in range(_ROWS)] for _ in range(2)]
    odd = [[*counter[:9], value, *counter[9:]] for value in (math.nan, 1e300, None)]
    return [counter, [value % 5000 / 100 for value in counter], [0.1] * _ROWS, *noise, *odd, counter[:500]]


def write(directory: Path) -> Shard:
    rows = [
        ("a", number, step * 1000 + (number == 1 and step == 7), f'{{"pod":"p{number}"}}', None, value)
        for number, values in enumerate(make_series())
        for step, value in enumerate(values)
    ]
    return merge(directory, sorted(rows, key=lambda row: row[2]))[0]


def read_summaries(shard: Shard) -> list[list[float]]:
    """Return the summaries of the column ``x``, in the order of their rows."""
    block = shard.blocks()[0]
    directory = block.live.segment.directory
    stored = directory.open_summaries("c6", block.layout)
    if not stored:
        return []
    stretches = directory.list_stretches(None)
    _, summaries = find_summaries(stored[0], stretches.take(stretches.first_rows.argsort()))
    return np.array(summaries).T.tolist()


def check_summaries(shard: Shard) -> None:
    directory = shard.segments()[0].directory
    ends = (0, _ROWS - 1, _ROWS, 2 * _ROWS - 1, 2 * _ROWS, 8 * _ROWS)
    assert [directory.are_regular([row]) for row in ends] == [True, True, False, False, True, True]
    for found, values in zip(read_summaries(shard), make_series()[:5], strict=True):
        total = math.fsum(values)
        lost = math.fsum(before for before, after in pairwise(values) if after < before)
        assert found == [values[0], values[-1], min(values), max(values), total, math.fsum([*values, -total]), lost]


def test_long_stretches_of_ordinary_numbers_have_summaries(tmp_path: Path) -> None:
    check_summaries(write(tmp_path))


def test_the_summaries_of_an_earlier_version_are_read(tmp_path: Path) -> None:
    unpack(Path(__file__).parents[1] / "fixtures" / "stretch-summaries.tar.gz", tmp_path)
    check_summaries(open_shard(tmp_path, definition=table(COLUMNS, sort_key=SORT_KEY), create=False))


def test_summaries_that_would_take_too_much_space_are_left_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SUMMARY_BYTES_SHARE", 0.001)
    assert read_summaries(write(tmp_path)) == []


def write_ended_series(directory: Path) -> Shard:
    """Write three series with a marker at the end, none, and one in the middle. A fixture has these."""
    rows = [
        ("a", number, step**2, f'{{"pod":"p{number}"}}', None, float(STALE) if step == marked else math.sqrt(step))
        for step in range(_ROWS)
        for number, marked in enumerate((_ROWS - 1, None, 300))
    ]
    return merge(directory, rows)[0]


@pytest.mark.parametrize("is_fixture", [False, True])
def test_a_summary_leaves_out_the_marker_that_ends_a_series(is_fixture: bool, tmp_path: Path) -> None:
    if is_fixture:
        unpack(Path(__file__).parents[1] / "fixtures" / "final-markers.tar.gz", tmp_path)
        shard = open_shard(tmp_path, definition=table(COLUMNS, sort_key=SORT_KEY), create=False)
    else:
        shard = write_ended_series(tmp_path)
    assert len(read_summaries(shard)) == 1, "a reader that ignores the markers must not use the shorter summary"
    directory = shard.segments()[0].directory
    summarized, markers = directory.open_summaries("c6", shard.blocks()[0].layout)
    stretches = directory.list_stretches(None)
    stretches = drop_final_markers(markers, stretches.take(stretches.first_rows.argsort()))
    assert stretches.lengths.tolist() == [599, 600, 600]
    assert stretches.last_times.tolist() == [598**2, 599**2, 599**2]
    assert find_summaries(summarized, stretches)[1].last.tolist() == [math.sqrt(598), math.sqrt(599)]
