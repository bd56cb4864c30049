"""Finds the partitions, peers, ranks and frames of rows that are sorted by PARTITION BY and then ORDER BY.

*Peers* are rows of a partition that tie in ORDER BY. Each step is a few array operations for all partitions.

For the rows (a, 1), (a, 1), (a, 5), (b, 2), the partitions start at the rows 0, 0, 0, 3, and the peers at 0, 0, 2, 3.
``rank()`` is their difference plus one: 1, 1, 3, 1.

The evaluator of window functions builds a :class:`Layout` from the keys, which ``number_runs`` has turned into
integers, and then calls ``rank_rows`` or ``find_frames``.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property

import numpy as np
import pyarrow as pa

from cratepy.functions.aggregate.frame_aggregates import Ranges
from cratepy.functions.kernel_utils import as_large_string, to_mask, to_numbers
from cratepy.model.plan.expressions import Window
from cratepy.types import lazy_compute as pc

#: The distances from a row to both ends of its frame. They are negative before the row, and None if unbounded.
Distances = tuple[int | None, int | None]


class _Runs:
    """The runs of sorted rows that are equal in some columns: the partitions, or the peers."""

    def __init__(self, columns: Sequence[np.ndarray], count: int) -> None:
        changes: np.ndarray = np.zeros(count + 1, bool)
        changes[0] = changes[-1] = True
        for column in columns:
            changes[1:-1] |= column[1:] != column[:-1]
        (edges,) = changes.nonzero()
        #: The first row of each run, and its number of rows.
        self.firsts, self.sizes = edges[:-1], edges[1:] - edges[:-1]
        #: For each row, the first row of its run and the row after its last.
        self.starts, self.ends = self.firsts.repeat(self.sizes), edges[1:].repeat(self.sizes)

    @cached_property
    def numbers(self) -> np.ndarray:
        """Return the number of each row's run."""
        return np.arange(len(self.firsts)).repeat(self.sizes)


class Layout:
    """The partitions and peers of at least one sorted row."""

    def __init__(self, partition: Sequence[np.ndarray], order: Sequence[np.ndarray], count: int) -> None:
        self._partition, self.order = partition, order
        self.positions = np.arange(count)
        self.partitions = _Runs(partition, count)

    @cached_property
    def peers(self) -> _Runs:
        return _Runs([*self._partition, *self.order], len(self.positions))


def spans_partition(window: Window) -> bool:
    """Return True if the frame of every row is its whole partition."""
    if window.frame is None:
        return not window.order_by
    return window.frame.start.kind == "unbounded_preceding" and window.frame.end.kind == "unbounded_following"


def rank_rows(name: str, layout: Layout) -> np.ndarray:
    """Compute one of the functions that depend only on a row's position in its partition."""
    starts, ends = layout.partitions.starts, layout.partitions.ends
    ranks: np.ndarray
    match name:
        case "row_number":
            ranks = layout.positions - starts + 1
        case "rank":
            ranks = layout.peers.starts - starts + 1
        case "dense_rank":
            ranks = layout.peers.numbers - layout.peers.numbers.take(starts) + 1
        case "percent_rank":
            ranks = (layout.peers.starts - starts) / np.maximum(ends - starts - 1, 1)
        case _:
            assert name == "cume_dist"
            ranks = (layout.peers.ends - starts) / (ends - starts)
    return ranks


def number_runs(key: pa.Array) -> np.ndarray:
    """Return numbers that change wherever a comparison key differs from that of the row before."""
    # Floats are compared by their bits, so that NaN equals NaN.
    key = key.view(f"int{key.type.bit_width}") if pa.types.is_floating(key.type) else as_large_string(key)
    if pa.types.is_integer(key.type) and not key.null_count:
        return to_numbers(key)
    changes = to_mask(pc.not_equal(key[1:], key[:-1])) | np.diff(to_mask(key.is_null()))
    return np.append(0, changes.cumsum())


def find_frames(layout: Layout, call: Window, distances: Distances, order: Sequence[pa.Array]) -> Ranges:
    """Return the first row of each row's frame, and the row after its last. ``order`` has the keys of ORDER BY."""
    unit, partitions = call.frame.unit if call.frame else "range", layout.partitions

    def find(distance: int | None, *, is_end: bool) -> np.ndarray:
        if distance is None:
            return partitions.ends if is_end else partitions.starts
        if unit == "rows":
            # An end is exclusive, so `is_end` adds 1.
            return layout.positions + (distance + is_end)
        peers = layout.peers.ends if is_end else layout.peers.starts
        # Under RANGE and GROUPS, CURRENT ROW includes its peers.
        if not distance:
            return peers
        if unit == "groups":
            edges: np.ndarray = np.append(layout.peers.firsts, len(peers))
            return edges.take(layout.peers.numbers + (distance + is_end), mode="clip")
        # The unit is RANGE, so the distance is one between values of the key. The frame of a NULL ends at its peers.
        line = _line_up(layout, order[0], abs(distance) + 1, is_descending=call.order_by[0].is_descending)
        found = line.searchsorted(line + distance, "right" if is_end else "left")
        return np.where(to_mask(order[0].is_null()), peers, found)

    starts = find(distances[0], is_end=False).clip(partitions.starts, partitions.ends)
    return starts, find(distances[1], is_end=True).clip(starts, partitions.ends)


def _line_up(layout: Layout, key: pa.Array, far: int, *, is_descending: bool) -> np.ndarray:
    """Place all rows on one ascending line, which keeps those distances between keys that are less than ``far``.

    Partitions are far from each other, and so are NULL and the other keys. If ``far`` is 3, a partition with the keys
    1, 2, 50 and another with the key 3 become 0, 1, 4, 7.
    """
    signed: np.ndarray = to_numbers(key.view(pa.int32()) if key.type == pa.date32() else key).astype(np.int64)
    numbers: np.ndarray = signed.view(np.uint64)  # The difference of two signed numbers could overflow.
    # Inverting the bits reverses the order, which makes the gaps of a descending key positive.
    gaps = np.minimum(np.diff(~numbers if is_descending else numbers), np.uint64(far)).astype(np.int64)
    gaps[layout.partitions.firsts[1:] - 1] = far
    gaps[np.diff(to_mask(key.is_null()))] = far
    # A longer line is computed with the unbounded integers of Python.
    fits_int64 = gaps.sum(dtype=float) < 2**62
    return np.append(0, gaps.cumsum(dtype=np.int64 if fits_int64 else object))
