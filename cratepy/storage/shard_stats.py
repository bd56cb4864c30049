"""Collects the statistics of a shard copy for ``sys.shards``, ``sys.segments`` and the node's metrics, without taking a
lock.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.storage.buffer.buffered_segment import LiveRange
from cratepy.storage.core.idle_state import IdleState, describe_segment
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.operations import SegmentStats, ShardStats
from cratepy.storage.read.lookup import ShardState


def shard_stats(core: ShardCore) -> ShardStats:
    """Return the current statistics of a shard copy. Also works on a failed or closed one."""
    state, log = core.held, core.log
    if isinstance(state, IdleState):
        segments, buffered_rows = state.segments, 0
    else:
        committed, merging = {entry.number for entry in core.manifest.segments}, core.merges.sources()
        segments = tuple(
            describe_segment(live, is_committed=live.segment.number in committed, merging=merging)
            for live in state.segments
        )
        if state.ranges:
            segments = (*segments, _describe_buffer(core, state.ranges))
        buffers = [buffer for buffer in (state.active, state.frozen) if buffer is not None]
        buffered_rows = sum(buffer.row_count + buffer.head_row_count for buffer in buffers)
    docs = sum(segment.rows - segment.deleted for segment in segments)
    if not isinstance(state, IdleState) and core.has_unrefreshed_changes and not core.layout.may_lag:
        docs = _count_latest_rows(state)
    return ShardStats(
        docs=docs,
        deleted=sum(segment.deleted for segment in segments),
        size_bytes=sum(segment.size_bytes for segment in segments) + log.size_bytes,
        buffered_rows=buffered_rows,
        buffered_bytes=core.buffered_bytes,
        max_seq_no=core.history.max_seq_no,
        # A primary writes in order, so there are no gaps below its last operation.
        local_checkpoint=core.history.max_seq_no,
        translog_bytes=log.size_bytes,
        translog_operations=log.operations,
        translog_generation=log.generation,
        uncommitted_bytes=log.size_bytes,
        refresh_count=core.counters.refreshes,
        flush_count=core.counters.flushes,
        merge_count=core.counters.merges,
        segments=segments,
        path=str(core.directory),
        primary_term=core.history.primary_term,
        refresh_s=core.counters.refresh_s,
        flush_s=core.counters.flush_s,
        merge_s=core.counters.merge_s,
        merged_bytes=core.counters.merged_bytes,
        merges_running=len(core.merges),
        opening_s=core.counters.opening_s,
        was_created=core.counters.was_created,
        failure=core.health.failure,
        last_error=core.health.last_error,
    )


def _count_latest_rows(state: ShardState) -> int:
    """Return the number of live rows that a refresh would show."""
    rows = sum(live.live_count for live in state.segments) - len(state.active.frozen_deletes)
    for buffer in (state.active,) if state.frozen is None else (state.active, state.frozen):
        rows += buffer.row_count + buffer.head_row_count - buffer.dead.union_cardinality(buffer.refreshed_dead)
        rows -= sum(map(len, list(buffer.segment_deletes.values())))
    return rows


def _describe_buffer(core: ShardCore, ranges: Sequence[LiveRange]) -> SegmentStats:
    """Return the statistics of the refreshed rows of the write buffer, as those of one segment without files."""
    return SegmentStats(
        name="_buffer",
        rows=sum(live.segment.rows for live in ranges),
        deleted=sum(live.deleted for live in ranges),
        size_bytes=0,
        is_committed=False,
        generation=core.next_segment,
        format=core.layout.segment_format,
        memory_bytes=core.buffered_bytes,
    )


#: The name and description of each value that :func:`shard_metrics` returns.
SHARD_METRICS: Final = {
    "rows": "Rows in all copies, as of their last refresh",
    "segments": "Segments in all copies",
    "segment_bytes": "Size of the segments in all copies, except the cold ones",
    "translog_bytes": "Size of the translogs",
    "write_buffer_bytes": "Memory of rows that are not in a segment yet",
    "merges_running": "Merges that are running",
    "merges_done": "Merges of the open copies since they were opened",
    "shards_idle": "Copies that have released their files until they are next used",
    "shard_wakes": "Times that the open copies were used after being idle",
}


def shard_metrics(core: ShardCore) -> tuple[int, ...]:
    """Return the values of ``SHARD_METRICS`` for one copy. They are summed over the node at every scrape."""
    merges = len(core.merges), core.counters.merges
    rows, segments, size = measure_segments(core)
    return (
        rows,
        segments,
        size if core.cold is None else 0,
        core.log.size_bytes,
        core.buffered_bytes,
        *merges,
        core.is_idle,
        core.counters.wakes,
    )


def measure_segments(core: ShardCore) -> tuple[int, int, int]:
    """Return the number of live rows, the number of segments and their size in bytes, without waking the copy.

    The refreshed rows of the write buffer count as one segment.
    """
    state, rows, size = core.held, 0, 0
    if isinstance(state, IdleState):
        for segment in state.segments:
            rows += segment.rows - segment.deleted
            size += segment.size_bytes
    else:
        for live in state.segments:
            rows += live.live_count
            size += live.segment.size_bytes
        if state.ranges:
            return rows + sum(live.live_count for live in state.ranges), len(state.segments) + 1, size
    return rows, len(state.segments), size
