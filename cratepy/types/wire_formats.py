"""Converts single values to and from the formats of the client protocols. The registry names these functions.

``parse_`` and ``format_`` functions handle PostgreSQL's text format. ``decode_`` and ``encode_`` functions handle its
binary format, which is that of its ``*send`` functions: network byte order, timestamps as microseconds since
2000-01-01, and numerics as base-10,000 digits. Invalid input raises ValueError, or struct.error if it has the wrong
length.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from ipaddress import ip_address
from typing import Any, Final

import msgspec
import numpy as np
import orjson

from cratepy.errors import ConversionError
from cratepy.types import intervals
from cratepy.types.canonical_strings import json_text
from cratepy.types.data_types import BYTE, SMALLINT, TEXT, DataType, TypeKind
from cratepy.types.float_format import double_text, real_text
from cratepy.types.ip_addresses import normalize_address
from cratepy.types.parsing import check_int64, parse_decimal, parse_timestamp
from cratepy.types.scalar_casts import to_integer, to_vector
from cratepy.types.sortable_numbers import WHOLE_DIGITS_MAX
from cratepy.types.temporal import FLOAT_SECONDS_MAX, MICROS, MILLIS, POSTGRES_EPOCH, TICKS_PER_DAY, TimeUnit
from cratepy.types.time_formatting import epoch_millis_text, iso_8601_text

pack_int4: Final = struct.Struct(">i").pack
pack_int8: Final = struct.Struct(">q").pack
_INTERVAL: Final = struct.Struct(">qii").pack
_TIMETZ: Final = struct.Struct(">qi").pack
NULL_LENGTH: Final = b"\xff\xff\xff\xff"
JSONB_VERSION: Final = b"\x01"
NUMERIC_NAN: Final = 0xC000


# --- text format -----------------------------------------------------------------------------------------------------


def parse_oid(text: str) -> int:
    """Parse an oid, which may be signed or unsigned, and return it signed."""
    if not -(2**31) <= (oid := int(text)) < 2**32:
        raise ValueError(text)
    return oid - 2**32 if oid >= 2**31 else oid


def without_underscores(text: str) -> str:
    """Remove the underscores between the digits of a number."""
    return re.sub(r"(?<=\d)_(?=\d)", "", text) if "_" in text else text


def parse_numeric(text: str) -> str:
    """Parse a numeric into decimal text without an exponent. Unlike a cast, this keeps trailing zeros."""
    if abs((value := parse_decimal(without_underscores(text))).adjusted()) > WHOLE_DIGITS_MAX:
        raise ValueError(text)
    return format(value, "f")


def parse_shape(text: str) -> Any:
    """Decode the text if it is a GeoJSON object, and return any other text, such as WKT, unchanged."""
    return msgspec.json.decode(text) if text.lstrip()[:1] == "{" else text


def parse_vector(text: str) -> list[float]:
    """Parse comma-separated floats, with or without braces or brackets."""
    return to_vector("{" + text.strip().strip("{}[]") + "}", TEXT, DataType(TypeKind.FLOAT_VECTOR))


def parse_date(text: str) -> int:
    """Parse a date or a timestamp, and return the midnight of its day in milliseconds since 1970.

    A UTC offset is ignored.
    """
    return parse_timestamp(text.strip(), keeps_zone=False, is_lenient=True) // TICKS_PER_DAY * TICKS_PER_DAY


def parse_oidvector(text: str) -> list[int]:
    return [int(item) for item in text.replace(",", " ").strip("{}").split()]


def format_oidvector(value: list[int]) -> bytes:
    return " ".join(map(str, value)).encode()


def json_bytes(value: Any) -> bytes:
    """Encode an object, nested array or untyped value as JSON.

    A string, which may already be JSON or WKT, is sent as it is.
    """
    return value.encode() if isinstance(value, str) else json_text(value).encode()


def json_element_bytes(value: Any) -> bytes:
    """Encode an untyped value as an element of ``json[]``, where clients expect a string to have its quotes."""
    return json_text(value).encode()


def format_point(value: list[float]) -> bytes:
    return f"({double_text(value[0])},{double_text(value[1])})".encode()


def format_array(values: list[Any], encode: Callable[[Any], bytes], *, is_bare: bool = True) -> bytes:
    """Format values as a PostgreSQL array literal. Unless ``is_bare``, each non-NULL element is quoted."""
    quote = bytes if is_bare else _quote_array_item
    items = [b"NULL" if value is None else quote(encode(value)) for value in values]
    return b"{" + b",".join(items) + b"}"


def quote_if_needed(item: bytes) -> bytes:
    """Return an element of an array literal, in quotes only if PostgreSQL would write them."""
    is_plain = item and len(item.translate(None, b'{},"\\ \t\n\r\v\f')) == len(item) and item.lower() != b"null"
    return item if is_plain else _quote_array_item(item)


def _quote_array_item(item: bytes) -> bytes:
    return b'"' + item.replace(b"\\", b"\\\\").replace(b'"', b'\\"') + b'"'


# --- binary format ---------------------------------------------------------------------------------------------------


def unpack_one(code: str, data: bytes) -> Any:
    """Unpack one value with a struct format. Raise struct.error unless the data has exactly that size."""
    return struct.unpack(code, data)[0]


def decode_byte(data: bytes) -> int:
    """Decode a byte parameter, which is a smallint (the advertised type) or a single byte."""
    return to_integer(unpack_one(">h" if len(data) == 2 else ">b", data), SMALLINT, BYTE)


def decode_date(data: bytes) -> int:
    """Decode a date from PostgreSQL's binary format to milliseconds since 1970. Raises ValueError for infinity."""
    days = int(unpack_one(">i", data))
    if days in (2**31 - 1, -(2**31)):
        raise ValueError("infinity")
    return days * TICKS_PER_DAY + POSTGRES_EPOCH


def decode_numeric(data: bytes) -> str:
    """Decode a numeric from PostgreSQL's binary format to decimal text. Raises ValueError if not finite."""
    count, weight, sign, scale = struct.unpack_from(">hhHH", data)
    if sign >= NUMERIC_NAN or sign not in (0, 0x4000) or count < 0:
        raise ValueError("numeric")
    digits = struct.unpack(f">{count}H", data[8:])
    text = "".join(f"{digit:04d}" for digit in digits)
    point = (weight + 1) * 4
    if point <= 0:
        text, point = "0" * -point + text, 0
    text = text.ljust(point + scale, "0")
    whole = text[:point].lstrip("0") or "0"
    fraction = text[point : point + scale]
    return f"{'-' if sign else ''}{whole}{f'.{fraction}' if fraction else ''}"


def decode_timestamp(data: bytes, unit: TimeUnit = MILLIS) -> int:
    """Decode a timestamp from PostgreSQL's binary format to ticks since 1970, rounding down.

    Raises ValueError for infinity.
    """
    micros = unpack_one(">q", data)
    if micros in (2**63 - 1, -(2**63)):
        raise ValueError("infinity")
    return check_int64(micros // unit.micros + unit.postgres_epoch)


def decode_interval(data: bytes) -> list[int]:
    """Decode an interval from PostgreSQL's binary format."""
    micros, days, months = struct.unpack(">qii", data)
    return intervals.pack(months, days, micros)


def decode_address(data: bytes) -> str:
    """Decode a binary IP parameter, which is text (the advertised type) or, if the client declares it, PostgreSQL's
    inet.

    An inet consists of family, mask bits, is-cidr flag, length and address.
    """
    if data[:1] not in (b"\x02", b"\x03"):
        return normalize_address(data.decode().strip())
    _family, bits, _is_cidr, size = struct.unpack_from(">BBBB", data)
    if size != len(data) - 4 or bits != size * 8:
        raise ValueError("network")
    return normalize_address(str(ip_address(data[4:])))


def decode_timetz(data: bytes) -> list[int]:
    """Decode a binary time, with or without zone, to ``[microseconds, seconds east of UTC]``."""
    if len(data) == 8:
        return [unpack_one(">q", data), 0]
    micros, west = struct.unpack(">qi", data)
    return [micros, -west]


def decode_bit(data: bytes) -> str:
    """Decode a bit string from PostgreSQL's binary format to a string of 0s and 1s."""
    count = unpack_one(">i", data[:4])
    bits = "".join(f"{byte:08b}" for byte in data[4:])
    if not 0 <= count <= len(bits):
        raise struct.error("bit")
    return bits[:count]


def encode_date(value: int) -> bytes:
    """Encode a date, given in milliseconds since 1970, in PostgreSQL's binary format."""
    return pack_int4((value - POSTGRES_EPOCH) // TICKS_PER_DAY)


def encode_interval(value: list[int]) -> bytes:
    """Encode an interval in PostgreSQL's binary format."""
    months, days, micros = intervals.unpack(value)
    return _INTERVAL(micros, days, months)


def encode_timestamp(value: int, unit: TimeUnit = MILLIS) -> bytes:
    """Encode ticks since 1970 in PostgreSQL's binary timestamp format.

    Raises ConversionError if the value is outside that format's range. The text format has no such limit.
    """
    micros = value * unit.micros - MICROS.postgres_epoch
    if not -(2**63) < micros < 2**63:
        millis = value // unit.per_millisecond
        raise ConversionError(f"Cannot send timestamp `{millis}` in binary format, it is out of range")
    return pack_int8(micros)


def encode_timetz(value: list[int]) -> bytes:
    """Encode ``[microseconds, seconds east of UTC]`` in PostgreSQL's binary format for timetz."""
    # The wire counts seconds west of Greenwich.
    return _TIMETZ(value[0], -value[1])


def encode_inet(value: str) -> bytes:
    """Encode an IP address as inet: family, mask bits, is-cidr flag, length and address."""
    packed = ip_address(value).packed
    return bytes((2 if len(packed) == 4 else 3, 8 * len(packed), 0, len(packed))) + packed


def encode_bit(value: str) -> bytes:
    """Encode a string of 0s and 1s in PostgreSQL's binary format for bit strings."""
    count = len(value)
    padded = value + "0" * (-count % 8)
    return pack_int4(count) + (int(padded, 2).to_bytes(len(padded) // 8, "big") if padded else b"")


def encode_numeric(text: str) -> bytes:
    """Encode a decimal string as PostgreSQL's binary numeric: digit count, weight, sign, scale and
    base-10,000 digits.
    """
    if text == "NaN":
        return struct.pack(">hhHh", 0, 0, NUMERIC_NAN, 0)
    sign = 0x4000 if text.startswith("-") else 0
    whole, _, fraction = text.lstrip("+-").partition(".")
    scale = len(fraction)
    whole = whole.lstrip("0")
    whole = "0" * (-len(whole) % 4) + whole
    fraction += "0" * (-scale % 4)
    digits = [int(whole[i : i + 4]) for i in range(0, len(whole), 4)]
    weight = len(digits) - 1
    digits += [int(fraction[i : i + 4]) for i in range(0, len(fraction), 4)]
    while digits and digits[-1] == 0:
        digits.pop()
    while digits and digits[0] == 0:
        digits.pop(0)
        weight -= 1
    if not digits:
        weight, sign = 0, 0
    return struct.pack(f">hhHH{len(digits)}H", len(digits), weight, sign, scale, *digits)


def encode_array(values: list[Any], encode: Callable[[Any], bytes], element_oid: int, *, lower_bound: int = 1) -> bytes:
    """Encode a one-dimensional array in binary format. An empty one has one dimension of length 0, as in CrateDB."""
    header = struct.pack(">iiIii", 1, None in values, element_oid, len(values), lower_bound)
    items = [NULL_LENGTH if value is None else pack_int4(len(item := encode(value))) + item for value in values]
    return header + b"".join(items)


def encode_vector(values: list[float], element_oid: int) -> bytes:
    """Encode reals without NULLs like :func:`encode_array`, but without a call for each of them."""
    items: np.ndarray = np.empty(len(values), [("length", ">i4"), ("value", ">f4")])
    items["length"], items["value"] = items["value"].itemsize, values
    return struct.pack(">iiIii", 1, False, element_oid, len(values), 1) + items.tobytes()


# --- JSON of HTTP replies --------------------------------------------------------------------------------------------


#: Java writes a double in this range without an exponent.
_PLAIN_DOUBLE_MIN: Final = 1e-3
_PLAIN_DOUBLE_END: Final = 1e7
#: Below this many milliseconds, which is in the year 2248, a double holds three more digits.
_FRACTIONAL_MILLIS_END: Final = 2**43


def double_to_json(value: float) -> Any:
    """Prepare a double for orjson so that it is written in Java's style, with NaN and infinities as strings."""
    magnitude = -value if value < 0 else value
    if _PLAIN_DOUBLE_MIN <= magnitude < _PLAIN_DOUBLE_END or magnitude == 0:
        return value
    text = double_text(value)
    return text if text[-1] in "Ny" else orjson.Fragment(text)


def vector_to_json(values: list[float]) -> Any:
    """Prepare reals like :func:`real_to_json`. orjson writes those without an exponent alike, and many times faster."""
    reals = np.array(values, np.float32)
    text, sizes = orjson.dumps(reals, option=orjson.OPT_SERIALIZE_NUMPY), np.abs(reals)
    is_plain = (sizes >= _PLAIN_DOUBLE_MIN) & (sizes < _PLAIN_DOUBLE_END) | (sizes == 0)
    if is_plain.all():
        return orjson.Fragment(text)
    items = text[1:-1].split(b",")
    for index in np.flatnonzero(~is_plain).tolist():
        items[index] = orjson.dumps(real_to_json(values[index]))
    return orjson.Fragment(b"[%b]" % b",".join(items))


def real_to_json(value: float) -> Any:
    """Prepare a real for orjson so that it is written in Java's style, with NaN and infinities as strings."""
    text = real_text(value)
    return text if text[-1] in "Ny" else orjson.Fragment(text)


def micros_to_json(value: int) -> Any:
    """Prepare a timestamp in microseconds for orjson, as epoch milliseconds with a fraction if there is one."""
    return orjson.Fragment(epoch_millis_text(value)) if value % 1000 else value // 1000


def micros_to_document(micros: int, data_type: DataType) -> int | float | str:
    """Return a timestamp as epoch milliseconds with a fraction if there is one, or else as ISO 8601 text.

    The text is for the years from 1962 to 1977, in which a float would be read back as seconds, and for those in which
    a float has too few digits.
    """
    millis, fraction = divmod(micros, MICROS.per_millisecond)
    if not fraction:
        return millis
    if FLOAT_SECONDS_MAX < abs(millis) < _FRACTIONAL_MILLIS_END:
        return micros / MICROS.per_millisecond
    return iso_8601_text(micros, data_type)


def document_to_json(value: Any) -> Any:
    """Serialize an object ahead of orjson, which refuses numbers beyond 64 bits and more than 255 levels."""
    return orjson.Fragment(msgspec.json.encode(value))
