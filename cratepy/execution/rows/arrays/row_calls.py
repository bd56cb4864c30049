"""Calls the Arrow kernels and row functions of the functions that have no NumPy operation."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.batches import copied_bytes
from cratepy.execution.engine.kernels import encode_values, replace_rows
from cratepy.execution.rows.arrays.groups import encode_key, group_rows
from cratepy.execution.rows.arrays.ordering import number_values
from cratepy.execution.rows.arrays.vectors import (
    DTYPES,
    WHOLE_KINDS,
    Execution,
    Vector,
    check_bytes,
    from_array,
    to_array,
)
from cratepy.execution.rows.executor import NeedsEngine
from cratepy.functions.call_costs import announce_call
from cratepy.functions.evaluate import row_function
from cratepy.functions.kernel_utils import PartialResult
from cratepy.functions.registry import declaration_of
from cratepy.functions.scalar.cast_kernels import find_cast_kernel
from cratepy.model.plan.expressions import Call, Cast
from cratepy.model.plan.plans import StatementContext
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types.arrow import arrow_type, from_arrow
from cratepy.types.casts import convert, try_convert
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.value_sizes import value_bytes

#: Computes the SQL value of each row, given the SQL values of each input.
ComputeRows = Callable[[Sequence[Iterable[Any]], StatementContext], Iterable[Any]]

#: From this many rows on, a function of one column is called once for each distinct value.
_REPEATING_ROWS_MIN: Final = 32
_REPEATING_KINDS: Final = WHOLE_KINDS | {TypeKind.TEXT}
#: A kernel for nested values calls Arrow dozens of times, so the row function is faster for a few small ones.
_NESTED_KINDS: Final = frozenset({TypeKind.ARRAY, TypeKind.JSON, TypeKind.JSONB, TypeKind.OBJECT})
_FEW_ROWS: Final = 24
_FEW_BYTES: Final = 8_192


def find_kernel(expression: Call | Cast) -> Callable[..., Vector | None] | None:
    """Return the Arrow kernel of a call or cast as a function of vectors, or None if there is no kernel.

    Its first argument computes the rows that the kernel leaves. It returns None if the kernel leaves the whole batch.
    """
    if isinstance(expression, Cast):
        types: tuple[DataType, ...] = (expression.argument.type,)
        is_implicit = expression.is_implicit and not expression.is_try
        kernel: Callable[..., Any] | None = find_cast_kernel(types[0], expression.type, is_implicit=is_implicit)
    else:
        types, declaration = (
            tuple(argument.type for argument in expression.arguments),
            declaration_of(expression.function),
        )
        template = declaration.sql(types, expression.type) if callable(declaration.sql) else declaration.sql
        # A kernel need not take the types for which the engine has a function of its own. Those of numerics do.
        takes_types = template is None or expression.type.kind == TypeKind.NUMERIC
        kernel = declaration.arrow(types, expression.type) if declaration.arrow and takes_types else None
    if kernel is None:
        return None
    kinds, result = [arrow_type(data_type) for data_type in types], arrow_type(expression.type)

    is_costly = isinstance(expression, Call) and declaration_of(expression.function).is_costly
    is_nested = not is_costly and any(data_type.kind in _NESTED_KINDS for data_type in (*types, expression.type))

    def call(compute_rest: Callable[[Sequence[Vector]], Vector], *arguments: Vector) -> Vector | None:
        if not len(arguments[0].values):
            return from_array(pa.nulls(0, result))
        arrays = list(map(_to_checked_array, arguments, kinds))
        if is_nested and len(arrays[0]) <= _FEW_ROWS and sum(map(copied_bytes, arrays)) <= _FEW_BYTES:
            return None
        if (found := kernel(*arrays)) is None:
            return None
        values = found.values if isinstance(found, PartialResult) else found
        values = values if values.type == result else values.cast(result)
        if isinstance(found, PartialResult) and len(left := found.needs_fallback.nonzero()[0]):
            rest = compute_rest([argument.take(left) for argument in arguments])
            values = replace_rows(values, left, to_array(rest, result))
        vector = from_array(values)
        if vector.dictionary is not None:
            check_bytes(copied_bytes(vector.dictionary))
        return vector

    return call


def _to_checked_array(vector: Vector, kind: pa.DataType) -> pa.Array:
    """Return a vector in Arrow, for a function that may copy its values."""
    array = to_array(vector, kind)
    if vector.dictionary is not None:
        check_bytes(copied_bytes(array))
    return array


def find_row_function(expression: Call | Cast) -> ComputeRows:
    """Return a function that computes a call or cast row by row, from the values of its arguments."""
    if isinstance(expression, Cast):
        source, target, is_implicit = expression.argument.type, expression.type, expression.is_implicit
        if expression.is_try:
            return lambda inputs, _: (try_convert(value, source, target) for value in inputs[0])
        return lambda inputs, _: (convert(value, source, target, is_implicit=is_implicit) for value in inputs[0])
    declaration = declaration_of(expression.function)
    compute = row_function(
        expression.function, tuple(argument.type for argument in expression.arguments), expression.type
    )

    def compute_rows(inputs: Sequence[Iterable[Any]], context: StatementContext) -> Iterable[Any]:
        leading, takes_null = (context,) if declaration.takes_context else (), declaration.takes_null
        for row in zip(*inputs, strict=False):  # A constant is an endless input.
            end_if_abandoned()
            announce_call(declaration, row)
            yield compute(*leading, *row) if takes_null or None not in row else None

    return compute_rows


def call_by_rows(
    compute: ComputeRows,
    inputs: Sequence[Vector],
    types: Sequence[DataType],
    *,
    result: DataType,
    cost: int,
    execution: Execution,
) -> Vector:
    """Compute a value for each row in Python. ``cost`` is the number of values that one row counts as."""
    numbers = None
    if len(inputs) == 1 and types[0].kind in _REPEATING_KINDS and len(inputs[0].values) >= _REPEATING_ROWS_MIN:
        _refuse_many_strings(inputs[0])
        groups, inputs = group_rows([encode_key(inputs[0])], len(inputs[0].values))
        numbers = groups.numbers
    execution.spend_in_python(cost * len(inputs[0].values))
    lists = [
        from_arrow(_to_checked_array(argument, arrow_type(kind)), kind)
        for argument, kind in zip(inputs, types, strict=True)
    ]
    computed = compute(lists, execution.context)
    vector = from_array(encode_values(list(computed) if result.kind in DTYPES else _collect(computed), result))
    return vector if numbers is None else vector.take(numbers)


def _refuse_many_strings(vector: Vector) -> None:
    """Raise NeedsEngine if the first rows already have too many distinct strings, which spares sorting them all."""
    values_max = limits.ARRAY_EXECUTOR_PYTHON_VALUES_MAX
    if vector.dictionary is not None and len(vector.values) > values_max:
        distinct, numbers = number_values(vector.take(np.arange(min(len(vector.values), 2 * values_max))))
        if len(distinct) > values_max and np.count_nonzero(np.bincount(numbers)) > values_max:
            raise NeedsEngine


def _collect(values: Iterable[Any]) -> list[Any]:
    """Return values of variable size as a list. Raise NeedsEngine as soon as they are too large together."""
    found, size = [], 0
    for value in values:
        found.append(value)
        check_bytes(size := size + value_bytes(value))
    return found
