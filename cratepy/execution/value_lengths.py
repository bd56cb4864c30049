"""Enforces the length limits of column types: varchar(n), char(n), bit(n), vectors, points and the strings of keys.

For ``varchar(3)``, ``'abc  '`` is stored as ``'abc'``, because only spaces are cut off, and ``'abcd'`` fails its row.

``enforce_length`` and ``check_key_bytes`` take whole columns and produce the errors. The ``make_…`` functions serve the
single-row path: they raise ValueError for a value that does not obviously fit, which sends its row to the columnar
path. Messages follow ``valueForInsert`` in CrateDB's ``StringType``, ``CharacterType``, ``BitStringType`` and
``FloatVectorType``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import (
    BadRequest,
    ConversionError,
    CrateError,
    Fault,
    SQLParseError,
    UnsupportedFeature,
    ValueConversionError,
)
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.types import lazy_compute as pc
from cratepy.types.casts import fit_text, format_for_message
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.memory_checks import check_result, reserve

#: A character has at most four bytes.
_SAFE_CHARACTERS: Final = limits.KEY_TEXT_BYTES_MAX // 4


def make_text_checker(length: int | None) -> Callable[[Any], str]:
    """Return a function that passes through a string that certainly fits ``length``, and raises ValueError for anything
    else.
    """
    characters_max = _SAFE_CHARACTERS if length is None else min(length, _SAFE_CHARACTERS)

    def checked(value: Any) -> str:
        if type(value) is not str or len(value) > characters_max:
            raise ValueError
        if not value.isascii():
            value.encode()  # raises for a lone surrogate
        return value

    return checked


def make_character_padder(length: int | None) -> Callable[[Any], str]:
    """Return a function that pads a string with spaces to ``char(length)``, and raises ValueError unless it certainly
    fits.
    """
    characters = length or 1
    checked = make_text_checker(characters)

    def padded(value: Any) -> str:
        if characters > _SAFE_CHARACTERS:
            raise ValueError  # The general path checks the size of the padded values.
        return checked(value).ljust(characters)

    return padded


def has_length_limit(column: ColumnDefinition) -> bool:
    """Return True if `enforce_length` has anything to check for the column.

    That is so for a declared length, and for any geo point or float vector.
    """
    kind = column.type.kind
    if kind in (TypeKind.TEXT, TypeKind.CHARACTER, TypeKind.BIT):
        return column.type.length is not None or (kind == TypeKind.CHARACTER and _is_keyword(column))
    return kind in (TypeKind.GEO_POINT, TypeKind.FLOAT_VECTOR)


def enforce_length(array: pa.Array, column: ColumnDefinition, errors: dict[int, CrateError]) -> pa.Array:
    """Return the array with strings fitted to the column's length, and add invalid rows to ``errors``.

    Only excess spaces may be cut off, and ``character`` values are padded. A row also fails if its bit string, vector
    or geo point has the wrong length, or if its vector or geo point has a NULL element. Failed rows stay in the array.
    """
    length = column.type.length
    match column.type.kind:
        case TypeKind.TEXT if length is not None:
            if _true_indexes(pc.greater(pc.utf8_length(array), length)):
                array = _fit_strings(array, column.type, errors)
        case TypeKind.CHARACTER:
            length = length or 1
            if (size := length * (len(array) - array.null_count)) >= limits.LARGE_BATCH_BYTES:
                check_result(f"padding to character({length})", length)
                reserve(f"padding to character({length})", size)
            array = _fit_strings(array, DataType(TypeKind.CHARACTER, length=length), errors)
        case TypeKind.BIT if length is not None:
            for row in _true_indexes(pc.not_equal(pc.utf8_length(array), length)):
                found = len(array[row].as_py())
                message = f"bit string length {found} does not match type bit({length})"
                errors.setdefault(row, SQLParseError(message, fault=Fault.WRONG_LENGTH))
        case TypeKind.FLOAT_VECTOR:
            for row in [] if length is None else _true_indexes(pc.not_equal(pc.list_value_length(array), length)):
                errors.setdefault(row, SQLParseError("The number of vector dimensions does not match the field type"))
            for row in _rows_with_null_elements(array):
                errors.setdefault(row, UnsupportedFeature("null values are not allowed for float_vector"))
        case TypeKind.GEO_POINT:
            # A stored point with another length would make the table unreadable.
            for row in {*_true_indexes(pc.not_equal(pc.list_value_length(array), 2)), *_rows_with_null_elements(array)}:
                shown = format_for_message(array[row].as_py())
                errors.setdefault(row, ConversionError(f"Cannot cast value `{shown}` to type `geo_point`"))
        case _:
            pass
    return array


def _is_keyword(column: ColumnDefinition) -> bool:
    """Return True if the column has a plain (not full-text) index and a column store."""
    return column.index == "plain" and column.has_columnstore


def _true_indexes(condition: pa.Array) -> list[int]:
    """Return the indexes at which a boolean array is true."""
    rows: list[int] = pc.indices_nonzero(pc.fill_null(condition, False)).to_pylist()
    return rows


def _rows_with_null_elements(array: pa.ListArray) -> list[int]:
    """Return the indexes of the lists that contain a NULL element."""
    elements = array.flatten()
    if not elements.null_count:
        return []
    rows: list[int] = pc.unique(pc.list_parent_indices(array).filter(elements.is_null())).to_pylist()
    return rows


def _fit_strings(array: pa.Array, data_type: DataType, errors: dict[int, CrateError]) -> pa.Array:
    """Cut or pad strings as an implicit cast does. A row fails if anything other than spaces would be cut off."""
    values = array.to_pylist()
    for row, value in enumerate(values):
        try:
            values[row] = None if value is None else fit_text(value, data_type, is_implicit=True)
        except ValueConversionError as error:
            errors.setdefault(row, SQLParseError(error.message, fault=error.fault))
            values[row] = value[: data_type.length]
    return pa.array(values, type=pa.string())


def check_key_bytes(array: pa.Array, column: ColumnDefinition, errors: dict[int, CrateError]) -> None:
    """Add an error to ``errors``, by row position, for each string that is too long for a primary or partition key.

    Only columns with a plain index and a column store have this limit, as in CrateDB.
    """
    if column.type.kind != TypeKind.TEXT or not _is_keyword(column):
        return
    if array.get_total_buffer_size() <= limits.KEY_TEXT_BYTES_MAX:
        return  # so no single value can be too long
    longest = pc.max(pc.binary_length(array)).as_py()
    if longest is None or longest <= limits.KEY_TEXT_BYTES_MAX:
        return
    for row in _true_indexes(pc.greater(pc.binary_length(array), limits.KEY_TEXT_BYTES_MAX)):
        errors.setdefault(
            row,
            BadRequest(
                f'A value of column "{column.name}" has {len(array[row].as_py().encode())} bytes; '
                f"the text of a key may have at most {limits.KEY_TEXT_BYTES_MAX}"
            ),
        )
