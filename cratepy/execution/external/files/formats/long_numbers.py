"""Detects numbers in a file that have more digits than double precision holds.

:func:`~cratepy.functions.exact_values.keep_value` decides for each number. The functions here filter whole arrays
first, so that it is called only for the few doubtful numbers.

For example, ``0.1`` is read back from a double unchanged, but ``0.12345678901234567891`` is not.
"""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.functions.exact_values import EXACT_INTEGER_MAX, ValueChanged, keep_value, read_text
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import DECIMAL128_DIGITS_MAX
from cratepy.types.data_types import DOUBLE, TEXT, DataType, numeric

#: Double precision holds every number with up to this many significant digits.
SAFE_DIGITS_MAX: Final = 15
_FRACTION: Final = r"^\d+\.\d+([eE][+-]?\d{1,3})?$"
#: The sign and the digits of an exponent.
_EXPONENT_BYTES_MAX: Final = 4
#: The byte after the digits tells a number from a part of a UUID, such as ``1e-4001-``.
_TINY_EXPONENT: Final = re.compile(rb"-(?<=\d[eE]-)(?:[3-9]\d\d|\d{4,6})[,\]}\s]")
#: The sign, six digits and the byte after them.
_TINY_EXPONENT_BYTES_MAX: Final = 8


class Digits(NamedTuple):
    """The maximum numbers of digits before and after the decimal point in a set of numbers."""

    whole: int = 0
    scale: int = 0

    def merge(self, other: Digits) -> Digits:
        """Return the larger count of each kind of digits, which covers both sets of numbers."""
        return Digits(max(self.whole, other.whole), max(self.scale, other.scale))

    def choose_type(self) -> DataType:
        """Return a NUMERIC type with room for these digits, or text if there are too many."""
        fits = self.whole + self.scale <= DECIMAL128_DIGITS_MAX
        return numeric(DECIMAL128_DIGITS_MAX, self.scale) if fits else TEXT


#: The digit count of numbers that never get a NUMERIC column: NaN, infinities, and strings with an exponent.
UNBOUNDED: Final = Digits(DECIMAL128_DIGITS_MAX + 1, 0)


def count_digits(texts: pa.Array) -> Digits:
    """Return the maximum digits before and after the point in an array of SQL number strings.

    Return UNBOUNDED if any has a letter, as an exponent does. ``texts`` must be non-empty and have no NULLs.
    """
    offsets, data = text_buffers(texts)
    if _has_letters(offsets, data):
        return UNBOUNDED
    lengths, points = np.diff(offsets), pc.find_substring(texts, ".").to_numpy()
    wholes = np.where(points < 0, lengths, points)
    return Digits(int((wholes - (data[offsets[:-1]] == ord("-"))).max()), max(int((lengths - wholes).max()) - 1, 0))


def loses_digits(texts: pa.Array, doubles: pa.Array | None = None) -> bool:
    """Return True if double precision would change one of these number strings.

    ``doubles`` is their cast, if already computed.
    """
    offsets, data = text_buffers(texts)
    is_doubtful = np.diff(offsets) > SAFE_DIGITS_MAX
    if _has_letters(offsets, data):
        is_doubtful |= pc.match_substring_regex(texts, r"[eE][+-]?\d{3}").fill_null(False).to_numpy(False)
    if not is_doubtful.any():
        return False
    mask = pa.array(is_doubtful)
    texts = texts.filter(mask)
    doubles = texts.cast(pa.float64()) if doubles is None else doubles.filter(mask)
    is_integer = pc.and_(pc.ascii_is_decimal(texts), pc.less(doubles, float(EXACT_INTEGER_MAX)))
    if pc.all(is_integer).as_py():
        return False
    # Most long numbers are doubles in their shortest form, which is also how Arrow prints them.
    others = texts.filter(pc.invert(pc.or_(is_integer, pc.equal(doubles.cast(pa.string()), texts))))
    return any(type(read_fraction(text.as_py().removeprefix("+"))) is Decimal for text in others)


def read_fraction(text: str) -> float | Decimal:
    """Parse a number as a float if that preserves its digits, and as a Decimal otherwise."""
    number = float(text)
    if repr(number) == text:
        return number
    try:
        keep_value(read_text(text, DOUBLE), DOUBLE)
    except ValueChanged:
        return Decimal(text)
    return number


#: Decodes JSON so that no fraction loses a digit.
EXACT_JSON: Final = msgspec.json.Decoder(float_hook=read_fraction)


def has_long_fractions(json: bytes) -> bool:
    """Return True if JSON text may contain a fraction that double precision would change, even inside a string."""
    data = np.frombuffer(json, np.uint8)
    if _has_tiny_numbers(data):
        return True
    # The slash lies between the point and the digits. It does no harm, because the runs are matched below.
    is_digit = data - np.uint8(ord(".")) <= ord("9") - ord(".")
    begins_run = is_digit
    # After these steps, a position is true if a run of 2, 4, 8, 16 and finally 17 such bytes begins there.
    for step in (1, 2, 4, 8, 1):
        begins_run = begins_run[:-step] & begins_run[step:]
    if not begins_run.any():
        return False
    # Each run of at least 17 such bytes, which are 16 digits and a point, has a start and an end.
    edges: np.ndarray = np.flatnonzero(np.diff(begins_run, prepend=False, append=False)).astype(np.int64)
    ends = edges[1::2]
    ends += SAFE_DIGITS_MAX + 1
    in_exponent = data.take(ends, mode="clip") | 0x20 == ord("e")
    ends += in_exponent
    for _ in range(_EXPONENT_BYTES_MAX if in_exponent.any() else 0):
        in_exponent &= np.isin(data.take(ends, mode="clip"), np.frombuffer(b"+-0123456789", np.uint8))
        ends += in_exponent
    edges = np.minimum(np.maximum.accumulate(edges), len(data))
    # With the edges as offsets, the pieces alternate between a run and the text up to the next run.
    pieces = pa.Array.from_buffers(pa.large_binary(), len(edges) - 1, [None, pa.py_buffer(edges), pa.py_buffer(json)])
    runs = pieces.take(np.arange(0, len(edges), 2)).cast(pa.string())
    return loses_digits(runs.filter(pc.match_substring_regex(runs, _FRACTION)))


def _has_tiny_numbers(data: np.ndarray) -> bool:
    """Return True if JSON text may have a number with an exponent of -300 or less. As a double, ``1.5e-400`` is 0."""
    signs = np.flatnonzero(data == ord("-"))
    signs = signs[data[signs - 1] | 0x20 == ord("e")]
    if not len(signs):
        return False
    excerpts = data.take(signs[:, None] + np.arange(-2, _TINY_EXPONENT_BYTES_MAX), mode="clip")
    return _TINY_EXPONENT.search(excerpts.tobytes()) is not None


def text_buffers(texts: pa.Array) -> tuple[np.ndarray, np.ndarray]:
    """Return the offsets buffer (one longer than the array) and the data buffer of a ``pa.string()`` array, as NumPy
    arrays.
    """
    _, offsets, data = texts.buffers()
    if not len(texts) or data is None:
        return np.zeros(len(texts) + 1, np.int32), np.zeros(0, np.uint8)
    return np.frombuffer(offsets, np.int32, len(texts) + 1, 4 * texts.offset), np.frombuffer(data, np.uint8)


def _has_letters(offsets: np.ndarray, data: np.ndarray) -> bool:
    """Return True if the string buffer has a byte above ``9``, such as a letter, within the offsets."""
    characters = data[offsets[0] : offsets[-1]]
    return bool(characters.max(initial=0) > ord("9"))
