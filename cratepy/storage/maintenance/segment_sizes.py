"""Describes segments to the merge policy, and estimates the disk space that merging them needs."""

from __future__ import annotations

from typing import Final

from cratepy.model.catalog.schema import OLDEST_SEGMENT_FORMAT
from cratepy.storage.maintenance.merge_policy import SegmentSize
from cratepy.storage.maintenance.merged_rows import has_merged_encodings
from cratepy.storage.maintenance.run_planning import find_sort_key, has_current_order
from cratepy.storage.segment.blocks import BEST_COMPRESSION, DEFAULT_CODEC, Layout
from cratepy.storage.segment.segment import LiveSegment, Segment

#: The merge policy counts a row as at least this many bytes, however well it is compressed.
MERGE_ROW_BYTES_MIN: Final = 64
#: The blocks from which a segment's compression is estimated.
_SAMPLE_BLOCKS: Final = 4


def describe_segment(live: LiveSegment, layout: Layout, *, is_busy: bool) -> SegmentSize:
    """Return the facts about a segment that the merge policy needs. Nothing is converted to the oldest format."""
    segment, key = live.segment, find_sort_key(layout)
    is_oldest = layout.segment_format == OLDEST_SEGMENT_FORMAT
    return SegmentSize(
        rows=segment.rows,
        deleted=live.deleted,
        size_bytes=_uncompressed_bytes(segment),
        is_busy=is_busy,
        is_compressed=segment.codec == BEST_COMPRESSION,
        is_converted=is_oldest or (has_merged_encodings(segment, layout) and _is_in_order(segment, key, layout)),
        is_short=bool(key) and not any(run.meta.is_full for run in segment.runs),
    )


def estimate_written_bytes(live: LiveSegment, layout: Layout) -> int:
    """Estimate the disk space that a segment's live rows take once they are merged.

    That is what they take now, unless they lose the format, codec or order to which they owe their compression.
    """
    segment, key = live.segment, find_sort_key(layout)
    is_reordered = any(run.sorted_by not in ((), key) for run in segment.runs)
    is_unpacked = layout.merge_codec == DEFAULT_CODEC and segment.codec != DEFAULT_CODEC
    may_grow = is_reordered or is_unpacked or segment.entry.format > layout.segment_format
    return (_uncompressed_bytes(segment) if may_grow else segment.size_bytes) * live.live_count // segment.rows


def _is_in_order(segment: Segment, key: tuple[str, ...], layout: Layout) -> bool:
    return all(has_current_order(run.meta, key, layout) for run in segment.runs)


def _uncompressed_bytes(segment: Segment) -> int:
    """Return the size of a segment's files with its column chunks uncompressed, or more if its rows are very narrow."""
    if segment.entry.format == OLDEST_SEGMENT_FORMAT:
        return segment.size_bytes
    sample = segment.blocks[:: len(segment.blocks) // _SAMPLE_BLOCKS + 1]
    saved = sum(chunk.raw_size - chunk.size for block in sample for chunk in block.chunks if chunk.raw_size)
    saved = saved * segment.rows // sum(block.row_count for block in sample)
    return max(segment.size_bytes + saved, segment.rows * MERGE_ROW_BYTES_MIN)
