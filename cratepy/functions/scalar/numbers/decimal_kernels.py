"""Builds the kernels of the functions of numerics from the operations of :mod:`cratepy.types.decimal_arrays`.

A kernel reads its Arrow arrays into *limbs* of eight digits, computes, and writes the result back. If many neighbouring
rows are equal, each such *run* is computed once: the rows 5, 5, 5, 7 are computed as 5, 7, and the results are repeated
three times and once.

A *kernel* computes a function for whole columns. A ``DecimalArray`` has a mask ``is_known``. Its *unknown* rows are
written as NULL, and ``leave_nulls`` hands those to the *row function*, which computes one row in Python. A numeric with
a known number of digits is an Arrow decimal, and any other is a string that sorts like the number. The module also
computes small powers and square roots. ``find_exponents`` gives the power of ten of a number's first digit (2 for
123.4), and ``count_places`` the place of its last digit other than 0 (1 for 12.5, and -2 for 300).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, leave_nulls, null_mask, to_mask, to_numbers, value_codes
from cratepy.functions.signatures import ArrowMaker
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import DataType, TypeKind, decimal_digits
from cratepy.types.decimal_arrays import (
    DecimalArray,
    add,
    count_places,
    divide,
    estimate,
    find_exponents,
    multiply,
    round_to,
    shift,
)
from cratepy.types.decimal_conversion import (
    ARRAY_ROWS_MIN,
    compute_in_slices,
    from_integers,
    read_floats,
    read_numerics,
    write_integers,
    write_numerics,
)
from cratepy.types.short_quotients import divide_short_numbers, read_short_numbers
from cratepy.types.string_arrays import take_string_views

#: A root is computed with so many further digits. More would cost time, and fewer would leave more ties undecided.
_GUARD_DIGITS: Final = 9
#: The digits of a square root that are certainly right in a double.
_ESTIMATED_DIGITS: Final = 14
#: A shorter array is computed in less time than it takes to look for runs of equal rows.
_RUN_SEARCH_ROWS_MIN: Final = 512


def numeric_kernel(
    compute: Callable[..., Any], otherwise: ArrowMaker | None = None, *, short: Callable[..., Any] | None = None
) -> ArrowMaker:
    """Return a kernel factory that uses ``compute`` if the first argument is a numeric, and else ``otherwise``.

    ``compute`` gets a DecimalArray for each numeric, and a NumPy array for each integer. It returns a DecimalArray,
    whose unknown rows are left to the row function. A division can have a faster form for ``short`` operands,
    which gets the Arrow arrays and returns sortable strings, or None.
    """

    def make(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
        if arguments[0].kind != TypeKind.NUMERIC:
            return None if otherwise is None else otherwise(arguments, result)

        def compute_slice(*arrays: pa.Array) -> pa.Array:
            # The short form returns strings, so it cannot serve a result that is an Arrow decimal.
            if short is None or decimal_digits(result) is not None:
                return compute_limbs(*arrays)
            found = short(*arrays)
            return compute_limbs(*arrays).cast(pa.string_view()) if found is None else found

        def compute_limbs(*arrays: pa.Array) -> pa.Array:
            operands: Iterator[Any] = (
                _read_runs(array) if kind.kind == TypeKind.NUMERIC else to_numbers(array).astype(np.int64)
                for array, kind in zip(arrays, arguments, strict=True)
            )
            found, nulls = compute(*operands), null_mask(*arrays)
            found = found if nulls is None else found.only_where(~nulls)
            return write_integers(found) if result.is_integer else write_numerics(found, result)

        def kernel(*arrays: pa.Array) -> PartialResult | None:
            # So few rows are all left to the row function.
            if len(arrays[0]) < ARRAY_ROWS_MIN:
                return None
            if (runs := _find_runs(*arrays)) is None:
                return leave_nulls(compute_in_slices(compute_slice, *arrays), *arrays)
            firsts, lengths = runs
            found = compute_in_slices(compute_slice, *(_take(array, firsts) for array in arrays))
            # As views, the results of a run are equal in their bits too, so the next kernel finds the same runs.
            found = found.cast(arrow_type(result))
            run_of_row: np.ndarray = np.repeat(np.arange(len(firsts)), lengths)
            return leave_nulls(_take(found, run_of_row), *arrays)

        return kernel

    return make


def _find_runs(*arrays: pa.Array) -> tuple[np.ndarray, np.ndarray] | None:
    """Return the first row and the length of each run of equal rows, or None if that would not halve the work.

    A constant is one run, and ``avg(price) OVER (PARTITION BY shop)`` has one for each shop.
    """
    if (count := len(arrays[0])) < _RUN_SEARCH_ROWS_MIN:
        return None
    is_first = np.arange(count) == 0
    # The codes are cheap stand-ins, which are equal only for equal values. A run ends where any argument changes.
    for codes in map(value_codes, arrays):
        is_first[1:] |= ~to_mask(pc.equal(codes[1:], codes[:-1]))
        if 2 * np.count_nonzero(is_first) > count:
            return None
    firsts = np.flatnonzero(is_first)
    return firsts, np.diff(firsts, append=count)


def _read_runs(array: pa.Array) -> DecimalArray:
    """Read numerics, and parse each run of equal strings only once."""
    if array.type != pa.string_view() or (runs := _find_runs(array)) is None:
        return read_numerics(array)
    firsts, lengths = runs
    limbs, point, is_negative, is_known = read_numerics(take_string_views(array, firsts))
    return DecimalArray(limbs.repeat(lengths, axis=1), point, is_negative.repeat(lengths), is_known.repeat(lengths))


def _take(array: pa.Array, rows: np.ndarray) -> pa.Array:
    return take_string_views(array, rows) if array.type == pa.string_view() else array.take(rows)


def divide_short_to_digits(left: pa.Array, right: pa.Array, digits: int) -> pa.Array | None:
    """Divide decimals, and round half up to a number of significant digits. Return None unless all are short."""
    if (dividends := read_short_numbers(left)) is None or (divisors := read_short_numbers(right)) is None:
        return None
    return divide_short_numbers(dividends, divisors, digits)


def raise_to_small_powers(bases: DecimalArray, exponents: DecimalArray, digits: int) -> DecimalArray:
    """Raise to positive whole powers by repeated squaring. A result that may have more than ``digits`` is unknown."""
    # "counts" has the exponents as integers, and "lengths" the digits of each base. A power has at most their product
    # as digits. Unknown rows get the exponent 0, so that they cost nothing.
    counts = to_numbers(write_integers(exponents)).clip(0, digits + 1)
    lengths = np.maximum(find_exponents(bases), 0) + 1 + np.maximum(count_places(bases), 0)
    is_known = bases.is_known & (count_places(exponents) <= 0) & (counts > 0) & (counts * lengths <= digits)
    counts = counts * is_known
    found = from_integers(np.ones_like(counts), is_known)
    for bit in reversed(range(int(counts.max()).bit_length())):
        # From the highest bit down, square the result, and multiply it by the base where the bit is set.
        is_set = counts >> bit & 1
        # The factor is the base in the rows whose exponent has this bit, and 1 in the others.
        factors = add(multiply(bases, from_integers(is_set, is_known)), from_integers(1 - is_set, is_known))
        found = multiply(multiply(found, found), factors)
    return found


def find_square_roots(numbers: DecimalArray, digits: int) -> DecimalArray:
    """Return square roots that are rounded half up to a number of digits. That of a negative number is unknown."""
    roots = _estimate_roots(numbers, digits)
    return _round_roots(roots, digits - 1 - find_exponents(roots))


def find_square_roots_to_places(numbers: DecimalArray, places: Any) -> DecimalArray:
    """Return square roots that are rounded half up to a number of places for each row."""
    # A root has about half as many digits before the point as its number.
    return _round_roots(_estimate_roots(numbers, int((places + find_exponents(numbers) // 2).max()) + 1), places)


def _estimate_roots(numbers: DecimalArray, digits: int) -> DecimalArray:
    """Return square roots in which so many digits and the guard digits after them are right."""
    is_positive, is_known = numbers.signs > 0, numbers.is_known & (numbers.signs >= 0)
    # Start from the root of a double. Rows that are not positive use 1, to avoid dividing by zero, and end as 0.
    roots = read_floats(pa.array(np.where(is_positive, np.sqrt(estimate(numbers)), 1)))
    half = shift(from_integers(np.full(len(is_known), 5), is_known), -1)
    least_exponent = find_exponents(roots).min()
    # Each step of Newton's method, root = (root + number / root) / 2, nearly doubles the digits that are right. So the
    # precisions are planned backwards from the last one: 34 digits need steps to 24 and then 46 digits.
    steps = [digits + _GUARD_DIGITS + 3]
    while (fewer := steps[-1] // 2 + 1) > _ESTIMATED_DIGITS:
        steps.append(fewer)
    for right_digits in reversed(steps):
        quotients = divide(numbers, roots, right_digits - least_exponent)
        roots = multiply(add(roots, quotients), half)
    return roots.with_limbs(roots.limbs * is_positive, roots.point)


def _round_roots(roots: DecimalArray, places: Any) -> DecimalArray:
    """Round estimated roots. One that is too near a tie is unknown, because the error of the estimate could decide."""
    # For two places, 1.2349999999999 is such a root. Rounded after the guard digits, it is 1.235, which has exactly one
    # place more than is wanted.
    return round_to(roots, places).only_where(count_places(round_to(roots, places + _GUARD_DIGITS)) != places + 1)
