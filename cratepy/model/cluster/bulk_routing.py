"""Computes the murmur3 routing hashes of an Arrow array of strings, in 0.05 to 0.2 µs per string.

The results equal ``mmh3.hash(text.encode("utf-16-le"), 0)``. Thousands of short ASCII strings are hashed with NumPy:
each round of the hash processes all strings together. They are sorted longest first, so finished strings drop off the
end. Other strings take a call of the library each. Source: MurmurHash3_x86_32 (Appleby, public domain), seed 0.
"""

from __future__ import annotations

import functools
from typing import Any, Final

import mmh3
import numpy as np
import pyarrow as pa

#: NumPy is slower for fewer or longer strings.
_VECTOR_ROWS_MIN: Final = 2_048
_VECTOR_CHARACTERS_MAX: Final = 12
_NON_ASCII: Final = 0x80
#: The state after so many leading digits of a number is looked up.
_HEAD_DIGITS: Final = 4


def hash_routing_values(texts: pa.StringArray) -> np.ndarray[Any, np.dtype[np.int64]]:
    """Return the signed 32-bit murmur3 hash of each string, as an int64 array. The input must not contain NULLs."""
    assert texts.null_count == 0
    count = len(texts)
    if not count:
        return np.empty(0, dtype=np.int64)
    _, offsets_buffer, data_buffer = texts.buffers()
    offsets = np.frombuffer(offsets_buffer, dtype=np.int32, count=count + 1, offset=4 * texts.offset)
    data = np.frombuffer(data_buffer if data_buffer is not None else b"", dtype=np.uint8)
    used = data[int(offsets[0]) : int(offsets[-1])]
    if len(used) and int(used.max()) >= _NON_ASCII:
        return np.fromiter((mmh3.hash(text.encode("utf-16-le"), 0) for text in texts.to_pylist()), np.int64, count)
    lengths = offsets[1:] - offsets[:-1]
    if count < _VECTOR_ROWS_MIN or (longest := int(lengths.max())) > _VECTOR_CHARACTERS_MAX:
        # The UTF-16 of an ASCII character is its byte and a zero.
        buffers = [None, pa.py_buffer((offsets - offsets[0]) * np.int64(2)), pa.py_buffer(used.astype("<u2"))]
        encoded = pa.Array.from_buffers(pa.large_binary(), count, buffers).to_pylist()
        return np.fromiter(map(mmh3.hash, encoded), np.int64, count)
    if longest == int(lengths.min()):
        return _murmur3_ascii(used.reshape(count, longest).T, lengths).view(np.int32).astype(np.int64)
    order = np.argsort(-lengths, kind="stable")
    starts, lengths = offsets[:-1][order].astype(np.int64), lengths[order]
    # Positions past the end of a string hold unrelated bytes, which no round uses.
    offsets_by_character = starts + np.arange(longest)[:, None]
    hashes: np.ndarray[Any, np.dtype[np.int64]] = np.empty(count, dtype=np.int64)
    hashes[order] = _murmur3_ascii(data.take(offsets_by_character, mode="clip"), lengths).view(np.int32)
    return hashes


def hash_routing_tails(head: str, tails: np.ndarray) -> np.ndarray:
    """Return the hashes of strings that begin with ``head``, which is hashed only once (int64).

    Each row of ``tails`` (uint8) has the rest of a string. Both parts are ASCII, and have an even length.
    """
    state: np.ndarray = np.full(len(tails), _undo_finish(mmh3.hash(head.encode("utf-16-le")), len(head)), np.uint32)
    for mixed in _mix_block(tails.astype("<u2").view("<u4")).T:
        _absorb(state, mixed)
    return _finish(state, np.array([len(head) + tails.shape[1]], np.uint32)).view(np.int32).astype(np.int64)


def hash_routing_numbers(numbers: np.ndarray) -> np.ndarray:
    """Return the hashes of the decimal digits of integers that are not negative (int64), without making the strings.

    A block of the hash has two digits. For 1234567, the state after 1234 comes from a table, 56 is one more block, and
    7 is the tail that an odd length leaves.
    """
    largest = int(numbers.max(initial=0))
    # NumPy divides narrower integers faster.
    numbers = numbers.astype(np.uint32 if largest < 2**32 else np.uint64)
    lengths: np.ndarray = np.ones(len(numbers), np.uint8)
    for exponent in range(1, len(str(largest))):
        lengths += numbers >= 10**exponent
    is_odd = (lengths & 1).view(bool)
    tenths: np.ndarray = numbers // 10
    paired = numbers - (numbers - tenths) * is_odd  # This is several times as fast as np.where.
    head_states, mixed_pairs, mixed_tails = _make_digit_tables()

    state: np.ndarray | None = None
    for later_pairs in range(max(0, len(str(largest)) // 2 - _HEAD_DIGITS // 2), -1, -1):
        prefix = paired // 100**later_pairs if later_pairs else paired
        # A shorter number gets its state from the table until its prefix is longer than the head.
        of_head = head_states.take(prefix, mode="clip")
        if state is not None:
            _absorb(state, mixed_pairs.take(prefix - prefix // 100 * 100))
        state = of_head if state is None else np.where(prefix < len(head_states), of_head, state)
    assert state is not None
    state ^= mixed_tails.take(numbers - tenths * 10) * is_odd
    return _finish(state, lengths.astype(np.uint32)).view(np.int32).astype(np.int64)


@functools.cache
def _make_digit_tables() -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the states after each number of two or four digits, the mixed blocks of 00 to 99, and those of 0 to 9.

    The state of 0 is that before any digit.
    """
    characters = np.arange(10, dtype=np.uint32) + np.uint32(ord("0"))
    mixed_pairs = _mix_block((characters[:, None] | characters[None, :] << np.uint32(16)).ravel())
    after_pair: np.ndarray = np.zeros(100, np.uint32)
    _absorb(after_pair, mixed_pairs)
    states = after_pair.repeat(100)
    _absorb(states, np.tile(mixed_pairs, 100))
    states[:100] = after_pair
    states[0] = 0
    return states, mixed_pairs, _mix_block(characters)


def _murmur3_ascii(
    characters: np.ndarray[Any, np.dtype[np.uint8]], lengths: np.ndarray[Any, np.dtype[np.int32]]
) -> np.ndarray[Any, np.dtype[np.uint32]]:
    """Compute murmur3 of many ASCII strings, each character taken as one UTF-16 code unit.

    ``characters[i]`` holds character i of every string. The strings must be sorted by descending length.
    """
    # Pack two characters into each 32-bit block. Blocks past the end of a string are built too, but not used.
    even = len(characters) & ~1
    blocks: np.ndarray[Any, np.dtype[np.uint32]] = characters[1:even:2].astype(np.uint32)
    blocks <<= np.uint32(16)
    blocks |= characters[0:even:2]
    blocks = _mix_block(blocks)
    state: np.ndarray[Any, np.dtype[np.uint32]] = np.zeros(len(lengths), dtype=np.uint32)
    #: Entry i is the number of strings that have more than i complete blocks.
    longer: list[int] = np.searchsorted(-(lengths >> 1), -np.arange(len(blocks)), side="left").tolist()
    for i, count in enumerate(longer):
        _absorb(state[:count], blocks[i, :count])
    odd = np.flatnonzero(lengths & 1)
    if len(odd):
        state[odd] ^= _mix_block(characters[lengths[odd] - 1, odd].astype(np.uint32))
    return _finish(state, lengths.astype(np.uint32))


def _absorb(state: np.ndarray[Any, np.dtype[np.uint32]], mixed: np.ndarray[Any, np.dtype[np.uint32]]) -> None:
    """Add a mixed block to each state in place."""
    state ^= mixed
    low = state >> np.uint32(19)
    state <<= np.uint32(13)
    state |= low
    state *= np.uint32(5)
    state += np.uint32(0xE6546B64)


def _finish(
    state: np.ndarray[Any, np.dtype[np.uint32]], lengths: np.ndarray[Any, np.dtype[np.uint32]]
) -> np.ndarray[Any, np.dtype[np.uint32]]:
    """Turn the states of strings with so many characters into their hashes in place, and return those."""
    state ^= lengths * np.uint32(2)
    state ^= state >> np.uint32(16)
    state *= np.uint32(0x85EBCA6B)
    state ^= state >> np.uint32(13)
    state *= np.uint32(0xC2B2AE35)
    state ^= state >> np.uint32(16)
    return state


def _undo_finish(hashed: int, length: int) -> int:
    """Return the state that :func:`_finish` turns into a hash. The factors are the inverses of its own modulo 2**32."""
    state = hashed % 2**32
    state = (state ^ state >> 16) * 0x7ED1B41D % 2**32
    state = (state ^ state >> 13 ^ state >> 26) * 0xA5CB9243 % 2**32
    return state ^ state >> 16 ^ length * 2


def _mix_block(block: np.ndarray[Any, np.dtype[np.uint32]]) -> np.ndarray[Any, np.dtype[np.uint32]]:
    """Apply murmur3's block mixing step in place, and return the array."""
    block *= np.uint32(0xCC9E2D51)
    low = block >> np.uint32(17)
    block <<= np.uint32(15)
    block |= low
    block *= np.uint32(0x1B873593)
    return block
