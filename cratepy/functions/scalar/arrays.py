"""Implements the array functions, following CrateDB. Indexes start at 1, and an array is a Python list.

``_array`` builds an array and ``array_slice`` is ``a[from:to]``. ``subscript``, which reads an element of an array or a
key of an object, is declared in ``objects``.
"""

from __future__ import annotations

import functools
import operator
from collections.abc import Callable, Iterator
from typing import Any, Final

from cratepy import limits
from cratepy.errors import BadRequest, SQLParseError, UnsupportedFeature
from cratepy.functions.scalar.arithmetic import decimal_quotient
from cratepy.functions.scalar.array_kernels import array_length_kernel, lengths, min_max_kernel, overlaps
from cratepy.functions.scalar.operators import array_depth
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.ordering import equality_key, order_key
from cratepy.types.values import checked_integer, decimal_of, exact_sum, numeric_text

_INDEX_MAX: Final = 2_147_483_647
_NULL_KEY: Final = ("null",)


def item_key(value: Any, data_type: DataType) -> Any:
    """Return a hashable key for comparing array elements, under which NULL equals NULL."""
    return _NULL_KEY if value is None else (equality_key(value, data_type),)


def _unique(arrays: tuple[list[Any] | None, ...], element: DataType) -> list[Any]:
    """Return the distinct elements of all the arrays in order of first appearance."""
    found: dict[Any, Any] = {}
    for array in arrays:
        for item in array or ():
            found.setdefault(item_key(item, element), item)
    return list(found.values())


def element_of(data_type: DataType) -> DataType:
    """Return the element type of an array type."""
    assert data_type.element is not None
    return data_type.element


def _unique_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that combines arrays into one without duplicates."""
    element = element_of(arguments[0])
    return lambda *arrays: None if all(a is None for a in arrays) else _unique(arrays, element)


def _difference_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that keeps the elements of the first array that are not in the second."""
    element = element_of(arguments[0])

    def difference(left: list[Any] | None, right: list[Any] | None) -> list[Any] | None:
        if left is None:
            return None
        gone = {item_key(item, element) for item in right or ()}
        return [item for item in left if item_key(item, element) not in gone]

    return difference


def _remove_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that removes all elements equal to a value from an array."""
    element = element_of(arguments[0])

    def remove(array: list[Any] | None, gone: Any) -> list[Any] | None:
        key = item_key(gone, element)
        return None if array is None else [item for item in array if item_key(item, element) != key]

    return remove


def _overlap_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that tests whether two arrays share a non-NULL element."""
    element = element_of(arguments[0])

    def overlap(left: list[Any], right: list[Any]) -> bool:
        keys = {item_key(item, element) for item in left if item is not None}
        return any(item_key(item, element) in keys for item in right if item is not None)

    return overlap


def _position_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that finds the 1-based index of a value in an array, or None if absent."""
    element = element_of(arguments[0])

    def position(array: list[Any] | None, value: Any, start: int | None = None) -> int | None:
        if array is None or (start is not None and not 1 <= start <= len(array)):
            return None
        wanted = item_key(value, element)
        for index in range((start or 1) - 1, len(array)):
            if item_key(array[index], element) == wanted:
                return index + 1
        return None

    return position


def _dimension_length(
    array: list[Any] | None, dimension: int | None, choose: Callable[[list[int]], int] = max
) -> int | None:
    """Return the greatest length, or the one that ``choose`` picks, that the array has in the 1-based ``dimension``.

    Return None if the array is empty, as in PostgreSQL, if it lacks that dimension, or if an argument is NULL.
    """
    if not array or dimension is None or dimension < 1:
        return None
    level: list[Any] = [array]
    sizes: list[int] = []
    for _ in range(dimension):
        sizes = [len(inner) for inner in level if isinstance(inner, list)]
        level = [item for inner in level if isinstance(inner, list) for item in inner]
    return choose(sizes) if sizes else None


def _upper_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function for ``array_upper`` and ``array_length``."""
    depth = array_depth(arguments[0])
    return lambda array, dimension: _dimension_length(array, dimension) if (dimension or 0) <= depth else None


def _lower_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function for ``array_lower``, which is 1 if no array of the dimension is empty."""
    depth = array_depth(arguments[0])
    return lambda array, dimension: (
        1 if (dimension or 0) <= depth and _dimension_length(array, dimension, min) else None
    )


def _slice(array: list[Any] | None, start: int | None, end: int | None) -> list[Any] | None:
    """Return the elements from ``start`` to ``end``, both 1-based and inclusive, or None for a NULL array.

    A bound of None is open. Raise SQLParseError for a bound below 1 or above the largest array index.
    """
    if array is None:
        return None
    for index in (start, end):
        if index is not None and not 1 <= index <= _INDEX_MAX:
            raise SQLParseError(f"Array index must be in range 1 to {_INDEX_MAX}")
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
    """Add numbers from left to right. The built-in ``sum`` rounds floats differently since Python 3.12."""
    return functools.reduce(operator.add, numbers, 0)


def _unnest(array: list[Any]) -> list[Any]:
    """Flatten an array of arrays by one level."""
    return [item for inner in array if inner is not None for item in inner]


def element_at(array: Any, index: Any) -> Any:
    """Return the element at a 1-based index, or None if the index is out of range."""
    if not 1 <= index <= _INDEX_MAX:
        return None
    return array[index - 1] if index <= len(array) else None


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


def _declare_array_function(name: str, types: str | tuple[str, ...], row_of: Any, **more: Any) -> Declaration:
    """Build the declaration of an array function that also receives NULL arguments."""
    texts = (types,) if isinstance(types, str) else types
    return Declaration(name=name, signatures=signatures(*texts), row_of=row_of, takes_null=True, **more)


def _or_empty(array: list[Any] | None) -> list[Any]:
    return array or []


def flatten_array(array: list[Any] | None, depth: int) -> Iterator[Any]:
    """Yield the innermost elements of an array with ``depth`` dimensions. NULL arrays yield nothing."""
    for item in array or ():
        if depth > 1:
            yield from flatten_array(item, depth - 1)
        else:
            yield item


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="_array",
        signatures=signatures("E... -> E[]", "-> undefined[]"),
        row=lambda *items: list(items),
        takes_null=True,
    ),
    _declare_array_function(
        "array_append", "E[],E -> E[]", lambda _a, _r: lambda array, item: [*_or_empty(array), item]
    ),
    _declare_array_function(
        "array_prepend", "E,E[] -> E[]", lambda _a, _r: lambda item, array: [item, *_or_empty(array)]
    ),
    _declare_array_function(
        "array_cat",
        "E[],E[] -> E[]",
        lambda _a, _r: (
            lambda left, right: None if left is None and right is None else [*_or_empty(left), *_or_empty(right)]
        ),
    ),
    _declare_array_function("array_unique", ("E[] -> E[]", "E[],E[] -> E[]"), _unique_row),
    _declare_array_function("array_remove", "E[],E -> E[]", _remove_row),
    _declare_array_function("array_difference", "E[],E[] -> E[]", _difference_row),
    Declaration(
        name="array_overlap",
        aliases=("op_&&",),
        signatures=signatures("E[],E[] -> boolean"),
        row_of=_overlap_row,
        arrow=overlaps,
    ),
    _declare_array_function("array_position", ("E[],E -> integer", "E[],E,integer -> integer"), _position_row),
    _declare_array_function(
        "array_upper",
        "E[],integer -> integer",
        _upper_row,
        aliases=("array_length",),
        arrow=lambda _a, _r: array_length_kernel,
    ),
    _declare_array_function("array_lower", "E[],integer -> integer", _lower_row),
    _declare_array_function("array_slice", "E[],integer,integer -> E[]", lambda _a, _r: _slice),
    _declare_array_function("array_set", ("E[],integer[],E[] -> E[]", "E[],integer,E -> E[]"), _set_row),
    Declaration(
        name="array_min",
        signatures=signatures(*(f"{n}[] -> {n}" for n in _ORDERED)),
        row_of=_min_max_row(min),
        arrow=min_max_kernel(is_largest=False),
    ),
    Declaration(
        name="array_max",
        signatures=signatures(*(f"{n}[] -> {n}" for n in _ORDERED)),
        row_of=_min_max_row(max),
        arrow=min_max_kernel(is_largest=True),
    ),
    Declaration(
        name="array_sum",
        signatures=signatures(
            "numeric[] -> numeric", "double[] -> double", "real[] -> real", *(f"{n}[] -> bigint" for n in _NUMBERS)
        ),
        row_of=_sum_row,
    ),
    Declaration(
        name="array_avg",
        signatures=signatures(
            "numeric[] -> numeric", "real[] -> real", "double[] -> double", *(f"{n}[] -> numeric" for n in _NUMBERS)
        ),
        row_of=_average_row,
    ),
    Declaration(name="array_unnest", signatures=signatures("E[][] -> E[]"), row=_unnest),
    Declaration(
        name="collection_avg",
        signatures=signatures("numeric[] -> numeric", "double[] -> double"),
        row_of=_average_row,
    ),
    Declaration(name="collection_count", signatures=signatures("E[] -> bigint"), row=len, arrow=lambda _a, _r: lengths),
    Declaration(
        name="cardinality",
        signatures=signatures("E[] -> integer"),
        row=len,
        arrow=lambda _a, _r: lengths,
    ),
)
