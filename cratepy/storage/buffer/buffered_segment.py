"""Presents a range of rows of the write buffer to scans as a segment with one block.

Creating such a segment copies nothing. A column is gathered, shredded and encoded when it is first read, in memory and
without compression. From then on it is read by the code that reads a stored block, so that statistics, dictionaries and
column indexes work on buffered rows too. Lookups by id and merges never see these segments.

A *source* is the stored name of a column or sub-column, such as ``c5['host']``. To *shred* is to extract sub-columns
from the JSON of an object. Start at ``BufferedBlock._read``.

Because ranges have the statistics and dictionaries of segments, no access path needs a case for buffered rows. Plain
Arrow arrays have no dictionary codes, so a scan would lose the paths that filter and group by codes. A frozen buffer
for each refresh would need its own index of ids, and each write would probe all of them.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import field
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy.model.catalog.subcolumns import Subcolumn
from cratepy.resources import bulk
from cratepy.resources.work_budget import spend_bytes
from cratepy.storage.buffer.write_buffer import WriteBuffer
from cratepy.storage.chunks.column_cache import ColumnCache, SegmentKey
from cratepy.storage.chunks.dictionary_arrays import concatenate
from cratepy.storage.chunks.dictionary_codes import Codes
from cratepy.storage.chunks.encoding import ColumnChunk
from cratepy.storage.chunks.statistics import BlockStatistics, combine_bounds, may_match
from cratepy.storage.chunks.string_ranges import ReadStrings
from cratepy.storage.head.head_segment import HeadSegment
from cratepy.storage.operations import Bounds, ColumnRange
from cratepy.storage.rows.cells import CellReader, read_null
from cratepy.storage.segment.blocks import SYSTEM_TYPES, Layout
from cratepy.storage.segment.memory_blocks import encode_in_memory
from cratepy.storage.segment.object_keys import KeyStatistics
from cratepy.storage.segment.runs import locate_runs
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.segment.shredding import shred
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.support.records import dataclass
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import DataType

#: When a second sub-column of an object is read, all are extracted together if there are at most this many.
_SIBLINGS_MAX: Final = 32
#: The time that encoding a column takes at least, and at most for each byte of the rows.
_ENCODING_NS: Final = 400_000
_ENCODING_BYTE_NS: Final = 4
#: The memory of an encoded column beyond its bytes.
_COLUMN_BYTES: Final = 2_048
#: The rows from which the size of a column's values is estimated.
_SAMPLED_ROWS: Final = 16
#: The rows of a column that :meth:`BufferedBlock.derive_pieces` converts at once.
_PIECE_ROWS: Final = 4_096
#: A piece of fewer rows is made again with the rows that follow it.
_PIECE_ROWS_MIN: Final = 512
#: The rows of a range whose indexes grow with it (:mod:`cratepy.storage.index.growing`).
GROWING_ROWS_MAX: Final = 1_024

#: A column, and a function that converts some of its values and also returns the size of the result.
Derivation = tuple[str, Callable[[pa.Array], tuple[Any, int]]]


class _Piece(NamedTuple):
    rows: int
    value: Any
    size_bytes: int


@dataclass(slots=True)
class ColumnReads:
    """Records which columns scans read from the buffered rows of one shard copy."""

    #: The number of ranges so far that were long enough to be encoded in advance.
    now: int = 0
    #: The value of ``now`` when each column was last read, by source, and when each derivation was last used.
    read_at: dict[str | Derivation, int] = field(default_factory=dict)
    #: The memory of the encoded columns, and of what makes a head searchable. Each refresh counts it again.
    encoded_bytes: int = 0


class BufferedBlock:
    """The rows ``first`` to ``end`` of a write buffer, with the methods that scans call on a ``StoredBlock``.

    Thread-safe: at worst, a column is encoded twice.
    """

    def __init__(
        self, buffer: WriteBuffer, *, first: int, end: int, layout: Layout, cache: ColumnCache, reads: ColumnReads
    ) -> None:
        self.first, self.end, self.row_count = first, end, end - first
        #: Identifies these rows in the node's cache.
        self.key = SegmentKey()
        self.encoded_bytes = 0
        #: True once the node's cache may have a sorted index of these rows.
        self.has_index = False
        #: A short range, which the next refresh will extend, keeps its indexes here by signature. One that it has
        #: inherited covers only its first rows.
        self.keeps_indexes = self.row_count <= GROWING_ROWS_MAX
        self.indexes: dict[str, Any] = {}
        self.buffer = buffer
        self._layout = layout
        self._cache = cache
        self._reads = reads
        #: A block of one column for each source that is encoded.
        self._encoded: dict[str, StoredBlock] = {}
        #: What each derivation has made, by the first row of each piece.
        self._pieces: dict[Derivation, dict[int, _Piece]] = {}

    @functools.cached_property
    def schema(self) -> pa.Schema:
        """Return the names and storage types of the columns, without the sub-columns."""
        return self._layout.stored_schema(self.buffer.schemas(self.first, self.end))

    @property
    def raw_bytes(self) -> int:
        """Estimate the size of the rows."""
        return self.buffer.ordinary_bytes * self.row_count // self.buffer.row_count

    def has(self, source: str) -> bool:
        """Return True if the rows have the column or sub-column ``source``."""
        return source in self._encoded or self._find_field(source) is not None

    def chunk_metadata(self, source: str) -> ColumnChunk | None:
        """Return a column's encoding and statistics, or None if the rows lack the column."""
        return self._read(source).chunks[0] if self.has(source) else None

    def value_bytes(self, source: str) -> int:
        """Estimate the average size of a column's values without encoding them. A sub-column may count as 0."""
        if (encoded := self._encoded.get(source)) is not None:
            return encoded.value_bytes(source)
        if source in self._layout.subcolumns or (found := self._find_field(source)) is None:
            return 0
        sample = self.buffer.column(found, self.first, min(self.end, self.first + _SAMPLED_ROWS))
        size: int = sample.nbytes // len(sample)
        return size

    def open_strings(self, source: str) -> ReadStrings | None:
        """Return a reader of ranges of a column's strings, or None if the column is encoded or has no strings."""
        if source in self._encoded or source in self._layout.subcolumns:
            return None
        if (found := self._find_field(source)) is None or found.type != pa.string():
            return None
        return lambda start, end: self.buffer.column(found, self.first + start, self.first + end)

    def column(self, source: str) -> pa.Array | None:
        """Return a column in storage representation, or None if it was added later."""
        if (found := self._find_field(source)) is None:
            return None
        if source in self._encoded or source in self._layout.subcolumns:
            return self._read(source).column(source)
        return self.buffer.column(found, self.first, self.end)

    def values(self, source: str, positions: np.ndarray | None) -> pa.Array:
        """Return the rows at ``positions`` (all if None) of a column that the rows have, in storage representation."""
        return self._read(source).values(source, positions)

    def batch_of(self, schema: pa.Schema) -> pa.RecordBatch:
        """Return the columns of ``schema`` in storage representation."""
        return pa.RecordBatch.from_arrays([self.column(name) for name in schema.names], schema=schema)

    def execution_column(
        self, source: str, data_type: DataType, live: np.ndarray | None, cache_key: object = None
    ) -> tuple[pa.Array, int]:
        """Return a column's rows at the positions ``live`` in execution representation, and the memory they hold."""
        block = self._read(source)
        array, size = block.execution_column(source, data_type, live, cache_key)
        return array, size + block.raw_bytes

    def codes(self, source: str, data_type: DataType, live: np.ndarray | None) -> tuple[Codes | None, int]:
        """Return a column's rows at the positions ``live`` as codes if it has any, and the memory they hold."""
        block = self._read(source)
        codes, size = block.codes(source, data_type, live)
        return codes, size + (0 if codes is None else block.raw_bytes)

    def is_sparse_selection(self, chunk: ColumnChunk, positions: np.ndarray) -> bool:
        """Return False, because decoding a whole column touches no file."""
        return False

    def reader(self, source: str, data_type: DataType) -> CellReader:
        """Return a function that maps a row position to the column's SQL value."""
        return self._read(source).reader(source, data_type) if self.has(source) else read_null

    def cached[T](self, name: tuple[str, str], make: Callable[[], tuple[T, int]]) -> T:
        """Return what ``make`` builds from this block, through the node's cache. ``make`` also returns its size."""
        found: T = self._cache.get((self.key, name[0], 0, name[1]), make)
        return found

    def take(self, sources: Iterable[str], rows: np.ndarray) -> dict[str, pa.Array]:
        """Return those of the sources that are table columns, in storage representation, without encoding them.

        ``rows`` are a few rows of the buffer, from this block or from others with its schema.
        """
        wanted = set(sources) - SYSTEM_TYPES.keys()
        schema = pa.schema([column for column in self.schema if column.name in wanted])
        batch = self.buffer.take(ordered := np.sort(rows), schema)
        if not np.array_equal(ordered, rows) and batch.num_columns:
            batch = batch.take(ordered.searchsorted(rows))
        return dict(zip(schema.names, batch.columns, strict=True))

    def derive_pieces[T](self, source: str, derive: Callable[[pa.Array], tuple[T, int]]) -> list[T]:
        """Return what ``derive`` makes of each few thousand values of a column, or nothing if the rows lack it.

        The pieces are kept, and the next refreshes add those of their new rows.
        """
        self._reads.read_at[source, derive] = self._reads.now
        return [piece.value for piece in self.complete_pieces((source, derive), replaced=())]

    def complete_pieces(self, derivation: Derivation, *, replaced: Sequence[BufferedBlock]) -> Iterable[_Piece]:
        """Return the pieces of all rows, making only those that the blocks ``replaced`` do not have."""
        source, derive = derivation
        if derivation not in self._pieces and (column := self._find_field(source)) is not None:
            known = {first: piece for block in replaced for first, piece in block._pieces.get(derivation, {}).items()}
            pieces, first = {}, self.first
            while first < self.end:
                if (piece := known.get(first)) is None or piece.rows < _PIECE_ROWS_MIN:
                    later = (start for start in known if start >= first + _PIECE_ROWS_MIN)
                    end = min(first + _PIECE_ROWS, next(later, self.end))
                    piece = _Piece(end - first, *derive(self.buffer.column(column, first, end)))
                pieces[first], first = piece, first + piece.rows
            if self._pieces.setdefault(derivation, pieces) is pieces:
                size = sum(piece.size_bytes for piece in pieces.values())
                self.encoded_bytes += size
                self._reads.encoded_bytes += size
        return self._pieces.get(derivation, {}).values()

    def encode_columns(self, sources: Iterable[str], *, replaced: Sequence[BufferedBlock] = ()) -> None:
        """Encode those of the columns that the rows have, parsing each object once.

        ``replaced`` are adjacent blocks with the first of these rows. What they have encoded is not converted again.
        """
        fields = [found for source in sources if source not in self._encoded and (found := self._find_field(source))]
        parts: dict[str, list[pa.Array]] = {column.name: [] for column in fields}
        for block in replaced:
            converted = self._convert(
                [column for column in fields if not block._has_encoded(column)], block.first, block.end
            )
            for name, arrays in parts.items():
                is_new = name in converted
                arrays.append(converted[name] if is_new else block._encoded[name].batch_with_dictionaries([name])[0])
        for name, array in self._convert(fields, replaced[-1].end if replaced else self.first, self.end).items():
            parts[name].append(array)
        for column in fields:
            encoded = encode_in_memory(column, concatenate(parts.pop(column.name)), self._cache, self.key)
            if self._encoded.setdefault(column.name, encoded) is encoded:
                self.encoded_bytes += encoded.raw_bytes + _COLUMN_BYTES
                self._reads.encoded_bytes += encoded.raw_bytes + _COLUMN_BYTES

    def _read(self, source: str) -> StoredBlock:
        """Record that a column is read, and return its encoded form."""
        self._reads.read_at[source] = self._reads.now
        if source not in self._encoded:
            sources = self._with_siblings(source)
            spend_bytes(len(sources) * _ENCODING_NS + _ENCODING_BYTE_NS * self.raw_bytes)
            self.encode_columns(sources)
        return self._encoded[source]

    def _with_siblings(self, source: str) -> Collection[str]:
        """Return the columns to encode together with this one, so that a scan does not parse an object for each key."""
        subcolumns = self._layout.subcolumns
        if (leaf := subcolumns.get(source)) is None:
            return (source,)
        siblings = [subcolumn.source for subcolumn in subcolumns.values() if subcolumn.base == leaf.base]
        is_worth = len(siblings) <= _SIBLINGS_MAX and any(sibling in self._encoded for sibling in siblings)
        return dict.fromkeys((source, *siblings)) if is_worth else (source,)

    def _find_field(self, source: str) -> pa.Field | None:
        """Return the name and storage type of a column or sub-column, or None if the rows lack it."""
        leaf = self._layout.subcolumns.get(source)
        index = self.schema.get_field_index(source if leaf is None else leaf.base)
        if index < 0:
            return None
        return self.schema.field(index) if leaf is None else pa.field(source, stored_type(leaf.type))

    def _has_encoded(self, wanted: pa.Field) -> bool:
        """Return True if the column is encoded with this type, which it is not after it was widened."""
        block = self._encoded.get(wanted.name)
        return block is not None and block.schema.field(0).type == wanted.type

    def _convert(self, fields: Sequence[pa.Field], first: int, end: int) -> dict[str, pa.Array]:
        """Gather or extract columns for the buffer's rows ``first`` to ``end``, and return them by source."""
        arrays: dict[str, pa.Array] = {}
        by_object: dict[str, list[Subcolumn]] = {}
        for column in fields:
            if (leaf := self._layout.subcolumns.get(column.name)) is None:
                arrays[column.name] = self.buffer.column(column, first, end)
            else:
                by_object.setdefault(leaf.base, []).append(leaf)
        for base, leaves in by_object.items():
            # Extracting a key copies the objects several times, so large ones are taken a batch at a time.
            step = bulk.count_batch_rows(rows=self.row_count, size_bytes=self.raw_bytes)
            pieces = [
                shred(self.buffer.column(self.schema.field(base), start, min(start + step, end)), leaves)
                for start in range(first, end, step)
            ]
            for leaf, *parts in zip(leaves, *pieces, strict=True):
                arrays[leaf.source] = concatenate(parts)
        return arrays


class BufferedSegment:
    """One :class:`BufferedBlock`, with the methods that scans call on a ``Segment``."""

    __slots__ = ("block", "blocks", "key", "rows", "starts")

    runs: Final = locate_runs((), 1)
    has_directory: Final = False
    directory: Final = None
    filters: Final = None
    is_mapped: Final = True
    vector_files: Final[Mapping[str, object]] = {}

    def __init__(self, block: BufferedBlock) -> None:
        self.block = block
        self.blocks: tuple[StoredBlock | BufferedBlock, ...] = (block,)
        self.key = block.key
        self.rows = block.row_count
        self.starts = (0, block.row_count)

    @property
    def schema(self) -> pa.Schema:
        return self.block.schema

    def statistics(self, source: str, layout: Layout) -> Sequence[BlockStatistics] | None:
        """Return a column's min/max and NULL count for the one block, or None if the rows lack the column."""
        if self.block.has(source):
            return self.stored_statistics(source)
        return KeyStatistics(self.blocks, layout.subcolumns[source]) if source in layout.subcolumns else None

    def stored_statistics(self, source: str) -> list[BlockStatistics]:
        """Return the min/max and NULL count for the one block, of a column that the rows have."""
        chunk = self.block.chunk_metadata(source)
        assert chunk is not None
        return [BlockStatistics(chunk.minimum, chunk.maximum, chunk.null_count, self.rows)]

    def bounds(self, source: str, layout: Layout) -> Bounds | None:
        """Return a column's min/max and NULL count, deleted rows included, or None if they are unknown."""
        blocks = self.statistics(source, layout)
        return None if blocks is None else combine_bounds(blocks)

    def matching_blocks(
        self, ranges: Iterable[ColumnRange], layout: Layout, among: Sequence[int] = (0,)
    ) -> Sequence[int]:
        """Return the index of the block unless its statistics rule out the ranges."""
        return among if self.may_match(0, ranges, layout) else ()

    def may_match(self, index: int, ranges: Iterable[ColumnRange], layout: Layout) -> bool:
        """Return False if the statistics prove that no row is in all the ranges, otherwise True."""
        # The statistics of a sub-column cost most, so the other ranges are tested first.
        ordered = sorted(ranges, key=lambda wanted: wanted.source in layout.subcolumns)
        known = ((self.statistics(wanted.source, layout), wanted) for wanted in ordered)
        return all(blocks is None or may_match(blocks[index], wanted) for blocks, wanted in known)


@dataclass(frozen=True, slots=True)
class LiveRange:
    """A range of buffered rows together with its deleted rows as of one refresh, like a ``LiveSegment``."""

    #: Ordinary rows in the order of writing, or rows of the buffer's head in the order of their series.
    segment: BufferedSegment | HeadSegment
    deletes: BitMap | None
    buffer: WriteBuffer
    #: Is set if ``deletes`` has rows that only one statement takes for deleted.
    private_generation: int = 0

    def without(self, rows: BitMap, generation: int) -> LiveRange:
        """Return the range with further deleted rows."""
        return LiveRange(self.segment, rows if self.deletes is None else self.deletes | rows, self.buffer, generation)

    @property
    def deleted(self) -> int:
        return 0 if self.deletes is None else len(self.deletes)

    @property
    def generation(self) -> int:
        """Return a number that changes with ``deletes``, to which rows are only ever added."""
        return self.private_generation or self.deleted

    @property
    def live_count(self) -> int:
        return self.segment.rows - self.deleted


#: What a scan reads.
SearchableSegment = LiveSegment | LiveRange
