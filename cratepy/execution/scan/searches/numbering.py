"""Converts between the rows of a shard's blocks and a bitmap of row numbers, which is what searches combine.

A row's number is the start of its block plus its *stored position*, which counts deleted rows too. If the first block
stores 100 rows, the third row of the next one has the number 102.

A ``BlockRows`` is a selection from one block. Its ``positions`` count only the *live* rows, which are not deleted, and
are None if it has all of those. ``block.stored`` is the block with its deleted rows, and ``block.live`` is its segment
with the bitmap ``deletes``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate

import numpy as np
from pyroaring import BitMap

from cratepy.execution.scan.block_rows import BlockRows
from cratepy.storage.text.row_search import RowSearch, to_bitmap, to_numbers


class RowNumbering:
    """Numbers the stored rows of the blocks that a scan has listed in one shard, as its text search does."""

    def __init__(self, blocks: Sequence[BlockRows], search: RowSearch | None) -> None:
        self.blocks = blocks
        if search is None:
            starts = list(accumulate((rows.block.stored.row_count for rows in blocks), initial=0))
        else:
            starts = [search.find_start(rows.block) for rows in blocks]
        self._starts = {id(rows.block): start for rows, start in zip(blocks, starts, strict=False)}

    def number(self, rows: BlockRows) -> np.ndarray:
        """Return the numbers of some rows of one block."""
        positions = np.arange(rows.row_count) if rows.positions is None else rows.positions
        return rows.block.stored_positions(positions).astype(np.int64) + self._starts[id(rows.block)]

    def join(self, blocks: Iterable[BlockRows]) -> BitMap:
        """Return the numbers of the rows of all these blocks."""
        joined = BitMap()
        for rows in blocks:
            block, start = rows.block, self._starts[id(rows.block)]
            if rows.positions is not None:
                joined |= to_bitmap(self.number(rows))
            elif block.selection is None or block.live.deletes is None:
                # The block has no deleted rows.
                joined.add_range(start, start + block.row_count)
            else:
                # ``deletes`` numbers the rows from the start of the segment, so subtract it there and shift the rest.
                first = block.live.segment.starts[block.index]
                live = _span(first, block.stored.row_count) - block.live.deletes
                joined |= live.shift(start - first)
        return joined

    def split(self, selected: BitMap) -> Iterator[BlockRows]:
        """Yield the rows of each block that has any. They must be among those of ``blocks``."""
        # An empty bitmap skips the loop.
        for rows in self.blocks if selected else ():
            block, start = rows.block, self._starts[id(rows.block)]
            count = selected.range_cardinality(start, start + block.stored.row_count)
            if count == rows.row_count > 0:
                yield rows
            elif count:
                stored: np.ndarray = to_numbers(selected & _span(start, block.stored.row_count)) - start
                yield rows.with_positions(block.live_positions(stored.astype(np.uint16)))


def _span(start: int, count: int) -> BitMap:
    rows = BitMap()
    rows.add_range(start, start + count)
    return rows
