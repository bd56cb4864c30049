"""Divides the window functions of one operator into groups that can share a sort.

The renderer gives each group its own SELECT. If the engine sees two windows with opposite orders together, it sorts
once and computes one of them backwards, which reverses the result of ``array_agg`` and ``string_agg``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from cratepy.model.plan.expressions import Expression, SortKey, Window
from cratepy.model.plan.relations import Item

#: Functions that depend only on row positions, not on peers or a frame.
_POSITIONAL: Final = frozenset({"row_number", "lag", "lead", "ntile"})

#: A window function and the ids of all output columns that hold its result.
WindowCall = tuple[Window, list[int]]


def group_by_sort(items: Sequence[Item], input_order: tuple[SortKey, ...]) -> list[list[WindowCall]]:
    """Group window calls that can share a sort: they have the same PARTITION BY, and each ORDER BY is a prefix of the
    first call's.

    A positional function without an ORDER BY uses ``input_order``, so ``row_number() OVER ()`` numbers the rows of a
    sorted subquery in their order, as it does in PostgreSQL.
    """
    calls: dict[bytes, WindowCall] = {}
    for item in items:
        window = item.expression
        assert isinstance(window, Window)
        if input_order and not window.order_by and window.function in _POSITIONAL:
            window = msgspec.structs.replace(window, order_by=input_order, frame=None)
        calls.setdefault(msgspec.msgpack.encode(window), (window, []))[1].append(item.id)
    groups: list[list[WindowCall]] = []
    for call in sorted(calls.values(), key=lambda call: -len(call[0].order_by)):
        shared = next((group for group in groups if _shares_sort(call[0], group[0][0])), None)
        if shared is None:
            groups.append([call])
        else:
            shared.append(call)
    return groups


def sort_expressions(group: Sequence[WindowCall]) -> list[Expression]:
    """Return the expressions that the rows are sorted by for a group of window calls."""
    first, _ = group[0]
    return [*first.partition_by, *(key.expression for key in first.order_by)]


def ends_before_current_value(window: Window) -> bool:
    """Return True for a RANGE frame that ends with ``n PRECEDING``, which is rendered as two windows."""
    frame = window.frame
    return frame is not None and frame.unit == "range" and frame.end.kind == "preceding" and len(window.order_by) == 1


def _shares_sort(window: Window, first: Window) -> bool:
    """Return True if ``window`` can be computed on the rows as they are sorted for ``first``."""
    if ends_before_current_value(window) or ends_before_current_value(first):
        return False  # Its second window could equal another, which the engine refuses.
    return window.partition_by == first.partition_by and window.order_by == first.order_by[: len(window.order_by)]
