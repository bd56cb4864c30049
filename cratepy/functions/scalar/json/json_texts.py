"""Converts objects and JSON values, and arrays of them, to their JSON texts and back, without changing a value.

A cast to an object converts each key to its declared type, which fails for a kept conflict and costs Python code for
each row. These functions cost nothing in the engine, which holds such values as their texts anyway.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from cratepy.functions.signatures import Declaration
from cratepy.types.canonical_strings import json_text
from cratepy.types.data_types import DataType, TypeKind

TO_JSON_TEXT: Final = "_to_json_text"
FROM_JSON_TEXT: Final = "_from_json_text"


def _convert_objects(value: Any, data_type: DataType, convert: Callable[[Any], Any]) -> Any:
    """Convert each object in a value of this type. The SQL value of ``json`` and ``jsonb`` is its text already."""
    if value is not None and data_type.element is not None:
        return [_convert_objects(item, data_type.element, convert) for item in value]
    return convert(value) if value is not None and data_type.kind == TypeKind.OBJECT else value


#: Without a signature, no statement can call them, and so pass off any text as an object.
DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name=TO_JSON_TEXT,
        signatures=(),
        row_of=lambda arguments, _result: lambda value: _convert_objects(value, arguments[0], json_text),
        sql="{0}",
    ),
    Declaration(
        name=FROM_JSON_TEXT,
        signatures=(),
        row_of=lambda _arguments, result: lambda value: _convert_objects(value, result, msgspec.json.decode),
        sql="{0}",
    ),
)
