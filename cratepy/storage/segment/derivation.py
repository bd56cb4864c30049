"""Defines how a derived column chunk is read. Its values are computed from other columns of the same block.

:mod:`cratepy.storage.segment.derived_chunks` lists the derived encodings.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import numpy as np
import pyarrow as pa

from cratepy.records import dataclass
from cratepy.storage.rows.cells import CellReader
from cratepy.storage.segment.encoding import ColumnChunk
from cratepy.types.data_types import DataType

if TYPE_CHECKING:
    from cratepy.storage.segment.stored_blocks import StoredBlock

#: The metadata and the uncompressed bytes of a derived chunk. The bytes are empty if the metadata says everything.
DerivedChunk = tuple[ColumnChunk, bytes]


@dataclass(frozen=True, slots=True, kw_only=True)
class Derivation:
    """The functions that read the chunks of one derived encoding. Each takes the block and the derived column's name.

    They read other columns with ``block.values`` and ``block.lasting_reader``, and the chunk itself with
    ``block.chunk_metadata`` and ``block.chunk_bytes``.
    """

    #: Returns the values at the given positions, or all for None, in storage representation or as a dictionary array.
    values: Callable[[StoredBlock, str, np.ndarray | None], pa.Array]
    #: Returns a cell reader. The block may keep it for ever, so it must not hold on to decoded data.
    reader: Callable[[StoredBlock, str, DataType], CellReader]
    #: Returns the names of the columns that the values are computed from.
    inputs: Callable[[StoredBlock, str], Sequence[str]]
    #: Returns the name of a column that has the same type and values and can be read instead, or None.
    equal_column: Callable[[StoredBlock, str], str | None] = lambda _block, _source: None
