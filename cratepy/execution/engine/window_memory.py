"""A bound for windows that need the end of their partition: the engine holds all their input, twice, and its pool does not see that."""

from __future__ import annotations

import threading
from typing import Final

import pyarrow as pa

from cratepy.execution.engine.expressions import Text
from cratepy.execution.engine.failures import exhausted
from cratepy.functions.registry import window_of
from cratepy.model.expressions import Expression, Window
from cratepy.model.relations import WindowCalculation, output_columns

_VALUE_BYTES: Final = 16
_NEED_THE_COUNT: Final = frozenset({"percent_rank", "cume_dist", "ntile"})


def input_check(relation: WindowCalculation, rows_max: float, text: Text) -> str | None:
    """A condition that counts the rows, and raises CircuitBreaking at too many; None if there cannot be so many."""
    room = text.memory_bytes // (_VALUE_BYTES * len(output_columns(relation)))
    if rows_max <= room or not any(_holds_all(item.expression) for item in relation.items):
        return None
    lock, seen = threading.Lock(), 0

    def count(rows: pa.Array) -> pa.Array:
        nonlocal seen
        with lock:
            seen += len(rows)
        if seen > room:
            raise exhausted(text.context.job_id, text.memory_bytes)
        return pa.repeat(True, len(rows))

    return f"{text.kernel(count, lambda: count, [pa.float64()], pa.bool_(), is_volatile=True)}(random())"


def _holds_all(window: Expression) -> bool:
    assert isinstance(window, Window)
    if window_of(window.function) is not None:
        return window.function in _NEED_THE_COUNT
    return not window.order_by if window.frame is None else window.frame.end.kind == "unbounded_following"
