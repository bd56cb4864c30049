"""Formats floats in Java's style, as CrateDB sends them: ``1.0E20``, ``1.0E-7``, ``0.1``, ``NaN``, ``-Infinity``.

The output has the shortest digits that parse back to the same number, with an exponent outside [10⁻³, 10⁷). Source:
``Double.toString`` and ``Float.toString`` (JDK 19 and later). PostgreSQL's style has the same digits: ``1e+20``, ``1``.
"""

from __future__ import annotations

import decimal
import math
from typing import Any

import numpy as np
import pyarrow as pa

from cratepy.types import lazy_compute as pc


def float_text(value: float, *, is_single: bool = False) -> str:
    """Format a real if ``is_single`` is true, and a double otherwise."""
    return real_text(value) if is_single else double_text(value)


def double_text(value: float) -> str:
    """Format a double as Java does, with the shortest digits: positional from 10^-3 up to 10^7, else
    ``d.dddE<exponent>``.
    """
    if value != value:
        return "NaN"
    magnitude = -value if value < 0 else value
    if 1e-3 <= magnitude < 1e7 or magnitude == 0:
        return repr(value)
    if magnitude == float("inf"):
        return "Infinity" if value > 0 else "-Infinity"
    return _to_scientific(repr(value))


def real_text(value: float) -> str:
    """Format a real like :func:`double_text`, with the shortest digits that identify the 32-bit number."""
    text = str(np.float32(value))
    return text if 1e-3 <= abs(value) < 1e7 and "e" not in text else double_text(float(text))


def postgres_float_text(value: float, *, is_single: bool = False) -> str:
    """Format a float as PostgreSQL does: with an exponent below 10^-4, and from 10^15 on, or 10^6 for a real."""
    if not math.isfinite(value):
        return double_text(value)
    number = decimal.Decimal(str(np.float32(value)) if is_single else repr(value)).normalize()
    if -4 <= number.adjusted() < (6 if is_single else 15):
        return format(number, "f")
    digits, _, exponent = format(number, "e").partition("e")
    return f"{digits}e{int(exponent):+03d}"


def postgres_float_texts(floats: Any) -> Any:
    """Format an Arrow array like :func:`postgres_float_text`. Return None if Arrow might write a value differently."""
    sizes = np.abs(pc.fill_null(floats, 0.0).to_numpy(zero_copy_only=False))
    is_plain = ((sizes > 1e-4) & (sizes < (1e6 if floats.type == pa.float32() else 1e10))) | (sizes == 0)
    return floats.cast(pa.string()) if is_plain.all() else None


def _to_scientific(text: str) -> str:
    """Rewrite a number in Java's scientific notation: ``1e+20`` becomes ``1.0E20``, and ``0.0001``
    becomes ``1.0E-4``.
    """
    sign = "-" if text.startswith("-") else ""
    mantissa, _, exponent = text.lstrip("-").partition("e")
    whole, _, fraction = mantissa.partition(".")
    digits = (whole + fraction).lstrip("0")
    point = len(whole) + int(exponent or 0) - (len(whole + fraction) - len(digits))
    digits = digits.rstrip("0")
    return f"{sign}{digits[0]}.{digits[1:] or '0'}E{point - 1}"
