"""Simulates a disk that can lose power or fail at any call of the FileSystem interface.

:meth:`Image.settled` computes what may remain after a power cut. The model is the weakest disk that the design allows:
- A file's bytes are durable once ``sync`` has returned. Each 512-byte sector written, truncated or preallocated since
  then may be in *any* state it has had since, regardless of write order. The size is any size the file has had since.
- A sector within the file's size that was never written holds zeros or data from a removed file.
- A name is durable after ``sync_directory`` of its directory. Of the later changes, a prefix or any subset survives. A
  rename is one change.
- A failed ``sync`` leaves the pages clean but unwritten, so a later ``sync`` succeeds and proves nothing ("fsyncgate").

All values inside the dictionaries are immutable. An image of the disk therefore costs only a few microseconds, and a
workload that ran once can be cut at each of its calls in any number of ways.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa

from cratepy.storage.io.filesystem import SyncFailed

SECTOR: Final = 512
#: The inode number that marks a directory.
DIRECTORY: Final = -1
#: The number of removed file contents that are kept, to reappear in unwritten sectors.
_STALE_MAX: Final = 12

#: The power-cut variants tried at every crash point. Higher numbers select random variants.
ALL_LOST, ALL_KEPT, NAMES_KEPT, FILES_KEPT = range(4)
FIRST_DRAWN: Final = 4
#: The variant in which only the process dies and the page cache survives.
KILLED: Final = 99


class Change(NamedTuple):
    """An unsynced change of a file: bytes written at an offset, or a new size if ``data`` is None."""

    offset: int
    data: bytes | None


class Content(NamedTuple):
    """A file's cached contents, its durable contents, and the changes since the last sync."""

    cache: bytes
    durable: bytes
    pending: tuple[Change, ...]
    #: True after a failed sync: the cached contents will never become durable.
    is_diverged: bool = False


class Rename(NamedTuple):
    """An atomic change of names, each mapping a path to an inode, or to None if the name is removed."""

    directories: tuple[str, ...]
    names: tuple[tuple[str, int | None], ...]


_EMPTY: Final = Content(b"", b"", ())


def _applied(content: bytes, change: Change) -> bytes:
    offset, data = change
    if data is None:
        return content[:offset] if offset <= len(content) else content + bytes(offset - len(content))
    if offset > len(content):
        content += bytes(offset - len(content))
    if offset == len(content):
        return content + data
    return b"".join((content[:offset], data, content[offset + len(data) :]))


@dataclass(frozen=True, slots=True)
class Image:
    """An immutable snapshot of the disk."""

    names: dict[str, int]
    durable_names: dict[str, int]
    changes: tuple[Rename, ...]
    contents: dict[int, Content]
    stale: tuple[bytes, ...]
    next_inode: int

    @property
    def is_settled(self) -> bool:
        """Return True if a power cut would lose nothing."""
        return not self.changes and not any(content.pending for content in self.contents.values())

    def settled(self, variant: int, chance: random.Random) -> Image:
        """Return the disk as it is after a power cut.

        The result is determined by the variant and the random generator.
        """
        if variant == KILLED:
            return self
        names = dict(self.durable_names)
        for change in self._surviving(variant, chance):
            _apply(names, change)
        names = {path: inode for path, inode in names.items() if _is_reachable(names, path)}
        contents = {}
        for inode in names.values():
            if inode != DIRECTORY:
                content = self.contents[inode]
                left = content.durable if not content.pending else self._surviving_bytes(content, variant, chance)
                contents[inode] = Content(left, left, ())
        return Image(names, names, (), contents, self.stale, self.next_inode)

    def fingerprint(self) -> int:
        """Return a hash of the disk's contents, valid within one process and only for an image after a power cut."""
        return hash(tuple((path, inode >= 0 and self.contents[inode].cache) for path, inode in self.names.items()))

    def _surviving(self, variant: int, chance: random.Random) -> Iterator[Rename]:
        if variant in (ALL_KEPT, NAMES_KEPT):
            yield from self.changes
        if variant < FIRST_DRAWN:
            return
        policies: dict[str, int] = {}
        for change in self.changes:
            # The number of changes that survive in order, or -1 if each survives independently.
            directory = change.directories[-1]
            if directory not in policies:
                policies[directory] = chance.choice((-1, chance.randrange(len(self.changes) + 1), len(self.changes)))
            left = policies[directory]
            if left < 0:
                if chance.random() < 0.5:
                    yield change
            elif left:
                policies[directory] = left - 1
                yield change

    def _surviving_bytes(self, content: Content, variant: int, chance: random.Random) -> bytes:
        if variant in (ALL_LOST, NAMES_KEPT):
            return content.durable
        versions = [content.durable]
        for change in content.pending:
            versions.append(_applied(versions[-1], change))
        if variant in (ALL_KEPT, FILES_KEPT):
            return versions[-1]
        policy = chance.randrange(8)
        if policy < 2:
            # A disk that preserves write order: the file as it was at some moment since the sync.
            return versions[chance.randrange(len(versions))]
        size = len(versions[-1]) if policy != 5 else len(chance.choice(versions))
        sectors = (size + SECTOR - 1) // SECTOR
        touched = _touched(content.pending, sectors, len(content.durable))
        if policy == 2 and touched:
            # Everything but one sector.
            lost = chance.choice(touched)
            picks = {sector: (0 if sector == lost else -1) for sector in touched}
        elif policy == 3 and touched:
            # Only one sector.
            kept = chance.choice(touched)
            picks = {sector: (-1 if sector == kept else 0) for sector in touched}
        elif policy >= 6 and touched:
            # Everything up to some sector, followed by the previous contents of that space.
            end = chance.choice(touched)
            picks = {sector: (-1 if sector < end else 0) for sector in touched}
        else:
            picks = {sector: chance.randrange(len(versions)) for sector in touched}
        # The worst case is stale data from a file of the same kind.
        alike = [old for old in self.stale if old[:8] == content.cache[:8]] or self.stale
        filler = chance.choice(alike) if alike and (policy >= 6 or chance.random() < 0.5) else b""
        parts = []
        for sector in range(sectors):
            start = sector * SECTOR
            part = versions[picks.get(sector, -1)][start : start + SECTOR]
            if len(part) < SECTOR:
                old = filler[start + len(part) : start + SECTOR] if not part else b""
                part = part + old + bytes(SECTOR - len(part) - len(old))
            parts.append(part)
        return b"".join(parts)[:size]


def _touched(pending: tuple[Change, ...], sectors: int, durable_size: int) -> list[int]:
    """Return the sectors that pending changes touch, in ascending order."""
    found: set[int] = set()
    for offset, data in pending:
        if data is None:
            found.update(range(min(offset, durable_size) // SECTOR, sectors))
        elif data:
            found.update(range(offset // SECTOR, (offset + len(data) - 1) // SECTOR + 1))
    return sorted(sector for sector in found if sector < sectors)


def parent(path: str) -> str:
    return path.rpartition("/")[0] or "/"


def _apply(names: dict[str, int], change: Rename) -> None:
    for path, inode in change.names:
        if inode is not None:
            names[path] = inode
        elif names.pop(path, None) == DIRECTORY:
            # The directory's contents disappear with it, even if the path is reused later.
            for inner in [name for name in names if name.startswith(f"{path}/")]:
                del names[inner]


def _is_reachable(names: dict[str, int], path: str) -> bool:
    above = parent(path)
    return above == "/" or (above in names and _is_reachable(names, above))


#: Called before each disk call with its name and path. It may raise OSError to make the call fail.
Watcher = Callable[[str, str], None]


@dataclass(slots=True)
class Faults:
    """Steps that the disk skips or reorders: deliberate bugs that show that the simulation detects them (see
    ``mutants``).
    """

    skipped_syncs: tuple[str, ...] = ()
    #: For a file whose path contains one of these, a sync covers only the first sector written.
    short_syncs: tuple[str, ...] = ()
    skips_directory_syncs: bool = False
    skips_truncate: bool = False
    ignores_sync_errors: bool = False
    ignores_write_errors: bool = False
    rename_is_two_steps: bool = False
    #: Segment syncs take effect only after the next rename.
    delays_segment_syncs: bool = False
    #: Older translogs are removed as soon as a new manifest is started.
    unlinks_translogs_early: bool = False
    #: Names that ``sync_directory`` does not make durable.
    forgotten_names: tuple[str, ...] = ()
    delayed: list[int] = field(default_factory=list)

    def copy(self) -> Faults:
        return replace(self, delayed=list(self.delayed))


class SimulatedFile:
    """An open file with its own write position, like ``AppendFile``."""

    __slots__ = ("_disk", "_end", "_inode", "_path")

    def __init__(self, disk: SimulatedDisk, path: str, inode: int, end: int) -> None:
        self._disk = disk
        self._path = path
        self._inode = inode
        self._end = end

    def write(self, data: bytes | memoryview | pa.Buffer) -> None:
        written = bytes(data)
        try:
            self._disk.watch("write", self._path)
        except OSError:
            # A full disk accepts the first half and fails on the rest.
            half = written[: len(written) // 2]
            if half:
                self._disk.change(self._inode, Change(self._end, half))
                self._end += len(half)
            if self._disk.faults.ignores_write_errors:
                self._end += len(written) - len(half)
                return
            raise
        if written:
            self._disk.change(self._inode, Change(self._end, written))
            self._end += len(written)

    def sync(self) -> None:
        try:
            self._disk.watch("sync", self._path)
        except OSError as error:
            self._disk.forget_pages(self._inode)
            if self._disk.faults.ignores_sync_errors:
                return
            raise SyncFailed(error.errno, error.strerror, self._path) from error
        self._disk.sync_file(self._path, self._inode)

    def begin_sync(self) -> None:
        """Do nothing: unsynced data may reach the disk at any time anyway."""

    def reserve(self, size: int, *, is_written: bool = False) -> bool:
        try:
            self._disk.watch("reserve", self._path)
        except OSError as error:
            if error.errno == 28:
                return False
            raise
        if size > len(self._disk.contents[self._inode].cache):
            self._disk.change(self._inode, Change(size, None))
        return True

    def truncate(self, size: int) -> None:
        self._disk.watch("truncate", self._path)
        if not self._disk.faults.skips_truncate:
            self._end = size
            self._disk.change(self._inode, Change(size, None))

    def close(self) -> None:
        pass


class SimulatedDisk:
    """The simulated FileSystem. ``watch`` runs before every call, and taking an ``image`` is cheap."""

    def __init__(self, image: Image | None = None, *, faults: Faults | None = None) -> None:
        if image is None:
            # The node's directory already exists.
            image = Image({"/d": DIRECTORY}, {"/d": DIRECTORY}, (), {}, (), 0)
        self.contents = dict(image.contents)
        self._names = dict(image.names)
        self._durable_names = dict(image.durable_names)
        self._changes = image.changes
        self._stale = image.stale
        self._next_inode = image.next_inode
        self.faults = Faults() if faults is None else faults
        self.watcher: Watcher | None = None

    def image(self) -> Image:
        return Image(
            dict(self._names),
            dict(self._durable_names),
            self._changes,
            dict(self.contents),
            self._stale,
            self._next_inode,
        )

    def watch(self, call: str, path: str) -> None:
        if self.watcher is not None:
            self.watcher(call, path)

    # --- files -------------------------------------------------------------------------------------------------------

    def change(self, inode: int, change: Change) -> None:
        cache, durable, pending, is_diverged = self.contents[inode]
        if change.data is None and change.offset < len(cache):
            self._remember(cache)
        self.contents[inode] = Content(_applied(cache, change), durable, (*pending, change), is_diverged)

    def sync_file(self, path: str, inode: int) -> None:
        faults = self.faults
        if any(part in path for part in faults.skipped_syncs):
            return
        if faults.delays_segment_syncs and "/seg-" in path:
            faults.delayed.append(inode)
            return
        content = self.contents[inode]
        if not content.pending:
            return
        if any(part in path for part in faults.short_syncs):
            first = next((c for c in content.pending if c.data), None)
            if first is not None and first.data is not None:
                kept = Change(first.offset, first.data[:SECTOR])
                rest = tuple(c for c in content.pending if c is not first)
                rest = (Change(first.offset, first.data), *rest)
                self.contents[inode] = content._replace(durable=_applied(content.durable, kept), pending=rest)
            return
        if content.is_diverged:
            durable = content.durable
            for change in content.pending:
                durable = _applied(durable, change)
        else:
            durable = content.cache
        self.contents[inode] = Content(content.cache, durable, (), content.is_diverged)

    def forget_pages(self, inode: int) -> None:
        content = self.contents[inode]
        if content.pending:
            self.contents[inode] = Content(content.cache, content.durable, (), is_diverged=True)

    def _remember(self, content: bytes) -> None:
        if content:
            self._stale = (*self._stale[1 - _STALE_MAX :], content)

    # --- names -------------------------------------------------------------------------------------------------------

    def _record(self, *names: tuple[str, int | None]) -> None:
        for path, inode in names:
            before = self._names.get(path)
            if inode is None:
                del self._names[path]
            else:
                self._names[path] = inode
            if before is not None and before != DIRECTORY and before not in self._names.values():
                self._remember(self.contents[before].cache)
        directories = tuple(sorted({parent(path) for path, _ in names}))
        self._changes = (*self._changes, Rename(directories, names))

    def _inode(self, path: Path) -> int:
        inode = self._names.get(str(path), DIRECTORY)
        if inode == DIRECTORY:
            raise FileNotFoundError(2, "No such file", str(path))
        return inode

    # --- FileSystem ---

    def create(self, path: Path) -> SimulatedFile:
        self.watch("create", str(path))
        if str(path.parent) not in self._names:
            raise FileNotFoundError(2, "No such directory", str(path.parent))
        if self.faults.unlinks_translogs_early and path.name == "manifest.tmp":
            logs = [name for name in self._names if "/translog-" in name]
            for name in sorted(logs, key=lambda name: int(name.rpartition("-")[2]))[:-1]:
                self._record((name, None))
        inode = self._next_inode
        self._next_inode += 1
        self.contents[inode] = _EMPTY
        self._record((str(path), inode))
        return SimulatedFile(self, str(path), inode, 0)

    def append(self, path: Path, *, at: int | None = None) -> SimulatedFile:
        self.watch("append", str(path))
        inode = self._inode(path)
        return SimulatedFile(self, str(path), inode, len(self.contents[inode].cache) if at is None else at)

    def read(self, path: Path) -> bytes:
        self.watch("read", str(path))
        return self.contents[self._inode(path)].cache

    def map(self, path: Path) -> pa.Buffer:
        self.watch("map", str(path))
        return pa.py_buffer(self.contents[self._inode(path)].cache)

    def chunks(self, path: Path, size: int) -> Iterator[bytes]:
        data = self.read(path)
        return (data[first : first + size] for first in range(0, len(data), size))

    def size(self, path: Path) -> int:
        return len(self.contents[self._inode(path)].cache)

    def exists(self, path: Path) -> bool:
        return str(path) in self._names

    def names(self, directory: Path) -> list[str]:
        self.watch("names", str(directory))
        prefix = f"{directory}/"
        start = len(prefix)
        inner = [path[start:] for path in self._names if path.startswith(prefix)]
        return sorted(name for name in inner if "/" not in name)

    def real_path(self, path: Path) -> Path | None:
        return None

    def make_directory(self, path: Path, *, is_synced: bool = True) -> None:
        missing: list[Path] = []
        while path != Path("/") and str(path) not in self._names:
            missing.append(path)
            path = path.parent
        for directory in reversed(missing):
            self.watch("make_directory", str(directory))
            self._record((str(directory), DIRECTORY))
            if is_synced:
                self.sync_directory(directory.parent)

    def sync_directory(self, path: Path) -> None:
        try:
            self.watch("sync_directory", str(path))
        except OSError as error:
            raise SyncFailed(error.errno, error.strerror, str(path)) from error
        if self.faults.skips_directory_syncs:
            return
        directory = str(path)
        kept = []
        for change in self._changes:
            forgotten = any(part in name for part in self.faults.forgotten_names for name, _ in change.names)
            if directory not in change.directories or forgotten:
                kept.append(change)
                continue
            _apply(self._durable_names, change)
        self._changes = tuple(kept)

    def space(self, path: Path) -> tuple[int, int]:
        return 1 << 60, 1 << 60

    def begin_writing(self, path: Path) -> None:
        """Do nothing: starting write-back guarantees nothing about what survives."""

    def rename(self, source: Path, target: Path) -> None:
        self.watch("rename", str(target))
        if self._names.get(str(source)) == DIRECTORY:
            self._rename_directory(str(source), str(target))
            return
        inode = self._inode(source)
        if self.faults.rename_is_two_steps:
            if str(target) in self._names:
                self.unlink(target)
            self.watch("rename", str(target))
        self._record((str(target), inode), (str(source), None))
        delayed, self.faults.delayed = self.faults.delayed, []
        for waiting in delayed:
            self.watch("late sync", "a file of a segment")
            if waiting in self.contents:
                self.contents[waiting] = Content(self.contents[waiting].cache, self.contents[waiting].cache, ())

    def _rename_directory(self, source: str, target: str) -> None:
        """Rename a directory atomically.

        Its durable entries move with it, and its pending changes stay pending under the new path.
        """

        def moved(path: str) -> str:
            return target + path[len(source) :] if path == source or path.startswith(f"{source}/") else path

        changes = [
            Rename(tuple(map(moved, change.directories)), tuple((moved(path), inode) for path, inode in change.names))
            for change in self._changes
        ]
        durable = {path: inode for path, inode in self._durable_names.items() if moved(path) != path}
        names = ((source, None), (target, DIRECTORY), *((moved(path), inode) for path, inode in durable.items()))
        first = next((at for at, (old, new) in enumerate(zip(self._changes, changes, strict=True)) if old != new), None)
        changes.insert(
            len(changes) if first is None else first, Rename(tuple(sorted({parent(source), parent(target)})), names)
        )
        self._changes = tuple(changes)
        self._names = {moved(path): inode for path, inode in self._names.items()}

    def unlink(self, path: Path) -> None:
        self.watch("unlink", str(path))
        self._inode(path)
        self._record((str(path), None))

    def remove_tree(self, path: Path) -> None:
        if str(path) not in self._names:
            return
        for name in self.names(path):
            inner = path / name
            if self._names[str(inner)] == DIRECTORY:
                self.remove_tree(inner)
            else:
                self.unlink(inner)
        self.watch("remove_directory", str(path))
        self._record((str(path), None))
        # Pending changes inside the removed directory no longer matter.
        inside = f"{path}/"
        self._changes = tuple(c for c in self._changes if not all(name.startswith(inside) for name, _ in c.names))
