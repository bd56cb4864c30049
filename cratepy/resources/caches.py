"""Provides the bounded caches that all parts of a node use, and the counters behind ``sys.caches``.

In a `Cache`, a hit takes no lock and only marks its entry. Eviction removes the oldest entry, except that a
marked one loses its mark and moves to the end (the second-chance, or CLOCK, algorithm).
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Container
from contextlib import suppress
from enum import StrEnum, auto
from typing import Any, Final
from weakref import WeakSet

from cratepy.support.records import dataclass

#: The recently used entries that a full cache passes over to make room for one, which bounds the time that it takes.
CACHE_SECOND_CHANCES_MAX: Final = 256
#: The details of a plan are dropped when this many sweeps in a row find them unused, which takes ten minutes.
CACHE_IDLE_SWEEPS_MAX: Final = 30


class CacheName(StrEnum):
    """The name under which caches are counted. ``docs/reference/monitoring.md`` says what each holds."""

    PLANS = auto()
    PLAN_TEMPLATES = auto()
    PLAN_DETAILS = auto()
    ENGINE_SESSIONS = auto()
    ROLLUP_QUERIES = auto()
    ROLLUP_CHANGES = auto()
    CATALOGS = auto()
    PARTITIONS = auto()
    REMOTE_STATISTICS = auto()
    COLUMNS = auto()
    COLUMN_INDEXES = auto()
    UNPACKED_CHUNKS = auto()
    TEXT_QUERIES = auto()
    PATTERNS = auto()
    SHAPES = auto()
    TABLE_LAYOUTS = auto()
    ARROW_SCHEMAS = auto()
    ID_POOLS = auto()
    OBJECTS = auto()
    PASSWORDS = auto()
    SERIES = auto()
    SERIES_REFUSALS = auto()
    PROMQL_QUERIES = auto()
    PROMQL_LABELS = auto()
    PROMQL_SELECTIONS = auto()

    @property
    def unit(self) -> str:
        """What the size of such a cache counts."""
        of_columns = CacheName.COLUMNS, CacheName.COLUMN_INDEXES, CacheName.UNPACKED_CHUNKS
        of_promql = CacheName.PROMQL_QUERIES, CacheName.PROMQL_LABELS, CacheName.PROMQL_SELECTIONS
        others = CacheName.OBJECTS, CacheName.PATTERNS, CacheName.SERIES, CacheName.SHAPES
        return "bytes" if self in (*of_columns, *of_promql, *others) else "entries"


@dataclass(slots=True)
class CacheCounters:
    """The totals of all caches of one name in this process. The sizes are those of the caches that still exist."""

    hits: int = 0
    misses: int = 0
    evictions: int = 0
    size: int = 0
    size_limit: int = 0


COUNTERS: Final = {name: CacheCounters() for name in CacheName}


@dataclass(slots=True)
class _Entry[V]:
    value: V
    version: object
    size: int
    is_used: bool = False
    idle_sweeps: int = 0


class CountedCache:
    """The size, limit and lock of a cache. Its size and limit count toward the totals of its name while it exists."""

    __slots__ = ("_counters", "_lock", "size", "size_limit")

    def __init__(self, name: CacheName, size_limit: int) -> None:
        self.size, self.size_limit = 0, size_limit
        self._lock = threading.Lock()
        self._counters = COUNTERS[name]
        self._counters.size_limit += size_limit

    def __del__(self) -> None:
        self._counters.size -= self.size
        self._counters.size_limit -= self.size_limit


class Cache[K, V](CountedCache):
    """A cache whose entries' sizes add up to at most ``size_limit``, in the unit of its name. Any thread may use it.

    With ``is_by_table``, each key is the uuid of a table or partition, or a tuple that begins with one. Such an entry
    is removed by the next sweep after its table has been dropped.
    """

    __slots__ = ("__weakref__", "_entries", "_usual_limit", "released")

    def __init__(self, name: CacheName, size_limit: int, *, is_by_table: bool = False) -> None:
        super().__init__(name, size_limit)
        self._entries: OrderedDict[K, _Entry[V]] = OrderedDict()
        self._usual_limit = size_limit
        #: The keys of entries that keep the memory of another cache's evicted entries alive, until `drop_released`.
        self.released: list[K] = []
        if is_by_table or name is CacheName.PLAN_DETAILS:
            with _SWEPT_LOCK:
                (_BY_TABLE if is_by_table else _SWEPT).add(self)
        elif name in (CacheName.COLUMNS, CacheName.UNPACKED_CHUNKS):
            with _SWEPT_LOCK:
                _OF_COLUMNS.add(self)

    def get(self, key: K, version: object = None) -> V | None:
        """Return the value of a key, or None if there is none or it was stored with another version."""
        entry = self._entries.get(key)
        if entry is None or (entry.version is not version and entry.version != version):
            self._counters.misses += 1
            return None
        self._counters.hits += 1
        entry.is_used = True
        return entry.value

    def get_through[T](self, key: K, use: Callable[[V], T | None]) -> T | None:
        """Return what ``use`` makes of the value of a key. It returns None for an outdated value, which is a miss."""
        entry = self._entries.get(key)
        if entry is None or (found := use(entry.value)) is None:
            self._counters.misses += 1
            return None
        self._counters.hits += 1
        entry.is_used = True
        return found

    def get_or_build(self, key: K, build: Callable[[], tuple[V, int]]) -> V:
        """Return the value of a key, or store the value and size that ``build`` returns. Two threads may both build."""
        entry = self._entries.get(key)
        if entry is None:
            self._counters.misses += 1
            value, size = build()
            return self.put(key, value, size=size)
        self._counters.hits += 1
        entry.is_used = True
        return entry.value

    def peek(self, key: K) -> V | None:
        """Return the value of a key, or None, without counting that as a use."""
        entry = self._entries.get(key)
        return None if entry is None else entry.value

    def put(self, key: K, value: V, version: object = None, *, size: int = 1) -> V:
        """Store a value in place of the key's earlier one, and return it. One that exceeds the limit is not kept."""
        with self._lock:
            entries, chances = self._entries, CACHE_SECOND_CHANCES_MAX
            if (replaced := entries.pop(key, None)) is not None:
                self._grow(-replaced.size)
            if size > self.size_limit:
                return value
            while self.size + size > self.size_limit:
                oldest_key, oldest = next(iter(entries.items()))
                if oldest.is_used and chances:
                    oldest.is_used, oldest.idle_sweeps, chances = False, 0, chances - 1
                    entries.move_to_end(oldest_key)
                else:
                    del entries[oldest_key]
                    self._grow(-oldest.size)
                    self._counters.evictions += 1
            entries[key] = _Entry(value, version, size)
            self._grow(size)
        return value

    def remove(self, key: K) -> None:
        """Remove the entry of a key, if there is one. It does not count as evicted."""
        with self._lock:
            if (entry := self._entries.pop(key, None)) is not None:
                self._grow(-entry.size)

    def remove_where(self, is_dead: Callable[[K], bool]) -> None:
        """Remove the entries whose keys satisfy ``is_dead``. They do not count as evicted."""
        with self._lock:
            self._grow(-sum(self._entries.pop(key).size for key in list(filter(is_dead, self._entries))))

    def drop_released(self) -> None:
        """Remove the entries whose keys are in ``released``."""
        with suppress(IndexError):  # Another thread may take the last key.
            while self.released:
                self.remove(self.released.pop())

    def evict_half(self) -> None:
        """Evict the oldest entries until half of the present size is left, because other work needs the memory."""
        with self._lock:
            kept_size = self.size // 2
            while self.size > kept_size:
                self._grow(-self._entries.popitem(last=False)[1].size)
                self._counters.evictions += 1

    def sweep(self) -> None:
        """Remove the entries that ``CACHE_IDLE_SWEEPS_MAX`` sweeps in a row have found unused."""
        with self._lock:
            entries = list(self._entries.items())
        # The entries are freed one at a time and outside the lock, so that the event loop can run in between.
        while entries:
            key, entry = entries.pop()
            entry.is_used, entry.idle_sweeps = False, 0 if entry.is_used else entry.idle_sweeps + 1
            if entry.idle_sweeps >= CACHE_IDLE_SWEEPS_MAX:
                self.remove(key)

    def set_extra_room(self, size: int) -> None:
        """Allow this much beyond the limit that the cache was made with. A surplus goes when an entry is added."""
        with self._lock:
            self._counters.size_limit += self._usual_limit + size - self.size_limit
            self.size_limit = self._usual_limit + size

    def list_keys(self) -> list[K]:
        """Return the keys, the oldest first."""
        with self._lock:
            return list(self._entries)

    def _grow(self, size: int) -> None:
        self.size += size
        self._counters.size += size


_SWEPT: Final = WeakSet[Cache[Any, Any]]()
_BY_TABLE: Final = WeakSet[Cache[Any, Any]]()
_OF_COLUMNS: Final = WeakSet[Cache[Any, Any]]()
_SWEPT_LOCK: Final = threading.Lock()


def evict_cached_columns(wanted_bytes: int) -> bool:
    """Evict half of the cached columns and their chunks, or return False if they hold fewer than ``wanted_bytes``."""
    with _SWEPT_LOCK:
        caches = list(_OF_COLUMNS)
    if sum(cache.size for cache in caches) < wanted_bytes:
        return False
    for cache in caches:
        cache.evict_half()
    for cache in caches:
        cache.drop_released()
    return True


def sweep_plan_details() -> None:
    """Drop the cached details of plans that have not run for a while, so that those plans can be freed too."""
    with _SWEPT_LOCK:
        swept = list(_SWEPT)
    for cache in swept:
        cache.sweep()


def keep_details_of_more_plans(count: int) -> None:
    """Let each cache of the details of plans hold this many further entries, in place of any earlier such number."""
    with _SWEPT_LOCK:
        caches = list(_SWEPT)
    for cache in caches:
        cache.set_extra_room(count)


def sweep_dropped_tables(uuids: Container[str]) -> None:
    """Drop what is cached about the tables and partitions that are not among these."""
    with _SWEPT_LOCK:
        swept = list(_BY_TABLE)
    for cache in swept:
        for key in cache.list_keys():
            if (key if isinstance(key, str) else key[0]) not in uuids:
                cache.remove(key)
