"""Adds rows to the index of a write buffer's last range, without sorting its earlier rows again.

A client that writes a row and then searches causes a refresh for each row, and each refresh replaces that range. The
latest rows therefore get a small section of their own, which Python sorts in a few microseconds.

A *range* is some buffered rows that scans read like a segment. After three single inserts into a range of 1,000 rows,
its index has the old section of 1,000 keys and a new one of three, and a search looks in both.

A key has a *part* for each column, and each part is encoded as a tuple of integers, its *words*
(:mod:`cratepy.storage.index.keys`). A *section* is one sorted list of keys, which has an array for each word.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from itertools import count, zip_longest
from typing import Final, NamedTuple

from cratepy.storage.index.keys import Words
from cratepy.storage.index.sorted_index import Section, SortedIndex, WordColumn

#: The rows that may be added before the whole index is built again. Each addition sorts all of them again in Python.
ADDED_ROWS_MAX: Final = 48

#: The words of each part of a row's key.
Key = tuple[Words, ...]


class GrowingIndex(NamedTuple):
    """The index of the first ``row_count`` rows of a range. It is immutable, because earlier scans still read it."""

    whole: SortedIndex
    row_count: int
    #: The sorted keys and positions of the last section, if that was added.
    added: Sequence[tuple[Key, int]] = ()

    def add_rows(self, keys: Sequence[Key]) -> GrowingIndex:
        """Return the index that also has the next rows, which have these keys."""
        added = sorted([*self.added, *zip(keys, count(self.row_count))])
        ordered, positions = zip(*added, strict=True)
        parts = tuple([_list_columns(part) for part in zip(*ordered, strict=True)])
        section = Section(
            key_count=len(added),
            parts=parts,
            are_cut=(False,) * len(parts),
            starts=None,
            positions=memoryview(array("I", positions)),
            unknown=memoryview(b""),
        )
        # The new section includes the rows that were added before, so it replaces their section.
        built = self.whole.sections[:-1] if self.added else self.whole.sections
        return GrowingIndex(SortedIndex([*built, section], has_elements=False), self.row_count + len(keys), added)


def _list_columns(values: Sequence[Words]) -> tuple[WordColumn, ...]:
    """Return the words of one part by column. Like any part, one of only NULLs has at least two columns."""
    # The values (0, 44), (0, 50) and NULL, which is (1,), give the columns 0 0 1 and 44 50 0.
    columns = []
    for words in zip_longest(*values, fillvalue=0):
        # The arrays are unsigned, so negative words are stored as distances from the smallest.
        base = min(0, *words)
        columns.append(WordColumn(base, memoryview(array("Q", [word - base for word in words] if base else words))))
    return tuple(columns) if len(columns) > 1 else (columns[0], WordColumn(0, None))
