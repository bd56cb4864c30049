"""Implements the server's side of an HTTP/2 connection on top of ``h2``, with bounds on floods and no I/O.

``h2`` keeps the state of streams, windows and header compression (RFC 9113). It bounds neither the frames that it
buffers nor the work that a client can ask for, so each frame is checked here before ``h2`` sees it.

Every frame uses up credit. Time, payload and served requests earn it, so resets, pings, settings and empty frames can
be only a small part of a client's traffic (RFC 9113 §10.5).

The window of the connection is always open. A stream's window grows only by :meth:`Http2Server.allow`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError
from h2.settings import SettingCodes, Settings
from hpack import NeverIndexedHeaderTuple

from cratepy import limits
from cratepy.protocols.http.requests import Request
from cratepy.support.records import dataclass

#: The closed streams that a connection remembers, and the different settings that its client may send.
HTTP2_CLOSED_STREAMS_MAX: Final = 128
HTTP2_SETTINGS_MAX: Final = 64
#: The credit of an HTTP/2 client, of which each frame takes 1, and what a second and an authenticated call add to it.
HTTP2_CREDIT_MAX: Final = 4_000
HTTP2_CREDIT_PER_S: Final = 100
HTTP2_CREDIT_PER_REQUEST: Final = 80
#: This many bytes of a body add 1 to the credit, and as many bytes of any other frame take 1.
HTTP2_CREDIT_BYTES: Final = 256

_PREFACE_BYTES: Final = 24
_FRAME_HEADER_BYTES: Final = 9
#: The protocol's defaults for the payload of a frame and for the window of a new stream, which are both kept.
_PAYLOAD_BYTES_MAX: Final = 16_384
FIRST_WINDOW_BYTES: Final = 65_535
_CONNECTION_WINDOW_BYTES: Final = 2**30
_DATA, _CONTINUATION = 0, 9
#: A type of frame that no extension uses. All types after CONTINUATION belong to extensions.
_UNASSIGNED: Final = 0xFF

Headers = Sequence[tuple[str, str]]


@dataclass(frozen=True, slots=True)
class StreamOpened:
    """An event: the head of a request has arrived. Its body is empty."""

    stream_id: int
    request: Request


@dataclass(frozen=True, slots=True)
class BodyPiece:
    """An event: more of a request's body has arrived."""

    stream_id: int
    data: bytes


@dataclass(frozen=True, slots=True)
class BodyEnded:
    """An event: the request is complete."""

    stream_id: int


@dataclass(frozen=True, slots=True)
class StreamCancelled:
    """An event: the stream has been reset, and takes no reply."""

    stream_id: int


Event = StreamOpened | BodyPiece | BodyEnded | StreamCancelled


class ConnectionEnded(Exception):
    """The client has said goodbye, broken the protocol or sent a flood. Only the pending output is left to send."""


class _Connection(H2Connection):
    MAX_CLOSED_STREAMS = HTTP2_CLOSED_STREAMS_MAX


class Http2Server:
    """The state of one connection. The caller sends :meth:`take_output` after any other call."""

    def __init__(self) -> None:
        self._h2 = connection = _Connection(H2Configuration(client_side=False, header_encoding=None))
        announced = {
            SettingCodes.MAX_CONCURRENT_STREAMS: limits.HTTP2_STREAMS_MAX,
            SettingCodes.MAX_HEADER_LIST_SIZE: limits.HTTP_HEADER_BYTES_MAX,
        }
        connection.local_settings = Settings(client=False, initial_values=announced)
        connection.decoder.max_header_list_size = limits.HTTP_HEADER_BYTES_MAX
        connection.initiate_connection()
        # A client may open more streams before it has read the limit. h2 would end the connection; we refuse those.
        connection.local_settings = Settings(client=False)
        self._reopen_window()
        self._input = bytearray()
        self._has_preface = self._is_closed = False
        self._header_block_bytes = 0
        self._credit, self._credited_at = float(HTTP2_CREDIT_MAX), -float("inf")
        #: The streams that have no reply yet, each with True if its request is complete.
        self._unanswered: dict[int, bool] = {}
        #: The rest of each reply that waits for the client's window, and its trailers.
        self._blocked: dict[int, tuple[bytes, Headers]] = {}

    def feed(self, data: bytes, *, now: float) -> Iterator[list[Event]]:
        """Yield the events of each frame that the data completes. ``now`` is in seconds. Raises ConnectionEnded.

        The caller may use the other methods between two frames.
        """
        self._earn((now - self._credited_at) * HTTP2_CREDIT_PER_S)
        self._credited_at = now
        self._input += data
        if not self._has_preface:
            if len(self._input) < _PREFACE_BYTES:
                return
            self._has_preface = True
            self._receive(_PREFACE_BYTES)
        while len(self._input) >= _FRAME_HEADER_BYTES:
            payload_bytes, kind = int.from_bytes(self._input[:3]), self._input[3]
            if payload_bytes > _PAYLOAD_BYTES_MAX:
                raise self._end(ErrorCodes.FRAME_SIZE_ERROR, "a frame is too large")
            if len(self._input) < _FRAME_HEADER_BYTES + payload_bytes:
                return
            self._charge(kind, payload_bytes)
            if kind > _CONTINUATION:
                # These must be ignored (RFC 9113 §5.5), but h2 fails on some that its parser knows.
                self._input[3] = _UNASSIGNED
            yield self._receive(_FRAME_HEADER_BYTES + payload_bytes)

    def allow(self, stream_id: int, size_bytes: int) -> None:
        """Let the client send this many more bytes of a request."""
        if size_bytes and self._unanswered.get(stream_id) is False and not self._is_closed:
            self._h2.increment_flow_control_window(size_bytes, stream_id)

    def reply(self, stream_id: int, headers: Headers, body: bytes = b"", trailers: Headers = ()) -> None:
        """Answer a request unless it was cancelled. A client that is still sending it is told to stop."""
        if self._unanswered.pop(stream_id, None) is None or self._is_closed:
            return
        self._h2.send_headers(stream_id, _encode(headers), end_stream=not (body or trailers))
        if body or trailers:
            self._blocked[stream_id] = body, trailers
            self._send_blocked()
        else:
            self._stop_sender(stream_id)

    def refuse(self, stream_id: int) -> None:
        """Reset a stream with the code that lets the client send its request again, here or elsewhere."""
        if self._unanswered.pop(stream_id, None) is not None and not self._is_closed:
            self._h2.reset_stream(stream_id, ErrorCodes.REFUSED_STREAM)

    def reward(self) -> None:
        """Give the client back the credit for the frames of a request that was worth serving."""
        self._earn(HTTP2_CREDIT_PER_REQUEST)

    def close(self) -> None:
        """Tell the client that the connection ends."""
        self._end(ErrorCodes.NO_ERROR, "")

    def take_output(self) -> bytes:
        """Return the bytes to send, and forget them."""
        return self._h2.data_to_send()

    def _earn(self, credit: float) -> None:
        self._credit = min(self._credit + credit, HTTP2_CREDIT_MAX)

    def _charge(self, kind: int, payload_bytes: int) -> None:
        """Take the credit for a frame. Raises ConnectionEnded if there is none, or if a head is too large."""
        self._header_block_bytes = payload_bytes + (self._header_block_bytes if kind == _CONTINUATION else 0)
        if self._header_block_bytes > limits.HTTP_HEADER_BYTES_MAX:
            raise self._end(ErrorCodes.ENHANCE_YOUR_CALM, "the headers are too large")
        units = payload_bytes // HTTP2_CREDIT_BYTES
        self._earn((units if kind == _DATA else -units) - 1)
        if self._credit < 0 or len(self._h2.remote_settings) > HTTP2_SETTINGS_MAX:
            raise self._end(ErrorCodes.ENHANCE_YOUR_CALM, "too many frames without data")

    def _end(self, code: ErrorCodes, reason: str) -> ConnectionEnded:
        if not self._is_closed:
            self._is_closed = True
            self._h2.close_connection(code, reason.encode())
        return ConnectionEnded(reason)

    def _receive(self, size_bytes: int) -> list[Event]:
        """Pass the beginning of the input to h2, and return the events for the caller."""
        data = bytes(self._input[:size_bytes])
        del self._input[:size_bytes]
        try:
            received = self._h2.receive_data(data)
        except ProtocolError as error:
            self._is_closed = True  # h2 has told the client.
            raise ConnectionEnded(str(error)) from None
        translated = [event for event in map(self._translate, received) if event is not None]
        self._reopen_window()
        self._send_blocked()
        return translated

    def _translate(self, event: events.Event) -> Event | None:
        match event:
            case events.RequestReceived(stream_id=stream_id):
                self._unanswered[stream_id] = event.stream_ended is not None
                if len(self._unanswered) + len(self._blocked) <= limits.HTTP2_STREAMS_MAX:
                    return StreamOpened(stream_id, self._read_head(event))
                self.refuse(stream_id)
            case events.DataReceived(stream_id=stream_id) if stream_id in self._unanswered:
                self._unanswered[stream_id] = event.stream_ended is not None
                self.allow(stream_id, event.flow_controlled_length - len(event.data))  # Padding takes no memory.
                return BodyPiece(stream_id, event.data)
            case events.StreamEnded(stream_id=stream_id) if stream_id in self._unanswered:
                self._unanswered[stream_id] = True
                return BodyEnded(stream_id)
            case events.StreamReset(stream_id=stream_id):
                self._blocked.pop(stream_id, None)
                if self._unanswered.pop(stream_id, None) is not None:
                    return StreamCancelled(stream_id)
            case events.ConnectionTerminated():
                self._is_closed = True
                raise ConnectionEnded("the client has left")
        return None

    def _read_head(self, event: events.RequestReceived) -> Request:
        """Return a request without its body. Raises ConnectionEnded if it has two sets of credentials."""
        pairs = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in event.headers]
        if sum(name == "authorization" for name, _ in pairs) > 1:
            raise self._end(ErrorCodes.PROTOCOL_ERROR, "the header authorization is repeated")
        headers = dict(pairs)
        path, _, query = headers.pop(":path", "").partition("?")
        if ":authority" in headers:
            headers["host"] = headers.pop(":authority")
        method = headers.pop(":method", "")
        return Request(
            method=method, path=path, query=query, headers=headers, body=b"", is_kept_alive=True, is_http_1_0=False
        )

    def _reopen_window(self) -> None:
        if (open_bytes := self._h2.inbound_flow_control_window) < _CONNECTION_WINDOW_BYTES // 2:
            self._h2.increment_flow_control_window(_CONNECTION_WINDOW_BYTES - open_bytes)

    def _send_blocked(self) -> None:
        """Send as much of each waiting reply as the client's windows allow."""
        connection = self._h2
        for stream_id, (body, trailers) in list(self._blocked.items()):
            while body and (room := min(connection.local_flow_control_window(stream_id), _PAYLOAD_BYTES_MAX)) > 0:
                connection.send_data(stream_id, body[:room])
                body = body[room:]
            self._blocked[stream_id] = body, trailers
            if not body:
                del self._blocked[stream_id]
                if trailers:
                    connection.send_headers(stream_id, _encode(trailers), end_stream=True)
                else:
                    connection.end_stream(stream_id)
                self._stop_sender(stream_id)

    def _stop_sender(self, stream_id: int) -> None:
        """Close an answered stream whose request is not complete (RFC 9113 §8.1)."""
        if not self._h2.streams[stream_id].closed:
            self._h2.reset_stream(stream_id, ErrorCodes.NO_ERROR)


def _encode(headers: Headers) -> list[NeverIndexedHeaderTuple]:
    """Return headers that stay out of the compression table, whose size the client chooses."""
    return [NeverIndexedHeaderTuple(name.encode(), value.encode()) for name, value in headers]
