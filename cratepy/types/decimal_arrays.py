"""Computes exactly with many decimal numbers at once, in NumPy.

Arrow's decimals end at 76 digits, round a quotient by their own rule, and fail for a whole array if one value does not
fit. Here a number is a sign and a column of *limbs*, each of which holds eight digits. The numbers of an array share
the position of their point, so that the methods taught at school work on whole rows of limbs::

                   12.5   300000000.25
    limbs[0]   50000000       25000000      the digits after the point, because ``point`` is 1
    limbs[1]         12              0
    limbs[2]          0              3

Nothing here raises an error. A number that is NULL, too long or undefined is *unknown*, and so is every result that is
computed from it. :mod:`cratepy.types.decimal_conversion` converts from and to Arrow.

A fixed scale for quotients would let Arrow compute them, but would change stored results, and would match neither
PostgreSQL nor CrateDB.
"""

from __future__ import annotations

import decimal
from typing import Any, Final, NamedTuple

import numpy as np

#: With eight digits, 900 products of two limbs can be added in 64 bits.
LIMB_DIGITS: Final = 8
LIMB_BASE: Final[int] = 10**LIMB_DIGITS
_POWERS: Final[Any] = 10 ** np.arange(LIMB_DIGITS + 1)
#: The powers from 10 to 10**7 as a column, for counting the digits or the trailing zeros of many limbs at once.
_INNER_POWERS: Final[Any] = _POWERS[1:-1, None].astype(np.uint32)
#: The leading limbs of a divisor are joined up to this value, whose product with a limb fits in 64 bits.
_LAST_LIMB_MAX: Final = 900 * LIMB_BASE
#: This factor outweighs the rounding errors of an estimate in doubles, but changes a limb by far less than one.
_UNDERESTIMATE: Final = 1 - 1e-13


class DecimalArray(NamedTuple):
    """Decimal numbers with a common point. The limbs of an unknown number are valid, but have no meaning."""

    #: The magnitudes as 64-bit integers, with a column for each number and the least significant limb first.
    limbs: Any
    #: The number of limbs after the point. It may be negative, or more than there are limbs.
    point: int
    #: Zero may have either sign.
    is_negative: Any
    is_known: Any

    def only_where(self, is_known: Any) -> DecimalArray:
        """Return these numbers, of which those outside a mask are unknown."""
        return self._replace(is_known=self.is_known & is_known)

    def with_limbs(self, limbs: Any, point: int) -> DecimalArray:
        """Return numbers with these signs and other magnitudes, without the outer limbs that are zero in all."""
        used = np.flatnonzero(limbs.any(axis=1))
        if not len(used):
            return self._replace(limbs=np.zeros((1, limbs.shape[1]), np.int64), point=0)
        return self._replace(limbs=limbs[used[0] : used[-1] + 1], point=point - int(used[0]))

    @property
    def whole_limbs(self) -> int:
        """The number of limbs before the point, which is negative if all numbers are tiny."""
        return len(self.limbs) - self.point

    @property
    def signs(self) -> Any:
        """The sign of each number: -1, 0 or 1."""
        return self.limbs.any(axis=0) * (1 - 2 * self.is_negative)


def count_limbs(digits: Any) -> int:
    """Return the number of limbs that hold this many digits."""
    return -(-int(digits) // LIMB_DIGITS)


def align(numbers: DecimalArray, *, point: int, whole_limbs: int) -> Any:
    """Return a copy of the limbs with exactly so many after and before the point, by cutting or adding zeros."""
    limbs = np.zeros((point + whole_limbs, numbers.limbs.shape[1]), np.int64)
    moved = point - numbers.point
    start, end = max(moved, 0), min(moved + len(numbers.limbs), len(limbs))
    if start < end:
        limbs[start:end] = numbers.limbs[start - moved : end - moved]
    return limbs


def carry(limbs: Any, base: int = LIMB_BASE) -> Any:
    """Bring all limbs but the last between zero and the base, in place. The last one gets the number's sign."""
    for index in range(len(limbs) - 1):
        excess = limbs[index] // base
        limbs[index + 1] += excess
        limbs[index] -= excess * base
    return limbs


def find_exponents(numbers: DecimalArray) -> Any:
    """Return the power of ten of each number's first digit, such as 2 for 123.4. It is 0 for zero."""
    index, limb = _find_outer_limb(numbers, is_leading=True)
    digits = (limb >= _INNER_POWERS).sum(axis=0, dtype=np.int8)
    return ((index - numbers.point) * LIMB_DIGITS + digits) * (limb != 0)


def count_places(numbers: DecimalArray) -> Any:
    """Return the place of each number's last digit other than 0, such as 1 for 12.5 and -2 for 300, or 0 for zero."""
    index, limb = _find_outer_limb(numbers, is_leading=False)
    zeros = (limb // _INNER_POWERS * _INNER_POWERS == limb).sum(axis=0, dtype=np.int8)
    return ((numbers.point - index) * LIMB_DIGITS - zeros) * (limb != 0)


def find_leading_groups(numbers: DecimalArray) -> tuple[Any, Any]:
    """Return the position and the value of each number's first group of four digits that is not zero."""
    index, limb = _find_outer_limb(numbers, is_leading=True)
    upper = limb // 10_000
    return (2 * (index - numbers.point) + (upper > 0)) * (limb != 0), np.where(upper > 0, upper, limb)


def _find_outer_limb(numbers: DecimalArray, *, is_leading: bool) -> tuple[Any, Any]:
    """Return the index and the value of each number's most or least significant limb that is not zero."""
    size, count = numbers.limbs.shape
    # The limbs are ranked towards the wanted end, and the highest rank of a limb that is not zero wins.
    ranks = np.arange(size, dtype=np.int16)[:: 1 if is_leading else -1, None]
    best = ((numbers.limbs != 0) * ranks).max(axis=0).astype(np.int64)
    index = best if is_leading else size - 1 - best
    return index, numbers.limbs.take(index * count + np.arange(count)).astype(np.uint32)


def negate(numbers: DecimalArray) -> DecimalArray:
    return numbers._replace(is_negative=~numbers.is_negative)


def drop_signs(numbers: DecimalArray) -> DecimalArray:
    return numbers._replace(is_negative=np.zeros_like(numbers.is_negative))


def shift(numbers: DecimalArray, digits: int) -> DecimalArray:
    """Multiply by ten to the power of ``digits``."""
    moved, rest = divmod(digits, LIMB_DIGITS)
    limbs = numbers.limbs
    if rest:
        limbs = carry(align(numbers, point=numbers.point, whole_limbs=numbers.whole_limbs + 1) * 10**rest)
    return numbers.with_limbs(limbs, numbers.point - moved)


def add(left: DecimalArray, right: DecimalArray) -> DecimalArray:
    point, whole_limbs = max(left.point, right.point), max(left.whole_limbs, right.whole_limbs) + 1
    first, second = (align(side, point=point, whole_limbs=whole_limbs) for side in (left, right))
    # The magnitudes are added if the signs agree, and otherwise subtracted. A negative result has the other sign.
    factors = 1 - 2 * (left.is_negative ^ right.is_negative)
    limbs = carry(first + second * factors)
    changes_sign = limbs[-1] < 0
    if changes_sign.any():
        limbs = carry(limbs * (1 - 2 * changes_sign))
    sums = left._replace(is_negative=left.is_negative ^ changes_sign).only_where(right.is_known)
    return sums.with_limbs(limbs, point)


def subtract(left: DecimalArray, right: DecimalArray) -> DecimalArray:
    return add(left, negate(right))


def multiply(left: DecimalArray, right: DecimalArray) -> DecimalArray:
    limbs: Any = np.zeros((len(left.limbs) + len(right.limbs), len(left.is_known)), np.int64)
    for index, limb in enumerate(right.limbs):
        limbs[index : index + len(left.limbs)] += left.limbs * limb
    return _multiply_signs(left, right).with_limbs(carry(limbs), left.point + right.point)


def _multiply_signs(left: DecimalArray, right: DecimalArray) -> DecimalArray:
    return left._replace(is_negative=left.is_negative ^ right.is_negative).only_where(right.is_known)


def round_to(numbers: DecimalArray, places: Any, mode: str = decimal.ROUND_HALF_UP) -> DecimalArray:
    """Round to a number of places after the point, or to a number of them for each row.

    The mode is ROUND_HALF_UP or ROUND_DOWN, or for zero places also ROUND_FLOOR or ROUND_CEILING.
    """
    dropped = numbers.point * LIMB_DIGITS - places
    if np.all(dropped <= 0):
        return numbers
    limbs = align(numbers, point=numbers.point, whole_limbs=max(numbers.whole_limbs, 0) + 1)
    # The limbs from ``first`` up to ``end`` lose digits in some row. Those below them are dropped in all rows.
    first, end = max(count_limbs(np.min(dropped)) - 1, 0), count_limbs(np.max(dropped))
    first = min(first, len(limbs) - 1) if mode in (decimal.ROUND_HALF_UP, decimal.ROUND_DOWN) else 0
    kept, cut = limbs[first:], limbs[first:end]
    # Each limb that is cut becomes a multiple of its unit, after an addition that makes this the wanted rounding.
    digits = dropped - LIMB_DIGITS * np.arange(first, first + len(cut))[:, None]
    units = _POWERS.take(digits, mode="clip")
    if mode == decimal.ROUND_HALF_UP:
        # Half a unit is added only in the limb that has the first dropped digit.
        cut += (units >> 1) * (digits <= LIMB_DIGITS)
    elif mode != decimal.ROUND_DOWN:
        # ROUND_FLOOR rounds the magnitude of a negative number up, and ROUND_CEILING that of a positive one.
        cut += (units - 1) * (numbers.is_negative == (mode == decimal.ROUND_FLOOR))
    carry(kept)
    cut[:] = (cut / units).astype(np.int64) * units  # Doubles divide faster, and exactly enough for eight digits.
    return numbers.with_limbs(kept, numbers.point - first)


def divide(left: DecimalArray, right: DecimalArray, places: int = 0) -> DecimalArray:
    """Divide, and cut the quotient after the limb that holds so many places. A division by zero is unknown."""
    point = count_limbs(places)
    dividend_point = point + right.point
    dividend = align(left, point=dividend_point, whole_limbs=max(left.whole_limbs, 1 - dividend_point))
    divisor = right.limbs.copy()
    is_zero = ~divisor.any(axis=0)
    divisor[0] += is_zero  # Divide by one instead, since the result is unknown anyway.
    # Joining small leading limbs leaves fewer limbs for each step of the division.
    while len(divisor) > 1 and divisor[-1].max() < _LAST_LIMB_MAX // LIMB_BASE:
        divisor[-2] += divisor[-1] * LIMB_BASE
        divisor = divisor[:-1]
    return _multiply_signs(left, right).only_where(~is_zero).with_limbs(_divide_limbs(dividend, divisor), point)


def _divide_limbs(dividend: Any, divisor: Any) -> Any:
    """Divide limbs by limbs. The last limb of the divisor may exceed the base.

    Each limb of the quotient is estimated in doubles, and may be one too small. The next limb then exceeds the base and
    makes up for it, so only the last one needs a correction.
    """
    rest, quotient = np.vstack([dividend, np.zeros_like(divisor)]), np.empty_like(dividend)
    reciprocal = _UNDERESTIMATE / _estimate(divisor)
    for index in reversed(range(len(dividend))):
        window = rest[index : index + len(divisor)]
        window[-1] += rest[index + len(divisor)] * LIMB_BASE
        quotient[index] = _estimate(window) * reciprocal
        window -= divisor * quotient[index]
        carry(window)
    # Add one if the divisor still fits into the remainder.
    quotient[0] += carry(rest[: len(divisor)] - divisor)[-1] >= 0
    return carry(quotient)


def _estimate(limbs: Any) -> Any:
    """Return the integers that limbs spell as doubles, which hold up to 38 limbs."""
    found = limbs[-1].astype(np.float64)
    for limb in limbs[-2::-1]:
        found *= LIMB_BASE
        found += limb
    return found


def estimate(numbers: DecimalArray) -> Any:
    """Return the magnitudes as doubles, of which about 15 digits are right."""
    return _estimate(numbers.limbs) * float(LIMB_BASE) ** -numbers.point


def divide_to_digits(left: DecimalArray, right: DecimalArray, digits: int) -> DecimalArray:
    """Divide, and round half up to a number of significant digits."""
    # Enough places are computed that even the smallest quotient has a digit to round by.
    quotient = divide(left, right, digits + 1 - (find_exponents(left) - find_exponents(right)).min())
    return round_to(quotient, digits - 1 - find_exponents(quotient))


def find_remainders(left: DecimalArray, right: DecimalArray) -> DecimalArray:
    """Return the remainders of a division, which have the sign of the dividend."""
    return subtract(left, multiply(divide(left, right), right))
