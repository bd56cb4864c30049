"""Writes and searches the ``ids`` file of a segment, a sorted index from the hashes of ids to rows.

  magic (8) | rows (u64) | sorted 32-bit hashes of ``_id`` | the row of each hash (u32)

Hashes collide, so the file only names candidates, whose ids the caller compares.
"""

from __future__ import annotations

import bisect
import math
import struct
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.errors import ShardFailed
from cratepy.storage.segment.sources import SegmentFile

_MAGIC: Final = b"CRPYIDS2"
_HEADER: Final = struct.Struct("<8sQ")
#: For fewer hashes than this, the calls that apply the filter cost more than the searches that it saves.
_FILTERED_HASHES_MIN: Final = 512


def encode_id_file(hashes: np.ndarray) -> tuple[bytes, ...]:
    """Return the parts of the file for the stored hash of each row (uint32)."""
    # This is seven times faster than argsort, as numpy sorts u64 with SIMD.
    pairs = hashes.astype(np.uint64) << np.uint64(32) | np.arange(len(hashes), dtype=np.uint64)
    pairs.sort()
    ordered, rows = (pairs >> np.uint64(32)).astype(np.uint32), pairs.astype(np.uint32)
    return _HEADER.pack(_MAGIC, len(hashes)), ordered.tobytes(), rows.tobytes()


def open_id_file(file: SegmentFile, rows: int) -> IdFile | LazyIdFile:
    """Verify and open a mapped file now, and any other at the first lookup. Raises ShardFailed."""

    def make(data: pa.Buffer) -> IdFile:
        header = _HEADER.pack(_MAGIC, rows)
        if data.size != len(header) + 8 * rows or data.slice(0, len(header)).to_pybytes() != header:
            raise ShardFailed(f"{file.path} is damaged: the segment's files disagree about the number of rows")
        return IdFile(data, rows)

    return LazyIdFile(partial(file.load, make)) if file.mapped is None else file.load(make)


class IdFile:
    """A mapped ``ids`` file, with a filter in memory that rules out most unknown hashes."""

    __slots__ = ("_filter", "_filter_shift", "_hashes", "_row_of_hash", "_rows", "_spread")

    def __init__(self, data: pa.Buffer, rows: int) -> None:
        view, middle = memoryview(data).cast("B"), _HEADER.size + 4 * rows
        self._rows = rows
        self._spread = 4 * math.isqrt(rows) + 8
        self._hashes, self._row_of_hash = view[_HEADER.size : middle].cast("I"), view[middle:].cast("I")
        self._filter_shift, self._filter = _hash_filter(np.frombuffer(self._hashes, dtype=np.uint32))

    def find(self, id_hash: int) -> Sequence[int]:
        """Return the rows with this stored hash. Takes about 1 µs for a million rows."""
        bucket = id_hash >> self._filter_shift
        if not self._filter[bucket >> 3] >> (bucket & 7) & 1:
            return ()
        hashes, rows = self._hashes, self._rows
        # Hashes are uniform, so the position can be predicted to within about the square root of the row count. This
        # keeps the search within a few pages.
        guess = id_hash * rows >> 32
        low, high = max(guess - self._spread, 0), min(guess + self._spread, rows)
        if (low > 0 and hashes[low] >= id_hash) or (high < rows and hashes[high] < id_hash):
            low, high = 0, rows
        at, found = bisect.bisect_left(hashes, id_hash, low, high), []
        while at < rows and hashes[at] == id_hash:
            found.append(self._row_of_hash[at])
            at += 1
        return found

    def find_many(self, sorted_hashes: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the pairs of an index into ``sorted_hashes`` and a row with that hash (both int64, sorted by row)."""
        chosen, wanted = None, sorted_hashes
        if len(wanted) >= _FILTERED_HASHES_MIN:
            buckets = wanted >> np.uint32(self._filter_shift)
            bits = np.frombuffer(self._filter, np.uint8)[buckets >> 3] >> (buckets & 7).astype(np.uint8) & 1
            chosen = np.flatnonzero(bits)
            wanted = wanted[chosen]
        hashes = np.frombuffer(self._hashes, dtype=np.uint32)
        at = hashes.searchsorted(wanted)
        (hits,) = (hashes.take(at, mode="clip") == wanted).nonzero()
        if not len(hits):
            return hits, hits
        found, entries, at = [], [], at[hits]
        # A hash usually occurs once. If it repeats, each of its rows is a candidate.
        while len(hits):
            found.append(hits if chosen is None else chosen[hits])
            entries.append(at)
            is_same = (hashes.take(at + 1, mode="clip") == wanted[hits]) & (at + 1 < self._rows)
            hits, at = hits[is_same], at[is_same] + 1
        rows = np.frombuffer(self._row_of_hash, dtype=np.uint32)[np.concatenate(entries)].astype(np.int64)
        by_row = np.argsort(rows)
        return np.concatenate(found)[by_row], rows[by_row]


class LazyIdFile:
    """An ``ids`` file that is loaded when an id is looked up, and may be evicted between two lookups."""

    __slots__ = ("_open",)

    def __init__(self, load: Callable[[], IdFile]) -> None:
        self._open = load

    def find(self, id_hash: int) -> Sequence[int]:
        return self._open().find(id_hash)

    def find_many(self, sorted_hashes: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        return self._open().find_many(sorted_hashes)


def _hash_filter(hashes: np.ndarray) -> tuple[int, bytes]:
    """Build a bitmap filter with bit ``hash >> shift`` set for every hash, and return (shift, bitmap).

    It takes 1 to 2 bytes per row and passes at most 1 in 8 unknown ids. That makes a miss five times cheaper than a
    search, and most lookups in most segments are misses.
    """
    width = min(max(3, (8 * len(hashes)).bit_length()), 32)
    is_set: np.ndarray = np.zeros(1 << width, dtype=bool)
    is_set[hashes >> np.uint32(32 - width)] = True
    return 32 - width, np.packbits(is_set, bitorder="little").tobytes()
