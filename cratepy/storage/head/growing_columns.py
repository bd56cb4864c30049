"""Provides columns that grow at their end, and from which any rows can be taken by their numbers.

One thread appends, and any thread may read the rows that it knows to exist. An array that has become too short is
replaced by a longer copy, and a value is never changed, so a reader that still holds the old array reads the same.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.storage.segment.row_order import invert_order
from cratepy.types.fixed_width import from_numpy, is_fixed_width, unpack_booleans, unpack_validity, view_numbers

#: Pieces are joined up to this size, which bounds the time for which an append copies.
_JOINED_BYTES_MAX: Final = 4 * limits.MIB
#: A piece stays as it is if it has more than this many times the bytes that follow it.
_OUTWEIGHS: Final = 2
#: The most memory that a NULL takes between two values of a column.
_NULL_BYTES: Final = 9


def with_room(array: np.ndarray, size: int) -> np.ndarray:
    """Return the array if it has ``size`` items, and otherwise a longer copy that is filled up with zeros.

    The length at least doubles. The operating system provides the memory of the zeros only when they are overwritten.
    """
    if size <= len(array):
        return array
    longer = np.zeros(max(size, 2 * len(array)), array.dtype)
    longer[: len(array)] = array
    return longer


def to_indexes(numbers: np.ndarray) -> pa.Array:
    """Return NumPy integers as the argument of Arrow's ``take``."""
    return from_numpy(np.ascontiguousarray(numbers, np.int64), pa.int64())


class ArrowPieces:
    """A sequence of Arrow arrays, or of record batches, that are read like one. ``concatenate`` joins some of them."""

    __slots__ = ("_concatenate", "_pieces", "count", "held_bytes")

    def __init__(self, concatenate: Callable[[Sequence[Any]], Any]) -> None:
        self._concatenate = concatenate
        #: The first row, the size in bytes and the rows of each piece. It is replaced as a whole.
        self._pieces: tuple[tuple[int, int, Any], ...] = ()
        self.count = 0
        self.held_bytes = 0

    def append(self, rows: Any) -> None:
        """Append rows that own their memory. A slice would keep all of its parent alive."""
        first = self.count
        size = rows.get_total_buffer_size()
        self.count += len(rows)
        self.held_bytes += size
        pieces = list(self._pieces)
        joined = [rows]
        while pieces and pieces[-1][1] <= min(_OUTWEIGHS * size, _JOINED_BYTES_MAX - size):
            first, earlier_size, earlier = pieces.pop()
            size += earlier_size
            joined.insert(0, earlier)
        self._pieces = (*pieces, (first, size, self._concatenate(joined) if len(joined) > 1 else rows))

    def take(self, rows: np.ndarray) -> Any:
        """Return the rows with these numbers, in any order. There must be a piece."""
        pieces = self._pieces
        if len(pieces) == 1 or not len(rows):
            return pieces[0][2].take(to_indexes(rows))
        first, _, piece = pieces[bisect_right(pieces, rows.min(), key=itemgetter(0)) - 1]
        if rows.max() < first + len(piece):
            return piece.take(to_indexes(rows - first))  # For example, the series of one host arrived together.
        later_starts = np.array([first for first, _, _ in pieces[1:]])
        owners: np.ndarray = np.asarray(later_starts.searchsorted(rows, side="right"), np.uint16)
        order = owners.argsort(kind="stable")
        cuts = owners[order].searchsorted(np.arange(len(pieces) + 1)).tolist()
        parts = [
            piece.take(to_indexes(rows[order[start:end]] - first))
            for (first, _, piece), start, end in zip(pieces, cuts, cuts[1:], strict=False)
            if start < end
        ]
        return self._concatenate(parts).take(to_indexes(invert_order(order)))

    def read_value(self, row: int) -> Any:
        """Return one row of arrays as a Python value."""
        pieces = self._pieces
        first, _, piece = pieces[bisect_right(pieces, row, key=itemgetter(0)) - 1]
        return piece[row - first].as_py()


class NumberColumn:
    """A column of numbers, times or booleans in one NumPy array. A row that was never appended is NULL."""

    __slots__ = ("_end", "_is_boolean", "_is_valid", "is_always_zero", "type", "values")

    def __init__(self, storage_type: pa.DataType) -> None:
        self.type = storage_type
        self._is_boolean = pa.types.is_boolean(storage_type)
        self.values: np.ndarray = np.zeros(1, bool if self._is_boolean else view_numbers(pa.nulls(0, self.type)).dtype)
        #: The rows from here on are NULL.
        self._end = 0
        #: True while no value is true or other than 0, as with the flags that mark the end of a series.
        self.is_always_zero = True
        #: None while no row before the end is NULL.
        self._is_valid: np.ndarray | None = None

    @property
    def held_bytes(self) -> int:
        return self._end * (self.values.itemsize + (self._is_valid is not None))

    @property
    def end(self) -> int:
        """Return the number of rows that take memory. All later ones are NULL."""
        return self._end

    def append(self, first: int, array: pa.Array) -> None:
        """Store the rows from ``first`` on, which is not before the end of those that were appended."""
        if array.null_count < len(array):
            values = unpack_booleans(array) if self._is_boolean else view_numbers(array)
            self.append_numbers(first, values, unpack_validity(array))

    def append_numbers(self, first: int, values: np.ndarray, is_valid: np.ndarray | None) -> None:
        """Do what :meth:`append` does, for values with a mask of those that are not NULL (None if all are)."""
        end = first + len(values)
        self.values = with_room(self.values, end)
        self.values[first:end] = values
        if self.is_always_zero and np.count_nonzero(values):
            self.is_always_zero = False
        if self._is_valid is None and (is_valid is not None or first > self._end):
            self._is_valid = with_room(np.ones(self._end, bool), end)
        if self._is_valid is not None:
            self._is_valid = with_room(self._is_valid, end)
            self._is_valid[first:end] = True if is_valid is None else is_valid
        self._end = end

    def take_numbers(self, rows: np.ndarray, row_count: int) -> tuple[np.ndarray, np.ndarray | None]:
        """Return the values of some of the first ``row_count`` rows, and a mask of those that are not NULL, or None."""
        # The end is read first, because the writer moves it last.
        end = self._end
        known = self._is_valid
        is_valid = None if known is None else known.take(rows, mode="clip")
        if end < row_count:
            is_valid = rows < end if is_valid is None else is_valid & (rows < end)
        if is_valid is not None and is_valid.all():
            is_valid = None
        return self.values.take(rows, mode="clip"), is_valid

    def take(self, rows: np.ndarray, row_count: int) -> pa.Array:
        """Return some of the first ``row_count`` rows in storage representation."""
        if not self._end:
            return pa.nulls(len(rows), self.type)
        values, is_valid = self.take_numbers(rows, row_count)
        if not self._is_boolean:
            return from_numpy(values, self.type, is_valid)
        bitmaps = [None if mask is None else np.packbits(mask, bitorder="little") for mask in (is_valid, values)]
        return pa.Array.from_buffers(
            self.type, len(rows), [None if bits is None else pa.py_buffer(bits) for bits in bitmaps]
        )


class ArrowColumn:
    """A column of any other type, such as strings or lists.

    With ``shares_strings``, equal strings that are appended together are kept once.
    """

    __slots__ = ("_places", "_shares_strings", "_values", "type")

    def __init__(self, storage_type: pa.DataType, *, shares_strings: bool) -> None:
        self.type = storage_type
        self._shares_strings = shares_strings
        self._values = ArrowPieces(pa.concat_arrays)
        #: The index of each row's value.
        self._places = NumberColumn(pa.int32())

    @property
    def held_bytes(self) -> int:
        return self._values.held_bytes + self._places.held_bytes

    @property
    def end(self) -> int:
        """Return the number of rows that take memory. All later ones are NULL."""
        return self._places.end

    def append(self, first: int, array: pa.Array) -> None:
        """Store the rows from ``first`` on, which is not before the end of those that were appended."""
        if array.null_count == len(array):
            return
        if self._shares_strings and self.type == pa.string():
            encoded = array.dictionary_encode()
            values, places = encoded.dictionary, view_numbers(encoded.indices)
        else:
            values, places = array, np.arange(len(array), dtype=np.int32)
        known = self._values.count
        # The copy has no spare capacity, and does not keep the memory of a request alive.
        self._values.append(pa.concat_arrays([values]))
        self._places.append_numbers(first, places + known, unpack_validity(array))

    def take(self, rows: np.ndarray, row_count: int) -> pa.Array:
        """Return some of the first ``row_count`` rows in storage representation."""
        places, is_valid = self._places.take_numbers(rows, row_count)
        if not len(rows) or (is_valid is not None and not is_valid.any()):
            return pa.nulls(len(rows), self.type)
        if is_valid is None:
            return self._values.take(places)
        return self._values.take(places[is_valid]).take(from_numpy(is_valid.cumsum() - 1, pa.int64(), is_valid))

    def read_values(self, rows: np.ndarray, row_count: int) -> list[Any]:
        """Return a few of the first ``row_count`` rows as Python values, which is quicker than a call of Arrow."""
        places, is_valid = self._places.take_numbers(rows, row_count)
        if is_valid is not None:
            return list(self.take(rows, row_count).to_pylist())
        return list(map(self._values.read_value, places.tolist()))


class GrowingTable:
    """Rows with any columns. A column that some of the appended batches lack is NULL in their rows."""

    __slots__ = ("_appended", "_appended_schema", "_shares_strings", "columns", "row_count", "schema")

    def __init__(self, *, shares_strings: bool) -> None:
        self._shares_strings = shares_strings
        self.row_count = 0
        self.schema = pa.schema([])
        self.columns: dict[str, NumberColumn | ArrowColumn] = {}
        #: The schema of the last batch and its columns, which the next batch usually has too.
        self._appended_schema = self.schema
        self._appended: list[NumberColumn | ArrowColumn] = []

    @property
    def held_bytes(self) -> int:
        return sum([column.held_bytes for column in self.columns.values()])

    def has_types_of(self, schema: pa.Schema) -> bool:
        """Return True if those columns of the schema that the table has are of the same types here."""
        return all(field.type == self.columns[field.name].type for field in schema if field.name in self.columns)

    def measure_padding(self, batch: pa.RecordBatch) -> int:
        """Return the memory of the NULLs that would fill the batch's columns from their last values up to its rows."""
        null_count = 0
        for name, array in zip(batch.schema.names, batch.columns, strict=True):
            if array.null_count < len(array):
                column = self.columns.get(name)
                null_count += self.row_count - (0 if column is None else column.end)
        return _NULL_BYTES * null_count

    def append(self, batch: pa.RecordBatch) -> None:
        """Append a batch for which :meth:`has_types_of` is True."""
        schema = batch.schema
        if not schema.equals(self._appended_schema):
            self._add_columns(schema)
        for column, array in zip(self._appended, batch.columns, strict=True):
            column.append(self.row_count, array)
        self.row_count += batch.num_rows

    def _add_columns(self, schema: pa.Schema) -> None:
        added = [field for field in schema if field.name not in self.columns]
        # Readers may be iterating over the old dictionary. Whoever sees the new schema must find its columns.
        self.columns = self.columns | {field.name: self._make_column(field.type) for field in added}
        self.schema = pa.schema([*self.schema, *added])
        self._appended_schema = schema
        self._appended = [self.columns[name] for name in schema.names]

    def _make_column(self, storage_type: pa.DataType) -> NumberColumn | ArrowColumn:
        if is_fixed_width(storage_type) or pa.types.is_boolean(storage_type):
            return NumberColumn(storage_type)
        return ArrowColumn(storage_type, shares_strings=self._shares_strings)

    def take_column(self, source: str, rows: np.ndarray) -> pa.Array:
        """Return some rows of a column that the table has."""
        return self.columns[source].take(rows, self.row_count)

    def take(self, rows: np.ndarray) -> pa.RecordBatch:
        """Return some rows with all columns."""
        schema = self.schema
        return pa.RecordBatch.from_arrays([self.take_column(name, rows) for name in schema.names], schema=schema)
