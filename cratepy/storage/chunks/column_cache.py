"""Caches decoded columns between scans, and selects their live rows.

Rows of a ``string_view`` array are selected by indexing its 16-byte views with numpy. pyarrow has no kernel for this,
and it is 10 times faster than copying the strings. Source: Arrow columnar format, "Variable-size Binary View Layout".
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final, Protocol

import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy import limits
from cratepy.resources.caches import Cache, CacheName
from cratepy.types.fixed_width import from_numpy, is_fixed_width, view_numbers
from cratepy.types.null_arrays import shared_nulls
from cratepy.types.string_arrays import take_string_views

#: Indexes of blocks that wait to be built: each takes milliseconds.
CACHE_ORDERS_MAX: Final = 2_048
#: The size of one string view. A string that does not fit inline adds its own bytes.
VIEW_BYTES: Final = 16


class SegmentKey:
    """The first part of the keys of a segment's cache entries. Unlike a segment's number, it is never reused."""

    __slots__ = ("is_retired",)

    def __init__(self) -> None:
        #: True once the segment's copy no longer has it open. Scans that began before may still add entries.
        self.is_retired = False


class ColumnCache:
    """A node's cache of decoded columns, with a queue of entries to build in the background. Any thread may use it."""

    def __init__(self, bytes_max: int = limits.COLUMN_CACHE_BYTES_MAX, name: CacheName = CacheName.COLUMNS) -> None:
        self.bytes_max = bytes_max
        self._entries: Cache[Any, Any] = Cache(name, bytes_max)
        self.get = self._entries.get_or_build
        self.find: Callable[[Any], Any] = self._entries.get
        self.put = self._entries.put
        self.peek: Callable[[Any], Any] = self._entries.peek
        self.remove: Callable[[Any], None] = self._entries.remove
        #: The keys of entries that hold the memory of an evicted unpacked chunk, until `drop_released`.
        self.released: list[object] = self._entries.released
        self.drop_released = self._entries.drop_released
        #: True if :meth:`drop_retired` is due although no file may have been deleted.
        self.has_retired_keys = False
        self._lock = threading.Lock()
        self._scheduled_builds: dict[Any, Callable[[], tuple[Any, int]]] = {}
        #: Called on any thread when a build is scheduled and the queue was empty.
        self.on_build_scheduled: Callable[[], None] = lambda: None

    @functools.cached_property
    def indexes(self) -> ColumnCache:
        """Return a separate cache for column indexes, a third of the size, so that a large scan does not evict them."""
        return ColumnCache(self.bytes_max // 3, CacheName.COLUMN_INDEXES)

    @functools.cached_property
    def unpacked(self) -> ColumnCache:
        """Return a separate cache for unpacked chunks, so that decoding a column again seldom unpacks it again."""
        return ColumnCache(self.bytes_max, CacheName.UNPACKED_CHUNKS)

    @property
    def cached_bytes(self) -> int:
        return self._entries.size

    def schedule_build(self, key: Any, make: Callable[[], tuple[Any, int]]) -> None:
        """Queue a cache entry to be built later by :meth:`build_next`. Drop the request if the queue is full."""
        with self._lock:
            is_first = not self._scheduled_builds
            if len(self._scheduled_builds) < CACHE_ORDERS_MAX:
                self._scheduled_builds.setdefault(key, make)
        if is_first:
            self.on_build_scheduled()

    def build_next(self) -> bool:
        """Build the oldest scheduled entry. Return False if none is scheduled. Errors of the build propagate."""
        with self._lock:
            if not self._scheduled_builds:
                return False
            key = next(iter(self._scheduled_builds))
            make = self._scheduled_builds.pop(key)
        self.get(key, make)
        return True

    def drop(self, is_dead: Callable[[Any], bool]) -> None:
        """Remove the entries and scheduled builds whose key satisfies ``is_dead``, because their segment is gone."""
        with self._lock:
            self._scheduled_builds = {key: make for key, make in self._scheduled_builds.items() if not is_dead(key)}
        self._entries.remove_where(is_dead)

    def retire(self, keys: Collection[object]) -> None:
        """Remove the columns, indexes and unpacked chunks of the segments, stored or buffered, with these keys."""
        for key in keys:
            if isinstance(key, SegmentKey):
                key.is_retired = True
        for cache in (self, self.indexes, self.unpacked):
            cache.drop(lambda key: key[0] in keys)

    def retire_later(self, key: SegmentKey) -> None:
        """Leave a segment's entries to the next :meth:`drop_retired`. Unlike :meth:`retire`, this takes no time."""
        key.is_retired = self.has_retired_keys = True

    def clear(self) -> None:
        """Remove all entries. They refer to this cache, so their files would stay mapped until a garbage collection."""
        for cache in (self, self.indexes, self.unpacked):
            cache.drop(lambda _key: True)

    def drop_retired(self) -> None:
        """Remove the entries that scans have added for segments after those were retired."""
        self.has_retired_keys = False
        for cache in (self, self.indexes, self.unpacked):
            cache.drop(lambda key: isinstance(key[0], SegmentKey) and key[0].is_retired)


class BlockStarts(Protocol):
    """A segment, stored or buffered, with the first row of each block followed by the number of rows."""

    @property
    def starts(self) -> Sequence[int]: ...


def live_rows(segment: BlockStarts, index: int, deletes: BitMap) -> np.ndarray | None:
    """Return the positions of the live rows in a block (int64), or None if all its rows are live."""
    start, end = segment.starts[index], segment.starts[index + 1]
    dead = deletes & BitMap(range(start, end))
    if not dead:
        return None
    alive: np.ndarray = np.ones(end - start, dtype=bool)
    alive[np.array(dead.to_array(), dtype=np.int64) - start] = False
    return np.flatnonzero(alive)


def take_rows(array: pa.Array, positions: np.ndarray) -> pa.Array:
    """Return the rows at ``positions`` of an array in execution representation."""
    kind = array.type
    if array.null_count == len(array):
        return shared_nulls(len(positions), kind)  # Most columns of a log record are like this.
    if is_fixed_width(kind) and not array.null_count:
        return from_numpy(view_numbers(array).take(positions), kind)  # Arrow's kernel has a fixed overhead of 20 µs.
    if kind == pa.string_view():
        return take_string_views(array, positions)
    return _take_lists(array, positions) if pa.types.is_list(kind) else array.take(positions)


def _take_lists(array: pa.Array, positions: np.ndarray) -> pa.Array:
    """Return the lists at ``positions``. Arrow's kernel cannot take lists of string views."""
    offsets = array.offsets.to_numpy() if len(array) else np.zeros(1, np.int32)
    starts, lengths = offsets[:-1].take(positions), np.diff(offsets).take(positions)
    taken = np.concatenate([np.zeros(1, np.int64), np.cumsum(lengths, dtype=np.int64)])
    elements = take_rows(array.values, np.repeat(starts - taken[:-1], lengths) + np.arange(taken[-1]))
    is_null = array.is_null().take(positions) if array.null_count else None
    return pa.ListArray.from_arrays(pa.array(taken, pa.int32()), elements, array.type, mask=is_null)
