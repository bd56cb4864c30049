"""Finds the live rows of a shard by the hash of a unique key, in its buffers and its segments.

Whatever lacks hashes gets them first. A replica therefore needs to do nothing until it is promoted, and neither does
a shard whose table gets a new index. The caller holds the write lock, so that no row comes or goes meanwhile.

A buffer keeps its hashes in memory. A segment has them sorted, in one or more *sections*, and is searched by bisection.
For a large write, a *filter* with one bit for each prefix of a hash first rules out most hashes, as a Bloom filter
does. A *suspect* is a new row whose hash is not ruled out, so that the caller has to compare its key.

Two hashes are special: ``NO_KEY`` (0) for a row that is not in the index, and ``FAILED`` for one whose key could not be
computed. A *dead* row has been deleted or replaced. ``spend_work`` and ``spend_bytes`` both announce estimated
nanoseconds, so that long work leaves the event loop. The latter is for work whose result is kept.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache, partial
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.resources.memory import LEDGER, Use
from cratepy.resources.work_budget import is_on_event_loop, run_to_fill_cache, spend_bytes, spend_work
from cratepy.storage.buffer.key_hashes import KeyHashes
from cratepy.storage.buffer.write_buffer import FIRST_HEAD_ROW, WriteBuffer
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.index.building import estimate_build_bytes, sort_hashes
from cratepy.storage.index.entries import read_column
from cratepy.storage.index.sorted_index import Section
from cratepy.storage.index.unique_keys import FAILED, HASH_BITS, NO_KEY, SPARE_BITS, ReadCell, UniqueKey
from cratepy.storage.read.lookup import RowLocation, ShardState, find_row
from cratepy.storage.read.segment_indexes import estimate_build_ns, find_index
from cratepy.storage.segment.block_pieces import split_block
from cratepy.storage.segment.blocks import ID, Layout
from cratepy.storage.segment.segment import Segment
from cratepy.storage.unique.row_values import Hashes, hash_block, open_row

#: The filter of a segment has between this many bits for each row and twice as many.
_FILTER_ROW_BITS: Final = 8
#: Rough times in nanoseconds: for hashing a buffered row, for one of many searches in a section, for passing a dead
#: row, and for reading a live one.
_HASHED_ROW_NS: Final = 3_000
_SEARCH_NS: Final = 200
_DEAD_ROW_NS: Final = 500
_LIVE_ROW_NS: Final = 15_000

#: The ascending hashes of each section of a segment, and the positions of their rows.
Sections = Sequence[tuple[memoryview, memoryview]]


class StoredKeys:
    """The keys that the rows of a shard have in one unique index. It is valid until the next write."""

    __slots__ = ("_buffers", "_cache", "_layout", "_segments", "_signature", "_state")

    def __init__(self, key: UniqueKey, state: ShardState, layout: Layout, cache: ColumnCache) -> None:
        self._state, self._layout, self._cache, self._signature = state, layout, cache, key.signature
        self._buffers = [(buffer, _catch_up(key, buffer, rows, layout)) for buffer, rows in list_buffered_rows(state)]
        self._segments = [
            (live, live.segment.key_hashes.get(key.signature) or open_sections(key, live.segment, layout, cache))
            for live in state.segments
        ]

    def list_suspects(self, hashes: Hashes) -> list[int]:
        """Return the indexes of the new hashes that have failed, that repeat, or that a stored row may have."""
        if isinstance(hashes, list):
            return [
                row
                for row, key_hash in enumerate(hashes)
                if key_hash and (key_hash == FAILED or hashes.count(key_hash) > 1 or any(self._locate(key_hash)))
            ]
        # Searches in ascending order find more of their pages in the processor's caches.
        order = hashes.argsort()
        ascending = hashes[order]
        # This mask collects the suspects: failed hashes, repeated ones, and those in a buffer or a segment.
        are_known = ascending == FAILED
        repeats = ascending[1:] == ascending[:-1]
        are_known[1:] |= repeats
        are_known[:-1] |= repeats
        for _, buffered in self._buffers:
            buffered.mark_known(ascending, are_known)
        for live, sections in self._segments:
            passed = self._filter(live.segment, sections, ascending)
            spend_work(_SEARCH_NS * len(passed) * len(sections))
            wanted = ascending[passed]
            for sorted_hashes, _ in sections:
                stored = np.asarray(sorted_hashes)
                is_stored = stored.take(stored.searchsorted(wanted), mode="clip") == wanted
                are_known[passed[is_stored]] = True
        suspects: list[int] = order[are_known & (ascending != NO_KEY)].tolist()
        return suspects

    def _filter(self, segment: Segment, sections: Sections, hashes: np.ndarray) -> np.ndarray:
        """Return the indexes of the hashes that a segment may have. Without room for its filter, that is all."""
        cache, name = self._cache.indexes, (segment.key, self._signature, "filter")
        # The filter has 2**width bits. Building it takes too long for the event loop.
        width = (segment.rows * _FILTER_ROW_BITS).bit_length()
        if (bits := cache.find(name)) is None:
            if is_on_event_loop() or cache.cached_bytes + 2**width // 8 > cache.bytes_max:
                return np.arange(len(hashes))
            bits = cache.put(name, _build_filter(sections, width), size=2**width // 8)
        byte_indexes, masks = _locate_bits(hashes, width)
        passed: np.ndarray = (bits[byte_indexes] & masks).nonzero()[0]
        return passed

    def open_stored_row(self, row_id: str) -> ReadCell | None:
        """Return the reader of the live row with an id, if there is one."""
        if (location := find_row(self._state, row_id)) is None:
            return None
        spend_work(_LIVE_ROW_NS)
        holder, row = location
        block, position = holder.locate(row) if isinstance(holder, WriteBuffer) else holder.segment.locate(row)
        return open_row(block, position, self._layout)

    def find(self, key_hash: int) -> Iterator[tuple[str, ReadCell]]:
        """Yield the id and the reader of each live row that may have a hash."""
        for holder, row in self._locate(key_hash):
            spend_work(_LIVE_ROW_NS)
            if isinstance(holder, WriteBuffer):
                read_cell, row_id = open_row(*holder.locate(row), self._layout), holder.id_of(row)
            else:
                read_cell = open_row(*holder.segment.locate(row), self._layout)
                row_id = read_cell(ID)
            # A segment learns only from the next refresh that its row was replaced or deleted.
            latest = find_row(self._state, row_id)
            if latest is not None and latest[0] is holder and latest[1] == row:
                yield row_id, read_cell

    def _locate(self, key_hash: int) -> Iterator[RowLocation]:
        for buffer, buffered in self._buffers:
            for row in buffered.find(key_hash):
                spend_work(_DEAD_ROW_NS)
                if row not in buffer.dead:
                    yield buffer, row
        for live, sections in self._segments:
            for sorted_hashes, positions in sections:
                at = bisect_left(sorted_hashes, key_hash)
                while at < len(sorted_hashes) and sorted_hashes[at] == key_hash:
                    spend_work(_DEAD_ROW_NS)
                    if not live.is_dead(positions[at]):
                        yield live, positions[at]
                    at += 1

    def add_written(self, hashes: Hashes) -> None:
        """Take over the hashes of the rows that the write has added to the buffer, so that they are computed once."""
        active, buffered = self._buffers[0]
        if buffered.end < active.row_count:  # Two equal indexes share their hashes.
            active.buffered_bytes += buffered.add(hashes, active.dead)
        assert buffered.end == active.row_count


def list_buffered_rows(state: ShardState) -> Iterator[tuple[WriteBuffer, range]]:
    """Yield the numbers of all buffered rows, beginning with the ordinary rows of the buffer that is written."""
    # These are the transaction's own rows, the buffer that takes other writes, and the one that is being flushed.
    for buffer in (state.draft, state.active, state.frozen):
        if buffer is not None:
            yield buffer, range(buffer.row_count)
            # The head holds samples of time series, whose rows are numbered separately.
            if buffer.head is not None:
                yield buffer, range(FIRST_HEAD_ROW, FIRST_HEAD_ROW + buffer.head_row_count)


def hash_buffered_rows(key: UniqueKey, buffer: WriteBuffer, rows: range, layout: Layout) -> Iterator[Hashes]:
    """Yield the hashes of some rows of a buffer in their order, including those of dead rows."""
    for step in _split_rows(key, rows):
        for block, positions in buffer.group_by_block(np.arange(step.start, step.stop)):
            yield hash_block(key, block, range(positions[0], positions[-1] + 1), layout)


def _split_rows(key: UniqueKey, rows: range) -> Iterator[range]:
    """Yield the steps in which rows are hashed.

    Those of an expression double from a single row, so that even a write that runs out of time makes progress.
    """
    size = limits.SEGMENT_BLOCK_ROWS if key.allowance is None else 1
    while rows:
        yield rows[:size]
        rows, size = rows[size:], min(2 * size, limits.SEGMENT_BLOCK_ROWS)


def _catch_up(key: UniqueKey, buffer: WriteBuffer, rows: range, layout: Layout) -> KeyHashes:
    """Return the hashes of a buffer's rows, after adding those that are missing."""
    buffered = buffer.key_hashes.get((key.signature, rows.start))
    if buffered is None:
        buffered = buffer.key_hashes[key.signature, rows.start] = KeyHashes(rows.start, shift=SPARE_BITS)
    if buffered.end < rows.stop:
        spend_bytes(_HASHED_ROW_NS * (rows.stop - buffered.end))
        for hashes in hash_buffered_rows(key, buffer, range(buffered.end, rows.stop), layout):
            buffer.buffered_bytes += buffered.add(hashes, buffer.dead)
    return buffered


def open_sections(key: UniqueKey, segment: Segment, layout: Layout, cache: ColumnCache) -> Sections:
    """Return the hashes of a segment from its file, or else compute them.

    They stay with the segment until its files change. In a cache, every write might have to compute them again.
    """
    kept = segment.key_hashes
    if key.signature not in kept:
        index = find_index(segment, key, layout, cache)
        sections = _hash_segment(key, segment, layout) if index is None else index.sections
        # The index has one part, whose word 0 marks NULL and whose word 1 is the hash.
        pairs = ((section.parts[0][1].distances, section.positions) for section in sections)
        kept[key.signature] = [
            (sorted_hashes, positions) for sorted_hashes, positions in pairs if sorted_hashes is not None
        ]
    return kept[key.signature]


def _hash_segment(key: UniqueKey, segment: Segment, layout: Layout) -> list[Section]:
    """Compute the hashes of a segment. After an error, the next call continues where this one has stopped."""
    spend_bytes(estimate_build_ns(segment.blocks, key))
    # A search for duplicates holds no lock, so each caller works on a list of its own.
    batches = segment.unsorted_hashes.pop(key.signature, [])
    skipped = sum(map(len, batches))

    def hash_rest() -> list[Section]:
        first = 0
        for piece in (piece for block in segment.blocks for piece in split_block(block)):
            read = lru_cache(None)(partial(read_column, piece, layout=layout))
            for step in _split_rows(key, range(max(skipped - first, 0), piece.row_count)):
                batches.append(key.hash_rows(partial(_read_slice, read, step), len(step)))
            first += piece.row_count
        return list(sort_hashes(batches))

    try:
        with LEDGER.accounts[Use.MERGES].hold_nowait(estimate_build_bytes(segment.rows, key)):
            return run_to_fill_cache(hash_rest)
    except BaseException:
        segment.unsorted_hashes[key.signature] = batches
        raise


def _read_slice(read: Callable[[str], pa.Array], rows: range, source: str) -> pa.Array:
    return read(source).slice(rows.start, len(rows))


def _build_filter(sections: Sections, width: int) -> np.ndarray:
    """Return a bitmap with a bit for the uppermost ``width`` bits of each hash."""
    bits: np.ndarray = np.zeros(2**width // 8, np.uint8)
    for sorted_hashes, _ in sections:
        for start in range(0, len(sorted_hashes), limits.SEGMENT_BLOCK_ROWS):
            byte_indexes, masks = _locate_bits(
                np.asarray(sorted_hashes[start : start + limits.SEGMENT_BLOCK_ROWS]), width
            )
            # The hashes ascend, so those of one byte are adjacent. Their masks are joined before the byte is written.
            firsts = np.diff(byte_indexes, prepend=-1).nonzero()[0]
            bits[byte_indexes[firsts]] |= np.bitwise_or.reduceat(masks, firsts)
    return bits


def _locate_bits(hashes: np.ndarray, width: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the byte that has each hash's bit in a filter, and the mask of that bit."""
    numbers = (hashes >> (HASH_BITS - width)).view(np.int64)
    return numbers >> 3, 1 << (numbers.astype(np.uint8) & 7)
