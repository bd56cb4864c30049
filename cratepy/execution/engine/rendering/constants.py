"""Evaluates constant expressions in Python, and renders their values as SQL.

An integer is spelled out, as in ``CAST(5 AS INT)``. Most other values become parameters (``$p1``), so no value is ever
quoted. A long array or a large value becomes a kernel that returns it.

The SQL is for the *engine*, DataFusion. A *kernel*, or UDF, is a Python function that the engine calls for each batch.
One without arguments is passed ``ROW_COUNTER``, a dummy column whose length tells it the number of rows.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CircuitBreaking, CrateError
from cratepy.execution.engine.kernels import (
    encode_values,
)
from cratepy.execution.engine.partitioning import take
from cratepy.execution.engine.rendering.context import ROW_COUNTER, RenderContext
from cratepy.execution.engine.rendering.quantified import (
    ITEMS_INLINE_MAX,
    repeat_array_kernel,
)
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.scalar.engine_casts import arrow_cast, arrow_name
from cratepy.model.plan.expressions import (
    Call,
    Expression,
)
from cratepy.plan_analysis.volatility import is_constant
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import (
    TEXT,
    DataType,
    TypeKind,
)
from cratepy.types.memory_checks import row_bytes_max
from cratepy.types.value_sizes import value_bytes


def render_constant(expression: Expression, ctx: RenderContext) -> str:
    """Evaluate a constant expression and render it as a literal.

    If it fails, the error is deferred to the rows that reach it. CircuitBreaking is not deferred, and is also
    raised if the constants rendered so far together exceed the size limit of a row.
    """
    try:
        value = evaluate_expression(expression, NO_COLUMNS, ctx.context)
    except CircuitBreaking:
        raise
    except CrateError as error:
        return _render_failure(error, expression.type, ctx)
    ctx.constant_bytes += value_bytes(value)
    if ctx.constant_bytes > row_bytes_max():
        raise CircuitBreaking(f"Constants take more than the limit of {row_bytes_max()} bytes")
    # A large text that is a whole item of the select list is shared by all rows, instead of being copied.
    if expression is ctx.selected and expression.type == TEXT and len(value or "") >= limits.LARGE_BATCH_BYTES:
        ctx.literal_bytes += value_bytes(value)
        return _render_shared(encode_values([value], TEXT), ctx)
    return render_literal(value, expression.type, ctx)


def _render_failure(error: CrateError, data_type: DataType, ctx: RenderContext) -> str:
    """Render a UDF that raises the error for any row. The engine would compute a constant even for an empty input."""
    result = arrow_type(data_type)

    def fail(rows: pa.Array) -> pa.Array:
        if len(rows):
            raise error
        return pa.nulls(0, result)

    return f"{ctx.add_kernel(fail, lambda: fail, [pa.float64()], result, is_volatile=True)}({ROW_COUNTER})"


def _render_shared(row: Any, ctx: RenderContext) -> str:
    """Render an array of one value as a UDF that repeats it. The engine would make many copies of a parameter."""

    def repeat(counter: Any) -> Any:
        return take(row, np.zeros(len(counter), np.int64))

    return f"{ctx.add_kernel(repeat, lambda: repeat, [pa.float64()], row.type)}({ROW_COUNTER})"


def render_literal(value: Any, data_type: DataType, ctx: RenderContext) -> str:
    """Render a value as SQL for a constant of the given type.

    Most values are not spelled out but registered in ``ctx``: as a query parameter or, for a long array, as a UDF that
    returns it.
    """
    if value is None:
        return arrow_cast("NULL", data_type)
    if isinstance(value, bool):
        return "TRUE" if value else "FALSE"
    # The digits of the smallest bigint do not fit the type without their sign, so that value becomes a parameter.
    if data_type.kind == TypeKind.BIGINT and value > -(2**63):
        return f"CAST({value} AS BIGINT)"
    if data_type.kind == TypeKind.INTEGER:
        return f"CAST({value} AS INT)"
    ctx.literal_bytes += value_bytes(value)
    if data_type.kind == TypeKind.ARRAY and (len(value) > ITEMS_INLINE_MAX or _has_null_array(value, data_type)):
        key = ("array", id(value))
        ctx.keep_alive.append(value)
        name = ctx.add_kernel(key, lambda: repeat_array_kernel(value, data_type), [pa.float64()], arrow_type(data_type))
        return f"{name}({ROW_COUNTER})"
    # The engine names columns after their constants, and a name cannot hold U+0000. `expressions.render` sees this
    # count rise, and hides the constant in a call.
    ctx.nul_constants += "\0" in value if isinstance(value, str) else "\\x00" in repr(value)
    encoded = encode_values([value], data_type)
    # The estimate counts three bytes for every character of a text that is not pure ASCII.
    size_bytes = min(value_bytes(value), encoded.get_total_buffer_size())
    if ctx.shares_constants and size_bytes >= limits.LARGE_BATCH_BYTES:
        return _render_shared(encoded, ctx)
    ctx.parameter_bytes += size_bytes
    return f"arrow_cast({ctx.add_parameter(encoded[0])}, '{arrow_name(data_type)}')"


def _has_null_array(array: list[Any], data_type: DataType) -> bool:
    """Return True if an array has a NULL in place of an inner array, which the engine refuses in a parameter."""
    if (inner := data_type.element) is None or inner.kind != TypeKind.ARRAY:
        return False
    return any(item is None or _has_null_array(item, inner) for item in array)


def compute_constant_arguments(call: Call, ctx: RenderContext) -> dict[int, Any]:
    """Return the values of a call's constant arguments by position, unless it has no others."""
    constants = {at: argument for at, argument in enumerate(call.arguments) if is_constant(argument)}
    if len(constants) == len(call.arguments):
        return {}
    try:
        return {at: evaluate_expression(argument, NO_COLUMNS, ctx.context) for at, argument in constants.items()}
    except CrateError:
        return {}  # The error belongs to the rows that reach the call.


def measure_constant(constant: Expression, ctx: RenderContext) -> int:
    """Return the size in bytes of a constant expression's value, or 0 if evaluating it fails."""
    try:
        return value_bytes(evaluate_expression(constant, NO_COLUMNS, ctx.context))
    except CrateError:
        return 0  # Rendering it raises the error or defers it to the rows.
