"""Encodes and decodes the frames of the node-to-node protocol.

Different versions of cratepy must agree on this layout, and the decoder must survive any bytes from an unauthenticated
peer::

  ┌────────┬──────┬────────┬────────┬──────────┐
  │ length │ kind │ number │ crc32c │ body …   │  length: bytes of the body
  │ u32    │ u8   │ u64    │ u32    │          │  crc32c: of the first 13 bytes and the body
  └────────┴──────┴────────┴────────┴──────────┘  number: of the request or stream, chosen by its initiator

A length above the limit is refused before anything is allocated. The limit is 4 KiB until the handshake is done, so
that an unauthenticated peer cannot make a node hold memory. An unknown kind or a wrong checksum ends the connection,
because nothing after it can be trusted. This layer does not encrypt frames.
"""

from __future__ import annotations

import enum
import struct
from typing import Final

import google_crc32c
import pyarrow as pa

from cratepy import limits
from cratepy.support.records import dataclass

PROTOCOL_VERSION: Final = 1
_HEADER: Final = struct.Struct(">IBQI")
_CHECKED: Final = struct.Struct(">IBQ")
HEADER_BYTES: Final = _HEADER.size
#: A larger body is collected in pieces and joined once, instead of passing through the small buffer.
_LARGE_BODY_BYTES: Final = 64 * limits.KIB


class FrameError(Exception):
    """The received bytes are not a valid frame. The connection cannot be used any more."""


class Kind(enum.IntEnum):
    """The type of a frame. A reply, error, credit or close carries the number of its request or stream."""

    HELLO = 1
    WELCOME = 2
    REFUSED = 3
    REQUEST = 4
    REPLY = 5
    ERROR = 6
    #: The requester has stopped waiting, so the request handler may stop.
    CANCEL = 7
    #: A request that is never answered.
    NOTICE = 8
    STREAM_OPEN = 9
    STREAM_SCHEMA = 10
    STREAM_DATA = 11
    STREAM_CREDIT = 12
    STREAM_END = 13
    #: The receiver wants no more data.
    STREAM_CLOSE = 14
    PING = 15
    PONG = 16
    # The following kinds are sent only if the handshake has agreed on separate wires.
    #: Shows that a wire works. It is not answered.
    HEARTBEAT = 17
    #: Marks the same moment on the wire for requests and on the one for bulk data.
    BARRIER = 18
    #: The number says how many more bytes have been read from the bulk wire.
    BYTES_READ = 19
    #: A slow transfer is arriving on the wire with this number.
    PROGRESS = 20
    #: The node takes part in a slow transfer, for which its replies may have to wait.
    DELAYED = 21
    #: Like CANCEL, for a request on the bulk wire, which may not have arrived yet.
    CANCEL_BULK = 22


_KINDS: Final[dict[int, Kind]] = {int(kind): kind for kind in Kind}


@dataclass(frozen=True, slots=True)
class Frame:
    """A decoded frame. ``number`` identifies the request, stream or ping that it belongs to."""

    kind: Kind
    number: int
    body: bytes


def encode_header(kind: Kind, number: int, body: bytes | pa.Buffer) -> bytes:
    """Return the frame header for a body. The body is sent separately, so that it is not copied."""
    length = len(body)
    assert length <= limits.TRANSPORT_FRAME_BYTES_MAX, f"a frame of {length} bytes must be split by the sender"
    checked = _CHECKED.pack(length, kind, number)
    checksum = google_crc32c.extend(google_crc32c.value(checked), body)
    return checked + checksum.to_bytes(4, "big")


class FrameDecoder:
    """An incremental decoder of frames from a byte stream. It must not be fed again after a :class:`FrameError`."""

    def __init__(self, *, body_bytes_max: int) -> None:
        #: The connection raises this limit after the handshake.
        self.body_bytes_max = body_bytes_max
        self._buffer = bytearray()
        # A large body that is being received: its header, the pieces so far, and the bytes still missing.
        self._large: tuple[Kind, int, int, bytes] | None = None
        self._pieces: list[bytes] = []
        self._missing = 0

    @property
    def is_between_frames(self) -> bool:
        """Return True if no partial frame is buffered, so that the stream may end cleanly here."""
        return not self._buffer and self._large is None

    @property
    def missing_bytes(self) -> int:
        """Return the bytes still missing from a large body, so that the caller can read in larger pieces."""
        return self._missing

    def feed(self, data: bytes) -> list[Frame]:
        """Add received bytes and return the frames that they complete, in order. Raise FrameError for invalid data."""
        frames: list[Frame] = []
        if self._large is not None:
            data = self._feed_large(data, frames)
            if not data:
                return frames
        self._buffer += data
        buffer, start, end = self._buffer, 0, len(self._buffer)
        while end - start >= HEADER_BYTES:
            length, kind_number, number, checksum = _HEADER.unpack_from(buffer, start)
            kind = self._check_header(length, kind_number)
            body_start = start + HEADER_BYTES
            if end - body_start < length:
                if length > _LARGE_BODY_BYTES:
                    self._begin_large(kind, number, checksum, start, length)
                    return frames
                break
            body = bytes(memoryview(buffer)[body_start : body_start + length])
            self._check_body(bytes(memoryview(buffer)[start : start + _CHECKED.size]), body, checksum)
            frames.append(Frame(kind, number, body))
            start = body_start + length
        if start:
            del buffer[:start]
        return frames

    def _begin_large(self, kind: Kind, number: int, checksum: int, start: int, length: int) -> None:
        """Start collecting the body of a large, incomplete frame in separate chunks, and clear the buffer."""
        checked = bytes(memoryview(self._buffer)[start : start + _CHECKED.size])
        self._pieces = [bytes(memoryview(self._buffer)[start + HEADER_BYTES :])]
        self._missing = length - len(self._pieces[0])
        self._large = (kind, number, checksum, checked)
        self._buffer.clear()

    def _feed_large(self, data: bytes, frames: list[Frame]) -> bytes:
        """Add bytes to the pending large body, append its frame once complete, and return the leftover bytes."""
        assert self._large is not None
        assert not self._buffer
        piece, rest = (data, b"") if len(data) <= self._missing else (data[: self._missing], data[self._missing :])
        self._pieces.append(piece)
        self._missing -= len(piece)
        if self._missing == 0:
            kind, number, checksum, checked = self._large
            body = b"".join(self._pieces)
            self._large, self._pieces = None, []
            self._check_body(checked, body, checksum)
            frames.append(Frame(kind, number, body))
        return rest

    def _check_header(self, length: int, kind_number: int) -> Kind:
        """Return the frame's kind. Raise FrameError if the kind is unknown or the body is too long."""
        if length > self.body_bytes_max:
            raise FrameError(f"a frame of {length} bytes is longer than the {self.body_bytes_max} bytes allowed here")
        kind = _KINDS.get(kind_number)
        if kind is None:
            raise FrameError(f"unknown kind of frame: {kind_number}")
        return kind

    def _check_body(self, checked: bytes, body: bytes, checksum: int) -> None:
        """Raise FrameError unless ``checksum`` is the CRC-32C of the header bytes ``checked`` and the body."""
        found = google_crc32c.extend(google_crc32c.value(checked), body)
        if found != checksum:
            raise FrameError(f"wrong checksum of a frame of {len(body)} bytes: {found:08x} instead of {checksum:08x}")
