"""How many different values blocks have together, from 256 bytes of each: HyperLogLog (Flajolet, Fusy, Gandouet and Meunier, 2007).

The standard error is 6.5 %. The hash is part of the format on disk. Of a text it takes the length and four times eight bytes, so long texts
that differ only between those count as one: numpy is slow at hashing all bytes.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.storage.bulk_hashing import mixed
from cratepy.storage.codes import codes_of, has_codes
from cratepy.storage.decoding import dictionary_of
from cratepy.storage.encoding import Encoding, Piece, is_fixed

#: Smaller blocks are soon merged, and a sketch would be a large part of them.
_ROWS_MIN: Final = 4_096
_REGISTERS: Final = 256
_RANK_BITS: Final = 56
_RARE_BITS: Final = 5
_NONE: Final = 1 << _RANK_BITS
_ODD: Final = np.uint64(0x9E3779B97F4A7C15)
_WORD: Final = 8


def sketch_of(array: pa.Array, piece: Piece, data: bytes) -> bytes:
    """Of a column that was encoded so. Empty for other types than numbers, times and texts, and where bounds leave 256 values at most."""
    is_narrow = piece.encoding is Encoding.FRAME and piece.width <= 1 and not piece.step
    if (
        len(array) - array.null_count < _ROWS_MIN
        or is_narrow
        or not (is_fixed(array.type) or array.type == pa.string())
    ):
        return b""
    values = _fewer_values(array, piece, pa.py_buffer(data))
    hashes = mixed(_ODD + (_text_words(values) if values.type == pa.string() else _number_words(values)))
    # One hash in 32 begins with five zeros. Of many values these fill every register, and the others cannot count.
    least = _least(hashes[hashes < 1 << (64 - _RARE_BITS)])
    if int(least.max()) == _NONE:
        least = _least(hashes)
    return (_RANK_BITS + 1 - np.frexp(least.astype(float))[1]).astype(np.uint8).tobytes()


def distinct_count(sketches: Sequence[bytes]) -> float:
    """Of all of them together."""
    ranks = np.frombuffer(b"".join(sketches), np.uint8).reshape(-1, _REGISTERS).max(axis=0)
    estimate = 0.7213 / (1 + 1.079 / _REGISTERS) * _REGISTERS**2 / float(np.exp2(-ranks.astype(float)).sum())
    empty = _REGISTERS - int(np.count_nonzero(ranks))
    return _REGISTERS * math.log(_REGISTERS / empty) if empty and estimate <= 2.5 * _REGISTERS else estimate


def _fewer_values(array: pa.Array, piece: Piece, data: pa.Buffer) -> pa.Array:
    """All values but NULL, without repetitions where the encoding makes that cheap."""
    if piece.encoding is Encoding.DICTIONARY:
        return dictionary_of(piece, data, len(array), array.type)
    if not has_codes(piece, array.type):
        return array.drop_null()
    codes = codes_of(piece, data, len(array), array.type)
    return replace(codes, numbers=np.bincount(codes.numbers).nonzero()[0]).decoded()


def _least(hashes: np.ndarray) -> np.ndarray:
    """For each register, which is the last byte of a hash, the least of the other bits."""
    least: np.ndarray = np.full(_REGISTERS, _NONE, np.uint64)
    np.minimum.at(least, (hashes & (_REGISTERS - 1)).view(np.int64), hashes >> (64 - _RANK_BITS))
    return least


def _number_words(values: pa.Array) -> np.ndarray:
    width = values.type.byte_width
    return (
        np.frombuffer(values.buffers()[1], f"i{width}", len(values), values.offset * width)
        .astype(np.int64)
        .view(np.uint64)
    )


def _text_words(values: pa.Array) -> np.ndarray:
    _, ends, characters = values.buffers()
    offsets = np.frombuffer(ends, np.int32, len(values) + 1, 4 * values.offset).astype(np.int64)
    starts, lengths = offsets[:-1], np.diff(offsets)
    words = lengths.astype(np.uint64)
    if not lengths.any():
        return words
    characters = characters if characters.size >= _WORD else characters.to_pybytes() + bytes(_WORD)
    at = np.ndarray(len(characters) - _WORD + 1, "<u8", characters, strides=(1,))
    # The word of a short text has bytes of its neighbours: of the next, and at the end of the buffer of the one before.
    inside = np.minimum(starts, len(at) - 1)
    first = (
        at[inside]
        >> (8 * (starts - inside)).astype(np.uint64)
        << (8 * (_WORD - np.minimum(lengths, _WORD))).astype(np.uint64)
    )
    words = words * _ODD ^ first
    longer = np.flatnonzero(lengths > _WORD)
    starts, rest, own = starts[longer], lengths[longer] - _WORD, words[longer]
    for places in (starts + rest // 3, starts + 2 * rest // 3, starts + rest):
        own *= _ODD
        own ^= own >> 32
        own += at[places]
    words[longer] = own
    return words
