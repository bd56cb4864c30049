"""Applies the messages of remote primaries (:mod:`cratepy.shards.replication.replica_messages`) to this node's
replicas.

A replica is opened when its primary first contacts it, because only then is it known how much of its translog it may
keep. This module makes no decisions: the cluster state determines which copies exist, and the primary determines their
contents.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.allocation.shard_copies import list_initial_replicas
from cratepy.errors import CrateError, RequestTimeout, StaleRouting, UnknownSeries
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import full_definition
from cratepy.model.cluster.state import ClusterState, ShardRouting
from cratepy.resources.scheduler import TableThreads
from cratepy.resources.work_budget import run_if_warm
from cratepy.runtime.clock import Clock
from cratepy.runtime.future import Future
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.lifecycle.old_partitions import OldPartitions
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.primary.durability import Durability
from cratepy.shards.readers import ShardReaders
from cratepy.shards.replication.history_guard import CopyName, HistoryGuard
from cratepy.shards.replication.replica_messages import (
    FILE_CHUNK,
    FINISH_FILE_TRANSFER,
    REPLICATE_OPERATIONS,
    START_FILE_TRANSFER,
    START_RECOVERY,
    FileChunk,
    FinishFileTransfer,
    ReplicaId,
    ReplicateOperations,
    Reply,
    StartFileTransfer,
    StartRecovery,
)
from cratepy.storage.core.write_lock import LockWaitsForDisk
from cratepy.storage.replica.follower import Diverged, OutOfOrder, PrimaryHistory
from cratepy.storage.replica.incoming import INCOMING_SUFFIX, IncomingCopy
from cratepy.storage.translog.log_batches import LogBatch
from cratepy.storage.translog.records import uncompressed_record_size
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.errors import CrateError
    from cratepy.storage.shard import Shard

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

#: A replica writes larger frames to its translog on a worker thread; and the number of such threads.
REPLICA_INLINE_BYTES: Final = 16 * limits.KIB
REPLICA_THREADS_MAX: Final = 4

_LOST = Reply("lost")
#: A large record holds arrays. It takes as long to log as this many bytes of single rows, and little more for its size.
_RECORD_BYTES, _ARRAY_BYTES_PER_BYTE = 4 * limits.KIB, 12
#: The errors that applying operations to a replica can raise.
_REPLICATION_ERRORS = (OutOfOrder, StaleRouting, CrateError, OSError)


@dataclass(slots=True, kw_only=True)
class RecoveryProgress:
    """The progress of a shard copy that is receiving its files from another node. Updated in place as they arrive."""

    allocation_id: str
    started_s: float
    #: File and byte counts: the total for the shard copy, those reused from the local disk, and those received.
    files: int
    files_reused: int
    files_recovered: int = 0
    bytes: int
    bytes_reused: int
    bytes_recovered: int = 0
    #: The time at which the last file arrived.
    ended_s: float | None = None


class ReplicaHost:
    """The request handlers for the replication messages that this node receives."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        workers: Workers,
        readers: ShardReaders,
        durability: Durability,
        clock: Clock,
        guard: HistoryGuard,
        on_written: Callable[[str, int, str], None] = lambda _table_uuid, _shard, _name: None,
    ) -> None:
        """Create the handlers. ``on_written`` is called for each directory that may have been created, since it may no
        longer be wanted by then.
        """
        self._on_written = on_written
        self._cluster = cluster
        self._store = store
        self._guard = guard
        self._old_partitions = OldPartitions(clock)
        self._workers = workers
        self._readers = readers
        self._durability = durability
        self._clock = clock
        self._threads = TableThreads("replica writes", REPLICA_THREADS_MAX)
        #: A lock for each shard whose replica is handling a message.
        self._locks: dict[tuple[str, int], trio.Lock] = {}
        self._incoming: dict[tuple[str, int], tuple[str, IncomingCopy]] = {}
        #: The progress of the latest file-based recovery of each local copy.
        self.recoveries: dict[tuple[str, int], RecoveryProgress] = {}

    def register(self) -> None:
        """Register the request handlers for recovery and replication messages from primaries."""
        transport = self._cluster.transport
        transport.register(START_RECOVERY, StartRecovery, self._on_start_recovery)
        transport.register(
            REPLICATE_OPERATIONS, ReplicateOperations, self._on_replicate, is_batched=True, comes_in_bursts=True
        )
        transport.register(START_FILE_TRANSFER, StartFileTransfer, self._on_start_transfer)
        transport.register(FILE_CHUNK, FileChunk, self._on_file_chunk)
        transport.register(FINISH_FILE_TRANSFER, FinishFileTransfer, self._on_finish_transfer)

    @asynccontextmanager
    async def _lock_shard(self, replica: ReplicaId) -> AsyncIterator[None]:
        """Hold the shard's lock, so that a replica handles one message at a time.

        A primary that lost its connection may resend a request while the first is still being handled.
        """
        key = (replica.table_uuid, replica.shard)
        lock = self._locks.setdefault(key, trio.Lock())
        try:
            async with lock:
                yield
        finally:
            if not lock.locked() and self._locks.get(key) is lock:
                del self._locks[key]

    async def _wait_released(self, replica: ReplicaId) -> None:
        """Wait a limited time for the queries that read the shard's open copy, before that copy is closed."""
        copy = self._store.copy(replica.table_uuid, replica.shard)
        if copy is not None:
            with trio.move_on_after(limits.TABLE_READERS_WAIT_S):
                await self._readers.wait_released(copy)

    def _get_open_replica(self, replica: ReplicaId) -> Shard | None:
        """Return the shard's open copy if it has this allocation id and is a replica, otherwise None."""
        copy = self._store.copy(replica.table_uuid, replica.shard)
        is_it = copy is not None and copy.allocation_id == replica.allocation_id and copy.is_replica
        return copy if is_it else None

    # --- operations --------------------------------------------------------------------------------------------------

    async def _on_start_recovery(self, _source: str, request: StartRecovery) -> Reply:
        """Open the replica or align it with the primary's history, and reply with its local checkpoint."""
        replica = request.replica
        routing = await self._wait_for_routing(replica)
        if routing is None:
            return Reply("stale", reason="the cluster state does not have this copy here")
        following = PrimaryHistory(request.lineage, request.confirmed)
        async with self._lock_shard(replica):
            try:
                name = CopyName(replica.table_uuid, replica.shard, replica.allocation_id)
                await self._guard.protect(name, request.lineage)
                copy = self._get_open_replica(replica)
                if copy is not None and copy.failure is None:
                    last = await self._workers.run_shard_opener(
                        lambda: copy.replication.follow(following, primary_term=replica.primary_term)
                    )
                    # Operations of an earlier message, whose reply the primary missed, may not be durable yet.
                    await self._durability.wait(((copy, copy.position),))
                else:
                    await self._wait_released(replica)
                    last = await self._open(replica, routing, following)
            except Diverged as error:
                logger.info("replica needs a file-based recovery: %s", error)
                return Reply("files", reason=str(error))
            except StaleRouting as error:
                return Reply("stale", reason=str(error))
            except (CrateError, OSError) as error:
                return _make_failure_reply(replica, error)
            finally:
                self._on_written(replica.table_uuid, replica.shard, replica.allocation_id)
        return Reply("done", last)

    async def _wait_for_routing(self, replica: ReplicaId) -> ShardRouting | None:
        """Return the shard's routing if it assigns this replica to this node, otherwise None.

        Waits briefly for a cluster state that the primary has applied before this node.
        """

        def is_known(state: ClusterState) -> bool:
            table = state.tables.get(replica.table_uuid)
            return (
                table is not None
                and self._has_this_process(state)
                and full_definition(state, table).version >= replica.definition_version
                and table.routing[replica.shard].primary_term >= replica.primary_term
            )

        try:
            state = await self._cluster.wait_for(is_known, timeout_s=limits.ROUTING_WAIT_S)
        except RequestTimeout:
            return None
        return self._find_routing(state, replica)

    def _has_this_process(self, state: ClusterState) -> bool:
        """Return True if the cluster state lists this incarnation of the node, and not one from before a restart.

        Until the master knows of a restart, it would accept reports about the copies from before it, whose files may
        have been lost since.
        """
        known = state.nodes.get(self._cluster.node_id)
        return known is not None and known.ephemeral_id == self._cluster.transport.ephemeral_id

    def _find_routing(self, state: ClusterState, replica: ReplicaId) -> ShardRouting | None:
        """Return the shard's routing if ``state`` assigns the replica to this node under the sender's primary term,
        otherwise None. Thread-safe.
        """
        table = state.tables.get(replica.table_uuid)
        if table is None or not self._has_this_process(state):
            return None
        routing = table.routing[replica.shard]
        is_here = any(
            copy.allocation_id == replica.allocation_id
            and copy.node_id == self._cluster.node_id
            and not copy.is_primary
            for copy in routing.copies
        )
        return routing if is_here and routing.primary_term == replica.primary_term else None

    async def _open(self, replica: ReplicaId, routing: ShardRouting, following: PrimaryHistory) -> int:
        """Open or create the replica and return its last logged seq_no.

        An in-sync copy is never created: a new, empty copy would be mistaken for one that has all writes.
        """
        definition = self._get_definition(replica)
        if definition is None:
            raise StaleRouting(f"table {replica.table_uuid} is gone")
        copy = await self._workers.run_shard_opener(
            lambda: self._store.open_shard(
                definition,
                replica.shard,
                replica.allocation_id,
                primary_term=replica.primary_term,
                create=replica.allocation_id not in routing.in_sync,
                following=following,
                is_wanted=lambda: self._find_routing(self._cluster.state, replica) is not None,
            )
        )
        if not copy.was_created and self._old_partitions.find_age_ms(self._cluster.state, replica.table_uuid):
            await self._workers.run_shard_opener(partial(copy.make_idle, is_early=True))
        # The definition may have changed meanwhile. Only the event loop can tell: a worker thread still sees the old
        # state after the appliers of a new one have passed over this copy.
        newer = self._get_definition(replica)
        if newer is not None and newer is not definition:
            self._store.update_definition(newer)
        return copy.replication.logged_seq_no

    def _get_definition(self, replica: ReplicaId) -> TableDefinition | None:
        """Return the full definition of the replica's table, or None if it is not in the cluster state."""
        state = self._cluster.state
        table = state.tables.get(replica.table_uuid)
        return None if table is None else full_definition(state, table)

    def _on_replicate(self, _source: str, request: ReplicateOperations) -> Future[Reply] | Awaitable[Reply]:
        """Handle a batch of operations.

        A small batch is logged inline and acknowledged once durable. Anything else goes to a task.
        """
        replica = request.replica
        copy = self._get_open_replica(replica)
        is_inline = (
            copy is not None
            and (replica.table_uuid, replica.shard) not in self._locks
            and copy.definition.version >= replica.definition_version
            and not copy.is_over_quota
            and _is_quick(copy, request.frame)
            and not self._ends_recovery(request)
        )
        if not is_inline:
            return self._apply_operations(request)
        assert copy is not None
        reply: Future[Reply] = Future()
        try:
            position, is_logged = _log_on_event_loop(copy, request)
            if position is None:
                return self._apply_operations(request, is_logged=is_logged)
            if request.frame is None:
                reply.complete(_make_acknowledgement(copy, copy.replication.logged_seq_no))
            else:
                done = partial(_acknowledge, copy, replica, copy.replication.logged_seq_no, reply)
                self._durability.when_durable(copy, position, done)
        except _REPLICATION_ERRORS as error:
            reply.complete(_make_error_reply(replica, error))
        return reply

    def _ends_recovery(self, request: ReplicateOperations) -> bool:
        """Return True if the primary is about to report the message's target as started.

        A primary of an earlier version does not say so. Its message has no operations, and the copy is initializing.
        """
        if request.ends_recovery:
            return True
        replica = request.replica
        table = None if request.frame is not None else self._cluster.state.tables.get(replica.table_uuid)
        return table is not None and any(
            copy.allocation_id == replica.allocation_id and copy.state == "initializing"
            for copy in table.routing[replica.shard].copies
        )

    async def _apply_operations(self, request: ReplicateOperations, *, is_logged: bool = False) -> Reply:
        """Log a batch of operations, wait until it is durable, and reply. This is the general path, which may block.

        ``is_logged`` means that the event loop has logged the batch, and left the operations that are due unapplied.
        """
        replica, frame = request.replica, request.frame
        async with self._lock_shard(replica):
            copy = self._get_open_replica(replica)
            if copy is None:
                return _LOST
            if copy.definition.version < replica.definition_version and await self._wait_for_routing(replica) is None:
                return Reply("stale", reason=f"version {replica.definition_version} of the table is not known here")
            try:
                if copy.is_over_quota:
                    await run_in_thread(copy.enforce_limits, limiter=self._threads.for_table(copy.definition.name))
                position = None
                if not is_logged and _is_quick(copy, frame):
                    position, is_logged = _log_on_event_loop(copy, request)
                if position is None:
                    rest = msgspec.structs.replace(request, frame=None) if is_logged else request
                    position = await run_in_thread(
                        _log_operations, copy, rest, limiter=self._threads.for_table(copy.definition.name)
                    )
                if frame is not None:
                    await self._durability.wait(((copy, position),))
                if copy.needs_refresh and self._ends_recovery(request):
                    # A copy that cannot make its rows visible must not be reported as started.
                    await run_in_thread(copy.catch_up, limiter=self._threads.for_table(copy.definition.name))
            except _REPLICATION_ERRORS as error:
                return _make_error_reply(replica, error)
            return _make_acknowledgement(copy, copy.replication.logged_seq_no)

    # --- files -------------------------------------------------------------------------------------------------------

    async def _on_start_transfer(self, _source: str, request: StartFileTransfer) -> Reply:
        """Start receiving files for a replica, and reply with the names of those that it lacks."""
        replica = request.replica
        routing = await self._wait_for_routing(replica)
        if routing is None:
            return Reply("stale", reason="the cluster state does not have this copy here")
        initial = [copy.allocation_id for copy in list_initial_replicas(routing)]
        if replica.allocation_id in (*routing.in_sync, *initial):
            # It may be the only other copy of acknowledged rows.
            return Reply("failed", reason="the copy is in the in-sync set and must not be overwritten")
        key = (replica.table_uuid, replica.shard)
        async with self._lock_shard(replica):
            await self._discard_transfer(key)
            if self._find_routing(self._cluster.state, replica) is None:
                return Reply("stale", reason="the cluster state does not have this copy here")
            # No await since that check, so from now on the store stops the transfer before it deletes the table.
            incoming = self._store.receive_copy(*key, replica.allocation_id, request.manifest)
            self._on_written(*key, replica.allocation_id + INCOMING_SUFFIX)
            try:
                wanted = await self._workers.run_file_io(incoming.missing_files)
            except (CrateError, OSError) as error:
                return _make_failure_reply(replica, error)
            self._incoming[key] = (replica.allocation_id, incoming)
            self._record_transfer_start(key, replica, incoming, wanted)
        return Reply("done", wanted=wanted)

    async def _on_file_chunk(self, _source: str, request: FileChunk) -> Reply:
        """Append a chunk to a file of a running recovery, and update the recovery's progress."""
        replica = request.replica
        incoming = self._get_transfer(replica)
        if incoming is None:
            return _LOST
        try:
            await self._workers.run_file_io(incoming.add, request.name, request.data)
        except (CrateError, OSError) as error:
            return _make_failure_reply(replica, error)
        progress = self.recoveries.get((replica.table_uuid, replica.shard))
        if progress is not None:
            progress.bytes_recovered += len(request.data)
            progress.files_recovered += incoming.is_complete(request.name)
        return Reply("done")

    def _record_transfer_start(
        self, key: tuple[str, int], replica: ReplicaId, incoming: IncomingCopy, wanted: list[str]
    ) -> None:
        """Create the progress record of a file-based recovery, and drop the records of deleted tables."""
        for known in [known for known in self.recoveries if known[0] not in self._cluster.state.tables]:
            del self.recoveries[known]
            self._incoming.pop(known, None)
        files, size = incoming.total
        self.recoveries[key] = RecoveryProgress(
            allocation_id=replica.allocation_id,
            started_s=self._clock.monotonic(),
            files=files,
            files_reused=files - len(wanted),
            bytes=size,
            bytes_reused=size - sum(map(incoming.size, wanted)),
        )

    async def _on_finish_transfer(self, _source: str, request: FinishFileTransfer) -> Reply:
        """Install the files of a completed transfer. The next ``replica/follow`` message opens the copy."""
        replica = request.replica
        key = (replica.table_uuid, replica.shard)
        async with self._lock_shard(replica):
            incoming = self._get_transfer(replica)
            if incoming is None:
                return _LOST

            def finish() -> None:
                self._store.close_shard(*key)
                incoming.finish(file_id=bytes.fromhex(self._clock.new_id().replace("-", "")))

            await self._wait_released(replica)
            try:
                await self._workers.run_file_io(finish)
            except (CrateError, OSError) as error:
                return _make_failure_reply(replica, error)
            finally:
                self._incoming.pop(key, None)
                self._on_written(*key, replica.allocation_id)
            if key in self.recoveries:
                self.recoveries[key].ended_s = self._clock.monotonic()
        return Reply("done")

    def _get_transfer(self, replica: ReplicaId) -> IncomingCopy | None:
        """Return the incoming file transfer for this allocation of the replica, or None if there is none."""
        allocation_id, incoming = self._incoming.get((replica.table_uuid, replica.shard), ("", None))
        return incoming if allocation_id == replica.allocation_id else None

    async def _discard_transfer(self, key: tuple[str, int]) -> None:
        """Close and discard the shard's unfinished file transfer, if an earlier attempt left one."""
        _, before = self._incoming.pop(key, ("", None))
        if before is not None:
            await self._workers.run_file_io(before.close)


def _acknowledge(
    copy: Shard, replica: ReplicaId, last_seq_no: int, reply: Future[Reply], failure: BaseException | None
) -> None:
    """Acknowledge logged operations to the primary once they are on disk, or report why they never will be."""
    if failure is None:
        reply.complete(_make_acknowledgement(copy, last_seq_no))
    else:
        assert isinstance(failure, Exception)
        reply.complete(_make_failure_reply(replica, failure))


def _is_quick(copy: Shard, frame: LogBatch | None) -> bool:
    """Return True if the batch can be logged on the event loop, because it is small and wakes no idle copy."""
    if frame is None:
        return True
    sizes = map(uncompressed_record_size, frame.records)
    weight = sum(min(size, _RECORD_BYTES + size // _ARRAY_BYTES_PER_BYTE) for size in sizes)
    return not copy.is_idle and weight <= REPLICA_INLINE_BYTES


def _log_operations(copy: Shard, request: ReplicateOperations) -> int:
    """Append the request's operations to the replica's translog. Return the position that must be durable before they
    are acknowledged.

    Raises one of ``_REPLICATION_ERRORS``.
    """
    term = request.replica.primary_term
    return copy.replication.replicate(
        request.frame, primary_term=term, global_checkpoint=request.confirmed, visible_seq_no=request.shown
    )


def _log_on_event_loop(copy: Shard, request: ReplicateOperations) -> tuple[int | None, bool]:
    """Try :func:`_log_operations`. Return its position, or None if a thread has to go on, and whether it has logged."""

    def log() -> tuple[int | None, bool]:
        try:
            return _log_operations(copy, request), True
        except LockWaitsForDisk:
            return None, False

    return run_if_warm(log) or (None, True)


def _make_acknowledgement(copy: Shard, last_seq_no: int) -> Reply:
    """Build the reply that acknowledges all operations up to ``last_seq_no``."""
    return Reply("done", last_seq_no, is_searched=copy.was_searched_recently)


def _make_error_reply(replica: ReplicaId, error: Exception) -> Reply:
    """Convert an error to a reply that reports lost operations, stale routing or a failed replica."""
    if isinstance(error, OutOfOrder):
        return _LOST
    if isinstance(error, UnknownSeries):
        return Reply("labels")
    if isinstance(error, StaleRouting):
        return Reply("stale", reason=str(error))
    return _make_failure_reply(replica, error)


def _make_failure_reply(replica: ReplicaId, error: Exception) -> Reply:
    """Log a replica's error and return a reply with the status ``failed``."""
    reason = error.message if isinstance(error, CrateError) else str(error)
    logger.warning("replica %s of [%s][%d]: %s", replica.allocation_id, replica.table_uuid, replica.shard, reason)
    return Reply("failed", reason=reason)
