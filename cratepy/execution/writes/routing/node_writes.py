"""Sends the first attempts of a write's shard batches in one message to each node.

Every batch keeps its own request id and its own outcome. This module never retries: a batch that is not confirmed goes
on alone with that id (:mod:`cratepy.execution.writes.routing.attempts`), as if its first attempt had travelled alone.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import msgspec
import pyarrow as pa

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, PeerUnavailable, UnknownSeries, error_from_wire
from cratepy.execution.writes.routing.attempts import (
    ATTEMPT_ERRORS,
    FailedAttempt,
    PrimaryTarget,
    check_write_reply,
    find_remote_primary,
    make_series_write,
    make_shard_write,
)
from cratepy.execution.writes.routing.reference_backoff import ReferenceBackoff
from cratepy.execution.writes.routing.shard_batches import ShardBatch, encode_series, lacks_encoding
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.clock import Clock
from cratepy.shards.primary.series_messages import refer_to_series
from cratepy.shards.primary.write_requests import (
    WRITE_BATCHES,
    NodeWrite,
    NodeWritten,
    ShardWrite,
    ShardWritten,
    encode_ids,
)
from cratepy.storage.head.series_keys import SeriesIds
from cratepy.storage.rows.ids import IdArray

#: Bytes of rows in one message with the batches of several shards. A larger batch is sent alone.
WRITE_MESSAGE_BYTES: Final = 16 * limits.MIB


class NodeWriter:
    """Groups shard batches by the nodes of their primaries, and sends each group as one message."""

    def __init__(self, *, cluster: ClusterService, clock: Clock) -> None:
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

    def group(self, batches: Sequence[ShardBatch]) -> tuple[list[tuple[str, list[ShardBatch]]], list[ShardBatch]]:
        """Return the node and the batches of each message, and the batches that have to be sent alone.

        Those are single rows, and batches whose primary is not ready or is on a node of an earlier version. A message
        has no more rows than the largest batch may have.
        """
        messages: list[tuple[str, list[ShardBatch]]] = []
        alone: list[ShardBatch] = []
        open_messages: dict[str, tuple[list[ShardBatch], int]] = {}
        for batch in batches:
            writes = batch.writes
            is_single_row = batch.positions is None and len(writes.ids) == 1
            target = None if is_single_row else find_remote_primary(self._cluster, writes.definition, batch.shard)
            if target is None or self._cluster.transport.message_version(target.node_id) < Capability.NODE_WRITES:
                alone.append(batch)
                continue
            members, rows = open_messages.get(target.node_id, ([], limits.WRITE_BATCH_ROWS))
            if rows + len(writes.ids) > limits.WRITE_BATCH_ROWS:
                members, rows = [], 0
                messages.append((target.node_id, members))
            members.append(batch)
            open_messages[target.node_id] = members, rows + len(writes.ids)
        return messages, alone

    async def send(
        self, node_id: str, batches: Sequence[ShardBatch]
    ) -> list[tuple[ShardBatch, ShardWritten | FailedAttempt | None]]:
        """Make the first attempt of the batches, and return each with its ``done`` reply or its failed attempt.

        A batch has None if it was not sent, because its primary has moved since `group` or the message was full.
        """
        state, sent_at = self._cluster.state, self._clock.monotonic()
        request, sent, unsent = self._build_request(node_id, batches)
        outcomes: list[tuple[ShardBatch, ShardWritten | FailedAttempt | None]] = [(batch, None) for batch in unsent]
        if not sent:
            return outcomes
        for batch, write, reply in zip(sent, request.writes, await self._request(node_id, request), strict=True):
            try:
                if isinstance(reply, Exception):
                    raise reply
                outcomes.append((batch, check_write_reply(reply, batch, node_id)))
                if batch.references is not None:
                    self._backoff.record_success(_name(batch))
            except ATTEMPT_ERRORS as error:
                if isinstance(error, UnknownSeries):
                    self._backoff.record_refusal(_name(batch))
                outcomes.append((batch, FailedAttempt(op_id=write.op_id, state=state, sent_at=sent_at, error=error)))
        return outcomes

    def _build_request(
        self, node_id: str, batches: Sequence[ShardBatch]
    ) -> tuple[NodeWrite, list[ShardBatch], list[ShardBatch]]:
        """Return a message for the node, the batches that are in it, and those that are not."""
        sent: list[ShardBatch] = []
        unsent: list[ShardBatch] = []
        shard_writes: list[ShardWrite] = []
        id_arrays: list[bytes | None] = []
        schema, size = None, 0
        for batch in batches:
            ids, rows = batch.writes.ids, batch.writes.rows
            target = find_remote_primary(self._cluster, batch.writes.definition, batch.shard)
            if target is None or target.node_id != node_id or size >= WRITE_MESSAGE_BYTES:
                unsent.append(batch)
                continue
            if (series := batch.references or batch.encoded_series) is not None:
                batch_bytes = sum(map(len, series))
                needed = Capability.SERIES_ROWS if batch.references is None else Capability.SERIES_REFERENCES
                if self._cluster.transport.message_version(node_id) < needed or (
                    sent and size + batch_bytes > WRITE_MESSAGE_BYTES
                ):
                    unsent.append(batch)
                    continue
                size += batch_bytes
                id_arrays.append(None)
                shard_writes.append(_make_first_series_write(batch, target, self._clock.new_id()))
                sent.append(batch)
                continue
            encoded = None
            if rows is not None:
                assert isinstance(rows, pa.RecordBatch), "a tuple row is sent alone"
                # The batches of one write are parts of one record batch.
                schema = schema or rows.schema.serialize().to_pybytes()
                encoded = rows.serialize().to_pybytes()
                if sent and size + len(encoded) > WRITE_MESSAGE_BYTES:
                    unsent.append(batch)
                    continue
                size += len(encoded)
            is_array = isinstance(ids, IdArray) and len(ids) >= limits.WRITE_ARRAY_IDS_ROWS
            id_arrays.append(encode_ids(IdArray.of(ids)) if is_array else None)
            op_id = self._clock.new_id()
            shard_writes.append(make_shard_write(batch, target, op_id, ids=[] if is_array else list(ids), rows=encoded))
            sent.append(batch)
        return NodeWrite(writes=shard_writes, schema=schema, id_arrays=id_arrays), sent, unsent

    async def _request(self, node_id: str, request: NodeWrite) -> list[ShardWritten | Exception]:
        """Send a message, and return the reply or the error of each write in it."""
        try:
            written: NodeWritten = await self._cluster.transport.request(
                node_id, WRITE_BATCHES, request, reply_type=NodeWritten, timeout_s=limits.REQUEST_TIMEOUT_S
            )
        except CrateError:
            # The node failed on the message as a whole. A retry of each write finds out whether it was applied.
            return [PeerUnavailable(node_id, sent=True)] * len(request.writes)
        except ATTEMPT_ERRORS as error:
            return [error] * len(request.writes)
        return [reply if isinstance(reply, ShardWritten) else error_from_wire(*reply) for reply in written.replies]


def lacks_first_encoding(batch: ShardBatch) -> bool:
    """Return True if a batch needs :meth:`NodeWriter.encode`."""
    return batch.references is None and lacks_encoding(batch)


def _name(batch: ShardBatch) -> tuple[str, int]:
    return batch.writes.definition.uuid, batch.shard


def _make_first_series_write(batch: ShardBatch, target: PrimaryTarget, op_id: str) -> ShardWrite:
    if batch.references is None:
        return make_series_write(batch, target, op_id)
    request = make_shard_write(batch, target, op_id, ids=[], rows=batch.references.body)
    return msgspec.structs.replace(request, references_schema=batch.references.schema)
