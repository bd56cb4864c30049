"""Presents the rows of a sorted run within a range of time as one block (:mod:`cratepy.storage.read.time_slices`)."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
import pyarrow as pa

from cratepy.storage.chunks.dictionary_codes import Codes
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding
from cratepy.storage.chunks.statistics import BlockStatistics, may_match
from cratepy.storage.operations import ColumnRange
from cratepy.storage.rows.cells import CellReader
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.types.data_types import DataType


class TimeSlice:
    """The rows with the statistics ``bounds`` in the column ``time``, with the methods that scans call on a block.

    ``read`` returns a block that holds one column of these rows.
    """

    __slots__ = ("_bounds", "_read", "_time", "row_count")

    #: Only ``_doc`` and ``_raw`` need the size of whole rows, and they are never read from a slice.
    raw_bytes = 0

    def __init__(self, time: str, bounds: BlockStatistics, read: Callable[[str], StoredBlock]) -> None:
        self._time, self._bounds, self._read = time, bounds, read
        self.row_count = bounds.rows

    def may_match(self, wanted: ColumnRange) -> bool:
        """Return False if the slice's time proves that no row is in the range."""
        return wanted.source != self._time or may_match(self._bounds, wanted)

    def has(self, source: str) -> bool:
        """Return True unless the column is virtual. Gathering the rows resolves missing values and sub-columns."""
        return not source.startswith("_")

    def chunk_metadata(self, source: str) -> ColumnChunk | None:
        """Return a column's encoding and statistics. Those of the time are known without gathering it."""
        if source == self._time:
            return ColumnChunk(Encoding.PLAIN, 0, self._bounds.minimum, self._bounds.maximum)
        return self._read(source).chunks[0] if self.has(source) else None

    def column(self, source: str) -> pa.Array | None:
        return self._read(source).column(source)

    def values(self, source: str, positions: np.ndarray | None) -> pa.Array:
        return self._read(source).values(source, positions)

    def cached[T](self, name: tuple[str, str], make: Callable[[], tuple[T, int]]) -> T:
        """Return what ``make`` builds from the column ``name[0]``, through the node's cache."""
        return self._read(name[0]).cached(name, make)

    def execution_column(
        self, source: str, data_type: DataType, live: np.ndarray | None, cache_key: object = None
    ) -> tuple[pa.Array, int]:
        """Return a column's rows at the positions ``live`` in execution representation, and the memory they hold."""
        block = self._read(source)
        array, size = block.execution_column(source, data_type, live)
        return array, size + block.raw_bytes

    def codes(self, source: str, data_type: DataType, live: np.ndarray | None) -> tuple[Codes | None, int]:
        """Return a column's rows at the positions ``live`` as codes if it has any, and the memory they hold."""
        block = self._read(source)
        codes, size = block.codes(source, data_type, live)
        return codes, size + (0 if codes is None else block.raw_bytes)

    def is_sparse_selection(self, chunk: ColumnChunk, positions: np.ndarray) -> bool:
        """Return False, because decoding a whole column touches no file."""
        return False

    def reader(self, source: str, data_type: DataType) -> CellReader:
        return self._read(source).reader(source, data_type)
