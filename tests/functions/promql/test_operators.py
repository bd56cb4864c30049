"""Operators match series as a plain loop over each step does, and refuse the same ambiguous matches."""

from __future__ import annotations

import collections
import itertools
import math
import random

import pytest

from cratepy.errors import PromqlEvaluationError
from cratepy.functions.promql.operators import Matching
from cratepy.functions.promql.series import Steps
from tests import effort
from tests.functions.promql.evaluator import STALE, Answer, Series, ask, at

Element = tuple[dict[str, str], float]


class Ambiguous(Exception):
    pass


def _apply(operator: str, left: list[Element], right: list[Element], matching: Matching) -> list[Element]:
    """Apply ``-``, ``>``, ``> bool`` or a set operator at one step, as "Operators" in Prometheus' manual describes."""

    def is_compared(name: str) -> bool:
        return (name in matching.names) == matching.is_on

    def signature(names: dict[str, str]) -> frozenset:
        return frozenset(pair for pair in names.items() if is_compared(pair[0]) and pair[0] != "__name__")

    if operator in ("and", "unless"):
        others = {signature(names) for names, _ in right}
        return [one for one in left if (signature(one[0]) in others) == (operator == "and")]
    if operator == "or":
        return left + _apply("unless", right, left, matching)
    many, one = (right, left) if matching.group == "right" else (left, right)
    partners = {signature(names): (names, value) for names, value in one}
    if many and len(partners) < len(one):
        raise Ambiguous("many-to-many")
    result, seen = [], set()
    for names, value in (element for element in many if signature(element[0]) in partners):
        other_names, other = partners[signature(names)]
        made = {k: v for k, v in names.items() if (matching.group or is_compared(k)) and k not in matching.include}
        made |= {name: other_names[name] for name in matching.include if name in other_names}
        made = {k: v for k, v in made.items() if k != "__name__" or operator == ">"}
        if (key := (signature(names), matching.group and frozenset(made.items()))) in seen:
            raise Ambiguous("multiple matches")
        seen.add(key)
        first, second = (other, value) if matching.group == "right" else (value, other)
        if operator != ">" or first > second:
            result.append((made, {"-": first - second, ">": first, "> bool": float(first > second)}[operator]))
    return result


@pytest.mark.parametrize("seed", effort.seeds(short=4, long=100))
def test_matching_agrees_with_a_loop(seed: int) -> None:
    chance, steps, outcomes = random.Random(seed), Steps(0, 1000, 4), collections.Counter()
    all_sets = [dict(zip("abc", values, strict=True)) for values in itertools.product(("", "1", "2"), repeat=3)]
    for _ in range(80):
        data: list[Series] = []
        for metric in "lr":
            for names in chance.sample(all_sets, chance.choice((0, 2, 4, 8))):
                alive = chance.sample(steps.times.tolist(), chance.choice((1, 1, 3)))
                points = {time: chance.randrange(4) if time in alive else STALE for time in steps.times.tolist()}
                data.append(({"__name__": metric} | {k: v for k, v in names.items() if v}, points))
        operator = chance.choice(("-", "-", ">", "> bool", "and", "or", "unless"))
        group = None if operator.isalpha() else chance.choice((None, "left", "right"))
        names, is_on = tuple(chance.sample("abc", chance.randrange(3))), chance.random() < 0.5
        include = tuple(name for name in "abc" if group and chance.random() < 0.4 and not (is_on and name in names))
        matching = Matching(names, is_on, group, include)
        clauses = f"{'on' if is_on else 'ignoring'} ({', '.join(names)})"
        query = f"l {operator} {clauses} {f'group_{group} ({chr(44).join(include)})' if group else ''} r"
        wanted: Answer = collections.defaultdict(dict)
        try:
            for time in steps.times.tolist():
                sides = ([(n, p[time]) for n, p in data if n["__name__"] == m and p[time] != STALE] for m in "lr")
                for made, value in _apply(operator, *sides, matching):
                    if time in wanted[key := tuple(sorted(made.items()))]:
                        raise Ambiguous("same labelset")
                    wanted[key][time] = value
        except Ambiguous:
            outcomes["refused"] += 1
            with pytest.raises(PromqlEvaluationError):
                ask(query, data, steps)
        else:
            outcomes["filled"] += bool(wanted)
            assert ask(query, data, steps) == wanted, query
    assert outcomes["refused"]
    assert outcomes["filled"]


_DATA: list[Series] = [
    ({"__name__": "one", "job": "a", "__unit__": "s"}, {0: 2}),
    ({"__name__": "two", "job": "a", "n": "1"}, {0: -7}),
    ({"__name__": "two", "job": "a", "n": "2"}, {0: 9}),
]


@pytest.mark.parametrize(
    ("query", "wanted"),
    [
        ("two % 4", {"job=a,n=1": -3, "job=a,n=2": 1}),
        ("0 < two", {"__name__=two,job=a,n=2": 9}),
        ("0 < bool two", {"job=a,n=1": 0, "job=a,n=2": 1}),
        ("-one", {"job=a": -2}),
        ("one atan2 2", {"job=a": math.pi / 4}),
        ("one / 0", {"job=a": math.inf}),
        ("(NaN != bool NaN) + 1 ^ NaN", {"": 2}),
    ],
)
def test_scalars_combine_with_every_series(query: str, wanted: dict[str, float]) -> None:
    assert at(query, _DATA) == wanted


@pytest.mark.parametrize(
    ("query", "message"),
    [
        (
            "one + on (job) two",
            'found duplicate series for the match group {job="a"} on the right hand-side of the operation: '
            '[{__name__="two", job="a", n="2"}, {__name__="two", job="a", n="1"}];many-to-many matching not allowed',
        ),
        ("two == on (job) one", "many-to-one matching must be explicit (group_left/group_right)"),
        ("two + on (job) group_left (n) one", "grouping labels must ensure unique matches"),
    ],
)
def test_an_ambiguous_match_has_the_message_of_prometheus(query: str, message: str) -> None:
    with pytest.raises(PromqlEvaluationError) as caught:
        at(query, _DATA)
    assert message in caught.value.message
