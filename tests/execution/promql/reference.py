"""Evaluates a small part of PromQL one step at a time, as its documentation defines it, and draws random queries.

A query is its text and a function from a time and the query's times to a vector. Only integers are computed, so results
are exact: what a smoothed selector interpolates is rounded.
"""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Callable, Mapping
from typing import Any

#: A name, a host and a zone, which is empty if the series has none.
Series = tuple[str, str, str]
#: The samples of each series by time. None is a staleness marker.
Data = Mapping[Series, Mapping[int, float | None]]
Vector = dict[Series, float]
#: The start of a query, its step, and the time from its start to its end.
Times = tuple[int, int, int]
Query = tuple[str, Callable[[int, Times], Vector]]

MINUTE = 60_000
_LOOKBACK = 5 * MINUTE
_RANGES: dict[str, Callable[[Times], int]] = {
    "1m": lambda _: MINUTE,
    "4m": lambda _: 4 * MINUTE,
    "25m": lambda _: 25 * MINUTE,
    "2 * step()": lambda times: 2 * times[1],
    "max_of(range() / 5, 3m)": lambda times: max(times[2] // 5, 3 * MINUTE),
}
_OFFSETS: dict[str, Callable[[Times], int]] = {
    "7m": lambda _: 7 * MINUTE,
    "-3m": lambda _: -3 * MINUTE,
    "-step()": lambda times: -times[1],
    "(range() / 5 + 1m)": lambda times: times[2] // 5 + MINUTE,
}
_OVER_TIME: dict[str, Callable[[list[float]], float]] = {"sum": sum, "max": max, "count": len}
_MATCHERS: dict[str, Callable[[Series], bool]] = {
    "": lambda _: True,
    'host="h1"': lambda one: one[1] == "h1",
    'host=~"h0|h2"': lambda one: one[1] in ("h0", "h2"),
    'host!~"h[01]"': lambda one: one[1] not in ("h0", "h1"),
    'zone=""': lambda one: not one[2],
    'zone=~"z|"': lambda _: True,
    'zone!=""': lambda one: bool(one[2]),
}


def draw_query(chance: random.Random, data: Data, depth: int = 3) -> Query:
    """Return a random query whose result is an instant vector."""
    kind = chance.choice(
        ("selector", "range", "boundaries")
        if depth == 0
        else ("range", "boundaries", "subquery", "aggregate", "aggregate", "scale", "or")
    )
    if kind == "boundaries":
        return draw_boundaries(chance, data)
    if kind in ("selector", "range"):
        return _draw_selector(chance, data, is_range=kind == "range")
    text, inner = draw_query(chance, data, chance.randrange(depth))
    if kind == "subquery":
        return _draw_subquery(chance, text, inner)
    if kind == "scale":
        return f"({text}) * 2", lambda *at: {("", *one[1:]): 2 * value for one, value in inner(*at).items()}
    if kind == "or":
        other_text, other = draw_query(chance, data, 0)

        def unite(*at: Any) -> Vector:
            left = inner(*at)
            return left | {one: value for one, value in other(*at).items() if one[1:] not in {own[1:] for own in left}}

        return f"sum without () (({text}) or {other_text})", lambda *at: {
            ("", *one[1:]): value for one, value in unite(*at).items()
        }
    name = chance.choice(list(_OVER_TIME))

    def aggregate(*at: Any) -> Vector:
        groups: dict[Series, list[float]] = {}
        for one, value in inner(*at).items():
            groups.setdefault(("", "", one[2]), []).append(value)
        return {one: _OVER_TIME[name](values) for one, values in groups.items()}

    return f"{name} by (zone) ({text})", aggregate


def _draw_modifiers(chance: random.Random) -> tuple[str, Callable[[int, Times], int]]:
    offset, is_fixed = chance.choice(("", "", "", *_OFFSETS)), chance.random() < 0.2
    text = (f" offset {offset}" if offset else "") + (" @ start()" if is_fixed else "")
    return text, lambda time, times: (times[0] if is_fixed else time) - (_OFFSETS[offset](times) if offset else 0)


def _draw_selector(chance: random.Random, data: Data, *, is_range: bool) -> Query:
    metric, matchers, function = chance.choice("ab"), chance.choice(list(_MATCHERS)), chance.choice(list(_OVER_TIME))
    length, (modifiers, shift) = chance.choice(list(_RANGES)), _draw_modifiers(chance)

    def evaluate(time: int, times: Times) -> Vector:
        end, found = shift(time, times), {}
        start = end - (_RANGES[length](times) if is_range else _LOOKBACK)
        for one, samples in data.items():
            if one[0] == metric and _MATCHERS[matchers](one):
                seen = [samples[at] for at in sorted(samples) if start < at <= end]
                if values := [value for value in (seen if is_range else seen[-1:]) if value is not None]:
                    found[("", *one[1:]) if is_range else one] = _OVER_TIME[function](values) if is_range else values[0]
        return found

    selector = f"{metric}{{{matchers}}}"
    return f"{function}_over_time({selector}[{length}]{modifiers})" if is_range else selector + modifiers, evaluate


def draw_boundaries(chance: random.Random, data: Data) -> Query:
    """Return a random query with a selector that is anchored or smoothed."""
    function = chance.choice(("", "delta", "increase", "changes", "resets"))
    is_smoothed = not function or (function in ("delta", "increase") and chance.random() < 0.7)
    metric, length, (modifiers, shift) = chance.choice("ab"), chance.choice(list(_RANGES)), _draw_modifiers(chance)

    def evaluate(time: int, times: Times) -> Vector:
        end, found = shift(time, times), {}
        start = end - (_RANGES[length](times) if function else 0)
        for one, samples in data.items():
            near = [
                (at, value)
                for at, value in sorted(samples.items())
                if value is not None and start - _LOOKBACK < at <= end + _LOOKBACK * is_smoothed
            ]
            if (
                one[0] == metric
                and (value := compute_at_boundaries(function, near, start, end, is_smoothed)) is not None
            ):
                found["", *one[1:]] = math.floor(value * 1000 + 0.123)
        return found

    selector = f"{metric}{f'[{length}]' * bool(function)} {'smoothed' if is_smoothed else 'anchored'}{modifiers}"
    return f"floor({function}({selector}) * 1000 + 0.123)", evaluate


def compute_at_boundaries(
    function: str, near: list[tuple[int, float]], start: int, end: int, is_smoothed: bool
) -> float | None:
    """Add up what happens between each two samples, as far as it lies in the range. Without a function, interpolate."""
    if not near or near[0][0] > end or (function and near[-1][0] <= start):
        return None
    total = 0.0 if function else near[0][1]
    for (old_at, old), (new_at, new) in itertools.pairwise(near):
        share: float = start < new_at
        if is_smoothed:
            share = max(0, min(new_at, end) - (max(old_at, start) if function else old_at)) / (new_at - old_at)
        changes = {"increase": new if new < old else new - old, "changes": new != old, "resets": new < old}
        total += share * changes.get(function, new - old)
    return total


def _draw_subquery(chance: random.Random, text: str, inner: Callable[[int, Times], Vector]) -> Query:
    minutes, step, (modifiers, shift) = chance.choice((2, 9)), chance.choice((0, 3, 4)), _draw_modifiers(chance)

    def evaluate(time: int, times: Times) -> Vector:
        end, totals = shift(time, times), dict[Series, float]()
        step_ms, range_ms = (step * MINUTE, minutes * MINUTE) if step else (times[1], times[1] + minutes * MINUTE)
        for at in range(end - end % step_ms, end - range_ms, -step_ms):
            for one, value in inner(at, times).items():
                totals[("", *one[1:])] = totals.get(("", *one[1:]), 0) + value
        return totals

    durations = f"{minutes}m:{step}m" if step else f"step() + {minutes}m:step()"
    return f"sum_over_time(({text})[{durations}]{modifiers})", evaluate
