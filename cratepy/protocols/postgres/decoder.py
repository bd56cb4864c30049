"""Decodes the bytes from a PostgreSQL client into messages, however the bytes are split.

A length is checked before that many bytes are buffered. An invalid frame raises ProtocolViolation. The stream cannot be
trusted after that, so the caller replies 08P01 and closes it. Sources: PostgreSQL docs, "Message Formats";
``pq_getmessage``.

:meth:`FrontendDecoder.take_repeats` is the fast path for executemany. It consumes Bind/Execute pairs that differ only
in their parameter values, without building messages.

A Bind's *head* is its payload before the parameter values: the names, the parameters' formats and their number. Its
*tail* is what follows the values: the formats of the result.
"""

from __future__ import annotations

import struct
from typing import Final, Protocol

import msgspec

from cratepy import limits
from cratepy.errors import CrateError, NotUtf8, ProtocolViolation, UnsupportedFeature, UntranslatableCharacter
from cratepy.model.settings.client_encodings import Encoding
from cratepy.protocols.postgres.messages import (
    Bind,
    CancelRequest,
    Close,
    CopyMessage,
    Describe,
    Execute,
    Flush,
    FrontendMessage,
    FunctionCall,
    GSSENCRequest,
    Parse,
    PasswordMessage,
    Query,
    SSLRequest,
    StartupMessage,
    StartupPhaseMessage,
    Sync,
    Terminate,
    UnreadableMessage,
)
from cratepy.protocols.postgres.repeated_binds import RepeatedBinds, find_repeated_binds, locate_parameters

#: A PostgreSQL message before authentication, as in CrateDB.
PG_STARTUP_BYTES_MAX: Final = 10_000

_INT4 = struct.Struct(">i").unpack_from
_COUNT = struct.Struct(">H").unpack_from
_CANCEL_CODE: Final = 80_877_102
_SSL_CODE: Final = 80_877_103
_GSSENC_CODE: Final = 80_877_104
#: Types a client may send after start-up; anything else is not PostgreSQL.
_KNOWN_TYPES: Final = frozenset(b"QPBDEHSCpXFdcf")
#: How many strings each type of message begins with: Query, Parse, Bind, Describe, Execute, Close and CopyFail.
_STRING_COUNTS: Final = dict(zip(b"QPBDECf", (1, 2, 2, 1, 1, 1, 1), strict=True))
_SYNC = Sync()
_FLUSH = Flush()
_TERMINATE = Terminate()
#: An Execute of the unnamed portal without a row limit, which is by far the most common form.
_EXECUTE = Execute("", 0)
_EXECUTE_ALL: Final = b"\0\0\0\0\0"


class FrontendDecoder:
    """The decoder of one client's bytes.

    Call :meth:`next_startup` until it returns a StartupMessage, then :meth:`next_message`.
    """

    def __init__(self, *, message_bytes_max: int = limits.PG_MESSAGE_BYTES_MAX) -> None:
        self._buffer = b""
        self._position = 0
        self._chunks: list[bytes] = []
        self._chunk_bytes = 0
        #: The bytes needed before the chunks are joined again, so that a large message is joined only once.
        self._wanted_bytes = 0
        #: The bytes of a discarded message that have yet to arrive.
        self._skipped_bytes = 0
        #: Longer messages are refused. The limit is raised after authentication.
        self.message_bytes_max = message_bytes_max
        self._last_bind: Bind | None = None
        self._encoding: Encoding | None = None

    def use_encoding(self, encoding: Encoding | None) -> None:
        """Read the statements and names of later messages in this encoding, or in UTF-8 for None.

        Parameters and COPY data are left as they are, because only their types and formats tell what is text.
        """
        self._encoding = encoding

    def feed(self, data: bytes) -> None:
        """Add bytes from the socket."""
        if self._skipped_bytes:
            data, self._skipped_bytes = data[self._skipped_bytes :], max(self._skipped_bytes - len(data), 0)
        if not self._chunks and self._position == len(self._buffer):
            self._buffer = data
            self._position = 0
            return
        self._chunks.append(data)
        self._chunk_bytes += len(data)
        if len(self._buffer) - self._position + self._chunk_bytes >= self._wanted_bytes:
            self._join()

    def _join(self) -> None:
        """Merge the unread rest of the buffer and the pending chunks into one buffer."""
        if self._chunks:
            self._buffer = b"".join((self._buffer[self._position :], *self._chunks))
            self._position = 0
            self._chunks = []
            self._chunk_bytes = 0
            self._wanted_bytes = 0

    @property
    def buffered_bytes(self) -> int:
        """Return the number of received bytes that have not been decoded yet."""
        return len(self._buffer) - self._position + self._chunk_bytes

    @property
    def announced_bytes(self) -> int:
        """The size of the incomplete message that :meth:`next_message` has stopped at, or 0 if that is not known."""
        return self._wanted_bytes

    def discard_message(self, error: CrateError) -> UnreadableMessage | None:
        """Drop the incomplete message, including its bytes to come, and return what stands for it.

        Return None if there is no such message, or if it is COPY data, which gets no reply of its own.
        """
        if not self._wanted_bytes:
            return None
        kind, self._skipped_bytes = self._buffer[self._position], self._wanted_bytes - self.buffered_bytes
        self.clear()
        return None if kind in b"dcf" else UnreadableMessage(error, is_simple_query=kind in b"QF")

    def clear(self) -> None:
        """Drop all bytes that have been received."""
        self._buffer, self._chunks = b"", []
        self._position = self._chunk_bytes = self._wanted_bytes = 0

    def _drop_decoded(self) -> None:
        """Let go of the bytes and parameters that have been decoded, which an idle connection would keep."""
        self._buffer, self._position = self._buffer[self._position :], 0
        if (last := self._last_bind) is not None:
            self._last_bind = msgspec.structs.replace(last, parameters=[None] * len(last.parameters))

    def next_startup(self) -> StartupPhaseMessage | None:
        """Decode the next message of the startup phase, or return None if more bytes are needed."""
        available = len(self._buffer) - self._position
        if available < 4:
            return None
        length = _INT4(self._buffer, self._position)[0]
        if not 8 <= length <= PG_STARTUP_BYTES_MAX:
            raise ProtocolViolation("invalid length of startup packet")
        if available < length:
            self._wanted_bytes = length
            return None
        payload = self._buffer[self._position + 4 : self._position + length]
        self._position += length
        return _decode_startup(payload)

    def next_message(self) -> FrontendMessage | None:
        """Decode the next message, or return None if more bytes are needed."""
        buffer, position = self._buffer, self._position
        available = len(buffer) - position
        if available < 5:
            if position > limits.UNCOUNTED_REQUEST_BYTES:
                self._drop_decoded()
            return None
        kind = buffer[position]
        length = _INT4(buffer, position + 1)[0]
        if kind not in _KNOWN_TYPES:
            raise ProtocolViolation(f"invalid frontend message type {kind}")
        if not 4 <= length <= self.message_bytes_max:
            raise ProtocolViolation(f"invalid message length {length} (at most {self.message_bytes_max} allowed)")
        end = position + 1 + length
        if len(buffer) < end:
            self._wanted_bytes = 1 + length
            if position > limits.UNCOUNTED_REQUEST_BYTES:
                self._drop_decoded()
            return None
        self._position = end
        if kind == 69 and length == 9 and buffer.startswith(_EXECUTE_ALL, position + 5):  # E
            return _EXECUTE
        try:
            if self._encoding is not None and kind in _STRING_COUNTS:
                return _decode_converted(kind, buffer[position + 5 : end], self._encoding)
            if kind == 66:  # B
                self._last_bind = bind = self._repeated_bind(buffer, position + 5, end) or _decode_bind(
                    buffer, position + 5, end
                )
                return bind
            return _decode_message(kind, buffer, position + 5, end)
        except (struct.error, ValueError, IndexError) as error:
            if isinstance(error, UnicodeDecodeError) and kind in _STRING_COUNTS:
                shown = " ".join(f"0x{byte:02x}" for byte in error.object[error.start : error.end])
                invalid = NotUtf8(f'invalid byte sequence for encoding "UTF8": {shown}')
                return UnreadableMessage(invalid, is_simple_query=kind == ord("Q"))
            raise ProtocolViolation(f"invalid message format of message type {chr(kind)}") from error

    def _repeated_bind(self, buffer: bytes, start: int, end: int) -> Bind | None:
        """Decode a Bind that differs from the previous one only in its values, at half the usual cost.

        Return None otherwise.
        """
        last = self._last_bind
        if last is None or not buffer.startswith(last.head, start) or not buffer.endswith(last.tail, start, end):
            return None
        at = start + len(last.head)
        stop = end - len(last.tail)
        parameters: list[bytes | None] = []
        for _ in last.parameters:
            if at + 4 > stop:
                return None
            size = _INT4(buffer, at)[0]
            at += 4
            if size >= 0:
                parameters.append(buffer[at : at + size])
                at += size
            else:
                parameters.append(None)
                if size != -1:
                    return None
        if at != stop:
            return None
        return Bind(
            last.portal, last.statement, last.parameter_formats, parameters, last.result_formats, last.head, last.tail
        )

    def has_next(self, frames: bytes) -> bool:
        """Return True if the undecoded data starts with these bytes. Nothing is consumed."""
        return self._buffer.startswith(frames, self._position)

    def skip(self, size: int) -> None:
        """Consume ``size`` bytes that :meth:`has_next` has matched."""
        self._position += size
        assert self._position <= len(self._buffer)

    def take_repeats(
        self, *, head: bytes, tail: bytes, after: bytes, parameter_count: int, rows_max: int
    ) -> RepeatedBinds | None:
        """Consume consecutive complete Binds with this ``head`` and ``tail``, and return their parameters, or None if
        there are none.

        Each Bind must be followed by ``after``, the frames between two Binds (``[Describe] Execute``). The first frame
        that differs in anything but its values is left for :meth:`next_message`.
        """
        buffer = self._buffer
        if not rows_max or not buffer.startswith(head, self._position + 5):
            return None
        found = find_repeated_binds(buffer, self._position, head=head, after=after, rows_max=rows_max)
        starts, ends = self._next_frames(head, after, rows_max) if found is None else found
        if not len(starts):
            return None
        taken = locate_parameters(
            buffer, starts, ends, skipped=5 + len(head), tail=tail, parameter_count=parameter_count
        )
        if not taken.count:
            return None
        self._position = int(ends[taken.count - 1]) + len(after)
        return taken

    def _next_frames(self, head: bytes, after: bytes, rows_max: int) -> tuple[list[int], list[int]]:
        """Return the start and end offsets of the repeated Binds by walking frame by frame.

        This is the general path for when :func:`find_repeated_binds` fails.
        """
        buffer = self._buffer
        position = self._position
        available = len(buffer)
        starts: list[int] = []
        ends: list[int] = []
        while len(starts) < rows_max and position + 5 <= available and buffer[position] == 66:
            end = position + 1 + _INT4(buffer, position + 1)[0]
            if end > available or not buffer.startswith(head, position + 5) or not buffer.startswith(after, end):
                break
            starts.append(position)
            ends.append(end)
            position = end + len(after)
        return starts, ends


def _decode_startup(payload: bytes) -> StartupPhaseMessage:
    """Decode a startup packet: an SSL, GSS encryption or cancel request, or a StartupMessage."""
    code = _INT4(payload, 0)[0]
    if code == _SSL_CODE:
        return SSLRequest()
    if code == _GSSENC_CODE:
        return GSSENCRequest()
    if code == _CANCEL_CODE:
        if len(payload) != 12:
            raise ProtocolViolation("invalid length of cancel request packet")
        process_id, secret = struct.unpack_from(">ii", payload, 4)
        return CancelRequest(process_id, secret)
    major, minor = code >> 16, code & 0xFFFF
    if major != 3:
        raise UnsupportedFeature(f"Unsupported frontend protocol {major}.{minor}: server supports 3.0 to 3.0")
    fields = payload[4:].split(b"\0")
    # key NUL value NUL … NUL: the last two pieces are empty.
    if len(fields) < 2 or fields[-1] or fields[-2] or len(fields) % 2:
        raise ProtocolViolation("invalid startup packet layout: expected terminator as last byte")
    words = [field.decode("utf-8", "replace") for field in fields[:-2]]
    parameters = dict(zip(words[::2], words[1::2], strict=True))
    unrecognized = tuple(name for name in parameters if name.startswith("_pq_."))
    return StartupMessage(minor, {k: v for k, v in parameters.items() if k not in unrecognized}, unrecognized)


def _decode_message(kind: int, buffer: bytes, start: int, end: int) -> FrontendMessage:
    """Decode the message with the type byte ``kind`` whose payload is ``buffer[start:end]``."""
    decode = _DECODERS.get(kind)
    if decode is not None:
        return decode(buffer, start, end)
    if kind == 83:  # S
        return _SYNC
    if kind == 72:  # H
        return _FLUSH
    if kind == 88:  # X
        return _TERMINATE
    if kind == 112:  # p
        return PasswordMessage(buffer[start:end])
    if kind == 70:  # F
        return FunctionCall()
    return CopyMessage(chr(kind), buffer[start:end])


def _decode_converted(kind: int, payload: bytes, encoding: Encoding) -> FrontendMessage:
    """Decode a message whose leading strings are in the client's encoding."""
    *strings, rest = payload.split(b"\0", _STRING_COUNTS[kind])
    try:
        payload = b"\0".join((*map(encoding.to_utf8, strings), rest))
    except (NotUtf8, UntranslatableCharacter) as error:
        return UnreadableMessage(error, is_simple_query=kind == ord("Q"))
    return _decode_message(kind, payload, 0, len(payload))


def _read_string(buffer: bytes, start: int, end: int) -> tuple[str, int]:
    """Read a NUL-terminated string, and return it with the offset after it."""
    stop = buffer.index(b"\0", start, end)
    return buffer[start:stop].decode(), stop + 1


def _decode_query(buffer: bytes, start: int, end: int) -> Query:
    return Query(_read_string(buffer, start, end)[0])


def _decode_parse(buffer: bytes, start: int, end: int) -> Parse:
    name, at = _read_string(buffer, start, end)
    text, at = _read_string(buffer, at, end)
    count = _COUNT(buffer, at)[0]
    if at + 2 + 4 * count != end:
        raise ValueError("length")
    return Parse(name, text, struct.unpack_from(f">{count}I", buffer, at + 2))


def _decode_bind(buffer: bytes, start: int, end: int) -> Bind:
    portal, at = _read_string(buffer, start, end)
    statement, at = _read_string(buffer, at, end)
    parameter_formats, at = _read_formats(buffer, at, end)
    if at + 2 > end:
        raise ValueError("length")
    count = _COUNT(buffer, at)[0]
    at += 2
    head = buffer[start:at]
    parameters: list[bytes | None] = []
    for _ in range(count):
        if at + 4 > end:
            raise ValueError("length")
        size = _INT4(buffer, at)[0]
        at += 4
        if size == -1:
            parameters.append(None)
            continue
        if size < 0 or at + size > end:
            raise ValueError("length")
        parameters.append(buffer[at : at + size])
        at += size
    tail = buffer[at:end]
    result_formats, at = _read_formats(buffer, at, end)
    if at != end or len(parameter_formats) not in (0, 1, count):
        raise ValueError("length")
    return Bind(portal, statement, parameter_formats, parameters, result_formats, head, tail)


def _read_formats(buffer: bytes, at: int, end: int) -> tuple[tuple[int, ...], int]:
    """Read a list of format codes, and return it with the offset after it."""
    if at + 2 > end:
        raise ValueError("length")
    count = _COUNT(buffer, at)[0]
    if count == 0:
        return (), at + 2
    if at + 2 + 2 * count > end:
        raise ValueError("length")
    formats = struct.unpack_from(f">{count}h", buffer, at + 2)
    if any(code not in (0, 1) for code in formats):
        raise ProtocolViolation(f"unsupported format code: {next(c for c in formats if c not in (0, 1))}")
    return formats, at + 2 + 2 * count


def _kind_and_name(buffer: bytes, start: int, end: int) -> tuple[str, str]:
    """Return the kind ("S" for statement, "P" for portal) and name in a Describe or Close message."""
    if start == end or buffer[start] not in b"SP":
        raise ProtocolViolation(f"invalid message subtype {buffer[start:end][:1]!r}, valid types are: [P, S]")
    return chr(buffer[start]), _read_string(buffer, start + 1, end)[0]


def _decode_describe(buffer: bytes, start: int, end: int) -> Describe:
    return Describe(*_kind_and_name(buffer, start, end))


def _decode_close(buffer: bytes, start: int, end: int) -> Close:
    return Close(*_kind_and_name(buffer, start, end))


def _decode_execute(buffer: bytes, start: int, end: int) -> Execute:
    portal, at = _read_string(buffer, start, end)
    if at + 4 != end:
        raise ValueError("length")
    # PostgreSQL reads a negative limit as none.
    return Execute(portal, max(0, _INT4(buffer, at)[0]))


class _Decode(Protocol):
    """A function that decodes the message payload in ``buffer[start:end]``."""

    def __call__(self, buffer: bytes, start: int, end: int, /) -> FrontendMessage: ...


_DECODERS: Final[dict[int, _Decode]] = {
    66: _decode_bind,
    67: _decode_close,
    68: _decode_describe,
    69: _decode_execute,
    80: _decode_parse,
    81: _decode_query,
}
