"""Renders the functions and casts that the engine lacks, or defines differently, as calls of kernels (``k1(…)``).

A kernel uses the function's Arrow implementation if there is one, and falls back to its implementation for one row.

The *engine* is DataFusion, and a *kernel* is a Python function that it calls for each batch. Below, ``fast`` works on
whole Arrow arrays, and ``slow`` loops over the rows. Three wrappers combine them:

- ``fallback_kernel`` tries ``fast``, and leaves to ``slow`` what that cannot handle.
- ``once_per_distinct_value`` evaluates a kernel only once for equal values.
- ``choose_by_repetition`` uses its first kernel if a sample shows few distinct strings, and otherwise its second.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pyarrow as pa

from cratepy.execution.engine.batch_sizes import make_operand_check
from cratepy.execution.engine.kernels import (
    arrow_types,
    bind_constants,
    choose_by_repetition,
    encode_values,
    fallback_kernel,
    once_per_distinct_value,
    row_kernel,
    user_kernel,
)
from cratepy.execution.engine.layout import BATCH_ROWS
from cratepy.execution.engine.rendering.context import ROW_COUNTER, RenderContext
from cratepy.execution.engine.rendering.string_copies import TextCopy
from cratepy.functions.evaluate import row_function
from cratepy.functions.registry import declaration_of
from cratepy.functions.scalar.cast_kernels import cast_name, find_cast_kernel
from cratepy.functions.signatures import Volatility
from cratepy.functions.user_functions import USER_FUNCTION, planned_function
from cratepy.model.plan.expressions import (
    Cast,
)
from cratepy.types.arrow import arrow_type, is_text
from cratepy.types.casts import convert, try_convert
from cratepy.types.data_types import (
    TEXT,
    DataType,
)


def render_kernel_call(
    name: str,
    types: tuple[DataType, ...],
    result: DataType,
    arguments: list[str],
    ctx: RenderContext,
    *,
    constants: dict[int, Any] | None = None,
) -> str:
    """Render a call of one of our own functions as a kernel, using its Arrow implementation if it has one.

    ``constants`` has the values, by position, of the arguments that the kernel keeps and ``arguments`` leaves out.
    """
    declaration = declaration_of(name)
    fast = declaration.arrow(types, result) if declaration.arrow is not None else None

    def make() -> Callable[..., Any]:
        if name.startswith(USER_FUNCTION):
            return user_kernel(planned_function(name), ctx.status)
        compute = row_function(name, types, result)
        if declaration.takes_context:
            bound = compute
            compute = lambda *values: bound(ctx.context, *values)  # noqa: E731
        # A function without arguments gets the dummy column ROW_COUNTER, whose length is the number of rows.
        if not types:
            return lambda counter: encode_values([compute() for _ in range(len(counter))], result)
        slow = row_kernel(name, compute, types, result, ctx.status, takes_null=declaration.takes_null)
        # Equal arguments can share one evaluation if the function is immutable. This is not done for results that are
        # arrays.
        shortened = (
            once_per_distinct_value if declaration.is_immutable and result.element is None else lambda same: same
        )
        if fast is None:
            return shortened(slow)
        if constants:
            arrays = {at: encode_values([value], types[at]) for at, value in constants.items()}
            return fallback_kernel(bind_constants(fast, arrays), bind_constants(slow, arrays, repeats=True), result)
        # One call may take over a millisecond, so even the fast kernel is always spared repeated values.
        if declaration.is_costly:
            return shortened(fallback_kernel(fast, slow, result))
        kernel = fallback_kernel(fast, shortened(slow), result)
        return choose_by_repetition(shortened(kernel), kernel)

    is_changing = declaration.volatility is Volatility.VOLATILE
    is_light = fast is not None and not declaration.is_costly
    # Such a kernel copies no values, so its batches need no slicing by size. They still get the usual limit of rows.
    if declaration.shares_values:
        ctx.batch_rows_max = min(ctx.batch_rows_max, BATCH_ROWS)
    inputs = arrow_types([kind for at, kind in enumerate(types) if at not in (constants or ())]) or [pa.float64()]
    kernel_name = ctx.add_kernel(
        (name, types, result, repr(constants)),
        make,
        inputs,
        arrow_type(result),
        is_volatile=is_changing,
        is_light=is_light,
        checks_sizes=declaration.shares_values,
    )
    return f"{kernel_name}({', '.join(arguments) if types else ROW_COUNTER})"


def render_cast_kernel(expression: Cast, argument: str, ctx: RenderContext) -> str:
    """Render a cast as a call of a kernel. ``argument`` is the SQL of the value that is cast."""
    source, target = expression.argument.type, expression.type
    fast = find_cast_kernel(source, target, is_implicit=expression.is_implicit and not expression.is_try)

    def convert_value(value: Any) -> Any:
        return convert(value, source, target, is_implicit=expression.is_implicit)

    def make() -> Callable[..., Any]:
        compute = (lambda value: try_convert(value, source, target)) if expression.is_try else convert_value
        slow = row_kernel(cast_name(source, target), compute, (source,), target, ctx.status, takes_null=False)
        slow = once_per_distinct_value(slow) if target.element is None else slow
        if fast is None:
            return slow
        kernel = fallback_kernel(fast, slow, target)
        return choose_by_repetition(once_per_distinct_value(kernel), kernel) if is_text(target) else kernel

    key = ("cast", source, target, expression.is_try, expression.is_implicit)
    name = ctx.add_kernel(key, make, arrow_types((source,)), arrow_type(target), is_light=fast is not None)
    return f"{name}({argument})"


def check_copy(sql: str, function: str, copy: TextCopy, ctx: RenderContext) -> str:
    """Wrap a text operand in the kernel that refuses a batch which is too large for the engine to copy."""
    check = make_operand_check(function, operands=copy.operands, constant_bytes=copy.constant_bytes)
    texts = arrow_type(TEXT)
    return f"{ctx.add_kernel((function, copy), lambda: check, [texts], texts, checks_sizes=True)}({sql})"
