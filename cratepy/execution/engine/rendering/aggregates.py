"""Renders aggregates and window functions as SQL for the engine.

There are three implementations of an aggregate. The first that has the right semantics is used:

- The engine's own aggregate: a template from :mod:`cratepy.functions.aggregate.aggregates`, or one of
  ``_CUSTOM_RENDERERS`` where
  more than the arguments has to be rendered (an inner ORDER BY, an extra condition).
- Each group's values are collected into a list, and a kernel processes the lists of all groups at once
  (:mod:`cratepy.functions.aggregate.array_collectors`). Constant arguments are not collected.
- The same lists are passed to Python (:mod:`cratepy.functions.aggregate.collectors`), a few groups at a time. Python
  objects take
  much more memory than the engine has accounted for, so input that would exceed its limit is refused.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.errors import InvalidFrameOffset, SQLParseError
from cratepy.execution.engine.batch_sizes import check_batch
from cratepy.execution.engine.failures import out_of_memory_error
from cratepy.execution.engine.kernels import Stopped, encode_values
from cratepy.execution.engine.rendering.context import RenderContext
from cratepy.execution.engine.rendering.decimals import rewrite_as_decimal
from cratepy.execution.engine.rendering.expressions import render
from cratepy.execution.engine.rendering.kernel_calls import check_copy, render_kernel_call
from cratepy.execution.engine.rendering.origins import GroupKeys, render_from_origins
from cratepy.execution.engine.rendering.short_circuit import guard_arguments
from cratepy.execution.engine.rendering.sort_keys import render_direction, render_sort_keys
from cratepy.execution.engine.rendering.sorted_lists import (
    can_sort_lists,
    render_accounted,
    render_sorted,
    sort_distinct,
    to_list_type,
)
from cratepy.execution.engine.rendering.string_copies import TextCopy
from cratepy.execution.engine.rewrite.keyed_operators import key_order
from cratepy.execution.engine.rewrite.listed_groups import LISTED_PREFIX
from cratepy.execution.engine.window.batched_windows import find_distances
from cratepy.execution.engine.window.frame_functions import FrameFunction, evaluate_lists
from cratepy.execution.engine.window.window_evaluators import (
    count_measures,
    evaluate_batched,
    evaluate_measured,
    make_window_udf,
)
from cratepy.execution.engine.window.window_groups import ends_before_current_value
from cratepy.execution.engine.window.window_stages import BATCHED_PREFIX, EVALUATOR_PREFIX, GATHERING_PREFIX
from cratepy.functions.aggregate.aggregates import NATIVE_EQUALITY, NATIVE_ORDER, SUM_AS_DECIMAL, SUM_OF_HALVES
from cratepy.functions.aggregate.array_collectors import (
    COLLECTORS_OF_ALL_ARGUMENTS,
    ArrayCollector,
    count_distinct_values,
    drop_repeated_zeros,
    find_array_collector,
    merge_percentiles,
)
from cratepy.functions.aggregate.collectors import Collector, make_collector
from cratepy.functions.aggregate.distinct_count import rewrite_as_count_distinct
from cratepy.functions.aggregate.frame_aggregates import aggregate_frames
from cratepy.functions.aggregate.interval_arrays import (
    INTERVAL_PARTS,
    INTERVAL_SUMS,
    join_interval_sums,
    split_intervals,
)
from cratepy.functions.aggregate.moments import (
    COVARIANCES,
    MOMENT_MERGERS,
    SHIFT_INVARIANT,
    find_covariances,
    keep_bigint,
)
from cratepy.functions.aggregate.numeric_sums import PARTS, join_sums, split_numerics
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.kernel_utils import to_numbers
from cratepy.functions.registry import aggregate_of, window_of
from cratepy.functions.scalar.comparison_keys import SORTED_BY, canonicalize_nan, comparison_key, has_several_forms
from cratepy.functions.scalar.engine_casts import arrow_cast, arrow_name
from cratepy.functions.size_prediction import aggregate_growth_bytes
from cratepy.model.plan.expressions import (
    TRUE,
    Aggregate,
    Expression,
    FrameBound,
    Literal,
    SortKey,
    Window,
    WindowFrame,
)
from cratepy.model.plan.walk import has_columns
from cratepy.plan_analysis.volatility import is_constant, is_volatile
from cratepy.types import intervals
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type, from_arrow, is_text
from cratepy.types.data_types import (
    BIGINT,
    FLOAT_KINDS,
    INTERVAL,
    NUMERIC,
    DataType,
    TypeKind,
    array_of,
    decimal_digits,
)
from cratepy.types.memory_checks import check_result
from cratepy.types.numeric_bounds import bounded_argument, bounded_result
from cratepy.types.ordering import equality_key, order_key
from cratepy.types.temporal import MICROS
from cratepy.types.values import EXACT_CONTEXT, decimal_of, numeric_text

#: The memory of one value as a Python object, including its list slot but not the bytes of a string.
_OBJECT_BYTES: Final = 64
#: The list itself, plus the kernel's copy of it.
_LIST_COPIES: Final = 2
#: How many values of several groups are converted to Python objects at a time. A single group may have more.
_CHUNK_VALUES: Final = 16_384


def render_aggregate(expression: Aggregate, ctx: RenderContext, over: str = "", *, keys: GroupKeys = ()) -> str:
    """Render an aggregate as SQL. ``over`` is its OVER clause if it is used as a window function.

    ``keys`` are those of its groups or partitions.
    """
    if needs_origins := _needs_origins(expression):
        expression = msgspec.structs.replace(expression, arguments=tuple(map(keep_bigint, expression.arguments)))
    expression = guard_arguments(_rewrite_hyperloglog(expression, ctx), ctx.may_fail)
    if expression.function.startswith(LISTED_PREFIX):
        function = expression.function.removeprefix(LISTED_PREFIX)
        return _render_listed(msgspec.structs.replace(expression, function=function), ctx)
    if not over and (sql := _render_interval_sum(expression, ctx)):
        return sql
    if keys and not over and expression.function in _FLOAT_EXTREMES and expression.type.kind in FLOAT_KINDS:
        return arrow_cast(_FLOAT_EXTREMES[expression.function](expression, ctx), expression.type)
    renderer = _CUSTOM_RENDERERS.get(expression.function)
    if renderer is not None:
        sql = renderer(expression, ctx, over)
        if sql is not None:
            return arrow_cast(sql, expression.type)
    types = tuple(argument.type for argument in expression.arguments)
    declaration = aggregate_of(expression.function)
    template = declaration.sql if isinstance(declaration.sql, str | None) else declaration.sql(types, expression.type)
    if template is None:
        return _render_collected(expression, types, ctx, over)
    arguments = [
        render(argument, ctx) if has_columns(argument) else ctx.disguise_constant(render(argument, ctx))
        for argument in _native_arguments(expression)
    ]
    if template == SUM_OF_HALVES and (expression.is_distinct or is_constant(expression.arguments[0])):
        template = SUM_AS_DECIMAL
    condition = None if expression.filter is None else render(expression.filter, ctx)
    tail = over if condition is None else f" FILTER (WHERE {condition}){over}"
    distinct, order = "DISTINCT " if expression.is_distinct else "", _render_order(expression.order_by, ctx)

    def fill(values: Sequence[str]) -> str:
        return template.format(*values, args=", ".join(values), distinct=distinct, order=order, filter=tail)

    if needs_origins:
        return render_from_origins(expression, arguments, ctx, keys=keys, condition=condition, tail=tail, fill=fill)
    return fill(arguments) if _has_wanted_type(expression) else arrow_cast(fill(arguments), expression.type)


def _needs_origins(expression: Aggregate) -> bool:
    """Return True for a variance or the like of values that can be large, and that may be evaluated several times."""
    if expression.function not in SHIFT_INVARIANT or is_volatile(expression):
        return False
    is_short = (argument.type.kind in (TypeKind.BYTE, TypeKind.SMALLINT) for argument in expression.arguments)
    return all(map(has_columns, expression.arguments)) and not all(is_short)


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
            return expression.type.kind == TypeKind.DOUBLE
        case "sum":
            return expression.arguments[0].type.kind in (
                TypeKind.BYTE,
                TypeKind.SMALLINT,
                TypeKind.INTEGER,
                TypeKind.DOUBLE,
            )
    return False


def _render_filter(expression: Aggregate, ctx: RenderContext, *more: str) -> str:
    """Render the aggregate's FILTER clause combined with the conditions in ``more``, or an empty string if there are
    none.
    """
    conditions = [*more, *([render(expression.filter, ctx)] if expression.filter is not None else [])]
    return f" FILTER (WHERE {' AND '.join(conditions)})" if conditions else ""


def _render_order(keys: Sequence[SortKey], ctx: RenderContext) -> str:
    """Render an ORDER BY clause with a leading space, or an empty string if there are no keys."""
    return " ORDER BY " + render_sort_keys(key_order(keys), ctx) if keys else ""


# --- custom renderers ---


def _rewrite_hyperloglog(expression: Aggregate, ctx: RenderContext) -> Aggregate:
    """Rewrite ``hyperloglog_distinct`` as an exact distinct count, evaluating its precision argument.

    The precision may be a parameter. A call whose precision is not constant, and any other aggregate, is returned
    unchanged.
    """
    if expression.function != "hyperloglog_distinct":
        return expression
    first, *rest = expression.arguments
    if any(not is_constant(argument) for argument in rest):
        return expression
    known = (Literal(evaluate_expression(argument, NO_COLUMNS, ctx.context), argument.type) for argument in rest)
    return rewrite_as_count_distinct(msgspec.structs.replace(expression, arguments=(first, *known)))


def _render_any_value(expression: Aggregate, ctx: RenderContext, over: str) -> str | None:
    """Render ``any_value`` as the first non-NULL value, for types that the engine cannot order.

    Return None for windows and for other types. Those use the minimum, which is much faster when grouping.
    """
    if over or expression.arguments[0].type.kind in NATIVE_EQUALITY:
        return None
    value = render(expression.arguments[0], ctx)
    order = _render_order(expression.order_by, ctx)
    return f"first_value({value}{order}){_render_filter(expression, ctx, f'({value} IS NOT NULL)')}"


def _render_float_min(expression: Aggregate, ctx: RenderContext) -> str:
    """Render a grouped ``min`` of floats that handles infinity and NaN correctly.

    The engine's grouped ``min`` starts from the largest finite number and treats NaN as less than any number.
    """
    value, infinite = render(expression.arguments[0], ctx), arrow_cast("'inf'", expression.type)
    least = f"min({value}){_render_filter(expression, ctx, f'({value} >= -{infinite} AND {value} < {infinite})')}"
    # If no number is below infinity, the result is infinity if present, NaN if there are only NaNs, or else NULL.
    is_infinite = f"bool_or({value} = {infinite}){_render_filter(expression, ctx)}"
    not_a_number = arrow_cast("'NaN'", expression.type)
    return f"coalesce({least}, CASE {is_infinite} WHEN TRUE THEN {infinite} WHEN FALSE THEN {not_a_number} END)"


def _render_float_max(expression: Aggregate, ctx: RenderContext) -> str:
    """Render a grouped ``max`` of floats that handles negative infinity correctly and treats NaN as the
    largest value.
    """
    value, infinite = render(expression.arguments[0], ctx), arrow_cast("'inf'", expression.type)
    largest = f"max({value}){_render_filter(expression, ctx, f'({value} > -{infinite} AND {value} <= {infinite})')}"
    lowest = f"CASE WHEN bool_or({value} = -{infinite}){_render_filter(expression, ctx)} THEN -{infinite} END"
    has_nan = f"bool_or(isnan({value})){_render_filter(expression, ctx)}"
    not_a_number = arrow_cast("'NaN'", expression.type)
    return f"CASE WHEN {has_nan} THEN {not_a_number} ELSE coalesce({largest}, {lowest}) END"


_FLOAT_EXTREMES: Final = {"min": _render_float_min, "any_value": _render_float_min, "max": _render_float_max}


def _make_min_max_by(*, is_descending: bool) -> Callable[[Aggregate, RenderContext, str], str | None]:
    """Return a renderer for ``min_by`` or ``max_by`` as an ordered ``first_value``.

    It returns None where that does not apply.
    """

    def way(expression: Aggregate, ctx: RenderContext, over: str) -> str | None:
        # min and max of intervals and IP addresses are min_by and max_by with the value as its own key.
        value, key = expression.arguments[0], expression.arguments[-1]
        is_ordered = key.type.kind in NATIVE_ORDER and len(expression.arguments) == 2
        if over or not (is_ordered or key.type.kind in SORTED_BY):
            return None
        order = _render_order((SortKey(key, is_descending), *expression.order_by), ctx)
        condition = _render_filter(expression, ctx, f"({render(key, ctx)} IS NOT NULL)")
        return f"first_value({render(value, ctx)}{order}){condition}"

    return way


def _render_numeric_sum(expression: Aggregate, ctx: RenderContext, over: str) -> str | None:
    """Render ``sum`` of numerics of unknown size by sums of decimals (:mod:`cratepy.functions.aggregate.numeric_sums`).

    Return None for other types, with DISTINCT, and if the argument must not be repeated.
    """
    (argument,) = expression.arguments
    if not is_text(argument.type) or expression.is_distinct or is_volatile(expression) or not has_columns(argument):
        return None
    if (decimals := rewrite_as_decimal(argument)) and (total := bounded_result("sum", [decimals.type], NUMERIC)).bounds:
        exact = render_aggregate(Aggregate("sum", (decimals,), total, filter=expression.filter), ctx, over)
        return render_kernel_call("trim_scale", (total,), NUMERIC, [exact], ctx)
    value, strings = render(argument, ctx), arrow_type(NUMERIC)
    split = ctx.add_kernel(split_numerics, lambda: split_numerics, [strings], PARTS)
    head, tail = (f"get_field({split}({value}), '{part.name}')" for part in PARTS)
    sums = ", ".join(f"sum({part}){_render_filter(expression, ctx)}{over}" for part in (head, tail))
    if_long = _render_filter(expression, ctx, f"(({head} IS NULL) <> ({value} IS NULL))")
    copied = f"arrow_cast({check_copy(value, 'array_agg', TextCopy(1, 0), ctx)}, 'LargeUtf8')"
    inputs = [*(part.type for part in PARTS), pa.list_(pa.large_string())]

    def make() -> Callable[..., Any]:
        add_long = _python_kernel(make_collector("sum", (NUMERIC,), NUMERIC), [array_of(NUMERIC)], NUMERIC, ctx)
        return partial(join_sums, add_long)

    return f"{ctx.add_kernel(join_sums, make, inputs, strings)}({sums}, array_agg({copied}){if_long}{over})"


def _render_interval_sum(expression: Aggregate, ctx: RenderContext) -> str | None:
    """Render a sum or an average of intervals by sums of integers (:mod:`cratepy.functions.aggregate.interval_arrays`).

    Return None for other aggregates, with DISTINCT, and if the argument must not be repeated.
    """
    if expression.type.kind != TypeKind.INTERVAL or expression.function not in INTERVAL_SUMS:
        return None
    if expression.is_distinct or is_volatile(expression) or not has_columns(expression.arguments[0]):
        return None
    kind, value = arrow_type(INTERVAL), render(expression.arguments[0], ctx)
    split = ctx.add_kernel(split_intervals, lambda: split_intervals, [kind], INTERVAL_PARTS)
    condition = _render_filter(expression, ctx)
    sums = [f"sum(get_field({split}({value}), '{part.name}')){condition}" for part in INTERVAL_PARTS]
    join = partial(join_interval_sums, expression.function)
    name = ctx.add_kernel((INTERVAL, expression.function), lambda: join, [pa.int64()] * len(sums), kind)
    return f"{name}({', '.join(sums)})"


def _render_numeric_average(expression: Aggregate, ctx: RenderContext, over: str) -> str | None:
    """Render ``avg`` of a numeric as its exact sum divided by the count.

    Return None for other types, and if a volatile argument has no decimal type that holds its sum.
    """
    (argument,) = expression.arguments
    total = bounded_result("sum", (argument.type,), NUMERIC)
    if argument.type.kind != TypeKind.NUMERIC or (total.bounds is None and is_volatile(expression)):
        return None
    exact, count = (
        render_aggregate(Aggregate(name, (argument,), kind, expression.is_distinct, expression.filter), ctx, over)
        for name, kind in (("sum", total), ("count", BIGINT))
    )
    divisor = bounded_argument(NUMERIC, BIGINT)
    operands = [exact, arrow_cast(f"nullif({count}, 0)", divisor)]
    return render_kernel_call("op_/", (total, divisor), expression.type, operands, ctx)


_CUSTOM_RENDERERS: Final[dict[str, Callable[[Aggregate, RenderContext, str], str | None]]] = {
    "any_value": _render_any_value,
    "min": _make_min_max_by(is_descending=False),
    "max": _make_min_max_by(is_descending=True),
    "min_by": _make_min_max_by(is_descending=False),
    "max_by": _make_min_max_by(is_descending=True),
    "sum": _render_numeric_sum,
    "avg": _render_numeric_average,
}


# --- lists -----------------------------------------------------------------------------------------------------------


def _render_collected(expression: Aggregate, types: tuple[DataType, ...], ctx: RenderContext, over: str) -> str:
    """Render an aggregate by collecting each group's values into arrays and passing those to a kernel or a Python
    function.
    """
    first = expression.arguments[0]
    engine_deduplicates = not expression.is_distinct or _is_distinct_in_engine(expression)
    constants = _find_constants(expression, ctx) if engine_deduplicates else None
    collected = expression.arguments if constants is None else (first,)
    values = [
        render_accounted(canonicalize_nan(argument) if expression.is_distinct else argument, ctx)
        for argument in collected
    ]
    is_sorted_later = not over and can_sort_lists(expression)
    distinct, inside = "", "" if is_sorted_later else _render_order(expression.order_by, ctx)
    if expression.is_distinct and engine_deduplicates:
        # With DISTINCT the engine can order only by the value itself, and it recognizes the value by its SQL text.
        keys = (key for key in expression.order_by if key.expression == first)
        distinct, inside = "DISTINCT ", "".join(f" ORDER BY {values[0]}{render_direction(k)}" for k in [*keys][:1])
    tail = f"{_render_filter(expression, ctx)}{over}"
    arrays = [f"array_agg({distinct}{value}{inside}){tail}" for value in values]
    inputs = [to_list_type(argument.type) for argument in collected]
    if is_sorted_later:
        arrays = [render_sorted(*pair, expression.order_by, tail, ctx) for pair in zip(arrays, inputs, strict=True)]
    if distinct and first.type.kind in FLOAT_KINDS:
        kind = inputs[0]
        arrays[0] = f"{ctx.add_kernel(('zeros', kind), lambda: drop_repeated_zeros, [kind], kind)}({arrays[0]})"

    make = partial(_make_list_kernel, expression, constants, ctx, drops_duplicates=not engine_deduplicates)
    key = ("aggregate", expression.function, types, expression.type, repr(constants), engine_deduplicates)
    name = ctx.add_kernel(key, make, inputs, arrow_type(expression.type))
    return f"{name}({', '.join(arrays)})"


def _render_listed(expression: Aggregate, ctx: RenderContext) -> str:
    """Render an aggregate that :mod:`cratepy.execution.engine.rewrite.listed_groups` has chosen."""

    def call_with_lists(key: Any, make: Callable[[], Callable[..., Any]], *values: Expression) -> str:
        kinds, condition = [to_list_type(value.type) for value in values], _render_filter(expression, ctx)
        name = ctx.add_kernel(
            (expression.function, expression.type, key, *kinds), make, kinds, arrow_type(expression.type)
        )
        return f"{name}({', '.join(f'array_agg({render_accounted(value, ctx)}){condition}' for value in values)})"

    if expression.function in COVARIANCES:
        kernel = partial(find_covariances, is_sample=expression.function == "covar_samp")
        return call_with_lists(None, lambda: kernel, *map(keep_bigint, expression.arguments))
    value = expression.arguments[0]
    if expression.function == "count":
        return call_with_lists(None, lambda: count_distinct_values, comparison_key(value))
    constants, order = _find_constants(expression, ctx), (*expression.order_by, SortKey(value))[0]
    drops_duplicates = expression.is_distinct and value.type.kind in NATIVE_ORDER
    direction = (order.is_descending, order.nulls_first) if drops_duplicates else None
    if expression.function in ("array_agg", "string_agg"):
        collect = _make_list_kernel(expression, constants, ctx, drops_duplicates=False)
    else:
        call = Window(expression.function, (value,), expression.type)
        collect = partial(evaluate_lists, _make_frame_function(call, ctx))

    def aggregate(lists: Any) -> Any:
        return collect(lists if direction is None else sort_distinct(direction, lists))

    return call_with_lists((constants, direction), lambda: aggregate, value)


def _find_constants(call: Aggregate | Window, ctx: RenderContext) -> tuple[Any, ...] | None:
    """Return the values of the arguments after the first, or None if they have to be collected too."""
    if call.function in COLLECTORS_OF_ALL_ARGUMENTS or not all(map(is_constant, call.arguments[1:])):
        return None
    return tuple(evaluate_expression(argument, NO_COLUMNS, ctx.context) for argument in call.arguments[1:])


def _make_list_kernel(
    expression: Aggregate | Window, constants: tuple[Any, ...] | None, ctx: RenderContext, *, drops_duplicates: bool
) -> Callable[..., Any]:
    """Return the kernel that computes an aggregate from a list array for each argument that is not in ``constants``."""
    types = tuple(argument.type for argument in expression.arguments)
    lists = [DataType(TypeKind.ARRAY, element=kind) for kind in (types if constants is None else types[:1])]
    of_all_arguments = COLLECTORS_OF_ALL_ARGUMENTS.get(expression.function)
    if expression.function in MOMENT_MERGERS:
        return MOMENT_MERGERS[expression.function]
    if expression.function == "_merge_percentile":
        of_all_arguments = partial(merge_percentiles, expression.type)
    if of_all_arguments is not None:
        return _with_memory_check(of_all_arguments, arrow_type(expression.type), ctx)
    fast = None if constants is None else find_array_collector(expression.function, types, expression.type, constants)
    if fast is not None:
        return _with_growth_check(
            _with_memory_check(fast, arrow_type(expression.type), ctx), expression.function, constants
        )
    compute = make_collector(expression.function, types, expression.type)
    if drops_duplicates:
        compute = _with_distinct_rows(compute, types)
    if constants is None:
        return _python_kernel(compute, lists, expression.type, ctx)

    def with_constants(values: list[Any]) -> Any:
        # A group without rows gets the constants too, so that they are checked.
        return compute(values, *([constant] * max(len(values), 1) for constant in constants))

    kernel = _python_kernel(with_constants, lists, expression.type, ctx)
    return _with_growth_check(kernel, expression.function, constants)


def _is_distinct_in_engine(expression: Aggregate) -> bool:
    """Return True if the engine can apply the aggregate's DISTINCT: only the first argument varies, and any ORDER BY is
    on that argument.
    """
    first, *rest = expression.arguments
    keys = [key.expression for key in expression.order_by if has_columns(key.expression)]
    is_in_order = not keys or (first.type.kind not in SORTED_BY and all(key == first for key in keys))
    needs_key = has_several_forms(first.type) and first.type.kind not in FLOAT_KINDS
    return is_in_order and not needs_key and all(map(is_constant, rest))


def _with_distinct_rows(compute: Collector, types: Sequence[DataType]) -> Collector:
    """Wrap a collector so that it sees only the first occurrence of each distinct row."""

    def known(row: tuple[Any, ...]) -> str:
        return repr([None if v is None else equality_key(v, kind) for v, kind in zip(row, types, strict=True)])

    def once(*columns: list[Any]) -> Any:
        found: dict[str, tuple[Any, ...]] = {}
        for row in zip(*columns, strict=True):
            found.setdefault(known(row), row)
        return compute(*([row[place] for row in found.values()] for place in range(len(types))))

    return once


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


def _with_memory_check(fast: Callable[..., Any], result: Any, ctx: RenderContext) -> Callable[..., Any]:
    """Wrap a kernel to refuse lists whose copies would exceed the engine's memory limit.

    The pool has accounted only for the values.
    """

    def kernel(*lists: Any) -> Any:
        if _LIST_COPIES * sum(map(_value_bytes, lists)) > ctx.memory_bytes:
            raise out_of_memory_error(ctx.context.job_id, ctx.memory_bytes)
        found = fast(*lists)
        return found if found.type == result else found.cast(result)

    return kernel


def _python_kernel(
    compute: Collector, lists: Sequence[DataType], result: DataType, ctx: RenderContext
) -> Callable[..., Any]:
    """Turn a Python function of one group's values into a kernel over list arrays, converting a bounded number of
    values at a time.
    """

    def kernel(*arrays: Any) -> Any:
        found: list[Any] = []
        for start, stop, values in _chunks(arrays):
            if ctx.status.is_stopped:
                raise Stopped
            pieces = [array.slice(start, stop - start) for array in arrays]
            if values * _OBJECT_BYTES + sum(map(_text_bytes, pieces)) > ctx.memory_bytes:
                raise out_of_memory_error(ctx.context.job_id, ctx.memory_bytes)
            columns = [from_arrow(piece, kind) for piece, kind in zip(pieces, lists, strict=True)]
            found.extend(compute(*(group or [] for group in row)) for row in zip(*columns, strict=True))
        return encode_values(found, result)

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
    """Return the size in bytes of all elements of an Arrow list array."""
    return int(lists.flatten().nbytes)


# --- windows ---------------------------------------------------------------------------------------------------------


def render_window(expression: Window, ctx: RenderContext) -> str:
    """Render a window function, or an aggregate with OVER, as SQL."""
    if expression.function.startswith(EVALUATOR_PREFIX):
        return _render_evaluator_call(expression, ctx)
    if expression.function.startswith(BATCHED_PREFIX):
        return _render_batched(expression, ctx)
    if not ends_before_current_value(expression):
        return _render_over_frame(expression, ctx)
    # The frame of a NULL, NaN or infinite key includes its peers, but the engine does not wait for peers in later
    # batches.
    assert expression.frame is not None
    with_peers = msgspec.structs.replace(expression.frame, end=FrameBound("current_row"))
    order = expression.order_by[0].expression
    key = render(order, ctx)
    is_special = f"{key} IS NULL" + (f" OR isnan({key} - {key})" if order.type.kind in FLOAT_KINDS else "")
    special = _render_over_frame(msgspec.structs.replace(expression, frame=with_peers), ctx)
    return f"CASE WHEN {is_special} THEN {special} ELSE {_render_over_frame(expression, ctx)} END"


def _render_over_frame(expression: Window, ctx: RenderContext) -> str:
    """Render a window function with its OVER clause for the engine's own window operator."""
    parts: list[str] = []
    if keys := [(render(part, ctx), part.type) for part in expression.partition_by]:
        parts.append("PARTITION BY " + ", ".join(sql for sql, _ in keys))
    if expression.order_by:
        parts.append("ORDER BY " + render_sort_keys(expression.order_by, ctx))
    if expression.frame is not None:
        _check_range_offset_types(expression.frame, expression.order_by)
        parts.append(_render_frame(expression.frame, expression.order_by, ctx))
    over = f" OVER ({' '.join(parts)})"
    if expression.function.startswith(GATHERING_PREFIX):
        return _render_moving_aggregate(expression, ctx, over)
    declaration = window_of(expression.function)
    if declaration is None:
        plain = Aggregate(expression.function, expression.arguments, expression.type, filter=expression.filter)
        return render_aggregate(plain, ctx, over, keys=keys)
    template = declaration.sql
    assert isinstance(template, str)
    arguments = [_render_offset(a, ctx) if i == 1 else render(a, ctx) for i, a in enumerate(expression.arguments)]
    nulls = " IGNORE NULLS" if expression.ignores_nulls else ""
    if ctx.shares_constants and len(arguments) == 3:
        # The engine takes only a literal as the default of lag and lead, and a shared constant is none.
        value, offset, default = arguments
        shifted = f"{expression.function}({value}, {offset}){nulls}{over}"
        marker = shifted if expression.ignores_nulls else f"{expression.function}(true, {offset}){over}"
        call = f"CASE WHEN {marker} IS NULL THEN {default} ELSE {shifted} END"
    else:
        call = template.format(*arguments, args=", ".join(arguments)) + nulls + over
    return f"arrow_cast({call}, '{arrow_name(expression.type)}')"


def _render_evaluator_call(expression: Window, ctx: RenderContext) -> str:
    """Render a second-stage window function that our own evaluator computes.

    The evaluator gets the frame, so the OVER clause has only the order.
    """
    frame = expression.frame
    assert frame is not None
    for bound in (frame.start, frame.end):
        if frame.zone and bound.offset is not None:
            _frame_distance(bound.offset, ctx)  # This refuses an invalid offset, which the first stage has not seen.
    function = expression.function.removeprefix(EVALUATOR_PREFIX)
    arguments = expression.arguments[: -count_measures(expression)]
    call = msgspec.structs.replace(expression, function=function, arguments=arguments)
    offsets = (_row_offset(frame.start, ctx), _row_offset(frame.end, ctx)) if frame.unit == "rows" else None
    evaluate = partial(evaluate_measured, _make_frame_function(call, ctx), offsets)
    return _render_window_udf(call, evaluate, expression.arguments, ctx)


def _render_batched(expression: Window, ctx: RenderContext) -> str:
    """Render a window function whose evaluator finds the partitions and frames itself."""
    call = msgspec.structs.replace(expression, function=expression.function.removeprefix(BATCHED_PREFIX))
    evaluate = partial(evaluate_batched, _make_frame_function(call, ctx), find_distances(call, ctx.context))
    keys = (*call.partition_by, *(key.expression for key in call.order_by))
    return _render_window_udf(call, evaluate, (*call.arguments, call.filter or TRUE, *keys), ctx)


def _make_frame_function(call: Window, ctx: RenderContext) -> FrameFunction:
    # The evaluator is kept by the context, and a reference back to it would delay the release of both.
    limited = RenderContext(ctx.context, ctx.status, ctx.memory_bytes)

    def collect(*lists: Any) -> Any:
        constants = _find_constants(call, limited)
        kernel = _make_list_kernel(call, constants, limited, drops_duplicates=False)
        return kernel(*lists) if constants is None else kernel(lists[0])

    return FrameFunction(call, collect, partial(ctx.status.wait, 0), ctx.memory_bytes)


def _render_window_udf(
    call: Window, evaluate: Callable[[list[Any]], Any], arguments: Sequence[Expression], ctx: RenderContext
) -> str:
    """Register an evaluator, and render its call over the sorted rows of all partitions."""
    name, types = f"w{len(ctx.window_functions) + 1}", [arrow_type(argument.type) for argument in arguments]
    ctx.window_functions.append(make_window_udf(name, evaluate, types, arrow_type(call.type), ctx.status))
    order = render_sort_keys((*map(SortKey, call.partition_by), *call.order_by), ctx)
    return f"{name}({', '.join(render(argument, ctx) for argument in arguments)}) OVER ({order and 'ORDER BY '}{order})"


def _row_offset(bound: FrameBound, ctx: RenderContext) -> int:
    """Return the offset of a ROWS frame bound from the current row, negative for preceding rows."""
    if bound.kind == "current_row":
        return 0
    rows = sys.maxsize if bound.offset is None else int(_frame_distance(bound.offset, ctx))
    return -rows if bound.kind.endswith("preceding") else rows


def _render_moving_aggregate(expression: Window, ctx: RenderContext, over: str) -> str:
    """Render a moving aggregate as a kernel over the list of each frame's values."""
    function, arguments = expression.function.removeprefix(GATHERING_PREFIX), expression.arguments[:-1]
    result = arrow_type(expression.type)

    def kernel(*lists: Any) -> Any:
        sizes: np.ndarray = to_numbers(pc.list_value_length(lists[0])).astype(np.int64)
        values, ends = [list_array.flatten() for list_array in lists], sizes.cumsum()
        return aggregate_frames(function, values, ends - sizes, ends, lambda: None).cast(result, safe=False)

    inputs = [arrow_type(array_of(argument.type)) for argument in arguments]
    name = ctx.add_kernel((expression.function, *inputs, result), lambda: kernel, inputs, result)
    return f"{name}({', '.join(f'array_agg({render(argument, ctx)}){over}' for argument in arguments)})"


def _render_offset(expression: Expression, ctx: RenderContext) -> str:
    """Render the offset of ``lag``, ``lead`` or ``nth_value`` as the bare integer that the engine requires."""
    return str(int(evaluate_expression(expression, NO_COLUMNS, ctx.context)))


_TIMES: Final = frozenset({TypeKind.TIMESTAMPTZ, TypeKind.TIMESTAMP, TypeKind.DATE, TypeKind.INTERVAL})


def _check_range_offset_types(frame: WindowFrame, keys: Sequence[SortKey]) -> None:
    """Raise SQLParseError if the type of a RANGE offset does not suit the first ORDER BY key.

    Times need an interval, and other keys must not have one.
    """
    if frame.unit.lower() != "range":
        return
    for bound in (frame.start, frame.end):
        if bound.offset is None or not keys:
            continue
        key = keys[0].expression.type
        if (bound.offset.type.kind == TypeKind.INTERVAL) != (key.kind in _TIMES):
            offset = bound.offset.type.name
            raise SQLParseError(f"RANGE with an offset of type `{offset}` is not possible for an order by `{key.name}`")


def _render_frame(frame: WindowFrame, keys: Sequence[SortKey], ctx: RenderContext) -> str:
    """Render a window frame clause, such as ``ROWS BETWEEN … AND …``.

    If the offsets put the start after the end, raise SQLParseError for RANGE, and otherwise render an always empty
    frame.
    """
    if frame.unit == "range":
        if _starts_after_its_end(frame, ctx):
            raise SQLParseError("Frame start cannot be after frame end")
        frame = _round_offsets_inwards(frame, keys, ctx)
    if _starts_after_its_end(frame, ctx):
        # The engine fails on such a frame, so it gets another one that is always empty.
        return f"ROWS BETWEEN {sys.maxsize} PRECEDING AND {sys.maxsize} PRECEDING"
    has_fractions = frame.unit == "range" and any(key.expression.type.kind in _FRACTIONAL for key in keys)
    start, end = (_render_frame_bound(bound, ctx, has_fractions=has_fractions) for bound in (frame.start, frame.end))
    return f"{frame.unit.upper()} BETWEEN {start} AND {end}"


def _round_offsets_inwards(frame: WindowFrame, keys: Sequence[SortKey], ctx: RenderContext) -> WindowFrame:
    """Give the offsets of a RANGE frame the scale of an integer or decimal key, without changing the frame's rows.

    The engine would round them to the nearest value.
    """
    digits = decimal_digits(keys[0].expression.type) if keys else None
    if digits is None:
        return frame
    scale = digits[1]

    def rounded(bound: FrameBound, outwards: str) -> FrameBound:
        if bound.offset is None:
            return bound
        steps = EXACT_CONTEXT.scaleb(_frame_distance(bound.offset, ctx), scale)
        count = math.floor(steps) if bound.kind == outwards else math.ceil(steps)
        return FrameBound(bound.kind, Literal(numeric_text(EXACT_CONTEXT.scaleb(count, -scale)), NUMERIC))

    return msgspec.structs.replace(frame, start=rounded(frame.start, "preceding"), end=rounded(frame.end, "following"))


def _starts_after_its_end(frame: WindowFrame, ctx: RenderContext) -> bool:
    """Return True if both bounds are offsets in the same direction and the start lies after the end."""
    if frame.start.kind != frame.end.kind or frame.start.offset is None or frame.end.offset is None:
        return False
    start, end = (_frame_distance(offset, ctx) for offset in (frame.start.offset, frame.end.offset))
    if isinstance(start, list):
        start, end = order_key(start, INTERVAL), order_key(end, INTERVAL)
    return bool(start < end if frame.start.kind == "preceding" else start > end)


_FRACTIONAL: Final = FLOAT_KINDS | {TypeKind.NUMERIC}


def _render_frame_bound(bound: FrameBound, ctx: RenderContext, *, has_fractions: bool) -> str:
    """Render one bound of a window frame. An offset keeps its fraction only if ``has_fractions`` is set."""
    kind = bound.kind.replace("_", " ").upper()
    if bound.offset is None:
        return kind
    distance = _frame_distance(bound.offset, ctx)
    if isinstance(distance, list):
        months, days, micros = intervals.unpack(distance)
        return f"INTERVAL '{months} months {days} days {micros / MICROS.per_second:.6f} seconds' {kind}"
    return f"{format(distance, 'f') if has_fractions else int(distance)} {kind}"


def _frame_distance(offset: Expression, ctx: RenderContext) -> Any:
    """Evaluate a frame offset as a decimal, or as an interval's list of months, days and time.

    Raise SQLParseError if it is NULL, negative or not finite.
    """
    value = evaluate_expression(offset, NO_COLUMNS, ctx.context)
    if value is None:
        raise SQLParseError("Frame offset must not be null")
    is_interval = isinstance(value, list)
    if not 0 <= (intervals.length_micros(value) if is_interval else float(value)) < math.inf:
        raise InvalidFrameOffset("Frame offset must be finite and must not be negative")
    return value if is_interval else decimal_of(value).copy_abs()
