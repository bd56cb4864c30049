"""Collects the statistics of a shard copy for ``sys.shards``, ``sys.segments`` and the node's metrics, without taking a
lock.
"""

from __future__ import annotations

from typing import Final

from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.operations import SegmentStats, ShardStats


def shard_stats(core: ShardCore) -> ShardStats:
    """Return the current statistics of a shard copy. Also works on a failed or closed one."""
    state, log = core.state, core.log
    committed = {entry.number for entry in core.manifest.segments}
    merging = core.merges.sources()
    segments = tuple(
        SegmentStats(
            name=f"_{live.segment.number}",
            rows=live.segment.rows,
            deleted=live.deleted,
            size_bytes=live.segment.size_bytes,
            is_committed=live.segment.number in committed,
            generation=live.segment.number,
            format=live.segment.entry.format,
            files=len(live.segment.entry.files),
            is_merging=live.segment.number in merging,
            is_compressed=any(piece.raw_size for block in live.segment.blocks for piece in block.chunks),
        )
        for live in state.segments
    )
    return ShardStats(
        docs=sum(live.live_count for live in state.segments),
        deleted=sum(live.deleted for live in state.segments),
        size_bytes=sum(segment.size_bytes for segment in segments) + log.size_bytes,
        buffered_rows=state.active.row_count + (0 if state.frozen is None else state.frozen.row_count),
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


#: The name and description of each value that :func:`shard_metrics` returns.
SHARD_METRICS: Final = {
    "rows": "Rows in all copies, as of their last refresh",
    "segments": "Segments in all copies",
    "segment_bytes": "Size of the segments in all copies",
    "translog_bytes": "Size of the translogs",
    "write_buffer_bytes": "Memory of rows that wait for a refresh",
    "merges_running": "Merges that are running",
    "merges_done": "Merges of the open copies since they were opened",
}


def shard_metrics(core: ShardCore) -> tuple[int, ...]:
    """Return the values of ``SHARD_METRICS`` for one copy. They are summed over the node at every scrape."""
    segments, rows, size = core.state.segments, 0, 0
    for live in segments:
        rows += live.live_count
        size += live.segment.size_bytes
    return rows, len(segments), size, core.log.size_bytes, core.buffered_bytes, len(core.merges), core.counters.merges
