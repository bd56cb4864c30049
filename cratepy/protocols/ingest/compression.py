"""Decompresses the body of an agent's request, without ever holding more than the allowed size."""

from __future__ import annotations

from itertools import takewhile
from typing import Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import BadRequest, BodyTooLarge
from cratepy.protocols.http.requests import BodyRefused, Refusal, inflate

_ZLIB_ENCODINGS: Final = ("gzip", "x-gzip", "deflate", "x-deflate")
#: A Snappy block starts with its decompressed size, as a varint of at most this many bytes.
_SNAPPY_SIZE_BYTES: Final = 5


def decompress(body: bytes, encoding: str, *, bytes_max: int) -> bytes:
    """Return the body without its Content-Encoding.

    Raises BodyTooLarge if that exceeds ``bytes_max``, BadRequest if the body is corrupt, and BodyRefused with the
    status 415 for an unknown encoding.
    """
    encoding = encoding.strip().lower()
    try:
        if encoding in _ZLIB_ENCODINGS:
            body = inflate(body, encoding, bytes_max=bytes_max)
        elif encoding == "zstd":
            body = _decompress_zstd(body, bytes_max)
        elif encoding == "snappy":
            body = _decompress_snappy(body, bytes_max)
    except (BodyRefused, pa.ArrowException, OSError) as error:
        if isinstance(error, BodyRefused) and error.refusal.status == 413:
            raise _too_large(bytes_max) from None
        raise BadRequest(f"The body is not {encoding}") from None
    if encoding not in (*_ZLIB_ENCODINGS, "zstd", "snappy", "identity", ""):
        raise BodyRefused(Refusal(415, "Content-Encoding must be gzip, deflate, zstd, snappy or identity"))
    if len(body) > bytes_max:
        raise _too_large(bytes_max)
    return body


def _decompress_zstd(body: bytes, bytes_max: int) -> bytes:
    """Decompress Zstandard frames, but stop soon after ``bytes_max``."""
    stream, pieces, size = pa.CompressedInputStream(pa.BufferReader(body), "zstd"), [], 0
    while size <= bytes_max and (piece := stream.read(limits.MIB)):
        pieces.append(piece)
        size += len(piece)
    return b"".join(pieces)


def _decompress_snappy(body: bytes, bytes_max: int) -> bytes:
    """Decompress a block in Snappy's raw format, after checking the size that it announces."""
    size_bytes = 1 + len(list(takewhile(lambda byte: byte >= 0x80, body[: _SNAPPY_SIZE_BYTES - 1])))
    size = sum((byte & 0x7F) << 7 * index for index, byte in enumerate(body[:size_bytes]))
    if size > bytes_max:
        raise _too_large(bytes_max)
    return bytes(pa.decompress(body, size, codec="snappy", asbytes=True))


def _too_large(bytes_max: int) -> BodyTooLarge:
    return BodyTooLarge(f"The body has more than {bytes_max:,} bytes after decompression. Send smaller batches.")
