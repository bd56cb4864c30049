"""Implements the internal functions of gap filling, which list the missing buckets and interpolate their values.

Suppose that the *grid* of all wanted buckets is 0, 10, 20, 30, 40, and a series has rows for 10 and 30. Then
``_gap_buckets`` gives ``[0, 10, 20]`` for the first row and ``[30, 40]`` for the second, so that unnesting the lists
yields every bucket once. :mod:`cratepy.sql.analyze.query.gap_filling` describes the plan that calls them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import SQLParseError, StatementTooComplex
from cratepy.functions.kernel_utils import is_repeated, null_mask, row_of_kernel, to_mask
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.time_series.buckets import FORMS, from_ticks, make_buckets, to_ticks
from cratepy.types.arrow import arrow_type, from_arrow
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.memory_checks import reserve
from cratepy.types.temporal import TICKS_PER_DAY

#: The most rows that ``time_bucket_gapfill`` generates: its buckets times its series.
GAP_FILL_ROWS_MAX: Final = 2_000_000

Types = tuple[DataType, ...]
_LOWEST: Final = -(2**63)
_HIGHEST: Final = 2**63 - 1
#: The temporary arrays of a generated row, and those of finding the start of a bucket in a time zone.
_ROW_WORK_BYTES: Final = 32
_ZONE_WORK_BYTES: Final = 110


def _make_gap_kernel(types: Types, result: DataType) -> Callable[..., Any]:
    """Return the kernel of ``_gap_buckets``, which lists a row's own bucket and the missing buckets next to it.

    Its arguments are the row's bucket, whether the row is the first of its series, the next bucket of the series, and
    then constants: the number of series, the first and the last time to cover, and the arguments of ``time_bucket``
    without its time. A row without a bucket lists only missing buckets.
    """

    def kernel(row_buckets: Any, is_first: Any, following: Any, *constants: Any) -> Any:
        if len(row_buckets) > 1 and not all(map(is_repeated, constants)):
            return None
        series, low, high, *definition = (
            from_arrow(array[:1], kind)[0] for array, kind in zip(constants, types[3:], strict=True)
        )
        if low is None or high is None or None in definition:
            raise SQLParseError("The bucket width, time zone, start and finish of time_bucket_gapfill cannot be NULL")
        buckets = make_buckets(types[0], *definition)
        if (count := len(buckets.numbers_between(low, high))) * max(series or 0, 1) > GAP_FILL_ROWS_MAX:
            raise StatementTooComplex(
                f"time_bucket_gapfill would generate {count} buckets for each of {series} series, which is more than "
                f"the limit of {GAP_FILL_ROWS_MAX} rows. Use wider buckets or a shorter range"
            )
        bucket_bytes = max(
            _ROW_WORK_BYTES * min(series or 1, len(row_buckets)), _ZONE_WORK_BYTES if buckets.zone else 0
        )
        reserve("time_bucket_gapfill", 0, work_bytes=count * bucket_bytes)
        grid = buckets.starts_between(low, high)
        has_own = to_mask(row_buckets.is_valid())
        starts = np.where(has_own, to_ticks(row_buckets), _LOWEST)
        ends = np.where(to_mask(following.is_valid()), to_ticks(following), _HIGHEST)
        # Each row lists three ranges of positions: in the grid before it, its own bucket, and in the grid after it.
        after = np.searchsorted(grid, starts, side="right")
        firsts = np.stack((np.zeros_like(after), len(grid) + np.arange(len(row_buckets)), after), axis=1).ravel()
        before_count = np.where(to_mask(is_first), np.searchsorted(grid, starts), 0)
        after_count = np.maximum(np.searchsorted(grid, ends) - after, 0)
        sizes = np.stack((before_count, has_own, after_count), axis=1).ravel()
        offsets: np.ndarray = np.append(0, np.cumsum(sizes))
        if offsets[-1] > GAP_FILL_ROWS_MAX + len(row_buckets):
            return None  # Only a direct call with a wrong number of series gets here.
        positions = np.arange(offsets[-1]) + np.repeat(firsts - offsets[:-1], sizes)
        values = from_ticks(np.concatenate((grid, starts))[positions], row_buckets.type)
        return pa.ListArray.from_arrays(pa.array(offsets[::3], pa.int32()), values).cast(arrow_type(result))

    return kernel


def _make_interpolation_kernel(_types: Types, _result: DataType) -> Callable[..., Any]:
    """Return the kernel of ``_interpolate(x, x0, y0, x1, y1)``, the value at ``x`` on the line through two points."""

    def kernel(*arrays: Any) -> Any:
        x, x0, y0, x1, y1 = map(to_ticks, arrays)
        with np.errstate(all="ignore"):
            # Times are subtracted as integers, because a double does not hold every microsecond.
            before, after = (x - x0).astype(np.float64), (x1 - x).astype(np.float64)
            values = np.where(y0 == y1, y0, (y0 * after + y1 * before) / (before + after))
        return pa.array(values, mask=null_mask(*arrays))

    return kernel


def _make_adjacent_row(types: Types, _result: DataType) -> Callable[[int, int], int]:
    """Return the row function of ``_adjacent(x, 1 or -1)``, the next or previous value of the type of ``x``."""
    step = TICKS_PER_DAY if types[0].kind == TypeKind.DATE else 1
    return lambda value, direction: min(max(value + direction * step, _LOWEST), _HIGHEST)


_TYPES: Final = ("bigint", "timestamp", "timestamptz", "date")

DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="_gap_buckets",
        signatures=signatures(*(f"{t},boolean,{t},bigint,{t},{t},{w},{rest} -> {t}[]" for t, w, rest in FORMS)),
        row_of=row_of_kernel(_make_gap_kernel),
        arrow=_make_gap_kernel,
        takes_null=True,
        is_costly=True,
    ),
    Declaration(
        name="_interpolate",
        signatures=signatures(*(f"{t},{t},double,{t},double -> double" for t in _TYPES)),
        row_of=row_of_kernel(_make_interpolation_kernel),
        arrow=_make_interpolation_kernel,
        can_raise=False,
    ),
    Declaration(
        name="_adjacent",
        signatures=signatures(*(f"{t},integer -> {t}" for t in _TYPES)),
        row_of=_make_adjacent_row,
    ),
)
