"""Streams Arrow batches in order between two nodes or within one, with credit-based flow control. Either side may close
a stream.

The sender may have ``STREAM_CREDITS`` batches in flight, and each batch that the receiver takes returns one
credit. A slow reader therefore blocks its sender instead of filling memory. Neither end knows whether there is a socket
between them: they are linked by four callbacks, which a connection or the other end provides.

On the wire a batch is an Arrow IPC message. The schema is sent before the first batch and again whenever it changes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.transport.progress import Progress
from cratepy.errors import CrateError, PeerUnavailable, error_from_wire
from cratepy.protocols.node.frames import FrameError

#: A stream that no receiver has claimed after this time is refused.
STREAM_UNCLAIMED_S: Final = 60.0
#: Keys of finished streams that are remembered, so that a late sender is refused immediately.
STREAM_TOMBSTONES_MAX: Final = 4_096
#: Batches of a data stream that may be in flight before the receiver has consumed one.
STREAM_CREDITS: Final = 4
#: A batch, or its IPC message with the schema it was written with.
type Batch = pa.RecordBatch | tuple[pa.Schema, pa.Buffer]


class StreamSender:
    """The sending end of a stream, used by one task. ``finish`` must be called, even after an error."""

    def __init__(self, *, push: Callable[[Batch], None], end: Callable[[tuple[str, str] | None], None]) -> None:
        self._push = push
        self._end = end
        self._credits = STREAM_CREDITS
        self._has_credit = trio.Event()
        self._is_finished = False
        #: Makes the error. A stored error would keep the frames through which it was raised, and their batches.
        self._failure: Callable[[], Exception] | None = None

    async def send(self, batch: Batch) -> None:
        """Wait for a credit and send a batch.

        Raise trio.BrokenResourceError if the receiver has closed the stream, or PeerUnavailable if its node is gone.
        """
        assert not self._is_finished
        while self._credits == 0 and self._failure is None:
            await self._has_credit.wait()
        if self._failure is not None:
            raise self._failure()
        self._credits -= 1
        if self._credits == 0:
            self._has_credit = trio.Event()
        self._push(batch)

    async def finish(self, error: tuple[str, str] | None = None) -> None:
        """End the stream. If it is incomplete, pass the error's class name and message. This never blocks or fails."""
        self.finish_nowait(error)

    def finish_nowait(self, error: tuple[str, str] | None = None) -> None:
        """End the stream like :meth:`finish`, from clean-up code that cannot await."""
        if not self._is_finished:
            self._is_finished = True
            if self._failure is None:
                self._end(error)

    @property
    def is_finished(self) -> bool:
        """Return True if the sender has ended the stream."""
        return self._is_finished

    def on_credit(self, count: int) -> None:
        """Add the credits for batches that the receiver has taken."""
        self._credits += count
        self._has_credit.set()

    def on_close(self) -> None:
        """Record that the receiver has closed the stream, so that sends fail."""
        self._fail(partial(trio.BrokenResourceError, "the receiver closed the stream"))

    def on_lost(self, node_id: str) -> None:
        """Record that the connection broke, so that sends raise PeerUnavailable."""
        self._fail(partial(PeerUnavailable, node_id, sent=True))

    def _fail(self, failure: Callable[[], Exception]) -> None:
        """Record the stream's first failure and wake a sender that is waiting for credit."""
        if self._failure is None:
            self._failure = failure
            self._has_credit.set()


class StreamReceiver:
    """The receiving end of a stream, used by one task. ``close`` must be called, even after the stream has ended."""

    def __init__(self, key: str, *, on_closed: Callable[[str], None]) -> None:
        self.key = key
        #: True once a consumer has asked for this stream. Until then it may expire.
        self.is_claimed = False
        self.opened_at = 0.0
        self._on_closed = on_closed
        self._give_credit: Callable[[int], None] | None = None
        self._refuse: Callable[[], None] | None = None
        self._batches: deque[Batch] = deque()
        self._is_ended = False
        self._is_closed = False
        #: Makes the error, like that of a sender.
        self._failure: Callable[[], CrateError | PeerUnavailable] | None = None
        self._changed = trio.Event()
        self._on_ready: Callable[[], None] | None = None

    @property
    def is_ready(self) -> bool:
        """True if :meth:`receive` would not wait."""
        return bool(self._batches) or self._is_ended

    def watch(self, on_ready: Callable[[], None]) -> None:
        """Have a function called whenever a batch or the end arrives, so that one task can read many streams."""
        self._on_ready = on_ready

    def _announce_change(self) -> None:
        self._changed.set()
        if self._on_ready is not None:
            self._on_ready()

    async def receive(self) -> pa.RecordBatch | None:
        """Wait for the next batch and return it, or None at the end of the stream.

        Raise the sender's CrateError, or PeerUnavailable if its node was lost before the end was sent.
        """
        while not self.is_ready:
            self._changed = trio.Event()
            await self._changed.wait()
        if self._failure is not None:
            raise self._failure()
        if not self._batches:
            return None
        item = self._batches.popleft()
        if self._give_credit is not None and not self._is_ended:
            self._give_credit(1)
        if isinstance(item, tuple):
            schema, message = item
            return pa.ipc.read_record_batch(message, schema)
        return item

    def close(self) -> None:
        """Close the stream and discard buffered batches, so that the sender's next send fails. This is idempotent."""
        if self._is_closed:
            return
        self._is_closed = True
        self._batches.clear()
        self._on_closed(self.key)
        if self._refuse is not None and not self._is_ended:
            self._refuse()

    @property
    def is_open(self) -> bool:
        """True if a sender has been attached, even if the stream has since ended or been closed."""
        return self._give_credit is not None

    @property
    def is_closed(self) -> bool:
        """True if the consumer has closed the stream, or it has expired unclaimed. A sender's end does not close it."""
        return self._is_closed

    def attach(self, *, give_credit: Callable[[int], None], refuse: Callable[[], None]) -> None:
        """Attach a sender, given the callbacks that return credits to it and that close its end."""
        assert not self.is_open, f"stream {self.key} was opened twice"
        self._give_credit, self._refuse = give_credit, refuse

    def on_batch(self, batch: Batch) -> None:
        """Buffer an incoming batch. Raise FrameError if the sender had no credit for it."""
        if not self._is_closed:
            if len(self._batches) >= STREAM_CREDITS:
                raise FrameError(f"stream {self.key}: a batch without credit")
            self._batches.append(batch)
            self._announce_change()

    def on_end(self, error: tuple[str, str] | None) -> None:
        """Record the end of the stream. An error is raised by the next receive, ahead of any buffered batches."""
        self._is_ended = True
        if error is not None:
            self._failure = partial(error_from_wire, *error)
        self._announce_change()

    def on_lost(self, node_id: str) -> None:
        """Fail the stream because its connection broke, unless it has already ended."""
        if not self._is_ended:
            self._is_ended = True
            self._failure = partial(PeerUnavailable, node_id, sent=True)
            self._announce_change()


class StreamRegistry:
    """The stream receivers of a node, by key. The consumer and the sender may arrive in either order.

    Unclaimed streams expire. The keys of closed streams are remembered, so that a late sender is refused immediately.
    """

    def __init__(self) -> None:
        self._receivers: dict[str, StreamReceiver] = {}
        self._tombstones: dict[str, None] = {}

    def claim(self, key: str) -> StreamReceiver:
        """Return the receiver for the key to its consumer, creating it if the sender has not opened the stream yet."""
        receiver = self._receivers.get(key)
        if receiver is None:
            receiver = self._receivers[key] = StreamReceiver(key, on_closed=self._forget)
        assert not receiver.is_claimed, f"stream {key} was accepted twice"
        receiver.is_claimed = True
        return receiver

    def open(self, key: str, *, now: float) -> StreamReceiver | None:
        """Return the receiver for a sender that opens the key, or None if the stream is closed, already open or over
        the limit.
        """
        receiver = self._receivers.get(key)
        if receiver is None:
            if key in self._tombstones or len(self._receivers) >= limits.TRANSPORT_STREAMS_MAX:
                return None
            receiver = self._receivers[key] = StreamReceiver(key, on_closed=self._forget)
        elif receiver.is_open:
            return None
        receiver.opened_at = now
        return receiver

    def expire(self, *, now: float, progress: Progress) -> None:
        """Close the streams that no consumer has claimed in time. Its plan may be part of a slow transfer."""
        for receiver in list(self._receivers.values()):
            if not receiver.is_claimed and progress.measure_silence(now - receiver.opened_at) > STREAM_UNCLAIMED_S:
                receiver.close()

    def _forget(self, key: str) -> None:
        """Remove a closed stream's receiver and remember its key, so that no sender can reopen it.

        Only the last ``STREAM_TOMBSTONES_MAX`` keys are remembered.
        """
        self._receivers.pop(key, None)
        self._tombstones[key] = None
        if len(self._tombstones) > STREAM_TOMBSTONES_MAX:
            del self._tombstones[next(iter(self._tombstones))]


def local_stream(receiver: StreamReceiver) -> StreamSender:
    """Return a sender attached directly to a receiver on the same node. Batches are passed without serialization."""
    sender = StreamSender(push=receiver.on_batch, end=receiver.on_end)
    receiver.attach(give_credit=sender.on_credit, refuse=sender.on_close)
    return sender


def refused_stream() -> StreamSender:
    """Return a sender whose receiver is already closed, so that its first send fails."""
    sender = StreamSender(push=lambda _: None, end=lambda _: None)
    sender.on_close()
    return sender
