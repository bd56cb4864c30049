"""Implements the operators that compare two arrays: their order, ``&&``, ``@>`` and ``<@``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from cratepy.functions.scalar.arrays import searching_kernels as kernels
from cratepy.functions.scalar.arrays.elements import element_of, flatten_array, item_key
from cratepy.functions.scalar.arrays.searching_kernels import for_hashed_elements
from cratepy.functions.scalar.operators import array_depth, make_comparator
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.data_types import DataType, TypeKind, innermost
from cratepy.types.ordering import equality_key, order_key


def _overlap_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function that tests whether two arrays share a non-NULL element."""
    element = element_of(arguments[0])

    def overlap(left: list[Any], right: list[Any]) -> bool:
        keys = {item_key(item, element) for item in left if item is not None}
        return any(item_key(item, element) in keys for item in right if item is not None)

    return overlap


def _contains_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[[Any, Any], bool]:
    """Return the row function of ``@>``, which tests whether an array has all elements of another."""
    leaf, depth = innermost(arguments[0]), array_depth(arguments[0])

    def key(item: Any) -> Any:
        return (
            equality_key(item, leaf)
            if isinstance(item, dict | list) or leaf.kind == TypeKind.JSONB
            else order_key(item, leaf)
        )

    def contains(whole: list[Any], part: list[Any]) -> bool:
        known = {key(item) for item in flatten_array(whole, depth) if item is not None}
        return all(item is not None and key(item) in known for item in flatten_array(part, depth))

    return contains


def _contained_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[[Any, Any], bool]:
    """Return the row function of ``<@``, which tests whether all elements of an array are in another."""
    contains = _contains_row(arguments, result)
    return lambda part, whole: contains(whole, part)


def _declare_array_order(symbol: str) -> Declaration:
    """Declare a comparison of arrays. The first elements that differ decide it, and then the lengths."""
    return Declaration(
        name=f"_array_op_{symbol}",
        signatures=signatures("E[],E[] -> boolean"),
        row_of=lambda arguments, _result: make_comparator(symbol, arguments[0]),
        can_raise=False,
    )


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="array_overlap",
        aliases=("op_&&",),
        signatures=signatures("E[],E[] -> boolean"),
        row_of=_overlap_row,
        arrow=for_hashed_elements(kernels.overlaps),
    ),
    *map(_declare_array_order, ("<", "<=", ">", ">=")),
    Declaration(
        name="_array_op_@>",
        signatures=signatures("E[],E[] -> boolean"),
        row_of=_contains_row,
        arrow=for_hashed_elements(lambda whole, part: kernels.is_contained(part, whole)),
    ),
    Declaration(
        name="_array_op_<@",
        signatures=signatures("E[],E[] -> boolean"),
        row_of=_contained_row,
        arrow=for_hashed_elements(kernels.is_contained),
    ),
)
