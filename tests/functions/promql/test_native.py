"""Native histograms are selected, added, compared and estimated as their specification says."""

from __future__ import annotations

import collections
import itertools
import math
import random
from typing import Any

import pytest

from cratepy.errors import PromqlEvaluationError
from cratepy.functions.promql.series import Context, Steps
from tests import effort
from tests.functions.promql.evaluator import STALE, Series, ask, at
from tests.named_limits import limits

NAN, INF = math.nan, math.inf


def histogram(positive: dict[int, float], negative: dict[int, float] | None = None, **columns: Any) -> dict[str, Any]:
    """Return a row of the table. At scale 0, bucket i ends at 2**i."""
    negative = negative or {}
    count = sum(positive.values()) + sum(negative.values()) + columns.get("zero_count", 0)
    row = {"count": count, "sum": 2 * count, "scale": -53 if "custom_bounds" in columns else 0}
    for side, buckets in (("positive", positive), ("negative", negative)):
        row |= {f"{side}_indexes": list(buckets), f"{side}_counts": list(buckets.values())}
    return row | columns


def over_time(*values: Any) -> list[Series]:
    return [({"__name__": "h"}, {10_000 * position: value for position, value in enumerate(values)})]


def side_by_side(*values: Any) -> list[Series]:
    return [({"__name__": "h", "n": str(number)}, {0: value}) for number, value in enumerate(values)]


def counts_of(shown: dict[str, Any]) -> dict[float, float]:
    """Return the count of each bucket by its upper bound."""
    return {upper: count for _, _, upper, count in shown.get("buckets", ())}


def test_a_selector_shows_the_latest_float_or_histogram() -> None:
    data = over_time(5.0, histogram({0: 1, 1: 0, 2: 3}, {1: 4}, zero_count=2, zero_threshold=0.25), STALE)
    buckets = [(1, -2, -1, 4), (3, -0.25, 0.25, 2), (0, 0.5, 1, 1), (0, 2, 4, 3)]
    wanted = {0: 5, 10_000: {"count": 10, "sum": 20, "buckets": buckets}}
    for query in ("h", "last_over_time(h[5s])", "last_over_time(h[5s:5s])"):
        assert ask(query, data, Steps(0, 10_000, 3)) == {(("__name__", "h"),): wanted}
    custom = at("h", over_time(histogram({0: 1, 2: 5}, custom_bounds=[-1, 3])))["__name__=h"]
    assert custom["buckets"] == [(3, -INF, -1, 1), (0, 3, INF, 5)]


@pytest.mark.parametrize("seed", effort.seeds(short=6, long=200))
def test_sums_and_increases_count_the_observations(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The histograms are made from lists of observations, at several scales. So is each expected result."""
    chance = random.Random(seed)
    monkeypatch.setattr(limits, "PROMQL_CHUNK_SAMPLES", chance.choice((30, 10_000)))
    monkeypatch.setattr(limits, "PROMQL_CHUNK_CELLS", chance.choice((2, 10_000)))

    def observe(count: int) -> list[float]:
        return [chance.choice((-1, 1, 1)) * 2 ** chance.uniform(-6, 6) for _ in range(count)]

    def make(observed: list[float], scale: int) -> dict[str, Any]:
        indexes = ([math.ceil(math.log2(sign * x) * 2**scale) for x in observed if sign * x > 0] for sign in (1, -1))
        positive, negative = (dict(sorted(collections.Counter(own).items())) for own in indexes)
        return histogram(positive, negative, scale=scale)

    def shown(observed: list[float], scale: int, factor: float = 1) -> Any:
        buckets = counts_of(at("h", over_time(make(observed, scale)))["__name__=h"])
        return pytest.approx({bound: count * factor for bound, count in buckets.items()})

    lists, scales = [observe(chance.randrange(1, 9)) for _ in range(5)], [chance.randrange(-2, 4) for _ in range(5)]
    rows, together = list(map(make, lists, scales)), list(itertools.chain(*lists))
    for name, factor in (("sum", 1), ("avg", 0.2)):
        found = ask(f"{name}(h)", side_by_side(*rows), Steps(0, 1000, 2), parts=chance.choice((1, 3)))[()][1000]
        assert counts_of(found) == shown(together, min(scales), factor)
        assert counts_of(at(f"{name}_over_time(h[1m])", over_time(*rows), 40_000)[""]) == shown(
            together, min(scales), factor
        )

    # A counter may lower its scale at any time. It is reset when it loses its first 100 observations.
    scales.sort(reverse=True)
    reset, seen, rows = chance.randrange(1, 7), observe(100), []
    for position, (added, scale) in enumerate(zip(lists, scales, strict=True)):
        seen = ([] if position == reset else seen) + added
        rows.append(make(seen, scale))
    found = at("increase(h[50s])", over_time(*rows), 40_000)[""]
    assert counts_of(found) == shown(together[len(lists[0]) :], scales[-1], 50 / 40)
    assert at("resets(h[50s])", over_time(*rows), 40_000) == {"": reset < 5}


@pytest.mark.parametrize(
    ("query", "values", "wanted"),
    [
        ("rate(h[20s])", [histogram({1: 100}), histogram({1: 110, 2: 20})], {2: 1, 4: 2}),
        ("increase(h[20s])", [histogram({1: 1}), histogram({1: 11})], {2: 11}),
        ("increase(h[20s])", [histogram({1: 90, 2: 1}), histogram({1: 91})], {2: 182}),
        ("increase(h[20s])", [histogram({1: 91}), histogram({1: 91}, reset_hint="yes")], {2: 182}),
        ("increase(h[20s])", [histogram({0: 90}, custom_bounds=[1]), histogram({1: 5})], {2: 10}),
        ("delta(h[20s])", [histogram({1: 9}), histogram({1: 5})], {2: -8}),
        ("irate(h[20s])", [histogram({1: 9}), histogram({1: 5})], {2: 0.5}),
        ("irate(h[20s])", [histogram({1: 5}), histogram({1: 9})], {2: 0.4}),
        ("idelta(h[20s])", [histogram({1: 9}), histogram({1: 5})], {2: -4}),
        ("h - h offset 10s", [histogram({1: 9, 2: 1}), histogram({1: 5, 2: 1})], {2: -4}),
        ("-(3 * h * 2 / 4)", [1.0, histogram({1: 2})], {2: -3}),
        ("(h != h offset 10s) * 1", [histogram({1: 9}), histogram({1: 5})], {2: 5}),
        # The wider zero bucket cuts a bucket of the other histogram, and so grows to its end.
        (
            "h + h offset 10s",
            [histogram({0: 1, 1: 2, 2: 4}), histogram({}, zero_count=8, zero_threshold=1.5)],
            {2: 11, 4: 4},
        ),
        (
            "h + h offset 10s",
            [histogram({0: 1, 1: 2, 2: 4}, custom_bounds=[1, 2]), histogram({0: 8, 1: 16}, custom_bounds=[2, 3])],
            {2: 11, INF: 20},
        ),
    ],
)
def test_results_that_are_histograms(query: str, values: list[Any], wanted: dict[float, float]) -> None:
    assert counts_of(at(query, over_time(*values), 10_000)[""]) == pytest.approx(wanted)


_SPREAD = histogram({1: 2, 3: 4}, {1: 2}, zero_count=2, zero_threshold=0.5)
_CUSTOM = histogram({0: 2, 1: 6, 2: 2}, custom_bounds=[4, 8])


@pytest.mark.parametrize(
    ("query", "value", "wanted"),
    [
        ("histogram_count(h)", _SPREAD, 10),
        ("histogram_sum(h)", _SPREAD, 20),
        ("histogram_avg(h)", _SPREAD, 2),
        ("histogram_quantile(0, h)", _SPREAD, -2),
        ("histogram_quantile(0.05, h)", _SPREAD, -(2**0.75)),
        ("histogram_quantile(0.35, h)", _SPREAD, 0.25),
        ("histogram_quantile(0.7, h)", _SPREAD, 2**2.25),
        ("histogram_quantile(1, h)", _SPREAD, 8),
        ("histogram_quantile(0.25, h)", histogram({1: 2}, zero_count=2, zero_threshold=0.5), 0.25),
        ("histogram_quantile(0.9, h)", histogram({1: 2}, count=4, sum=NAN), NAN),
        ("histogram_quantile(0.5, h)", histogram({}), NAN),
        ("histogram_quantile(0.1, h)", _CUSTOM, 2),
        ("histogram_quantile(0.5, h)", _CUSTOM, 6),
        ("histogram_quantile(0.9, h)", _CUSTOM, 8),
        ("histogram_fraction(-(2 ^ 0.75), 2 ^ 2.25, h)", _SPREAD, 0.65),
        ("histogram_fraction(0, 3, h)", _SPREAD, 0.3),
        ("histogram_fraction(-Inf, Inf, h)", histogram({1: 2}, count=4, sum=NAN), 0.5),
        ("histogram_fraction(2, 100, h)", _CUSTOM, 0.7),
        ("histogram_fraction(2, Inf, h)", _CUSTOM, 0.9),
        ("histogram_stdvar(h)", histogram({1: 1}, zero_count=1, sum=0), 1),
        ("histogram_stddev(h)", histogram({1: 3}, custom_bounds=[4, 8]), 4),
        ("count(h) + count_over_time(h[1m]) + timestamp(h) + (h == bool h)", _SPREAD, 3),
    ],
)
def test_results_that_are_floats(query: str, value: dict[str, Any], wanted: float) -> None:
    assert at(query, over_time(value)) == pytest.approx({"": wanted}, nan_ok=True)


def test_functions_of_floats_skip_histograms() -> None:
    data, context = over_time(4.0, _SPREAD, _SPREAD, 7.0, _CUSTOM), Context()
    assert at("max_over_time(h[1m]) * 10 + changes(h[1m])", data, 40_000, context) == {"": 73}
    assert at("abs(h) or max(h) or h + 1 or topk(1, h) or histogram_count(vector(1))", data, 40_000, context) == {}
    assert len(context.infos) == 4


@pytest.mark.parametrize("parts", [1, 2, 3])
@pytest.mark.parametrize(
    ("query", "data", "warning"),
    [
        ("sum(h)", side_by_side(1.0, _SPREAD, _SPREAD), "mix of histograms and floats"),
        ("avg(h)", side_by_side(_CUSTOM, 1.0, _SPREAD), "mix of"),
        ("sum(h)", side_by_side(_CUSTOM, _SPREAD, _SPREAD), "exponential and custom"),
        ("rate(h[1m])", over_time(1.0, _SPREAD, _SPREAD), "mix of histograms and floats"),
        ("irate(h[1m])", over_time(_SPREAD, 1.0), "mix of histograms and floats"),
        ("rate(h[1m])", over_time(_SPREAD, _SPREAD, _CUSTOM), "exponential and custom"),
        ("h + h offset 20s", over_time(_SPREAD, _CUSTOM), "incompatible bucket layout"),
        (
            "histogram_quantile(0.5, h)",
            [*over_time(_SPREAD), ({"__name__": "h", "le": "+Inf"}, {0: 1})],
            "classic and native",
        ),
    ],
)
def test_what_cannot_be_added_has_a_warning_and_no_result(
    query: str, data: list[Series], warning: str, parts: int
) -> None:
    context = Context()
    assert ask(query, data, Steps(20_000, 1, 1), parts=parts, context=context) == {}
    assert any(warning in text for text in context.warnings)


def test_count_values_writes_a_histogram_as_text() -> None:
    large = histogram({1: 2_500_000}, {0: 1}, zero_count=0.5, zero_threshold=1e-5, sum=-0.25)
    assert at('count_values("v", h)', side_by_side(large, 7.0, histogram({0: 3}, custom_bounds=[100]), large)) == {
        "v=7": 1,
        "v={count:2.5000015e+06, sum:-0.25, [-1,-0.5):1, [-1e-05,1e-05]:0.5, (1,2]:2.5e+06}": 2,
        "v={count:3, sum:6, [-Inf,100]:3}": 1,
    }


def test_a_subquery_that_repeats_a_reset_counts_it_once() -> None:
    data = over_time(histogram({0: 9}), histogram({0: 2}, reset_hint="yes"), histogram({0: 3}))
    assert at("resets(h[30s:1s])", data, 20_000) == {"": 1}


def test_first_over_time_keeps_the_name_and_the_type() -> None:
    data = over_time(STALE, 5.0, histogram({0: 2}), 7.0)
    assert at("first_over_time(h[1m])", data, 30_000) == {"__name__=h": 5}
    assert at("first_over_time(h[20s])", data, 30_000)["__name__=h"]["count"] == 2


def test_trimming_divides_the_bucket_with_the_value() -> None:
    data = over_time(histogram({1: 4, 2: 8}, {1: 2}, zero_count=6, zero_threshold=0.5))
    assert counts_of(at("h </ 2 ^ 1.25", data)["__name__=h"]) == pytest.approx({-1: 2, 0.5: 6, 2: 4, 4: 2})
    upper = at("h >/ on () vector(0.25)", data)[""]
    assert counts_of(upper) == {0.5: 1.5, 2: 4, 4: 8}
    assert (upper["count"], upper["sum"]) == pytest.approx((13.5, 1.5 * 0.375 + 4 * 2**0.5 + 8 * 8**0.5))
    assert at("h </ 4", data) == at("h >/ -Inf", data) == at("h", data)
    custom = over_time(histogram({0: 4, 1: 2, 2: 1}, custom_bounds=[10, 20]))
    assert at("h </ 5", custom)["__name__=h"] == {"count": 2, "sum": 5, "buckets": [(3, -INF, 10, 2)]}
    assert counts_of(at("h >/ 15", custom)["__name__=h"]) == {20: 1, INF: 1}
    assert at("h </ 5", over_time(1.0), context=(context := Context())) == at("5 >/ h", data) == {}
    assert "float </ float" in context.infos.pop()


@pytest.mark.parametrize("row", [histogram({1: 1}, positive_counts=[]), histogram({2: 1}, custom_bounds=[1])])
def test_a_malformed_row_is_refused(row: dict[str, Any]) -> None:
    with pytest.raises(PromqlEvaluationError, match="do not match its buckets"):
        at("h", over_time(row))
