"""Produces the rows of a merged segment: the live rows of its sources, in order, cut into blocks.

Full blocks are copied as they are stored. The others are joined, and their dictionaries are not expanded for that
(:mod:`cratepy.storage.segment.dictionary_arrays`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.records import dataclass
from cratepy.storage.maintenance.merged_columns import carried_schema, read_columns
from cratepy.storage.segment.blocks import ID, Layout
from cratepy.storage.segment.column_cache import live_rows
from cratepy.storage.segment.dictionary_arrays import concatenate, expanded_bytes
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.segment.stored_blocks import EncodedBlock, StoredBlock


@dataclass(frozen=True, slots=True)
class MergePlan:
    """The contents of a merged segment: the source segments in order, and the live rows of each (None if
    all are live).
    """

    sources: tuple[LiveSegment, ...]
    live: tuple[np.ndarray | None, ...]

    @property
    def rows(self) -> int:
        """Return the number of rows that the merged segment will have."""
        return sum(source.live_count for source in self.sources)


def plan_merge(sources: Sequence[LiveSegment]) -> MergePlan:
    """Return the merge plan with each source's live row positions, or None for a source without deletes."""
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
    schema = carried_schema([block for source in plan.sources for block in source.segment.blocks], schema, layout)
    waiting: list[pa.RecordBatch] = []
    count = size = 0
    for source in plan.sources:
        is_alike = source.segment.codec == layout.codec and source.segment.schema.equals(kept_schema)
        for index, block in enumerate(source.segment.blocks):
            live = None if source.deletes is None else live_rows(source.segment, index, source.deletes)
            is_keepable = is_alike and live is None and _fills_half_a_block(block.row_count, block.raw_bytes)
            is_keepable = is_keepable and block.has_valid_utf8
            if is_keepable and (not count or _fills_half_a_block(count, size)):
                if count:
                    yield from _join_into_blocks(waiting, size)
                    waiting, count, size = [], 0, 0
                yield block.as_encoded()
                continue
            if live is not None and len(live) == 0:
                continue
            waiting.append(_read_rows(block, live, schema, layout))
            count += waiting[-1].num_rows
            size += _expanded_size(waiting[-1])
            if count >= limits.SEGMENT_BLOCK_ROWS or size >= limits.SEGMENT_BLOCK_BYTES or is_keepable:
                # Make blocks of equal size, so that each is large enough for the next merge to copy unchanged.
                *full, rest = _join_into_blocks(waiting, size)
                yield from full
                waiting, count, size = [rest], rest.num_rows, _expanded_size(rest)
    if waiting:
        yield from _join_into_blocks(waiting, size)


def _read_rows(block: StoredBlock, live: np.ndarray | None, schema: pa.Schema, layout: Layout) -> pa.RecordBatch:
    """Return the rows ``live`` of a block with the columns of ``schema``, some of them as dictionary arrays."""
    batch = read_columns(block, schema, layout)
    return batch if live is None else batch.take(pa.array(live))


def _expanded_size(batch: pa.RecordBatch) -> int:
    """Return the batch's size in bytes with its dictionary-encoded columns expanded."""
    return sum(map(expanded_bytes, batch.columns))


def _join_into_blocks(batches: Sequence[pa.RecordBatch], size_bytes: int) -> Iterator[pa.RecordBatch]:
    """Join batches, whose expanded size is ``size_bytes``, and split them like :func:`split_into_blocks`."""
    columns = [concatenate(parts) for parts in zip(*(batch.columns for batch in batches), strict=True)]
    joined = pa.RecordBatch.from_arrays(columns, names=batches[0].schema.names)
    rows = _rows_per_block(joined.num_rows, size_bytes)
    return (joined.slice(first, rows) for first in range(0, joined.num_rows, rows))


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
    rows = _rows_per_block(table.num_rows, table.nbytes)
    for first in range(0, table.num_rows, rows):
        yield from table.slice(first, rows).combine_chunks().to_batches()


def _rows_per_block(rows: int, size_bytes: int) -> int:
    """Return the length of the fewest equal blocks that hold rows of this total size."""
    bytes_a_row = size_bytes // max(rows, 1) + 1
    rows_max = min(limits.SEGMENT_BLOCK_ROWS, max(limits.SEGMENT_BLOCK_BYTES // bytes_a_row, 1))
    blocks = -(-rows // rows_max)
    return max(-(-rows // max(blocks, 1)), 1)
