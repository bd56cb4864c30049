"""Exposes a column chunk with few distinct values as dictionary codes: a small integer per row, and the value of each
code.

A predicate can then be evaluated once per value, and a few rows can be selected without decoding the others (Abadi,
Madden and Ferreira, "Integrating Compression and Execution in Column-Oriented Database Systems", 2006).
"""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from cratepy.storage.chunks.column_cache import take_rows
from cratepy.storage.chunks.decoding import read_indices_and_values
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding, SectionReader
from cratepy.support.records import dataclass
from cratepy.types.fixed_width import from_numpy, is_fixed_width


@dataclass(frozen=True, slots=True)
class Codes:
    """A column of one block as a code per row, with either a dictionary or a frame-of-reference base."""

    #: The unsigned code of each row, always below ``count``.
    numbers: np.ndarray
    count: int
    #: The Arrow type of the values, in execution representation.
    type: pa.DataType
    #: The value of each code, including NULL if a row is NULL. None for frame-of-reference encoding, where the value is
    #: ``base`` + code.
    dictionary: pa.Array | None = None
    base: int = 0

    def take(self, positions: np.ndarray) -> Codes:
        """Return the rows at the given positions, still as codes: indexes into a dictionary or offsets from a base."""
        return self.with_numbers(self.numbers.take(positions))

    def with_numbers(self, numbers: np.ndarray) -> Codes:
        """Return a copy with ``numbers`` as the codes of the rows, and the same dictionary or base."""
        return Codes(numbers, self.count, self.type, self.dictionary, self.base)

    def decode(self) -> pa.Array:
        """Return the value of every row as an Arrow array."""
        if self.dictionary is not None:
            return take_rows(self.dictionary, self.numbers)
        values: np.ndarray = self.numbers.astype(f"i{self.type.byte_width}")
        values += values.dtype.type(self.base)
        return from_numpy(values, self.type)


def has_codes(chunk: ColumnChunk, storage_type: pa.DataType) -> bool:
    """Return True if the column chunk can be read as codes, small integers that stand for its values.

    That holds for a dictionary chunk, and for a frame-of-reference chunk of a fixed-width type with a single base,
    offsets of at most two bytes and no NULLs.
    """
    if chunk.encoding is Encoding.FRAME:
        return is_fixed_width(storage_type) and chunk.width <= 2 and not chunk.step and not chunk.null_count
    return chunk.encoding is Encoding.DICTIONARY


def read_codes(chunk: ColumnChunk, data: pa.Buffer, rows: int, storage_type: pa.DataType) -> Codes:
    """Read a column chunk as codes: each row's index into a dictionary, or its offset from a base.

    :func:`has_codes` must be True for the chunk. The codes are copied only if there are NULLs, which get a dictionary
    entry of their own.
    """
    parts = SectionReader(data)
    validity = parts.validity(chunk, rows)
    if chunk.encoding is Encoding.FRAME:
        numbers = parts.unsigned(rows, chunk.width) if chunk.width else np.zeros(rows, np.uint8)
        return Codes(numbers, int(numbers.max()) + 1, storage_type, base=chunk.base)
    numbers, values = read_indices_and_values(chunk, parts, rows, storage_type)
    values = values.cast(pa.string_view()) if storage_type == pa.string() else values
    if validity is not None:
        is_null = np.unpackbits(np.frombuffer(validity, np.uint8), count=rows, bitorder="little") == 0
        numbers, values = _add_null_code(numbers, values, is_null)
    return Codes(numbers, len(values), values.type, values)


def _add_null_code(numbers: np.ndarray, values: pa.Array, is_null: np.ndarray) -> tuple[np.ndarray, pa.Array]:
    """Return new codes, and a dictionary whose last entry is NULL.

    A chunk of strings stores an empty string for each NULL. That entry is dropped unless a row really has it, because
    conditions are evaluated for every entry, and an empty string is no value of a type such as ``ip``.
    """
    numbers = numbers.astype(np.min_scalar_type(len(values)))
    parts, filler = [values], int(numbers[is_null.argmax()])
    if is_null.any() and not ((numbers == filler) & ~is_null).any():
        parts = [values[:filler], values[filler + 1 :]]
        numbers -= numbers > filler
    values = pa.concat_arrays([*parts, pa.nulls(1, values.type)])
    numbers[is_null] = len(values) - 1
    return numbers, values
