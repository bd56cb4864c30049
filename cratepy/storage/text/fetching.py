"""Fetches column values for the rows that a search has found, as SQL values or Arrow arrays.

Few rows are read cell by cell; many are selected from the block's column.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.storage.segment.blocks import ID, Layout, column_reader, read_document, to_raw_json
from cratepy.storage.segment.object_keys import key_column
from cratepy.storage.segment.segment import LiveSegment
from cratepy.types.arrow import to_arrow

#: Up to this many rows of a block are read cell by cell. Selecting from a block's column costs 20 to 200 µs.
_CELLWISE_ROWS_MAX: Final = 64


class ColumnFetcher:
    """Reads columns for selected rows of a shard's segments, in the same form as a scan."""

    def __init__(self, segments: Sequence[LiveSegment], layout: Layout) -> None:
        self._segments = segments
        self._layout = layout
        self._live_before: list[int] | None = None

    def column(self, source: str, ordinal: int, index: int, rows: np.ndarray) -> pa.Array:
        """Return a column for ascending ``rows`` that all lie in block ``index`` of segment ``ordinal``."""
        source = ID if source == "_uid" else source
        if source in ("_doc", "_raw", "_docid") or len(rows) <= _CELLWISE_ROWS_MAX:
            return self.as_column(source, self.cells([ordinal] * len(rows), rows.tolist()).values(source))
        segment = self._segments[ordinal].segment
        block = segment.blocks[index]
        data_type = self._layout.type_of(source)
        positions: np.ndarray = rows - segment.starts[index]
        if not block.has(source):
            leaf = self._layout.subcolumns.get(source)
            if leaf is not None and block.has(leaf.base):
                return key_column(block, leaf, positions)[0]
            return self._layout.fill_missing(source, len(rows))
        array, _ = block.execution_column(source, data_type, None if len(positions) == block.row_count else positions)
        return array

    def cells(self, ordinals: Sequence[int], rows: Sequence[int]) -> Cells:
        """Return a cell-by-cell reader for arbitrary rows, given as parallel segment ordinals and row numbers."""
        return Cells(self, ordinals, rows, self._segments, self._layout)

    def as_column(self, source: str, values: list[Any]) -> pa.Array:
        """Convert the result of :meth:`Cells.values` to an array in execution representation."""
        if source == "_docid":
            return pa.array(values, pa.int32())
        if source in ("_doc", "_raw"):
            return pa.array(values, pa.string_view())
        return to_arrow(values, self._layout.type_of(ID if source == "_uid" else source))

    def docid(self, ordinal: int, row: int) -> int:
        """Return a row's ``_docid``: its position among all live rows of the shard."""
        if self._live_before is None:
            self._live_before = np.cumsum([0, *(live.live_count for live in self._segments)]).tolist()
            assert self._live_before is not None
        live = self._segments[ordinal]
        # ``rank`` includes the row itself, but that is alive and so not counted.
        dead = 0 if live.deletes is None else live.deletes.rank(row)
        return self._live_before[ordinal] + row - dead


class Cells:
    """Reads the column values of arbitrary rows one cell at a time."""

    def __init__(
        self,
        gatherer: ColumnFetcher,
        ordinals: Sequence[int],
        rows: Sequence[int],
        segments: Sequence[LiveSegment],
        layout: Layout,
    ) -> None:
        self._gatherer = gatherer
        self._layout = layout
        self._rows = list(zip(ordinals, rows, strict=True))
        #: The block of each row and the row's position in it.
        self._positions = [segments[ordinal].segment.locate(row) for ordinal, row in self._rows]

    def values(self, source: str) -> list[Any]:
        """Return a column's SQL value for each row. ``_doc`` and ``_raw`` are returned as JSON strings."""
        source = ID if source == "_uid" else source
        if source == "_docid":
            return [self._gatherer.docid(ordinal, row) for ordinal, row in self._rows]
        if source in ("_doc", "_raw"):
            return [to_raw_json(read_document(block, position, self._layout)) for block, position in self._positions]
        cells = [column_reader(block, source, self._layout)(position) for block, position in self._positions]
        return self._layout.widen(source, cells)
