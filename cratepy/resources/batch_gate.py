"""Limits the batches that a load has in flight by the memory that they take.

The memory is reserved in the node's account for bulk writes, ``BATCH_COPIES`` times for each batch, because writing a
batch copies it several times.
"""

from __future__ import annotations

import trio

from cratepy.resources.bulk import BATCH_COPIES
from cratepy.resources.memory import EVICTION_PRESSURE, LEDGER, Use, make_room


class BatchGate:
    """Reserves the batches that one statement writes side by side. Leaving its ``with`` block releases the rest.

    A statement always gets one batch, and further ones while the account has room. So it waits only for itself, and a
    statement that is stuck on a missing shard holds up no other.
    """

    def __init__(self, batches_max: int) -> None:
        self._account = LEDGER.accounts[Use.BULK_WRITES]
        self._batches_max = batches_max
        self._sizes: list[int] = []
        self._released = trio.Event()

    def __enter__(self) -> BatchGate:
        return self

    def __exit__(self, *_: object) -> None:
        while self._sizes:
            self.release(self._sizes[-1])

    async def acquire(self, size_bytes: int) -> None:
        """Wait until a batch of this size may start. Only one task may call this."""
        await trio.lowlevel.checkpoint()
        if LEDGER.measure_pressure() > EVICTION_PRESSURE:  # The primaries make room too, but may be on other nodes.
            await trio.to_thread.run_sync(make_room)
        while self._sizes:
            if len(self._sizes) < self._batches_max and self._account.try_reserve(BATCH_COPIES * size_bytes):
                break
            self._released = trio.Event()
            await self._released.wait()
        else:
            # No batch of this statement is in flight, so this one starts even if the account is full.
            self._account.reserve_anyway(BATCH_COPIES * size_bytes)
        self._sizes.append(size_bytes)

    def release(self, size_bytes: int) -> None:
        """Report the end of a batch that was acquired with this size."""
        self._sizes.remove(size_bytes)
        self._account.release(BATCH_COPIES * size_bytes)
        self._released.set()
