"""Opens the segments of a cold shard copy, whose files are in a repository.

Opening fetches only ``meta`` and the deleted rows. Column chunks and pages are fetched as ranges when they are read.
The ``ids`` file, a vector index and the files of a text index are fetched whole, by the first query that needs them.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import msgspec
import pyarrow as pa
from pyroaring import BitMap

from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.chunks.encoding import ColumnChunk
from cratepy.storage.chunks.packed_numbers import decompress
from cratepy.storage.cold.mapped_index import MappedIndex
from cratepy.storage.cold.read_ahead import ColdColumns
from cratepy.storage.cold.reader import ColdFile, ColdReader, Extent
from cratepy.storage.manifest import FileEntry, Manifest, SegmentEntry
from cratepy.storage.segment.directory_pages import ColdPageFile
from cratepy.storage.segment.id_file import LazyIdFile
from cratepy.storage.segment.segment import (
    COLUMNS,
    DELETES_PREFIX,
    DIRECTORY,
    FILTERS,
    HEADER,
    IDS,
    META,
    VECTORS_PREFIX,
    LiveSegment,
    Segment,
    check_format,
    decode_meta,
    files_of,
    segment_name,
)

replace = msgspec.structs.replace


class ColdSegments:
    """The files of one cold shard copy. Thread-safe. Reading them raises ColdUnavailable."""

    def __init__(self, reader: ColdReader, manifest: Manifest, repository: str, objects: Mapping[str, str]) -> None:
        """``objects`` has the name in the repository of each file of the manifest."""
        self.reader, self.repository, self._manifest, self._objects = reader, repository, manifest, objects
        #: What the last scrub has found wrong with the files in the repository.
        self.problem = ""

    def list_files(self) -> list[ColdFile]:
        return [self._describe(name, entry) for name, entry in files_of(self._manifest)]

    def find_file(self, segment: SegmentEntry, name: str) -> ColdFile:
        """Return the file of a segment that has this name."""
        entry = next(one for one in segment.all_files if one.name == name)
        return self._describe(f"{segment_name(segment.number)}/{name}", entry)

    def read_file(self, segment: SegmentEntry, name: str) -> pa.Buffer:
        """Return a small file of a segment."""
        return self.reader.read(self._whole(segment, name))

    def open_all(self, cache: ColumnCache) -> tuple[LiveSegment, ...]:
        """Open the segments, each with its deleted rows. Raises ShardFailed for an unknown format."""
        metas = [self._whole(entry, META) for entry in self._manifest.segments]
        opened = []
        for entry, meta in zip(self._manifest.segments, metas, strict=True):
            encoded = self.reader.read(meta, lambda: [one for one in metas if one.cache_key not in self.reader.cache])
            deletes, generation = None, 0
            if entry.deletes is not None:
                deletes = BitMap.deserialize(self.read_file(entry, entry.deletes.name).to_pybytes())
                generation = int(entry.deletes.name.removeprefix(DELETES_PREFIX))
            opened.append(LiveSegment(self._open(entry, encoded, cache), deletes, generation))
        return tuple(opened)

    def _open(self, entry: SegmentEntry, encoded: pa.Buffer, cache: ColumnCache) -> Segment:
        columns = self.find_file(entry, COLUMNS)
        path = Path(columns.object_name).parent
        check_format(entry, path)
        stored = memoryview(encoded).cast("B")[HEADER.size :]
        meta = decode_meta(decompress(stored, HEADER.unpack_from(encoded)[2] or len(stored)))
        plain = frozenset(one.offset for block in meta.blocks for one in block.pieces if one.size and not one.raw_size)
        blocks = [replace(block, pieces=list(map(_as_cached, block.pieces))) for block in meta.blocks]
        segment = Segment(
            entry,
            replace(meta, blocks=blocks),
            columns=pa.py_buffer(b""),
            ids=None,
            directory=None,
            path=path,
            files=self.reader.cache.files,
            cache=cache,
            cold=ColdColumns(self.reader, columns, plain),
        )
        for one in entry.files:
            file = self.find_file(entry, one.name)
            if one.name in (DIRECTORY, FILTERS):
                segment.attach_pages(one.name, ColdPageFile(self.reader, file, cache=cache.indexes, key=segment.key))
            elif one.name == IDS:
                segment.id_file = LazyIdFile(MappedIndex(self.reader, file), entry.rows)
            elif one.name.startswith(VECTORS_PREFIX):
                segment.vector_files[one.name.removeprefix(VECTORS_PREFIX)] = one, MappedIndex(self.reader, file)
        return segment

    def _whole(self, segment: SegmentEntry, name: str) -> Extent:
        file = self.find_file(segment, name)
        return Extent(file, 0, file.size, file.checksum)

    def _describe(self, name: str, entry: FileEntry) -> ColdFile:
        manifest = self._manifest
        return ColdFile(
            repository=self.repository,
            object_name=self._objects[name],
            size=entry.size,
            checksum=entry.checksum,
            cache_key=(manifest.cold_id, f"{manifest.shard}-{name.replace('/', '-')}-{entry.checksum:08x}"),
        )


def _as_cached(chunk: ColumnChunk) -> ColumnChunk:
    """Give a chunk that is not packed a ``raw_size``, because like a packed one it is in memory only while cached."""
    if chunk.raw_size:
        return chunk
    return replace(chunk, raw_size=chunk.size) if chunk.size else replace(chunk, offset=0)
