"""Reads the columns of unique keys from new, buffered and stored rows, in the types that the table has now."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.storage.buffer.write_buffer import BufferBlock
from cratepy.storage.index.unique_keys import ReadCell, UniqueKey
from cratepy.storage.read.lookup import open_cells
from cratepy.storage.rows.cells import cast_stored_column
from cratepy.storage.rows.tuple_rows import TupleBlock, TupleRow, TupleRows
from cratepy.storage.segment.blocks import Block, Layout
from cratepy.storage.segment.shredding import shred
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.types.arrow import stored_type

#: From this many rows on, keys are hashed and searched as arrays, whose every operation has a fixed cost.
ARRAY_ROWS_MIN: Final = 24

Hashes = list[int] | np.ndarray


def as_block(rows: pa.RecordBatch | TupleRow | TupleRows) -> Block | TupleBlock:
    """Return the rows of a write in the form that the buffer would give them."""
    if not isinstance(rows, TupleRow | TupleRows):
        return Block(rows)
    block = TupleBlock(rows.schema)
    block.rows += [rows.values] if isinstance(rows, TupleRow) else rows.values
    return block


def open_row(block: BufferBlock | StoredBlock, position: int, layout: Layout) -> ReadCell:
    """Return the reader of one row of a block."""

    def read_cell(source: str) -> Any:
        value = (block.readers.get(source) or open_cells(block, source, layout))(position)
        return layout.widenings[source](value) if source in layout.widenings else value

    return read_cell


def hash_block(key: UniqueKey, block: BufferBlock, rows: range, layout: Layout) -> Hashes:
    """Return the hashes of the keys of some rows of a block."""
    if len(rows) < ARRAY_ROWS_MIN:
        return [key.hash_row(open_row(block, row, layout)) for row in rows]
    return key.hash_rows(partial(read_array, block, rows, layout), len(rows))


def read_array(block: BufferBlock, rows: range, layout: Layout, source: str) -> pa.Array:
    """Return the stored values of a column or sub-column for some rows of a block."""
    leaf = layout.subcolumns.get(source)
    array = block.slice_column(source if leaf is None else leaf.base, rows.start, rows.stop)
    if array is None:
        array = layout.fill_missing(source, len(rows))
    elif leaf is not None:
        array = shred(array, [leaf])[0]
    wanted = stored_type(layout.type_of(source))
    return array if array.type == wanted else cast_stored_column(array, wanted)
