"""Computes the most common functions and casts with NumPy, above all those that the engine has built in.

An operation takes a vector for each argument. It returns None to leave the batch to the function's Arrow kernel or row
function, which it does whenever a row may fail.

For example, NumPy would let the integer ``2147483647 + 1`` wrap around, so ``_apply_checked`` returns None for that
batch. Start at ``find_operation``.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial, reduce
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.execution.rows.arrays.ordering import to_ordinals
from cratepy.execution.rows.arrays.vectors import (
    DTYPES,
    NUMBER_KINDS,
    Vector,
    both,
    choose,
    flatten_strings,
    from_array,
    to_array,
)
from cratepy.functions.aggregate.aggregates import NATIVE_ORDER
from cratepy.functions.evaluate import row_function
from cratepy.functions.scalar.engine_casts import native_cast
from cratepy.functions.scalar.time.datetime_kernels import TICKS_MAX, interval_fields, map_by_day
from cratepy.model.plan.expressions import Call, Cast
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import DOUBLE, FLOAT_KINDS, DataType, TypeKind
from cratepy.types.sortable_numbers import encode_sortable

Operation = Callable[..., Vector | None]

_COMPARISONS: Final[dict[str, np.ufunc]] = {
    "op_=": np.equal,
    "op_<>": np.not_equal,
    "op_<": np.less,
    "op_<=": np.less_equal,
    "op_>": np.greater,
    "op_>=": np.greater_equal,
}
_RING_OPERATIONS: Final[dict[str, np.ufunc]] = {
    "op_+": np.add,
    "op_-": np.subtract,
    "op_*": np.multiply,
    "op_negate": np.negative,
    "abs": np.absolute,
}
_FLOAT_OPERATIONS: Final[dict[str, np.ufunc]] = {
    **_RING_OPERATIONS,
    "op_/": np.divide,
    "op_%": np.fmod,
    "mod": np.fmod,
    "_postgres_floor": np.floor,
    "_postgres_ceil": np.ceil,
}
#: For each field of the time of day, the seconds of its unit and the number of its values.
_CLOCK_FIELDS: Final = {"extract_hour": (3_600, 24), "extract_minute": (60, 60), "extract_second": (1, 60)}
_CALENDAR_FIELDS: Final = frozenset(
    f"extract_{field}" for field in ("year", "quarter", "month", "week", "day", "day_of_year")
)
#: The row function of a calendar field is called once for each day, if the times span at most this many.
_DAYS_MAX: Final = 400
#: Arrow turns a LIKE pattern into a regular expression, whose size is limited.
_LIKE_CHARS_MAX: Final = 256


def find_operation(call: Call) -> Operation | None:
    """Return the operation of a function for the call's types, or None if there is none."""
    name, types, result = call.function, [argument.type for argument in call.arguments], call.type
    if name == "op_isnull":
        return lambda value: Vector(~value.valid_mask())
    if not types or any(data_type.kind == TypeKind.UNDEFINED for data_type in types):
        return None
    first = types[0]
    if name in ("op_+", "op_-") and first == result and result.is_timestamp and types[1].kind == TypeKind.INTERVAL:
        return partial(_shift_times, 1 if name == "op_+" else -1, result)
    if any(arrow_type(data_type) != arrow_type(first) or data_type.kind not in NATIVE_ORDER for data_type in types):
        return None
    match name:
        case "op_not":
            return lambda value: Vector(~value.values, value.is_valid)
        case "op_is_true" | "ignore3vl":
            return lambda value: Vector(value.true_mask())
        case "op_is_false":
            return lambda value: Vector(~value.values & value.valid_mask())
        case "op_like" if len(types) == 2 and first.kind is TypeKind.TEXT:
            return _match_like
        case _ if first.kind == TypeKind.CHARACTER:
            return None
        case _ if name in _COMPARISONS:
            return partial(compare, _COMPARISONS[name])
        case "op_is_distinct_from":
            return lambda left, right: Vector(~_are_same(left, right))
        case "op_is_not_distinct_from":
            return lambda left, right: Vector(_are_same(left, right))
        case "nullif" if arrow_type(result) == arrow_type(first):
            return lambda left, right: left.only_where(~compare(np.equal, left, right).true_mask())
        case "greatest" | "least" if arrow_type(result) == arrow_type(first):
            return lambda *values: reduce(partial(_pick, np.greater if name == "greatest" else np.less), values)
        case _ if name in _CLOCK_FIELDS and first.is_timestamp and result.kind == TypeKind.INTEGER:
            seconds, count = _CLOCK_FIELDS[name]
            return partial(_extract_clock_field, seconds * first.unit.per_second, count)
        case _ if name in _CALENDAR_FIELDS and first.is_timestamp and result.kind == TypeKind.INTEGER:
            return partial(_extract_calendar_field, row_function(name, (first,), result), first)
    return _find_arithmetic(name, result) if first.kind == result.kind and first.kind in DTYPES else None


def _find_arithmetic(name: str, result: DataType) -> Operation | None:
    """Return the operation of a function whose arguments have the type of its result."""
    if result.kind in FLOAT_KINDS:
        return partial(_apply, _FLOAT_OPERATIONS[name]) if name in _FLOAT_OPERATIONS else None
    if result.kind == TypeKind.BOOLEAN or result.has_micros:
        return None
    if name in _RING_OPERATIONS:
        return partial(_apply_checked, _RING_OPERATIONS[name])
    return partial(_divide, wants_remainder=name != "op_/") if name in ("op_/", "op_%", "mod") else None


def _apply(function: np.ufunc, first: Vector, second: Vector | None = None) -> Vector:
    if second is None:
        return Vector(function(first.values), first.is_valid)
    return Vector(function(first.values, second.values), both(first.is_valid, second.is_valid))


def _apply_checked(function: np.ufunc, *arguments: Vector) -> Vector | None:
    """Compute with integers, unless the same computation with doubles comes near the end of their range."""
    estimates = function(*[argument.values for argument in arguments], dtype=np.float64)
    limit = min(2 ** (8 * arguments[0].values.itemsize - 1) - 1, 2**63 - 2**20)
    return _apply(function, *arguments) if np.abs(estimates).max(initial=0) <= limit else None


def _divide(left: Vector, right: Vector, *, wants_remainder: bool) -> Vector | None:
    """Divide integers, truncating towards zero."""
    is_valid, dividends = both(left.is_valid, right.is_valid), left.values
    divisors = right.values if is_valid is None else np.where(is_valid, right.values, 1)
    if not divisors.all() or dividends.min(initial=0) == -(2 ** (8 * dividends.itemsize - 1)):
        return None
    remainders = np.fmod(dividends, divisors)
    return Vector(remainders if wants_remainder else (dividends - remainders) // divisors, is_valid)


def compare(function: np.ufunc, left: Vector, right: Vector) -> Vector:
    """Compare two vectors of one ordered type as SQL does."""
    first, second = left.values, right.values
    if left.dictionary is not None and len(first):
        kind, constant = left.dictionary.type, right.dictionary
        is_constant = constant is not None and len(constant) == 1
        other = flatten_strings(constant)[0] if is_constant else flatten_strings(to_array(right, kind))
        # Arrow's comparisons have the names of NumPy's.
        found = getattr(pc, function.__name__)(flatten_strings(to_array(left, kind)), other)
        return Vector(from_array(found).values, both(left.is_valid, right.is_valid))
    if first.dtype.kind == "f" and np.isnan(first - second).any():
        # In SQL, unlike in NumPy, NaN equals itself and is greater than every number.
        first, second = to_ordinals(left), to_ordinals(right)
    return Vector(function(first, second), both(left.is_valid, right.is_valid))


def _are_same(left: Vector, right: Vector) -> np.ndarray:
    are_same: np.ndarray = compare(np.equal, left, right).true_mask() | ~(left.valid_mask() | right.valid_mask())
    return are_same


def _pick(is_better: np.ufunc, best: Vector, other: Vector) -> Vector:
    """Return the better value of each row, ignoring NULLs."""
    return choose(compare(is_better, other, best).true_mask() | ~best.valid_mask(), other, best)


def _match_like(texts: Vector, patterns: Vector) -> Vector | None:
    """Match strings against one short pattern without escapes."""
    assert patterns.dictionary is not None
    pattern = patterns.dictionary[0].as_py() if len(patterns.dictionary) == 1 else None
    if pattern is None or "\\" in pattern or len(pattern) > _LIKE_CHARS_MAX:
        return None
    found = from_array(pc.match_like(flatten_strings(to_array(texts, pa.string_view())), pattern))
    return Vector(found.values, both(found.is_valid, patterns.is_valid))


def _shift_times(sign: int, result: DataType, times: Vector, intervals: Vector) -> Vector | None:
    """Add or subtract one interval of days and whole ticks."""
    assert intervals.dictionary is not None
    if len(intervals.dictionary) > 1:
        return None
    months, days, micros = (int(field[0]) for field in interval_fields(intervals.dictionary))
    ticks, rest = divmod(micros, result.unit.micros)
    ticks += days * result.unit.per_day
    if months or rest or max(abs(ticks), _find_magnitude(times.values)) >= TICKS_MAX:
        return None
    return Vector(times.values + sign * ticks, both(times.is_valid, intervals.is_valid))


def _find_magnitude(numbers: np.ndarray) -> int:
    return max(-int(numbers.min(initial=0)), int(numbers.max(initial=0)))


def _extract_clock_field(ticks: int, count: int, times: Vector) -> Vector:
    return Vector((times.values // ticks % count).astype(np.int32), times.is_valid)


def _extract_calendar_field(extract: Callable[[int], Any], kind: DataType, times: Vector) -> Vector | None:
    ticks = times.values
    if not len(ticks) or int(ticks.max()) - int(ticks.min()) > _DAYS_MAX * kind.unit.per_day:
        return None
    return Vector(map_by_day(extract, ticks, kind.unit).astype(np.int32), times.is_valid)


def find_cast_operation(cast: Cast) -> Operation | None:
    """Return the operation of a cast that cannot fail and that the engine has built in, or None for any other."""
    source, target = cast.argument.type, cast.type
    template = native_cast("{0}", source, target)
    if template == "{0}" and arrow_type(source) == arrow_type(target):
        return lambda value: value
    is_exact = template is not None or (source.kind in FLOAT_KINDS and target == DOUBLE)
    if is_exact and source.kind in DTYPES and {source.kind, target.kind} <= NUMBER_KINDS and target.kind in DTYPES:
        dtype = DTYPES[target.kind]
        return lambda value: Vector(value.values.astype(dtype, copy=False), value.is_valid)
    return None


def round_to_numerics(digits: int, numbers: Vector) -> Vector | None:
    """Compute ``round(x::numeric, digits)`` for doubles, if the results have at most 14 digits.

    The cast gives the shortest decimal that identifies a double. That is at least the halfway point between two results
    exactly if the double is at least the double of that point, because the point has at most 15 digits.
    """
    scale, magnitudes = 10.0**digits, np.abs(numbers.values)
    whole = np.floor(magnitudes * scale)
    if not whole.max(initial=0) < 1e14:
        return None
    whole += magnitudes >= (whole + 0.5) / scale
    texts = map(repr, np.copysign(whole / scale, numbers.values).tolist())
    found = from_array(pa.array(list(map(encode_sortable, texts)), pa.string_view()))
    return found if numbers.is_valid is None else found.only_where(numbers.is_valid)
