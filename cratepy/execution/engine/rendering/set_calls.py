"""Renders the set-returning calls of a select list, such as ``generate_series``, as arrays that the engine unnests.

``generate_series(1, 3)`` becomes a *kernel*, a Python function that the engine (DataFusion) calls for each batch, which
returns ``[1, 2, 3]`` for each row. In the SQL, ``c<id>`` is a column and ``s<id>`` such an array.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from typing import Any

import pyarrow as pa

from cratepy.errors import CircuitBreaking
from cratepy.execution.engine.batch_sizes import check_repeated_lists
from cratepy.execution.engine.inputs import FIRST_ROWS, SET_ROWS_MAX
from cratepy.execution.engine.kernels import (
    arrow_types,
    encode_values,
    fallback_kernel,
    leave_long_sets,
    row_kernel,
)
from cratepy.execution.engine.rendering.context import ROW_COUNTER, RenderContext
from cratepy.execution.engine.rendering.expressions import render
from cratepy.functions.registry import table_function_of
from cratepy.model.plan.expressions import (
    Call,
    Expression,
    Literal,
)
from cratepy.model.plan.relations import Item, OutputColumn
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import (
    DataType,
    TypeKind,
    array_of,
)


def render_set_call(expression: Expression, ctx: RenderContext) -> str:
    """Render a set-returning call as an array of the values it returns for each row.

    A ``FIRST_ROWS`` wrapper cuts the array to its count. At run time, a function other than a plain ``unnest`` raises
    CircuitBreaking if it returns more than ``SET_ROWS_MAX`` values for one row.
    """
    # One value more than the limit shows that the limit is exceeded.
    count = SET_ROWS_MAX + 1
    match expression:
        case Call(function=name, arguments=(call, Literal(int() as wanted))) if name == FIRST_ROWS:
            expression, count = call, wanted
    assert isinstance(expression, Call)
    name, types = expression.function, tuple(argument.type for argument in expression.arguments)
    result = DataType(TypeKind.ARRAY, element=expression.type)
    # The argument is the wanted array already.
    if name == "unnest" and types == (result,):
        return render(expression.arguments[0], ctx)
    rows = table_function_of(name).rows
    is_record = expression.type.kind == TypeKind.RECORD

    def values(*arguments: Any) -> list[Any]:
        found = itertools.islice(rows(arguments, types), count)
        items = [list(row) if is_record else row[0] for row in found]
        if len(items) > SET_ROWS_MAX:
            raise CircuitBreaking(f"{name} made more than the limit of {SET_ROWS_MAX} rows for one row")
        return items

    def make() -> Callable[..., Any]:
        if types:
            # `slow` loops over the rows. `fast` works on whole arrays, and leaves the sets that are too long to `slow`.
            slow = row_kernel(name, values, types, result, ctx.status, takes_null=True)
            fast = None if (choose := table_function_of(name).arrow) is None else choose(types, expression.type)
            return (
                slow if fast is None else fallback_kernel(leave_long_sets(fast, min(count, SET_ROWS_MAX)), slow, result)
            )
        return lambda counter: encode_values([values() for _ in range(len(counter))], result)

    inputs = arrow_types(types) if types else [pa.float64()]
    kernel = ctx.add_kernel(("set", name, types, result, count), make, inputs, arrow_type(result))
    arguments = ", ".join(render(argument, ctx) for argument in expression.arguments)
    return f"{kernel}({arguments or ROW_COUNTER})"


def check_unnested(column: OutputColumn, sets: Sequence[Item], ctx: RenderContext) -> str:
    """Render a column that is carried along while the sets ``s<id>`` are unnested.

    An array column gets a check of the size of its copies.
    """
    if column.type.kind != TypeKind.ARRAY:
        return f"c{column.id}"
    types = arrow_types([column.type, *(array_of(item.expression.type) for item in sets)])
    name = ctx.add_kernel(("unnested", *types), lambda: check_repeated_lists, types, types[0], checks_sizes=True)
    return f"{name}(c{column.id}, {', '.join(f's{item.id}' for item in sets)}) AS c{column.id}"
