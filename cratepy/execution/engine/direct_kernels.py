"""Evaluates expressions over one batch by calling their functions' Arrow kernels, without starting DataFusion.

This computes the expressions of the array executor, and the generated columns of every written batch.
``date_trunc('day', ts)`` takes a twentieth of the time that the engine needs to plan it. Only values of a fixed width
are computed here, so no result needs a check of its size.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult
from cratepy.functions.registry import declaration_of
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.types.arrow import arrow_type, to_arrow
from cratepy.types.cast_rules import keeps_ticks

#: Fewer rows are evaluated faster one by one.
_ROWS_MIN: Final = 12


def evaluate_with_kernels(expression: Expression, batch: pa.RecordBatch) -> pa.Array | None:
    """Evaluate an expression with Arrow kernels over a batch with columns ``c<id>``.

    Return None if the batch is short, or if kernels alone cannot compute the expression. That includes one for which a
    row would fail, so this never raises an error for a row.
    """
    if batch.num_rows < _ROWS_MIN or not pa.types.is_primitive(arrow_type(expression.type)):
        return None
    match expression:
        case Column():
            return batch.column(f"c{expression.id}")
        case Cast(argument) if keeps_ticks(argument.type, expression.type):
            return evaluate_with_kernels(argument, batch)
        case Call():
            return _call_kernel(expression, batch)
        case _:
            return None


def _call_kernel(call: Call, batch: pa.RecordBatch) -> pa.Array | None:
    """Evaluate a function call over the batch with the function's Arrow kernel, and return the result.

    Return None unless the engine would use that kernel too, all arguments can be evaluated this way, and the kernel
    computes every row. Also return None for a function that is costly, is not immutable or has no arguments.
    """
    declaration, types = declaration_of(call.function), tuple(argument.type for argument in call.arguments)
    if declaration.arrow is None or declaration.is_costly or not declaration.is_immutable or not types:
        return None
    template = declaration.sql if isinstance(declaration.sql, str | None) else declaration.sql(types, call.type)
    kernel = declaration.arrow(types, call.type) if template is None else None
    if kernel is None:
        return None
    arrays = []
    for argument in call.arguments:
        array = (
            _repeat(argument, batch.num_rows) if type(argument) is Literal else evaluate_with_kernels(argument, batch)
        )
        if array is None:
            return None
        arrays.append(array)
    found = kernel(*arrays)
    if isinstance(found, PartialResult):
        found = None if found.needs_fallback.any() else found.values
    wanted = arrow_type(call.type)
    return found if found is None or found.type == wanted else found.cast(wanted)


def _repeat(literal: Literal, count: int) -> pa.Array | None:
    """Return an array that repeats the literal ``count`` times. The rows of a string share its bytes.

    Return None if the literal is NULL, or is neither a string nor of a primitive Arrow type.
    """
    value_array = None if literal.value is None else to_arrow([literal.value], literal.type)
    if value_array is None or not (value_array.type == pa.string_view() or pa.types.is_primitive(value_array.type)):
        return None
    if value_array.type != pa.string_view():
        return value_array.take(pa.array(np.zeros(count, dtype=np.int8)))
    _, view, *characters = value_array.buffers()
    return pa.Array.from_buffers(
        value_array.type, count, [None, pa.py_buffer(view.to_pybytes()[:16] * count), *characters]
    )
