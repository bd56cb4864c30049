"""Indexes buffered rows in memory, for the searches of transactions and for those when no segment can be written."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec
import pyarrow as pa

from cratepy.storage.buffer.buffered_segment import BufferedSegment, LiveRange
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.io.filesystem import RealFileSystem
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.mapped_segments import MappedSegments
from cratepy.storage.segment.segment import LiveSegment, Segment, open_segment
from cratepy.storage.segment.segment_writing import write_segment
from cratepy.storage.segment.shredding import shred_batches, with_subcolumn_fields
from cratepy.storage.text.building import build_text_index
from cratepy.storage.text.formats import FieldMeta
from cratepy.storage.text.view import TextView, ViewMaker

_FILES: Final = RealFileSystem()
#: The first number of these segments, which no stored one has.
_FIRST_NUMBER: Final = 2**48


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
    known = max((tuple(group.fields.values()) for group in view.groups), key=len, default=())
    added = [
        LiveSegment(_write_range(live, scratch, number, layout, cache, known), live.deletes, live.generation)
        for number, live in enumerate(ranges, _FIRST_NUMBER)
    ]
    maker = ViewMaker(_FILES, scratch, on_evicted=on_evicted)
    try:
        new = maker.make(tuple(added))
    finally:
        maker.close()
    moved = (replace(group, ordinals=tuple(len(view.segments) + at for at in group.ordinals)) for group in new.groups)
    without_index = (*view.without_index, *(len(view.segments) + at for at in new.without_index))
    return TextView((*view.segments, *added), (*view.groups, *moved), without_index)


def _write_range(
    live: LiveRange, scratch: Path, number: int, layout: Layout, cache: ColumnCache, known: tuple[FieldMeta, ...]
) -> Segment:
    if isinstance(live.segment, BufferedSegment):
        first, end = live.segment.block.first, live.segment.block.end
        stored = layout.stored_schema(live.buffer.schemas(first, end))
        rows = iter([pa.record_batch([live.buffer.column(column, first, end) for column in stored], schema=stored)])
    else:
        stored = layout.stored_schema([live.segment.schema])
        rows = (block.batch_of(stored) for block in live.segment.blocks)
    schema = with_subcolumn_fields(stored, layout.segment_subcolumns)
    batches = shred_batches(rows, schema, layout.segment_subcolumns)
    entry = write_segment(_FILES, scratch, number=number, schema=schema, batches=batches, layout=layout)
    segment = open_segment(MappedSegments(_FILES, scratch), entry, cache)
    index = build_text_index(_FILES, scratch, segment, layout.definition, known=known, sources=(), check=lambda: None)
    segment.entry = msgspec.structs.replace(entry, files=(*entry.files, *index))
    return segment
