"""Evaluates a small part of PromQL one step at a time, as its documentation defines it, and draws random queries.

A query is its text and a function from a time and the query's start to a vector. Only sums and maximums of integers are
computed, so results are exact.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping

#: A name, a host and a zone, which is empty if the series has none.
Series = tuple[str, str, str]
#: The samples of each series by time. None is a staleness marker.
Data = Mapping[Series, Mapping[int, float | None]]
Vector = dict[Series, float]
Query = tuple[str, Callable[[int, int], Vector]]

MINUTE = 60_000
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
        ("selector", "range") if depth == 0 else ("range", "subquery", "aggregate", "aggregate", "scale", "or")
    )
    if kind in ("selector", "range"):
        return _draw_selector(chance, data, is_range=kind == "range")
    text, inner = draw_query(chance, data, chance.randrange(depth))
    if kind == "subquery":
        return _draw_subquery(chance, text, inner)
    if kind == "scale":
        return f"({text}) * 2", lambda *at: {("", *one[1:]): 2 * value for one, value in inner(*at).items()}
    if kind == "or":
        other_text, other = draw_query(chance, data, 0)

        def unite(*at: int) -> Vector:
            left = inner(*at)
            return left | {one: value for one, value in other(*at).items() if one[1:] not in {own[1:] for own in left}}

        return f"sum without () (({text}) or {other_text})", lambda *at: {
            ("", *one[1:]): value for one, value in unite(*at).items()
        }
    name = chance.choice(list(_OVER_TIME))

    def aggregate(*at: int) -> Vector:
        groups: dict[Series, list[float]] = {}
        for one, value in inner(*at).items():
            groups.setdefault(("", "", one[2]), []).append(value)
        return {one: _OVER_TIME[name](values) for one, values in groups.items()}

    return f"{name} by (zone) ({text})", aggregate


def _draw_modifiers(chance: random.Random) -> tuple[str, Callable[[int, int], int]]:
    offset, is_fixed = chance.choice((0, 0, 7, -3)), chance.random() < 0.2
    text = (f" offset {offset}m" if offset else "") + (" @ start()" if is_fixed else "")
    return text, lambda time, start: (start if is_fixed else time) - offset * MINUTE


def _draw_selector(chance: random.Random, data: Data, *, is_range: bool) -> Query:
    metric, matchers, function = chance.choice("ab"), chance.choice(list(_MATCHERS)), chance.choice(list(_OVER_TIME))
    minutes, (modifiers, shift) = chance.choice((1, 4, 25)) if is_range else 5, _draw_modifiers(chance)

    def evaluate(time: int, start: int) -> Vector:
        end, found = shift(time, start), {}
        for one, samples in data.items():
            if one[0] == metric and _MATCHERS[matchers](one):
                seen = [samples[at] for at in sorted(samples) if end - minutes * MINUTE < at <= end]
                if values := [value for value in (seen if is_range else seen[-1:]) if value is not None]:
                    found[("", *one[1:]) if is_range else one] = _OVER_TIME[function](values) if is_range else values[0]
        return found

    selector = f"{metric}{{{matchers}}}"
    return f"{function}_over_time({selector}[{minutes}m]{modifiers})" if is_range else selector + modifiers, evaluate


def _draw_subquery(chance: random.Random, text: str, inner: Callable[[int, int], Vector]) -> Query:
    minutes, step, (modifiers, shift) = chance.choice((2, 9)), chance.choice((3, 4)), _draw_modifiers(chance)

    def evaluate(time: int, start: int) -> Vector:
        end, totals = shift(time, start), dict[Series, float]()
        for at in range(end - end % (step * MINUTE), end - minutes * MINUTE, -step * MINUTE):
            for one, value in inner(at, start).items():
                totals[("", *one[1:])] = totals.get(("", *one[1:]), 0) + value
        return totals

    return f"sum_over_time(({text})[{minutes}m:{step}m]{modifiers})", evaluate
