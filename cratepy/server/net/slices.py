"""Computes how many rows of a result batch are encoded at a time.

Both protocols use it, so that they reject the same oversized rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CircuitBreaking
from cratepy.execution.batches import batch_bytes, estimate_rows_bytes
from cratepy.server.net.sockets import ClientSocket
from cratepy.types.memory_checks import row_bytes_max


def rows_per_slice(batch: pa.RecordBatch, size_bytes: int, *, rows_max: int = limits.ENCODE_SLICE_ROWS) -> int:
    """Return how many rows of a non-empty batch to encode at a time: about ``size_bytes``, but at least one.

    ``rows_max`` and the limit on memory can make it fewer. Raises CircuitBreaking if the average row is too
    large to send.
    """
    row_bytes = max(1, batch_bytes(batch) // batch.num_rows)
    if row_bytes > row_bytes_max():
        raise CircuitBreaking(
            f"a row of the result has {row_bytes} bytes, more than the limit of {row_bytes_max()} bytes"
        )
    return max(1, min(rows_max, min(size_bytes, row_bytes_max() // limits.RESULT_COPIES) // row_bytes))


def count_result_bytes(batch: pa.RecordBatch) -> int:
    """Return the memory of a result that is sending this batch, with those that its query makes in advance."""
    return batch_bytes(batch) * (1 + limits.RESULT_BATCHES_AHEAD)


async def admit_rows(client: ClientSocket, rows: Sequence[Sequence[Any]]) -> int:
    """Wait until there is memory to send rows of SQL values, and return their size. Raises TooManyRequests."""
    size_bytes = estimate_rows_bytes(rows)
    await client.admit_reply(size_bytes)
    return size_bytes


def is_quick(batch: pa.RecordBatch, inline_rows: int) -> bool:
    """Return True if a batch may be encoded on the event loop, by an encoder that allows ``inline_rows`` rows."""
    return batch.num_rows <= inline_rows and batch_bytes(batch) <= limits.ENCODE_INLINE_BYTES


def inline_rows_by_value(width: int) -> int:
    """Return how many rows of ``width`` columns may be encoded on the event loop if Python formats every value."""
    return max(1, limits.ENCODE_INLINE_VALUES // (limits.ENCODE_BY_VALUE_COST * max(1, width)))
