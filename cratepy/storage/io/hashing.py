"""Computes id hashes (xxh3-64 of the UTF-8 bytes) and file checksums (crc32c). Both are part of the file format.

Segments store only the upper half of each id hash.

:func:`hash_array` hashes thousands of short strings with numpy, at 15 to 40 ns per string. For fewer or longer strings,
a call of the library for each one is faster, at 0.15 µs. Source: xxHash 0.8 ``xxh3.h``, with seed 0 and the default
secret.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import google_crc32c
import numpy as np
import pyarrow as pa
import xxhash

from cratepy import limits

_hash = xxhash.xxh3_64_intdigest
#: The number of low bits of a hash that segments do not store.
DROPPED_BITS: Final = 32
#: The calls of numpy take some hundred µs however few strings there are.
_VECTOR_ROWS_MIN: Final = 2_048
_CHECKSUM_BYTES: Final = 256 * limits.KIB
_VECTOR_BYTES_MAX: Final = 32
#: The number of strings hashed at a time, chosen so that the dozen intermediate arrays stay in the CPU cache.
_SLICE_ROWS: Final = 8_192


def hash_id(id: str) -> int:
    """Return the xxh3-64 hash of the id's UTF-8 bytes."""
    value: int = _hash(id.encode())
    return value


def hash_ids(ids: Sequence[str]) -> np.ndarray:
    """Return the xxh3-64 hash of each id (uint64)."""
    if len(ids) >= _VECTOR_ROWS_MIN:
        return hash_array(pa.array(ids, pa.string()))
    return _hash_each(map(str.encode, ids))


def _hash_each(ids: Iterable[bytes]) -> np.ndarray:
    """Hash the ids one by one. Joining their digests is faster than converting integers."""
    return np.frombuffer(b"".join(map(xxhash.xxh3_64_digest, ids)), ">u8").astype(np.uint64)


def stored_hashes(hashes: np.ndarray) -> np.ndarray:
    """Return the upper half of each hash, which is what segments store (uint32)."""
    return (hashes >> np.uint64(DROPPED_BITS)).astype(np.uint32)


def checksum_of(data: pa.Buffer, checksum: int = 0) -> int:
    """Return the crc32c of ``data``, continuing from ``checksum``.

    The data is processed in slices, because google_crc32c holds the GIL and 256 MB would take 0.2 s.
    """
    for start in range(0, data.size, _CHECKSUM_BYTES):
        checksum = google_crc32c.extend(checksum, data.slice(start, min(_CHECKSUM_BYTES, data.size - start)))
    return checksum


# fmt: off
_SECRET: Final = bytes.fromhex(
    "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671fcb79e64eccc0e578825ad07dccff7221b8084674f743248ee03590e6813a264c"
    "3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364"
)
# fmt: on


def _secret(at: int) -> np.uint64:
    """Return the 64-bit word of the xxh3 secret at a byte offset."""
    return np.uint64(int.from_bytes(_SECRET[at : at + 8], "little"))


_PRIME64_1: Final = np.uint64(0x9E3779B185EBCA87)
_PRIME64_2: Final = np.uint64(0xC2B2AE3D27D4EB4F)
_PRIME64_3: Final = np.uint64(0x165667B19E3779F9)
_PRIME_MX1: Final = np.uint64(0x165667919E3779F9)
_PRIME_MX2: Final = np.uint64(0x9FB21C651E98DF25)
_FLIP_3: Final = np.uint64(int.from_bytes(_SECRET[:4], "little") ^ int.from_bytes(_SECRET[4:8], "little"))
_FLIP_8: Final = _secret(8) ^ _secret(16)
_FLIP_16_LOW: Final = _secret(24) ^ _secret(32)
_FLIP_16_HIGH: Final = _secret(40) ^ _secret(48)
_LOW_HALF: Final = np.uint64(0xFFFFFFFF)


def hash_array(ids: pa.StringArray) -> np.ndarray:
    """Return the xxh3-64 hash of each string (uint64). The array must not contain NULLs."""
    assert ids.null_count == 0
    if 0 < len(ids) <= _SLICE_ROWS:
        return _hash_slice(ids)
    hashes: np.ndarray = np.empty(len(ids), dtype=np.uint64)
    for first in range(0, len(ids), _SLICE_ROWS):
        hashes[first : first + _SLICE_ROWS] = _hash_slice(ids.slice(first, _SLICE_ROWS))
    return hashes


def _hash_slice(ids: pa.StringArray) -> np.ndarray:
    """Return the xxh3-64 hash of each id in a non-empty array, computed in groups by length."""
    if len(ids) < _VECTOR_ROWS_MIN:
        return _hash_each(ids.view(pa.binary()).to_pylist())
    _, offsets_buffer, data_buffer = ids.buffers()
    offsets = np.frombuffer(offsets_buffer, dtype=np.int32, count=len(ids) + 1, offset=4 * ids.offset)
    data = np.frombuffer(data_buffer if data_buffer is not None else b"", dtype=np.uint8)
    lengths = np.diff(offsets)
    shortest, longest = int(lengths.min()), int(lengths.max())
    if longest > _VECTOR_BYTES_MAX:
        return _hash_each(ids.view(pa.binary()).to_pylist())
    if shortest == longest:
        return _hash_function_for(longest)(_FixedLengthStrings(data, int(offsets[0]), longest, len(ids)))
    starts, lengths = offsets[:-1].astype(np.int64), lengths.astype(np.int64)
    hashes: np.ndarray = np.empty(len(ids), dtype=np.uint64)
    for low, high, function in _HASH_BY_LENGTH:
        if low <= shortest and longest <= high:
            return function(_VariableLengthStrings(data, starts, lengths))
        chosen = np.flatnonzero((lengths >= low) & (lengths <= high))
        if len(chosen):
            hashes[chosen] = function(_VariableLengthStrings(data, starts[chosen], lengths[chosen]))
    return hashes


class _VariableLengthStrings:
    """Strings of varying lengths in ``data``, whose bytes can be read as integers relative to each string's start or
    end.
    """

    def __init__(self, data: np.ndarray, starts: np.ndarray, lengths: np.ndarray) -> None:
        self._data = data
        self._starts = starts
        self._lengths = lengths
        self.count = len(starts)

    @property
    def lengths(self) -> Any:
        """Return the length of each string in bytes (uint64)."""
        return self._lengths.view(np.uint64)

    def after_start(self, kind: str, distance: int) -> np.ndarray:
        """Read one integer of numpy type ``kind`` from each string, ``distance`` bytes after its start."""
        return self._numbers(kind)[self._starts + distance if distance else self._starts]

    def before_end(self, kind: str, distance: int) -> np.ndarray:
        """Read one integer of numpy type ``kind`` from each string, ``distance`` bytes before its end."""
        return self._numbers(kind)[self._starts + self._lengths - distance]

    def middle(self) -> np.ndarray:
        """Return the middle byte of each string."""
        return self._data[self._starts + (self._lengths >> 1)]

    def _numbers(self, kind: str) -> np.ndarray:
        """Return a view of the data with an integer of numpy type ``kind`` starting at every byte offset."""
        places = len(self._data) + 1 - np.dtype(kind).itemsize
        return np.ndarray((max(places, 0),), dtype=kind, buffer=self._data, strides=(1,))


class _FixedLengthStrings:
    """Consecutive strings of equal length, as most ids are.

    Same interface as :class:`_VariableLengthStrings`, but strided reads take half the time.
    """

    def __init__(self, data: np.ndarray, first: int, length: int, count: int) -> None:
        self._data = data
        self._first = first
        self._length = length
        self.count = count

    @property
    def lengths(self) -> Any:
        """Return the common length in bytes as a uint64 scalar, which broadcasts over the strings."""
        return np.uint64(self._length)

    def after_start(self, kind: str, distance: int) -> np.ndarray:
        """Read one integer of numpy type ``kind`` from each string, ``distance`` bytes after its start."""
        return np.ndarray((self.count,), kind, self._data, self._first + distance, (self._length,))

    def before_end(self, kind: str, distance: int) -> np.ndarray:
        """Read one integer of numpy type ``kind`` from each string, ``distance`` bytes before its end."""
        return self.after_start(kind, self._length - distance)

    def middle(self) -> np.ndarray:
        """Return the middle byte of each string."""
        return self.after_start("u1", self._length >> 1)


_Strings = _VariableLengthStrings | _FixedLengthStrings


def _hash_0(texts: _Strings) -> np.ndarray:
    """Return the xxh3-64 hashes of empty strings."""
    return np.full(texts.count, xxhash.xxh3_64_intdigest(b""), dtype=np.uint64)


def _hash_3(texts: _Strings) -> np.ndarray:
    """Return the xxh3-64 hashes of strings of 1 to 3 bytes."""
    first: np.ndarray = texts.after_start("u1", 0).astype(np.uint64)
    middle: np.ndarray = texts.middle().astype(np.uint64)
    last: np.ndarray = texts.before_end("u1", 1).astype(np.uint64)
    combined = (first << np.uint64(16)) | (middle << np.uint64(24)) | last | (texts.lengths << np.uint64(8))
    mixed = combined ^ _FLIP_3
    mixed ^= mixed >> np.uint64(33)
    mixed *= _PRIME64_2
    mixed ^= mixed >> np.uint64(29)
    mixed *= _PRIME64_3
    return mixed ^ (mixed >> np.uint64(32))


def _hash_8(texts: _Strings) -> np.ndarray:
    """Return the xxh3-64 hashes of strings of 4 to 8 bytes."""
    mixed: np.ndarray = texts.after_start("<u4", 0).astype(np.uint64)
    mixed <<= np.uint64(32)
    mixed += texts.before_end("<u4", 4)
    mixed ^= _FLIP_8
    mixed ^= _rotate_left(mixed, 49) ^ _rotate_left(mixed, 24)
    mixed *= _PRIME_MX2
    mixed ^= (mixed >> np.uint64(35)) + texts.lengths
    mixed *= _PRIME_MX2
    mixed ^= mixed >> np.uint64(28)
    return mixed


def _hash_16(texts: _Strings) -> np.ndarray:
    """Return the xxh3-64 hashes of strings of 9 to 16 bytes."""
    low = texts.after_start("<u8", 0) ^ _FLIP_16_LOW
    high = texts.before_end("<u8", 8) ^ _FLIP_16_HIGH
    return _avalanche(texts.lengths + low.byteswap() + high + _folded_product(low, high))


def _hash_32(texts: _Strings) -> np.ndarray:
    """Return the xxh3-64 hashes of strings of 17 to 32 bytes."""
    hashes: np.ndarray = np.full(texts.count, texts.lengths)
    hashes *= _PRIME64_1
    hashes += _mix_16(texts.after_start("<u8", 0), texts.after_start("<u8", 8), 0)
    hashes += _mix_16(texts.before_end("<u8", 16), texts.before_end("<u8", 8), 16)
    return _avalanche(hashes)


def _mix_16(first: np.ndarray, second: np.ndarray, secret: int) -> np.ndarray:
    """Mix two 64-bit words with the secret at byte offset ``secret`` (``XXH3_mix16B``)."""
    return _folded_product(first ^ _secret(secret), second ^ _secret(secret + 8))


#: (minimum length, maximum length, hash function) for each length range that xxh3 distinguishes.
_HASH_BY_LENGTH: Final = (
    (0, 0, _hash_0),
    (1, 3, _hash_3),
    (4, 8, _hash_8),
    (9, 16, _hash_16),
    (17, _VECTOR_BYTES_MAX, _hash_32),
)


def _hash_function_for(length: int) -> Callable[[_Strings], np.ndarray]:
    """Return the xxh3 implementation for strings of ``length`` bytes."""
    return next(function for low, high, function in _HASH_BY_LENGTH if low <= length <= high)


def _rotate_left(numbers: np.ndarray, bits: int) -> np.ndarray:
    return (numbers << np.uint64(bits)) | (numbers >> np.uint64(64 - bits))


def _folded_product(a: np.ndarray, b: np.ndarray) -> np.ndarray:
    """Return the XOR of the upper and lower halves of the 128-bit product, computed from four 32-bit products."""
    half = np.uint64(32)
    a_low, a_high = a & _LOW_HALF, a >> half
    b_low, b_high = b & _LOW_HALF, b >> half
    middle = a_high * b_low + (a_low * b_low >> half)
    cross = a_low * b_high + (middle & _LOW_HALF)
    return (a_high * b_high + (middle >> half) + (cross >> half)) ^ a * b


def _avalanche(numbers: np.ndarray) -> np.ndarray:
    """Apply xxh3's final bit mixing to the numbers in place, and return them."""
    numbers ^= numbers >> np.uint64(37)
    numbers *= _PRIME_MX1
    numbers ^= numbers >> np.uint64(32)
    return numbers


def splitmix64(words: np.ndarray) -> np.ndarray:
    """Hash 64-bit words with the splitmix64 finalizer, in which each input bit affects half of the output bits."""
    words = words ^ (words >> np.uint64(30))
    words *= np.uint64(0xBF58476D1CE4E5B9)
    words ^= words >> np.uint64(27)
    words *= np.uint64(0x94D049BB133111EB)
    return words ^ (words >> np.uint64(31))
