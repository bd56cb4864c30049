"""Builds and searches adaptive indexes on scalar columns. An index lists a block's row positions in value order, at two
bytes per row.

An index is scheduled when a second scan applies a selective filter to the column. It is built in the background and
lives in the node's cache, so it costs nothing on writes or on disk (Idreos, Kersten and Manegold, "Database Cracking",
2007). A binary search reads about thirty cells in place.

A column whose strings or integers repeat, such as the names of series, gets *posting lists* in the same way: the
positions of each value's rows, which a lookup finds without reading a cell.

Where a stored filter leads a lookup to its blocks, most blocks are compared once or never. They get an index only when
lookups have cost about as much as building it.
"""

from __future__ import annotations

import bisect
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.rows.cells import CellReader
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import TypeKind
from cratepy.types.fixed_width import from_numpy, view_numbers
from cratepy.work_budget import spend_bytes, spend_work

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

_Build = Callable[[LiveBlock, str], tuple[Any, int]]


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
        keys, offsets = self.keys, self.offsets
        key, text = (hash(value), value.encode(errors="surrogatepass")) if isinstance(value, str) else (value, None)
        at = bisect.bisect_left(keys, key)
        while at < len(keys) and keys[at] == key:
            if text is None or text == self.characters[offsets[at] : offsets[at + 1]]:
                return self.positions[self.starts[at] : self.starts[at + 1]]
            at += 1
        return _NO_ROWS


#: Stands for the posting lists of a column that cannot have any.
_UNLISTED: Final = _Postings((), _NO_ROWS, ())


class IndexSearch:
    """Looks up the range predicates of one scan in column indexes, and schedules the indexes that are missing."""

    def __init__(self, ranges: Sequence[ColumnRange], *, at_once: bool) -> None:
        """Prepare the search. With ``at_once``, indexes are built immediately and used however many rows match."""
        bounded = [one for one in ranges if one.minimum is not None or one.maximum is not None]
        self._ranges = sorted(bounded, key=lambda one: one.minimum != one.maximum)
        self._at_once = at_once
        self._name = object()
        #: The sources for which a sample showed that few rows match.
        self._selective: set[str] = set()
        #: The size of the indexes that this scan uses or has scheduled. Beyond the cache size they would keep evicting
        #: each other.
        self._index_bytes = 0

    def candidate_rows(self, block: LiveBlock) -> np.ndarray | None:
        """Return the ascending positions of the block's live rows that may match the ranges, or None if no index
        applies.
        """
        for wanted in tuple(self._ranges):
            try:
                found = self._search_range(block, wanted)
            except SegmentDamaged as error:
                raise block.fail_as_corrupt(error) from error
            if found is not None:
                return block.live_positions(found)
        return None

    def _search_range(self, block: LiveBlock, wanted: ColumnRange) -> np.ndarray | None:
        """Return the ascending stored positions of the rows that may match one range, using the column's index.

        Return None if the index is not built or too many rows match. A missing index is scheduled once a second search
        asks for it, or built at once. A range that a sample shows to be unselective is dropped for
        all later blocks.
        """
        stored, source = block.stored, wanted.source
        piece = stored.chunk_metadata(source)
        # A chunk without min/max contains NaN, so its values cannot be ordered.
        if piece is None or piece.minimum is None or piece.maximum is None or source not in block.layout.indexed:
            return None
        if piece.minimum == piece.maximum and not piece.null_count and not self._at_once:
            return None  # No index can tell the rows apart.
        spans: list[tuple[Any, Any]] = [(value, value) for value in wanted.values]
        if not 0 < len(spans) <= limits.INDEX_VALUES_MAX:
            low, high = wanted.minimum, wanted.maximum
            spans = [(piece.minimum if low is None else low, piece.maximum if high is None else high)]
        self._index_bytes += 2 * (stored.row_count + _ENTRY_OVERHEAD_BYTES)
        is_list = 0 < len(wanted.values) <= limits.POSTINGS_VALUES_MAX
        build = _choose_postings(block, source, at_once=self._at_once) if is_list else None
        if build is None or (index := _find_index(block, source, build, at_once=self._at_once)) is _UNLISTED:
            build = _build_index
            index = _find_index(block, source, build, at_once=self._at_once)
        if isinstance(index, _Postings):
            spend_work(_LOOKUP_NS * len(wanted.values))
            values: Collection[Any] = wanted.values
            runs: list[Any] = [run for run in map(index.find, values) if len(run)]
        elif index is not None:
            spend_work(_SEARCH_NS * len(spans))
            read = stored.reader(source, block.layout.type_of(source))
            runs = [run for low, high in spans if len(run := _binary_search(index, read, low, high))]
        elif is_list and _is_left_to_filter(block, source):
            return None
        else:
            if source not in self._selective:
                spend_work(_SEARCH_NS * (3 + len(spans)))
                if _seems_unselective(spans, stored.reader(source, block.layout.type_of(source)), stored.row_count):
                    self._ranges.remove(wanted)
                    return None
            self._selective.add(source)
            if self._index_bytes <= block.cache.indexes.bytes_max:
                _request_index(block, source, build, self._name)
            return None
        if sum(map(len, runs)) * _SELECTIVE > stored.row_count and not self._at_once:
            return None
        return np.sort(np.concatenate(runs)) if runs else _NO_ROWS


def find_in_postings(block: LiveBlock, source: str, values: Collection[Any], *, at_once: bool) -> np.ndarray | None:
    """Return the ascending positions of the live rows whose column ``source`` holds one of the strings or integers.

    Return None if the column has no posting lists (the rows of each value). With ``at_once``, they are built now.
    Without it, None is also returned if so many rows match that comparing all of them is faster.
    """
    if len(values) > limits.POSTINGS_VALUES_MAX or (build := _choose_postings(block, source, at_once=at_once)) is None:
        return None
    if (postings := _find_index(block, source, build, at_once=at_once)) is None or postings is _UNLISTED:
        return None
    spend_work(_LOOKUP_NS * len(values))
    lists = list(map(postings.find, values))
    if len(lists) == 1:
        found = lists[0]
    elif (count := sum(map(len, lists))) * _SORTED_SHARE > block.row_count and not at_once and _is_coded(block, source):
        return None
    else:
        spend_work(_POSITION_NS * count)
        found = np.concatenate(lists or [_NO_ROWS])
        found.sort(kind="stable")
    if block.selection is not None:
        spend_work(_LOOKUP_NS + 4 * _POSITION_NS * len(found))
        found = block.live_positions(found)
    return found.astype(np.intp)


def has_postings(block: LiveBlock, source: str) -> bool:
    """Return True if the posting lists of a column are built."""
    build = _choose_postings(block, source, at_once=False)
    postings = None if build is None else _find_index(block, source, build, at_once=False)
    return postings is not None and postings is not _UNLISTED


def request_postings(block: LiveBlock, source: str, *, matches: int) -> None:
    """Record that a scan has compared all rows of a column to find some values, and how many rows had them.

    If posting lists would have helped, they are scheduled when that happens for the second time.
    """
    if (build := _choose_postings(block, source, at_once=False)) is None:
        return
    is_worth = matches * _SELECTIVE <= block.row_count or (build is _build_string_postings and _is_coded(block, source))
    if is_worth and _find_index(block, source, build, at_once=False) is None and not _is_left_to_filter(block, source):
        _request_index(block, source, build, object())


def _is_left_to_filter(block: LiveBlock, source: str) -> bool:
    """Count a request for an index of values, and return True if a filter has led too few lookups to the block."""
    chunk = block.stored.chunk_metadata(source)
    if chunk is not None and 0 < chunk.count <= limits.ROW_SELECTION_DICTIONARY_VALUES_MAX:
        return False
    if not block.has_value_filter(source):
        return False
    key = block.live.segment.key, source, block.index, "lookups"
    lookups: list[int] = block.cache.indexes.get(key, lambda: ([0], _ENTRY_OVERHEAD_BYTES))
    lookups[0] += 1
    return lookups[0] < _COMPARISONS_PER_BUILD


def _is_coded(block: LiveBlock, source: str) -> bool:
    """Return True if the rows of a column are compared as numbers: its own, or the codes of its strings."""
    chunk = block.chunk_metadata(source)
    return block.layout.type_of(source).is_integer or (chunk is not None and chunk.encoding is Encoding.DICTIONARY)


def _choose_postings(block: LiveBlock, source: str, *, at_once: bool) -> _Build | None:
    """Return the function that builds a column's posting lists, or None if it gets none."""
    layout = block.layout
    if source not in layout.indexed or (block.row_count < POSTINGS_ROWS_MIN and not at_once):
        return None
    kind = layout.type_of(source)
    return _build_string_postings if kind.kind is TypeKind.TEXT else _build_number_postings if kind.is_integer else None


def _find_index(block: LiveBlock, source: str, build: _Build, *, at_once: bool) -> Any:
    """Return the cached index of the kind that ``build`` makes. If it is missing, build it or return None."""
    key, indexes = (block.live.segment.key, source, block.index, build), block.cache.indexes
    if (index := indexes.find(key)) is None and at_once:
        spend_bytes(_SEARCH_NS * 4 + _POSITION_NS * 8 * block.stored.row_count)
        return indexes.get(key, partial(build, block, source))
    return index


def _request_index(block: LiveBlock, source: str, build: _Build, scan: object) -> None:
    """Schedule the build of a missing index, unless ``scan`` is the first to ask for it."""
    key, indexes = (block.live.segment.key, source, block.index, build), block.cache.indexes
    if indexes.get((*key, "asked by"), lambda: (scan, _ENTRY_OVERHEAD_BYTES)) is not scan:
        indexes.schedule_build(key, partial(build, block, source))


def _build_string_postings(block: LiveBlock, source: str) -> tuple[_Postings, int]:
    """Return the posting lists of a column of strings, and their size in bytes."""
    if (coded := _encode(block, source)) is None:
        return _UNLISTED, _ENTRY_OVERHEAD_BYTES
    codes, strings = coded
    keys = np.fromiter(map(hash, strings.to_pylist()), np.int64, len(strings))
    lists, order, size = _list_rows(codes, strings, keys)
    listed = strings.cast(pa.large_string()).take(from_numpy(order, pa.int64()))
    _, offsets, characters = listed.buffers()
    texts = characters.to_pybytes() if characters else b""
    made = msgspec.structs.replace(lists, characters=texts, offsets=memoryview(offsets.to_pybytes()).cast("q"))
    return made, size + len(texts) + offsets.size


def _build_number_postings(block: LiveBlock, source: str) -> tuple[_Postings, int]:
    """Return the posting lists of a column of integers, and their size in bytes."""
    if (coded := _encode(block, source)) is None:
        return _UNLISTED, _ENTRY_OVERHEAD_BYTES
    lists, _, size = _list_rows(*coded, view_numbers(coded[1]).astype(np.int64))
    return lists, size


def _encode(block: LiveBlock, source: str) -> tuple[np.ndarray, pa.Array] | None:
    """Return a code for each stored row of a column and the value of each code, or None if values rarely repeat."""
    stored = block.stored
    if block.chunk_metadata(source) is None:
        return None
    try:
        codes, _ = block.read_codes(source, None)
        if codes is not None and codes.dictionary is not None:
            return codes.numbers, codes.dictionary
        if not stored.has(source):
            return None
        values, _ = stored.execution_column(source, block.layout.type_of(source), None)
    except SegmentDamaged as error:
        raise block.fail_as_corrupt(error) from error
    values = values.cast(pa.large_string()) if values.type == pa.string_view() else values
    encoded = values.dictionary_encode(null_encoding="encode")
    if len(encoded.dictionary) * _ROWS_PER_LIST_MIN > len(values):
        return None
    return view_numbers(encoded.indices), encoded.dictionary


def _list_rows(codes: np.ndarray, values: pa.Array, keys: np.ndarray) -> tuple[_Postings, np.ndarray, int]:
    """Return the posting lists of the codes whose values are not NULL, the code of each list, and their size."""
    order = np.flatnonzero(values.is_valid().to_numpy(zero_copy_only=False))
    order = order[keys[order].argsort()]
    ranks = np.full(len(keys), len(order), np.min_scalar_type(len(keys)))
    ranks[order] = np.arange(len(order))
    ranks = ranks[codes]
    starts = np.concatenate([[0], np.bincount(ranks, minlength=len(order))[: len(order)].cumsum()]).astype(np.uint32)
    positions = ranks.argsort(kind="stable").astype(np.uint16)
    size = positions.nbytes + starts.nbytes + 8 * len(order) + 4 * _ENTRY_OVERHEAD_BYTES
    return _Postings(keys[order].data, positions, starts.data), order, size


def _binary_search(order: memoryview, read: CellReader, low: Any, high: Any) -> memoryview:
    """Return the slice of the sorted positions whose values are between ``low`` and ``high``, inclusive."""
    first = bisect.bisect_left(order, low, key=read)
    if first == len(order) or read(order[first]) > high:
        return order[:0]
    return order[first : bisect.bisect_right(order, high, first, key=read)]


def _seems_unselective(spans: Sequence[tuple[Any, Any]], read: CellReader, rows: int) -> bool:
    """Return True if a sample of the block suggests that too many rows match for an index to help."""
    sample = [read(row) for row in range(0, rows, max(1, rows // (2 * _SELECTIVE)))]
    found = sum(value is not None and low <= value <= high for value in sample for low, high in spans)
    return found * _SELECTIVE > max(len(sample), 2 * _SELECTIVE)


def _build_index(block: LiveBlock, source: str) -> tuple[memoryview, int]:
    """Return the positions of a column's non-NULL rows in value order, and the size of that index in bytes."""
    try:
        column = block.stored.column(source)
    except SegmentDamaged as error:
        raise block.fail_as_corrupt(error) from error
    assert column is not None, "it has bounds"
    places = pc.array_sort_indices(column)[: len(column) - column.null_count].to_numpy().astype(np.uint16)
    return memoryview(places), places.nbytes + _ENTRY_OVERHEAD_BYTES
