"""Copies the files of a shard to and from a repository, verifying their checksums.

Files that already exist at the destination are skipped. Use it on worker threads. ``pace`` is called with the size of
each chunk before it is passed on, and may block or raise.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import google_crc32c
import msgspec

from cratepy.errors import RepositoryFailed, ShardFailed
from cratepy.records import dataclass
from cratepy.storage.manifest import FileEntry, Manifest
from cratepy.storage.replica.incoming import IncomingCopy
from cratepy.storage.repository.layout import data_names, shard_folder
from cratepy.storage.repository.object_store import ObjectMissing, ObjectStore
from cratepy.storage.segment.segment import files_of

Pace = Callable[[int], None]


@dataclass(frozen=True, slots=True)
class ShardFile:
    """A shard file and the name of the repository object that stores it."""

    name: str
    object: str
    entry: FileEntry


def shard_files(manifest: Manifest) -> list[ShardFile]:
    """Return every file that a shard's manifest lists, with its object name."""
    objects = data_names(manifest)
    return [ShardFile(name, objects[name], entry) for name, entry in files_of(manifest)]


def missing_files(store: ObjectStore, manifest: Manifest) -> list[ShardFile]:
    """Return the shard files that are absent from the repository or have another size there.

    The result is valid only while a claim is held, which keeps a cleanup from removing the other files.
    """
    sizes = {found.name: found.size for found in store.names(shard_folder(manifest))}
    return [file for file in shard_files(manifest) if sizes.get(file.object) != file.entry.size]


def send_file(store: ObjectStore, file: ShardFile, pieces: Iterable[bytes], *, pace: Pace) -> None:
    """Upload a shard file. If its checksum does not match, raise ShardFailed and store nothing."""

    def checked() -> Iterator[bytes]:
        size = checksum = 0
        for piece in pieces:
            pace(len(piece))
            size += len(piece)
            checksum = google_crc32c.extend(checksum, piece)
            if size >= file.entry.size and (size, checksum) != (file.entry.size, file.entry.checksum):
                break
            yield piece
        if (size, checksum) != (file.entry.size, file.entry.checksum):
            raise ShardFailed(f"{file.name} is damaged: its checksum does not match")

    store.put(file.object, checked(), file.entry.size)


def fetch_file(store: ObjectStore, file: ShardFile, copy: IncomingCopy, *, pace: Pace) -> None:
    """Download a shard file into an incoming copy. Raises RepositoryFailed if it is missing or corrupt."""
    received = 0
    try:
        for piece in store.pieces(file.object, file.entry.size):
            pace(len(piece))
            received += len(piece)
            copy.add(file.name, piece)
        if not file.entry.size:
            copy.add(file.name, b"")
    except ObjectMissing:
        raise RepositoryFailed(f"{file.object} is missing in the repository") from None
    except ShardFailed as error:
        raise RepositoryFailed(f"{file.object} is damaged: {error.message}") from error
    if received != file.entry.size:
        raise RepositoryFailed(f"{file.object} is damaged: it has {received} bytes instead of {file.entry.size}")


def restored_manifest(manifest: Manifest, *, table_uuid: str) -> Manifest:
    """Return a snapshot's manifest with the restored table's UUID and the local checkpoint at ``max_seq_no``.

    All its operations count as replicated, as there is no other copy.
    """
    return msgspec.structs.replace(manifest, table_uuid=table_uuid, local_checkpoint=manifest.max_seq_no)
