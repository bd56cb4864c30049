"""Moves rows from one phase to the next, over the transport's credit-based streams.

The output of the sending phase decides where a batch goes::

  Gather          every batch to the single receiver
  HashPartition   partition i to the i-th node of the receiving phase (nodes are sorted)
  Broadcast       every batch to each receiver

A phase that computes over its inputs starts when they are complete. Its inputs are collected in a :class:`BatchBuffer`
(in memory, then in a file), so a sender never waits for a later stage. Only rows that the last phase passes unchanged
to the client are read as they arrive; a slow client then applies back-pressure to the senders through the credits.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Final, Protocol, assert_never

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.transport.streams import Batch
from cratepy.errors import BroadcastTooLarge
from cratepy.execution.batches import batch_bytes, serialize_compressed, serialize_plain, split_batch
from cratepy.execution.distributed.spill import BatchBuffer
from cratepy.model.plan.plans import Broadcast, Gather, HashPartition, Output
from cratepy.shards.lifecycle.workers import Workers

#: Rows of a batch in a hash-partitioned or broadcast exchange.
EXCHANGED_BATCH_ROWS: Final = 131_072

ErrorPair = tuple[str, str]


class Sender(Protocol):
    """The sending end of a stream, as implemented by ``cluster.transport.streams.StreamSender``."""

    async def send(self, batch: Batch) -> None: ...

    def finish_nowait(self, error: ErrorPair | None = None) -> None:
        """End the stream without waiting, passing ``error`` to the receiver if one is given."""


class Receiver(Protocol):
    """The receiving end of a stream, as implemented by ``cluster.transport.streams.StreamReceiver``."""

    @property
    def is_ready(self) -> bool:
        """True if :meth:`receive` would not wait."""

    def watch(self, on_ready: Callable[[], None]) -> None:
        """Have a function called whenever a batch or the end arrives."""

    async def receive(self) -> pa.RecordBatch | None:
        """Return the next batch, or None at the end of the stream."""

    def close(self) -> None: ...


class Streams(Protocol):
    """The transport's interface for opening and accepting streams of rows."""

    async def open_stream(self, node_id: str, key: str) -> Sender:
        """Open a stream to the receiver for ``key`` on the node, and return its sending end."""

    def accept_stream(self, key: str) -> Receiver:
        """Return the receiving end of the stream ``key``, whether or not the sender has opened it yet."""


class ReceiversClosed(Exception):
    """All receivers have closed their streams, so the sending phase may stop."""


def stream_key(execution_id: str, *, phase: int, sender: str) -> str:
    """Return the key of the stream on which a node sends a phase's rows. Each phase has one output."""
    return f"{execution_id}/{phase}/{sender}"


def execution_id_of_stream(key: str) -> str:
    """Return the id of the query execution that a stream belongs to: the job id and the number of the execution."""
    return "/".join(key.split("/")[:2])


class BroadcastGuard:
    """Counts what one node sends of a broadcast that relies on an estimate."""

    def __init__(self, *, rows_max: int, bytes_max: int) -> None:
        self._rows_left, self._bytes_left = rows_max, bytes_max

    def count(self, batch: pa.RecordBatch) -> None:
        """Raise BroadcastTooLarge if the batch is too much. No receiver can have started by then."""
        self._rows_left -= batch.num_rows
        self._bytes_left -= batch_bytes(batch)
        if self._rows_left < 0 or self._bytes_left < 0:
            raise BroadcastTooLarge("[exchange] Data too large: a side of a join has too many rows for a broadcast")


class Outbox:
    """The open outgoing streams of one phase on one node. Create it with :func:`open_outbox`."""

    def __init__(
        self,
        output: Output,
        senders: Sequence[Sender],
        are_local: Sequence[bool],
        workers: Workers,
        on_sent: Callable[[int], None],
        *,
        compresses: bool,
    ) -> None:
        assert not isinstance(output, Gather) or len(senders) == 1, "a gather has one receiver"
        self._output = output
        self._senders: list[Sender | None] = list(senders)
        self._are_local = are_local
        self._workers = workers
        self._compresses = compresses
        self._on_sent = on_sent

    async def send(self, partition: int, batch: pa.RecordBatch) -> None:
        """Send a batch to its receivers, in pieces if it is large, and wait while a receiver has too many unread.

        ``partition`` selects the receiver if the output is hash-partitioned, and is ignored otherwise. Raise
        ReceiversClosed if all receivers have closed, or PeerUnavailable.
        """
        match self._output:
            case Gather():
                targets = [0]
            case HashPartition():
                targets = [partition]
            case Broadcast():
                targets = list(range(len(self._senders)))
            case _:
                assert_never(self._output)
        # Gathered rows may be passed on to a client, which receives one batch at a time.
        is_gathered = isinstance(self._output, Gather)
        for piece in (
            split_batch(batch)
            if is_gathered
            else split_batch(batch, EXCHANGED_BATCH_ROWS, limits.COMPRESSED_BATCH_BYTES_MAX)
        ):
            message: pa.Buffer | None = None
            for target in targets:
                if self._are_local[target]:
                    await self._send(target, piece)
                else:
                    message = await self._serialize(piece) if message is None else message
                    self._on_sent(message.size)
                    await self._send(target, (piece.schema, message))

    async def _serialize(self, batch: pa.RecordBatch) -> pa.Buffer:
        """Serialize a batch for another node. Large batches are compressed until compression fails to halve one."""
        size = batch_bytes(batch)
        if size <= limits.COMPACT_INLINE_BYTES_MAX:
            return serialize_plain(batch)
        if not self._compresses or size > limits.COMPRESSED_BATCH_BYTES_MAX:
            return await self._workers.compute(serialize_plain, batch)
        message = await self._workers.compute(serialize_compressed, batch)
        self._compresses = 2 * message.size <= size
        return message

    async def _send(self, target: int, batch: Batch) -> None:
        """Send a batch to one receiver unless it has closed. Raises ReceiversClosed when the last one has."""
        sender = self._senders[target]
        if sender is None:
            return
        try:
            await sender.send(batch)
        except trio.BrokenResourceError:
            self._senders[target] = None
            if all(other is None for other in self._senders):
                raise ReceiversClosed from None

    def end(self, error: ErrorPair | None) -> None:
        """End all open streams, with the error if one is given."""
        for sender in self._senders:
            if sender is not None:
                sender.finish_nowait(error)


@asynccontextmanager
async def open_outbox(
    streams: Streams,
    output: Output,
    workers: Workers,
    *,
    node_id: str,
    receivers: Sequence[str],
    key: str,
    error_of: Callable[[BaseException], ErrorPair],
    on_sent: Callable[[int], None],
    compresses: bool = True,
) -> AsyncIterator[Outbox]:
    """Open streams to all receivers for the duration of the ``async with`` block.

    If the block raises, the streams end with ``error_of(exception)``; ReceiversClosed ends the block silently.
    ``on_sent`` is called with the number of bytes sent to other nodes. Raise PeerUnavailable if a receiver cannot be
    reached.
    """
    senders: list[Sender] = []
    box: Outbox | None = None
    try:
        for receiver in receivers:
            senders.append(await streams.open_stream(receiver, key))  # noqa: PERF401 - end each if one fails
        box = Outbox(
            output, senders, [receiver == node_id for receiver in receivers], workers, on_sent, compresses=compresses
        )
        yield box
    except ReceiversClosed:
        return
    except BaseException as raised:
        pair = error_of(raised)
        for sender in senders:
            sender.finish_nowait(pair)
        raise
    box.end(None)


class _Inbox:
    """Lets one task read many streams. Those that have a batch take turns."""

    def __init__(self, receivers: Sequence[Receiver]) -> None:
        self._open = dict(enumerate(receivers))
        self._ready = {index: None for index, receiver in self._open.items() if receiver.is_ready}
        self._waiter = trio.lowlevel.ParkingLot()
        for index, receiver in self._open.items():
            # A method would put the streams and their batches into a reference cycle.
            receiver.watch(partial(_mark_ready, self._ready, index, self._waiter))

    async def receive(self) -> tuple[int, pa.RecordBatch] | None:
        """Return the next batch with the index of its stream, or None once all have ended. Raise a sender's error."""
        while self._open:
            if not self._ready:
                await self._waiter.park()
            index = next(iter(self._ready))
            del self._ready[index]
            receiver = self._open[index]
            if (batch := await receiver.receive()) is None:
                del self._open[index]
                continue
            if receiver.is_ready:
                self._ready[index] = None
            if batch.get_total_buffer_size() > limits.COMPACT_INLINE_BYTES_MAX:
                await trio.lowlevel.checkpoint()  # It may have been decompressed on the event loop.
            return index, batch
        return None


def _mark_ready(ready: dict[int, None], index: int, waiter: trio.lowlevel.ParkingLot) -> None:
    ready[index] = None
    waiter.unpark()


async def collect_all(pairs: Sequence[tuple[Receiver, BatchBuffer]]) -> None:
    """Read every stream to its end, into its buffer. Raise the error of a sender that failed."""
    inbox = _Inbox([receiver for receiver, _ in pairs])
    while (received := await inbox.receive()) is not None:
        index, batch = received
        await pairs[index][1].add(batch)


async def forward_batches(receivers: Sequence[Receiver], deliver: Callable[[pa.RecordBatch], Awaitable[bool]]) -> bool:
    """Pass each batch to ``deliver`` as it arrives, one at a time, until ``deliver`` returns False.

    A slow ``deliver`` blocks the senders. Return True if all streams were read to the end.
    """
    inbox = _Inbox(receivers)
    while (received := await inbox.receive()) is not None:
        if not await deliver(received[1]):
            return False
    return True
