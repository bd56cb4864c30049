"""Sends one shard batch to its primary, and retries until the outcome is known.

If the routing is stale or the primary is gone, the write waits for a newer cluster state and tries again, for up to
``WRITE_RETRY_TIMEOUT_S``, or ``WRITE_MISSING_PRIMARY_S`` if no node is opening the primary. A write that may already
have been applied is resent with the same request id. The id is in the shard's translog, so the retry is idempotent
whichever copy is the primary by then. If no copy can determine the outcome, the write fails with OutcomeUnknown.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import (
    NO_MASTER,
    CrateError,
    InternalError,
    NoMaster,
    OutcomeUnknown,
    PeerUnavailable,
    RelationUnknown,
    RequestTimeout,
    ShardFailed,
    ShardUnavailable,
    StaleRouting,
    UnknownSeries,
)
from cratepy.execution.writes.routing.reserving import get_holder
from cratepy.execution.writes.routing.shard_batches import ShardBatch, encode_series, expand_series, lacks_encoding
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import unknown_partition_error
from cratepy.model.cluster.state import ClusterState, ShardRouting
from cratepy.model.cluster.table_health import has_active_copies
from cratepy.model.settings.table_values import read_table_setting
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.clock import Clock
from cratepy.shards.primary.local_primary import may_decide_writes
from cratepy.shards.primary.primary_routing import newer_than
from cratepy.shards.primary.write_requests import WRITE, ShardWrite, ShardWritten, encode_rows, make_done_reply
from cratepy.shards.primary.writer import PrimaryWriter
from cratepy.shards.transactions.handler import get_transaction
from cratepy.shards.transactions.lock_waits import end_turn, wait_for_rows
from cratepy.shards.transactions.primaries import PrimaryTarget, find_primary
from cratepy.storage.drafts.locks import Blocker, RowLocked
from cratepy.storage.head.series_keys import SeriesIds
from cratepy.storage.io.schema_cache import SchemaCache
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.support.records import dataclass

#: The safety margin added to the age of a retried write. The primary adds the delay of a thin link.
WRITE_REPEAT_MARGIN_S: Final = 1.0

WAIT_FOR_ACTIVE: Final = "write.wait_for_active_shards"
#: The errors with which one attempt can end.
ATTEMPT_ERRORS: Final = (StaleRouting, PeerUnavailable, RequestTimeout, CrateError)
#: Takes one attempt of a write to the node with the given id, as a part of another message.
Deliver = Callable[[str, ShardWrite], Awaitable[ShardWritten]]


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedAttempt:
    """The first attempt of a shard write, which was sent with those of other shards and ended with ``error``."""

    op_id: str
    #: The cluster state by which it was routed.
    state: ClusterState
    sent_at: float
    error: Exception


class WriteRequestBuilder:
    """Builds the write requests for primaries on other nodes."""

    def __init__(self, cluster: ClusterService) -> None:
        self._cluster = cluster
        self._schemas = SchemaCache()

    def make(
        self,
        shard_batch: ShardBatch,
        target: PrimaryTarget,
        op_id: str,
        *,
        sent_ms_ago: int = 0,
        encoded: bytes | None = None,
    ) -> ShardWrite:
        """Build the `ShardWrite` request for a shard batch.

        ``encoded`` reuses the serialized Arrow rows of an earlier attempt.
        """
        if shard_batch.encoded_series is not None and takes_series(self._cluster, target.node_id):
            return make_series_write(shard_batch, target, op_id, sent_ms_ago=sent_ms_ago)
        # Rows of series get here only if a node of an earlier version has joined since they were built.
        writes, schema = expand_series(shard_batch.writes), None
        rows = writes.rows
        if isinstance(rows, TupleRow):
            needed = Capability.TRANSLOG_FORMAT_2 if rows.has_objects else Capability.TUPLE_ROWS
            if self._cluster.transport.message_version(target.node_id) >= needed:
                schema, encoded = self._schemas.encode(rows.schema), rows.serialize()
            else:
                encoded = encode_rows(rows.batch())
        elif rows is not None and encoded is None:
            encoded = encode_rows(rows)
        return make_shard_write(
            shard_batch, target, op_id, ids=list(writes.ids), rows=encoded, schema=schema, sent_ms_ago=sent_ms_ago
        )


def takes_series(cluster: ClusterService, node_id: str) -> bool:
    """Return True if a node can decode rows of series."""
    return cluster.transport.message_version(node_id) >= Capability.SERIES_ROWS


def make_series_write(
    shard_batch: ShardBatch, target: PrimaryTarget, op_id: str, *, sent_ms_ago: int = 0
) -> ShardWrite:
    """Build the request for a shard batch whose rows of series have been encoded."""
    encoded, ids = shard_batch.encoded_series, shard_batch.writes.ids
    assert encoded is not None
    assert isinstance(ids, SeriesIds)
    request = make_shard_write(shard_batch, target, op_id, ids=[], rows=encoded.points, sent_ms_ago=sent_ms_ago)
    return msgspec.structs.replace(request, series=encoded.series, series_key=ids.key)


def make_shard_write(
    shard_batch: ShardBatch,
    target: PrimaryTarget,
    op_id: str,
    *,
    ids: list[str],
    rows: bytes | None,
    schema: bytes | None = None,
    sent_ms_ago: int = 0,
) -> ShardWrite:
    """Build the request for a shard batch whose ids and rows have been encoded."""
    writes, transaction = shard_batch.writes, get_transaction()
    return ShardWrite(
        table_uuid=writes.definition.uuid,
        shard=shard_batch.shard,
        allocation_id=target.allocation_id,
        primary_term=target.primary_term,
        definition_version=writes.definition.version,
        op_id=op_id,
        kind=writes.kind,
        ids=ids,
        rows=rows,
        expected=None if writes.expected is None else list(writes.expected),
        sent_ms_ago=sent_ms_ago,
        schema=schema,
        holder=get_holder(),
        rule=writes.rule,
        transaction=None if transaction is None else transaction.contact(target.node_id),
    )


class RetryingWrite:
    """The retry loop for writing one shard batch. All attempts share one request id and one deadline."""

    def __init__(
        self,
        shard_batch: ShardBatch,
        *,
        cluster: ClusterService,
        primary: PrimaryWriter,
        clock: Clock,
        requests: WriteRequestBuilder,
        op_id: str = "",
        sent_at: float | None = None,
        deliver: Deliver | None = None,
    ) -> None:
        """Prepare the write. Pass ``op_id`` and ``sent_at`` if it was already sent at that time and may have been
        applied.
        """
        self._cluster = cluster
        self._primary = primary
        self._clock = clock
        self._requests = requests
        self._deliver = deliver
        self._shard_batch = shard_batch
        self._shard_id = shard_batch.writes.definition.uuid, shard_batch.shard
        self._transaction = get_transaction()
        self._op_id = op_id or clock.new_id()
        self._begun = clock.monotonic()
        self._pause_s = limits.WRITE_RETRY_FIRST_S
        self._master_seen = clock.monotonic()
        #: The last time that the shard had a primary, or one was being opened.
        self._primary_seen = clock.monotonic()
        #: True if the shard has a primary but fewer active copies than ``write.wait_for_active_shards`` requires.
        self._lacks_copies = False
        self._encoded: bytes | None = None
        #: The time of the first attempt that may have been applied, or None if there was no such attempt.
        self._first_sent: float | None = None
        if sent_at is not None:
            self._mark_sent(sent_at)

    async def run(self, failed: FailedAttempt | None = None) -> ShardWritten:
        """Send the batch to the current primary until it replies, and return the reply.

        ``failed`` is the first attempt, if the caller has made it. Raises OutcomeUnknown if the write may have been
        applied but cannot be confirmed, and another CrateError if it was not.
        """
        if failed is not None:
            self._record_failure(failed.error, failed.sent_at)
            if not isinstance(failed.error, UnknownSeries | RowLocked):
                await self._wait_before_retry(failed.state)
        while True:
            state = self._cluster.state
            routing = self._routing(state)
            target = find_primary(state, self._shard_id)
            if target is not None or routing.opening is not None:
                self._primary_seen = self._clock.monotonic()
            elif self._first_sent is not None:
                raise self._unknown_outcome_error()  # No shard copy is left that could know the outcome.
            if target is not None and self._first_sent is None:
                self._lacks_copies = not has_enough_copies(routing, self._shard_batch.writes.definition)
            # Without a master no replica can be promoted, so an in-doubt write cannot be resolved.
            is_known_soon = self._cluster.has_master or self._first_sent is None
            if target is not None and not self._lacks_copies and is_known_soon:
                sent_at = self._clock.monotonic()
                try:
                    reply = await self._attempt(target)
                except RowLocked as locked:
                    deleted = await self._wait_for_rows(target, locked.blocker)
                    if deleted and self._is_single_change():
                        # The holder may have inserted another row with this key, which the statement has not seen.
                        return ShardWritten(status="done", failures=[(0, "missing")], versions=[0])
                    if deleted is not None:
                        continue
                except ATTEMPT_ERRORS as error:
                    self._record_failure(error, sent_at)
                else:
                    if not reply.failures:  # Otherwise the statement may read the rows again, and write them then.
                        end_turn(self._shard_id)
                    if self._transaction is not None:
                        self._transaction.confirm(self._shard_id, target, reply.key_changes)
                    return reply
            await self._wait_before_retry(state)

    def _is_single_change(self) -> bool:
        """Return True if this updates or deletes one row, and no attempt can have done so."""
        writes = self._shard_batch.writes
        # An overwrite, like an insert, has new rows that do not depend on the stored ones.
        adds_row = writes.kind == "insert" or (writes.rows is not None and writes.expected is None)
        return not adds_row and len(writes.ids) == 1 and self._first_sent is None

    async def _wait_for_rows(self, target: PrimaryTarget, blocker: Blocker) -> list[str] | None:
        """Wait for the transaction in the way. Return the rows that it deleted, or None if the primary has gone."""
        ids = [] if blocker.mode is None else sorted(set(self._shard_batch.writes.ids))
        started = self._clock.monotonic()
        try:
            return await wait_for_rows(self._cluster, self._clock, self._shard_id, target, ids, blocker)
        except StaleRouting, PeerUnavailable, RequestTimeout:
            return None
        except CrateError as error:
            self._record_failure(error, started)
        finally:
            # Only the statement's own timeouts limit a wait for a lock.
            self._primary_seen = self._master_seen = self._clock.monotonic()
            self._begun += self._primary_seen - started
        return []

    def _record_failure(self, error: Exception, sent_at: float) -> None:
        """Note whether a failed attempt may have been applied, and raise if the write must not be tried again."""
        match error:
            case PeerUnavailable(sent=True) | RequestTimeout() | OutcomeUnknown() if self._transaction is not None:
                raise self._transaction.fail("the node of a shard did not confirm a write") from error
            case PeerUnavailable(sent=True) | RequestTimeout():
                self._mark_sent(sent_at)
            case StaleRouting():
                self._primary_seen = self._clock.monotonic()  # The attempt may have spent long on a thin link.
            case PeerUnavailable():
                pass
            case ShardFailed() if self._first_sent is not None:
                pass  # The failed copy may have applied the write. Another copy is about to be promoted.
            case CrateError() if self._first_sent is not None and not isinstance(error, OutcomeUnknown):
                # A block, a full disk or an overload refuses a retry without looking up the earlier attempt.
                raise OutcomeUnknown(
                    f"{self._unknown_outcome_error().message}. Its retry was refused: {error.message}"
                ) from error
            case _:
                raise error

    def _routing(self, state: ClusterState) -> ShardRouting:
        """Return the shard's routing. Raise if its table is gone: OutcomeUnknown if the write was already sent."""
        definition = self._shard_batch.writes.definition
        table = state.tables.get(definition.uuid)
        if table is None:
            if self._first_sent is not None:
                raise self._unknown_outcome_error()
            if definition.partition is not None:
                raise unknown_partition_error(definition.name, definition.partition.values)
            raise RelationUnknown(f"Relation '{definition.name}' unknown")
        return table.routing[self._shard_batch.shard]

    async def _attempt(self, target: PrimaryTarget) -> ShardWritten:
        """Send the shard batch to the primary once, or write it directly if it is local and was never sent."""
        if target.node_id == self._cluster.node_id and self._first_sent is None and self._deliver is None:
            return await self._write_locally(target)
        if lacks_encoding(self._shard_batch):
            self._shard_batch = await trio.to_thread.run_sync(encode_series, self._shard_batch)
        age_s = 0.0 if self._first_sent is None else self._clock.monotonic() - self._first_sent
        request = self._requests.make(
            self._shard_batch,
            target,
            self._op_id,
            sent_ms_ago=0 if self._first_sent is None else max(1, round(age_s * 1000)),
            encoded=self._encoded,
        )
        if isinstance(self._shard_batch.writes.rows, pa.RecordBatch):
            self._encoded = request.rows
        if self._deliver is not None:
            reply = await self._deliver(target.node_id, request)
        else:
            reply = await self._cluster.transport.request(
                target.node_id, WRITE, request, reply_type=ShardWritten, timeout_s=limits.REQUEST_TIMEOUT_S
            )
        return check_write_reply(reply, self._shard_batch, target.node_id)

    async def _write_locally(self, target: PrimaryTarget) -> ShardWritten:
        """Write the batch to a primary on this node, wait until it is durable, and return the reply."""
        copy = self._primary.local_shard(
            self._shard_batch.writes.definition.uuid, self._shard_batch.shard, target.allocation_id
        )
        if not may_decide_writes(self._cluster, copy):
            raise StaleRouting(f"{copy} may not be the primary any more")
        operation = self._op_id if copy.global_checkpoint is not None else ""
        stamp = None if self._transaction is None else self._transaction.contact(target.node_id)
        result = await self._primary.write(
            copy, self._shard_batch.batch(target.primary_term, operation, transaction=stamp)
        )
        try:
            await self._primary.wait_durable([(copy, result.position)])
        except OutcomeUnknown as error:
            if operation:
                raise PeerUnavailable(target.node_id, sent=True) from error
            raise
        return make_done_reply(result)

    def _mark_sent(self, at: float) -> None:
        """Record the time of the first attempt that may have been applied, moved back by a safety margin.

        Later calls have no effect.
        """
        if self._first_sent is None:
            # A retry spends some time in transit, and must not appear younger than it is when it arrives.
            self._first_sent = at - WRITE_REPEAT_MARGIN_S

    async def _wait_before_retry(self, state: ClusterState) -> None:
        """Wait for a newer cluster state or for a backoff pause, or raise an error if the write has waited too long.

        The pause is needed because a broken connection can recover without a new cluster state.
        """
        now = self._clock.monotonic()
        self._master_seen = now if self._cluster.has_master else self._master_seen
        is_cut_off = now - self._master_seen >= limits.NO_MASTER_PATIENCE_S
        is_missing = now - self._primary_seen >= limits.WRITE_MISSING_PRIMARY_S
        is_overdue = self._cluster.transport.measure_silence_of_all(now - self._begun) >= limits.WRITE_RETRY_TIMEOUT_S
        if is_overdue or is_missing or is_cut_off:
            if self._first_sent is not None:
                raise self._unknown_outcome_error()
            if is_cut_off:
                raise NoMaster(NO_MASTER)
            name, shard = self._shard_batch.writes.definition.name, self._shard_batch.shard
            table = state.tables.get(self._shard_batch.writes.definition.uuid)
            if table is not None and table.definition.restored_from is not None:
                raise ShardUnavailable(
                    f"[{name}][{shard}] takes no writes until its restore has ended; nothing was written"
                )
            if self._lacks_copies:
                raise ShardUnavailable(
                    f"[{name}][{shard}] has fewer started copies than [write.wait_for_active_shards] asks for, waited "
                    f"{limits.WRITE_RETRY_TIMEOUT_S:g}s; nothing was written"
                )
            waited_s = limits.WRITE_MISSING_PRIMARY_S if is_missing else limits.WRITE_RETRY_TIMEOUT_S
            why = "its node is gone, or no node may take it; see sys.allocations" if is_missing else "it does not open"
            raise ShardUnavailable(f"[{name}][{shard}] primary shard is not active, waited {waited_s:g}s for it: {why}")
        pause_s, self._pause_s = self._pause_s, min(self._pause_s * 2, limits.WRITE_RETRY_MAX_S)
        with trio.move_on_after(pause_s):
            await self._cluster.wait_for(newer_than(state), timeout_s=limits.WRITE_RETRY_TIMEOUT_S)

    def _unknown_outcome_error(self) -> OutcomeUnknown:
        return unknown_outcome(self._shard_batch)


def check_write_reply(reply: ShardWritten, shard_batch: ShardBatch, node_id: str) -> ShardWritten:
    """Return a primary's reply if it has processed the rows, and otherwise raise the exception for its status.

    PeerUnavailable means that the write may have been applied and should be resent, StaleRouting that it was not
    applied, and OutcomeUnknown that the outcome cannot be determined.
    """
    match reply.status:
        case "done":
            return reply
        case "moved":
            raise PeerUnavailable(node_id, sent=True)
        case "stale" if reply.blocker is not None:
            raise RowLocked(reply.blocker)
        case "stale":
            raise StaleRouting(f"[{shard_batch.writes.definition.name}][{shard_batch.shard}] is not at {node_id}")
        case "labels":
            raise UnknownSeries(f"[{shard_batch.writes.definition.name}][{shard_batch.shard}] lacks some series")
        case "unknown":
            raise unknown_outcome(shard_batch)
        case other:
            raise InternalError(f"node {node_id} answered a write with status {other}")


def unknown_outcome(shard_batch: ShardBatch) -> OutcomeUnknown:
    """Return the error for a shard batch whose primary was lost with the write in flight."""
    return OutcomeUnknown(
        f"The node with the primary of [{shard_batch.writes.definition.name}][{shard_batch.shard}] went away with "
        "the write in flight; "
        "it may or may not have been done"
    )


def has_enough_copies(routing: ShardRouting, definition: TableDefinition) -> bool:
    """Return True if the shard has as many active copies as ``write.wait_for_active_shards`` requires.

    If the setting is absent or 1, return True without looking at the copies.
    """
    wanted = read_table_setting(definition.settings, WAIT_FOR_ACTIVE) if definition.settings else None
    return wanted is None or wanted == "1" or has_active_copies(routing, wanted)


def find_remote_primary(cluster: ClusterService, definition: TableDefinition, shard: int) -> PrimaryTarget | None:
    """Return the location of a shard's primary if it is on another node and a first attempt may be sent to it now."""
    state = cluster.state
    table = state.tables.get(definition.uuid)
    if table is None or not has_enough_copies(table.routing[shard], definition):
        return None
    target = find_primary(state, (definition.uuid, shard))
    return None if target is None or target.node_id == cluster.node_id else target
