"""Reads the blocks of a segment from its memory-mapped ``columns`` file, as arrays or cell by cell.

A column chunk's checksum is verified before its first use, so corruption raises :class:`SegmentDamaged` and never
produces a wrong result. Segments from earlier versions may contain invalid UTF-8, which is repaired on read and
permanently by the next merge. Decompressed data is kept in the node's bounded cache; data that can be read in place is
not cached.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import ShardFailed
from cratepy.model.arrow import arrow_type, stored_type
from cratepy.model.types import BIGINT, BYTE, INTEGER, SMALLINT, TEXT, TIMESTAMPTZ, DataType
from cratepy.model.utf8 import holds_text, is_utf8, mended
from cratepy.records import dataclass
from cratepy.storage.cells import CellReader, as_type, cell_reader
from cratepy.storage.codes import Codes, codes_of, has_codes
from cratepy.storage.columns import VIEW_BYTES, ColumnCache, selected_views
from cratepy.storage.decoding import decode, decode_views, piece_reader
from cratepy.storage.encoding import Encoding, Piece
from cratepy.storage.hashing import checksum_of

#: Level 3 saves a tenth more than level 1 and takes twice as long (2 µs per row of 31 columns). Higher levels gain
#: little.
ZSTD: Final = pa.Codec("zstd", compression_level=3)
#: If fewer than one row in this many is selected, strings are copied, because building views would read all of them.
_FEW_ROWS: Final = 16
#: The overhead of a cache entry in addition to its buffers.
_ENTRY_BYTES: Final = 512
_READER_BYTES: Final = 2_048
#: The SQL type for reading a key column that ``_id`` is derived from, by storage type.
_KEY_TYPES: Final[dict[pa.DataType, DataType]] = {
    pa.int8(): BYTE,
    pa.int16(): SMALLINT,
    pa.int32(): INTEGER,
    pa.int64(): BIGINT,
    pa.timestamp("ms"): TIMESTAMPTZ,
    pa.string(): TEXT,
}


class SegmentDamaged(ShardFailed):
    """A segment file is corrupt: the bytes read differ from the bytes written."""


class StoredColumns:
    """The mapped ``columns`` file of a segment and its schema, shared by all its blocks."""

    __slots__ = ("cache", "data", "has_sound_texts", "key", "path", "places", "schema")

    def __init__(
        self,
        data: pa.Buffer,
        schema: pa.Schema,
        *,
        path: str,
        cache: ColumnCache,
        key: object,
        has_sound_texts: bool,
    ) -> None:
        self.data = data
        self.schema = schema
        self.path = path
        self.cache = cache
        self.key = key
        self.has_sound_texts = has_sound_texts
        #: The index of each source among a block's column chunks.
        self.places: Mapping[str, int] = {name: place for place, name in enumerate(schema.names)}


@dataclass(frozen=True, slots=True)
class KeptBlock:
    """An already encoded block that a merge copies into the new segment unchanged: its column chunks
    and their bytes.
    """

    num_rows: int
    pieces: Sequence[tuple[Piece, pa.Buffer]]

    @property
    def nbytes(self) -> int:
        return sum(piece.size for piece, _ in self.pieces)


def _read_null(row: int) -> None:
    return None


class StoredBlock:
    """One block of a segment; the on-disk counterpart of :class:`~cratepy.storage.blocks.Block`. Thread-safe."""

    __slots__ = ("_checked", "_columns", "_sound", "index", "pieces", "readers", "row_count")

    def __init__(self, columns: StoredColumns, index: int, rows: int, pieces: Sequence[Piece]) -> None:
        self._columns = columns
        self.index = index
        self.row_count = rows
        self.pieces = pieces
        #: The cell readers that read in place, by source. Beyond ``BLOCK_READERS_MAX``, readers go into the node's
        #: cache.
        self.readers: dict[str, CellReader] = {}
        #: 1 for each column chunk whose checksum has been verified.
        self._checked = bytearray(len(pieces))
        #: Cached UTF-8 validity by column index. Used only for segments that do not guarantee it.
        self._sound: dict[int, bool] = {}

    @property
    def schema(self) -> pa.Schema:
        return self._columns.schema

    @property
    def raw_bytes(self) -> int:
        """Return the size of the encoded columns before compression."""
        return sum(piece.raw_size or piece.size for piece in self.pieces)

    @property
    def batch(self) -> pa.RecordBatch:
        """Decode all columns in storage representation, without caching."""
        return self.batch_of(self.schema)

    def batch_of(self, schema: pa.Schema) -> pa.RecordBatch:
        """Decode the columns of ``schema`` in storage representation, without caching."""
        arrays = [self._array(self._columns.places[name]) for name in schema.names]
        return pa.RecordBatch.from_arrays(arrays, schema=schema)

    def has(self, source: str) -> bool:
        return source in self._columns.places

    def described(self, source: str) -> Piece | None:
        """Return a column chunk's metadata without reading its bytes, or None if the block lacks the column."""
        place = self._columns.places.get(source)
        return None if place is None else self.pieces[place]

    def column(self, source: str) -> pa.Array | None:
        """Decode a column in storage representation, without caching.

        Return None if it was added later and so is all NULL.
        """
        place = self._columns.places.get(source)
        return None if place is None else self._array(place)

    def flight(self, source: str, data_type: DataType, live: np.ndarray | None) -> tuple[pa.Array, int]:
        """Return the rows ``live`` of a column in execution representation, and the memory they use beyond the mapped
        file.
        """
        place = self._columns.places[source]
        piece = self._followed(place)
        target, at_rest = arrow_type(data_type), self.schema.field(place).type
        is_text = target == pa.string_view() and at_rest == pa.string()
        is_few = live is not None and self.are_few(piece, live)
        if piece.encoding is not Encoding.SAME and is_text and self._is_sound(place) and not is_few:
            views, made = decode_views(piece, self._bytes(piece), self.row_count)
            if live is not None:
                views = selected_views(views, live)
            return views, made + piece.raw_size + _ENTRY_BYTES
        array = self._array(place)
        is_map = piece.encoding in (Encoding.PLAIN, Encoding.ARROW) and not piece.raw_size and self._is_sound(place)
        if live is not None:
            array, is_map = array.take(pa.array(live)), False
        if array.type != target:
            array, is_map = as_type(array, target), False
        return array, _ENTRY_BYTES + (0 if is_map else array.get_total_buffer_size())

    def are_few(self, piece: Piece, places: np.ndarray) -> bool:
        """Return True if so few rows of a PLAIN string chunk are selected that copying them is cheaper than building
        views.
        """
        return piece.encoding is Encoding.PLAIN and len(places) * _FEW_ROWS < self.row_count

    def codes(self, source: str, data_type: DataType, live: np.ndarray | None) -> tuple[Codes | None, int]:
        """Return the dictionary codes of the rows ``live`` (None if not stored as codes), and the memory they may use
        beyond the mapped file.
        """
        place = self._columns.places[source]
        piece, at_rest = self._piece(place), self.schema.field(place).type
        if not has_codes(piece, at_rest) or at_rest != stored_type(data_type) or not self._is_sound(place):
            return None, _ENTRY_BYTES
        codes = codes_of(piece, self._bytes(piece), self.row_count, at_rest)
        codes = codes if live is None else codes.of_rows(live)
        made = codes.numbers.nbytes if codes.numbers.flags.owndata else 0
        return codes, made + piece.raw_size + VIEW_BYTES * piece.count + _ENTRY_BYTES

    def _followed(self, place: int) -> Piece:
        """Return the verified chunk at a column index, or the key column's chunk if it is a SAME reference to a string
        column.
        """
        piece = self._piece(place)
        if piece.encoding is Encoding.SAME:
            other = self._columns.places[piece.source]
            if self.schema.field(other).type == pa.string():
                return self._piece(other)
        return piece

    def _array(self, place: int) -> pa.Array:
        """Decode the column at an index in storage representation, resolving SAME references and repairing invalid
        UTF-8.
        """
        piece, at_rest = self._piece(place), self.schema.field(place).type
        if piece.encoding is not Encoding.SAME:
            array = decode(piece, self._bytes(piece), self.row_count, at_rest)
            return array if self._is_sound(place) else mended(array)
        key = self._array(self._columns.places[piece.source])
        if pa.types.is_timestamp(key.type):
            key = key.view(pa.int64())
        return key.cast(pa.string())

    @property
    def has_sound_texts(self) -> bool:
        """Return True if every string in the block is valid UTF-8."""
        return self._columns.has_sound_texts or all(self._is_sound(place) for place in range(len(self.pieces)))

    def _is_sound(self, place: int) -> bool:
        """Return True if the column at this index contains no invalid UTF-8."""
        if self._columns.has_sound_texts:
            return True
        sound = self._sound.get(place)
        if sound is None:
            piece, at_rest = self._piece(place), self.schema.field(place).type
            if piece.encoding is Encoding.SAME:
                sound = self._is_sound(self._columns.places[piece.source])
            else:
                sound = not holds_text(at_rest) or is_utf8(decode(piece, self._bytes(piece), self.row_count, at_rest))
            self._sound[place] = sound
        return sound

    # --- bytes -------------------------------------------------------------------------------------------------------

    def _piece(self, place: int) -> Piece:
        """Return the column chunk at an index, verifying its checksum on first use. Raises SegmentDamaged."""
        piece = self.pieces[place]
        if not self._checked[place]:
            data = self._columns.data.slice(piece.offset, piece.size)
            if checksum_of(data) != piece.checksum:
                name = self.schema.names[place]
                raise SegmentDamaged(
                    f"{self._columns.path} is damaged: the checksum of column {name} of block {self.index} does not match"
                )
            self._checked[place] = 1
        return piece

    def check(self, source: str) -> None:
        """Verify the checksum of a column that the block has. Raises SegmentDamaged."""
        self._piece(self._columns.places[source])

    def _bytes(self, piece: Piece) -> pa.Buffer:
        """Return a column chunk's encoded bytes, decompressing them if necessary."""
        data = self._columns.data.slice(piece.offset, piece.size)
        if piece.raw_size:
            return ZSTD.decompress(data, decompressed_size=piece.raw_size)
        return data

    def kept(self) -> KeptBlock:
        """Return the block's verified on-disk bytes, for copying into another segment with the same
        schema and codec.
        """
        pieces = [self._piece(place) for place in range(len(self.pieces))]
        return KeptBlock(
            self.row_count, [(piece, self._columns.data.slice(piece.offset, piece.size)) for piece in pieces]
        )

    # --- cells -------------------------------------------------------------------------------------------------------

    def reader(self, source: str, data_type: DataType) -> CellReader:
        """Return a cached function that maps a row position to the column's SQL value."""
        found = self.readers.get(source)
        if found is not None:
            return found
        place = self._columns.places.get(source)
        if place is None:
            self.readers[source] = _read_null
            return _read_null
        piece, at_rest = self._piece(place), self.schema.field(place).type
        if piece.encoding is Encoding.SAME:
            reader = self.readers[source] = self._key_reader(piece)
            return reader
        is_sound = self._is_sound(place)
        if is_sound and not piece.raw_size and len(self.readers) < limits.BLOCK_READERS_MAX:
            in_place = piece_reader(piece, self._bytes(piece), self.row_count, at_rest, data_type)
            if in_place is not None:
                self.readers[source] = in_place
                return in_place

        def make() -> tuple[CellReader, int]:
            made = None
            if is_sound:
                made = piece_reader(piece, self._bytes(piece), self.row_count, at_rest, data_type)
            if made is not None:
                return made, _READER_BYTES + piece.raw_size
            array = self._array(place)
            return cell_reader(array, data_type), array.get_total_buffer_size() + _ENTRY_BYTES

        cached: CellReader = self._columns.cache.get((self._columns.key, source, self.index, "cells"), make)
        return cached

    def _key_reader(self, piece: Piece) -> CellReader:
        """Return a cell reader for ``_id`` that reads the key column and converts the value to a string."""
        source = piece.source
        data_type = _KEY_TYPES[self.schema.field(self._columns.places[source]).type]
        read, in_place = self.reader, self.reader(source, data_type)
        if source in self.readers:
            # This reader works in place, so capturing it pins no memory that the cache should be able to evict.
            return in_place if data_type is TEXT else lambda row: str(in_place(row))
        if data_type is TEXT:
            return lambda row: read(source, data_type)(row)
        return lambda row: str(read(source, data_type)(row))

    def document(self, row: int, layout: Any) -> dict[str, Any]:
        """Return a row as a dict of its non-NULL columns, which is the value of ``_doc``."""
        values = ((name, self.reader(source, layout.types[source])(row)) for name, source in layout.columns)
        return {name: value for name, value in values if value is not None}
