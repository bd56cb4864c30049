"""Parses JSON without losing digits of its numbers.

The fast parser (orjson) rounds integers beyond 64 bits and long fractions to the nearest double. A body with such a
number is parsed again by a parser that returns integers of any size, and ``decimal.Decimal`` where a float would change
the value. Fractions inside objects stay doubles, until :mod:`cratepy.types.numeric_keys` finds a numeric key for one.
"""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Any, Final

import msgspec
import numpy as np
import orjson

#: The significant digits that identify any double.
_DOUBLE_DIGITS: Final = 17
_LONGEST: Final = b"9223372036854775807"
_DIGITS_ALIKE: Final = bytes.maketrans(b"123456789.", b"0000000000")
_LONG_RUN: Final = b"0" * len(_LONGEST)
#: NumPy is faster from this size on.
_VECTORIZED_BYTES_MIN: Final = 16_384
#: It is also faster for a smaller text with so many long numbers, such as an embedding.
_VECTORIZED_RUNS_MIN: Final = 32
_LONG_NUMBER: Final = re.compile(rb"[0-9.]{%d,}" % len(_LONGEST))


def loads(data: bytes) -> Any:
    """Parse a JSON request body, keeping long numbers exact. Raise orjson.JSONDecodeError if it is invalid.

    A fraction that a float would change becomes a Decimal, except inside nested objects, where it is rounded to a
    float.
    """
    if not has_long_numbers(data):
        return orjson.loads(data)
    try:
        return _floats_in_objects(_EXACT.decode(data), depth=0)
    except msgspec.DecodeError:
        # Invalid JSON, or a number with thousands of digits. Let orjson raise, because clients know its messages.
        return orjson.loads(data)


def has_long_numbers(data: bytes) -> bool:
    """Return True if the JSON text may have a number that orjson would round."""
    if len(data) >= _VECTORIZED_BYTES_MIN and not (_has_digit_words(data) and _has_many_digits(data)):
        return False
    runs = data.translate(_DIGITS_ALIKE).count(_LONG_RUN)
    if len(data) < _VECTORIZED_BYTES_MIN and runs >= _VECTORIZED_RUNS_MIN and not _has_many_digits(data):
        return False
    return runs > 0 and any(map(_may_lose_digits, _LONG_NUMBER.findall(data)))


def _has_digit_words(data: bytes) -> bool:
    """Return True if 16 bytes that start at a multiple of four are all digits or points.

    Every long number contains such bytes, and this test is several times as fast as the exact one. A slash counts too,
    because its code lies between those of the point and the digits.
    """
    is_digit = np.frombuffer(data, np.uint8, len(data) // 4 * 4) - np.uint8(ord(".")) <= ord("9") - ord(".")
    words = is_digit.view(np.uint32) == 0x01010101
    return bool((words[3:] & words[2:-1] & words[1:-2] & words[:-3]).any())


def _has_many_digits(data: bytes) -> bool:
    """Return True if some run of digits and points has more significant digits than a double needs.

    Doubles that are printed in full have 17, and looking at each of them in Python would cost more than parsing them.
    """
    digits = np.frombuffer(data.replace(b".", b""), np.uint8) - np.uint8(ord("0"))
    begins_run = digits <= 9
    for step in (1, 2, 4, 8, _DOUBLE_DIGITS + 1 - 16):
        begins_run = begins_run[:-step] & begins_run[step:]
    return bool((begins_run & (digits[: len(begins_run)] != 0)).any())


def _may_lose_digits(digits: bytes) -> bool:
    """Return True if orjson may round this run of digits. A false positive inside a string is harmless."""
    if b"." not in digits:
        return len(digits) > len(_LONGEST) or digits > _LONGEST
    return len(digits.replace(b".", b"").lstrip(b"0")) > _DOUBLE_DIGITS


def _parse_fraction(text: str) -> float | Decimal:
    """Parse a JSON fraction as a float, or as a Decimal if a float would change its value."""
    value = float(text)
    if len(text) <= _DOUBLE_DIGITS or repr(value) == text or Decimal(repr(value)) == Decimal(text):
        return value
    return Decimal(text)


_EXACT: Final = msgspec.json.Decoder(float_hook=_parse_fraction)


def _floats_in_objects(value: Any, *, depth: int) -> Any:
    """Convert the decimals inside nested objects to floats.

    The request body is itself an object, so decimals in its direct arguments (depth 1) are kept.
    """
    if isinstance(value, list):
        return [_floats_in_objects(item, depth=depth) for item in value]
    if isinstance(value, dict):
        return {key: _floats_in_objects(item, depth=depth + 1) for key, item in value.items()}
    return float(value) if isinstance(value, Decimal) and depth > 1 else value
