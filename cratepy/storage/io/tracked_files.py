"""Counts the deleted files that are still mapped or open, and whose space the disk therefore cannot use again.

The files in use form a tree like that of their directories. A map or an open file refers to its entry, and an entry to
its directory. All references in the other direction are weak, so an entry ends with its last user:

    array --> map --> entry "columns" --> entry "seg-3" --> ... --> root
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from weakref import WeakKeyDictionary, WeakValueDictionary

import pyarrow as pa

from cratepy.storage.io.filesystem import AppendFile, FileSystem


class DeletedFiles(NamedTuple):
    """The paths that the deleted files in use have had, in order, and the size of those files together."""

    paths: tuple[str, ...]
    size_bytes: int


class _Entry:
    """A file that is in use, or a directory above one."""

    __slots__ = ("__weakref__", "children", "parent")

    def __init__(self, parent: _Entry | None) -> None:
        self.parent = parent
        #: None for a file.
        self.children: WeakValueDictionary[str, _Entry] | None = None


class TrackedFiles:
    """A :class:`FileSystem` that passes each call on to another, real or simulated, and notes which files are in use.

    Thread-safe.
    """

    def __init__(self, files: FileSystem) -> None:
        self._files = files
        self._lock = threading.Lock()
        self._root = _Entry(None)
        #: The former path and the size of each deleted file that is in use.
        self._deleted = WeakKeyDictionary[_Entry, tuple[str, int]]()

    @property
    def has_deleted(self) -> bool:
        """Return True if any deleted file is still mapped or open."""
        return bool(self._deleted)

    def list_deleted(self) -> DeletedFiles:
        """Return the deleted files that are still mapped or open. This touches no disk."""
        with self._lock:
            deleted = sorted(self._deleted.values())
        return DeletedFiles(tuple(path for path, _ in deleted), sum(size for _, size in deleted))

    def hold(self, path: Path) -> object:
        """Return an object that marks a file as in use for as long as it lives."""
        with self._lock:
            return self._add_entry(path)

    # --- calls that begin a use ---

    def map(self, path: Path) -> pa.Buffer:
        entry, data = self.hold(path), self._files.map(path)
        # Every slice and array that points into the result keeps its base.
        return pa.foreign_buffer(data.address, data.size, base=(data, entry)) if data.size else data

    def create(self, path: Path) -> AppendFile:
        return _TrackedFile(self.hold(path), self._files.create(path))

    def append(self, path: Path, *, at: int | None = None) -> AppendFile:
        return _TrackedFile(self.hold(path), self._files.append(path, at=at))

    # --- calls that remove a name ---

    def unlink(self, path: Path) -> None:
        with self._removing(path):
            self._files.unlink(path)

    def remove_tree(self, path: Path) -> None:
        with self._removing(path):
            self._files.remove_tree(path)

    def rename(self, source: Path, target: Path) -> None:
        with self._removing(target):
            self._files.rename(source, target)
        with self._lock:
            if (entry := self._detach_entry(source)) is not None:
                entry.parent = self._add_entry(target.parent)
                _children_of(entry.parent)[target.name] = entry

    @contextlib.contextmanager
    def _removing(self, path: Path) -> Iterator[None]:
        """Count the files in use at or below a path as deleted, unless the block raises."""
        with self._lock:
            used = [file for file, _ in _list_files(self._find_entry(path), path)]
        sizes = {}
        for file in used:
            with contextlib.suppress(OSError):
                sizes[file] = self._files.size(file)
        yield
        with self._lock:
            for file, entry in _list_files(self._detach_entry(path), path):
                self._deleted[entry] = str(file), sizes.get(file, 0)

    # --- the tree, under the lock ---

    def _add_entry(self, path: Path) -> _Entry:
        entry = self._root
        for name in path.parts:
            children = _children_of(entry)
            if (child := children.get(name)) is None:
                child = children[name] = _Entry(entry)
            entry = child
        return entry

    def _find_entry(self, path: Path) -> _Entry | None:
        entry: _Entry | None = self._root
        for name in path.parts:
            if entry is None or entry.children is None:
                return None
            entry = entry.children.get(name)
        return entry

    def _detach_entry(self, path: Path) -> _Entry | None:
        parent = self._find_entry(path.parent)
        return None if parent is None else _children_of(parent).pop(path.name, None)

    # --- calls that are only passed on ---

    def read(self, path: Path) -> bytes:
        return self._files.read(path)

    def chunks(self, path: Path, size: int) -> Iterator[bytes]:
        return self._files.chunks(path, size)

    def size(self, path: Path) -> int:
        return self._files.size(path)

    def exists(self, path: Path) -> bool:
        return self._files.exists(path)

    def names(self, directory: Path) -> list[str]:
        return self._files.names(directory)

    def real_path(self, path: Path) -> Path | None:
        return self._files.real_path(path)

    def make_directory(self, path: Path, *, is_synced: bool = True) -> None:
        self._files.make_directory(path, is_synced=is_synced)

    def sync_directory(self, path: Path) -> None:
        self._files.sync_directory(path)

    def space(self, path: Path) -> tuple[int, int]:
        return self._files.space(path)

    def begin_writing(self, path: Path) -> None:
        self._files.begin_writing(path)


def mark_in_use(files: FileSystem, path: Path) -> object:
    """Return an object that marks a file as in use for as long as it lives, if the file system keeps track of that."""
    return files.hold(path) if isinstance(files, TrackedFiles) else None


class _TrackedFile:
    """An :class:`AppendFile` that is in use until it is closed."""

    __slots__ = ("_entry", "_file")

    def __init__(self, entry: object, file: AppendFile) -> None:
        self._entry, self._file = entry, file

    def write(self, data: bytes | memoryview | pa.Buffer) -> None:
        self._file.write(data)

    def sync(self) -> None:
        self._file.sync()

    def begin_sync(self) -> None:
        self._file.begin_sync()

    def reserve(self, size: int, *, is_written: bool = False) -> bool:
        return self._file.reserve(size, is_written=is_written)

    def truncate(self, size: int) -> None:
        self._file.truncate(size)

    def close(self) -> None:
        self._entry = None
        self._file.close()


def _children_of(directory: _Entry) -> WeakValueDictionary[str, _Entry]:
    if directory.children is None:
        directory.children = WeakValueDictionary()
    return directory.children


def _list_files(entry: _Entry | None, path: Path) -> list[tuple[Path, _Entry]]:
    """Return the files in use at or below the entry of a path."""
    if entry is None:
        return []
    if entry.children is None:
        return [(path, entry)]
    return [file for name, child in list(entry.children.items()) for file in _list_files(child, path / name)]
