"""Provides the small operations on NumPy arrays that the modules of this package share.

Lists of different lengths are kept as consecutive *runs* of one flat array. Runs with the lengths ``[2, 0, 1]`` have
the *offsets* ``[0, 2, 2, 3]``, and their elements have the *owners* ``[0, 0, 2]``.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
from numpy.typing import NDArray

from cratepy import limits

type Floats = NDArray[np.float64]
type Indexes = NDArray[np.int64]
type Mask = NDArray[np.bool_]


def to_offsets(lengths: Indexes) -> Indexes:
    """Return where each of consecutive runs with these lengths starts, followed by the end of the last."""
    offsets: np.ndarray = np.zeros(len(lengths) + 1, np.int64)
    np.add.accumulate(lengths, dtype=np.int64, out=offsets[1:])
    return offsets


def count_before(flags: Mask) -> Indexes:
    """Return how many flags are set before each position, including the position after the last."""
    return to_offsets(flags.astype(np.int64))


def owners_of(lengths: Indexes) -> Indexes:
    """Return the number of its run for each element of consecutive runs."""
    return np.repeat(np.arange(len(lengths)), lengths)


def expand_runs(starts: Indexes, lengths: Indexes) -> Indexes:
    """Return the indexes of all elements of the runs, one run after the other."""
    offsets = to_offsets(lengths)
    return np.arange(offsets.item(-1)) + (starts - offsets[:-1]).repeat(lengths)


def chunks(count: int, *, cells_each: int) -> Iterator[slice]:
    """Split rows or columns into chunks that are small enough for one round of work, but have at least one."""
    size = max(1, limits.PROMQL_CHUNK_CELLS // max(1, cells_each))
    return (slice(start, min(start + size, count)) for start in range(0, count, size))


def padded_groups(ids: Indexes, *, step_count: int) -> Iterator[tuple[Indexes, Indexes, slice]]:
    """Arrange the rows of groups in rectangles, so that many groups can be sorted or searched at once.

    ``ids`` has the group of each row. Yields groups of similar sizes, a matrix of their rows padded with -1, and the
    steps to work on. The ids ``[0, 1, 0, 1, 1]`` give the groups ``[0, 1]`` and the matrix ``[[0, 2, -1], [1, 3, 4]]``.
    """
    sizes = np.bincount(ids)
    starts, ordered = to_offsets(sizes), np.argsort(ids, kind="stable")
    # The class is the bit length of the size, so padding at most doubles a group.
    size_classes = np.frexp(sizes)[1]
    for size_class in np.bincount(size_classes[sizes > 0]).nonzero()[0]:
        similar = (size_classes == size_class).nonzero()[0]
        positions = np.arange(sizes[similar].max())
        for some in chunks(len(similar), cells_each=len(positions) * step_count):
            groups = similar[some]
            rows = ordered.take(starts[groups, None] + positions, mode="clip")
            rows[positions >= sizes[groups, None]] = -1
            for steps in chunks(step_count, cells_each=rows.size):
                yield groups, rows, steps


def pick(values: Floats, positions: Indexes) -> Floats:
    """Return one element of each row along the last axis. Positions outside a row take its nearest end."""
    within = np.minimum(np.maximum(positions, 0), values.shape[-1] - 1)
    return np.take_along_axis(values, within[..., None], axis=-1)[..., 0]


def quantiles(values: Floats, present: Mask, fractions: Floats) -> Floats:
    """Return a quantile of the present values along the last axis, interpolated between the two nearest.

    NaN counts as the smallest value. ``fractions`` is broadcast to the result.
    """
    is_nan = np.isnan(values) & present
    ordered = np.where(present, values, np.inf)
    ordered[is_nan] = -np.inf
    ordered.sort(axis=-1)
    last = present.sum(axis=-1) - 1
    rank = np.where((fractions >= 0) & (fractions <= 1), fractions, 0) * last
    lower = rank.astype(np.int64)
    weight = rank - lower
    result = pick(ordered, lower) * (1 - weight) + pick(ordered, np.minimum(lower + 1, last)) * weight
    # At an exact rank, an infinite neighbor with the weight 0 must not make the result NaN.
    result = np.where(weight == 0, pick(ordered, lower), result)
    result[lower < is_nan.sum(axis=-1)] = np.nan
    return outside_quantiles(result, fractions)


def outside_quantiles(result: Floats, fractions: Floats) -> Floats:
    """Replace the quantiles for fractions below 0, above 1 and NaN by -Inf, +Inf and NaN."""
    return np.where((fractions >= 0) & (fractions <= 1), result, fractions * np.inf)
