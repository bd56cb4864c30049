"""Defines how a derived column chunk is read. Its values are computed from other columns of the same block.

:mod:`cratepy.storage.segment.derived_chunks` lists the derived encodings.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

import numpy as np
import pyarrow as pa

from cratepy.storage.chunks.encoding import ColumnChunk
from cratepy.storage.rows.cells import CellReader
from cratepy.support.records import dataclass
from cratepy.types.data_types import DataType

#: The metadata and the uncompressed bytes of a derived chunk. The bytes are empty if the metadata says everything.
DerivedChunk = tuple[ColumnChunk, bytes]


class SourceColumns(Protocol):
    """The columns of a block, or of a piece of one."""

    @property
    def row_count(self) -> int: ...
    @property
    def schema(self) -> pa.Schema: ...
    def chunk_metadata(self, source: str) -> ColumnChunk | None: ...
    def values(self, source: str, positions: np.ndarray | None) -> pa.Array: ...
    def batch_with_dictionaries(self, sources: Sequence[str]) -> pa.RecordBatch: ...


class SourceBlock(SourceColumns, Protocol):
    """What a derivation may use of a whole block. ``StoredBlock`` implements and documents it."""

    def cached_bytes(self, source: str) -> int: ...
    def chunk_bytes(self, source: str) -> pa.Buffer: ...
    def reader(self, source: str, data_type: DataType) -> CellReader: ...
    def lasting_reader(self, source: str, data_type: DataType) -> CellReader: ...
    def cached[T](self, name: tuple[str, str], make: Callable[[], tuple[T, int]]) -> T: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Derivation:
    """The functions that read the chunks of one derived encoding. Each takes the block and the column name."""

    #: Returns the values at the given positions, or all for None, in storage representation or as a dictionary array.
    values: Callable[[SourceBlock, str, np.ndarray | None], pa.Array]
    #: Returns a cell reader. The block may keep it for ever, so it must not hold on to decoded data.
    reader: Callable[[SourceBlock, str, DataType], CellReader]
    #: Returns the names of the columns that the values are computed from.
    inputs: Callable[[SourceBlock, str], Sequence[str]]
    #: Returns the name of a column that has the same type and values and can be read instead, or None.
    equal_column: Callable[[SourceBlock, str], str | None] = lambda _block, _source: None
