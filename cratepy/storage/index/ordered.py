"""Reads the indexes of many segments together in the order of their keys, for ORDER BY with LIMIT.

Merging row by row would cost Python's calls for each. The walk instead samples a few keys of every index to choose a
*threshold* that has about the wanted number of rows before it, and cuts each index there by a binary search.

For about four rows from two indexes, every second key is sampled, and the second smallest sample is the threshold::

    index A    1 3 5 7     samples 3, 7
    index B    2 4 9 11    samples 4, 11

The threshold is 4, so the first *round* has the rows of 1, 2, 3 and 4. The caller sorts within a round, and stops
asking for rounds once it has enough rows.

An index consists of sorted *sections*. A key has a *part* for each column, and each part is a tuple of integers, its
*words*, of which the first is 1 for NULL. A section that leaves out the last words of long texts has *cut* that part.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import numpy as np

from cratepy.resources.work_budget import spend_work
from cratepy.storage.index.keys import NOT_NULL, NULL, KeyRange, Words
from cratepy.storage.index.sorted_index import SEARCH_NS, Section, SortedIndex, WordColumn, join_positions, narrow

#: The number of each index that has rows in a round, and their ascending positions.
Round = list[tuple[int, np.ndarray]]


@dataclass(slots=True)
class _Cursor:
    """The keys from ``first`` to before ``end`` that a section has left, and the words that order them."""

    number: int
    section: Section
    parts: list[tuple[WordColumn, ...]]
    first: int
    end: int

    def sample(self, rows: int, *, is_descending: bool) -> list[Words] | None:
        """Return the key of the last of the next ``rows`` rows, or None if fewer are left."""
        # If keys repeat, ``starts`` has the index of each key's first row. Otherwise each key has one row.
        starts = self.section.starts
        first, end = (self.first, self.end) if starts is None else (starts[self.first], starts[self.end])
        if rows > end - first:
            return None
        entry = end - rows if is_descending else first + rows - 1
        key = entry if starts is None else bisect_right(starts, entry) - 1
        # A word is stored as its distance from ``base``, and has no array if it is the same in all keys.
        found = [tuple([base if view is None else base + view[key] for base, view in part]) for part in self.parts]
        # The other words of a NULL mean nothing, and differ between sections.
        return [NULL if words[0] else words for words in found]

    def advance(self, threshold: Sequence[Words], *, is_descending: bool) -> memoryview:
        """Move past the keys up to the threshold and those equal to it, and return their rows."""
        first, end = self.first, self.end
        for columns, words in zip(self.parts, threshold, strict=False):
            first, end = narrow(columns, words, first, end)
        if is_descending:
            end, self.end = self.end, first
        else:
            first, self.first = self.first, end
        return self.section.read_positions(first, end)


def walk_in_order(
    indexes: Sequence[SortedIndex],
    key_range: KeyRange,
    *,
    rows: int,
    parts: int = 1,
    is_descending: bool = False,
    nulls_first: bool = False,
) -> Iterator[Round] | None:
    """Return the rows of a range in rounds, the first with about ``rows`` of them and each later one with twice more.

    The order is that of the ``parts`` parts after those that the range fixes. Each row sorts after all rows of the
    earlier rounds, so rows with equal keys are in the same round. ``nulls_first`` applies to the first of these parts,
    and in the others NULL is largest. Return None if a row may have several keys, or has an unknown one.
    """
    sections = [(number, section) for number, index in enumerate(indexes) for section in index.sections]
    if any(index.has_elements for index in indexes) or any(section.unknown for _, section in sections):
        return None
    # A part that the range fixes to one value has the same object as both of its limits.
    fixed = sum(low is high for low, high in key_range)
    depths = _list_common_depths([section for _, section in sections], slice(fixed, fixed + parts))
    ranges = [key_range]
    # NULL is stored as the largest value. To have it at the other end, NULLs and values are walked separately.
    if depths and fixed == len(key_range) and nulls_first != is_descending:
        ranges = [(*key_range, (words, words)) for words in ((NULL, NOT_NULL) if nulls_first else (NOT_NULL, NULL))]

    def walk() -> Iterator[Round]:
        for wanted in ranges:
            spend_work(SEARCH_NS * len(sections))
            cursors = []
            for number, section in sections:
                words = [part[:depth] for part, depth in zip(section.parts[fixed:], depths, strict=False)]
                cursors.append(_Cursor(number, section, words, *section.locate(wanted)))
            yield from _list_rounds(cursors, max(rows, 1), is_descending=is_descending)

    return walk()


def _list_common_depths(sections: Sequence[Section], parts: slice) -> list[int | None]:
    """Return how many words of each part all sections can compare (None for all). A part that is cut is the last."""
    depths: list[int | None] = []
    for part in range(len(sections[0].parts) if sections else 0)[parts]:
        depths.append(min((len(section.parts[part]) for section in sections if section.are_cut[part]), default=None))
        if depths[-1] is not None:
            break
    return depths


def _list_rounds(cursors: list[_Cursor], rows: int, *, is_descending: bool) -> Iterator[Round]:
    while cursors := [cursor for cursor in cursors if cursor.first < cursor.end]:
        spend_work(4 * SEARCH_NS * len(cursors))
        threshold = _choose_threshold(cursors, rows, is_descending=is_descending)
        found: dict[int, list[memoryview]] = {}
        for cursor in cursors:
            if positions := cursor.advance(threshold, is_descending=is_descending):
                found.setdefault(cursor.number, []).append(positions)
        yield [(number, join_positions(lists)) for number, lists in found.items()]
        rows *= 2


def _choose_threshold(cursors: Sequence[_Cursor], rows: int, *, is_descending: bool) -> Sequence[Words]:
    """Return a key up to which there are at least ``rows`` rows, and at most twice as many unless keys repeat.

    If few rows are left, the key is empty, and so equal to all.
    """
    # Each turn of the loop passes ``step`` rows of the cursor whose sample comes first, and samples that one again.
    step = max(rows // len(cursors), 1)
    choose = max if is_descending else min
    keys = (cursor.sample(step, is_descending=is_descending) for cursor in cursors)
    # A sample is a key, the number of its cursor, and the rows of that cursor up to the key.
    samples = [(key, number, step) for number, key in enumerate(keys) if key is not None]
    threshold: Sequence[Words] = ()
    for _ in range(0, rows, step):
        if not samples:
            return ()
        nearest = choose(samples)
        samples.remove(nearest)
        threshold, number, passed = nearest
        if (key := cursors[number].sample(passed + step, is_descending=is_descending)) is not None:
            samples.append((key, number, passed + step))
    return threshold
