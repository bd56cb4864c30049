"""Gives each series of a head a code for its value of a column or label, by which queries find series.

A refresh replaces the newest ranges of a head, but its series only grow. The codes are therefore kept in the node's
cache of indexes, and are extended as series appear::

    series   0  1  2  3  4          values   0 NULL   1 "api"   2 "db"
    job      1  2  1  0  1          job="api" is the series 0, 2 and 4
"""

from __future__ import annotations

import threading
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.resources.work_budget import spend_bytes
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.head.growing_columns import with_room
from cratepy.storage.head.series_head import SeriesHead
from cratepy.types.fixed_width import view_numbers

#: The series that get their codes at once, which bounds the holds of the interpreter's lock.
_CODED_SERIES_MAX: Final = 8_192
#: Rough times in nanoseconds for giving codes to any series, and to each one.
_CODING_NS: Final = 100_000
_SERIES_NS: Final = 200
#: The memory of a cache entry, and of a value in a dictionary beyond its characters.
_ENTRY_BYTES: Final = 1_024
_VALUE_BYTES: Final = 160


class SeriesCodes:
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


def find_codes(
    head: SeriesHead, source: str, label: str | None, series_count: int, cache: ColumnCache
) -> SeriesCodes | None:
    """Return the codes of a column or its label, for at least so many series, or None if the series lack it."""
    key = (head.identity, "codes", source, label)
    # The entry exists before it is filled, so that the panels of a dashboard do not each fill their own.
    column: SeriesCodes = cache.find(key) or cache.get(key, lambda: (SeriesCodes(), _ENTRY_BYTES))
    while column.series_count < series_count:
        # The event loop must leave before it waits for a thread that is doing the same work.
        spend_bytes(_CODING_NS + _SERIES_NS * (series_count - column.series_count))
        with column.lock:
            numbers = np.arange(column.series_count, min(column.series_count + _CODED_SERIES_MAX, series_count))
            if len(numbers):
                values = _read_values(head, source, label, numbers)
                if values is None:
                    return None
                column.append(values)
                cache.put(key, column, size=column.held_bytes)
    return column


def _read_values(head: SeriesHead, source: str, label: str | None, numbers: np.ndarray) -> pa.Array | None:
    if label is not None:
        return head.labels.read_label(source, label, numbers)
    column = head.series.columns.get(source)
    return head.read_series(source, numbers) if column is not None and column.type == pa.string() else None
