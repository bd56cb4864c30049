"""Summarizes lists of floats as Prometheus' manual defines it, with exact fractions instead of rounding."""

from __future__ import annotations

import math
from collections.abc import Callable
from fractions import Fraction


def exact_sum(values: list[float]) -> float:
    special = [value for value in values if not math.isfinite(value)]
    return sum(special) if special else float(sum(map(Fraction, values)))


def exact_mean(values: list[float]) -> float:
    special = [value for value in values if not math.isfinite(value)]
    return sum(special) if special else float(sum(map(Fraction, values)) / len(values))


def extreme(choose: Callable[..., float], values: list[float]) -> float:
    return choose((value for value in values if not math.isnan(value)), default=math.nan)


def variance(values: list[float]) -> float:
    if not all(map(math.isfinite, values)):
        return math.nan
    mean = sum(map(Fraction, values)) / len(values)
    return float(sum((Fraction(value) - mean) ** 2 for value in values) / len(values))


def quantile(fraction: float, values: list[float]) -> float:
    ordered = sorted(values, key=lambda value: (not math.isnan(value), 0 if math.isnan(value) else value))
    lower, weight = divmod(fraction * (len(values) - 1), 1)
    return ordered[int(lower)] * (1 - weight) + ordered[int(lower) + 1] * weight if weight else ordered[int(lower)]
