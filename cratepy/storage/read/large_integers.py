"""Finds out whether a shard stores an integer beyond 2**53 in a column or sub-column that is about to be widened."""

from __future__ import annotations

import pyarrow as pa

from cratepy.functions.exact_values import has_large_integer, holds_large_integers
from cratepy.storage.core import ShardCore
from cratepy.storage.read.scanning import LiveBlock, live_blocks
from cratepy.storage.segment.shredding import shred


def stores_large_integer(core: ShardCore, source: str) -> bool:
    """Return True if the write buffers or the live segment rows hold an integer beyond 2**53 in this column.

    Most blocks are ruled out by their statistics.
    """
    state, layout = core.state, core.layout
    leaf = layout.subcolumns.get(source)
    for buffer in (state.active, state.frozen):
        for batch in () if buffer is None else buffer.batches():
            place = batch.schema.get_field_index(source if leaf is None else leaf.base)
            if place < 0:
                continue
            values: pa.Array = batch.column(place)
            if holds_large_integers(values if leaf is None else shred(values, [leaf])[0]):
                return True
    blocks = live_blocks(core, state.segments, ())
    return any(holds_large_integers(block.column(source)) for block in blocks if _may_be_large(block, source))


def _may_be_large(block: LiveBlock, source: str) -> bool:
    """Return True unless the block's statistics rule out an integer beyond 2**53 in the column."""
    piece = block.stored.chunk_metadata(source)
    if piece is None or piece.null_count == block.stored.row_count:
        return False
    # Array columns have no min/max.
    return piece.minimum is None or has_large_integer([piece.minimum, piece.maximum])
