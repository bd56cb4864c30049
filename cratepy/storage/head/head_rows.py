"""Reads chosen rows of a head as ordinary columns, for lookups by key, scans and the writing of segments."""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np
import pyarrow as pa

from cratepy.storage.chunks.dictionary_arrays import expand
from cratepy.storage.head.growing_columns import to_indexes
from cratepy.storage.head.series_head import SeriesHead
from cratepy.storage.rows.cells import CellReader, cast_stored_column, cell_reader, read_null
from cratepy.storage.rows.missing_values import fill_missing
from cratepy.storage.segment.blocks import ID, PRIMARY_TERM, SEQ_NO, SYSTEM_TYPES, VERSION
from cratepy.storage.segment.key_recipes import make_ids
from cratepy.storage.segment.shredding import repeat_entries
from cratepy.types.data_types import DataType
from cratepy.types.fixed_width import from_numpy


class HeadRows:
    """One row or more of a head, in any order, with the methods that lookups call on a ``Block``."""

    __slots__ = ("_head", "_rows", "_series", "readers")

    def __init__(self, head: SeriesHead, rows: np.ndarray) -> None:
        self._head = head
        self._rows: np.ndarray = rows.astype(np.int64, copy=False)
        #: The series of each group of adjacent rows that have the same one, and the index of each row's group.
        self._series: tuple[np.ndarray, pa.Array] | None = None
        self.readers: dict[str, CellReader] = {}

    def has(self, source: str) -> bool:
        """Return True if the head has the table column or system column."""
        return source in self._head.points.columns or source in self._head.series.columns or source in SYSTEM_TYPES

    def column_with_dictionary(self, source: str) -> pa.Array:
        """Return a column that the head has. The strings of series are a dictionary array."""
        head, rows = self._head, self._rows
        if source in head.points.columns:
            return head.points.take_column(source, rows)
        if source == ID:
            return make_ids(head.key.recipe, [self.column_with_dictionary(part.source) for part in head.key.recipe])
        if source == SEQ_NO:
            return from_numpy(head.read_seq_nos(rows), pa.int64())
        if source == PRIMARY_TERM:
            return from_numpy(head.read_primary_terms(rows), pa.int64())
        if source == VERSION:
            return from_numpy(np.ones(len(rows), np.int64), pa.int64())
        if self._series is None:
            numbers = head.row_numbers[rows]
            begins = np.diff(numbers, prepend=-1) != 0
            self._series = numbers[begins], to_indexes(begins.cumsum() - 1)
        numbers, groups = self._series
        return repeat_entries(head.read_series(source, numbers), groups)

    def column(self, source: str) -> pa.Array | None:
        """Return a column in storage representation, or None if the head lacks it."""
        return expand(self.column_with_dictionary(source)) if self.has(source) else None

    def slice_column(self, source: str, start: int, stop: int) -> pa.Array | None:
        """Return the rows ``start`` to ``stop`` of a column, or None if the head lacks it."""
        return HeadRows(self._head, self._rows[start:stop]).column(source)

    def read_fields(self, fields: Iterable[pa.Field]) -> list[pa.Array]:
        """Return columns with the types of the fields, or dictionary arrays of those, and with their missing values."""
        arrays = []
        for field in fields:
            if not self.has(field.name):
                arrays.append(fill_missing(field, len(self._rows)))
                continue
            array = self.column_with_dictionary(field.name)
            is_widened = field.type not in (array.type, pa.string()) or pa.types.is_null(array.type)
            arrays.append(cast_stored_column(expand(array), field.type) if is_widened else array)
        return arrays

    def batch_of(self, schema: pa.Schema) -> pa.RecordBatch:
        """Return the columns of ``schema`` in storage representation."""
        return pa.RecordBatch.from_arrays(list(map(expand, self.read_fields(schema))), schema=schema)

    def reader(self, source: str, data_type: DataType) -> CellReader:
        """Return a cached function from a row's position to its SQL value. An absent column reads as NULL."""
        reader = self.readers.get(source)
        if reader is None:
            array = self.column(source)
            reader = self.readers[source] = read_null if array is None else cell_reader(array, data_type)
        return reader
