"""Adds floats as precisely as Prometheus or better, without a loop over the terms.

Prometheus compensates its sums with Kahan's method, which is such a loop. Here the values are cut into slices of bits
that are so short that each slice adds up exactly, even through running totals (Rump, Ogita and Oishi, "Accurate
floating-point summation", 2008). Whole numbers need one slice, and most other data two or three. A huge value therefore
never disturbs a sum that it is not a part of, and the order of the terms does not matter.

For example, ``1e20 + 1 - 1e20`` is 0 in plain floats. In ``exact_sums``, the high slice adds up to 0 and the low slice
to 1, so the result is 1.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

import numpy as np

from cratepy.functions.promql.arrays import Floats, Indexes, Mask, count_before, to_offsets

#: Adds the whole numbers of each window or group.
Adder = Callable[[Floats], Floats]

#: Values are multiplied by this to find the mean of those whose sum is too large for a float.
SHRINK: Final = 2.0**-64
#: Kahan's method is precise unless both the smallest term and the sum are below this share of the terms.
_KAHAN_EXACT_RATIO: Final = 2.0**-50
_MANTISSA_BITS: Final = 53
_LOWEST_EXPONENT: Final = -1074


def exact_sums(values: Floats, add: Adder, *, terms_max: int) -> tuple[Floats, Floats]:
    """Return the sums of windows or groups of at most ``terms_max`` values, and what rounding has cut off each."""
    largest = _magnitude(values)
    if not math.isfinite(largest):
        total, error = exact_sums(np.where(np.isfinite(values), values, 0), add, terms_max=terms_max)
        # NaN counts as both infinities, whose sum is NaN again.
        above = add((~(values < np.inf)).astype(np.float64)) > 0
        below = add((~(values > -np.inf)).astype(np.float64)) > 0
        special = np.where(above, np.inf, 0) + np.where(below, -np.inf, 0)
        return np.where(above | below, special, total), np.where(above | below, 0, error)
    # ``terms_max`` integers of this many bits add up without rounding. Each round cuts that many off the top.
    bits = _MANTISSA_BITS - terms_max.bit_length()
    rest = values
    slices: list[Floats] = []
    while largest or not slices:
        unit = math.ldexp(1, max(math.frexp(largest)[1] - bits, _LOWEST_EXPONENT))
        whole = rest / unit
        slices.append(add(np.trunc(whole, out=whole)) * unit + 0.0)  # No sum is -0.
        whole *= unit
        rest = np.subtract(rest, whole, out=whole)
        largest = _magnitude(rest)
    total, error = slices[0], np.zeros_like(slices[0])
    for term in slices[1:]:
        total, lost = _two_sum(total, term)
        error += lost
    return _two_sum(total, error) if len(slices) > 2 else (total, error)


def _magnitude(values: Floats) -> float:
    return max(float(values.max(initial=0)), -float(values.min(initial=0)))


def _two_sum(left: Floats, right: Floats) -> tuple[Floats, Floats]:
    """Return the rounded sums and their rounding errors (Knuth, "Seminumerical Algorithms", 4.2.2)."""
    total = left + right
    part = total - left
    return total, np.where(np.isfinite(total), (left - (total - part)) + (right - part), 0)


def window_sums(values: Floats, starts: Indexes, ends: Indexes) -> Floats:
    """Return the sum of ``values[start:end]`` for each window, at a cost that does not depend on its width."""

    def add(whole: Floats) -> Floats:
        # A running total may wrap around, which leaves the differences right.
        totals = to_offsets(whole.astype(np.int64))
        return (totals.take(ends) - totals.take(starts)).astype(np.float64)

    return exact_sums(values, add, terms_max=int((ends - starts).max(initial=1)))[0]


def cancelling_windows(values: Floats, starts: Indexes, ends: Indexes, totals: Floats) -> Mask | None:
    """Return the windows in which huge terms cancel out, so that Kahan's method does not find their exact sum."""
    if not (values < 0).any() or not (values > 0).any():
        return None
    sizes = np.where(np.isfinite(values), np.abs(values), 0)
    if sizes.min(initial=np.inf, where=sizes > 0) >= sizes.max() * _KAHAN_EXACT_RATIO:
        return None
    return np.abs(totals) < window_sums(sizes, starts, ends) * _KAHAN_EXACT_RATIO


def kahan_sums(rows: Floats) -> Floats:
    """Return the sum of each row with the very roundings of Kahan's method in Neumaier's form."""
    running = rows.cumsum(axis=1)
    errors = _two_sum(running[:, :-1], rows[:, 1:])[1]
    result: Floats = running[:, -1] + (errors.cumsum(axis=1)[:, -1] if errors.size else 0)
    return result


def window_counts(flags: Mask, starts: Indexes, ends: Indexes) -> Indexes:
    """Return how many of ``flags[start:end]`` are set for each window."""
    totals = count_before(flags)
    return totals.take(ends) - totals.take(starts)
