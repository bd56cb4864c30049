"""Caches the series of remote writes by the bytes in which their labels were sent, without a Python object for each.

A *key* is those bytes. An entry is a pure function of its key, so all users and tables share the cache. Keys are
compared in full, and their hashes only choose where to look.

Entries are appended to one Arrow array, and an open-addressing table finds them. Senders go through their series in
cycles, so a full cache keeps what it has, and its share of hits is the share of the cycle that fits. It starts again
when it has missed several times its entries, which removes the series that have ended.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.caches import CacheName, CountedCache
from cratepy.protocols.ingest.batches import hash_series
from cratepy.protocols.ingest.prometheus.series_batches import SeriesBatch, concatenate_series, view_offsets
from cratepy.protocols.ingest.protobuf.arrays import take_items
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import unpack_booleans, view_numbers

#: The strings of an entry: its key, its metric and its labels.
_STRINGS: Final = 3
#: The memory of an entry apart from its strings, and of a name in a set of names apart from its text.
_ENTRY_BYTES, _NAME_BYTES = 64, 256
_SLOTS_PER_ENTRY_MIN: Final = 3
_PROBES_MAX: Final = 64

#: Returns the series of those keys that are valid, or None if none is, and a mask of those keys.
Identify = Callable[[pa.BinaryArray], tuple[SeriesBatch | None, np.ndarray]]


class SeriesCache(CountedCache):
    """A cache of at most ``size_limit`` bytes. Any thread may use it, and none waits for another."""

    __slots__ = ("_entries", "_refused")

    def __init__(self, size_limit: int) -> None:
        super().__init__(CacheName.SERIES, size_limit)
        self._entries: _Entries | None = None
        #: The number of new series for which there was no room.
        self._refused = 0

    def identify(self, keys: pa.BinaryArray, identify: Identify) -> tuple[SeriesBatch | None, np.ndarray]:
        """Return what ``identify`` would for the keys, and call it only for those that are not cached."""
        hashes, entries = hash_series(keys.to_pylist()), self._entries
        found = np.full(len(keys), -1) if entries is None else entries.find(keys, hashes)
        is_valid = found >= 0
        hits, missing = np.flatnonzero(is_valid), np.flatnonzero(~is_valid)
        self._counters.hits += len(hits)
        parts = [entries.read(found[hits])] if entries is not None and len(hits) else []
        if not len(missing):
            return (parts[0] if parts else None), is_valid
        new_keys = take_items(keys, missing).dictionary_encode()
        self._counters.misses += len(new_keys.dictionary)
        built, is_built = identify(new_keys.dictionary)
        codes = view_numbers(new_keys.indices)
        if built is not None:
            new_hashes: np.ndarray = np.empty(len(is_built), np.int64)
            new_hashes[codes] = hashes[missing]
            self._offer(new_keys.dictionary, new_hashes, built, is_built)
            parts.append(built)
        is_valid[missing] = is_built[codes]
        found[hits], found[missing] = np.arange(len(hits)), (is_built.cumsum() - 1 + len(hits))[codes]
        return concatenate_series(parts).take(found[is_valid]) if parts else None, is_valid

    def _offer(self, keys: pa.BinaryArray, hashes: np.ndarray, series: SeriesBatch, is_built: np.ndarray) -> None:
        """Store the series of the keys that ``is_built`` selects, if there is room and no other thread is storing."""
        if not self._lock.acquire(blocking=False):
            return
        try:
            entries = self._entries
            if entries is not None and self._refused > limits.SERIES_CACHE_MISSES_PER_ENTRY_MAX * entries.count:
                self._counters.evictions += entries.count
                self._counters.size -= self.size
                self._entries, entries, self._refused, self.size = None, None, 0, 0
            new_sets = set(series.name_sets).difference(() if entries is None else entries.name_codes)
            size = int(np.diff(view_offsets(keys))[is_built].sum() + series.text_bytes.sum())
            size += _ENTRY_BYTES * len(series.ids) + sum(_NAME_BYTES + len(name) for one in new_sets for name in one)
            if self.size + size > self.size_limit:
                self._refused += len(series.ids)
                return
            entries = entries or _Entries(self.size_limit)
            entries.add(take_items(keys, np.flatnonzero(is_built)), hashes[is_built], series)
            self._entries = entries
            self.size += size
            self._counters.size += size
        finally:
            self._lock.release()


class _Entries:
    """An append-only table of series. One thread adds, and any thread may read.

    The arrays have their full size from the start, but take memory only as they are filled. An entry is complete before
    a slot names it.
    """

    def __init__(self, size_limit: int) -> None:
        count_max = size_limit // _ENTRY_BYTES + 1
        self.count = 0
        self.name_codes: dict[frozenset[str], int] = {}
        self._name_sets: list[frozenset[str]] = []
        self._characters: np.ndarray = np.empty(size_limit, np.uint8)
        self._offsets: np.ndarray = np.zeros(_STRINGS * count_max + 1, np.int32)
        self._hashes: np.ndarray = np.empty(count_max, np.int64)
        self._ids: np.ndarray = np.empty(count_max, np.int64)
        self._names: np.ndarray = np.empty(count_max, np.int32)
        self._strings = pa.array([], pa.binary())
        #: The index of an entry, or -1. The length is a power of two.
        self._slots: np.ndarray = np.full(1, -1, np.int32)

    def find(self, keys: pa.BinaryArray, hashes: np.ndarray) -> np.ndarray:
        """Return the index of each key's entry, or -1."""
        slots, found, active = self._slots, np.full(len(keys), -1), np.arange(len(keys))
        for probe in range(_PROBES_MAX):
            entries = slots.take((hashes + probe) & (len(slots) - 1))
            is_same = self._hashes.take(entries, mode="clip") == hashes
            found[active] = np.where(is_same, entries, -1)
            if not len(others := np.flatnonzero(~is_same & (entries >= 0))):
                break
            active, hashes = active[others], hashes[others]
        stored = take_items(self._strings, _STRINGS * np.maximum(found, 0))
        if not stored.equals(keys):
            found[~unpack_booleans(pc.equal(stored, keys))] = -1
        return found

    def read(self, indexes: np.ndarray) -> SeriesBatch:
        """Return the series of some entries."""
        metrics, labels = (take_items(self._strings, _STRINGS * indexes + at).view(pa.string()) for at in (1, 2))
        used, name_codes = np.unique(self._names.take(indexes), return_inverse=True)
        return SeriesBatch(
            ids=self._ids.take(indexes),
            metrics=metrics,
            labels=labels,
            name_sets=[self._name_sets[code] for code in used.tolist()],
            name_codes=name_codes,
        )

    def add(self, keys: pa.BinaryArray, hashes: np.ndarray, series: SeriesBatch) -> None:
        """Append an entry for each key. They must fit."""
        first, end = self.count, self.count + len(keys)
        strings = pa.concat_arrays([keys, series.metrics.view(pa.binary()), series.labels.view(pa.binary())])
        strings = take_items(strings, np.arange(len(strings)).reshape(_STRINGS, -1).T.ravel())
        offsets, start = view_offsets(strings), self._offsets[_STRINGS * first]
        self._characters[start : start + offsets[-1]] = np.frombuffer(strings.buffers()[2], np.uint8, offsets[-1])
        self._offsets[_STRINGS * first : _STRINGS * end + 1] = offsets + start
        for names in series.name_sets:
            if self.name_codes.setdefault(names, len(self._name_sets)) == len(self._name_sets):
                self._name_sets.append(names)
        self._names[first:end] = np.array([self.name_codes[names] for names in series.name_sets])[series.name_codes]
        self._hashes[first:end], self._ids[first:end] = hashes, series.ids
        buffers = [None, pa.py_buffer(self._offsets), pa.py_buffer(self._characters)]
        self._strings, self.count = pa.Array.from_buffers(pa.binary(), _STRINGS * end, buffers), end
        slots = self._slots
        if len(slots) < _SLOTS_PER_ENTRY_MIN * end:
            slots, first = np.full(1 << (_SLOTS_PER_ENTRY_MIN * end).bit_length(), -1, np.int32), 0
        entries = np.arange(first, end)
        for probe in range(_PROBES_MAX):
            places = (self._hashes[entries] + probe) & (len(slots) - 1)
            is_free = slots[places] < 0
            slots[places[is_free]] = entries[is_free]
            if not len(entries := entries[slots[places] != entries]):
                break
        self._slots = slots


#: The cache of a decoder that is given none. It keeps nothing.
NO_SERIES_CACHE: Final = SeriesCache(0)
