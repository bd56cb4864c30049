"""Selectors that are anchored or smoothed agree with a sum over the intervals between their samples."""

from __future__ import annotations

import random

import pytest

from cratepy.functions.promql.series import Context, Steps
from tests import effort
from tests.execution.promql.reference import compute_at_boundaries
from tests.functions.promql.evaluator import LOOKBACK_MS, STALE, Answer, Series, ask, assert_same, at
from tests.functions.promql.test_native import histogram, over_time
from tests.named_limits import limits


@pytest.mark.parametrize("seed", effort.seeds(short=4, long=100))
@pytest.mark.parametrize("is_native", [False, True])
def test_results_agree_with_the_reference(seed: int, is_native: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """A native histogram with one bucket has to behave like the float that is its count."""
    chance = random.Random(seed)
    monkeypatch.setattr(limits, "PROMQL_CHUNK_SAMPLES", chance.choice((5, 10_000)))
    floats = [
        {time: chance.choice((None, *range(1, 9))) for time in sorted(chance.sample(range(0, 2_000_000, 50_000), size))}
        for size in (1, 2, 5, 12, 30, 1)
    ]
    data: list[Series] = [
        (
            {"__name__": "m", "n": str(number)},
            {time: STALE if not one else histogram({0: one}) if is_native else one for time, one in samples.items()},
        )
        for number, samples in enumerate(floats)
    ]
    steps = Steps(-400_000, chance.choice((50_000, 70_000)), 60)
    cases = [(name, False) for name in ("increase", "delta", "changes", "resets")]
    for name, is_smoothed in [*cases, ("increase", True), ("delta", True), *([] if is_native else [("", True)])]:
        range_ms, wanted = chance.choice((20_000, 100_000, 430_000)) if name else 0, Answer()
        for number, samples in enumerate(floats):
            for end in steps.times.tolist():
                first, last = end - range_ms - LOOKBACK_MS, end + LOOKBACK_MS * is_smoothed
                near = [(time, float(one)) for time, one in samples.items() if one and first < time <= last]
                if (value := compute_at_boundaries(name, near, end - range_ms, end, is_smoothed)) is not None:
                    wanted.setdefault((("n", str(number)),), {})[end] = value
        query = f"{name}(m{f'[{range_ms}ms]' * bool(name)} {'smoothed' if is_smoothed else 'anchored'})"
        query = f"histogram_count({query})" if is_native and name in ("increase", "delta") else f"{query} + 0"
        assert_same(dict(sorted(ask(query, data, steps, parts=2).items())), wanted)


def test_a_smoothed_histogram_starts_at_zero_after_a_reset() -> None:
    data = over_time(histogram({0: 4}), histogram({0: 8}), histogram({0: 2}))
    counts = ask("histogram_count(h smoothed)", data, Steps(0, 5_000, 6))
    assert list(counts[()].values()) == [4, 6, 8, 1, 2, 2]
    gauges = over_time(histogram({0: 8}, reset_hint="gauge"), histogram({0: 2}, reset_hint="gauge"))
    assert at("histogram_count(h smoothed)", gauges, 5_000) == {"": 5}


def test_a_bucket_that_has_not_changed_has_no_rate() -> None:
    data = over_time(*[histogram({0: 0.1, 1: 3 + 10 * number}) for number in range(4)])
    assert at("rate(h[17s] smoothed)", data, 23_333)[""]["buckets"] == [(0, 1, 2, pytest.approx(1))]


def test_floats_near_histograms_give_a_warning_and_no_result() -> None:
    data = over_time(1.0, histogram({0: 1}), histogram({0: 2}), histogram({0: 3}))
    for query in ("rate(h[5s] anchored)", "h smoothed"):
        assert at(query, data, 30_000, context := Context()) == {}
        assert "mix of histograms and floats" in context.warnings.pop()
