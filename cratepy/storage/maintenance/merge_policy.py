"""Chooses which segments to merge, and produces the rows of the merged segment.

Only adjacent segments are merged, so rows stay in the order they were written. The policy follows Lucene's
LogByteSizeMergePolicy (levels by the logarithm of size), which also preserves order. Sizes count live bytes only, so
deleted rows make a segment smaller and its next merge cheaper. :mod:`cratepy.storage.maintenance.merger` runs the
merges.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.records import dataclass
from cratepy.storage.segment.blocks import ID, Layout, conform_to_schema
from cratepy.storage.segment.column_cache import live_rows
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.segment.shredding import with_subcolumns
from cratepy.storage.segment.stored_blocks import EncodedBlock

#: A segment with a larger fraction of deleted rows is rewritten on its own, which writes at most twice what it frees.
_DEAD_FRACTION_MAX: Final = 1 / 3
#: ``only_expunge_deletes`` skips segments with a smaller fraction of deleted rows.
_EXPUNGED_FRACTION_MIN: Final = 0.1


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentSize:
    """The facts about a segment that the merge policy needs. ``is_busy`` means that it is already being merged."""

    rows: int
    deleted: int
    size_bytes: int
    is_busy: bool = False
    is_compressed: bool = False

    @property
    def live_rows(self) -> int:
        return self.rows - self.deleted

    @property
    def live_bytes(self) -> int:
        return self.size_bytes * self.live_rows // self.rows


def choose_merge(
    segments: Sequence[SegmentSize], *, bytes_min: int = 0, bytes_max: int = limits.MERGE_BYTES_MAX
) -> tuple[int, int] | None:
    """Return the range [first, end) of segments to merge into one of ``bytes_min`` to ``bytes_max`` bytes, or None.

    ``segments`` are oldest first. Fully deleted segments have priority, as they cost nothing, then single segments with
    many deletes. After that, lower levels come first: a merge needs at least ``MERGE_SEGMENTS`` adjacent segments of at
    most that level, of which the largest is at most half of the result. A row's segment thus at least doubles with each
    rewrite, except at the lowest level, where rewriting is cheaper than keeping the segments.
    """
    idle = [index for index, segment in enumerate(segments) if not segment.is_busy]
    for index in idle:
        if segments[index].live_rows == bytes_min == 0:
            return index, index + 1
    for index in idle:
        segment = segments[index]
        is_worth = segment.size_bytes > limits.MERGE_FLOOR_BYTES and bytes_min <= segment.live_bytes <= bytes_max
        if is_worth and segment.deleted > segment.rows * _DEAD_FRACTION_MAX:
            return index, index + 1
    levels = [_level(segment.live_bytes) for segment in segments]
    for level in sorted({levels[index] for index in idle}):
        first = 0
        while first < len(segments):
            end = _mergeable_end(segments, levels, first, level, bytes_max)
            sizes = [segment.live_bytes for segment in segments[first:end]]
            is_worth = level == 0 or sum(sizes) >= 2 * max(sizes, default=0)
            if end - first >= limits.MERGE_SEGMENTS and is_worth and sum(sizes) >= bytes_min:
                return first, end
            first = max(end, first + 1)
    return None


def choose_compaction(segments: Sequence[SegmentSize], *, bytes_max: int) -> tuple[int, int] | None:
    """Return the next range of segments to rewrite when compacting a read-only shard, or None.

    The goal is one compressed segment without deletes, or a few of at most ``bytes_max``.
    """
    if any(segment.is_busy for segment in segments):
        return None
    for first, segment in enumerate(segments):
        end = max(first + 1, _mergeable_end(segments, [0] * len(segments), first, 0, bytes_max))
        if end - first > 1 or segment.deleted or not segment.is_compressed:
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
    """Return a segment's merge level: the logarithm of its size relative to ``limits.MERGE_FLOOR_BYTES``."""
    level, size = 0, limits.MERGE_FLOOR_BYTES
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

    This implements ``OPTIMIZE … max_num_segments``. If one segment is to remain, its deleted rows are removed too.
    """
    groups = [[index, index + 1, segment.live_bytes] for index, segment in enumerate(segments)]
    while len(groups) > max(segments_max, 1):
        at = min(range(len(groups) - 1), key=lambda index: groups[index][2] + groups[index + 1][2])
        groups[at : at + 2] = [[groups[at][0], groups[at + 1][1], groups[at][2] + groups[at + 1][2]]]
    is_to_be_clean = segments_max <= 1
    return [
        (first, end)
        for first, end, _ in groups
        if end - first > 1 or (is_to_be_clean and segments[first].deleted) or segments[first].live_rows == 0
    ]


@dataclass(frozen=True, slots=True)
class MergePlan:
    """The contents of a merged segment: the source segments in order, and the live rows of each (None if
    all are live).
    """

    sources: tuple[LiveSegment, ...]
    live: tuple[np.ndarray | None, ...]

    @property
    def rows(self) -> int:
        return sum(source.live_count for source in self.sources)


def plan_merge(sources: Sequence[LiveSegment]) -> MergePlan:
    live = tuple(None if source.deletes is None else source.live_positions() for source in sources)
    return MergePlan(tuple(sources), live)


def merged_hashes(plan: MergePlan) -> np.ndarray:
    """Return the stored id hash of every row of the merged segment, in row order."""
    parts = []
    for source, live in zip(plan.sources, plan.live, strict=True):
        hashes = source.segment.hashes_by_row()
        parts.append(hashes if live is None else hashes[live])
    return np.concatenate(parts)


def map_rows_to_merged(plan: MergePlan, index: int, rows: Sequence[int]) -> list[int]:
    """Map rows of the ``index``-th source segment to their rows in the merged segment. All must be live in the plan."""
    first = sum(source.live_count for source in plan.sources[:index])
    live = plan.live[index]
    if live is None:
        return [first + row for row in rows]
    places: Any = live.searchsorted(np.array(rows, dtype=np.int64)) + first
    return list(places.tolist())


def merged_schema(plan: MergePlan, layout: Layout) -> pa.Schema:
    """Return the schema of the merged segment: the union of the sources' columns."""
    return layout.stored_schema([source.segment.schema for source in plan.sources])


def merged_batches(plan: MergePlan, schema: pa.Schema, layout: Layout) -> Iterator[pa.RecordBatch | EncodedBlock]:
    """Yield the live rows of the merged segment as blocks, holding two in memory at a time. Missing sub-columns are
    extracted.

    A block that has no deletes, is at least half full, and already has the target columns and codec is copied byte for
    byte. So only the last block can be less than half full, and merging large segments costs no more than copying them.
    Batches omit ``_id`` if it is just the key as a string, because building it took a third of the time.
    """
    is_key = _ids_are_key(plan, schema, layout)
    kept_schema, schema = schema, _without_ids(schema) if is_key else schema
    leaves = [layout.subcolumns[name] for name in schema.names if name in layout.subcolumns]
    waiting: list[pa.RecordBatch] = []
    count = size = 0
    for source in plan.sources:
        is_alike = source.segment.codec == layout.codec and source.segment.schema.equals(kept_schema)
        read_schema = _without_ids(source.segment.schema) if is_key else source.segment.schema
        for index, block in enumerate(source.segment.blocks):
            live = None if source.deletes is None else live_rows(source.segment, index, source.deletes)
            is_keepable = is_alike and live is None and _fills_half_a_block(block.row_count, block.raw_bytes)
            is_keepable = is_keepable and block.has_valid_utf8
            if is_keepable and (not count or _fills_half_a_block(count, size)):
                if count:
                    yield from split_into_blocks(pa.Table.from_batches(waiting, schema))
                    waiting, count, size = [], 0, 0
                yield block.as_encoded()
                continue
            batch = block.batch_of(read_schema)
            if live is not None:
                batch = batch.take(pa.array(live))
            if batch.num_rows == 0:
                continue
            waiting.append(conform_to_schema(with_subcolumns(batch, leaves) if leaves else batch, schema))
            count += batch.num_rows
            size += batch.nbytes
            if count >= limits.SEGMENT_BLOCK_ROWS or size >= limits.SEGMENT_BLOCK_BYTES or is_keepable:
                # Make blocks of equal size, so that each is large enough for the next merge to copy unchanged.
                *full, rest = split_into_blocks(pa.Table.from_batches(waiting, schema))
                yield from full
                waiting, count, size = [rest], rest.num_rows, rest.nbytes
    if waiting:
        yield from split_into_blocks(pa.Table.from_batches(waiting, schema))


def _ids_are_key(plan: MergePlan, schema: pa.Schema, layout: Layout) -> bool:
    """Return True if in every source segment ``_id`` is stored as the string form of the numeric primary key."""
    key = layout.key_source
    return key is not None and all(
        source.segment.key_source == key and source.segment.schema.field(key).type == schema.field(key).type
        for source in plan.sources
    )


def _without_ids(schema: pa.Schema) -> pa.Schema:
    return schema.remove(schema.get_field_index(ID))


def _fills_half_a_block(rows: int, size_bytes: int) -> bool:
    """Return True if the rows fill at least half a block, by count or by size."""
    return rows >= limits.SEGMENT_BLOCK_ROWS // 2 or size_bytes >= limits.SEGMENT_BLOCK_BYTES // 2


def split_into_blocks(table: pa.Table) -> Iterator[pa.RecordBatch]:
    """Split a table into equal, contiguous batches that respect the row and byte limits of a block."""
    bytes_a_row = table.nbytes // max(table.num_rows, 1) + 1
    rows_max = min(limits.SEGMENT_BLOCK_ROWS, max(limits.SEGMENT_BLOCK_BYTES // bytes_a_row, 1))
    blocks = -(-table.num_rows // rows_max)
    rows = -(-table.num_rows // max(blocks, 1))
    for first in range(0, table.num_rows, max(rows, 1)):
        yield from table.slice(first, rows).combine_chunks().to_batches()
