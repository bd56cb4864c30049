"""Implements PostgreSQL's functions on ``bytea`` and ``time``, and the containment and order of arrays.

A declaration named ``_<type>_<function>`` replaces that function when an argument has the type (see
:func:`cratepy.functions.registry.overload`).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any, Final

from cratepy.errors import BadRequest, NotUtf8
from cratepy.functions.scalar.arrays import flatten_array
from cratepy.functions.scalar.bit_strings import check_bit, check_index
from cratepy.functions.scalar.operators import array_depth, make_comparator
from cratepy.functions.scalar.text.standard_strings import overlay
from cratepy.functions.scalar.text.strings import ENCODERS
from cratepy.functions.signatures import Declaration, signatures
from cratepy.model.settings.client_encodings import find_client_encoding, is_sql_ascii
from cratepy.types import intervals
from cratepy.types.canonical_strings import bytea_bytes, bytea_text, time_micros, time_text
from cratepy.types.data_types import BYTEA, TIME, DataType, TypeKind, innermost
from cratepy.types.ordering import equality_key, order_key
from cratepy.types.temporal import (
    MICROS_PER_DAY,
    MICROS_PER_TICK,
)

_READ: Final[dict[DataType, Callable[[str], Any]]] = {BYTEA: bytea_bytes, TIME: time_micros}
_WRITE: Final[dict[DataType, Callable[[Any], str]]] = {
    BYTEA: bytea_text,
    TIME: lambda micros: time_text(micros % MICROS_PER_DAY),
}


def _declare(name: str, types: str, compute: Callable[..., Any], *, protocol_level: int = 0) -> Declaration:
    """Declare a function whose ``compute`` takes and returns ``bytea`` as bytes and ``time`` as microseconds."""

    def row_of(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any]:
        def row(*values: Any) -> Any:
            answer = compute(*(_READ[t](v) if t in _READ else v for v, t in zip(values, arguments, strict=True)))
            return _WRITE[result](answer) if result in _WRITE else answer

        return row

    return Declaration(
        name=name, signatures=signatures(*types.split("; "), protocol_level=protocol_level), row_of=row_of
    )


def _substring(data: bytes, start: int, count: int | None = None) -> bytes:
    """Return ``count`` bytes from the 1-based position ``start``, or all remaining bytes if it is None."""
    if count is not None and count < 0:
        raise BadRequest("negative substring length not allowed")
    return data[max(start - 1, 0) : None if count is None else max(start - 1 + count, 0)]


def _get_byte(data: bytes, index: int) -> int:
    """Return the byte at the 0-based index. Raises BadRequest if the index is out of range."""
    return data[check_index(index, len(data))]


def _set_byte(data: bytes, index: int, byte: int) -> bytes:
    """Replace the byte at the 0-based index with the lowest eight bits of ``byte``."""
    return data[: check_index(index, len(data))] + bytes([byte & 0xFF]) + data[index + 1 :]


def _get_bit(data: bytes, index: int) -> int:
    """Return the bit at the 0-based index. The bits of each byte are counted from the lowest."""
    return data[check_index(index, 8 * len(data)) // 8] >> index % 8 & 1


def _set_bit(data: bytes, index: int, bit: int) -> bytes:
    change = (_get_bit(data, index) ^ check_bit(bit)) << index % 8
    return _set_byte(data, index // 8, data[index // 8] ^ change)


def _declare_hash(name: str) -> Declaration:
    return _declare(name, "bytea -> bytea", lambda data: hashlib.new(name, data).digest())


def _encode_bytes(data: bytes, name: str) -> str:
    """Encode bytes as a string in the named format: hex, base64 or escape."""
    if name.lower() not in ENCODERS:
        raise BadRequest(f"Encoding format '{name}' is not supported: hex, base64 and escape are")
    return ENCODERS[name.lower()](data)


def _convert_encoding(value: str | bytes, encoding: str) -> str | bytes:
    """Implement convert_to and convert_from: encode a string to bytes, or decode bytes to a string."""
    try:
        codec = find_client_encoding(encoding)
    except BadRequest:
        raise BadRequest(f"Encoding '{encoding[:100]}' is not supported") from None
    if codec is not None:
        return codec.encode(value) if isinstance(value, str) else codec.decode(value)
    try:
        return value.encode() if isinstance(value, str) else value.decode()
    except UnicodeError as error:
        raise NotUtf8(str(error)) from error


def _convert_bytes(data: bytes, source: str, target: str) -> str | bytes:
    """Implement convert. From or to SQL_ASCII, the bytes are only checked against the other encoding."""
    known = [name for name in (source, target) if not is_sql_ascii(name)]
    if len(known) == 2:
        return _convert_encoding(_convert_encoding(data, source), target)
    for name in known:
        _convert_encoding(data, name)
    return data


def _time_plus(micros: int, other: list[int] | int) -> int:
    """Add to a time of day either an interval, giving a time in microseconds, or a date, giving a timestamp.

    The months and days of an interval are ignored, and the result is not wrapped around midnight here.
    """
    return micros + intervals.unpack(other)[2] if isinstance(other, list) else other + micros // MICROS_PER_TICK


def _time_minus(micros: int, other: list[int] | int) -> int | list[int]:
    """Subtract from a time of day either an interval, giving a time, or another time, giving an interval.

    Times are in microseconds. The months and days of an interval are ignored, and the result is not wrapped around
    midnight here.
    """
    return micros - intervals.unpack(other)[2] if isinstance(other, list) else intervals.pack(0, 0, micros - other)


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
    *(_declare(f"_bytea_{name}", "bytea -> integer", len) for name in ("length", "octet_length")),
    *(
        _declare(f"_bytea_{name}", "bytea,integer -> bytea; bytea,integer,integer -> bytea", _substring)
        for name in ("substr", "substring")
    ),
    _declare("_bytea_op_||", "bytea,bytea -> bytea", bytes.__add__),
    _declare("_bytea_encode", "bytea,text -> text", _encode_bytes),
    _declare("_bytea_md5", "bytea -> text", lambda data: hashlib.md5(data, usedforsecurity=False).hexdigest()),
    *(
        _declare(f"_bytea_{name}", "bytea,bytea -> bytea", strip, protocol_level=13)
        for name, strip in (("btrim", bytes.strip), ("ltrim", bytes.lstrip), ("rtrim", bytes.rstrip))
    ),
    _declare("_bytea_strpos", "bytea,bytea -> integer", lambda data, part: data.find(part) + 1, protocol_level=13),
    _declare("_bytea_bit_length", "bytea -> integer", lambda data: 8 * len(data), protocol_level=13),
    *map(_declare_hash, ("sha224", "sha256", "sha384", "sha512")),
    _declare("bit_count", "bytea -> bigint", lambda data: int.from_bytes(data).bit_count()),
    _declare("get_bit", "bytea,bigint -> integer", _get_bit),
    _declare("set_bit", "bytea,bigint,integer -> bytea", _set_bit),
    _declare("set_byte", "bytea,integer,integer -> bytea", _set_byte),
    _declare("convert", "bytea,text,text -> bytea", _convert_bytes),
    _declare("get_byte", "bytea,integer -> integer", _get_byte),
    _declare("convert_from", "bytea,text -> text", _convert_encoding),
    _declare("convert_to", "text,text -> bytea", _convert_encoding),
    _declare("_time_op_+", "time,interval -> time; time,date -> timestamp", _time_plus),
    _declare("_time_op_-", "time,interval -> time; time,time -> interval", _time_minus),
    _declare("_time_extract_hour", "time -> integer", lambda micros: micros // 3_600_000_000),
    _declare("_time_extract_minute", "time -> integer", lambda micros: micros // 60_000_000 % 60),
    _declare("_time_extract_second", "time -> integer", lambda micros: micros // 1_000_000 % 60),
    _declare("_time_extract_epoch", "time -> double", lambda micros: micros / 1_000_000),
    *map(_declare_array_order, ("<", "<=", ">", ">=")),
    _declare("_bytea_overlay", "bytea,bytea,integer -> bytea; bytea,bytea,integer,integer -> bytea", overlay),
    Declaration(name="_array_op_@>", signatures=signatures("E[],E[] -> boolean"), row_of=_contains_row),
    Declaration(name="_array_op_<@", signatures=signatures("E[],E[] -> boolean"), row_of=_contained_row),
)
