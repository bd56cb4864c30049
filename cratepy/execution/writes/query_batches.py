"""Regroups the rows of a query into the batches that an INSERT, UPDATE or DELETE writes.

A few rows arrive in as many batches as there are nodes that found some. They are joined, because each batch costs a
durable write and is checked by itself: a statement of three rows that fails on the last must not have written the
first.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import Final

import pyarrow as pa

from cratepy import limits
from cratepy.execution.batches import batch_bytes, compact, split_batch
from cratepy.execution.results import Result
from cratepy.resources import bulk

#: Consecutive batches are written together while they have at most this many bytes in all, and are at most this many.
WRITE_SMALL_BATCH_BYTES: Final = 256 * limits.KIB
WRITE_SMALL_BATCHES_MAX: Final = 64


async def regroup_for_writing(result: Result) -> AsyncGenerator[pa.RecordBatch]:
    """Yield the rows of a result in their order, with large batches split and small ones joined."""
    held: list[pa.RecordBatch] = []
    held_bytes = 0
    while (batch := await result.receive()) is not None:
        size_bytes = batch_bytes(batch)
        has_room = held_bytes + size_bytes <= WRITE_SMALL_BATCH_BYTES and len(held) < WRITE_SMALL_BATCHES_MAX
        if held and (not has_room or batch.schema != held[0].schema):
            yield pa.concat_batches(held)
            held, held_bytes = [], 0
        if size_bytes <= WRITE_SMALL_BATCH_BYTES:
            held.append(compact(batch))  # A filtered batch keeps the strings of all the rows that were scanned.
            held_bytes += size_bytes
        else:
            for piece in split_batch(batch, batch.num_rows, bulk.batch_bytes()):
                yield piece
    if held:
        yield pa.concat_batches(held)
