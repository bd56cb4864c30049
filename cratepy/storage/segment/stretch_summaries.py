"""Writes and reads the summaries of long stretches, which are a part of a segment's directory of series.

A query whose window holds a whole stretch needs only its summary. For example, the values ``5 9 2 4`` have the first
value 5, the last 4, the least 2, the greatest 9 and the sum 20, and a reset has taken 9 away.
See docs/architecture/formats/indexes.md#summaries.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.promql.series import STALE_BITS
from cratepy.functions.promql.thinning import SUMMARY_FIELDS, Summaries, summarize
from cratepy.runtime.loop_priority import give_way
from cratepy.storage.segment.directory_pages import NumberList, Page, PageWriter
from cratepy.storage.segment.series_directory import ColumnEntry, Stretches
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.types.fixed_width import to_numpy

#: A shorter stretch gets no summary, which takes about as many bytes as twenty of its samples.
SUMMARY_ROWS_MIN: Final = 512
#: The summaries of a segment take at most this share of the bytes of its columns. Further columns get none.
SUMMARY_BYTES_SHARE: Final = 0.04


def write_summaries(
    writer: PageWriter,
    blocks: Sequence[StoredBlock],
    sources: Sequence[str],
    *,
    time_source: str,
    bounds: Sequence[np.ndarray],
    has_distinct_times: Sequence[np.ndarray],
) -> dict[str, ColumnEntry]:
    """Summarize those of some columns that have numbers, and return their entries.

    For each block, ``bounds`` has the positions at which its stretches start, and ``has_distinct_times`` says in which
    of those the times are at least a millisecond apart. PromQL sees only one sample in each millisecond.
    """
    tables: dict[str, list[np.ndarray]] = {}
    markers: dict[str, list[np.ndarray]] = {}
    first_row = 0
    for block, starts, is_distinct in zip(blocks, bounds, has_distinct_times, strict=True):
        if block.row_count >= SUMMARY_ROWS_MIN:
            offsets: np.ndarray = np.append(starts, block.row_count)
            is_wanted = is_distinct & (np.diff(offsets) >= SUMMARY_ROWS_MIN)
            for source in _list_numeric(block, sources) if is_wanted.any() else ():
                give_way()
                table, marked = _summarize_block(block, source, offsets, is_wanted, first_row)
                tables.setdefault(source, []).append(table)
                if len(marked):
                    before = block.read_ranges(time_source, [range(row - 1, row) for row in marked.tolist()])
                    markers.setdefault(source, []).append(np.array([marked + first_row, to_numpy(before)[0]]))
        first_row += block.row_count
    entries = {}
    spare_bytes = SUMMARY_BYTES_SHARE * sum(chunk.size for block in blocks for chunk in block.chunks)
    for source, parts in tables.items():
        table = np.hstack(parts)
        lists = [table, np.hstack(markers[source])] if source in markers else [table]
        trial = PageWriter()
        trial.add([trial.add_numbers(*columns) for columns in lists])
        if table.size and trial.size <= spare_bytes:
            spare_bytes -= trial.size
            page = writer.add([writer.add_numbers(*columns) for columns in lists])
            entries[source] = ColumnEntry(str(blocks[0].schema.field(source).type), page)
    return entries


def write_regular_rows(
    writer: PageWriter, blocks: Sequence[StoredBlock], first_rows: np.ndarray, is_regular: Sequence[np.ndarray]
) -> Page | None:
    """List the rows whose times follow from the first and the last of their stretch, in blocks of long stretches.

    ``first_rows`` has those of all stretches, and ``is_regular`` has a flag for each stretch of each block.
    """
    is_listed = np.concatenate(
        [
            flags & (block.row_count >= SUMMARY_ROWS_MIN * len(flags))
            for block, flags in zip(blocks, is_regular, strict=True)
        ]
    )
    if not is_listed.any():
        return None
    return writer.add([writer.add_numbers(first_rows[np.diff(is_listed, prepend=False)])])


def find_summaries(stored: NumberList, stretches: Stretches) -> tuple[np.ndarray, Summaries]:
    """Return the indexes of those of some stretches that have a summary, and these summaries. Raises SegmentDamaged."""
    rows = stretches.first_rows
    table = _find_items(stored, rows, column_count=2 + SUMMARY_FIELDS)
    # A stretch that was cut at an end of the query's period has another first row or another length.
    found = ((table[0] == rows) & (table[1] == stretches.lengths)).nonzero()[0]
    first, last, least, greatest, total, error, lost = table[2:, found]
    last = last ^ first
    bits = np.array([first, last, least ^ first, greatest ^ last, total, error, lost])
    return found, Summaries(*bits.view(np.float64))


def drop_final_markers(stored: NumberList, stretches: Stretches) -> Stretches:
    """Return the stretches without those of their last rows that are in a list of markers. Raises SegmentDamaged."""
    last_rows = stretches.first_rows + stretches.lengths - 1
    marked_rows, previous_times = _find_items(stored, last_rows, column_count=2)
    is_marked = marked_rows == last_rows
    shortened = Stretches(stretches.table.copy())
    shortened.lengths[is_marked] -= 1
    shortened.last_times[is_marked] = previous_times[is_marked]
    return shortened


def _find_items(stored: NumberList, rows: np.ndarray, *, column_count: int) -> np.ndarray:
    """Return for each row the item of a list that starts with it, or else any other."""
    # The first item matches no row, and gives the search a result if the list has none of these rows.
    table = np.hstack([np.full((column_count, 1), -1), *stored.read_between(int(rows.min()), int(rows.max()) + 1)])
    items: np.ndarray = table[:, table[0].searchsorted(rows, side="right") - 1]
    return items


def _list_numeric(block: StoredBlock, sources: Sequence[str]) -> list[str]:
    """Return the columns in which a block has integers or floats that are not all NULL."""
    numeric = []
    for source in sources:
        kind = block.schema.field(source).type
        chunk = block.chunk_metadata(source)
        has_values = chunk is not None and chunk.null_count < block.row_count
        if has_values and (pa.types.is_floating(kind) or pa.types.is_integer(kind)):
            numeric.append(source)
    return numeric


def _summarize_block(
    block: StoredBlock, source: str, offsets: np.ndarray, is_wanted: np.ndarray, first_row: int
) -> tuple[np.ndarray, np.ndarray]:
    """Return an item of the stored list for each wanted stretch that can have one, and the markers that these omit."""
    values, is_valid = to_numpy(block.read_ranges(source, [range(block.row_count)]))
    values = values.astype(np.float64, copy=False)
    # A series ends with a staleness marker. That becomes a run of its own, so that the rest can have a summary.
    lasts: np.ndarray = offsets[1:] - 1
    is_marked = is_wanted & (np.diff(offsets) > SUMMARY_ROWS_MIN) & (values.view(np.int64)[lasts] == STALE_BITS)
    ended = is_marked.nonzero()[0]
    if len(ended):
        offsets = np.insert(offsets, ended + 1, lasts[ended])
        is_wanted = np.insert(is_wanted, ended + 1, False)
    starts = offsets[:-1]
    if is_valid is not None:
        is_wanted = is_wanted & np.logical_and.reduceat(is_valid, starts)
    with np.errstate(all="ignore"):
        summaries, is_exact = summarize(values, offsets)
    first, last, least, greatest, total, error, lost = np.array(summaries).view(np.int64)
    # A counter starts with its least value and ends with its greatest, so two of these take no space.
    fields = [first, last ^ first, least ^ first, greatest ^ last, total, error, lost]
    table: np.ndarray = np.array([starts + first_row, np.diff(offsets), *fields])[:, is_wanted & is_exact]
    return table, lasts[ended]
