"""Carries a query's rows from the task that runs it to the code that reads its result."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.execution.batches import fills_read_ahead

#: Called when a query's stream ends, with the error (None on success, or if the rows are no longer wanted) and the
#: number of rows delivered.
OnEnd = Callable[[Exception | None, int], None]


class QueryStream:
    """The batches of a query that runs in its own task. It is the BatchSource of a Result."""

    def __init__(self, on_end: OnEnd) -> None:
        self.scope = trio.CancelScope()
        self.rows = 0
        self._on_end = on_end
        self._send, self._receive = trio.open_memory_channel[pa.RecordBatch](limits.RESULT_BATCHES_AHEAD)
        self._is_wanted = trio.Event()
        self._ended = trio.Event()
        self._error: Exception | None = None
        self._held: deque[pa.RecordBatch] = deque()
        self._held_rows = self._held_bytes = 0
        self._is_released = False
        self._releasing = trio.Lock()

    async def deliver_or_hold(self, batch: pa.RecordBatch) -> bool:
        """Deliver a batch, but hold the first ones back until :meth:`release` is called or too many have accumulated.

        As long as the client has seen no row, a query that loses a node can be retried on other shard copies.
        """
        self._held.append(batch)
        self._held_rows += batch.num_rows
        self._held_bytes += batch.get_total_buffer_size()
        if (
            self._is_released
            or self._held_rows > limits.RESULT_HELD_ROWS
            or self._held_bytes > limits.RESULT_HELD_BYTES
        ):
            await self.release()
        return True

    async def release(self, after_s: float = 0.0) -> None:
        """After ``after_s`` seconds, deliver the held batches and stop holding any back."""
        if after_s:
            await trio.sleep(after_s)
        self._is_released = True
        async with self._releasing:
            while self._held:
                await self.deliver(self._held[0])
                self._held.popleft()

    async def deliver(self, batch: pa.RecordBatch) -> bool:
        """Pass a batch to the reader, waiting for capacity. Always returns True, which asks for more batches."""
        # A large batch is handed over only to a reader that waits for it. Until then, its producer makes no other.
        is_large = fills_read_ahead(batch)
        while is_large and not self._send.statistics().tasks_waiting_receive:
            self._is_wanted = trio.Event()
            await self._is_wanted.wait()
        await self._send.send(batch)
        self.rows += batch.num_rows
        return True

    def end(self, error: Exception | None) -> None:
        """Mark the query's task as finished, and call ``on_end`` with the error and the number of rows delivered.

        Batches already delivered can still be read, unless there is an error.
        """
        self._error = error
        self._send.close()
        self._ended.set()
        self._on_end(error, self.rows)

    async def receive(self) -> pa.RecordBatch | None:
        """Return the next batch, or None at the end. Raises the query's error if it failed."""
        try:
            if self._error is not None:
                raise self._error
            self._is_wanted.set()
            return await self._receive.receive()
        except trio.EndOfChannel:
            if self._error is not None:
                raise self._error from None
            return None
        except trio.Cancelled:
            self.scope.cancel()
            raise

    async def aclose(self) -> None:
        """Cancel the query and wait a limited time for its task to end."""
        self.scope.cancel()
        with trio.move_on_after(limits.JOB_MESSAGE_TIMEOUT_S, shield=True):
            await self._ended.wait()
