"""Remembers the series that agents send, so that their labels are decoded once instead of in every request.

A *key* is the bytes in which a sender has spelled a series. The cache keeps a 128-bit digest of it, and its memory has
two halves:

    entries: 76 bytes for each series                              labels: as long as there is room
    digest  scope  id   fingerprint  metric  label names           {"instance":"a:80","job":"node"}

Writing a sample of a series that its shard knows needs only the entry. So a node with more labels than fit loses
little: it decodes them again from the request when somebody asks for them. A node with more series than entries keeps
what it has, because senders go through their series in cycles, and evicting the oldest would leave no hits at all. Once
the cache has missed several times its entries, it starts again, which removes the series that have ended.

An entry is a pure function of its key, so nothing outdates it. The digest is not cryptographic, and a sender could
construct two keys with the same one. Entries are therefore found only within their *scope*: the user who has sent them,
and the function that has decoded them.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Hashable, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import Any, Final

import numpy as np
import pyarrow as pa
from xxhash import xxh3_128_digest

from cratepy.limits import KIB
from cratepy.protocols.decoding.series import (
    IdentifiedKeys,
    KeyByKey,
    SeriesBatch,
    SeriesIdentity,
    collect_series,
    concatenate_series,
    take_items,
)
from cratepy.resources.caches import CacheName, CountedCache
from cratepy.resources.work_budget import leave_event_loop
from cratepy.support.records import dataclass
from cratepy.types.string_arrays import string_offsets

#: The full cache of series starts again after this many misses for each of its entries.
SERIES_CACHE_MISSES_PER_ENTRY_MAX: Final = 4
#: Decodes keys. It must be the same object in every call, because it is part of the scope.
Identify = Callable[[Sequence[bytes]], IdentifiedKeys]

#: The scope, the metric and the label names are codes of values that many entries share.
_ENTRY: Final[np.dtype] = np.dtype(
    [
        *((name, "<i8") for name in ("digest_1", "digest_2", "id", "fingerprint")),
        *((name, "<i4") for name in ("scope", "metric", "label_names", "text_bytes")),
    ]
)
_ONE_ENTRY: Final = struct.Struct("<qqqQiiii")
_ONE_DIGEST: Final = struct.Struct("<qq")
#: An entry with the offset of its labels, and up to six slots of the hash table.
_ENTRY_BYTES: Final = _ENTRY.itemsize + 4 + 6 * 4
_SLOTS_PER_ENTRY_MIN: Final = 3
#: The memory of a shared string, or of one in a shared set, apart from its characters.
_SHARED_STRING_BYTES: Final = 200
#: At most a third of the slots are taken, so a key needs more probes only if a sender has made its keys collide.
_PROBES_MAX: Final = 32
#: The bytes of the keys whose labels are decoded again in one step, which takes many times their memory.
_REDECODED_BYTES_MAX: Final = 256 * KIB


class SeriesCache(CountedCache):
    """A node's cache of at most ``size_limit`` bytes. Any thread may use it, and none waits for another."""

    __slots__ = ("_misses_for_room", "table")

    def __init__(self, size_limit: int) -> None:
        super().__init__(CacheName.SERIES, size_limit)
        #: It is made for the first series, and replaced when the cache starts again.
        self.table: _Table | None = None
        #: The series that had to be decoded because there was no room for their entries or their labels.
        self._misses_for_room = 0

    def for_user(self, user: str) -> KnownSeries:
        """Return the part of the cache that the requests of one user see."""
        return KnownSeries(self, user)

    def count(self, *, hits: int = 0, misses: int = 0, misses_for_room: int = 0) -> None:
        """Count the outcomes of lookups."""
        self._counters.hits += hits
        self._counters.misses += misses
        self._misses_for_room += misses_for_room

    def offer(self, scope: Hashable, keys: Sequence[bytes], series: SeriesBatch) -> None:
        """Store the series of some distinct keys, as far as there is room, unless another thread is storing."""
        if not len(series) or self.size_limit < 2 * _ENTRY_BYTES or not self._lock.acquire(blocking=False):
            return
        try:
            table = self.table or _Table(self.size_limit)
            if self._misses_for_room > SERIES_CACHE_MISSES_PER_ENTRY_MAX * table.count:
                self._counters.evictions += table.count
                self._misses_for_room = 0
                table = _Table(self.size_limit)
            self._misses_for_room += len(series) - table.add(scope, keys, series)
            self.table = table
            self._counters.size += table.size - self.size
            self.size = table.size
        finally:
            self._lock.release()


@dataclass(frozen=True, slots=True)
class KnownSeries:
    """Finds the series of one user in the node's cache. No result depends on what is cached, except for `find`."""

    cache: SeriesCache
    user: str

    def find(self, keys: Sequence[bytes], identify: Identify) -> IdentifiedKeys:
        """Return the series of those keys that ``identify`` has accepted before, and that are still cached."""
        table = self.cache.table
        if table is None:
            return IdentifiedKeys(np.zeros(len(keys), bool), collect_series([]))
        numbers = table.find((self.user, identify), _digest_keys(keys))
        is_found = numbers >= 0
        hits = np.flatnonzero(is_found)
        self.cache.count(hits=len(hits))
        stored = table.read(numbers[hits])

        def read_labels(indexes: np.ndarray) -> pa.StringArray:
            labels = stored.read_labels(indexes)
            lacking = np.flatnonzero(np.diff(string_offsets(labels)) == 0)
            if not len(lacking):
                return labels
            self.cache.count(misses_for_room=len(lacking))
            decoded = _decode_labels([keys[hit] for hit in hits[indexes[lacking]].tolist()], identify)
            order = np.arange(len(labels))
            order[lacking] = len(labels) + np.arange(len(lacking))
            return take_items(pa.concat_arrays([labels, *decoded]), order)

        return IdentifiedKeys(is_found, replace(stored, read_labels=read_labels))

    def identify(self, keys: Sequence[bytes], identify: Identify) -> IdentifiedKeys:
        """Return what ``identify`` would for the keys, but call it only for those that are not cached."""
        found = self.find(keys, identify)
        if len(found.series) == len(keys):
            return found
        missing = np.flatnonzero(~found.is_identified)
        # A series can occur several times in a request, and is decoded once.
        new_codes: dict[bytes, int] = {}
        codes = np.array([new_codes.setdefault(keys[index], len(new_codes)) for index in missing.tolist()])
        new_keys = list(new_codes)
        new = identify(new_keys)
        self.cache.count(misses=len(new_keys))
        valid_keys = [new_keys[index] for index in np.flatnonzero(new.is_identified).tolist()]
        self.cache.offer((self.user, identify), valid_keys, new.series)

        # The found series come first in the joined batch, and are then put back among the new ones.
        is_identified = found.is_identified.copy()
        is_identified[missing] = new.is_identified[codes]
        order = found.is_identified.cumsum() - 1
        order[missing] = len(found.series) + (new.is_identified.cumsum() - 1)[codes]
        return IdentifiedKeys(is_identified, concatenate_series([found.series, new.series]).take(order[is_identified]))

    def identify_each(self, keys: Sequence[bytes], identify: KeyByKey) -> list[SeriesIdentity | None]:
        """Return the series of each key, or None if it is malformed. For a few keys this is faster than arrays."""
        table, scope = self.cache.table, (self.user, identify)
        identities: list[SeriesIdentity | None] = [None] * len(keys) if table is None else table.read_each(scope, keys)
        new: dict[bytes, SeriesIdentity | None] = {}
        for index, identity in enumerate(identities):
            key = keys[index]
            if identity is None:
                if key not in new:
                    new[key] = identify.identify_key(key)
                identities[index] = new[key]
            elif not identity.labels:
                self.cache.count(misses_for_room=1)
                identities[index] = identify.identify_key(key)
        self.cache.count(hits=len(keys) - len(new), misses=len(new))
        if new and self.cache.size_limit:
            leave_event_loop()
            valid = {key: identity for key, identity in new.items() if identity is not None}
            self.cache.offer(scope, list(valid), collect_series(list(valid.values())))
        return identities


def _digest_keys(keys: Sequence[bytes]) -> np.ndarray:
    """Return a row of two integers for each key."""
    return np.frombuffer(b"".join(map(xxh3_128_digest, keys)), "<i8").reshape(-1, 2)


def _decode_labels(keys: Sequence[bytes], identify: Identify) -> list[pa.StringArray]:
    """Return the labels of keys that are known to be valid, in consecutive pieces."""
    steps = np.cumsum(list(map(len, keys))) // _REDECODED_BYTES_MAX
    cuts = [0, *(np.flatnonzero(np.diff(steps)) + 1).tolist(), len(keys)]
    return [identify(keys[start:end]).series.read_labels(np.arange(end - start)) for start, end in pairwise(cuts)]


class _Table:
    """An append-only hash table of series, with double hashing. One thread adds, and any thread may read.

    The arrays have their full size from the start, but take memory only as they are filled. An entry is complete before
    a slot names it.
    """

    def __init__(self, size_limit: int) -> None:
        self._half_bytes = size_limit // 2
        count_max = self._half_bytes // _ENTRY_BYTES
        self.count = 0
        self._entries: np.ndarray = np.zeros(count_max, _ENTRY)
        #: The number of an entry plus one, or 0 for a free slot. The length is a power of two.
        self._slots: np.ndarray = np.zeros(1 << (_SLOTS_PER_ENTRY_MIN * count_max).bit_length(), np.int32)
        #: The labels of entry ``i`` reach from offset ``i`` to the next one. They are empty if there was no room.
        self._offsets: np.ndarray = np.zeros(count_max + 1, np.int32)
        self._characters: np.ndarray = np.empty(self._half_bytes, np.uint8)
        #: The scopes, metrics and sets of label names, and the index of each.
        self._shared: np.ndarray = np.empty(0, object)
        self._shared_codes: dict[Hashable, int] = {}
        self._shared_bytes = 0

    @property
    def size(self) -> int:
        return self.count * _ENTRY_BYTES + self._shared_bytes + int(self._offsets[self.count])

    def find(self, scope: Hashable, digests: np.ndarray) -> np.ndarray:
        """Return the number of each digest's entry, or -1."""
        found = np.full(len(digests), -1)
        scope_code = self._shared_codes.get(scope)
        if scope_code is None:
            return found
        searching = np.arange(len(digests))
        for probe in range(_PROBES_MAX):
            numbers = self._slots.take(self._choose_slots(digests, scope_code, probe)) - 1
            entries = self._entries.take(numbers, mode="clip")
            is_same = (entries["digest_1"] == digests[:, 0]) & (entries["digest_2"] == digests[:, 1])
            is_same &= entries["scope"] == scope_code
            found[searching] = np.where(is_same, numbers, -1)
            # A free slot ends the search too.
            going_on = np.flatnonzero(~is_same & (numbers >= 0))
            if not len(going_on):
                break
            searching, digests = searching[going_on], digests[going_on]
        return found

    def read(self, numbers: np.ndarray) -> SeriesBatch:
        """Return the series of some entries. The labels are empty for those that have none stored."""
        entries = self._entries.take(numbers)

        def read_labels(indexes: np.ndarray) -> pa.StringArray:
            buffers = [None, pa.py_buffer(self._offsets), pa.py_buffer(self._characters)]
            return take_items(pa.Array.from_buffers(pa.string(), self.count, buffers), numbers[indexes])

        return SeriesBatch(
            ids=entries["id"],
            fingerprints=entries["fingerprint"],
            metrics=self._shared[entries["metric"]],
            label_names=self._shared[entries["label_names"]],
            text_bytes=entries["text_bytes"],
            read_labels=read_labels,
        )

    def read_each(self, scope: Hashable, keys: Sequence[bytes]) -> list[SeriesIdentity | None]:
        """Do the work of :meth:`find` and :meth:`read` without the fixed costs of NumPy."""
        identities: list[SeriesIdentity | None] = [None] * len(keys)
        scope_code = self._shared_codes.get(scope)
        if scope_code is None:
            return identities
        slots, offsets, characters = self._slots.data, self._offsets.data, self._characters.data
        entries, mask = self._entries.view(np.uint8).data, len(self._slots) - 1
        for index, key in enumerate(keys):
            digest_1, digest_2 = _ONE_DIGEST.unpack(xxh3_128_digest(key))
            for probe in range(_PROBES_MAX):
                number = slots[(digest_1 + scope_code + probe * (digest_2 | 1)) & mask] - 1
                if number < 0:
                    break
                stored_1, stored_2, series_id, fingerprint, stored_scope, metric, names, _ = _ONE_ENTRY.unpack_from(
                    entries, number * _ONE_ENTRY.size
                )
                if stored_1 == digest_1 and stored_2 == digest_2 and stored_scope == scope_code:
                    labels = characters[offsets[number] : offsets[number + 1]].tobytes()
                    shared = self._shared
                    identities[index] = SeriesIdentity(series_id, fingerprint, shared[metric], shared[names], labels)
                    break
        return identities

    def add(self, scope: Hashable, keys: Sequence[bytes], series: SeriesBatch) -> int:
        """Add entries for as many of the series as fit, with their labels if those fit too. Return their number."""
        count = self._make_room(scope, series)
        if not count:
            return 0
        first, end = self.count, self.count + count
        digests, series = _digest_keys(keys[:count]), series.take(np.arange(count))
        entries, find_code = self._entries[first:end], self._shared_codes.__getitem__
        entries["digest_1"], entries["digest_2"] = digests.T
        entries["id"] = series.ids
        entries["fingerprint"] = series.fingerprints
        entries["scope"] = find_code(scope)
        entries["metric"] = list(map(find_code, series.metrics.tolist()))
        entries["label_names"] = list(map(find_code, series.label_names.tolist()))
        entries["text_bytes"] = series.text_bytes
        self._add_labels(series)
        self.count = end
        self._fill_slots(np.arange(first, end), digests, find_code(scope))
        return count

    def _make_room(self, scope: Hashable, series: SeriesBatch) -> int:
        """Return how many of the first series fit, after giving codes to the values that those share."""
        free_bytes = self._half_bytes - self._shared_bytes - self.count * _ENTRY_BYTES
        count = min(len(series), free_bytes // _ENTRY_BYTES)
        while count:
            values = {scope, *series.metrics[:count].tolist(), *series.label_names[:count].tolist()}
            new_values = [value for value in values if value not in self._shared_codes]
            new_bytes = sum(map(_measure_shared, new_values))
            if count * _ENTRY_BYTES + new_bytes <= free_bytes:
                self._share(new_values)
                self._shared_bytes += new_bytes
                break
            count //= 2
        return count

    def _share(self, values: Sequence[Hashable]) -> None:
        """Give codes to new shared values."""
        first = len(self._shared_codes)
        if first + len(values) > len(self._shared):
            self._shared = np.concatenate([self._shared, np.empty(first + len(values), object)])
        for code, value in enumerate(values, first):
            self._shared[code] = value
            self._shared_codes[value] = code

    def _add_labels(self, series: SeriesBatch) -> None:
        """Store the labels of the next entries, or empty ones if there is no room."""
        start = int(self._offsets[self.count])
        ends = self._offsets[self.count + 1 : self.count + 1 + len(series)]
        if start + int(series.text_bytes.sum()) > len(self._characters):
            ends[:] = start
            return
        labels = series.read_labels(np.arange(len(series)))
        offsets = string_offsets(labels)
        self._characters[start : start + offsets[-1]] = np.frombuffer(labels.buffers()[2], np.uint8, offsets[-1])
        ends[:] = start + offsets[1:]

    def _fill_slots(self, numbers: np.ndarray, digests: np.ndarray, scope_code: int) -> None:
        """Put each of the entries into the first free slot of its digest."""
        for probe in range(_PROBES_MAX):
            chosen = self._choose_slots(digests, scope_code, probe)
            is_free = self._slots[chosen] == 0
            # If two entries choose one slot, one of them gets it, and the other goes on.
            self._slots[chosen[is_free]] = numbers[is_free] + 1
            is_left = self._slots[chosen] != numbers + 1
            if not is_left.any():
                break
            numbers, digests = numbers[is_left], digests[is_left]

    def _choose_slots(self, digests: np.ndarray, scope_code: int, probe: int) -> np.ndarray:
        """Return the slot in which each digest is looked for after ``probe`` slots that hold other entries."""
        slots: np.ndarray = digests[:, 0] + scope_code
        if probe:
            slots += probe * (digests[:, 1] | 1)
        return slots & (len(self._slots) - 1)


def _measure_shared(value: Any) -> int:
    """Return the memory of a scope, a metric or a set of label names."""
    texts = value if isinstance(value, frozenset) else [str(value)]
    return _SHARED_STRING_BYTES + sum(_SHARED_STRING_BYTES + len(text.encode(errors="replace")) for text in texts)


#: The cache of a decoder that is given none. It keeps nothing.
NO_CACHE: Final = SeriesCache(0).for_user("")
