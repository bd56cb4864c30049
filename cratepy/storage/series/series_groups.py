"""Finds one row for each group of series in the directories of series, without reading any row.

::

  SELECT DISTINCT metric FROM samples WHERE ts >= …           any row for each metric
  SELECT DISTINCT ON (host) * … ORDER BY host, ts DESC        the last row for each host
  /api/v1/label/pod/values?start=…                            whether each pod has a row

A directory includes deleted rows, and knows only the first time, the last time and the longest gap of a stretch. So a
stretch is either *certain* to have a live row in the scan's period, or has to be read to find out. One certain stretch
*represents* its group, and the others are dropped. A group without one keeps all its stretches::

    period            |--------------|
    host a      o--o--o--o                    certain, because its last row is in the period: that row is kept
    host a               o--o--o--o--o--o     dropped, because host a is represented
    host b      o--o-------------------o      uncertain, because the period fits into a gap: kept whole

:func:`choose_stretches` applies this rule within a segment, and :func:`keep_group_rows` also between the segments of a
shard. :mod:`cratepy.storage.series.group_keys` says what the groups are.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.resources.work_budget import spend_bytes, spend_work
from cratepy.storage.segment.series_directory import NO_NUMBERS, NO_STRETCHES, Stretches, expand_ranges
from cratepy.storage.series.group_keys import (
    NO_GROUP,
    ColumnValue,
    KeyGroups,
    KeyPart,
    Members,
    PostingGroups,
    ValueGroups,
)
from cratepy.storage.series.series_selection import SegmentSeries
from cratepy.types.fixed_width import view_numbers

#: A lower rank is better. This one is better than no other.
_WORST_RANK: Final = 2**63 - 1
#: The series in the sample of a segment, and the most for one group. Each group gets at least one.
_SAMPLE_SERIES: Final = 1_024
_SAMPLE_SERIES_EACH_MAX: Final = 16
#: Rough times in nanoseconds: for grouping a segment, for a stretch of it, for testing a sample, and a stretch of that.
_SEGMENT_NS: Final = 200_000
_STRETCH_NS: Final = 100
_SAMPLE_NS: Final = 50_000
_SAMPLED_STRETCH_NS: Final = 25


class TimeOrder(msgspec.Struct, frozen=True):
    """Asks for the first or the last row of a group by a column. Rows that tie with it are needed too."""

    source: str
    is_last: bool


class RowPerGroup(msgspec.Struct, frozen=True):
    """Says that a statement needs only one row for each value of a key: any row, unless there is an ``order``."""

    key: tuple[KeyPart, ...]
    order: TimeOrder | None = None


class Choice(msgspec.Struct, frozen=True):
    """The stretches that are left of some groups in one segment."""

    stretches: Stretches
    #: For each stretch: True if it represents its group, and False if its rows have to be read.
    is_certain: np.ndarray
    #: For each stretch, the group for which it was kept.
    groups: np.ndarray
    #: The groups that a stretch represents, each of them once.
    represented: np.ndarray

    @property
    def uncertain_stretches(self) -> Stretches:
        """The stretches whose rows have to be read."""
        return NO_STRETCHES if self.is_certain.all() else self.stretches.take(~self.is_certain)


_NO_CHOICE: Final = Choice(NO_STRETCHES, np.empty(0, bool), NO_NUMBERS, NO_NUMBERS)


# --- within a segment ------------------------------------------------------------------------------------------------


def choose_stretches(
    segment: SegmentSeries, stretches: Stretches, members: Iterable[Members], order: TimeOrder | None = None
) -> Choice:
    """Return the stretch that represents each group, and the uncertain ones that may have a better row or the only one.

    A stretch that is a member of no group is dropped.
    """
    if not len(stretches):
        return _NO_CHOICE
    if order is None:
        # Any certain stretch is better than an uncertain one. The earliest are taken, which lie in the fewest blocks.
        is_certain = segment.have_selected_rows(stretches)
        ranks = np.where(is_certain, stretches.first_rows, _WORST_RANK)
    else:
        # The time of a stretch's last row says nothing if that row is deleted, or lies after the period.
        is_certain = segment.have_selected_end(stretches, is_last=order.is_last)
        ranks = _rank_by_time(stretches, order)
    # A stretch stays unless a certain one of its group has a better rank. In a group without one, all therefore stay.
    kept_for: np.ndarray = np.full(len(stretches), NO_GROUP)
    represented = [NO_NUMBERS]
    for batch in members:
        if len(batch.groups):
            member_ranks = ranks[batch.indexes]
            best_ranks = _find_best_ranks(batch.groups, member_ranks, is_certain[batch.indexes])
            kept = (member_ranks <= best_ranks[batch.groups]).nonzero()[0]
            kept_for[kept if isinstance(batch.indexes, slice) else batch.indexes[kept]] = batch.groups[kept]
            represented.append((best_ranks != _WORST_RANK).nonzero()[0])
    kept = (kept_for != NO_GROUP).nonzero()[0]
    return Choice(stretches.take(kept), is_certain[kept], kept_for[kept], np.concatenate(represented))


def _rank_by_time(stretches: Stretches, order: TimeOrder) -> np.ndarray:
    """Return the best rank that a row of each stretch can have. Unlike a minus sign, ``~`` cannot overflow."""
    return ~stretches.last_times if order.is_last else stretches.first_times


def _find_best_ranks(groups: np.ndarray, ranks: np.ndarray, is_certain: np.ndarray) -> np.ndarray:
    """Return the best rank of a certain stretch by the number of its group. Stretches of a worse rank are useless."""
    best_ranks: np.ndarray = np.full(int(groups.max()) + 1, _WORST_RANK)
    np.minimum.at(best_ranks, groups, np.where(is_certain, ranks, _WORST_RANK))
    return best_ranks


class _Sample(msgspec.Struct, frozen=True):
    """The stretches of a few series of each group, whatever their times."""

    stretches: Stretches
    members: Members


def choose_with_sample(segment: SegmentSeries, groups: PostingGroups, order: TimeOrder | None = None) -> Choice:
    """Do what :func:`choose_stretches` does, but try a few series of each group before listing all.

    For example, one of the first 16 series of a metric nearly always has a row in the last hour. A list of metrics then
    costs as much for a million series as for a thousand.
    """
    if not len(numbers := groups.numbers):
        return _NO_CHOICE
    if order is not None or segment.series is not None:
        # The last row can be in any series, and the sampled series may not be among those that a filter has selected.
        return _choose_among_all(segment, groups, order)

    # The sample is cached without regard to the period, because a dashboard repeats its lists with other times.
    sample = segment.directory.file.cached(("sample", groups.name), partial(_draw_sample, segment, groups))
    spend_work(_SAMPLE_NS + _SAMPLED_STRETCH_NS * len(sample.stretches))
    sampled = choose_stretches(segment, sample.stretches, [_keep_in_period(segment, sample)])
    if len(sampled.represented) == len(numbers):
        return sampled

    # For example, the sampled series of a metric have ended, and others have replaced them.
    others = groups.narrow(np.setdiff1d(numbers, sampled.represented, assume_unique=True))
    rest = _choose_among_all(segment, others, None)
    certain = sampled.is_certain.nonzero()[0]
    return Choice(
        _join_stretches([sampled.stretches.take(certain), rest.stretches]),
        np.concatenate([sampled.is_certain[certain], rest.is_certain]),
        np.concatenate([sampled.groups[certain], rest.groups]),
        np.concatenate([sampled.represented, rest.represented]),
    )


def _choose_among_all(segment: SegmentSeries, groups: PostingGroups, order: TimeOrder | None) -> Choice:
    stretches = groups.list_stretches(segment)
    spend_bytes(_STRETCH_NS * len(stretches))
    return choose_stretches(segment, stretches, groups.list_members(stretches), order)


def _draw_sample(segment: SegmentSeries, groups: PostingGroups) -> tuple[_Sample, int]:
    """Return a sample of the groups, and its size in bytes."""
    numbers = groups.numbers
    count_each = min(max(_SAMPLE_SERIES // len(numbers), 1), _SAMPLE_SERIES_EACH_MAX)
    series = groups.sample_series(count_each).ravel()
    stretches = segment.directory.list_stretches(np.unique(series[series >= 0]))
    # The stretches are ordered by series, so those of each sampled series are one range.
    starts = np.asarray(stretches.series.searchsorted(series))
    lengths = stretches.series.searchsorted(series, side="right") - starts
    members = Members(expand_ranges(starts, lengths), numbers.repeat(count_each).repeat(lengths))
    return _Sample(stretches, members), stretches.table.nbytes + 2 * members.groups.nbytes + numbers.nbytes


def _keep_in_period(segment: SegmentSeries, sample: _Sample) -> Members:
    """Return the members of a sample without those that end before the scan's period or begin after it."""
    if segment.has_all_times:
        return sample.members
    assert isinstance(sample.members.indexes, np.ndarray)
    kept = segment.may_have_selected_times(sample.stretches)[sample.members.indexes].nonzero()[0]
    return Members(sample.members.indexes[kept], sample.members.groups[kept])


def _join_stretches(parts: Sequence[Stretches]) -> Stretches:
    return Stretches(np.concatenate([part.table for part in parts], axis=1))


# --- between segments ------------------------------------------------------------------------------------------------


class _Candidates(msgspec.Struct, frozen=True):
    """What is left of one segment before it is compared with the others."""

    #: The chosen stretches. A certain one is cut down to a single row, if the directory knows which.
    stretches: Stretches
    is_certain: np.ndarray
    #: The group of each of those, as a value that can be compared between segments.
    keys: pa.Array
    #: The stretches that belong to no group, and are kept in any case.
    ungrouped: Stretches


class GroupReducer:
    """Keeps any row of each group among all shards of a scan, for a caller to whom each further row is expensive.

    A group that one shard has supplied is left out of the later ones. ``check`` is called before each shard.
    """

    def __init__(self, wanted: RowPerGroup, check: Callable[[], None]) -> None:
        assert wanted.order is None, "a later shard may have a better row"
        self._wanted = wanted
        self._check = check
        self._supplied: list[pa.Array] = []

    def reduce(self, segments: Sequence[SegmentSeries]) -> None:
        """Drop the rows that are not needed from the segments of one shard."""
        self._check()
        keep_group_rows(self._wanted, segments, self._supplied)


def keep_group_rows(
    wanted: RowPerGroup, segments: Sequence[SegmentSeries], supplied: list[pa.Array] | None = None
) -> None:
    """Drop the rows that are not needed from those segments whose directories have the key and the order.

    ``supplied`` has the keys of groups that need no further row. Those that get one here are appended.
    """
    reduced: list[SegmentSeries] = []
    candidates: list[_Candidates] = []
    for segment in segments:
        if _can_rank(segment, wanted.order) and all([part.can_encode(segment) for part in wanted.key]):  # noqa: C419
            found = _reduce_segment(segment, wanted)
            if found is not None:
                reduced.append(segment)
                candidates.append(found)
        elif wanted.order is None and all(_is_constant(segment, part) for part in wanted.key):
            # In ``SELECT DISTINCT labels``, the whole object has no codes, but any row of a stretch has its value.
            segment.reduce_to(_cut_to_any_row(segment, segment.stretches))

    if len(candidates) > 1 or (candidates and supplied):
        masks = _compare_segments(candidates, wanted.order, supplied or ())
        for segment, found, is_kept in zip(reduced, candidates, masks, strict=True):
            segment.reduce_to(_add_ungrouped(found.stretches.take(is_kept), found))
    else:
        # There is nothing to compare with, so the segment keeps its candidates. The mask serves only ``supplied``.
        masks = [found.is_certain for found in candidates]
    if supplied is not None:
        for found, is_kept in zip(candidates, masks, strict=True):
            if len(new := (is_kept & found.is_certain).nonzero()[0]):
                supplied.append(found.keys if len(new) == len(found.keys) else found.keys.take(new))


def _can_rank(segment: SegmentSeries, order: TimeOrder | None) -> bool:
    """Return True if the first and the last row in this order are those of a stretch, and tie with no other of it."""
    if order is None:
        return True
    return segment.time is not None and segment.time.source == order.source and segment.time.is_unique


def _is_constant(segment: SegmentSeries, part: KeyPart) -> bool:
    return isinstance(part, ColumnValue) and segment.directory.is_constant(part.source, segment.layout)


def _reduce_segment(segment: SegmentSeries, wanted: RowPerGroup) -> _Candidates | None:
    """Reduce a segment to its candidates and return those, or None if it has none in any group."""
    cache_name: Hashable = None
    if segment.series is None and segment.has_all_times:
        # The scan selects the whole segment, so the result is the same until a row of it is deleted.
        cache_name = (wanted, segment.live.generation)
        found = segment.directory.file.cached(cache_name, partial(_list_candidates, segment, wanted))
    else:
        found, _ = _list_candidates(segment, wanted)
    segment.reduce_to(_add_ungrouped(found.stretches, found), cache_name)
    return found if len(found.stretches) else None


def _list_candidates(segment: SegmentSeries, wanted: RowPerGroup) -> tuple[_Candidates, int]:
    """Return the candidates of a segment, and their size in bytes."""
    spend_bytes(_SEGMENT_NS)
    ungrouped = NO_STRETCHES
    match wanted.key:
        case [ColumnValue() as part] if not (column := part.open(segment)).has_nulls:
            # For ``DISTINCT metric``, each group is a posting list. There is no such list for NULL.
            choice = choose_with_sample(segment, ValueGroups(column), wanted.order)
            keys = column.take_values(choice.groups)
        case _ if len(segment.stretches):
            # For ``DISTINCT metric, site``, only the codes of all series tell which groups exist.
            spend_bytes(_STRETCH_NS * len(segment.stretches) * len(wanted.key))
            groups = KeyGroups(segment, wanted.key)
            grouped = (groups.numbers != NO_GROUP).nonzero()[0]
            members = Members(grouped, groups.numbers[grouped])
            choice = choose_stretches(segment, segment.stretches, [members], wanted.order)
            keys = groups.read_keys(choice.groups)
            if len(grouped) < len(groups.numbers):
                ungrouped = segment.stretches.take(groups.numbers == NO_GROUP)
        case _:
            choice = _NO_CHOICE
            keys = pa.nulls(0)

    if wanted.order is None:
        stretches = _cut_to_any_row(segment, choice.stretches)
    else:
        stretches = choice.stretches.cut(choice.is_certain, is_last=wanted.order.is_last)
    size = stretches.table.nbytes + keys.nbytes + ungrouped.table.nbytes
    return _Candidates(stretches, choice.is_certain, keys, ungrouped), size


def _cut_to_any_row(segment: SegmentSeries, stretches: Stretches) -> Stretches:
    """Cut each stretch down to its first row if that is selected, or else to its last. The others stay whole."""
    has_first = segment.have_selected_end(stretches, is_last=False)
    if has_first.any():
        stretches = stretches.cut(has_first, is_last=False)
    if has_first.all():
        return stretches
    return stretches.cut(segment.have_selected_end(stretches, is_last=True), is_last=True)


def _compare_segments(
    candidates: Sequence[_Candidates], order: TimeOrder | None, supplied: Sequence[pa.Array]
) -> list[np.ndarray]:
    """Return for each segment a mask of the stretches that no segment has a better row than, in the same group."""
    keys = pa.concat_arrays([*(found.keys for found in candidates), *supplied])
    spend_work(_SEGMENT_NS * len(candidates) + _STRETCH_NS * len(keys))
    all_groups = view_numbers(keys.dictionary_encode(null_encoding="encode").indices)
    is_certain = np.concatenate([found.is_certain for found in candidates])
    groups = all_groups[: len(is_certain)]
    if order is None:
        # The first segment with a certain stretch represents the group.
        ranks = np.where(is_certain, np.arange(len(groups)), _WORST_RANK)
    else:
        ranks = np.concatenate([_rank_by_time(found.stretches, order) for found in candidates])
    is_kept = ranks <= _find_best_ranks(groups, ranks, is_certain)[groups]
    if supplied:
        is_supplied: np.ndarray = np.zeros(len(all_groups), bool)
        is_supplied[all_groups[len(groups) :]] = True
        is_kept &= ~is_supplied[groups]
    masks = []
    start = 0
    for found in candidates:
        masks.append(is_kept[start : start + len(found.keys)])
        start += len(found.keys)
    return masks


def _add_ungrouped(stretches: Stretches, found: _Candidates) -> Stretches:
    return _join_stretches([stretches, found.ungrouped]) if len(found.ungrouped) else stretches
