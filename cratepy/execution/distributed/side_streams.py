"""Carries small batches between the nodes of phases, beside the rows that those phases send to their receivers."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence

import pyarrow as pa
import trio

from cratepy.execution.distributed.exchange import Outbox, Receiver, forward_batches


class SideStreams:
    """The streams on which one node sends one batch to some other nodes, and those on which it receives theirs.

    ``open_outbox`` opens the outgoing streams, and is None if there are none.
    """

    def __init__(
        self,
        open_outbox: Callable[[], contextlib.AbstractAsyncContextManager[Outbox]] | None,
        receivers: Sequence[Receiver],
    ) -> None:
        self._open_outbox, self._receivers = open_outbox, receivers

    async def exchange(self, batch: pa.RecordBatch | None) -> list[pa.RecordBatch]:
        """Send the batch, if any, and end the outgoing streams. Return the batches of the incoming ones."""
        found: list[pa.RecordBatch] = []

        async def keep(received: pa.RecordBatch) -> bool:
            found.append(received)
            return True

        # Send and receive concurrently: a batch may exceed what a stream accepts before it is read.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send, batch)
            await forward_batches(self._receivers, keep)
        return found

    async def skip_exchange(self) -> None:
        """End all streams without sending or receiving anything, unless the exchange has taken place."""
        for receiver in self._receivers:
            receiver.close()
        await self._send(None)

    async def _send(self, batch: pa.RecordBatch | None) -> None:
        """Send the batch, if any, and end the outgoing streams. Only the first call does anything."""
        open_outbox, self._open_outbox = self._open_outbox, None
        if open_outbox is not None:
            async with open_outbox() as box:
                if batch is not None:
                    await box.send(0, batch)
