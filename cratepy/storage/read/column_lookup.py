"""Reads many whole rows by id as Arrow columns, for an update that writes them back.

A block that has many of the rows gives its columns with one take each. Other values are read one by one, as
:mod:`cratepy.storage.read.lookup` does, and so are those whose stored form may differ from what a write makes today.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.storage.buffer.write_buffer import BufferBlock, WriteBuffer
from cratepy.storage.read.lookup import RowHolder, ShardState, find_rows, open_cells, seq_nos_of, versions_of
from cratepy.storage.read.read_budget import ReadBudget
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.segment.block_pieces import count_pieces
from cratepy.storage.segment.blocks import PRIMARY_TERM, SEQ_NO, VERSION, Block, Layout
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.storage.segment.wanted_keys import WantedIds
from cratepy.types.arrow import JSON_KINDS, stored_type, to_arrow
from cratepy.types.data_types import innermost

#: With fewer rows than these in each block, a take for each column costs more than reading the values.
_ROWS_PER_BLOCK_MIN: Final = 16


def get_columns(
    state: ShardState, ids: IdArray, sources: Sequence[str], layout: Layout, budget: ReadBudget
) -> tuple[np.ndarray, pa.RecordBatch] | None:
    """Return the positions of the ids that have a row, in any order, and those rows. Raises BudgetSpent.

    The batch has the seq_no, primary term and version, and then the table's columns ``sources`` in storage
    representation. Return None if the rows are too few or too scattered for this to pay.
    """
    places = find_rows(state, WantedIds(ids))
    # A holder is a segment or a write buffer. Each comes with the positions of its ids, and their row numbers in it.
    found = [(holder, *places.in_holder(number)) for number, holder in enumerate(places.holders)]
    groups = [group for holder, _, rows in found for group in _group_by_block(holder, rows)]
    if not groups or len(ids) < _ROWS_PER_BLOCK_MIN * len(groups):
        return None
    versions = [(*seq_nos_of(holder, rows), versions_of(holder, rows)) for holder, _, rows in found]
    columns = [pa.array(np.concatenate(parts), pa.int64()) for parts in zip(*versions, strict=True)]
    for source in sources:
        parts = [_read_block(block, rows, source, layout, budget) for block, rows in groups]
        columns.append(pa.concat_arrays(parts))
    positions = np.concatenate([positions for _, positions, _ in found])
    return positions, pa.RecordBatch.from_arrays(columns, [SEQ_NO, PRIMARY_TERM, VERSION, *sources])


def _group_by_block(holder: RowHolder, rows: np.ndarray) -> Iterator[tuple[BufferBlock | StoredBlock, np.ndarray]]:
    """Yield each block that holds some of the ascending rows, and their positions in it."""
    if isinstance(holder, WriteBuffer):
        yield from holder.group_by_block(rows)
        return
    segment = holder.segment
    for index, start, end in segment.group_by_block(rows.tolist()):
        yield segment.blocks[index], rows[start:end] - segment.starts[index]


def _read_block(
    block: BufferBlock | StoredBlock, rows: np.ndarray, source: str, layout: Layout, budget: ReadBudget
) -> pa.Array:
    """Return a column of some rows of a block, by one take if possible, and otherwise value by value."""
    data_type = layout.type_of(source)
    array = None
    if innermost(data_type).kind not in JSON_KINDS:
        if isinstance(block, Block) and (column := block.column(source)) is not None:
            array = column.take(pa.array(rows))
        elif isinstance(block, StoredBlock) and block.has(source) and _may_decode(block, len(rows)):
            array = block.values(source, rows)
    if array is not None and array.type == stored_type(data_type):
        budget.spend(array.nbytes)
        return array
    read = budget.meter(open_cells(block, source, layout), data_type)
    return to_arrow(layout.widen(source, list(map(read, rows.tolist()))), data_type, for_storage=True)


def _may_decode(block: StoredBlock, count: int) -> bool:
    """Return True if so many rows repay decoding a column, and the block is not too large to decode at once."""
    return block.is_worth_decoding(count) and count_pieces(block) == 1
