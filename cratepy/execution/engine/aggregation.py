"""Renders aggregates and window functions as SQL for the engine.

There are three implementations of an aggregate. The first that has the right semantics is used:

- The engine's own aggregate: a template from :mod:`cratepy.functions.aggregates`, or one of ``_CUSTOM_RENDERERS`` where
  more than the arguments has to be rendered (an inner ORDER BY, an extra condition).
- Each group's values are collected into a list, and a kernel processes the lists of all groups at once
  (:mod:`cratepy.functions.array_collectors`). Constant arguments are not collected.
- The same lists are passed to Python (:mod:`cratepy.functions.collectors`), a few groups at a time. Python objects take
  much more memory than the engine has accounted for, so input that would exceed its limit is refused.
"""

from __future__ import annotations

import decimal
import math
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.errors import SQLParseError
from cratepy.execution.engine.batch_sizes import check_batch
from cratepy.execution.engine.expressions import SORTED_BY, Text, check_copy, direction, render, sort_keys
from cratepy.execution.engine.failures import exhausted
from cratepy.execution.engine.float_keys import key_order
from cratepy.execution.engine.guarding import guarded_arguments
from cratepy.execution.engine.kernels import Stopped, encoded
from cratepy.execution.engine.text_copies import TextCopy
from cratepy.execution.engine.window_evaluators import window_function
from cratepy.execution.engine.window_groups import ends_before_current_value
from cratepy.execution.engine.window_stages import EVALUATOR_PREFIX, GATHERING_PREFIX
from cratepy.functions.aggregates import NATIVE_EQUALITY, NATIVE_ORDER, SUM_OF_HALVES, SUM_OF_WHOLES
from cratepy.functions.arithmetic import decimal_quotient
from cratepy.functions.array_collectors import ArrayCollector, array_collector, drop_repeated_zeros
from cratepy.functions.collectors import Collector, collector
from cratepy.functions.comparison_keys import FLOAT_KINDS, canonicalize_nan, comparison_key, may_hold_floats
from cratepy.functions.distinct import exact_count
from cratepy.functions.engine_casts import arrow_cast, arrow_name
from cratepy.functions.evaluate import NO_COLUMNS, has_columns, is_volatile, value_of
from cratepy.functions.frame_aggregates import aggregate_frames
from cratepy.functions.growth import aggregate_growth_bytes
from cratepy.functions.kernel_results import numbers
from cratepy.functions.numeric_bounds import bounded_result
from cratepy.functions.registry import aggregate_of, window_of
from cratepy.functions.result_sizes import check_result
from cratepy.functions.values import decimal_of, numeric_text, order_key
from cratepy.model import compute as pc
from cratepy.model.arrow import arrow_type, from_arrow, is_text
from cratepy.model.expressions import Aggregate, Expression, Frame, FrameBound, Literal, SortKey, Window
from cratepy.model.types import INTERVAL, NUMERIC, DataType, array_of, decimal_digits

#: The memory of one value as a Python object, including its list slot but not the bytes of a string.
_OBJECT_BYTES: Final = 64
#: The list itself, plus the kernel's copy of it.
_LIST_COPIES: Final = 2
#: How many values of several groups are converted to Python objects at a time. A single group may have more.
_CHUNK_VALUES: Final = 16_384


def aggregate(expression: Aggregate, text: Text, over: str = "", *, is_grouped: bool = False) -> str:
    """Render an aggregate as SQL. ``over`` is its OVER clause if it is used as a window function."""
    expression = guarded_arguments(_known_count(expression, text), text.may_fail)
    if is_grouped and expression.function in _FLOAT_EXTREMES and expression.type.kind in FLOAT_KINDS:
        return arrow_cast(_FLOAT_EXTREMES[expression.function](expression, text), expression.type)
    way = _WAYS.get(expression.function)
    if way is not None:
        sql = way(expression, text, over)
        if sql is not None:
            return arrow_cast(sql, expression.type)
    types = tuple(argument.type for argument in expression.arguments)
    declaration = aggregate_of(expression.function)
    template = declaration.sql if isinstance(declaration.sql, str | None) else declaration.sql(types, expression.type)
    if template is None:
        return _collected(expression, types, text, over)
    arguments = [
        render(argument, text) if has_columns(argument) else text.aggregated(render(argument, text))
        for argument in _native_arguments(expression)
    ]
    if template == SUM_OF_HALVES and (expression.is_distinct or _is_constant(expression.arguments[0])):
        template = SUM_OF_WHOLES
    filled = template.format(
        *arguments,
        args=", ".join(arguments),
        distinct="DISTINCT " if expression.is_distinct else "",
        order=_order(expression.order_by, text),
        filter=f"{_condition(expression, text)}{over}",
    )
    return filled if _has_wanted_type(expression) else arrow_cast(filled, expression.type)


def _native_arguments(expression: Aggregate) -> Iterable[Expression]:
    """Return the arguments for an aggregate of the engine, in a form in which it compares floats as SQL does."""
    if expression.function in _FLOAT_EXTREMES:
        return map(canonicalize_nan, expression.arguments)
    return map(comparison_key, expression.arguments) if expression.is_distinct else expression.arguments


def _has_wanted_type(expression: Aggregate) -> bool:
    """Return True if the engine's result certainly has the declared type, so that no cast is needed.

    Each cast adds 0.1 ms of planning.
    """
    match expression.function:
        case "count":
            return True
        case "avg" | "geometric_mean":
            return expression.type.kind == "double precision"
        case "sum":
            return expression.arguments[0].type.kind in ("byte", "smallint", "integer", "double precision")
    return False


def _condition(expression: Aggregate, text: Text, *more: str) -> str:
    """Render the aggregate's FILTER clause combined with the conditions in ``more``, or an empty string if there are
    none.
    """
    conditions = [*more, *([render(expression.filter, text)] if expression.filter is not None else [])]
    return f" FILTER (WHERE {' AND '.join(conditions)})" if conditions else ""


def _order(keys: Sequence[SortKey], text: Text) -> str:
    return " ORDER BY " + sort_keys(key_order(keys), text) if keys else ""


# --- custom renderers ---


def _known_count(expression: Aggregate, text: Text) -> Aggregate:
    """Rewrite ``hyperloglog_distinct`` as an exact distinct count, evaluating its precision, which may be a parameter.

    Other aggregates are returned unchanged.
    """
    if expression.function != "hyperloglog_distinct":
        return expression
    first, *rest = expression.arguments
    if any(not _is_constant(argument) for argument in rest):
        return expression
    known = (Literal(value_of(argument, NO_COLUMNS, text.context), argument.type) for argument in rest)
    return exact_count(msgspec.structs.replace(expression, arguments=(first, *known)))


def _any_value(expression: Aggregate, text: Text, over: str) -> str | None:
    """Render ``any_value`` as the first non-NULL value, for types that the engine cannot order.

    Return None for windows and for other types. Those use the minimum, which is much faster when grouping.
    """
    if over or expression.arguments[0].type.kind in NATIVE_EQUALITY:
        return None
    value = render(expression.arguments[0], text)
    order = _order(expression.order_by, text)
    return f"first_value({value}{order}){_condition(expression, text, f'({value} IS NOT NULL)')}"


def _least_float(expression: Aggregate, text: Text) -> str:
    """Render a grouped ``min`` of floats that handles infinity and NaN correctly.

    The engine's grouped ``min`` starts from the largest finite number and treats NaN as less than any number.
    """
    value, infinite = render(expression.arguments[0], text), arrow_cast("'inf'", expression.type)
    least = f"min({value}){_condition(expression, text, f'({value} >= -{infinite} AND {value} < {infinite})')}"
    # If no number is below infinity, the result is infinity if present, NaN if there are only NaNs, or else NULL.
    is_infinite = f"bool_or({value} = {infinite}){_condition(expression, text)}"
    not_a_number = arrow_cast("'NaN'", expression.type)
    return f"coalesce({least}, CASE {is_infinite} WHEN TRUE THEN {infinite} WHEN FALSE THEN {not_a_number} END)"


def _largest_float(expression: Aggregate, text: Text) -> str:
    """Render a grouped ``max`` of floats that handles negative infinity correctly and treats NaN as the
    largest value.
    """
    value, infinite = render(expression.arguments[0], text), arrow_cast("'inf'", expression.type)
    largest = f"max({value}){_condition(expression, text, f'({value} > -{infinite} AND {value} <= {infinite})')}"
    lowest = f"CASE WHEN bool_or({value} = -{infinite}){_condition(expression, text)} THEN -{infinite} END"
    has_nan = f"bool_or(isnan({value})){_condition(expression, text)}"
    not_a_number = arrow_cast("'NaN'", expression.type)
    return f"CASE WHEN {has_nan} THEN {not_a_number} ELSE coalesce({largest}, {lowest}) END"


_FLOAT_EXTREMES: Final = {"min": _least_float, "any_value": _least_float, "max": _largest_float}


def _extreme_by(*, is_descending: bool) -> Callable[[Aggregate, Text, str], str | None]:
    """Return a renderer for ``min_by`` or ``max_by`` as an ordered ``first_value``.

    It returns None where that does not apply.
    """

    def way(expression: Aggregate, text: Text, over: str) -> str | None:
        # min and max of intervals and IP addresses are min_by and max_by with the value as its own key.
        value, key = expression.arguments[0], expression.arguments[-1]
        is_ordered = key.type.kind in NATIVE_ORDER and len(expression.arguments) == 2
        if over or not (is_ordered or key.type.kind in SORTED_BY):
            return None
        order = _order((SortKey(key, is_descending), *expression.order_by), text)
        condition = _condition(expression, text, f"({render(key, text)} IS NOT NULL)")
        return f"first_value({render(value, text)}{order}){condition}"

    return way


def _average(expression: Aggregate, text: Text, over: str) -> str | None:
    """Render ``avg`` of a numeric as its exact sum divided by the count. Return None for other types."""
    (argument,) = expression.arguments
    digits = decimal_digits(argument.type)
    if argument.type.kind != "numeric" or digits is None:
        return None
    total = bounded_result("sum", (argument.type,), NUMERIC)
    if total.bounds is None:
        return None
    exact = aggregate(
        Aggregate("sum", expression.arguments, total, expression.is_distinct, expression.filter), text, over
    )

    def quotients(sums: Any, counts: Any) -> Any:
        pairs = zip(sums.to_pylist(), counts.to_pylist(), strict=True)
        found = [numeric_text(decimal_quotient(one, decimal.Decimal(count))) if count else None for one, count in pairs]
        return encoded(found, expression.type)

    key = ("quotient", total, expression.type)
    inputs = [arrow_type(total), pa.int64()]
    name = text.kernel(key, lambda: quotients, inputs, arrow_type(expression.type))
    what = "DISTINCT " if expression.is_distinct else ""
    count = f"count({what}{render(argument, text)}){_condition(expression, text)}{over}"
    return f"{name}({exact}, {count})"


_WAYS: Final[dict[str, Callable[[Aggregate, Text, str], str | None]]] = {
    "any_value": _any_value,
    "min": _extreme_by(is_descending=False),
    "max": _extreme_by(is_descending=True),
    "min_by": _extreme_by(is_descending=False),
    "max_by": _extreme_by(is_descending=True),
    "avg": _average,
}


# --- lists -----------------------------------------------------------------------------------------------------------


def _collected(expression: Aggregate, types: tuple[DataType, ...], text: Text, over: str) -> str:
    """Render an aggregate by collecting each group's values into arrays and passing those to a kernel or a Python
    function.
    """
    first, *rest = expression.arguments
    constants: tuple[Any, ...] | None = None
    is_told_apart = not expression.is_distinct or _is_distinct_in_engine(expression)
    if is_told_apart and all(_is_constant(argument) for argument in rest):
        constants = tuple(value_of(argument, NO_COLUMNS, text.context) for argument in rest)
    collected = expression.arguments if constants is None else (first,)
    values = [_accounted(canonicalize_nan(one) if expression.is_distinct else one, text) for one in collected]
    distinct, inside = "", _order(expression.order_by, text)
    if expression.is_distinct and is_told_apart:
        # With DISTINCT the engine can order only by the value itself, and it recognizes the value by its SQL text.
        keys = (key for key in expression.order_by if key.expression == first)
        distinct, inside = "DISTINCT ", "".join(f" ORDER BY {values[0]}{direction(k)}" for k in [*keys][:1])
    tail = f"{_condition(expression, text)}{over}"
    arrays = [f"array_agg({distinct}{value}{inside}){tail}" for value in values]
    lists = [DataType("array", element=argument.type) for argument in collected]
    if distinct and first.type.kind in FLOAT_KINDS:
        kind = arrow_type(lists[0])
        arrays[0] = f"{text.kernel(('zeros', kind), lambda: drop_repeated_zeros, [kind], kind)}({arrays[0]})"

    def make() -> Callable[..., Any]:
        fast = None if constants is None else array_collector(expression.function, types, expression.type, constants)
        if fast is not None:
            return _with_growth_check(_bounded(fast, arrow_type(expression.type), text), expression.function, constants)
        compute = collector(expression.function, types, expression.type)
        if not is_told_apart:
            compute = _without_repetitions(compute, types)
        if constants is None:
            return _python_kernel(compute, lists, expression.type, text)
        given = [[constant] for constant in constants]
        kernel = _python_kernel(lambda values: compute(values, *given), lists, expression.type, text)
        return _with_growth_check(kernel, expression.function, constants)

    key = ("aggregate", expression.function, types, expression.type, repr(constants), is_told_apart)
    inputs = [pa.list_(pa.large_string()) if is_text(a.type) else arrow_type(array_of(a.type)) for a in collected]
    name = text.kernel(key, make, inputs, arrow_type(expression.type))
    return f"{name}({', '.join(arrays)})"


def _is_distinct_in_engine(expression: Aggregate) -> bool:
    """Return True if the engine can apply the aggregate's DISTINCT: only the first argument varies, and any ORDER BY is
    on that argument.
    """
    first, *rest = expression.arguments
    keys = [key.expression for key in expression.order_by if has_columns(key.expression)]
    is_in_order = not keys or (first.type.kind not in SORTED_BY and all(key == first for key in keys))
    has_nested_floats = may_hold_floats(first.type) and first.type.kind not in FLOAT_KINDS
    return is_in_order and not has_nested_floats and all(map(_is_constant, rest))


def _without_repetitions(compute: Collector, types: Sequence[DataType]) -> Collector:
    """Wrap a collector so that it sees only the first occurrence of each distinct row."""

    def known(row: tuple[Any, ...]) -> str:
        return repr([None if v is None else order_key(v, kind) for v, kind in zip(row, types, strict=True)])

    def once(*columns: list[Any]) -> Any:
        found: dict[str, tuple[Any, ...]] = {}
        for row in zip(*columns, strict=True):
            found.setdefault(known(row), row)
        return compute(*([row[place] for row in found.values()] for place in range(len(types))))

    return once


def _accounted(argument: Expression, text: Text) -> str:
    """Render an argument of ``array_agg``, copying string views so that the engine's memory pool accounts for them.

    The pool does not see the bytes that collected views refer to: one query used 17 GB with a pool of 5 GB.
    """
    value = render(argument, text)
    return (
        f"arrow_cast({check_copy(value, 'array_agg', TextCopy(1, 0), text)}, 'LargeUtf8')"
        if is_text(argument.type)
        else value
    )


def _is_constant(expression: Expression) -> bool:
    return not has_columns(expression) and not is_volatile(expression)


def _with_growth_check(kernel: ArrayCollector, name: str, constants: tuple[Any, ...] | None) -> ArrayCollector:
    """Wrap a kernel to check first how much the constants add to its result, such as the separators of
    ``string_agg``.
    """

    def checked(lists: Any) -> Any:
        size = aggregate_growth_bytes(name, constants or (), groups=len(lists), values=len(lists.flatten()))
        if len(lists) == 1:
            check_result(name, size)
        else:
            check_batch(size)
        return kernel(lists)

    return checked


def _bounded(fast: ArrayCollector, result: Any, text: Text) -> ArrayCollector:
    """Wrap a kernel to refuse lists whose copies would exceed the engine's memory limit.

    The pool has accounted only for the values.
    """

    def kernel(lists: Any) -> Any:
        if _LIST_COPIES * _value_bytes(lists) > text.memory_bytes:
            raise exhausted(text.context.job_id, text.memory_bytes)
        found = fast(lists)
        return found if found.type == result else found.cast(result)

    return kernel


def _python_kernel(compute: Collector, lists: Sequence[DataType], result: DataType, text: Text) -> Callable[..., Any]:
    """Turn a Python function of one group's values into a kernel over list arrays, converting a bounded number of
    values at a time.
    """

    def kernel(*arrays: Any) -> Any:
        found: list[Any] = []
        for start, stop, values in _chunks(arrays):
            if text.notes.is_stopped:
                raise Stopped
            pieces = [array.slice(start, stop - start) for array in arrays]
            if values * _OBJECT_BYTES + sum(map(_text_bytes, pieces)) > text.memory_bytes:
                raise exhausted(text.context.job_id, text.memory_bytes)
            columns = [from_arrow(piece, kind) for piece, kind in zip(pieces, lists, strict=True)]
            found.extend(compute(*(group or [] for group in row)) for row in zip(*columns, strict=True))
        return encoded(found, result)

    return kernel


def _chunks(arrays: Sequence[Any]) -> Iterator[tuple[int, int, int]]:
    """Split the groups into chunks of bounded size, and yield (start, stop, number of values in all arguments) for
    each.
    """
    lengths = pc.fill_null(pc.list_value_length(arrays[0]), 0).to_numpy(zero_copy_only=False)
    ends = np.cumsum(lengths, dtype=np.int64) * len(arrays)
    start = before = 0
    while start < len(ends):
        stop = max(int(np.searchsorted(ends, before + _CHUNK_VALUES, side="right")), start + 1)
        yield start, stop, int(ends[stop - 1]) - before
        start, before = stop, int(ends[stop - 1])


def _text_bytes(lists: Any) -> int:
    """Return the bytes of the strings in the lists, which Python objects need in addition to their fixed overhead."""
    return _value_bytes(lists) if pa.types.is_large_string(lists.type.value_type) else 0


def _value_bytes(lists: Any) -> int:
    return int(lists.flatten().nbytes)


# --- windows ---------------------------------------------------------------------------------------------------------


def window(expression: Window, text: Text) -> str:
    """Render a window function, or an aggregate with OVER, as SQL."""
    if expression.function.startswith(EVALUATOR_PREFIX):
        return _evaluated(expression, text)
    if not ends_before_current_value(expression):
        return _over_frame(expression, text)
    # The frame of a NULL, NaN or infinite key includes its peers, but the engine does not wait for peers in later
    # batches.
    assert expression.frame is not None
    with_peers = msgspec.structs.replace(expression.frame, end=FrameBound("current_row"))
    order = expression.order_by[0].expression
    key = render(order, text)
    is_special = f"{key} IS NULL" + (f" OR isnan({key} - {key})" if order.type.kind in FLOAT_KINDS else "")
    special = _over_frame(msgspec.structs.replace(expression, frame=with_peers), text)
    return f"CASE WHEN {is_special} THEN {special} ELSE {_over_frame(expression, text)} END"


def _over_frame(expression: Window, text: Text) -> str:
    """Render a window function with its OVER clause for the engine's own window operator."""
    parts: list[str] = []
    if expression.partition_by:
        parts.append("PARTITION BY " + ", ".join(render(part, text) for part in expression.partition_by))
    if expression.order_by:
        parts.append("ORDER BY " + sort_keys(expression.order_by, text))
    if expression.frame is not None:
        _refuse_unequal_offsets(expression.frame, expression.order_by)
        parts.append(_frame(expression.frame, expression.order_by, text))
    over = f" OVER ({' '.join(parts)})"
    if expression.function.startswith(GATHERING_PREFIX):
        return _gathered(expression, text, over)
    declaration = window_of(expression.function)
    if declaration is None:
        plain = Aggregate(expression.function, expression.arguments, expression.type, filter=expression.filter)
        return aggregate(plain, text, over)
    template = declaration.sql
    assert isinstance(template, str)
    arguments = [_offset(a, text) if i == 1 else render(a, text) for i, a in enumerate(expression.arguments)]
    filled = template.format(*arguments, args=", ".join(arguments))
    nulls = " IGNORE NULLS" if expression.ignores_nulls else ""
    return f"arrow_cast({filled}{nulls}{over}, '{arrow_name(expression.type)}')"


def _evaluated(expression: Window, text: Text) -> str:
    """Render a second-stage window function that our own evaluator computes.

    The evaluator gets the frame, so the OVER clause has only the order.
    """
    name, frame = f"w{len(text.window_functions) + 1}", expression.frame
    assert frame is not None
    text.window_functions.append(
        window_function(
            name,
            expression.function.removeprefix(EVALUATOR_PREFIX),
            [arrow_type(argument.type) for argument in expression.arguments],
            arrow_type(expression.type),
            text.notes,
            offsets=(_row_offset(frame.start, text), _row_offset(frame.end, text)) if frame.unit == "rows" else None,
            ignores_nulls=expression.ignores_nulls,
        )
    )
    arguments = ", ".join(render(argument, text) for argument in expression.arguments)
    return f"{name}({arguments}) OVER (ORDER BY {sort_keys(expression.order_by, text)})"


def _row_offset(bound: FrameBound, text: Text) -> int:
    """Return the offset of a ROWS frame bound from the current row, negative for preceding rows."""
    if bound.kind == "current_row":
        return 0
    rows = sys.maxsize if bound.offset is None else int(_frame_distance(bound.offset, text))
    return -rows if bound.kind.endswith("preceding") else rows


def _gathered(expression: Window, text: Text, over: str) -> str:
    """Render a moving aggregate as a kernel over the list of each frame's values."""
    function, arguments = expression.function.removeprefix(GATHERING_PREFIX), expression.arguments[:-1]
    result = arrow_type(expression.type)

    def kernel(*lists: Any) -> Any:
        sizes: np.ndarray = numbers(pc.list_value_length(lists[0])).astype(np.int64)
        values, ends = [one.flatten() for one in lists], sizes.cumsum()
        return aggregate_frames(function, values, ends - sizes, ends, lambda: None).cast(result, safe=False)

    inputs = [arrow_type(array_of(argument.type)) for argument in arguments]
    name = text.kernel((expression.function, *inputs, result), lambda: kernel, inputs, result)
    return f"{name}({', '.join(f'array_agg({render(argument, text)}){over}' for argument in arguments)})"


def _offset(expression: Expression, text: Text) -> str:
    """Render the offset of ``lag``, ``lead`` or ``nth_value`` as the bare integer that the engine requires."""
    return str(int(value_of(expression, NO_COLUMNS, text.context)))


_TIMES: Final = frozenset({"timestamp with time zone", "timestamp without time zone", "date", "interval"})


def _refuse_unequal_offsets(frame: Frame, keys: Sequence[SortKey]) -> None:
    """Raise SQLParseError if a RANGE offset does not suit the ORDER BY key: times need an interval, and numbers need a
    number.
    """
    if frame.unit.lower() != "range":
        return
    for bound in (frame.start, frame.end):
        if bound.offset is None or not keys:
            continue
        key = keys[0].expression.type
        if (bound.offset.type.kind == "interval") != (key.kind in _TIMES):
            offset = bound.offset.type.name
            raise SQLParseError(f"RANGE with an offset of type `{offset}` is not possible for an order by `{key.name}`")


def _frame(frame: Frame, keys: Sequence[SortKey], text: Text) -> str:
    if _starts_after_its_end(frame, text):
        if frame.unit == "range":
            raise SQLParseError("Frame start cannot be after frame end")
        # The engine fails on such a frame, so it gets another one that is always empty.
        return f"ROWS BETWEEN {sys.maxsize} PRECEDING AND {sys.maxsize} PRECEDING"
    has_fractions = frame.unit == "range" and any(key.expression.type.kind in _FRACTIONAL for key in keys)
    start, end = (_bound(bound, text, has_fractions=has_fractions) for bound in (frame.start, frame.end))
    return f"{frame.unit.upper()} BETWEEN {start} AND {end}"


def _starts_after_its_end(frame: Frame, text: Text) -> bool:
    if frame.start.kind != frame.end.kind or frame.start.offset is None or frame.end.offset is None:
        return False
    start, end = (_frame_distance(offset, text) for offset in (frame.start.offset, frame.end.offset))
    if isinstance(start, list):
        start, end = order_key(start, INTERVAL), order_key(end, INTERVAL)
    return bool(start < end if frame.start.kind == "preceding" else start > end)


_FRACTIONAL: Final = FLOAT_KINDS | {"numeric"}


def _bound(bound: FrameBound, text: Text, *, has_fractions: bool) -> str:
    kind = bound.kind.replace("_", " ").upper()
    if bound.offset is None:
        return kind
    distance = _frame_distance(bound.offset, text)
    if isinstance(distance, list):
        months, days, milliseconds = distance
        return f"INTERVAL '{months} months {days} days {milliseconds / 1000:.3f} seconds' {kind}"
    return f"{format(distance, 'f') if has_fractions else int(distance)} {kind}"


def _frame_distance(offset: Expression, text: Text) -> Any:
    """Evaluate a frame offset as a decimal, or as the fields of an interval.

    Raise SQLParseError if it is NULL, negative or infinite.
    """
    value = value_of(offset, NO_COLUMNS, text.context)
    if value is None:
        raise SQLParseError("Frame offset must not be null")
    if isinstance(value, list):
        return value
    if not 0 <= float(value) < math.inf:
        raise SQLParseError("Frame offset must be finite and must not be negative")
    return decimal_of(value).copy_abs()
