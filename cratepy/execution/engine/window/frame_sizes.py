"""Measures the frames of window functions before the engine copies them.

``array_agg(x) OVER ()`` makes a list of all rows for each row, and so do ``string_agg``, ``median`` and the other
aggregates that gather their values. The engine's pool does not see these lists. A window with the same frame below
the function therefore computes the bytes of each row's result, and ``window_memory`` checks them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from cratepy.execution.engine.window.window_stages import is_numeric_sum
from cratepy.functions.aggregate.numeric_sums import build_length_test
from cratepy.functions.registry import aggregate_of, is_aggregate
from cratepy.model.plan.expressions import Branch, Call, Case, Cast, Expression, Literal, Window
from cratepy.model.plan.relations import (
    Item,
    Project,
    Relation,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import has_columns, identity_items, unused_ids
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.arrow import is_text
from cratepy.types.data_types import BIGINT, INTEGER, TypeKind

#: The name of a column with the bytes of a result that is passed on batch by batch.
STREAMED_BYTES: Final = "_streamed_frame_bytes"
#: The name of such a column if the engine holds the results of all rows at once.
HELD_BYTES: Final = "_held_frame_bytes"
_ELEMENT_BYTES: Final = 8
#: Functions that copy one value of the frame for each row.
_PICKING: Final = frozenset({"first_value", "last_value", "nth_value", "min", "max", "any_value"})


def with_frame_sizes(relation: Relation, *, has_wide_rows: bool, prefers_streaming: bool) -> Relation:
    """Add columns that measure the result size of each window function that copies its frame. The output columns stay
    the same.

    Functions that pick one value are measured only with ``has_wide_rows``, because measuring is not free. Sums of
    numerics are measured only with ``prefers_streaming``, because the engine does not compute them otherwise.
    """

    def rewrite(node: Relation) -> Relation:
        node = with_children(node, [rewrite(child) for child in children(node)])
        if not isinstance(node, WindowCalculation):
            return node
        windows = (item.expression for item in node.items if isinstance(item.expression, Window))
        windows = (window for window in windows if prefers_streaming or not is_numeric_sum(window))
        measures = [size for window in windows if (size := _size_window(window, has_wide_rows=has_wide_rows))]
        sizes = tuple(
            Item(next(ids), HELD_BYTES if needs_whole_partition(size) else STREAMED_BYTES, size)
            for size in _add_by_frame(measures)
        )
        if not sizes:
            return node
        return Project(
            with_children(node, [WindowCalculation(node.child, sizes)]), identity_items(output_columns(node))
        )

    ids = unused_ids(relation)
    return rewrite(relation)


def needs_whole_partition(window: Window) -> bool:
    """Return True if the frame of each row reaches to the end of its partition."""
    return not window.order_by if window.frame is None else window.frame.end.kind == "unbounded_following"


def _add_by_frame(measures: list[Window]) -> Iterator[Window]:
    """Merge the size windows that have the same frame into one that adds their sizes.

    The engine fails on windows that turn out equal.
    """
    by_frame: dict[bytes, list[Window]] = {}
    for measure in measures:
        by_frame.setdefault(msgspec.msgpack.encode(msgspec.structs.replace(measure, arguments=())), []).append(measure)
    for same in by_frame.values():
        yield msgspec.structs.replace(same[0], arguments=(_add([measure.arguments[0] for measure in same]),))


def _add(terms: list[Expression]) -> Expression:
    """Return an expression for the sum of the terms, as a balanced tree of additions."""
    if len(terms) == 1:
        return terms[0]
    middle = len(terms) // 2
    return Call("op_+", (_add(terms[:middle]), _add(terms[middle:])), terms[0].type)


def _size_window(window: Window, *, has_wide_rows: bool) -> Window | None:
    """Return a window that estimates the size in bytes of each result of ``window``, or None if not needed.

    Aggregates that collect their frame's values are always measured. Functions that pick one value are measured only
    with ``has_wide_rows``, and only if the value's size varies.
    """
    gathers = collects_values(window)
    if not gathers and not (has_wide_rows and window.function in _PICKING):
        return None
    size = _value_bytes(window.arguments[0])
    if is_numeric_sum(window) and has_columns(window.arguments[0]) and not is_volatile(window):
        # Only the long numerics are collected.
        size = Case((Branch(build_length_test(window.arguments[0]), size),), Literal(0, INTEGER), INTEGER)
    for argument in filter(has_columns, window.arguments[1:]) if gathers else ():
        size = Call("op_+", (size, _value_bytes(argument)), INTEGER)
    if not gathers and isinstance(size, Literal):
        return None
    function, argument = ("sum", size) if gathers else ("max", Cast(size, BIGINT, is_implicit=True))
    frame = window.frame and msgspec.structs.replace(window.frame, exclusion=None, zone=None)
    return Window(function, (argument,), BIGINT, window.partition_by, window.order_by, frame, window.filter)


def collects_values(window: Window) -> bool:
    """Return True if the window is an aggregate that the engine lacks, so that each frame's values are collected into a
    list.
    """
    if not is_aggregate(window.function):
        return False
    sql = aggregate_of(window.function).sql
    types = tuple(argument.type for argument in window.arguments)
    is_decimal_average = window.function == "avg" and window.type.kind == TypeKind.NUMERIC and not is_text(types[0])
    return (sql(types, window.type) if callable(sql) else sql) is None and not is_decimal_average


def _value_bytes(value: Expression) -> Expression:
    """Return an expression that estimates the size of the value in bytes.

    Only text and arrays are measured. Other values, and volatile ones, count as ``_ELEMENT_BYTES``.
    """
    element = Literal(_ELEMENT_BYTES, INTEGER)
    # The engine holds objects as strings, but a constant is evaluated in Python, where an object is not a string.
    is_measurable_text = value.type.kind == TypeKind.TEXT or (is_text(value.type) and has_columns(value))
    if is_volatile(value) or not (is_measurable_text or value.type.kind == TypeKind.ARRAY):
        return element
    if is_measurable_text:
        size = Call("octet_length", (value,), INTEGER)
    else:
        size = Call("op_*", (Call("cardinality", (value,), INTEGER), element), INTEGER)
    return Call("greatest", (size, element), INTEGER)
