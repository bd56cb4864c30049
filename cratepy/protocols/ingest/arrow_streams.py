"""Reads an Arrow IPC stream from a client, which may be damaged or may announce far more data than it holds.

Arrow allocates whatever a compressed buffer announces, and trusts the offsets in an array. The sizes are therefore read
from the metadata first, and the arrays are validated before use. Source: Arrow's ``Message.fbs``.
"""

from __future__ import annotations

import struct
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import BadRequest, BodyTooLarge
from cratepy.protocols.ingest.row_sizes import measure_rows

#: The slots of fields in the FlatBuffers tables Message, DictionaryBatch and RecordBatch.
_HEADER: Final = 2
_DICTIONARY_DATA, _IS_DELTA = 1, 2
_NODES, _BUFFERS, _COMPRESSION = 1, 2, 3
_PLAIN_TYPES: Final = {pa.string_view(): pa.string(), pa.binary_view(): pa.binary()}


def read_stream(body: bytes, *, bytes_max: int) -> pa.RecordBatch:
    """Return all rows of a stream as one valid batch without views. Raises CrateError."""
    try:
        _check_sizes(body, bytes_max)
        reader = pa.ipc.open_stream(body, options=pa.ipc.IpcReadOptions(use_threads=False))
        schema, batches = reader.schema, list(reader)
        names = schema.names
        for batch in batches:
            batch.validate(full=True)
        if sum(batch.num_rows for batch in batches) > limits.INGEST_STREAM_ROWS_MAX:
            raise _too_large(f"{limits.INGEST_STREAM_ROWS_MAX:,} rows")
        if not batches:
            batches = [pa.record_batch([pa.nulls(0, field.type) for field in schema], schema=schema)]
        rows = batches[0] if len(batches) == 1 else pa.concat_batches(batches)
        str(schema)  # This decodes the names of nested fields.
        if measure_rows(rows).sum() > limits.INGEST_EXPANDED_BYTES_MAX:
            raise _too_large(f"{limits.INGEST_EXPANDED_BYTES_MAX:,} bytes of values")
        rows = pa.record_batch([array.cast(_without_views(array.type)) for array in rows.columns], names=names)
    except (pa.ArrowException, OSError, ValueError, struct.error) as error:
        raise BadRequest(f"The body is not an Arrow IPC stream: {error}") from None
    if not names or len(set(names)) < len(names):
        raise BadRequest("The stream needs at least one column, and each column a name of its own")
    return rows


def find_nanoseconds(rows: pa.RecordBatch) -> list[str]:
    """Return the names of the timestamp columns that have a value with a fraction of a microsecond."""
    return [
        field.name
        for field, array in zip(rows.schema, rows.columns, strict=True)
        if pa.types.is_timestamp(field.type) and field.type.unit == "ns"
        if (array.view(pa.int64()).drop_null().to_numpy() % 1000).any()
    ]


def _without_views(kind: pa.DataType) -> pa.DataType:
    """Return the type with plain strings in place of the views that Polars sends, from which Arrow cannot take rows."""
    if isinstance(kind, pa.JsonType):
        return pa.json_(_without_views(kind.storage_type))
    if pa.types.is_dictionary(kind):
        return pa.dictionary(kind.index_type, _without_views(kind.value_type))
    if pa.types.is_struct(kind):
        return pa.struct([part.with_type(_without_views(part.type)) for part in kind])
    if pa.types.is_map(kind):
        return pa.map_(_without_views(kind.key_type), _without_views(kind.item_type))
    if pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind):
        element = _without_views(kind.value_type)
        return kind if element == kind.value_type else pa.large_list(element)
    return _PLAIN_TYPES.get(kind, kind)


def _check_sizes(body: bytes, bytes_max: int) -> None:
    """Raise BodyTooLarge if the stream has too many messages, values, or bytes after decompression."""
    values = size = dictionary_size = 0.0
    for number, message in enumerate(pa.ipc.MessageReader.open_stream(body)):
        if number >= limits.INGEST_STREAM_MESSAGES_MAX:
            raise _too_large(f"{limits.INGEST_STREAM_MESSAGES_MAX:,} batches")
        if message.type not in ("record batch", "dictionary"):
            continue
        metadata, data = message.metadata.to_pybytes(), message.body or b""
        header = batch = _follow(metadata, _follow_offset(metadata, 0), _HEADER)
        if message.type == "dictionary":
            batch = _follow(metadata, header, _DICTIONARY_DATA)
        values += np.abs(_read_pairs(metadata, batch, _NODES)[:, 0].astype(float)).sum()
        buffers = _read_pairs(metadata, batch, _BUFFERS)
        own = np.abs(buffers[:, 1].astype(float)).sum()
        if _find_field(metadata, batch, _COMPRESSION) is not None:
            starts = buffers[buffers[:, 1] > 0, 0].tolist()
            own = max(own, sum(max(struct.unpack_from("<q", data, start)[0], 0) for start in starts))
        if message.type == "dictionary":
            # Arrow copies the whole dictionary to append a delta.
            flag = _find_field(metadata, header, _IS_DELTA)
            size += dictionary_size if flag is not None and metadata[flag] else 0
            dictionary_size += own
        size += own
        if size > bytes_max:
            raise _too_large(f"{bytes_max:,} bytes after decompression")
        if values > limits.INGEST_CELLS_MAX:
            raise _too_large(f"{limits.INGEST_CELLS_MAX:,} values")


def _too_large(limit: str) -> BodyTooLarge:
    return BodyTooLarge(f"The Arrow stream has more than {limit}. Send it in several requests.")


def _find_field(metadata: bytes, table: int, slot: int) -> int | None:
    """Return the position of a field of the FlatBuffers table at ``table``, or None if it has its default."""
    vtable = table - struct.unpack_from("<i", metadata, table)[0]
    entry = 4 + 2 * slot
    if entry >= struct.unpack_from("<H", metadata, vtable)[0]:
        return None
    offset: int = struct.unpack_from("<H", metadata, vtable + entry)[0]
    return table + offset if offset else None


def _follow(metadata: bytes, table: int, slot: int) -> int:
    """Return the position of the table or vector to which a field points. Raises ValueError if it is absent."""
    position = _find_field(metadata, table, slot)
    if position is None:
        raise ValueError("a message is incomplete")
    return _follow_offset(metadata, position)


def _follow_offset(metadata: bytes, position: int) -> int:
    return position + int(struct.unpack_from("<I", metadata, position)[0])


def _read_pairs(metadata: bytes, table: int, slot: int) -> np.ndarray:
    """Return a vector of structs of two 64-bit integers, with one row for each."""
    vector = _follow(metadata, table, slot)
    return np.frombuffer(metadata, "<i8", 2 * struct.unpack_from("<I", metadata, vector)[0], vector + 4).reshape(-1, 2)
