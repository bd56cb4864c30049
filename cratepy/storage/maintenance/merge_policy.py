"""Chooses which segments to merge.

Only adjacent segments are merged, so each holds a contiguous range of sequence numbers. The policy follows Lucene's
LogByteSizeMergePolicy (levels by the logarithm of size), which does the same. Sizes count live bytes only, so deleted
rows make a segment smaller and its next merge cheaper. :mod:`cratepy.storage.maintenance.merger` runs the merges.

Start at ``choose_merge``, the policy for a shard that is being written. A result of (2, 10) means that
``segments[2:10]`` become one segment. ``SegmentSize`` defines the terms *busy*, *converted* and *short*.

Bytes are counted before compression, because on disk a merged segment can be smaller than each of its sources. A small
segment with more than twice the rows of those after it is left out, so that a trickle of rows does not rewrite it every
time. Merges wait while a statement deletes or replaces thousands of rows a second, unless the shard has 16 segments,
because they would copy rows that are about to go.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from cratepy import limits
from cratepy.support.records import dataclass

#: Segments up to this size form the lowest merge tier: merging them costs less than keeping them. Lucene's floor size.
MERGE_FLOOR_BYTES: Final = 2 * limits.MIB
#: A segment with a larger fraction of deleted rows is rewritten on its own, which writes at most twice what it frees.
_DEAD_FRACTION_MAX: Final = 1 / 3
#: ``only_expunge_deletes`` skips segments with a smaller fraction of deleted rows.
_EXPUNGED_FRACTION_MIN: Final = 0.1
#: Rewriting a segment of up to this size costs little more than any merge does.
_NEGLIGIBLE_BYTES: Final = 128 * limits.KIB
#: In the lowest level, a larger segment is left out while it has more than this many times the rows that follow it.
_OUTWEIGHS: Final = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentSize:
    """The facts about a segment that the merge policy needs. ``is_busy`` means that it is already being merged."""

    rows: int
    deleted: int
    #: The size before compression. By its size on disk, a merged segment would be smaller than each of its sources.
    size_bytes: int
    is_busy: bool = False
    is_compressed: bool = False
    #: False if a merge would give the segment another format, encoding or order.
    is_converted: bool = True
    #: True if its rows would compress better if they were sorted together with more rows.
    is_short: bool = False

    @property
    def live_rows(self) -> int:
        return self.rows - self.deleted

    @property
    def live_bytes(self) -> int:
        """Estimate the bytes of the segment's live rows, in proportion to their number."""
        return self.size_bytes * self.live_rows // self.rows


def choose_merge(
    segments: Sequence[SegmentSize], *, bytes_min: int = 0, bytes_max: int = limits.MERGE_BYTES_MAX
) -> tuple[int, int] | None:
    """Return the range [first, end) of segments to merge into one of ``bytes_min`` to ``bytes_max`` bytes.

    Return None if no such merge is worthwhile.

    ``segments`` are oldest first. Fully deleted segments have priority, as they cost nothing, then single segments with
    many deletes. After that, lower levels come first: a merge needs at least ``MERGE_SEGMENTS`` adjacent segments of at
    most that level, of which the largest is at most half of the result. A row's segment thus at least doubles with each
    rewrite. At the lowest level, where rewriting is cheaper than keeping the segments, it grows by at least a half.
    Fewer segments are enough if they are short, and one more would be too many rows.
    """
    idle = [index for index, segment in enumerate(segments) if not segment.is_busy]
    for index in idle:
        if segments[index].live_rows == bytes_min == 0:
            return index, index + 1
    for index in idle:
        segment = segments[index]
        is_worth = segment.size_bytes > MERGE_FLOOR_BYTES and bytes_min <= segment.live_bytes <= bytes_max
        if is_worth and segment.deleted > segment.rows * _DEAD_FRACTION_MAX:
            return index, index + 1
    levels = [_level(segment.live_bytes) for segment in segments]
    for level in sorted({levels[index] for index in idle}):
        first = 0
        while first < len(segments):
            end = _mergeable_end(segments, levels, first, level, bytes_max)
            sizes = [segment.live_bytes for segment in segments[first:end]]
            is_worth = level == 0 or sum(sizes) >= 2 * max(sizes, default=0)
            is_enough = end - first >= limits.MERGE_SEGMENTS or _fills_a_run(segments[first : end + 1], end - first)
            if is_enough and is_worth and sum(sizes) >= bytes_min:
                return first + (_count_outweighing(segments[first:end]) if level == 0 else 0), end
            first = max(end, first + 1)
    return None


def _fills_a_run(segments: Sequence[SegmentSize], count: int) -> bool:
    """Return True if the first ``count`` segments need longer runs, and the next one would exceed a merge's rows.

    With very many series, fewer than ``MERGE_SEGMENTS`` segments have all the rows that one segment may have.
    """
    rows = [segment.live_rows for segment in segments]
    is_cut = len(rows) > count > 1 and sum(rows) > limits.MERGE_ROWS_MAX
    return (
        is_cut and all(segment.is_short for segment in segments[:count]) and sum(rows[:count]) >= 2 * max(rows[:count])
    )


def _count_outweighing(run: Sequence[SegmentSize]) -> int:
    """Return how many segments at the start of a run are so much larger than the rest that a merge leaves them out.

    Otherwise a trickle of rows would have the whole lowest level rewritten after every few refreshes.
    """
    later = sum(segment.live_rows for segment in run)
    for count, segment in enumerate(run[: len(run) // 2]):
        later -= segment.live_rows
        if segment.live_bytes <= _NEGLIGIBLE_BYTES or segment.live_rows <= _OUTWEIGHS * later:
            return count
    return len(run) // 2


def choose_leftovers(segments: Sequence[SegmentSize], *, bytes_max: int) -> list[tuple[int, int]]:
    """Return the ranges to merge in a shard that is no longer written, such as one of yesterday's partition.

    They are adjacent idle segments that are small, short or not converted, with at most ``bytes_max`` bytes together.
    Writing may resume at any time, so a larger segment that is converted is not rewritten for a few more rows.
    """
    is_small = [_level(segment.live_bytes) == 0 for segment in segments]
    is_done = [
        not small and segment.is_converted and not segment.is_short
        for small, segment in zip(is_small, segments, strict=True)
    ]
    ranges, first = [], 0
    while first < len(segments):
        head = segments[first]
        # ``is_done`` stands in for the levels: True counts as level 1, and so ends the range.
        end = max(_mergeable_end(segments, is_done, first, 0, bytes_max), first + 1)
        later_rows = sum(segment.live_rows for segment in segments[first + 1 : end])
        gains_little = end - first == 1 or (not is_small[first] and head.live_rows > _OUTWEIGHS * later_rows)
        if head.is_busy or (head.is_converted and gains_little):
            first += 1
        else:
            ranges.append((first, end))
            first = end
    return ranges


def choose_conversions(segments: Sequence[SegmentSize], *, bytes_max: int) -> list[tuple[int, int]]:
    """Return the ranges that a plain OPTIMIZE merges, so that all idle segments are converted."""
    leftovers = choose_leftovers(segments, bytes_max=bytes_max)
    return [
        (first, end) for first, end in leftovers if not all(segment.is_converted for segment in segments[first:end])
    ]


def find_shrinking(segments: Sequence[SegmentSize], *, bytes_max: int) -> set[int]:
    """Return the indexes of the segments whose bytes may vanish in the merges that are due once writing stops.

    A segment that is not converted may be fifty times its later size. Converted ones shrink when they are merged with
    each other, because they repeat the labels of their series. The result is about as large as the largest of them, or
    larger, so that one is left out.
    """
    shrinking = {index for index, segment in enumerate(segments) if not segment.is_converted}
    # The policy passes over busy segments, so that flag serves to hide those that have been dealt with.
    remaining = [replace(segment, is_busy=not segment.is_converted) for segment in segments]
    ranges = choose_leftovers(remaining, bytes_max=bytes_max)
    while (choice := choose_merge(remaining, bytes_max=bytes_max)) is not None:
        ranges.append(choice)
        for index in range(*choice):
            remaining[index] = replace(remaining[index], is_busy=True)
    for first, end in ranges:
        by_rows = sorted(range(first, end), key=lambda index: segments[index].live_rows)
        shrinking.update(by_rows[:-1])
    return shrinking


def choose_compaction(segments: Sequence[SegmentSize], *, bytes_max: int) -> tuple[int, int] | None:
    """Return the next range of segments to rewrite when compacting a read-only shard.

    The goal is one compressed segment without deletes, or a few of at most ``bytes_max``. Return None if that is
    reached, or while any segment is being merged.
    """
    if any(segment.is_busy for segment in segments):
        return None
    for first, segment in enumerate(segments):
        end = max(first + 1, _mergeable_end(segments, [0] * len(segments), first, 0, bytes_max))
        if end - first > 1 or segment.deleted or not segment.is_compressed or not segment.is_converted:
            return first, end
    return None


def _mergeable_end(
    segments: Sequence[SegmentSize], levels: Sequence[int], first: int, level: int, bytes_max: int
) -> int:
    """Return the end of the longest run of idle segments from ``first`` that are at most at ``level`` and fit in one
    segment.
    """
    end = first
    size_bytes = rows = 0
    while end < len(segments) and levels[end] <= level and not segments[end].is_busy:
        size_bytes += segments[end].live_bytes
        rows += segments[end].live_rows
        if size_bytes > bytes_max or rows > limits.MERGE_ROWS_MAX:
            break
        end += 1
    return end


def _level(live_bytes: int) -> int:
    """Return a segment's merge level: the logarithm of its size relative to ``MERGE_FLOOR_BYTES``."""
    level, size = 0, MERGE_FLOOR_BYTES
    while live_bytes > size:
        level += 1
        size *= limits.MERGE_SEGMENTS
    return level


def choose_expunge(segments: Sequence[SegmentSize]) -> list[tuple[int, int]]:
    """Return a range for each segment that is more than a tenth deleted (Lucene's limit), for ``OPTIMIZE …
    only_expunge_deletes``.
    """
    return [
        (index, index + 1)
        for index, segment in enumerate(segments)
        if segment.deleted > segment.rows * _EXPUNGED_FRACTION_MIN
    ]


def choose_optimize(segments: Sequence[SegmentSize], segments_max: int) -> list[tuple[int, int]]:
    """Return the ranges to merge so that at most ``segments_max`` segments remain, combining the smallest neighbours
    first.

    This implements ``OPTIMIZE … max_num_segments``. Every segment is converted. If one segment is to remain, its
    deleted rows are removed too.
    """
    # Each group is [first, end, live bytes].
    groups = [[index, index + 1, segment.live_bytes] for index, segment in enumerate(segments)]
    while len(groups) > max(segments_max, 1):
        at = min(range(len(groups) - 1), key=lambda index: groups[index][2] + groups[index + 1][2])
        groups[at : at + 2] = [[groups[at][0], groups[at + 1][1], groups[at][2] + groups[at + 1][2]]]
    is_to_be_clean = segments_max <= 1
    return [
        (first, end)
        for first, end, _ in groups
        if end - first > 1
        or (is_to_be_clean and segments[first].deleted)
        or segments[first].live_rows == 0
        or not segments[first].is_converted
    ]
