"""Reads the live rows of segments in the order of their sequence numbers, however the segments are sorted.

Runs follow each other in that order (:mod:`cratepy.storage.segment.runs`), so only the rows within a sorted run have to
be put back. Any range of its sequence numbers is spread over all its blocks, and decoding those for each page would be
quadratic. A run of several blocks is therefore read in a few large *windows* of sequence numbers, which stay in the
column cache. They include deleted rows, and so remain valid while rows are deleted.

The rows of a buffer's head are read in the order of their arrival, and are interleaved with its ordinary rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain, groupby
from typing import Final

import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy import limits
from cratepy.storage.buffer.buffered_segment import BufferedBlock, LiveRange, SearchableSegment
from cratepy.storage.chunks.column_cache import ColumnCache, live_rows
from cratepy.storage.chunks.dictionary_arrays import expand, expanded_bytes
from cratepy.storage.chunks.statistics import may_match
from cratepy.storage.head.head_rows import HeadRows
from cratepy.storage.head.head_segment import HeadBlock, HeadSegment
from cratepy.storage.head.series_head import halve_to_fit
from cratepy.storage.operations import ColumnRange
from cratepy.storage.segment.block_pieces import BlockPiece, count_pieces, split_block
from cratepy.storage.segment.blocks import SEQ_NO
from cratepy.storage.segment.derived_chunks import DERIVATIONS
from cratepy.storage.segment.gathered_rows import GatheredRows
from cratepy.storage.segment.runs import Run
from cratepy.storage.segment.segment import LiveSegment, Segment
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.support.records import dataclass
from cratepy.types.fixed_width import view_numbers

#: A window takes about this share of the column cache, so that those of several readers fit in it.
_WINDOW_SHARE: Final = 1 / 16
#: The memory of a window's row beyond its columns: its sequence number and two positions.
_ROW_BYTES: Final = 24
_ENTRY_BYTES: Final = 512


@dataclass(frozen=True, slots=True, kw_only=True)
class OrderedRows:
    """Live rows with ascending ``seq_nos``. A reader that wants few of them or few columns pays only for those."""

    #: Returns the rows at some of the ``positions``, with those of the named columns that their segment stores.
    take: Callable[[np.ndarray, Sequence[str]], pa.RecordBatch]
    positions: np.ndarray
    seq_nos: np.ndarray

    def read(self, sources: Sequence[str]) -> pa.RecordBatch:
        """Return some columns of the rows, in storage representation. There must be at least one row."""
        return self.take(self.positions, sources)

    def select(self, chosen: np.ndarray | slice) -> OrderedRows:
        """Return the rows that a mask or a slice chooses."""
        return OrderedRows(take=self.take, positions=self.positions[chosen], seq_nos=self.seq_nos[chosen])


@dataclass(frozen=True, slots=True, kw_only=True)
class _Window:
    """The rows of a run within a range of sequence numbers. The arrays are in the order of those numbers."""

    rows: GatheredRows
    #: The position of each row in ``rows``, and in the segment.
    positions: np.ndarray
    segment_rows: np.ndarray
    seq_nos: np.ndarray


def list_rows_after(
    segments: Sequence[SearchableSegment], after: int, sources: Sequence[str], cache: ColumnCache
) -> Iterator[OrderedRows]:
    """Yield the live rows with a seq_no above ``after`` in that order, at most a block of them at a time.

    ``sources`` names all columns that will be read. Raises SegmentDamaged.
    """
    for _, group in groupby(segments, lambda live: live.buffer if isinstance(live, LiveRange) else None):
        ordinary, of_head = list[SearchableSegment](), list[Iterator[OrderedRows]]()
        for live in group:
            if isinstance(live.segment, HeadSegment):
                of_head.append(_list_head_rows(live.segment, live.deletes, after))
            else:
                ordinary.append(live)
        yield from _interleave(_list_ordinary_rows(ordinary, after, sources, cache), chain.from_iterable(of_head))


def _list_head_rows(segment: HeadSegment, deletes: BitMap | None, after: int) -> Iterator[OrderedRows]:
    """Yield the live rows of a range of a head that follow a seq_no."""
    head, sorted_rows = segment.head, segment.rows_by_series
    take = partial(_take_from_head, segment)
    dead = sorted_rows.rows[np.array(deletes or (), np.int64)]
    step = min(limits.SEGMENT_BLOCK_ROWS, limits.CHANGE_PAGE_ROWS)
    for first in range(sorted_rows.first, sorted_rows.end, step):
        end = min(first + step, sorted_rows.end)
        if head.read_seq_nos(np.array([end - 1]))[0] <= after:
            continue
        rows = np.arange(first, end)
        rows = rows[(head.read_seq_nos(rows) > after) & ~np.isin(rows, dead)]
        if not len(rows):
            continue
        for part in halve_to_fit(rows, head.measure_rows):
            # What does not fit into a page would be built in vain.
            pages = min(len(part), 1 + head.measure_rows(part) // limits.CHANGE_PAGE_BYTES)
            for page in np.array_split(part, pages):
                yield OrderedRows(take=take, positions=page, seq_nos=head.read_seq_nos(page))


def _take_from_head(segment: HeadSegment, rows: np.ndarray, sources: Sequence[str]) -> pa.RecordBatch:
    return HeadRows(segment.head, rows).batch_of(_select_fields(segment.schema, sources))


def _select_fields(schema: pa.Schema, sources: Sequence[str]) -> pa.Schema:
    """Return the schema of those of the ``sources`` that a schema has."""
    stored = set(schema.names)
    return pa.schema([schema.field(source) for source in sources if source in stored])


def _interleave(first: Iterator[OrderedRows], second: Iterator[OrderedRows]) -> Iterator[OrderedRows]:
    """Yield the rows of two sequences, in each of which the seq_nos ascend, so that they ascend over both."""
    other = next(second, None)
    if other is None:
        yield from first
        return
    rows = next(first, None)
    while rows is not None:
        if other.seq_nos[0] < rows.seq_nos[0]:
            rows, other = other, rows
            first, second = second, first
        count = int(rows.seq_nos.searchsorted(other.seq_nos[0]))
        if count == len(rows.seq_nos):
            yield rows
            rows = next(first, None)
            continue
        yield rows.select(slice(count))
        rows = rows.select(slice(count, None))
    yield other
    yield from second


class _BlockReader:
    """Decodes a block when rows of it are first needed, and keeps the result for its other rows."""

    def __init__(self, block: StoredBlock | BufferedBlock | HeadBlock, schema: pa.Schema) -> None:
        self._block = block
        self._schema = schema
        self._batch: pa.RecordBatch | None = None

    def take(self, positions: np.ndarray, sources: Sequence[str]) -> pa.RecordBatch:
        if self._batch is None:
            self._batch = self._block.batch_of(self._schema)
        return _take_from_batch(self._batch, positions, sources)


def _take_from_batch(batch: pa.RecordBatch, positions: np.ndarray, sources: Sequence[str]) -> pa.RecordBatch:
    taken = batch.select(_select_fields(batch.schema, sources).names).take(pa.array(positions))
    return pa.RecordBatch.from_arrays([expand(column) for column in taken.columns], taken.schema.names)


def _list_ordinary_rows(
    segments: Sequence[SearchableSegment], after: int, sources: Sequence[str], cache: ColumnCache
) -> Iterator[OrderedRows]:
    """Do what :func:`list_rows_after` does, for stored segments and for ranges of ordinary rows."""
    newer = ColumnRange(SEQ_NO, minimum=after + 1)
    for live in segments:
        segment = live.segment
        statistics = segment.stored_statistics(SEQ_NO)
        for run in segment.runs:
            if not (indexes := [index for index in run.blocks if may_match(statistics[index], newer)]):
                continue
            schema = _select_fields(segment.schema, sources)
            if run.sorted_by and len(run.blocks) > 1:
                assert isinstance(live, LiveSegment), "buffered rows are not sorted"
                yield from _list_windows(live, run, after, schema, cache)
                continue
            for index in indexes:
                block = segment.blocks[index]
                seq_nos = _read_seq_nos(block)
                alive = None if live.deletes is None else live_rows(segment, index, live.deletes)
                positions = np.flatnonzero(seq_nos > after) if alive is None else alive[seq_nos[alive] > after]
                if run.sorted_by:
                    positions = positions[seq_nos[positions].argsort()]
                if isinstance(block, StoredBlock) and count_pieces(block) > 1:
                    yield from _list_pieces(block, schema, positions, seq_nos)
                elif len(positions):
                    yield OrderedRows(
                        take=_BlockReader(block, schema).take, positions=positions, seq_nos=seq_nos[positions]
                    )


def _list_pieces(
    block: StoredBlock, schema: pa.Schema, positions: np.ndarray, seq_nos: np.ndarray
) -> Iterator[OrderedRows]:
    """Yield the rows at some positions of an oversized block, as many at a time as a piece has."""

    def take(rows: np.ndarray, sources: Sequence[str]) -> pa.RecordBatch:
        piece, names = BlockPiece(block, rows), _select_fields(schema, sources).names
        return pa.RecordBatch.from_arrays([piece.column(name) for name in names], names)

    step = -(-block.row_count // count_pieces(block))
    for start in range(0, len(positions), step):
        rows = positions[start : start + step]
        yield OrderedRows(take=take, positions=rows, seq_nos=seq_nos[rows])


def _read_seq_nos(block: StoredBlock | BufferedBlock | HeadBlock) -> np.ndarray:
    return view_numbers(block.column(SEQ_NO))


def _list_windows(
    live: LiveSegment, run: Run, after: int, schema: pa.Schema, cache: ColumnCache
) -> Iterator[OrderedRows]:
    """Yield the rows after a seq_no of a sorted run that has several blocks."""
    segment, names = live.segment, tuple(schema.names)
    key = (segment.key, SEQ_NO, run.blocks.start, "windows", names)
    window_bytes = max(int(cache.bytes_max * _WINDOW_SHARE), 1)
    first = 0
    for last in cache.get(key, partial(_plan_windows, segment, run, names, window_bytes)):
        if last > after:
            window = cache.get((*key, first, last), partial(_read_window, segment, run, names, first, last))
            yield from _list_window(live, window, after)
        first = last + 1


def _plan_windows(segment: Segment, run: Run, sources: Sequence[str], window_bytes: int) -> tuple[list[int], int]:
    """Return the last seq_no of each window of a run, and the memory of that list."""
    seq_nos = np.concatenate([_read_seq_nos(segment.blocks[index]) for index in run.blocks])
    sample = split_block(segment.blocks[run.blocks[len(run.blocks) // 2]])[0].batch_with_dictionaries(sources)
    size = len(seq_nos) * (sample.nbytes // sample.num_rows + _ROW_BYTES)
    count = min(-(-size // window_bytes), sum(count_pieces(segment.blocks[index]) for index in run.blocks))
    ends = [len(seq_nos) * (index + 1) // count - 1 for index in range(count)]
    seq_nos.partition(ends)
    return seq_nos[ends].tolist(), _ENTRY_BYTES


def _read_window(segment: Segment, run: Run, sources: Sequence[str], first: int, last: int) -> tuple[_Window, int]:
    """Return the rows of a run whose seq_no is from ``first`` to ``last``, and the memory that they take."""
    rows, segment_rows, seq_nos = GatheredRows(), list[np.ndarray](), list[np.ndarray]()
    for index in run.blocks:
        block = segment.blocks[index]
        numbers = _read_seq_nos(block)
        if len(inside := np.flatnonzero((numbers >= first) & (numbers <= last))):
            rows.add(_read_rows(block, sources, inside))
            segment_rows.append(inside + segment.starts[index])
            seq_nos.append(numbers[inside])
    for source in sources:
        rows.column(source)  # Threads share the window, so it is completed here.
    joined = np.concatenate(seq_nos)
    order = joined.argsort()
    window = _Window(
        rows=rows, positions=order, segment_rows=np.concatenate(segment_rows)[order], seq_nos=joined[order]
    )
    return window, rows.held_bytes + _ROW_BYTES * rows.row_count + _ENTRY_BYTES


def _read_rows(block: StoredBlock, sources: Sequence[str], positions: np.ndarray) -> pa.RecordBatch:
    """Return some rows of a block. Ids and objects that are not stored as such are built only for these rows."""
    if count_pieces(block) > 1:
        return BlockPiece(block, positions).batch_with_dictionaries(sources)
    wanted, columns = pa.array(positions), []
    for source in sources:
        chunk = block.chunk_metadata(source)
        if chunk is not None and chunk.encoding in DERIVATIONS:
            columns.append(block.values(source, positions))
        else:
            columns.append(block.batch_with_dictionaries([source]).column(0).take(wanted))
    return pa.RecordBatch.from_arrays(columns, sources)


def _list_window(live: LiveSegment, window: _Window, after: int) -> Iterator[OrderedRows]:
    """Yield the live rows of a window after a seq_no, in pieces that are about as large as a page."""
    start = int(window.seq_nos.searchsorted(after, side="right"))
    while start < len(window.seq_nos):
        chosen = np.arange(start, min(start + limits.CHANGE_PAGE_ROWS, len(window.seq_nos)))
        batch = window.rows.take(window.positions[chosen])
        while len(chosen) > 1 and sum(map(expanded_bytes, batch.columns)) > 2 * limits.CHANGE_PAGE_BYTES:
            chosen, batch = chosen[: len(chosen) // 2], batch.slice(0, len(chosen) // 2)
        start += len(chosen)
        alive = np.arange(len(chosen))
        if live.deletes is not None:
            rows = window.segment_rows[chosen]
            alive = np.flatnonzero(~np.isin(rows, np.array(live.deletes & BitMap(rows.tolist()), np.int64)))
        if len(alive):
            yield OrderedRows(
                take=partial(_take_from_batch, batch), positions=alive, seq_nos=window.seq_nos[chosen[alive]]
            )
