"""Keeps the digits of variances and covariances of large, close numbers, such as the milliseconds since 1970.

A double rounds the mean of such numbers by about as much as they differ. Every implementation therefore measures them
from an *origin* that is one of them, which leaves small, exact differences and changes no variance. A partial result
has its mean as such an origin and an offset: ``_origin(x)`` is the least value, and ``_mean_offset(x)`` is the distance
from there to the mean. Earlier versions have only ``avg(x)``, which is used where these two are NULL.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import to_mask, to_numbers
from cratepy.model.plan.expressions import Aggregate, Cast, Expression
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import BIGINT, DOUBLE

DISPERSIONS: Final = frozenset({"variance", "var_samp", "stddev_pop", "stddev_samp"})
COVARIANCES: Final = frozenset({"covar_pop", "covar_samp", "_covariance"})
#: The aggregates whose result stays the same if a constant is added to an argument.
SHIFT_INVARIANT: Final = DISPERSIONS | COVARIANCES | {"corr", "_mean_offset"}
#: The partial aggregates that add digits to a mean. A merge can do without them.
MEAN_REFINEMENTS: Final = ("_origin", "_mean_offset")
#: A double holds any bigint without these bits exactly.
LOW_BITS: Final = 2**11 - 1


def is_mean_refinement(expression: Expression) -> bool:
    return isinstance(expression, Aggregate) and expression.function in MEAN_REFINEMENTS


def keep_bigint(argument: Expression) -> Expression:
    """Return an argument without the implicit cast of a bigint to a double, which would round nanoseconds."""
    match argument:
        case Cast(inner, is_implicit=True) if argument.type == DOUBLE and inner.type == BIGINT:
            return inner
    return argument


def split_numbers(numbers: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return two arrays of doubles whose sum is exactly these numbers. The second is 0 where one double is enough."""
    if numbers.dtype != np.int64:
        return numbers.astype(np.float64), np.zeros(len(numbers))
    high: np.ndarray = numbers.astype(np.float64)
    return high, ((numbers & ~LOW_BITS).astype(np.float64) - high) + (numbers & LOW_BITS)


def find_covariances(first: Any, second: Any, *, is_sample: bool) -> Any:
    """Return the covariance of the two lists of numbers of each group. Pairs with a NULL do not count."""
    is_paired = to_mask(first.flatten().is_valid()) & to_mask(second.flatten().is_valid())
    groups = np.arange(len(first)).repeat(to_numbers(first.value_lengths()))[is_paired]
    counts = np.bincount(groups, minlength=len(first))
    origins = (counts.cumsum() - counts).repeat(counts)

    def find_deviations(lists: Any) -> Any:
        high, low = split_numbers(to_numbers(lists.flatten())[is_paired])
        offsets = (high - high[origins]) + (low - low[origins])
        return offsets - (np.bincount(groups, offsets, len(counts)) / counts).repeat(counts)

    with np.errstate(all="ignore"):
        products = np.bincount(groups, find_deviations(first) * find_deviations(second), len(counts))
        return pa.array(products / (counts - is_sample), mask=counts <= is_sample)


class _Parts:
    """The partial results of each group that have rows. All arguments are list arrays with a list for each group."""

    def __init__(self, counts: Any) -> None:
        sizes = to_numbers(counts.value_lengths().fill_null(0))
        weights = to_numbers(counts.flatten())
        self._group_count, self._is_filled = len(counts), weights > 0
        self.groups = np.arange(len(counts)).repeat(sizes)[self._is_filled]
        self._weights = weights[self._is_filled]
        self.totals = self.add_up(1)

    def read(self, lists: Any) -> np.ndarray:
        return np.asarray(to_numbers(lists.flatten())[self._is_filled])

    def add_up(self, values: Any) -> np.ndarray:
        """Return each group's sum of a value of its parts, which counts once for each of their rows."""
        return np.bincount(self.groups, self._weights * values, minlength=self._group_count)

    def find_deviations(self, averages: Any, origins: Any = None, offsets: Any = None) -> np.ndarray:
        """Return the distance of each part's mean from that of its group."""
        high, low = self.read(averages), np.zeros(len(self.groups))
        if origins is not None:
            is_refined = to_mask(offsets.flatten().is_valid())[self._is_filled]
            high, low = np.where(is_refined, self.read(origins), high), np.where(is_refined, self.read(offsets), low)
        # Measuring from the group's first mean makes the deviations of equal means exactly 0.
        firsts = self.groups.searchsorted(self.groups)
        distances = (high - high[firsts]) + (low - low[firsts])
        return np.asarray(distances - (self.add_up(distances) / self.totals)[self.groups])


def _merge_covariances(
    counts: Any, y_means: Any, x_means: Any, covariances: Any, *refinements: Any, is_sample: bool = False
) -> Any:
    """Merge partial counts, means and population covariances by Chan's formula.

    ``refinements`` are the origins and offsets of y and then of x, or nothing.
    """
    with np.errstate(all="ignore"):
        parts = _Parts(counts)
        y, x = parts.find_deviations(y_means, *refinements[:2]), parts.find_deviations(x_means, *refinements[2:])
        divisors: np.ndarray = parts.totals - is_sample
        return pa.array(parts.add_up(parts.read(covariances) + y * x) / divisors, mask=divisors < 1)


def _merge_variances(counts: Any, means: Any, variances: Any, *refinements: Any, is_sample: bool, is_root: bool) -> Any:
    """Merge partial counts, means and population variances. ``is_root`` gives the standard deviation."""
    merged = _merge_covariances(counts, means, means, variances, *refinements, *refinements, is_sample=is_sample)
    return pc.sqrt(merged) if is_root else merged


def _merge_mean_offsets(counts: Any, origins: Any, offsets: Any) -> Any:
    """Return the distance from the least of each group's origins to its mean."""
    with np.errstate(all="ignore"):
        parts = _Parts(counts)
        known, least = parts.read(origins), np.full(len(counts), np.inf)
        np.minimum.at(least, parts.groups, known)
        distances = known - least[parts.groups] + parts.read(offsets)
        return pa.array(parts.add_up(distances) / parts.totals, mask=parts.totals == 0)


#: The aggregates that merge partial moments. Each takes a list array for each of its arguments.
MOMENT_MERGERS: Final[dict[str, Callable[..., Any]]] = {
    "_merge_covariance": _merge_covariances,
    "_merge_variance": partial(_merge_variances, is_sample=False, is_root=False),
    "_merge_var_samp": partial(_merge_variances, is_sample=True, is_root=False),
    "_merge_stddev_pop": partial(_merge_variances, is_sample=False, is_root=True),
    "_merge_stddev_samp": partial(_merge_variances, is_sample=True, is_root=True),
    "_merge_mean_offset": _merge_mean_offsets,
}
