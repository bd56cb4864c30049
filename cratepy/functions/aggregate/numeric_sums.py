"""Splits numerics of unknown size into decimals that the engine can add up, and joins their sums.

Such a numeric is a string in Arrow. Its *head* is the number up to the 16th place, and its *tail* is the next 64 places
as an integer. Each has at most 64 digits, so a decimal of 76 holds the sum of 10¹² of them. The rare numbers that are
longer have neither, and the engine collects them in a list. A sum therefore needs no memory for its ordinary values,
and works in groups and in windows alike.

For example, 1.00000000000000002 has the head 1, and its tail is a 2 followed by 63 zeros.

``read_numerics`` gives an array of *limbs*, which are groups of eight digits (:mod:`cratepy.types.decimal_arrays`).
``align`` cuts out the limbs from ``whole_limbs`` before the decimal point to ``point`` after it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import pyarrow as pa

from cratepy.functions.kernel_utils import to_numbers
from cratepy.model.plan.expressions import Call, Expression, Literal
from cratepy.model.plan.walk import disjunction
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import DECIMAL256_DIGITS_MAX, arrow_type, from_arrow, to_arrow
from cratepy.types.data_types import BOOLEAN, INTEGER, NUMERIC, bounded_numeric
from cratepy.types.decimal_arrays import add, align, count_limbs, shift
from cratepy.types.decimal_conversion import (
    ARRAY_PLACES_MAX,
    ARRAY_WHOLE_DIGITS_MAX,
    compute_in_slices,
    read_numerics,
    write_numerics,
)
from cratepy.types.values import exact_sum, numeric_text

#: With the 48 digits that an array holds before the point, and its 80 places, head and tail get 64 digits each.
_HEAD_PLACES: Final = 16
_HEAD: Final = bounded_numeric(DECIMAL256_DIGITS_MAX, _HEAD_PLACES)
_TAIL: Final = bounded_numeric(DECIMAL256_DIGITS_MAX, 0)
PARTS: Final = pa.struct({"head": arrow_type(_HEAD), "tail": arrow_type(_TAIL)})


def build_length_test(value: Expression) -> Expression:
    """Return the condition that a numeric is too long to have a head and a tail."""
    limit, places = 10**ARRAY_WHOLE_DIGITS_MAX, Call("min_scale", (value,), INTEGER)
    return disjunction(
        [
            Call("op_>=", (value, Literal(str(limit), NUMERIC)), BOOLEAN),
            Call("op_<=", (value, Literal(str(-limit), NUMERIC)), BOOLEAN),
            Call("op_>", (places, Literal(ARRAY_PLACES_MAX, INTEGER)), BOOLEAN),
        ]
    )


def split_numerics(numerics: pa.Array) -> pa.Array:
    """Return the head and the tail of each numeric, which are NULL if it is too long."""
    return compute_in_slices(_split_slice, numerics) if len(numerics) else pa.nulls(0, PARTS)


def _split_slice(numerics: pa.Array) -> pa.Array:
    numbers, point = read_numerics(numerics), count_limbs(_HEAD_PLACES)
    heads = numbers.with_limbs(align(numbers, point=point, whole_limbs=numbers.whole_limbs), point)
    # A negative ``whole_limbs`` also skips the head's places. The point 0 makes an integer of the remaining limbs.
    tails = numbers.with_limbs(align(numbers, point=count_limbs(ARRAY_PLACES_MAX), whole_limbs=-point), 0)
    return pa.StructArray.from_arrays([write_numerics(heads, _HEAD), write_numerics(tails, _TAIL)], fields=list(PARTS))


def join_sums(
    add_lists: Callable[[pa.Array], pa.Array], heads: pa.Array, tails: pa.Array, long_numbers: pa.Array
) -> pa.Array:
    """Return each group's sum, given the sums of its heads and its tails, and the list of its other numbers.

    ``add_lists`` returns the sums of such lists.
    """
    if not len(heads):
        return pa.nulls(0, arrow_type(NUMERIC))
    sums = compute_in_slices(_add_tails, heads, tails)
    has_long = pa.array(to_numbers(pc.list_value_length(long_numbers)) > 0)
    if has_long.true_count:
        short_sums = sums.filter(has_long)
        long_sums = add_lists(long_numbers.filter(has_long))
        pairs = zip(from_arrow(short_sums, NUMERIC), from_arrow(long_sums, NUMERIC), strict=True)
        # The short sum is NULL if a group has only long numbers.
        totals = [numeric_text(exact_sum([short or 0, long])) for short, long in pairs]
        sums = pc.replace_with_mask(sums, has_long, to_arrow(totals, NUMERIC, for_storage=True))
    return sums.cast(arrow_type(NUMERIC))


def _add_tails(heads: pa.Array, tails: pa.Array) -> pa.Array:
    """Return head + tail / 10**80 for each pair, which moves the tail back to its places."""
    return write_numerics(add(read_numerics(heads), shift(read_numerics(tails), -ARRAY_PLACES_MAX)), NUMERIC)
