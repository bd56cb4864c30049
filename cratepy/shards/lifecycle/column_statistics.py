"""Estimates column statistics from the block metadata of segments. No stored row is read, and the result is as of the
last refresh.

Rows are distributed by hash, so this node's shards are a sample of the table. Idle shards are left out of the sample
as long as another one has rows.

The distinct count comes from the blocks' *sketches* (HyperLogLog), or else from the size of a dictionary. For integers
their range limits it: a column between 1 and 5 has at most five values. Start at ``estimate_column_statistics``.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from cratepy import limits
from cratepy.errors import ShardFailed, StaleRouting
from cratepy.model.catalog.subcolumns import Subcolumn
from cratepy.model.plan.statistics import ColumnStatistics
from cratepy.resources.work_budget import leave_event_loop
from cratepy.storage.buffer.buffered_segment import BufferedBlock, BufferedSegment
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding
from cratepy.storage.chunks.sketches import distinct_count
from cratepy.storage.head.head_segment import HeadBlock, HeadSegment
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.object_keys import key_metadata
from cratepy.storage.segment.segment import Segment
from cratepy.storage.segment.stored_blocks import SegmentDamaged, StoredBlock
from cratepy.storage.shard import Shard
from cratepy.types.data_types import DATE
from cratepy.types.temporal import TICKS_PER_DAY

#: Blocks whose sketches are merged for one column.
SKETCHES_MAX: Final = 512

_FLAG_VALUES_MAX: Final = 4
#: A sketch estimate above this fraction of the maximum possible is treated as the maximum. The margin is two standard
#: errors.
_SATURATION_RATIO: Final = 0.87


def estimate_column_statistics(
    shards: Sequence[Shard], source: str, table_rows: int | None = None, *, may_wake: bool = True
) -> ColumnStatistics | None:
    """Estimate a column's min/max, null fraction, distinct count and stored bytes per row from sampled blocks.

    ``source`` is the name under which the column is stored. ``table_rows`` is the table's row count across all nodes,
    if known. If only idle shards have rows, a local one is opened, unless ``may_wake`` is False. Return None if no
    sampled block has the column.
    """
    sampled = list(filter(has_rows, _sample([shard for shard in shards if not shard.is_idle])))
    if (
        not sampled
        and may_wake
        and (other := next((shard for shard in shards if not shard.cold and has_rows(shard)), None))
    ):
        leave_event_loop()
        sampled = [other]
    all_segments = [segment for shard in sampled for segment in shard.searchable_segments()]
    blocks = _sample([block for segment in _sample(all_segments) for block in _sample(segment.blocks)])
    if not blocks:
        return None
    layout = Layout(sampled[0].definition)
    leaf = layout.subcolumns.get(source)
    pieces = [(piece, block.row_count) for block in blocks if (piece := _read_metadata(block, source, leaf))]
    if not pieces:
        return None
    rows = sum(block.row_count for block in blocks)
    filled = [(piece, count - piece.null_count) for piece, count in pieces if piece.null_count < count]
    distinct = _estimate_distinct_from_encoding(*max(filled, key=lambda pair: pair[1])) if filled else 0.0
    sketched = _estimate_distinct_from_sketches(
        all_segments, source, table_rows or sum(segment.rows for segment in all_segments)
    )
    distinct = sketched or distinct
    ends = [end for piece, _ in filled for end in (piece.minimum, piece.maximum)]
    # The unary plus turns booleans into integers, which other nodes can decode as bounds.
    numbers = [+end for end in ends if isinstance(end, int | float) and math.isfinite(end)]
    # The ranges of partitions differ, so those of a few say nothing about the table's.
    bounds = (min(numbers), max(numbers)) if numbers and not _are_most_partitions_idle(shards) else None
    if bounds and isinstance(bounds[0], int):
        is_date = layout.types.get(source) == DATE
        span = (bounds[1] - bounds[0]) // (TICKS_PER_DAY if is_date else 1) + 1
        distinct = span if distinct > span * (_SATURATION_RATIO if sketched else 1) else distinct
    return ColumnStatistics(
        bounds=bounds,
        null_fraction=1 - sum(count for _, count in filled) / rows,
        distinct=max(distinct, len(set(ends) - {None})),
        stored_bytes=sum(piece.size for piece, _ in pieces) / rows,
    )


def _read_metadata(
    block: StoredBlock | BufferedBlock | HeadBlock, source: str, leaf: Subcolumn | None
) -> ColumnChunk | None:
    if isinstance(block, StoredBlock) and block.file.mapped is None:
        return block.chunk_metadata(source)  # Planning never waits for a repository.
    try:
        return block.chunk_metadata(source) if leaf is None else key_metadata(block, leaf)
    except SegmentDamaged:
        return None  # A scan of the block fails the shard copy.


def has_rows(shard: Shard) -> bool:
    """Return True if the shard copy is healthy and had rows at its last refresh. An idle copy stays idle."""
    try:
        return shard.row_count() > 0
    except ShardFailed, StaleRouting:
        return False


def _are_most_partitions_idle(shards: Sequence[Shard]) -> bool:
    """Return True if the shards are of several partitions, and fewer than half of those have an open shard."""
    partitions = {shard.table_uuid for shard in shards}
    return len(partitions) > 1 and 2 * len({s.table_uuid for s in shards if not s.is_idle}) < len(partitions)


def _estimate_distinct_from_sketches(
    segments: Sequence[Segment | BufferedSegment | HeadSegment], source: str, table_rows: int
) -> float | None:
    """Estimate the column's distinct count from the sketches. Return None unless most sampled rows are in blocks with a
    sketch.

    The count is extrapolated to the whole table: the fewer repeats the sample has, the more new values the other rows
    add. A column that looks unique gets infinity.
    """
    blocks = _sample([block for segment in segments for block in _sample(segment.blocks, SKETCHES_MAX)], SKETCHES_MAX)
    pieces = [(piece, block.row_count) for block in blocks if (piece := block.chunk_metadata(source)) and piece.sketch]
    rows = sum(count for _, count in pieces)
    if 2 * rows <= sum(block.row_count for block in blocks):
        return None
    seen = distinct_count([piece.sketch for piece, _ in pieces])
    share = seen / (rows - sum(piece.null_count for piece, _ in pieces))
    # If half of the sampled values are distinct, 100 times as many rows are taken to have 10 times as many values.
    return math.inf if share > _SATURATION_RATIO else round(seen * max(1, table_rows / rows) ** share)


def _estimate_distinct_from_encoding(piece: ColumnChunk, values: int) -> float:
    """Estimate the column's distinct count from one column chunk without a sketch. Infinity means that it is large or
    unknown.

    A dictionary that is short relative to its block holds nearly all of the column's values, and a long one holds few
    of them.
    """
    if (
        isinstance(piece.minimum, str)
        and isinstance(piece.maximum, str)
        and piece.encoding is Encoding.PLAIN
        and (piece.width, piece.step) == (0, 1)
    ):
        # Single characters are stored without a dictionary, which is smaller. They are usually flags with few values.
        return min(_FLAG_VALUES_MAX, ord(piece.maximum) - ord(piece.minimum) + 1)
    if piece.encoding is not Encoding.DICTIONARY or piece.count >= values:
        return math.inf
    return round(piece.count / (1 - (piece.count / values) ** 2))


def _sample[T](items: Sequence[T], count: int = limits.STATISTICS_SAMPLE) -> Sequence[T]:
    """Return at most ``count`` evenly spaced items, including the first and the last."""
    return items if len(items) <= count else [items[i * (len(items) - 1) // (count - 1)] for i in range(count)]
