"""Finds the rows of a segment whose keys are in some ranges, by binary searches in arrays of words.

    the column   7 5 9 5 7 5
    words        5 7 9             the keys in ascending order
    starts       0 3 5 6           where the rows of each key begin; left out if keys rarely repeat
    positions    1 3 5 0 4 2

A key has several words (:mod:`cratepy.storage.index.keys`), and each has an array. A search narrows the keys by one
array after the other. It uses ``bisect`` on memory views, which takes a microsecond and, unlike NumPy, does not hand
the interpreter's lock to another thread.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec
import numpy as np

from cratepy.resources.work_budget import spend_work
from cratepy.storage.index.keys import NOT_NULL, KeyRange, Lookup, Words

NO_ROWS: Final[np.ndarray] = np.empty(0, np.int64)
#: Rough times in nanoseconds: for the search of a range, for each of many integers, and for sorting a position.
SEARCH_NS: Final = 3_000
_INTEGER_NS: Final = 200
_POSITION_NS: Final = 20
#: Up to this many positions are sorted faster by Python than by NumPy.
_FEW_POSITIONS: Final = 32
#: The memory of an array beyond its numbers.
_ARRAY_BYTES: Final = 400


class WordColumn(NamedTuple):
    """One word of all keys, as unsigned distances from the smallest. A word that never differs has no array."""

    base: int
    distances: memoryview | None


class Section(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """As many entries of an index as were sorted in memory at once."""

    key_count: int
    #: The words of each part of the key, and whether the last words of its texts are left out.
    parts: tuple[tuple[WordColumn, ...], ...]
    are_cut: tuple[bool, ...]
    starts: memoryview | None
    positions: memoryview
    #: The rows whose key could not be computed. Every search returns them.
    unknown: memoryview

    def locate(self, key_range: KeyRange) -> tuple[int, int]:
        """Return the number of the first key in a range, and that of the key after the last."""
        first, end = 0, self.key_count
        for columns, (low, high) in zip(self.parts, key_range, strict=False):
            if low is high:
                first, end = narrow(columns, low, first, end)
            else:
                first = narrow(columns, low, first, end)[0]
                end = narrow(columns, high, first, end)[1]
        return first, end

    def read_positions(self, first: int, end: int) -> memoryview:
        """Return the rows of the keys from ``first`` to before ``end``, in the order of the keys."""
        starts = self.starts
        return self.positions[first:end] if starts is None else self.positions[starts[first] : starts[end]]

    @property
    def size_bytes(self) -> int:
        arrays = (self.starts, self.positions, self.unknown, *(word.distances for part in self.parts for word in part))
        return sum(_ARRAY_BYTES + array.nbytes for array in arrays if array is not None)


class SortedIndex:
    """The index of a segment, in a mapped file or in memory. It is immutable, and knows nothing of deletes."""

    __slots__ = ("_unknown", "has_elements", "is_exact", "sections")

    def __init__(self, sections: Sequence[Section], *, has_elements: bool) -> None:
        self.sections = sections
        self.has_elements = has_elements
        self._unknown = [section.unknown for section in sections if section.unknown]
        #: False if a search may also return rows whose keys are outside its ranges.
        self.is_exact = not self._unknown and not any(any(section.are_cut) for section in sections)

    @property
    def size_bytes(self) -> int:
        return sum(section.size_bytes for section in self.sections)

    def find(self, lookup: Lookup, rows_max: float) -> np.ndarray | None:
        """Return the ascending positions of the rows that may have a wanted key, or None if there are too many."""
        spend_work(SEARCH_NS * len(lookup.ranges) * len(self.sections))
        found = self._unknown.copy()
        for section in self.sections:
            for key_range in lookup.ranges:
                first, end = section.locate(key_range)
                if first < end:
                    found.append(section.read_positions(first, end))
            if lookup.integers is not None:
                if (positions := _find_integers(section, lookup.integers, rows_max)) is None:
                    return None
                found.append(positions)
        if lookup.groups:
            # For the tsquery 'fat & cat', a group has a lookup for each lexeme, and both must find the row.
            found += [self._find_common(group).astype(np.uint32).data for group in lookup.groups]
        if not found:
            return NO_ROWS
        return None if sum(map(len, found)) > rows_max else join_positions(found)

    def _find_common(self, lookups: Sequence[Lookup]) -> np.ndarray:
        """Return the ascending positions of the rows that all of some lookups find."""
        common: np.ndarray | None = None
        for lookup in lookups:
            positions = self.find(lookup, math.inf)
            assert positions is not None
            common = positions if common is None else np.intersect1d(common, positions, assume_unique=True)
            if not len(common):
                break
        assert common is not None
        return common


def narrow(columns: Sequence[WordColumn], words: Words, first: int, end: int) -> tuple[int, int]:
    """Narrow some keys to those whose part begins with ``words``. An empty result lies where they would be."""
    for (base, distances), word in zip(columns, words, strict=False):
        word -= base
        if distances is None:
            if word:
                return (first, first) if word < 0 else (end, end)
            continue
        first = bisect_left(distances, word, first, end)
        if first == end or distances[first] != word:
            return first, first
        end = bisect_right(distances, word, first, end)
    return first, end


def join_positions(found: Sequence[memoryview]) -> np.ndarray:
    """Return the distinct positions of some lists in ascending order (int64)."""
    count = sum(map(len, found))
    if count <= _FEW_POSITIONS:
        return np.array(sorted(set[int]().union(*found)), np.int64)
    spend_work(_POSITION_NS * count)
    positions: np.ndarray = np.array(found[0], np.int64) if len(found) == 1 else np.concatenate(found, dtype=np.int64)
    if (positions[1:] > positions[:-1]).all():
        return positions  # The rows of one key are in order already.
    positions.sort()
    differs = positions[1:] != positions[:-1]
    distinct: np.ndarray = positions[np.append(True, differs)]
    return distinct


def _find_integers(section: Section, integers: np.ndarray, rows_max: float) -> memoryview | None:
    """Return the rows whose first part is one of some ascending integers, or None if there are too many."""
    spend_work(8 * SEARCH_NS + _INTEGER_NS * len(integers))
    end = narrow(section.parts[0], NOT_NULL, 0, section.key_count)[1]
    # Word 1 of the first part is the integer itself. The keys before ``end`` are those that are not NULL.
    base, distances = section.parts[0][1]
    highest = base if distances is None or not end else base + distances[end - 1]
    integers = integers[bisect_left(integers.data, base) : bisect_right(integers.data, highest)]
    if distances is None or not len(integers):
        # Either no wanted integer is within the section's range, or all keys have the one that is.
        return section.read_positions(0, end if len(integers) else 0)
    words = np.asarray(distances[:end])
    # With another type, NumPy would convert all words. A difference beyond 2**63 wraps around to the right bits.
    wanted = (integers - base).astype(words.dtype)
    firsts, ends = words.searchsorted(wanted), words.searchsorted(wanted, side="right")
    if section.starts is not None:
        starts = np.asarray(section.starts)
        firsts, ends = starts[firsts].astype(np.int64), starts[ends].astype(np.int64)
    counts = ends - firsts
    totals = counts.cumsum()
    if (total := int(totals[-1])) > rows_max:
        return None
    spend_work(_POSITION_NS * total)
    # This lists the indexes from ``firsts`` to ``ends`` for all integers: (2, 4) and (7, 8) give 2, 3, 7.
    found: memoryview = np.asarray(section.positions)[(ends - totals).repeat(counts) + np.arange(total)].data
    return found
