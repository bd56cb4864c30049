"""Wraps a repository's metadata objects in an envelope with a format version, length, checksum and optional
compression.

  magic (8) | format (u32) | is compressed (u32) | content length (u64) | crc32c of the rest (u32) | content

This ensures that a corrupt object is never mistaken for another snapshot, nor a newer format for corruption.
"""

from __future__ import annotations

import struct
from typing import Any, Final

import google_crc32c
import msgspec
import pyarrow as pa

from cratepy.errors import RepositoryFailed
from cratepy.storage.repository.object_store import ObjectDamaged

#: The later formats differ from the first only in what the content may have, and are written only if it does. Earlier
#: versions would restore materialized views as ordinary tables, users without their limits and tokens, and rows
#: without the defaults of columns that were added later.
FORMAT_WITH_VIEWS: Final = 2
FORMAT_WITH_CREDENTIALS: Final = 3
FORMAT_WITH_MISSING_VALUES: Final = 4
#: They would also miscount the expired rows of some rollups.
FORMAT_WITH_HISTORY: Final = 5
#: They cannot read the segments. The keys are the formats of those.
FORMATS_WITH_SEGMENTS: Final = {3: 6, 4: 7, 5: 8}
#: They would look for the files of cold partitions in ``data``.
FORMAT_WITH_COLD_FILES: Final = 9
#: The newest format.
FORMAT: Final = max(FORMAT_WITH_COLD_FILES, *FORMATS_WITH_SEGMENTS.values())
_HEADER: Final = struct.Struct("<8sIIQ")
_CHECKSUM: Final = struct.Struct("<I")


def encode_envelope(magic: bytes, content: Any, *, is_compressed: bool, format_number: int = 1) -> bytes:
    """Serialize ``content`` with msgpack, optionally compress it, and prepend the header and checksum."""
    data = msgspec.msgpack.encode(content)
    header = _HEADER.pack(magic, format_number, is_compressed, len(data))
    body = pa.compress(data, codec="zstd", asbytes=True) if is_compressed else data
    return header + _CHECKSUM.pack(google_crc32c.extend(google_crc32c.value(header), body)) + body


def decode_envelope[T](
    magic: bytes, data: bytes, decoder: msgspec.msgpack.Decoder[T], *, name: str, bytes_max: int
) -> T:
    """Verify and decode the bytes made by :func:`encode_envelope`.

    Raises ObjectDamaged, or RepositoryFailed for a newer format or if the uncompressed content exceeds ``bytes_max``.
    ``name`` is used only in error messages.
    """
    start = _HEADER.size + _CHECKSUM.size
    if len(data) < start or data[: len(magic)] != magic:
        raise ObjectDamaged(f"{name} is damaged: it does not begin as it should")
    _, format_number, is_compressed, length = _HEADER.unpack_from(data)
    body = data[start:]
    (checksum,) = _CHECKSUM.unpack_from(data, _HEADER.size)
    if google_crc32c.extend(google_crc32c.value(data[: _HEADER.size]), body) != checksum:
        raise ObjectDamaged(f"{name} is damaged: its checksum does not match")
    if format_number > FORMAT:
        raise RepositoryFailed(f"{name} has format {format_number}; this version reads formats up to {FORMAT}")
    if length > bytes_max:
        raise RepositoryFailed(f"{name} has {length} bytes, which is more than {bytes_max}")
    try:
        content = pa.decompress(body, decompressed_size=length, codec="zstd", asbytes=True) if is_compressed else body
        return decoder.decode(content)
    except (msgspec.MsgspecError, pa.ArrowException, OSError) as error:
        raise ObjectDamaged(f"{name} is damaged: {error}") from error
