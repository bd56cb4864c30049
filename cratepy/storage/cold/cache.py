"""Keeps what was fetched from repositories in files on the node's disk, and evicts the least recently used.

  cold-cache/<id of the partition's files>/<name>.<size>

Nothing is synced, and nothing here is trusted: readers check every entry against its checksum. A restart finds the
entries from their names alone. An entry is evicted by unlinking it, so a reader's memory map stays valid.

Room is made before a file is written, so the entries and the unfinished files never exceed the limit together. Only
an index that a query cannot do without is written although it has no room, and it is evicted at once.
"""

from __future__ import annotations

import contextlib
import itertools
import threading
import weakref
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Final

from cratepy import limits
from cratepy.storage.io.filesystem import FileSystem

#: The folder of an entry, and its name in that folder.
CacheKey = tuple[str, str]
#: A file takes a whole number of disk blocks of this size.
_BLOCK_BYTES: Final = 4 * limits.KIB


class _NoRoom(Exception):
    """Other files that are being written take all of the cache."""


class DiskCache:
    """A node's cache of cold files and of ranges of them. Thread-safe. A full or failing disk only makes it miss."""

    def __init__(self, files: FileSystem, directory: Path) -> None:
        self.files = files
        self._directory = directory
        self._lock = threading.Lock()
        self._loading = threading.Lock()
        #: The size of each entry, least recently used first.
        self._sizes: OrderedDict[CacheKey, int] = OrderedDict()
        #: What to call when an entry is evicted, because someone has linked or mapped it.
        self._watchers: dict[CacheKey, list[weakref.WeakMethod[Callable[[], None]]]] = {}
        #: The size of the files that are being written or unlinked.
        self._reserved_bytes = 0
        self._temporary_numbers = itertools.count()
        self._disk_share = limits.COLD_CACHE_BYTES
        #: The value of ``cluster.cold.cache_size``. Call :meth:`trim` after lowering it.
        self.configured_bytes = limits.COLD_CACHE_BYTES
        self.is_loaded = False
        self.size_bytes = self.evictions = 0

    @property
    def bytes_max(self) -> int:
        return min(self.configured_bytes, self._disk_share)

    def __contains__(self, key: CacheKey) -> bool:
        return key in self._sizes

    def load(self) -> None:
        """Find the entries of an earlier process, unless that was done. Call on a worker thread before any use."""
        with self._loading:
            if self.is_loaded:
                return
            with contextlib.suppress(OSError):
                self._disk_share = self.files.space(self._directory.parent)[1] // limits.COLD_CACHE_DISK_PARTS
            for folder in self._list(self._directory):
                for file_name in self._list(self._directory / folder):
                    name, _, size = file_name.rpartition(".")
                    if size.isdecimal() and (folder, name) not in self._sizes:
                        self._insert((folder, name), int(size))
                    else:
                        self.remove_file(self._directory / folder / file_name)
            self.is_loaded = True

    def find(self, key: CacheKey) -> Path | None:
        """Return the path of an entry and count it as used, or return None. It may be evicted at any moment."""
        with self._lock:
            if (size := self._sizes.get(key)) is None:
                return None
            self._sizes.move_to_end(key)
        return self._path(key, size)

    def touch(self, key: CacheKey) -> None:
        """Count an entry as used, if it exists."""
        with self._lock:
            if key in self._sizes:
                self._sizes.move_to_end(key)

    def put(self, key: CacheKey, data: bytes | memoryview) -> None:
        """Store an entry, unless the cache has no room for it or the disk refuses it."""
        if _disk_bytes(len(data)) > self.bytes_max:
            return
        with (
            contextlib.suppress(OSError, _NoRoom),
            self.writing(key, len(data), needs_room=True) as temporary,
            contextlib.closing(self.files.create(temporary)) as file,
        ):
            file.write(data)

    @contextlib.contextmanager
    def writing(self, key: CacheKey, size: int, *, needs_room: bool = False) -> Iterator[Path]:
        """Make room for an entry, and yield the path of a file that becomes it unless the block raises.

        A file that is larger than the cache evicts nothing, and is removed after the block. Raises OSError.
        """
        folder, is_kept = self._directory / key[0], _disk_bytes(size) <= self.bytes_max
        reserved = _disk_bytes(size) if is_kept else 0
        temporary, is_stored = folder / f"{next(self._temporary_numbers)}.tmp", False
        with self._lock:
            self._reserved_bytes += reserved
        try:
            if not self.trim() and needs_room:
                raise _NoRoom
            self.files.make_directory(folder, is_synced=False)
            yield temporary
            if is_kept:
                self.files.rename(temporary, self._path(key, size))
                self._insert(key, size, reserved)
                is_stored = True
        finally:
            if not is_stored:
                self.remove_file(temporary)
                with self._lock:
                    self._reserved_bytes -= reserved
        self.trim()

    def watch(self, key: CacheKey, on_evicted: Callable[[], None]) -> None:
        """Have a method called, on any thread, once the entry is no longer in the cache. Its object is not kept."""
        with self._lock:
            if key in self._sizes:
                others = (one for one in self._watchers.get(key, ()) if one() not in (None, on_evicted))
                self._watchers[key] = [*others, weakref.WeakMethod(on_evicted)]
                return
        on_evicted()

    def discard(self, key: CacheKey) -> None:
        """Remove an entry if it exists."""
        with self._lock:
            if (size := self._sizes.pop(key, None)) is None:
                return
            self.size_bytes -= _disk_bytes(size)
            self._reserved_bytes += _disk_bytes(size)
            watchers = self._watchers.pop(key, ())
        try:
            self.remove_file(self._path(key, size))
            for watcher in watchers:
                if (on_evicted := watcher()) is not None:
                    on_evicted()
        finally:
            with self._lock:
                self._reserved_bytes -= _disk_bytes(size)

    def trim(self) -> bool:
        """Evict entries until the cache is within its limits. Return False if unfinished files alone exceed them."""
        while True:
            with self._lock:
                has_room = self.size_bytes + self._reserved_bytes <= self.bytes_max
                if not self._sizes or (has_room and len(self._sizes) <= limits.COLD_CACHE_FILES_MAX):
                    return has_room
                oldest = next(iter(self._sizes))
                self.evictions += 1
            self.discard(oldest)

    def keep_only(self, is_wanted: Callable[[], Collection[str]]) -> None:
        """Remove the folders that ``is_wanted`` does not list when it is called, and trim the rest."""
        self.load()
        folders = self._list(self._directory)
        if unwanted := set(folders).difference(is_wanted()):
            with self._lock:
                keys = list(self._sizes)
            for key in keys:
                if key[0] in unwanted:
                    self.discard(key)
            for folder in sorted(unwanted):
                with contextlib.suppress(OSError):
                    self.files.remove_tree(self._directory / folder)
        self.trim()

    def remove_file(self, path: Path) -> None:
        with contextlib.suppress(OSError):
            self.files.unlink(path)

    def _insert(self, key: CacheKey, size: int, reserved_bytes: int = 0) -> None:
        with self._lock:
            self._reserved_bytes -= reserved_bytes
            self.size_bytes += _disk_bytes(size) - _disk_bytes(self._sizes.pop(key, 0))
            self._sizes[key] = size

    def _path(self, key: CacheKey, size: int) -> Path:
        return self._directory / f"{key[0]}/{key[1]}.{size}"

    def _list(self, directory: Path) -> list[str]:
        try:
            return self.files.names(directory)
        except OSError:
            return []


def _disk_bytes(size: int) -> int:
    return size + -size % _BLOCK_BYTES
