"""Reads the columns of rows that are samples, only when they are needed, and only at the positions that are."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from typing import Any, Protocol

import numpy as np
import pyarrow as pa

from cratepy.model.plan.expressions import Column
from cratepy.storage.chunks.column_cache import take_rows
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.read.scanning import LiveBlock
from cratepy.support.records import dataclass
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import BIGINT
from cratepy.types.fixed_width import is_fixed_width, to_numpy

#: Positions of rows, or None for all rows.
Positions = np.ndarray | None


class SampleRows(Protocol):
    """Rows whose columns are read only when they are needed."""

    @property
    def origin(self) -> Hashable | None:
        """Identifies immutable data in which equal keys have equal labels, or is None if that is not known."""

    def array(self, column: Column, positions: Positions) -> pa.Array:
        """Return a column's values for the rows at these positions, which must be in ascending order."""

    def numbers(self, column: Column, positions: Positions) -> tuple[np.ndarray, np.ndarray | None]:
        """Return the values of a fixed-width column, and which of them are not NULL (None if all)."""

    def flags(self, column: Column, positions: Positions) -> np.ndarray | None:
        """Return in which rows a boolean column is true, or None if it is in none. The positions have any order."""

    def codes(self, column: Column, positions: Positions) -> np.ndarray:
        """Return numbers that are equal for the rows whose values are."""

    def may_be_true(self, column: Column) -> bool:
        """Return False if a boolean column is known to be true in no row, or an integer to be 0 or NULL in all."""

    def may_be_null(self, column: Column) -> bool:
        """Return False if a column is known to be NULL in no row."""

    def texts(self, column: Column, positions: Positions) -> tuple[np.ndarray, Mapping[str | None, int]]:
        """Return a code for each row's text, and the code of each text. Codes count from 0, and some may be unused."""


@dataclass(slots=True)
class StoredRows:
    """The rows of a block. ``sources`` has the name in storage for each column id."""

    block: LiveBlock
    sources: Mapping[int, str]

    @property
    def origin(self) -> Hashable:
        return self.block.live.segment.key

    @property
    def first_row(self) -> int:
        """The number of the block's first row in its segment."""
        return self.block.live.segment.starts[self.block.index]

    def array(self, column: Column, positions: Positions) -> pa.Array:
        return self.block.column(self.sources[column.id], positions)

    def numbers(self, column: Column, positions: Positions) -> tuple[np.ndarray, np.ndarray | None]:
        if positions is not None:
            return self.block.numbers(self.sources[column.id], positions)
        table = self.block.value_table(self.sources[column.id])
        assert table is not None, "the column has a fixed width"
        return table.pick(slice(None))

    def flags(self, column: Column, positions: Positions) -> np.ndarray | None:
        if not self.may_be_true(column):
            return None

        def unpack() -> tuple[np.ndarray, int]:
            flags = self.block.column_once(source).fill_null(False).to_numpy(zero_copy_only=False)
            return flags, flags.nbytes

        # One pod that has ended gives a whole block a staleness marker, and nearly all of its series have none.
        source = self.sources[column.id]
        flags = self.block.compute_cached(source, "flags", unpack)
        flags = flags if positions is None else flags[positions]
        return flags if np.count_nonzero(flags) else None

    def codes(self, column: Column, positions: Positions) -> np.ndarray:
        if column.type == BIGINT and not self.may_be_null(column):
            return self.numbers(column, positions)[0]
        if (codes := self.block.codes(self.sources[column.id])) is None:
            return encode_values(self.array(column, positions))
        return codes.numbers if positions is None else codes.numbers[positions]

    def may_be_true(self, column: Column) -> bool:
        source = self.sources[column.id]
        chunk = self.block.chunk_metadata(source)
        if chunk is None:
            # A column that no row has set, as is usual for OTLP's flags, is NULL unless it has a default or is derived.
            layout = self.block.layout
            return source in layout.missing or source in layout.subcolumns or source.startswith("_")
        return chunk.encoding is not Encoding.NULL and (chunk.maximum is None or bool(chunk.maximum))

    def may_be_null(self, column: Column) -> bool:
        chunk = self.block.chunk_metadata(self.sources[column.id])
        return chunk is None or chunk.null_count > 0

    def texts(self, column: Column, positions: Positions) -> tuple[np.ndarray, Mapping[str | None, int]]:
        if (coded := self.block.codes_by_value(self.sources[column.id])) is None:
            return encode_texts(self.array(column, positions))
        return coded[0] if positions is None else coded[0][positions], coded[1]


@dataclass(slots=True)
class ComputedRows:
    """The rows of a batch, whose fields are named ``c<id>``."""

    batch: pa.RecordBatch

    @property
    def origin(self) -> None:
        return None

    def array(self, column: Column, positions: Positions) -> pa.Array:
        whole = self.batch.column(f"c{column.id}")
        return whole if positions is None else take_rows(whole, positions)

    def numbers(self, column: Column, positions: Positions) -> tuple[np.ndarray, np.ndarray | None]:
        return to_numpy(self.array(column, positions))

    def flags(self, column: Column, positions: Positions) -> np.ndarray | None:
        return _read_flags(self, column, positions)

    def codes(self, column: Column, positions: Positions) -> np.ndarray:
        return encode_values(self.array(column, positions))

    def may_be_true(self, column: Column) -> bool:
        return True

    def may_be_null(self, column: Column) -> bool:
        return bool(self.array(column, None).null_count)

    def texts(self, column: Column, positions: Positions) -> tuple[np.ndarray, Mapping[str | None, int]]:
        return encode_texts(self.array(column, positions))


@dataclass(slots=True)
class DerivedRows:
    """Other rows with further columns. ``computed`` has the function for each of those by its id.

    The runs of such rows must have positions, which the functions are given in any order.
    """

    rows: SampleRows
    computed: Mapping[int, Callable[[np.ndarray], pa.Array]]

    @property
    def origin(self) -> None:
        return None

    def array(self, column: Column, positions: Positions) -> pa.Array:
        if column.id not in self.computed:
            return self.rows.array(column, positions)
        assert positions is not None
        return self.computed[column.id](positions)

    def numbers(self, column: Column, positions: Positions) -> tuple[np.ndarray, np.ndarray | None]:
        is_computed = column.id in self.computed
        return to_numpy(self.array(column, positions)) if is_computed else self.rows.numbers(column, positions)

    def flags(self, column: Column, positions: Positions) -> np.ndarray | None:
        return _read_flags(self, column, positions)

    def codes(self, column: Column, positions: Positions) -> np.ndarray:
        return encode_values(self.array(column, positions))

    def may_be_true(self, column: Column) -> bool:
        return True

    def may_be_null(self, column: Column) -> bool:
        return True

    def texts(self, column: Column, positions: Positions) -> tuple[np.ndarray, Mapping[str | None, int]]:
        return encode_texts(self.array(column, positions))


def _read_flags(rows: SampleRows, column: Column, positions: Positions) -> np.ndarray | None:
    flags = read_array(rows, column, positions)
    return flags.fill_null(False).to_numpy(zero_copy_only=False) if flags.true_count else None


def encode_texts(texts: pa.Array) -> tuple[np.ndarray, Mapping[str | None, int]]:
    """Return a code for each text, and the code of each distinct one."""
    encoded = texts.cast(pa.large_string()).dictionary_encode(null_encoding="encode")
    return encoded.indices.to_numpy(), {text: code for code, text in enumerate(encoded.dictionary.to_pylist())}


def encode_values(values: pa.Array) -> np.ndarray:
    """Return numbers that are equal where the values are."""
    if is_fixed_width(values.type) and not values.null_count:
        return to_numpy(values)[0]
    plain = values.cast(pa.large_string()) if values.type == pa.string_view() else values
    codes: np.ndarray = plain.dictionary_encode(null_encoding="encode").indices.to_numpy()
    return codes


def read_values(rows: SampleRows, column: Column, positions: np.ndarray) -> list[Any]:
    """Return the SQL values of a column at positions in any order."""
    if column.type == BIGINT and (found := rows.numbers(column, positions))[1] is None:
        values: list[Any] = found[0].tolist()
        return values
    return from_arrow(read_array(rows, column, positions), column.type)


def read_array(rows: SampleRows, column: Column, positions: Positions) -> pa.Array:
    """Return a column at positions in any order."""
    if positions is None or (positions[1:] > positions[:-1]).all():
        return rows.array(column, positions)
    ascending = np.sort(positions)
    return take_rows(rows.array(column, ascending), ascending.searchsorted(positions))
