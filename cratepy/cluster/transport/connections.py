"""Implements the two ends of a connection between nodes. Requests and streams go from the opening node to the accepting
one.

:class:`OutgoingConnection` numbers requests and streams, waits for replies and credits, and fails everything in flight
as soon as the connection breaks. :class:`IncomingConnection` runs request handlers, sends their replies and receives
streams. Reconnecting is left to :mod:`cratepy.cluster.transport.peers`.

A request handler may be a synchronous function, which needs no task. Its reply is sent before the next frame is read
or, if it returns a :class:`~cratepy.runtime.future.Future`, when that completes. A coroutine
handler runs in a task, which is cancelled when the request's deadline passes, the requester stops waiting or the
connection breaks. At most ``TRANSPORT_HANDLERS_MAX`` handlers of both kinds may be in progress per connection, not
counting those of the ``WAITING_ACTIONS``.

One write can cause a request for each of many shards or tables. Such *batched* requests share one system call, and so
do their replies (:mod:`cratepy.cluster.transport.held_replies`). They stay separate frames, which every version reads.

Each frame takes one of three wires (:mod:`cratepy.cluster.transport.wire_set`), by its action and its size. Timeouts
count silence (:mod:`cratepy.cluster.transport.progress`).
"""

from __future__ import annotations

import inspect
import logging
import math
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

import msgspec
import outcome
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.transport.coordination_actions import COORDINATION_ACTIONS
from cratepy.cluster.transport.held_replies import HeldReplies, ReplyGroup
from cratepy.cluster.transport.progress import PROGRESS_GAP_S, Progress
from cratepy.cluster.transport.streams import Batch, StreamReceiver, StreamRegistry, StreamSender
from cratepy.cluster.transport.wire import Wire, WireBroken
from cratepy.cluster.transport.wire_set import SMALL_MESSAGE_BYTES_MAX, WireSet
from cratepy.errors import (
    Condition,
    CrateError,
    InternalError,
    NodeUnavailable,
    PeerUnavailable,
    RequestTimeout,
    StaleRouting,
    drop_tracebacks,
    error_from_wire,
    error_to_wire,
)
from cratepy.protocols.node.frames import Frame, FrameError, Kind
from cratepy.protocols.node.messages import (
    StreamEnd,
    StreamOpen,
    WireError,
    decode_body,
    decode_request,
    encode_request,
)
from cratepy.runtime.future import Future
from cratepy.support.records import dataclass

logger = logging.getLogger(__name__)

#: Requests sent to one peer and not answered yet.
TRANSPORT_IN_FLIGHT_MAX: Final = 4_096
#: Requests from one peer that are handled concurrently. Further requests wait in the socket.
TRANSPORT_HANDLERS_MAX: Final = 512
#: The requests that wait for a lock. They count towards neither limit, or they would keep out the request that releases
#: it. The statements that their sender may run bound them instead.
WAITING_ACTIONS: Final = frozenset({"transaction/lock", "advisory/acquire"})
#: A connection asks its peer to confirm the streams that have ended after this many, and otherwise every few seconds.
STREAMS_PER_CONFIRMATION: Final = 256
#: Ended streams that a peer may leave unconfirmed before no more are opened to it.
UNCONFIRMED_STREAMS_MAX: Final = 16_384
#: Bytes of large replies that may wait for one peer before no more of its requests are read.
QUEUED_REPLY_BYTES_MAX: Final = 64 * limits.MIB
#: Conditions that a handler may raise and that are re-raised on the requesting node.
_REMOTE_CONDITIONS: Final[dict[str, type[Condition]]] = {
    "StaleRouting": StaleRouting,
    "RequestTimeout": RequestTimeout,
}
#: Frames that a peer sends even if nothing from this node reaches it.
_UNPROMPTED_KINDS: Final = frozenset({Kind.HEARTBEAT, Kind.DELAYED})
_encode = msgspec.msgpack.Encoder().encode
Handler = Callable[[str, Any], Awaitable[Any] | Any]


@dataclass(frozen=True, slots=True)
class Action:
    """A registered transport action: its name, the decoder of its requests and its handler."""

    name: str
    decoder: msgspec.msgpack.Decoder[Any]
    handler: Handler
    is_batched: bool = False
    comes_in_bursts: bool = False


def encode_error(error: CrateError | Condition) -> bytes:
    """Encode an error as the body of an ERROR frame.

    PeerUnavailable is sent as NodeUnavailable, because the unreachable node is not the requester's own peer.
    """
    if isinstance(error, CrateError):
        return _encode(WireError(*error_to_wire(error)))
    if isinstance(error, PeerUnavailable):
        return _encode(WireError(NodeUnavailable.__name__, str(error)))
    # The peer knows only these names, so a subclass travels as its nearest known base.
    known = (kind.__name__ for kind in type(error).__mro__ if kind.__name__ in _REMOTE_CONDITIONS)
    return _encode(WireError(next(known, type(error).__name__), str(error)))


def decode_error(body: bytes) -> CrateError | Condition:
    """Decode the body of an ERROR frame into the exception to raise."""
    wire_error = decode_body(body, WireError)
    condition = _REMOTE_CONDITIONS.get(wire_error.name)
    return condition(wire_error.message) if condition else error_from_wire(wire_error.name, wire_error.message)


def report_bug(action: str, error: Exception) -> InternalError:
    """Log an unexpected exception from a request handler, and return the InternalError to reply with."""
    logger.error("handler of %s failed", action, exc_info=error)
    return InternalError(f"internal error in {action}; see the log of the node")


@dataclass(frozen=True, slots=True)
class _PendingRequest:
    """An in-flight request that completes a `Future` instead of waking a task."""

    action: str
    reply: Future[Any]
    decode: Callable[[bytes], Any]
    wire: Wire
    sent_at: float
    timeout_s: float


class OutgoingConnection:
    """The local end of a connection that this node opened. It sends requests and streams to the peer."""

    def __init__(
        self,
        wires: WireSet,
        *,
        peer_id: str,
        ephemeral_id: str,
        is_legacy: bool = False,
        messages: int = 1,
        batched_actions: Mapping[str, Action] | None = None,
    ) -> None:
        self.peer_id = peer_id
        self.ephemeral_id = ephemeral_id
        #: True if the peer knows only the transport key of earlier versions.
        self.is_legacy = is_legacy
        #: The protocol level that the peer supports; see :mod:`cratepy.protocols.node.capabilities`.
        self.messages = messages
        self.wires = wires
        #: The slow transfers that the peer takes part in, and those of them that are on a coordination wire.
        self.progress = Progress()
        self.coordination_progress = Progress()
        self._batched_actions = {} if batched_actions is None else batched_actions
        #: True if the last batched request was sent while others were in flight.
        self._was_busy = False
        #: The size of the next burst, or 0 if it is not known. See ``Transport.announce_request``.
        self.announced_requests = 0
        self._next_number = 0
        self._unanswered_pings = 0
        self._waiting: dict[int, trio.lowlevel.Task | _PendingRequest] = {}
        #: How many of those are of the ``WAITING_ACTIONS``.
        self._lock_requests = 0
        self._streams: dict[int, StreamSender] = {}
        #: The keys of the streams whose end the peer is not known to have received, by stream number.
        self._unconfirmed_streams: dict[int, str] = {}
        #: The streams that have ended, in order: the number that a ping needs to confirm each, and the stream's own.
        self._ended_streams: deque[tuple[int, int]] = deque()

    @property
    def _in_flight(self) -> int:
        return len(self._waiting) - self._lock_requests

    async def request(self, action: str, payload: bytes, *, timeout_s: float) -> bytes:
        """Send a request and return the encoded reply.

        Raise PeerUnavailable, RequestTimeout or the handler's error. Cancelling this call cancels the remote handler.
        """
        if self._in_flight >= TRANSPORT_IN_FLIGHT_MAX:
            raise PeerUnavailable(self.peer_id, sent=False)
        wire = self._select_wire(action, len(payload))
        if wire.is_congested:
            with self.progress.move_on_after(timeout_s):
                await self._wait_until_drained(wire)
        self._next_number += 1
        number = self._next_number
        try:
            self._send_request(wire, number, action, payload, timeout_s)
        except WireBroken as error:
            raise PeerUnavailable(self.peer_id, sent=True) from error
        self._lock_requests += (is_for_lock := action in WAITING_ACTIONS)
        try:
            with self.progress.move_on_after(timeout_s):
                return await self._wait_for_reply(wire, number)
        finally:
            self._lock_requests -= is_for_lock
        raise RequestTimeout(f"{action} was not answered by node {self.peer_id} within {timeout_s:g} s")

    def request_nowait(
        self, action: str, payload: bytes, *, decode: Callable[[bytes], Any], timeout_s: float
    ) -> Future[Any] | None:
        """Send a request without waiting, and return a `Future` for the decoded reply or the error.

        Return None, without sending, if the connection is congested, broken or at its in-flight limit. Timeouts are
        detected by :meth:`expire`.
        """
        wire = self._select_wire(action, len(payload))
        if wire.is_congested or wire.is_broken or self._in_flight >= TRANSPORT_IN_FLIGHT_MAX:
            return None
        self._next_number += 1
        reply: Future[Any] = Future()
        try:
            self._send_request(wire, self._next_number, action, payload, timeout_s)
        except WireBroken:
            reply.fail(PeerUnavailable(self.peer_id, sent=True))
        else:
            now = trio.current_time()
            self._waiting[self._next_number] = _PendingRequest(action, reply, decode, wire, now, timeout_s)
        return reply

    def _select_wire(self, action: str, size: int) -> Wire:
        if action in COORDINATION_ACTIONS:
            return self.wires.coordination
        return self.wires.requests if size <= SMALL_MESSAGE_BYTES_MAX else self.wires.bulk

    def _send_request(self, wire: Wire, number: int, action: str, payload: bytes, timeout_s: float) -> None:
        """Send a request's frame, and raise WireBroken if the connection is broken.

        A batched request waits for the end of the turn if more are likely to follow. A lone writer does not pay for it.
        """
        batched = self._batched_actions.get(action)
        is_deferred = False
        if batched is not None and batched.comes_in_bursts:
            is_deferred = self.announced_requests != 1 or bool(self._waiting)
            self.announced_requests = 0
        elif batched is not None:
            is_deferred = self._was_busy or bool(self._waiting)
            self._was_busy = bool(self._waiting)
        if wire is self.wires.bulk:
            self.wires.send_barrier()
        wire.send(Kind.REQUEST, number, encode_request(action, timeout_s * 1000, payload), is_deferred=is_deferred)

    def expire(self) -> None:
        """Fail the requests sent by :meth:`request_nowait` that have timed out."""
        now = trio.current_time()
        for number, waiting in list(self._waiting.items()):
            if (
                isinstance(waiting, _PendingRequest)
                and self.progress.measure_silence(now - waiting.sent_at) >= waiting.timeout_s
            ):
                self._abandon(waiting.wire, number)
                waiting.reply.fail(RequestTimeout(f"{waiting.action} was not answered by node {self.peer_id} in time"))

    def _abandon(self, wire: Wire, number: int) -> None:
        """Stop waiting for a request that was sent on ``wire``, and cancel it on the peer.

        The cancellation of a large request overtakes it, because the requester's next messages may do so too. A late
        chunk of an abandoned recovery would otherwise become a part of the next attempt.
        """
        del self._waiting[number]
        if wire is self.wires.bulk and self.wires.is_separate:
            self._send_quietly(self.wires.requests, Kind.CANCEL_BULK, number)
        else:
            self._send_quietly(wire, Kind.CANCEL, number)

    async def _wait_for_reply(self, wire: Wire, number: int) -> bytes:
        """Wait for the reply to the numbered request. If cancelled, send a CANCEL frame to the peer."""

        def abort(_: Callable[[], None]) -> trio.lowlevel.Abort:
            self._abandon(wire, number)
            return trio.lowlevel.Abort.SUCCEEDED

        self._waiting[number] = trio.lowlevel.current_task()
        answer: bytes = await trio.lowlevel.wait_task_rescheduled(abort)
        return answer

    async def _wait_until_drained(self, wire: Wire) -> None:
        """Wait until the send queue is no longer congested. Raise PeerUnavailable if the connection breaks."""
        try:
            await wire.wait_drained()
        except WireBroken as error:
            raise PeerUnavailable(self.peer_id, sent=False) from error

    def notify(self, action: str, payload: bytes) -> bool:
        """Send a one-way request, which gets no reply. Return False if the connection is broken."""
        is_deferred = action in self._batched_actions
        wire = self._select_wire(action, 0)  # Notices keep their order, whatever their size.
        return self._send_quietly(wire, Kind.NOTICE, 0, encode_request(action, 0, payload), is_deferred=is_deferred)

    def ping(self) -> int:
        """Send a ping, and return the number of earlier pings sent since the last frame from the peer."""
        self._send_quietly(self.wires.coordination, Kind.PING, 0)  # The number 0 confirms no stream.
        self._unanswered_pings += 1
        return self._unanswered_pings - 1

    def confirm_streams(self) -> None:
        """Ask the peer to confirm the streams that have ended.

        A ping on the bulk wire overtakes no frame of a stream, so its answer proves that the earlier ones have arrived.
        """
        if self._ended_streams:
            self._send_quietly(self.wires.bulk, Kind.PING, self._next_number)

    @property
    def unconfirmed_streams(self) -> list[str]:
        """The keys of the streams that the peer may not have received to their end."""
        return list(self._unconfirmed_streams.values())

    def open_stream(self, key: str) -> StreamSender:
        """Open a stream to the peer and return its sending end. The peer accepts or refuses it later.

        The peer hears of the stream with the next frame of any kind, and batches wait for the end of the event loop's
        turn. A short stream therefore takes one system call, and wakes the peer once. A stream that turns out to be
        long moves to the bulk wire and stays there, which keeps its frames in order.

        Raise PeerUnavailable if the connection is broken, or has too many open or unconfirmed streams.
        """
        self._next_number += 1
        number = self._next_number
        schema: pa.Schema | None = None
        wire, size = self.wires.requests, 0

        def push(batch: Batch) -> None:
            nonlocal schema, wire, size
            its_schema, message = batch if isinstance(batch, tuple) else (batch.schema, batch.serialize())
            size += len(message)
            if size > SMALL_MESSAGE_BYTES_MAX:
                wire = self.wires.bulk
            if schema is None or (its_schema is not schema and its_schema != schema):
                self._send_quietly(wire, Kind.STREAM_SCHEMA, number, its_schema.serialize(), is_deferred=True)
            schema = its_schema
            self._send_quietly(wire, Kind.STREAM_DATA, number, message, is_deferred=True)

        def end(error: tuple[str, str] | None) -> None:
            self._streams.pop(number, None)
            self._send_quietly(wire, Kind.STREAM_END, number, _encode(StreamEnd(WireError(*error) if error else None)))
            self._next_number += 1
            self._ended_streams.append((self._next_number, number))
            if len(self._ended_streams) % STREAMS_PER_CONFIRMATION == 0:
                self.confirm_streams()

        sender = StreamSender(push=push, end=end)
        if (
            len(self._streams) >= limits.TRANSPORT_STREAMS_MAX
            or len(self._ended_streams) >= UNCONFIRMED_STREAMS_MAX
            or wire.is_broken
        ):
            raise PeerUnavailable(self.peer_id, sent=False)
        wire.send(Kind.STREAM_OPEN, number, _encode(StreamOpen(key)), is_deferred=True, waits_for_next=True)
        self._streams[number] = sender
        self._unconfirmed_streams[number] = key
        return sender

    def _send_quietly(
        self, wire: Wire, kind: Kind, number: int, body: bytes | pa.Buffer = b"", *, is_deferred: bool = False
    ) -> bool:
        """Send a frame, and return False if the connection is broken.

        The reader task then fails all pending requests.
        """
        try:
            if wire is self.wires.bulk:
                self.wires.send_barrier()
            wire.send(kind, number, body, is_deferred=is_deferred)
        except WireBroken:
            return False
        return True

    async def run(self) -> None:
        """Read replies until the connection breaks, then fail all requests and streams in flight."""
        try:
            await self.wires.run(lambda wire: wire.run_reader(self._on_frame))
        finally:
            self.wires.close("this node no longer needs it")  # The peer was removed, or this node is stopping.
            waiting, self._waiting = self._waiting, {}
            for waiter in waiting.values():
                self._deliver(waiter, outcome.Error(PeerUnavailable(self.peer_id, sent=True)))
            for sender in list(self._streams.values()):
                sender.on_lost(self.peer_id)
            self._streams.clear()

    def _on_frame(self, frame: Frame) -> None:
        """Handle a reply, stream control, ping or pong frame from the accepting node."""
        if frame.kind not in _UNPROMPTED_KINDS:
            self._unanswered_pings = 0
        match frame.kind:
            case Kind.REPLY | Kind.ERROR:
                # Decode first: a malformed frame ends the connection, which fails the requests that are still waiting.
                is_reply = frame.kind is Kind.REPLY
                answer: outcome.Value[bytes] | outcome.Error = (
                    outcome.Value(frame.body) if is_reply else outcome.Error(decode_error(frame.body))
                )
                waiting = self._waiting.pop(frame.number, None)
                if waiting is not None:  # None if the requester has stopped waiting
                    self._deliver(waiting, answer)
            case Kind.STREAM_CREDIT:
                if (sender := self._streams.get(frame.number)) is not None:
                    sender.on_credit(1)
            case Kind.STREAM_CLOSE:
                self._unconfirmed_streams.pop(frame.number, None)
                if (sender := self._streams.pop(frame.number, None)) is not None:
                    sender.on_close()
            case Kind.PING:
                self._send_quietly(self.wires.coordination, Kind.PONG, frame.number)
            case Kind.DELAYED:
                self.progress.record()
            case Kind.PONG:
                while self._ended_streams and self._ended_streams[0][0] <= frame.number:
                    self._unconfirmed_streams.pop(self._ended_streams.popleft()[1], None)
            case _:
                self.wires.on_control(frame)

    @staticmethod
    def _deliver(waiting: trio.lowlevel.Task | _PendingRequest, answer: outcome.Value[bytes] | outcome.Error) -> None:
        """Deliver a reply or an error to the task or the pending request that waits for it."""
        if not isinstance(waiting, _PendingRequest):
            trio.lowlevel.reschedule(waiting, answer)
        elif isinstance(answer, outcome.Error):
            waiting.reply.fail(answer.error)
        else:
            try:
                decoded = waiting.decode(answer.value)
            except msgspec.MsgspecError as error:
                waiting.reply.fail(InternalError(f"the answer to {waiting.action} cannot be read: {error}"))
            else:
                waiting.reply.complete(decoded)


class IncomingConnection:
    """The local end of a connection that a peer opened. It handles the peer's requests and receives its streams."""

    def __init__(
        self,
        wires: WireSet,
        *,
        peer_id: str,
        actions: dict[str, Action],
        streams: StreamRegistry,
        progress: Progress,
        now: Callable[[], float],
    ) -> None:
        self.peer_id = peer_id
        self.wires = wires
        self._progress = progress
        self._delay_reported_at = -math.inf
        self._actions = actions
        self._registry = streams
        self._now = now
        self._running: dict[int, trio.CancelScope | Future[Any]] = {}
        #: How many of those are of the ``WAITING_ACTIONS``.
        self._lock_handlers = 0
        # One-way requests have no number, so their running handlers are keyed by negative numbers.
        self._last_notice = 0
        self._handlers_free = trio.lowlevel.ParkingLot()
        self._held_replies = HeldReplies(wires.requests)
        #: The unanswered requests whose replies take the coordination wire.
        self._coordination_requests: set[int] = set()
        #: The last request that has arrived on the bulk wire, and the later ones that are cancelled already.
        self._last_bulk_request = 0
        self._cancelled_early: set[int] = set()
        self._streams: dict[int, StreamReceiver] = {}
        self._schemas: dict[int, pa.Schema] = {}

    async def run(self, on_closed: Callable[[], None]) -> None:
        """Serve the peer's requests and streams until the connection breaks, and then call ``on_closed`` at once."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._held_replies.run)
                await self.wires.run(lambda wire: self._serve(wire, nursery))
                self.wires.close("it has ended")  # The peer must not have to wait for shielded handlers to learn this.
                on_closed()
                nursery.cancel_scope.cancel()
        finally:
            self.wires.close("this node is stopping")
            for receiver in self._streams.values():
                receiver.on_lost(self.peer_id)
            self._streams.clear()

    def report_delay(self) -> None:
        """Tell the peer that this node takes part in a slow transfer: promptly if it waits for a handler."""
        if self._running or trio.current_time() - self._delay_reported_at >= PROGRESS_GAP_S:
            self._delay_reported_at = trio.current_time()
            self.wires.send_control(Kind.DELAYED)

    async def _serve(self, wire: Wire, nursery: trio.Nursery) -> None:
        """Read and dispatch the frames of a wire until it ends, pausing on congestion or too many running handlers.

        Coordination does not pause for the sake of other work.
        """
        wires = self.wires
        carries_work = wire is wires.requests or wire is wires.bulk
        reply_wire = wires.requests if carries_work else wire
        try:
            while True:
                frames = await wire.read()
                group = ReplyGroup() if len(frames) > 1 and wire is wires.requests else None
                for frame in frames:
                    if frame.kind is Kind.REQUEST or frame.kind is Kind.NOTICE:
                        if wire is wires.requests or self._admit(wire, frame):
                            self._on_request(frame, nursery, group)
                        while carries_work and len(self._running) - self._lock_handlers >= TRANSPORT_HANDLERS_MAX:
                            await self._handlers_free.park()
                    elif frame.kind is Kind.BARRIER:
                        await wires.pass_barrier(wire, frame.number)
                    else:
                        self._on_frame(frame)
                if group is not None:
                    self._held_replies.close_group(group)
                if reply_wire.is_congested:
                    await reply_wire.wait_drained()
                if carries_work and wires.bulk.queued_bytes > QUEUED_REPLY_BYTES_MAX:
                    await wires.bulk.wait_drained()
        except FrameError as error:
            logger.warning("closing the connection from node %s: %s", self.peer_id, error)
            wires.close(str(error))
        except WireBroken:
            return

    def _admit(self, wire: Wire, frame: Frame) -> bool:
        """Note a request on the wire for coordination or bulk data. Return False if its cancellation came first."""
        if wire is self.wires.bulk:
            self._last_bulk_request = frame.number
            if frame.number in self._cancelled_early:
                self._cancelled_early.remove(frame.number)
                return False
        elif frame.kind is Kind.REQUEST:
            self._coordination_requests.add(frame.number)
        return True

    def _on_request(self, frame: Frame, nursery: trio.Nursery, group: ReplyGroup | None) -> None:
        """Decode a request or notice and call its handler. Reply now, or when its coroutine or future completes."""
        name, timeout_ms, payload = decode_request(frame.body)
        is_notice = frame.kind is Kind.NOTICE
        number = frame.number
        if is_notice:
            self._last_notice -= 1
            number = self._last_notice
        action = self._actions.get(name)
        if action is None:
            self._reply_error(number, InternalError(f"node has no action {name}"))
            return
        try:
            request = action.decoder.decode(payload)
        except msgspec.MsgspecError as error:
            # The frame itself is sound. Closing the connection would let one statement cut a node off from its master.
            logger.warning("request %s of node %s cannot be read: %s", name, self.peer_id, error)
            self._reply_error(number, InternalError(f"request {name} cannot be read: {error}"))
            return
        if group is not None and action.is_batched and not is_notice:
            self._held_replies.add(group, number)
        try:
            answer = action.handler(self.peer_id, request)
        except Exception as error:  # any error from a handler becomes the reply
            self._reply_error(number, error, name)
            return
        if inspect.iscoroutine(answer):
            if not action.comes_in_bursts:
                self._held_replies.discard(number)  # A task may take long.
            scope = trio.CancelScope()
            self._running[number] = scope
            self._lock_handlers += name in WAITING_ACTIONS
            nursery.start_soon(self._run_handler, number, name, answer, scope, timeout_ms / 1000)
        elif isinstance(answer, Future):
            self._running[number] = answer
            answer.when_complete(lambda given, error: self._complete(number, name, given, error))
        else:
            self._reply(number, answer)

    def _complete(self, number: int, name: str, answer: Any, error: BaseException | None) -> None:
        """Send the result of a completed `Future` and release its handler slot."""
        if error is None:
            self._reply(number, answer)
        else:
            self._reply_error(number, error, name)
        self._release_handler(number)

    def _release_handler(self, number: int) -> None:
        """Release the handler slot of a finished request, so that reading resumes if it was paused at the limit."""
        del self._running[number]
        if self._handlers_free:
            self._handlers_free.unpark_all()

    async def _run_handler(
        self, number: int, name: str, handler: Awaitable[Any], scope: trio.CancelScope, timeout_s: float
    ) -> None:
        """Await a handler under a deadline and send its reply or error. A timeout of 0 means the default.

        A timeout is reported, because a later slow transfer could keep the requester waiting.
        """
        try:
            with self._progress.move_on_after(timeout_s or limits.REQUEST_TIMEOUT_S, scope):
                self._reply(number, await handler)
            if scope.cancelled_caught and scope.deadline <= trio.current_time():
                self._reply_error(number, RequestTimeout(f"{name} was not answered within {timeout_s:g} s"))
        except (CrateError, Condition) as error:
            self._reply_error(number, error, name)
        except Exception as error:  # a bug in a handler fails this request, not the connection
            self._reply_error(number, error, name)
        finally:
            self._held_replies.discard(number)  # It may have ended without a reply.
            self._coordination_requests.discard(number)
            self._lock_handlers -= name in WAITING_ACTIONS
            self._release_handler(number)

    def _reply(self, number: int, answer: Any) -> None:
        """Send the reply to request ``number``. Notices have negative numbers and get no reply."""
        if number > 0:
            self._send_reply(Kind.REPLY, number, b"" if answer is None else _encode(answer))

    def _reply_error(self, number: int, error: BaseException, action: str = "") -> None:
        """Send an error as the reply, unless the request was a notice. Report an unexpected exception as a bug."""
        cause = first_cause(error) if isinstance(error, ExceptionGroup) else error
        if not isinstance(cause, (CrateError, Condition)):
            assert isinstance(cause, Exception)
            cause = report_bug(action, cause)
        drop_tracebacks(error)
        if number > 0:
            self._send_reply(Kind.ERROR, number, encode_error(cause))

    def _send_reply(self, kind: Kind, number: int, body: bytes) -> None:
        """Send a reply or an error on the wire that suits it. A small request can have a large reply."""
        if number in self._coordination_requests:
            self._coordination_requests.remove(number)
            self._send_quietly(self.wires.coordination, kind, number, body)
        elif len(body) > SMALL_MESSAGE_BYTES_MAX:
            self._held_replies.discard(number)
            self._send_quietly(self.wires.bulk, kind, number, body)
        else:
            self._held_replies.send(kind, number, body)

    @staticmethod
    def _send_quietly(wire: Wire, kind: Kind, number: int, body: bytes | pa.Buffer = b"") -> None:
        """Send a frame and ignore a broken connection, which the reader task detects."""
        try:
            wire.send(kind, number, body)
        except WireBroken:
            return

    def _on_frame(self, frame: Frame) -> None:
        """Handle a cancellation, stream, ping or pong frame from the opening node."""
        number = frame.number
        match frame.kind:
            case Kind.CANCEL_BULK if number > self._last_bulk_request:
                self._cancelled_early.add(number)
            case Kind.CANCEL | Kind.CANCEL_BULK:
                # A request that has no task continues, because its outcome would otherwise be unknown.
                if isinstance(scope := self._running.get(number), trio.CancelScope):
                    scope.cancel()
            case Kind.STREAM_OPEN:
                self._open_stream(number, decode_body(frame.body, StreamOpen).key)
            case Kind.STREAM_SCHEMA:
                if number in self._streams:
                    self._schemas[number] = _read_schema(frame.body)
            case Kind.STREAM_DATA:
                if (receiver := self._streams.get(number)) is not None:
                    schema = self._schemas.get(number)
                    if schema is None:
                        raise FrameError("received a stream batch before its schema")
                    receiver.on_batch((schema, pa.py_buffer(frame.body)))
            case Kind.STREAM_END:
                end = decode_body(frame.body, StreamEnd)
                self._schemas.pop(number, None)
                if (receiver := self._streams.pop(number, None)) is not None:
                    receiver.on_end((end.error.name, end.error.message) if end.error else None)
            case Kind.PING:
                self._send_quietly(self.wires.coordination, Kind.PONG, number)
            case Kind.PONG:
                pass
            case _:
                self.wires.on_control(frame)

    def _open_stream(self, number: int, key: str) -> None:
        """Attach an incoming stream to the receiver for ``key``, or tell the sender that the stream is closed."""
        receiver = None
        if len(self._streams) < limits.TRANSPORT_STREAMS_MAX:
            receiver = self._registry.open(key, now=self._now())
        if receiver is None:
            self._send_quietly(self.wires.requests, Kind.STREAM_CLOSE, number)
            return

        def give_credit(_: int) -> None:
            self._send_quietly(self.wires.requests, Kind.STREAM_CREDIT, number)

        def refuse() -> None:
            self._schemas.pop(number, None)
            if self._streams.pop(number, None) is not None:
                self._send_quietly(self.wires.requests, Kind.STREAM_CLOSE, number)

        self._streams[number] = receiver
        receiver.attach(give_credit=give_credit, refuse=refuse)


def first_cause(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Return the first CrateError or Condition in a nested exception group, or else its first exception."""
    leaves: list[BaseException] = []
    pending: list[BaseException] = [group]
    while pending:
        error = pending.pop(0)
        if isinstance(error, BaseExceptionGroup):
            pending[:0] = error.exceptions
        else:
            leaves.append(error)
    return next((leaf for leaf in leaves if isinstance(leaf, (CrateError, Condition))), leaves[0])


def _read_schema(body: bytes) -> pa.Schema:
    try:
        return pa.ipc.read_schema(pa.py_buffer(body))
    except pa.ArrowInvalid as error:
        raise FrameError(f"a stream's schema cannot be read: {error}") from error
