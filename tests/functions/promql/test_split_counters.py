"""Checks the rates of seeded senders whose starts and resources vary: they are right, or else have a warning."""

import random
from collections import defaultdict

import numpy as np
import pytest

from cratepy.functions.promql import labels
from cratepy.functions.promql.ranges import over_range
from cratepy.functions.promql.series import Context, Samples, Steps
from cratepy.functions.promql.stream_identities import STREAM
from cratepy.functions.promql.streams import evaluate_streams, warn_of_frequent_falls
from cratepy.model.plan.promql import AS_RATES, Selector
from tests import effort

_NOW_MS = 10**12
_INTERVAL_MS = 60_000


def _compute_rate(points, intervals):
    """Return the rate and the warnings. A point has a resource, a start, a time and a value."""
    streams = defaultdict(dict)
    for resource, start_ms, time_ms, value in sorted(points):
        streams[f"1 {resource} {start_ms * 1000}"][time_ms] = value
    samples = Samples(
        labels.from_dicts([{"__name__": "n_total", STREAM: name} for name in streams]),
        np.cumsum([0, *map(len, streams.values())]),
        np.array([time_ms for stream in streams.values() for time_ms in stream]),
        np.array([value for stream in streams.values() for value in stream.values()], float),
    )
    range_ms = intervals * _INTERVAL_MS
    steps = Steps(_NOW_MS + range_ms, 1, 1)
    context = Context()

    def evaluate(ordinary):
        return over_range("rate", ordinary, steps, context, range_ms=range_ms, arguments=[], query_steps=steps)

    warn_of_frequent_falls(samples, context)
    selector = Selector(number=0, matchers=(), range_ms=range_ms, stream_use=AS_RATES)
    rates = evaluate_streams("rate", selector, samples, steps, context, evaluate)
    return rates.values[rates.present].sum(), context.warnings


def _draw_points(chance, intervals, *, start_ms, resources, jitter_ms, per_second):
    shifts = [chance.randint(0, jitter_ms) for _ in range(chance.choice([2, 3, 8, 500]))]
    repeats = chance.choice([1, 1, 3, 20])
    offset_ms = chance.randrange(1, _INTERVAL_MS - 50)
    for number in range(intervals):
        if number % repeats == 0:
            origin = (chance.choice(resources), start_ms and start_ms - chance.choice(shifts))
        time_ms = _NOW_MS + number * _INTERVAL_MS + offset_ms + chance.randrange(50)
        if intervals < 100 or number % 40 != 30:  # A request is lost.
            yield *origin, time_ms, per_second * (time_ms - start_ms) / 1000


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=10))
@pytest.mark.parametrize("senders", ["one", "hosts", "workers", "tangled"])
def test_a_split_counter_counts_once_or_gets_a_warning(seed, senders):
    chance = random.Random(seed)
    for case in range(40):
        intervals = chance.choice([5, 10, 30, 200])
        rates = chance.sample(range(1, 9), 1 if senders == "one" else chance.randint(2, 3))
        points = []
        for number, per_second in enumerate(rates):
            options = {
                "start_ms": chance.choice([0, *[_NOW_MS - 10**8] * 4]),
                "resources": range(chance.randint(1, 3)),
                "jitter_ms": chance.choice([0, 900, 5_000, 100_000, 3_600_000]),
            }
            if senders == "hosts":
                options["resources"] = [number]
            elif senders == "workers":
                options["start_ms"] = _NOW_MS - 10**8 * (number + 1)
                options["jitter_ms"] %= 600_000
            elif number:
                # Nothing tells senders apart that have both the same resource and the same start.
                options["start_ms"] = _NOW_MS - 10**8 + number * 300
            points += _draw_points(chance, intervals, per_second=per_second, **options)
        rate, warnings = _compute_rate(points, intervals)
        if senders != "tangled" and intervals >= 30:
            assert not warnings, case
        assert warnings or rate == pytest.approx(sum(rates), rel=0.01), case


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=10))
def test_hosts_that_count_in_step_are_never_joined(seed):
    chance = random.Random(seed)
    for case in range(40):
        hosts = chance.randint(2, 4)
        spacing_ms = chance.choice([0, 7, 5_000, _INTERVAL_MS // hosts])
        points = []
        for host in range(hosts):
            times = [_NOW_MS + 1 + host * spacing_ms + number * _INTERVAL_MS for number in range(30)]
            if chance.random() < 0.3:
                del times[chance.choice([5, 20])]
            if chance.random() < 0.3:
                times.append(times[-1] + chance.choice([5, 4_000, 14_000]))  # It shuts down.
            points += [(host, _NOW_MS - 10**8 - 5_000 * host, time_ms, time_ms / 1000) for time_ms in times]
        assert _compute_rate(points, 30) == (pytest.approx(hosts, rel=0.02), set()), case
