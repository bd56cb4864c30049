"""Computes an aggregate over each of many overlapping ranges of rows, as the frames of a moving window are.

The engine moves a frame by subtracting the rows that leave it. With floats that is wrong: a NaN, an infinity or the
rounding error of a large value stays in all later results. Here a result is made only of the values in its frame.

A table holds the partial aggregate of the 1, then 2, 4, 8 … rows from each position, and a frame merges one entry for
each bit of its size (``fold_frames``). The frame of the six rows 10 to 15 merges the entries for 10 to 13 and for 14 to
15. That takes O(rows × log(frame size)) time, and NumPy does all work on rows. Variances merge by the formula of Chan,
Golub and LeVeque ("Updating Formulae and a Pairwise Algorithm for Computing Sample Variances").
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import reduce
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.aggregate.moments import split_numbers
from cratepy.functions.aggregate.numeric_ranges import sum_numeric_ranges
from cratepy.functions.kernel_utils import null_mask, to_numbers
from cratepy.types.data_types import FLOAT_KINDS, DataType

#: For each row, the position of the first row of a range and the position after its last.
Ranges = tuple[np.ndarray, np.ndarray]
#: Partial aggregates: a column for each range of rows, and a row for each number that the aggregate keeps.
States = np.ndarray
#: Combines the states of earlier rows with those of the rows that follow them.
Merge = Callable[[States, States], States]

#: Aggregates over integers or booleans: their operator, and the value that it leaves unchanged.
BITWISE_AGGREGATES: Final[dict[str, tuple[Merge, int]]] = {
    "bit_and": (np.bitwise_and, -1),
    "bit_or": (np.bitwise_or, 0),
    "bit_xor": (np.bitwise_xor, 0),
    "bool_and": (np.bitwise_and, 1),
    "bool_or": (np.bitwise_or, 0),
}
#: Aggregates that take their arguments as doubles. Variances and covariances also take bigints.
FLOAT_AGGREGATES: Final = frozenset(
    {"sum", "avg", "geometric_mean", "variance", "var_samp", "stddev_pop", "stddev_samp"}
    | {"corr", "covar_pop", "covar_samp"}
)
#: Frames of up to this many rows are summed from left to right, which gives the same last digit as PostgreSQL.
_SEQUENTIAL_ROWS_MAX: Final = 16
#: Frames that are computed together, unless the frames are wider than that.
_CHUNK_FRAMES: Final = 32_768


def is_numpy_aggregate(function: str, result: DataType) -> bool:
    """Return True if this module computes the aggregate that has this result type."""
    return function in BITWISE_AGGREGATES or (function in FLOAT_AGGREGATES and result.kind in FLOAT_KINDS)


def aggregate_frames(
    function: str, arguments: Sequence[pa.Array], starts: np.ndarray, ends: np.ndarray, check: Callable[[], None]
) -> pa.Array:
    """Return the aggregate of the rows from each start up to its end, as doubles, numerics or bigints.

    The ends are exclusive. Rows with a NULL argument do not count, and a frame with too few rows gives NULL. ``check``
    is called between the steps, and raises to cancel the work.
    """
    if arguments[0].type == pa.string_view():
        return sum_numeric_ranges(arguments[0], starts, ends, is_average=function == "avg")
    step = max(_CHUNK_FRAMES, int((ends - starts).max(initial=0)))
    chunks = []
    for first in range(0, max(len(starts), 1), step):
        low, high = starts[first : first + step], ends[first : first + step]
        offset, end = (int(low.min()), int(high.max())) if len(low) else (0, 0)
        columns = [argument[offset:end] for argument in arguments]
        with np.errstate(all="ignore"):
            chunks.append(aggregate_ranges(function, columns, [(low - offset, high - offset)], check))
    return pa.concat_arrays(chunks)


def aggregate_ranges(
    function: str, arguments: Sequence[pa.Array], ranges: Sequence[Ranges], check: Callable[[], None]
) -> pa.Array:
    """Compute the aggregate for each row over the union of its ranges, which follow each other without overlap."""

    def fold(table: States, merge: Merge, neutral: float) -> States:
        return reduce(merge, (fold_frames(table, merge, neutral, *frame_range, check) for frame_range in ranges))

    nulls = null_mask(*arguments)
    is_present = np.ones(len(arguments[0]), bool) if nulls is None else ~nulls
    present_before: np.ndarray = np.append(0, is_present.cumsum())
    counts = reduce(np.add, (present_before[ends] - present_before[starts] for starts, ends in ranges))
    if function in BITWISE_AGGREGATES:
        merge, neutral = BITWISE_AGGREGATES[function]
        bits = np.where(is_present, to_numbers(arguments[0].cast(pa.int64())), neutral)
        return pa.array(fold(bits[None], merge, neutral)[0], mask=counts == 0)
    if function in ("sum", "avg", "geometric_mean"):
        terms = np.log(to_numbers(arguments[0]) + 0.0) if function == "geometric_mean" else to_numbers(arguments[0])
        # NULL becomes -0.0, the only float whose addition changes nothing: -0.0 + 0.0 would lose the sign.
        sums = reduce(np.add, (_sum(np.where(is_present, terms, -0.0), *frame_range, check) for frame_range in ranges))
        found = sums if function == "sum" else sums / counts if function == "avg" else np.exp(sums / counts)
        return pa.array(found, mask=counts == 0)
    moments = fold(_initial_moments(arguments, is_present), _merge_moments, 0)
    if function == "corr":
        squares_x, squares_y, products = moments[-3:]
        found = products / (np.sqrt(squares_x) * np.sqrt(squares_y))
        return pa.array(found, mask=(squares_x == 0) | (squares_y == 0))
    divisors = counts - function.endswith("_samp")
    found = moments[-1] / divisors
    return pa.array(np.sqrt(found) if function.startswith("stddev") else found, mask=divisors < 1)


def fold_frames(
    table: States, merge: Merge, neutral: float, starts: np.ndarray, ends: np.ndarray, check: Callable[[], None]
) -> States:
    """Return the partial aggregate of each frame: the rows from ``starts[i]`` to ``ends[i]``, exclusive.

    ``table`` holds those of single rows, ``merge`` combines two, and ``neutral`` fills empty frames. ``check`` raises
    to cancel the work.
    """
    states = np.full((len(table), len(starts)), neutral, table.dtype)
    sizes = ends - starts
    for bit in range(int(sizes.max(initial=0)).bit_length()):
        check()
        span = 1 << bit
        if bit:
            table = merge(table[:, : -span // 2], table[:, span // 2 :])
        frames = np.flatnonzero(sizes & span)
        # The lower bits have covered the end of the frame, and this one covers the rows before that.
        firsts = ends[frames] - (sizes[frames] & (2 * span - 1))
        states[:, frames] = merge(table.take(firsts, axis=1), states.take(frames, axis=1))
    return states


def _sum(terms: np.ndarray, starts: np.ndarray, ends: np.ndarray, check: Callable[[], None]) -> np.ndarray:
    """Return the sum of ``terms`` over each frame. Narrow frames are summed from left to right."""
    check()
    is_wide = ends - starts > _SEQUENTIAL_ROWS_MAX
    sums = np.empty(len(starts))
    sums[is_wide] = fold_frames(terms[None], np.add, -0.0, starts[is_wide], ends[is_wide], check)[0]
    firsts, sizes = starts[~is_wide], (ends - starts)[~is_wide]
    narrow = np.full(len(firsts), -0.0)
    for step in range(int(sizes.max(initial=0))):
        np.add(narrow, terms.take(firsts + step, mode="clip"), out=narrow, where=step < sizes)
    sums[~is_wide] = narrow
    return sums


def sum_growing_frames(terms: np.ndarray, starts: np.ndarray, ends: np.ndarray) -> np.ndarray:
    """Return the sums of frames that begin with their partition, added from left to right as in PostgreSQL."""
    firsts = starts[np.diff(starts, prepend=-1) != 0]
    sizes = np.diff(firsts, append=len(terms))
    totals: np.ndarray = np.append(terms, 0.0)
    # Long partitions are summed one by one, and short ones side by side, so neither loop exceeds √rows steps.
    is_long = sizes * sizes > len(terms)
    for first, end in zip(firsts[is_long].tolist(), (firsts + sizes)[is_long].tolist(), strict=True):
        totals[first:end].cumsum(out=totals[first:end])
    firsts, sizes = firsts[~is_long], sizes[~is_long]
    for step in range(1, int(sizes.max(initial=0))):
        firsts, sizes = firsts[sizes > step], sizes[sizes > step]
        totals[firsts + step] += totals[firsts + step - 1]
    return totals.take(ends - 1)


def _initial_moments(arguments: Sequence[pa.Array], is_present: np.ndarray) -> States:
    """Return each row's count, origins, offsets of means and products of deviations, for one or two variables."""
    parts = [split_numbers(np.where(is_present, to_numbers(argument), 0)) for argument in arguments]
    origins, offsets = map(np.stack, zip(*parts, strict=True))
    # The deviation of a value from itself is NaN if the value is not finite, and so is the result then.
    return np.vstack([is_present, origins, offsets, *_products(origins - origins, 1.0)])


def _merge_moments(left: States, right: States) -> States:
    """Merge two sets of moments with Chan's formula.

    For one variable, the four rows are the count, the origin, the offset and the sum of squared deviations. The mean is
    origin + offset, where the origin is one of the values, so that small differences between large values survive.
    """
    variables = 1 if len(left) == 4 else 2
    origins, offsets = slice(1, 1 + variables), slice(1 + variables, 1 + 2 * variables)
    merged: States = left + right
    right_share = right[0] / np.maximum(merged[0], 1)
    has_left_rows = left[0] > 0
    chosen_origins = np.where(has_left_rows, left[origins], right[origins])
    merged[origins] = chosen_origins
    distances = (right[origins] - merged[origins]) + (right[offsets] - left[offsets])
    merged[offsets] = left[offsets] + distances * right_share
    merged[offsets.stop :] += _products(distances, left[0] * right_share)
    return merged


def _products(deviations: np.ndarray, weight: np.ndarray | float) -> list[np.ndarray]:
    """Return x² for one variable, and x², y² and xy for two, each multiplied by ``weight``.

    The weight comes first in each product, so that a weight of 0 cannot overflow.
    """
    pairs = ((0, 0),) if len(deviations) == 1 else ((0, 0), (1, 1), (0, 1))
    return [weight * deviations[first] * deviations[second] for first, second in pairs]
