"""Implements the minimum, maximum, sum and average of the elements of an array. NULL elements are skipped."""

from __future__ import annotations

import functools
import operator
from collections.abc import Callable
from typing import Any, Final

from cratepy.functions.scalar.array_kernels import min_max_kernel, sum_kernel
from cratepy.functions.scalar.numbers.arithmetic import decimal_quotient
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.ordering import order_key
from cratepy.types.values import checked_integer, decimal_of, exact_sum, numeric_text

_NUMBERS: Final = ("byte", "smallint", "integer", "bigint")
_ORDERED: Final = (
    "numeric",
    "byte",
    "boolean",
    "char",
    "text",
    "ip",
    "double",
    "real",
    "smallint",
    "integer",
    "interval",
    "bigint",
    "timestamptz",
    "timestamp",
    "date",
)
_EXTREME_SIGNATURES: Final = (
    *signatures(*(f"{name}[] -> {name}" for name in _ORDERED)),
    *signatures("jsonb[] -> jsonb", protocol_level=21),
)


def _drop_nulls(array: list[Any]) -> list[Any]:
    return [item for item in array if item is not None]


def _min_max_row(choose: Callable[..., Any]) -> Callable[[tuple[DataType, ...], DataType], Callable[..., Any]]:
    """Return a row function factory for ``array_min`` or ``array_max``. ``choose`` is ``min`` or ``max``.

    NULL elements are ignored, and an array without others gives NULL.
    """

    def make(_arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        return lambda array: choose(_drop_nulls(array), key=lambda item: order_key(item, result), default=None)

    return make


def _sum_row(_arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    """Return the row function that sums the non-NULL elements of an array."""

    def array_sum(array: list[Any]) -> Any:
        items = _drop_nulls(array)
        if not items:
            return None
        if result.kind == TypeKind.NUMERIC:
            return numeric_text(exact_sum(items))
        total = _add_in_order(items)
        return checked_integer(total, TypeKind.BIGINT) if result.is_integer else float(total)

    return array_sum


def _average_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    """Return the row function that averages the non-NULL elements of an array."""

    def array_avg(array: list[Any]) -> Any:
        items = _drop_nulls(array)
        if not items:
            return None
        if result.kind == TypeKind.NUMERIC:
            return numeric_text(decimal_quotient(exact_sum(items), decimal_of(len(items))))
        return _add_in_order(items) / len(items)

    return array_avg


def _add_in_order(numbers: list[Any]) -> Any:
    """Add numbers from left to right. The built-in ``sum`` rounds floats differently."""
    return functools.reduce(operator.add, numbers, 0)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="array_min",
        signatures=_EXTREME_SIGNATURES,
        row_of=_min_max_row(min),
        arrow=min_max_kernel(is_largest=False),
    ),
    Declaration(
        name="array_max",
        signatures=_EXTREME_SIGNATURES,
        row_of=_min_max_row(max),
        arrow=min_max_kernel(is_largest=True),
    ),
    Declaration(
        name="array_sum",
        signatures=signatures(
            "numeric[] -> numeric", "double[] -> double", "real[] -> real", *(f"{n}[] -> bigint" for n in _NUMBERS)
        ),
        row_of=_sum_row,
        arrow=sum_kernel(is_average=False),
    ),
    Declaration(
        name="array_avg",
        signatures=signatures(
            "numeric[] -> numeric", "real[] -> real", "double[] -> double", *(f"{n}[] -> numeric" for n in _NUMBERS)
        ),
        row_of=_average_row,
        arrow=sum_kernel(is_average=True),
    ),
    Declaration(
        name="collection_avg",
        signatures=signatures("numeric[] -> numeric", "double[] -> double"),
        row_of=_average_row,
        arrow=sum_kernel(is_average=True),
    ),
)
