"""Reads the files of a cold shard copy's segments from their repository, through the node's cache.

This implements :mod:`cratepy.storage.segment.sources`, which documents the methods. Reading raises ColdUnavailable.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import pyarrow as pa

from cratepy.limits import KIB
from cratepy.storage.chunks.encoding import ColumnChunk
from cratepy.storage.cold.reader import ColdFile, ColdReader, Extent
from cratepy.storage.manifest import FileEntry, Manifest, SegmentEntry
from cratepy.storage.segment.segment import META, files_of, segment_name
from cratepy.storage.segment.sources import Link, ListAhead, MeasureHead, SegmentFile, SegmentSource

#: A directory or a file of filters up to this size is fetched whole, which saves a request for each of its pages.
COLD_WHOLE_PAGES_BYTES_MAX: Final = 32 * KIB


class ColdSegments:
    """The files of one cold shard copy."""

    def __init__(self, reader: ColdReader, manifest: Manifest, repository: str, objects: Mapping[str, str]) -> None:
        """``objects`` has the name in the repository of each file of the manifest."""
        self.reader, self.repository, self._manifest, self._objects = reader, repository, manifest, objects
        #: The files from :meth:`hand_over`, by the names of the objects that they replace.
        self._replacements: dict[str, SegmentFile] = {}

    def list_files(self) -> list[ColdFile]:
        return [self._describe(name, entry) for name, entry in files_of(self._manifest)]

    def find_file(self, segment: SegmentEntry, name: str) -> ColdFile:
        """Return the file of a segment that has this name."""
        return self._describe_in(segment.number, next(file for file in segment.all_files if file.name == name))

    def open_replacements(self, local: SegmentSource) -> dict[str, SegmentFile]:
        """Open the downloaded copy of each file, for :meth:`hand_over`."""
        return {
            self._describe_in(segment.number, file).object_name: local.open(segment.number, file)
            for segment in self._manifest.segments
            for file in segment.files
        }

    def hand_over(self, replacements: Mapping[str, SegmentFile]) -> None:
        """Let the scans that are under way go on with the downloaded files, because the objects will be deleted."""
        self._replacements.update(replacements)

    def locate(self, number: int) -> str:
        return f"{segment_name(number)} of shard {self._manifest.shard} in repository [{self.repository}]"

    def open(self, number: int, file: FileEntry) -> RemoteFile:
        list_companions = self._list_uncached_metas if file.name == META else tuple
        return RemoteFile(self.reader, self._describe_in(number, file), self._replacements, list_companions)

    def check_presence(self, segment: SegmentEntry) -> None:
        """Do nothing, because only a request could tell."""

    def verify(self, number: int, file: FileEntry) -> None:
        """Do nothing, because the reader verifies whatever it fetches or finds in the cache."""

    def link(self, number: int, file: FileEntry, target: Path, on_evicted: Callable[[], None]) -> Link:
        remote, cache = self._describe_in(number, file), self.reader.cache
        linked = self.reader.link(remote, target)
        cache.watch(remote.cache_key, on_evicted)
        return Link(linked, partial(cache.touch, remote.cache_key))

    def _list_uncached_metas(self) -> list[Extent]:
        """List what opening the other segments will need, since all are opened together."""
        metas = [_to_whole_extent(self.find_file(segment, META)) for segment in self._manifest.segments]
        return [meta for meta in metas if meta.cache_key not in self.reader.cache]

    def _describe_in(self, number: int, entry: FileEntry) -> ColdFile:
        return self._describe(f"{segment_name(number)}/{entry.name}", entry)

    def _describe(self, name: str, entry: FileEntry) -> ColdFile:
        manifest = self._manifest
        return ColdFile(
            repository=self.repository,
            object_name=self._objects[name],
            size=entry.size,
            checksum=entry.checksum,
            cache_key=(manifest.cold_id, f"{manifest.shard}-{name.replace('/', '-')}-{entry.checksum:08x}"),
        )


class RemoteFile:
    """A file in a repository."""

    def __init__(
        self,
        reader: ColdReader,
        file: ColdFile,
        replacements: Mapping[str, SegmentFile],
        list_companions: Callable[[], Sequence[Extent]],
    ) -> None:
        """``list_companions`` returns what to request together with the whole file."""
        self.path = file.object_name
        self.mapped: pa.Buffer | None = None
        self.is_best_read_whole = file.size <= COLD_WHOLE_PAGES_BYTES_MAX
        self._reader, self._file = reader, file
        self._replacements, self._list_companions = replacements, list_companions
        #: The expectation of the latest scan, which lives as long as that scan's blocks.
        self._expected: weakref.WeakMethod[ListAhead] | None = None
        #: The result of :meth:`load`. It is forgotten when the file is evicted, since its map would keep the space.
        self._index: Any = None

    def read(self) -> pa.Buffer:
        if (local := self._replacements.get(self.path)) is not None:
            return local.read()
        return self._reader.read(_to_whole_extent(self._file), self._list_companions)

    def read_range(self, offset: int, size: int, checksum: int) -> pa.Buffer:
        if (local := self._replacements.get(self.path)) is not None:
            return local.read_range(offset, size, checksum)
        if not size:
            return pa.py_buffer(b"")
        return self._reader.read(Extent(self._file, offset, size, checksum), partial(self._list_ahead, offset))

    def read_head(self, measure: MeasureHead) -> pa.Buffer:
        if (local := self._replacements.get(self.path)) is not None:
            return local.read_head(measure)
        return self._reader.read_head(self._file, measure)

    def load[T](self, make: Callable[[pa.Buffer], T]) -> T:
        index: T | None = self._index
        if index is not None:
            self._reader.cache.touch(self._file.cache_key)
            return index
        if (local := self._replacements.get(self.path)) is not None:
            return local.load(make)
        index = self._index = make(self._reader.map(self._file))
        self._reader.cache.watch(self._file.cache_key, self._forget_index)
        return index

    def _forget_index(self) -> None:
        self._index = None

    def check_size(self) -> None:
        """Do nothing, because no reader has a map of this file."""

    def expect(self, list_ahead: ListAhead) -> None:
        self._expected = weakref.WeakMethod(list_ahead)

    def prefetch(self, chunk: ColumnChunk) -> None:
        if self._to_extent(chunk).cache_key not in self._reader.cache:
            self.read_range(chunk.offset, chunk.size, chunk.checksum)

    def _list_ahead(self, offset: int) -> list[Extent]:
        """Return as many of the uncached chunks that the latest scan expects as the cache has room for."""
        list_ahead = None if self._expected is None else self._expected()
        cache = self._reader.cache
        found, left = list[Extent](), cache.read_ahead_bytes_max
        for file, chunk in () if list_ahead is None else list_ahead(self, offset):
            if isinstance(file, RemoteFile) and (extent := file._to_extent(chunk)).cache_key not in cache:
                if (left := left - max(extent.size, 4 * KIB)) < 0:
                    break
                found.append(extent)
        return found

    def _to_extent(self, chunk: ColumnChunk) -> Extent:
        return Extent(self._file, chunk.offset, chunk.size, chunk.checksum)


def _to_whole_extent(file: ColdFile) -> Extent:
    return Extent(file, 0, file.size, file.checksum)
