"""A bound for windows that need the end of their partition: the engine holds all their input, twice, and its pool does not see that."""

from __future__ import annotations

import threading
from typing import Final

import pyarrow as pa

from cratepy import limits
from cratepy.execution.engine.batch_sizes import BatchTooLarge, check_batch
from cratepy.execution.engine.expressions import Text, render
from cratepy.execution.engine.failures import exhausted
from cratepy.execution.engine.frame_sizes import HELD_BYTES, STREAMED_BYTES, needs_whole_partition
from cratepy.execution.engine.window_stages import EVALUATOR_PREFIX, GATHERING_PREFIX, can_stream
from cratepy.functions.kernel_results import numbers
from cratepy.functions.registry import window_of
from cratepy.model.expressions import Window
from cratepy.model.relations import OutputColumn, WindowCalculation, output_columns

_VALUE_BYTES: Final = 16
#: The engine makes the result of each row alone, and then copies them into one array.
_RESULT_COPIES: Final = 2
_NEED_THE_COUNT: Final = frozenset({"percent_rank", "cume_dist", "ntile"})


def input_check(relation: WindowCalculation, rows_max: float, text: Text) -> str | None:
    """Return a condition on the input rows that raises before the windows take too much memory; None if they cannot."""
    windows = [item.expression for item in relation.items if isinstance(item.expression, Window)]
    room = text.memory_bytes // (_VALUE_BYTES * len(output_columns(relation)))
    checks = [_frame_check(window, text) for window in windows if window.function.startswith(GATHERING_PREFIX)]
    sizes = [column for column in output_columns(relation.child) if column.name in (HELD_BYTES, STREAMED_BYTES)]
    checks += [_result_check(column, text) for column in sizes]
    if rows_max > room and (holders := [window for window in windows if _holds_all(window)]):
        checks.append(_row_count_check(room, text, may_restart=all(map(_has_streaming_form, holders))))
    return " AND ".join(checks) or None


def _frame_check(window: Window, text: Text) -> str:
    """Bound the frames that are gathered as lists: the engine makes those of all peers of a row at once."""

    def check(sizes: pa.Array) -> pa.Array:
        if numbers(sizes).max(initial=0) > limits.GATHERED_FRAME_ROWS_MAX:
            raise exhausted(text.context.job_id, text.memory_bytes)
        return pa.repeat(True, len(sizes))

    name = text.kernel("frame size", lambda: check, [pa.int64()], pa.bool_(), is_volatile=True)
    return f"{name}({render(window.arguments[-1], text)})"


def _result_check(sizes: OutputColumn, text: Text) -> str:
    """Check the bytes that a window function is going to make of a batch, or of all rows if the engine holds them."""
    lock, held = threading.Lock(), 0

    def check(row_bytes: pa.Array) -> pa.Array:
        nonlocal held
        size = int(numbers(row_bytes).sum())
        if sizes.name == STREAMED_BYTES:
            check_batch(_RESULT_COPIES * size)
        else:
            with lock:
                held += size
            if _RESULT_COPIES * held > text.memory_bytes:
                raise exhausted(text.context.job_id, text.memory_bytes)
        return pa.repeat(True, len(row_bytes))

    return f"{text.kernel(check, lambda: check, [pa.int64()], pa.bool_(), is_volatile=True)}(c{sizes.id})"


def _row_count_check(room: int, text: Text, *, may_restart: bool) -> str:
    """Count the rows. At too many the fragment starts again in small batches if it can stream, and fails otherwise."""
    lock, seen = threading.Lock(), 0

    def count(rows: pa.Array) -> pa.Array:
        nonlocal seen
        with lock:
            seen += len(rows)
        if seen > room:
            raise BatchTooLarge(f"{seen} rows") if may_restart else exhausted(text.context.job_id, text.memory_bytes)
        return pa.repeat(True, len(rows))

    return f"{text.kernel(count, lambda: count, [pa.float64()], pa.bool_(), is_volatile=True)}(random())"


def _has_streaming_form(window: Window) -> bool:
    return window.function.startswith(EVALUATOR_PREFIX) and can_stream(window)


def _holds_all(window: Window) -> bool:
    if window.function.startswith(EVALUATOR_PREFIX):
        return True
    if window_of(window.function) is not None:
        return window.function in _NEED_THE_COUNT
    return needs_whole_partition(window)
