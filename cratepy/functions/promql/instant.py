"""Evaluates the PromQL functions whose arguments are instant vectors, scalars and strings.

All *steps* (evaluation times) of a query are computed at once: a vector is a matrix of series by steps, and a scalar
has a value for each step. For ``abs(x)``, ``call`` applies ``np.abs`` to the matrix and drops the metric's name.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import numpy as np

from cratepy.errors import UnsupportedFeature
from cratepy.functions.promql import classic_buckets, label_functions, native_buckets, ranking, series
from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.arrays import Floats, Indexes, chunks
from cratepy.functions.promql.histograms import COUNT, SUM
from cratepy.functions.promql.labels import Labels
from cratepy.functions.promql.series import Context, Scalar, Steps, Vector

_DAY_SECONDS: Final = 86_400


def _round(values: Floats, nearest: Scalar | float = 1.0) -> Floats:
    """Round to a multiple, and ties upwards."""
    inverse = 1 / nearest
    return np.floor(values * inverse + 0.5) / inverse


def _at_most(values: Floats, limit: Scalar) -> Floats:
    """Return the smaller of each pair. As in Go, that is -Inf even beside NaN."""
    return np.where((values == -np.inf) | (limit == -np.inf), -np.inf, np.minimum(values, limit))


def _at_least(values: Floats, limit: Scalar) -> Floats:
    return -_at_most(-values, -limit)


#: The functions of each value, and perhaps of scalars.
_MATH: Final[Mapping[str, Callable[..., Floats]]] = {
    "abs": np.abs,
    "ceil": np.ceil,
    "floor": np.floor,
    "round": _round,
    "sgn": lambda values: np.where(values == 0, values, np.sign(values)),
    "clamp": lambda values, low, high: _at_least(_at_most(values, high), low),
    "clamp_min": _at_least,
    "clamp_max": _at_most,
    "sqrt": np.sqrt,
    "exp": np.exp,
    "ln": np.log,
    "log2": np.log2,
    "log10": np.log10,
    "sin": np.sin,
    "cos": np.cos,
    "tan": np.tan,
    "asin": np.arcsin,
    "acos": np.arccos,
    "atan": np.arctan,
    "sinh": np.sinh,
    "cosh": np.cosh,
    "tanh": np.tanh,
    "asinh": np.arcsinh,
    "acosh": np.arccosh,
    "atanh": np.arctanh,
    "rad": np.radians,
    "deg": np.degrees,
}


def _count(seconds: Indexes, unit: str) -> Indexes:
    """Return the whole months ("M") or years ("Y") since 1970."""
    return (seconds // _DAY_SECONDS).astype("M8[D]").astype(f"M8[{unit}]").astype(np.int64)


def _first_day(count: Indexes, unit: str) -> Indexes:
    return count.astype(f"M8[{unit}]").astype("M8[D]").astype(np.int64)


#: The fields of a time in UTC, from its seconds since 1970.
_DATES: Final[Mapping[str, Callable[[Indexes], Indexes]]] = {
    "minute": lambda seconds: seconds // 60 % 60,
    "hour": lambda seconds: seconds // 3600 % 24,
    "day_of_week": lambda seconds: (seconds // _DAY_SECONDS + 4) % 7,
    "day_of_month": lambda seconds: seconds // _DAY_SECONDS - _first_day(_count(seconds, "M"), "M") + 1,
    "day_of_year": lambda seconds: seconds // _DAY_SECONDS - _first_day(_count(seconds, "Y"), "Y") + 1,
    "days_in_month": lambda seconds: _first_day(_count(seconds, "M") + 1, "M") - _first_day(_count(seconds, "M"), "M"),
    "month": lambda seconds: _count(seconds, "M") % 12 + 1,
    "year": lambda seconds: _count(seconds, "Y") + 1970,
}
_HISTOGRAM_FIELDS: Final[Mapping[str, Callable[[Floats], Floats]]] = {
    "histogram_count": lambda fields: fields[COUNT],
    "histogram_sum": lambda fields: fields[SUM],
    "histogram_avg": lambda fields: fields[SUM] / fields[COUNT],
}

#: The functions whose result for a series does not depend on other series, as long as the label sets stay distinct.
SERIES_WISE: Final = frozenset(
    {*_MATH, *_DATES, *_HISTOGRAM_FIELDS, "histogram_stddev", "histogram_stdvar", "timestamp"}
)
INSTANT_FUNCTIONS: Final = SERIES_WISE | {
    "histogram_quantile",
    "histogram_fraction",
    "label_replace",
    "label_join",
    "sort",
    "sort_desc",
    "scalar",
    "vector",
    "time",
    "pi",
}


@np.errstate(all="ignore")
def call(name: str, arguments: Sequence[Any], steps: Steps, context: Context) -> Vector | Scalar:
    """Apply a function to vectors, scalars and strings, whose types the caller has checked.

    Raises UnsupportedFeature for another function, and PromqlEvaluationError.
    """
    context.check()
    named: list[Any] = [name, *arguments]
    match named:
        case ("time",):
            return steps.times / 1000
        case ("pi",):
            return np.full(steps.count, np.pi)
        case "vector", scalar:
            return _to_vector(scalar)
        case "scalar", vector:
            total = np.where(vector.present, vector.values, -0.0).sum(axis=0, initial=-0.0)
            return np.where(vector.present.sum(axis=0) == 1, total, np.nan)
        case "sort" | "sort_desc", vector:
            return _sort(vector, is_descending=name == "sort_desc")
        case "label_replace", vector, target, replacement, source, pattern:
            return label_functions.replace(
                vector, context, target=target, replacement=replacement, source=source, pattern=pattern
            )
        case "label_join", vector, target, separator, *sources:
            return label_functions.join(vector, context, target=target, separator=separator, sources=sources)
        case _:
            return series.drop_name(series.compact(_compute(name, arguments, steps, context)))


def absent(vector: Vector, labels: Mapping[str, str]) -> Vector:
    """Return one series with the given labels, which is 1 at the steps at which the vector is empty."""
    is_empty = ~vector.occupied.any(axis=0, keepdims=True)
    return series.compact(Vector(label_sets.from_dicts([labels]), np.ones(is_empty.shape), is_empty))


def _to_vector(scalar: Scalar) -> Vector:
    return Vector(Labels(1, {}), scalar[None, :], np.ones((1, len(scalar)), np.bool_))


def _sort(vector: Vector, *, is_descending: bool) -> Vector:
    """Order the floats of a single step. The series of a range query are always ordered by their labels."""
    floats = series.compact(Vector(vector.labels, vector.values, vector.present))
    if floats.step_count != 1:
        return floats
    rows = label_sets.order(floats.labels)
    keys = ranking.sort_keys(floats.values[rows, 0], floats.present[rows, 0], is_descending=is_descending)
    return series.take(floats, rows[np.argsort(keys, kind="stable")])


def _compute(name: str, arguments: Sequence[Any], steps: Steps, context: Context) -> Vector:
    """Apply one of the functions that drop the metric's name, without dropping it yet."""
    named: list[Any] = [name, *arguments]
    match named:
        case "clamp", vector, low, high:
            return series.restrict(_map(vector, _MATH[name], (low, high), context), ~(high < low))
        case _, vector, *scalars if name in _MATH:
            return _map(vector, _MATH[name], scalars, context)
        case _ if name in _DATES:
            vector = arguments[0] if arguments else _to_vector(steps.times / 1000)
            return _map(vector, lambda values: _DATES[name](_to_seconds(values)), (), context)
        case "timestamp", vector:
            return Vector(vector.labels, np.tile(steps.times / 1000, (vector.labels.count, 1)), vector.occupied)
        case _, vector if name in _HISTOGRAM_FIELDS:
            if vector.histograms is None or not len(vector.histograms.table):
                return series.empty_vector(steps.count)
            slots = vector.histograms.slots
            return Vector(vector.labels, _HISTOGRAM_FIELDS[name](vector.histograms.table.fields)[slots], slots >= 0)
        case "histogram_stdvar", vector:
            return native_buckets.evaluate(vector, context, lambda buckets, _: native_buckets.variance(buckets))
        case "histogram_stddev", vector:
            return _map(_compute("histogram_stdvar", arguments, steps, context), np.sqrt, (), context)
        case "histogram_quantile", fractions, vector:
            context.check_quantiles(fractions)
            classic = classic_buckets.quantile(vector, fractions, context)
            return _add_native(
                classic, vector, context, lambda buckets, at: native_buckets.quantile(buckets, fractions[at])
            )
        case "histogram_fraction", lower, upper, vector:
            classic = classic_buckets.fraction(vector, context, lower=lower, upper=upper)
            return _add_native(
                classic,
                vector,
                context,
                lambda buckets, at: native_buckets.fraction(buckets, lower=lower[at], upper=upper[at]),
            )
        case _:
            raise UnsupportedFeature(f"The PromQL function {name} is not supported")


def _map(vector: Vector, function: Callable[..., np.ndarray], scalars: Sequence[Scalar], context: Context) -> Vector:
    """Apply a function to the floats of a vector, and drop its histograms."""
    values = np.empty(vector.values.shape)
    for rows in chunks(len(values), cells_each=vector.step_count):
        context.check()
        values[rows] = function(vector.values[rows], *scalars)
    return Vector(vector.labels, values, vector.present)


def _to_seconds(values: Floats) -> Indexes:
    """Cut off the fractions. NaN and numbers that are too large give the time that Go shows for them on x86-64."""
    is_valid = np.abs(values) < 2.0**63
    return np.where(is_valid, np.where(is_valid, values, 0).astype(np.int64), np.iinfo(np.int64).max)


def _add_native(
    classic: Vector, vector: Vector, context: Context, compute: Callable[[native_buckets.Buckets, Indexes], Floats]
) -> Vector:
    """Add the results for native histograms to those for classic ones. A series that is both at a step has none."""
    if vector.histograms is None:
        return classic
    both = series.concat(
        [classic, series.compact(native_buckets.evaluate(vector, context, compute))], vector.step_count
    )
    ids, firsts = label_sets.group(both.labels)
    # A twin is a native result with the same labels as a classic one, which comes earlier.
    twins = (firsts[ids] != np.arange(len(ids))).nonzero()[0]
    conflicts = np.zeros(both.present.shape, np.bool_)
    conflicts[twins] = conflicts[firsts[ids[twins]]] = both.present[twins] & both.present[firsts[ids[twins]]]
    if conflicts.any():
        metric = series.metric_name(both.labels, int(conflicts.any(axis=1).argmax()))
        context.warn(f"vector contains a mix of classic and native histograms for metric name {metric}")
    return series.merge_rows(series.restrict(both, ~conflicts), ids, firsts)
