"""Reads a sorted segment's directory of series: which series it has, and where their rows are.

A *stretch* is a number of adjacent rows of one block that agree in all the directory's columns, and ascend in time. A
*series* is a combination of those columns' values, and has one stretch or more in each run. For each column, and each
label of an object column, the directory has the sorted values and the posting list of each::

    values     "api"  "db"  "web"            series 0   series 1   series 2   series 3
    starts       0     2     3     4         stretches: first row, length, first and last time
    postings   0 3     1     2

The directory includes deleted rows. See docs/architecture/indexes.md#how-a-scan-chooses-its-rows.

The directory is written if the stretches have 16 rows on average, or 2 if an object is among the columns. The sort key
must not divide the segment into more than 2.5 million stretches. An object with more than 4,096 labels is left out, as
is a column with 256 MB of distinct values.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.resources.work_budget import spend_bytes, spend_work
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.directory_pages import NumberList, Page, PagedList, Pages, StringList
from cratepy.support.decoders import make_msgpack_decoder
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import TEXT, DataType
from cratepy.types.fixed_width import from_numpy

#: The type of a label that is not a string in all objects.
JSON_TEXT: Final = "json"
STRING: Final = str(pa.string())
NO_NUMBERS: Final[np.ndarray] = np.empty(0, np.int64)
#: A decoded list of pages takes about this many times its bytes.
_DECODED_BYTES: Final = 12
#: The rough time in nanoseconds for each series or stretch that is listed.
_ITEM_NS: Final = 20


class ColumnEntry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A column or a label in the contents. ``page`` has its lists of values, of starts and of postings."""

    #: Arrow's name for the storage type, or JSON_TEXT.
    type: str
    page: Page


class TimeEntry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The column of integers or times by which the rows of a stretch ascend. It has no NULL."""

    source: str
    type: str
    minimum: int
    maximum: int
    #: True if no stretch has a time twice.
    is_unique: bool


class SeriesEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """The series in the contents. ``page`` has the list of each series' first stretch, and that of the stretches."""

    count: int
    page: Page
    time: TimeEntry | None
    columns: dict[str, ColumnEntry]
    #: All labels of each object column that is constant in a series, by its source.
    labels: dict[str, dict[str, ColumnEntry]]
    #: The list of summaries of each column of numbers that has any. Earlier versions ignore this key.
    summaries: dict[str, ColumnEntry] = {}
    #: The list of rows at which long stretches with a constant interval between their times start and end, by turns.
    regular: Page | None = None


class Contents(msgspec.Struct, frozen=True):
    """The contents of a ``directory`` file. Readers ignore other keys, which leaves room for filters of blocks."""

    series: SeriesEntry | None = None


#: Created at import, because msgspec crashes if two threads first inspect a type concurrently.
_decode_contents: Final = make_msgpack_decoder(Contents).decode
_decode_lists: Final = make_msgpack_decoder(list[PagedList]).decode


class Stretches(msgspec.Struct, frozen=True, gc=False):
    """Some stretches, as a table with one of them in each column. All times are 0 if the directory has no time."""

    table: np.ndarray

    def __len__(self) -> int:
        count: int = self.table.shape[1]
        return count

    @property
    def series(self) -> np.ndarray:
        return self._row(0)

    @property
    def first_rows(self) -> np.ndarray:
        return self._row(1)

    @property
    def lengths(self) -> np.ndarray:
        return self._row(2)

    @property
    def first_times(self) -> np.ndarray:
        return self._row(3)

    @property
    def last_times(self) -> np.ndarray:
        return self._row(4)

    @property
    def time_bounds(self) -> np.ndarray:
        """The first times and the last times, as two rows."""
        return self.table[3:5]

    @property
    def gap_bits(self) -> np.ndarray:
        """The times of neighbouring rows differ by less than 2 to the power of these."""
        return self._row(5)

    def take(self, chosen: np.ndarray) -> Stretches:
        """Return the stretches at some indexes, or those of a mask."""
        return Stretches(self.table[:, chosen])

    def cut(self, mask: np.ndarray, *, is_last: bool) -> Stretches:
        """Return all stretches, with those of a mask cut down to their first or their last row."""
        table = self.table.copy()
        table[1] += (self.lengths - 1) * (mask & is_last)
        table[2, mask] = 1
        table[3:5, mask] = (self.last_times if is_last else self.first_times)[mask]
        return Stretches(table)

    def _row(self, index: int) -> np.ndarray:
        row: np.ndarray = self.table[index]
        return row


NO_STRETCHES: Final = Stretches(np.empty((6, 0), np.int64))


class DirectoryColumn:
    """The values of a column or label in ascending order, and the series that have each. NULL is not among them."""

    __slots__ = (
        "_file",
        "_has_one_page",
        "_postings",
        "_series_count",
        "_starts",
        "_values",
        "count",
        "has_empty_value",
        "name",
    )

    def __init__(self, file: Pages, entry: ColumnEntry | None, lists: list[PagedList], series_count: int) -> None:
        is_text = entry is None or entry.type in (STRING, JSON_TEXT)
        self._values = StringList(file, lists[0]) if is_text else NumberList(file, lists[0])
        self._starts, self._postings = NumberList(file, lists[1]), NumberList(file, lists[2])
        self._file, self._series_count = file, series_count
        self._has_one_page = len(lists[0].pages) == 1
        #: Tells the column from the others of its directory, in the names of cache entries.
        self.name = None if entry is None else entry.page.offset
        #: The number of values.
        self.count = lists[0].count
        #: True if the first value is the empty string. The list has the first value of each page.
        self.has_empty_value = lists[0].firsts[:1] == [""]

    @property
    def has_nulls(self) -> bool:
        """Return True if some series has no value."""
        return self._postings.count < self._series_count

    def find(self, values: Iterable[Any]) -> list[int]:
        """Return the ascending indexes of those of some distinct values that the column has."""
        return self._values.find(values)

    def bisect(self, value: Any) -> tuple[int, bool]:
        """Return the index of the first value that is not below this one, and whether it equals it."""
        return self._values.bisect(value)

    def read_values(self, start: int, end: int) -> pa.Array:
        """Return the values with the indexes ``start`` to ``end``, at least one, as strings or 64-bit integers."""
        return _to_array(self._values.read(start, end))

    def take_values(self, codes: np.ndarray) -> pa.Array:
        """Return the values with these indexes, in any order. The index -1 stands for NULL."""
        is_valid = codes >= 0
        valid_count = np.count_nonzero(is_valid)
        if not valid_count:
            return pa.nulls(len(codes), pa.string() if isinstance(self._values, StringList) else pa.int64())
        if self._has_one_page:
            values, places = self._values.read(0, self.count), codes
        else:
            # Only the pages with these values are read.
            used = np.unique(codes[is_valid])
            values, places = self._values.take(used), np.asarray(used.searchsorted(codes))
        indexes = from_numpy(places.astype(np.int64), pa.int64(), None if valid_count == len(codes) else is_valid)
        return _to_array(values).take(indexes)

    def locate_postings(self, indexes: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return where the posting lists of the values with these ascending indexes start and end."""
        return self._starts.take_bounds(indexes)

    def read_postings(self, starts: np.ndarray, ends: np.ndarray, near: np.ndarray | None = None) -> np.ndarray:
        """Return the series of some posting lists, list by list. Those that are not ``near`` may be left out."""
        if len(starts) == 1 and near is not None:
            return self._postings.narrow(starts.item(0), ends.item(0), near)
        spend_work(_ITEM_NS * int((ends - starts).sum()))
        if len(starts) == 1:
            return self._postings.read(starts.item(0), ends.item(0)).ravel()
        return self._postings.take(expand_ranges(starts, ends - starts)).ravel()

    def sample_postings(self, indexes: np.ndarray, count: int) -> np.ndarray:
        """Return a row for each value with these ascending indexes: its first ``count`` series, the last repeated."""
        starts, ends = self.locate_postings(indexes)
        places = np.minimum(starts[:, None] + np.arange(count), ends[:, None] - 1)
        spend_work(_ITEM_NS * places.size)
        return self._postings.take(places.ravel()).reshape(places.shape)

    def read_codes(self) -> np.ndarray:
        """Return the index of each series' value, or -1 for NULL. This reads all posting lists, and is cached."""

        def make() -> tuple[np.ndarray, int]:
            spend_bytes(_ITEM_NS * self._series_count)
            codes: np.ndarray = np.full(self._series_count, -1, np.int32)
            if self.count:
                lengths = np.diff(self._starts.read(0, self.count + 1)[0])
                codes[self._postings.read(0, self._postings.count)[0]] = np.repeat(np.arange(self.count), lengths)
            return codes, codes.nbytes

        return self._file.cached((self.name, "codes"), make)


class SeriesDirectory:
    """The directory of one segment. Its methods and those of its columns raise SegmentDamaged. Thread-safe."""

    def __init__(self, file: Pages) -> None:
        self.file = file
        #: By source, the latest type of a layout that was found to be the stored one.
        self._checked_types: dict[str, DataType] = {}

    @cached_property
    def entry(self) -> SeriesEntry | None:
        """The series in the contents, or None if the file has only other things."""
        entry: SeriesEntry | None = _decode_contents(self.file.read_contents()).series
        return entry

    @cached_property
    def _series(self) -> SeriesEntry:
        assert self.entry is not None
        return self.entry

    @property
    def series_count(self) -> int:
        return self._series.count

    def is_constant(self, source: str, layout: Layout) -> bool:
        """Return True if all rows of a stretch have the same value in a column or sub-column."""
        leaf = layout.subcolumns.get(source)
        return source in self._series.columns or (source if leaf is None else leaf.base) in self._series.labels

    def find_time(self, layout: Layout) -> TimeEntry | None:
        """Return the time of the stretches, unless they have none or its column now has another type."""
        time = self._series.time
        return time if time and self._has_type(time.source, time.type, layout) else None

    def has_column(self, source: str, layout: Layout) -> bool:
        """Return True if a column or sub-column is constant in a series, and still has its stored type."""
        if (entry := self._series.columns.get(source)) is not None:
            return self._has_type(source, entry.type, layout)
        leaf = layout.subcolumns.get(source)
        if leaf is None or leaf.type != TEXT or len(leaf.path) > 1 or leaf.base not in self._series.labels:
            return False
        if leaf.is_field:
            return False  # Its name may also lead into a nested object.
        entry = self._series.labels[leaf.base].get(leaf.path[0])
        return entry is None or entry.type == STRING

    def find_column(self, source: str, layout: Layout) -> DirectoryColumn | None:
        """Return a column or sub-column, or None unless :meth:`has_column` is True."""
        if not self.has_column(source, layout):
            return None
        if source in self._series.columns:
            return self.open_column(self._series.columns[source])
        leaf = layout.subcolumns[source]
        return self.open_column(self._series.labels[leaf.base].get(leaf.path[0]))

    def list_labels(self, source: str) -> Mapping[str, ColumnEntry] | None:
        """Return all labels of an object column by name, or None unless it is constant in a series."""
        return self._series.labels.get(source)

    def open_column(self, entry: ColumnEntry | None) -> DirectoryColumn:
        """Return the column of an entry. None stands for a label that no series has."""
        if entry is None:
            return DirectoryColumn(self.file, None, [PagedList(0, 1, [], [])] * 3, self._series.count)

        def unpack(data: memoryview) -> tuple[DirectoryColumn, int]:
            return DirectoryColumn(self.file, entry, _decode_lists(data), self._series.count), _DECODED_BYTES * len(
                data
            )

        return self.file.read(entry.page, unpack)

    def list_stretches(self, series: np.ndarray | None) -> Stretches:
        """Return the stretches of some ascending series, or of all if None, ordered by series and row."""
        if series is not None and not len(series):
            return NO_STRETCHES
        starts, stretches = self.file.read(self._series.page, self._unpack_lists)
        spend_work(_ITEM_NS * stretches.count * (self._series.count if series is None else len(series)) // starts.count)
        if series is None:
            counts = np.diff(starts.read(0, starts.count)[0])
            series, stored = np.arange(len(counts)), stretches.read(0, stretches.count)
        else:
            firsts, ends = starts.take_bounds(series)
            counts = ends - firsts
            first, end = int(firsts.item(0)), int(ends.item(-1))
            stored = stretches.read(first, end) if len(series) == 1 else stretches.take(expand_ranges(firsts, counts))
        table: np.ndarray = np.empty((len(stored) + 1, stored.shape[1]), np.int64)
        table[0], table[1:] = series.repeat(counts), stored
        table[4] += table[3]  # The file has the distance from the first time.
        return Stretches(table)

    def open_summaries(self, source: str, layout: Layout) -> Sequence[NumberList]:
        """Return a column's list of summaries and then that of its final markers, as far as it has these."""
        entry = self._series.summaries.get(source)
        if entry is None or not self._has_type(source, entry.type, layout):
            return ()
        return self.file.read(entry.page, self._unpack_lists)

    def are_regular(self, rows: Iterable[int]) -> bool:
        """Return True if each of some rows is in a stretch whose times are known to have a constant interval."""
        if self._series.regular is None:
            return False
        bounds = self.file.read(self._series.regular, self._unpack_bounds)
        return all(bisect_right(bounds, row) % 2 for row in rows)

    def _unpack_bounds(self, data: memoryview) -> tuple[Sequence[int], int]:
        (stored,), _ = self._unpack_lists(data)
        bounds = stored.read(0, stored.count)[0]
        return bounds.data, bounds.nbytes

    def _has_type(self, source: str, name: str, layout: Layout) -> bool:
        if (kind := layout.types.get(source)) is None:
            return False
        if self._checked_types.get(source) is not kind:
            if str(stored_type(kind)) != name:
                return False
            self._checked_types[source] = kind
        return True

    def _unpack_lists(self, data: memoryview) -> tuple[list[NumberList], int]:
        return [NumberList(self.file, stored) for stored in _decode_lists(data)], _DECODED_BYTES * len(data)


def expand_ranges(starts: np.ndarray, lengths: np.ndarray) -> np.ndarray:
    """Return the numbers of one range or more, one range after the other."""
    if len(starts) == 1:
        return np.arange(starts.item(0), starts.item(0) + lengths.item(0))
    ends = lengths.cumsum()
    numbers: np.ndarray = np.arange(ends.item(-1)) + (starts - ends + lengths).repeat(lengths)
    return numbers


def _to_array(values: pa.Array | np.ndarray) -> pa.Array:
    return from_numpy(np.ascontiguousarray(values[0]), pa.int64()) if isinstance(values, np.ndarray) else values
