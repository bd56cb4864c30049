"""Performs the file operations of refresh, merge and flush, and maps deleted rows into new segments.

:mod:`cratepy.storage.maintenance.maintainer` and :mod:`cratepy.storage.maintenance.merger` decide when these run and
what readers see.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec
import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy import limits
from cratepy.resources.memory import make_room
from cratepy.storage.buffer.segment_order import SegmentOrder
from cratepy.storage.buffer.write_buffer import WriteBuffer
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.io.hashing import stored_hashes
from cratepy.storage.maintenance.head_contents import HeadContents
from cratepy.storage.maintenance.merged_rows import (
    MergePlan,
    map_rows_to_merged,
    merged_batches,
    merged_schema,
    split_into_blocks,
)
from cratepy.storage.maintenance.run_planning import fills_half_a_block
from cratepy.storage.manifest import FileEntry, Manifest, SegmentEntry, write_manifest
from cratepy.storage.recovery import deletes_generation
from cratepy.storage.segment.blocks import ID, Layout
from cratepy.storage.segment.derived_ids import can_derive_ids
from cratepy.storage.segment.mapped_segments import MappedSegments
from cratepy.storage.segment.segment import LiveSegment, Segment, open_segment, segment_name
from cratepy.storage.segment.segment_writing import sync_segment, write_deletes, write_segment
from cratepy.storage.segment.shredding import shred_batches, with_subcolumn_fields
from cratepy.storage.segment.word_filter_writing import holds_logs
from cratepy.storage.term_history import Terms
from cratepy.storage.tombstones import Tombstones, write_tombstones


def write_buffer(
    files: FileSystem,
    directory: Path,
    buffer: WriteBuffer,
    live: np.ndarray,
    *,
    number: int,
    layout: Layout,
    cache: ColumnCache,
) -> Segment:
    """Write the live rows of a frozen buffer as a segment and open it. The segment is not durable yet.

    Many lines of logs that need no sorting are packed, so that merges only have to copy their blocks. So are the
    first lines of a partition, which may stay its only ones and then need no merge at all.
    """
    is_first = number == 1 and layout.definition.partition is not None
    is_lasting = is_first or fills_half_a_block(len(live), 0)
    is_final = is_lasting and not layout.sort_sources and holds_logs(layout.definition)
    schema = layout.stored_schema(buffer.schemas())
    rows = buffer.table(live, schema)
    if buffer.has_only_ids_of(layout.key_recipe) and can_derive_ids(schema, layout):
        rows = rows.drop_columns(ID)  # The writer would otherwise make all ids again, to compare them.
    batches: Iterator[pa.RecordBatch] = split_into_blocks(rows)
    schema = with_subcolumn_fields(schema, layout.segment_subcolumns)
    batches = shred_batches(batches, schema, layout.segment_subcolumns)

    def hashes() -> np.ndarray:
        return stored_hashes(buffer.hashes()[live])

    entry = write_segment(
        files,
        directory,
        number=number,
        schema=schema,
        batches=_making_room(batches),
        hashes=hashes,
        layout=layout,
        codec=layout.merge_codec if is_final else None,
    )
    return open_segment(MappedSegments(files, directory), entry, cache)


def write_head(
    files: FileSystem, directory: Path, contents: HeadContents, *, number: int, layout: Layout, cache: ColumnCache
) -> Segment:
    """Write a frozen buffer with a head as a segment and open it. If its rows are sorted, they are also packed."""
    schema = with_subcolumn_fields(contents.schema, layout.segment_subcolumns)
    entry = write_segment(
        files,
        directory,
        number=number,
        schema=schema,
        batches=shred_batches(contents.read_blocks(), schema, layout.segment_subcolumns),
        layout=layout,
        runs=contents.list_runs,
        codec=layout.merge_codec if contents.is_sorted else None,
    )
    return open_segment(MappedSegments(files, directory), entry, cache)


def write_merged(
    files: FileSystem,
    directory: Path,
    plan: MergePlan,
    *,
    number: int,
    layout: Layout,
    cache: ColumnCache,
    paced: Callable[[Iterator[pa.RecordBatch]], Iterator[pa.RecordBatch]],
    check: Callable[[], None],
) -> Segment:
    """Write the live rows of the plan's segments as one segment and open it.

    It is not durable yet. ``paced`` throttles the batches, and ``check`` may raise to end the work.
    """
    schema = with_subcolumn_fields(merged_schema(plan, layout), layout.segment_subcolumns)
    batches = paced(merged_batches(plan, schema, layout, check))
    entry = write_segment(
        files,
        directory,
        number=number,
        schema=schema,
        batches=_making_room(batches),
        layout=layout,
        runs=lambda: plan.runs,
        codec=layout.merge_codec,
    )
    return open_segment(MappedSegments(files, directory), entry, cache)


def _making_room(batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
    """Yield the blocks, and make room for encoding each large one. Unlike a query, this work cannot be refused."""
    for batch in batches:
        if isinstance(batch, pa.RecordBatch) and batch.get_total_buffer_size() >= limits.LARGE_BATCH_BYTES:
            make_room()
        yield batch
        del batch


def remove_segment(files: FileSystem, directory: Path, number: int) -> None:
    """Remove the files of a segment that no manifest lists. Current readers keep their memory maps."""
    files.remove_tree(directory / segment_name(number))


def with_deletes(segments: tuple[LiveSegment, ...], deletes: Mapping[int, Sequence[int]]) -> tuple[LiveSegment, ...]:
    """Return the segments with additional rows marked deleted. ``deletes`` is keyed by segment number."""
    if not deletes:
        return segments  # The view of the text indexes stays valid for the same tuple.
    result = []
    for live in segments:
        rows = deletes.get(live.segment.number)
        if rows:
            dead = BitMap(rows) if live.deletes is None else live.deletes | BitMap(rows)
            live = LiveSegment(live.segment, dead, live.generation + 1)
        result.append(live)
    return tuple(result)


def carry_deletes(active: WriteBuffer, number: int, order: SegmentOrder) -> None:
    """Translate pending deletes of the frozen buffer's rows to rows of its new segment."""
    if active.frozen_deletes:
        active.segment_deletes.setdefault(number, []).extend(order.locate(active.frozen_deletes))
        active.frozen_deletes.clear()


def move_deletes(active: WriteBuffer, plan: MergePlan, number: int | None) -> None:
    """Translate pending deletes in the merged segments to rows of the new segment ``number`` (None if no rows were
    alive).
    """
    for index, source in enumerate(plan.sources):
        rows = active.segment_deletes.pop(source.segment.number, None)
        if rows:
            assert number is not None, "a row that dies was alive"
            active.segment_deletes.setdefault(number, []).extend(map_rows_to_merged(plan, index, rows))


def commit(
    files: FileSystem,
    directory: Path,
    before: Manifest,
    segments: Sequence[LiveSegment],
    *,
    max_seq_no: int,
    replicated_seq_no: int,
    primary_term: int,
    translog_generation: int,
    next_segment: int,
    tombstones: Tombstones,
    terms: Terms,
) -> Manifest:
    """Make the segments, their deletes and ``tombstones`` durable, then write and return the manifest
    that lists them.
    """
    committed = {entry.number: entry for entry in before.segments}
    entries = []
    for live in segments:
        known = committed.get(live.segment.number)
        if known is None:
            sync_segment(files, directory, live.segment.entry)
        deletes = _commit_deletes(files, directory, live, known)
        entries.append(msgspec.structs.replace(live.segment.entry, deletes=deletes, deleted=live.deleted))
    revision = before.revision + 1
    tombstone_file = write_tombstones(files, directory, tombstones.entries(), revision=revision)
    files.sync_directory(directory)
    manifest = Manifest(
        table_uuid=before.table_uuid,
        shard=before.shard,
        allocation_id=before.allocation_id,
        revision=revision,
        primary_term=primary_term,
        max_seq_no=max_seq_no,
        local_checkpoint=replicated_seq_no,
        translog_generation=translog_generation,
        next_segment=next_segment,
        segments=tuple(entries),
        tombstones=tombstone_file,
        deletes_known_from=tombstones.known_from,
        terms=terms,
    )
    write_manifest(files, directory, manifest)
    return manifest


def _commit_deletes(
    files: FileSystem, directory: Path, live: LiveSegment, known: SegmentEntry | None
) -> FileEntry | None:
    """Return the entry of a segment's durable deletes file, or None if the segment has no deleted rows.

    A new generation of the file is written if rows were deleted since the last flush.
    """
    if live.deletes is None:
        return None
    if known is not None and known.deletes is not None and deletes_generation(known.deletes.name) == live.generation:
        return known.deletes
    entry = write_deletes(
        files, directory, number=live.segment.number, generation=live.generation, deletes=live.deletes
    )
    files.sync_directory(directory / segment_name(live.segment.number))
    return entry
