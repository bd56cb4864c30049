"""Holds the fresh samples of a shard copy, with the columns of each series stored once.

    series                                             rows, in the order of arrival
    number  series_id  metric  labels         last     row  number  time      value
    0       17         load1   {"host": "a"}  12:15    0    0       12:00     0.5
    1       42         load1   {"host": "b"}  12:00    1    1       12:00     0.1
                                                       2    0       12:15     0.7

A row has no stored id, version or sequence number. Its id follows from its key, its version is 1, and its sequence
number follows from its position. There is no index of rows either. A new sample is later than the last one of its
series, which proves that its key is not here. Any other key is searched for among the rows of its time.

An id gets a further number if the columns of its series change. Its last time is kept under its *first number*.

The head is part of a write buffer, which knows the rows that are dead. One thread appends, under the shard's write
lock, and any thread may read. A row is complete before ``row_count`` includes it, and never changes.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.limits import MIB
from cratepy.model.series_rows import SeriesRows
from cratepy.resources.work_budget import spend_work
from cratepy.storage.chunks.column_cache import SegmentKey
from cratepy.storage.head.growing_columns import GrowingTable, NumberColumn, to_indexes, with_room
from cratepy.storage.head.label_index import LabelIndex
from cratepy.storage.head.series_keys import SeriesKey, find_series_schema, to_plain_arrays
from cratepy.storage.head.series_numbers import SERIES_BYTES, Numbering, SeriesNumbers
from cratepy.storage.rows.missing_values import has_missing_value
from cratepy.storage.segment.row_order import invert_order
from cratepy.storage.segment.wanted_keys import Key, hash_keys, shape_of
from cratepy.types.fixed_width import view_numbers
from cratepy.types.string_arrays import string_offsets

#: The size of a block of a head when each row has its own copy of its series. The head itself stores a long value that
#: many series share only once, so its quota does not cover such copies.
HEAD_BLOCK_BYTES: Final = 64 * MIB

EARLIEST_TIME: Final = -(2**63)
#: The head knows the first and the last time of each page of this many rows.
_PAGE_ROWS: Final = 8_192
#: A search passes the rows through a table of hashes with this many places for each wanted key, within these bounds.
_FILTER_BITS_PER_KEY: Final = 8
_FILTER_BITS_MAX: Final = 22
#: The most pages that are searched at once, and the time in nanoseconds for searching a row.
_SEARCHED_PAGES_MAX: Final = 32
_SEARCH_ROW_NS: Final = 8
#: The memory of a head without rows, of a series beyond its columns, and of a break in the sequence numbers. A series
#: has a number here, on a replica another in the translog, a last time and a size.
_HEAD_BYTES: Final = 8_192
_SERIES_BYTES: Final = 2 * SERIES_BYTES + 12
_BREAK_BYTES: Final = 24
_NO_ROWS: Final[np.ndarray] = np.empty(0, np.int64)


class PreparedRows(msgspec.Struct, frozen=True):
    """Rows that are ready to be appended to a head, as long as nothing else has been."""

    #: The rows. They read their series from the head and from ``new_series``, and never from the sender's request.
    rows: SeriesRows
    numbering: Numbering
    #: The columns of the series that the head does not have yet, or None if there are none.
    new_series: pa.RecordBatch | None
    #: The bytes of each of those series.
    new_sizes: np.ndarray
    times: np.ndarray


class QueriedMetric(msgspec.Struct, frozen=True):
    """Says what the queries of a metric will read once their head has become a segment."""

    sources: Sequence[str]
    #: Takes that live segment and the table's layout, and returns the indexes of the blocks that have the metric.
    find_blocks: Callable[..., Sequence[int]]


class SeriesHead:
    """The series and the samples that one write buffer has received as ``SeriesRows``."""

    __slots__ = (
        "_accepted_schema",
        "_breaks",
        "_filled_columns",
        "_last_times",
        "_numbers",
        "_page_times",
        "_point_keys",
        "_row_numbers",
        "_series_bytes",
        "_series_keys",
        "_series_position",
        "_series_schema",
        "_series_sizes",
        "_time_position",
        "held_bytes",
        "identity",
        "key",
        "key_shape",
        "labels",
        "last_seq_no",
        "points",
        "queried_metrics",
        "row_count",
        "series",
        "tested",
    )

    def __init__(self, key: SeriesKey, first_rows: SeriesRows) -> None:
        """Create an empty head, which divides the columns as these rows do."""
        self.key = key
        self.key_shape = shape_of(key.recipe)
        self._series_position = key.position_of(key.series)
        self._time_position = key.position_of(key.time)
        self.last_seq_no = -1
        #: Stands for this head in the keys of caches, which must not keep it in memory.
        self.identity = SegmentKey()
        self.row_count = 0
        self.held_bytes = 0
        #: The series columns by the number of a series, and the other columns by row.
        self.series = GrowingTable(shares_strings=True)
        # Reading a block copies each string of its points, so the quota has to count every copy.
        self.points = GrowingTable(shares_strings=False)
        self.labels = LabelIndex(self.series)
        #: The columns, each with a label or None, by which queries have looked for series here.
        self.tested: set[tuple[str, str | None]] = set()
        #: The metrics of which queries have read samples here.
        self.queried_metrics: dict[Hashable, QueriedMetric] = {}
        self._numbers = SeriesNumbers()
        self._row_numbers: np.ndarray = np.zeros(0, np.int32)
        #: By the first number of an id, its latest time.
        self._last_times: np.ndarray = np.zeros(1, np.int64)
        #: By the number of a series, the bytes of its columns.
        self._series_sizes: np.ndarray = np.zeros(1, np.int32)
        #: The first and the last time of each full page.
        self._page_times: list[tuple[int, int]] = []
        #: A row, what has to be added to it to get its seq_no, and its primary term. They hold until the next entry.
        self._breaks: np.ndarray = np.zeros((3, 0), np.int64)
        self._series_bytes = 0
        self._series_schema = find_series_schema(first_rows)
        #: The columns of the key that are series columns, and the others.
        self._series_keys = [part.source for part in key.recipe if part.source in self._series_schema.names]
        self._point_keys = [part.source for part in key.recipe if part.source not in self._series_keys]
        self._filled_columns = _list_filled_columns(first_rows.points.schema)
        self._accepted_schema: pa.Schema | None = None

    @property
    def series_count(self) -> int:
        return self.series.row_count

    @property
    def schema(self) -> pa.Schema:
        """Return the table columns that any row has."""
        return pa.schema([*self.series.schema, *self.points.schema])

    # --- writing -----------------------------------------------------------------------------------------------------

    def accepts(self, rows: SeriesRows, key: SeriesKey) -> bool:
        """Return True if the rows can be stored with those that the head has.

        Point columns may come and go. The head refuses rows after the table was altered in another way, for example if
        a column was widened or has a new default. Such rows are buffered in their ordinary form.
        """
        if key != self.key or not find_series_schema(rows).equals(self._series_schema):
            return False
        schema = rows.points.schema
        if self._accepted_schema is not None and schema.equals(self._accepted_schema):
            return True
        names = set(schema.names)
        series_names = set(self._series_schema.names)
        # A row that lacks a column reads as NULL here, which would be wrong for a column with another missing value.
        return (
            key.time in names
            and key.series in series_names
            and names.isdisjoint(series_names)
            and self.points.has_types_of(schema)
            and _list_filled_columns(schema) == self._filled_columns
        )

    def prepare(self, rows: SeriesRows) -> PreparedRows:
        """Find the series of rows that the head accepts, and read those that are new. This changes nothing."""
        numbering = self._numbers.assign(rows.series_ids, rows.fingerprints)
        new_series = None
        new_sizes = _NO_ROWS
        if len(numbering.new_rows):
            new_series = to_plain_arrays(rows.read_series(numbering.new_rows))
            assert new_series.schema.equals(self._series_schema)
            assert (view_numbers(new_series.column(self.key.series)) == rows.series_ids[numbering.new_rows]).all()
            new_sizes = _measure_series(new_series)
            assert not any(new_series.column(source).null_count for source in self._series_keys), "a key has no NULL"
        keys = {source: rows.points.column(source) for source in self._point_keys}
        assert not any(column.null_count for column in keys.values()), "a key has no NULL"
        reader = _SeriesReader(self.series, numbering, new_series)
        return PreparedRows(
            rows=SeriesRows(
                series_ids=rows.series_ids,
                fingerprints=rows.fingerprints,
                points=rows.points,
                read_series=reader.read,
                series_schema=self._series_schema,
            ),
            numbering=numbering,
            new_series=new_series,
            new_sizes=new_sizes,
            times=view_numbers(keys[self.key.time]),
        )

    def measure_prepared(self, prepared: PreparedRows) -> int:
        """Return the bytes of the last result of :meth:`prepare` when each row has its own copy of its series."""
        numbers = prepared.numbering.numbers
        sizes = self._series_sizes.take(numbers, mode="clip")
        if prepared.new_series is not None:
            is_new = numbers >= self.series_count
            sizes[is_new] = prepared.new_sizes[numbers[is_new] - self.series_count]
        return int(sizes.sum() + prepared.rows.points.get_total_buffer_size())

    def append(self, prepared: PreparedRows, *, first_seq_no: int, primary_term: int) -> None:
        """Append the last result of :meth:`prepare`. No row may have the key of a live row."""
        rows, numbering = prepared.rows, prepared.numbering
        first = self.row_count
        end = first + rows.num_rows
        if prepared.new_series is not None:
            self.series.append(prepared.new_series)
            self._last_times = with_room(self._last_times, self.series_count)
            self._last_times[numbering.known_count : self.series_count] = EARLIEST_TIME
            self._numbers.add(numbering, rows.series_ids, rows.fingerprints)
            self._series_sizes = with_room(self._series_sizes, self.series_count)
            self._series_sizes[numbering.known_count : self.series_count] = prepared.new_sizes
            self._series_bytes = self.series.held_bytes + _SERIES_BYTES * self.series_count
        self.points.append(rows.points)
        self._accepted_schema = rows.points.schema
        self._row_numbers = with_room(self._row_numbers, end)
        self._row_numbers[first:end] = numbering.numbers
        np.maximum.at(self._last_times, numbering.first_numbers, prepared.times)
        self._note_seq_no(first, first_seq_no, primary_term)
        for page in range(len(self._page_times), end // _PAGE_ROWS):
            times = self.times[page * _PAGE_ROWS : (page + 1) * _PAGE_ROWS]
            self._page_times.append((int(times.min()), int(times.max())))
        self.last_seq_no = first_seq_no + rows.num_rows - 1
        self.row_count = end
        row_bytes = self.points.held_bytes + self._row_numbers.itemsize * end + _BREAK_BYTES * self._breaks.shape[1]
        self.held_bytes = _HEAD_BYTES + self._series_bytes + row_bytes

    def _note_seq_no(self, row: int, seq_no: int, primary_term: int) -> None:
        """Record the seq_no of the first row of a batch, unless it continues those of the rows before."""
        breaks = self._breaks
        count = breaks.shape[1]
        if count and breaks.item(1, -1) == seq_no - row and breaks.item(2, -1) == primary_term:
            return
        # Readers see a view of the entries so far, and the writer fills the room that its base has after them.
        room = breaks.base
        if room is None or room.shape[1] == count:
            room = np.zeros((3, 2 * count + 1), np.int64)
            room[:, :count] = breaks
        room[:, count] = row, seq_no - row, primary_term
        self._breaks = room[:, : count + 1]

    def may_have(self, prepared: PreparedRows) -> np.ndarray:
        """Return a mask of the rows whose keys may be here, because they are not the latest of their series."""
        first_numbers = prepared.numbering.first_numbers
        is_late: np.ndarray = prepared.times <= self._last_times.take(first_numbers, mode="clip")
        if prepared.new_series is not None:
            is_late &= first_numbers < prepared.numbering.known_count
        return is_late

    def list_last_times(self) -> tuple[np.ndarray, np.ndarray]:
        """Return the ids of all series in ascending order, and the latest time of each."""
        ids, first_numbers = self._numbers.list_ids()
        return ids, self._last_times[first_numbers]

    # --- reading -----------------------------------------------------------------------------------------------------

    @property
    def times(self) -> np.ndarray:
        """Return the time of each row. The array has unused room after them."""
        column = self.points.columns[self.key.time]
        assert isinstance(column, NumberColumn)
        return column.values

    @property
    def row_numbers(self) -> np.ndarray:
        """Return the number of each row's series (int32). The array has unused room after them."""
        return self._row_numbers

    def read_series(self, source: str, numbers: np.ndarray) -> pa.Array:
        """Return a series column of the series with these numbers, in storage representation."""
        return self.series.take_column(source, numbers)

    def read_seq_nos(self, rows: np.ndarray) -> np.ndarray:
        """Return the seq_no of each of some rows (int64). They ascend with the rows."""
        starts, offsets, _ = self._breaks
        seq_nos: np.ndarray = rows + offsets[starts.searchsorted(rows, side="right") - 1]
        return seq_nos

    def read_primary_terms(self, rows: np.ndarray) -> np.ndarray:
        """Return the primary term of each of some rows (int64)."""
        starts, _, terms = self._breaks
        found: np.ndarray = terms[starts.searchsorted(rows, side="right") - 1]
        return found

    def measure_rows(self, rows: np.ndarray) -> int:
        """Estimate the bytes of some rows when each has its own copy of its series."""
        series_bytes = int(self._series_sizes.take(self._row_numbers.take(rows)).sum())
        return series_bytes + len(rows) * (self.points.held_bytes // self.row_count)

    # --- lookup by key -----------------------------------------------------------------------------------------------

    def may_have_key(self, key: Key) -> bool:
        """Return False if one key is later than all rows of its series. That takes a tenth of :meth:`find_keys`."""
        number = self._numbers.find_first_number(key[self._series_position])
        return number >= 0 and bool(key[self._time_position] <= self._last_times.item(number))

    def find_keys(self, keys: Sequence[np.ndarray]) -> tuple[np.ndarray, np.ndarray]:
        """Return the indexes of the keys that the head has, and the newest row of each, which may be dead.

        ``keys`` has an int64 array for each column of the recipe.
        """
        row_count = self.row_count
        ids = keys[self._series_position]
        times = keys[self._time_position]
        first_numbers = self._numbers.find_first_numbers(ids)
        wanted = ((first_numbers >= 0) & (times <= self._last_times[first_numbers])).nonzero()[0]
        if not len(wanted):
            return _NO_ROWS, _NO_ROWS
        bits = min(len(wanted).bit_length() + _FILTER_BITS_PER_KEY, _FILTER_BITS_MAX)
        is_wanted_hash: np.ndarray = np.zeros(1 << bits, bool)
        is_wanted_hash[_hash_samples(ids[wanted], times[wanted], bits)] = True
        found_keys, found_rows = [_NO_ROWS], [_NO_ROWS]
        for first, end in self._list_searched_rows(row_count, int(times[wanted].min()), int(times[wanted].max())):
            spend_work(_SEARCH_ROW_NS * (end - first))
            series_ids = view_numbers(self.read_series(self.key.series, self._row_numbers[first:end]))
            rows = is_wanted_hash[_hash_samples(series_ids, self.times[first:end], bits)].nonzero()[0] + first
            if len(rows):
                matches = _match_keys([column[wanted] for column in keys], self._read_keys(rows))
                found_keys.append(wanted[matches >= 0])
                found_rows.append(rows[matches[matches >= 0]])
                wanted = wanted[matches < 0]
                if not len(wanted):
                    break
        return np.concatenate(found_keys), np.concatenate(found_rows)

    def _list_searched_rows(self, row_count: int, first_time: int, last_time: int) -> Iterator[tuple[int, int]]:
        """Yield the ranges of rows that may have one of these times, the newest first.

        The ranges grow, because a sample that is sent again is usually among the last.
        """
        full_pages = row_count // _PAGE_ROWS
        pages_max = 1
        end = row_count
        first = full_pages * _PAGE_ROWS
        for page in reversed(range(full_pages)):
            earliest, latest = self._page_times[page]
            may_match = earliest <= last_time and first_time <= latest
            if first < end and (not may_match or end - first >= pages_max * _PAGE_ROWS):
                yield first, end
                end = first
                pages_max = min(2 * pages_max, _SEARCHED_PAGES_MAX)
            first = page * _PAGE_ROWS
            if not may_match:
                end = first
        if first < end:
            yield first, end

    def _read_keys(self, rows: np.ndarray) -> list[np.ndarray]:
        """Return the key of each of some rows, as an array for each column of the recipe."""
        columns = []
        for part in self.key.recipe:
            if part.source in self.points.columns:
                columns.append(self.points.take_column(part.source, rows))
            else:
                columns.append(self.read_series(part.source, self._row_numbers[rows]))
        return list(map(view_numbers, columns))


class _SeriesReader(msgspec.Struct, frozen=True):
    """Reads the series of the rows of a batch, both before and after the head has stored the new ones."""

    known: GrowingTable
    numbering: Numbering
    new_series: pa.RecordBatch | None

    def read(self, rows: np.ndarray) -> pa.RecordBatch:
        numbers = self.numbering.numbers[rows]
        if self.new_series is None:
            return self.known.take(numbers)
        is_new = numbers >= self.numbering.known_count
        new = self.new_series.take(to_indexes(numbers[is_new] - self.numbering.known_count))
        if new.num_rows == len(rows):
            return new
        joined = pa.concat_batches([self.known.take(numbers[~is_new]), new])
        return joined.take(to_indexes(invert_order(is_new.argsort(kind="stable"))))


def _list_filled_columns(schema: pa.Schema) -> set[str]:
    """Return the columns that have a value other than NULL in a row that lacks them."""
    return {field.name for field in schema if has_missing_value(field)}


def halve_to_fit(rows: np.ndarray, measure: Callable[[np.ndarray], int]) -> Iterator[np.ndarray]:
    """Yield consecutive parts of some rows, each of which ``measure`` finds small enough for a block.

    A series with very long labels therefore shortens only the blocks that have its rows.
    """
    if len(rows) == 1 or measure(rows) <= HEAD_BLOCK_BYTES:
        yield rows
    else:
        yield from halve_to_fit(rows[: len(rows) // 2], measure)
        yield from halve_to_fit(rows[len(rows) // 2 :], measure)


def _measure_series(series: pa.RecordBatch) -> np.ndarray:
    """Return the bytes of each series (int32). A value that is not a string counts as its column's average."""
    sizes: np.ndarray = np.zeros(series.num_rows, np.int32)
    for array in series.columns:
        if array.type == pa.string():
            sizes += np.diff(string_offsets(array))
        else:
            sizes += array.get_total_buffer_size() // len(array)
    return sizes


def _hash_samples(series_ids: np.ndarray, times: np.ndarray, bits: int) -> np.ndarray:
    """Return a hash of so many bits for each pair of an id and a time."""
    return (hash_keys([series_ids, times]) >> np.uint64(64 - bits)).view(np.int64)


def _match_keys(wanted: Sequence[np.ndarray], stored: Sequence[np.ndarray]) -> np.ndarray:
    """Return for each wanted key the index of the last stored key that equals it, or -1. Both are given by column."""
    stored_count = len(stored[0])
    columns = [np.concatenate(pair) for pair in zip(stored, wanted, strict=True)]
    # The sort is stable, so a wanted key follows the stored keys that equal it, and those keep their order.
    order = np.lexsort(columns)
    is_stored = order < stored_count
    last_stored = np.maximum.accumulate(np.where(is_stored, np.arange(len(order)), 0))
    places = order[~is_stored]
    candidates = order[last_stored[~is_stored]]
    is_equal = candidates < stored_count
    for column in columns:
        is_equal &= column[places] == column[candidates]
    matches: np.ndarray = np.full(len(wanted[0]), -1, np.int64)
    matches[places[is_equal] - stored_count] = candidates[is_equal]
    return matches
