"""Encodes and decodes translog records. A record holds operations on rows, or a schema that later records refer to.

Rows are one Arrow IPC message *without* its schema (4 µs for a row of eight columns, and zero-copy for ten thousand
rows). Each schema is a separate record, written once per file. Otherwise records are self-contained: applying them in
order reproduces the shard.

  payload: header length (u32) | header (msgpack array) | body

A large batch stores its ids as the last column of the body instead of in the header (kind ``rows``). The body of a
single row may be a msgpack array of its SQL values (kind ``row``, see :mod:`cratepy.storage.rows.tuple_rows`).

An IPC message of wide rows is compressed: ``LZ4B`` | uncompressed length (u32) | LZ4 block. No other body starts with
these bytes. Compressed bodies, and objects in a ``row``, came with format 2 of the translog. Format 3 added the kind
``series`` (:mod:`cratepy.storage.translog.series_records`). The kind ``references`` is only sent to replicas.

A record is compressed if it has at least 4 kB and 128 bytes a row, and if that saves a quarter. Narrower rows load too
fast for compression to pay. Zstandard would save another third in twice the time, during which the shard's write lock
is held. Limits on translogs and messages count uncompressed bytes, so that they still bound memory and replays.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final, Literal

import msgspec
import pyarrow as pa

from cratepy.model.series_rows import SeriesRows
from cratepy.storage.operations import Refusal
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.support.decoders import make_msgpack_decoder

#: The rows of a record, or None for deletes. The ids of ``SeriesRows`` are ``SeriesIds``.
type LoggedRows = pa.RecordBatch | TupleRow | SeriesRows | None

_ID: Final = "_id"
_LENGTH: Final = struct.Struct("<I")
#: The schema ordinal of a record without rows.
NO_SCHEMA: Final = -1
_COMPRESSED_MAGIC: Final = b"LZ4B"
_COMPRESSED: Final = struct.Struct("<4sI")
#: LZ4 takes 2 ns a byte and leaves a quarter of typical metrics and logs. Zstandard leaves a sixth in twice the time.
_LZ4: Final = pa.Codec("lz4_raw")
#: Narrower rows are mostly numbers, and are loaded so fast that compressing them would cost more than writing them.
_COMPRESSED_ROW_BYTES_MIN: Final = 128
#: A smaller body takes one disk block anyway.
_COMPRESSED_BYTES_MIN: Final = 4096
#: A body is stored compressed only if that saves a quarter of its size.
_COMPRESSED_WORTH: Final = 3 / 4


class RecordHeader(msgspec.Struct, frozen=True, array_like=True):
    """The header of a translog record. ``schema`` is the schema ordinal that the record defines or refers to."""

    kind: Literal["index", "rows", "row", "series", "references", "delete", "schema", "mark", "birth"]
    schema: int = NO_SCHEMA
    first_seq_no: int = -1
    primary_term: int = 0
    ids: list[str] = []
    #: The version of each id. A single number applies to all of them.
    versions: list[int] | int = 1
    #: The request id of a retryable write, and its refused rows. Both are omitted if there is no request id.
    operation: str = ""
    refused: list[tuple[int, Refusal]] = []


_encode = msgspec.msgpack.Encoder().encode


def _encode_header(header: RecordHeader) -> bytes:
    """Encode a record header, leaving out the request id if it has none."""
    if header.operation:
        return _encode(header)
    return _encode((header.kind, header.schema, header.first_seq_no, header.primary_term, header.ids, header.versions))


_decode_header = make_msgpack_decoder(RecordHeader).decode

#: The record that ``close`` writes; see :mod:`cratepy.storage.translog.translog_file`.
MARK: Final = _LENGTH.pack(len(_encode_header(RecordHeader("mark")))) + _encode_header(RecordHeader("mark"))


def encode_checkpoint(seq_no: int) -> bytes:
    """Encode a mark that records the global checkpoint. Replay skips it like any mark, also in earlier versions."""
    return encode_record(RecordHeader("mark", NO_SCHEMA, seq_no), b"")


def encode_schema(ordinal: int, schema: pa.Schema) -> bytes:
    """Encode the record that defines schema number ``ordinal`` for later records."""
    header = _encode_header(RecordHeader("schema", ordinal))
    return b"".join((_LENGTH.pack(len(header)), header, schema.serialize()))


def encode_creation_record(manifest: bytes) -> bytes:
    """Encode the creation record of a new shard copy, which holds its manifest until the first flush."""
    header = _encode_header(RecordHeader("birth"))
    return b"".join((_LENGTH.pack(len(header)), header, manifest))


def encode_operation(
    kind: Literal["index", "rows", "row", "delete"],
    *,
    first_seq_no: int,
    primary_term: int,
    ids: Sequence[str],
    versions: Sequence[int] | int,
    schema: int,
    body: pa.Buffer | bytes,
    operation: str = "",
    refused: Sequence[tuple[int, Refusal]] = (),
) -> bytes:
    """Encode a record of written or deleted rows.

    An insert is recorded as an index operation, since uniqueness was already checked.
    """
    header = RecordHeader(
        kind,
        schema,
        first_seq_no,
        primary_term,
        ids if isinstance(ids, list) else list(ids),
        versions if isinstance(versions, int | list) else list(versions),
        operation,
        list(refused),
    )
    return encode_record(header, body)


def encode_record(header: RecordHeader, body: pa.Buffer | bytes | memoryview) -> bytes:
    """Return a record's payload: the header's length, the header and the body."""
    encoded = _encode_header(header)
    return b"".join((_LENGTH.pack(len(encoded)), encoded, body))


def encode_row(
    id: str, body: bytes, *, schema: int, seq_no: int, primary_term: int, version: int, operation: str = ""
) -> bytes:
    """Encode a record of one tuple row. A fast path for :func:`encode_operation`."""
    versions = 1 if version == 1 else (version,)
    if operation:
        header = _encode(("row", schema, seq_no, primary_term, (id,), versions, operation, ()))
    else:
        header = _encode(("row", schema, seq_no, primary_term, (id,), versions))
    return b"".join((_LENGTH.pack(len(header)), header, body))


def encode_new_rows(
    ids: Sequence[str], bodies: Sequence[bytes], *, schema: int, first_seq_no: int, primary_term: int
) -> list[bytes]:
    """Return what :func:`encode_row` gives for each of some consecutive rows of version 1."""
    headers = [
        _encode(("row", schema, seq_no, primary_term, (row_id,), 1)) for seq_no, row_id in enumerate(ids, first_seq_no)
    ]
    return list(map(b"".join, zip(map(_LENGTH.pack, map(len, headers)), headers, bodies, strict=True)))


def decode_record(payload: bytes | memoryview) -> tuple[RecordHeader, bytes | memoryview]:
    """Split a record into its header and body. Raises msgspec.MsgspecError or struct.error if it is malformed."""
    (length,) = _LENGTH.unpack_from(payload)
    end = _LENGTH.size + length
    return _decode_header(payload[_LENGTH.size : end]), payload[end:]


def compress_body(body: pa.Buffer | bytes, rows: int) -> pa.Buffer | bytes:
    """Return the IPC message of ``rows`` rows as a record stores it, which is compressed if that pays."""
    if len(body) < max(_COMPRESSED_BYTES_MIN, rows * _COMPRESSED_ROW_BYTES_MIN):
        return body
    block = _LZ4.compress(body)
    if len(block) > len(body) * _COMPRESSED_WORTH:
        return body
    return b"".join((_COMPRESSED.pack(_COMPRESSED_MAGIC, len(body)), block))


def is_compressed(body: bytes | memoryview) -> bool:
    return body[: len(_COMPRESSED_MAGIC)] == _COMPRESSED_MAGIC


def uncompressed_size(body: bytes | memoryview) -> int:
    """Return the size that a record's body has without compression, which is about the memory that its rows take."""
    size: int = _COMPRESSED.unpack_from(body)[1] if is_compressed(body) else len(body)
    return size


def uncompressed_record_size(payload: bytes | memoryview) -> int:
    """Return the size that a whole record has without compression."""
    end: int = _LENGTH.size + _LENGTH.unpack_from(payload)[0]
    return end + uncompressed_size(memoryview(payload)[end:])


def expand_body(body: bytes | memoryview) -> pa.Buffer:
    """Return the IPC message in a record's body. Raises ArrowInvalid if it cannot be decompressed.

    The bytes are always copied, because records in the file are not aligned for Arrow.
    """
    if not is_compressed(body):
        return pa.py_buffer(bytes(body))
    try:
        return _LZ4.decompress(body[_COMPRESSED.size :], uncompressed_size(body))
    except OSError as error:
        raise pa.ArrowInvalid(str(error)) from error


def decode_rows(body: bytes | memoryview, schema: pa.Schema) -> pa.RecordBatch:
    """Decode a record body into a batch."""
    return pa.ipc.read_record_batch(expand_body(body), schema)


def schema_with_ids(schema: pa.Schema) -> pa.Schema:
    """Return the schema with an id column appended, as used by ``rows`` records."""
    return schema.append(pa.field(_ID, pa.string()))


def batch_with_ids(rows: pa.RecordBatch, ids: IdArray, schema: pa.Schema) -> pa.RecordBatch:
    """Return the rows with their ids appended as the last column."""
    return pa.RecordBatch.from_arrays([*rows.columns, ids.array], schema=schema)


def split_ids(batch: pa.RecordBatch) -> tuple[pa.RecordBatch, IdArray]:
    """Split the batch of a ``rows`` record into its rows and its ids."""
    last = batch.num_columns - 1
    if last < 0 or batch.schema.field(last).name != _ID:
        raise pa.ArrowInvalid("a batch without ids")
    return batch.select(list(range(last))), IdArray(batch.column(last))


def decode_schema(body: bytes | memoryview) -> pa.Schema:
    return pa.ipc.read_schema(pa.py_buffer(bytes(body)))
