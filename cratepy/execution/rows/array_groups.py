"""Groups the rows of a batch and aggregates each group, with NumPy.

Each key is first turned into small integers (:class:`Codes`), and the codes of several keys are combined by arithmetic.
Only ``count``, ``min``, ``max``, ``sum`` and ``avg`` of finite numbers are computed. Other values raise NeedsEngine,
which leaves them to the engine.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.execution.batches import distinct_values
from cratepy.execution.rows.executor import NeedsEngine
from cratepy.functions.evaluate import evaluate_expression
from cratepy.functions.scalar.datetime_kernels import TICKS_MAX
from cratepy.functions.time_buckets import TimeBucket
from cratepy.model.plan.expressions import Aggregate, Expression
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.records import dataclass
from cratepy.storage.chunks.dictionary_codes import Codes
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import INTEGER_KINDS, DataType, TypeKind
from cratepy.types.fixed_width import from_numpy, to_numpy, view_numbers

#: Kinds whose values are equal and ordered exactly as the integers that represent them.
WHOLE_KINDS: Final = INTEGER_KINDS | {TypeKind.TIMESTAMP, TypeKind.TIMESTAMPTZ, TypeKind.DATE}
NUMBER_KINDS: Final = WHOLE_KINDS | {TypeKind.REAL, TypeKind.DOUBLE}
GROUPED_KINDS: Final = WHOLE_KINDS | {TypeKind.TEXT, TypeKind.BOOLEAN}
#: Integers are summed as doubles, which is exact up to here.
_EXACT_SUM_MAX: Final = 2**53
#: Runs of equal keys are worth finding if they have this many rows on average.
_RUN_ROWS_MIN: Final = 4
#: An array with this many counters is cheaper than a hash table, however few rows there are.
_DENSE_CODES_MIN: Final = 4_096


@dataclass(frozen=True, slots=True)
class Groups:
    """The groups of some rows. Each combination of key codes has a *cell*, and the cells that have rows are groups."""

    #: The cell of each row.
    cells: np.ndarray
    #: The number of rows in each cell.
    sizes: np.ndarray
    #: The cell of each group.
    used: np.ndarray
    #: For each key, its value in each group.
    keys: list[pa.Array]


def group_rows(keys: Sequence[Codes], rows: int) -> Groups:
    """Group rows by the codes of their keys. Without keys there is one group, even if there are no rows."""
    if not keys:
        return Groups(np.zeros(rows, np.intp), np.array([rows]), np.zeros(1, np.intp), [])
    cells: np.ndarray = keys[0].numbers.astype(np.intp)
    #: For each key so far, its code in each cell.
    codes: list[np.ndarray] = [np.arange(keys[0].count)]
    for key in keys[1:]:
        cells *= key.count
        cells += key.numbers
        if (count := len(codes[0]) * key.count) <= max(rows, _DENSE_CODES_MIN):
            pairs = np.arange(count)
        else:
            distinct, numbers = distinct_values(from_numpy(cells, pa.int64()))
            pairs, cells = view_numbers(distinct), numbers.astype(np.intp)
        earlier, latest = np.divmod(pairs, key.count)
        codes = [*(of_key[earlier] for of_key in codes), latest]
    sizes = np.bincount(cells, minlength=len(codes[0]))
    (used,) = sizes.nonzero()
    values = [key.with_numbers(own[used]).decode() for key, own in zip(keys, codes, strict=True)]
    return Groups(cells, sizes, used, values)


def encode_values(values: pa.Array) -> Codes:
    """Return the distinct values as a dictionary, and each value's index in it.

    Only the first value is hashed in a run of equal times or integers, such as the buckets of rows in time order.
    """
    if values and not values.null_count and (pa.types.is_temporal(values.type) or pa.types.is_integer(values.type)):
        numbers = view_numbers(values)
        starts = np.flatnonzero(np.concatenate(([True], numbers[1:] != numbers[:-1])))
        if len(starts) * _RUN_ROWS_MIN <= len(numbers):
            distinct, codes = distinct_values(from_numpy(numbers[starts], values.type))
            return Codes(np.repeat(codes, np.diff(starts, append=len(numbers))), len(distinct), values.type, distinct)
    distinct, codes = distinct_values(values)
    return Codes(codes, len(distinct), values.type, distinct)


def encode_buckets(bucket: TimeBucket, times: pa.Array) -> Codes | None:
    """Return the time bucket of each value of its column, as the number of buckets since the earliest one.

    Return None if the buckets differ in length, if a time is NULL or out of range, or if the times span more buckets
    than are worth counting.
    """
    if (width := bucket.regular_ticks) is None or not times or times.null_count:
        return None
    ticks = view_numbers(times)
    low, high = int(ticks.min()), int(ticks.max())
    if max(-low, high, width) >= TICKS_MAX or (high - low) // width > max(len(ticks), _DENSE_CODES_MIN):
        return None
    try:
        first = evaluate_expression(bucket.expression, {bucket.column.id: low}, NO_STATEMENT)
    except CrateError:
        return None
    count, kind = (high - first) // width + 1, arrow_type(bucket.expression.type)
    numbers = ticks - first
    numbers //= width
    return Codes(numbers, count, kind, from_numpy(first + width * np.arange(count), kind))


def is_plain_aggregate(aggregate: Expression) -> bool:
    """Return True if the aggregate is a count, min, max, sum or avg of a supported type, without modifiers."""
    match aggregate:
        case Aggregate(function, arguments, is_distinct=False, filter=None, order_by=()) if len(arguments) < 2:
            kinds = (*(argument.type.kind for argument in arguments), aggregate.type.kind)
        case _:
            return False
    if function in ("min", "max"):
        return kinds[0] in NUMBER_KINDS and kinds[0] == kinds[1]
    if function in ("sum", "avg"):
        of_integers = TypeKind.BIGINT if function == "sum" else TypeKind.DOUBLE
        return kinds == (TypeKind.DOUBLE, TypeKind.DOUBLE) or (kinds[0] in INTEGER_KINDS and kinds[1] == of_integers)
    return function == "count" and not any(kind in (TypeKind.UNDEFINED, TypeKind.COMPOSITE) for kind in kinds)


def aggregate_groups(function: str, result_type: DataType, argument: pa.Array | None, groups: Groups) -> pa.Array:
    """Compute a plain aggregate for each group. ``argument`` has a value for each row, or is None for ``count(*)``.

    Except for a count, raise NeedsEngine for NaN, infinities, a result of zero in a group with -0.0, and sums that
    could overflow or lose integer precision.
    """
    cells, sizes, count, is_valid = groups.cells, groups.sizes, len(groups.sizes), None
    if argument is not None and argument.null_count:
        is_valid = argument.is_valid().to_numpy(zero_copy_only=False)
        cells = cells[is_valid]
        sizes = np.bincount(cells, minlength=count)
    if argument is None or function == "count":
        return from_numpy(sizes[groups.used], pa.int64())
    numbers = view_numbers(argument) if is_valid is None else view_numbers(argument)[is_valid]
    low, high = numbers.min(initial=1).item(), numbers.max(initial=0).item()
    is_float = numbers.dtype.kind == "f"
    if is_float and not (-np.inf < low and high < np.inf):
        raise NeedsEngine
    if function in ("min", "max"):
        found = np.zeros(count, numbers.dtype)
        found[cells] = numbers
        (np.minimum if function == "min" else np.maximum).at(found, cells, numbers)
    else:
        if max(-low, high) * len(numbers) >= (np.inf if is_float else _EXACT_SUM_MAX):
            raise NeedsEngine
        found = np.bincount(cells, numbers, count)
        if function == "avg":
            found = found / np.maximum(sizes, 1)
        found = found.astype(np.int64 if result_type.is_integer else np.float64)
    results, has_value = found[groups.used], sizes[groups.used] > 0
    if is_float and not results.all() and not found[cells[(numbers == 0) & np.signbit(numbers)]].all():
        raise NeedsEngine
    return from_numpy(results, arrow_type(result_type), None if has_value.all() else has_value)


def divide_by_counts(totals: pa.Array, counts: pa.Array) -> pa.Array:
    """Return the averages for sums of doubles and their counts. The result is NULL where there was no value."""
    (sums, has_sum), divisors = to_numpy(totals), view_numbers(counts.fill_null(0))
    is_valid = divisors != 0 if has_sum is None else has_sum & (divisors != 0)
    return from_numpy(np.divide(sums, divisors, out=np.zeros(len(sums)), where=is_valid), pa.float64(), is_valid)
