"""Describes the candidates of a batch of rows as runs of positions, which take no memory for each pair.

A join has sorted its right rows, and a *position* is an index in that order. The *candidates* of a left row are the
right rows that may match it. If left row 0 has the positions 3, 4 and 5, and left row 2 has position 8, that is
``Runs(rows=[0, 2], starts=[3, 8], ends=[6, 9])``.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import numpy as np

from cratepy.runtime.abandonment import end_if_abandoned

#: The pairs that a kernel tests at a time. This bounds their memory, and the time between two checks for cancellation.
TESTED_PAIRS_MAX: Final = 32_768


class Runs(NamedTuple):
    """Each run pairs one of the ``rows``, which ascend, with the positions from its start to before its end."""

    rows: np.ndarray
    starts: np.ndarray
    ends: np.ndarray

    def select(self, chosen: np.ndarray) -> Runs:
        """Return the runs that a mask or a list of indexes selects."""
        return Runs(self.rows[chosen], self.starts[chosen], self.ends[chosen])

    def drop_empty(self) -> Runs:
        has_rows = self.starts < self.ends
        return self if has_rows.all() else self.select(has_rows.nonzero()[0])

    def list_pairs(self) -> Iterator[tuple[np.ndarray, np.ndarray]]:
        """Yield the index of the run and the position of every pair, in order and in chunks. This can be cancelled.

        For the module's example, that is the indexes 0, 0, 0, 1 and the positions 3, 4, 5, 8.
        """
        # The pairs are numbered through all runs. Adding its run's shift to a pair's number gives its position.
        offsets: np.ndarray = np.append(0, (self.ends - self.starts).cumsum())
        shifts = self.starts - offsets[:-1]
        for begin in range(0, offsets[-1], TESTED_PAIRS_MAX):
            end_if_abandoned()
            end = min(begin + TESTED_PAIRS_MAX, offsets[-1])
            # The runs from `first` to before `last` have pairs in this chunk. The outer two may have only some there.
            first = offsets.searchsorted(begin, side="right") - 1
            last = offsets.searchsorted(end)
            pairs_per_run = np.diff(offsets[first : last + 1].clip(begin, end))
            indexes = np.arange(first, last).repeat(pairs_per_run)
            yield indexes, np.arange(begin, end) + shifts.take(indexes)


def join_pairs(rows: np.ndarray, positions: np.ndarray) -> Runs:
    """Return the longest runs that consist of these pairs.

    The rows 0, 0, 0 with the positions 3, 4, 7 become two runs of row 0: from 3 to before 5, and from 7 to before 8.
    """
    is_new_row = np.diff(rows, prepend=-1) != 0
    follows_gap = np.diff(positions, prepend=0) != 1
    (firsts,) = (is_new_row | follows_gap).nonzero()
    lengths = np.diff(firsts, append=len(rows))
    return Runs(rows[firsts], positions[firsts], positions[firsts] + lengths)


def merge_runs(chunks: Sequence[Runs]) -> Runs:
    """Return the runs of one or more chunks, ordered by their rows."""
    runs = Runs(*map(np.concatenate, zip(*chunks, strict=True)))
    return runs.select(runs.rows.argsort(kind="stable"))
