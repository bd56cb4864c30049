"""Formats an array as PostgreSQL does when it casts one to text: ``{1,2}``, ``{a,"b c",NULL}``, ``{{1},{2}}``."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from cratepy.types.casts import cast_to_text
from cratepy.types.data_types import DataType

_NEEDS_QUOTES: Final = re.compile(r'[{},"\\ \t\n\r\v\f]|\A(?:null)?\Z', re.IGNORECASE)


def array_text(values: list[Any], data_type: DataType, write: Callable[[Any, DataType], str] = cast_to_text) -> str:
    """Return the literal of an array, with quotes only around the elements that need them."""
    element = data_type.element
    assert element is not None
    return "{" + ",".join(_element_text(value, element, write) for value in values) + "}"


def _element_text(value: Any, data_type: DataType, write: Callable[[Any, DataType], str]) -> str:
    if value is None:
        return "NULL"
    if data_type.element is not None:
        return array_text(value, data_type, write)
    text = write(value, data_type)
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"' if _NEEDS_QUOTES.search(text) else text
