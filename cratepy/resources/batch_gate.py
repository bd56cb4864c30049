"""Holds back the batches of loads, updates and scans until the node has the memory for them.

A load's memory is reserved in the node's account for bulk writes, ``BATCH_COPIES`` times for each batch, because
writing a batch copies it several times.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from cratepy.resources.bulk import BATCH_COPIES, batch_bytes, run_bytes
from cratepy.resources.memory import CRITICAL_PRESSURE, EVICTION_PRESSURE, LEDGER, Use, make_room

#: A large batch can fill a write buffer, which then takes up to this many runs while it becomes a segment.
_RUNS_PER_WRITE: Final = 3
_CHECK_INTERVAL_S: Final = 0.2
#: How many such intervals a batch waits for merges. It then goes on, because the memory may never come back.
MERGE_CHECKS_MAX: Final = 100


class BatchGate:
    """Reserves the batches that one statement writes side by side. Leaving its ``with`` block releases the rest.

    A statement always gets one batch, and further ones while the account and the node have room. So it never waits for
    another statement, and one that is stuck on a missing shard holds up no other.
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
        batches_max = self._batches_max if _has_room_to_write() else 1
        while self._sizes:
            if len(self._sizes) < batches_max and self._account.try_reserve(BATCH_COPIES * size_bytes):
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


class MergeWait:
    """Makes one large statement wait while merges hold memory that its next batch may need.

    A merge cannot be refused once it has begun, and neither can the writing of a full buffer. So the two take turns.

    A statement waits only once it has written ``run_bytes()``. If a wait times out, it writes half a batch before the
    next one, or else a COPY of many tiny files would wait again for each file. It is only half, so that a batch that is
    not quite full still waits.
    """

    def __init__(self) -> None:
        self._written_bytes = 0
        self._next_wait_bytes = self._next_remote_wait_bytes = 0

    def record(self, size_bytes: int) -> None:
        """Count rows of this size as written by the statement."""
        self._written_bytes += size_bytes

    async def wait(self, *, is_in_transaction: bool) -> None:
        """Wait before a batch. A transaction never does, since it holds locks and its rows fill no write buffer yet."""
        if is_in_transaction or self._written_bytes < max(run_bytes(), self._next_wait_bytes):
            return
        if not await wait_for_merges():
            self._next_wait_bytes = self._written_bytes + batch_bytes() // 2

    def take_remote_wait(self, *, is_in_transaction: bool) -> bool:
        """Return True if the other nodes that store the next batch should wait for their own merges first.

        The statement does not learn whether their wait has timed out, so it asks only once for each half batch.
        """
        if is_in_transaction or self._written_bytes < max(run_bytes(), self._next_remote_wait_bytes):
            return False
        self._next_remote_wait_bytes = self._written_bytes + batch_bytes() // 2
        return True


async def wait_for_merges() -> bool:
    """Wait while large merges run on this node and it lacks the room to write. Return False if that times out."""
    for _ in range(MERGE_CHECKS_MAX):
        if not _are_large_merges_running() or _has_room_to_write():
            return True
        await trio.to_thread.run_sync(make_room)
        await trio.sleep(_CHECK_INTERVAL_S)
    return False


def wait_for_room(needed: int, sleep: Callable[[float], None]) -> bool:
    """Block a worker thread while large merges run and the node lacks ``needed`` bytes. Return True if it has them.

    ``sleep`` takes seconds, and may raise to end the wait.
    """
    for _ in range(MERGE_CHECKS_MAX):
        if LEDGER.measure_pressure(needed) <= CRITICAL_PRESSURE:
            return True
        if not _are_large_merges_running():
            break
        sleep(_CHECK_INTERVAL_S)
        make_room()
    return False


def _are_large_merges_running() -> bool:
    """Return True if merges or index builds hold so much memory that their end would make room."""
    return LEDGER.accounts[Use.MERGES].reserved_bytes >= run_bytes()


def _has_room_to_write() -> bool:
    return LEDGER.measure_pressure(_RUNS_PER_WRITE * run_bytes()) <= 1
