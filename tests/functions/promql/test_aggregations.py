"""Aggregations agree with plain loops over each step, however their series are split into parts."""

from __future__ import annotations

import collections
import math
import random
from collections.abc import Callable
from decimal import Decimal
from fractions import Fraction

import numpy as np
import pytest

from cratepy.errors import CircuitBreaking, PromqlEvaluationError
from cratepy.functions.promql import aggregations, exchange, labels, series
from cratepy.functions.promql.aggregations import Grouping
from cratepy.functions.promql.series import Context, Steps, Vector
from tests import effort
from tests.functions.promql.evaluator import STALE, Answer, Series, ask, assert_same, at
from tests.functions.promql.references import exact_mean, exact_sum, extreme, quantile, variance
from tests.named_limits import limits

NAN, INF = math.nan, math.inf
_REDUCERS: dict[str, Callable[[list[float]], float]] = {
    "sum": exact_sum,
    "avg": exact_mean,
    "min": lambda values: extreme(min, values),
    "max": lambda values: extreme(max, values),
    "count": len,
    "group": lambda _: 1,
    "stdvar": variance,
    "stddev": lambda values: math.sqrt(variance(values)),
    "quantile": lambda values: quantile(0.6, values),
}
_GROUPINGS = {
    "": (),
    "by (a)": ("a",),
    "by (b, a, c)": ("a", "b"),
    "without (n, a)": ("b",),
    "without ()": ("a", "b", "n"),
}


def _round_tie(values: list[float]) -> set[float]:
    """Return the rounded sum, or both neighbours if it is nearer to their middle than a state's two floats can tell."""
    if not all(map(math.isfinite, values)):
        return set()
    return {float(sum(map(Fraction, values)) * (1 + Fraction(sign, 2**100))) for sign in (-1, 1)}


def _label_of(value: float) -> str:
    names = {"nan": "NaN", "inf": "+Inf", "-inf": "-Inf"}
    return names.get(repr(value)) or f"{Decimal(repr(value)).normalize():f}"


@pytest.mark.parametrize("seed", effort.seeds(short=10, long=300))
def test_every_aggregation_agrees_with_a_loop(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    chance, steps = random.Random(seed), Steps(0, 1000, 4)
    monkeypatch.setattr(limits, "PROMQL_CHUNK_CELLS", chance.choice((16, 200, 10_000)))
    pool = chance.choice(
        ([0.1, 0.1, 2.0, -7.5, 1e-9, 1e22], [1.0, 2.0, NAN, INF, -INF, STALE], [1e15, -1e15, 0.3, STALE])
    )
    data: list[Series] = []
    for number in range(chance.choice((1, 5, 20, 150))):
        names = {"__name__": "m", "a": chance.choice("xxxxy"), "b": chance.choice(("", "p", "q")), "n": str(number)}
        data.append(
            ({k: v for k, v in names.items() if v}, {time: chance.choice(pool) for time in steps.times.tolist()})
        )
    grouping, parts = chance.choice(list(_GROUPINGS)), chance.choice((1, 3, 40))
    groups = collections.defaultdict(list)
    for names, points in sorted(data, key=lambda one: tuple(one[0].items())):
        key = tuple(pair for pair in names.items() if pair[0] in _GROUPINGS[grouping])
        for time, value in points.items():
            groups[key, time] += [] if value == STALE else [(tuple(names.items()), value)]

    def check(name: str, parameter: str, compute: Callable[[tuple, list], dict]) -> None:
        wanted: Answer = collections.defaultdict(dict)
        for (key, time), members in sorted(groups.items(), key=lambda item: item[0][1]):
            for names, value in compute(key, members).items() if members else ():
                wanted[names][time] = value
        found = ask(f"{name} {grouping} ({parameter} m)", data, steps, parts=parts)
        if name == "sum":
            for (key, time), members in groups.items():
                if members and found[key][time] in _round_tie([value for _, value in members]):
                    wanted[key][time] = found[key][time]
        assert_same(found, wanted, tolerance=0 if name == "sum" else 1e-12)

    for name, reduce in _REDUCERS.items():
        parameter = "0.6," if name == "quantile" else ""
        check(name, parameter, lambda key, members, reduce=reduce: {key: reduce([value for _, value in members])})
    for name, sign in (("topk", -1), ("bottomk", 1)):

        def rank(member: tuple, sign: int = sign) -> tuple:
            return (1, 0) if math.isnan(member[1]) else (0, sign * member[1])

        check(name, "2.9,", lambda _, members, rank=rank: dict(sorted(members, key=rank)[:2]))
    check(
        "count_values",
        '"v",',
        lambda key, members: collections.Counter((*key, ("v", _label_of(value))) for _, value in members),
    )


def _series(*values: float) -> list[Series]:
    return [({"__name__": "m", "n": str(n), "odd": str(n % 2)}, {0: value}) for n, value in enumerate(values)]


@pytest.mark.parametrize("parts", [1, 2])
@pytest.mark.parametrize(
    ("query", "values", "wanted"),
    [
        ("sum(m)", (1e70, 5, 0.25, -1e70), 5.25),
        ("avg(m)", (1.5e308, 1.5e308, 1.5e308, 1.5e308), 1.5e308),
        ("avg(m)", (1.5e308, -1.5e308, 1.5e308, -1.5e308), 0),
        ("stddev(m)", (0.1, 0.1, 0.1), 0),
        ("1 / sum(m)", (-0.0,), INF),
    ],
)
def test_extreme_values_keep_their_precision(query: str, values: tuple[float, ...], wanted: float, parts: int) -> None:
    assert ask(query, _series(*values), Steps(0, 1, 1), parts=parts) == {(): {0: wanted}}


def test_topk_orders_by_group_and_rank_with_nan_last() -> None:
    found = at("topk by (odd) (3, m)", _series(1, 5, NAN, 9, 2))
    assert [key.split(",")[1] for key in found] == ["n=4", "n=0", "n=2", "n=3", "n=1"]


def test_the_parameter_can_change_with_the_step() -> None:
    found = ask("count(bottomk(time() - 1, m))", _series(1, 2, 3), Steps(0, 1000, 6))
    assert found == {(): {2000: 1, 3000: 2, 4000: 3, 5000: 3}}


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("topk(NaN, m)", "Parameter value is NaN"),
        ("topk(1e30, m)", r"1e\+30 overflows"),
        ('count_values("", m)', "label"),
    ],
)
def test_a_bad_parameter_is_refused(query: str, message: str) -> None:
    with pytest.raises(PromqlEvaluationError, match=message):
        at(query, _series(1))


def test_count_values_can_replace_or_lose_its_label() -> None:
    data = _series(7, 7, 8)
    assert at('count_values by (odd) ("odd", m)', data) == {"odd=7": 2, "odd=8": 1}
    assert at('count_values without (n, odd) ("odd", m)', data) == {"": 3}


def test_count_values_asks_for_the_memory_of_its_result() -> None:
    def reserve(size: int) -> None:
        if size > limits.MIB:
            raise CircuitBreaking("too large")

    vector = Vector(labels.from_dicts([{}]), np.arange(1000.0)[None], np.ones((1, 1000), np.bool_))
    with pytest.raises(CircuitBreaking):
        aggregations.aggregate("count_values", vector, Grouping(), Context(reserve=reserve), "v")


@pytest.mark.parametrize("name", sorted(aggregations.MERGEABLE))
def test_states_survive_their_batches(name: str) -> None:
    chance = np.random.default_rng(0)
    names = labels.from_dicts([{"a": "xy"[n % 2], "n": str(n)} | ({"b": "ü"} if n % 3 else {}) for n in range(9)])
    vector = Vector(names, chance.integers(4, size=(9, 5)) / 3, chance.random((9, 5)) < 0.6)
    how = Grouping(("a", "b")), Context(), "v" if name == "count_values" else np.full(5, 2.0)
    states = [aggregations.partial(name, series.take(vector, np.arange(n, 9, 2)), *how) for n in (0, 1)]
    batches = [exchange.to_batch(state) for state in states]
    received = exchange.from_batches([batches[0][:1], batches[0][1:], batches[1]], 5 * aggregations.state_width(name))

    def show(result: Vector) -> list:
        result = series.take(result, labels.order(result.labels))
        return [labels.to_dicts(result.labels), np.where(result.present, result.values, -1).round(12).tolist()]

    assert show(aggregations.finish(name, received, *how)) == show(aggregations.aggregate(name, vector, *how))


def test_a_quantile_at_an_exact_rank_ignores_an_infinite_neighbor() -> None:
    data = [({"__name__": "m", "n": str(n)}, {0: value}) for n, value in enumerate((-np.inf, 1.0, np.inf))]
    assert [at(f"quantile({share}, m)", data)[""] for share in (0, 0.5, 1)] == [-np.inf, 1, np.inf]


def test_the_type_and_the_unit_are_left_out_like_the_name() -> None:
    data = [({"__name__": "m", "__type__": "gauge", "__unit__": "s", "n": "1"}, {0: 3.0})]
    assert at("sum without (n) (m)", data) == {"": 3}
    assert at("(m + 1) * m", data) == {"n=1": 12}
    assert at('absent(m{__type__="counter", n="2"})', data) == {"n=2": 1}
