"""A column of a block as it is stored when it has few values: a small number for each row, and what each number stands for.

A condition can be decided once for each value, and a few rows can be picked without decoding the others (Abadi, Madden and Ferreira,
"Integrating Compression and Execution in Column-Oriented Database Systems", 2006).
"""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from cratepy.records import dataclass
from cratepy.storage.columns import taken
from cratepy.storage.decoding import indices_and_values
from cratepy.storage.encoding import Encoding, Parts, Piece, is_fixed


@dataclass(frozen=True, slots=True)
class Codes:
    #: Unsigned, one for each row, all below ``count``.
    numbers: np.ndarray
    count: int
    #: Of the values, in flight.
    type: pa.DataType
    #: The value of each number, NULL among them if a row has it. None in a frame: there the value is ``base`` + the number.
    dictionary: pa.Array | None = None
    base: int = 0

    def of_rows(self, places: np.ndarray) -> Codes:
        return Codes(self.numbers.take(places), self.count, self.type, self.dictionary, self.base)

    def decoded(self) -> pa.Array:
        if self.dictionary is not None:
            return taken(self.dictionary, self.numbers)
        values: np.ndarray = self.numbers.astype(f"i{self.type.byte_width}")
        values += values.dtype.type(self.base)
        return pa.Array.from_buffers(self.type, len(values), [None, pa.py_buffer(values)], 0)


def has_codes(piece: Piece, at_rest: pa.DataType) -> bool:
    if piece.encoding is Encoding.FRAME:
        return is_fixed(at_rest) and piece.width <= 2 and not piece.step and not piece.null_count
    return piece.encoding is Encoding.DICTIONARY


def codes_of(piece: Piece, data: pa.Buffer, rows: int, at_rest: pa.DataType) -> Codes:
    """Of a piece that :func:`has_codes`. The numbers stay where they are, unless there are NULLs."""
    parts = Parts(data)
    validity = parts.validity(piece, rows)
    if piece.encoding is Encoding.FRAME:
        numbers = parts.unsigned(rows, piece.width) if piece.width else np.zeros(rows, np.uint8)
        return Codes(numbers, int(numbers.max()) + 1, at_rest, base=piece.base)
    numbers, values = indices_and_values(piece, parts, rows, at_rest)
    values = values.cast(pa.string_view()) if at_rest == pa.string() else values
    if validity is not None:
        is_null = np.unpackbits(np.frombuffer(validity, np.uint8), count=rows, bitorder="little") == 0
        numbers = numbers.astype(np.min_scalar_type(piece.count))
        numbers[is_null] = piece.count
        values = pa.concat_arrays([values, pa.nulls(1, values.type)])
    return Codes(numbers, len(values), values.type, values)
