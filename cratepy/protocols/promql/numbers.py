"""Prints the values and the points of Prometheus' replies, many at a time.

A value is a string with the fewest digits that identify it, as Go prints it. It has an exponent only below 1e-6 and
from 1e21 on. A time is a number of seconds.
"""

from __future__ import annotations

import math
from decimal import Decimal

import numpy as np
import orjson

#: Between these magnitudes, orjson prints a number without an exponent.
_PLAIN_MIN, _PLAIN_MAX = 1e-5, 1e16


def print_value(value: float) -> str:
    """Return the text of one value."""
    if not math.isfinite(value):
        return "NaN" if math.isnan(value) else "+Inf" if value > 0 else "-Inf"
    text = repr(value).removesuffix(".0")
    return format(Decimal(text), "f") if "e" in text and 1e-6 <= abs(value) < 1e21 else text


def print_values(values: np.ndarray) -> list[bytes]:
    """Return the text of each value. There must be at least one."""
    text = print_plainly(values)
    texts = text.split(b",")
    if b"e" not in text and b"n" not in text:
        return texts  # No value has an exponent, and none is "null", which stands for NaN and the infinities.
    magnitudes = np.abs(values)
    is_plain = (magnitudes >= _PLAIN_MIN) & (magnitudes < _PLAIN_MAX) | (magnitudes == 0)
    distinct, codes = np.unique(values[~is_plain], return_inverse=True)
    others = np.array([print_value(value).encode() for value in distinct.tolist()], object)
    corrected = np.array(texts, object)
    corrected[~is_plain] = others[codes]
    return list(corrected)


def make_points_format(times_ms: np.ndarray) -> bytes:
    """Return the text of the points at some times with a placeholder for each value: ``[15,"%b"],[30.5,"%b"]``."""
    return b"[" + print_plainly(times_ms / 1000).replace(b",", b',"%b"],[') + b',"%b"]'


def print_plainly(numbers: np.ndarray) -> bytes:
    """Return orjson's texts of some numbers, without fractions of zero and separated by commas."""
    text = orjson.dumps(np.ascontiguousarray(numbers), option=orjson.OPT_SERIALIZE_NUMPY)
    return text[1:-1].replace(b".0,", b",").removesuffix(b".0")
