"""The files of a copy that another node sends: what a flush had made there, taken in beside the place where the copy will be.

In: the manifest of the copy that leads, and its files in pieces. Out: a copy that opens as of that flush. Files that are there from an
attempt before, whole and with the right checksum, are not asked for again. Nothing of what this node had goes before all is there.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import google_crc32c
import msgspec

from cratepy.errors import ShardFailed, StaleRouting
from cratepy.storage import manifest as manifests
from cratepy.storage import translog as translogs
from cratepy.storage.filesystem import AppendFile, FileSystem
from cratepy.storage.manifest import FileEntry, Manifest
from cratepy.storage.segment import PREFIX, segment_name

#: Ends the name of the directory that holds the files until all of them have arrived.
INCOMING_SUFFIX: Final = ".incoming"
_CHUNK_BYTES: Final = 1 << 20


def files_of(manifest: Manifest) -> Iterator[tuple[str, FileEntry]]:
    """Names below the copy's directory, of all files but the manifest and the translogs."""
    for segment in manifest.segments:
        deletes = () if segment.deletes is None else (segment.deletes,)
        for entry in (*segment.files, *deletes):
            yield f"{segment_name(segment.number)}/{entry.name}", entry
    if manifest.tombstones is not None:
        yield manifest.tombstones.name, manifest.tombstones


class _Arriving:
    """A file of which pieces come."""

    def __init__(self, file: AppendFile) -> None:
        self.file: AppendFile | None = file
        self.size = 0
        self.checksum = 0
        #: A file that is given up may still be written to.
        self.lock = threading.Lock()

    def close(self) -> None:
        with self.lock:
            if self.file is not None:
                self.file.close()
                self.file = None


class IncomingCopy:
    """See the module. For worker threads; the pieces of one file come one after the other."""

    def __init__(self, files: FileSystem, directory: Path, manifest: Manifest, *, allocation_id: str) -> None:
        self._files = files
        self._directory = directory
        self._place = directory.with_name(directory.name + INCOMING_SUFFIX)
        self._manifest = msgspec.structs.replace(manifest, allocation_id=allocation_id)
        self._entries = dict(files_of(manifest))
        for name in self._entries:
            if any(part in ("", ".", "..") for part in name.split("/")):
                raise ShardFailed(f"{name!r} is no name of a shard's file")
        self._arriving: dict[str, _Arriving] = {}
        self._is_closed = False
        #: Held while files or directories are created, so that none appears after :meth:`close` has returned.
        self._lock = threading.Lock()

    @contextmanager
    def _lock_unless_closed(self) -> Iterator[None]:
        with self._lock:
            if self._is_closed:
                raise StaleRouting(f"{self._place} is not wanted any more")
            yield

    @property
    def total(self) -> tuple[int, int]:
        """Files of the copy, and their bytes."""
        return len(self._entries), sum(entry.size for entry in self._entries.values())

    def size(self, name: str) -> int:
        """Bytes that a file will have."""
        return self._entries[name].size

    def wanted(self) -> list[str]:
        """The files that are not there, or not whole."""
        with self._lock_unless_closed():
            self._files.make_directory(self._place)
            known = set(self._files.names(self._place))
            folders = sorted({name.split("/")[0] for name in self._entries if "/" in name})
            for name in sorted(known - {*folders, *self._entries}):
                remove = self._files.remove_tree if name.startswith(PREFIX) else self._files.unlink
                remove(self._place / name)
            for folder in folders:
                self._files.make_directory(self._place / folder)
        return [name for name, entry in self._entries.items() if not self._is_whole(self._place / name, entry)]

    def _is_whole(self, path: Path, entry: FileEntry) -> bool:
        if not self._files.exists(path) or self._files.size(path) != entry.size:
            return False
        checksum = 0
        for chunk in self._files.chunks(path, _CHUNK_BYTES):
            checksum = google_crc32c.extend(checksum, chunk)
        return checksum == entry.checksum

    def add(self, name: str, data: bytes) -> None:
        """The next bytes of a file; several files may arrive side by side. Raises ShardFailed if it is not what the manifest says; OSError."""
        entry = self._entries[name]
        arriving = self._arriving.get(name)
        if arriving is None:
            with self._lock_unless_closed():
                arriving = self._arriving.setdefault(name, _Arriving(self._files.create(self._place / name)))
        with arriving.lock:
            if arriving.file is None:
                raise (StaleRouting if self._is_closed else ShardFailed)(f"{name} arrives for an attempt that is over")
            arriving.file.write(data)
            arriving.size += len(data)
            arriving.checksum = google_crc32c.extend(arriving.checksum, data)
            if arriving.size < entry.size:
                return
            if (arriving.size, arriving.checksum) != (entry.size, entry.checksum):
                raise ShardFailed(f"{name} came with another checksum than it has where it was read")
            arriving.file.sync()
        arriving.close()

    def is_complete(self, name: str) -> bool:
        """Whether all bytes of the file are there."""
        arriving = self._arriving.get(name)
        return arriving is not None and arriving.size == self._entries[name].size

    def close(self) -> None:
        """Close the files that are not complete. Every later call that would write raises StaleRouting."""
        with self._lock:
            self._is_closed = True
        for arriving in list(self._arriving.values()):
            arriving.close()

    def abandon(self) -> None:
        """Nobody goes on with what is there: its space is free again."""
        self.close()
        self._files.remove_tree(self._place)

    def finish(self, *, file_id: bytes) -> None:
        """Put the copy in its place, durably; what was there goes. No copy may be open in it."""
        manifest, files = self._manifest, self._files
        with self._lock_unless_closed():
            for segment in manifest.segments:
                files.sync_directory(self._place / segment_name(segment.number))
            translogs.create_translog(
                files, self._place, generation=manifest.translog_generation, file_id=file_id
            ).close()
            manifests.write_manifest(files, self._place, manifest)
            if files.exists(self._directory):
                files.remove_tree(self._directory)
            files.rename(self._place, self._directory)
            files.sync_directory(self._directory.parent)
