"""Limits the memory of window functions.

For windows that need the end of their partition, the engine holds all input twice, and its memory pool does not account
for that.
"""

from __future__ import annotations

import threading
from typing import Final

import pyarrow as pa

from cratepy.execution.engine.batch_sizes import BatchTooLarge, check_batch
from cratepy.execution.engine.failures import out_of_memory_error
from cratepy.execution.engine.rendering.context import RenderContext
from cratepy.execution.engine.rendering.expressions import render
from cratepy.execution.engine.window.frame_sizes import HELD_BYTES, STREAMED_BYTES, needs_whole_partition
from cratepy.execution.engine.window.window_stages import BATCHED_PREFIX, EVALUATOR_PREFIX, GATHERING_PREFIX, can_stream
from cratepy.functions.kernel_utils import to_numbers
from cratepy.functions.registry import window_of
from cratepy.model.plan.expressions import Window
from cratepy.model.plan.relations import OutputColumn, WindowCalculation, output_columns

#: Rows in a window frame when the input of a moving aggregate does not fit in memory and each frame becomes a list.
GATHERED_FRAME_ROWS_MAX: Final = 2_048

_VALUE_BYTES: Final = 16
#: The engine builds each row's result separately, and then copies them into one array.
_RESULT_COPIES: Final = 2
_NEED_PARTITION_SIZE: Final = frozenset({"percent_rank", "cume_dist", "ntile"})


def render_window_memory_check(relation: WindowCalculation, rows_max: float, ctx: RenderContext) -> str | None:
    """Render a condition on the input rows that raises before the windows take too much memory.

    Return None if no check is needed.
    """
    windows = [item.expression for item in relation.items if isinstance(item.expression, Window)]
    row_limit = ctx.memory_bytes // (_VALUE_BYTES * len(output_columns(relation)))
    checks = [_frame_check(window, ctx) for window in windows if window.function.startswith(GATHERING_PREFIX)]
    sizes = [column for column in output_columns(relation.child) if column.name in (HELD_BYTES, STREAMED_BYTES)]
    checks += [_result_check(column, ctx) for column in sizes]
    if rows_max > row_limit and (holders := [window for window in windows if _buffers_all_rows(window)]):
        checks.append(_row_count_check(row_limit, ctx, may_restart=all(map(_has_streaming_form, holders))))
    return " AND ".join(checks) or None


def _frame_check(window: Window, ctx: RenderContext) -> str:
    """Render a condition that raises an out-of-memory error if a frame collected as a list has too many rows.

    The engine builds the lists of all peers of a row at once.
    """

    def check(sizes: pa.Array) -> pa.Array:
        if to_numbers(sizes).max(initial=0) > GATHERED_FRAME_ROWS_MAX:
            raise out_of_memory_error(ctx.context.job_id, ctx.memory_bytes)
        return pa.repeat(True, len(sizes))

    name = ctx.add_kernel("frame size", lambda: check, [pa.int64()], pa.bool_(), is_volatile=True)
    return f"{name}({render(window.arguments[-1], ctx)})"


def _result_check(sizes: OutputColumn, ctx: RenderContext) -> str:
    """Render a check of the size of a window function's results: per batch, or in total if the engine
    holds them all.
    """
    lock, held = threading.Lock(), 0

    def check(row_bytes: pa.Array) -> pa.Array:
        nonlocal held
        size = int(to_numbers(row_bytes).sum())
        if sizes.name == STREAMED_BYTES:
            check_batch(_RESULT_COPIES * size)
        else:
            with lock:
                held += size
            if _RESULT_COPIES * held > ctx.memory_bytes:
                raise out_of_memory_error(ctx.context.job_id, ctx.memory_bytes)
        return pa.repeat(True, len(row_bytes))

    return f"{ctx.add_kernel(check, lambda: check, [pa.int64()], pa.bool_(), is_volatile=True)}(c{sizes.id})"


def _row_count_check(row_limit: int, ctx: RenderContext, *, may_restart: bool) -> str:
    """Render a check that counts the input rows and raises beyond ``row_limit``.

    With ``may_restart`` the fragment then restarts in short batches. Otherwise it fails.
    """
    lock, seen = threading.Lock(), 0

    def count(rows: pa.Array) -> pa.Array:
        nonlocal seen
        with lock:
            seen += len(rows)
        if seen > row_limit:
            raise (
                BatchTooLarge(f"{seen} rows")
                if may_restart
                else out_of_memory_error(ctx.context.job_id, ctx.memory_bytes)
            )
        return pa.repeat(True, len(rows))

    return f"{ctx.add_kernel(count, lambda: count, [pa.float64()], pa.bool_(), is_volatile=True)}(random())"


def _has_streaming_form(window: Window) -> bool:
    """Return True if the window function uses one of our own evaluators and can be streamed."""
    if window.function.startswith(BATCHED_PREFIX):
        return True
    return window.function.startswith(EVALUATOR_PREFIX) and can_stream(window)


def _buffers_all_rows(window: Window) -> bool:
    """Return True if the engine keeps all rows of a partition in memory to compute this window."""
    if window.function.startswith((EVALUATOR_PREFIX, BATCHED_PREFIX)):
        return True
    if window_of(window.function) is not None:
        return window.function in _NEED_PARTITION_SIZE
    return needs_whole_partition(window)
