"""Encodes decimal numbers of any length as strings whose byte order is the numeric order.

The engine compares, sorts, groups and joins the encoded form like any other string. It starts with a three-character
header for the sign and the power of ten of the first digit, followed by the digits without trailing zeros. For a
negative number, header and digits are complemented, and a character greater than all digits is appended, so that
``-1.25`` sorts before ``-1.2``::

    12.5  →  header(1) "125"      -12.5  →  header(1, negative) "874~"      0  →  header of zero
"""

from __future__ import annotations

import decimal
import functools
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import NumericOverflow
from cratepy.types import lazy_compute as pc

#: The exponents of sortable numerics whose headers are kept, for encoding and again for decoding.
NUMERIC_HEADERS_CACHED_MAX: Final = 512
#: The maximum numbers of digits before and after the decimal point, as in PostgreSQL.
WHOLE_DIGITS_MAX: Final = 131_072
FRACTION_DIGITS_MAX: Final = 16_383
HEADER_CHARS: Final = 3
NEGATIVE_END: Final = "~"

_BASE: Final = 70
_FIRST: Final = ord("0")
#: The header value of zero. It is in the middle of the range, so that every power of ten fits on both sides.
_ZERO: Final = WHOLE_DIGITS_MAX + FRACTION_DIGITS_MAX + 1
_NINES_COMPLEMENT: Final = str.maketrans("0123456789", "9876543210")
_NINES_COMPLEMENT_BYTES: Final = bytes.maketrans(b"0123456789", b"9876543210")


def encode_sortable(text: str) -> str:
    """Encode a decimal string as a string that sorts in numeric order. Raises NumericOverflow."""
    is_negative = text[0] == "-"
    whole, _, fraction = text[is_negative:].partition(".")
    whole = whole.lstrip("0")
    if whole:
        power, digits = len(whole) - 1, (whole + fraction).rstrip("0")
    else:
        digits = fraction.lstrip("0")
        power, digits = len(digits) - len(fraction) - 1, digits.rstrip("0")
    if not digits:
        return _encode_header(0)
    if not digits.isdecimal():
        return encode_sortable(_without_exponent(text))
    if power >= WHOLE_DIGITS_MAX or len(digits) - power - 1 > FRACTION_DIGITS_MAX:
        raise out_of_range()
    exponent = power + FRACTION_DIGITS_MAX + 1
    return (
        _encode_header(-exponent) + digits.translate(_NINES_COMPLEMENT) + NEGATIVE_END
        if is_negative
        else _encode_header(exponent) + digits
    )


def decode_sortable(text: str) -> str:
    """Decode the sortable encoding of a number to its canonical decimal string."""
    exponent = _decode_header(text[:HEADER_CHARS])
    if exponent == 0:
        return "0"
    sign, digits = "", text[HEADER_CHARS:]
    if exponent < 0:
        sign, exponent, digits = "-", -exponent, digits[:-1].translate(_NINES_COMPLEMENT)
    whole = exponent - FRACTION_DIGITS_MAX
    if whole <= 0:
        return f"{sign}0.{'0' * -whole}{digits}"
    if whole >= len(digits):
        return f"{sign}{digits}{'0' * (whole - len(digits))}"
    return f"{sign}{digits[:whole]}.{digits[whole:]}"


def decode_sortable_column(texts: pa.Array) -> pa.Array:
    """Decode a string array as :func:`decode_sortable` does. Numbers with the same header are decoded together."""
    headers, decoded = pc.utf8_slice_codeunits(texts, 0, HEADER_CHARS), texts
    for header in pc.unique(headers).drop_null().to_pylist():
        is_chosen = pc.equal(headers, header).fill_null(False)
        digits = pc.utf8_slice_codeunits(texts.filter(is_chosen), HEADER_CHARS)
        decoded = pc.replace_with_mask(decoded, is_chosen, _format_digits(digits, _decode_header(header)))
    return decoded


def _format_digits(digits: pa.Array, exponent: int) -> pa.Array:
    """Format the digits that follow one header, whose signed and biased exponent is given, as decimal strings."""
    if exponent < 0:
        _, offsets, data = pc.ascii_rtrim(digits, NEGATIVE_END).buffers()
        complemented = pa.py_buffer(data.to_pybytes().translate(_NINES_COMPLEMENT_BYTES))
        positive = pa.Array.from_buffers(pa.string(), len(digits), [None, offsets, complemented])
        return pc.utf8_replace_slice(_format_digits(positive, -exponent), 0, 0, "-")
    whole = exponent - FRACTION_DIGITS_MAX if exponent else 1
    if whole <= 0:
        return pc.utf8_replace_slice(digits, 0, 0, "0." + "0" * -whole)
    return pc.ascii_rtrim(pc.utf8_replace_slice(pc.ascii_rpad(digits, whole, "0"), whole, whole, "."), ".")


def encode_headers(signs: Any, exponents: Any) -> list[Any]:
    """Return a NumPy array for each byte of the headers of numbers with these signs and powers of ten."""
    values = _ZERO + signs * (exponents + FRACTION_DIGITS_MAX + 1)
    high, upper = values // _BASE**2, values // _BASE
    return [_FIRST + high, _FIRST + upper - high * _BASE, _FIRST + values - upper * _BASE]


def decode_headers(codes: Any) -> tuple[Any, Any]:
    """Reverse :func:`encode_headers`. The power of ten of zero is 0."""
    high, middle, low = codes.astype(np.int64) - _FIRST
    values = (high * _BASE + middle) * _BASE + low - _ZERO
    return np.sign(values), (np.abs(values) - FRACTION_DIGITS_MAX - 1) * (values != 0)


def _without_exponent(text: str) -> str:
    """Rewrite a number in scientific notation as a plain decimal string. Raises NumericOverflow."""
    number = decimal.Decimal(text)
    if not number.is_finite() or abs(number.adjusted()) > WHOLE_DIGITS_MAX:
        raise out_of_range()
    return format(number, "f")


def out_of_range() -> NumericOverflow:
    """Return the error for a number with more digits than ``numeric`` allows."""
    return NumericOverflow(
        f"value overflows numeric format: more than {WHOLE_DIGITS_MAX} digits before the decimal point "
        f"or {FRACTION_DIGITS_MAX} after it"
    )


@functools.lru_cache(NUMERIC_HEADERS_CACHED_MAX)
def _encode_header(exponent: int) -> str:
    """Encode a signed, biased exponent as the three-character header."""
    high, low = divmod(_ZERO + exponent, _BASE)
    high, middle = divmod(high, _BASE)
    return chr(_FIRST + high) + chr(_FIRST + middle) + chr(_FIRST + low)


@functools.lru_cache(NUMERIC_HEADERS_CACHED_MAX)
def _decode_header(head: str) -> int:
    """Decode a three-character header to its signed, biased exponent."""
    high, middle, low = (ord(character) - _FIRST for character in head)
    return (high * _BASE + middle) * _BASE + low - _ZERO
