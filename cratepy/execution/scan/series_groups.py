"""Keeps one row of each group of series, which the directories of series find without reading any other.

::

  SELECT DISTINCT metric FROM samples WHERE ts >= …           any row of each group
  SELECT DISTINCT ON (host) * … ORDER BY host, ts DESC        the last row of each group

The columns of the groups have to be constant in a series. The first or the last row of a stretch is a *witness* if it
is live and within the scan's times. A stretch without one is kept whole, unless a witness of its group outranks it.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.storage.read.series_selection import SegmentSeries
from cratepy.storage.segment.series_directory import DirectoryColumn, Stretches
from cratepy.types.fixed_width import view_numbers
from cratepy.work_budget import spend_bytes, spend_work

#: Rough times in nanoseconds for a segment, and for ranking a stretch.
_SEGMENT_NS: Final = 200_000
_STRETCH_NS: Final = 100


class GroupDemand(msgspec.Struct, frozen=True):
    """Asks for any row of each group or, with ``time``, for all that have the first or the last time of their group."""

    groups: tuple[str, ...]
    time: str | None = None
    is_last: bool = False


class _Candidates(msgspec.Struct, frozen=True):
    """Stretches of one segment, of which the witnesses are cut down to that row, with the values of their groups."""

    stretches: Stretches
    is_witness: np.ndarray
    values: Sequence[pa.Array]


def keep_group_rows(demand: GroupDemand, selected: Sequence[SegmentSeries]) -> None:
    """Drop the rows that the demand does not need, in those segments whose directories have all its columns."""
    found: list[tuple[SegmentSeries, _Candidates]] = []
    for one in selected:
        columns = [column for source in demand.groups if (column := one.directory.find_column(source, one.layout))]
        is_ranked = demand.time is None or (one.time and one.time.source == demand.time and one.time.is_unique)
        if is_ranked and len(columns) == len(demand.groups):
            make = partial(_list_candidates, demand, one, columns)
            name = (demand, one.live.generation) if one.series is None and one.has_all_times else None
            own = make()[0] if name is None else one.directory.file.cached(name, make)
            one.reduce_to(own.stretches, name)
            found.append((one, own))
        elif demand.time is None and all(one.directory.is_constant(source, one.layout) for source in demand.groups):
            one.reduce_to(_cut_to_witnesses(demand, one)[0])  # A whole object has no codes.
    if len(found := [(one, own) for one, own in found if len(own.stretches)]) < 2:
        return
    stretches = Stretches(np.hstack([own.stretches.table for _, own in found]))
    spend_work(_SEGMENT_NS * len(found) + _STRETCH_NS * len(stretches) * len(demand.groups))
    values = (pa.concat_arrays(parts) for parts in zip(*(own.values for _, own in found), strict=True))
    codes = [view_numbers(one.dictionary_encode(null_encoding="encode").indices) for one in values]
    is_kept = _choose(demand, stretches, np.concatenate([own.is_witness for _, own in found]), codes)
    ends = np.cumsum([len(own.stretches) for _, own in found])
    for (one, own), mask in zip(found, np.split(is_kept, ends[:-1]), strict=True):
        one.reduce_to(own.stretches.take(mask))


def _list_candidates(
    demand: GroupDemand, one: SegmentSeries, columns: Sequence[DirectoryColumn]
) -> tuple[_Candidates, int]:
    """Return the stretches that no witness of the same segment outranks, and their size in bytes."""
    stretches, is_witness = _cut_to_witnesses(demand, one)
    if not len(stretches):
        return _Candidates(stretches, is_witness, ()), 0
    spend_bytes(_SEGMENT_NS + _STRETCH_NS * len(stretches) * len(columns))
    codes = [column.read_codes()[stretches.series] for column in columns]
    is_kept = _choose(demand, stretches, is_witness, [own + 1 for own in codes])
    values = [column.take_values(own[is_kept]) for column, own in zip(columns, codes, strict=True)]
    found = _Candidates(stretches.take(is_kept), is_witness[is_kept], values)
    return found, found.stretches.table.nbytes + sum(own.nbytes for own in values)


def _cut_to_witnesses(demand: GroupDemand, one: SegmentSeries) -> tuple[Stretches, np.ndarray]:
    """Return the selected stretches, each cut down to its witness if it has one, and a mask of those that have."""
    stretches = one.stretches
    is_witness = one.find_witnesses(stretches, is_last=demand.is_last)
    stretches = stretches.cut(is_witness, is_last=demand.is_last)
    if demand.time is None and not is_witness.all():
        is_other = one.find_witnesses(stretches, is_last=True) & ~is_witness
        return stretches.cut(is_other, is_last=True), is_witness | is_other
    return stretches, is_witness


def _choose(
    demand: GroupDemand, stretches: Stretches, is_witness: np.ndarray, codes: Sequence[np.ndarray]
) -> np.ndarray:
    """Return a mask of the stretches that no witness of their group outranks. ``codes`` are not negative."""
    groups: np.ndarray = codes[0].astype(np.int64)
    for own in codes[1:]:
        groups = np.unique(groups * (int(own.max()) + 1) + own, return_inverse=True)[1]
    if demand.time is None:
        # The earliest witnesses lie in the fewest blocks, and any witness outranks a whole stretch.
        ranks = np.where(is_witness, np.arange(len(groups)), len(groups))
    else:
        ranks = ~stretches.last_times if demand.is_last else stretches.first_times
    best: np.ndarray = np.full(int(groups.max()) + 1, 2**63 - 1)
    np.minimum.at(best, groups[is_witness], ranks[is_witness])
    is_kept: np.ndarray = ranks <= best[groups]
    return is_kept
