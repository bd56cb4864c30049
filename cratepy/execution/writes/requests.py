"""What nodes say to each other about rows of shards: writes, gets, counts, refreshes.

Messages only, for ``Transport.request``. Rows of a write travel as one Arrow IPC stream in a bytes field, so that they
are copied once; a single row of plain values travels as these, in a tenth of the time. SQL values of gets travel as msgpack. A reply's ``status`` tells the coordinator what to do next, so that
conditions (stale routing) do not need an error class on the wire::

    done      the shard decided on every row; ``failures`` are the rows it refused
    stale     this node does not hold that primary (yet, or any more): wait for a newer state, route again
    moved     it was logged here, and may or may not be in the log of the copy that leads now: ask that under the same id
    unknown   a repeat of an operation that this node has forgotten: whether it was executed cannot be told
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
import pyarrow as pa

from cratepy.storage.operations import WriteResult

WRITE: Final = "shard/write"
GET: Final = "shard/get"
COUNT: Final = "shard/count"
REFRESH: Final = "shard/refresh"
OPTIMIZE: Final = "shard/optimize"
LARGE_INTEGERS: Final = "shard/large_integers"


class ShardWrite(msgspec.Struct, frozen=True, kw_only=True):
    """One batch for one shard; fields as in ``storage.operations.WriteBatch``.

    ``op_id`` is chosen before the first attempt and kept by every repeat; ``sent_ms_ago`` is the age of the first attempt,
    0 if this is it. ``definition_version`` is the table definition the rows were built with. With ``schema`` the rows are the
    values of one plain row.
    """

    table_uuid: str
    shard: int
    allocation_id: str
    primary_term: int
    definition_version: int
    op_id: str
    kind: str
    ids: list[str]
    rows: bytes | None
    expected: list[tuple[int, int] | None] | None = None
    sent_ms_ago: int = 0
    schema: bytes | None = None


class ShardWritten(msgspec.Struct, frozen=True, kw_only=True):
    status: str
    failures: list[tuple[int, str]] = []
    first_seq_no: int = 0
    primary_term: int = 0
    versions: list[int] = []


def written(result: WriteResult) -> ShardWritten:
    """The answer for rows that are durable."""
    return ShardWritten(
        status="done",
        failures=list(result.failures),
        first_seq_no=result.first_seq_no,
        primary_term=result.primary_term,
        versions=list(result.versions),
    )


class ShardGet(msgspec.Struct, frozen=True, kw_only=True):
    """Rows by id, in real time; ``sources`` as of ``Shard.get``. ``for_change``: see ``RowReader.read``."""

    table_uuid: str
    shard: int
    allocation_id: str
    definition_version: int
    ids: list[str]
    sources: list[str]
    for_change: bool = False


class ShardRows(msgspec.Struct, frozen=True, kw_only=True):
    status: str
    rows: list[list[Any] | None] = []
    #: The version of the primary's table definition after the read. No row has a column that is newer than that.
    definition_version: int = 0


class ShardsOf(msgspec.Struct, frozen=True, kw_only=True):
    """Shards of tables on the node asked: (table uuid, shard). For counts and refreshes."""

    shards: list[tuple[str, int]]


class OptimizeShards(msgspec.Struct, frozen=True, kw_only=True):
    """Shards to merge, and how: see ``Shard.optimize``."""

    shards: list[tuple[str, int]]
    max_num_segments: int | None = None
    only_expunge_deletes: bool = False
    flush: bool = True


class LargeIntegers(msgspec.Struct, frozen=True, kw_only=True):
    """Asks which of the sources hold an integer beyond 2**53 in a node's shards of a table. The reply names those."""

    table_uuid: str
    sources: list[str]


class Counted(msgspec.Struct, frozen=True, kw_only=True):
    """``count`` over the shards that are here; ``missing`` are the ones that are not."""

    count: int = 0
    missing: list[tuple[str, int]] = []


def encode_rows(rows: pa.RecordBatch) -> bytes:
    """A batch as an Arrow IPC stream."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, rows.schema) as writer:
        writer.write_batch(rows)
    encoded: bytes = sink.getvalue().to_pybytes()
    return encoded


def decode_rows(data: bytes) -> pa.RecordBatch:
    """The inverse of :func:`encode_rows`; the arrays point into ``data``."""
    with pa.ipc.open_stream(pa.py_buffer(data)) as reader:
        return reader.read_next_batch()
