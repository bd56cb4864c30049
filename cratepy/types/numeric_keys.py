"""Gives the numeric keys of an object all the digits that its JSON text has for them.

JSON is decoded with doubles for fractions, which is right for every other key. An object for a type with numeric keys
is decoded a second time if its text has a long number, and those keys get their digits as strings.
"""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Any, Final

import msgspec

from cratepy.types.canonical_strings import json_document, json_text
from cratepy.types.data_types import UNDEFINED, DataType, TypeKind, innermost

#: A double holds every number of 15 digits.
LONG_NUMBER: Final = re.compile(rb"[0-9][0-9.]{16}|[0-9]{16}[eE]")
#: This many digits identify any double.
_DOUBLE_DIGITS_MAX: Final = 17


def has_numeric_keys(data_type: DataType) -> bool:
    """Return True for an object, or an array of them, with a key of the type numeric at any depth."""
    keys = (innermost(field.type) for field in innermost(data_type).fields)
    return any(key.kind == TypeKind.NUMERIC or has_numeric_keys(key) for key in keys)


def restore_from_text(value: Any, text: str | bytes, data_type: DataType) -> Any:
    """Apply :func:`restore_digits` to the value that was decoded from a JSON text, unless that has no long number."""
    data = text.encode(errors="replace") if isinstance(text, str) else text
    if LONG_NUMBER.search(data) is None or not has_numeric_keys(data_type):
        return value
    return restore_digits(value, decode_exactly(data), data_type)


def quote_long_numbers(text: str, data_type: DataType) -> str:
    """Return a JSON text with strings for the long numbers of its numeric keys, so that any decoder keeps their digits.

    Any other text, valid or not, is returned unchanged.
    """
    if LONG_NUMBER.search(text.encode(errors="replace")) is None:
        return text
    try:
        value = msgspec.json.decode(text)
    except ValueError, RecursionError:
        return text
    restored = restore_from_text(value, text, data_type)
    return text if restored == value else json_text(restored)


def find_rounded_fraction(exact: Any, data_type: DataType) -> Decimal | None:
    """Return a Decimal of a JSON value that has more digits than any double, and whose key has no type."""
    pending = [(exact, innermost(data_type))]
    while pending:
        value, kind = pending.pop()
        if type(value) is dict and kind.kind in (TypeKind.OBJECT, TypeKind.UNDEFINED):
            pending += ((part, innermost(kind.field(key) or UNDEFINED)) for key, part in value.items())
        elif type(value) is list:
            pending += ((item, kind) for item in value)
        elif type(value) is Decimal and kind == UNDEFINED and any(value.as_tuple().digits[_DOUBLE_DIGITS_MAX:]):
            return value
    return None


def decode_exactly(data: bytes) -> Any:
    """Decode valid JSON with Decimals for its fractions. Return None if an exponent is too large for a Decimal."""
    try:
        return json_document(data.decode("utf-8-sig"))
    except ValueError, RecursionError:
        return None


def restore_digits(value: Any, exact: Any, data_type: DataType) -> Any:
    """Return a JSON value with a string in place of each number under a numeric key that a double has changed.

    ``exact`` is the same value with Decimals for its fractions. It may lack the parts that have none.
    """
    kind = innermost(data_type)
    if type(exact) is Decimal and kind.kind == TypeKind.NUMERIC:
        return value if Decimal(str(value)) == exact else str(exact)
    if type(exact) is list and type(value) is list:
        return [restore_digits(item, digits, kind) for item, digits in zip(value, exact, strict=True)]
    if type(exact) is dict and type(value) is dict:
        keys = (field for field in kind.fields if field.name in exact and field.name in value)
        return value | {key.name: restore_digits(value[key.name], exact[key.name], key.type) for key in keys}
    return value
