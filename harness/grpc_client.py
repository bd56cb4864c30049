"""Makes unary gRPC calls over a blocking socket, with the control over frames that tests of a server need."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import unquote

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

METHODS: Final = {
    "logs": "/opentelemetry.proto.collector.logs.v1.LogsService/Export",
    "traces": "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
    "metrics": "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export",
}


def frame_message(message: bytes, *, is_compressed: bool = False) -> bytes:
    """Return a message with its prefix."""
    return bytes([is_compressed]) + len(message).to_bytes(4) + message


def encode_frame(kind: int, stream_id: int, payload: bytes = b"", *, flags: int = 0) -> bytes:
    """Return a frame of HTTP/2, which need not be valid."""
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream_id.to_bytes(4) + payload


@dataclass
class Answer:
    """What has arrived on a stream. ``headers`` includes the trailers."""

    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""
    reset_code: int | None = None
    is_complete: bool = False

    @property
    def code(self) -> int | None:
        return int(self.headers["grpc-status"]) if "grpc-status" in self.headers else None

    @property
    def error(self) -> str:
        return unquote(self.headers.get("grpc-message", ""))


class GrpcClient:
    """One connection. Its methods raise ConnectionError once the server has closed it."""

    def __init__(self, host: str, port: int, *, tls: ssl.SSLContext | None = None, timeout_s: float = 60.0) -> None:
        self.socket = socket.create_connection((host, port), timeout=timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.h2 = H2Connection(H2Configuration(header_encoding="latin-1"))
        self.h2.initiate_connection()
        self.answers: dict[int, Answer] = {}
        #: The error code with which the server has ended the connection.
        self.goaway_code: int | None = None
        self._pongs = 0
        self.flush()

    def close(self) -> None:
        self.socket.close()

    def call(self, path: str, body: bytes, headers: Mapping[str, str] | None = None) -> Answer:
        """Make a whole call. The body must have its prefix."""
        stream_id = self.open(path, headers)
        self.send(stream_id, body)
        return self.wait(stream_id)

    def open(self, path: str, headers: Mapping[str, str] | None = None) -> int:
        """Send the head of a call, and return its stream."""
        stream_id = self.h2.get_next_available_stream_id()
        head = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "localhost"}
        self.h2.send_headers(stream_id, [*{**head, "content-type": "application/grpc", **(headers or {})}.items()])
        self.answers[stream_id] = Answer()
        self.flush()
        return stream_id

    def send(self, stream_id: int, data: bytes, *, is_last: bool = True) -> None:
        """Send data as the server's windows allow, and stop early if the call is answered."""
        answer, sent = self.answers[stream_id], 0
        while sent < len(data) and not answer.is_complete:
            if room := min(self.h2.local_flow_control_window(stream_id), self.h2.max_outbound_frame_size):
                self.h2.send_data(stream_id, data[sent : sent + room])
                sent += room
                self.flush()
            else:
                self.receive()
        if is_last and not answer.is_complete:
            self.h2.end_stream(stream_id)
            self.flush()

    def wait(self, stream_id: int) -> Answer:
        """Return the complete answer to a call."""
        while not self.answers[stream_id].is_complete:
            self.receive()
        return self.answers[stream_id]

    def ping(self) -> None:
        """Wait until the server has read all that was sent so far."""
        expected = self._pongs + 1
        self.h2.ping(bytes(8))
        self.flush()
        while self._pongs < expected:
            self.receive()

    def flush(self) -> None:
        if data := self.h2.data_to_send():
            self.socket.sendall(data)

    def receive(self) -> None:
        """Wait for more bytes, and enter them in the answers."""
        if not (data := self.socket.recv(65_536)):
            raise ConnectionError(f"the server has closed the connection, with the code {self.goaway_code}")
        for event in self.h2.receive_data(data):
            match event:
                case events.ResponseReceived() | events.TrailersReceived():
                    self.answers[event.stream_id].headers |= {str(name): str(value) for name, value in event.headers}
                case events.DataReceived():
                    self.answers[event.stream_id].body += event.data
                    self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                case events.StreamEnded():
                    self.answers[event.stream_id].is_complete = True
                case events.StreamReset():
                    self.answers[event.stream_id].reset_code = event.error_code
                    self.answers[event.stream_id].is_complete = True
                case events.PingAckReceived():
                    self._pongs += 1
                case events.ConnectionTerminated():
                    self.goaway_code = event.error_code
        if self.goaway_code is None:
            self.flush()
