"""Computes id hashes (xxh3-64 of the UTF-8 bytes) and file checksums (crc32c). Both are part of the file format.

Segments store only the upper half of each id hash.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import google_crc32c
import numpy as np
import pyarrow as pa
import xxhash

from cratepy import limits
from cratepy.storage.io.bulk_hashing import hash_array

_hash = xxhash.xxh3_64_intdigest
#: The number of low bits of a hash that segments do not store.
DROPPED_BITS: Final = 32
#: From this many ids on, hashing through Arrow is faster: 0.1 µs per id instead of 0.15, or 0.4 if the strings are not
#: in the CPU cache.
_ARRAY_IDS_MIN: Final = 256
_CHECKSUM_BYTES: Final = 256 * limits.KIB


def hash_id(id: str) -> int:
    value: int = _hash(id.encode())
    return value


def hash_ids(ids: Sequence[str]) -> np.ndarray:
    """Return the xxh3-64 hash of each id (uint64)."""
    if len(ids) >= _ARRAY_IDS_MIN:
        return hash_array(pa.array(ids, pa.string()))
    return np.fromiter(map(_hash, map(str.encode, ids)), dtype=np.uint64, count=len(ids))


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
