"""Opens and reads segments. A segment is a set of immutable rows in a directory that is written once.

  columns        magic (8) | format (u32) | zero (u32) | column chunks, each of which is one column of one block,
                 encoded, and either packed or aligned to 64 bytes
  meta           magic (8) | format (u32) | size before compression, or zero (u32) | msgpack: column names and types,
                 rows per block, and each chunk's offset, checksum, encoding, min/max and NULL count
  ids            magic (8) | rows (u64) | sorted 32-bit hashes of ``_id`` | the row of each hash (u32); in format 3,
                 only if the bounds of the key columns cannot find rows
  directory      from format 4 on, the series of a sorted segment and where their rows are, if its rows form series
  filters        from format 4 on, the blocks in which each value of a column may be, if a column has such a filter
  vectors-<col>  the index of a vector column, if there is one
  index-<s>-<n>  the sorted index with the signature s. Such files may be added and removed while the segment lives.
  deletes-<gen>  roaring bitmap of deleted rows; written by a flush, and only the newest is valid

Other components, such as the text index, are further files in the manifest entry. A segment does not know which rows
are deleted; that changes, and each reader holds its own version.

All files are read through a :class:`~cratepy.storage.segment.sources.SegmentSource`. Opening reads ``meta`` and the
deletes. Of mapped files, it also checks all sizes and the checksum of ``ids``. The checksum of a column chunk, or of a
page of the directory or the filters, is checked when it is first read.
"""

from __future__ import annotations

import bisect
import operator
import re
import struct
from array import array
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy.errors import ShardFailed
from cratepy.model.catalog.schema import NEWEST_SEGMENT_FORMAT, OLDEST_SEGMENT_FORMAT
from cratepy.storage.chunks.column_cache import ColumnCache, SegmentKey
from cratepy.storage.chunks.encoding import ColumnChunk
from cratepy.storage.chunks.numeric_take import BlockPositions, NumberColumn
from cratepy.storage.chunks.packed_numbers import decompress
from cratepy.storage.chunks.statistics import BlockStatistics, combine_bounds, may_match, value_bounds
from cratepy.storage.manifest import FileEntry, Manifest, SegmentEntry
from cratepy.storage.operations import Bounds, ColumnRange
from cratepy.storage.segment.block_filters import BlockFilters
from cratepy.storage.segment.blocks import ID, Layout
from cratepy.storage.segment.directory_pages import PageFile
from cratepy.storage.segment.id_file import open_id_file
from cratepy.storage.segment.key_search import KeySearch, find_common_recipe
from cratepy.storage.segment.object_keys import KeyStatistics
from cratepy.storage.segment.runs import RunMeta, locate_runs
from cratepy.storage.segment.series_directory import SeriesDirectory
from cratepy.storage.segment.sources import SegmentFile, SegmentSource
from cratepy.storage.segment.stored_blocks import StoredBlock, StoredColumns
from cratepy.storage.segment.wanted_keys import WantedIds
from cratepy.support.decoders import make_msgpack_decoder
from cratepy.support.records import dataclass
from cratepy.types.data_types import TEXT

PREFIX: Final = "seg-"
COLUMNS: Final = "columns"
META: Final = "meta"
IDS: Final = "ids"
DIRECTORY: Final = "directory"
FILTERS: Final = "filters"
DELETES_PREFIX: Final = "deletes-"
VECTORS_PREFIX: Final = "vectors-"
INDEX_PREFIX: Final = "index-"

COLUMNS_MAGIC: Final = b"CRPYCOLS"
META_MAGIC: Final = b"CRPYMETA"
HEADER: Final = struct.Struct("<8sII")
#: The files that every open segment has open, if it has them.
_OPENED_FILES: Final = frozenset({COLUMNS, IDS, DIRECTORY, FILTERS})
_IS_TABLE_COLUMN: Final = re.compile("c[0-9]+").fullmatch


#: From this many rows on, numbers are read with one numpy take instead of cell by cell.
TAKE_ROWS_MIN: Final = 16


class BlockMeta(msgspec.Struct, frozen=True, array_like=True):
    rows: int
    #: One column chunk for each column, in the order of the segment's schema and then of the block's own.
    pieces: list[ColumnChunk]
    #: An Arrow IPC schema message with the shapes and sub-columns that this block adds to the segment's columns.
    own_schema: bytes = b""


class SegmentMeta(msgspec.Struct, frozen=True, array_like=True):
    #: An Arrow IPC schema message with the column names and storage types.
    schema: bytes
    blocks: list[BlockMeta]
    codec: str
    #: True if the writer guaranteed that all strings are valid UTF-8. Earlier versions did not.
    has_sound_texts: bool = False
    #: Empty if all rows are in the order of writing.
    runs: tuple[RunMeta, ...] = ()


#: Created at import, because msgspec crashes if two threads first inspect a type concurrently.
decode_meta: Final = make_msgpack_decoder(SegmentMeta).decode


class StoredIndex(msgspec.Struct):
    """The open file of a sorted index."""

    entry: FileEntry
    file: SegmentFile
    is_verified: bool = False


def index_file_name(signature: str, number: int) -> str:
    """Return the name of an index's file. The number keeps it from replacing that of a dropped index of its kind."""
    return f"{INDEX_PREFIX}{signature}-{number}"


def list_index_files(entry: SegmentEntry) -> dict[str, FileEntry]:
    """Return the files of a segment's sorted indexes by their signatures."""
    return {file.name.split("-")[1]: file for file in entry.files if file.name.startswith(INDEX_PREFIX)}


def segment_name(number: int) -> str:
    return f"{PREFIX}{number}"


def files_of(manifest: Manifest) -> Iterator[tuple[str, FileEntry]]:
    """Yield the relative path and entry of every file that the manifest lists.

    This excludes the manifest itself and the translogs.
    """
    for segment in manifest.segments:
        for entry in segment.all_files:
            yield f"{segment_name(segment.number)}/{entry.name}", entry
    if manifest.tombstones is not None:
        yield manifest.tombstones.name, manifest.tombstones


class Segment:
    """An open segment. Immutable and thread-safe.

    Its memory maps live as long as the object or any array read from it.
    """

    __slots__ = (
        "_bounds",
        "_checked_files",
        "_columns",
        "_directory",
        "_measured",
        "_numbers",
        "_starts",
        "_statistics",
        "blocks",
        "codec",
        "entry",
        "filters",
        "id_file",
        "index_files",
        "is_mapped",
        "key",
        "key_hashes",
        "key_search",
        "number",
        "rows",
        "runs",
        "source",
        "starts",
        "unsorted_hashes",
        "vector_efforts",
        "vector_files",
    )

    def __init__(self, entry: SegmentEntry, meta: SegmentMeta, *, source: SegmentSource, cache: ColumnCache) -> None:
        self.key = SegmentKey()
        self.entry = entry
        self.number = entry.number
        self._measured: tuple[SegmentEntry | None, int] = None, 0
        self.rows = entry.rows
        #: The codec that the segment was written with.
        self.codec = meta.codec
        self.source = source
        opened = {file.name: source.open(entry.number, file) for file in entry.files if file.name in _OPENED_FILES}
        #: The files that :meth:`check_sizes` covers. The directory and the filters are checked before each page.
        self._checked_files = [opened[name] for name in (COLUMNS, IDS) if name in opened]
        #: False if reading a chunk may have to wait for a request.
        self.is_mapped = opened[COLUMNS].mapped is not None
        #: The file of each vector index, by source.
        self.vector_files: dict[str, SegmentFile] = {}
        #: The effort that searches have measured for the graphs of an earlier version, by source.
        self.vector_efforts: dict[str, int] = {}
        self.open_vector_files()
        #: The file of each sorted index, by its signature. The dictionary is replaced, and never changed.
        self.index_files: dict[str, StoredIndex] = {}
        self._open_index_files(entry)
        schema = pa.ipc.read_schema(pa.py_buffer(meta.schema))
        self._columns = StoredColumns(
            opened[COLUMNS], schema, cache=cache, key=self.key, has_sound_texts=meta.has_sound_texts
        )
        extended = {
            block_schema: self._columns.extend(block_schema)
            for block_schema in {block.own_schema for block in meta.blocks}
        }
        self.blocks = tuple(
            StoredBlock(extended[block.own_schema], index, block.rows, block.pieces)
            for index, block in enumerate(meta.blocks)
        )
        #: The runs of blocks, oldest rows first, each with the order of its rows.
        self.runs = locate_runs(meta.runs, len(self.blocks))
        starts = [0]
        for block in self.blocks:
            starts.append(starts[-1] + block.row_count)
        #: The first row of each block, followed by the total number of rows.
        self.starts = starts
        self._starts: np.ndarray = np.array(starts, dtype=np.int64)
        #: By source: the numeric column reader and a flag per block for a verified checksum, or None if the column is
        #: not numeric.
        self._numbers: dict[str, tuple[NumberColumn, np.ndarray] | None] = {}
        #: The results of :meth:`statistics` and of :meth:`bounds` so far, by source.
        self._statistics: dict[str, Sequence[BlockStatistics] | None] = {}
        self._bounds: dict[str, Bounds | None] = {}
        if starts[-1] != self.rows:
            raise ShardFailed(f"{source.locate(self.number)} is damaged: its files disagree about the number of rows")
        #: The stored index of the ids. Without one, rows are found through ``key_search``.
        self.id_file = open_id_file(opened[IDS], self.rows) if IDS in opened else None
        open_pages = partial(PageFile, cache=cache.indexes, key=self.key)
        self._directory = SeriesDirectory(open_pages(opened[DIRECTORY])) if DIRECTORY in opened else None
        self.filters = BlockFilters(open_pages(opened[FILTERS]), self.blocks) if FILTERS in opened else None
        recipe = find_common_recipe(self.blocks)
        #: None if some ids are stored, or blocks derive them in different ways.
        self.key_search = None if recipe is None else KeySearch(self.blocks, self.runs, recipe, cache, self.key)

    def __del__(self) -> None:
        self.key.is_retired = True  # Nobody has retired a segment that was never published.
        # The readers of derived columns refer to their block. That cycle would keep the file mapped, and so its space
        # on the disk in use, until a full garbage collection.
        for block in getattr(self, "blocks", ()):
            block.readers.clear()

    @property
    def size_bytes(self) -> int:
        if self._measured[0] is not self.entry:
            self._measured = self.entry, sum(file.size for file in self.entry.files)
        return self._measured[1]

    @property
    def schema(self) -> pa.Schema:
        """Return the names and storage types of the columns."""
        return self._columns.schema

    @property
    def has_directory(self) -> bool:
        """Return True if the segment has a ``directory`` file, without reading it."""
        return self._directory is not None

    @property
    def directory(self) -> SeriesDirectory | None:
        """Return the directory of series, if the segment has one. Raises SegmentDamaged."""
        return None if self._directory is None or self._directory.entry is None else self._directory

    def open_vector_files(self) -> None:
        """Open the vector index files that the entry has gained.

        Call before the segment is published, because a merge may remove them at any time after.
        """
        for file in self.entry.files:
            if (column := file.name.removeprefix(VECTORS_PREFIX)) != file.name and column not in self.vector_files:
                self.vector_files[column] = self.source.open(self.number, file)
                self._checked_files.append(self.vector_files[column])

    def set_index_files(self, files: Sequence[FileEntry]) -> None:
        """Replace the files of the sorted indexes. Call under the maintenance lock if the segment is published."""
        others = (file for file in self.entry.files if not file.name.startswith(INDEX_PREFIX))
        entry = msgspec.structs.replace(self.entry, files=(*others, *files))
        self._open_index_files(entry)
        self.entry = entry

    def _open_index_files(self, entry: SegmentEntry) -> None:
        self.index_files = {
            signature: self.index_files.get(signature) or StoredIndex(file, self.source.open(self.number, file))
            for signature, file in list_index_files(entry).items()
        }
        #: What :mod:`cratepy.storage.unique.stored_keys` has opened or computed, by the signature of its key.
        self.key_hashes: dict[str, list[tuple[memoryview, memoryview]]] = {}
        #: The hashes of the first rows, if the write that was computing them has run out of time.
        self.unsorted_hashes: dict[str, list[np.ndarray]] = {}

    def check_sizes(self) -> None:
        """Raise SegmentDamaged if a mapped file was truncated."""
        for file in self._checked_files:
            file.check_size()
        for stored in self.index_files.values():
            stored.file.check_size()

    def locate(self, row: int) -> tuple[StoredBlock, int]:
        """Return the block that holds a row, and the row's position in that block."""
        index = bisect.bisect_right(self.starts, row) - 1
        return self.blocks[index], row - self.starts[index]

    # --- statistics --------------------------------------------------------------------------------------------------

    def statistics(self, source: str, layout: Layout) -> Sequence[BlockStatistics] | None:
        """Return a column's min/max and NULL count for each block, or None if they are unknown."""
        if source not in self._statistics:
            if source in self._columns.column_indexes:
                self._statistics[source] = self.stored_statistics(source)
            elif source not in layout.types:
                # This is not remembered, because a newer layout may give the column a missing value, and because
                # queries can name any number of undeclared keys.
                leaf = layout.subcolumns.get(source)
                return None if leaf is None else KeyStatistics(self.blocks, leaf)
            elif source in layout.subcolumns:
                self._statistics[source] = KeyStatistics(self.blocks, layout.subcolumns[source])
            else:
                self._statistics[source] = self._missing_statistics(source, layout)
        return self._statistics[source]

    def stored_statistics(self, source: str) -> list[BlockStatistics]:
        """Return the min/max and NULL count for each block of a column that the segment stores."""
        position = self._columns.column_indexes[source]
        chunks = [(block.chunks[position], block.row_count) for block in self.blocks]
        return [BlockStatistics(p.minimum, p.maximum, p.null_count, rows) for p, rows in chunks]

    def _missing_statistics(self, source: str, layout: Layout) -> list[BlockStatistics] | None:
        """Return the statistics of a column that was added later, or None for a system column."""
        if not _IS_TABLE_COLUMN(source):
            return None
        if (value := layout.missing.get(source)) is None:
            return [BlockStatistics(None, None, block.row_count, block.row_count) for block in self.blocks]
        minimum, maximum = value_bounds(value)
        return [BlockStatistics(minimum, maximum, 0, block.row_count) for block in self.blocks]

    def bounds(self, source: str, layout: Layout) -> Bounds | None:
        """Return a column's min/max and NULL count over all blocks, or None if they are unknown.

        Deleted rows count, and the bounds of long strings are shortened, so the range may be wider than the live
        values.
        """
        if source not in self._bounds:
            if (blocks := self.statistics(source, layout)) is None:
                return None
            if source not in self._statistics:
                return combine_bounds(blocks)
            self._bounds[source] = combine_bounds(blocks)
        return self._bounds[source]

    def matching_blocks(
        self, ranges: Sequence[ColumnRange], layout: Layout, among: Sequence[int] | None = None
    ) -> Sequence[int]:
        """Return the indexes of the blocks, all or those in ``among``, whose statistics and filters do not rule out the
        ranges. Raises SegmentDamaged.
        """
        found = range(len(self.blocks)) if among is None else among
        stored = self._columns.column_indexes
        for wanted in ranges:
            if found and wanted.source in stored:
                found = self._test_statistics(found, wanted, layout)
        found = self.ask_filters(ranges, layout, found)
        # The statistics of a key without a chunk cost a read, so they come last.
        for wanted in ranges:
            if found and wanted.source not in stored and not wanted.members:
                found = self._test_statistics(found, wanted, layout)
        return found

    def ask_filters(self, ranges: Sequence[ColumnRange], layout: Layout, among: Sequence[int]) -> Sequence[int]:
        """Return those of some blocks whose filters do not rule out the ranges. Raises SegmentDamaged."""
        if self.filters is not None:
            for wanted in ranges:
                if among and (wanted.members or (wanted.values and not self._is_constant(among, wanted, layout))):
                    among = self.filters.narrow(among, wanted, layout)
        return among

    def _is_constant(self, among: Sequence[int], wanted: ColumnRange, layout: Layout) -> bool:
        """Return True if the blocks have one and the same value in a stored column, such as that of their partition.

        A filter then adds nothing to the statistics.
        """
        if wanted.source not in self._columns.column_indexes or not (blocks := self.statistics(wanted.source, layout)):
            return False
        first = blocks[among[0]].minimum
        return first is not None and all(blocks[index].minimum == first == blocks[index].maximum for index in among)

    def _test_statistics(self, among: Sequence[int], wanted: ColumnRange, layout: Layout) -> Sequence[int]:
        blocks = self.statistics(wanted.source, layout)
        return among if blocks is None else [index for index in among if may_match(blocks[index], wanted)]

    def may_match(self, index: int, ranges: Sequence[ColumnRange], layout: Layout) -> bool:
        """Return False if statistics or filters prove that no row of block ``index`` is in all the ranges."""
        return bool(self.matching_blocks(ranges, layout, (index,)))

    # --- rows by id --------------------------------------------------------------------------------------------------

    def find_many(self, wanted: WantedIds) -> tuple[np.ndarray, np.ndarray]:
        """Return the positions among the wanted ids of those that are stored here, and their rows (both int64).

        Deleted rows are found too. Takes about 0.5 µs per hit, and up to 0.2 µs per miss.
        """
        if self.id_file is None:
            assert self.key_search is not None
            keys = wanted.keys(self.key_search.shape)
            found, rows = self.key_search.find_many(keys)
            return keys.positions[found], rows
        hashes, order = wanted.sorted_hashes
        found, rows = self.id_file.find_many(hashes)
        if not len(rows):
            return found, rows
        is_right = self._match_ids(rows.tolist(), wanted, order[found])
        return order[found[is_right]], rows[is_right]

    def _match_ids(self, rows: list[int], wanted: WantedIds, positions: np.ndarray) -> np.ndarray:
        """Return a mask that says whether each of the ascending ``rows`` has the wanted id at the same index of
        ``positions``.
        """
        matches: list[bool] = []
        search = self.key_search
        # Comparing the key columns is several times faster than making ids from them.
        if search is not None and (keys := wanted.keys(search.shape)).count == len(wanted.ids):
            for block, start, end in self.group_by_block(rows):
                at = np.array(rows[start:end]) - self.starts[block]
                matches += search.blocks[block].match_keys(at, keys, positions[start:end]).tolist()
        else:
            ids = wanted.ids.array.take(positions).to_pylist()
            for block, start, end in self.group_by_block(rows):
                read, first = self.blocks[block].reader(ID, TEXT), self.starts[block]
                matches += map(operator.eq, [read(row - first) for row in rows[start:end]], ids[start:end])
        return np.array(matches, dtype=bool)

    def has_id(self, row: int, id: str) -> bool:
        """Return True if the row at this position has the id."""
        block, position = self.locate(row)
        return bool(block.reader(ID, TEXT)(position) == id)

    # --- many rows ---------------------------------------------------------------------------------------------------

    def locate_many(self, rows: np.ndarray) -> BlockPositions:
        """Return the index of the block that holds each row, and each row's position in its block."""
        blocks: np.ndarray = np.asarray(self._starts.searchsorted(rows, side="right")) - 1
        return BlockPositions(blocks, rows - self._starts[blocks])

    def number_column(self, source: str, rows: BlockPositions) -> NumberColumn | None:
        """Return a reader for a numeric column after verifying the checksums of the blocks in ``rows``, or None if it
        is absent or not numeric.
        """
        known = self._numbers.get(source)
        if known is None:
            if source in self._numbers or source not in self._columns.column_indexes:
                return None
            known = self._numbers[source] = self._create_number_column(source)
            if known is None:
                return None
        column, is_checked = known
        if not is_checked[rows.blocks].all():
            for block in np.unique(rows.blocks).tolist():
                self.blocks[block].check(source)
                is_checked[block] = True
        return column

    def _create_number_column(self, source: str) -> tuple[NumberColumn, np.ndarray] | None:
        """Create the reader of a numeric column with all blocks marked unverified, or return None if it
        is not numeric.
        """
        position = self._columns.column_indexes[source]
        storage_type = self.schema.field(position).type
        if not NumberColumn.supports(storage_type):
            return None
        chunks = [(block.chunks[position], block.row_count) for block in self.blocks]
        column = NumberColumn(self._columns.mapped, chunks, storage_type, self._columns.unpacked.get)
        return column, np.zeros(len(self.blocks), dtype=bool)

    def group_by_block(self, rows: Sequence[int]) -> Iterator[tuple[int, int, int]]:
        """Group ascending ``rows`` by block, yielding (block index, start, end) for each slice of ``rows``."""
        start = 0
        while start < len(rows):
            block = bisect.bisect_right(self.starts, rows[start]) - 1
            end = bisect.bisect_left(rows, self.starts[block + 1], start)
            yield block, start, end
            start = end


@dataclass(frozen=True, slots=True)
class LiveSegment:
    """A segment together with its deleted rows as of one refresh. ``deletes`` is never mutated, only replaced."""

    segment: Segment
    deletes: BitMap | None
    #: Incremented whenever ``deletes`` is replaced. Used in cache keys and file names.
    generation: int

    @property
    def deleted(self) -> int:
        """Return the number of deleted rows in the segment."""
        return 0 if self.deletes is None else len(self.deletes)

    @property
    def live_count(self) -> int:
        return self.segment.rows - self.deleted

    def without(self, rows: BitMap, generation: int) -> LiveSegment:
        """Return the segment with further deleted rows."""
        return LiveSegment(self.segment, rows if self.deletes is None else self.deletes | rows, generation)

    def is_dead(self, row: int) -> bool:
        """Return True if the row at this position of the segment is deleted."""
        return self.deletes is not None and row in self.deletes

    def are_dead(self, rows: np.ndarray) -> np.ndarray:
        """Return a mask of the rows at these positions that are deleted."""
        dead = BitMap(array("I", rows.astype(np.uint32).tobytes())) & (self.deletes or BitMap())
        return np.isin(rows, np.asarray(dead.to_array()))

    def live_positions(self) -> np.ndarray:
        """Return the positions of the rows that are not deleted (int64)."""
        alive: np.ndarray = np.ones(self.segment.rows, dtype=bool)
        if self.deletes is not None:
            alive[np.asarray(self.deletes.to_array())] = False
        return np.flatnonzero(alive)


# --- reading ---------------------------------------------------------------------------------------------------------


def open_segment(source: SegmentSource, entry: SegmentEntry, cache: ColumnCache) -> Segment:
    """Open the segment of a manifest entry. Raises ShardFailed if it is corrupt or has an unsupported format."""
    place = source.locate(entry.number)
    if not OLDEST_SEGMENT_FORMAT <= entry.format <= NEWEST_SEGMENT_FORMAT:
        known = f"formats {OLDEST_SEGMENT_FORMAT} to {NEWEST_SEGMENT_FORMAT}"
        raise ShardFailed(f"{place} has format {entry.format}; this version reads {known}")
    source.check_presence(entry)
    meta_file = source.open(entry.number, next(file for file in entry.files if file.name == META))
    encoded = meta_file.read()
    meta_size = HEADER.unpack_from(encoded)[2] if encoded.size >= HEADER.size else 0
    _check_header(meta_file.path, encoded, META_MAGIC, entry.format, meta_size)
    try:
        stored = memoryview(encoded).cast("B")[HEADER.size :]
        meta = decode_meta(decompress(stored, meta_size or len(stored)))
        segment = Segment(entry, meta, source=source, cache=cache)
    except (pa.ArrowException, msgspec.MsgspecError) as error:
        raise ShardFailed(f"{place} is damaged: {error}") from error
    if (columns := segment.blocks[0].file).mapped is not None:
        _check_header(columns.path, columns.mapped, COLUMNS_MAGIC, entry.format, 0)
    if segment.id_file is None and segment.key_search is None:
        raise ShardFailed(f"{place}/{IDS} is missing")
    return segment


def _check_header(path: str, data: pa.Buffer, magic: bytes, format_number: int, size: int) -> None:
    if data[: HEADER.size].to_pybytes() != HEADER.pack(magic, format_number, size):
        raise ShardFailed(f"{path} is damaged: it does not begin with {magic!r} and format {format_number}")


def read_deletes(source: SegmentSource, entry: SegmentEntry) -> BitMap | None:
    """Read the positions of a segment's deleted rows, or return None if it has no deletes file."""
    if entry.deletes is None:
        return None
    return BitMap.deserialize(source.open(entry.number, entry.deletes).read().to_pybytes())


def verify_segment(source: SegmentSource, entry: SegmentEntry) -> None:
    """Verify the checksum of every file of a segment. Raises ShardFailed naming the first file that does not match."""
    source.check_presence(entry)
    for file in entry.all_files:
        source.verify(entry.number, file)
