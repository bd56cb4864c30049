"""Casts Arrow arrays to a scalar type. The registry names one of the ``find_`` functions for each such type.

:mod:`cratepy.types.scalar_casts` defines what a cast means, and its errors. A kernel here converts the values for which
it is sure to agree, and gives NULL for the others, which its caller then casts one by one. So Arrow's own casts are
always checked: they wrap hexadecimal numbers around, overflow to infinity and accept impossible offsets.

For example, the kernel from text to integer turns ['12', '0x1F'] into [12, NULL]. The scalar cast then rejects '0x1F'.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial, reduce
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.types import lazy_compute as pc
from cratepy.types.clock_arrays import CLOCK_PATTERN, format_clocks, read_clocks
from cratepy.types.data_types import DATETIME_KINDS, DOUBLE, FLOAT_KINDS, TEXT, DataType, TypeKind, decimal_digits
from cratepy.types.decimal_arrays import DecimalArray, shift
from cratepy.types.decimal_conversion import (
    ARRAY_ROWS_MIN,
    compute_in_slices,
    format_numbers,
    numeric_arrow_type,
    parse_numbers,
    read_floats,
    read_numerics,
    write_integers,
    write_numerics,
)
from cratepy.types.fixed_width import from_numpy, unpack_validity, view_numbers
from cratepy.types.float_format import float_texts
from cratepy.types.scalar_casts import round_to_precision
from cratepy.types.temporal import FLOAT_SECONDS_MAX, MICROS, MILLIS, TimeUnit, unit_of_arrow
from cratepy.types.time_formatting import iso_timestamp_texts
from cratepy.types.values import DATE_DAYS_MAX, INTEGER_RANGES

Kernel = Callable[[pa.Array], pa.Array]

_INTEGER: Final = r"-?[0-9]{1,18}"
_FLOAT: Final = r"-?[0-9]+(?:\.[0-9]+)?(?:[eE][+-]?[0-9]{1,2})?"
_ZONE: Final = r"(?:Z|[+-](?:0[0-9]|1[0-7])(?::?[0-5][0-9])?)"
#: Only days that exist match, because Arrow refuses a whole array for one that does not.
_MONTH_AND_DAY: Final = r"(?:0[1-9]|1[0-2])-(?:0[1-9]|1\d|2[0-8])|(?:0[13-9]|1[0-2])-(?:29|30)|(?:0[13578]|1[02])-31"
_DATE: Final = rf"(?:\d{{4}}-(?:{_MONTH_AND_DAY})|(?:2000|\d\d(?:0[48]|[2468][048]|[13579][26]))-02-29)"
_TIMESTAMP: Final = rf"{_DATE}(?:[T ]{CLOCK_PATTERN}{_ZONE}?)?"
#: A cast that fails is fifty times slower than one that succeeds, so this many strings are tried first.
_TRIED_FIRST: Final = 16
#: Below this, doubles represent every integer, and the error of a product is far less than a thousandth.
_SCALED_DIGITS_MAX: Final = 12
#: Timestamps within this many microseconds of 1970 can be rounded without an overflow.
_MICROS_MAX: Final = 2**62


def find_integer_cast(source: DataType, target: DataType) -> Kernel | None:
    """Return the kernel for a cast to an integer type, or None if there is none."""
    fit = partial(_to_integers, target=target)
    if source.kind == TypeKind.TEXT:
        return _chain(_parse_integers, fit)
    if source.kind == TypeKind.NUMERIC:
        truncate = _through_limbs(read_numerics, write_integers, pa.int64())
        is_whole = (digits := decimal_digits(source)) is not None and digits[1] == 0
        return _chain(_or_else(partial(_rescale_decimals, kind=pa.int64()), truncate) if is_whole else truncate, fit)
    if source.kind in DATETIME_KINDS:
        return _chain(partial(_to_timestamps, target=DataType(TypeKind.TIMESTAMP)), fit)
    return fit if source.is_integer or source.kind in FLOAT_KINDS else None


def find_float_cast(source: DataType, target: DataType) -> Kernel | None:
    """Return the kernel for a cast to real or double precision, or None if there is none."""
    fit = partial(_to_floats, kind=(kind := pa.float64() if target == DOUBLE else pa.float32()))
    if source.kind == TypeKind.TEXT or (source.kind == TypeKind.NUMERIC and decimal_digits(source)):
        return _chain(partial(_parse, kind=kind, form=_FLOAT), fit)  # Arrow rounds a decimal's text correctly.
    if source.kind == TypeKind.NUMERIC:
        return _chain(_format_numerics(source), partial(_parse, kind=kind, form=_FLOAT), fit)
    if source.has_micros:
        return _chain(_to_fractional_millis, fit)
    return fit if source.is_integer or source.kind in FLOAT_KINDS else None


def find_numeric_cast(source: DataType, target: DataType) -> Kernel | None:
    """Return the kernel for a cast to a numeric, or None if there is none."""
    if not source.is_numeric and source.kind != TypeKind.TEXT:
        return None
    read = read_floats if source.kind in FLOAT_KINDS else read_numerics if source.is_numeric else parse_numbers
    kind = numeric_arrow_type(target, pa.string())
    exact = _through_limbs(read, partial(write_numerics, data_type=target), kind)
    if not pa.types.is_decimal128(kind):
        return exact
    if source == DOUBLE and 0 <= kind.scale <= _SCALED_DIGITS_MAX:
        return _or_else(partial(_round_to_decimals, kind=kind), exact)
    keeps_places = (digits := decimal_digits(source)) is not None and digits[1] <= kind.scale
    return _or_else(partial(_rescale_decimals, kind=kind), exact) if keeps_places else exact


def find_time_cast(source: DataType, target: DataType) -> Kernel | None:
    """Return the kernel for a cast to a timestamp or a date, or None if there is none."""
    fit = partial(_to_timestamps, target=target)
    if source.kind == TypeKind.TEXT:
        return _chain(partial(_parse_timestamps, target=target), fit)
    if source.kind in FLOAT_KINDS:
        return _chain(partial(_ticks_of_floats, unit=target.unit), fit)
    if source.kind == TypeKind.NUMERIC:
        digits = target.unit.digits - MILLIS.digits
        truncate = _through_limbs(read_numerics, lambda numbers: write_integers(shift(numbers, digits)), pa.int64())
        return _chain(truncate, lambda ticks: ticks.view(target.unit.arrow), fit)
    return fit if source.is_integer or source.kind in DATETIME_KINDS else None


def find_time_of_day_cast(source: DataType, _target: DataType) -> Kernel | None:
    """Return the kernel for a cast to ``time``, or None if there is none."""
    return _parse_clocks if source.kind == TypeKind.TEXT else _to_clocks if source.is_timestamp else None


def find_text_cast(source: DataType, target: DataType) -> Kernel | None:
    """Return the kernel for a cast to text, or None if there is none."""
    if source.kind == target.kind == TypeKind.TEXT and target.length is not None:
        return lambda texts: _keep(plain := _as_strings(texts), pc.less_equal(pc.utf8_length(plain), target.length))
    if target.kind == TypeKind.TEXT and target.length is not None:
        write, fit = find_text_cast(source, TEXT), find_text_cast(TEXT, target)
        return None if write is None or fit is None else _chain(write, fit)
    if target != TEXT:
        return None
    if source.kind in DATETIME_KINDS:
        return _format_times
    if source.kind == TypeKind.NUMERIC:
        return _format_numerics(source)
    return float_texts if source.kind in FLOAT_KINDS else _as_strings if source.is_integer else None


def _chain(*kernels: Kernel) -> Kernel:
    return lambda array: reduce(lambda values, kernel: kernel(values), kernels, array)


def _or_else(first: Kernel, second: Kernel) -> Kernel:
    """Return a kernel that gives the values which the first kernel leaves to the second."""

    def kernel(array: pa.Array) -> pa.Array:
        if (found := first(array)).null_count == array.null_count:
            return found
        is_left = pc.and_(array.is_valid(), found.is_null())
        return pc.replace_with_mask(found, is_left, second(array.filter(is_left)))

    return kernel


def _keep(array: pa.Array, is_sure: pa.Array) -> pa.Array:
    """Replace the values for which a condition is false by NULL."""
    return pc.if_else(is_sure, array, None) if is_sure.false_count else array


def _build(numbers: Any, kind: pa.DataType, given: pa.Array, is_sure: Any) -> pa.Array:
    """Return NumPy results as an array, with NULL where ``given`` has one or where they are not sure."""
    if given.null_count:
        is_sure = is_sure & given.is_valid().to_numpy(zero_copy_only=False)
    return from_numpy(numbers, kind, None if is_sure.all() else is_sure)


def _as_strings(array: pa.Array) -> pa.Array:
    """Return an array as strings of a type that Arrow's compute functions accept, which views are not."""
    return array if array.type == pa.string() else array.cast(pa.large_string())


# --- numbers ---------------------------------------------------------------------------------------------------------


def _try_parse(texts: pa.Array, kind: pa.DataType) -> pa.Array | None:
    """Parse all strings with Arrow, or return None if it refuses one."""
    try:
        texts[:_TRIED_FIRST].cast(kind)
        return texts.cast(kind)
    except pa.ArrowInvalid:
        return None


def _keep_matching(texts: pa.Array, form: str) -> pa.Array:
    return _keep(texts, pc.match_substring_regex(texts, rf"\A(?:{form})\z"))


def _parse(texts: pa.Array, kind: pa.DataType, form: str) -> pa.Array:
    """Parse all strings with Arrow if it can, and otherwise those that match the pattern ``form``."""
    parsed = _try_parse(texts := _as_strings(texts), kind)
    return _keep_matching(texts, form).cast(kind) if parsed is None else parsed


def _parse_integers(texts: pa.Array) -> pa.Array:
    """Parse decimal integers. Arrow also reads hexadecimal ones, so strings with letters are removed first."""
    texts = _as_strings(texts)
    has_letters = np.frombuffer(texts.buffers()[2] or b"", np.uint8).max(initial=0) > ord("9")
    return _parse(_keep_matching(texts, _INTEGER) if has_letters else texts, pa.int64(), _INTEGER)


def _to_integers(array: pa.Array, target: DataType) -> pa.Array:
    """Truncate the numbers that are in the range of an integer type."""
    values, (low, high) = view_numbers(array), INTEGER_RANGES[target.kind]
    with np.errstate(invalid="ignore"):
        # A double cannot hold the largest bigint, but it can hold the next integer.
        fits = (values >= low) & (values < float(high + 1) if values.dtype.kind == "f" else values <= high)
        integers = values.astype(np.min_scalar_type(low), copy=False)
    return _build(integers, pa.from_numpy_dtype(integers.dtype), array, fits)


def _to_floats(array: pa.Array, kind: pa.DataType) -> pa.Array:
    """Round the numbers whose result is finite."""
    with np.errstate(over="ignore", invalid="ignore"):
        floats: Any = view_numbers(array).astype(np.float64, copy=False).astype(f"f{kind.byte_width}", copy=False)
    return _build(floats, kind, array, np.isfinite(floats))


def _to_fractional_millis(timestamps: pa.Array) -> pa.Array:
    """Convert microseconds to milliseconds, up to 2**53. NumPy would round a larger one before it divides."""
    micros = view_numbers(timestamps)
    return _build(micros / MICROS.per_millisecond, pa.float64(), timestamps, (micros > -(2**53)) & (micros < 2**53))


def _through_limbs(
    read: Callable[[pa.Array], DecimalArray], write: Callable[[DecimalArray], pa.Array], kind: pa.DataType
) -> Kernel:
    """Return a kernel that reads exact numbers and writes them as the type ``kind``. It leaves a short array."""

    def kernel(array: pa.Array) -> pa.Array:
        if len(array) < ARRAY_ROWS_MIN:
            return pa.nulls(len(array), kind)
        return compute_in_slices(lambda part: write(read(part)), array)

    return kernel


def _format_numerics(source: DataType) -> Kernel:
    return _through_limbs(read_numerics, partial(format_numbers, places_min=max(source.scale or 0, 0)), pa.string())


def _rescale_decimals(array: pa.Array, kind: pa.DataType) -> pa.Array:
    """Convert integers or decimals to another such type, unless one of them needs rounding or does not fit."""
    with contextlib.suppress(pa.ArrowInvalid):
        return (array if pa.types.is_decimal(array.type) else array.cast(pa.decimal128(38, 0))).cast(kind)
    return pa.nulls(len(array), kind)


def _round_to_decimals(doubles: pa.Array, kind: pa.DataType) -> pa.Array:
    """Round doubles to a decimal type, except those nearly halfway, for which their shortest digits decide."""
    with np.errstate(over="ignore", invalid="ignore"):
        scaled = view_numbers(doubles) * 10.0**kind.scale
        whole = np.rint(scaled)
        is_sure = (np.abs(whole) < 10.0 ** min(_SCALED_DIGITS_MAX, kind.precision)) & (np.abs(scaled - whole) < 0.499)
        return _build(whole.astype(np.int64), pa.int64(), doubles, is_sure).cast(pa.decimal128(38, 0)).view(kind)


# --- times -----------------------------------------------------------------------------------------------------------


def _to_timestamps(array: pa.Array, target: DataType) -> pa.Array:
    """Cast timestamps, dates or epoch milliseconds, apart from extreme ones, to a timestamp type or to dates."""
    unit, wanted = unit_of_arrow(array.type), target.unit
    ticks: Any = view_numbers(array).astype(np.int64, copy=False)
    ticks = ticks * MILLIS.per_day if pa.types.is_date(array.type) else ticks
    if target.kind == TypeKind.DATE:
        days = ticks // unit.per_day
        return _build(days.astype(np.int32), pa.date32(), array, np.abs(days) <= DATE_DAYS_MAX)
    if unit is wanted and target.precision in (None, MICROS.digits) and array.type in (pa.int64(), unit.arrow):
        return array.view(unit.arrow)
    limit = _MICROS_MAX // unit.micros
    micros = round_to_precision(ticks * unit.micros, MICROS.digits if target.precision is None else target.precision)
    return _build(micros // wanted.micros, wanted.arrow, array, (ticks >= -limit) & (ticks <= limit))


def _ticks_of_floats(floats: pa.Array, unit: TimeUnit) -> pa.Array:
    """Apply ``ticks_of_float`` to the floats that are a whole number of ticks, or are clearly between two."""
    with np.errstate(over="ignore", invalid="ignore"):
        numbers: Any = view_numbers(floats).astype(np.float64)
        factors = np.where(np.abs(numbers) < FLOAT_SECONDS_MAX, unit.per_second, unit.per_millisecond)
        ticks = np.rint(scaled := numbers * factors)
        # Below 2**51, no two ticks have the same double. So a tick with this double is also its shortest decimal.
        is_sure = np.abs(ticks) < 2.0**51
        if unit is MILLIS:
            ticks -= numbers < ticks / factors
        else:
            is_sure &= (numbers == ticks / factors) | (np.abs(scaled - ticks) < 0.5 - np.abs(scaled) * 2.0**-51)
        return _build(ticks.astype(np.int64), unit.arrow, floats, is_sure)


def _format_times(times: pa.Array) -> pa.Array:
    """Write the timestamps or dates of the years 1 to 9999."""
    if (texts := iso_timestamp_texts(times)) is not None:
        return texts
    unit = unit_of_arrow(times.type)
    ticks = view_numbers(times.cast(unit.arrow))
    return iso_timestamp_texts(_keep(times, pa.array((ticks >= unit.year_1) & (ticks < unit.year_10000))))


def _to_clocks(timestamps: pa.Array) -> pa.Array:
    unit = unit_of_arrow(timestamps.type)
    return format_clocks(view_numbers(timestamps) % unit.per_day * unit.micros, unpack_validity(timestamps))


def _parse_clocks(texts: pa.Array) -> pa.Array:
    usual = _keep_matching(_as_strings(texts), CLOCK_PATTERN)
    return format_clocks(read_clocks(usual), unpack_validity(usual))


def parse_exact_timestamps(texts: pa.Array, target: DataType) -> pa.Array | None:
    """Parse ISO 8601 strings of one form. Return None if that fails, or the target's unit or zone would change one."""
    unit = target.unit
    if (local := _try_parse(texts, unit.arrow)) is not None or target.kind != TypeKind.TIMESTAMPTZ:
        return local
    moments = _try_parse(texts, unit.arrow_utc)
    if moments is None or pc.match_substring_regex(texts, rf"{_ZONE}\z").false_count:
        return None
    return moments.view(unit.arrow)


def _parse_timestamps(texts: pa.Array, target: DataType) -> pa.Array:
    """Parse ISO 8601 strings to timestamps of either unit, or else strings of digits to integers."""
    if (exact := parse_exact_timestamps(texts := _as_strings(texts), target)) is not None:
        return exact
    if pc.ascii_is_decimal(texts).true_count * 2 > len(texts) - texts.null_count:
        return _parse_integers(texts)
    usual = _keep_matching(texts, _TIMESTAMP)
    has_zone = pc.match_substring_regex(usual, rf":.*{_ZONE}\z")
    # Arrow cannot parse strings with and without a zone in one call.
    local, zoned = pc.if_else(has_zone, None, usual).cast(MICROS.arrow), pc.if_else(has_zone, usual, None)
    if target.kind == TypeKind.TIMESTAMPTZ:
        return pc.coalesce(local, zoned.cast(MICROS.arrow_utc).view(MICROS.arrow))
    return pc.coalesce(local, pc.replace_substring_regex(zoned, rf"{_ZONE}\z", "").cast(MICROS.arrow))
