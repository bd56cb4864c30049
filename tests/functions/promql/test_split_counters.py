"""Checks the rates of seeded senders whose starts and resources vary: they are right, or else have a warning."""

import random
from collections import defaultdict

import numpy as np
import pytest

from cratepy.functions.promql import labels
from cratepy.functions.promql.ranges import over_range
from cratepy.functions.promql.series import Context, Samples, Steps
from cratepy.functions.promql.stream_identities import DELTA, INTERVALS, STREAM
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
@pytest.mark.parametrize("senders", ["one", "hosts", "workers", "tangled", "twins"])
def test_a_split_counter_counts_once_or_gets_a_warning(seed, senders):
    _check_cases(seed, senders, range(40))


@pytest.mark.parametrize(
    ("seed", "case"),
    [(104, 1), (116, 7), (127, 22), (134, 24), (151, 8), (201, 4), (274, 18), (467, 7), (584, 4), (5262, 12)],
)
def test_senders_that_take_over_each_others_streams_count_once_or_get_a_warning(seed, case):
    _check_cases(seed, "tangled", [case])


def test_two_hosts_are_not_joined_through_short_streams_that_match_by_chance():
    _check_cases(9002, "hosts", [33])


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=10))
def test_hosts_with_bursts_get_no_warning(seed):
    chance = random.Random(seed)
    for case in range(20):
        points = []
        for host in range(chance.randint(2, 8)):
            total = chance.randrange(1000)
            for time_ms in range(_NOW_MS + 1 + host, _NOW_MS + 60 * _INTERVAL_MS, _INTERVAL_MS):
                total += chance.choice([0, 1, 2, 5, 300, 1000])
                points.append((host, _NOW_MS - 10**8 - 5_000 * host, time_ms, total))
        assert not _compute_rate(points, 60)[1], case


def _check_cases(seed, senders, cases):
    chance = random.Random(seed)
    for case in range(max(cases) + 1):
        intervals = chance.choice([2, 3, 5, 30] if senders == "twins" else [5, 10, 30, 200])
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
            elif senders == "twins":
                options = {"start_ms": _NOW_MS - 10**8, "resources": [0], "jitter_ms": 0}
            elif number and case % 2:
                options["start_ms"] = _NOW_MS - 10**8 + number * 300
            points += _draw_points(chance, intervals, per_second=per_second, **options)
        if case not in cases:
            continue
        rate, warnings = _compute_rate(points, intervals)
        if senders not in ("tangled", "twins") and intervals >= 30:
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


@pytest.mark.parametrize("start_ms", [0, _NOW_MS - 10**8])
def test_a_brief_second_sender_gets_a_warning_but_a_restart_does_not(start_ms):
    times = range(_NOW_MS + 1, _NOW_MS + 100 * _INTERVAL_MS, _INTERVAL_MS)
    restarted = [(0, start_ms, time_ms, 60 * (number % 40 + 1)) for number, time_ms in enumerate(times)]
    assert _compute_rate(restarted, 100) == (pytest.approx(1), set())
    for value in (7, 10**6):
        assert _compute_rate([*restarted, (0, start_ms, times[20] + 500, value)], 100)[1]


def _compute_delta_rate(function, deltas, range_ms):
    """Return the rate and the warnings of the range that ends at 0. A delta has a time, an interval and a value."""
    times, intervals, values = np.array(sorted(delta for delta in deltas if -range_ms < delta[0] <= 0)).T
    stream = {"__name__": "n_total", STREAM: "1 1 0", DELTA: "0"}
    samples = Samples(
        labels.from_dicts([stream, stream | {INTERVALS: "true"}]),
        np.arange(3) * len(times),
        np.tile(_NOW_MS + times.astype(np.int64), 2),
        np.append(values, intervals).astype(float),
    )
    context = Context()
    selector = Selector(number=0, matchers=(), range_ms=range_ms, stream_use=AS_RATES)
    rates = evaluate_streams(function, selector, samples, Steps(_NOW_MS, 1, 1), context, None)
    return rates.values[rates.present].sum(), context.warnings


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=10))
@pytest.mark.parametrize("function", ["rate", "irate"])
def test_deltas_whose_starts_jitter_have_their_rate_or_get_a_warning(seed, function):
    chance = random.Random(seed)
    for case in range(100):
        senders = chance.choice([1, 1, 2])
        jitter_ms = chance.choice([0, 200, 2_000, 10_000, 40_000])
        bounds = chance.choice([(-jitter_ms, 0), (0, jitter_ms), (-jitter_ms, jitter_ms)])
        deltas = [
            (-offset_ms - number * _INTERVAL_MS, _INTERVAL_MS + chance.randint(*bounds), 60)
            for offset_ms in chance.sample(range(0, _INTERVAL_MS, 100), senders)
            for number in range(31)
        ]
        range_ms = chance.choice([300_000, 330_000, 600_000, 1_800_000])
        rate, warnings = _compute_delta_rate(function, deltas, range_ms)
        if senders == 1 and jitter_ms <= 200:
            assert not warnings, case
        # The starts of five deltas can all be off by about the same two seconds, which is no longer jitter.
        tolerance = 0.035 if (function, jitter_ms) == ("irate", 2_000) else 0.011
        assert warnings or rate == pytest.approx(senders, rel=tolerance), case


@pytest.mark.parametrize(
    ("function", "periods"),
    [
        pytest.param("irate", [(0, 50), (50, 57), (57, 200), (200, 290)], id="flushes"),
        pytest.param("irate", [(0, 60), (120, 180), (240, 300)], id="silences"),
        pytest.param("irate", [(0, 60), (60, 75), (100, 160), (160, 220)], id="restart"),
        pytest.param("rate", [(20, 22), (90, 99), (170, 171), (280, 285)], id="short jobs"),
    ],
)
def test_uneven_deltas_with_true_starts_get_no_warning(function, periods):
    deltas = [((end - 300) * 1000, (end - start) * 1000, end - start) for start, end in periods]
    assert not _compute_delta_rate(function, deltas, 300_000)[1]


def test_a_range_may_begin_in_the_small_gap_between_two_deltas():
    assert _compute_delta_rate("rate", [(-30_100, 59_800, 60)], 90_000) == (pytest.approx(1, rel=0.01), set())
