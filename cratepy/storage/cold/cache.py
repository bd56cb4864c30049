"""Keeps what was fetched from repositories in files on the node's disk, and evicts the least recently used.

  cold-cache/<id of the partition's files>/<name>.<size>

Nothing is synced, and nothing here is trusted: readers check every entry against its checksum. A restart finds the
entries from their names alone. An entry is evicted by unlinking it, so a reader's memory map stays valid.

The cache takes at most half of the spare space, which is what would be free below the lowest watermark without it::

    |   other files   |   cache   |   left free   |   kept free by the watermarks   |
                      |<--------- spare --------->|

The other half is for the tables to grow into until the next sweep, and for the caches of other processes on the same
disk. The disk is measured before every write, and room is made first, so unfinished files count too.

What has no room is kept for a few seconds elsewhere (:mod:`cratepy.storage.cold.overflow`): ranges and small indexes
in memory, and a large index in an oversized file if the spare space allows it, or else in memory too. An index that
fits nowhere is written to the disk for one query, provided that the disk stays clear of the flood stage.
"""

from __future__ import annotations

import contextlib
import errno
import itertools
import threading
import weakref
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Final, NamedTuple

from cratepy import limits
from cratepy.resources import machine
from cratepy.storage.cold.overflow import Overflow
from cratepy.storage.cold.whole_files import DiskFile, MemoryFile, WholeFile
from cratepy.storage.io.filesystem import FileSystem, RealFileSystem

#: The cache takes at most one part in this many of its disk.
COLD_CACHE_DISK_PARTS: Final = 10
#: The memory for ranges of cold files that the disk has no room for. It is also at most one part in this many of all.
COLD_RANGES_MEMORY_BYTES_MAX: Final = 64 * limits.MIB
COLD_RANGES_MEMORY_PARTS: Final = 32
#: Indexes that the disk has no room for take at most one part in this many of the memory, and this many descriptors.
COLD_INDEXES_MEMORY_PARTS: Final = 8
COLD_MEMORY_FILES_MAX: Final = 256
#: The files in the cache of cold partitions. Each takes about 300 bytes of memory.
COLD_CACHE_FILES_MAX: Final = 250_000
#: The folder of an entry, and its name in that folder.
CacheKey = tuple[str, str]
#: A file takes a whole number of disk blocks of this size.
_BLOCK_BYTES: Final = 4 * limits.KIB
#: Even oversized files leave one part in this many of the spare space free, for the writes of other processes.
_LEFT_FREE_PARTS: Final = 8


class NoRoom(OSError):
    """A file does not fit into the place that was asked for, or no longer does."""

    def __init__(self, reason: str = "the disk has no room for it below its watermarks") -> None:
        super().__init__(errno.ENOSPC, reason)


class NewFile(NamedTuple):
    """A file that is being added to the cache. ``write`` appends to it, and raises OSError."""

    copy: WholeFile
    write: Callable[[bytes | memoryview], object]


#: Given a key and a size, adds a file to the cache unless the ``with`` block raises. Raises OSError.
Place = Callable[[CacheKey, int], AbstractContextManager[NewFile]]


class DiskCache:
    """A node's cache of cold files and of ranges of them. Thread-safe. A full or failing disk only makes it miss."""

    def __init__(self, files: FileSystem, directory: Path, *, memory_bytes: int | None = None) -> None:
        """``memory_bytes`` is the memory limit of the process, which is the machine's by default."""
        self.files = files
        self._directory = directory
        self._lock = threading.Lock()
        self._loading = threading.Lock()
        #: The size of each entry, least recently used first.
        self._sizes: OrderedDict[CacheKey, int] = OrderedDict()
        #: The entries that are whole files and in use. New entries do not evict them, because they would be back soon.
        self._in_use = Overflow[CacheKey, bool]()
        self._ranges = Overflow[CacheKey, bytes]()
        self._memory_files = Overflow[CacheKey, MemoryFile]()
        self._oversized = Overflow[CacheKey, DiskFile]()
        #: What to call when an entry is evicted, because someone has linked or mapped it.
        self._watchers: dict[CacheKey, list[weakref.WeakMethod[Callable[[], None]]]] = {}
        #: The final size of the entries that are being written or unlinked, and of the unfinished oversized files.
        self._reserved_bytes = self._reserved_oversized_bytes = 0
        #: How much of the unfinished files has been written.
        self._unfinished_bytes = 0
        #: The final size of the unfinished files in memory.
        self._reserved_memory_bytes = 0
        self._temporary_numbers = itertools.count()
        #: The size of the disk and its spare space, as last measured.
        self.disk_bytes = self._spare_bytes = 0
        memory_bytes = memory_bytes or machine.memory_bytes()
        self._small_bytes_max = min(COLD_RANGES_MEMORY_BYTES_MAX, memory_bytes // COLD_RANGES_MEMORY_PARTS)
        self._memory_files_bytes_max = memory_bytes // COLD_INDEXES_MEMORY_PARTS
        #: The value of ``cluster.cold.cache_size``. Call :meth:`trim` after lowering it.
        self.configured_bytes = limits.COLD_CACHE_BYTES
        #: Returns the bytes that each watermark keeps free on a disk of a given size. The node replaces it.
        self.list_watermarks: Callable[[int], Collection[int]] = lambda _disk_bytes: ()
        self.is_loaded = False
        self.size_bytes = self.evictions = 0

    @property
    def bytes_max(self) -> int:
        """The limit that is in force, as of the last measurement of the disk."""
        beside_oversized = self._all_files_bytes_max - self._oversized.size_bytes - self._reserved_oversized_bytes
        disk_share = self.disk_bytes // COLD_CACHE_DISK_PARTS
        return max(min(self.configured_bytes, disk_share, self._spare_bytes // 2, beside_oversized), 0)

    @property
    def _all_files_bytes_max(self) -> int:
        return self._spare_bytes - self._spare_bytes // _LEFT_FREE_PARTS

    @property
    def _ranges_bytes_max(self) -> int:
        return min(self._small_bytes_max, self.configured_bytes)

    @property
    def read_ahead_bytes_max(self) -> int:
        """How much a scan can fetch ahead without evicting it again before it is read."""
        return min(limits.COLD_READ_AHEAD_BYTES_MAX, max(self.bytes_max, self._ranges_bytes_max) // 4)

    @property
    def memory_bytes(self) -> int:
        """The memory that is counted for what has no room on the disk."""
        return self._ranges.size_bytes + self._memory_files.size_bytes

    @property
    def file_bytes(self) -> int:
        """The disk space of all files, including those that are unfinished or oversized."""
        return self.size_bytes + self._unfinished_bytes + self._oversized.size_bytes

    def __contains__(self, key: CacheKey) -> bool:
        return key in self._sizes or key in self._ranges or key in self._memory_files or key in self._oversized

    def load(self) -> None:
        """Find the entries of an earlier process, unless that was done. Call on a worker thread before any use."""
        with self._loading:
            if self.is_loaded:
                return
            for folder in self._list(self._directory):
                for file_name in self._list(self._directory / folder):
                    name, _, size = file_name.rpartition(".")
                    if size.isdecimal() and (folder, name) not in self._sizes:
                        self._insert((folder, name), int(size))
                    else:
                        self._remove_file(self._directory / folder / file_name)
            self._measure_disk()
            self.is_loaded = True

    # --- ranges ---

    def find_in_memory(self, key: CacheKey) -> bytes | None:
        """Return a range that is kept in memory, or None."""
        return self._ranges.find(key)

    def find(self, key: CacheKey) -> Path | None:
        """Return the path of an entry and count it as used, or return None. It may be evicted at any moment."""
        with self._lock:
            if (size := self._sizes.get(key)) is None:
                return None
            self._sizes.move_to_end(key)
        return self._path(key, size)

    def put(self, key: CacheKey, data: bytes) -> None:
        """Store a range on the disk. Keep it in memory if the disk has no room, or too little for one scan."""
        with contextlib.suppress(OSError), self._write_entry(key, len(data)) as new:
            new.write(data)
        if key not in self._sizes or self.bytes_max < self._ranges_bytes_max:
            self._ranges.put(key, data, _round_to_blocks(len(data)))
            self._ranges.shrink(self._ranges_bytes_max)

    # --- whole files ---

    def find_whole(self, key: CacheKey) -> WholeFile | None:
        """Return the copy of a whole file and count it as in use, or return None. It may be evicted at any moment."""
        if (path := self.find(key)) is None:
            return self._memory_files.find(key) or self._oversized.find(key)
        self.touch(key)
        return DiskFile(self.files, path)

    def touch(self, key: CacheKey) -> None:
        """Count a whole file as in use, if the cache has it."""
        with self._lock:
            if (size := self._sizes.get(key)) is not None:
                self._sizes.move_to_end(key)
                self._in_use.put(key, True, _round_to_blocks(size))
                return
        self._memory_files.find(key)
        self._oversized.find(key)

    def list_places(self, size: int) -> tuple[Place, ...]:
        """Return the places to try for a whole file, best first."""
        oversized = () if size <= self._small_bytes_max else (self._write_oversized,)
        return self._write_whole_entry, *oversized, self._write_to_memory, self._write_for_one_use

    def watch(self, key: CacheKey, on_evicted: Callable[[], None]) -> None:
        """Have a method called, on any thread, once the entry is no longer in the cache. Its object is not kept."""
        with self._lock:
            if key in self:
                others = (watcher for watcher in self._watchers.get(key, ()) if watcher() not in (None, on_evicted))
                self._watchers[key] = [*others, weakref.WeakMethod(on_evicted)]
                return
        on_evicted()

    # --- writing ---

    @contextlib.contextmanager
    def _write_whole_entry(self, key: CacheKey, size: int) -> Iterator[NewFile]:
        with self._write_entry(key, size) as new:
            yield new
        self.touch(key)

    @contextlib.contextmanager
    def _write_entry(self, key: CacheKey, size: int) -> Iterator[NewFile]:
        """Make room for an entry and write it. One that cannot fit evicts nothing."""
        reserved = _round_to_blocks(size)
        self._measure_disk()
        with self._lock:
            if self._in_use.size_bytes + self._reserved_bytes + reserved > self.bytes_max:
                raise NoRoom
            self._reserved_bytes += reserved
        temporary = self._name_temporary(key)
        try:
            with self._write_file(temporary, has_room=lambda: self._reserved_bytes <= self.bytes_max) as new:
                yield new
            self.files.rename(temporary, self._path(key, size))
        except BaseException:
            self._remove_file(temporary)
            with self._lock:
                self._reserved_bytes -= reserved
            raise
        self._insert(key, size, reserved)

    @contextlib.contextmanager
    def _write_oversized(self, key: CacheKey, size: int) -> Iterator[NewFile]:
        """Write a file beyond the configured size. It keeps its temporary name, so a restart removes it."""

        def has_room() -> bool:
            return self._reserved_oversized_bytes + self._reserved_bytes <= self._all_files_bytes_max

        reserved = _round_to_blocks(size)
        self._measure_disk()
        with self._lock:
            self._reserved_oversized_bytes += reserved
            if not has_room():
                self._reserved_oversized_bytes -= reserved
                raise NoRoom
        temporary = self._name_temporary(key)
        try:
            with self._write_file(temporary, has_room=has_room) as new:
                yield new
            self._oversized.put(key, DiskFile(self.files, temporary), reserved)
        except BaseException:
            self._remove_file(temporary)
            raise
        finally:
            with self._lock:
                self._reserved_oversized_bytes -= reserved

    @contextlib.contextmanager
    def _write_file(self, path: Path, *, has_room: Callable[[], bool]) -> Iterator[NewFile]:
        """Create a file whose space is reserved. Other files may take that space meanwhile, so each write checks."""
        written = 0

        def write(piece: bytes | memoryview) -> None:
            nonlocal written
            self.trim()
            if not has_room():
                raise NoRoom
            file.write(piece)
            written += len(piece)
            with self._lock:
                self._unfinished_bytes += len(piece)

        try:
            self.files.make_directory(path.parent, is_synced=False)
            with contextlib.closing(self.files.create(path)) as file:
                yield NewFile(DiskFile(self.files, path), write)
        finally:
            with self._lock:
                self._unfinished_bytes -= written

    @contextlib.contextmanager
    def _write_to_memory(self, key: CacheKey, size: int) -> Iterator[NewFile]:
        """Evict other files from memory to make room for this one, and write it there."""
        bytes_max = self._memory_files_bytes_max
        counted = max(size, bytes_max // COLD_MEMORY_FILES_MAX)
        with self._lock:
            if self._reserved_memory_bytes + counted > bytes_max:
                raise NoRoom
            self._reserved_memory_bytes += counted
        try:
            self._release(self._memory_files.shrink(bytes_max - self._reserved_memory_bytes))
            copy = MemoryFile()
            with contextlib.closing(RealFileSystem().create(copy.path)) as file:
                yield NewFile(copy, file.write)
            self._memory_files.put(key, copy, counted)
        finally:
            with self._lock:
                self._reserved_memory_bytes -= counted

    @contextlib.contextmanager
    def _write_for_one_use(self, key: CacheKey, size: int) -> Iterator[NewFile]:
        """Write a file that is unlinked after the block. It may take the disk half the way to the flood stage."""
        free_bytes, disk_bytes = self.files.space(self._directory.parent)
        flood_stage = min(self.list_watermarks(disk_bytes), default=0)
        free_bytes_min = (free_bytes + (flood_stage if flood_stage <= free_bytes else 0)) // 2
        if free_bytes - size < free_bytes_min:
            raise NoRoom(f"its {size} bytes fit neither into memory nor on the disk, which is nearly full")

        def has_room() -> bool:
            return self.files.space(self._directory.parent)[0] >= free_bytes_min

        temporary = self._name_temporary(key)
        try:
            with self._write_file(temporary, has_room=has_room) as new:
                yield new
        finally:
            self._remove_file(temporary)

    # --- evicting ---

    def discard(self, key: CacheKey) -> None:
        """Remove an entry, wherever it is kept."""
        self._ranges.remove(key)
        self._release(self._memory_files.remove(key))
        self._release_oversized(self._oversized.remove(key))
        self._remove_entry(key)

    def trim(self) -> None:
        """Measure the disk, and evict files until the cache is within its limits or has only unfinished ones."""
        self._measure_disk()
        self._ranges.shrink(self._ranges_bytes_max)
        self._release_oversized(self._oversized.shrink(self._all_files_bytes_max - self._reserved_oversized_bytes))
        while True:
            with self._lock:
                has_room = self.size_bytes + self._reserved_bytes <= self.bytes_max
                if not self._sizes or (has_room and len(self._sizes) <= COLD_CACHE_FILES_MAX):
                    return
                oldest = next((key for key in self._sizes if key not in self._in_use), next(iter(self._sizes)))
                self.evictions += 1
            self._remove_entry(oldest)

    def sweep(self) -> None:
        """Let go of what queries have stopped using, and trim the rest. The node calls it every ``COLD_SWEEP_S``."""
        self.load()
        self._in_use.sweep()
        self._ranges.sweep()
        self._release(self._memory_files.sweep())
        self._release_oversized(self._oversized.sweep())
        self.trim()

    def keep_only(self, is_wanted: Callable[[], Collection[str]]) -> None:
        """Remove the folders that ``is_wanted`` does not list when it is called, and trim the rest."""
        self.load()
        folders = self._list(self._directory)
        wanted = set(is_wanted())
        self._ranges.remove_where(lambda key: key[0] not in wanted)
        self._release(self._memory_files.remove_where(lambda key: key[0] not in wanted))
        self._release_oversized(self._oversized.remove_where(lambda key: key[0] not in wanted))
        if unwanted := set(folders) - wanted:
            with self._lock:
                keys = list(self._sizes)
            for key in keys:
                if key[0] in unwanted:
                    self._remove_entry(key)
            for folder in sorted(unwanted):
                with contextlib.suppress(OSError):
                    self.files.remove_tree(self._directory / folder)
        self.trim()

    def _measure_disk(self) -> None:
        """Find the spare space. A disk that cannot be measured has none."""
        bytes_before = self.file_bytes
        try:
            free_bytes, self.disk_bytes = self.files.space(self._directory.parent)
        except OSError:
            self._spare_bytes = 0
            return
        # A file that another thread adds or removes meanwhile must not count both as the cache's and as free.
        without_cache = free_bytes + min(bytes_before, self.file_bytes)
        self._spare_bytes = max(without_cache - max(self.list_watermarks(self.disk_bytes), default=0), 0)

    def _remove_entry(self, key: CacheKey) -> None:
        with self._lock:
            if (size := self._sizes.pop(key, None)) is None:
                return
            self._in_use.remove(key)
            self.size_bytes -= _round_to_blocks(size)
            self._reserved_bytes += _round_to_blocks(size)
        try:
            self._remove_file(self._path(key, size))
            self._release([key])
        finally:
            with self._lock:
                self._reserved_bytes -= _round_to_blocks(size)

    def _release_oversized(self, removed: Mapping[CacheKey, DiskFile]) -> None:
        for copy in removed.values():
            self._remove_file(copy.path)
        self._release(removed)

    def _release(self, keys: Iterable[CacheKey]) -> None:
        """Tell those who have linked or mapped these files that they are no longer in the cache."""
        for key in keys:
            with self._lock:
                watchers = self._watchers.pop(key, ())
            for watcher in watchers:
                if (on_evicted := watcher()) is not None:
                    on_evicted()

    # --- files ---

    def _insert(self, key: CacheKey, size: int, reserved_bytes: int = 0) -> None:
        with self._lock:
            self._reserved_bytes -= reserved_bytes
            self.size_bytes += _round_to_blocks(size) - _round_to_blocks(self._sizes.pop(key, 0))
            self._sizes[key] = size

    def _path(self, key: CacheKey, size: int) -> Path:
        return self._directory / f"{key[0]}/{key[1]}.{size}"

    def _name_temporary(self, key: CacheKey) -> Path:
        return self._directory / f"{key[0]}/{next(self._temporary_numbers)}.tmp"

    def _remove_file(self, path: Path) -> None:
        with contextlib.suppress(OSError):
            self.files.unlink(path)

    def _list(self, directory: Path) -> list[str]:
        try:
            return self.files.names(directory)
        except OSError:
            return []


def _round_to_blocks(size: int) -> int:
    return size + -size % _BLOCK_BYTES
