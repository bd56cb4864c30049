"""Reads the files of segments from a shard copy's directory, through memory maps.

This implements :mod:`cratepy.storage.segment.sources`, which documents the methods. A map stays valid after a merge has
removed its file, and ends with the last array that points into it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pyarrow as pa

from cratepy.errors import ShardFailed
from cratepy.storage.chunks.encoding import ColumnChunk
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.io.hashing import checksum_of
from cratepy.storage.io.tracked_files import mark_in_use
from cratepy.storage.manifest import FileEntry, SegmentEntry
from cratepy.storage.segment.segment import segment_name
from cratepy.storage.segment.sources import Link, ListAhead, MeasureHead
from cratepy.storage.segment.stored_blocks import SegmentDamaged


class MappedSegments:
    """The segments in the directory of a shard copy. Opening a file that a merge has removed raises OSError."""

    def __init__(self, files: FileSystem, directory: Path) -> None:
        self._files, self._directory = files, directory

    def locate(self, number: int) -> str:
        return str(self._directory / segment_name(number))

    def open(self, number: int, file: FileEntry) -> MappedFile:
        path = self._to_path(number, file)
        check_size = partial(_check_size, self._files, path, file.size)
        return MappedFile(self._files.map(path), path=str(path), checksum=file.checksum, check_size=check_size)

    def check_presence(self, segment: SegmentEntry) -> None:
        for file in segment.all_files:
            path = self._to_path(segment.number, file)
            if not self._files.exists(path) or self._files.size(path) != file.size:
                raise ShardFailed(f"{path} is damaged: it is missing or not {file.size} bytes long")

    def verify(self, number: int, file: FileEntry) -> None:
        self.open(number, file).read()

    def link(self, number: int, file: FileEntry, target: Path, on_evicted: Callable[[], None]) -> Link:
        """Make a hard link, or else a copy."""
        path = self._to_path(number, file)
        link = Link(mark_in_use(self._files, path))
        if (real := self._files.real_path(path)) is not None:
            try:
                target.hardlink_to(real)
                return link
            except OSError:
                pass  # A different device, or no hard link support. The copy below reports any other problem.
        target.write_bytes(self._files.map(path))
        return link

    def _to_path(self, number: int, file: FileEntry) -> Path:
        return self._directory.joinpath(segment_name(number), file.name)


class MappedFile:
    """A file whose bytes are all in the address space."""

    __slots__ = ("_check_size", "_checksum", "_data", "_index", "is_best_read_whole", "mapped", "path")

    def __init__(
        self, data: pa.Buffer, *, path: str, checksum: int, check_size: Callable[[], None] = lambda: None
    ) -> None:
        self.path, self.is_best_read_whole = path, False
        self.mapped: pa.Buffer | None = data
        self._data, self._checksum, self._check_size = data, checksum, check_size
        self._index: Any = None

    def read(self) -> pa.Buffer:
        if checksum_of(self._data) != self._checksum:
            raise SegmentDamaged(f"{self.path} is damaged: its checksum does not match")
        return self._data

    def read_range(self, offset: int, size: int, checksum: int) -> pa.Buffer:
        self._check_size()
        if checksum_of(data := self._data.slice(offset, size)) != checksum:
            raise SegmentDamaged(f"{self.path} is damaged: the checksum of its bytes at {offset} does not match")
        return data

    def read_head(self, measure: MeasureHead) -> pa.Buffer:
        self._check_size()
        size, _ = measure(self._data)
        if size > self._data.size or not measure(head := self._data.slice(0, size))[1]:
            raise SegmentDamaged(f"{self.path} is damaged: its first bytes do not match their checksum")
        return head

    def load[T](self, make: Callable[[pa.Buffer], T]) -> T:
        index: T | None = self._index
        if index is None:
            index = self._index = make(self.read())
        return index

    def check_size(self) -> None:
        self._check_size()

    def expect(self, list_ahead: ListAhead) -> None:
        """Do nothing, because the operating system reads ahead."""

    def prefetch(self, chunk: ColumnChunk) -> None:
        """Do nothing, because the file is on this node."""


def _check_size(files: FileSystem, path: Path, written: int) -> None:
    try:
        size = files.size(path)
    except FileNotFoundError:
        return  # It was merged away, and its map stays valid.
    if size < written:
        raise SegmentDamaged(f"{path} is damaged: of {written} bytes {size} are left")
