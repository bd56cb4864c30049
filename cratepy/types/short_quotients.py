"""Divides decimals of up to 18 digits, such as prices and rates, without converting them to limbs.

Each operand fits one 64-bit integer. Both are scaled to 18 digits, so that every quotient starts with its first
significant digit. That is also how a sortable string starts (:mod:`cratepy.types.sortable_numbers`), so the digits go
straight to their place in the result::

    12.5 / 0.3  →  125000000000000000 / 300000000000000000  →  header(1) "4" "1666" "6666" "6666" "667"

The division is long division, which finds twelve digits in each *step*. A double estimates them, and the exact
remainder in integers corrects the estimate. The digits are then spelled in *groups* of four, one 32-bit word each.

*Limbs* are the general and slower form of :mod:`cratepy.types.decimal_arrays`. A sortable string has a *header* of
three characters for the sign and the exponent, and then the digits without trailing zeros. A negative one has 9 minus
each digit, and ends in "~". All values here are NumPy arrays with an element for each row.
"""

from __future__ import annotations

import functools
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy.types.decimal_conversion import spell_groups
from cratepy.types.fixed_width import unpack_validity
from cratepy.types.sortable_numbers import HEADER_CHARS, NEGATIVE_END, encode_headers

_DIGITS: Final = 18
_POWERS: Final[Any] = 10 ** np.arange(_DIGITS + 1)
#: One step of the division finds this many digits, which a double estimates to within one.
_STEP_DIGITS: Final = 12
_STEP_BASE: Final[int] = 10**_STEP_DIGITS
#: Arrow keeps a string of up to this length in its view.
_INLINE_BYTES_MAX: Final = 12
#: Row n is a mask of three words that keeps their first n bytes. Arrow wants zeros after a string in its view.
_INLINE_MASKS: Final[Any] = (np.tri(_INLINE_BYTES_MAX + 1, _INLINE_BYTES_MAX, -1, np.uint8) * 255).view(np.uint32)


class ShortNumbers(NamedTuple):
    """Decimals of up to 18 digits. The digits and the exponent of a zero or a NULL are those of some other number."""

    #: The significant digits, with zeros appended until there are 18.
    digits: Any
    #: The power of ten of the first digit.
    exponents: Any
    signs: Any
    is_valid: Any

    def find_leading_groups(self) -> tuple[Any, Any]:
        """Return the position and the value of each number's first group of four digits that is not zero."""
        # Groups are counted from the point, so 123456.7 is 12|3456.7 and gives (1, 12). ``>> 2`` divides the exponent
        # by four, and ``~exponent & 3`` is 3 less the remainder: how many of the first four digits belong to the next
        # group.
        four_digits = self.digits // 10 ** (_DIGITS - 4)
        return self.exponents >> 2, np.floor(four_digits / _POWERS.take(~self.exponents & 3))


def read_short_numbers(array: pa.Array) -> ShortNumbers | None:
    """Read an array of decimals. Return None for another type, or if a value has more than 18 digits."""
    if not pa.types.is_decimal(array.type):
        return None
    size = array.type.byte_width // 8
    words = np.frombuffer(array.buffers()[1], np.int64, size * len(array), 8 * size * array.offset).reshape(-1, size)
    is_valid = unpack_validity(array)
    # Arrow stores a count of the smallest unit, with the lowest 64 bits first. NULL is read as zero.
    units = words[:, 0].copy() if is_valid is None else words[:, 0] * is_valid
    if array.type.precision > _DIGITS:
        # The higher words of a short number only repeat its sign.
        is_long = (words[:, 1:] != (units >> 63)[:, None]).any(axis=1)
        if (is_long if is_valid is None else is_long & is_valid).any():
            return None
    if not -_POWERS[-1] < units.min() <= units.max() < _POWERS[-1]:
        return None
    magnitudes = np.maximum(np.abs(units), 1)
    # The exponent of a double gives the number of bits, and that leaves two choices for the number of digits.
    # For example, 999 and 1000 both have 10 bits, which gives the power 3. The comparison lowers that of 999 to 2.
    bits = (magnitudes.astype(np.float64).view(np.int64) >> 52) - 1022
    powers = bits * 1233 >> 12  # 1233 / 4096 is about the decimal logarithm of 2.
    powers -= magnitudes < _POWERS.take(powers)
    digits = magnitudes * _POWERS.take(_DIGITS - 1 - powers)
    return ShortNumbers(digits, powers - array.type.scale, np.sign(units), True if is_valid is None else is_valid)


def find_quotient_exponents(left: ShortNumbers, right: ShortNumbers) -> Any:
    """Return the power of ten of each quotient's first digit."""
    return left.exponents - right.exponents - (left.digits < right.digits)


def divide_short_numbers(left: ShortNumbers, right: ShortNumbers, digits: Any) -> pa.Array:
    """Return sortable quotients that are rounded half up to 13 or more significant digits, or so many for each row.

    The result is NULL for a division by zero, and where rounding gives the next power of ten.
    """
    steps = _divide(left.digits, right.digits, digits)
    # The first step has 13 digits, unless rounding has turned 9.99... into 10.
    is_known = left.is_valid & (right.signs != 0) & (steps[0] < 10 * _STEP_BASE)
    return _write_sortable(steps, left.signs * right.signs, find_quotient_exponents(left, right), is_known)


def _divide(dividends: Any, divisors: Any, digits: Any) -> list[Any]:
    """Return the first 13 digits of the quotients, and then twelve at a time, with zeros after the last one."""
    reciprocals, rests = 1 / divisors, dividends
    # 2 / 3 to 15 digits gives the steps 6666666666666 and 660000000000. A step's *unit* is the value of its last wanted
    # digit, here 1 and 10**10. Rounding adds the unit to the last step, which becomes 670000000000.
    steps, units = [], []
    # ``done`` counts the digits of the earlier steps and the extra digit of the first one.
    for done in range(1, int(np.max(digits)), _STEP_DIGITS):
        wanted = np.clip(digits - done, 0, _STEP_DIGITS)
        # A smaller dividend is scaled by ten more, so that its quotient does not begin with a zero.
        factors = _POWERS.take(wanted + (dividends < divisors) if done == 1 else wanted)
        # Subtracting 0.01 outweighs the rounding errors, so the estimate is right or one too small.
        found = (rests * reciprocals * factors - 0.01).astype(np.int64)
        # The products overflow, but their difference is less than two divisors and therefore exact.
        rests = rests * factors - found * divisors
        is_too_small = rests >= divisors
        rests -= divisors * is_too_small
        units.append(_POWERS.take(_STEP_DIGITS - wanted))
        steps.append((found + is_too_small) * units[-1])
    # Round up if the rest is at least half the divisor, and carry from the last step back to the second. A row that
    # wants no digit of a step has the unit 10¹² there, and so passes its carry on to the step before.
    carried = 2 * rests >= divisors
    for step, unit in zip(steps[:0:-1], units[:0:-1], strict=True):
        step += carried * unit
        carried = step >= _STEP_BASE
        step -= carried * _STEP_BASE
    steps[0] += carried
    return steps


def _write_sortable(steps: list[Any], signs: Any, exponents: Any, is_known: Any) -> pa.Array:
    """Write each number into a row of 4-byte words, and return views of those rows."""
    count, is_negative = len(signs), signs < 0
    has_negatives = is_negative.any()
    # A row has a word for the header and the first digit, three for each step, and one for the end marker.
    words: Any = np.empty((count, 3 * len(steps) + 2), np.uint32)
    first = steps[0] // _STEP_BASE
    steps[0] -= first * _STEP_BASE
    least = int(exponents.min())
    span = int(exponents.max()) - least + 1
    # The headers are looked up in a table of all exponents that occur, for each of the signs -1, 0 and 1.
    first_words = _spell_headers(least, span).take((signs + 1) * span + exponents - least)
    # The first word has the three bytes of the header and the first digit. A negative number has 9 minus each digit.
    first_digits = np.where(is_negative, 9 - first, first) if has_negatives else first
    words[:, 0] = first_words | (ord("0") + first_digits) << 24
    lengths: Any = np.full(count, HEADER_CHARS + 1, np.int16)
    column = 1
    for step in steps:
        high, upper = step // 10**8, step // 10**4
        for group in (high, upper - high * 10**4, step - upper * 10**4):
            # A string ends with its last digit other than 0.
            np.maximum(lengths, _count_group_digits().take(group) + np.int16(4 * column), out=lengths)
            written = np.where(is_negative, 9999 - group, group) if has_negatives else group
            words[:, column] = spell_groups().take(written)
            column += 1
    words[:, column] = 0
    lengths[signs == 0] = HEADER_CHARS
    if has_negatives:
        rows = np.flatnonzero(is_negative)
        words.view(np.uint8)[rows, lengths[rows]] = ord(NEGATIVE_END)
        lengths += is_negative
    return _view_rows(words, lengths, is_known)


def _spell_headers(least: int, span: int) -> Any:
    """Return the headers of ``span`` exponents as words: for negative numbers, for zero, and for positive ones."""
    codes = encode_headers(np.repeat((-1, 0, 1), span), np.tile(np.arange(least, least + span), 3))
    return codes[0] | codes[1] << 8 | codes[2] << 16


@functools.cache
def _count_group_digits() -> Any:
    """Return the length of each text from 0000 to 9999 without its trailing zeros. That of 0000 is far below zero."""
    groups = np.arange(10_000)
    # 1200 gives 2. The value for 0000 ensures that such a group never lengthens a string.
    return np.where(groups, (groups[:, None] % _POWERS[1:5] != 0).sum(axis=1), -(2**14)).astype(np.int16)


def _view_rows(words: Any, lengths: Any, is_valid: Any) -> pa.Array:
    """Return the first bytes of each row as an array of the type ``string_view``."""
    # A view has the length, the first four bytes, the number of the buffer and the offset in it.
    views: Any = np.zeros((len(words), 4), np.uint32)
    views[:, 0], views[:, 1], views[:, 3] = lengths, words[:, 0], np.arange(0, words.nbytes, words.strides[0])
    inline = np.flatnonzero(lengths <= _INLINE_BYTES_MAX)
    views[inline, 1:] = words[inline, :3] & _INLINE_MASKS.take(lengths[inline], axis=0)
    validity = None if is_valid.all() else pa.py_buffer(np.packbits(is_valid, bitorder="little"))
    return pa.Array.from_buffers(pa.string_view(), len(words), [validity, pa.py_buffer(views), pa.py_buffer(words)])
