"""Checks that the merge policy keeps few segments, rarely rewrites a row, and preserves order."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import replace

from cratepy.storage.maintenance.merge_policy import (
    SegmentSize,
    choose_conversions,
    choose_expunge,
    choose_leftovers,
    choose_merge,
    choose_optimize,
)
from tests.named_limits import limits

_ROW_BYTES = 100


def size(rows: int, deleted: int = 0, *, row_bytes: int = _ROW_BYTES, is_busy: bool = False) -> SegmentSize:
    return SegmentSize(rows=rows, deleted=deleted, size_bytes=rows * row_bytes + 2_000, is_busy=is_busy)


def rewritten(segments: Sequence[SegmentSize], first: int, end: int) -> list[SegmentSize]:
    live = sum(segment.live_rows for segment in segments[first:end])
    return [*segments[:first], *([size(live)] if live else []), *segments[end:]]


def settled(segments: list[SegmentSize]) -> tuple[list[SegmentSize], int]:
    """Return the segments after all merges that the policy wants, and the bytes that these write."""
    written = 0
    while (choice := choose_merge(segments)) is not None:
        written += sum(segment.live_bytes for segment in segments[slice(*choice)])
        segments = rewritten(segments, *choice)
    return segments, written


BIG = limits.MERGE_FLOOR_BYTES // _ROW_BYTES


def test_a_few_segments_are_left_alone() -> None:
    assert choose_merge([]) is None
    assert choose_merge([size(10)] * (limits.MERGE_SEGMENTS - 1)) is None


def test_adjacent_segments_of_similar_size_are_merged() -> None:
    small = [size(10)] * limits.MERGE_SEGMENTS
    assert choose_merge([size(100 * BIG), *small]) == (1, limits.MERGE_SEGMENTS + 1)


def test_a_fully_deleted_segment_is_dropped_and_one_that_is_a_third_deleted_is_rewritten() -> None:
    assert choose_merge([size(100), size(10, 10)]) == (1, 2)
    assert choose_merge([size(3 * BIG, BIG + 1)]) == (0, 1)
    assert choose_merge([size(3 * BIG, BIG - 1)]) is None
    assert choose_merge([size(30, 15)]) is None, "small ones are joined soon"


def test_a_segment_being_merged_is_skipped_and_separates_its_neighbours() -> None:
    small = [size(10)] * limits.MERGE_SEGMENTS
    assert choose_merge([size(10, is_busy=True)] * 20) is None
    assert choose_merge([*small[1:], size(10, is_busy=True), *small[1:]]) is None
    assert choose_merge([*small[1:], size(10, is_busy=True), *small]) == (
        limits.MERGE_SEGMENTS,
        2 * limits.MERGE_SEGMENTS,
    )


def test_many_refreshes_leave_few_segments_and_rewrite_each_row_a_few_times() -> None:
    chance = random.Random(1)
    segments: list[SegmentSize] = []
    total = work = most = 0
    for _ in range(5_000):
        rows = chance.choice((1, 10, 300, 5_000, 50_000))
        total += size(rows).live_bytes
        segments, more = settled([*segments, size(rows)])
        work += more
        most = max(most, len(segments))
    assert most < 40
    assert work < 6 * total


def test_tiny_refreshes_do_not_pile_up() -> None:
    segments: list[SegmentSize] = []
    for _ in range(5_000):
        segments, _ = settled([*segments, size(1)])
        assert len(segments) < 2 * limits.MERGE_SEGMENTS


def test_a_trickle_of_rows_does_not_rewrite_the_lowest_level_again_and_again() -> None:
    segments: list[SegmentSize] = []
    work = most = 0
    for _ in range(5_000):
        segments, more = settled([*segments, size(20)])
        work, most = work + more, max(most, len(segments))
    assert most < 2 * limits.MERGE_SEGMENTS
    assert work < 15 * size(5_000 * 20).size_bytes


def test_repeated_updates_keep_segment_count_and_write_amplification_bounded() -> None:
    """Each refresh replaces 2,000 of 200,000 rows, whose old versions are deleted in place."""
    chance = random.Random(2)
    segments = [size(200_000)]
    work = written = most = 0
    for _ in range(3_000):
        deaths = [0] * len(segments)
        weights = [segment.live_rows for segment in segments]
        for index in chance.choices(range(len(segments)), weights, k=200):
            deaths[index] += 10
        segments = [
            SegmentSize(rows=s.rows, deleted=min(s.rows, s.deleted + dead), size_bytes=s.size_bytes)
            for s, dead in zip(segments, deaths, strict=True)
        ]
        written += size(2_000).size_bytes
        segments, more = settled([*segments, size(2_000)])
        work += more
        most = max(most, len(segments))
    assert most < 40
    assert work < 12 * written
    assert sum(segment.size_bytes for segment in segments) < 2 * size(250_000).size_bytes


def test_a_segment_at_the_size_limit_is_rewritten_only_to_remove_deletes() -> None:
    full = SegmentSize(rows=1_000, deleted=0, size_bytes=limits.MERGE_BYTES_MAX)
    assert choose_merge([full] * 20) is None
    assert choose_merge([full, SegmentSize(rows=1_000, deleted=400, size_bytes=limits.MERGE_BYTES_MAX)]) == (1, 2)
    many = SegmentSize(rows=limits.MERGE_ROWS_MAX, deleted=0, size_bytes=1_000)
    assert choose_merge([many] * 20) is None


def test_leftovers_are_neighbours_of_the_lowest_level() -> None:
    large = size(10 * BIG)
    assert choose_leftovers([large, size(10), large, size(10), size(5)], bytes_max=limits.MERGE_BYTES_MAX) == [(3, 5)]
    assert choose_leftovers([large, large, size(10)], bytes_max=limits.MERGE_BYTES_MAX) == []


def test_segments_that_are_not_converted_are_rewritten_with_their_small_neighbours() -> None:
    large = size(10 * BIG)
    fresh = replace(large, is_converted=False)
    segments = [size(10), size(10), large, fresh, large, fresh, size(10), fresh, replace(fresh, is_busy=True)]
    assert choose_leftovers(segments, bytes_max=limits.MERGE_BYTES_MAX) == [(0, 2), (3, 4), (5, 8)]
    assert choose_conversions(segments, bytes_max=limits.MERGE_BYTES_MAX) == [(3, 4), (5, 8)]
    assert choose_conversions([fresh, fresh], bytes_max=1) == [(0, 1), (1, 2)]
    assert choose_optimize([fresh], 1) == choose_optimize([fresh, large], 2) == [(0, 1)]


def test_a_shard_that_is_often_quiet_rewrites_its_short_runs_only_a_few_times() -> None:
    segments: list[SegmentSize] = []
    written = 0
    for _ in range(1_000):
        segments.append(replace(size(BIG // 2), is_converted=False))
        while ranges := choose_leftovers(segments, bytes_max=limits.MERGE_BYTES_MAX):
            written += sum(segment.rows for segment in segments[slice(*ranges[0])])
            segments = [replace(segment, is_short=True) for segment in rewritten(segments, *ranges[0])]
        assert len(segments) <= 10
    assert written < 12 * 1_000 * BIG // 2


def test_a_smaller_limit_finds_the_small_merges() -> None:
    segments = [*[size(10 * BIG)] * limits.MERGE_SEGMENTS, *[size(10)] * limits.MERGE_SEGMENTS]
    assert choose_merge(segments, bytes_max=limits.MERGE_FLOOR_BYTES) == (
        limits.MERGE_SEGMENTS,
        2 * limits.MERGE_SEGMENTS,
    )
    assert choose_merge(segments[: limits.MERGE_SEGMENTS], bytes_max=limits.MERGE_FLOOR_BYTES) is None
    assert choose_merge(segments[: limits.MERGE_SEGMENTS]) == (0, limits.MERGE_SEGMENTS)
    assert choose_merge(segments, bytes_min=limits.MERGE_FLOOR_BYTES) == (0, 2 * limits.MERGE_SEGMENTS)
    assert choose_merge(segments[limits.MERGE_SEGMENTS :], bytes_min=limits.MERGE_FLOOR_BYTES) is None


def test_optimize_reaches_the_requested_count_by_merging_the_smallest_segments() -> None:
    segments = [size(1_000_000), size(10), size(20), size(500_000), size(5)]
    assert choose_optimize(segments, 1) == [(0, 5)]
    assert choose_optimize(segments, 3) in ([(1, 3), (3, 5)], [(1, 4)])
    assert choose_optimize(segments, 5) == []
    assert choose_optimize([size(10)], 1) == []
    assert choose_optimize([size(10, 1)], 1) == [(0, 1)], "one segment without dead rows"
    assert choose_optimize([size(10, 10), size(5)], 2) == [(0, 1)]


def test_expunge_chooses_segments_that_are_more_than_a_tenth_deleted() -> None:
    assert choose_expunge([size(100, 11), size(100, 10), size(100)]) == [(0, 1)]
