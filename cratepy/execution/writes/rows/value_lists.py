"""Converts the values that a few rows have for one column, with one check for all of them where that is possible.

Each function returns what calling the converter for every value but NULL would, and raises what that raises.
"""

from __future__ import annotations

from collections.abc import Sequence
from types import NoneType
from typing import Any

from cratepy import limits
from cratepy.execution.column_values import ValueConverter
from cratepy.execution.writes.rows.row_block import encode_json


def convert_values(values: Sequence[Any], convert: ValueConverter, unchanged: type | None = None) -> Sequence[Any]:
    """Convert any values. The converter keeps those of the type ``unchanged``."""
    if unchanged is not None and _are_of_type(values, unchanged):
        return values
    return [None if value is None else convert(value) for value in values]


def convert_integers(values: Sequence[Any], convert: ValueConverter, bound: int) -> Sequence[Any]:
    """Convert values with a converter that keeps the integers whose magnitude is at most ``bound``."""
    is_kept = _are_of_type(values, int) and max(map(abs, filter(None, values)), default=0) <= bound
    return values if is_kept else convert_values(values, convert)


def convert_texts(values: Sequence[Any], convert: ValueConverter) -> Sequence[Any]:
    """Convert values with a converter that keeps a string, unless it is too long or has a lone surrogate."""
    if not _are_of_type(values, str):
        return convert_values(values, convert)
    convert(max(filter(None, values), key=len, default=""))
    "".join(filter(None, values)).encode()
    return values


def convert_objects(values: Sequence[Any], convert: ValueConverter) -> tuple[list[Any], list[bytes | None]]:
    """Return converted objects and their texts. Raises ValueError once they are too large for the event loop."""
    keys, objects, texts, size_bytes = list(map(id, values)), {}, {}, 0
    for key, value in dict(zip(keys, values, strict=True)).items():
        if value is not None:
            objects[key] = converted = convert(value)
            texts[key] = text = encode_json(converted)
            if (size_bytes := size_bytes + len(text)) > limits.WRITE_INLINE_BYTES:
                raise ValueError
    return list(map(objects.get, keys)), list(map(texts.get, keys))


def _are_of_type(values: Sequence[Any], kind: type) -> bool:
    return {kind, NoneType}.issuperset(map(type, values))
