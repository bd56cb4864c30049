"""Formats floats in Java's style, as CrateDB sends them: ``1.0E20``, ``1.0E-7``, ``0.1``, ``NaN``, ``-Infinity``.

The output has the shortest digits that parse back to the same number, with an exponent outside [10⁻³, 10⁷). Source:
``Double.toString`` and ``Float.toString`` (JDK 19 and later). PostgreSQL's style has the same digits: ``1e+20``, ``1``.

PostgreSQL itself avoids a text that lies exactly halfway between two floats, and writes 1e23 as
``9.999999999999999e+22``. We keep the shorter one, because stored keys, checks and indexes may depend on it.
"""

from __future__ import annotations

import decimal
import functools
import math
from typing import Final

import numpy as np
import orjson
import pyarrow as pa

from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import to_numpy
from cratepy.types.string_arrays import cut_strings, take_strings

#: The least and the greatest decimal exponent of a double.
_EXPONENT_MIN: Final = -324
_EXPONENT_MAX: Final = 308
_EXPONENTS: Final = range(_EXPONENT_MIN, _EXPONENT_MAX + 1)
_NOT_FINITE: Final = ("NaN", "Infinity", "-Infinity")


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


# --- arrays ----------------------------------------------------------------------------------------------------------


def float_texts(floats: pa.Array, *, is_postgres: bool = False) -> pa.Array:
    """Format an Arrow array of doubles or reals like :func:`float_text`, or like :func:`postgres_float_text`."""
    if not len(floats):
        return pa.nulls(0, pa.string())
    numbers, is_valid = to_numpy(floats)
    numbers = numbers if is_valid is None else np.where(is_valid, numbers, 0)
    is_plain = has_no_exponent(numbers, is_postgres=is_postgres)
    plain, others = (numbers, numbers[:0]) if is_plain.all() else (numbers[is_plain], numbers[~is_plain])
    parts = []
    if len(plain):
        data = orjson.dumps(plain, option=orjson.OPT_SERIALIZE_NUMPY)
        starts, ends = _find_elements(data)
        parts.append(cut_strings(data, starts, ends - len(".0") * (plain == np.floor(plain)) if is_postgres else ends))
    if len(others):
        parts.append(scientific_texts(others, is_postgres=is_postgres))
    if len(parts) == 1 and is_valid is None:
        return parts[0]
    before = np.cumsum(is_plain)
    rows = np.where(is_plain, before - 1, len(plain) + np.arange(len(numbers)) - before)
    return take_strings(pa.concat_arrays(parts), rows, is_valid)


def has_no_exponent(numbers: np.ndarray, *, is_postgres: bool = False) -> np.ndarray:
    """Return a mask of the NumPy floats that are finite and are written without an exponent."""
    low, high = (1e-4, 1e6 if numbers.dtype == np.float32 else 1e15) if is_postgres else (1e-3, 1e7)
    sizes = np.abs(numbers)
    with np.errstate(invalid="ignore"):
        is_plain: np.ndarray = ((sizes >= low) & (sizes < high)) | (sizes == 0)
    return is_plain


def scientific_texts(numbers: np.ndarray, *, is_postgres: bool = False) -> pa.Array:
    """Format NumPy floats with an exponent, unless they are not finite. There must be one, and none may be zero."""
    is_finite = np.isfinite(numbers)
    sizes = np.where(is_finite, np.abs(numbers), 1)
    # orjson finds the shortest digits. Its point and exponent are dropped, and a point is put after the first digit.
    data = orjson.dumps(sizes, option=orjson.OPT_SERIALIZE_NUMPY).replace(b".", b"")
    starts, ends = _find_elements(data)
    if b"e" in data:
        marks = np.flatnonzero(np.frombuffer(data, np.uint8) == ord("e"))
        ends[np.searchsorted(ends, marks)] = marks
    texts = pc.binary_replace_slice(pc.ascii_trim(cut_strings(data, starts, ends), "0"), 1, 1, ".")
    texts = pc.ascii_rtrim(texts, ".") if is_postgres else texts
    exponents = np.searchsorted(_powers_of_ten(sizes.dtype.name), sizes, side="right") - 1
    lacks_fraction = pc.ends_with(texts, ".").to_numpy(zero_copy_only=False)
    words = _words(is_postgres=is_postgres)
    signs = take_strings(words, 2 * len(_EXPONENTS) + (numbers < 0))
    endings = take_strings(words, exponents + len(_EXPONENTS) * lacks_fraction)
    texts = pc.binary_join_element_wise(signs, texts, endings, words[2 * len(_EXPONENTS)])
    if is_finite.all():
        return texts
    names = len(texts) + (numbers > 0) + 2 * (numbers < 0)
    both = pa.concat_arrays([texts, words[-len(_NOT_FINITE) :]])
    return take_strings(both, np.where(is_finite, np.arange(len(texts)), names))


def _find_elements(data: bytes) -> tuple[np.ndarray, np.ndarray]:
    """Return where the numbers of a non-empty JSON array start and end."""
    commas = np.flatnonzero(np.frombuffer(data, np.uint8) == ord(","))
    edges = np.concatenate(((0,), commas, (len(data) - 1,)))
    return edges[:-1] + 1, edges[1:]


@functools.cache
def _powers_of_ten(dtype: str) -> np.ndarray:
    """Return the float nearest to each power of ten. It is the least float that is written with that exponent."""
    with np.errstate(over="ignore", under="ignore"):
        return np.array([float(f"1e{exponent}") for exponent in _EXPONENTS]).astype(dtype)


@functools.cache
def _words(*, is_postgres: bool) -> pa.Array:
    """Return each exponent's text, the same after a zero, the two signs, and the names of what is not finite."""
    endings = [f"e{exponent:+03d}" if is_postgres else f"E{exponent}" for exponent in _EXPONENTS]
    return pa.array([*endings, *(f"0{ending}" for ending in endings), "", "-", *_NOT_FINITE], pa.string())
