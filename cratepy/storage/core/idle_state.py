"""Describes the segments of a shard copy without keeping them open."""

from __future__ import annotations

from collections.abc import Collection

from cratepy.storage.manifest import SegmentEntry
from cratepy.storage.operations import SegmentStats
from cratepy.storage.segment.blocks import BEST_COMPRESSION
from cratepy.storage.segment.segment import LiveSegment
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True)
class IdleState:
    """What an idle shard copy keeps of its segments, so that counting rows and statistics do not open them."""

    segments: tuple[SegmentStats, ...]


def describe_segment(live: LiveSegment, *, is_committed: bool, merging: Collection[int] = ()) -> SegmentStats:
    """Return the statistics of an open segment. ``merging`` has the numbers of the segments that are being merged."""
    segment = live.segment
    return SegmentStats(
        name=f"_{segment.number}",
        rows=segment.rows,
        deleted=live.deleted,
        size_bytes=segment.size_bytes,
        is_committed=is_committed,
        generation=segment.number,
        format=segment.entry.format,
        files=len(segment.entry.files),
        is_merging=segment.number in merging,
        is_compressed=segment.codec == BEST_COMPRESSION
        and any(piece.raw_size for block in segment.blocks for piece in block.chunks),
    )


def describe_entry(entry: SegmentEntry) -> SegmentStats:
    """Return the statistics of a segment that has not been opened."""
    return SegmentStats(
        name=f"_{entry.number}",
        rows=entry.rows,
        deleted=entry.deleted,
        size_bytes=sum(file.size for file in entry.files),
        is_committed=True,
        generation=entry.number,
        format=entry.format,
        files=len(entry.files),
    )
