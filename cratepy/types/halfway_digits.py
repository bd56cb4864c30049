"""Finds the floats to which PostgreSQL gives more digits than Python and Java do.

10²³ lies exactly halfway between two doubles. A parser rounds it to the even one, so Python prints that double as
``1e+23``. PostgreSQL does not rely on how a parser breaks ties, and prints ``9.999999999999999e+22``.

A float is ``mantissa × 2**shift``, so the halfway points beside it are ``(2 × mantissa ± 1) × 2**(shift - 1)``. Let
``10**zeros`` be the first power of ten above the gap between two floats. A halfway point is shorter than every nearer
number if it is a multiple of that power, which needs ``5**zeros`` to divide its odd factor. One more digit is then
enough to get away from it.
"""

from __future__ import annotations

import math
from typing import Final

import numpy as np

#: With a smaller shift, the halfway points are odd or fractional. With a larger one, ``5**zeros`` exceeds 2**54.
_SHIFTS: Final = range(2, 77)
_ZEROS: Final = [len(str(2**shift)) for shift in range(_SHIFTS.stop)]
#: The distance from a float to its halfway points, in units of the additional digit.
_STEPS: Final = [round(2 ** (shift - 1) / 10 ** (zeros - 1)) for shift, zeros in enumerate(_ZEROS)]
_REAL_BITS: Final = 24
_DOUBLE_BITS: Final = 53


def find_longer_text(value: float, *, is_single: bool) -> str | None:
    """Return a finite float like ``9999999999999999e7`` if a halfway point is shorter than that, and otherwise None."""
    bits = _REAL_BITS if is_single else _DOUBLE_BITS
    fraction, exponent = math.frexp(np.float32(value) if is_single else value)
    shift = exponent - bits
    if shift not in _SHIFTS:
        return None
    zeros = _ZEROS[shift]
    for side in (-1, 1):
        quotient, remainder = divmod(2 * int(math.ldexp(fraction, bits)) + side, 5**zeros)
        if remainder == 0:
            return f"{10 * (quotient << (shift - 1 - zeros)) - side * _STEPS[shift]}e{zeros - 1}"
    return None


def find_longer_digits(numbers: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Do the same for an array. Return the ascending positions of such floats, their digits and their exponents.

    The digits are integers without a sign.
    """
    bits = _REAL_BITS if numbers.dtype == np.float32 else _DOUBLE_BITS
    sizes = np.abs(numbers)
    with np.errstate(invalid="ignore"):
        rows = np.flatnonzero((sizes >= 2.0 ** (bits + _SHIFTS.start - 1)) & (sizes < 2.0 ** (bits + _SHIFTS.stop - 1)))
    fractions, exponents = np.frexp(sizes[rows])
    shifts = exponents - bits
    zeros = np.take(_ZEROS, shifts)
    divisors = 5**zeros
    doubled = 2 * np.ldexp(fractions, bits).astype(np.int64)
    sides = np.where(doubled % divisors == 1, -1, 1)
    quotients, remainders = np.divmod(doubled + sides, divisors)
    digits = 10 * (quotients << (shifts - 1 - zeros)) - sides * np.take(_STEPS, shifts)
    is_longer = remainders == 0
    return rows[is_longer], digits[is_longer], zeros[is_longer] - 1
