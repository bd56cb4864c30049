"""Says which series of a segment belong to one group, for :mod:`cratepy.storage.series.series_groups`.

A *group key* has one part or several. For ``SELECT DISTINCT metric, labels['pod']`` they are two columns::

    stretch   metric   pod     codes   group
    0         cpu      a       0, 0    0
    1         cpu      b       0, 1    1
    2         cpu      a       0, 0    0        the same pod, and perhaps another container
    3         memory   a       1, 0    2

Codes and the numbers of groups have a meaning only within one segment. The groups of different segments are compared
by their values, which are read only for the few stretches that are left.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Final, Protocol

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.resources.work_budget import spend_bytes
from cratepy.storage.segment.series_directory import DirectoryColumn, Stretches
from cratepy.storage.series.series_selection import SegmentSeries
from cratepy.types import lazy_compute as pc

#: The code and the group of a stretch whose rows are all needed, because none of them can stand for the others.
NO_GROUP: Final = -1
#: UTF-8 has neither of these bytes, so two keys that are joined with them cannot be confused.
_SEPARATOR: Final = pa.scalar(b"\xff", pa.binary())
_NULL: Final = b"\xfe"
#: Combined codes stay below this number, so that they cannot overflow.
_COMBINATIONS_MAX: Final = 2**62
#: An array with an item for each of so many groups costs less than sorting the codes to close the gaps between them.
_SMALL_NUMBERS: Final = 4_096
#: The rough time in nanoseconds for one code of a stretch.
_CODE_NS: Final = 30


class KeyCodes(msgspec.Struct, frozen=True):
    """A code for each of some stretches, which is NO_GROUP or at least 0."""

    codes: np.ndarray
    #: Returns the values that some codes stand for, as strings or integers that mean the same in every segment.
    decode: Callable[[np.ndarray], pa.Array]
    #: Says what the values are of, if that can differ between segments, as the keys of an object do.
    name: str | None = None


class KeyPart(Hashable, Protocol):
    """A part of a group key. It is immutable, because it names entries of the cache."""

    def can_encode(self, segment: SegmentSeries) -> bool:
        """Return True if the segment's directory has what this part reads."""

    def encode(self, segment: SegmentSeries, stretches: Stretches) -> Iterator[KeyCodes]:
        """Yield the codes of at least one stretch. A part that reads several labels yields codes for each."""


class ColumnValue(msgspec.Struct, frozen=True):
    """The value of a column or sub-column that is constant in a series. NULL is a value like any other."""

    source: str

    def can_encode(self, segment: SegmentSeries) -> bool:
        return segment.directory.has_column(self.source, segment.layout)

    def encode(self, segment: SegmentSeries, stretches: Stretches) -> Iterator[KeyCodes]:
        yield encode_column(self.open(segment), stretches)

    def open(self, segment: SegmentSeries) -> DirectoryColumn:
        """Return the column in a directory that has it."""
        column = segment.directory.find_column(self.source, segment.layout)
        assert column is not None
        return column


def encode_column(column: DirectoryColumn, stretches: Stretches, name: str | None = None) -> KeyCodes:
    """Return the codes of a column's values. The directory's -1 for NULL becomes 0, since NULL forms a group."""
    return KeyCodes(column.read_codes()[stretches.series] + 1, lambda codes: column.take_values(codes - 1), name)


class KeyGroups:
    """Groups the selected stretches of a segment, of which there is at least one, by any key."""

    def __init__(self, segment: SegmentSeries, key: Sequence[KeyPart]) -> None:
        self._is_one_column = len(key) == 1 and isinstance(key[0], ColumnValue)
        self._parts = [codes for part in key for codes in part.encode(segment, segment.stretches)]
        #: The group of each stretch, or NO_GROUP.
        self.numbers = combine_codes([part.codes for part in self._parts])

    def read_keys(self, groups: np.ndarray) -> pa.Array:
        """Return a value for each of some groups. Groups of different segments are the same if their values are."""
        # All stretches of a group have the same codes, so any of them will do. The spare last item takes NO_GROUP.
        stretch_of_group: np.ndarray = np.empty(int(self.numbers.max()) + 2, np.int64)
        stretch_of_group[self.numbers] = np.arange(len(self.numbers))
        examples = stretch_of_group[groups]
        columns = [part.decode(part.codes[examples]) for part in self._parts]
        if self._is_one_column:
            return columns[0]
        pieces = list(map(_to_bytes, columns))
        if names := [part.name for part in self._parts if part.name is not None]:
            pieces.append(pa.scalar(msgspec.json.encode(names), pa.binary()))
        if len(pieces) == 1 and not pieces[0].null_count:
            return pieces[0]
        return pc.binary_join_element_wise(*pieces, _SEPARATOR, null_handling="replace", null_replacement=_NULL)


def combine_codes(columns: Sequence[np.ndarray]) -> np.ndarray:
    """Return a small number for each distinct combination of codes, or NO_GROUP where any code is that.

    For example, the columns ``[0, 0, 7, 7]`` and ``[3, 3, 3, -1]`` give ``[3, 3, 38, -1]``.
    """
    if len(columns) == 1:
        return columns[0]
    spend_bytes(_CODE_NS * len(columns) * len(columns[0]))
    combined: np.ndarray = np.zeros(len(columns[0]), np.int64)
    lowest: np.ndarray = np.zeros(len(combined), np.int64)
    combination_count = 1
    for codes in columns:
        # The codes of each column are one digit of a number. NO_GROUP needs a digit too.
        base = int(codes.max()) + 2
        if combination_count * base >= _COMBINATIONS_MAX:
            # Few of the possible combinations occur, so numbering those makes room for further digits.
            combined = np.unique(combined, return_inverse=True)[1]
            combination_count = len(combined)
        combined *= base
        combined += codes
        combination_count *= base
        np.minimum(lowest, codes, out=lowest)
    if combination_count > _SMALL_NUMBERS:
        combined = np.unique(combined, return_inverse=True)[1]
    combined[lowest == NO_GROUP] = NO_GROUP
    return combined


def _to_bytes(values: pa.Array) -> pa.Array:
    strings = values if values.type == pa.string() else values.cast(pa.string())
    return strings.view(pa.binary())


# --- groups that the directory lists ---------------------------------------------------------------------------------


class Members(msgspec.Struct, frozen=True):
    """Says that the stretch ``indexes[i]`` is in the group ``groups[i]``. A stretch may be in several, or in none."""

    #: The only possible slice is that of all stretches.
    indexes: np.ndarray | slice
    groups: np.ndarray


class PostingGroups(Protocol):
    """Groups that consist of posting lists, so that some series of each can be found without looking at all series."""

    @property
    def numbers(self) -> np.ndarray:
        """The ascending numbers of the groups."""

    @property
    def name(self) -> Hashable:
        """Identifies these groups in the cache of their segment."""

    def sample_series(self, count: int) -> np.ndarray:
        """Return a row of so many series for each group, with repetitions if it has fewer, or with -1 if none."""

    def narrow(self, numbers: np.ndarray) -> PostingGroups:
        """Return only the groups with these ascending numbers."""

    def list_stretches(self, segment: SegmentSeries) -> Stretches:
        """Return at least those selected stretches of the segment that are in one of the groups."""

    def list_members(self, stretches: Stretches) -> Iterator[Members]:
        """Yield which of the listed stretches are in which group. All members of a group come together."""


class ValueGroups:
    """A group for each value of a column, or for some values. Its number is the index of the value. NULL has none."""

    def __init__(self, column: DirectoryColumn, numbers: np.ndarray | None = None) -> None:
        self._column = column
        self._numbers = None if numbers is None or len(numbers) == column.count else numbers

    @property
    def numbers(self) -> np.ndarray:
        return np.arange(self._column.count) if self._numbers is None else self._numbers

    @property
    def name(self) -> Hashable:
        return self._column.name, None if self._numbers is None else self._numbers.tobytes()

    def sample_series(self, count: int) -> np.ndarray:
        return self._column.sample_postings(self.numbers, count)

    def narrow(self, numbers: np.ndarray) -> ValueGroups:
        return ValueGroups(self._column, numbers)

    def list_stretches(self, segment: SegmentSeries) -> Stretches:
        if self._numbers is None:
            return segment.stretches
        assert segment.series is None, "values are left out only where the scan selects all series"
        series = self._column.read_postings(*self._column.locate_postings(self._numbers))
        return segment.list_stretches(np.sort(series))

    def list_members(self, stretches: Stretches) -> Iterator[Members]:
        codes = self._column.read_codes()[stretches.series]
        indexes = (codes >= 0).nonzero()[0] if self._column.has_nulls else slice(None)
        yield Members(indexes, codes[indexes])
