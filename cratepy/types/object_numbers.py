"""Converts the numbers inside an object, whose form depends on the types of its keys, to ordinary JSON numbers.

Under a typed key, a NUMERIC is a string and a REAL is the double of the same value. So ``{"tax": "1.50", "price":
19.989999771118164}`` means ``{"tax": 1.50, "price": 19.99}``, but only together with its type. Every value that leaves
its type behind is converted here: for a client, for a text, or for a key without a declared type.

If the numbers were stored as clients see them, equal objects would have different texts, and every decoder would need
decimals, or an update of one key would round the others.

A *kept conflict* is a value that does not have its key's type, such as "ok" under a numeric key, and that the table has
stored anyway. ``LONG_INTEGER`` is the numeric type of integers beyond 64 bits.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any, Final

import msgspec
import numpy as np
import orjson
import pyarrow as pa

from cratepy import limits
from cratepy.types import lazy_compute as pc
from cratepy.types.canonical_strings import json_text
from cratepy.types.data_types import LONG_INTEGER, REAL, UNDEFINED, DataType, TypeKind, innermost
from cratepy.types.json_columns import AS_OBJECT, rewrite, unquote, write_values
from cratepy.types.json_members import Members
from cratepy.types.string_arrays import change_rows, find_rows, null_rows
from cratepy.types.values import float32

Convert = Callable[[Any], Any]

#: The kinds whose values cannot be read correctly from an object without their type.
TYPED_NUMBER_KINDS: Final = frozenset({TypeKind.NUMERIC, TypeKind.REAL, TypeKind.FLOAT_VECTOR})
#: Python refuses to convert integers of more than 4,300 digits, and so do JSON decoders. These stay strings.
_INTEGER: Final = re.compile(r"-?(?:0|[1-9][0-9]{0,4000})")
_NUMBER: Final = re.compile(_INTEGER.pattern + r"(?:\.[0-9]+)?")
#: Matches JSON that may have white space between its parts, or a key with needless escapes.
_IRREGULAR: Final = r"[,:\[\]{}]\s|\s[,:\[\]{}]|\\[u/]"
_QUOTED_INTEGER: Final = r'^"-?(?:0|[1-9][0-9]*)"$'
_QUOTED_NUMBER: Final = r'^"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?"$'
_NUMERIC_CHARS_MAX: Final = 4_000
#: Converting an array has a fixed cost that fewer rows do not repay, and needs many times the size of its texts.
_COLUMN_ROWS_MIN: Final = 64
_COLUMN_BYTES_MAX: Final = 512 * limits.KIB


def has_typed_numbers(data_type: DataType) -> bool:
    """Return True for an object, or an array of them, with a numeric, real or vector key at any depth."""
    element = innermost(data_type)
    return element.kind == TypeKind.OBJECT and any(
        innermost(field.type).kind in TYPED_NUMBER_KINDS or has_typed_numbers(field.type) for field in element.fields
    )


def make_json_writer(data_type: DataType) -> Callable[[Any], str]:
    """Return the function that writes an object or an array as JSON text, in which numerics have all their digits."""
    convert = _make_converter(data_type, UNDEFINED, msgspec.Raw)
    return json_text if convert is None else lambda value: json_text(convert(value))


def write_json_column(objects: pa.Array, data_type: DataType) -> pa.Array:
    """Apply :func:`make_json_writer` to an array of objects. Only the typed numbers are rewritten in their texts."""
    texts, write = objects.cast(pa.string()), make_json_writer(data_type)

    def write_each(some: pa.Array) -> pa.Array:
        return pa.array([text and write(AS_OBJECT(text)) for text in some.to_pylist()], pa.string())

    if len(texts) < _COLUMN_ROWS_MIN:
        return write_each(texts)
    if texts.nbytes > _COLUMN_BYTES_MAX:
        halves = texts[: len(texts) // 2], texts[len(texts) // 2 :]
        return pa.concat_arrays([write_json_column(half, data_type) for half in halves])
    irregular = find_rows(pc.match_substring_regex(texts, _IRREGULAR))
    found = _convert_column(change_rows(texts, irregular, partial(rewrite, decode=AS_OBJECT)), data_type)
    # The rows that could not be converted as an array have become NULL, and are written one by one.
    left = find_rows(pc.and_(found.is_null(), texts.is_valid()))
    return change_rows(found, left, lambda _: write_each(texts.take(left)))


def _convert_column(texts: pa.Array, source: DataType) -> pa.Array:
    """Convert the JSON texts of values of a type. Give NULL for those that must be converted one by one."""
    if source.kind == TypeKind.NUMERIC:
        texts = null_rows(texts, find_rows(pc.greater(pc.binary_length(texts), _NUMERIC_CHARS_MAX)))
        form = _QUOTED_INTEGER if source == LONG_INTEGER else _QUOTED_NUMBER
        return change_rows(texts, find_rows(pc.match_substring_regex(texts, form)), unquote)
    if source.kind == TypeKind.REAL:
        return change_rows(texts, find_rows(pc.match_substring_regex(texts, r"^-?\d+[.eE]")), _shorten_reals)
    members = Members(texts)
    if source.kind != TypeKind.OBJECT:
        # This is an array, or a vector, whose elements are reals.
        indexes = np.flatnonzero(~members.has_key)
        return members.replace_values(indexes, _convert_column(members.values.take(indexes), source.element or REAL))
    names: dict[DataType, list[str]] = {}
    for field in source.fields:
        if innermost(field.type).kind in TYPED_NUMBER_KINDS or has_typed_numbers(field.type):
            names.setdefault(field.type, []).append(field.name)
    # The members of each type are converted together, and then put back in the order of the text.
    found = {kind: find_rows(pc.is_in(members.keys, write_values(keys))) for kind, keys in names.items()}
    values = pa.concat_arrays([_convert_column(members.values.take(rows), kind) for kind, rows in found.items()])
    indexes = np.concatenate(list(found.values()))
    order = np.argsort(indexes, kind="stable")
    return members.replace_values(indexes[order], values.take(order))


def _shorten_reals(texts: pa.Array) -> pa.Array:
    """Apply :func:`_shorten_real` to JSON numbers. orjson writes the shortest digits of a whole array of reals."""
    doubles = texts.cast(pa.float64()).to_numpy()
    with np.errstate(over="ignore"):
        reals = np.nan_to_num(doubles.astype(np.float32))
        short = np.array(orjson.loads(orjson.dumps(reals, option=orjson.OPT_SERIALIZE_NUMPY)), np.float64)
        return write_values(np.where(short.astype(np.float32) == doubles, short, doubles).tolist())


def make_type_remover(source: DataType, target: DataType) -> Convert:
    """Return the function that converts those numbers of a value that have a type in ``source`` but none in ``target``.

    Without a type, a fraction is a double. A numeric that a double would change therefore stays a string. The exception
    is a computed numeric that is not inside an object yet, such as a quotient: it is rounded, and remains a number.
    """
    element = innermost(source)
    is_computed = element.kind == TypeKind.NUMERIC and element.precision is None
    read_numeric = _round_numeric if is_computed else _read_numeric
    return _make_converter(source, target, read_numeric) or (lambda value: value)


def _make_converter(source: DataType, target: DataType, read_numeric: Callable[[str], Any]) -> Convert | None:
    """Return the converter for values of a type, or None if they need none. It leaves kept conflicts as they are."""
    if source.element is not None:
        convert = _make_converter(source.element, target.element or UNDEFINED, read_numeric)
        return convert and _for_elements(convert)
    if source.kind == TypeKind.OBJECT:
        kept = {field.name: field.type for field in target.fields}
        by_key = {
            field.name: convert
            for field in source.fields
            if (convert := _make_converter(field.type, kept.get(field.name, UNDEFINED), read_numeric))
        }
        return _for_keys(by_key) if by_key else None
    if source.kind == target.kind or source.kind not in TYPED_NUMBER_KINDS:
        return None
    if source.kind == TypeKind.NUMERIC:
        form = _INTEGER if source == LONG_INTEGER else _NUMBER
        return lambda value: read_numeric(value) if type(value) is str and form.fullmatch(value) else value
    return _shorten_real if source.kind == TypeKind.REAL else _for_elements(_shorten_real)


def _for_elements(convert: Convert) -> Convert:
    return lambda value: list(map(convert, value)) if type(value) is list else value


def _for_keys(by_key: dict[str, Convert]) -> Convert:
    def convert_keys(value: Any) -> Any:
        if type(value) is not dict:
            return value
        return value | {key: convert(value[key]) for key, convert in by_key.items() if key in value}

    return convert_keys


def _shorten_real(value: Any) -> Any:
    """Return the double that prints as the real does, provided that it is read back as the same real."""
    if type(value) is not float or float32(value) != value:
        return value
    short = float(str(np.float32(value)))
    return short if float32(short) == value else value


def _round_numeric(text: str) -> int | float | str:
    if "." not in text:
        return int(text)
    return number if math.isfinite(number := float(text)) else text


def _read_numeric(text: str) -> int | float | str:
    number = _round_numeric(text)
    return number if Decimal(str(number)) == Decimal(text) else text
