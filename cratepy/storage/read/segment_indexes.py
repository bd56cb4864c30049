"""Gives a scan the sorted index of a segment, whether that is stored or is built in memory.

    a segment with a file for the index                     the file, read in place
    buffered rows or a small segment, for a declared index  built by the first scan, and cached
    any other segment                                       *adaptive*: built in the background once scans ask for it

An adaptive index costs nothing on writes or on disk (Idreos, Kersten and Manegold, "Database Cracking", 2007).

A scan calls :func:`find_index`. If there is none, it reads the rows, and reports that with :func:`request_index`. The
second full scan of a segment for ``WHERE code = ?`` thus schedules an index of ``code``, if the cache has room.

An index is *declared* if CREATE INDEX has made it. Its ``spec`` lists the *parts* of its key, which are columns or
expressions, and its *signature* is the hash that names its files and cache entries. Only an index of expressions has an
``allowance``, which limits their processor time, and it ``has_failed`` once that is used up.

Scans read a *range* of rows in the write buffer as a BufferedSegment, and fresh samples of time series as a
HeadSegment. A short range is extended by each refresh, so its index is kept on its block and *grows* with it
(:mod:`cratepy.storage.index.growing`).

``spend_bytes`` announces work that fills a cache, and raises to move a statement to a worker thread if that is too much
for the event loop. It counts a byte as a nanosecond, so it is given estimated times here.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from cratepy.resources.memory import LEDGER, Use
from cratepy.resources.work_budget import run_to_fill_cache, spend_bytes
from cratepy.storage.buffer.buffered_segment import BufferedBlock, BufferedSegment
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.head.head_segment import HeadSegment
from cratepy.storage.index.allowances import LimitExceeded
from cratepy.storage.index.building import build_sections, estimate_build_bytes
from cratepy.storage.index.entries import IndexedBlock
from cratepy.storage.index.growing import ADDED_ROWS_MAX, GrowingIndex, Key
from cratepy.storage.index.index_file import open_index
from cratepy.storage.index.keys import INDEX_TEXT_BYTES_MAX, WORD_BYTES, Form
from cratepy.storage.index.sorted_index import SortedIndex
from cratepy.storage.index.specs import IndexSpec, KeyPart, list_declared
from cratepy.storage.read.lookup import open_cells
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.segment import Segment
from cratepy.storage.segment.time_slice import TimeSlice

#: A segment with fewer rows stores no index, because sorting them takes less time than syncing a file.
STORED_INDEX_ROWS_MIN: Final = 2_048
#: An adaptive index is built once scans have read its segment this often. If it would evict others, they must have
#: read it so often that the build is a small part of their cost, since it may be evicted in turn.
_SCANS_PER_BUILD: Final = 2
_SCANS_PER_EVICTING_BUILD: Final = 64
#: The assumed size of an index that has never been built, for each row and part.
_ROW_BYTES: Final = 12
#: What the count of those scans is charged in the cache.
_DEMAND_BYTES: Final = 256
#: Rough times in nanoseconds for each part: for any build, for sorting a value, and for computing one in Python.
_BUILD_NS: Final = 150_000
_SORTED_VALUE_NS: Final = 150
_COMPUTED_VALUE_NS: Final = 4_000
#: The bytes whose checksum is computed in a nanosecond.
_CHECKED_BYTES_PER_NS: Final = 2

IndexedSegment = Segment | BufferedSegment | HeadSegment


@dataclass(slots=True)
class _Demand:
    """The size of a missing index, and the rows that scans have read for lack of it."""

    size_bytes: int
    scanned_rows: int = 0


def find_index(
    segment: IndexedSegment, spec: IndexSpec, layout: Layout, cache: ColumnCache, *, at_once: bool = False
) -> SortedIndex | None:
    """Return an index of a segment, or None if it has none yet. With ``at_once``, a valid one is built now.

    Raises SegmentDamaged.
    """
    if isinstance(segment, Segment) and (stored := segment.index_files.get(spec.signature)) is not None:
        # The first load computes the checksum of the whole file.
        if not stored.is_verified:
            spend_bytes(stored.entry.size // _CHECKED_BYTES_PER_NS)
            stored.file.check_size()
        index = stored.file.load(open_index)
        stored.is_verified = True
        return index
    if isinstance(segment, BufferedSegment):
        kept: GrowingIndex | None = segment.block.indexes.get(spec.signature)
        # An index that was inherited from a shorter range lacks the latest rows, and grows below.
        if kept is not None and kept.row_count == segment.rows:
            return kept.whole
    key = (segment.key, spec.signature)
    found: SortedIndex | None = cache.indexes.find(key)
    if found is None and not spec.has_failed and (at_once or _is_built_by_first_scan(segment, spec, layout)):
        if isinstance(segment, BufferedSegment) and segment.block.keeps_indexes and _can_grow(spec):
            return _grow_index(segment.block, spec, layout)
        # If its expressions exceed their limits, the index becomes invalid and the scan does without it.
        with suppress(LimitExceeded):
            found = cache.indexes.get(key, partial(build_in_memory, segment.blocks, spec, layout))
    return found


def request_index(
    segment: IndexedSegment, spec: IndexSpec, layout: Layout, cache: ColumnCache, *, scanned_rows: int
) -> None:
    """Record that a selective scan has read rows for lack of an index, and schedule its build once that pays."""
    if not _is_declared(spec, layout) and not all(part.source in layout.indexed for part in spec.parts):
        return  # A column has INDEX OFF.
    if spec.allowance is not None:
        # An index of expressions is never adaptive. Their time is charged to whoever causes a build, and a background
        # build has no such owner. The index is declared, so the segment will get its file anyway.
        return
    indexes, key = cache.indexes, (segment.key, spec.signature)
    assumed_bytes = _ROW_BYTES * segment.rows * len(spec.parts)
    demand: _Demand = indexes.get((*key, "demand"), lambda: (_Demand(assumed_bytes), _DEMAND_BYTES))
    demand.scanned_rows += scanned_rows
    has_room = indexes.cached_bytes + demand.size_bytes <= indexes.bytes_max
    # A segment is not mapped if reading it may have to wait for a request, which also makes a build expensive.
    scans = _SCANS_PER_BUILD if has_room and segment.is_mapped else _SCANS_PER_EVICTING_BUILD
    # An index that would take more than half of the cache is never built.
    if demand.scanned_rows < scans * segment.rows or 2 * demand.size_bytes > indexes.bytes_max:
        return

    def build() -> tuple[SortedIndex, int]:
        index, demand.size_bytes = build_in_memory(segment.blocks, spec, layout)
        # If the index is evicted, scans have to ask for it all over again.
        demand.scanned_rows = 0
        return index, demand.size_bytes

    indexes.schedule_build(key, build)


def is_requested(segment: IndexedSegment, spec: IndexSpec, cache: ColumnCache) -> bool:
    """Return True if scans have lately asked for an adaptive index of the whole segment."""
    return cache.indexes.peek((segment.key, spec.signature, "demand")) is not None


def stores_indexes(rows: int) -> bool:
    """Return True if a segment with so many rows gets a file for each index of its table."""
    return rows >= STORED_INDEX_ROWS_MIN


def build_in_memory(blocks: Sequence[IndexedBlock], spec: IndexSpec, layout: Layout) -> tuple[SortedIndex, int]:
    """Build the index of adjacent blocks, and return it with its size in bytes."""
    if isinstance(blocks[0], BufferedBlock):
        blocks[0].has_index = True  # The cache entry must be evicted when a refresh replaces this range.
    index = _build(blocks, spec, layout)
    return index, index.size_bytes


def _build(blocks: Sequence[IndexedBlock], spec: IndexSpec, layout: Layout) -> SortedIndex:
    rows = sum(block.row_count for block in blocks)
    spend_bytes(estimate_build_ns(blocks, spec))
    with LEDGER.accounts[Use.MERGES].hold_nowait(estimate_build_bytes(rows, spec)):
        sections = run_to_fill_cache(lambda: list(build_sections(blocks, spec, layout)))
    return SortedIndex(sections, has_elements=spec.has_elements)


def _can_grow(spec: IndexSpec) -> bool:
    """Return True if each row has one key, which is quickly made from its values."""
    return not spec.has_elements and all(part.source and part.form in (Form.INTEGER, Form.TEXT) for part in spec.parts)


def _grow_index(block: BufferedBlock, spec: IndexSpec, layout: Layout) -> SortedIndex:
    """Return the index of a short range, for which only the rows since its last index are read if they are few."""
    index = block.indexes.get(spec.signature) or GrowingIndex(SortedIndex((), has_elements=False), 0)
    if rows := range(block.first + index.row_count, block.end):
        keys = _read_keys(block, rows, spec, layout) if len(index.added) + len(rows) <= ADDED_ROWS_MAX else None
        # With too many new rows or too long a text, the whole range is sorted again.
        index = index.add_rows(keys) if keys else GrowingIndex(_build([block], spec, layout), block.row_count)
        block.indexes[spec.signature] = index
    return index.whole


def _read_keys(block: BufferedBlock, rows: range, spec: IndexSpec, layout: Layout) -> list[Key] | None:
    """Return the keys of some rows of a range's buffer, or None if a text is too long to be told apart."""
    spend_bytes(len(rows) * len(spec.parts) * (_COMPUTED_VALUE_NS + block.raw_bytes // block.row_count))
    keys = []
    for holder, position in map(block.buffer.locate, rows):
        values = [open_cells(holder, part.source, layout)(position) for part in spec.parts]
        # The range of one key has a pair of equal limits for each part. Either is that part's encoded value.
        keys.append(tuple([words for words, _ in spec.key_range(values)]))
    return None if any(len(words) * WORD_BYTES > INDEX_TEXT_BYTES_MAX for key in keys for words in key) else keys


def estimate_build_ns(blocks: Sequence[IndexedBlock], spec: IndexSpec) -> int:
    """Estimate the time that building the index of some blocks takes."""
    return sum(_estimate_part_ns(block, part) for block in blocks for part in spec.parts)


def _estimate_part_ns(block: IndexedBlock, part: KeyPart) -> int:
    """Estimate the time for one part of the keys of a block."""
    is_computed = part.expression is not None or part.form is Form.ORDER_KEY
    row_ns = _COMPUTED_VALUE_NS if is_computed else _SORTED_VALUE_NS
    # Large values take longer. A TimeSlice, which is the rows of one period, has no estimate of their size.
    if not isinstance(block, TimeSlice) and (is_computed or part.has_elements or part.form is Form.TEXT):
        size = block.value_bytes(part.source) if part.source else block.raw_bytes // block.row_count
        # An array is assumed to have an element for every eight bytes. Other values cost a nanosecond for each byte.
        row_ns += size * (row_ns // WORD_BYTES if part.has_elements else 1)
    return _BUILD_NS + row_ns * block.row_count


def _is_built_by_first_scan(segment: IndexedSegment, spec: IndexSpec, layout: Layout) -> bool:
    """Return True for a declared index of buffered rows or of a small segment, which never get a file."""
    return (isinstance(segment, BufferedSegment) or not stores_indexes(segment.rows)) and _is_declared(spec, layout)


def _is_declared(spec: IndexSpec, layout: Layout) -> bool:
    return any(declared.signature == spec.signature for declared in list_declared(layout).values())
