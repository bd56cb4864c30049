"""Implements the functions that build, join, cut and fill arrays.

``_array`` is ``[a, b]``, and ``array_slice`` is ``a[from:to]``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from cratepy import limits
from cratepy.errors import BadRequest, SQLParseError, UnsupportedFeature
from cratepy.functions.scalar import list_kernels
from cratepy.functions.scalar.arrays.elements import INDEX_MAX, declare_array_function
from cratepy.functions.scalar.list_kernels import for_same_elements
from cratepy.functions.scalar.operators import array_depth
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.data_types import DataType


def _slice(array: list[Any] | None, start: int | None, end: int | None) -> list[Any] | None:
    """Return the elements from ``start`` to ``end``, both 1-based and inclusive, or None for a NULL array.

    A bound of None is open. Raise SQLParseError for a bound below 1 or above the largest array index.
    """
    if array is None:
        return None
    for index in (start, end):
        if index is not None and not 1 <= index <= INDEX_MAX:
            raise SQLParseError(f"Array index must be in range 1 to {INDEX_MAX}")
    return array[(start or 1) - 1 : end]


def _set_elements(array: list[Any], index: Any, value: Any) -> list[Any]:
    """Return a copy of the array with one or several 1-based indexes set, padded with NULLs where needed."""
    if not isinstance(index, list):
        index, value = [index], [value]
    elif value is None or len(index) != len(value):
        raise SQLParseError(
            "`array_set(array, indexes, values)`: the size of indexes and values must match or both be nulls"
        )
    grown = list(array)
    for position, new in zip(index, value, strict=True):
        if position is None or position <= 0:
            raise UnsupportedFeature("Updating arrays with indexes <= 0 is not supported")
        if position > max(len(grown), limits.ARRAY_SET_INDEX_MAX):
            raise BadRequest(f"array index {position} exceeds the limit of {limits.ARRAY_SET_INDEX_MAX}")
        grown += [None] * (position - len(grown))
        grown[position - 1] = new
    return grown


def _set_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function of ``array_set``, which assigns elements by index."""

    def array_set(array: list[Any] | None, index: Any, value: Any) -> list[Any] | None:
        return None if array is None or index is None else _set_elements(array, index, value)

    return array_set


def _unnest(array: list[Any]) -> list[Any]:
    """Flatten an array of arrays by one level."""
    return [item for inner in array if inner is not None for item in inner]


def _or_empty(array: list[Any] | None) -> list[Any]:
    return array or []


def _trim(array: list[Any], count: int) -> list[Any]:
    if not 0 <= count <= len(array):
        raise BadRequest(f"number of elements to trim must be between 0 and {len(array)}")
    return array[: len(array) - count]


def _fill_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
    """Return the row function of ``array_fill``. The analyzer has given the result a dimension for each length."""
    dimensions = array_depth(result) - array_depth(arguments[0])

    def fill(value: Any, lengths: list[int] | None, *lower: list[int] | None) -> list[Any]:
        if lengths is None or None in lower or any(None in (part or ()) for part in (lengths, *lower)):
            raise BadRequest("The lengths and lower bounds of array_fill cannot be NULL")
        if min(lengths, default=0) < 0:
            raise BadRequest("The lengths of array_fill cannot be negative")
        if lower and lower[0] != [1] * len(lengths):
            raise UnsupportedFeature("array_fill needs the lower bound 1 for each dimension: every array starts at 1")
        if not lengths or not all(lengths):
            return []
        if len(lengths) != dimensions:
            raise UnsupportedFeature("array_fill makes several dimensions only if their lengths are written as a list")
        for length in reversed(lengths):
            value = [value] * length
        return list(value)

    return fill


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="_array",
        signatures=signatures("E... -> E[]", "-> undefined[]"),
        row=lambda *items: list(items),
        arrow=for_same_elements(list_kernels.of_items),
        takes_null=True,
    ),
    declare_array_function(
        "array_append",
        "E[],E -> E[]",
        lambda _a, _r: lambda array, item: [*_or_empty(array), item],
        arrow=for_same_elements(list_kernels.join),
    ),
    declare_array_function(
        "array_prepend",
        "E,E[] -> E[]",
        lambda _a, _r: lambda item, array: [item, *_or_empty(array)],
        arrow=for_same_elements(list_kernels.join),
    ),
    declare_array_function(
        "array_cat",
        "E[],E[] -> E[]",
        lambda _a, _r: (
            lambda left, right: None if left is None and right is None else [*_or_empty(left), *_or_empty(right)]
        ),
        arrow=for_same_elements(list_kernels.join_unless_null),
    ),
    declare_array_function(
        "array_slice",
        "E[],integer,integer -> E[]",
        lambda _a, _r: _slice,
        arrow=for_same_elements(list_kernels.cut, operands=1),
    ),
    declare_array_function("array_set", ("E[],integer[],E[] -> E[]", "E[],integer,E -> E[]"), _set_row),
    Declaration(
        name="array_unnest",
        signatures=signatures("E[][] -> E[]"),
        row=_unnest,
        arrow=for_same_elements(list_kernels.flatten),
    ),
    Declaration(
        name="trim_array",
        signatures=signatures("E[],integer -> E[]"),
        row=_trim,
        arrow=for_same_elements(list_kernels.trim, operands=1),
    ),
    Declaration(
        name="array_fill",
        signatures=signatures("E,integer[] -> E[]", "E,integer[],integer[] -> E[]"),
        row_of=_fill_row,
        takes_null=True,
    ),
)
