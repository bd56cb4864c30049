"""Writes, logs and reads single rows as tuples, avoiding Arrow, which needs 20 to 100 µs for a one-element array.

This path determines the latency of a durable single-row insert. Rows accumulate in a :class:`TupleBlock` in the write
buffer, and become one Arrow batch only when they are written to a segment. The creator of a :class:`TupleRow` must have
validated every value (range, UTF-8), because a conversion that failed later would block every flush.
"""

from __future__ import annotations

import decimal
from collections.abc import Sequence
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.storage.rows.cells import CellReader, read_null
from cratepy.support.decoders import make_msgpack_decoder
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.temporal import TICKS_PER_DAY

#: The estimated memory overhead of a value, in addition to its size in the translog.
VALUE_BYTES: Final = 60
#: What converting tuple rows to Arrow raises if a value does not fit its column.
CONVERSION_ERRORS: Final = (pa.ArrowException, ArithmeticError, TypeError, ValueError)

_encode = msgspec.msgpack.Encoder().encode
_decode = make_msgpack_decoder(list[Any]).decode


class TupleRow(msgspec.Struct, frozen=True):
    """One row as a SQL value for each field of the storage schema ``schema``.

    An object is the UTF-8 bytes of its JSON text. Arrays of objects, dates or numerics are not allowed.
    """

    schema: pa.Schema
    values: Sequence[Any]

    @property
    def num_rows(self) -> int:
        return 1

    @property
    def num_columns(self) -> int:
        return len(self.values)

    @property
    def has_objects(self) -> bool:
        """True if the row holds an object, which nodes without ``Capability.TRANSLOG_FORMAT_2`` would misread."""
        return bytes in map(type, self.values)

    def decode_values(self) -> list[Any]:
        """Return the values as a read of the row would, with its objects parsed."""
        return [_decode_object(value) if type(value) is bytes else value for value in self.values]

    def batch(self) -> pa.RecordBatch:
        """Convert the row to a one-row Arrow batch."""
        return tuples_to_batch(self.schema, [self.values])

    def serialize(self) -> bytes:
        """Encode the row's values as bytes, without the schema."""
        return _encode(self.values)


class TupleRows(msgspec.Struct, frozen=True):
    """A few rows with their ids. The values of each are those of a `TupleRow`."""

    schema: pa.Schema
    ids: Sequence[str]
    values: Sequence[Sequence[Any]]

    def __len__(self) -> int:
        return len(self.ids)

    def at(self, index: int) -> tuple[str, TupleRow]:
        """Return one row and its id."""
        return self.ids[index], TupleRow(self.schema, self.values[index])

    def take(self, indexes: Sequence[int]) -> TupleRows:
        """Return the rows at the indexes."""
        return TupleRows(self.schema, [self.ids[index] for index in indexes], [self.values[index] for index in indexes])

    def serialize(self) -> list[bytes]:
        """Encode each row as a `TupleRow` does."""
        return list(map(_encode, self.values))


def decode_tuple_row(body: bytes | memoryview, schema: pa.Schema) -> TupleRow:
    """Decode the body of a "row" translog record. Raises msgspec.MsgspecError or IndexError if it is malformed."""
    values = _decode(body)
    if len(values) != len(schema):
        raise IndexError(f"a row of {len(values)} values for {len(schema)} columns")
    return TupleRow(schema, values)


def tuples_to_batch(schema: pa.Schema, rows: Sequence[Sequence[Any]]) -> pa.RecordBatch:
    """Convert rows of SQL values to one record batch in storage representation."""
    columns = zip(*rows, strict=True)
    arrays = [
        pa.array(_to_storage_values(column, field.type), field.type)
        for column, field in zip(columns, schema, strict=True)
    ]
    return pa.RecordBatch.from_arrays(arrays, schema=schema)


def _decode_object(text: bytes | None) -> Any:
    """Parse an object's stored JSON, or return None for NULL."""
    return None if text is None else msgspec.json.decode(text)


def _to_storage_values(values: Sequence[Any], stored: pa.DataType) -> Sequence[Any]:
    """Convert SQL values to what Arrow's constructor expects for the storage type. See :mod:`cratepy.types.arrow`."""
    if pa.types.is_date32(stored):
        return [None if value is None else value // TICKS_PER_DAY for value in values]
    if pa.types.is_decimal(stored):
        return [None if value is None else decimal.Decimal(value) for value in values]
    return values


class TupleBlock:
    """A block of tuple rows with one schema that grows row by row, and is read like a
    :class:`~cratepy.storage.segment.blocks.Block`.

    One thread appends; any thread may read the rows that it knows to exist.
    """

    __slots__ = ("_column_indexes", "readers", "rows", "schema")

    def __init__(self, schema: pa.Schema) -> None:
        self.schema = schema
        self.rows: list[Sequence[Any]] = []
        #: The cell readers created so far, by source.
        self.readers: dict[str, CellReader] = {}
        self._column_indexes = {name: index for index, name in enumerate(schema.names)}

    @property
    def row_count(self) -> int:
        return len(self.rows)

    @property
    def batch(self) -> pa.RecordBatch:
        """Build a record batch of the current rows. The result is not cached."""
        return tuples_to_batch(self.schema, self.rows)

    def take(self, positions: np.ndarray) -> pa.RecordBatch:
        """Build a record batch of the rows at one or more positions."""
        return tuples_to_batch(self.schema, list(map(self.rows.__getitem__, positions.tolist())))

    def slice_column(self, source: str, start: int, stop: int) -> pa.Array | None:
        """Build an array of the rows ``start`` to ``stop`` of a column, or return None if it was added later."""
        if (index := self._column_indexes.get(source)) is None:
            return None
        stored = self.schema.field(index).type
        return pa.array(_to_storage_values([row[index] for row in self.rows[start:stop]], stored), stored)

    def has(self, source: str) -> bool:
        """Return True if the block stores the column ``source``."""
        return source in self._column_indexes

    def reader(self, source: str, data_type: DataType) -> CellReader:
        """Return a cached function from row position to the column's value. An absent column reads as NULL."""
        reader = self.readers.get(source)
        if reader is None:
            rows, index = self.rows, self._column_indexes.get(source)
            if index is None:
                reader = read_null
            elif data_type.kind == TypeKind.OBJECT:
                reader = lambda row: _decode_object(rows[row][index])  # noqa: E731
            else:
                reader = lambda row: rows[row][index]  # noqa: E731
            self.readers[source] = reader
        return reader
