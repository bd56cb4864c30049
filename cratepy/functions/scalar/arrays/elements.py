"""Provides what the array functions share: the keys by which elements are compared, and access to the elements."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.data_types import DataType
from cratepy.types.ordering import equality_key

INDEX_MAX: Final = 2_147_483_647
_NULL_KEY: Final = ("null",)


def item_key(value: Any, data_type: DataType) -> Any:
    """Return a hashable key for comparing array elements, under which NULL equals NULL."""
    return _NULL_KEY if value is None else (equality_key(value, data_type),)


def element_of(data_type: DataType) -> DataType:
    """Return the element type of an array type."""
    assert data_type.element is not None
    return data_type.element


def element_at(array: Any, index: Any) -> Any:
    """Return the element at a 1-based index, or None if the index is out of range."""
    if not 1 <= index <= INDEX_MAX:
        return None
    return array[index - 1] if index <= len(array) else None


def declare_array_function(name: str, types: str | tuple[str, ...], row_of: Any, **more: Any) -> Declaration:
    """Build the declaration of an array function that also receives NULL arguments."""
    texts = (types,) if isinstance(types, str) else types
    return Declaration(name=name, signatures=signatures(*texts), row_of=row_of, takes_null=True, **more)


def flatten_array(array: list[Any] | None, depth: int) -> Iterator[Any]:
    """Yield the innermost elements of an array with ``depth`` dimensions. NULL arrays yield nothing."""
    for item in array or ():
        if depth > 1:
            yield from flatten_array(item, depth - 1)
        else:
            yield item
