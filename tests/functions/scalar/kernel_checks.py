"""Compares the kernel of a function or a cast with its row function."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from cratepy.errors import CrateError
from cratepy.execution.engine.kernels import encode_values
from cratepy.functions.evaluate import row_function
from cratepy.functions.kernel_utils import PartialResult
from cratepy.functions.registry import declaration_of
from cratepy.functions.scalar.cast_kernels import find_cast_kernel
from cratepy.types.arrow import arrow_type, from_arrow, to_arrow
from cratepy.types.casts import convert
from cratepy.types.data_types import DataType, TypeKind

Columns = Sequence[list[Any]]


def check_call(name: str, types: tuple[DataType, ...], result: DataType, columns: Columns) -> list[int]:
    """Check each value that a function's kernel computes, and return the rows without an error that it leaves."""
    declaration, compute = declaration_of(name), row_function(name, types, result)
    context = (None,) * declaration.takes_context

    def row(*values: Any) -> Any:
        return compute(*context, *values) if declaration.takes_null or None not in values else None

    return _check(declaration.arrow(types, result), row, types, result, columns)


def check_cast(source: DataType, target: DataType, values: list[Any]) -> list[int]:
    """Do what :func:`check_call` does for a cast."""
    kernel = find_cast_kernel(source, target)
    return _check(kernel, lambda value: convert(value, source, target), (source,), target, [values])


def _check(
    kernel: Callable[..., Any], row: Callable[..., Any], types: tuple[DataType, ...], result: DataType, columns: Columns
) -> list[int]:
    arrays = [to_arrow([column[-1], *column], kind)[1:] for column, kind in zip(columns, types, strict=True)]
    found = kernel(*arrays)
    assert found is not None, "the kernel leaves the whole batch"
    is_left = found.needs_fallback if isinstance(found, PartialResult) else [False] * len(arrays[0])
    array = (found.values if isinstance(found, PartialResult) else found).cast(arrow_type(result))
    array.validate(full=True)
    values, left = from_arrow(array, result), []
    for index, arguments in enumerate(zip(*map(from_arrow, arrays, types), strict=True)):
        try:
            expected = encode_values([row(*arguments)], result)
        except CrateError, ArithmeticError:
            assert is_left[index], f"the kernel hides the error of {arguments}"
            continue
        if is_left[index]:
            left.append(index)
            continue
        assert repr(values[index]) == repr(from_arrow(expected, result)[0]), arguments
        # Equal numerics must have equal bytes, because the engine groups and joins by those.
        assert result.kind != TypeKind.NUMERIC or array[index] == expected[0], arguments
    return left
