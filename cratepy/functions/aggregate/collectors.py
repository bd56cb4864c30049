"""Computes aggregates in Python from the values of one group, for the cases that the engine cannot compute.

A collector takes one list per argument, with that argument's values in the group (including NULLs, after FILTER), and
returns the SQL value. The functions follow CrateDB's, except that percentile (a t-digest estimate there) and
hyperloglog_distinct are exact.
"""

from __future__ import annotations

import collections
import decimal
import itertools
import math
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from cratepy.errors import NumericOverflow, SQLParseError
from cratepy.functions.scalar.numbers.arithmetic import decimal_quotient, truncated_division
from cratepy.types import intervals
from cratepy.types.casts import to_document_value, to_json_value
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.ordering import equality_key, order_key
from cratepy.types.values import DECIMAL_CONTEXT, decimal_of, exact_sum, numeric_text

Collector = Callable[..., Any]
Types = tuple[DataType, ...]
_TOPK_DEFAULT: Final = 8
_TOPK_LIMIT_MAX: Final = 5_000
#: The smallest and the largest precision of hyperloglog_distinct.
PRECISIONS: Final = (4, 18)


def _drop_nulls(values: list[Any]) -> list[Any]:
    return [value for value in values if value is not None]


def _as_floats(values: list[Any]) -> list[float]:
    """Return the non-NULL values as floats."""
    return [float(value) for value in values if value is not None]


def _first_constant(values: list[Any]) -> Any:
    """Return the value of an argument that is the same in every row, such as a fraction, or None if
    there are no rows.
    """
    return next(iter(values), None)


def _group_equal_values(values: list[Any], data_type: DataType) -> dict[Any, list[Any]]:
    """Group values that are equal in SQL, keeping the order of first appearance."""
    groups: dict[Any, list[Any]] = {}
    for value in values:
        groups.setdefault(equality_key(value, data_type), []).append(value)
    return groups


def _any_value(_types: Types, _result: DataType) -> Collector:
    """Return a collector that picks the first non-NULL value of a group."""
    return lambda values: next(iter(_drop_nulls(values)), None)


def _array_agg(_types: Types, _result: DataType) -> Collector:
    """Return a collector that keeps all values of a group, including NULLs."""
    return lambda values: values


def _collect_set(types: Types, _result: DataType) -> Collector:
    """Return a collector that lists the distinct non-NULL values of a group."""
    return lambda values: [group[0] for group in _group_equal_values(_drop_nulls(values), types[0]).values()]


def _merge_sets(types: Types, result: DataType) -> Collector:
    """Return the collector that unites partial ``collect_set`` results."""
    element = result.element
    assert element is not None
    collect = _collect_set((element,), result)
    return lambda sets: collect([value for value_set in sets for value in value_set or []])


def _string_agg(_types: Types, _result: DataType) -> Collector:
    """Return a collector that joins the non-NULL strings of a group with their separators."""

    def string_agg(values: list[Any], separators: list[Any]) -> str | None:
        parts: list[str] = []
        for value, separator in zip(values, separators, strict=False):
            if value is None:
                continue
            if parts:
                parts.append(separator or "")
            parts.append(value)
        return "".join(parts) if parts else None

    return string_agg


def _count(types: Types, _result: DataType) -> Collector:
    """Return the collector that counts non-NULL values, for types that the engine cannot compare."""
    return lambda values: len(_drop_nulls(values))


def _min_max(choose: Callable[..., Any]) -> Callable[[Types, DataType], Collector]:
    """Return a collector factory for ``min`` or ``max``, whichever ``choose`` is."""

    def make(types: Types, _result: DataType) -> Collector:
        return lambda values: choose(_drop_nulls(values), key=lambda value: order_key(value, types[0]), default=None)

    return make


def _min_max_by(choose: Callable[..., Any]) -> Callable[[Types, DataType], Collector]:
    """Return a collector factory for ``min_by`` or ``max_by``. ``choose`` is ``min`` or ``max``."""

    def make(types: Types, _result: DataType) -> Collector:
        def extreme_by(values: list[Any], keys: list[Any]) -> Any:
            pairs = [(value, key) for value, key in zip(values, keys, strict=False) if key is not None]
            best = choose(pairs, key=lambda pair: order_key(pair[1], types[1]), default=(None, None))
            return best[0]

        return extreme_by

    return make


def _sum(_types: Types, result: DataType) -> Collector:
    """Return the collector that sums numerics or intervals."""

    def sum_numerics(values: list[Any]) -> Any:
        present = _drop_nulls(values)
        return numeric_text(exact_sum(present)) if present else None

    if result.kind == TypeKind.NUMERIC:
        return sum_numerics
    assert result.kind == TypeKind.INTERVAL
    return partial(_sum_intervals, "sum")


def _sum_intervals(function: str, values: list[Any]) -> Any:
    present = _drop_nulls(values)
    totals = map(sum, zip(*map(intervals.unpack, present), strict=True))
    return finish_interval_sum(function, len(present), *totals) if present else None


def finish_interval_sum(function: str, count: int, months: int, days: int, micros: int) -> intervals.Interval:
    """Return the sum or the average of ``count`` intervals, given the totals of their fields."""
    if function == "avg":
        length = intervals.length_micros(intervals.pack(months, days, micros))
        return intervals.make_interval(0, 0, truncated_division(length, count))
    return (intervals.make_interval if function == "sum" else intervals.keep_hours)(months, days, micros)


def _average(types: Types, result: DataType) -> Collector:
    """Return the collector that averages numerics or intervals."""

    def average(values: list[Any]) -> Any:
        present = _drop_nulls(values)
        return numeric_text(decimal_quotient(exact_sum(present), decimal_of(len(present)))) if present else None

    return average if result.kind == TypeKind.NUMERIC else partial(_sum_intervals, "avg")


def _dispersion(*, is_sample: bool, is_root: bool) -> Callable[[Types, DataType], Collector]:
    """Return a collector factory for the variance or, with ``is_root``, the standard deviation."""

    def make(types: Types, result: DataType) -> Collector:
        def spread(values: list[Any]) -> Any:
            present = [decimal_of(value) for value in _drop_nulls(values)]
            divisor = len(present) - is_sample
            if divisor < 1:
                return None
            with decimal.localcontext(DECIMAL_CONTEXT):
                mean = sum(present, decimal.Decimal(0)) / len(present)
                variance = sum(((value - mean) ** 2 for value in present), decimal.Decimal(0)) / divisor
                answer = variance.sqrt() if is_root else variance
            if result.kind == TypeKind.NUMERIC:
                return numeric_text(decimal.Context(prec=34).plus(answer))
            return float(answer)

        return spread

    return make


def _geometric_mean(_types: Types, _result: DataType) -> Collector:
    """Return a collector that computes the geometric mean of a group's non-NULL values."""

    def geometric_mean(values: list[Any]) -> float | None:
        present = _as_floats(values)
        if not present:
            return None
        try:
            return math.exp(math.fsum(map(_logarithm, present)) / len(present))
        except ValueError:  # both +infinity and -infinity occur
            return math.nan

    return geometric_mean


def _logarithm(value: float) -> float:
    """Return the natural logarithm as in IEEE 754: minus infinity for 0, and NaN for a negative number."""
    if value == 0:
        return -math.inf
    return math.log(value) if value > 0 else math.nan


def check_fraction(fraction: float) -> None:
    """Raise SQLParseError unless the percentile fraction is between 0 and 1."""
    if not 0 <= fraction <= 1:
        raise SQLParseError(f"q should be in [0,1], got {fraction}")


def percentile_fractions(wanted: Any) -> list[float]:
    """Return the second argument of ``percentile`` as a list of fractions.

    Raise SQLParseError if it is empty or has NULL.
    """
    fractions = wanted if isinstance(wanted, list) else [wanted]
    if not fractions or any(fraction is None for fraction in fractions):
        raise SQLParseError("no fraction value specified")
    return fractions


def _quantile(ordered: list[Any], fraction: float) -> Any:
    """Return the element at the given fraction of a sorted list, without interpolating.

    A number is returned as a float. Raise SQLParseError unless the fraction is between 0 and 1.
    """
    check_fraction(fraction)
    found = ordered[min(int(fraction * len(ordered)), len(ordered) - 1)]
    return found if isinstance(found, list) else float(found)


def _nan_last(number: float) -> tuple[bool, float]:
    """Return a sort key that puts NaN after all numbers."""
    return math.isnan(number), number


def _percentile(types: Types, _result: DataType) -> Collector:
    """Return a collector that computes one percentile, or a list of them, by sorting the group."""
    order = intervals.length_micros if types[0].kind == TypeKind.INTERVAL else _nan_last
    present: Callable[[list[Any]], list[Any]] = _as_floats if types[0].kind == TypeKind.NUMERIC else _drop_nulls

    def percentile(values: list[Any], fractions: list[Any], _compression: list[Any] | None = None) -> Any:
        ordered = sorted(present(values), key=order)
        wanted = _first_constant(fractions)
        if not ordered:
            return None
        found = [_quantile(ordered, fraction) for fraction in percentile_fractions(wanted)]
        return found if isinstance(wanted, list) else found[0]

    return percentile


def _median(types: Types, _result: DataType) -> Collector:
    """Return a collector that computes the median of a group's non-NULL values."""
    present: Callable[[list[Any]], list[Any]] = _as_floats if types[0].kind == TypeKind.NUMERIC else _drop_nulls

    def median(values: list[Any]) -> float | None:
        ordered = sorted(present(values), key=_nan_last)
        if not ordered:
            return None
        half, odd = divmod(len(ordered), 2)
        return float(ordered[half]) if odd else (ordered[half - 1] + ordered[half]) / 2

    return median


def check_ordered_set_fractions(wanted: Any) -> list[float | None]:
    """Return the fractions of ``percentile_cont`` or ``percentile_disc`` as a list.

    Raise unless they are from 0 to 1.
    """
    fractions: list[float | None] = wanted if isinstance(wanted, list) else [wanted]
    for fraction in fractions:
        if fraction is not None and not 0 <= fraction <= 1:
            raise NumericOverflow(f"percentile value {fraction:g} is not between 0 and 1")
    return fractions


def _ordered_percentile(pick: Callable[[list[Any], float], Any]) -> Callable[[Types, DataType], Collector]:
    """Return a collector factory for a percentile that ``pick`` takes from the sorted values of a group."""

    def make(types: Types, _result: DataType) -> Collector:
        def percentile(values: list[Any], fractions: list[Any], is_descending: list[Any]) -> Any:
            wanted = _first_constant(fractions)
            checked = check_ordered_set_fractions(wanted)
            ordered = sorted(_drop_nulls(values), key=lambda value: order_key(value, types[0]))
            if not ordered:
                return None
            if _first_constant(is_descending):
                ordered.reverse()
            found = [None if fraction is None else pick(ordered, fraction) for fraction in checked]
            return found if isinstance(wanted, list) else found[0]

        return percentile

    return make


def _pick_discrete(ordered: list[Any], fraction: float) -> Any:
    """Return the first of the sorted values at which the given fraction of them is reached."""
    return ordered[max(math.ceil(fraction * len(ordered)) - 1, 0)]


def interpolate(ordered: list[Any], fraction: float) -> Any:
    """Return the float or interval at a fraction of the way from the first of the sorted values to the last."""
    position = fraction * (len(ordered) - 1)
    low, high, share = ordered[math.floor(position)], ordered[math.ceil(position)], position % 1
    if not share:
        return low
    if isinstance(low, list):
        distance = intervals.length_micros(high) - intervals.length_micros(low)
        return intervals.add(low, intervals.make_interval(0, 0, round(share * distance)))
    return low + share * (high - low)


def _mode(types: Types, _result: DataType) -> Collector:
    """Return a collector that finds the most frequent value of a group, and the first in order if there are several."""

    def mode(values: list[Any], is_descending: list[Any]) -> Any:
        ordered = sorted(_drop_nulls(values), key=lambda value: order_key(value, types[0]))
        runs = [list(run) for _, run in itertools.groupby(ordered, key=lambda value: order_key(value, types[0]))]
        return max(reversed(runs) if _first_constant(is_descending) else runs, key=len, default=[None])[0]

    return mode


def _distinct_count(types: Types, _result: DataType) -> Collector:
    """Return the collector for hyperloglog_distinct, which counts distinct values exactly."""

    def distinct_count(values: list[Any], precisions: list[Any] | None = None) -> int:
        precision = _first_constant(precisions or [])
        if precision is not None and not PRECISIONS[0] <= precision <= PRECISIONS[1]:
            raise SQLParseError(f"precision must be >= {PRECISIONS[0]} and <= {PRECISIONS[1]}")
        return len(_group_equal_values(_drop_nulls(values), types[0]))

    return distinct_count


def topk_limit(limit: int | None = _TOPK_DEFAULT, capacity: int | None = None) -> int:
    """Return how many of the most frequent values ``topk`` reports. Raise SQLParseError for an invalid argument."""
    if limit is None or not 0 < limit <= _TOPK_LIMIT_MAX:
        raise SQLParseError(f"Limit parameter for topk must be between 0 and 10_000. Got: {limit}")
    if capacity is not None and (capacity < 1 or capacity & (capacity - 1)):
        raise SQLParseError(f"Capacity parameter must be a positive integer-power of 2. Got: {capacity}")
    return limit


def _topk(types: Types, _result: DataType) -> Collector:
    """Return a collector that reports the most frequent values of a group with their exact counts."""

    def topk(values: list[Any], limits: list[Any] | None = None, capacities: list[Any] | None = None) -> Any:
        limit = topk_limit(*(_first_constant(given) for given in (limits, capacities) if given is not None))
        groups = _group_equal_values(_drop_nulls(values), types[0])
        if not groups:
            return {}
        counts = collections.Counter({key: len(group) for key, group in groups.items()})
        frequencies = [
            {
                "item": format_topk_item(groups[key][0], types[0]),
                "estimate": count,
                "lower_bound": count,
                "upper_bound": count,
            }
            for key, count in counts.most_common(limit)
        ]
        return {"maximum_error": 0, "frequencies": frequencies}

    return topk


def format_topk_item(value: Any, data_type: DataType) -> Any:
    """Convert a value to its form in the result of ``topk``: a numeric becomes a float, the rest is as in objects."""
    if data_type.kind == TypeKind.NUMERIC:
        return float(value)
    return to_document_value(value, data_type)


def _lttb(types: Types, _result: DataType) -> Collector:
    """Return the collector that downsamples a time series with Largest-Triangle-Three-Buckets (Steinarsson 2013)."""

    def lttb(times: list[Any], heights: list[Any], limits: list[Any]) -> Any:
        pairs = [(x, y) for x, y in zip(times, heights, strict=False) if x is not None and y is not None]
        points = sorted(pairs, key=lambda point: point[0])
        if not points:
            return None
        limit = _first_constant(limits)
        if limit is None or limit < 1:
            raise SQLParseError("lttb needs a positive number of points")
        chosen = points if limit >= len(points) else _largest_triangles(points, limit)
        return {"x": [to_json_value(x, types[0]) for x, _ in chosen], "y": [y for _, y in chosen]}

    return lttb


def _largest_triangles(points: list[tuple[Any, Any]], limit: int) -> list[tuple[Any, Any]]:
    """Pick about ``limit`` of the sorted points, including both ends, that preserve the shape of the line."""
    chosen = [points[0]]
    buckets = max(limit - 2, 0)
    size = (len(points) - 2) / buckets if buckets else 0.0
    for bucket in range(buckets):
        start, end = int(bucket * size) + 1, int((bucket + 1) * size) + 1
        following = points[end : min(int((bucket + 2) * size) + 1, len(points))] or points[-1:]
        mean_x = sum(x for x, _ in following) / len(following)
        mean_y = sum(y for _, y in following) / len(following)
        last_x, last_y = chosen[-1]

        def area(
            point: tuple[Any, Any], x: float = mean_x, y: float = mean_y, at: tuple[Any, Any] = (last_x, last_y)
        ) -> float:
            return abs((at[0] - x) * (point[1] - at[1]) - (at[0] - point[0]) * (y - at[1]))

        chosen.append(max(points[start:end], key=area))
    return [*chosen, points[-1]]


_COLLECTOR_FACTORIES: Final[dict[str, Callable[[Types, DataType], Collector]]] = {
    "any_value": _any_value,
    "array_agg": _array_agg,
    "collect_set": _collect_set,
    "_merge_sets": _merge_sets,
    "string_agg": _string_agg,
    "count": _count,
    "min": _min_max(min),
    "max": _min_max(max),
    "min_by": _min_max_by(min),
    "max_by": _min_max_by(max),
    "sum": _sum,
    "_postgres_sum": lambda _types, _result: partial(_sum_intervals, "_postgres_sum"),
    "avg": _average,
    "variance": _dispersion(is_sample=False, is_root=False),
    "var_samp": _dispersion(is_sample=True, is_root=False),
    "stddev_pop": _dispersion(is_sample=False, is_root=True),
    "stddev_samp": _dispersion(is_sample=True, is_root=True),
    "geometric_mean": _geometric_mean,
    "percentile": _percentile,
    "median": _median,
    "percentile_cont": _ordered_percentile(interpolate),
    "percentile_disc": _ordered_percentile(_pick_discrete),
    "mode": _mode,
    "hyperloglog_distinct": _distinct_count,
    "topk": _topk,
    "lttb": _lttb,
}


def make_collector(name: str, types: Types, result: DataType) -> Collector:
    """Return the Python implementation of the aggregate ``name`` for these argument and result types."""
    return _COLLECTOR_FACTORIES[name](types, result)
