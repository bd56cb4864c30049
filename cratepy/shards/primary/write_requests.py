"""Defines the messages between nodes for shard writes, reads by id, counts and refreshes.

The first attempt of a request sends a node the batches of all tables in one ``shard/write_batches``. A single row, a
retry, and a batch for a node of an earlier version travel alone in ``shard/write``. Rows are Arrow IPC in a bytes
field, so that they are copied only once. A single tuple row travels as its values, which takes a tenth of the time.
The SQL values of reads travel as msgpack. A reply's ``status`` says what the sender should do next, so that conditions
such as stale routing need no error class on the wire:

  done      the shard processed every row; ``failures`` are the rows that it rejected
  stale     this node does not hold the primary (yet, or any more): wait for a newer state and route again
  labels    the primary lacks series that the rows refer to, and has written nothing: send their labels
  moved     written here, but perhaps not on the new primary: resend to that copy with the same request id
  unknown   a retry of a request that this node may have forgotten, so its outcome cannot be determined
"""

from __future__ import annotations

from typing import Any, Final

import msgspec
import pyarrow as pa

from cratepy.model.plan.transactions import TransactionStamp
from cratepy.storage.drafts.locks import Blocker
from cratepy.storage.head.series_keys import SeriesKey
from cratepy.storage.operations import ConflictRule, KeyChanges, KeyRefusal, WriteResult
from cratepy.storage.rows.ids import IdArray

WRITE: Final = "shard/write"
WRITE_BATCHES: Final = "shard/write_batches"
GET: Final = "shard/get"
COUNT: Final = "shard/count"
REFRESH: Final = "shard/refresh"
OPTIMIZE: Final = "shard/optimize"
UPDATE_INDEXES: Final = "shard/update_indexes"
LARGE_INTEGERS: Final = "shard/large_integers"
_IDS_SCHEMA: Final = pa.schema([pa.field("_id", pa.string())])


class ShardWrite(msgspec.Struct, frozen=True, kw_only=True):
    """A request to write one batch to one shard, with the fields of ``storage.operations.WriteBatch``.

    ``op_id`` is the request id, which every retry reuses. ``sent_ms_ago`` is the age of the first attempt, or 0 if this
    is the first. ``definition_version`` is the version of the table that the rows were built for. If ``schema`` is set,
    ``rows`` holds the values of one tuple row. If ``series`` is set, ``rows`` holds points, and the ids follow
    from ``series_key`` (see :mod:`cratepy.shards.primary.series_messages`).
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
    series: bytes | None = None
    series_key: SeriesKey | None = None
    #: If this is set, ``rows`` holds references to series with this schema.
    references_schema: bytes | None = None
    #: The schema of Arrow ``rows`` in a `NodeWrite`, if it is not that of the message.
    batch_schema: bytes | None = None
    holder: str = ""
    rule: ConflictRule | None = None
    transaction: TransactionStamp | None = None


class ShardWritten(msgspec.Struct, frozen=True, kw_only=True):
    """The reply to a shard write: its status, failed rows, first sequence number and row versions."""

    status: str
    failures: list[tuple[int, str | KeyRefusal]] = []
    first_seq_no: int = 0
    primary_term: int = 0
    versions: list[int] = []
    #: The row that the primary has computed, from `encode_rows`, if the sender of a change has asked for it.
    row: bytes | None = None
    #: With the status ``stale``: what the write has to wait for, if a transaction is in its way.
    blocker: Blocker | None = None
    key_changes: KeyChanges | None = None


class NodeWrite(msgspec.Struct, frozen=True, kw_only=True):
    """The first attempts of several shard writes to the primaries of one node. Each keeps its own request id.

    Arrow ``rows`` are an IPC message without its schema, which is ``schema`` unless the write has its own. If the
    item of ``id_arrays`` for a write is not None, it holds the write's ids (see `encode_ids`) in place of ``ids``.
    """

    writes: list[ShardWrite]
    schema: bytes | None
    id_arrays: list[bytes | None]


class NodeWritten(msgspec.Struct, frozen=True):
    """The reply to `NodeWrite`: for each write its reply, or the class name and the message of its error."""

    replies: list[ShardWritten | tuple[str, str]]


def make_done_reply(result: WriteResult) -> ShardWritten:
    """Build the ``done`` reply for a write that is durable."""
    return ShardWritten(
        status="done",
        failures=list(result.failures),
        first_seq_no=result.first_seq_no,
        primary_term=result.primary_term,
        versions=list(result.versions),
        key_changes=result.key_changes,
    )


class ShardGet(msgspec.Struct, frozen=True, kw_only=True):
    """A request for a real-time read of rows by id.

    See ``Shard.get`` for ``sources`` and ``RowReader.read`` for ``for_change``.
    """

    table_uuid: str
    shard: int
    allocation_id: str
    definition_version: int
    ids: list[str]
    sources: list[str]
    for_change: bool = False
    #: As in ``Shard.get``. A node of an earlier version ignores it, and returns all rows.
    bytes_max: int | None = None
    transaction: TransactionStamp | None = None
    #: The job whose pinned view is read in place of the latest rows.
    pinned_job: str = ""
    #: Asks a nearly full node to let its merges finish first. A node of an earlier version ignores it.
    waits_for_merges: bool = False


class ShardRows(msgspec.Struct, frozen=True, kw_only=True):
    """The reply to a read by id, with None for each row that was not found."""

    status: str
    rows: list[list[Any] | None] = []
    #: The version of the primary's table definition after the read. No row has a column that is newer than that.
    definition_version: int = 0


class ShardsOf(msgspec.Struct, frozen=True, kw_only=True):
    """A request to count or refresh the given (table uuid, shard) pairs on the receiving node."""

    shards: list[tuple[str, int]]
    #: As in ``RefreshPlan``. A node of an earlier version ignores it.
    is_implicit: bool = False


class OptimizeShards(msgspec.Struct, frozen=True, kw_only=True):
    """A request to merge the segments of shards. See ``Shard.optimize`` for the options."""

    shards: list[tuple[str, int]]
    max_num_segments: int | None = None
    only_expunge_deletes: bool = False
    flush: bool = True
    is_quiet: bool = False


class UpdateIndexes(msgspec.Struct, frozen=True, kw_only=True):
    """A request to give shards the indexes that their table has in a version of the cluster state, or a later one."""

    shards: list[tuple[str, int]]
    state_version: int


class LargeIntegers(msgspec.Struct, frozen=True, kw_only=True):
    """A request for, and the reply with, those ``sources`` that hold an integer beyond 2**53 in a node's shards of a
    table.
    """

    table_uuid: str
    sources: list[str]


class Counted(msgspec.Struct, frozen=True, kw_only=True):
    """The reply to a request about shards: the total ``count`` for those on the node, and those that are ``missing``
    from it.
    """

    count: int = 0
    missing: list[tuple[str, int]] = []
    #: After an implicit refresh, the allocation ids of the shards' started copies, all of which show its rows.
    copies: list[str] | None = None


def encode_rows(rows: pa.RecordBatch) -> bytes:
    """Serialize a batch as an Arrow IPC stream."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, rows.schema) as writer:
        writer.write_batch(rows)
    encoded: bytes = sink.getvalue().to_pybytes()
    return encoded


def decode_rows(data: bytes) -> pa.RecordBatch:
    """Deserialize a batch from `encode_rows` without copying. Its arrays point into ``data``."""
    with pa.ipc.open_stream(pa.py_buffer(data)) as reader:
        return reader.read_next_batch()


def encode_ids(ids: IdArray) -> bytes:
    """Serialize ids as an Arrow IPC message, which spares both nodes a Python string for each."""
    encoded: bytes = pa.RecordBatch.from_arrays([ids.array], schema=_IDS_SCHEMA).serialize().to_pybytes()
    return encoded


def decode_ids(data: bytes) -> IdArray:
    """Deserialize the ids from `encode_ids` without copying."""
    return IdArray(pa.ipc.read_record_batch(pa.py_buffer(data), _IDS_SCHEMA).column(0))
