"""Computes and compares the min/max statistics of column chunks, which prove that a block cannot match or a result
cannot overflow.

A minimum or maximum is None if there is none (all NULL, lists). A float chunk with NaN has no maximum, because NaN
sorts above all numbers. Deleted rows count and long strings are cut to a prefix, so the range may be too wide but is
never too narrow. Strings compare by code point, which is the order of their UTF-8 bytes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.storage.operations import Bounds, ColumnRange, Scalar
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import is_fixed_width, view_numbers
from cratepy.types.temporal import TICKS_PER_DAY

#: The number of characters of a string that a minimum or maximum keeps.
TEXT_BOUND_CHARS: Final = 32
_LAST_BEFORE_SURROGATES: Final = 0xD7FF
_FIRST_AFTER_SURROGATES: Final = 0xE000


class BlockStatistics(msgspec.Struct, frozen=True, array_like=True):
    """The minimum, maximum, NULL count and row count of one column in one block."""

    minimum: Scalar
    maximum: Scalar
    null_count: int
    rows: int


def value_bounds(array: pa.Array) -> tuple[Scalar, Scalar]:
    """Return a lower and an upper bound of an array's non-NULL values, as SQL values.

    They are the exact minimum and maximum, except that long strings are shortened to looser bounds. Both are None if
    there are no values, or for types other than integers, floats, timestamps, dates, booleans and strings. The upper
    bound is also None if there is a NaN or no short string bound exists.

    Takes 15 to 50 µs for 64k numbers, and 1 ms for 64k strings.
    """
    arrow_type = array.type
    if array.null_count == len(array):
        return None, None
    if pa.types.is_floating(arrow_type):
        return _float_bounds(array)
    if is_fixed_width(arrow_type):
        # Arrow's kernel has a fixed overhead of 25 µs.
        values = view_numbers(array.drop_null() if array.null_count else array)
        factor = TICKS_PER_DAY if pa.types.is_date32(arrow_type) else 1
        return int(values.min()) * factor, int(values.max()) * factor
    if not (pa.types.is_boolean(arrow_type) or arrow_type == pa.string()):
        return None, None
    found = pc.min_max(array)
    minimum, maximum = found["min"].as_py(), found["max"].as_py()
    if isinstance(minimum, str):
        return minimum[:TEXT_BOUND_CHARS], _string_upper_bound(maximum)
    return minimum, maximum


def _float_bounds(array: pa.Array) -> tuple[Scalar, Scalar]:
    """Return the minimum and maximum of a float array.

    The maximum is None if there is a NaN, which sorts above all numbers. The minimum is None if all values are NaN.
    """
    values = view_numbers(array.drop_null() if array.null_count else array)
    # Ten times faster than Arrow's kernel. A NaN anywhere makes both NaN.
    minimum, maximum = float(values.min()), float(values.max())
    if minimum == minimum:
        return minimum, maximum
    numbers = values[~np.isnan(values)]
    return float(numbers.min()) if len(numbers) else None, None


def _string_upper_bound(text: str) -> str | None:
    """Return a short string that is greater than or equal to ``text``, or None if there is none."""
    if len(text) <= TEXT_BOUND_CHARS:
        return text
    kept = text[:TEXT_BOUND_CHARS]
    while kept:
        last = ord(kept[-1])
        if last < 0x10FFFF:
            return kept[:-1] + chr(_FIRST_AFTER_SURROGATES if last == _LAST_BEFORE_SURROGATES else last + 1)
        kept = kept[:-1]
    return None


def combine_bounds(blocks: Iterable[BlockStatistics | Bounds]) -> Bounds | None:
    """Combine the statistics of blocks or segments. Return None if one with values has no minimum or maximum."""
    minimum: Scalar = None
    maximum: Scalar = None
    nulls = rows = 0
    for block in blocks:
        nulls += block.null_count
        rows += block.rows
        if block.null_count == block.rows:
            continue
        if block.minimum is None or block.maximum is None:
            return None
        minimum = block.minimum if minimum is None else min(minimum, block.minimum)
        maximum = block.maximum if maximum is None else max(maximum, block.maximum)
    return Bounds(minimum, maximum, nulls, rows)


def may_match(block: BlockStatistics, wanted: ColumnRange) -> bool:
    """Return False if the statistics prove that no row of the block is in the range, otherwise True."""
    if wanted.alternatives and not any(may_match(block, alternative) for alternative in wanted.alternatives):
        return False
    if wanted.is_null is True:
        return block.null_count > 0
    if wanted.is_null is None and wanted.minimum is None and wanted.maximum is None:
        return True
    if block.null_count == block.rows:
        return False
    if block.minimum is None:
        # Earlier versions treated a NaN with the sign bit as the minimum, and wrote a maximum that does not cover it.
        return True
    try:
        if wanted.maximum is not None and block.minimum > wanted.maximum:  # type: ignore[operator]
            return False
        if wanted.minimum is not None and block.maximum is not None and block.maximum < wanted.minimum:  # type: ignore[operator]
            return False
        if 1 < len(wanted.values) <= limits.RANGE_ALTERNATIVES_MAX and block.maximum is not None:
            return any(block.minimum <= value <= block.maximum for value in wanted.values)  # type: ignore[operator]
    except TypeError:
        return True  # The value's type differs from the column's; leave it to the filter.
    return True
