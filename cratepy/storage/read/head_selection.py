"""Finds the series of a head that pass some tests, without the directory that each range of its rows can build.

A refresh replaces the newest ranges, but the series of a head only grow. So each tested column or label gets one code
for each series, which is kept in the node's cache of indexes and is extended as series appear::

    series   0  1  2  3  4          values   0 NULL   1 "api"   2 "db"
    job      1  2  1  0  1          job="api" is the series 0, 2 and 4
"""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.head.growing_columns import with_room
from cratepy.storage.head.series_head import SeriesHead
from cratepy.storage.read.series_selection import Options, ValueTest
from cratepy.storage.segment.directory_pages import Page
from cratepy.storage.segment.series_directory import JSON_TEXT, NO_NUMBERS, STRING, ColumnEntry
from cratepy.types.fixed_width import view_numbers
from cratepy.work_budget import spend_bytes, spend_work

#: The series that get their codes at once, which bounds the holds of the interpreter's lock.
_CODED_SERIES_MAX: Final = 8_192
#: Rough times in nanoseconds: for giving codes to any series and to each one, and for a test.
_CODING_NS: Final = 100_000
_SERIES_NS: Final = 200
_TEST_NS: Final = 10_000
#: The memory of a cache entry, and of a value in a dictionary beyond its characters.
_ENTRY_BYTES: Final = 1_024
_VALUE_BYTES: Final = 160
#: The labels of a head have types, but no pages.
_STRING_LABEL: Final = ColumnEntry(STRING, Page(0, 0, 0))
_JSON_LABEL: Final = ColumnEntry(JSON_TEXT, Page(0, 0, 0))


class _SeriesCodes:
    """The value of one column or label in the first ``series_count`` series. It does not refer to the head."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        #: This is raised last, so a reader needs no lock for the series below it.
        self.series_count = 0
        self.codes: np.ndarray = np.zeros(0, np.int32)
        self.values: pa.Array = pa.nulls(1, pa.string())
        self.codes_by_value: dict[Any, int] = {None: 0}

    @property
    def held_bytes(self) -> int:
        size: int = self.codes.nbytes + 2 * self.values.nbytes + _VALUE_BYTES * len(self.values)
        return size + _ENTRY_BYTES

    def append(self, values: pa.Array) -> None:
        """Add the values of the next series."""
        encoded = values.dictionary_encode(null_encoding="encode")
        known = self.codes_by_value
        codes = np.array([known.setdefault(value, len(known)) for value in encoded.dictionary.to_pylist()], np.int32)
        new_values = encoded.dictionary.filter(codes >= len(self.values))
        if len(new_values):
            self.values = pa.concat_arrays([self.values, new_values])
        end = self.series_count + len(values)
        self.codes = with_room(self.codes, end)
        self.codes[self.series_count : end] = codes[view_numbers(encoded.indices)]
        self.series_count = end


def list_labels(head: SeriesHead, source: str) -> Mapping[str, ColumnEntry] | None:
    """Return the labels of an object column with their types, as a directory does, or None if they are unknown."""
    labels = head.labels.find_labels(source, head.series_count)
    if labels is None:
        return None
    return {name: _JSON_LABEL if name in labels.json_names else _STRING_LABEL for name in labels.names}


def narrow_series(head: SeriesHead, numbers: np.ndarray, options: Options, cache: ColumnCache) -> np.ndarray:
    """Return those of some series that pass all tests of any option, or all of them if a test cannot be evaluated."""
    passing = []
    for tests in options:
        if (found := find_series(head, tests, cache, numbers)) is None:
            return numbers
        passing.append(found)
    return passing[0] if len(passing) == 1 else np.unique(np.concatenate(passing))


def find_series(
    head: SeriesHead, tests: Sequence[ValueTest], cache: ColumnCache, numbers: np.ndarray | None = None
) -> np.ndarray | None:
    """Return those of the ascending ``numbers``, or of all series, that pass all tests, or None if one cannot be
    evaluated.

    The series include those whose rows no refresh has shown yet. Only strings can be tested.
    """
    series_count = head.series_count
    # A list of values usually leaves fewer series than a pattern does.
    for test in sorted(tests, key=lambda test: test.values is None):
        column = _find_codes(head, test, series_count, cache.indexes)
        if column is None:
            return None
        codes = column.codes[:series_count] if numbers is None else column.codes[numbers]
        spend_work(_TEST_NS + len(codes))
        if test.values is not None and len(test.values) == 1:
            # job="api"
            (value,) = test.values
            passes = codes == column.codes_by_value.get(value, -1)
        else:
            # job=~"a.*" is evaluated once for each value.
            passing_values = _test_values(head, column.values, test, cache.indexes)
            if passing_values is None:
                return None
            if not np.count_nonzero(passing_values):
                return NO_NUMBERS
            passes = passing_values.take(codes)
        numbers = passes.nonzero()[0] if numbers is None else numbers[passes]
        if not len(numbers):
            break
    return np.arange(series_count) if numbers is None else numbers


def _find_codes(head: SeriesHead, test: ValueTest, series_count: int, cache: ColumnCache) -> _SeriesCodes | None:
    """Return the codes of what a test reads, for at least so many series, or None if the series lack it."""
    key = (head.identity, "codes", test.source, test.label)
    # The entry exists before it is filled, so that the panels of a dashboard do not each fill their own.
    column: _SeriesCodes = cache.get(key, lambda: (_SeriesCodes(), _ENTRY_BYTES))
    while column.series_count < series_count:
        # The event loop must leave before it waits for a thread that is doing the same work.
        spend_bytes(_CODING_NS + _SERIES_NS * (series_count - column.series_count))
        with column.lock:
            numbers = np.arange(column.series_count, min(column.series_count + _CODED_SERIES_MAX, series_count))
            if len(numbers):
                values = _read_values(head, test, numbers)
                if values is None:
                    return None
                column.append(values)
                cache.put(key, column, size=column.held_bytes)
    return column


def _read_values(head: SeriesHead, test: ValueTest, numbers: np.ndarray) -> pa.Array | None:
    if test.label is not None:
        return head.labels.read_label(test.source, test.label, numbers)
    column = head.series.columns.get(test.source)
    return head.read_series(test.source, numbers) if column is not None and column.type == pa.string() else None


def _test_values(head: SeriesHead, values: pa.Array, test: ValueTest, cache: ColumnCache) -> np.ndarray | None:
    """Return a mask of the values that pass a test. One with a name is evaluated only for the values that are new."""
    if test.name is None:
        return test.evaluate(values)
    # A value keeps its code even if the codes are evicted and built again, as it gets that from its first series.
    key = (head.identity, "passes", test.source, test.label, test.name)
    known: np.ndarray | None = cache.find(key)
    if known is not None and len(known) >= len(values):
        return known
    passes = test.evaluate(values if known is None else values.slice(len(known)))
    if passes is None:
        return None
    if known is not None:
        passes = np.concatenate([known, passes])
    cache.put(key, passes, size=passes.nbytes + len(str(test.name)) + _ENTRY_BYTES)
    return passes
