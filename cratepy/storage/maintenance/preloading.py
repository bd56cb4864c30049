"""Unpacks the blocks of a new segment whose metrics were queried in its head, before any query sees that segment.

A dashboard reads a head's samples as they lie. Without this, the first dashboard after the writing of the head would
unpack a few blocks for each of its panels, and would have to leave the event loop for that.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import product
from typing import Final

from cratepy.errors import ShardFailed
from cratepy.runtime.loop_priority import give_way
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.head.series_head import SeriesHead
from cratepy.storage.read.scanning import live_blocks
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.segment import LiveSegment, Segment
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.types.data_types import BIGINT, DOUBLE

#: The column cache is divided by this for what the writing of one head may put into it.
HEAD_PRELOAD_CACHE_FRACTION: Final = 8
_VALUE_BYTES: Final = 8


def preload_queried_blocks(
    head: SeriesHead,
    segment: Segment,
    layout: Layout,
    cache: ColumnCache,
    on_corrupt: Callable[[SegmentDamaged], ShardFailed],
) -> None:
    """Cache the times, ids and values that the head's queries will read next. Raises ShardFailed."""
    if not head.queried_metrics:
        return
    live = LiveSegment(segment, None, 0)
    blocks = live_blocks([live], (), layout, cache, on_corrupt)
    preloaded: set[tuple[int, str]] = set()
    bytes_left = cache.bytes_max // HEAD_PRELOAD_CACHE_FRACTION
    for metric in list(head.queried_metrics.values()):
        give_way()
        try:
            indexes = metric.find_blocks(live, layout)
        except SegmentDamaged as error:
            raise on_corrupt(error) from error
        sources = [source for source in metric.sources if _has_numbers(source, layout)]
        for index, source in product(indexes, sources):
            block = blocks[index]
            chunk = block.chunk_metadata(source)
            if (index, source) in preloaded or chunk is None or chunk.null_count == block.row_count:
                continue
            bytes_left -= _VALUE_BYTES * block.row_count
            if bytes_left < 0:
                return
            give_way()
            block.value_table(source)
            preloaded.add((index, source))


def _has_numbers(source: str, layout: Layout) -> bool:
    kind = layout.types.get(source)
    return kind is not None and (kind.is_timestamp or kind in (BIGINT, DOUBLE))
