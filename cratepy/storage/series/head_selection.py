"""Finds the series of a head that pass some tests, without the directory that each range of its rows can build.

A test is evaluated for the distinct values, and the series are found by their codes
(:mod:`cratepy.storage.head.series_codes`).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.resources.work_budget import spend_work
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.head.series_codes import SeriesCodes, find_codes
from cratepy.storage.head.series_head import SeriesHead
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.series_directory import NO_NUMBERS
from cratepy.storage.series.selectors import Options, ValueTest, is_read_as_text

#: The tested columns and labels of a head whose codes the refreshes extend. Queries extend those of any further ones.
HEAD_CODED_LABELS_MAX: Final = 12
#: The rough time in nanoseconds for a test, and the memory of a cache entry.
_TEST_NS: Final = 10_000
_ENTRY_BYTES: Final = 1_024


def list_keys(head: SeriesHead, layout: Layout, source: str) -> dict[str, bool] | None:
    """Return the keys of an object column, each with whether its values are strings, or None if they are unknown."""
    labels = head.labels.find_labels(source, head.series_count)
    if labels is None:
        return None
    return {key: key not in labels.json_names and is_read_as_text(source, key, layout) for key in labels.names}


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
        if len(head.tested) < HEAD_CODED_LABELS_MAX:
            head.tested.add((test.source, test.label))
        column = find_codes(head, test.source, test.label, series_count, cache.indexes)
        if column is None:
            return None
        if numbers is None and test.name is not None:
            numbers = _list_passing(head, column, test, series_count, cache.indexes)
            if numbers is None or not len(numbers):
                return numbers
            continue
        codes = column.codes[:series_count] if numbers is None else column.codes[numbers]
        passes = _mask_codes(head, column, codes, test, cache.indexes)
        if passes is None:
            return None
        numbers = passes.nonzero()[0] if numbers is None else numbers[passes]
        if not len(numbers):
            break
    return np.arange(series_count) if numbers is None else numbers


def _list_passing(
    head: SeriesHead, column: SeriesCodes, test: ValueTest, series_count: int, cache: ColumnCache
) -> np.ndarray | None:
    """Return those of the first series that pass a test with a name. Only series that are new since its last use are
    looked at, so the name of a metric costs as little among a million series as among ten.
    """
    key = (head.identity, "series", test.source, test.label, test.name)
    numbers: np.ndarray
    tested_count, numbers = cache.find(key) or (0, NO_NUMBERS)
    if tested_count > series_count:
        return numbers[: numbers.searchsorted(series_count)]  # Another thread has seen later series.
    if tested_count < series_count:
        passes = _mask_codes(head, column, column.codes[tested_count:series_count], test, cache)
        if passes is None:
            return None
        numbers = np.concatenate([numbers, passes.nonzero()[0] + tested_count])
        cache.put(key, (series_count, numbers), size=numbers.nbytes + len(str(test.name)) + _ENTRY_BYTES)
    return numbers


def _mask_codes(
    head: SeriesHead, column: SeriesCodes, codes: np.ndarray, test: ValueTest, cache: ColumnCache
) -> np.ndarray | None:
    """Return a mask of the codes whose values pass a test, or None if it cannot be evaluated."""
    spend_work(_TEST_NS + len(codes))
    if test.values is not None and len(test.values) == 1:
        # job="api"
        (value,) = test.values
        passes: np.ndarray = codes == column.codes_by_value.get(value, -1)
        return passes
    # job=~"a.*" is evaluated once for each value.
    passing_values = _test_values(head, column.values, test, cache)
    return None if passing_values is None else passing_values.take(codes)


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
