"""Summaries of counters and of time-weighted values agree with loops over the readings, however they are merged."""

from __future__ import annotations

import itertools
import random

import pyarrow as pa
import pytest

from cratepy.errors import SQLParseError
from cratepy.functions.registry import declaration_of
from cratepy.functions.time_series.summaries import (
    Field,
    merge_summaries,
    merge_summary_parts,
    summarize_counters,
    summarize_time_weights,
)
from tests import effort

WIDTH_MS = 10_000
TIME = pa.timestamp("ms")
SUMMARY = pa.list_(pa.float64())


def summarize(method, groups):
    times = pa.array([[time for time, _ in group] for group in groups], pa.list_(TIME))
    values = pa.array([[value for _, value in group] for group in groups], SUMMARY)
    if method == "counter":
        return summarize_counters(times, values).to_pylist()
    return summarize_time_weights(pa.array([[method] * len(group) for group in groups]), times, values).to_pylist()


def merge(*groups):
    return merge_summaries(pa.array(groups, pa.list_(SUMMARY))).to_pylist()


def call(name, *arrays):
    return declaration_of(name).arrow((), None)(*arrays).to_pylist()


def interpolate(name, summaries, starts, *more):
    arrays = [pa.array(one, SUMMARY) for one in (summaries, [None, *summaries[:-1]], [*summaries[1:], None])]
    ends = [start + WIDTH_MS for start in starts]
    return call(name, arrays[0], pa.array(starts, TIME), pa.array(ends, TIME), *arrays[1:], *more)


def measure(method, readings, start, end):
    """Return the growth, or the integral over seconds, between two times, by adding up each step's part."""
    total = 0.0
    for (time, value), (next_time, next_value) in itertools.pairwise(readings):
        low, high = max(time, start), min(next_time, end)
        if low < high and method == "counter":
            total += (next_value if next_value < value else next_value - value) * (high - low) / (next_time - time)
        elif low < high:
            slope = (next_value - value) / (next_time - time) if method == "linear" else 0
            total += (value + slope * ((low + high) / 2 - time)) * (high - low) / 1000
    return total


@pytest.mark.parametrize("method", ["counter", "linear", "locf"])
def test_buckets_merge_into_the_summary_of_all_readings_and_split_the_steps_between_them(method):
    chance = random.Random(method)
    for _ in range(60):
        times = sorted(chance.sample(range(-40_000, 40_000, 2_500), chance.randint(1, 14)))
        readings = [(time, float(chance.randint(0, 6))) for time in times]
        buckets = {
            key: [*group] for key, group in itertools.groupby(readings, lambda one: one[0] // WIDTH_MS * WIDTH_MS)
        }
        parts = summarize(method, [chance.sample(group, len(group)) for group in buckets.values()])
        whole, nothing = summarize(method, [[*readings, (None, 1.0), (0, None)], []])
        assert nothing is None
        halves = merge(parts[len(parts) // 2 :], parts[: len(parts) // 2])
        for merged in merge([None, *chance.sample(parts, len(parts))], halves):
            assert merged == pytest.approx(whole)
        if method == "counter":
            assert whole[Field.DELTA] == pytest.approx(measure(method, readings, times[0], times[-1]))
            assert whole[Field.NUM_CHANGES] == sum(a[1] != b[1] for a, b in itertools.pairwise(readings))
            found = interpolate("_interpolated_delta", parts, [*buckets])
        else:
            found = interpolate("_interpolated_integral", parts, [*buckets], pa.array(["second"] * len(parts)))
        if method == "locf":
            readings.append((max(buckets) + WIDTH_MS, 0.0))
        assert found == pytest.approx([measure(method, readings, start, start + WIDTH_MS) for start in buckets])


def test_what_cannot_be_merged_or_interpolated_is_refused():
    early, late = summarize("counter", [[(0, 1.0), (5, 2.0)], [(WIDTH_MS, 3.0)]])
    (weighted,) = summarize("locf", [[(WIDTH_MS, 3.0)]])
    for message, attempt in {
        "periods overlap": lambda: merge([early, early]),
        "different aggregates": lambda: merge([early, weighted]),
        "earlier version": lambda: merge([early[:7], late]),
        "not a summary": lambda: merge([[1.0, 2.0]]),
        "summary of time_weight": lambda: call("average", pa.array([early])),
        "outside the bucket": lambda: interpolate("_interpolated_rate", [late], [-1]),
        "prev must end before": lambda: interpolate("_interpolated_rate", [late, early], [WIDTH_MS, 0]),
        "unit of an integral": lambda: call("_integral", pa.array([weighted]), pa.array(["day"])),
    }.items():
        with pytest.raises(SQLParseError, match=message):
            attempt()


@pytest.mark.parametrize("seed", effort.seeds(short=20, long=60))
def test_the_parts_of_a_growing_counter_give_its_whole_growth_however_they_overlap(seed):
    chance = random.Random(seed)
    series = [sorted(chance.sample(range(50), chance.randrange(9))) for _ in range(6)]
    groups = []
    for times in series:
        places = [chance.randrange(4) for _ in times]
        parts = [[(t, t * t) for t, place in zip(times, places, strict=True) if place == part] for part in range(4)]
        groups.append(summarize("counter", parts))
    merged = merge_summary_parts(pa.array(groups, pa.list_(SUMMARY))).to_pylist()
    assert [one and one[Field.DELTA] for one in merged] == [t[-1] ** 2 - t[0] ** 2 if t else None for t in series]


def test_parts_that_are_no_summaries_of_one_kind_give_null_and_no_error():
    (counter,), (weight,) = summarize("counter", [[(1, 1), (2, 5)]]), summarize("locf", [[(3, 1)]])
    groups = [[counter, counter[:7]], [counter, weight], [[1.0] * 15 + [None], []], None, [counter, counter]]
    assert merge_summary_parts(pa.array(groups, pa.list_(SUMMARY))).to_pylist() == [None] * 4 + [counter]
    assert merge_summary_parts(pa.array([[None]], pa.list_(SUMMARY))).to_pylist() == [None]
