"""Reads an Arrow IPC stream from a client, which may be damaged or may announce far more data than it holds.

Arrow allocates whatever a compressed buffer announces, and trusts the offsets in an array. The sizes are therefore read
from the metadata first, and the arrays are validated before use. Source: Arrow's ``Message.fbs``.

Start at ``read_stream``. A body of 1 KB whose buffer announces more than ``bytes_max`` is refused before Arrow unpacks
it. To *take* memory is to reserve it in the request's ``Allowance``, which raises an error if there is not enough.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import BadRequest, BodyTooLarge
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.telemetry.decoders.row_sizes import sum_stored_bytes

#: The rows and the messages of one Arrow stream.
INGEST_STREAM_ROWS_MAX: Final = 10_000_000
INGEST_STREAM_MESSAGES_MAX: Final = 10_000
#: The slots of fields in the FlatBuffers tables Message, DictionaryBatch and RecordBatch.
_HEADER: Final = 2
_DICTIONARY_DATA, _IS_DELTA = 1, 2
_NODES, _BUFFERS, _COMPRESSION = 1, 2, 3
#: The slots in the tables Schema and Field, and the number of the type Timestamp, whose slot 1 is its zone.
_FIELDS, _SCHEMA_METADATA = 1, 2
_NAME, _TYPE_NUMBER, _TYPE, _CHILDREN, _FIELD_METADATA = 0, 2, 3, 5, 6
_TIMESTAMP: Final = 10
#: The memory of a field of the schema, of an array of a batch, of a row's position, and of measuring a nested value.
_FIELD_BYTES, _ARRAY_BYTES, _POSITION_BYTES, _MEASURE_BYTES = 2000, 400, 4, 40
_PLAIN_TYPES: Final = {pa.string_view(): pa.string(), pa.binary_view(): pa.binary()}


def read_stream(body: bytes, *, bytes_max: int, allowance: Allowance | None = None) -> pa.RecordBatch:
    """Return all rows of a stream as one valid batch without views. Raises CrateError."""
    allowance = allowance or Allowance()
    try:
        size_bytes = _check_sizes(body, bytes_max, allowance)
        reader = pa.ipc.open_stream(body, options=pa.ipc.IpcReadOptions(use_threads=False))
        schema, batches = reader.schema, list(reader)
        names = schema.names
        for batch in batches:
            batch.validate(full=True)
        if (count := sum(batch.num_rows for batch in batches)) > INGEST_STREAM_ROWS_MAX:
            raise _too_large(f"{INGEST_STREAM_ROWS_MAX:,} rows")
        if not batches:
            batches = [pa.record_batch([pa.nulls(0, field.type) for field in schema], schema=schema)]
        allowance.take(_POSITION_BYTES * count + (size_bytes if len(batches) > 1 else 0))
        rows = batches[0] if len(batches) == 1 else pa.concat_batches(batches)
        str(schema)  # This decodes the names of nested fields.
        allowance.take(_MEASURE_BYTES * max(map(_count_measured_values, rows.columns), default=0))
        if sum_stored_bytes(rows) > limits.INGEST_EXPANDED_BYTES_MAX:
            raise _too_large(f"{limits.INGEST_EXPANDED_BYTES_MAX:,} bytes of values")
        rows = pa.record_batch([_expand_views(array, allowance) for array in rows.columns], names=names)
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
        if any((part.view(pa.int64()).drop_null().to_numpy() % 1000).any() for part in _slice_blocks(array))
    ]


def _slice_blocks(array: pa.Array) -> Iterator[pa.Array]:
    step = limits.INGEST_BLOCK_ROWS
    return (array.slice(start, step) for start in range(0, len(array), step))


def _count_measured_values(array: pa.Array) -> int:
    """Return the most nested values of a column for which ``row_sizes`` holds a size in memory at once."""
    return max(map(_count_inner_values, _slice_blocks(array)), default=0)


def _count_inner_values(array: pa.Array) -> int:
    """Return the values of varying size in the lists and dictionaries of an array."""
    kind = array.type
    if isinstance(kind, pa.BaseExtensionType):
        return _count_inner_values(array.storage)
    if pa.types.is_struct(kind):
        return sum(_count_inner_values(array.field(index)) for index in range(kind.num_fields))
    if pa.types.is_dictionary(kind):
        inner = array.dictionary
    elif pa.types.is_fixed_size_list(kind):
        inner = array.values.slice(array.offset * kind.list_size, len(array) * kind.list_size)
    elif len(array) and (pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_map(kind)):
        start, end = array.offsets[0].as_py(), array.offsets[-1].as_py()
        inner = array.values.slice(start, end - start)
    else:
        return 0
    return 0 if pa.types.is_primitive(inner.type) else len(inner) + _count_inner_values(inner)


def _expand_views(array: pa.Array, allowance: Allowance) -> pa.Array:
    """Return the array without views. Any number of them can share the bytes of one long string."""
    if (kind := _without_views(array.type)) == array.type:
        return array
    allowance.take(_count_view_bytes(array))
    return _clear_null_views(array).cast(kind)


def _clear_null_views(array: pa.Array) -> pa.Array:
    """Return the array with empty views for its NULLs. Validation skips them, but the cast adds their lengths."""
    kind = array.type
    if _without_views(kind) == kind or not len(array):
        return array
    if kind in _PLAIN_TYPES:
        is_valid = array.is_valid()
        views = np.frombuffer(array.buffers()[1], np.uint32, 4 * len(array), 16 * array.offset).reshape(-1, 4)
        is_kept = is_valid.to_numpy(zero_copy_only=False)
        if not views[:, 0].any(where=~is_kept):
            return array
        buffers = [is_valid.buffers()[1], pa.py_buffer(views * is_kept[:, None]), *array.buffers()[2:]]
        return pa.Array.from_buffers(kind, len(array), buffers)
    if isinstance(kind, pa.BaseExtensionType):
        return pa.ExtensionArray.from_storage(kind, _clear_null_views(array.storage))
    if pa.types.is_dictionary(kind):
        return pa.DictionaryArray.from_arrays(array.indices, _clear_null_views(array.dictionary), safe=False)
    if pa.types.is_struct(kind):
        fields = [_clear_null_views(array.field(index)) for index in range(kind.num_fields)]
        return pa.StructArray.from_arrays(fields, fields=list(kind), mask=array.is_null() if array.null_count else None)
    list_buffers, children = array.buffers()[: kind.num_buffers], [_clear_null_views(array.values)]
    return pa.Array.from_buffers(kind, len(array), list_buffers, offset=array.offset, children=children)


def _count_view_bytes(array: pa.Array) -> int:
    """Return the bytes of all strings that the views in an array stand for, including those that no row uses."""
    kind = array.type
    if kind in _PLAIN_TYPES:
        return int(sum_stored_bytes(pa.record_batch([array], names=[""])))
    if isinstance(kind, pa.BaseExtensionType):
        return _count_view_bytes(array.storage)
    if pa.types.is_dictionary(kind):
        return _count_view_bytes(array.dictionary)
    if pa.types.is_struct(kind):
        return sum(_count_view_bytes(array.field(index)) for index in range(kind.num_fields))
    return 8 * len(array) + _count_view_bytes(array.values) if pa.types.is_nested(kind) else 0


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


def _check_sizes(body: bytes, bytes_max: int, allowance: Allowance) -> int:
    """Take the memory for reading the stream, and return the bytes of its buffers after decompression.

    Raises BodyTooLarge if the stream has too many messages, values or such bytes.
    """
    values = size = dictionary_size = 0.0
    for number, message in enumerate(pa.ipc.MessageReader.open_stream(body)):
        if number >= INGEST_STREAM_MESSAGES_MAX:
            raise _too_large(f"{INGEST_STREAM_MESSAGES_MAX:,} batches")
        if message.type == "schema":
            _take_schema_bytes(message.metadata.to_pybytes(), allowance)
        if message.type not in ("record batch", "dictionary"):
            continue
        metadata, data = message.metadata.to_pybytes(), message.body or b""
        header = batch = _follow(metadata, _follow_offset(metadata, 0), _HEADER)
        if message.type == "dictionary":
            batch = _follow(metadata, header, _DICTIONARY_DATA)
        nodes, before = _read_pairs(metadata, batch, _NODES), size
        values += np.abs(nodes[:, 0].astype(float)).sum()
        buffers = _read_pairs(metadata, batch, _BUFFERS)
        batch_size = np.abs(buffers[:, 1].astype(float)).sum()
        if is_compressed := _find_field(metadata, batch, _COMPRESSION) is not None:
            # A compressed buffer begins with its uncompressed size as an int64.
            starts = buffers[buffers[:, 1] > 0, 0].tolist()
            batch_size = max(batch_size, sum(max(struct.unpack_from("<q", data, start)[0], 0) for start in starts))
        if message.type == "dictionary":
            # Arrow copies the whole dictionary to append a delta.
            flag = _find_field(metadata, header, _IS_DELTA)
            size += dictionary_size if flag is not None and metadata[flag] else 0
            dictionary_size += batch_size
        size += batch_size
        if size > bytes_max:
            raise _too_large(f"{bytes_max:,} bytes after decompression")
        if values > limits.INGEST_CELLS_MAX:
            raise _too_large(f"{limits.INGEST_CELLS_MAX:,} values")
        # The buffers of a batch without compression stay where they are in the body.
        is_copied = is_compressed or message.type == "dictionary"
        allowance.take(_ARRAY_BYTES * len(nodes) + (int(size - before) if is_copied else 0))
    return int(size)


def _take_schema_bytes(metadata: bytes, allowance: Allowance) -> None:
    """Take the memory for a schema, in which any number of fields can share one long name or their children."""
    schema = _follow(metadata, _follow_offset(metadata, 0), _HEADER)
    pending, count = [_list_tables(metadata, schema, _FIELDS)], 0

    def take_texts(table: int, *slots: int) -> None:
        present = (slot for slot in slots if _find_field(metadata, table, slot) is not None)
        lengths = (struct.unpack_from("<I", metadata, _follow(metadata, table, slot))[0] for slot in present)
        allowance.take(_FIELD_BYTES + 8 * sum(min(length, len(metadata)) for length in lengths))

    for pair in _list_tables(metadata, schema, _SCHEMA_METADATA):
        take_texts(pair, 0, 1)
    while pending:
        for field in pending.pop():
            take_texts(field, _NAME)
            number = _find_field(metadata, field, _TYPE_NUMBER)
            if number is not None and metadata[number : number + 1] == bytes([_TIMESTAMP]):
                take_texts(_follow(metadata, field, _TYPE), 1)
            for pair in _list_tables(metadata, field, _FIELD_METADATA):
                take_texts(pair, 0, 1)
            pending.append(_list_tables(metadata, field, _CHILDREN))
            if (count := count + 1) > len(metadata):
                raise ValueError("its fields share their children")


def _list_tables(metadata: bytes, table: int, slot: int) -> Iterator[int]:
    """Yield the position of each table in a vector of tables, which may be absent."""
    if _find_field(metadata, table, slot) is not None:
        vector = _follow(metadata, table, slot)
        for index in range(struct.unpack_from("<I", metadata, vector)[0]):
            yield _follow_offset(metadata, vector + 4 + 4 * index)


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
