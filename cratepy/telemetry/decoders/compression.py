"""Decompresses the body of an agent's request, without ever holding more than the allowed size."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import takewhile
from typing import Final

import google_crc32c
import pyarrow as pa

from cratepy.errors import BadRequest, BodyTooLarge
from cratepy.limits import KIB, MIB
from cratepy.protocols.decoding.allowances import Allowance, too_large_for_memory
from cratepy.protocols.http.requests import BodyRefused, Refusal, inflate

#: The chunks of a body in Snappy's framing format. A full chunk holds 64 KiB.
INGEST_SNAPPY_CHUNKS_MAX: Final = 100_000
#: Memory is first reserved for a body that is this many times larger, and for as many times more if that is too little.
_GUESSED_RATIO: Final = 8
#: A Snappy block starts with its decompressed size, as a varint of at most this many bytes.
_SNAPPY_SIZE_BYTES: Final = 5
#: The first chunk of Snappy's framing format, and the types of its chunks. The source is ``framing_format.txt``.
_SNAPPY_STREAM: Final = b"\xff\x06\x00\x00sNaPpY"
_COMPRESSED, _UNCOMPRESSED, _FIRST_SKIPPABLE = 0, 1, 0x80


def decompress(body: bytes, encoding: str, *, bytes_max: int, allowance: Allowance | None = None) -> bytes:
    """Return the body without its Content-Encoding, and take the memory for the result from the allowance.

    Raises BodyTooLarge if that exceeds ``bytes_max``, BadRequest if the body is corrupt, BodyRefused with the status
    415 for an unknown encoding, and otherwise like ``Allowance.take``.
    """
    encoding, allowance = encoding.strip().lower(), allowance or Allowance()
    if encoding in ("", "identity"):
        if len(body) > bytes_max:
            raise body_too_large(bytes_max)
        return body
    if encoding not in _DECOMPRESSORS:
        raise BodyRefused(Refusal(415, f"Content-Encoding must be {', '.join(_DECOMPRESSORS)} or identity"))
    ceiling = min(bytes_max, allowance.bytes_max // 2)  # The pieces of the result are copied once.
    guess = max(len(body), 8 * KIB)
    while True:
        guess = min(guess * _GUESSED_RATIO, ceiling)
        allowance.check(2 * guess)
        try:
            result = _DECOMPRESSORS[encoding](body, guess)
        except BodyRefused, pa.ArrowException, OSError, ValueError:
            raise BadRequest(f"The body is not {encoding}") from None
        if result is not None:
            allowance.take(len(result))
            return result
        if guess == ceiling:
            raise body_too_large(bytes_max) if ceiling == bytes_max else too_large_for_memory(allowance.bytes_max)


def _inflate(encoding: str, body: bytes, bytes_max: int) -> bytes | None:
    try:
        return inflate(body, encoding, bytes_max=bytes_max)
    except BodyRefused as error:
        if error.refusal.status != 413:
            raise
        return None


def _decompress_frames(codec: str, body: bytes, bytes_max: int) -> bytes | None:
    """Decompress the frames of Zstandard or LZ4."""
    stream, pieces, size = pa.CompressedInputStream(pa.BufferReader(body), codec), [], 0
    while size <= bytes_max and (piece := stream.read(min(MIB, bytes_max + 1))):
        pieces.append(piece)
        size += len(piece)
    return b"".join(pieces) if size <= bytes_max else None


def _decompress_snappy(body: bytes, bytes_max: int) -> bytes | None:
    """Decompress either format of Snappy. Older Collectors send the framing format under the name of the other."""
    return (_decompress_snappy_stream if body.startswith(_SNAPPY_STREAM) else _decompress_snappy_block)(body, bytes_max)


def _decompress_snappy_block(body: bytes, bytes_max: int) -> bytes | None:
    """Decompress a block in Snappy's raw format, after checking the size that it announces."""
    size_bytes = 1 + len(list(takewhile(lambda byte: byte >= 0x80, body[: _SNAPPY_SIZE_BYTES - 1])))
    size = sum((byte & 0x7F) << 7 * index for index, byte in enumerate(body[:size_bytes]))
    return bytes(pa.decompress(body, size, codec="snappy", asbytes=True)) if size <= bytes_max else None


def _decompress_snappy_stream(body: bytes, bytes_max: int) -> bytes | None:
    """Decompress Snappy's framing format, and verify its checksums. Raises ValueError."""
    if body and not body.startswith(_SNAPPY_STREAM):
        raise ValueError("the stream identifier is missing")
    pieces, start = list[bytes](), 0
    for _ in range(INGEST_SNAPPY_CHUNKS_MAX):
        if start == len(body):
            return b"".join(pieces)
        kind, content = body[start], start + 4
        start = content + int.from_bytes(body[start + 1 : content], "little")
        if start > len(body) or _UNCOMPRESSED < kind < _FIRST_SKIPPABLE:
            raise ValueError("a chunk is cut off or of an unknown type")
        if kind < _FIRST_SKIPPABLE:
            data = body[content + 4 : start]
            piece = _decompress_snappy_block(data, bytes_max) if kind == _COMPRESSED else data
            if piece is None or (bytes_max := bytes_max - len(piece)) < 0:
                return None
            checksum = google_crc32c.value(piece)
            masked = ((checksum >> 15 | checksum << 17) + 0xA282EAD8) & 0xFFFFFFFF
            if masked != int.from_bytes(body[content : content + 4], "little"):
                raise ValueError("a checksum is wrong")
            pieces.append(piece)
    raise BodyTooLarge(f"The body has more than {INGEST_SNAPPY_CHUNKS_MAX:,} chunks. Send smaller batches.")


def body_too_large(bytes_max: int) -> BodyTooLarge:
    """Return the error for a body that exceeds its endpoint's limit."""
    return BodyTooLarge(f"The body has more than {bytes_max:,} bytes after decompression. Send smaller batches.")


#: Each takes a body and the most bytes to make of it, and returns None if there are more.
_DECOMPRESSORS: Final[dict[str, Callable[[bytes, int], bytes | None]]] = {
    "gzip": partial(_inflate, "gzip"),
    "x-gzip": partial(_inflate, "gzip"),
    "deflate": partial(_inflate, "deflate"),
    "x-deflate": partial(_inflate, "deflate"),
    "zlib": partial(_inflate, "deflate"),
    "zstd": partial(_decompress_frames, "zstd"),
    "lz4": partial(_decompress_frames, "lz4"),
    "snappy": _decompress_snappy,
    "x-snappy-framed": _decompress_snappy_stream,
}
