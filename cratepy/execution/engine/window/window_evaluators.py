"""Computes the window functions of the second stage of :mod:`cratepy.execution.engine.window.window_stages` with NumPy.

An evaluator is a user-defined window function of the engine. It is called once, with the rows of all partitions in
order. After the function's own arguments it gets each row's number in its partition. For RANGE and GROUPS frames it
also gets the number of rows of the partition up to the end of the frame, and the number of rows in the frame.

The arguments mean what they mean in PostgreSQL: a NULL offset gives NULL, a negative one looks the other way, and ntile
takes its number from the first row of the partition. As in CrateDB, nth_value is NULL for a number below 1.

All functions work on the arrays ``starts`` and ``ends``, which bound each row's frame. For one partition of three rows,
``ROWS 1 PRECEDING`` gives the starts [0, 0, 1] and the exclusive ends [1, 2, 3].
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np
import pyarrow as pa

from cratepy.errors import SQLParseError
from cratepy.execution.engine.kernels import FragmentStatus
from cratepy.execution.engine.window.calendar_frames import CALENDAR_MEASURES, find_calendar_frames
from cratepy.execution.engine.window.frame_exclusion import evaluate_excluding
from cratepy.functions.aggregate.frame_aggregates import aggregate_frames
from cratepy.functions.kernel_utils import to_mask, to_numbers
from cratepy.model.plan.expressions import Window

if TYPE_CHECKING:
    from datafusion import WindowUDF

#: The offsets from a row to the first and last row of its ROWS frame, or None for other kinds of frame.
RowOffsets = tuple[int, int] | None


def make_window_udf(
    name: str,
    function: str,
    arguments: list[Any],
    result: Any,
    status: FragmentStatus,
    *,
    offsets: RowOffsets,
    ignores_nulls: bool,
    irregular: Window | None,
) -> WindowUDF:
    """Return a DataFusion user-defined window function called ``name`` that computes ``function`` with NumPy.

    ``irregular`` is the call if its frame has an EXCLUDE clause or a time zone.
    """
    # The package comes first: a thread that begins with the submodule can deadlock with one that loads the engine.
    from datafusion import udwf
    from datafusion.user_defined import WindowEvaluator

    def evaluate(columns: list[Any]) -> Any:
        if irregular is not None and irregular.frame is not None and irregular.zone:
            *given, row_numbers = columns[:-CALENDAR_MEASURES]
            partitions = _frame_bounds([to_numbers(row_numbers)], (-len(row_numbers), len(row_numbers)))
            starts, ends = find_calendar_frames(irregular.frame, partitions, columns[-CALENDAR_MEASURES:])
        else:
            given = columns[: -3 if offsets is None else -1]
            starts, ends = _frame_bounds([to_numbers(column) for column in columns[len(given) :]], offsets)
        if irregular is not None:
            numbers = to_numbers(columns[len(given)])
            return evaluate_excluding(function, irregular, given, numbers, (starts, ends), partial(status.wait, 0))
        match function:
            case "lag" | "lead":
                return _shift(given, starts, ends, 1 if function == "lead" else -1, ignores_nulls=ignores_nulls)
            case "first_value" | "last_value" | "nth_value":
                return _pick(given, starts, ends, is_last=function == "last_value", ignores_nulls=ignores_nulls)
            case "ntile":
                return find_ntiles(given[0], starts, ends)
        return aggregate_frames(function, given, starts, ends, partial(status.wait, 0)).cast(result, safe=False)

    class Evaluator(WindowEvaluator):
        def evaluate_all(self, values: list[Any], num_rows: int) -> Any:
            return status.call_checked(evaluate, values)

    return udwf(Evaluator, arguments, result, "immutable", name)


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


def _pick(arguments: list[Any], starts: np.ndarray, ends: np.ndarray, *, is_last: bool, ignores_nulls: bool) -> Any:
    """Compute first_value, last_value or nth_value."""
    values, *number = arguments
    numbers = None if is_last else to_numbers(number[0]) if number else 1
    positions, is_found = pick_positions(numbers, starts, ends, to_mask(values.is_valid()) if ignores_nulls else None)
    return _take([values], positions, ~is_found)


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
    return pa.string() if kind == pa.string_view() else kind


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
