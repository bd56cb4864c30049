"""Remembers the JSON texts that clients have sent for object columns, and the text that is stored for each.

The tags of a series are the same in each of its rows, so most objects of metrics have been seen before. Such an object
is neither decoded, checked nor encoded again. Entries belong to one version of a column, and only objects that
:mod:`~cratepy.execution.writes.rows.known_objects` recognizes are kept. A column whose objects fill the cache without
repeating goes without it for a while. See docs/architecture/writes.md#the-write-program.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import field
from itertools import filterfalse
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.execution.writes.rows.known_objects import KnownObjects
from cratepy.execution.writes.rows.row_block import encode_json, make_string_array
from cratepy.limits import MIB
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.plan.parameter_columns import ObjectTexts
from cratepy.protocols.http.json_numbers import has_long_numbers
from cratepy.resources.caches import CacheName, CountedCache
from cratepy.support.records import dataclass

#: Memory for the stored texts of objects that clients send repeatedly, and the columns that have such texts.
OBJECT_CACHE_BYTES_MAX: Final = 16 * MIB
OBJECT_CACHE_COLUMNS_MAX: Final = 64
#: The memory of an entry, apart from the characters of its two texts.
_ENTRY_BYTES: Final = 140
#: A column that gains nothing from the cache skips it for this many times the rows that filled it.
_PAUSE_FACTOR: Final = 16
_NULL: Final = b"null"


class EncodedObjects(list[Any]):
    """The texts that ``column`` stores for some objects that fit it, with None for NULL."""

    column: ColumnDefinition
    #: The index of each row's text, if the rows share texts. Otherwise there is one text for each row.
    indices: np.ndarray | None = None

    def to_array(self) -> pa.Array:
        """Return the stored array of the rows."""
        texts = make_string_array(self)
        return texts if self.indices is None else texts.take(self.indices)

    def decode(self) -> list[Any]:
        """Return the object of each row."""
        texts = self if self.indices is None else map(self.__getitem__, self.indices.tolist())
        return [None if text is None else msgspec.json.decode(text) for text in texts]


@dataclass(slots=True)
class _ColumnEntries:
    """The stored text for each received text of one column. Entries are only added, so readers need no lock."""

    stored: dict[bytes, bytes | None] = field(default_factory=lambda: {_NULL: None})
    size_bytes: int = 0
    #: The rows that were looked up. Threads may lose each other's changes of this count and the next.
    rows: int = 0
    #: The rows that are still to be converted without the cache.
    uncached_rows: int = 0


class ObjectCache(CountedCache):
    """The node's cache of stored object texts. Any thread may use it."""

    def __init__(self) -> None:
        super().__init__(CacheName.OBJECTS, OBJECT_CACHE_BYTES_MAX)
        self._columns: dict[KnownObjects, _ColumnEntries] = {}

    def encode(self, objects: ObjectTexts, known: KnownObjects) -> EncodedObjects | None:
        """Return the texts that the column stores for the objects, or None if one of them needs the general path."""
        with self._lock:
            entries = self._columns.setdefault(known, _ColumnEntries())
            if len(self._columns) > OBJECT_CACHE_COLUMNS_MAX:
                del self._columns[next(iter(self._columns))]
                self._count_size()
        if entries.uncached_rows > 0:
            entries.uncached_rows -= len(objects)
            self._counters.misses += len(objects)
            if (encoded := _convert(objects.texts, objects, known)) is None:
                return None
            found = EncodedObjects(_mark_nulls(encoded))
        else:
            stored = entries.stored
            entries.rows += len(objects)
            new = list(dict.fromkeys(filterfalse(stored.__contains__, objects.texts)))
            self._counters.hits += len(objects) - len(new)
            self._counters.misses += len(new)
            if new:
                if (encoded := _convert(new, objects, known)) is None:
                    return None
                is_same = encoded == new
                stored.update(zip(new, new if is_same else _mark_nulls(encoded), strict=True))
                size_bytes = sum(map(len, new)) + (0 if is_same else sum(map(len, encoded)))
                self._add_size(entries, size_bytes + len(new) * _ENTRY_BYTES)
            found = EncodedObjects(map(stored.__getitem__, objects.texts))
        found.column = known.column
        return found

    def _add_size(self, entries: _ColumnEntries, size_bytes: int) -> None:
        """Count new entries. While the cache is too large, empty the largest column, whose objects repeat the least."""
        with self._lock:
            entries.size_bytes += size_bytes
            columns = self._columns
            while self._count_size() > self.size_limit:
                known, largest = max(columns.items(), key=lambda item: item[1].size_bytes)
                has_paid = largest.rows >= 2 * len(largest.stored)
                columns[known] = _ColumnEntries(uncached_rows=0 if has_paid else largest.rows * _PAUSE_FACTOR)
                self._counters.evictions += len(largest.stored) - 1

    def _count_size(self) -> int:
        """Add up the sizes of the columns, report the sum to the counters, and return it. Call under the lock."""
        size = sum(column.size_bytes for column in self._columns.values())
        self._counters.size += size - self.size
        self.size = size
        return size


def _mark_nulls(texts: list[bytes]) -> Sequence[bytes | None]:
    """Return the stored texts with None for each JSON null, which a client may have sent with white space."""
    return [None if text == _NULL else text for text in texts] if _NULL in texts else texts


def _convert(texts: list[bytes], objects: ObjectTexts, known: KnownObjects) -> list[bytes] | None:
    """Return the text to store for some of the texts of ``objects``, or None if one needs the general path."""
    if objects.rounds_fractions or not has_long_numbers(b" ".join(texts)):
        return known.convert_texts(texts)
    values, others = known.convert_all(objects.decode(texts))  # They may hold decimals.
    return None if others else list(map(encode_json, values))
