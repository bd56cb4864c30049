"""Computes any aggregate, or the function that picks a value, over the frames of all rows at once.

A frame is a range of rows. With an EXCLUDE clause it is up to three ranges, of which some may be empty::

    start ├── before ──┤ excluded ├─ the row itself, for TIES ─┤ excluded ├── after ──┤ end

Counts, sums, variances of floats, extremes and medians take at most O(rows × log(rows)) time. Any other aggregate gets
a list of each frame's values. Neighbours with the same frame share one result, so a whole partition is read only once.

Start at ``evaluate_frames``. ``Ranges`` are two arrays, with the start of each row's range and the position after its
end. For three rows, ``ROWS 1 PRECEDING`` is ``([0, 0, 1], [1, 2, 3])``, and the sums of 5, 1, 4 are then 5, 6, 5.

*Peers* are the rows that tie in ORDER BY. ``_aggregate`` chooses the method for a function, and ``_collect`` is the
general one. ``evaluate_lists`` applies the same code to arrays instead of frames.
"""

from __future__ import annotations

import decimal
from collections.abc import Callable, Sequence
from functools import reduce
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import RowOverflow
from cratepy.execution.batches import copied_bytes
from cratepy.execution.engine.batch_sizes import BatchTooLarge
from cratepy.execution.engine.kernels import encode_values
from cratepy.execution.engine.partitioning import take
from cratepy.execution.engine.search.order_codes import invert_order
from cratepy.execution.engine.search.run_aggregates import RunAggregate
from cratepy.execution.engine.search.runs import Runs
from cratepy.execution.engine.window.order_statistics import find_extremes, select_ranks, sort_values
from cratepy.functions.aggregate.frame_aggregates import (
    Ranges,
    aggregate_frames,
    aggregate_ranges,
    is_numpy_aggregate,
    sum_growing_frames,
)
from cratepy.functions.aggregate.interval_arrays import INTERVAL_SUMS, join_interval_sums, split_intervals
from cratepy.functions.aggregate.moments import DISPERSIONS
from cratepy.functions.aggregate.numeric_ranges import find_range_dispersions, sum_numeric_ranges
from cratepy.functions.kernel_utils import as_large_string, to_mask, to_numbers
from cratepy.functions.scalar.numbers.arithmetic import decimal_quotient
from cratepy.model.plan.expressions import Window
from cratepy.plan_analysis.volatility import is_constant
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type, from_arrow, is_text
from cratepy.types.casts import convert
from cratepy.types.data_types import DOUBLE, NUMERIC, DataType, TypeKind
from cratepy.types.values import numeric_text

VALUE_FUNCTIONS: Final = frozenset({"first_value", "last_value", "nth_value"})
EXTREMES: Final = frozenset({"min", "max", "min_by", "max_by"})
#: The functions that ignore the rows whose value is NULL, even without IGNORE NULLS.
_SKIP_NULLS: Final = INTERVAL_SUMS | EXTREMES | {"count", "any_value", "median", "percentile"}
#: The lists of several frames hold about this many bytes at a time. A single frame may have more.
_GATHERED_BYTES: Final = 2**21
#: The results are held this many times: in pieces, joined, and by the engine.
_RESULT_COPIES: Final = 4


@dataclass(frozen=True, slots=True)
class FrameFunction:
    """A window function, and what its computation needs from the fragment."""

    call: Window
    #: Computes the aggregate from a list array for each argument.
    collect: Callable[..., Any]
    #: Raises to cancel the work.
    check: Callable[[], None]
    memory_bytes: int


def split_frames(frames: Ranges, peers: Ranges, exclusion: str | None) -> list[Ranges]:
    """Return the ranges that remain of each frame, in order."""
    if exclusion is None:
        return [frames]
    starts, ends = frames
    rows = np.arange(len(starts))
    excluded = (rows, rows + 1) if exclusion == "current row" else peers
    current_row = [(rows.clip(starts, ends), (rows + 1).clip(starts, ends))] if exclusion == "ties" else []
    return [(starts, excluded[0].clip(starts, ends)), *current_row, (excluded[1].clip(starts, ends), ends)]


def evaluate_frames(function: FrameFunction, arguments: Sequence[Any], condition: Any, ranges: list[Ranges]) -> Any:
    """Return the function's value for each frame. Only the rows count for which the FILTER's ``condition`` is true."""
    call, is_counted = function.call, to_mask(condition)
    # The number of the wanted row in each frame, for the functions that pick a value. It is 1 except for nth_value.
    numbers = to_numbers(arguments[1]) if call.function == "nth_value" else np.ones(1)
    if arguments and (call.ignores_nulls or call.function in _SKIP_NULLS):
        deciding = arguments[-1 if call.function in EXTREMES else 0]  # min_by(x, y) skips the rows without y.
        is_counted = is_counted & to_mask(deciding.is_valid())
    if not is_counted.all():
        # Remove the other rows, and renumber the ranges to match.
        counted_before: np.ndarray = np.append(0, is_counted.cumsum())
        ranges = [(counted_before[starts], counted_before[ends]) for starts, ends in ranges]
        arguments = [take(argument, np.flatnonzero(is_counted)) for argument in arguments]
    if call.function == "count":
        return pa.array(_count_rows(ranges), pa.int64())
    if call.function in VALUE_FUNCTIONS or call.function == "any_value":
        positions = _find_nth(ranges, _count_rows(ranges) if call.function == "last_value" else numbers)
        return _take_or_null(arguments[0], positions)
    # Only the frames that differ from that of the row before are computed.
    is_new = reduce(np.logical_or, (np.diff(bound, prepend=-1) != 0 for bounds in ranges for bound in bounds))
    with np.errstate(all="ignore"):
        found = _aggregate(function, arguments, [(starts[is_new], ends[is_new]) for starts, ends in ranges])
    found = found.cast(arrow_type(call.type), safe=False)
    if is_new.all():
        return found
    if pa.types.is_list(found.type):
        # Strings share their bytes when they are repeated, but lists do not.
        elements = to_numbers(found.value_lengths()).take(is_new.cumsum() - 1).sum()
        _check_result(function, int(elements) * copied_bytes(found) // max(len(found.flatten()), 1))
    # Each row takes the result of the latest new frame.
    return take(found, is_new.cumsum() - 1)


def evaluate_lists(function: FrameFunction, lists: Any) -> Any:
    """Return an aggregate of one argument for each list, by treating the lists as frames of their elements."""
    call, values = function.call, lists.flatten()
    if not len(values):
        return pa.nulls(len(lists), arrow_type(call.type))
    values = values.cast(pa.float64(), safe=False) if call.type == DOUBLE else values
    bounds: np.ndarray = np.append(0, to_numbers(lists.value_lengths()).cumsum())
    found = evaluate_frames(function, [values], pa.repeat(True, len(values)), [(bounds[:-1], bounds[1:])])
    return found.cast(arrow_type(call.type))


def _aggregate(function: FrameFunction, arguments: Sequence[Any], ranges: list[Ranges]) -> Any:
    """Return the aggregate of each frame, by the fastest method that its function and its type allow."""
    call, values, sizes = function.call, arguments[0], _count_rows(ranges)
    name, kind, is_one_range = call.function, call.arguments[0].type, len(ranges) == 1
    if name in EXTREMES:
        order = sort_values(arguments[-1], call.arguments[-1].type, is_descending=name.startswith("max"))
        return _take_or_null(values, find_extremes(order, ranges, function.check))
    if name in DISPERSIONS and kind.kind == TypeKind.NUMERIC and is_one_range:
        # Variances and standard deviations of numerics are exact.
        return find_range_dispersions(name, kind, call.type, values, *ranges[0])
    # These are the bitwise aggregates, and those that compute with floats.
    if is_numpy_aggregate(name, call.type) and kind.kind != TypeKind.NUMERIC:
        if not is_one_range:
            return aggregate_ranges(name, arguments, ranges, function.check)
        if name in ("sum", "avg") and (call.frame is None or call.frame.start.kind == "unbounded_preceding"):
            sums = sum_growing_frames(to_numbers(values), *ranges[0])
            return pa.array(sums if name == "sum" else sums / sizes, mask=sizes == 0)
        return aggregate_frames(name, arguments, *ranges[0], function.check)
    # Despite its name, this set has sum and avg of any type. Those of floats have been handled above.
    if name in INTERVAL_SUMS:
        return _sum(call, values, ranges) if len(values) else pa.nulls(len(sizes), arrow_type(call.type))
    is_quantile = name in ("median", "percentile") and call.type == DOUBLE and all(map(is_constant, call.arguments[1:]))
    # Selecting by rank takes rows × log(rows) steps, which pays once the frames together have more rows than that.
    if is_quantile and is_one_range and sizes.sum() > len(values) * len(values).bit_length():
        return _collect_middles(function, arguments, ranges[0])
    return _collect(function, arguments, ranges)


def _count_rows(ranges: list[Ranges]) -> np.ndarray:
    return reduce(np.add, (ends - starts for starts, ends in ranges))


def _take_or_null(values: Any, positions: np.ndarray) -> Any:
    """Return the values at these positions, and NULL for -1."""
    return take(pa.concat_arrays([pa.nulls(1, values.type), values]), positions + 1)


def _find_nth(ranges: list[Ranges], numbers: np.ndarray) -> np.ndarray:
    """Return the position of the row with this 1-based number in each frame, or -1 if there is none."""
    positions = np.full(len(numbers), -1)
    remaining: np.ndarray = numbers.astype(np.int64) - 1
    for starts, ends in ranges:
        positions = np.where((remaining >= 0) & (remaining < ends - starts), starts + remaining, positions)
        remaining = remaining - (ends - starts)
    return positions


def _sum(call: Window, values: Any, ranges: list[Ranges]) -> Any:
    """Return the exact sum or average of the integers, numerics or intervals of each frame."""

    def add(numbers: np.ndarray) -> np.ndarray:
        before: np.ndarray = np.append(0, numbers.cumsum())
        return reduce(np.add, (before[ends] - before[starts] for starts, ends in ranges))

    sizes, result = _count_rows(ranges), arrow_type(call.type)
    if call.type.kind == TypeKind.INTERVAL:
        parts = split_intervals(values).flatten()
        return join_interval_sums(call.function, *(pa.array(add(to_numbers(part))) for part in parts))
    if call.type.is_integer:
        numbers: np.ndarray = to_numbers(values).astype(np.int64)
        # Running totals may wrap around. The totals of the upper and the lower 32 bits cannot, so `high` is the true
        # upper half of each sum, with the carry from the lower one. A sum that disagrees with it has overflowed.
        sums = add(numbers)
        high = add(numbers >> 32) + (add(numbers & (2**32 - 1)) >> 32)
        if (sums >> 32 != high).any():
            raise RowOverflow("long overflow")
        return pa.array(sums, mask=sizes == 0)
    if call.function == "sum" and pa.types.is_decimal(result) and pa.types.is_decimal(values.type):
        totals = RunAggregate("sum", values, result)
        state = totals.start(len(sizes))
        for starts, ends in ranges:
            totals.add(state, Runs(np.arange(len(sizes)), starts, ends))
        return totals.finish(state)
    # A numeric of unknown size is held as text.
    if is_text(call.type) and len(ranges) == 1:
        return sum_numeric_ranges(values, *ranges[0], is_average=call.function == "avg")
    numerics = from_arrow(values, call.arguments[0].type)
    return encode_values(_sum_exactly(call.function, numerics, ranges, sizes, call.type), call.type)


def _sum_exactly(
    function: str, values: list[Any], ranges: list[Ranges], sizes: np.ndarray, result: DataType
) -> list[Any]:
    """Return the sum or the average of the numerics of each frame, from differences of running totals."""
    with decimal.localcontext(prec=decimal.MAX_PREC):
        before = np.array([decimal.Decimal(0), *map(decimal.Decimal, values)], object).cumsum()
        totals = np.sum([before[ends] - before[starts] for starts, ends in ranges], axis=0)
    found: list[Any] = []
    for total, size in zip(totals.tolist(), sizes.tolist(), strict=True):
        if not size:
            found.append(None)
        elif function == "sum":
            found.append(total)
        else:
            found.append(decimal_quotient(total, decimal.Decimal(size)))
    return [
        None if number is None else convert(numeric_text(number), NUMERIC, result, is_implicit=True) for number in found
    ]


def _collect_middles(function: FrameFunction, arguments: Sequence[Any], frames: Ranges) -> Any:
    """Compute a median or a percentile of wide frames from only the one or two values that decide it."""
    has_rows = frames[0] < frames[1]
    starts, ends = frames[0][has_rows], frames[1][has_rows]
    sizes, order = ends - starts, sort_values(arguments[0], function.call.arguments[0].type, is_descending=False)
    # `wanted` has a column for each frame, with the 0-based ranks that decide it: 1 and 2 for the median of four
    # values, and a single rank for a percentile.
    if function.call.function == "median":
        wanted = np.stack([(sizes - 1) // 2, sizes // 2])
    else:
        wanted = (to_numbers(arguments[1])[0] * sizes).astype(np.int64).clip(0, sizes - 1)[None]
    ranks = select_ranks(invert_order(order), (starts, ends), wanted, function.check)
    rows = order[ranks.T.ravel()]
    # Each frame now consists of just its selected rows. An odd median has selected one row twice, and takes it once.
    firsts = (has_rows.cumsum() - has_rows) * len(wanted)
    lasts = firsts.copy()
    lasts[has_rows] += 1 + wanted[-1] - wanted[0]
    return _collect(function, [take(argument, rows) for argument in arguments], [(firsts, lasts)])


def _collect(function: FrameFunction, arguments: Sequence[Any], ranges: list[Ranges]) -> Any:
    """Compute an aggregate from lists of the frames' values, for a few frames at a time."""
    # Both arrays have a row for each frame, and a column for each of its ranges.
    starts, ends = (np.stack(bounds, axis=1) for bounds in zip(*ranges, strict=True))
    bytes_before: np.ndarray = np.append(0, reduce(np.add, map(_measure_values, arguments)).cumsum())
    # The running total of the bytes of the frames. A new piece begins wherever it passes a multiple of the limit.
    gathered = (bytes_before[ends] - bytes_before[starts]).sum(axis=1).cumsum()
    pieces, result_bytes = [], 0
    cuts: np.ndarray = np.flatnonzero(np.diff(gathered // _GATHERED_BYTES)) + 1
    for frames in np.split(np.arange(len(starts)), cuts):
        function.check()
        lengths = (ends[frames] - starts[frames]).ravel()
        before: np.ndarray = np.append(0, lengths.cumsum())
        # List the rows of all these ranges one after the other: the ranges from 2 to 4 and from 7 to 8 give 2, 3, 7.
        # The ranges of one frame make one list.
        rows = (starts[frames].ravel() - before[:-1]).repeat(lengths) + np.arange(before[-1])
        offsets: np.ndarray = before[:: len(ranges)].astype(np.int32)
        is_empty = pa.array(np.diff(offsets) == 0)
        lists = (pa.ListArray.from_arrays(offsets, as_large_string(take(a, rows)), mask=is_empty) for a in arguments)
        pieces.append(function.collect(*lists))
        result_bytes += copied_bytes(pieces[-1])
        _check_result(function, result_bytes)
    return pa.concat_arrays(pieces)


def _measure_values(values: Any) -> np.ndarray:
    """Estimate the bytes of each value, and of its position."""
    if values.type == pa.string_view():
        return 16 + to_numbers(pc.binary_length(as_large_string(values)))
    return np.full(len(values), 8 + copied_bytes(values) // max(len(values), 1))


def _check_result(function: FrameFunction, size: int) -> None:
    """Raise BatchTooLarge if a result of this many bytes would not fit in memory."""
    if _RESULT_COPIES * size > function.memory_bytes:
        raise BatchTooLarge(f"{size} bytes")
