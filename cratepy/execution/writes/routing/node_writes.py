"""Sends the first attempts of shard batches in one message to each node, whatever their tables are.

Every batch keeps its own request id and its own outcome. This module never retries: a batch that is not confirmed goes
on alone with that id (:mod:`cratepy.execution.writes.routing.attempts`), as if its first attempt had travelled alone.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import field, replace
from functools import partial
from typing import Final

import msgspec
import pyarrow as pa

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, PeerUnavailable, UnknownSeries, error_from_wire
from cratepy.execution.writes.routing.attempts import (
    ATTEMPT_ERRORS,
    FailedAttempt,
    WriteRequestBuilder,
    check_write_reply,
    find_remote_primary,
    make_shard_write,
)
from cratepy.execution.writes.routing.reference_backoff import ReferenceBackoff
from cratepy.execution.writes.routing.shard_batches import ShardBatch, encode_series, lacks_encoding
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.clock import Clock
from cratepy.runtime.future import Future
from cratepy.shards.primary.series_messages import refer_to_series
from cratepy.shards.primary.write_requests import (
    WRITE_BATCHES,
    NodeWrite,
    NodeWritten,
    ShardWrite,
    ShardWritten,
    encode_ids,
)
from cratepy.shards.transactions.primaries import PrimaryTarget
from cratepy.storage.head.series_keys import SeriesIds
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.support.records import dataclass

#: Bytes of rows in one message with the batches of several shards. A larger batch is sent alone.
WRITE_MESSAGE_BYTES: Final = 16 * limits.MIB


@dataclass(slots=True)
class FirstAttempt:
    """A shard batch, and what `NodeWriter.send` has done with it."""

    batch: ShardBatch
    #: The node of its primary, or None if it cannot share a message.
    node_id: str | None = None
    #: Its ``done`` reply or its failure. This is None as long as it has not been sent.
    outcome: Future[ShardWritten | FailedAttempt] | None = None


@dataclass(slots=True)
class _Message:
    """A `NodeWrite` that is being filled. The lists have an item for each batch."""

    attempts: list[FirstAttempt] = field(default_factory=list)
    writes: list[ShardWrite] = field(default_factory=list)
    id_arrays: list[bytes | None] = field(default_factory=list)
    schema: bytes | None = None
    row_count: int = 0
    size_bytes: int = 0

    def has_room(self, batch: ShardBatch, write: ShardWrite) -> bool:
        """Return True if the message would have no more rows than the largest batch may, and not too many bytes."""
        return (
            self.row_count + len(batch.writes.ids) <= limits.WRITE_BATCH_ROWS
            and self.size_bytes + _count_bytes(write) <= WRITE_MESSAGE_BYTES
        )

    def shares_schema(self, write: ShardWrite) -> bool:
        return self.schema is None or write.batch_schema in (None, self.schema)

    def add(self, attempt: FirstAttempt, write: ShardWrite, id_array: bytes | None) -> None:
        if write.batch_schema is not None and self.shares_schema(write):
            self.schema = write.batch_schema
            write = msgspec.structs.replace(write, batch_schema=None)
        self.attempts.append(attempt)
        self.writes.append(write)
        self.id_arrays.append(id_array)
        self.row_count += len(attempt.batch.writes.ids)
        self.size_bytes += _count_bytes(write)


class NodeWriter:
    """Groups shard batches by the nodes of their primaries, and sends each group as one message."""

    def __init__(self, *, cluster: ClusterService, clock: Clock, requests: WriteRequestBuilder) -> None:
        self._requests = requests
        self._cluster = cluster
        self._clock = clock
        self._backoff = ReferenceBackoff()

    def encode(self, batch: ShardBatch) -> ShardBatch:
        """Return a batch that is ready for its first attempt. This may read labels, so it needs a worker thread."""
        if not lacks_first_encoding(batch):
            return batch
        target = find_remote_primary(self._cluster, batch.writes.definition, batch.shard)
        level = 0 if target is None else self._cluster.transport.message_version(target.node_id)
        if level >= Capability.SERIES_REFERENCES and self._backoff.may_try(_name(batch)):
            assert isinstance(batch.writes.ids, SeriesIds)
            return replace(batch, references=refer_to_series(batch.writes.ids))
        return encode_series(batch)

    def send(self, attempts: Sequence[FirstAttempt]) -> None:
        """Send the batches that can be sent now, without waiting, and set their ``node_id`` and ``outcome``.

        A batch stays unsent if its primary is not ready, if its node is too old for it, or if that node's connection
        cannot take more. A row that has no other to travel with needs no shared message either.
        """
        if len(attempts) == 1 and len(attempts[0].batch.writes.ids) == 1:
            return
        by_node: dict[str, list[tuple[FirstAttempt, PrimaryTarget]]] = {}
        for attempt in attempts:
            batch = attempt.batch
            target = find_remote_primary(self._cluster, batch.writes.definition, batch.shard)
            if target is not None and self._cluster.transport.message_version(target.node_id) >= _find_level(batch):
                attempt.node_id = target.node_id
                by_node.setdefault(target.node_id, []).append((attempt, target))
        for node_id, addressed in by_node.items():
            self._send_to_node(node_id, addressed)

    def _send_to_node(self, node_id: str, addressed: Sequence[tuple[FirstAttempt, PrimaryTarget]]) -> None:
        """Send batches to one node in as few messages as hold them, up to the number that may be in flight."""
        takes_any_schemas = self._cluster.transport.message_version(node_id) >= Capability.SHARED_WRITES
        messages_left = limits.WRITE_BATCHES_IN_FLIGHT_MAX
        message = _Message()
        for attempt, target in addressed:
            write, id_array = self._make_write(attempt.batch, target)
            fits = message.has_room(attempt.batch, write) and (takes_any_schemas or message.shares_schema(write))
            if message.writes and not fits:
                messages_left -= 1
                if not self._try_send(node_id, message) or not messages_left:
                    return
                message = _Message()
            message.add(attempt, write, id_array)
        self._try_send(node_id, message)

    def _make_write(self, batch: ShardBatch, target: PrimaryTarget) -> tuple[ShardWrite, bytes | None]:
        """Return the request for a batch with a new request id, and its ids if they travel as an array."""
        op_id = self._clock.new_id()
        ids = batch.writes.ids
        rows = batch.writes.rows
        if batch.references is not None:
            write = make_shard_write(batch, target, op_id, ids=[], rows=batch.references.body)
            return msgspec.structs.replace(write, references_schema=batch.references.schema), None
        if batch.encoded_series is not None or isinstance(rows, TupleRow):
            return self._requests.make(batch, target, op_id), None
        id_array = None
        if isinstance(ids, IdArray) and len(ids) >= limits.WRITE_ARRAY_IDS_ROWS:
            id_array = encode_ids(ids)
            ids = []
        write = make_shard_write(batch, target, op_id, ids=list(ids), rows=None)
        if rows is not None:
            assert isinstance(rows, pa.RecordBatch), "rows of series have been encoded"
            schema = rows.schema.serialize().to_pybytes()
            write = msgspec.structs.replace(write, rows=rows.serialize().to_pybytes(), batch_schema=schema)
        return write, id_array

    def _try_send(self, node_id: str, message: _Message) -> bool:
        """Send a message, whose reply completes the outcomes of its batches. Return False if it was not sent."""
        state = self._cluster.state
        sent_at = self._clock.monotonic()
        request = NodeWrite(writes=message.writes, schema=message.schema, id_arrays=message.id_arrays)
        reply = self._cluster.transport.request_nowait(node_id, WRITE_BATCHES, request, reply_type=NodeWritten)
        if reply is None:
            return False

        def read_outcome(
            index: int, batch: ShardBatch, op_id: str, written: NodeWritten, error: BaseException | None
        ) -> ShardWritten | FailedAttempt:
            if isinstance(error, CrateError):
                # The node failed on the message as a whole. A retry of each write finds out whether it was applied.
                error = PeerUnavailable(node_id, sent=True)
            answer = error or self._read_reply(written.replies[index], batch, node_id)
            if isinstance(answer, ShardWritten):
                return answer
            assert isinstance(answer, ATTEMPT_ERRORS)
            return FailedAttempt(op_id=op_id, state=state, sent_at=sent_at, error=answer)

        for index, attempt in enumerate(message.attempts):
            attempt.outcome = reply.then(partial(read_outcome, index, attempt.batch, message.writes[index].op_id))
        return True

    def _read_reply(
        self, reply: ShardWritten | tuple[str, str], batch: ShardBatch, node_id: str
    ) -> ShardWritten | Exception:
        """Return the reply for one batch if it is ``done``, and otherwise its error."""
        if not isinstance(reply, ShardWritten):
            return error_from_wire(*reply)
        try:
            check_write_reply(reply, batch, node_id)
        except ATTEMPT_ERRORS as error:
            if isinstance(error, UnknownSeries):
                self._backoff.record_refusal(_name(batch))
            return error.with_traceback(None)  # Its frames would keep the rows until a collection of cycles.
        if batch.references is not None:
            self._backoff.record_success(_name(batch))
        return reply


def lacks_first_encoding(batch: ShardBatch) -> bool:
    """Return True if a batch needs :meth:`NodeWriter.encode`."""
    return batch.references is None and lacks_encoding(batch)


def _name(batch: ShardBatch) -> tuple[str, int]:
    return batch.writes.definition.uuid, batch.shard


def _find_level(batch: ShardBatch) -> Capability:
    """Return what a node needs in order to take a batch in a `NodeWrite`."""
    if isinstance(batch.writes.rows, TupleRow):
        return Capability.SHARED_WRITES
    if batch.references is not None:
        return Capability.SERIES_REFERENCES
    if batch.encoded_series is not None:
        return Capability.SERIES_ROWS
    return Capability.NODE_WRITES


def _count_bytes(write: ShardWrite) -> int:
    return len(write.rows or b"") + len(write.series or b"")
