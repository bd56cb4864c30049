"""Writes and reads the summaries of long stretches, which are a part of a segment's directory of series.

A query whose window holds a whole stretch needs only its summary. For example, the values ``5 9 2 4`` have the first
value 5, the last 4, the least 2, the greatest 9 and the sum 20, and a reset has taken 9 away.
See docs/architecture/formats/directory.md#summaries.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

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
    bounds: Sequence[np.ndarray],
    has_distinct_times: Sequence[np.ndarray],
) -> dict[str, ColumnEntry]:
    """Summarize those of some columns that have numbers, and return their entries.

    For each block, ``bounds`` has the positions at which its stretches start, and ``has_distinct_times`` says in which
    of those the times are at least a millisecond apart. PromQL sees only one sample in each millisecond.
    """
    tables: dict[str, list[np.ndarray]] = {}
    first_row = 0
    for block, starts, is_distinct in zip(blocks, bounds, has_distinct_times, strict=True):
        if block.row_count >= SUMMARY_ROWS_MIN:
            offsets: np.ndarray = np.append(starts, block.row_count)
            is_wanted = is_distinct & (np.diff(offsets) >= SUMMARY_ROWS_MIN)
            for source in _list_numeric(block, sources) if is_wanted.any() else ():
                give_way()
                tables.setdefault(source, []).append(_summarize_block(block, source, offsets, is_wanted, first_row))
        first_row += block.row_count
    entries = {}
    spare_bytes = SUMMARY_BYTES_SHARE * sum(chunk.size for block in blocks for chunk in block.chunks)
    for source, parts in tables.items():
        table = np.hstack(parts)
        trial = PageWriter()
        trial.add([trial.add_numbers(*table)])
        if table.size and trial.size <= spare_bytes:
            spare_bytes -= trial.size
            page = writer.add([writer.add_numbers(*table)])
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
    # The first column matches no stretch, and gives the search a result if the list has none of these rows.
    pages = [np.full((2 + SUMMARY_FIELDS, 1), -1), *stored.read_between(int(rows.min()), int(rows.max()) + 1)]
    table = np.hstack(pages)
    table = table[:, table[0].searchsorted(rows, side="right") - 1]
    # A stretch that was cut at an end of the query's period has another first row or another length.
    found = ((table[0] == rows) & (table[1] == stretches.lengths)).nonzero()[0]
    first, last, least, greatest, total, error, lost = table[2:, found]
    last = last ^ first
    bits = np.array([first, last, least ^ first, greatest ^ last, total, error, lost])
    return found, Summaries(*bits.view(np.float64))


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
) -> np.ndarray:
    """Return a column of the stored list for each wanted stretch that can have a summary."""
    values, is_valid = to_numpy(block.read_ranges(source, [range(block.row_count)]))
    starts = offsets[:-1]
    if is_valid is not None:
        is_wanted = is_wanted & np.logical_and.reduceat(is_valid, starts)
    with np.errstate(all="ignore"):
        summaries, is_exact = summarize(values.astype(np.float64, copy=False), offsets)
    first, last, least, greatest, total, error, lost = np.array(summaries).view(np.int64)
    # A counter starts with its least value and ends with its greatest, so two of these take no space.
    fields = [first, last ^ first, least ^ first, greatest ^ last, total, error, lost]
    table: np.ndarray = np.array([starts + first_row, np.diff(offsets), *fields])[:, is_wanted & is_exact]
    return table
