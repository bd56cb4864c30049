"""Defines the file system interface that every durable operation goes through, and its real implementation.

Tests substitute a simulated disk for :class:`FileSystem` to check the order *write, sync file, rename, sync directory*
at each step. Files are append-only; only a torn tail is truncated.

A ``sync`` error is final. The kernel may have dropped the dirty pages, so a later successful ``sync`` proves nothing
(PostgreSQL's "fsyncgate"). Callers fail the shard and never retry. A ``write`` error is final too, unless the disk is
full (:func:`is_disk_full`), which leaves acknowledged data intact.
"""

from __future__ import annotations

import contextlib
import errno
import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, Protocol

import pyarrow as pa

from cratepy.limits import KIB, MIB
from cratepy.runtime import portability
from cratepy.storage.io.background_files import begin_writeback, file_work

#: The first and the longest delay of a thread that waits for a free file descriptor. Each delay doubles, 8 s in all.
DESCRIPTOR_WAIT_FIRST_S: Final = 0.004
DESCRIPTOR_WAIT_MAX_S: Final = 4.1


#: The errors that mean the process or the system has run out of file descriptors.
_NO_DESCRIPTOR: Final = frozenset({errno.EMFILE, errno.ENFILE})
#: A descriptor that no file can have. Unlike -1, which some functions refuse with ValueError, it always gives EBADF.
_CLOSED: Final = 2**31 - 1
#: The block of zeros that is written to preallocate space by hand.
_ZEROS: Final = bytes(64 * KIB)
#: Files smaller than this are freed synchronously when they are unlinked.
_BIG_BYTES: Final = 4 * MIB
#: The errors that mean there is no disk space or no file descriptor left.
DISK_FULL_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG}) | _NO_DESCRIPTOR


class SyncFailed(OSError):
    """An error from ``sync`` or ``sync_directory``. It is always final, even if the cause is a full disk."""


def is_disk_full(error: OSError) -> bool:
    """Return True if the error means no space or no file descriptors.

    The files are intact, and the operation may be retried.
    """
    return error.errno in DISK_FULL_ERRNOS and not isinstance(error, SyncFailed)


class AppendFile(Protocol):
    """A file open for appending. Not thread-safe, except that ``sync`` may run concurrently with ``write``."""

    def write(self, data: bytes | memoryview | pa.Buffer) -> None:
        """Append all of ``data`` to the page cache, without syncing."""

    def sync(self) -> None:
        """Make everything written before the call durable. Raises SyncFailed."""

    def begin_sync(self) -> None:
        """Hint that the write-back should start now, because ``sync`` will follow. Guarantees and reports nothing."""

    def reserve(self, size: int, *, is_written: bool = False) -> bool:
        """Preallocate the file to ``size`` bytes of zeros without moving the write position. Return False if that is
        not possible.

        Syncing writes to preallocated space need not record a new file size, which is the main cost of a sync apart
        from the data. This is best effort; a later ``write`` reports any real problem. With ``is_written`` the zeros
        are written now, so later syncs need not record new blocks either.
        """

    def truncate(self, size: int) -> None:
        """Truncate the file to ``size`` and continue writing there. The change is durable after the next ``sync``."""

    def close(self) -> None:
        """Close the file without syncing it, so what was written since the last sync may not be durable."""


class FileSystem(Protocol):
    """The interface to files and directories.

    Creating, renaming or removing a name is durable only after ``sync_directory`` of its parent.
    """

    def create(self, path: Path) -> AppendFile:
        """Create a file for appending, truncating any existing one."""

    def append(self, path: Path, *, at: int | None = None) -> AppendFile:
        """Open a file to append at its end, or at offset ``at`` if the rest is preallocated space."""

    def read(self, path: Path) -> bytes: ...

    def map(self, path: Path) -> pa.Buffer:
        """Memory-map the file. The bytes stay readable after it is unlinked."""

    def chunks(self, path: Path, size: int) -> Iterator[bytes]:
        """Read the file in chunks of at most ``size`` bytes.

        Unlike with a memory map, an unreadable disk raises OSError.
        """

    def size(self, path: Path) -> int:
        """Return the file's size in bytes."""

    def exists(self, path: Path) -> bool: ...

    def names(self, directory: Path) -> list[str]:
        """Return the sorted names in a directory."""

    def real_path(self, path: Path) -> Path | None:
        """Return the operating system's path, for libraries that open files themselves, or None if there is none."""

    def make_directory(self, path: Path, *, is_synced: bool = True) -> None:
        """Create a directory and its missing parents. With ``is_synced``, sync the parent of each new directory."""

    def sync_directory(self, path: Path) -> None:
        """Make the directory's entries durable. Raises SyncFailed."""

    def space(self, path: Path) -> tuple[int, int]:
        """Return the free and total bytes of the disk that holds ``path``. A quota may allow less."""

    def begin_writing(self, path: Path) -> None:
        """Hint that the file's write-back should start now, because a ``sync`` will follow. Guarantees nothing."""

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file or directory. The new name is not durable until its directory is synced."""

    def unlink(self, path: Path) -> None: ...

    def remove_tree(self, path: Path) -> None:
        """Remove a directory recursively. Do nothing if it does not exist."""


def _retry_without_descriptors[T](open_it: Callable[[], T]) -> T:
    """Call ``open_it`` and return its result, retrying with backoff for a limited time while no file descriptor is
    available.
    """
    pause_s = DESCRIPTOR_WAIT_FIRST_S
    while True:
        try:
            return open_it()
        except OSError as error:
            if error.errno not in _NO_DESCRIPTOR or pause_s > DESCRIPTOR_WAIT_MAX_S:
                raise
        time.sleep(pause_s)
        pause_s *= 2


def _open_descriptor(path: Path, flags: int) -> int:
    """Open a file with close-on-exec, retrying if the process is out of file descriptors."""
    return _retry_without_descriptors(lambda: os.open(path, flags | os.O_CLOEXEC, 0o640))


class _RealFile:
    """An `AppendFile` on an operating system file descriptor."""

    __slots__ = ("_descriptor", "_end")

    def __init__(self, descriptor: int, end: int) -> None:
        self._descriptor = descriptor
        #: The offset of the next write. Preallocated space may follow it.
        self._end = end

    def write(self, data: bytes | memoryview | pa.Buffer) -> None:
        """Append all of ``data`` to the page cache, without syncing."""
        total = len(data)
        written = os.pwrite(self._descriptor, data, self._end)
        self._end += written
        if written == total:
            return
        # A short write is legal (a signal, a full disk). If the disk is full, writing the rest raises.
        rest = memoryview(data)[written:]
        while len(rest):
            written = os.pwrite(self._descriptor, rest, self._end)
            self._end += written
            rest = rest[written:]

    def sync(self) -> None:
        """Make the written data durable. Raise SyncFailed on error."""
        try:
            portability.sync_data(self._descriptor)
        except OSError as error:
            raise SyncFailed(error.errno, error.strerror) from error

    def begin_sync(self) -> None:
        """Start the write-back without waiting for it."""
        begin_writeback(self._descriptor)

    def reserve(self, size: int, *, is_written: bool = False) -> bool:
        """Preallocate the file to ``size`` bytes, writing zeros if ``is_written``.

        Return False if that is not possible.
        """
        try:
            is_reserved = portability.allocate(self._descriptor, size)
            if is_written:
                self._write_zeros(size)
        except OSError as error:
            if error.errno not in DISK_FULL_ERRNOS:
                raise
            # A failed fallocate on ext4 keeps all the free space that it found. Give that back, as other files need it
            # more.
            os.ftruncate(self._descriptor, self._end)
            return False
        return is_reserved or is_written

    def _write_zeros(self, size: int) -> None:
        """Write zeros from the write position up to ``size``, without moving the write position."""
        at = self._end
        while at < size:
            at += os.pwrite(self._descriptor, _ZEROS[: size - at], at)

    def truncate(self, size: int) -> None:
        """Truncate the file to ``size`` bytes and continue writing there."""
        os.ftruncate(self._descriptor, size)
        self._end = size

    def close(self) -> None:
        """Close the file without syncing it, so what was written since the last sync may not be durable.

        A later call fails with EBADF, instead of reaching the file or socket that has got the same descriptor.
        """
        descriptor, self._descriptor = self._descriptor, _CLOSED
        os.close(descriptor)


class RealFileSystem:
    """The :class:`FileSystem` implementation that uses the operating system's files."""

    def create(self, path: Path) -> AppendFile:
        """Create a file for appending, truncating any existing one."""
        return _RealFile(_open_descriptor(path, os.O_CREAT | os.O_TRUNC | os.O_WRONLY), 0)

    def append(self, path: Path, *, at: int | None = None) -> AppendFile:
        """Open a file to append at its end, or at offset ``at`` if given."""
        descriptor = _open_descriptor(path, os.O_WRONLY)
        return _RealFile(descriptor, os.fstat(descriptor).st_size if at is None else at)

    def read(self, path: Path) -> bytes:
        with open(_open_descriptor(path, os.O_RDONLY), "rb", buffering=0) as file:
            return file.readall()

    def map(self, path: Path) -> pa.Buffer:
        """Memory-map the whole file for reading."""
        if os.path.getsize(path) == 0:
            return pa.py_buffer(b"")
        with _retry_without_descriptors(lambda: pa.memory_map(str(path))) as source:
            return source.read_buffer()

    def chunks(self, path: Path, size: int) -> Iterator[bytes]:
        """Yield the file's content in chunks of at most ``size`` bytes."""
        with open(_open_descriptor(path, os.O_RDONLY), "rb", buffering=0) as file:
            while chunk := file.read(size):
                yield chunk

    def size(self, path: Path) -> int:
        return os.path.getsize(path)

    def exists(self, path: Path) -> bool:
        return path.exists()

    def names(self, directory: Path) -> list[str]:
        """Return the sorted names in a directory."""
        return sorted(_retry_without_descriptors(lambda: os.listdir(directory)))

    def real_path(self, path: Path) -> Path | None:
        """Return the path unchanged, because it already is the operating system's path.

        Unlike other file systems, this one never returns None. Symbolic links are not resolved.
        """
        return path

    def make_directory(self, path: Path, *, is_synced: bool = True) -> None:
        """Create a directory and its missing parents. With ``is_synced``, sync the parent of each new directory."""
        missing: list[Path] = []
        while not path.exists():
            missing.append(path)
            path = path.parent
        for directory in reversed(missing):
            directory.mkdir(mode=0o750, exist_ok=True)
            if is_synced:
                self.sync_directory(directory.parent)

    def sync_directory(self, path: Path) -> None:
        """Make the directory's entries durable. Raise SyncFailed on error."""
        try:
            descriptor = _open_descriptor(path, os.O_RDONLY | os.O_DIRECTORY)
        except OSError as error:
            if error.errno not in _NO_DESCRIPTOR:
                raise
            # Without the sync, a rename or new file could be lost in a power cut, so it is not safe to continue.
            raise SyncFailed(error.errno, error.strerror, str(path)) from error
        try:
            portability.sync_file(descriptor)
        except OSError as error:
            raise SyncFailed(error.errno, error.strerror, str(path)) from error
        finally:
            os.close(descriptor)

    def rename(self, source: Path, target: Path) -> None:
        """Rename a file or directory. The new name is not durable until its directory is synced."""
        os.rename(source, target)

    def space(self, path: Path) -> tuple[int, int]:
        """Return the free and total bytes of the disk that holds ``path``."""
        found = os.statvfs(path)
        return found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize

    def begin_writing(self, path: Path) -> None:
        """Ask the background thread to start the file's write-back, without waiting for it."""
        file_work.write_and_close(_open_descriptor(path, os.O_RDONLY))

    def unlink(self, path: Path) -> None:
        """Remove a file, leaving the release of a large file's space to the background thread."""
        kept = self._open_if_large(path)
        os.unlink(path)
        if kept is not None:
            file_work.close(kept)

    def remove_tree(self, path: Path) -> None:
        """Remove a directory recursively. Do nothing if it does not exist."""
        try:
            entries = list(_retry_without_descriptors(lambda: os.scandir(path)))
        except FileNotFoundError:
            return
        for entry in entries:
            if entry.is_dir(follow_symlinks=False):
                self.remove_tree(Path(entry.path))
            else:
                self._unlink_if_exists(Path(entry.path))
        # Another thread may be removing the same directory.
        with contextlib.suppress(FileNotFoundError):
            os.rmdir(path)

    def _unlink_if_exists(self, path: Path) -> None:
        with contextlib.suppress(FileNotFoundError):
            self.unlink(path)

    @staticmethod
    def _open_if_large(path: Path) -> int | None:
        """Open a large file before it is unlinked, so that its blocks are freed later, on close.

        Return None for a small file or on error.
        """
        try:
            if os.lstat(path).st_size < _BIG_BYTES:
                return None
            return os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NOFOLLOW)
        except OSError:
            # If the error matters, ``unlink`` will report it.
            return None
