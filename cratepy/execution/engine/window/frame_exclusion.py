"""Computes window functions over frames with an EXCLUDE clause, which the engine lacks.

Such a frame is three ranges of rows, of which some may be empty::

    start ├── before ──┤ excluded ├─ the row itself, for TIES ─┤ excluded ├── after ──┤ end

Counts, sums, averages, extremes and the functions that pick a value are computed for each range and then combined, in
at most O(rows × log(frame size)) time. Any other aggregate reads each row's whole frame, as it does in PostgreSQL.
"""

from __future__ import annotations

import decimal
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.kernels import encode_values
from cratepy.functions.aggregate.collectors import Collector, make_collector
from cratepy.functions.aggregate.frame_aggregates import Ranges, aggregate_ranges, fold_frames, is_numpy_aggregate
from cratepy.functions.kernel_utils import to_mask, to_numbers
from cratepy.functions.scalar.numbers.arithmetic import decimal_quotient
from cratepy.model.plan.expressions import Window
from cratepy.types.arrow import arrow_type, from_arrow
from cratepy.types.casts import convert
from cratepy.types.data_types import NUMERIC, DataType
from cratepy.types.ordering import order_key
from cratepy.types.values import numeric_text


def evaluate_excluding(
    function: str, call: Window, columns: list[Any], row_numbers: np.ndarray, frames: Ranges, check: Callable[[], None]
) -> Any:
    """Return the function's value for each row. ``check`` raises to cancel the work.

    ``columns`` are the arguments, the FILTER, the row's rank, and the number of rows up to its last peer.
    """
    *arguments, condition, ranks, through_peers = columns
    types = tuple(argument.type for argument in call.arguments[: len(arguments)])
    rows = np.arange(len(row_numbers))
    before_partition = rows - row_numbers
    peers = before_partition + to_numbers(ranks), before_partition + to_numbers(through_peers) + 1
    ranges = _split_frames(frames, (rows, rows + 1) if call.exclusion == "current row" else peers, call.exclusion)
    is_counted = to_mask(condition)
    if arguments and (call.ignores_nulls or function in ("count", "sum", "avg", "min", "max", "any_value")):
        is_counted = is_counted & to_mask(arguments[0].is_valid())
    # From here on, positions refer to the rows that count.
    counted = np.flatnonzero(is_counted)
    counted_before: np.ndarray = np.append(0, is_counted.cumsum())
    ranges = [(counted_before[starts], counted_before[ends]) for starts, ends in ranges]
    sizes = np.sum([ends - starts for starts, ends in ranges], axis=0)
    if function == "count":
        return pa.array(sizes, pa.int64())
    if is_numpy_aggregate(function, call.type):
        with np.errstate(all="ignore"):
            found = aggregate_ranges(function, [argument.take(counted) for argument in arguments], ranges, check)
        return found.cast(arrow_type(call.type), safe=False)
    values = [_to_objects(from_arrow(argument, kind))[counted] for argument, kind in zip(arguments, types, strict=True)]
    if function in ("first_value", "last_value", "nth_value", "any_value"):
        numbers = to_numbers(arguments[1]) if function == "nth_value" else np.ones_like(sizes)
        places = _find_nth(ranges, sizes if function == "last_value" else numbers)
    elif function in ("min", "max"):
        places = _find_extremes(values[0], types[0], ranges, check, is_largest=function == "max")
    elif function in ("sum", "avg") and call.type.is_numeric:
        return encode_values(_sum_exactly(function, values[0], ranges, sizes, call.type), call.type)
    else:
        return encode_values(_collect(make_collector(function, types, call.type), values, ranges, check), call.type)
    return encode_values(np.append(values[0], _to_objects([None]))[places].tolist(), call.type)


def _split_frames(frames: Ranges, excluded: Ranges, exclusion: str | None) -> list[Ranges]:
    """Return the ranges that remain of each frame, in order."""
    if exclusion is None:  # The frame is computed here because it has a time zone.
        return [frames]
    starts, ends = frames
    rows = np.arange(len(starts))
    current_row = [(rows.clip(starts, ends), (rows + 1).clip(starts, ends))] if exclusion == "ties" else []
    return [(starts, excluded[0].clip(starts, ends)), *current_row, (excluded[1].clip(starts, ends), ends)]


def _to_objects(values: Sequence[Any]) -> np.ndarray:
    """Return SQL values as an array with one dimension, even if they are lists."""
    return np.fromiter(values, object, len(values))


def _find_nth(ranges: list[Ranges], numbers: np.ndarray) -> np.ndarray:
    """Return the position of the row with this 1-based number in each frame, or -1 if there is none."""
    places = np.full(len(numbers), -1)
    remaining: np.ndarray = numbers.astype(np.int64) - 1
    for starts, ends in ranges:
        places = np.where((remaining >= 0) & (remaining < ends - starts), starts + remaining, places)
        remaining = remaining - (ends - starts)
    return places


def _find_extremes(
    values: np.ndarray, kind: DataType, ranges: list[Ranges], check: Callable[[], None], *, is_largest: bool
) -> np.ndarray:
    """Return the position of the least or the largest value of each frame, or -1 for an empty frame."""
    keys = [order_key(value, kind) for value in values]
    best_first = np.array([*sorted(range(len(keys)), key=keys.__getitem__, reverse=is_largest), -1])
    ranks = np.argsort(best_first[:-1])[None]
    found: np.ndarray = best_first[
        np.min([fold_frames(ranks, np.minimum, len(keys), *frame_range, check)[0] for frame_range in ranges], axis=0)
    ]
    return found


def _sum_exactly(
    function: str, values: np.ndarray, ranges: list[Ranges], sizes: np.ndarray, result: DataType
) -> list[Any]:
    """Return the sum or the average of the integers or numerics of each frame, from differences of running totals."""
    with decimal.localcontext(prec=decimal.MAX_PREC):
        before = _to_objects([decimal.Decimal(0), *map(decimal.Decimal, values)]).cumsum()
        totals = np.sum([before[ends] - before[starts] for starts, ends in ranges], axis=0)
    found = [
        None if not size else total if function == "sum" else decimal_quotient(total, decimal.Decimal(size))
        for total, size in zip(totals.tolist(), sizes.tolist(), strict=True)
    ]
    return [
        None if number is None else convert(numeric_text(number), NUMERIC, result, is_implicit=True) for number in found
    ]


def _collect(
    collect: Collector, values: list[np.ndarray], ranges: list[Ranges], check: Callable[[], None]
) -> list[Any]:
    """Compute an aggregate from all values of each frame."""
    found = []
    for row in range(len(ranges[0][0])):
        check()
        spans = [slice(starts[row], ends[row]) for starts, ends in ranges]
        found.append(collect(*(np.concatenate([column[span] for span in spans]).tolist() for column in values)))
    return found
