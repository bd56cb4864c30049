"""Receives the files of a shard copy from the primary during file-based recovery.

The files go into a staging directory next to the copy's final directory, and the result opens as of the primary's
flush. Intact files from an earlier attempt are not requested again. The node's existing copy is removed only after all
files have arrived.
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
from cratepy.storage.io.filesystem import AppendFile, FileSystem
from cratepy.storage.manifest import FileEntry, Manifest
from cratepy.storage.segment.segment import PREFIX, files_of, segment_name
from cratepy.storage.translog import translog_file as translogs

#: The suffix of the staging directory, which holds the files until all of them have arrived.
INCOMING_SUFFIX: Final = ".incoming"
_CHUNK_BYTES: Final = 1 << 20


class _IncomingFile:
    """A file that is being received, with its size and checksum so far."""

    def __init__(self, file: AppendFile) -> None:
        self.file: AppendFile | None = file
        self.size = 0
        self.checksum = 0
        #: A write may still be in progress when the transfer is abandoned.
        self.lock = threading.Lock()

    def close(self) -> None:
        """Close the file without syncing it, after any write in progress. Do nothing if it is already closed."""
        with self.lock:
            if self.file is not None:
                self.file.close()
                self.file = None


class IncomingCopy:
    """A shard copy whose files are being received.

    Use it on worker threads; the chunks of each file must arrive in order.
    """

    def __init__(self, files: FileSystem, directory: Path, manifest: Manifest, *, allocation_id: str) -> None:
        self._files = files
        self._directory = directory
        self._staging_directory = directory.with_name(directory.name + INCOMING_SUFFIX)
        self._manifest = msgspec.structs.replace(manifest, allocation_id=allocation_id)
        self._entries = dict(files_of(manifest))
        for name in self._entries:
            if any(part in ("", ".", "..") for part in name.split("/")):
                raise ShardFailed(f"{name!r} is not a valid name for a shard file")
        self._arriving: dict[str, _IncomingFile] = {}
        self._is_closed = False
        #: Held while files or directories are created, so that none appears after :meth:`close` has returned.
        self._lock = threading.Lock()

    @contextmanager
    def _lock_unless_closed(self) -> Iterator[None]:
        """Hold the lock for the ``with`` block. Raise StaleRouting if the transfer was cancelled."""
        with self._lock:
            if self._is_closed:
                raise StaleRouting(f"the file transfer into {self._staging_directory} was cancelled")
            yield

    @property
    def total(self) -> tuple[int, int]:
        """Return the number of files in the copy and their total size in bytes."""
        return len(self._entries), sum(entry.size for entry in self._entries.values())

    def size(self, name: str) -> int:
        """Return the expected size of a file in bytes."""
        return self._entries[name].size

    def missing_files(self) -> list[str]:
        """Prepare the staging directory, remove stray files from it, and return the names of the files that are missing
        or incomplete.
        """
        with self._lock_unless_closed():
            self._files.make_directory(self._staging_directory)
            known = set(self._files.names(self._staging_directory))
            folders = sorted({name.split("/")[0] for name in self._entries if "/" in name})
            for name in sorted(known - {*folders, *self._entries}):
                remove = self._files.remove_tree if name.startswith(PREFIX) else self._files.unlink
                remove(self._staging_directory / name)
            for folder in folders:
                self._files.make_directory(self._staging_directory / folder)
        return [
            name for name, entry in self._entries.items() if not self._is_intact(self._staging_directory / name, entry)
        ]

    def _is_intact(self, path: Path, entry: FileEntry) -> bool:
        """Return True if the file exists with the size and checksum of its manifest entry."""
        if not self._files.exists(path) or self._files.size(path) != entry.size:
            return False
        checksum = 0
        for chunk in self._files.chunks(path, _CHUNK_BYTES):
            checksum = google_crc32c.extend(checksum, chunk)
        return checksum == entry.checksum

    def add(self, name: str, data: bytes) -> None:
        """Append the next chunk to a file, and verify and sync the file once it is complete. Several files may arrive
        concurrently.

        Raises ShardFailed if the file does not match the manifest, and OSError.
        """
        entry = self._entries[name]
        arriving = self._arriving.get(name)
        if arriving is None:
            with self._lock_unless_closed():
                arriving = self._arriving.setdefault(
                    name, _IncomingFile(self._files.create(self._staging_directory / name))
                )
        with arriving.lock:
            if arriving.file is None:
                raise (StaleRouting if self._is_closed else ShardFailed)(
                    f"received a chunk of {name} after its transfer ended"
                )
            arriving.file.write(data)
            arriving.size += len(data)
            arriving.checksum = google_crc32c.extend(arriving.checksum, data)
            if arriving.size < entry.size:
                return
            if (arriving.size, arriving.checksum) != (entry.size, entry.checksum):
                raise ShardFailed(f"the checksum of the received file {name} differs from the checksum at its source")
            arriving.file.sync()
        arriving.close()

    def is_complete(self, name: str) -> bool:
        """Return True if all bytes of the file have been received through :meth:`add`.

        A file that was already intact in the staging directory does not count.
        """
        arriving = self._arriving.get(name)
        return arriving is not None and arriving.size == self._entries[name].size

    def close(self) -> None:
        """Close the files that are not complete. Every later call that would write raises StaleRouting."""
        with self._lock:
            self._is_closed = True
        for arriving in list(self._arriving.values()):
            arriving.close()

    def abandon(self) -> None:
        """Cancel the transfer and delete the staging directory to free its space."""
        self.close()
        self._files.remove_tree(self._staging_directory)

    def finish(self, *, file_id: bytes) -> None:
        """Durably move the received copy to its final directory, replacing any old copy.

        The old copy must not be open.
        """
        manifest, files = self._manifest, self._files
        with self._lock_unless_closed():
            for segment in manifest.segments:
                files.sync_directory(self._staging_directory / segment_name(segment.number))
            translogs.create_translog(
                files, self._staging_directory, generation=manifest.translog_generation, file_id=file_id
            ).close()
            manifests.write_manifest(files, self._staging_directory, manifest)
            if files.exists(self._directory):
                files.remove_tree(self._directory)
            files.rename(self._staging_directory, self._directory)
            files.sync_directory(self._directory.parent)
