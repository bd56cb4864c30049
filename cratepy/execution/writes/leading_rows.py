"""Reads only as many rows of an update's round as fit in memory.

A round is sized by the previous rows. After short ones, it could ask for 512 documents of 1 MB on a node of 512 MiB.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

from cratepy.execution.scan.row_reader import Row
from cratepy.resources import bulk
from cratepy.types.value_sizes import value_bytes

#: A round is cut short only beyond this many batches, because sizes are estimates and the rest is read again.
_ROUND_BATCHES_MAX: Final = 4


async def read_leading_rows(
    read: Callable[[list[str], list[int]], Awaitable[list[Row | None]]],
    ids: list[str],
    shards: list[int],
    *,
    measured: Sequence[int],
) -> list[Row | None]:
    """Return the rows of the first ids, and at least one. ``measured`` has the indexes of values that may be long."""
    if len(ids) <= 1 or not measured:
        return await read(ids, shards)
    rows: list[Row | None] = []
    room_bytes, step = _ROUND_BATCHES_MAX * bulk.batch_bytes(), bulk.count_unmeasured_rows(len(ids))
    for start in range(0, len(ids), step):
        if start:
            await trio.lowlevel.checkpoint()
        found = await read(ids[start : start + step], shards[start : start + step])
        size_bytes = sum(_measure([row[index] for row in found if row is not None]) for index in measured)
        if size_bytes <= room_bytes:
            rows += found
            room_bytes -= size_bytes
            continue
        for row in found:
            rows.append(row)
            if row is not None:
                for index in measured:
                    room_bytes -= value_bytes(row[index])
            if room_bytes < 0:
                return rows
    return rows


def _measure(values: list[object]) -> int:
    """Estimate the bytes of a column. That is fastest in one call, except for arrays, which it would print as JSON."""
    return sum(map(value_bytes, values)) if list in map(type, values) else value_bytes(values)
