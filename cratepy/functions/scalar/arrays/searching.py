"""Implements the functions that find, remove or replace the elements that equal a value. NULL equals NULL in them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from cratepy.functions.scalar.arrays import searching_kernels as kernels
from cratepy.functions.scalar.arrays.elements import declare_array_function, element_of, item_key
from cratepy.functions.scalar.arrays.searching_kernels import for_hashed_elements
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.data_types import DataType


def _unique(arrays: tuple[list[Any] | None, ...], element: DataType) -> list[Any]:
    """Return the distinct elements of all the arrays in order of first appearance."""
    found: dict[Any, Any] = {}
    for array in arrays:
        for item in array or ():
            found.setdefault(item_key(item, element), item)
    return list(found.values())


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


def _positions_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that lists the 1-based indexes of a value, which may be NULL, in an array."""
    element = element_of(arguments[0])

    def positions(array: list[Any] | None, value: Any) -> list[int] | None:
        key = item_key(value, element)
        return None if array is None else [at for at, item in enumerate(array, 1) if item_key(item, element) == key]

    return positions


def _replace_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that replaces all elements that equal a value, which may be NULL."""
    element = element_of(arguments[0])

    def replace(array: list[Any] | None, old: Any, new: Any) -> list[Any] | None:
        key = item_key(old, element)
        return None if array is None else [new if item_key(item, element) == key else item for item in array]

    return replace


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    declare_array_function(
        "array_position",
        ("E[],E -> integer", "E[],E,integer -> integer"),
        _position_row,
        arrow=for_hashed_elements(kernels.position),
    ),
    Declaration(
        name="array_positions",
        signatures=signatures("E[],E -> integer[]"),
        row_of=_positions_row,
        arrow=for_hashed_elements(kernels.positions),
        takes_null=True,
    ),
    declare_array_function("array_remove", "E[],E -> E[]", _remove_row, arrow=for_hashed_elements(kernels.remove)),
    Declaration(
        name="array_replace",
        signatures=signatures("E[],E,E -> E[]"),
        row_of=_replace_row,
        arrow=for_hashed_elements(kernels.replace),
        takes_null=True,
    ),
    declare_array_function(
        "array_unique", ("E[] -> E[]", "E[],E[] -> E[]"), _unique_row, arrow=for_hashed_elements(kernels.unique)
    ),
    declare_array_function(
        "array_difference", "E[],E[] -> E[]", _difference_row, arrow=for_hashed_elements(kernels.difference)
    ),
)
