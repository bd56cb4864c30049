"""Compares the operations on spans of time with those on sets."""

import random

import numpy as np

from cratepy.types import time_spans
from cratepy.types.time_spans import NULL_TIME
from tests import effort
from tests.named_limits import limits

TIMES = [NULL_TIME, *range(-5, 60)]


def members(spans):
    return {time for time in TIMES if any(start <= time < end for start, end in spans)}


def test_the_operations_agree_with_those_of_sets(monkeypatch):
    monkeypatch.setattr(limits, "TIME_SPANS_MAX", 3)
    chance = random.Random(effort.seed(1))
    for _ in range(200):
        sets = [set(chance.sample(TIMES, chance.randrange(30))) for _ in range(2)]
        one, other = (time_spans.unite((time, time + 1) for time in times) for times in sets)
        assert members(one) == sets[0]
        assert members(time_spans.intersect(one, other)) == sets[0] & sets[1]
        assert members(time_spans.subtract(one, other)) == sets[0] - sets[1]
        values = np.array(sorted(sets[0] - {NULL_TIME}) * 2, dtype=np.int64)
        for covered in time_spans.cover(one), time_spans.cover_times(values, has_null=NULL_TIME in sets[0]):
            assert len(covered) <= 3
            assert members(covered) >= sets[0]
            assert len(one) > 3 or covered == one
