"""Reads a numeric column for many rows of a segment with one numpy take across all blocks.

A thousand keys of a large table hit only a few rows in each block, where even creating an array per block costs more
than reading the rows one by one. Packed column chunks do not lie in one buffer, so they need a take for each block.
The blocks must verify their checksums before anything is read here. See
:mod:`cratepy.storage.chunks.encoding` for the encodings.

``NumberColumn`` keeps the parameters of each block's encoding in arrays. For SEQUENCE chunks, the values of
all wanted rows are then ``base[blocks] + step[blocks] * at``. ``_read`` has the formula for each encoding.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.storage.chunks.encoding import GROUP_ROWS, ColumnChunk, Encoding
from cratepy.support.records import dataclass
from cratepy.types.fixed_width import is_fixed_width

#: The methods of computing a row's value. Each is paired with the byte width of a number or a dictionary index.
_LINEAR, _FRAME, _GROUPS, _VALUES, _DICTIONARY, _BITS = range(6)
_ReadMethod = tuple[int, int]
#: Special values for the offset of a validity bitmap.
_NO_NULLS: Final = -1
_ALL_NULL: Final = -2


@dataclass(frozen=True, slots=True)
class BlockPositions:
    """Rows of a segment in ascending order, as the block index and the position in that block of each (int64)."""

    blocks: np.ndarray
    at: np.ndarray

    def __len__(self) -> int:
        return len(self.at)


class NumberColumn:
    """Random access to a segment's column of integers, floats, timestamps, dates or booleans.

    Immutable; pages are read on demand.
    """

    __slots__ = (
        "_base",
        "_bases_at",
        "_chunks",
        "_data",
        "_dtype",
        "_is_any_cached",
        "_is_bool",
        "_is_cached",
        "_method",
        "_methods",
        "_step",
        "_unpack",
        "_valid_at",
        "_x_at",
    )

    def __init__(
        self,
        mapped: pa.Buffer | None,
        chunks: Sequence[tuple[ColumnChunk, int]],
        storage_type: pa.DataType,
        unpack: Callable[[ColumnChunk], pa.Buffer],
    ) -> None:
        """Prepare the column from the mapped file and the (column chunk, row count) of each block.

        ``unpack`` returns the bytes of a packed chunk, and of any chunk if the file is not mapped.
        """
        self._data, self._unpack = mapped, unpack
        self._chunks = [chunk for chunk, _ in chunks]
        #: For each block, whether its chunk comes from ``unpack``.
        self._is_cached = [mapped is None or chunk.raw_size > 0 for chunk in self._chunks]
        self._is_any_cached = any(self._is_cached)
        self._is_bool = pa.types.is_boolean(storage_type)
        kind = "f" if pa.types.is_floating(storage_type) else "i"
        self._dtype: np.dtype = np.dtype(np.int64 if self._is_bool else f"{kind}{storage_type.bit_width // 8}")
        #: Per block: its read method (an index into ``_methods``) and that method's parameters. Offsets are in bytes,
        #: from the start of the file or of the unpacked chunk.
        self._methods: list[_ReadMethod] = []
        parameters = [self._read_parameters(block, rows) for block, (_, rows) in enumerate(chunks)]
        self._method, self._valid_at, self._base, self._step, self._x_at, self._bases_at = (
            np.array(numbers, dtype=np.int64) for numbers in zip(*parameters, strict=True)
        )

    @staticmethod
    def supports(storage_type: pa.DataType) -> bool:
        """Return True if columns of this Arrow type can be read by this class."""
        return is_fixed_width(storage_type) or pa.types.is_boolean(storage_type)

    def _read_parameters(self, block: int, rows: int) -> tuple[int, int, int, int, int, int]:
        """Return a chunk's read parameters: method index, validity offset, base, step, data offset, and offset of bases
        or dictionary.
        """
        chunk = self._chunks[block]
        if chunk.encoding is Encoding.NULL:
            return self._method_index((_LINEAR, 0)), _ALL_NULL, 0, 0, 0, 0
        at, valid_at = 0 if self._is_cached[block] else chunk.offset, _NO_NULLS
        if chunk.null_count:
            at, valid_at = at + _align_to_8((rows + 7) // 8), at
        method, bases_at = (_LINEAR, 0), 0
        match chunk.encoding:
            case Encoding.FRAME if chunk.step == GROUP_ROWS:
                method, bases_at, at = (_GROUPS, chunk.width), at, at + 8 * -(-rows // GROUP_ROWS)
            case Encoding.FRAME:
                method = (_FRAME, chunk.width) if chunk.width else method
            case Encoding.PLAIN:
                method = (_BITS, 1) if self._is_bool else (_VALUES, chunk.width)
            case Encoding.DICTIONARY:
                method, bases_at = (_DICTIONARY, chunk.width), at + _align_to_8(rows * chunk.width)
            case _:
                assert chunk.encoding is Encoding.SEQUENCE
        return self._method_index(method), valid_at, chunk.base, chunk.step, at, bases_at

    def _method_index(self, method: _ReadMethod) -> int:
        """Return the index of a read method in ``_methods``, adding it if it is new."""
        if method not in self._methods:
            self._methods.append(method)
        return self._methods.index(method)

    # --- reading -----------------------------------------------------------------------------------------------------

    def numbers(self, rows: BlockPositions) -> np.ndarray:
        """Return the rows' stored numbers as int64 or float64.

        A NULL row gives an arbitrary number. :meth:`values` handles NULLs.
        """
        methods = self._method[rows.blocks]
        if len(methods) and (methods == methods[0]).all():
            return self._read(self._methods[methods[0]], rows)
        result: np.ndarray = np.empty(len(rows), dtype=np.float64 if self._dtype.kind == "f" else np.int64)
        for number in np.unique(methods).tolist():
            chosen = np.flatnonzero(methods == number)
            result[chosen] = self._read(self._methods[number], BlockPositions(rows.blocks[chosen], rows.at[chosen]))
        return result

    def values(self, rows: BlockPositions, *, factor: int) -> list[Any]:
        """Return the rows' SQL values, with numbers multiplied by ``factor``."""
        numbers = self.numbers(rows)
        if factor != 1:
            numbers = numbers * factor
        values: list[Any] = (numbers.astype(bool) if self._is_bool else numbers).tolist()
        valid_at = self._valid_at[rows.blocks]
        if (valid_at != _NO_NULLS).any():
            is_null, mixed = valid_at == _ALL_NULL, np.flatnonzero(valid_at >= 0)
            is_null[mixed] = self._read_bits(self._valid_at, rows.blocks[mixed], rows.at[mixed]) == 0
            for row in np.flatnonzero(is_null).tolist():
                values[row] = None
        return values

    def _read(self, method: _ReadMethod, rows: BlockPositions) -> np.ndarray:
        """Return the stored numbers of rows whose blocks all use ``method``. A NULL row gives an arbitrary number."""
        kind, width = method
        blocks, at = rows.blocks, rows.at
        if kind == _LINEAR:
            linear: np.ndarray = self._base[blocks] + self._step[blocks] * at
            return linear
        if kind == _BITS:
            return self._read_bits(self._x_at, blocks, at)
        if kind == _VALUES:
            return self._read_words(self._dtype, self._x_at, blocks, at)
        delta_or_index: Any = self._read_words(f"u{width}", self._x_at, blocks, at) if width else 0
        if kind == _FRAME:
            framed: np.ndarray = self._base[blocks] + delta_or_index
            return framed
        if kind == _GROUPS:
            return self._read_words("i8", self._bases_at, blocks, at // GROUP_ROWS) + delta_or_index
        assert kind == _DICTIONARY
        return self._read_words(self._dtype, self._bases_at, blocks, delta_or_index)

    def _read_bits(self, offsets: np.ndarray, blocks: np.ndarray, at: np.ndarray) -> np.ndarray:
        """Read bit ``at`` of the bitmaps that start at each block's byte offset, as int64."""
        bits: np.ndarray = self._read_words("u1", offsets, blocks, at >> 3) >> (at & 7) & 1
        return bits

    def _read_words(self, dtype: Any, offsets: np.ndarray, blocks: np.ndarray, at: Any) -> np.ndarray:
        """Read element ``at`` of the arrays that start at each block's 8-aligned byte offset, as int64 or float64."""
        dtype = np.dtype(dtype)
        data = self._data
        words = np.empty(0, dtype) if data is None else np.frombuffer(data, dtype, data.size // dtype.itemsize)
        places = offsets[blocks] // dtype.itemsize + at
        if self._is_any_cached and len(blocks):
            ends, parts, start = ((blocks[1:] != blocks[:-1]).nonzero()[0] + 1).tolist(), [], 0
            for end in (*ends, len(blocks)):
                block = blocks[start]
                stored = np.frombuffer(self._unpack(self._chunks[block]), dtype) if self._is_cached[block] else words
                parts.append(stored[places[start:end]])
                start = end
            chosen: np.ndarray = np.concatenate(parts)
        else:
            chosen = words[places]
        return chosen.astype(np.float64 if dtype.kind == "f" else np.int64)


def _align_to_8(size: int) -> int:
    """Round a size up to a multiple of 8."""
    return size + -size % 8
