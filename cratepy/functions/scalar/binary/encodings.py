"""Converts between bytes and strings: ``encode`` and ``decode`` for hex and base64, ``convert`` for character sets."""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Callable
from typing import Final

from cratepy.errors import BadRequest, NotUtf8, SQLParseError
from cratepy.functions.scalar.binary import binary_kernels as kernels
from cratepy.functions.scalar.decoded_values import declare_on_decoded_values
from cratepy.functions.scalar.text.declaring import declare_string_function
from cratepy.functions.signatures import Declaration
from cratepy.functions.sliced_kernels import in_slices
from cratepy.model.settings.client_encodings import find_client_encoding, is_sql_ascii

_BASE64: Final = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/=")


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


#: The formats of ``encode``.
ENCODERS: Final[dict[str, Callable[[bytes], str]]] = {
    "hex": bytes.hex,
    "base64": lambda data: base64.b64encode(data).decode(),
    "escape": lambda data: data.decode("latin-1").translate(_ESCAPED_BYTES),
}


def _encode(text: str, form: str) -> str:
    """Encode a binary string in the format ``form``: hex, base64 or escape.

    A string with a backslash-x prefix is read as hexadecimal bytes, and any other as UTF-8.
    """
    data = _bytes_of(text)
    if form.lower() not in ENCODERS:
        raise SQLParseError(f"Encoding format '{form}' is not supported")
    return ENCODERS[form.lower()](data)


def _bytes_of(text: str) -> bytes:
    """Return the bytes that a string stands for: hexadecimal digits after a backslash-x prefix, or else its UTF-8
    encoding.
    """
    if not text.startswith("\\x"):
        return text.encode("utf-8")
    return _unhex(text[2:])


def _unhex(digits: str) -> bytes:
    if len(digits) % 2:
        raise SQLParseError("Odd number of characters")
    for index, digit in enumerate(digits):
        if digit not in "0123456789abcdefABCDEF":
            raise SQLParseError(f"Illegal hexadecimal character {digit} at index {index}")
    return bytes.fromhex(digits)


def _escape_byte(byte: int) -> str:
    """Return one byte in PostgreSQL's ``escape`` format."""
    if byte == 0x5C:
        return "\\\\"
    return chr(byte) if 0 < byte < 128 else f"\\{byte:03o}"


_ESCAPED_BYTES: Final[list[str]] = [_escape_byte(byte) for byte in range(256)]


def _decode(text: str, form: str) -> str:
    """Decode hex, base64 or escape text, and return the bytes in PostgreSQL's hex format for bytea."""
    match form.lower():
        case "hex":
            return "\\x" + _unhex(text).hex()
        case "base64":
            try:
                return "\\x" + base64.b64decode(text + "=" * (-len(text) % 4), validate=True).hex()
            except (binascii.Error, ValueError) as error:
                raise SQLParseError(f"Illegal base64 character{_describe_invalid_base64(text)}") from error
        case "escape":
            data = re.sub(rb"\\([0-7]{3})|\\\\", _unescape_byte, text.encode("utf-8"))
            return "\\x" + data.hex()
    raise SQLParseError(f"Encoding format '{form}' is not supported")


def _describe_invalid_base64(text: str) -> str:
    """Return a space and the first byte that is not valid base64, in signed hexadecimal as Java prints it, or ""."""
    for byte in text.encode():
        if byte not in _BASE64:
            return f" {byte if byte < 0x80 else byte - 0x100:x}"
    return ""


def _unescape_byte(match: re.Match[bytes]) -> bytes:
    """Return the byte for a matched octal escape or doubled backslash."""
    return bytes([int(match.group(1), 8) & 0xFF]) if match.group(1) else b"\\"


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    declare_string_function("encode", "text,text -> text", _encode, arrow=in_slices(kernels.encode)),
    declare_string_function("decode", "text,text -> text", _decode, arrow=in_slices(kernels.decode)),
    declare_on_decoded_values("_bytea_encode", "bytea,text -> text", _encode_bytes, kernel=kernels.encode),
    declare_on_decoded_values("convert", "bytea,text,text -> bytea", _convert_bytes),
    declare_on_decoded_values("convert_from", "bytea,text -> text", _convert_encoding, kernel=kernels.convert_from),
    declare_on_decoded_values("convert_to", "text,text -> bytea", _convert_encoding, kernel=kernels.convert_to),
)
