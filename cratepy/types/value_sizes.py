"""Estimates the memory that SQL values take, and that parsing or casting them needs."""

from __future__ import annotations

from types import NoneType
from typing import Any, Final

import msgspec

from cratepy.errors import StatementTooComplex
from cratepy.types.arrow import is_text
from cratepy.types.data_types import DataType, TypeKind, innermost

#: An element of an array in Arrow: a number or the view of a text.
ELEMENT_BYTES: Final = 16
#: A small Python object, including its slot in a list or a dictionary.
OBJECT_BYTES: Final = 80
#: A value of a decoded JSON document, in the copies that a function makes of it.
_JSON_VALUE_BYTES: Final = 400
#: A character beyond ASCII takes two to four bytes in UTF-8.
WIDE_CHARACTER_BYTES: Final = 3
_FIXED_SIZE: Final = frozenset({int, float, bool, NoneType})
_DOCUMENT_KINDS: Final = frozenset(
    {TypeKind.JSON, TypeKind.JSONB, TypeKind.OBJECT, TypeKind.GEO_SHAPE, TypeKind.RECORD}
)


def has_variable_size(data_type: DataType) -> bool:
    """Return True if values of the type can be of any size."""
    return data_type.kind in (TypeKind.ARRAY, TypeKind.UNDEFINED, TypeKind.FLOAT_VECTOR) or is_text(data_type)


def value_bytes(value: Any) -> int:
    """Estimate the bytes that a SQL value takes in Arrow. Values of a fixed size count as 0."""
    if isinstance(value, str):
        return len(value) if value.isascii() else WIDE_CHARACTER_BYTES * len(value)
    if isinstance(value, list):
        kinds = set(map(type, value)) - _FIXED_SIZE
        if not kinds:
            return ELEMENT_BYTES * len(value)
        if kinds == {str}:
            texts = [item for item in value if type(item) is str]
            width = 1 if all(map(str.isascii, texts)) else WIDE_CHARACTER_BYTES
            return ELEMENT_BYTES * len(value) + width * sum(map(len, texts))
    elif not isinstance(value, dict):
        return 0
    # The encoder walks a nested value many times faster than Python would.
    try:
        text = msgspec.json.encode(value)
    except RecursionError:
        raise StatementTooComplex("A value is nested too deeply") from None
    except UnicodeEncodeError:
        return 0  # The code that uses the value reports the invalid string.
    return len(text) + ELEMENT_BYTES * (text.count(b",") + text.count(b"["))


def parsed_bytes(value: Any) -> int:
    """Estimate the bytes of the Python objects that a text of JSON, an array or a shape becomes when it is parsed."""
    if isinstance(value, list):
        return sum(map(parsed_bytes, value)) if set(map(type, value)) - _FIXED_SIZE else 0
    if not isinstance(value, str):
        return 0
    return 4 * len(value) + _JSON_VALUE_BYTES * sum(map(value.count, ",[{("))


def parsed_input_bytes(text: bytes, separators: bytes) -> int:
    """Estimate the bytes that parsing a request or a line of a file takes: copies of it, and an object
    for each value.
    """
    return (6 if text.isascii() else 12) * len(text) + OBJECT_BYTES * sum(map(text.count, set(separators)))


def cast_bytes(value: Any, target: DataType) -> tuple[int, int]:
    """Predict the bytes of the result of a cast, and the bytes of the objects that parsing its source needs."""
    leaf = innermost(target)
    is_parsed = target.element is not None or leaf.named is not None or leaf.kind in _DOCUMENT_KINDS - {TypeKind.JSON}
    is_parsed = is_parsed or leaf.kind in (TypeKind.GEO_POINT, TypeKind.INTERVAL, TypeKind.FLOAT_VECTOR)
    work = parsed_bytes(value) if is_parsed and isinstance(value, str) else 0
    if leaf.kind not in (TypeKind.CHARACTER, TypeKind.BIT) or leaf.length is None:
        size = len(value) if isinstance(value, str) and has_variable_size(target) else 0
        is_escaped_bytea = target.kind == TypeKind.BYTEA and size and not value.startswith("\\x")
        return 2 * size if is_escaped_bytea else size, work
    if target.element is None:
        return leaf.length, work
    return leaf.length * (value.count(",") + 1 if isinstance(value, str) else count_leaves(value)), work


def count_leaves(value: Any) -> int:
    """Count the non-NULL scalars in a possibly nested list."""
    return sum(map(count_leaves, value)) if isinstance(value, list) else int(value is not None)
