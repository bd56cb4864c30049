"""Converts between Arrow arrays and the numbers of :mod:`cratepy.types.decimal_arrays`.

In Arrow, a number is an integer, a decimal, a sortable string (:mod:`cratepy.types.sortable_numbers`) or a text. What
cannot be read becomes unknown, and what is unknown or does not fit is written as NULL. The caller then computes those
rows one by one. No array may be empty.

Arrow's integers and decimals are binary. They are read as 32-bit *words*, and converted to limbs by a change of base.
The digits of strings are lined up at their points, so that eight bytes give one limb: ``12.5`` is read as ``00000012``
and ``50000000``.

A *limb* is eight decimal digits. A ``DecimalArray`` has a matrix of limbs with a column for each number and the least
significant limb first, the count of limbs after the ``point``, and the masks ``is_negative`` and ``is_known``.
``align`` pads or cuts the limbs, and ``shift`` multiplies by a power of ten. A sortable string has a *header* of three
characters for the sign and the exponent, and then the digits. A negative one has 9 minus each digit, and ends in "~".
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa
from numpy.lib.stride_tricks import sliding_window_view

from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, decimal_digits
from cratepy.types.decimal_arrays import (
    LIMB_BASE,
    LIMB_DIGITS,
    DecimalArray,
    align,
    carry,
    count_limbs,
    count_places,
    find_exponents,
    round_to,
    shift,
)
from cratepy.types.fixed_width import from_numpy, unpack_validity, view_numbers
from cratepy.types.float_format import float_texts
from cratepy.types.sortable_numbers import HEADER_CHARS, NEGATIVE_END, decode_headers, encode_headers
from cratepy.types.string_arrays import take_strings, view_strings

#: A string with more digits before or after the point is not read, because it would widen all numbers of its array.
ARRAY_WHOLE_DIGITS_MAX: Final = 48
ARRAY_PLACES_MAX: Final = 80
#: Fewer rows are computed faster one by one, because an operation on limbs takes over a hundred calls of NumPy.
ARRAY_ROWS_MIN: Final = 48
#: More rows are computed in slices, whose limbs stay in the processor's cache.
SLICE_ROWS: Final = 8_192
_SORTABLE_CHARS_MAX: Final = HEADER_CHARS + ARRAY_WHOLE_DIGITS_MAX + ARRAY_PLACES_MAX + len(NEGATIVE_END)
#: Matches a whole text with an optional sign, digits with an optional point, and an exponent of up to three digits.
_NUMBER: Final = r"\A[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]{1,3})?\z"
_WORD_BASE: Final = 2**32
#: Multiplying a byte by this repeats it in all eight bytes of an integer.
_EACH_BYTE: Final = 0x0101010101010101


def compute_in_slices(compute: Callable[..., pa.Array], *arrays: pa.Array) -> pa.Array:
    """Apply a function to arrays of equal length, a bounded number of rows at a time."""
    if len(arrays[0]) <= SLICE_ROWS:
        return compute(*arrays)
    starts = range(0, len(arrays[0]), SLICE_ROWS)
    return pa.concat_arrays([compute(*(array.slice(start, SLICE_ROWS) for array in arrays)) for start in starts])


def read_numerics(array: pa.Array) -> DecimalArray:
    """Read integers, decimals or sortable strings."""
    if pa.types.is_integer(array.type):
        return from_integers(view_numbers(array), _find_valid(array))
    if not pa.types.is_decimal(array.type):
        return _read_sortable(array)
    size = array.type.byte_width // 4
    words = np.frombuffer(array.buffers()[1], np.int32, size * len(array), 4 * size * array.offset)
    return shift(_read_words(words.reshape(-1, size), _find_valid(array)), -array.type.scale)


def write_numerics(numbers: DecimalArray, data_type: DataType) -> pa.Array:
    """Write numbers as values of a numeric type, rounded to its scale if it has one."""
    kind = numeric_arrow_type(data_type, pa.string())
    return _write_decimals(numbers, kind) if pa.types.is_decimal(kind) else _write_sortable(numbers)


def numeric_arrow_type(data_type: DataType, text: pa.DataType) -> pa.DataType:
    """Return the narrowest Arrow decimal that holds a numeric type, or ``text`` if its size is unknown."""
    digits = decimal_digits(data_type)
    return text if digits is None else (pa.decimal128 if digits[0] <= 38 else pa.decimal256)(*digits)


def _find_valid(array: pa.Array) -> Any:
    is_valid = unpack_validity(array)
    return np.ones(len(array), bool) if is_valid is None else is_valid


# --- binary numbers --------------------------------------------------------------------------------------------------


def from_integers(integers: Any, is_known: Any) -> DecimalArray:
    """Convert a NumPy array of integers."""
    return _read_words(integers.astype(np.int64).view(np.int32).reshape(-1, 2), is_known)


def write_integers(numbers: DecimalArray) -> pa.Array:
    """Write numbers as bigints, without their fractions."""
    # A bigint has at most 19 digits, which is three limbs.
    low, middle, high, *others = align(numbers, point=0, whole_limbs=max(numbers.whole_limbs, 3))
    magnitudes = (high * LIMB_BASE + middle) * LIMB_BASE + low
    # If the highest limb passes the first test, an overflow can only show as a negative magnitude.
    fits = (high <= 2**63 // LIMB_BASE**2) & (magnitudes >= 0) & ~np.any(others, axis=0)
    return from_numpy(np.where(numbers.is_negative, -magnitudes, magnitudes), pa.int64(), numbers.is_known & fits)


def _read_words(words: Any, is_known: Any) -> DecimalArray:
    """Read integers in two's complement, each of which is a row of 32-bit words."""
    # From here on, each number is a column, and unknown ones are zero.
    words = np.ascontiguousarray(words.T) * is_known
    is_negative = words[-1] < 0
    # The magnitude of a negative number is its inverted bits plus one.
    words = (words ^ (words[-1] >> 31)).view(np.uint32)
    # The high words that are zero in all numbers are left out.
    size = np.flatnonzero(words.any(axis=1)).max(initial=0) + 1
    magnitudes = words[:size].astype(np.int64)
    magnitudes[0] += is_negative
    limbs = _change_base(magnitudes, source=_WORD_BASE, target=LIMB_BASE)
    return DecimalArray(limbs, 0, is_negative, is_known).with_limbs(limbs, 0)


def _write_decimals(numbers: DecimalArray, kind: pa.DataType) -> pa.Array:
    precision, scale = kind.precision, kind.scale
    # Arrow stores a count of the smallest unit, such as 1250 for 12.5 with a scale of 2.
    units = shift(round_to(numbers, scale), scale)
    if units.whole_limbs * LIMB_DIGITS > precision:
        units = units.only_where(find_exponents(units) < precision)
    # The factor is 1 for a positive number, -1 for a negative one and 0 for an unknown one.
    limbs = align(units, point=0, whole_limbs=units.whole_limbs) * (units.is_known * (1 - 2 * units.is_negative))
    used = _change_base(limbs, source=LIMB_BASE, target=_WORD_BASE)[: kind.byte_width // 4]
    words = np.empty((len(units.is_known), kind.byte_width // 4), np.uint32)
    for index in range(words.shape[1]):
        # The words beyond those that are used repeat the sign.
        words[:, index] = used[index] if index < len(used) else used[-1] >> 63
    return from_numpy(words, kind, units.is_known)


def _change_base(digits: Any, *, source: int, target: int) -> Any:
    """Convert at most twenty digits between the bases of words and limbs. The least significant comes first."""
    # Digit i counts source**i. That power is spelled in the target base, and the digit is multiplied by each of its
    # places. 2**32 has the limbs 94967296 and 42, so word 1 adds those multiples of itself to the limbs 0 and 1.
    size = int(math.log(2 * source ** len(digits), target)) + 1
    found = np.zeros((size, digits.shape[1]), np.int64)
    for index in np.flatnonzero(digits.any(axis=1)).tolist():
        for place in range(size):
            if factor := source**index // target**place % target:
                found[place] += digits[index] * factor
    return carry(found, target)


# --- strings ---------------------------------------------------------------------------------------------------------


def parse_numbers(texts: pa.Array) -> DecimalArray:
    """Read texts such as ``-12.50`` and ``1e-7``."""
    texts = pc.ascii_trim(texts.cast(pa.large_string()), " ")
    is_number = pc.match_substring_regex(texts, _NUMBER).fill_null(False)
    # An invalid text is read as 0, and marked as unknown below.
    data, starts, ends = _split_strings(pc.if_else(is_number, texts, "0") if is_number.false_count else texts)
    exponents: Any = np.zeros(len(texts), np.int64)
    # Of the characters of a valid number, only the e of an exponent sorts after the digits.
    if len(marks := np.flatnonzero(data > ord("9"))):
        rows = ends.searchsorted(marks, "right")
        # Each exponent is parsed without its plus sign, and its number then ends before the e.
        written = _cut_strings(data, marks + 1 + (data[marks + 1] == ord("+")), ends[rows], None)
        exponents[rows], ends[rows] = view_numbers(written.cast(pa.int64())), marks
    is_negative = data[starts] == ord("-")
    starts = starts + (data[starts] < ord("."))  # Skip a sign. Both sort before the point and the digits.
    # ``points`` becomes the offset of each number's point, or that of its end if it has none.
    is_point, points = data == ord("."), ends.copy()
    marks = np.flatnonzero(is_point)
    points[ends.searchsorted(marks, "right")] = marks
    has_point = points < ends
    # The points are removed from the bytes, which moves each later start and end.
    removed = has_point.cumsum()
    spans = starts - removed + has_point, ends - removed
    is_known = is_number.to_numpy(zero_copy_only=False)
    whole_digits = points - starts + exponents
    numbers = _read_digits(data[~is_point], spans, whole_digits, is_known)
    return numbers._replace(is_negative=is_negative)


def read_floats(floats: pa.Array) -> DecimalArray:
    """Read floats as the shortest decimals that identify them."""
    return parse_numbers(float_texts(floats, is_postgres=True))


def _read_sortable(array: pa.Array) -> DecimalArray:
    if array.type == pa.string_view():  # Many views may share one long string, which must not be copied for each.
        # A view has 16 bytes and begins with its length. The long strings become NULL before the cast.
        lengths = np.frombuffer(array.buffers()[1], np.int32, 4 * len(array), 16 * array.offset)[::4]
        is_short = np.packbits(_find_valid(array) & (lengths <= _SORTABLE_CHARS_MAX), bitorder="little")
        _, views, *buffers = array.buffers()
        buffers = [pa.py_buffer(is_short), views[16 * array.offset :], *buffers]
        array = pa.Array.from_buffers(array.type, len(array), buffers)
    data, starts, ends = _split_strings(array.cast(pa.large_string()))
    if not len(data):
        return from_integers(starts, _find_valid(array))  # All are NULL.
    signs, exponents = decode_headers(data.take(starts + np.arange(HEADER_CHARS)[:, None], mode="clip"))
    # The digits lie between the header and the end marker of a negative number.
    spans = starts + HEADER_CHARS, ends - (signs < 0)
    return _read_digits(data, spans, exponents + 1, _find_valid(array), is_complement=signs < 0)


def _split_strings(texts: pa.Array) -> tuple[Any, Any, Any]:
    """Return the bytes of an array of the type ``large_string``, and where each string starts and ends in them."""
    offsets = np.frombuffer(texts.buffers()[1], np.int64, len(texts) + 1, 8 * texts.offset)
    data = np.frombuffer(texts.buffers()[2] or b"", np.uint8)[offsets[0] : offsets[-1]]
    return data, offsets[:-1] - offsets[0], offsets[1:] - offsets[0]


def _read_digits(
    data: Any, spans: tuple[Any, Any], whole_digits: Any, is_known: Any, is_complement: Any = np.False_
) -> DecimalArray:
    """Read the digits between each start and end, whose point comes ``whole_digits`` after the start.

    The numbers in the mask ``is_complement`` are negative, and have 9 minus each digit.
    """
    starts, lengths = spans[0], spans[1] - spans[0]
    is_known = is_known & (whole_digits <= ARRAY_WHOLE_DIGITS_MAX) & (lengths - whole_digits <= ARRAY_PLACES_MAX)
    starts, lengths, whole_digits = starts * is_known, lengths * is_known, whole_digits * is_known
    whole_limbs = count_limbs(whole_digits.max(initial=1))
    point = count_limbs((lengths - whole_digits).max(initial=0))
    # Each number is copied with the bytes around it, so that all points line up. A mask then keeps only its digits.
    # With one limb on each side of the point, the digits 125 of 12.5 have an indent of 6: ``......12 5.......``.
    width = (whole_limbs + point) * LIMB_DIGITS
    indents = whole_limbs * LIMB_DIGITS - whole_digits
    margin: Any = np.zeros(width, np.uint8)
    windows = sliding_window_view(np.concatenate([margin, data, margin]), width)
    words = windows[starts + width - indents].view(np.int64)
    # Row n keeps the low four bits of the first n bytes, which are the value of an ASCII digit.
    prefixes: Any = (np.tri(width + 1, width, -1, np.uint8) * 15).view(np.int64)
    # The difference of two prefixes covers the bytes from the indent to the last digit.
    mask = prefixes.take(indents + lengths, axis=0) ^ prefixes.take(indents, axis=0)
    words &= mask
    if is_complement.any():
        words = np.where(is_complement[:, None], (mask & 9 * _EACH_BYTE) - words, words)
    # The eight digits in a 64-bit word are joined: 1 2 3 4 5 6 7 8 becomes 12 34 56 78, then 1234 5678, then 12345678.
    # The product adds each field, times a power of ten, to the next one. The shift and the mask keep every second sum.
    for digits, kept in ((1, 0x00FF00FF00FF00FF), (2, 0x0000FFFF0000FFFF), (4, 0xFFFFFFFF)):
        words *= (10**digits << 8 * digits) + 1
        words >>= 8 * digits
        words &= kept
    return DecimalArray(np.ascontiguousarray(words.T[::-1]), point, is_complement & is_known, is_known)


def _write_sortable(numbers: DecimalArray) -> pa.Array:
    """Spell all limbs, write each header over the bytes before the first significant digit, and cut the strings out."""
    signs, exponents = numbers.signs, find_exponents(numbers)
    limbs = np.where(signs < 0, LIMB_BASE - 1 - numbers.limbs, numbers.limbs) if signs.min() < 0 else numbers.limbs
    characters = _spell_limbs(limbs)
    # ``firsts`` is the offset of each row's first digit, after its spare bytes. Zero has only a header.
    data, firsts = characters.ravel(), np.arange(LIMB_DIGITS, characters.size, characters.shape[1])
    whole_digits = numbers.whole_limbs * LIMB_DIGITS
    starts = firsts + (whole_digits - exponents - 1) * (signs != 0) - HEADER_CHARS
    ends = firsts + (whole_digits + count_places(numbers)) * (signs != 0)
    for index, codes in enumerate(encode_headers(signs, exponents)):
        data[starts + index] = codes
    # Every number gets the end marker, but only the string of a negative one includes it.
    data[ends] = ord(NEGATIVE_END)
    return _cut_strings(data, starts, ends + (signs < 0), numbers.is_known)


def format_numbers(numbers: DecimalArray, places_min: int = 0) -> pa.Array:
    """Write numbers as texts without an exponent, which have trailing zeros only up to ``places_min`` places."""
    point, whole_limbs = max(numbers.point, count_limbs(places_min)), max(numbers.whole_limbs, 1)
    characters = _spell_limbs(align(numbers, point=point, whole_limbs=whole_limbs))
    # The point comes after the spare bytes and the whole digits. The fraction moves one byte to make room for it.
    column = (whole_limbs + 1) * LIMB_DIGITS
    characters[:, column + 1 :] = characters[:, column:-1]
    characters[:, column] = ord(".")
    data, points = characters.ravel(), np.arange(column, characters.size, characters.shape[1])
    starts = points - np.maximum(find_exponents(numbers), 0) - 1
    places = np.maximum(count_places(numbers), places_min)
    # Every number gets a minus sign before it, but only the text of a negative one begins there.
    data[starts - 1] = ord("-")
    return _cut_strings(data, starts - (numbers.signs < 0), points + places + (places > 0), numbers.is_known)


def _spell_limbs(limbs: Any) -> Any:
    """Return the digits of each number as a row of bytes, with eight spare bytes before them and four after them."""
    groups, spellings = np.zeros((limbs.shape[1], 2 * len(limbs) + 3), np.uint32), spell_groups()
    for index, limb in enumerate(limbs[::-1], 1):
        upper = limb // 10_000
        groups[:, 2 * index], groups[:, 2 * index + 1] = spellings.take(upper), spellings.take(limb - upper * 10_000)
    return groups.view(np.uint8)


@functools.cache
def spell_groups() -> Any:
    """Return the texts from 0000 to 9999, each as one 32-bit word."""
    return (np.arange(10_000)[:, None] // [1000, 100, 10, 1] % 10 + ord("0")).astype(np.uint8).view(np.uint32).ravel()


def _cut_strings(data: Any, starts: Any, ends: Any, is_valid: Any) -> pa.Array:
    """Return the bytes between each start and end as strings, which are NULL outside the mask ``is_valid``."""
    # These offsets describe the wanted strings and the gaps between them in turn, so every second one is taken.
    offsets = np.stack([starts, ends], axis=1).ravel()
    return take_strings(view_strings(data, offsets), np.arange(0, len(offsets), 2), is_valid)
