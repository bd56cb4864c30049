"""Merges runs that are sorted by the same key, holding one block of each and a few blocks of the result in memory.

A heap of cursors would put Python into a loop over rows. Instead, each run is cut into short *pieces*, which are sorted
by their first rows. That is the order in which the merge needs them. It takes the next pieces as a *window*, sorts
that, and emits the rows before the first row of the piece that follows. Less than a piece of each run is left for the
next window.

For example, one run has the pieces [1 4] [6 9], and another [2 7] [8 10]. The window [1 4] [2 7] is followed by the
piece that starts with 6, so it emits 1, 2, 4 and leaves 7.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.resources import bulk
from cratepy.storage.chunks.dictionary_arrays import drop_unused_values, is_dictionary
from cratepy.storage.maintenance.run_planning import RunPart, SourceBlock
from cratepy.storage.segment.gathered_rows import GatheredRows
from cratepy.storage.segment.row_order import find_order
from cratepy.support.records import dataclass
from cratepy.types.fixed_width import from_numpy

_PIECES_PER_BLOCK: Final = 256
#: A window has at most this many blocks, and fewer if they would take more than this share of a run's memory.
_WINDOW_BLOCKS_MAX: Final = 8
_WINDOW_SHARE: Final = 1 / 4

#: Returns some columns of a block's live rows.
ReadBlock = Callable[[SourceBlock, pa.Schema], pa.RecordBatch]


@dataclass(frozen=True, slots=True, kw_only=True)
class Window:
    """The next rows of the result, which are those of ``rows`` at the positions ``order``."""

    rows: GatheredRows
    order: np.ndarray
    #: The position of each of these among the live rows of all runs.
    sources: np.ndarray


class _Cursor:
    """Reads one run from start to end. Positions count its live rows."""

    def __init__(self, part: RunPart, read: Callable[[SourceBlock], pa.RecordBatch]) -> None:
        self._batches = map(read, part.blocks)
        #: The number of rows that were emitted, and the rows after them that are in memory.
        self.position, self._held = 0, list[pa.RecordBatch]()

    def read_until(self, end: int) -> Iterator[pa.RecordBatch]:
        """Yield the rows from the position up to ``end``."""
        count = end - self.position
        while sum(batch.num_rows for batch in self._held) < count:
            self._held.append(next(self._batches))
        for batch in self._held:
            if count > 0:
                yield _trim_dictionaries(batch.slice(0, count))
            count -= batch.num_rows

    def advance(self, count: int) -> None:
        """Move past rows that were read."""
        self.position += count
        while count and self._held[0].num_rows <= count:
            count -= self._held.pop(0).num_rows
        if count:
            self._held[0] = self._held[0].slice(count)


def merge_runs(parts: Sequence[RunPart], schema: pa.Schema, key: Sequence[str], read: ReadBlock) -> Iterator[Window]:
    """Yield the rows of sorted runs in the order of their key, which is some columns of ``schema``."""
    piece_rows = max(limits.SEGMENT_BLOCK_ROWS // _PIECES_PER_BLOCK, 1)
    piece_runs, lengths, weights = _order_pieces(parts, pa.schema(map(schema.field, key)), read, piece_rows)
    cursors = [_Cursor(part, lambda block: read(block, schema)) for part in parts]
    counts = np.array([part.row_count for part in parts])
    run_starts, totals = counts.cumsum() - counts, (lengths * weights).cumsum()
    block_bytes = max(block.held_bytes for part in parts for block in part.blocks)
    blocks = min(max(int(bulk.run_bytes() * _WINDOW_SHARE) // max(block_bytes, 1), 1), _WINDOW_BLOCKS_MAX)
    # The rows that are left from the window before must not push the emitted ones into a further block.
    window_rows = max(
        blocks * limits.SEGMENT_BLOCK_ROWS - (len(parts) + 1) * piece_rows, limits.SEGMENT_BLOCK_ROWS // 2
    )
    windows = -(-int(totals[-1]) // window_rows)
    window_ends = totals.searchsorted(totals[-1] * np.arange(1, windows + 1) // windows) + 1
    for end in dict.fromkeys(window_ends.tolist()):  # Two windows can end in the same piece.
        ends = np.bincount(piece_runs[:end], lengths[:end], len(parts)).astype(np.int64)
        # Also read the first row of the next piece. Only the rows that sort before it are safe to emit.
        ends[piece_runs[end : end + 1]] += 1
        starts, rows = np.array([cursor.position for cursor in cursors]), GatheredRows()
        for cursor, until in zip(cursors, ends.tolist(), strict=True):
            for batch in cursor.read_until(until):
                rows.add(batch)
        order, ends_in_window = _sort(rows, key), (ends - starts).cumsum()
        if end < len(piece_runs):
            order = order[: np.flatnonzero(order == ends_in_window[piece_runs[end]] - 1)[0]]
        runs = np.arange(len(parts)).repeat(ends - starts)[order]
        positions, emitted = order + (ends - ends_in_window)[runs], np.bincount(runs, minlength=len(parts))
        assert (positions < (starts + emitted)[runs]).all(), "each run is sorted, so its first rows are emitted"
        for cursor, count in zip(cursors, emitted.tolist(), strict=True):
            cursor.advance(count)
        if len(order):
            yield Window(rows=rows, order=order, sources=positions + run_starts[runs])
    assert [cursor.position for cursor in cursors] == counts.tolist()


def _order_pieces(
    parts: Sequence[RunPart], key: pa.Schema, read: ReadBlock, piece_rows: int
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return each piece's run, its number of rows and their weight, in the order of the pieces' first rows.

    A row has the weight 100 if it is so long that a block has room for a hundredth of the usual number.
    """
    weights: list[np.ndarray] = []
    firsts, owners, lengths = GatheredRows(), list[np.ndarray](), list[np.ndarray]()
    for index, part in enumerate(parts):
        for block in part.blocks:
            row_bytes = block.held_bytes // (block.row_count if block.is_piece else block.stored.row_count)
            weight = max(row_bytes * limits.SEGMENT_BLOCK_ROWS // bulk.block_bytes(block.columns), 1)
            starts = np.arange(0, block.row_count, max(piece_rows // weight, 1))
            weights.append(np.full(len(starts), weight))
            firsts.add(_trim_dictionaries(read(block, key).take(from_numpy(starts, pa.int64()))))
            owners.append(np.full(len(starts), index))
            lengths.append(np.diff(starts, append=block.row_count))
    order = _sort(firsts, key.names)
    return np.concatenate(owners)[order], np.concatenate(lengths)[order], np.concatenate(weights)[order]


def _sort(rows: GatheredRows, key: Sequence[str]) -> np.ndarray:
    """Return the positions of the rows in the order of the key. Equal keys keep their order."""
    order = find_order([rows.column(source) for source in key])
    return np.arange(rows.row_count, dtype=np.uint32) if order is None else order


def _trim_dictionaries(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Return some rows of a block without the dictionary values of its other rows, which would be hashed again."""
    columns = [drop_unused_values(column) if is_dictionary(column) else column for column in batch.columns]
    return pa.RecordBatch.from_arrays(columns, names=batch.schema.names)
