"""Selectors and range functions agree with plain loops over each window, in any size of chunks."""

from __future__ import annotations

import itertools
import math
import random
import tracemalloc
from collections.abc import Callable
from fractions import Fraction

import numpy as np
import pytest

from cratepy.errors import JobKilled, PromqlEvaluationError, UnsupportedFeature
from cratepy.functions.promql import labels, ranges, selection
from cratepy.functions.promql.series import Context, Samples, Steps
from tests import effort
from tests.functions.promql.evaluator import LOOKBACK_MS, STALE, Answer, Series, ask, assert_same, at, to_samples
from tests.functions.promql.references import exact_mean, exact_sum, extreme, quantile, variance
from tests.named_limits import limits

NAN, INF = math.nan, math.inf
Window = list[tuple[int, float]]


def _extrapolate(window: Window, start: int, end: int, *, is_counter: bool) -> float:
    (first_ms, first), (last_ms, last) = window[0], window[-1]
    resets = [old for (_, old), (_, new) in itertools.pairwise(window) if is_counter and new < old]
    change = last - first + exact_sum(resets)
    sampled = (last_ms - first_ms) / 1000
    interval = sampled / (len(window) - 1)
    before, after = (
        gap / 1000 if gap / 1000 < interval * 1.1 else interval / 2 for gap in (first_ms - start, end - last_ms)
    )
    if is_counter and change > 0 and first >= 0:
        before = min(before, sampled * (first / change))
    return change * (sampled + before + after) / sampled


def _line(window: Window, time_ms: int) -> tuple[float, float]:
    if not all(math.isfinite(value) for _, value in window):
        return NAN, NAN
    xs, ys = [Fraction(time - time_ms, 1000) for time, _ in window], [Fraction(value) for _, value in window]
    x_mean, y_mean = sum(xs) / len(xs), sum(ys) / len(ys)
    slope = sum((x - x_mean) * y for x, y in zip(xs, ys, strict=True)) / sum((x - x_mean) ** 2 for x in xs)
    return float(slope), float(y_mean - slope * x_mean)


def _irate(window: Window) -> float:
    (old_ms, old), (new_ms, new) = window[-2:]
    return (new if new < old else new - old) / (new_ms - old_ms) * 1000


#: The functions of at least two samples, the start and the end of their range.
_OF_PAIRS: dict[str, Callable[[Window, int, int], float]] = {
    "rate({})": lambda window, start, end: _extrapolate(window, start, end, is_counter=True) / (end - start) * 1000,
    "increase({})": lambda window, start, end: _extrapolate(window, start, end, is_counter=True),
    "delta({})": lambda window, start, end: _extrapolate(window, start, end, is_counter=False),
    "irate({})": lambda window, *_: _irate(window),
    "idelta({})": lambda window, *_: window[-1][1] - window[-2][1],
    "deriv({})": lambda window, _, end: _line(window, end)[0],
    "predict_linear({}, 30)": lambda window, _, end: _line(window, end + 30_000)[1],
}
_OF_VALUES: dict[str, Callable[[list[float]], float]] = {
    "sum_over_time({})": exact_sum,
    "avg_over_time({})": exact_mean,
    "min_over_time({})": lambda values: extreme(min, values),
    "max_over_time({})": lambda values: extreme(max, values),
    "stdvar_over_time({})": variance,
    "stddev_over_time({})": lambda values: math.sqrt(variance(values)),
    "quantile_over_time(0.3, {})": lambda values: quantile(0.3, values),
    "count_over_time({})": len,
    "present_over_time({})": lambda _: 1,
    "first_over_time({})": lambda values: values[0],
    "last_over_time({})": lambda values: values[-1],
    "resets({})": lambda values: sum(new < old for old, new in itertools.pairwise(values)),
    "changes({})": lambda values: sum(repr(new) != repr(old) for old, new in itertools.pairwise(values)),
}


def _generate(chance: random.Random) -> list[Series]:
    """Return counters and gauges with few or many samples, often exactly at the ends of ranges."""
    data: list[Series] = []
    for number in range(chance.choice((1, 7))):
        time, value, points = chance.randrange(-20, 40) * 5000, chance.choice((0.0, 3.0, 1e9)), {}
        interval, trouble = chance.choice((5000, 10_000, 11_000)), chance.choice((0, 0.03, 0.3))
        for _ in range(chance.choice((0, 1, 2, 30, 60))):
            value = chance.choice((0.0, 0.5, -4.0)) if chance.random() < trouble else value + chance.choice((0, 0.1, 7))
            points[time] = chance.choice((STALE, NAN, INF, -INF)) if chance.random() < trouble / 3 else value
            time += chance.choice((1, 4999, 40_000, 300_000)) if chance.random() < trouble else interval
        data.append(({"n": str(number)}, points))
    return data


def _expect(data: list[Series], steps: Steps, compute: Callable[[dict, int], float | None]) -> Answer:
    answer = {
        tuple(names.items()): {
            time: value for time in steps.times.tolist() if (value := compute(points, time)) is not None
        }
        for names, points in data
    }
    return {key: values for key, values in answer.items() if values}


@pytest.mark.parametrize("seed", effort.seeds(short=12, long=400))
def test_every_function_agrees_with_a_loop(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    chance = random.Random(seed)
    if seed % 3 == 0:
        monkeypatch.setattr(limits, "PROMQL_CHUNK_CELLS", 40)
        monkeypatch.setattr(limits, "PROMQL_CHUNK_SAMPLES", 70)
    data, range_ms = _generate(chance), chance.choice((10_000, 21_000, 60_000, 200_000))
    steps = Steps(chance.randrange(-4, 20) * 5000, chance.choice((5000, 20_000, 33_000)), chance.choice((1, 16, 16)))

    def apply(form: str, points: dict, end: int) -> float | None:
        window = [(time, value) for time, value in points.items() if end - range_ms < time <= end and value != STALE]
        if form in _OF_PAIRS:
            return _OF_PAIRS[form](window, end - range_ms, end) if len(window) > 1 else None
        return _OF_VALUES[form]([value for _, value in window]) if window else None

    def latest(points: dict, end: int, field: int) -> float | None:
        recent = [(time / 1000, value) for time, value in points.items() if end - LOOKBACK_MS < time <= end]
        return recent[-1][field] if recent and recent[-1][1] != STALE else None

    for form in _OF_PAIRS | _OF_VALUES:
        found = ask(form.format(f'{{n!=""}}[{range_ms}ms]'), data, steps)
        wanted = _expect(data, steps, lambda points, end, form=form: apply(form, points, end))
        assert_same(found, wanted, tolerance=1e-7 if "linear" in form else 1e-11)
    for field, query in enumerate(('timestamp({n!=""})', '{n!=""}')):
        wanted = _expect(data, steps, lambda points, end, field=field: latest(points, end, field))
        assert_same(ask(query, data, steps), wanted)


def test_the_reference_has_every_function() -> None:
    assert {form.partition("(")[0] for form in _OF_PAIRS | _OF_VALUES} == ranges.RANGE_FUNCTIONS


def _one(*values: float) -> list[Series]:
    return [({"__name__": "m"}, {1000 * second: value for second, value in enumerate(values)})]


@pytest.mark.parametrize("name", ["sum_over_time", "avg_over_time", "stddev_over_time", "deriv", "increase"])
@pytest.mark.parametrize("outlier", [1e300, INF, NAN])
def test_a_value_does_not_disturb_later_windows(name: str, outlier: float) -> None:
    values, steps = [0.1, 0.7, 0.2, 0.3, 1.9, 0.4], Steps(1000, 1000, 6)
    (disturbed,), (calm,) = (ask(f"{name}(m[3s])", _one(first, *values), steps).values() for first in (outlier, 5))
    assert [disturbed[time] for time in (3000, 4000, 6000)] == [calm[time] for time in (3000, 4000, 6000)]


@pytest.mark.parametrize(
    ("query", "values", "wanted"),
    [
        ("sum_over_time(m[1m])", (3, 1e80, 4, -1e80), 7),
        ("sum_over_time(m[1m])", (0.1,) * 10, 1),
        ("sum_over_time(m[1m])", (5e-324, 5e-324), 1e-323),
        ("sum_over_time(m[1m])", (1.5e308, 1.5e308), INF),
        # The compensation of Prometheus holds 1e50 here, and so loses the 3.
        ("sum_over_time(m[1m])", (1e90, 1e50, 3, -1e90, -1e50), 0),
        ("avg_over_time(m[1m])", (1.5e308, 1.5e308), 1.5e308),
        ("stdvar_over_time(m[1m])", (0.1,) * 7, 0),
        ("stdvar_over_time(m[1m])", (2.0**52, 2.0**52 + 1), 0.25),
        ("deriv(m[1m])", (0.1,) * 7, 0),
        ("quantile_over_time(-0.5, m[1m])", (1,), -INF),
        ("quantile_over_time(2, m[1m])", (1,), INF),
        ("predict_linear(m[2s] offset 8s, 5)", (0, 2, 4, 100), 30),
    ],
)
def test_extreme_values_give_the_answer_of_prometheus(query: str, values: tuple[float, ...], wanted: float) -> None:
    assert at(query, _one(*values), 10_000) == {"": wanted}


def test_series_may_differ_only_in_their_name_at_different_times() -> None:
    data: list[Series] = [({"__name__": "a", "x": "1"}, {0: 1}), ({"__name__": "b", "x": "1"}, {5000: 2})]
    assert ask('max_over_time({x="1"}[5s])', data, Steps(0, 5000, 2)) == {(("x", "1"),): {0: 1, 5000: 2}}
    assert at('last_over_time({x="1"}[6s])', data, 5000) == {"__name__=a,x=1": 1, "__name__=b,x=1": 2}
    with pytest.raises(PromqlEvaluationError, match="same labelset"):
        at('max_over_time({x="1"}[6s])', data, 5000)


def test_a_range_vector_has_neither_its_start_nor_markers() -> None:
    samples = to_samples([({"n": "0"}, {0: 1, 9: STALE}), ({"n": "1"}, {0: 1, 1: 2, 5: STALE, 9: 3, 10: 4})])
    found = selection.select_range(samples, end_ms=9, range_ms=9)
    assert labels.to_dicts(found.labels) == [{"n": "1"}]
    assert (found.offsets.tolist(), found.times.tolist(), found.values.tolist()) == ([0, 2], [1, 9], [2, 3])


def _long_series(count: int, length: int) -> Samples:
    names = labels.from_dicts([{"n": str(number)} for number in range(count)])
    times = np.tile(np.arange(length) * 1000, count)
    return Samples(names, np.arange(count + 1) * length, times, np.sin(times))


@pytest.mark.parametrize("name", sorted(ranges.RANGE_FUNCTIONS))
def test_overlapping_ranges_need_little_memory(name: str) -> None:
    """A copy of the samples of all windows would take 16 MB."""
    samples, steps = _long_series(1, 3000), Steps(2_000_000, 1000, 1000)
    tracemalloc.start()
    try:
        ranges.over_range(name, samples, steps, Context(), range_ms=2_000_000, arguments=[np.full(1000, 0.5)])
        assert tracemalloc.get_traced_memory()[1] < 3 * limits.MIB
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("name", "count"), [("rate", 200), ("quantile_over_time", 1)])
def test_long_work_can_be_stopped(name: str, count: int) -> None:
    checks = itertools.count()

    def check() -> None:
        if next(checks) == 3:
            raise JobKilled("killed")

    arguments = [np.full(1000, 0.5)]
    with pytest.raises(JobKilled):
        ranges.over_range(
            name, _long_series(count, 1000), Steps(0, 1000, 1000), Context(check), range_ms=500_000, arguments=arguments
        )


def test_another_function_is_refused_by_name() -> None:
    with pytest.raises(UnsupportedFeature, match="mad_over_time"):
        ranges.over_range("mad_over_time", to_samples([]), Steps(0, 1, 1), Context(), range_ms=1)


@pytest.mark.parametrize("moved", ["@ 660", "@ end()", "offset -1m", "@ 600 offset -1m"])
@pytest.mark.parametrize(("fixed", "value"), [("@ 300", 300), ("@ start()", 600), ("@ 300 offset 1m", 240)])
def test_a_fixed_time_inside_a_moved_subquery_stays_fixed(moved: str, fixed: str, value: int) -> None:
    """The subquery's first step is that of the query."""
    data = [({"__name__": "m"}, {seconds * 1000: float(seconds) for seconds in range(0, 900, 10)})]
    found = ask(f"sum_over_time(max_over_time(m[1m] {fixed})[61s:20s] {moved})", data, Steps(600_000, 60_000, 2))
    assert found == {(): {600_000: 4 * value, 660_000: 4 * value}}
