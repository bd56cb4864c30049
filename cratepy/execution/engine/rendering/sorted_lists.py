"""Sorts the values that an aggregate has collected for all groups at once, by keys that it has collected beside them.

The engine's own ``array_agg(x ORDER BY k)`` makes an object of each value, which takes thirty times as long.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.rendering.context import RenderContext
from cratepy.execution.engine.rendering.expressions import render
from cratepy.execution.engine.rendering.kernel_calls import check_copy
from cratepy.execution.engine.rendering.string_copies import TextCopy
from cratepy.execution.engine.window.sorted_layout import number_runs
from cratepy.functions.aggregate.aggregates import NATIVE_ORDER
from cratepy.functions.scalar.comparison_keys import comparison_key
from cratepy.model.plan.expressions import Aggregate, Expression, SortKey
from cratepy.storage.segment.row_order import find_order
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type, is_text
from cratepy.types.data_types import DataType, array_of, innermost
from cratepy.types.fixed_width import from_numpy, view_numbers

#: Whether a key descends, and whether its NULLs come first.
Direction = tuple[bool, bool]


def can_sort_lists(call: Aggregate) -> bool:
    """Return True if Arrow can sort by all keys, and reorder the values of all arguments."""
    can_move = all(is_text(value.type) or _has_plain_elements(value.type) for value in call.arguments)
    can_sort = all(key.expression.type.kind in NATIVE_ORDER for key in call.order_by)
    return bool(call.order_by) and not call.is_distinct and can_move and can_sort


def _has_plain_elements(kind: DataType) -> bool:
    """Return True unless the type may have string views inside, which Arrow cannot reorder."""
    inner = innermost(kind)
    return not is_text(inner) and not pa.types.is_nested(arrow_type(inner))


def render_sorted(lists: str, kind: pa.DataType, keys: Sequence[SortKey], tail: str, ctx: RenderContext) -> str:
    """Render the collected ``lists`` of the type ``kind`` in the order of the keys. ``tail`` is their FILTER clause."""
    directions = tuple((key.is_descending, key.nulls_first) for key in keys)
    values = [comparison_key(key.expression) for key in keys]
    types = [kind, *(to_list_type(value.type) for value in values)]
    name = ctx.add_kernel(("sorted", directions, *types), lambda: partial(sort_lists, directions), types, kind)
    collected = (f"array_agg({render_accounted(value, ctx)}){tail}" for value in values)
    return f"{name}({lists}, {', '.join(collected)})"


def render_accounted(argument: Expression, ctx: RenderContext) -> str:
    """Render an argument of ``array_agg``, copying string views so that the engine's memory pool accounts for them.

    The pool does not see the bytes that collected views refer to: one query used 17 GB with a pool of 5 GB.
    """
    value = render(argument, ctx)
    return (
        f"arrow_cast({check_copy(value, 'array_agg', TextCopy(1, 0), ctx)}, 'LargeUtf8')"
        if is_text(argument.type)
        else value
    )


def to_list_type(element: DataType) -> pa.DataType:
    """Return the type of the lists that ``array_agg`` makes of :func:`render_accounted`."""
    return pa.list_(pa.large_string()) if is_text(element) else arrow_type(array_of(element))


def sort_distinct(direction: Direction, lists: pa.Array) -> pa.Array:
    """Return each list sorted and without duplicates. A NULL list stays NULL."""
    values = sort_lists([direction], lists, lists).flatten()
    if len(values) < 2:
        return lists
    bounds: np.ndarray = np.append(0, view_numbers(pc.list_value_length(lists).fill_null(0)).cumsum())
    is_first = np.concatenate([[True], np.diff(number_runs(values)) != 0, [True]])
    is_first[bounds] = True
    offsets = pa.array(is_first.cumsum()[bounds] - 1, pa.int32())
    return pa.ListArray.from_arrays(offsets, values.filter(is_first[:-1]), lists.type, mask=lists.is_null())


def sort_lists(directions: Sequence[Direction], lists: pa.Array, *keys: pa.Array) -> pa.Array:
    """Return each list sorted by the lists of keys in the same row. A NULL list stays NULL."""
    values = lists.flatten()
    if len(values) < 2:
        return lists
    lengths = view_numbers(pc.list_value_length(lists).fill_null(0))
    columns = [pa.array(np.arange(len(lists), dtype=np.int32).repeat(lengths))]
    for key, direction in zip(keys, directions, strict=True):
        columns += _to_ascending(key.flatten(), *direction)
    if (order := find_order(columns)) is None:
        return lists
    offsets = pa.array(np.append(0, np.cumsum(lengths)), pa.int32())
    return pa.ListArray.from_arrays(offsets, values.take(order), lists.type, mask=lists.is_null())


def _to_ascending(key: pa.Array, is_descending: bool, nulls_first: bool) -> list[pa.Array]:
    """Return columns whose ascending order, with NULLs last, is the wanted order of the key."""
    is_valid = key.is_valid().to_numpy(zero_copy_only=False) if key.null_count else None
    if is_descending:
        if pa.types.is_timestamp(key.type):
            key = key.view(pa.int64())
        elif not pa.types.is_integer(key.type):
            key = pc.rank(key, tiebreaker="dense").view(pa.int64())
        key = from_numpy(~view_numbers(key), key.type, is_valid)
    return [pa.array(is_valid.view(np.int8)), key] if nulls_first and is_valid is not None else [key]
