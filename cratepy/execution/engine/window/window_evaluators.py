"""Computes batched windows (:mod:`.batched_windows`) and second stages (:mod:`.window_stages`) with NumPy.

An evaluator is a user-defined window function of the engine. It is called once, with the rows of all partitions in
order. After the function's own arguments, a batched window gets its keys. A second stage gets each row's number in its
partition instead, and for RANGE and GROUPS frames the numbers of rows up to the end of the frame and in the frame.

The arguments mean what they mean in PostgreSQL: a NULL offset gives NULL, a negative one looks the other way, and ntile
takes its number from the first row of the partition. As in CrateDB, nth_value is NULL for a number below 1.

All functions work on the arrays ``starts`` and ``ends``, which bound each row's frame. For one partition of three rows,
``ROWS 1 PRECEDING`` gives the starts [0, 0, 1] and the exclusive ends [1, 2, 3].
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import CircuitBreaking, SQLParseError
from cratepy.execution.batches import copied_bytes
from cratepy.execution.engine.batch_sizes import BatchTooLarge
from cratepy.execution.engine.kernels import FragmentStatus
from cratepy.execution.engine.rewrite.held_rows import WORK_ROW_BYTES
from cratepy.execution.engine.window.calendar_frames import CALENDAR_MEASURES, find_calendar_frames
from cratepy.execution.engine.window.frame_functions import (
    VALUE_FUNCTIONS,
    FrameFunction,
    evaluate_frames,
    split_frames,
)
from cratepy.execution.engine.window.sorted_layout import Distances, Layout, find_frames, number_runs, rank_rows
from cratepy.functions.aggregate.frame_aggregates import aggregate_frames
from cratepy.functions.kernel_utils import to_mask, to_numbers
from cratepy.functions.registry import window_of
from cratepy.model.plan.expressions import Window
from cratepy.types.arrow import arrow_type
from cratepy.types.memory_checks import reserve

if TYPE_CHECKING:
    from datafusion import WindowUDF

#: The offsets from a row to the first and last row of its ROWS frame, or None for other kinds of frame.
RowOffsets = tuple[int, int] | None
_SHIFTS: Final = {"lag": -1, "lead": 1}


def make_window_udf(
    name: str, evaluate: Callable[[list[Any]], Any], arguments: list[Any], result: Any, status: FragmentStatus
) -> WindowUDF:
    """Return a DataFusion user-defined window function that calls ``evaluate`` with an array for each argument."""
    # The package comes first: a thread that begins with the submodule can deadlock with one that loads the engine.
    from datafusion import udwf
    from datafusion.user_defined import WindowEvaluator

    class Evaluator(WindowEvaluator):
        def evaluate_all(self, values: list[Any], num_rows: int) -> Any:
            return status.call_checked(evaluate, values)

    return udwf(Evaluator, arguments, result, "immutable", name)


def evaluate_batched(function: FrameFunction, distances: Distances, columns: list[Any]) -> Any:
    """Compute a batched window from its arguments, its FILTER, and the keys of its PARTITION BY and ORDER BY."""
    call, result = function.call, arrow_type(function.call.type)
    given, (condition, *keys) = columns[: len(call.arguments)], columns[len(call.arguments) :]
    try:
        reserve(call.function, 0, work_bytes=WORK_ROW_BYTES * len(condition) + 2 * sum(map(copied_bytes, columns)))
    except CircuitBreaking as error:
        raise BatchTooLarge(error.message) from error
    partition, order = keys[: len(call.partition_by)], keys[len(call.partition_by) :]
    layout = Layout([*map(number_runs, partition)], [*map(number_runs, order)], len(condition))
    if call.function in _SHIFTS or call.function == "ntile":
        return _evaluate_in_partitions(call, given, layout.partitions.starts, layout.partitions.ends)
    if window_of(call.function) is not None and not given:
        return pa.array(rank_rows(call.function, layout)).cast(result)
    frames = find_frames(layout, call, distances, order)
    ranges = (
        split_frames(frames, (layout.peers.starts, layout.peers.ends), call.exclusion) if call.exclusion else [frames]
    )
    return evaluate_frames(function, given, condition, ranges).cast(result)


def count_measures(call: Window) -> int:
    """Return how many of the arguments of a second-stage call follow the function's own."""
    assert call.frame is not None
    of_frame = CALENDAR_MEASURES if call.zone else 0 if call.frame.unit == "rows" else 2
    return 3 * call.has_irregular_frame + 1 + of_frame


def evaluate_measured(function: FrameFunction, offsets: RowOffsets, columns: list[Any]) -> Any:
    """Compute a second-stage function from its arguments and the measures of the first stage.

    The measures of an irregular frame start with the FILTER, the row's rank, and the rows up to its last peer.
    """
    call = function.call
    assert call.frame is not None
    given, measures = columns[: len(call.arguments)], columns[len(call.arguments) :]
    numbers, *of_frame = measures[3 * call.has_irregular_frame :]
    if call.zone:
        partitions = _frame_bounds([to_numbers(numbers)], (-len(numbers), len(numbers)))
        starts, ends = find_calendar_frames(call.frame, partitions, of_frame)
    else:
        starts, ends = _frame_bounds([*map(to_numbers, (numbers, *of_frame))], offsets)
    if call.has_irregular_frame:
        condition, ranks, through_peers = measures[:3]
        before_partition = np.arange(len(numbers)) - to_numbers(numbers)
        peers = before_partition + to_numbers(ranks), before_partition + to_numbers(through_peers) + 1
        return evaluate_frames(function, given, condition, split_frames((starts, ends), peers, call.exclusion))
    if call.function in VALUE_FUNCTIONS:
        return evaluate_frames(function, given, pa.repeat(True, len(numbers)), [(starts, ends)])
    if window_of(call.function) is not None:
        return _evaluate_in_partitions(call, given, starts, ends)
    return aggregate_frames(call.function, given, starts, ends, function.check).cast(arrow_type(call.type), safe=False)


def _evaluate_in_partitions(call: Window, arguments: list[Any], starts: np.ndarray, ends: np.ndarray) -> Any:
    """Compute lag, lead or ntile, which have no frame."""
    if call.function == "ntile":
        return find_ntiles(arguments[0], starts, ends).cast(arrow_type(call.type))
    return _shift(arguments, starts, ends, _SHIFTS[call.function], ignores_nulls=call.ignores_nulls)


def _frame_bounds(measures: list[np.ndarray], offsets: RowOffsets) -> tuple[np.ndarray, np.ndarray]:
    """Return the position of the first row of each row's frame, and the position after its last row.

    ``measures[0]`` has each row's 1-based number in its partition. ``offsets`` are the bounds of a ROWS frame. If it is
    None, ``measures[1]`` counts the rows from the partition's start to the frame's end, and ``measures[2]`` those in
    the frame.
    """
    row_numbers = measures[0]
    rows = np.arange(len(row_numbers))
    partition_starts = rows - row_numbers + 1
    firsts = np.flatnonzero(row_numbers == 1)
    sizes = np.diff(firsts, append=len(rows))
    assert np.array_equal(partition_starts, firsts.repeat(sizes)), "the rows are not in the order of the first stage"
    if offsets is None:
        ends = partition_starts + measures[1]
        return ends - measures[2], ends
    partition_ends = (firsts + sizes).repeat(sizes)
    before, after = (max(-len(rows), min(offset, len(rows))) for offset in offsets)
    starts = (rows + before).clip(partition_starts, partition_ends)
    return starts, (rows + after + 1).clip(starts, partition_ends)


def _shift(arguments: list[Any], starts: np.ndarray, ends: np.ndarray, direction: int, *, ignores_nulls: bool) -> Any:
    """Compute lag or lead: the value at the given row offset, or the default if the partition has no such row."""
    values, offsets, *default = arguments
    steps, counted = (
        direction * to_numbers(offsets).astype(np.int64),
        to_mask(values.is_valid()) if ignores_nulls else None,
    )
    positions, is_found = shift_positions(steps, starts, ends, counted)
    is_null = to_mask(offsets.is_null())
    if not default:
        return _take([values], positions, is_null | ~is_found)
    return _take([values, *default], np.where(is_found, positions, len(values) + np.arange(len(values))), is_null)


def shift_positions(
    steps: np.ndarray, starts: np.ndarray, ends: np.ndarray, counted: np.ndarray | None
) -> tuple[np.ndarray, np.ndarray]:
    """Return the position that is ``steps`` rows after each row, and whether it lies between its start and end.

    If ``counted`` is given, only the rows of that mask count as steps, as for IGNORE NULLS.
    """
    rows = np.arange(len(steps))
    positions = rows + steps
    if counted is not None:
        known, known_before = _list_counted_rows(counted)
        ranks = np.where(steps < 0, known_before[:-1], known_before[1:] - 1) + steps
        positions = np.where(steps == 0, rows, np.where(ranks < 0, -1, known.take(ranks, mode="clip")))
    return positions, (positions >= starts) & (positions < ends)


def pick_positions(
    numbers: np.ndarray | int | None, starts: np.ndarray, ends: np.ndarray, counted: np.ndarray | None
) -> tuple[np.ndarray, np.ndarray]:
    """Return the position of the n-th row of each frame, or of its last if ``numbers`` is None, and whether it exists.

    If ``counted`` is given, only the rows of that mask count.
    """
    known = np.arange(len(starts))
    if counted is not None:
        known, known_before = _list_counted_rows(counted)
        starts, ends = known_before[starts], known_before[ends]
    ranks: np.ndarray = ends - 1 if numbers is None else starts + numbers - 1
    return known.take(ranks, mode="clip"), (ranks >= starts) & (ranks < ends)


def _list_counted_rows(counted: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the positions that a mask selects, and how many of them come before each position.

    Both arrays also have an entry for the position after the last row.
    """
    return np.append(np.flatnonzero(counted), len(counted)), np.append(0, counted.cumsum())


def _take(arrays: list[Any], positions: np.ndarray, is_null: np.ndarray) -> Any:
    """Return the values at ``positions`` in the concatenation of the arrays, and NULL where ``is_null`` is set."""
    plain = _without_string_views(arrays[0].type)
    values = pa.concat_arrays([array.cast(plain) for array in arrays])
    return values.take(pa.array(positions, mask=is_null)).cast(arrays[0].type)


def _without_string_views(kind: Any) -> Any:
    """Return the Arrow type with string views replaced by strings. Arrow's take does not support views."""
    if pa.types.is_list(kind):
        return pa.list_(_without_string_views(kind.value_type))
    return pa.large_string() if kind == pa.string_view() else kind


def find_ntiles(counts: Any, starts: np.ndarray, ends: np.ndarray) -> Any:
    """Return each row's ``ntile`` bucket number, from 1. Larger buckets come first, by at most one row.

    A partition's number of buckets is ``counts`` at its first row. If that is NULL, so are the results. Raise
    SQLParseError if it is not positive.
    """
    is_null = to_mask(counts.is_null())[starts]
    buckets = np.where(is_null, 1, to_numbers(counts)[starts])
    if (buckets <= 0).any():
        raise SQLParseError("argument of ntile must be greater than zero")
    size, larger = np.divmod(ends - starts, buckets)
    rows = np.arange(len(starts)) - starts
    edge = larger * (size + 1)
    rest = larger + (rows - edge) // np.maximum(size, 1)
    return pa.array(np.where(rows < edge, rows // (size + 1), rest) + 1, pa.int32(), mask=is_null)
