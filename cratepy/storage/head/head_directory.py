"""Gives sorted rows of a head a directory of series (:mod:`cratepy.storage.segment.series_directory`).

The directory reads its pages through the same interface as that of a stored segment, so that whatever selects or lists
series needs no second implementation. No page exists in advance. A column's values and posting lists are built when a
query first needs them, and are kept in the node's cache of indexes.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from functools import partial
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.model.catalog.subcolumns import Subcolumn
from cratepy.resources.work_budget import spend_bytes
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.head.growing_columns import to_indexes
from cratepy.storage.head.label_index import LabelPairs, ObjectLabels
from cratepy.storage.head.sorted_rows import SortedRows
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.directory_pages import NumberList, Page, PagedList
from cratepy.storage.segment.directory_writing import is_listed, needs_own_column
from cratepy.storage.segment.row_order import invert_order
from cratepy.storage.segment.series_directory import (
    JSON_TEXT,
    STRING,
    ColumnEntry,
    Contents,
    DirectoryColumn,
    SeriesDirectory,
    SeriesEntry,
    TimeEntry,
)
from cratepy.storage.segment.shredding import shred
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import TypeKind
from cratepy.types.fixed_width import unpack_validity, view_numbers

#: The page of a label has the number of its object column in the high bits, and the code of its name in these.
_NAME_BITS: Final = 16
_ENTRY_BYTES: Final = 1_024
#: Rough times in nanoseconds for building any page, for each series of a column, and for each row of the stretches.
_PAGE_NS: Final = 150_000
_SERIES_NS: Final = 100
_ROW_NS: Final = 15


@dataclass(frozen=True, slots=True)
class _CacheEntries:
    """The entries of one range of rows in the node's cache of indexes, or those of one of its columns."""

    cache: ColumnCache
    key: object
    prefix: Hashable = None

    def get[T](self, name: Hashable, make: Callable[[], tuple[T, int]]) -> T:
        """Return what ``make`` builds, through the cache. It also returns the size of that."""

        def make_entry() -> tuple[T, int]:
            value, size = make()
            return value, size + _ENTRY_BYTES

        found: T = self.cache.get((self.key, "head", self.prefix, name), make_entry)
        return found


class _BuiltPages:
    """Pages that are built when they are read. The offset of a page is only its name."""

    def __init__(self, contents: Contents, builders: dict[int, Callable[[], tuple[Any, int]]], entries: _CacheEntries):
        self._contents = contents
        self._builders = builders
        self._entries = entries

    def read_contents(self) -> memoryview:
        return memoryview(msgspec.msgpack.encode(self._contents))

    def read[T](self, page: Page, unpack: Callable[[memoryview], tuple[T, int]]) -> T:
        found: T = self._entries.get(("page", page.offset), self._builders[page.offset])
        return found

    def cached[T](self, name: Hashable, make: Callable[[], tuple[T, int]]) -> T:
        return self._entries.get(name, make)


class _HeldPages:
    """The unpacked pages of the lists of one column. They are one entry of the cache, and do not refer to the head."""

    def __init__(self, entries: _CacheEntries) -> None:
        self._entries = entries
        self._pages: list[Any] = []
        self.held_bytes = 0

    def add_numbers(self, *columns: np.ndarray) -> PagedList:
        """Add a list whose items have an integer in each column, as one page."""
        if not (count := len(columns[0])):
            return PagedList(0, 1, [], [])
        return PagedList(count, count, [self._add(np.array(columns, np.int64))], [int(columns[0][0])])

    def add_strings(self, strings: pa.Array) -> PagedList:
        """Add a list of strings. A search converts a page to Python strings, so the pages are short."""
        size = limits.DIRECTORY_PAGE_STRINGS
        pages = [strings.slice(first, size) for first in range(0, len(strings), size)]
        return PagedList(len(strings), size, list(map(self._add, pages)), [page[0].as_py() for page in pages])

    def _add(self, page: Any) -> Page:
        self._pages.append(page)
        self.held_bytes += page.nbytes
        return Page(len(self._pages) - 1, 0, 0)

    def read_contents(self) -> memoryview:
        raise AssertionError("only the directory has contents")

    def read[T](self, page: Page, unpack: Callable[[memoryview], tuple[T, int]]) -> T:
        found: T = self._pages[page.offset]
        return found

    def cached[T](self, name: Hashable, make: Callable[[], tuple[T, int]]) -> T:
        return self._entries.get(name, make)


def open_directory(
    rows: SortedRows, block_starts: Sequence[int], layout: Layout, cache: ColumnCache, key: object
) -> SeriesDirectory:
    """Return the directory of sorted rows that are divided into blocks. ``key`` is that of their cache entries."""
    head, entries = rows.head, _CacheEntries(cache.indexes, key)
    builders: dict[int, Callable[[], tuple[Any, int]]] = {0: partial(_build_stretches, rows, block_starts, entries)}

    def add_column(page: int, kind: str, read_values: Callable[[], pa.Array]) -> ColumnEntry:
        entry = ColumnEntry(kind, Page(page, 0, 0))
        builders[page] = partial(_build_column, entry, read_values, len(rows.series), entries)
        return entry

    columns: dict[str, ColumnEntry] = {}
    labels: dict[str, dict[str, ColumnEntry]] = {}
    for number, field in enumerate(head.series.schema, 1):
        source, page = field.name, number << _NAME_BITS
        if source not in layout.types:
            continue  # The column was dropped.
        if layout.types[source].kind is not TypeKind.OBJECT:
            if is_listed(field.type) and not pa.types.is_timestamp(field.type):
                columns[source] = add_column(page, str(field.type), partial(head.read_series, source, rows.series))
            continue
        if (index := head.labels.find_labels(source, int(rows.series[-1]) + 1)) is None:
            continue
        list_pairs = partial(entries.get, ("pairs", source), partial(_list_pairs, index, rows.series))
        codes = {index.names[code]: code for code in np.bincount(list_pairs().name_codes).nonzero()[0].tolist()}
        labels[source] = {}
        for name in sorted(codes):
            kind = JSON_TEXT if name in index.json_names else STRING
            labels[source][name] = add_column(page + codes[name], kind, partial(_read_label, index, name, list_pairs))
        # Sub-columns that are no labels, such as numbers, get the pages after those that names can have.
        leaves = filter(needs_own_column, layout.object_subcolumns.get(source, ()))
        free_pages = range(page + limits.DIRECTORY_LABELS_MAX, page + (1 << _NAME_BITS))
        for leaf_page, leaf in zip(free_pages, leaves, strict=False):
            columns[leaf.source] = add_column(leaf_page, str(stored_type(leaf.type)), partial(_read_key, rows, leaf))
    time_type = str(head.points.columns[head.key.time].type)
    time = TimeEntry(head.key.time, time_type, rows.first_time, rows.last_time, rows.has_unique_times)
    contents = Contents(SeriesEntry(len(rows.series), Page(0, 0, 0), time, columns, labels))
    return SeriesDirectory(_BuiltPages(contents, builders, entries))


def _list_pairs(index: ObjectLabels, numbers: np.ndarray) -> tuple[LabelPairs, int]:
    pairs = index.list_pairs(numbers)
    return pairs, pairs.held_bytes


def _read_label(index: ObjectLabels, name: str, list_pairs: Callable[[], LabelPairs]) -> pa.Array:
    return index.read_label(name, list_pairs())


def _read_key(rows: SortedRows, leaf: Subcolumn) -> pa.Array:
    spend_bytes(10 * _SERIES_NS * len(rows.series))
    return shred(rows.head.read_series(leaf.base, rows.series), [leaf])[0]


def _build_column(
    entry: ColumnEntry, read_values: Callable[[], pa.Array], series_count: int, entries: _CacheEntries
) -> tuple[DirectoryColumn, int]:
    """Return a column with its ascending values and their posting lists, given the value of each series."""
    spend_bytes(_PAGE_NS + _SERIES_NS * series_count)
    values = read_values()
    is_valid = unpack_validity(values)
    series = np.arange(series_count) if is_valid is None else is_valid.nonzero()[0]
    encoded = values.drop_null().dictionary_encode()
    order: np.ndarray = view_numbers(pc.array_sort_indices(encoded.dictionary)).astype(np.int64)
    ascending = encoded.dictionary.take(to_indexes(order))
    # NumPy sorts narrow integers by their digits, which is much faster.
    codes = invert_order(order).astype(np.min_scalar_type(len(order)))[view_numbers(encoded.indices)]
    pages = _HeldPages(_CacheEntries(entries.cache, entries.key, entry.page.offset))
    lists = [
        pages.add_strings(ascending) if values.type == pa.string() else pages.add_numbers(view_numbers(ascending)),
        pages.add_numbers(np.append(0, np.bincount(codes, minlength=len(order)).cumsum())),
        pages.add_numbers(series[codes.argsort(kind="stable")]),
    ]
    return DirectoryColumn(pages, entry, lists, series_count), pages.held_bytes


def _build_stretches(
    rows: SortedRows, block_starts: Sequence[int], entries: _CacheEntries
) -> tuple[list[NumberList], int]:
    """Return the list of each series' first stretch, and that of the stretches. A stretch also ends with its block."""
    spend_bytes(_PAGE_NS + _ROW_NS * len(rows.rows))
    bounds = np.union1d(rows.starts, block_starts)
    starts = bounds[:-1]
    times = rows.head.times.take(rows.rows)
    steps = np.diff(times, prepend=times[:1]).view(np.uint64)
    steps[starts] = 1
    gap_bits = np.frexp(np.maximum.reduceat(steps, starts).astype(np.float64))[1]
    spans = times[bounds[1:] - 1] - times[starts]
    pages = _HeldPages(entries)
    lists = [
        pages.add_numbers(bounds.searchsorted(rows.starts)),
        pages.add_numbers(starts, np.diff(bounds), times[starts], spans, gap_bits),
    ]
    return [NumberList(pages, stored) for stored in lists], pages.held_bytes
