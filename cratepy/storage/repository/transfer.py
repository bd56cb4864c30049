"""Copies the files of a shard to and from a repository, verifying their checksums.

Files that already exist at the destination are skipped. Use it on worker threads. ``pace`` is called with the size of
each chunk before it is passed on, and may block or raise.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator

import google_crc32c
import msgspec

from cratepy.errors import ShardFailed
from cratepy.storage.manifest import FileEntry, Manifest
from cratepy.storage.repository.directories import DirectoryStore
from cratepy.storage.repository.layout import damage_mark, data_names, data_sizes, shard_folder
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectMissing, ObjectStore, confirm_missing
from cratepy.storage.segment.segment import files_of
from cratepy.support.records import dataclass

Pace = Callable[[int], None]


@dataclass(frozen=True, slots=True)
class ShardFile:
    """A shard file and the name of the repository object that stores it."""

    name: str
    object: str
    entry: FileEntry
    #: True if the repository has a mark that says that its copy is damaged.
    is_marked: bool = False


def shard_files(manifest: Manifest) -> list[ShardFile]:
    """Return every file that a shard's manifest lists, with its object name."""
    objects = data_names(manifest)
    return [ShardFile(name, objects[name], entry) for name, entry in files_of(manifest)]


def missing_files(store: ObjectStore, manifest: Manifest) -> list[ShardFile]:
    """Return the shard files that are absent from the repository, have another size there or are marked as damaged.

    The result is valid only while a claim is held, which keeps a cleanup from removing the other files.
    """
    sizes = {found.name: found.size for found in store.names(shard_folder(manifest))}
    marks = {found.name for found in store.names(damage_mark(shard_folder(manifest)))}
    return [
        ShardFile(file.name, file.object, file.entry, is_marked)
        for file in shard_files(manifest)
        if (is_marked := damage_mark(file.object) in marks) or sizes.get(file.object) != file.entry.size
    ]


def has_all_files(store: ObjectStore, manifest: Manifest, marks: Collection[str]) -> bool:
    """Return True if :func:`missing_files` would find none. ``marks`` are all the repository's marks of damage."""
    if marks and any(damage_mark(name) in marks for name in data_names(manifest).values()):
        return False
    if isinstance(store, DirectoryStore):
        return all(wanted.items() <= store.find_sizes(folder).items() for folder, wanted in data_sizes(manifest))
    sizes = {found.name: found.size for found in store.names(shard_folder(manifest))}
    return all(sizes.get(file.object) == file.entry.size for file in shard_files(manifest))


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
    if file.is_marked:
        store.delete([damage_mark(file.object)])


class FileReader:
    """Reads a data file from a repository chunk by chunk, and checks its size and checksum.

    After a failure of the store, the next call continues at the same offset. ``is_needed`` means that a snapshot lists
    the file, which then counts as missing only if the store's listing agrees.
    """

    def __init__(self, store: ObjectStore, name: str, *, size: int, checksum: int, is_needed: bool = False) -> None:
        self._is_needed = is_needed
        self._store = store
        self._name = name
        self._expected = size, checksum
        self._offset = self._checksum = 0
        self._pieces: Iterator[bytes] | None = None
        #: True once the last chunk has been returned, which happens only if the whole file is intact.
        self.is_done = False

    def read(self) -> bytes:
        """Return the next chunk. Raises ObjectDamaged if the file is missing or corrupt, and RepositoryFailed."""
        size, checksum = self._expected
        # An iterator that has raised is exhausted, so it is kept only after a success.
        pieces, self._pieces = self._pieces or self._store.pieces(self._name, size, start=self._offset), None
        try:
            piece = next(pieces, b"")
        except ObjectMissing:
            if self._is_needed:
                confirm_missing(self._store, self._name)
            raise ObjectDamaged(f"{self._name} is missing in the repository") from None
        self._offset += len(piece)
        self._checksum = google_crc32c.extend(self._checksum, piece)
        if piece and self._offset < size:
            self._pieces = pieces
        elif self._offset != size:
            found = self._offset if self._offset < size else "more"
            raise ObjectDamaged(f"{self._name} is damaged: it should have {size} bytes, but has {found}")
        elif self._checksum != checksum:
            raise ObjectDamaged(f"{self._name} is damaged: its checksum does not match")
        else:
            self.is_done = True
        return piece


def open_file(store: ObjectStore, file: ShardFile) -> FileReader:
    """Return a reader for the repository's copy of a shard file."""
    return FileReader(store, file.object, size=file.entry.size, checksum=file.entry.checksum, is_needed=True)


def restored_manifest(manifest: Manifest, *, table_uuid: str) -> Manifest:
    """Return a snapshot's manifest with the restored table's UUID and the local checkpoint at ``max_seq_no``.

    All its operations count as replicated, as there is no other copy.
    """
    return msgspec.structs.replace(manifest, table_uuid=table_uuid, local_checkpoint=manifest.max_seq_no, cold_id="")
