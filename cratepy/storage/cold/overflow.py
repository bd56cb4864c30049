"""Keeps for a short time what running queries have fetched and the cache on disk has no room for.

Without it, a query that looks up a thousand keys would fetch the same index a thousand times. An entry leaves when
others need its space, or when nobody has used it for ``COLD_IDLE_SWEEPS`` sweeps.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, NamedTuple

#: An entry counts as idle once it has been unused for this many sweeps of the cache.
COLD_IDLE_SWEEPS: Final = 20


class _Entry(NamedTuple):
    size: int
    #: The number of sweeps that had been made at its last use.
    used_at: int


class Overflow[K, V]:
    """Values with their sizes, least recently used first. Its owner bounds it with :meth:`shrink`. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._entries: OrderedDict[K, tuple[V, _Entry]] = OrderedDict()
        self._sweeps = 0
        self.size_bytes = 0

    def __contains__(self, key: K) -> bool:
        return key in self._entries

    def find(self, key: K) -> V | None:
        """Return the value of a key and count it as used, or return None."""
        with self._lock:
            if key not in self._entries:
                return None
            value, entry = self._entries.pop(key)
            self._entries[key] = value, _Entry(entry.size, self._sweeps)
            return value

    def put(self, key: K, value: V, size: int) -> None:
        """Add an entry, or replace the one that the key has."""
        with self._lock:
            if key in self._entries:
                self._pop(key)
            self._entries[key] = value, _Entry(size, self._sweeps)
            self.size_bytes += size

    def shrink(self, bytes_max: int) -> dict[K, V]:
        """Remove and return the least recently used entries, until the others take at most this much."""
        return self._remove_oldest(lambda _entry: self.size_bytes > bytes_max)

    def sweep(self) -> dict[K, V]:
        """Count a sweep, and remove and return the entries that have been idle for too many."""
        self._sweeps += 1
        return self._remove_oldest(lambda entry: self._sweeps - entry.used_at > COLD_IDLE_SWEEPS)

    def remove(self, key: K) -> dict[K, V]:
        """Remove and return the entry of a key, if it has one."""
        with self._lock:
            return {key: self._pop(key)} if key in self._entries else {}

    def remove_where(self, is_unwanted: Callable[[K], bool]) -> dict[K, V]:
        """Remove and return the entries whose keys satisfy ``is_unwanted``."""
        with self._lock:
            return {key: self._pop(key) for key in list(filter(is_unwanted, self._entries))}

    def _remove_oldest(self, must_go: Callable[[_Entry], bool]) -> dict[K, V]:
        removed = {}
        with self._lock:
            while self._entries:
                key, (_, entry) = next(iter(self._entries.items()))
                if not must_go(entry):
                    break
                removed[key] = self._pop(key)
        return removed

    def _pop(self, key: K) -> V:
        value, entry = self._entries.pop(key)
        self.size_bytes -= entry.size
        return value
