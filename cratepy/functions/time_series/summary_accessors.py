"""Implements the functions that read the summaries of ``counter_agg`` and ``time_weight``.

The ``interpolated_`` functions extend a summary to the ends of its bucket with the readings of the summaries before and
after it. Each step between two buckets is split at their border, so the results of consecutive buckets add up to that
of all readings. :mod:`cratepy.sql.analyze.expression.summary_calls` supplies their optional arguments.

For example, a counter reads 100 at 10:50 and 130 at 11:20. With hourly buckets, ``interpolated_delta`` gives 10 of that
growth to the first hour and 20 to the second. ``_measure`` does this for all of these functions.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import SQLParseError
from cratepy.functions.kernel_utils import as_large_string, null_mask, row_of_kernel, to_mask, to_numbers
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.time_series.summaries import (
    Field,
    Method,
    Summaries,
    measure_area,
    measure_growth,
    unpack_summaries,
)
from cratepy.types.temporal import MICROS, unit_of_arrow

_COUNTS: Final = (Field.NUM_RESETS, Field.NUM_ELEMENTS, Field.NUM_CHANGES)
#: The microseconds in each unit of an integral, by the names that PostgreSQL's intervals have for it.
_UNIT_MICROS: Final = {
    name: micros
    for names, micros in (
        ("microsecond microseconds us usec usecs usecond useconds", 1),
        ("millisecond milliseconds ms msec msecs msecond mseconds", MICROS.per_millisecond),
        ("second seconds s sec secs", MICROS.per_second),
        ("minute minutes m min mins", MICROS.per_minute),
        ("hour hours h hr hrs", MICROS.per_hour),
    )
    for name in names.split()
}


def _declare_element(field: Field) -> Declaration:
    """Build the declaration of a function that returns one element of a summary."""
    result = "bigint" if field in _COUNTS else "double"

    def read(summary: list[float | None]) -> float | None:
        element = summary[field] if field < len(summary) else None
        if element is None or result == "double":
            return element
        return int(element) if 0 <= element < 2**63 else None

    element = f"array_element({{0}}, {field + 1})"
    as_count = f"CASE WHEN {element} >= 0 OR {element} = 0 THEN TRY_CAST({element} AS BIGINT) END"
    return Declaration(
        name=field.name.lower(),
        signatures=signatures(f"double[] -> {result}", is_strict=True),
        row=read,
        sql=element if result == "double" else as_count,
        can_raise=False,
    )


def _read_value(field: Field, summaries: Any) -> Any:
    return pa.array(unpack_summaries(summaries)[field], mask=null_mask(summaries))


def _read_time(field: Field, summaries: Any) -> Any:
    micros = np.nan_to_num(unpack_summaries(summaries)[field])
    if (np.abs(micros) >= 2**63).any():
        raise SQLParseError("The time in the summary is out of range")
    return pa.array(micros.astype(np.int64), MICROS.arrow, mask=null_mask(summaries))


def _unpack(summaries: Any, *, is_counter: bool) -> Summaries:
    """Unpack summaries, and raise SQLParseError if one comes from the other aggregate."""
    fields = unpack_summaries(summaries)
    if np.isin(fields[Field.METHOD], [Method.LINEAR, Method.LOCF] if is_counter else [Method.COUNTER]).any():
        raise SQLParseError(f"The function takes a summary of {'counter_agg' if is_counter else 'time_weight'}")
    return fields


def _measure(summaries: Any, *bucket: Any, is_counter: bool) -> tuple[np.ndarray, np.ndarray]:
    """Return the growth or the integral of each summary, and the microseconds that it covers.

    ``bucket`` is empty, or the start and the end of the bucket and the summaries before and after it. A summary is
    extended only on a side where it has such a neighbour, but a value that is carried forward always reaches the end.
    """
    current = _unpack(summaries, is_counter=is_counter)
    amount, micros = (
        current[Field.DELTA if is_counter else Field.TOTAL],
        current[Field.LAST_TIME] - current[Field.FIRST_TIME],
    )
    if not bucket:
        return amount, micros
    start, end = (
        np.where(to_mask(bound.is_valid()), to_numbers(bound), np.nan) * unit_of_arrow(bound.type).micros
        for bound in bucket[:2]
    )
    before, after = (_unpack(neighbour, is_counter=is_counter) for neighbour in bucket[2:])
    if ((current[Field.FIRST_TIME] < start) | (current[Field.LAST_TIME] > end)).any():
        raise SQLParseError(
            "A summary has readings outside the bucket that its start and interval give. For days in a time zone, "
            "the session must be in that zone"
        )
    if ((before[Field.LAST_TIME] > start) | (after[Field.FIRST_TIME] < end)).any():
        raise SQLParseError(
            "The summary prev must end before the bucket, and next must begin after it. Take them from lag and lead "
            "over one series, ordered by the bucket"
        )
    for earlier, later, low, high in (
        (before, current, start, current[Field.FIRST_TIME]),
        (current, after, current[Field.LAST_TIME], end),
    ):
        step = later[Field.FIRST_TIME] - earlier[Field.LAST_TIME]
        first, second, covered = earlier[Field.LAST_VALUE], later[Field.FIRST_VALUE], high - low
        if is_counter:
            part = measure_growth(first, second) * covered / step
        else:
            slope = np.where(current[Field.METHOD] == Method.LINEAR, (second - first) / step, 0)
            at_low, at_high = (first + slope * (time - earlier[Field.LAST_TIME]) for time in (low, high))
            part = measure_area(current[Field.METHOD], at_low, at_high, covered)
        is_extended = ((step > 0) | ((current[Field.METHOD] == Method.LOCF) & ~np.isnan(earlier[Field.METHOD]))) & (
            covered > 0
        )
        amount, micros = amount + np.where(is_extended, part, 0), micros + np.where(is_extended, covered, 0)
    return amount, micros


def _compute_delta(summaries: Any, *bucket: Any) -> Any:
    return pa.array(_measure(summaries, *bucket, is_counter=True)[0], mask=null_mask(summaries, *bucket[:2]))


def _compute_quotient(summaries: Any, *bucket: Any, is_counter: bool) -> Any:
    """Return the growth per second of counters, or the average of values. Either is NULL if no time has passed."""
    amount, micros = _measure(summaries, *bucket, is_counter=is_counter)
    is_null = null_mask(summaries, *bucket[:2])
    quotient = amount / (micros / MICROS.per_second if is_counter else micros)
    return pa.array(quotient, mask=micros == 0 if is_null is None else is_null | (micros == 0))


def _compute_integral(summaries: Any, *rest: Any) -> Any:
    *bucket, units = rest
    names = as_large_string(units).fill_null("second").dictionary_encode()
    lengths = [_UNIT_MICROS.get(name.lower()) for name in names.dictionary.to_pylist()]
    if None in lengths:
        raise SQLParseError("The unit of an integral must be microsecond, millisecond, second, minute or hour")
    integral = _measure(summaries, *bucket, is_counter=False)[0] / np.array(lengths)[to_numbers(names.indices)]
    return pa.array(integral, mask=null_mask(summaries, *bucket[:2], units))


def _declare_kernel(name: str, compute: Callable[..., Any], *texts: str) -> Declaration:
    """Build the declaration of a function that is computed by a kernel alone."""

    def kernel(*arrays: Any) -> Any:
        with np.errstate(all="ignore"):
            return compute(*arrays)

    return Declaration(
        name=name,
        signatures=signatures(*texts),
        row_of=row_of_kernel(lambda *_types: kernel),
        arrow=lambda *_types: kernel,
        takes_null=True,
    )


_IN_BUCKET: Final = tuple(f"double[],{time},{time},double[],double[]" for time in ("timestamp", "timestamptz"))
_OF_BUCKET: Final = tuple(f"{arguments} -> double" for arguments in _IN_BUCKET)

DECLARATIONS: Final = (
    *(_declare_element(field) for field in Field if field < Field.METHOD),
    _declare_kernel("first_val", partial(_read_value, Field.FIRST_VALUE), "double[] -> double"),
    _declare_kernel("last_val", partial(_read_value, Field.LAST_VALUE), "double[] -> double"),
    _declare_kernel("first_time", partial(_read_time, Field.FIRST_TIME), "double[] -> timestamptz(6)"),
    _declare_kernel("last_time", partial(_read_time, Field.LAST_TIME), "double[] -> timestamptz(6)"),
    _declare_kernel("average", partial(_compute_quotient, is_counter=False), "double[] -> double"),
    _declare_kernel("_integral", _compute_integral, "double[],text -> double"),
    _declare_kernel("_interpolated_delta", _compute_delta, *_OF_BUCKET),
    _declare_kernel("_interpolated_rate", partial(_compute_quotient, is_counter=True), *_OF_BUCKET),
    _declare_kernel("_interpolated_average", partial(_compute_quotient, is_counter=False), *_OF_BUCKET),
    _declare_kernel(
        "_interpolated_integral", _compute_integral, *(f"{parameters},text -> double" for parameters in _IN_BUCKET)
    ),
)
