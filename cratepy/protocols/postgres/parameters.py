"""Decodes parameter bytes, in text or binary format, into SQL values. Bulk writes decode whole columns at once.

Start at ``parameter_decoder``, which returns a function for one value: for ``integer[]`` in text format, it turns
``b"{1,NULL}"`` into ``[1, None]``. ``column_decoder`` does the same for one parameter of many Bind messages.

A scalar type has its codec in :mod:`cratepy.types.registry`. This module takes arrays, composites and ranges apart.
An invalid value raises ConversionError. A binary value of the wrong length raises ProtocolViolation, as in PostgreSQL
(``insufficient data left in message``).
"""

from __future__ import annotations

import array
import contextlib
import math
import re
import struct
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from types import NoneType
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import ConversionError, CrateError, ProtocolViolation, UnsupportedFeature
from cratepy.model.plan.parameter_columns import ObjectTexts, ParameterColumn
from cratepy.protocols.postgres.binary import (
    LOWER_INCLUDED,
    LOWER_INFINITE,
    RANGE_EMPTY,
    UPPER_INCLUDED,
    UPPER_INFINITE,
)
from cratepy.protocols.postgres.copy_columns import TextColumn
from cratepy.protocols.postgres.oids import BYTEA_OID, JSONB_OID, PARAMETER_TYPES
from cratepy.protocols.postgres.repeated_binds import RepeatedColumn
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import JSON_KINDS, from_arrow, stored_type
from cratepy.types.data_types import (
    CATALOG_ID_KINDS,
    JSON_TEXT_KINDS,
    TEXT,
    DataType,
    TypeKind,
    array_of,
    innermost,
    with_micros,
)
from cratepy.types.definition import NumberForm
from cratepy.types.digit_times import may_have_digit_times, spell_digit_times
from cratepy.types.input_casts import make_text_reader, read_argument, refusal, try_cast_column
from cratepy.types.memory_checks import nested_too_deeply, reserve_for_parsing
from cratepy.types.registry import definition_of, type_oid
from cratepy.types.time_zones import TimeZone
from cratepy.types.user_type_values import EMPTY, Bounds, cast_to_user_type, format_composite, format_range
from cratepy.types.values import INTEGER_RANGES
from cratepy.types.zoned_casts import attach_offsets, holds_moments, resolve_local_times

Decoder = Callable[[bytes], Any]
ColumnDecoder = Callable[[Sequence[bytes | None] | RepeatedColumn], ParameterColumn]

#: PostgreSQL's limit on the dimensions of an array.
ARRAY_DIMENSIONS_MAX: Final = 6
#: Printable ASCII without quotes, commas, backslashes and braces. Spaces may occur only inside.
_BARE_ITEM: Final = rb"[!#-+\--\[\]-z|~]++(?> ++[!#-+\--\[\]-z|~]++)*+"
_BARE_ITEMS: Final = re.compile(rb"\{%s(?>,%s)*+\}" % (_BARE_ITEM, _BARE_ITEM))
_QUOTED_ITEMS: Final = re.compile(rb'\{"[^"\\]*+"(?>,"[^"\\]*+")*+\}')
_decode_json: Final = msgspec.json.Decoder().decode
_SIZE_AT: Final = struct.Struct(">i").unpack_from
_NON_FINITE: Final = re.compile(rb"nan|inf", re.IGNORECASE)
#: The values of a binary numeric's sign that stand for no number.
_NON_FINITE_SIGNS: Final = {b"\xc0\x00": math.nan, b"\xd0\x00": math.inf, b"\xf0\x00": -math.inf}
#: The kinds whose values are themselves objects or lists.
_JSON_LIKE: Final = frozenset({TypeKind.OBJECT, TypeKind.GEO_SHAPE, TypeKind.GEO_POINT, TypeKind.FLOAT_VECTOR})


def parameter_decoder(data_type: DataType, declared_oid: int, *, is_binary: bool) -> Decoder:
    """Return the function that decodes the bytes of one non-NULL parameter into a SQL value."""
    decode = _binary_decoder(data_type, declared_oid) if is_binary else _text_decoder(data_type, declared_oid)
    is_nested = data_type.element is not None or data_type.kind in JSON_TEXT_KINDS | JSON_KINDS

    def checked(data: bytes) -> Any:
        if is_nested:
            reserve_for_parsing("a parameter", data, b",[{")
        try:
            return decode(data)
        except CrateError:
            raise
        except (struct.error, IndexError) as error:
            raise ProtocolViolation(f"insufficient data left in message for type {data_type.name}") from error
        except (ValueError, ArithmeticError, RecursionError, msgspec.MsgspecError) as error:
            raise refusal("…" if is_binary else data[:200].decode("utf-8", "replace"), data_type) from error

    return checked


def column_decoder(data_type: DataType, declared_oid: int, *, is_binary: bool) -> ColumnDecoder:
    """Return the function that decodes the values that one parameter has in many rows.

    It returns `ObjectTexts` for objects, and otherwise a list. Two kinds of a RepeatedColumn are read in one step
    instead: most fixed-width binary values without NULLs give a NumPy array, and short texts give an Arrow array.
    The same holds for the numbers, times and texts of a TextColumn.
    """
    decode = _items_decoder(data_type, declared_oid, is_binary=is_binary)
    kind = data_type.kind
    form = _column_form(data_type) if is_binary else None
    if kind == TypeKind.OBJECT:
        decode_value = parameter_decoder(data_type, declared_oid, is_binary=is_binary)
        return partial(_decode_objects, decode_value, has_version=is_binary and declared_oid == JSONB_OID)
    is_text = kind == TypeKind.TEXT and declared_oid not in (BYTEA_OID, JSONB_OID)

    def decode_column(column: Sequence[bytes | None] | RepeatedColumn) -> ParameterColumn:
        if isinstance(column, TextColumn) and (values := _decode_text_array(column.array, data_type)) is not None:
            return values
        if not isinstance(column, RepeatedColumn):
            return decode(column)
        if is_text:
            texts = column.texts()
            return decode(column.items()) if texts is None else texts
        numbers = None if form is None else column.numbers(form.dtype)
        if form is None or numbers is None or (numbers := form.decode(numbers)) is None:
            return decode(column.items())
        # A real is represented by the equal double, which the conversion to Python floats provides.
        return numbers.tolist() if kind == TypeKind.REAL else numbers

    return decode_column


def _decode_text_array(array: pa.BinaryArray, data_type: DataType) -> ParameterColumn | None:
    """Decode values in the text format in one step. Return None for other types, and for unusual or invalid values.

    The values stay in arrays. :func:`_items_decoder` is the general path, which takes and makes Python objects.
    """
    try:
        texts = array.cast(pa.string())
        if data_type.kind == TypeKind.TEXT:
            return texts
        if data_type.is_timestamp:
            found = try_cast_column(texts, TEXT, _unrounded_type(data_type))
        elif data_type.kind == TypeKind.DOUBLE:
            found = texts.cast(pa.float64())
            found = None if pc.is_finite(found).false_count else found
        elif data_type.is_integer and not pc.ascii_is_decimal(pc.ascii_ltrim(texts, "-")).false_count:
            found = texts.cast(stored_type(data_type))  # Without that test, it would read 0xFFFFFFFF as -1.
        else:
            return None
    except pa.ArrowInvalid:
        return None
    if found is None:
        return None
    numbers = found if data_type.kind == TypeKind.DOUBLE else found.cast(pa.int64())
    return numbers.to_pylist() if numbers.null_count else numbers.to_numpy()


def count_dimensions(data: bytes, data_type: DataType, *, is_binary: bool) -> int:
    """Return how many dimensions the value of a flat array parameter has, or 0 for any other or an invalid one."""
    if data_type.element is None or data_type.element.kind in (*_JSON_LIKE, TypeKind.ARRAY):
        return 0
    head = data[: 2 * ARRAY_DIMENSIONS_MAX + 2]
    count = int.from_bytes(head[:4]) if is_binary else head.removesuffix(head.lstrip(b"{ ")).count(b"{")
    return count if count <= ARRAY_DIMENSIONS_MAX else 0


def is_non_finite_numeric(data: bytes, data_type: DataType, *, is_binary: bool) -> bool:
    """Return True if a numeric parameter, or an element in the text of an array of them, is infinite or NaN."""
    if is_binary:
        return data_type.kind == TypeKind.NUMERIC and data[4:6] in _NON_FINITE_SIGNS
    return innermost(data_type).kind == TypeKind.NUMERIC and _NON_FINITE.search(data) is not None


def decode_non_finite_numeric(data: bytes) -> float:
    """Decode a binary numeric that is infinite or NaN as a double."""
    return _NON_FINITE_SIGNS[data[4:6]]


def decode_spelled(decode: Decoder, data_type: DataType, data: bytes) -> Any:
    """Decode a text parameter with times as PostgreSQL does: ``20240305`` is a date, not epoch milliseconds."""
    return decode(_spell_digits(data, data_type))


def decode_spelled_column(
    decode: ColumnDecoder, data_type: DataType, column: Sequence[bytes | None] | RepeatedColumn
) -> ParameterColumn:
    """Decode a column of such parameters."""
    items = column.items() if isinstance(column, RepeatedColumn) else column
    if not may_have_digit_times(pa.array(items, pa.binary()), data_type):
        return decode(column)
    return decode([item and _spell_digits(item, data_type) for item in items])


def _spell_digits(data: bytes, data_type: DataType) -> bytes:
    try:
        text: str = spell_digit_times(data.decode(), data_type)
    except UnicodeDecodeError:
        return data  # The decoder reports it.
    return text.encode()


def reads_local_times(data_type: DataType, *, is_binary: bool) -> bool:
    """Return True if a parameter may have timestamps without an offset, which are in the session's time zone."""
    return holds_moments(data_type) and (not is_binary or data_type.kind == TypeKind.OBJECT)


def decode_in_zone(decode: Decoder, data_type: DataType, zone: TimeZone, data: bytes) -> Any:
    """Decode a parameter for which :func:`reads_local_times` holds, in a time zone."""
    return decode(_with_offsets(data, data_type, zone))


def decode_column_in_zone(
    decode: ColumnDecoder, data_type: DataType, zone: TimeZone, column: Sequence[bytes | None] | RepeatedColumn
) -> ParameterColumn:
    """Decode a column of such parameters."""
    items = column.items() if isinstance(column, RepeatedColumn) else column
    if data_type.is_timestamp:
        with contextlib.suppress(pa.ArrowInvalid):  # The decoder reports invalid UTF-8.
            return decode(attach_offsets(pa.array(items, pa.string()), zone).cast(pa.binary()).to_pylist())
    return decode([item and _with_offsets(item, data_type, zone) for item in items])


def _with_offsets(data: bytes, data_type: DataType, zone: TimeZone) -> bytes:
    """Add the zone's offset to the timestamps that have none in the text of a parameter."""
    try:
        text: str = resolve_local_times(data.decode(), TEXT, data_type, zone)
    except UnicodeDecodeError:
        return data
    return text.encode()


def is_vectorized_column(data_type: DataType, declared_oid: int, column: RepeatedColumn, *, is_binary: bool) -> bool:
    """Return True if :func:`column_decoder` is expected to decode this column in one vectorized step.

    That takes nanoseconds per value instead of microseconds. This is an estimate: long texts and infinite timestamps,
    for example, are still decoded one by one.
    """
    if data_type.kind == TypeKind.TEXT:
        return declared_oid not in (BYTEA_OID, JSONB_OID)
    return is_binary and _column_form(data_type) is not None and not column.has_null


def _unrounded_type(data_type: DataType) -> DataType:
    """Return the type as which a parameter's text is read. It keeps all microseconds, which a later cast rounds."""
    return with_micros(data_type) if data_type.has_micros else data_type


def _items_decoder(
    data_type: DataType, declared_oid: int, *, is_binary: bool
) -> Callable[[Sequence[bytes | None]], list[Any]]:
    """Return the function that decodes a list of byte strings and Nones into a list of SQL values."""
    decode_value = parameter_decoder(data_type, declared_oid, is_binary=is_binary)
    is_plain = declared_oid not in (BYTEA_OID, JSONB_OID)
    form = _column_form(data_type)

    def decode_all(column: Sequence[Any]) -> Any:
        """Decode all values in one step. Return None or raise if they have to be decoded one by one."""
        if data_type.kind == TypeKind.TEXT:
            return [None if item is None else item.decode() for item in column]
        if form is None:
            return None
        if is_binary:
            fits = set(map(len, column)) == {np.dtype(form.dtype).itemsize}
            wire = form.decode(np.frombuffer(b"".join(column), form.dtype)) if fits else None
            return None if wire is None else wire.tolist()
        if data_type.is_numeric and None not in column:
            # Python reads the spellings of parameters, and an array of the type's width checks their range.
            read = int if data_type.is_integer else float
            numbers = array.array(np.dtype(form.dtype).char, map(read, column)).tolist()
            return numbers if math.isfinite(sum(numbers)) else None
        if len(column) < limits.CAST_COLUMN_VALUES_MIN:
            return None
        exact = _unrounded_type(data_type)
        found = try_cast_column(pa.array(column, pa.binary()).cast(pa.string()), TEXT, exact)
        return None if found is None else from_arrow(found, exact)

    def decode(column: Sequence[bytes | None]) -> list[Any]:
        try:
            values = decode_all(column) if is_plain else None
        except ValueError, TypeError, OverflowError:
            values = None
        return [None if item is None else decode_value(item) for item in column] if values is None else values

    return decode


def _decode_objects(
    decode_value: Decoder, column: Sequence[bytes | None] | RepeatedColumn, *, has_version: bool
) -> ObjectTexts:
    """Check that the items are JSON, and keep them as texts, from which a write takes what it stores.

    With ``has_version``, each item begins with the version byte of jsonb.
    """
    items = column.items() if isinstance(column, RepeatedColumn) else column
    texts = [b"null" if item is None else item[1:] if has_version else item for item in items]
    if max(map(len, texts), default=0) >= limits.LARGE_BATCH_BYTES or not _are_json(texts):
        # This decoder reserves memory, and words the errors.
        deque((decode_value(item) for item in items if item is not None), maxlen=0)
    return ObjectTexts(texts, _decode_texts, rounds_fractions=True)


def _are_json(texts: Sequence[bytes]) -> bool:
    """Return True if all texts can be decoded. Keeping their values would cost twice as much as decoding them."""
    try:
        deque(map(_decode_json, dict.fromkeys(texts)), maxlen=0)
    except ValueError, RecursionError, msgspec.MsgspecError:
        return False
    return True


def _decode_texts(texts: Sequence[bytes]) -> list[Any]:
    """Decode valid JSON texts. Equal texts share their value, which no reader of parameters changes."""
    try:
        values = {text: _decode_json(text) for text in dict.fromkeys(texts)}
    except RecursionError:
        raise nested_too_deeply("a parameter") from None
    return list(map(values.__getitem__, texts))


# --- text format -----------------------------------------------------------------------------------------------------


def _text_decoder(data_type: DataType, declared_oid: int) -> Decoder:
    """Return the decoder for a text-format parameter of this type that was declared as ``declared_oid``."""
    decode = make_text_reader(data_type)
    if declared_oid == BYTEA_OID and data_type.kind == TypeKind.TEXT:
        return lambda data: bytes.fromhex(data[2:].decode()).decode() if data[:2] == b"\\x" else data.decode()
    element = data_type.element
    if element is not None and element.kind != TypeKind.ARRAY:
        read_items = _items_decoder(element, 0, is_binary=False)
        return lambda data: _plain_array(data, read_items) or decode(data.decode())
    if data_type.is_integer:
        return partial(_text_integer, *INTEGER_RANGES[data_type.kind], decode)
    return lambda data: decode(data.decode())


def _text_integer(low: int, high: int, decode: Callable[[str], Any], data: bytes) -> Any:
    """Decode an integer in text format. Most parameters are keys, so plain digits skip the general ``decode``."""
    if data.isdigit() and low <= (value := int(data)) <= high:
        return value
    return decode(data.decode())


def _plain_array(data: bytes, read_items: Callable[[Sequence[bytes | None]], list[Any]]) -> list[Any] | None:
    """Decode a simple array literal such as ``{a,b}`` or ``{"a","b"}`` in one step, or return None.

    The general reader then handles the other forms and reports errors.
    """
    items: Sequence[bytes | None]
    if _BARE_ITEMS.fullmatch(data):
        items = bare = data[1:-1].split(b",")
        if b"NULL" in data.upper():
            items = [None if item.upper() == b"NULL" else item for item in bare]
    elif _QUOTED_ITEMS.fullmatch(data):
        items = data.split(b'"')[1::2]
    else:
        return None
    try:
        return read_items(items)
    except CrateError:
        return None


# --- binary format ---------------------------------------------------------------------------------------------------


def _binary_decoder(data_type: DataType, declared_oid: int) -> Decoder:
    """Return the decoder for a binary-format parameter. Raise UnsupportedFeature if the type has none."""
    kind = data_type.kind
    if declared_oid == JSONB_OID and kind not in JSON_TEXT_KINDS:
        return lambda data: msgspec.json.decode(data[1:])
    if kind == TypeKind.ARRAY:
        if type_oid(data_type) == 114 and declared_oid in (0, 114):
            return msgspec.json.decode
        leaf, depth = data_type, 0
        while leaf.element is not None:
            leaf, depth = leaf.element, depth + 1
        return lambda data: _binary_array(data, leaf, depth)
    if kind in (TypeKind.OIDVECTOR, TypeKind.FLOAT_VECTOR):
        return lambda data: _binary_array(data, None, 1)
    if kind == TypeKind.ENUM:
        return _text_decoder(data_type, 0)
    if kind in (TypeKind.COMPOSITE, TypeKind.RANGE):
        return partial(_binary_composite if kind == TypeKind.COMPOSITE else _binary_range, data_type)
    codec = definition_of(data_type).codec
    if codec is None or codec.decode is None:
        raise UnsupportedFeature(f"No binary input for parameters of type {data_type.name}")
    return codec.decode


def _binary_composite(data_type: DataType, data: bytes) -> str:
    """Decode a binary composite value: the number of attributes, then the oid, length and bytes of each."""
    if _SIZE_AT(data)[0] != len(data_type.attributes):
        raise ValueError("attributes")
    parts, position = [], 4
    for field in data_type.attributes:
        parts += _decode_items(data, position + 4, 1, _binary_decoder(field.type, 0))
        position += 8 + max(_SIZE_AT(data, position + 4)[0], 0)
    # Parse the text again to apply the lengths and scales of the attributes.
    return cast_to_user_type(format_composite(parts, data_type), TEXT, data_type, is_implicit=True)


def _binary_range(data_type: DataType, data: bytes) -> str:
    """Decode a binary-format range into its SQL value, which is a string."""
    flags = data[0]
    if flags & RANGE_EMPTY:
        return EMPTY
    are_finite = not flags & LOWER_INFINITE, not flags & UPPER_INFINITE
    items = iter(_decode_items(data, 1, sum(are_finite), _binary_decoder(data_type.attributes[0].type, 0)))
    lower, upper = (next(items) if is_finite else None for is_finite in are_finite)
    text = format_range(Bounds(lower, upper, bool(flags & LOWER_INCLUDED), bool(flags & UPPER_INCLUDED)), data_type)
    return cast_to_user_type(text, TEXT, data_type, is_implicit=True)


def _binary_array(data: bytes, leaf: DataType | None, depth: int) -> list[Any]:
    """Decode a binary array, whose header gives the element's OID and the size of each dimension.

    It must have exactly ``depth`` dimensions, and the elements of an integer array must be in their type's range.
    """
    dimensions, _flags, element_oid = struct.unpack_from(">iiI", data)
    if dimensions == 0:
        return []
    if not 0 < dimensions <= ARRAY_DIMENSIONS_MAX:
        raise ValueError("dimensions")
    sizes = [struct.unpack_from(">i", data, 12 + 8 * i)[0] for i in range(dimensions)]
    element = leaf if leaf is not None and leaf.named is not None else PARAMETER_TYPES.get(element_oid)
    if element is None:
        raise ConversionError(f"Can't map PGType with oid={element_oid} to Crate type")
    if dimensions != depth:
        raise ValueError("dimensions")
    if leaf is not None and (element.kind, leaf.kind) in (
        (TypeKind.OBJECT, TypeKind.JSON),
        (TypeKind.OBJECT, TypeKind.JSONB),
        (TypeKind.BYTEA, TypeKind.TEXT),
    ):
        element = leaf
    if leaf is not None and leaf.has_micros:
        if not element.is_timestamp:
            raise ValueError("element type")
        element = leaf
    decode = _binary_decoder(element, element_oid)
    position = 12 + 8 * dimensions
    count = math.prod(sizes)
    # Each element takes at least four bytes, so a huge count cannot allocate a huge list.
    if min(sizes) < 0 or count * 4 > len(data) - position:
        raise struct.error("array")
    values = _fixed_items(data, position, count, element) or _decode_items(data, position, count, decode)
    if leaf is not None and (leaf.is_integer or leaf.kind in CATALOG_ID_KINDS) and leaf.kind != element.kind:
        if not set(map(type, values)) <= {int, NoneType}:
            raise ValueError("element type")
        values = read_argument(values, array_of(leaf))
    for size in reversed(sizes[1:]):
        values = [values[i : i + size] for i in range(0, len(values), size)] if size else []
    return values


def _decode_items(data: bytes, position: int, count: int, decode: Decoder) -> list[Any]:
    """Decode ``count`` length-prefixed values from ``position``. A length of -1 is NULL."""
    values: list[Any] = []
    end = len(data)
    for _ in range(count):
        (size,) = _SIZE_AT(data, position)
        start = position + 4
        position = start + size
        if size == -1:
            position = start
            values.append(None)
        elif size < 0 or position > end:
            raise struct.error("array")
        else:
            values.append(decode(data[start:position]))
    return values


def _fixed_items(data: bytes, position: int, count: int, element: DataType) -> list[Any] | None:
    """Decode ``count`` fixed-width elements of a binary array in one step, starting at ``position``.

    Return None if they must be decoded one by one: the type has no fixed width, or an element is NULL, has another size
    or is an infinite timestamp.
    """
    form = _column_form(element)
    if form is None or len(data) - position != count * (4 + np.dtype(form.dtype).itemsize):
        return None
    items = np.frombuffer(data, [("size", ">i4"), ("value", form.dtype)], count, position)
    if items["size"].tolist() != [np.dtype(form.dtype).itemsize] * count:
        return None
    numbers = form.decode(items["value"])
    return None if numbers is None else numbers.tolist()


def _column_form(data_type: DataType) -> NumberForm | None:
    """Return the binary format of a type whose parameters are read by column, or None."""
    form = definition_of(data_type).number
    return form if form is not None and form.is_read_by_column else None
