"""Implements the functions that measure an array, such as ``array_length``, ``array_dims`` and ``cardinality``.

A nested array is an array of arrays here. Its length in a dimension is that of the longest array at that depth.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from cratepy.functions.scalar.array_kernels import array_length_kernel, first_bound_kernel, lengths
from cratepy.functions.scalar.arrays.elements import declare_array_function, flatten_array
from cratepy.functions.scalar.operators import array_depth
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.data_types import DataType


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


def _cardinality_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that counts the innermost elements of a nested array."""
    return lambda array: sum(len(inner or ()) for inner in flatten_array([array], array_depth(arguments[0])))


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    declare_array_function(
        "array_upper",
        "E[],integer -> integer",
        _upper_row,
        aliases=("array_length",),
        arrow=lambda _a, _r: array_length_kernel,
    ),
    declare_array_function(
        "array_lower", "E[],integer -> integer", _lower_row, arrow=lambda _a, _r: first_bound_kernel
    ),
    _declare_shape("array_ndims", "integer", len),
    _declare_shape("array_dims", "text", lambda lengths: "".join(f"[1:{length}]" for length in lengths)),
    Declaration(
        name="cardinality",
        signatures=signatures("E[] -> integer"),
        row=len,
        can_raise=False,
        arrow=lambda _a, _r: lengths,
    ),
    Declaration(name="collection_count", signatures=signatures("E[] -> bigint"), row=len, arrow=lambda _a, _r: lengths),
    Declaration(
        name="_postgres_cardinality",
        signatures=signatures("E[] -> integer", protocol_level=13),
        row_of=_cardinality_row,
        arrow=lambda arguments, _r: lengths if array_depth(arguments[0]) == 1 else None,
        can_raise=False,
    ),
)
