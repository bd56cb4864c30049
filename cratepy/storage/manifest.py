"""Reads and writes a shard's manifest, which lists the files that make up the shard.

It is the only durable file that is replaced: write ``manifest.tmp``, sync it, rename it, sync the directory. After a
crash it is therefore either the old or the new version. A new copy has no manifest file; until its first flush, the
first record of its first translog takes that role (:mod:`cratepy.storage.recovery`).

  magic (8) | format (u32) | payload length (u64) | crc32c of format, length and payload (u32)
  payload (msgpack)

The header layout never changes, so a newer format can always be distinguished from corruption, and is refused. Fields
with defaults may be added without a new format number.
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Final

import google_crc32c
import msgspec

from cratepy.errors import ShardFailed
from cratepy.limits import MIB
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.term_history import Terms
from cratepy.support.decoders import make_msgpack_decoder

#: Bytes of a shard's manifest; a bigger file is refused before it is read.
MANIFEST_BYTES_MAX: Final = 64 * MIB

FORMAT: Final = 1
NAME: Final = "manifest"
TEMPORARY_NAME: Final = "manifest.tmp"

_MAGIC: Final = b"CRPYMANI"
_HEADER: Final = struct.Struct("<8sIQI")


class FileEntry(msgspec.Struct, frozen=True):
    """A file of a segment: its name in the segment's directory, its size and its crc32c."""

    name: str
    size: int
    checksum: int


class SegmentEntry(msgspec.Struct, frozen=True, kw_only=True):
    """The manifest entry of a live segment.

    Optional components, such as a text index, exist only if ``files`` lists them.
    """

    number: int
    rows: int
    files: tuple[FileEntry, ...]
    #: The current deletes file, and the number of rows in it.
    deletes: FileEntry | None = None
    deleted: int = 0
    format: int = 1

    @property
    def all_files(self) -> tuple[FileEntry, ...]:
        """Return the segment's immutable files and its deletes file."""
        return self.files if self.deletes is None else (*self.files, self.deletes)


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a shard copy at its last flush.

    All later operations are in the translogs from ``translog_generation`` on.
    """

    table_uuid: str
    shard: int
    allocation_id: str
    #: Incremented for every manifest written.
    revision: int
    primary_term: int
    max_seq_no: int
    #: The global checkpoint that was known at the flush. The name is stored on disk.
    local_checkpoint: int
    translog_generation: int
    next_segment: int
    #: The segments, oldest rows first.
    segments: tuple[SegmentEntry, ...] = ()
    #: The file of deleted ids that the change feed may still need, and the seq_no from which it is complete.
    tombstones: FileEntry | None = None
    deletes_known_from: int | None = None
    #: The first seq_no of each primary term; see :mod:`cratepy.storage.term_history`. Empty if written by an
    #: earlier version.
    terms: Terms = ()
    #: Set if the files are not in the copy's directory, but in this folder below ``cold`` in a repository.
    cold_id: str = ""


#: Created once at import: shards open on several threads, and msgspec crashes if two threads first inspect a type
#: concurrently.
_decoder: Final = make_msgpack_decoder(Manifest)


def encode_payload(manifest: Manifest) -> bytes:
    """Encode the manifest as MessagePack, without the file header."""
    return msgspec.msgpack.encode(manifest)


def decode_payload(payload: bytes | memoryview) -> Manifest:
    """Decode a manifest from msgpack. Raises msgspec.MsgspecError."""
    return _decoder.decode(payload)


def write_manifest(files: FileSystem, directory: Path, manifest: Manifest) -> None:
    """Replace the manifest atomically and durably.

    On OSError the old one is still in place, and ``manifest.tmp`` may be left next to it. The exception is a failure of
    the final directory sync: the new one is then in place, but may not be durable.
    """
    payload = encode_payload(manifest)
    checksum = _checksum(FORMAT, payload)
    temporary = directory / TEMPORARY_NAME
    file = files.create(temporary)
    try:
        file.write(_HEADER.pack(_MAGIC, FORMAT, len(payload), checksum) + payload)
        file.sync()
    finally:
        file.close()
    files.rename(temporary, directory / NAME)
    files.sync_directory(directory)


def read_manifest(files: FileSystem, directory: Path) -> Manifest:
    """Read the manifest of a shard directory. Raises ShardFailed if it is missing, corrupt or in a newer format."""
    path = directory / NAME
    if not files.exists(path):
        raise ShardFailed(f"{path} does not exist: there is no shard copy here")
    size = files.size(path)
    if size > MANIFEST_BYTES_MAX:
        raise ShardFailed(f"{path} is damaged: {size} bytes, at most {MANIFEST_BYTES_MAX} are possible")
    return decode_manifest(files.read(path), str(path))


def decode_manifest(data: bytes, path: str) -> Manifest:
    """Decode a manifest file's bytes. Raise ShardFailed, naming ``path``, if it is damaged or too new."""
    if len(data) < _HEADER.size:
        raise ShardFailed(f"{path} is damaged: {len(data)} bytes are shorter than its header")
    magic, format_number, length, checksum = _HEADER.unpack_from(data)
    if magic != _MAGIC:
        raise ShardFailed(f"{path} is damaged: it does not start with {_MAGIC!r}")
    payload = data[_HEADER.size :]
    if length != len(payload) or checksum != _checksum(format_number, payload):
        raise ShardFailed(f"{path} is damaged: its checksum does not match")
    if format_number > FORMAT:
        raise ShardFailed(f"{path} has format {format_number}; this version reads formats up to {FORMAT}")
    try:
        return _decoder.decode(payload)
    except msgspec.MsgspecError as error:
        raise ShardFailed(f"{path} is damaged: {error}") from error


def _checksum(format_number: int, payload: bytes) -> int:
    """Return the CRC-32C of the format number, the payload's length and the payload."""
    checksum: int = google_crc32c.extend(google_crc32c.value(struct.pack("<IQ", format_number, len(payload))), payload)
    return checksum
