"""Reads the columns of chosen rows of a head for PromQL, without the encoded blocks that a scan of the head builds."""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.model.plan.expressions import Column
from cratepy.resources.work_budget import spend_work
from cratepy.storage.head.growing_columns import ArrowColumn, GrowingTable, NumberColumn
from cratepy.storage.head.series_head import SeriesHead
from cratepy.storage.rows.cells import cast_stored_column
from cratepy.storage.series.sample_rows import Positions, encode_texts, encode_values
from cratepy.types.arrow import arrow_type
from cratepy.types.fixed_width import to_numpy

#: Rough times in nanoseconds for gathering a column as an Arrow array, and for each of its rows.
_ARRAY_NS: Final = 15_000
_VALUE_NS: Final = 50


class HeadSamples:
    """Some rows of a head, as ``SampleRows``. A column that the head lacks is NULL, and strings are not views."""

    __slots__ = ("_head", "_rows", "_sources")

    def __init__(self, head: SeriesHead, rows: np.ndarray, sources: Mapping[int, str]) -> None:
        self._head = head
        self._rows = rows
        self._sources = sources

    @property
    def origin(self) -> Hashable:
        return self._head.identity

    def _locate(self, source: str, positions: Positions) -> tuple[GrowingTable, np.ndarray]:
        """Return the head's table of series or of points, whichever would have a column, and the rows in that table."""
        head = self._head
        rows = self._rows if positions is None else self._rows[positions]
        return (head.series, head.row_numbers[rows]) if source in head.series.columns else (head.points, rows)

    def array(self, column: Column, positions: Positions) -> pa.Array:
        source = self._sources[column.id]
        table, rows = self._locate(source, positions)
        spend_work(_ARRAY_NS + _VALUE_NS * len(rows))
        if source not in table.columns:
            return pa.nulls(len(rows), arrow_type(column.type))
        stored = table.take_column(source, rows)
        return stored if stored.type == pa.string() else cast_stored_column(stored, arrow_type(column.type))

    def list_strings(self, column: Column, positions: np.ndarray) -> list[str | None]:
        """Return the strings or JSON texts of a few rows."""
        source = self._sources[column.id]
        table, rows = self._locate(source, positions)
        stored = table.columns.get(source)
        return stored.read_values(rows, table.row_count) if isinstance(stored, ArrowColumn) else [None] * len(rows)

    def numbers(self, column: Column, positions: Positions) -> tuple[np.ndarray, np.ndarray | None]:
        source = self._sources[column.id]
        table, rows = self._locate(source, positions)
        stored = table.columns.get(source)
        if isinstance(stored, NumberColumn):
            return stored.take_numbers(rows, table.row_count)
        return to_numpy(self.array(column, positions))

    def flags(self, column: Column, positions: Positions) -> np.ndarray | None:
        if not self.may_be_true(column):
            return None
        values, is_valid = self.numbers(column, positions)
        if not np.count_nonzero(values):
            return None
        return values if is_valid is None else values & is_valid

    def codes(self, column: Column, positions: Positions) -> np.ndarray:
        if self._sources[column.id] == self._head.key.series:
            return self.numbers(column, positions)[0]
        return encode_values(self.array(column, positions))

    def may_be_true(self, column: Column) -> bool:
        source = self._sources[column.id]
        stored = self._head.points.columns.get(source) or self._head.series.columns.get(source)
        return not stored.is_always_zero if isinstance(stored, NumberColumn) else stored is not None

    def may_be_null(self, column: Column) -> bool:
        return True

    def texts(self, column: Column, positions: Positions) -> tuple[np.ndarray, Mapping[str | None, int]]:
        source = self._sources[column.id]
        table, numbers = self._locate(source, positions)
        if table is not self._head.series:
            return encode_texts(self.array(column, positions))
        # The rows of a series are adjacent, so its text is read once.
        begins: np.ndarray = np.ones(len(numbers), np.bool_)
        np.not_equal(numbers[1:], numbers[:-1], out=begins[1:])
        codes, by_text = encode_texts(table.take_column(source, numbers[begins]))
        return codes[begins.cumsum() - 1], by_text
