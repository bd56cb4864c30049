"""Describes the order of the rows in a segment, as a sequence of runs.

A *run* is a number of adjacent blocks that hold a contiguous range of sequence numbers: each of its rows was written
after all rows of the runs before it. Within a run, the rows are sorted by a key or are in the order of writing.
:mod:`cratepy.storage.segment.row_order` defines the order of a key.
"""

from __future__ import annotations

import bisect
from collections.abc import Sequence

import msgspec

from cratepy.support.records import dataclass


class RunMeta(msgspec.Struct, frozen=True, array_like=True):
    """A run as the ``meta`` file of a segment stores it."""

    blocks: int
    #: The columns and sub-columns of the table's sort key when the run was written.
    key: tuple[str, ...]
    #: False if the rows are in the order of writing, because sorting them by the key would have gained nothing.
    is_sorted: bool
    #: True if the run is as long as it should be, so that merges copy it.
    is_full: bool


@dataclass(frozen=True, slots=True)
class Run:
    """A run of an open segment."""

    #: The indexes of its blocks in the segment.
    blocks: range
    meta: RunMeta

    @property
    def sorted_by(self) -> tuple[str, ...]:
        """Return the sources by which the rows are sorted, or nothing if they are in the order of writing."""
        return self.meta.key if self.meta.is_sorted else ()


def locate_runs(stored: Sequence[RunMeta], blocks: int) -> tuple[Run, ...]:
    """Return the runs of a segment with so many blocks. If it lists none, it is one run in the order of writing."""
    runs, first = [], 0
    for meta in stored or (RunMeta(blocks, (), is_sorted=False, is_full=False),):
        runs.append(Run(range(first, first + meta.blocks), meta))
        first += meta.blocks
    assert first == blocks
    return tuple(runs)


def find_run(runs: Sequence[Run], block: int) -> Run:
    """Return the run that holds the block with this index."""
    return runs[bisect.bisect_right(runs, block, key=lambda run: run.blocks.start) - 1]
