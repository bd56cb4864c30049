"""Implements the array functions that PostgreSQL has and CrateDB lacks (PostgreSQL's manual, section 9.19).

A nested array is an array of arrays here. Its length in a dimension is that of the longest array at that depth.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from cratepy.errors import BadRequest, UnsupportedFeature
from cratepy.functions.scalar.arrays import element_of, flatten_array, item_key
from cratepy.functions.scalar.operators import array_depth
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.data_types import DataType


def _measure_dimensions(array: list[Any], depth: int) -> list[int]:
    """Return the length of each dimension, or nothing if the array has no elements."""
    levels = (flatten_array([array], level) for level in range(1, depth + 1))
    lengths = [max((len(inner) for inner in level if inner), default=0) for level in levels]
    return lengths if all(lengths) else []


def _declare_shape(name: str, result: str, describe: Callable[[list[int]], Any]) -> Declaration:
    """Declare a function that describes the lengths of an array's dimensions. An empty array gives NULL."""
    return Declaration(
        name=name,
        signatures=signatures(f"E[] -> {result}"),
        row_of=lambda arguments, _result: (
            lambda array: describe(_measure_dimensions(array, array_depth(arguments[0]))) or None
        ),
        can_raise=False,
    )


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


def _cardinality_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that counts the innermost elements of a nested array."""
    return lambda array: sum(len(inner or ()) for inner in flatten_array([array], array_depth(arguments[0])))


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare_shape("array_ndims", "integer", len),
    _declare_shape("array_dims", "text", lambda lengths: "".join(f"[1:{length}]" for length in lengths)),
    Declaration(
        name="array_positions", signatures=signatures("E[],E -> integer[]"), row_of=_positions_row, takes_null=True
    ),
    Declaration(name="array_replace", signatures=signatures("E[],E,E -> E[]"), row_of=_replace_row, takes_null=True),
    Declaration(name="trim_array", signatures=signatures("E[],integer -> E[]"), row=_trim),
    Declaration(
        name="array_fill",
        signatures=signatures("E,integer[] -> E[]", "E,integer[],integer[] -> E[]"),
        row_of=_fill_row,
        takes_null=True,
    ),
    Declaration(
        name="_postgres_cardinality",
        signatures=signatures("E[] -> integer", protocol_level=13),
        row_of=_cardinality_row,
        can_raise=False,
    ),
)
