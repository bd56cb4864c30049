r"""Provides the kernels that hash and encode strings and ``bytea``. They take slices (``in_slices``).

In Arrow, a ``bytea`` is its text in hexadecimal, such as ``\x4869`` for the bytes of "Hi". A kernel returns None, or
leaves a row through ``leave_nulls``, where the row function has to compute the result or raise the error.

A *kernel* computes a function for a whole column, and the *row function* for one row in Python. ``leave_nulls(result,
argument)`` hands it the rows whose result is NULL although their argument is not. So a kernel turns invalid input into
NULL (``_keep_matches``).
"""

from __future__ import annotations

import binascii
import hashlib
from collections.abc import Callable
from typing import Any, Final

import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, constant_value_of, leave_nulls
from cratepy.types import lazy_compute as pc
from cratepy.types.string_arrays import concatenate, find_rows, from_hex, null_rows, to_hex

_PREFIX: Final = "\\x"
#: These match valid input of the two encodings: pairs of digits, and groups of four characters with padding.
_HEX: Final = "^(?:[0-9a-fA-F]{2})*$"
_BASE64: Final = "^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}[A-Za-z0-9+/=]=)?$"
_UTF8: Final = ("utf8", "utf-8")


def hash_strings(name: str, data: pa.Array) -> pa.Array:
    """Return the hash of each string in hexadecimal. Arrow has no hashes, so this calls ``hashlib`` for each."""
    start = getattr(hashlib, name)
    return to_hex(_map_bytes(lambda value: start(value).digest(), data))


def hash_bytea(name: str, values: pa.Array) -> pa.Array:
    """Compute ``md5``, which gives text, or another hash of ``bytea``."""
    digits = hash_strings(name, from_hex(_digits(values)))
    return digits if name == "md5" else concatenate(_PREFIX, digits)


def encode(texts: pa.Array, forms: pa.Array) -> PartialResult | None:
    """Compute ``encode`` of a text or a ``bytea``, for ``hex`` and ``base64``."""
    if (form := _read_name(forms)) not in ("hex", "base64"):
        return None
    # A value with the prefix is read as a bytea, and any other as the bytes of its text.
    data, is_hex = texts.view(pa.binary()), pc.starts_with(texts, _PREFIX)
    if is_hex.true_count:
        data = pc.if_else(is_hex, from_hex(_keep_matches(_digits(texts), _HEX)), data)
    if form == "hex":
        return leave_nulls(to_hex(data), texts)
    # b2a_base64 appends a newline.
    return leave_nulls(pc.ascii_rtrim(_map_bytes(binascii.b2a_base64, data).view(pa.string()), "\n"), texts)


def decode(texts: pa.Array, forms: pa.Array) -> PartialResult | None:
    """Compute ``decode`` for ``hex`` and ``base64``."""
    match _read_name(forms):
        case "hex":
            digits = pc.ascii_lower(_keep_matches(texts, _HEX))
        case "base64":
            digits = to_hex(_map_bytes(binascii.a2b_base64, _keep_matches(texts, _BASE64)))
        case _:
            return None
    return leave_nulls(concatenate(_PREFIX, digits), texts)


def convert_to(texts: pa.Array, encodings: pa.Array) -> pa.Array | None:
    """Compute ``convert_to`` for UTF-8."""
    return concatenate(_PREFIX, to_hex(texts)) if _read_name(encodings) in _UTF8 else None


def convert_from(values: pa.Array, encodings: pa.Array) -> pa.Array | None:
    """Compute ``convert_from`` for UTF-8.

    One invalid value leaves the whole slice to the row function. That costs little, because its error ends the
    statement.
    """
    try:
        return from_hex(_digits(values)).cast(pa.string()) if _read_name(encodings) in _UTF8 else None
    except pa.ArrowInvalid:
        return None


def count_bytes(values: pa.Array) -> pa.Array:
    """Compute the length of a ``bytea``."""
    return pc.subtract(pc.divide(pc.binary_length(values), 2), 1)  # Each byte has two characters, as has the prefix.


def join(left: pa.Array, right: pa.Array) -> pa.Array:
    """Compute ``||`` of ``bytea``."""
    return concatenate(left, _digits(right))


def _digits(values: pa.Array) -> pa.Array:
    return pc.utf8_slice_codeunits(values, len(_PREFIX))


def _read_name(names: pa.Array) -> str:
    """Return the name that all rows have, in lower case. If they differ, the result is "none", which names nothing."""
    return str(constant_value_of(names)).lower()


def _keep_matches(texts: pa.Array, pattern: str) -> pa.Array:
    return pc.if_else(pc.match_substring_regex(texts, pattern), texts, None)


def _map_bytes(convert: Callable[[bytes], Any], data: pa.Array) -> pa.Array:
    converted = list(map(convert, data.view(pa.binary()).fill_null(b"").to_pylist()))
    return null_rows(pa.array(converted, pa.binary()), find_rows(data.is_null()))
