"""Implements a repository in a directory that all nodes have mounted.

obstore's local store does not sync what it writes, so a power cut could leave a completed snapshot without its files.
Here, an object is written to a temporary name, synced and renamed, and then the directory is synced.
"""

from __future__ import annotations

import errno
import itertools
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from cratepy import limits
from cratepy.errors import RepositoryFailed, StoreUnavailable
from cratepy.storage.io.filesystem import FileSystem, RealFileSystem
from cratepy.storage.repository.object_store import ObjectDamaged, ObjectMissing, StoredObject

#: Separates an object's name from the writer id in a temporary file name. Cleanup removes such files after a crash.
_UNFINISHED: Final = ".tmp-"
#: The errors of a network file system whose server is away.
_TEMPORARY: Final = frozenset(
    {
        errno.EAGAIN,
        errno.ECONNABORTED,
        errno.ECONNREFUSED,
        errno.ECONNRESET,
        errno.EHOSTDOWN,
        errno.EHOSTUNREACH,
        errno.ENETDOWN,
        errno.ENETUNREACH,
        errno.ENOTCONN,
        errno.ESTALE,
        errno.ETIMEDOUT,
    }
)


class DirectoryStore:
    """An object store in a local directory. ``writer`` must be unique among all stores that use the directory."""

    def __init__(self, path: Path, *, writer: str, files: FileSystem | None = None) -> None:
        self._path = path
        self._writer = writer
        #: Makes temporary names unique, because two threads may write the same object.
        self._attempts = itertools.count()
        self._files = RealFileSystem() if files is None else files

    def exists(self) -> bool:
        """Return True if the directory itself exists. Writing an object would create it."""
        return self._files.exists(self._path)

    def put(self, name: str, pieces: Iterable[bytes], size: int) -> None:
        """Store an object of ``size`` bytes atomically and durably, by writing a temporary file and renaming it."""
        target = self._path / name
        unfinished = target.with_name(f"{target.name}{_UNFINISHED}{self._writer}-{next(self._attempts)}")
        try:
            self._files.make_directory(target.parent)
            file = self._files.create(unfinished)
            try:
                written = 0
                for piece in pieces:
                    file.write(piece)
                    written += len(piece)
                assert written == size, f"{name} has {written} bytes instead of {size}"
                file.sync()
            except BaseException:
                self._files.unlink(unfinished)
                raise
            finally:
                file.close()
            self._files.rename(unfinished, target)
            self._files.sync_directory(target.parent)
        except OSError as error:
            raise _repository_error(target, error) from error

    def get(self, name: str, *, bytes_max: int) -> bytes:
        """Return a whole object. Raise ObjectMissing if absent, or ObjectDamaged if it exceeds ``bytes_max``."""
        path = self._path / name
        try:
            if self._files.size(path) > bytes_max:
                raise ObjectDamaged(f"{path} is longer than {bytes_max} bytes")
            return self._files.read(path)
        except FileNotFoundError:
            raise ObjectMissing(str(path)) from None
        except OSError as error:
            raise _repository_error(path, error) from error

    def pieces(self, name: str, size: int, *, start: int = 0) -> Iterator[bytes]:
        """Yield an object's content from ``start`` on, in chunks. Raise ObjectMissing if it does not exist.

        ``size`` is ignored; only remote stores need it.
        """
        path = self._path / name
        try:
            offset = 0
            for piece in self._files.chunks(path, limits.REPOSITORY_PIECE_BYTES):
                if offset + len(piece) > start:
                    yield piece[max(start - offset, 0) :]
                offset += len(piece)
        except FileNotFoundError:
            raise ObjectMissing(str(path)) from None
        except OSError as error:
            raise _repository_error(path, error) from error

    def read_range(self, name: str, start: int, size: int) -> bytes:
        """Return a part of an object. Raise ObjectMissing if it does not exist."""
        path = self._path / name
        try:
            if (real := self._files.real_path(path)) is None:
                return self._files.read(path)[start : start + size]
            with open(real, "rb") as file:
                file.seek(start)
                return file.read(size)
        except FileNotFoundError:
            raise ObjectMissing(str(path)) from None
        except OSError as error:
            raise _repository_error(path, error) from error

    def names(self, folder: str) -> Iterator[StoredObject]:
        """Yield the name, size and modification time of every object below a folder, recursively.

        Symbolic links to directories below the folder are not followed. A broken link is listed, with the size -1.
        """
        parents = itertools.accumulate(folder.split("/"), os.path.join)
        is_below_link = any(os.path.islink(f"{self._path}/{parent}") for parent in parents)
        waiting = [folder]
        while waiting:
            current = waiting.pop()
            for entry in self._list_entries(current):
                name = os.path.join(current, entry.name)
                try:
                    if entry.is_dir(follow_symlinks=False):
                        waiting.append(name)
                        continue
                    found = entry.stat(follow_symlinks=False)
                    size = found.st_size
                    if entry.is_symlink():
                        if os.path.isdir(entry.path):
                            continue
                        size = entry.stat().st_size if os.path.exists(entry.path) else -1
                except FileNotFoundError:
                    continue  # The file was removed concurrently.
                except OSError as error:
                    raise _repository_error(self._path / name, error) from error
                yield StoredObject(name, size, found.st_mtime, is_linked=entry.is_symlink() or is_below_link)

    def find_sizes(self, folder: str) -> dict[str, int]:
        """Return the size of each object in a folder, by its name there. It needs fewer calls than :meth:`names`.

        The folder is listed, because a network file system may answer for a deleted file from its cache.
        """
        if self._files.real_path(self._path) is not None:
            with suppress(OSError):  # For example, a link is broken.
                return {entry.name: entry.stat().st_size for entry in self._list_entries(folder)}
        return {found.name.removeprefix(f"{folder}/"): found.size for found in self.names(folder)}

    def _list_entries(self, folder: str) -> list[os.DirEntry[str]]:
        """Return the entries of a folder, or none if it does not exist."""
        try:
            with os.scandir(f"{self._path}/{folder}") as entries:
                return list(entries)
        except FileNotFoundError, NotADirectoryError:
            return []
        except OSError as error:
            raise _repository_error(self._path / folder, error) from error

    def delete(self, names: Sequence[str]) -> None:
        """Delete the objects, ignoring missing ones, and remove the folders that become empty."""
        folders = {(self._path / name).parent for name in names}
        for name in names:
            try:
                self._files.unlink(self._path / name)
            except FileNotFoundError:
                continue
            except OSError as error:
                raise _repository_error(self._path / name, error) from error
        for folder in folders:
            self._remove_empty(folder)

    def _remove_empty(self, folder: Path) -> None:
        """Remove a directory and its parents while they are empty.

        A concurrent writer either keeps one non-empty or recreates it.
        """
        while folder != self._path:
            try:
                os.rmdir(folder)
            except OSError:
                return
            folder = folder.parent


def _repository_error(path: Path, error: OSError) -> RepositoryFailed:
    kind = StoreUnavailable if error.errno in _TEMPORARY else RepositoryFailed
    return kind(f"{path}: {error.strerror or error}")
