"""Estimates the number of distinct values across blocks from a 256-byte HyperLogLog sketch of each.

The low byte of a value's hash selects one of 256 *registers*. Each keeps the highest *rank* of its hashes: the number
of leading zeros plus one, so 4 for ``0001…``. High ranks are rare, and so indicate many distinct values.

The standard error is 6.5 %. The hash is part of the on-disk format. For a string it covers only the length and four
8-byte words, because numpy is slow at hashing all bytes; long strings that differ only elsewhere count as one. Source:
Flajolet, Fusy, Gandouet and Meunier, 2007.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.storage.chunks.decoding import read_dictionary
from cratepy.storage.chunks.dictionary_arrays import is_dictionary, listed_values
from cratepy.storage.chunks.dictionary_codes import has_codes, read_codes
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding
from cratepy.storage.io.hashing import splitmix64
from cratepy.types.fixed_width import is_fixed_width, view_numbers

#: Smaller blocks get no sketch: they are merged soon, and a sketch would be a large share of their size.
_ROWS_MIN: Final = 4_096
_REGISTERS: Final = 256
_RANK_BITS: Final = 56
_RARE_BITS: Final = 5
_NONE: Final = 1 << _RANK_BITS
_ODD: Final = np.uint64(0x9E3779B97F4A7C15)
_WORD: Final = 8
#: The values that are hashed at a time, so that the intermediate arrays stay in the CPU cache.
_SLICE_ROWS: Final = 16_384


def build_sketch(array: pa.Array, chunk: ColumnChunk, data: bytes) -> bytes:
    """Return the HyperLogLog sketch of a column chunk, given its values and its encoded form.

    The result is empty if there are few non-NULL values, for types other than numbers, times and strings, and for a
    frame-of-reference chunk whose min/max allow at most 256 values.
    """
    is_narrow = chunk.encoding is Encoding.FRAME and chunk.width <= 1 and not chunk.step
    kind = listed_values(array).type
    if len(array) - array.null_count < _ROWS_MIN or is_narrow or not (is_fixed_width(kind) or kind == pa.string()):
        return b""
    values = array.dictionary if is_dictionary(array) else _values_to_hash(array, chunk, pa.py_buffer(data))
    read_words = _text_words if values.type == pa.string() else _number_words
    hashes: np.ndarray = np.empty(len(values), np.uint64)
    for first in range(0, len(values), _SLICE_ROWS):
        hashes[first : first + _SLICE_ROWS] = splitmix64(_ODD + read_words(values.slice(first, _SLICE_ROWS)))
    # One hash in 32 starts with five zeros. With many values these fill every register, so the other hashes cannot
    # matter.
    least = _register_minimums(hashes[hashes < 1 << (64 - _RARE_BITS)])
    if int(least.max()) == _NONE:
        least = _register_minimums(hashes)
    # The smallest hash has the highest rank. The exponent from ``frexp`` is its length in bits.
    return (_RANK_BITS + 1 - np.frexp(least.astype(float))[1]).astype(np.uint8).tobytes()


def distinct_count(sketches: Sequence[bytes]) -> float:
    """Estimate the number of distinct values in the union of the sketches."""
    ranks = np.frombuffer(b"".join(sketches), np.uint8).reshape(-1, _REGISTERS).max(axis=0)
    estimate = 0.7213 / (1 + 1.079 / _REGISTERS) * _REGISTERS**2 / float(np.exp2(-ranks.astype(float)).sum())
    empty = _REGISTERS - int(np.count_nonzero(ranks))
    return _REGISTERS * math.log(_REGISTERS / empty) if empty and estimate <= 2.5 * _REGISTERS else estimate


def _values_to_hash(array: pa.Array, chunk: ColumnChunk, data: pa.Buffer) -> pa.Array:
    """Return the non-NULL values of a chunk, deduplicated if its encoding makes that cheap."""
    if chunk.encoding is Encoding.DICTIONARY:
        return read_dictionary(chunk, data, len(array), array.type)
    if not has_codes(chunk, array.type):
        return array.drop_null()
    codes = read_codes(chunk, data, len(array), array.type)
    return codes.with_numbers(np.bincount(codes.numbers).nonzero()[0]).decode()


def _register_minimums(hashes: np.ndarray) -> np.ndarray:
    """Return the minimum of the upper hash bits for each register. The low byte of a hash selects its register."""
    least: np.ndarray = np.full(_REGISTERS, _NONE, np.uint64)
    np.minimum.at(least, (hashes & (_REGISTERS - 1)).view(np.int64), hashes >> (64 - _RANK_BITS))
    return least


def _number_words(values: pa.Array) -> np.ndarray:
    """Return the bits of each fixed-width value as a uint64, ready for hashing."""
    return view_numbers(values).view(f"i{values.type.byte_width}").astype(np.int64).view(np.uint64)


def _text_words(values: pa.Array) -> np.ndarray:
    """Reduce each string to a uint64 for hashing, from its length and up to four 8-byte words."""
    _, ends, characters = values.buffers()
    offsets = np.frombuffer(ends, np.int32, len(values) + 1, 4 * values.offset).astype(np.int64)
    starts, lengths = offsets[:-1], np.diff(offsets)
    words = lengths.astype(np.uint64)
    if not lengths.any():
        return words
    characters = characters if characters.size >= _WORD else characters.to_pybytes() + bytes(_WORD)
    word_at: np.ndarray = np.ndarray(len(characters) - _WORD + 1, "<u8", characters, strides=(1,))
    inside = np.minimum(starts, len(word_at) - 1)
    first = word_at[inside]
    longer: slice | np.ndarray = slice(None)
    if lengths.min() <= _WORD:
        # Shift out the bytes of adjacent strings: a short string's word overlaps the next one or, at the end of the
        # buffer, the previous one.
        first >>= (8 * (starts - inside)).view(np.uint64)
        first <<= (8 * (_WORD - np.minimum(lengths, _WORD))).view(np.uint64)
        longer = np.flatnonzero(lengths > _WORD)
    words *= _ODD
    words ^= first
    starts, rest, mixed = starts[longer], lengths[longer] - _WORD, words[longer]
    for places in (starts + rest // 3, starts + 2 * rest // 3, starts + rest):
        mixed *= _ODD
        mixed ^= mixed >> 32
        mixed += word_at[places]
    words[longer] = mixed
    return words
