"""Indexes the refreshed rows of a write buffer in memory, for searches at a time when no segment can be written."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec
import pyarrow as pa

from cratepy.storage.buffer.buffered_segment import BufferedBlock, BufferedSegment, LiveRange
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.io.filesystem import RealFileSystem
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.mapped_segments import MappedSegments
from cratepy.storage.segment.segment import LiveSegment, Segment, open_segment
from cratepy.storage.segment.segment_writing import write_segment
from cratepy.storage.segment.shredding import shred_batches, with_subcolumn_fields
from cratepy.storage.text.building import build_text_index
from cratepy.storage.text.view import TextView, ViewMaker

_FILES: Final = RealFileSystem()


def extend_view(
    view: TextView,
    ranges: Sequence[LiveRange],
    scratch: Path,
    *,
    layout: Layout,
    cache: ColumnCache,
    on_evicted: Callable[[], None],
) -> TextView:
    """Return the view with a segment for each range. Raises OSError and TextIndexFailed.

    The new segments have their files mapped, so the caller removes ``scratch`` at once. They have a searcher of their
    own, whose scores rest on their rows alone.
    """
    added = []
    for number, live in enumerate(ranges, 1 + max((stored.segment.number for stored in view.segments), default=0)):
        assert isinstance(live.segment, BufferedSegment)
        segment = _write_block(live.segment.block, scratch, number, layout, cache)
        added.append(LiveSegment(segment, live.deletes, live.generation))
    maker = ViewMaker(_FILES, scratch, on_evicted=on_evicted)
    try:
        new = maker.make(tuple(added))
    finally:
        maker.close()
    moved = (replace(group, ordinals=tuple(len(view.segments) + at for at in group.ordinals)) for group in new.groups)
    without_index = (*view.without_index, *(len(view.segments) + at for at in new.without_index))
    return TextView((*view.segments, *added), (*view.groups, *moved), without_index)


def _write_block(block: BufferedBlock, scratch: Path, number: int, layout: Layout, cache: ColumnCache) -> Segment:
    stored = layout.stored_schema(block.buffer.schemas(block.first, block.end))
    rows = pa.record_batch([block.buffer.column(column, block.first, block.end) for column in stored], schema=stored)
    schema = with_subcolumn_fields(stored, layout.segment_subcolumns)
    batches = shred_batches(iter([rows]), schema, layout.segment_subcolumns)
    entry = write_segment(_FILES, scratch, number=number, schema=schema, batches=batches, layout=layout)
    segment = open_segment(MappedSegments(_FILES, scratch), entry, cache)
    index = build_text_index(_FILES, scratch, segment, layout.definition, known=(), sources=(), check=lambda: None)
    segment.entry = msgspec.structs.replace(entry, files=(*entry.files, *index))
    return segment
