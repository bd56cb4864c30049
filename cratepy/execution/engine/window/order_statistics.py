"""Finds the least or the n-th least value of each of many overlapping ranges of rows, without reading every range.

:mod:`.frame_functions` uses this for the minima, maxima and medians of window frames. The values are sorted once, and
each is then replaced by its *rank*, so that the rest works on integers: 30, 10, 40, 20 become 2, 0, 3, 1.

``Ranges`` are two arrays, with the start of each range and the position after its end. A frame consists of one range,
or of several if it has an EXCLUDE clause. ``check`` raises to cancel the work.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.search.order_codes import invert_order
from cratepy.functions.aggregate.aggregates import NATIVE_ORDER
from cratepy.functions.aggregate.frame_aggregates import Ranges, fold_frames
from cratepy.functions.aggregate.interval_arrays import to_interval_order
from cratepy.functions.kernel_utils import as_large_string
from cratepy.functions.scalar.comparison_keys import comparison_keys_of_array
from cratepy.storage.segment.row_order import find_order
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import FLOAT_KINDS, DataType, TypeKind
from cratepy.types.ordering import order_key


def sort_values(values: pa.Array, kind: DataType, *, is_descending: bool) -> np.ndarray:
    """Return the positions that sort the values in SQL's order. None may be NULL, and ties keep their order."""
    rows = np.arange(len(values))
    if len(values) < 2:
        return rows
    if kind.kind == TypeKind.INTERVAL:
        columns = to_interval_order(values)
    elif kind.kind in NATIVE_ORDER:
        columns = [comparison_keys_of_array(values, kind) if kind.kind in FLOAT_KINDS else as_large_string(values)]
    else:
        # Arrow cannot order this type as SQL does, so Python sorts it.
        keys = [order_key(value, kind) for value in from_arrow(values, kind)]
        return np.array(sorted(range(len(keys)), key=keys.__getitem__, reverse=is_descending))
    # For a descending order, the rows are reversed before and after the sort, which keeps ties in their order.
    step = -1 if is_descending else 1
    order = find_order([column.take(rows[::step]) for column in columns])
    # `find_order` returns None if the rows are sorted already.
    return rows if order is None else rows[::step].take(order)[::step]


def find_extremes(order: np.ndarray, ranges: list[Ranges], check: Callable[[], None]) -> np.ndarray:
    """Return the position in each frame that comes first in ``order``, or -1 for an empty frame."""
    # `fold_frames` takes the least rank in each range, from a table with one row. An empty range gets the rank
    # `len(order)`, which selects the appended -1.
    ranks = invert_order(order)[None]
    best = np.min([fold_frames(ranks, np.minimum, len(order), *bounds, check)[0] for bounds in ranges], axis=0)
    return np.asarray(np.append(order, -1).take(best))


def select_ranks(ranks: np.ndarray, frames: Ranges, wanted: np.ndarray, check: Callable[[], None]) -> np.ndarray:
    """Return the n-th least of each frame's ``ranks``. ``wanted`` has a column for each frame, and counts from 0.

    Each step settles one bit of all results. It moves the rows without that bit in front of the others, and follows
    each frame into the half that has its result (Claude and Navarro, "The Wavelet Matrix").

    For example, take the frame 2, 0, 3 and ``wanted`` 1. Only one rank lacks the bit 2, so the result has that bit, and
    is the least of 2 and 3.
    """
    starts, ends = frames
    found = np.zeros_like(wanted)
    for bit in reversed(range(len(ranks).bit_length())):
        check()
        is_low = ranks & (1 << bit) == 0
        low_before: np.ndarray = np.append(0, is_low.cumsum())
        first, last = low_before.take(starts), low_before.take(ends)
        low_count = last - first
        is_high = wanted >= low_count
        found = 2 * found + is_high
        wanted = wanted - is_high * low_count
        # The rows with the bit follow all those without it, of which there are ``low_before[-1]``.
        starts = np.where(is_high, low_before[-1] + starts - first, first)
        ends = np.where(is_high, low_before[-1] + ends - last, last)
        ranks = np.concatenate([ranks.compress(is_low), ranks.compress(~is_low)])
    return found
