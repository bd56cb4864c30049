"""Gives an aggregation over a short period the time slices of sorted runs in place of their blocks.

In a run that is sorted by series, every block covers the run's whole time, so the bounds of blocks skip nothing for
``SELECT avg(x) … WHERE ts >= now() - '5 minutes'``. :mod:`cratepy.storage.read.time_slices` cuts the run by time
instead. The slices at the ends of the period are kept whole, so no condition is decided here.
"""

from __future__ import annotations

from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.indexes.interface import Blocks, ScanRequest, Selection
from cratepy.model.settings.access_paths import is_forced
from cratepy.storage.read.scanning import expect_reads
from cratepy.storage.read.time_slices import TimeSlicer


def replace_sorted_runs(request: ScanRequest, given: Blocks) -> Blocks | None:
    """Replace the blocks of sorted runs by those of their slices that overlap the scan's time."""
    if len(given.parts) < 2 or not _may_gain(request, given):
        return None
    columns, schema = given.parts[0].columns, given.parts[0].schema
    sources = [column.source for column in columns]
    blocks = [rows.block for rows in given.parts]
    read_ahead = expect_reads(blocks, sources, is_certain=True)
    slicer = TimeSlicer(sources, request.bounds.ranges, request.searched_source, at_once=is_forced(request.context))
    sliced = slicer.replace_runs(blocks)
    if sliced is None:
        return None
    if read_ahead is not None:
        for block in sliced:
            block.read_ahead = read_ahead
    return Selection([BlockRows(block, columns, schema, number) for number, block in enumerate(sliced)])


def _may_gain(request: ScanRequest, given: Blocks) -> bool:
    """Return True if the scan reads a part of the time of all series."""
    ranges = request.bounds.ranges
    if not request.program.is_aggregated:
        return False  # It may need just a few rows, which the blocks of a run give more cheaply.
    if not (ranges or request.searched_source):
        return False
    if request.program.plan.matches:
        return False  # Text and vector indexes know the rows by their positions in the blocks.
    if any(wanted.values for wanted in ranges):
        return False  # With `host = 'a'`, the scan is likely to select a few series.
    # A slice has rows of all blocks of its run, also of those that an earlier index has dropped or narrowed.
    return not given.decided and not any(rows.decided or rows.positions is not None for rows in given.parts)
