"""Remembers the ids deleted from a shard, for readers of its change feed (:mod:`cratepy.storage.replica.change_feed`).

Every copy keeps tombstones while the table is published or being resized; otherwise none are kept and they cost
nothing.

  file: magic (8) | format (u32) | msgpack array of [id, seq_no, primary term, version]

A flush writes the file next to the manifest, which holds its checksum. Later deletes are restored by translog replay.
Above ``TOMBSTONES_MAX`` the older half is dropped, and a reader that needs those must copy all rows again.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from itertools import takewhile
from pathlib import Path
from typing import Final

import google_crc32c
import msgspec

from cratepy.errors import ShardFailed
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.manifest import FileEntry
from cratepy.support.decoders import make_msgpack_decoder

#: Deletes a copy remembers for replication; above it the older half is forgotten.
TOMBSTONES_MAX: Final = 1_000_000

PREFIX: Final = "tombstones-"
FORMAT: Final = 1

_MAGIC: Final = b"CRPYTOMB"
_HEADER: Final = struct.Struct("<8sI")
#: The seq_no, primary term and version of a delete.
Tombstone = tuple[int, int, int]
_Entry = tuple[str, int, int, int]
_decode = make_msgpack_decoder(list[_Entry]).decode


class Tombstones:
    """The deleted ids of one shard copy. Modified only under the shard's write lock."""

    __slots__ = ("by_id", "known_from")

    def __init__(self, entries: Iterable[_Entry] = (), *, known_from: int | None = None) -> None:
        self.by_id: dict[str, Tombstone] = {entry[0]: entry[1:] for entry in entries}
        #: All deletes from this seq_no on are known. None if tombstones are not being kept.
        self.known_from = known_from

    def set_enabled(self, *, is_wanted: bool, next_seq_no: int) -> None:
        """Start or continue keeping tombstones if ``is_wanted``. Otherwise discard them all and stop."""
        if not is_wanted:
            self.known_from = None
            self.by_id = {}
        elif self.known_from is None:
            self.known_from = next_seq_no

    def after(self, seq_no: int) -> list[tuple[str, int]]:
        """Return the (id, seq_no) of the deletes after ``seq_no``, oldest first."""
        newer = takewhile(lambda entry: entry[1][0] > seq_no, reversed(self.by_id.items()))
        return [(row_id, tombstone[0]) for row_id, tombstone in newer][::-1]

    def _trim(self) -> None:
        """Drop the tombstones whose sequence number is below ``known_from``."""
        first = self.known_from
        assert first is not None
        if any(tombstone[0] < first for tombstone in self.by_id.values()):
            self.by_id = {row_id: tombstone for row_id, tombstone in self.by_id.items() if tombstone[0] >= first}

    def add(self, ids: Sequence[str], *, first_seq_no: int, primary_term: int, versions: Sequence[int] | int) -> None:
        """Record deleted ids if tombstones are being kept, dropping the older half when there are too many."""
        if self.known_from is None:
            return
        for row, row_id in enumerate(ids):
            version = versions if isinstance(versions, int) else versions[row]
            self.by_id[row_id] = (first_seq_no + row, primary_term, version)
        if len(self.by_id) > TOMBSTONES_MAX:
            ordered = sorted(tombstone[0] for tombstone in self.by_id.values())
            self.known_from = ordered[len(ordered) // 2]
            self._trim()

    def forget(self, ids: Iterable[str]) -> None:
        """Remove the tombstones of ids that were inserted again."""
        if self.by_id:
            for row_id in ids:
                self.by_id.pop(row_id, None)

    def entries(self) -> list[_Entry]:
        """Return the id, sequence number, primary term and version of each tombstone."""
        return [(row_id, *tombstone) for row_id, tombstone in self.by_id.items()]


def write_tombstones(files: FileSystem, directory: Path, entries: list[_Entry], *, revision: int) -> FileEntry | None:
    """Write and sync the tombstones file for a manifest revision, or return None if there are none.

    The caller syncs the directory.
    """
    if not entries:
        return None
    name = f"{PREFIX}{revision}"
    data = _HEADER.pack(_MAGIC, FORMAT) + msgspec.msgpack.encode(entries)
    file = files.create(directory / name)
    try:
        file.write(data)
        file.sync()
    finally:
        file.close()
    return FileEntry(name, len(data), google_crc32c.value(data))


def read_tombstones(files: FileSystem, directory: Path, entry: FileEntry | None) -> list[_Entry]:
    """Read the entries of a tombstones file, or return an empty list if ``entry`` is None.

    Raises ShardFailed if the file is missing, corrupt or in a newer format.
    """
    if entry is None:
        return []
    path = directory / entry.name
    if not files.exists(path):
        raise ShardFailed(f"{path} is missing")
    data = files.read(path)
    if (len(data), google_crc32c.value(data)) != (entry.size, entry.checksum):
        raise ShardFailed(f"{path} is damaged: its checksum does not match")
    magic, format_number = _HEADER.unpack_from(data)
    if magic != _MAGIC or format_number > FORMAT:
        raise ShardFailed(f"{path} has format {format_number}; this version reads formats up to {FORMAT}")
    return _decode(data[_HEADER.size :])
