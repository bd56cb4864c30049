"""Reads the blocks of a segment from its ``columns`` file, as arrays or cell by cell.

A column chunk's checksum is verified before its first use, so corruption raises :class:`SegmentDamaged` and never
produces a wrong result. Segments from earlier versions may contain invalid UTF-8, which is repaired on read and
permanently by the next merge. Unpacked and decoded data is kept in the node's bounded caches; data that can be read in
place is not cached.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import ShardFailed
from cratepy.storage.chunks.column_cache import VIEW_BYTES, ColumnCache, take_rows
from cratepy.storage.chunks.decoding import chunk_reader, decode, decode_views, read_dictionary_array
from cratepy.storage.chunks.dictionary_arrays import expand, is_dictionary
from cratepy.storage.chunks.dictionary_codes import Codes, has_codes, read_codes
from cratepy.storage.chunks.encoding import ColumnChunk, Encoding
from cratepy.storage.chunks.packing import Section, read_sections
from cratepy.storage.chunks.string_ranges import ReadStrings, read_string_lengths
from cratepy.storage.chunks.unpacked_chunks import UnpackedChunks
from cratepy.storage.io.hashing import checksum_of
from cratepy.storage.rows.cells import CellReader, cast_stored_column, cell_reader, read_null
from cratepy.storage.segment.derived_chunks import DERIVATIONS
from cratepy.storage.segment.sources import SegmentFile
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type, stored_type
from cratepy.types.data_types import DataType
from cratepy.types.fixed_width import from_numpy, is_fixed_width, to_numpy
from cratepy.types.string_arrays import take_string_views, take_strings
from cratepy.types.utf8 import escape_invalid_utf8, holds_text, is_utf8

#: If fewer than one row in this many is selected, strings are copied, because building views would read all of them.
_FEW_ROWS: Final = 16
#: The overhead of a cache entry in addition to its buffers.
_ENTRY_BYTES: Final = 512
_READER_BYTES: Final = 2_048
#: The size of the offset of a string or a list.
_OFFSET_BYTES: Final = 4

#: Decoding a column takes as long as reading this many cells, and one more for so many of its rows.
_DECODED_CELLS_MIN: Final = 100
_DECODED_ROWS_PER_CELL: Final = 100


class SegmentDamaged(ShardFailed):
    """A segment file is corrupt: the bytes read differ from the bytes written."""


class StoredColumns:
    """The ``columns`` file of a segment and its schema, shared by all its blocks."""

    __slots__ = (
        "cache",
        "column_indexes",
        "file",
        "has_valid_utf8",
        "key",
        "mapped",
        "own_schema",
        "schema",
        "unpacked",
        "widths",
    )

    def __init__(
        self, file: SegmentFile, schema: pa.Schema, *, cache: ColumnCache, key: object, has_sound_texts: bool
    ) -> None:
        self.file, self.mapped = file, file.mapped
        self.schema = schema
        self.cache = cache
        self.key = key
        #: Has the chunks that cannot be read in place: the packed ones, and all those of a file that is not mapped.
        self.unpacked = UnpackedChunks(file.mapped, file.read_range, cache, key)
        self.has_valid_utf8 = has_sound_texts
        #: The index of each source among a block's column chunks.
        self.column_indexes: Mapping[str, int] = {name: column_index for column_index, name in enumerate(schema.names)}
        #: The serialized schema of the last columns, if only some blocks of the segment have them.
        self.own_schema = b""
        #: The bytes that even a NULL takes in each decoded column, once a block has asked for them.
        self.widths: Sequence[int] | None = None

    def extend(self, own_schema: bytes) -> StoredColumns:
        """Return these columns followed by those of a block's own serialized schema, which may be empty."""
        if not own_schema:
            return self
        schema = pa.schema([*self.schema, *pa.ipc.read_schema(pa.py_buffer(own_schema))])
        extended = StoredColumns(self.file, schema, cache=self.cache, key=self.key, has_sound_texts=self.has_valid_utf8)
        extended.own_schema = own_schema
        return extended


@dataclass(frozen=True, slots=True)
class EncodedBlock:
    """An already encoded block that a merge copies into the new segment unchanged: its column chunks
    and their bytes.
    """

    num_rows: int
    chunks: Sequence[tuple[ColumnChunk, pa.Buffer]]
    own_schema: bytes = b""

    @property
    def nbytes(self) -> int:
        """Return the stored size in bytes of all column chunks."""
        return sum(chunk.size for chunk, _ in self.chunks)


class StoredBlock:
    """One block of a segment; the on-disk counterpart of :class:`~cratepy.storage.segment.blocks.Block`.

    Thread-safe.
    """

    __slots__ = ("_checked", "_columns", "_sizes", "_valid_utf8", "chunks", "index", "readers", "row_count")

    def __init__(self, columns: StoredColumns, index: int, rows: int, chunks: Sequence[ColumnChunk]) -> None:
        self._columns = columns
        self.index = index
        self.row_count = rows
        self.chunks = chunks
        #: The cell readers that read in place, by source. Beyond ``BLOCK_READERS_MAX``, readers go into the node's
        #: cache. The reader of a packed chunk is here only while the chunk is cached.
        self.readers: dict[str, CellReader] = {}
        #: 1 for each column chunk whose checksum has been verified. Without a map, the file verifies each read.
        self._checked = bytearray([columns.mapped is None]) * len(chunks)
        #: Cached UTF-8 validity by column index. Used only for segments that do not guarantee it.
        self._valid_utf8: dict[int, bool] = {}
        self._sizes: tuple[int, int] | None = None

    @property
    def schema(self) -> pa.Schema:
        return self._columns.schema

    @property
    def file(self) -> SegmentFile:
        return self._columns.file

    def list_chunks(self) -> Iterator[tuple[str, ColumnChunk]]:
        """Yield the source and the metadata of each column chunk."""
        return zip(self._columns.column_indexes, self.chunks, strict=True)

    def cached_bytes(self, source: str) -> int:
        """Return the memory that a column's chunk takes while it is read, which is 0 if it is read in place."""
        chunk = self.chunk_metadata(source)
        return 0 if chunk is None else self._columns.unpacked.measure(chunk)

    @property
    def raw_bytes(self) -> int:
        """Return the size of the encoded columns before compression."""
        return sum(chunk.raw_size or chunk.size for chunk in self.chunks)

    @property
    def decoded_bytes(self) -> int:
        """Estimate the memory of all columns as arrays, with dictionaries. A NULL takes as much as a number there."""
        return (self._sizes or self._measure())[0]

    @property
    def expanded_bytes(self) -> int:
        """Estimate the memory of all columns as arrays without dictionaries."""
        return (self._sizes or self._measure())[1]

    def _measure(self) -> tuple[int, int]:
        columns, rows, decoded, repeated = self._columns, self.row_count, 0, 0
        if columns.widths is None:
            columns.widths = [kind.byte_width if is_fixed_width(kind) else _OFFSET_BYTES for kind in self.schema.types]
        for chunk, width in zip(self.chunks, columns.widths, strict=True):
            size = chunk.raw_size or chunk.size
            decoded += max(size, rows * width)
            if chunk.encoding is Encoding.DICTIONARY:
                entry_bytes = (size - chunk.width * rows) // max(chunk.count, 1)
                repeated += max(entry_bytes - width, 0) * (rows - chunk.null_count - chunk.count)
        self._sizes = decoded, decoded + repeated
        return self._sizes

    def measure_strings(self, source: str) -> np.ndarray | None:
        """Return the length of each string of a stored column, or None if that would mean unpacking the strings."""
        column_index = self._columns.column_indexes[source]
        if self.chunks[column_index].encoding is not Encoding.PLAIN or self.schema.field(source).type != pa.string():
            return None
        chunk = self._verified_chunk(column_index)
        return read_string_lengths(chunk, self._columns.unpacked.read_stored(chunk), self.row_count)

    @property
    def batch(self) -> pa.RecordBatch:
        """Decode all columns in storage representation, without caching."""
        return self.batch_of(self.schema)

    def batch_of(self, schema: pa.Schema) -> pa.RecordBatch:
        """Decode the columns of ``schema`` in storage representation, without caching."""
        arrays = [self._decode_column(self._columns.column_indexes[name], is_once=True) for name in schema.names]
        return pa.RecordBatch.from_arrays(arrays, schema=schema)

    def batch_with_dictionaries(self, sources: Sequence[str]) -> pa.RecordBatch:
        """Decode columns like :meth:`batch_of`, but leave dictionaries of strings and floats as dictionary arrays."""
        arrays = []
        for column_index in map(self._columns.column_indexes.__getitem__, sources):
            chunk, storage_type = self._verified_chunk(column_index), self.schema.field(column_index).type
            is_kept = storage_type == pa.string() or pa.types.is_floating(storage_type)
            if chunk.encoding is Encoding.DICTIONARY and is_kept and self._is_valid_utf8(column_index):
                data = self._bytes(chunk, is_once=True)
                arrays.append(read_dictionary_array(chunk, data, self.row_count, storage_type))
            elif is_kept and (derivation := DERIVATIONS.get(chunk.encoding)) is not None:
                arrays.append(derivation.values(self, self.schema.field(column_index).name, None))
            else:
                arrays.append(self._decode_column(column_index, is_once=True))
        return pa.RecordBatch.from_arrays(arrays, names=sources)

    def has(self, source: str) -> bool:
        """Return True if the block stores the column ``source``."""
        return source in self._columns.column_indexes

    def chunk_metadata(self, source: str) -> ColumnChunk | None:
        """Return a column chunk's metadata without reading its bytes, or None if the block lacks the column."""
        column_index = self._columns.column_indexes.get(source)
        return None if column_index is None else self.chunks[column_index]

    def value_bytes(self, source: str) -> int:
        """Estimate the average size of a column's values without reading them. A missing column has 0."""
        if (chunk := self.chunk_metadata(source)) is None:
            return 0
        if chunk.encoding is Encoding.SAME:
            return self.value_bytes(chunk.source)
        size = chunk.count if chunk.encoding is Encoding.OBJECT else chunk.raw_size or chunk.size
        if chunk.encoding is Encoding.DICTIONARY:
            return max(size - chunk.width * self.row_count, 0) // max(chunk.count, 1)
        return size // self.row_count

    def open_strings(self, source: str) -> ReadStrings | None:
        """Return a reader of ranges of a column's strings that uses no cache, or None if that would save no memory."""
        column_index = self._columns.column_indexes.get(source)
        if column_index is None or self.schema.field(column_index).type != pa.string():
            return None
        if not self._is_valid_utf8(column_index):
            return None
        return self._columns.unpacked.open_ranges(self._verified_chunk(column_index), self.row_count)

    def unpack_few(self, source: str, positions: np.ndarray, kind: pa.DataType) -> pa.Array | None:
        """Return some rows of a packed column of numbers of this type, without unpacking the others.

        Return None for any other column, and if the rows are far apart or the whole chunk is worth caching.
        """
        column_index = self._columns.column_indexes.get(source)
        if column_index is None or not self.chunks[column_index].raw_size or not len(positions):
            return None
        if not is_fixed_width(kind) or self.schema.field(column_index).type != kind:
            return None
        chunk, wanted = self._verified_chunk(column_index), range(int(positions.min()), int(positions.max()) + 1)
        found = self._columns.unpacked.read_range(chunk, wanted, rows=self.row_count, storage_type=kind)
        if found is None:
            return None
        values, is_valid = to_numpy(found)
        in_range: np.ndarray = positions - wanted.start
        return from_numpy(values[in_range], kind, None if is_valid is None else is_valid[in_range])

    def open_packed(self, source: str, kind: pa.DataType) -> tuple[ColumnChunk, list[Section]] | None:
        """Return the verified chunk of a column and its sections, or None unless it is packed and has this type."""
        column_index = self._columns.column_indexes.get(source)
        if column_index is None or self.schema.field(column_index).type != kind:
            return None
        chunk = self._verified_chunk(column_index)
        sections = read_sections(self._columns.unpacked.read_stored(chunk)) if chunk.raw_size else None
        return None if sections is None else (chunk, sections)

    def read_ranges(self, source: str, ranges: Sequence[range]) -> pa.Array:
        """Return ascending ranges of a stored column's rows in storage representation, and cache nothing."""
        column_index = self._columns.column_indexes[source]
        chunk = self._verified_chunk(column_index)
        kind = self.schema.field(column_index).type
        found = self._columns.unpacked.read_once(chunk, ranges, kind) if is_fixed_width(kind) else None
        if found is not None:
            return found
        whole = self._decode_column(column_index, is_once=True)
        return pa.concat_arrays([whole.slice(rows.start, len(rows)) for rows in ranges])

    def match_strings(self, source: str, wanted: Collection[str]) -> np.ndarray:
        """Return a mask of the rows whose string in a stored column is a wanted one. It is compared where it lies."""
        column_index = self._columns.column_indexes[source]
        chunk = self._verified_chunk(column_index)
        if chunk.encoding is Encoding.DICTIONARY and self._is_valid_utf8(column_index):
            listed = read_dictionary_array(chunk, self._bytes(chunk), self.row_count, pa.string())
            flags = _match_strings(listed.dictionary, wanted).take(listed.indices)
        else:
            flags = _match_strings(self._decode_column(column_index), wanted)
        mask: np.ndarray = (flags.fill_null(False) if flags.null_count else flags).to_numpy(zero_copy_only=False)
        return mask

    def column(self, source: str) -> pa.Array | None:
        """Decode a column in storage representation, or return None if it was added later."""
        column_index = self._columns.column_indexes.get(source)
        return None if column_index is None else self._decode_column(column_index)

    def is_worth_decoding(self, count: int) -> bool:
        """Return True if decoding a column takes less time than reading so many of its values one by one."""
        return count >= _DECODED_CELLS_MIN + self.row_count // _DECODED_ROWS_PER_CELL

    def values(self, source: str, positions: np.ndarray | None) -> pa.Array:
        """Decode the rows at ``positions`` (all if None) of a stored column in storage representation."""
        column_index = self._columns.column_indexes[source]
        chunk = self._verified_chunk(column_index)
        if (derivation := DERIVATIONS.get(chunk.encoding)) is not None:
            return expand(derivation.values(self, source, positions))
        if positions is not None and chunk.encoding is Encoding.DICTIONARY and self._is_valid_utf8(column_index):
            storage_type = self.schema.field(column_index).type
            listed = read_dictionary_array(chunk, self._bytes(chunk), self.row_count, storage_type)
            return expand(listed.take(pa.array(positions)))
        array = self._decode_column(column_index)
        return array if positions is None else array.take(pa.array(positions))

    def execution_column(
        self, source: str, data_type: DataType, live: np.ndarray | None, cache_key: object = None
    ) -> tuple[pa.Array, int]:
        """Return a column's rows at the positions ``live`` (all rows if None) in execution representation.

        Also return the bytes of memory that they use beyond the mapped file. If the caller keeps them in the column
        cache under ``cache_key``, that also excludes an unpacked chunk, whose eviction then removes the entry.
        """
        column_index = self._columns.column_indexes[source]
        chunk = self._verified_chunk(column_index)
        if chunk.encoding in DERIVATIONS:
            return self._derived_execution_column(source, data_type, live)
        target, storage_type = arrow_type(data_type), self.schema.field(column_index).type
        is_text = target == pa.string_view() and storage_type == pa.string()
        is_few = live is not None and self.is_sparse_selection(chunk, live)
        if is_text and self._is_valid_utf8(column_index) and not is_few:
            views, made = decode_views(chunk, self._bytes(chunk), self.row_count)
            if live is not None:
                views = take_string_views(views, live)
            return views, made + self._columns.unpacked.share(chunk, cache_key) + _ENTRY_BYTES
        if is_text and live is not None and (few := self._unpack_few_strings(column_index, live)) is not None:
            return cast_stored_column(few, target), few.get_total_buffer_size() + VIEW_BYTES * len(few) + _ENTRY_BYTES
        array = self._decode_column(column_index)
        is_map = chunk.encoding in (Encoding.PLAIN, Encoding.ARROW) and self._is_valid_utf8(column_index)
        if live is not None:
            array, is_map = array.take(pa.array(live)), False
        if array.type != target:
            array, is_map = cast_stored_column(array, target), False
        size = self._columns.unpacked.share(chunk, cache_key) if is_map else array.get_total_buffer_size()
        return array, size + _ENTRY_BYTES

    def _unpack_few_strings(self, column_index: int, positions: np.ndarray) -> pa.Array | None:
        """Return some packed strings from their pages alone, or None if they are far apart or worth caching."""
        chunk = self.chunks[column_index]
        if not chunk.raw_size or not len(positions) or not self._is_valid_utf8(column_index):
            return None
        wanted = range(int(positions.min()), int(positions.max()) + 1)
        found = self._columns.unpacked.read_range(chunk, wanted, rows=self.row_count, storage_type=pa.string())
        return None if found is None else take_strings(found, positions - wanted.start)

    def _derived_execution_column(
        self, source: str, data_type: DataType, live: np.ndarray | None
    ) -> tuple[pa.Array, int]:
        derivation = DERIVATIONS[self.chunks[self._columns.column_indexes[source]].encoding]
        if (equal := derivation.equal_column(self, source)) is not None:
            return self.execution_column(equal, data_type, live)
        array, target = derivation.values(self, source, live), arrow_type(data_type)
        if is_dictionary(array) and target == pa.string_view():
            # The views of all rows share the characters of the dictionary, whose last entry stands for NULL.
            distinct = pa.concat_arrays([array.dictionary, pa.nulls(1, pa.string())]).cast(target)
            array = take_rows(distinct, array.indices.cast(pa.int32()).fill_null(len(distinct) - 1).to_numpy())
        elif (array := expand(array)).type != target:
            array = cast_stored_column(array, target)
        return array, _ENTRY_BYTES + array.get_total_buffer_size()

    def is_sparse_selection(self, chunk: ColumnChunk, positions: np.ndarray) -> bool:
        """Return True if so few rows of a chunk are selected that copying its PLAIN strings, or making its objects or
        ids, is cheaper for them than building views for all rows.
        """
        is_by_row = chunk.encoding in (Encoding.PLAIN, Encoding.OBJECT, Encoding.PRIMARY_KEY)
        return is_by_row and len(positions) * _FEW_ROWS < self.row_count

    def codes(self, source: str, data_type: DataType, live: np.ndarray | None) -> tuple[Codes | None, int]:
        """Return a column's rows at the positions ``live`` (all if None) as dictionary indexes or frame offsets.

        The first result is None if the chunk is not stored that way, has an earlier type than ``data_type``, or holds
        invalid UTF-8. The second is the memory in bytes that the result may use beyond the mapped file.
        """
        column_index = self._columns.column_indexes[source]
        chunk, storage_type = self._verified_chunk(column_index), self.schema.field(column_index).type
        if (
            not has_codes(chunk, storage_type)
            or storage_type != stored_type(data_type)
            or not self._is_valid_utf8(column_index)
        ):
            return None, _ENTRY_BYTES
        codes = read_codes(chunk, self._bytes(chunk), self.row_count, storage_type)
        codes = codes if live is None else codes.take(live)
        made = codes.numbers.nbytes if codes.numbers.flags.owndata else 0
        return codes, made + self._columns.unpacked.measure(chunk) + VIEW_BYTES * chunk.count + _ENTRY_BYTES

    def _decode_column(self, column_index: int, *, is_once: bool = False) -> pa.Array:
        """Decode the column at an index in storage representation, escaping any bytes that are invalid UTF-8."""
        chunk, field = self._verified_chunk(column_index), self.schema.field(column_index)
        if chunk.encoding in DERIVATIONS:
            return self.values(field.name, None)
        array = decode(chunk, self._bytes(chunk, is_once=is_once), self.row_count, field.type)
        return array if self._is_valid_utf8(column_index) else escape_invalid_utf8(array)

    @property
    def has_valid_utf8(self) -> bool:
        """Return True if every string in the block is valid UTF-8."""
        return self._columns.has_valid_utf8 or all(
            self._is_valid_utf8(column_index) for column_index in range(len(self.chunks))
        )

    def _is_valid_utf8(self, column_index: int) -> bool:
        """Return True if the column at this index contains no invalid UTF-8."""
        if self._columns.has_valid_utf8:
            return True
        sound = self._valid_utf8.get(column_index)
        if sound is None:
            chunk, storage_type = self._verified_chunk(column_index), self.schema.field(column_index).type
            if (derivation := DERIVATIONS.get(chunk.encoding)) is not None:
                inputs = derivation.inputs(self, self.schema.field(column_index).name)
                sound = all(self._is_valid_utf8(self._columns.column_indexes[name]) for name in inputs)
            else:
                sound = not holds_text(storage_type) or is_utf8(
                    decode(chunk, self._bytes(chunk), self.row_count, storage_type)
                )
            self._valid_utf8[column_index] = sound
        return sound

    # --- bytes -------------------------------------------------------------------------------------------------------

    def _verified_chunk(self, column_index: int) -> ColumnChunk:
        """Return the column chunk at an index, verifying its checksum on first use. Raises SegmentDamaged."""
        chunk = self.chunks[column_index]
        if not self._checked[column_index]:
            if checksum_of(self._columns.unpacked.read_stored(chunk)) != chunk.checksum:
                name = self.schema.names[column_index]
                raise SegmentDamaged(
                    f"{self.file.path} is damaged: the checksum of column {name} of block {self.index} does not match"
                )
            self._checked[column_index] = 1
        return chunk

    def unchecked_bytes(self, source: str) -> int:
        """Return the size of a column's chunk if its checksum has yet to be verified, and otherwise 0."""
        column_index = self._columns.column_indexes.get(source)
        return 0 if column_index is None or self._checked[column_index] else self.chunks[column_index].size

    def check(self, source: str) -> None:
        """Verify the checksum of a column that the block has. Raises SegmentDamaged."""
        self._verified_chunk(self._columns.column_indexes[source])

    def chunk_bytes(self, source: str) -> pa.Buffer:
        """Return the verified and unpacked bytes of a column's chunk. Raises SegmentDamaged."""
        return self._bytes(self._verified_chunk(self._columns.column_indexes[source]))

    def _bytes(self, chunk: ColumnChunk, *, is_once: bool = False) -> pa.Buffer:
        """Return a column chunk's encoded bytes. What has to be unpacked is cached, unless it is read just once."""
        columns = self._columns
        if chunk.raw_size or columns.mapped is None:
            return columns.unpacked.get_once(chunk) if is_once else columns.unpacked.get(chunk)
        return columns.mapped.slice(chunk.offset, chunk.size)

    def as_encoded(self) -> EncodedBlock:
        """Return the block's verified on-disk bytes, for copying into another segment with the same
        schema and codec.
        """
        chunks = [self._verified_chunk(column_index) for column_index in range(len(self.chunks))]
        stored = [(chunk, self._columns.unpacked.read_stored(chunk)) for chunk in chunks]
        return EncodedBlock(self.row_count, stored, self._columns.own_schema)

    # --- cells -------------------------------------------------------------------------------------------------------

    def reader(self, source: str, data_type: DataType) -> CellReader:
        """Return a cached function that maps a row position to the column's SQL value."""
        found = self.readers.get(source)
        if found is not None:
            return found
        column_index = self._columns.column_indexes.get(source)
        if column_index is None:
            self.readers[source] = read_null
            return read_null
        if len(self.readers) >= limits.BLOCK_READERS_MAX and (found := self._find_cached_reader(source, column_index)):
            return found
        chunk, storage_type = self._verified_chunk(column_index), self.schema.field(column_index).type
        if (derivation := DERIVATIONS.get(chunk.encoding)) is not None:
            if len(self.readers) >= limits.BLOCK_READERS_MAX:
                return self.cached(
                    (source, "cells"), lambda: (derivation.reader(self, source, data_type), _READER_BYTES)
                )
            reader = self.readers[source] = derivation.reader(self, source, data_type)
            return reader
        is_sound = self._is_valid_utf8(column_index)
        if is_sound and self._columns.unpacked.measure(chunk):
            unpacked = self._columns.unpacked.reader(
                chunk,
                rows=self.row_count,
                storage_type=storage_type,
                data_type=data_type,
                borrower=(self.readers, source),
            )
            if unpacked is not None:
                return unpacked
        elif is_sound and len(self.readers) < limits.BLOCK_READERS_MAX:
            in_place = chunk_reader(chunk, self._bytes(chunk), self.row_count, storage_type, data_type)
            if in_place is not None:
                self.readers[source] = in_place
                return in_place

        def make() -> tuple[CellReader, int]:
            made = None
            if is_sound:
                made = chunk_reader(chunk, self._bytes(chunk), self.row_count, storage_type, data_type)
            if made is not None:
                return made, _READER_BYTES
            array = self._decode_column(column_index)
            return cell_reader(array, data_type), array.get_total_buffer_size() + _ENTRY_BYTES

        # An object needs the integers of a widened sub-column as they are stored.
        return self.cached((source, "cells" if storage_type == stored_type(data_type) else "converted cells"), make)

    def _find_cached_reader(self, source: str, column_index: int) -> CellReader | None:
        """Return a reader that had no room in ``readers``. A row of a wide table needs hundreds of these."""
        chunk, columns = self.chunks[column_index], self._columns
        is_cached = chunk.raw_size or (columns.mapped is None and chunk.size)
        found = columns.unpacked.find_reader(chunk) if is_cached else None
        return found or columns.cache.find((columns.key, source, self.index, "cells"))

    def lasting_reader(self, source: str, data_type: DataType) -> CellReader:
        """Return a cell reader like :meth:`reader`, which holds no memory that the cache should be able to evict."""
        readers = self.readers
        if not self.cached_bytes(source):
            read = self.reader(source, data_type)
            if source in readers:
                return read
        return lambda row: (readers.get(source) or self.reader(source, data_type))(row)

    def cached[T](self, name: tuple[str, str], make: Callable[[], tuple[T, int]]) -> T:
        """Return what ``make`` builds from this block, through the node's cache. ``make`` also returns its size.

        ``name`` is a column's name and a word for the kind of entry.
        """
        found: T = self._columns.cache.get((self._columns.key, name[0], self.index, name[1]), make)
        return found


def _match_strings(strings: pa.Array, wanted: Collection[str]) -> pa.Array:
    """Return whether each string is a wanted one. Comparing takes a third of the time of hashing."""
    listed = pa.array(wanted, strings.type)
    return pc.equal(strings, listed[0]) if len(listed) == 1 else pc.is_in(strings, listed)
