"""Encodes and decodes the translog records of kind ``series``, in which a sample names its series by a number.

  body: first number (u32) | rows (u32) | size of the series (u32) | size of the points (u32)
        | new series (Arrow IPC message, or nothing) | points (Arrow IPC message) | the number of each row (u32)

A record defines the series that the file has not seen, with consecutive numbers from the *first number* on. If that is
0, the record forgets all earlier series and so is complete in itself. A writer may begin again like this at any time.
Another copy is sent complete records or references, and so need not know anything about this one's files.

The record's schema has the series columns, ``_series_id``, ``_fingerprint`` and the point columns. Its metadata has the
table's key, from which the ids of the rows follow.
"""

from __future__ import annotations

import struct
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.model.series_rows import SeriesRows
from cratepy.resources.caches import Cache, CacheName
from cratepy.storage.head.growing_columns import ArrowPieces, with_room
from cratepy.storage.head.series_keys import SeriesIds, SeriesKey, find_series_schema
from cratepy.storage.head.series_numbers import Numbering, SeriesNumbers
from cratepy.storage.translog.records import compress_body, expand_body
from cratepy.support.decoders import make_json_decoder
from cratepy.types.fixed_width import from_numpy, view_numbers

#: After this many bytes of series a translog file defines them anew, so that its reader can forget the earlier ones.
TRANSLOG_SERIES_BYTES_MAX: Final = 256 * limits.MIB

_SIZES: Final = struct.Struct("<IIII")
_IDENTITY: Final = (pa.field("_series_id", pa.int64()), pa.field("_fingerprint", pa.int64()))
_KEY: Final = b"series_key"
_decode_key: Final = make_json_decoder(SeriesKey).decode


class RecordLayout(msgspec.Struct, frozen=True):
    """The schema of a record, and its parts."""

    schema: pa.Schema
    key: SeriesKey
    series: pa.Schema
    #: The series columns, followed by the id and the fingerprint.
    definitions: pa.Schema
    points: pa.Schema

    @staticmethod
    def join(key: SeriesKey, series: pa.Schema, points: pa.Schema) -> RecordLayout:
        definitions = pa.schema([*series, *_IDENTITY])
        schema = pa.schema([*definitions, *points], metadata={_KEY: msgspec.json.encode(key)})
        return RecordLayout(schema, key, series, definitions, points)

    @staticmethod
    def split(schema: pa.Schema) -> RecordLayout:
        """Take a record's schema apart. Raises ArrowInvalid or MsgspecError if it is of another kind."""
        fields = list(schema)
        count = schema.get_field_index(_IDENTITY[0].name)
        if count < 0 or _KEY not in (schema.metadata or ()):
            raise pa.ArrowInvalid("not a schema of series")
        end = count + len(_IDENTITY)
        key = _decode_key(schema.metadata[_KEY])
        return RecordLayout(schema, key, pa.schema(fields[:count]), pa.schema(fields[:end]), pa.schema(fields[end:]))


_LAYOUTS: Final = Cache[int, RecordLayout](CacheName.ARROW_SCHEMAS, limits.PLAN_CACHE_ENTRIES_MAX)


def find_layout(schema: pa.Schema) -> RecordLayout:
    """Return :meth:`RecordLayout.split`, cached by the identity of the schema, which the layout keeps alive."""
    return _LAYOUTS.get(id(schema)) or _LAYOUTS.put(id(schema), RecordLayout.split(schema))


class HeadNumbering(msgspec.Struct, frozen=True):
    """The numbers that the series of some rows have in a head, and the ``identity`` of that head."""

    head: object
    numbering: Numbering


class EncodedSeries(msgspec.Struct, frozen=True):
    """The schema and the body of a record, and what the encoder has to remember once that is logged."""

    layout: RecordLayout
    body: bytes | pa.Buffer
    uncompressed_bytes: int
    definition_bytes: int
    numbering: Numbering
    #: Whose numbers those are: the encoder's own, or those of the head with this identity.
    numbered_by: object

    @property
    def is_complete(self) -> bool:
        """Return True if the record can be read without those before it."""
        return self.numbering.known_count == 0


class SeriesEncoder:
    """Encodes the records of one translog file. A new encoder begins with a complete record.

    On a primary, the file has usually defined exactly the series that the head has. The encoder then takes over the
    head's numbers instead of looking up each series a second time. A replica logs rows long before its head gets them,
    so there the encoder has numbers of its own.
    """

    __slots__ = ("_defined_bytes", "_defined_count", "_layout", "_numbered_by")

    def __init__(self) -> None:
        self._layout: RecordLayout | None = None
        self._numbered_by: object = None
        #: The number and the size of the definitions that a reader of the file has to keep.
        self._defined_count = self._defined_bytes = 0

    def encode(self, ids: SeriesIds, in_head: HeadNumbering | None = None) -> EncodedSeries:
        """Encode rows whose series are plain arrays. This changes nothing until :meth:`remember` is called."""
        rows, layout = ids.rows, self._layout
        series_schema = find_series_schema(rows)
        has_same_series = layout is not None and layout.key == ids.key and layout.series.equals(series_schema)
        if layout is None or not has_same_series or not layout.points.equals(rows.points.schema):
            layout = RecordLayout.join(ids.key, series_schema, rows.points.schema)
        numbered_by = self._numbered_by
        if not has_same_series or self._defined_bytes > TRANSLOG_SERIES_BYTES_MAX:
            numbered_by = None
        if in_head is not None:
            known_count = in_head.numbering.known_count
            if known_count == 0 or (numbered_by is in_head.head and known_count == self._defined_count):
                return _encode(rows, layout, in_head.numbering, in_head.head)
        numbers = numbered_by if isinstance(numbered_by, SeriesNumbers) else SeriesNumbers()
        return _encode(rows, layout, numbers.assign(rows.series_ids, rows.fingerprints), numbers)

    def remember(self, encoded: EncodedSeries, rows: SeriesRows) -> None:
        """Note that the file has the record of these rows, which was the last to be encoded."""
        numbering = encoded.numbering
        self._defined_count = numbering.known_count + len(numbering.new_rows)
        self._defined_bytes = encoded.definition_bytes + (0 if encoded.is_complete else self._defined_bytes)
        self._layout = encoded.layout
        self._numbered_by = encoded.numbered_by
        if isinstance(encoded.numbered_by, SeriesNumbers):
            encoded.numbered_by.add(numbering, rows.series_ids, rows.fingerprints)


def encode_for_replica(encoded: EncodedSeries, rows: SeriesRows) -> bytes | pa.Buffer:
    """Return the body of a complete record with the same rows as an encoded one."""
    if encoded.is_complete:
        return encoded.body
    _, first_rows, numbers = np.unique(encoded.numbering.numbers, return_index=True, return_inverse=True)
    numbers = numbers.astype(np.int32)
    return _encode(rows, encoded.layout, Numbering(numbers, numbers, first_rows, 0), None).body


def _encode(rows: SeriesRows, layout: RecordLayout, numbering: Numbering, numbered_by: object) -> EncodedSeries:
    definitions: bytes | pa.Buffer = b""
    if len(new_rows := numbering.new_rows):
        identity = [from_numpy(column[new_rows], pa.int64()) for column in (rows.series_ids, rows.fingerprints)]
        columns = [*rows.read_series(new_rows).columns, *identity]
        definitions = pa.RecordBatch.from_arrays(columns, schema=layout.definitions).serialize()
    points = rows.points.serialize()
    sizes = _SIZES.pack(numbering.known_count, rows.num_rows, len(definitions), len(points))
    body = b"".join((sizes, definitions, points, numbering.numbers.data))
    return EncodedSeries(
        layout, compress_body(body, rows.num_rows), len(body), len(definitions), numbering, numbered_by
    )


class SeriesDecoder:
    """Decodes the records of one translog file. It has to be given all of them, in their order."""

    __slots__ = ("_definitions", "_fingerprints", "_ids")

    def __init__(self) -> None:
        self._definitions = ArrowPieces(pa.concat_batches)
        self._ids: np.ndarray = np.zeros(0, np.int64)
        self._fingerprints: np.ndarray = np.zeros(0, np.int64)

    def decode(self, body: bytes | memoryview, schema: pa.Schema) -> SeriesIds:
        """Return the rows of a record with their ids. They stay valid when later records are decoded.

        Raises ArrowException, MsgspecError, IndexError or struct.error if the record is malformed.
        """
        layout, data = find_layout(schema), expand_body(body)
        first_number, row_count, definition_bytes, point_bytes = _SIZES.unpack_from(data)
        numbers_at = _SIZES.size + definition_bytes + point_bytes
        if first_number == 0:
            self._definitions = ArrowPieces(pa.concat_batches)
        if first_number != self._definitions.count or numbers_at + 4 * row_count != len(data) or not row_count:
            raise IndexError(f"a record of {row_count} rows continues at series {first_number}")
        if definition_bytes:
            self._define(pa.ipc.read_record_batch(data.slice(_SIZES.size, definition_bytes), layout.definitions))
        points = pa.ipc.read_record_batch(data.slice(_SIZES.size + definition_bytes, point_bytes), layout.points)
        numbers: np.ndarray = np.frombuffer(data, np.uint32, row_count, numbers_at).astype(np.int64)
        definitions = self._definitions
        if points.num_rows != row_count or numbers.max() >= definitions.count:
            raise IndexError("a row has no points or no series")
        rows = SeriesRows(
            series_ids=self._ids[numbers],
            fingerprints=self._fingerprints[numbers],
            points=points,
            read_series=lambda wanted: definitions.take(numbers[wanted]),
            series_schema=layout.series,
        )
        return SeriesIds(rows, layout.key)

    def _define(self, batch: pa.RecordBatch) -> None:
        first = self._definitions.count
        end = first + batch.num_rows
        self._ids = with_room(self._ids, end)
        self._fingerprints = with_room(self._fingerprints, end)
        self._ids[first:end] = view_numbers(batch.column(_IDENTITY[0].name))
        self._fingerprints[first:end] = view_numbers(batch.column(_IDENTITY[1].name))
        # The copy does not keep the points of the record in memory.
        self._definitions.append(pa.concat_batches([batch.select(range(batch.num_columns - len(_IDENTITY)))]))
