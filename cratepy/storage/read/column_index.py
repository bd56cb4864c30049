"""Builds and searches the adaptive indexes of a block's scalar columns. There are two kinds::

    the column       b a c a
    a sorted index   1 3 0 2                 the positions in the order of their values, at two bytes for each row
    posting lists    a: 1 3   b: 0   c: 2    the positions of each value, for strings and integers that repeat

A binary search in a sorted index reads about thirty cells in place, and also finds ranges. A lookup in posting lists
reads no cell.

An index is scheduled when a second scan applies a selective filter to the column. It is built in the background and
lives in the node's cache, so it costs nothing on writes or on disk (Idreos, Kersten and Manegold, "Database Cracking",
2007).

Where a stored filter leads a lookup to its blocks, most blocks are compared once or never. They get an index only when
lookups have cost about as much as building it.
"""

from __future__ import annotations

import bisect
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from cratepy import limits
from cratepy.resources.work_budget import spend_bytes, spend_work
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.rows.cells import CellReader
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import TypeKind
from cratepy.types.fixed_width import from_numpy, view_numbers

#: Values of an IN list that are looked up in block indexes.
INDEX_VALUES_MAX: Final = 16
#: An index is used only if at most one in this many rows matches.
_SELECTIVE: Final = 64
#: The posting lists of several strings are joined only if at most one in this many rows is in them.
_SORTED_SHARE: Final = 8
_ENTRY_OVERHEAD_BYTES: Final = 256
#: A column without a dictionary gets posting lists if a block has at least this many rows for each value.
_ROWS_PER_LIST_MIN: Final = 2
#: Rough times in nanoseconds: for a binary search in cells, for looking up a posting list, and for sorting a position.
_SEARCH_NS: Final = 40_000
_LOOKUP_NS: Final = 3_000
_POSITION_NS: Final = 20
#: In a block with fewer rows, comparing all codes or numbers is as fast as a posting list.
POSTINGS_ROWS_MIN: Final = 4_096
#: Building the index of a column without a small dictionary takes as long as comparing all its rows this often.
_COMPARISONS_PER_BUILD: Final = 24
_NO_ROWS: Final[np.ndarray] = np.empty(0, np.uint16)
assert limits.SEGMENT_BLOCK_ROWS <= 2**16

#: Builds one kind of index for a column of a block, and returns it with its size in bytes. It is part of the cache key.
_Build = Callable[[LiveBlock, str], tuple[Any, int]]


class _Span(NamedTuple):
    """The values from ``low`` to ``high``, inclusive."""

    low: Any
    high: Any


class _CodedColumn(NamedTuple):
    """A code for each stored row of a column, and the value of each code."""

    codes: np.ndarray
    values: pa.Array


class _Postings(msgspec.Struct, frozen=True, gc=False):
    """The posting lists of one block's column. A dictionary of Python's would take ten times the memory."""

    #: The ascending key of each list: its integer, or the hash of its string.
    keys: Sequence[int]
    #: The stored positions of the rows, list by list, and the index among them at which each list starts.
    positions: np.ndarray
    starts: Sequence[int]
    #: The strings of the lists in UTF-8, and the offset of each.
    characters: bytes = b""
    offsets: Sequence[int] = ()

    def find(self, value: str | int) -> np.ndarray:
        """Return the ascending positions of a value's rows."""
        if isinstance(value, str):
            key = hash(value)
            text = value.encode(errors="surrogatepass")
        else:
            key = value
            text = None
        keys = self.keys
        index = bisect.bisect_left(keys, key)
        # Two strings may have the same hash, so the text decides.
        while index < len(keys) and keys[index] == key:
            if text is None or text == self.characters[self.offsets[index] : self.offsets[index + 1]]:
                return self.positions[self.starts[index] : self.starts[index + 1]]
            index += 1
        return _NO_ROWS


class _GroupedRows(NamedTuple):
    """Posting lists without their strings, the code that each list belongs to, and their size in bytes."""

    postings: _Postings
    codes: np.ndarray
    size: int


#: Is cached in place of the posting lists of a column whose values rarely repeat, so that they are not built again.
_NO_POSTINGS: Final = _Postings((), _NO_ROWS, ())


class IndexSearch:
    """Looks up the ranges of one scan in the indexes of their columns, and schedules the indexes that are missing."""

    def __init__(self, ranges: Sequence[ColumnRange], *, at_once: bool) -> None:
        """Prepare the search. With ``at_once``, indexes are built immediately and used however many rows match."""
        bounded = [wanted for wanted in ranges if wanted.minimum is not None or wanted.maximum is not None]
        # Equalities come first, because they are likely to be the most selective.
        self._ranges = sorted(bounded, key=lambda wanted: wanted.minimum != wanted.maximum)
        self._at_once = at_once
        #: Tells this scan from a second one that asks for the same index.
        self._identity = object()
        #: The sources for which a sample showed that few rows match.
        self._selective: set[str] = set()
        #: The size of the indexes that this scan uses or has scheduled. Beyond the cache size they would keep evicting
        #: each other.
        self._index_bytes = 0

    def candidate_rows(self, block: LiveBlock) -> np.ndarray | None:
        """Return the ascending positions of the live rows that may be in the ranges, or None if no index applies."""
        for wanted in tuple(self._ranges):
            try:
                found = self._search_range(block, wanted)
            except SegmentDamaged as error:
                raise block.fail_as_corrupt(error) from error
            if found is not None:
                return block.live_positions(found)
        return None

    def _search_range(self, block: LiveBlock, wanted: ColumnRange) -> np.ndarray | None:
        """Return the ascending stored positions of the rows that may be in one range, using the column's index.

        Return None if the index is not built or too many rows match.
        """
        stored, source = block.stored, wanted.source
        chunk = stored.chunk_metadata(source)
        if chunk is None or source not in block.layout.indexed:
            return None  # The column was added later, or has INDEX OFF.
        if chunk.minimum is None or chunk.maximum is None:
            return None  # The chunk contains NaN, so its values cannot be ordered.
        if chunk.minimum == chunk.maximum and not chunk.null_count and not self._at_once:
            return None  # No index can tell the rows apart.
        self._index_bytes += 2 * (stored.row_count + _ENTRY_OVERHEAD_BYTES)

        # `host IN ('a', 'b')` prefers posting lists. Anything else needs a sorted index.
        is_list = 0 < len(wanted.values) <= limits.POSTINGS_VALUES_MAX
        build = _choose_postings(block, source, at_once=self._at_once) if is_list else None
        index = None if build is None else _find_index(block, source, build, at_once=self._at_once)
        if build is None or index is _NO_POSTINGS:
            build = _build_sorted_index
            index = _find_index(block, source, build, at_once=self._at_once)

        if index is None:
            if not (is_list and _is_left_to_filter(block, source)):
                self._request_if_selective(block, wanted, _list_spans(wanted, chunk), build)
            return None
        matches: list[Any]
        if isinstance(index, _Postings):
            spend_work(_LOOKUP_NS * len(wanted.values))
            values: Collection[Any] = wanted.values
            matches = [index.find(value) for value in values]
        else:
            spans = _list_spans(wanted, chunk)
            spend_work(_SEARCH_NS * len(spans))
            read = stored.reader(source, block.layout.type_of(source))
            matches = [_binary_search(index, read, span) for span in spans]
        matches = [positions for positions in matches if len(positions)]
        if sum(map(len, matches)) * _SELECTIVE > stored.row_count and not self._at_once:
            return None
        return np.sort(np.concatenate(matches)) if matches else _NO_ROWS

    def _request_if_selective(
        self, block: LiveBlock, wanted: ColumnRange, spans: Sequence[_Span], build: _Build
    ) -> None:
        """Ask for a missing index. If a sample shows that many rows match, drop the range for all later blocks."""
        stored, source = block.stored, wanted.source
        if source not in self._selective:
            spend_work(_SEARCH_NS * (3 + len(spans)))
            if _seems_unselective(spans, stored.reader(source, block.layout.type_of(source)), stored.row_count):
                self._ranges.remove(wanted)
                return
            self._selective.add(source)
        if self._index_bytes <= block.cache.indexes.bytes_max:
            _request_index(block, source, build, self._identity)


def find_in_postings(block: LiveBlock, source: str, values: Collection[Any], *, at_once: bool) -> np.ndarray | None:
    """Return the ascending positions of the live rows whose column ``source`` holds one of the strings or integers.

    Return None if the column has no posting lists. With ``at_once``, they are built now. Without it, None is also
    returned if so many rows match that comparing all of them is faster.
    """
    if len(values) > limits.POSTINGS_VALUES_MAX:
        return None
    postings = _find_postings(block, source, at_once=at_once)
    if postings is None:
        return None
    spend_work(_LOOKUP_NS * len(values))
    lists = [postings.find(value) for value in values]
    if len(lists) == 1:
        found = lists[0]
    else:
        count = sum(map(len, lists))
        if count * _SORTED_SHARE > block.row_count and not at_once and _is_coded(block, source):
            return None  # Sorting so many positions takes longer than comparing all codes.
        spend_work(_POSITION_NS * count)
        found = np.concatenate(lists or [_NO_ROWS])
        found.sort(kind="stable")
    if block.selection is not None:
        spend_work(_LOOKUP_NS + 4 * _POSITION_NS * len(found))
        found = block.live_positions(found)
    return found.astype(np.intp)


def has_postings(block: LiveBlock, source: str) -> bool:
    """Return True if the posting lists of a column are built."""
    return _find_postings(block, source, at_once=False) is not None


def request_postings(block: LiveBlock, source: str, *, matches: int) -> None:
    """Record that a scan has compared all rows of a column to find some values, and how many rows had them.

    If posting lists would have helped, they are scheduled when that happens for the second time.
    """
    build = _choose_postings(block, source, at_once=False)
    if build is None:
        return
    is_selective = matches * _SELECTIVE <= block.row_count
    if not is_selective and not (build is _build_string_postings and _is_coded(block, source)):
        return  # Strings with a dictionary get their lists in any case, because those are cheap to build.
    if _find_index(block, source, build, at_once=False) is None and not _is_left_to_filter(block, source):
        _request_index(block, source, build, object())


# --- the cache of indexes --------------------------------------------------------------------------------------------


def _find_postings(block: LiveBlock, source: str, *, at_once: bool) -> _Postings | None:
    """Return the posting lists of a column, or None if it has none."""
    build = _choose_postings(block, source, at_once=at_once)
    if build is None:
        return None
    postings: _Postings | None = _find_index(block, source, build, at_once=at_once)
    return None if postings is _NO_POSTINGS else postings


def _choose_postings(block: LiveBlock, source: str, *, at_once: bool) -> _Build | None:
    """Return the function that builds a column's posting lists, or None if it gets none."""
    layout = block.layout
    if source not in layout.indexed or (block.row_count < POSTINGS_ROWS_MIN and not at_once):
        return None
    kind = layout.type_of(source)
    if kind.kind is TypeKind.TEXT:
        return _build_string_postings
    return _build_number_postings if kind.is_integer else None


def _find_index(block: LiveBlock, source: str, build: _Build, *, at_once: bool) -> Any:
    """Return the cached index of the kind that ``build`` makes. If it is missing, build it or return None."""
    key = (block.live.segment.key, source, block.index, build)
    index = block.cache.indexes.find(key)
    if index is None and at_once:
        spend_bytes(_SEARCH_NS * 4 + _POSITION_NS * 8 * block.stored.row_count)
        return block.cache.indexes.get(key, partial(build, block, source))
    return index


def _request_index(block: LiveBlock, source: str, build: _Build, scan: object) -> None:
    """Schedule the build of a missing index, unless ``scan`` is the first to ask for it."""
    key = (block.live.segment.key, source, block.index, build)
    first_scan = block.cache.indexes.get((*key, "asked by"), lambda: (scan, _ENTRY_OVERHEAD_BYTES))
    if first_scan is not scan:
        block.cache.indexes.schedule_build(key, partial(build, block, source))


def _is_left_to_filter(block: LiveBlock, source: str) -> bool:
    """Count a request for an index of values, and return True if a filter has led too few lookups to the block."""
    chunk = block.stored.chunk_metadata(source)
    if chunk is not None and 0 < chunk.count <= limits.ROW_SELECTION_DICTIONARY_VALUES_MAX:
        return False  # The index of a small dictionary is cheap to build.
    if not block.has_value_filter(source):
        return False
    key = (block.live.segment.key, source, block.index, "lookups")
    lookups: list[int] = block.cache.indexes.get(key, lambda: ([0], _ENTRY_OVERHEAD_BYTES))
    lookups[0] += 1
    return lookups[0] < _COMPARISONS_PER_BUILD


def _is_coded(block: LiveBlock, source: str) -> bool:
    """Return True if the rows of a column are compared as numbers: its own, or the codes of its strings."""
    chunk = block.chunk_metadata(source)
    return block.layout.type_of(source).is_integer or (chunk is not None and chunk.encoding is Encoding.DICTIONARY)


# --- posting lists ---------------------------------------------------------------------------------------------------


def _build_string_postings(block: LiveBlock, source: str) -> tuple[_Postings, int]:
    """Return the posting lists of a column of strings, and their size in bytes."""
    column = _encode(block, source)
    if column is None:
        return _NO_POSTINGS, _ENTRY_OVERHEAD_BYTES
    hashes = np.fromiter(map(hash, column.values.to_pylist()), np.int64, len(column.values))
    grouped = _group_rows(column, hashes)
    strings = column.values.cast(pa.large_string()).take(from_numpy(grouped.codes, pa.int64()))
    _, offsets, data = strings.buffers()
    characters = data.to_pybytes() if data else b""
    postings = replace(grouped.postings, characters=characters, offsets=memoryview(offsets.to_pybytes()).cast("q"))
    return postings, grouped.size + len(characters) + offsets.size


def _build_number_postings(block: LiveBlock, source: str) -> tuple[_Postings, int]:
    """Return the posting lists of a column of integers, and their size in bytes."""
    column = _encode(block, source)
    if column is None:
        return _NO_POSTINGS, _ENTRY_OVERHEAD_BYTES
    grouped = _group_rows(column, view_numbers(column.values).astype(np.int64))
    return grouped.postings, grouped.size


def _encode(block: LiveBlock, source: str) -> _CodedColumn | None:
    """Return a column as codes, or None if its values rarely repeat."""
    stored = block.stored
    if block.chunk_metadata(source) is None:
        return None
    try:
        codes, _ = block.read_codes(source, None)
        if codes is not None and codes.dictionary is not None:
            return _CodedColumn(codes.numbers, codes.dictionary)
        if not stored.has(source):
            return None
        values, _ = stored.execution_column(source, block.layout.type_of(source), None)
    except SegmentDamaged as error:
        raise block.fail_as_corrupt(error) from error
    if values.type == pa.string_view():
        values = values.cast(pa.large_string())
    encoded = values.dictionary_encode(null_encoding="encode")
    if len(encoded.dictionary) * _ROWS_PER_LIST_MIN > len(values):
        return None
    return _CodedColumn(view_numbers(encoded.indices), encoded.dictionary)


def _group_rows(column: _CodedColumn, keys: np.ndarray) -> _GroupedRows:
    """Make a posting list for each code whose value is not NULL. ``keys`` has the key of each code."""
    codes = np.flatnonzero(column.values.is_valid().to_numpy(zero_copy_only=False))
    codes = codes[keys[codes].argsort()]
    list_count = len(codes)
    # The rows with NULL get the number after the last list, so they are sorted to the end and belong to none.
    list_of_code = np.full(len(keys), list_count, np.min_scalar_type(len(keys)))
    list_of_code[codes] = np.arange(list_count)
    list_of_row = list_of_code[column.codes]
    lengths = np.bincount(list_of_row, minlength=list_count)[:list_count]
    starts = np.concatenate([[0], lengths.cumsum()]).astype(np.uint32)
    positions = list_of_row.argsort(kind="stable").astype(np.uint16)
    size = positions.nbytes + starts.nbytes + 8 * list_count + 4 * _ENTRY_OVERHEAD_BYTES
    return _GroupedRows(_Postings(keys[codes].data, positions, starts.data), codes, size)


# --- sorted indexes --------------------------------------------------------------------------------------------------


def _build_sorted_index(block: LiveBlock, source: str) -> tuple[memoryview, int]:
    """Return the positions of a column's non-NULL rows in value order, and the size of that index in bytes."""
    try:
        column = block.stored.column(source)
    except SegmentDamaged as error:
        raise block.fail_as_corrupt(error) from error
    assert column is not None, "it has bounds"
    positions = pc.array_sort_indices(column)[: len(column) - column.null_count].to_numpy().astype(np.uint16)
    return memoryview(positions), positions.nbytes + _ENTRY_OVERHEAD_BYTES


def _list_spans(wanted: ColumnRange, chunk: ColumnChunk) -> list[_Span]:
    """Return what to search for: each value of a short list, and otherwise the whole range."""
    if 0 < len(wanted.values) <= INDEX_VALUES_MAX:
        return [_Span(value, value) for value in wanted.values]
    low = chunk.minimum if wanted.minimum is None else wanted.minimum
    high = chunk.maximum if wanted.maximum is None else wanted.maximum
    return [_Span(low, high)]


def _binary_search(index: memoryview, read: CellReader, span: _Span) -> memoryview:
    """Return the slice of a sorted index whose values are in a span."""
    first = bisect.bisect_left(index, span.low, key=read)
    if first == len(index) or read(index[first]) > span.high:
        return index[:0]
    return index[first : bisect.bisect_right(index, span.high, first, key=read)]


def _seems_unselective(spans: Sequence[_Span], read: CellReader, rows: int) -> bool:
    """Return True if a sample of the block suggests that too many rows match for an index to help."""
    sample = list(map(read, range(0, rows, max(1, rows // (2 * _SELECTIVE)))))
    matching = 0
    for low, high in spans:
        if low == high:
            matching += sample.count(low)
        else:
            matching += len([value for value in sample if value is not None and low <= value <= high])
    return matching * _SELECTIVE > max(len(sample), 2 * _SELECTIVE)
