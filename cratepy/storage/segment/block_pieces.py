"""Reads a stored block piece by piece, for work that cannot afford to decode all of it.

An earlier version, or a node with more memory, may have written blocks of 256 MiB. A node of 512 MiB merges, indexes
and copies such a block as 32 pieces, and decompresses only the pages of strings that each piece needs.

A *chunk* is one stored column of a block. A chunk whose encoding is in ``DERIVATIONS`` is computed from other chunks,
as ids are from the primary key and objects from their sub-columns.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.resources import bulk
from cratepy.storage.chunks.dictionary_arrays import drop_unused_values, expand, is_dictionary
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.segment.derived_chunks import DERIVATIONS
from cratepy.storage.segment.object_shapes import rebuild_rows
from cratepy.storage.segment.stored_blocks import StoredBlock

#: A block is read whole up to this multiple of the size that this node would give it, since sizes are estimates.
_OVERSIZE_FACTOR: Final = 2
#: The assumed memory of a cell that has no value.
_NULL_BYTES: Final = 8


def measure_block(block: StoredBlock, *, columns: int = 0) -> int:
    """Estimate the memory of a decoded block once a merge has filled it up with NULLs to so many columns."""
    return block.decoded_bytes + _NULL_BYTES * block.row_count * max(columns - len(block.chunks), 0)


def count_pieces(block: StoredBlock, *, columns: int = 0) -> int:
    """Return the number of pieces in which this node reads a block, which is 1 unless it is oversized."""
    # This is the number of blocks that this node would make of the rows, by the stricter of its two limits on size.
    blocks = max(
        measure_block(block, columns=columns) // bulk.block_bytes(max(columns, len(block.chunks))),
        block.expanded_bytes // bulk.expanded_block_bytes(),
    )
    return 1 if blocks < _OVERSIZE_FACTOR else min(blocks + 1, block.row_count)


def split_positions(block: StoredBlock, *, columns: int = 0) -> list[np.ndarray]:
    """Return the positions of the rows in each piece of a block.

    The pieces have about equal sizes, even if all long strings are at one end of the block.
    """
    sizes: np.ndarray = np.full(block.row_count, float(_NULL_BYTES * max(columns, len(block.chunks))))
    for source, chunk in block.list_chunks():
        if chunk.encoding not in DERIVATIONS:
            lengths = block.measure_strings(source)
            sizes += block.value_bytes(source) if lengths is None else lengths
    # A row belongs to the piece in whose share of the bytes it begins.
    bytes_before = sizes.cumsum() - sizes
    numbers = bytes_before * count_pieces(block, columns=columns) // sizes.sum()
    return np.split(np.arange(block.row_count), np.flatnonzero(np.diff(numbers)) + 1)


def split_block(block: StoredBlock) -> Sequence[StoredBlock | BlockPiece]:
    """Return the pieces of an oversized block, and otherwise the block itself."""
    return [block] if count_pieces(block) == 1 else [BlockPiece(block, rows) for rows in split_positions(block)]


class BlockPiece:
    """At least one row of a block, in any order. It is read like a block."""

    def __init__(self, block: StoredBlock, positions: np.ndarray) -> None:
        self._block, self._positions = block, positions
        self.row_count = len(positions)
        self.schema = block.schema
        self.raw_bytes = block.raw_bytes // count_pieces(block)
        self.has = block.has
        self.chunk_metadata = block.chunk_metadata

    def column(self, source: str) -> pa.Array | None:
        """Decode a column in storage representation, or return None if it was added later."""
        return self.values(source, None) if self.has(source) else None

    def values(self, source: str, positions: np.ndarray | None) -> pa.Array:
        """Decode the piece's rows at ``positions`` (all if None) in storage representation."""
        array = self._read(source)
        return expand(array if positions is None else array.take(positions))

    def batch_with_dictionaries(self, sources: Sequence[str]) -> pa.RecordBatch:
        """Decode columns, but leave dictionaries of strings and floats as dictionary arrays."""
        return pa.RecordBatch.from_arrays([self._read(source) for source in sources], names=sources)

    def _read(self, source: str) -> pa.Array:
        block, chunk = self._block, self.chunk_metadata(source)
        assert chunk is not None
        if chunk.encoding is Encoding.OBJECT:
            return rebuild_rows(self, source, None)
        if chunk.encoding in DERIVATIONS:
            return block.values(source, self._positions)
        # Only some chunks of strings can be read in part. Any other is decoded whole.
        if (read := block.open_strings(source)) is None:
            array = block.batch_with_dictionaries([source]).column(0).take(self._positions)
            return drop_unused_values(array) if is_dictionary(array) else array
        # The strings between the wanted ones are decompressed too, so rows that are far apart are read separately.
        rows = np.sort(self._positions)
        step = bulk.count_batch_rows(rows=block.row_count, size_bytes=chunk.raw_size)
        groups = np.split(rows, np.flatnonzero(np.diff(rows // step)) + 1)
        array = pa.concat_arrays([read(int(near[0]), int(near[-1]) + 1).take(near - near[0]) for near in groups])
        # The rows were read in ascending order, and are put back into the order of the piece.
        return array if np.array_equal(rows, self._positions) else array.take(rows.searchsorted(self._positions))
