"""Chooses the sorted runs of old data that a merge joins into one long run.

A *run* is a range of blocks whose rows are sorted together, here by series and time. Short runs let a query for recent
rows skip most blocks, while long ones compress better. Start at ``list_joins``.

A run is *old* when its time is ``RUN_OLD_MS`` behind the table's newest rows. Ages come from the data and not from a
clock, so a table that is no longer written keeps its last hours in short runs, and all copies choose alike.

See docs/architecture/storage.md#order-of-rows.

A query from some time until now reads at most five times its span. Runs are joined eight at a time, and once more when
the day is complete, which bounds how often a row is rewritten. This applies only if the sort key has a time after its
first column. If age were measured by the clock, a backfill would be rewritten while it is loaded.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Final

from cratepy import limits
from cratepy.storage.maintenance.run_planning import (
    count_mergeable,
    estimate_held_bytes,
    find_sort_key,
    find_time,
    ticks_per_ms,
)
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.runs import Run
from cratepy.storage.segment.segment import LiveSegment, Segment
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.support.records import dataclass

#: The newest time of a shard is the median of this many last blocks, so that a sender's wrong clock does not move it.
_NEWEST_BLOCKS: Final = 8
#: The span of a run ignores this share of its blocks at each end, for the same reason.
_OUTLIER_SHARE: Final = 1 / 8
#: Runs that no later run can join are merged if that lengthens the longest of them by this factor.
_LAST_GROWTH_MIN: Final = 8 / 7


@dataclass(frozen=True, slots=True, kw_only=True)
class RunSize:
    """The facts about a run from which merges are chosen."""

    #: The number of its segment, and the run itself.
    segment: int
    run: Run
    rows: int
    #: The unpacked size of its largest block.
    block_bytes: int
    #: Its first and last time, without outliers. None if the run cannot be merged as it is sorted.
    times_ms: tuple[int, int] | None


def describe_runs(segment: Segment, layout: Layout) -> list[RunSize]:
    """Return the runs of a segment in their order, or nothing if the table has no series."""
    key, time = find_sort_key(layout), find_time(layout)
    if time is None:
        return []
    sizes = []
    for run in segment.runs:
        blocks = segment.blocks[run.blocks.start : run.blocks.stop]
        sizes.append(
            RunSize(
                segment=segment.number,
                run=run,
                rows=sum(block.row_count for block in blocks),
                block_bytes=max(map(estimate_held_bytes, blocks)),
                times_ms=_find_times_ms(blocks, time, ignored=_OUTLIER_SHARE) if run.sorted_by == key else None,
            )
        )
    return sizes


def find_newest_ms(segments: Sequence[LiveSegment], layout: Layout) -> int | None:
    """Return the time of the rows that were written last, or None if there are none or they form no series."""
    if (time := find_time(layout)) is None:
        return None
    last = (block for live in reversed(segments) for block in reversed(live.segment.blocks))
    times = _find_times_ms(islice(last, _NEWEST_BLOCKS), time, ignored=1 / 2)
    return times and times[1]


def _find_times_ms(blocks: Iterable[StoredBlock], time: str, *, ignored: float) -> tuple[int, int] | None:
    """Return the first and last time of the blocks, or None. The ``ignored`` share at each end counts as outliers."""
    bounds = []
    for block in blocks:
        if (chunk := block.chunk_metadata(time)) and type(chunk.minimum) is int and type(chunk.maximum) is int:
            ticks = ticks_per_ms(block.schema.field(time).type)
            bounds.append((chunk.minimum // ticks, chunk.maximum // ticks))
    if not bounds:
        return None
    count = int(len(bounds) * ignored)
    return sorted(low for low, _ in bounds)[count], sorted(high for _, high in bounds)[-1 - count]


def list_joins(runs: Sequence[RunSize], *, newest_ms: int) -> Iterator[Sequence[RunSize]]:
    """Yield the sequences of adjacent old runs that are worth joining, oldest first.

    Runs are joined when that makes the longest ``MERGE_SEGMENTS`` times as long, and once more when no later run can be
    added. A row is therefore rewritten at most a few times, however its runs arrive.
    """
    segment_rows = dict.fromkeys((run.segment for run in runs), 0)
    for run in runs:
        segment_rows[run.segment] += run.rows
    first = 0
    while first < len(runs):
        end, is_last = _find_end(runs, first, segment_rows, old_ms=newest_ms - limits.RUN_OLD_MS)
        rows = [run.rows for run in runs[first:end]]
        if len(rows) > 1 and sum(rows) >= max(rows) * (_LAST_GROWTH_MIN if is_last else limits.MERGE_SEGMENTS):
            yield runs[first:end]
            first = end
        else:
            first += 1


def _find_end(runs: Sequence[RunSize], first: int, segment_rows: dict[int, int], *, old_ms: int) -> tuple[int, bool]:
    """Return the end of the joinable runs from ``first``, and True if a limit keeps later runs from ever joining."""
    fitting = count_mergeable(run.block_bytes for run in runs[first : first + limits.MERGED_RUNS_MAX])
    times, rewritten = list[int](), dict[int, int]()
    for end in range(first, first + fitting):
        if (run_times := runs[end].times_ms) is None:
            return end, False
        times += run_times
        rewritten[runs[end].segment] = segment_rows[runs[end].segment]
        is_too_large = len(rewritten) > 1 and sum(rewritten.values()) > limits.MERGE_ROWS_MAX
        is_too_long = sum(run.rows for run in runs[first : end + 1]) > limits.MERGE_ROWS_MAX
        if is_too_large or is_too_long or max(times) - min(times) > limits.RUN_SPAN_MS:
            return end, True
        if run_times[1] > old_ms:
            return end, False
    return first + fitting, True
