"""Writes the files of a segment. :mod:`cratepy.storage.segment.segment` and docs/architecture/formats describe the
format.

Nothing is durable before :func:`sync_segment`, except the deletes files.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy import limits
from cratepy.model.catalog.schema import DIRECTORY_SEGMENT_FORMAT, OLDEST_SEGMENT_FORMAT
from cratepy.runtime.loop_priority import give_way
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.chunks.dictionary_arrays import drop_unused_values, expand, is_dictionary, listed_values
from cratepy.storage.chunks.encoding import ColumnChunk, encode
from cratepy.storage.chunks.packed_numbers import compress
from cratepy.storage.chunks.packing import BALANCED, SMALLEST, compress_whole, find_series, is_packed, pack_chunk
from cratepy.storage.chunks.sketches import build_sketch
from cratepy.storage.chunks.statistics import value_bounds
from cratepy.storage.io.filesystem import AppendFile, FileSystem
from cratepy.storage.io.hashing import checksum_of
from cratepy.storage.manifest import FileEntry, SegmentEntry
from cratepy.storage.segment.blocks import BEST_COMPRESSION, DEFAULT_CODEC, ID, SYSTEM_TYPES, Layout
from cratepy.storage.segment.derived_chunks import find_derived_chunks
from cratepy.storage.segment.directory_writing import build_directory
from cratepy.storage.segment.filter_writing import build_filters
from cratepy.storage.segment.id_file import encode_id_file
from cratepy.storage.segment.key_scatter import hash_stored_ids, needs_id_file
from cratepy.storage.segment.mapped_segments import MappedSegments
from cratepy.storage.segment.object_storage import arrange_objects
from cratepy.storage.segment.runs import RunMeta
from cratepy.storage.segment.segment import (
    COLUMNS,
    COLUMNS_MAGIC,
    DELETES_PREFIX,
    DIRECTORY,
    FILTERS,
    HEADER,
    IDS,
    META,
    META_MAGIC,
    BlockMeta,
    Segment,
    SegmentMeta,
    segment_name,
)
from cratepy.storage.segment.stored_blocks import EncodedBlock

_CHUNK_ALIGNMENT: Final = 64
#: Small writes are buffered up to this size before a system call.
_WRITE_BYTES: Final = 256 * limits.KIB


class _ChecksummedFile:
    """A file writer that buffers small writes and tracks the size and checksum of everything written."""

    def __init__(self, file: AppendFile) -> None:
        self._file = file
        self._waiting: list[bytes] = []
        self._waiting_bytes = 0
        self.size = 0
        self._checksum = 0

    def write(self, data: bytes) -> None:
        """Buffer the data, and write the buffer to the file once it is large enough."""
        if len(data) >= _WRITE_BYTES:
            # Flush first, because joining with the buffered data would copy it.
            self.flush()
        self._waiting.append(data)
        self._waiting_bytes += len(data)
        self.size += len(data)
        if self._waiting_bytes >= _WRITE_BYTES:
            self.flush()

    def flush(self) -> None:
        """Write the buffered data to the file and add it to the checksum, without syncing."""
        if not self._waiting:
            return
        data = self._waiting[0] if len(self._waiting) == 1 else b"".join(self._waiting)
        self._waiting.clear()
        self._waiting_bytes = 0
        self._file.write(data)
        self._checksum = checksum_of(pa.py_buffer(data), self._checksum)

    def close(self) -> None:
        """Close the file without writing the buffered data."""
        self._file.close()

    def entry(self, name: str) -> FileEntry:
        """Return the file's name, size and checksum as an entry. The file must have been flushed."""
        assert not self._waiting
        return FileEntry(name, self.size, self._checksum)


def write_segment(
    files: FileSystem,
    directory: Path,
    *,
    number: int,
    schema: pa.Schema,
    batches: Iterable[pa.RecordBatch | EncodedBlock],
    layout: Layout,
    hashes: Callable[[], np.ndarray] | None = None,
    runs: Callable[[], Sequence[RunMeta]] = tuple,
    codec: str | None = None,
) -> SegmentEntry:
    """Write a segment's files without syncing them, and return its manifest entry.

    Each batch has ``schema`` and at most one block of rows. Its strings and floats may be dictionary arrays, and it may
    omit ``_id`` if that is made by the layout's recipe and ``can_derive_ids`` is True.

    ``runs`` is called after the last batch, because only then does a merge know the order of its rows. ``hashes`` gives
    the stored hash of each id, which saves computing them if the segment needs an ``ids`` file.
    ``codec`` replaces ``layout.codec``; a merge passes ``layout.merge_codec``.
    """
    is_merged, codec = codec is not None, codec or layout.codec
    target = directory / segment_name(number)
    files.remove_tree(target)  # Remove leftovers of a failed attempt with the same number.
    # A flush syncs the shard's directory before its manifest lists the segment, so a refresh need not.
    files.make_directory(target, is_synced=False)
    blocks = []
    rows = 0
    column_file = _ChecksummedFile(files.create(target / COLUMNS))
    try:
        column_file.write(HEADER.pack(COLUMNS_MAGIC, layout.segment_format, 0))
        for batch in batches:
            give_way()
            assert 0 < batch.num_rows <= limits.SEGMENT_BLOCK_ROWS
            if isinstance(batch, EncodedBlock):
                chunks, own_schema = _copy_block(column_file, batch), batch.own_schema
            else:
                arranged, block_fields = arrange_objects(batch, schema, layout, is_merged=is_merged)
                chunks = _write_block(column_file, arranged, pa.schema([*schema, *block_fields]), layout, codec)
                own_schema = block_fields.serialize().to_pybytes() if len(block_fields) else b""
                del arranged
            blocks.append(BlockMeta(batch.num_rows, chunks, own_schema))
            rows += batch.num_rows
            del batch  # A merge needs its memory for the next block, so every loop that passes it on drops it too.
        column_file.flush()
    finally:
        column_file.close()
    assert rows > 0
    meta = SegmentMeta(schema.serialize().to_pybytes(), blocks, codec, True, tuple(runs()))
    meta_file = write_file(files, target, META, _meta_file(msgspec.msgpack.encode(meta), layout, codec))
    entries = [column_file.entry(COLUMNS), meta_file]
    entry = SegmentEntry(number=number, rows=rows, files=tuple(entries), format=layout.segment_format)
    reopen = partial(Segment, meta=meta, source=MappedSegments(files, directory), cache=ColumnCache(0))
    written = reopen(entry)
    if entry.format >= DIRECTORY_SEGMENT_FORMAT:
        if parts := build_directory(written.blocks, written.runs, layout):
            entries.append(write_file(files, target, DIRECTORY, parts))
            written = reopen(msgspec.structs.replace(entry, files=tuple(entries)))
        if parts := build_filters(written, layout, is_merged=is_merged):
            entries.append(write_file(files, target, FILTERS, parts))
    if needs_id_file(written):
        ids = encode_id_file(hash_stored_ids(written) if hashes is None else hashes())
        entries.append(write_file(files, target, IDS, ids))
    return msgspec.structs.replace(entry, files=tuple(entries))


def _write_block(
    file: _ChecksummedFile, batch: pa.RecordBatch, schema: pa.Schema, layout: Layout, codec: str
) -> list[ColumnChunk]:
    """Encode and write each column of a block, and return the metadata of the column chunks."""
    derived = find_derived_chunks(batch, schema, layout)
    pack = _choose_packing(batch, layout, codec)
    chunks = []
    for field in schema:
        give_way()
        chunk, data = pack(field, *(derived.get(field.name) or _encode_column(field.name, batch.column(field.name))))
        chunk = msgspec.structs.replace(chunk, size=len(data), checksum=checksum_of(pa.py_buffer(data)))
        chunks.append(_write_chunk(file, chunk, data))
    return chunks


def _meta_file(meta: bytes, layout: Layout, codec: str) -> tuple[bytes, bytes]:
    """Return the header and the rest of ``meta``, which is compressed in a segment whose chunks may be packed."""
    if codec == DEFAULT_CODEC or layout.segment_format == OLDEST_SEGMENT_FORMAT:
        return HEADER.pack(META_MAGIC, layout.segment_format, 0), meta
    return HEADER.pack(META_MAGIC, layout.segment_format, len(meta)), bytes(compress(meta, BALANCED.zstd))


def _choose_packing(
    batch: pa.RecordBatch, layout: Layout, codec: str
) -> Callable[[pa.Field, ColumnChunk, bytes], tuple[ColumnChunk, bytes]]:
    """Return the function that gives each encoded chunk of a block the form in which the codec stores it."""
    if codec == DEFAULT_CODEC:
        return lambda _field, chunk, data: (chunk, data)
    if layout.segment_format == OLDEST_SEGMENT_FORMAT:
        # Ids are read one at a time, and a single frame would have to be decompressed as a whole.
        return lambda field, chunk, data: (chunk, data) if field.name == ID else compress_whole(chunk, data)
    names, effort = batch.schema.names, SMALLEST if codec == BEST_COMPRESSION else BALANCED
    series = None
    if effort.analyzes(batch.num_rows):
        series = find_series(batch.column(source) for source in layout.sort_sources if source in names)
    return lambda field, chunk, data: pack_chunk(
        chunk, data, rows=batch.num_rows, storage_type=field.type, series=series, effort=effort
    )


def _encode_column(name: str, array: pa.Array) -> tuple[ColumnChunk, bytes]:
    """Encode the values of a column, and return the chunk's metadata with its statistics and its bytes."""
    if is_dictionary(array):
        array = expand(array) if name == ID else drop_unused_values(array)
    # Ids are looked up by hash. Their min/max would take a seventh of a merge's time and rarely skip a block.
    minimum, maximum = (None, None) if name == ID else value_bounds(listed_values(array))
    chunk, data = encode(array, minimum, maximum, is_id=name == ID)
    sketch = b"" if name in SYSTEM_TYPES else build_sketch(array, chunk, data)
    return msgspec.structs.replace(chunk, sketch=sketch), data


def _copy_block(file: _ChecksummedFile, block: EncodedBlock) -> list[ColumnChunk]:
    """Write an already encoded block unchanged, and return the metadata of its column chunks."""
    return [_write_chunk(file, chunk, data.to_pybytes()) for chunk, data in block.chunks]


def _write_chunk(file: _ChecksummedFile, chunk: ColumnChunk, data: bytes) -> ColumnChunk:
    """Write a column chunk's bytes at the next offset, aligned unless they are packed, and return its metadata."""
    if data and not is_packed(chunk, data):
        file.write(bytes(-file.size % _CHUNK_ALIGNMENT))
    offset = file.size
    file.write(data)
    return msgspec.structs.replace(chunk, offset=offset)


def write_file(files: FileSystem, directory: Path, name: str, parts: Iterable[bytes]) -> FileEntry:
    """Create a file from byte strings without syncing it, and return its manifest entry."""
    file = _ChecksummedFile(files.create(directory / name))
    try:
        for part in parts:
            file.write(part)
        file.flush()
    finally:
        file.close()
    return file.entry(name)


def write_deletes(files: FileSystem, directory: Path, *, number: int, generation: int, deletes: BitMap) -> FileEntry:
    """Write and sync one generation of a segment's deletes file. The caller syncs the directory."""
    target = directory / segment_name(number)
    name = f"{DELETES_PREFIX}{generation}"
    entry = write_file(files, target, name, (deletes.serialize(),))
    sync_file(files, target / name)
    return entry


def sync_file(files: FileSystem, path: Path) -> None:
    file = files.append(path)
    try:
        file.sync()
    finally:
        file.close()


def sync_segment(files: FileSystem, directory: Path, entry: SegmentEntry) -> None:
    """Make a segment's files durable. The caller syncs ``directory`` itself."""
    target = directory / segment_name(entry.number)
    for file in entry.files:
        sync_file(files, target / file.name)
    files.sync_directory(target)
