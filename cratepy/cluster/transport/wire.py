"""Reads and writes the frames of one connection, optionally through TLS.

It uses a non-blocking stream instead of a trio stream, so that a frame is written by the code that creates it, without
a task switch. ``send`` writes to the socket directly and queues only what the kernel does not accept. One writer task
flushes the queue, many frames per system call. This keeps the cost of a request to tens of microseconds; trio streams
measured twice as much. A deferred frame always goes through that queue, so those of one turn of the event loop leave
together, and the peer wakes once for all of them.

For back-pressure, code that sends many frames awaits :meth:`Wire.wait_drained` between them.
"""

from __future__ import annotations

import contextlib
import ssl
from collections import deque
from collections.abc import Callable
from typing import Final

import pyarrow as pa
import trio

from cratepy.cluster.transport.network import ByteStream
from cratepy.cluster.transport.pacing import PacedStream
from cratepy.cluster.transport.progress import TransferMeter
from cratepy.cluster.transport.security import SecureChannel, explain_tls_error
from cratepy.limits import KIB, MIB
from cratepy.protocols.node.frames import Frame, FrameDecoder, FrameError, Kind, encode_header

#: A frame before the handshake is done.
TRANSPORT_HANDSHAKE_BYTES_MAX: Final = 4 * KIB
#: Bytes waiting to be sent on one wire, above which senders wait.
TRANSPORT_QUEUED_BYTES_MAX: Final = 8 * MIB
#: Bodies up to this size are joined with their header: one small copy is cheaper than a second buffer in the system
#: call.
_JOIN_BYTES_MAX: Final = 16 * KIB
_READ_BYTES: Final = 256 * KIB
#: The maximum number of buffers per system call (IOV_MAX is 1,024 on Linux).
_WRITE_BUFFERS_MAX: Final = 64


class WireBroken(Exception):
    """Raised when the connection is closed or broken."""


class Wire:
    """A framed connection over one byte stream.

    Any task may call ``send``; ``read`` and ``run_writer`` are for one task each.
    """

    def __init__(self, stream: ByteStream) -> None:
        self._stream = stream
        self.decoder = FrameDecoder(body_bytes_max=TRANSPORT_HANDSHAKE_BYTES_MAX)
        self._queue: deque[memoryview] = deque()
        self._queued_bytes = 0
        #: True if the last write left bytes in the queue. Only the writer task writes until it is empty.
        self._is_blocked = False
        self._writer_wakeup = trio.Event()
        self._drained = trio.Event()
        self._channel: SecureChannel | None = None
        #: Plaintext that arrived together with the end of the TLS handshake.
        self._early = b""
        self.is_broken = False
        self.reason = ""
        self.meter = TransferMeter()
        #: Set whenever bytes arrive. The code that watches for silence clears it.
        self.has_received = False
        #: True while no task waits for bytes, so that silence means nothing.
        self.is_paused = True

    def pace(self, acknowledge: Callable[[int], None]) -> PacedStream:
        """Limit the bytes in flight from now on, and return the stream that takes the peer's acknowledgements."""
        paced = self._stream = PacedStream(self._stream, acknowledge)
        return paced

    async def start_tls(self, channel: SecureChannel) -> None:
        """Perform the TLS handshake, after which all frames are encrypted.

        Raise WireBroken, with the reason if known, on failure.
        """
        received = b""
        while True:
            try:
                answer, is_done = channel.handshake(received)
            except ssl.SSLError as error:
                self._send_alert(channel.alert)
                self.close(f"TLS handshake failed: {explain_tls_error(error)}")
                raise WireBroken(self.reason) from error
            rest = self._write([memoryview(answer)]) if answer else []
            while rest:
                await self._stream.wait_writable()
                rest = self._write(rest)
            if is_done:
                break
            received = await self._receive()
        self._channel = channel
        # The client finishes before the server has checked its certificate, so a rejection shows up on the first read.
        self._early = self._decrypt(b"")

    def _send_alert(self, data: bytes) -> None:
        """Try to send a final TLS alert before closing, and ignore errors."""
        if data:
            with contextlib.suppress(OSError):  # the alert is best effort
                self._stream.send(memoryview(data))

    @property
    def stream(self) -> ByteStream:
        return self._stream

    def detect_silence(self, timeout_s: float) -> None:
        """Make the kernel break the connection if sent bytes stay unacknowledged for ``timeout_s`` seconds."""
        self._stream.detect_silence(timeout_s)

    def send(
        self,
        kind: Kind,
        number: int,
        body: bytes | pa.Buffer = b"",
        *,
        is_deferred: bool = False,
        waits_for_next: bool = False,
    ) -> None:
        """Send a frame without blocking, queueing what cannot be written now.

        A deferred frame waits for the next frame that is not deferred, or else for the next turn of the event loop.
        With ``waits_for_next``, it leaves only with another frame, however late that comes.
        Raise WireBroken if the connection is broken.
        """
        if self.is_broken:
            raise WireBroken(self.reason)
        header = encode_header(kind, number, body)
        if len(body) <= _JOIN_BYTES_MAX:
            buffers = [memoryview(header + bytes(body))]
        else:
            buffers = [memoryview(header), memoryview(body).cast("B")]
        if self._channel is not None:
            buffers = [memoryview(self._channel.encrypt(buffers))]
        if not self._queue and not is_deferred:
            buffers = self._write(buffers)
            if not buffers:
                return
            self._is_blocked = True
        self._queue.extend(buffers)
        self._queued_bytes += sum(len(buffer) for buffer in buffers)
        if not is_deferred and not self._is_blocked:
            self._flush_once()
        if self._queue and not waits_for_next:
            self._writer_wakeup.set()

    @property
    def is_congested(self) -> bool:
        """Return True if more bytes are queued for sending than the limit allows."""
        return self._queued_bytes > TRANSPORT_QUEUED_BYTES_MAX

    @property
    def queued_bytes(self) -> int:
        """The bytes that wait to be sent."""
        return self._queued_bytes

    async def wait_drained(self) -> None:
        """Wait until the send queue is within its size limit. Raise WireBroken if the connection breaks."""
        while self.is_congested and not self.is_broken:
            await self._drained.wait()
        if self.is_broken:
            raise WireBroken(self.reason)

    async def run_writer(self) -> None:
        """Flush the send queue whenever it has data, until the connection breaks."""
        while not self.is_broken:
            await self._writer_wakeup.wait()
            self._writer_wakeup = trio.Event()
            while self._queue:
                try:
                    if self._is_blocked:
                        await self._stream.wait_writable()
                    if self._queue:  # Closing the wire empties it.
                        self._flush_once()
                except WireBroken, trio.ClosedResourceError, ValueError:
                    # A closed socket raises any of these three, depending on which layer notices first.
                    assert self.is_broken
                    return

    def _flush_once(self) -> None:
        """Write queued buffers once, requeue what was not written, and wake the waiters if congestion has ended."""
        batch = [self._queue[i] for i in range(min(len(self._queue), _WRITE_BUFFERS_MAX))]
        rest = self._write(batch)
        for _ in batch:
            self._queued_bytes -= len(self._queue.popleft())
        self._queue.extendleft(reversed(rest))
        self._queued_bytes += sum(len(buffer) for buffer in rest)
        self._is_blocked = bool(self._queue)
        if not self.is_congested:
            self._drained.set()
            self._drained = trio.Event()

    def _write(self, buffers: list[memoryview]) -> list[memoryview]:
        """Write as much of the buffers as the kernel accepts, and return the unwritten rest."""
        try:
            sent = self._stream.send(buffers[0]) if len(buffers) == 1 else self._stream.sendmsg(buffers)
        except BlockingIOError:
            return buffers
        except OSError as error:
            self.close(f"write failed: {error}")
            raise WireBroken(self.reason) from error
        for index, buffer in enumerate(buffers):
            if sent < len(buffer):
                return [buffer[sent:], *buffers[index + 1 :]]
            sent -= len(buffer)
        return []

    async def read(self) -> list[Frame]:
        """Wait for at least one frame and return all that are complete.

        Raise WireBroken when the connection ends, or FrameError for malformed data.
        """
        while True:
            if self._early:
                data, self._early = self._early, b""
            else:
                self.is_paused = False
                data = await self._receive()
                self.has_received = self.is_paused = True
                if self._channel is not None:
                    data = self._decrypt(data)
            frames = self.decoder.feed(data) if data else []
            is_within_frame = not frames or not self.decoder.is_between_frames
            if is_within_frame or self.meter.is_active:
                self.meter.record_read(is_within_frame=is_within_frame)
            if frames:
                return frames

    async def _receive(self) -> bytes:
        """Wait for data on the socket and return at least one byte. Raise WireBroken when the connection ends."""
        while True:
            if self.is_broken:
                raise WireBroken(self.reason)
            try:
                await self._stream.wait_readable()
                # Encrypted data is read in small chunks, so that decrypting it does not stall the event loop.
                wanted = 0 if self._channel is not None else min(self.decoder.missing_bytes, 4 * MIB)
                data = self._stream.recv(max(_READ_BYTES, wanted))
            except BlockingIOError:
                continue
            except (OSError, ValueError, trio.ClosedResourceError) as error:
                self.close(f"read failed: {error}")
                raise WireBroken(self.reason) from error
            if not data:
                half = "" if self.decoder.is_between_frames else " within a frame"
                self.close(f"closed by the peer{half}")
                raise WireBroken(self.reason)
            return data

    def _decrypt(self, data: bytes) -> bytes:
        """Decrypt received bytes and queue any output that TLS produces in response.

        Raise WireBroken on a TLS error.
        """
        assert self._channel is not None
        try:
            plain = self._channel.decrypt(data)
        except ssl.SSLError as error:
            self._send_alert(self._channel.alert)
            self.close(f"TLS: {explain_tls_error(error)}")
            raise WireBroken(self.reason) from error
        pending_output = self._channel.take_pending_output()
        if pending_output:
            self._queue.append(memoryview(pending_output))
            self._queued_bytes += len(pending_output)
            self._writer_wakeup.set()
        return plain

    async def run_reader(self, on_frame: Callable[[Frame], None]) -> None:
        """Call ``on_frame`` for each incoming frame until the connection ends. The cause is then in ``reason``."""
        try:
            while True:
                for frame in await self.read():
                    on_frame(frame)
        except FrameError as error:
            self.close(str(error))
        except WireBroken:
            return

    def close(self, reason: str) -> None:
        """Close the connection immediately, discarding queued data and waking readers and writers.

        This is idempotent.
        """
        if self.is_broken:
            return
        self.is_broken, self.reason = True, reason
        self._queue.clear()
        self._queued_bytes = 0
        self._writer_wakeup.set()
        self._drained.set()
        self._stream.close()
