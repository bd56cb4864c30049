"""Puts the rows of a transaction's UPDATE or DELETE into the order in which they are locked: by shard, then by id.

The nodes' rows arrive in any order. If one statement wrote those of node A first, and another those of node B, each
would then wait for the other.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.execution.engine.partitioning import take_rows
from cratepy.execution.results import Result
from cratepy.resources import bulk
from cratepy.runtime.tasks import run_in_thread
from cratepy.types import lazy_compute as pc

#: A search that returns more is sorted in parts of this size, or of a smaller one on a small node.
SORTED_SEARCH_BYTES_MAX: Final = 32 * limits.MIB


async def receive_in_lock_order(
    rows: Result, find_shards: Callable[[pa.RecordBatch], Awaitable[list[int]]]
) -> pa.RecordBatch | None:
    """Return the remaining rows of a search, or as many as may be sorted together. Return None at its end."""
    batches: list[pa.RecordBatch] = []
    free_bytes = min(bulk.run_bytes(), SORTED_SEARCH_BYTES_MAX)
    while free_bytes > 0 and (received := await rows.receive()) is not None:
        batches.append(received)
        free_bytes -= received.nbytes
    count = sum(batch.num_rows for batch in batches)
    if count <= 1:
        return batches[0] if batches else None
    shards: list[int] = []
    for batch in batches:
        for start in range(0, batch.num_rows, limits.WRITE_BATCH_ROWS):
            shards += await find_shards(batch.slice(start, limits.WRITE_BATCH_ROWS))
            await trio.lowlevel.checkpoint()
    return _sort(batches, shards) if count <= limits.WRITE_INLINE_ROWS else await run_in_thread(_sort, batches, shards)


def _sort(batches: Sequence[pa.RecordBatch], shards: list[int]) -> pa.RecordBatch:
    """Sort by shard and by the first column, which has the ids. The rows that a join gives one id keep their order."""
    batch = pa.concat_batches(batches)
    keys = pa.record_batch({"shard": pa.array(shards, pa.int64()), "id": batch.column(0).cast(pa.string())})
    return take_rows(batch, pc.sort_indices(keys, [("shard", "ascending"), ("id", "ascending")]).to_numpy())
