"""Keeps what was fetched from repositories in files on the node's disk, and evicts the least recently used.

  cold-cache/<id of the partition's files>/<name>.<size>

Nothing is synced, and nothing here is trusted: readers check every entry against its checksum. A restart finds the
entries from their names alone. An entry is evicted by unlinking it, so a reader's memory map stays valid.
"""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections import OrderedDict
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final

from cratepy import limits
from cratepy.storage.io.filesystem import FileSystem

#: The folder of an entry, and its name in that folder.
CacheKey = tuple[str, str]
#: A file takes a whole number of disk blocks of this size.
_BLOCK_BYTES: Final = 4 * limits.KIB


class DiskCache:
    """A node's cache of cold files and of ranges of them. Thread-safe. A full or failing disk only makes it miss."""

    def __init__(self, files: FileSystem, directory: Path) -> None:
        self.files = files
        self._directory = directory
        self._lock = threading.Lock()
        self._loading = threading.Lock()
        #: The size of each entry, least recently used first.
        self._sizes: OrderedDict[CacheKey, int] = OrderedDict()
        #: What to call when an entry is evicted, because someone holds a hard link to it.
        self._watchers: dict[CacheKey, Callable[[], None]] = {}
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

    def put(self, key: CacheKey, data: bytes | memoryview) -> None:
        """Store an entry, unless it is larger than the cache or the disk refuses it."""
        if _disk_bytes(len(data)) > self.bytes_max:
            return
        temporary = None
        try:
            temporary = self.make_temporary(key)
            with contextlib.closing(self.files.create(temporary)) as file:
                file.write(data)
            self.adopt(key, temporary, len(data))
        except OSError:
            if temporary is not None:
                self.remove_file(temporary)

    def make_temporary(self, key: CacheKey) -> Path:
        """Return an unused path at which an entry can be written before :meth:`adopt`. Raises OSError."""
        self.files.make_directory(self._directory / key[0], is_synced=False)
        return self._directory / key[0] / f"{next(self._temporary_numbers)}.tmp"

    def adopt(self, key: CacheKey, temporary: Path, size: int) -> None:
        """Turn a complete temporary file into an entry, which is evicted at once if it is too large. Raises OSError."""
        self.files.rename(temporary, self._path(key, size))
        self._insert(key, size)
        if _disk_bytes(size) > self.bytes_max:
            self.discard(key)
        self.trim()

    def watch(self, key: CacheKey, on_evicted: Callable[[], None]) -> None:
        """Have ``on_evicted`` called, on any thread, once the entry is no longer in the cache."""
        with self._lock:
            if key in self._sizes:
                self._watchers[key] = on_evicted
                return
        on_evicted()

    def discard(self, key: CacheKey) -> None:
        """Remove an entry if it exists."""
        with self._lock:
            if (size := self._sizes.pop(key, None)) is None:
                return
            self.size_bytes -= _disk_bytes(size)
            on_evicted = self._watchers.pop(key, None)
        self.remove_file(self._path(key, size))
        if on_evicted is not None:
            on_evicted()

    def trim(self) -> None:
        """Evict entries until the cache is within its limits."""
        while True:
            with self._lock:
                if self.size_bytes <= self.bytes_max and len(self._sizes) <= limits.COLD_CACHE_FILES_MAX:
                    return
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

    def _insert(self, key: CacheKey, size: int) -> None:
        with self._lock:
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
