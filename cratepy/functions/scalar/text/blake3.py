"""Implements the BLAKE3 hash with a 256-bit digest, which the standard library lacks.

The compression function works on both integers and NumPy arrays. All chunks of a long input are compressed together,
one array element per chunk, so a megabyte takes some tens of milliseconds.

Source: "BLAKE3: one function, fast everywhere" (O'Connor, Aumasson, Neves, Wilcox-O'Hearn), sections 2.1 to 2.4.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import numpy

_IV: Final = (
    0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A, 0x510E527F, 0x9B05688C, 0x1F83D9AB, 0x5BE0CD19,
)  # fmt: skip
_PERMUTATION: Final = (2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8)
#: The quarters of the state that a round mixes: its columns, then its diagonals.
_QUARTERS: Final = (
    (0, 4, 8, 12), (1, 5, 9, 13), (2, 6, 10, 14), (3, 7, 11, 15),
    (0, 5, 10, 15), (1, 6, 11, 12), (2, 7, 8, 13), (3, 4, 9, 14),
)  # fmt: skip
_ROUNDS: Final = 7
_MASK: Final = 0xFFFF_FFFF
_BLOCK_BYTES: Final = 64
_CHUNK_BYTES: Final = 1024
_CHUNK_START, _CHUNK_END, _PARENT, _ROOT = 1, 2, 4, 8

#: A 32-bit word or an array of such words; and the words of a chaining value or a block.
Word = Any
Words = list[Word]


def digest(data: bytes) -> str:
    """Return the BLAKE3 hash of the data as 64 hexadecimal digits."""
    whole = (len(data) - 1) // _CHUNK_BYTES if data else 0
    last = _hash_chunk(data[whole * _CHUNK_BYTES :], whole, flags=0 if whole else _ROOT)
    root = last if not whole else _hash_tree(_hash_full_chunks(data, whole), last)
    return b"".join(int(word).to_bytes(4, "little") for word in root).hex()


def _hash_tree(values: Words, last: Words) -> Words:
    """Combine the chaining values of the full chunks and of the last chunk into the root hash.

    Every left subtree is a full binary tree.
    """
    level: Words = [numpy.append(word, numpy.uint32(end)) for word, end in zip(values, last, strict=True)]
    # Combine pairs level by level. An odd last node moves up unchanged, which gives the same tree.
    while (count := len(level[0])) > 2:
        paired = count - count % 2
        lefts, rights = [word[:paired:2] for word in level], [word[1:paired:2] for word in level]
        parents = _hash_parent(lefts, rights, flags=0)
        level = [numpy.append(parent, word[paired:]) for parent, word in zip(parents, level, strict=True)]
    return _hash_parent([int(word[0]) for word in level], [int(word[1]) for word in level], flags=_ROOT)


def _hash_parent(left: Words, right: Words, *, flags: int) -> Words:
    """Return the chaining value of the parent of two tree nodes."""
    zero = left[0] * 0
    return _compress(
        [zero + word for word in _IV], [*left, *right], counter=(zero, zero), length=_BLOCK_BYTES, flags=flags | _PARENT
    )


def _hash_chunk(data: bytes, index: int, *, flags: int) -> Words:
    """Return the chaining value of one chunk of up to 1,024 bytes. With the root flag, this is the digest."""
    value: Words = list(_IV)
    starts = range(0, max(len(data), 1), _BLOCK_BYTES)
    for start in starts:
        block = data[start : start + _BLOCK_BYTES]
        padded = block.ljust(_BLOCK_BYTES, b"\0")
        words = [int.from_bytes(padded[i : i + 4], "little") for i in range(0, _BLOCK_BYTES, 4)]
        marks = (_CHUNK_START if start == 0 else 0) | (_CHUNK_END | flags if start == starts[-1] else 0)
        value = _compress(value, words, counter=(index & _MASK, index >> 32), length=len(block), flags=marks)
    return value


def _hash_full_chunks(data: bytes, count: int) -> Words:
    """Return the chaining values of the first ``count`` chunks, which are full, as arrays with one
    element per chunk.
    """
    words = numpy.frombuffer(data, dtype="<u4", count=count * _CHUNK_BYTES // 4).astype(numpy.uint32)
    blocks = words.reshape(count, _CHUNK_BYTES // _BLOCK_BYTES, _BLOCK_BYTES // 4)
    counter: tuple[Word, Word] = (numpy.arange(count, dtype=numpy.uint32), numpy.zeros(count, dtype=numpy.uint32))
    value: Words = [numpy.full(count, word, dtype=numpy.uint32) for word in _IV]
    last = blocks.shape[1] - 1
    for position in range(blocks.shape[1]):
        block = [numpy.ascontiguousarray(blocks[:, position, word]) for word in range(blocks.shape[2])]
        marks = (_CHUNK_START if position == 0 else 0) | (_CHUNK_END if position == last else 0)
        value = _compress(value, block, counter=counter, length=_BLOCK_BYTES, flags=marks)
    return value


def _compress(value: Words, block: Words, *, counter: tuple[Word, Word], length: int, flags: int) -> Words:
    """Apply the compression function to one block, and return the first half of its output: the next chaining value."""
    zero = value[0] * 0  # a scalar or an array, like the words
    state = [*value, *(zero + word for word in _IV[:4]), *counter, zero + length, zero + flags]
    for _ in range(_ROUNDS):
        _round(state, block)
        block = [block[place] for place in _PERMUTATION]
    return [low ^ high for low, high in zip(state[:8], state[8:], strict=True)]


def _round(state: Words, block: Sequence[Word]) -> None:
    """Apply one mixing round to the state in place."""
    for quarter, (a, b, c, d) in enumerate(_QUARTERS):
        for word, right, back in ((block[2 * quarter], 16, 12), (block[2 * quarter + 1], 8, 7)):
            state[a] = (state[a] + state[b] + word) & _MASK
            state[d] = _rotate_right(state[d] ^ state[a], right)
            state[c] = (state[c] + state[d]) & _MASK
            state[b] = _rotate_right(state[b] ^ state[c], back)


def _rotate_right(word: Word, bits: int) -> Word:
    return (word >> bits | word << (32 - bits)) & _MASK
