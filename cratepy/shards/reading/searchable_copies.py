"""Decides which of this node's shard copies queries may read, and makes those show every acknowledged write.

Primaries and in-sync replicas may be read. A replica that is still recovering, or was removed from the in-sync set,
must not answer; the statement has to use another copy. Every query passes its copies through
:meth:`SearchableCopies.prepare` before it reads them, which goes through these steps:

1. The node has a lease, so no write has been acknowledged without the copy.
2. The table is not sealed for a resize, whose new shards may have taken writes.
3. A replica has applied the acknowledged operations in its log (:mod:`cratepy.shards.reading.checkpoint_requests`).
4. No visible operation can be lost any more. A primary that was opened after a restart of the whole cluster may hold
   unacknowledged ones that no other copy has.
5. The copy is refreshed if scans lack an acknowledged operation.

A table that sets its own ``refresh_interval`` skips steps 2 and 3, and is refreshed only to keep up with its primary.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING, Final
from weakref import WeakValueDictionary

import trio

from cratepy import limits
from cratepy.errors import CopiesBehind, NoMaster, PrimaryResigned, ShardUnavailable, StaleRouting
from cratepy.model.cluster.state import ClusterState
from cratepy.resources.scheduler import TableThreads
from cratepy.runtime.future import Future
from cratepy.runtime.tasks import run_in_thread, run_in_turns
from cratepy.shards.primary.primary_routing import wait_for_routing
from cratepy.shards.reading.checkpoint_requests import apply_acknowledged

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

#: The shard copies that a node refreshes at a time for queries. Most of such a refresh is a wait for disks or replicas.
QUERY_REFRESH_THREADS_MAX: Final = 4


class SearchableCopies:
    """Looks up the local shard copies that queries may read, and prepares them. Use it on the event loop only."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore) -> None:
        self._cluster = cluster
        self._store = store
        #: Returns a shard as a job of a transaction has pinned it.
        self.find_view: Callable[[str, tuple[str, int]], Shard | None] = lambda _job_id, _shard: None
        self._threads = TableThreads("query refreshes", QUERY_REFRESH_THREADS_MAX)
        #: The queries of one copy take turns, so that one refresh serves all that have waited for it.
        self._refresh_turns: WeakValueDictionary[int, trio.Lock] = WeakValueDictionary()

    def get(self, table_uuid: str, shard: int) -> Shard | None:
        """Return the local open copy of the shard if queries may read it, or else None."""
        copy = self._store.copy(table_uuid, shard)
        if copy is None or (
            copy.is_primary and (copy.global_checkpoint is not None or copy.replication.was_fully_replicated)
        ):
            return copy
        table = self._cluster.state.tables.get(table_uuid)
        if table is None or not (copy.is_primary or copy.is_replica):
            return None
        for known in table.routing[shard].copies:
            if known.allocation_id == copy.allocation_id:
                return copy if known.state == "started" else None
        return None

    def prepare_nowait(self, copies: Iterable[Shard]) -> bool:
        """Do what :meth:`prepare` does and return True, or return False if that would wait or take long."""
        may_read, refreshes = self._cluster.may_read, 0
        for copy in copies:
            if not may_read or not _is_replicated(copy):
                return False
            if copy.is_fixed:
                continue
            if _may_lack_writes(copy):
                return False
            if copy.needs_refresh_for_query:
                refreshes += 1
                if refreshes > limits.INLINE_REFRESHES_MAX or not copy.refresh_for_query_nowait():
                    return False
        return True

    async def prepare(self, copies: Collection[Shard]) -> None:
        """Wait until scans of these copies see every write that was acknowledged before this call.

        Raise StaleRouting if the query has to read other copies, ShardUnavailable if the wait is too long, and the
        errors of a refresh.
        """
        if self.prepare_nowait(copies):
            return
        if not self._cluster.may_read:
            await self._wait_lease()
            self._check_readable(copies)
        live = [copy for copy in copies if not copy.is_fixed]
        # A node that may answer without a lease has lost the others, so it shows what it can without them.
        is_isolated = self._cluster.allows_stale_reads
        if not is_isolated and (behind := list(filter(_may_lack_writes, live))):
            await self._wait_for_writes(behind)
            self._check_readable(behind)
        await self.wait_until_replicated(copies)
        stale = [copy for copy in live if copy.needs_refresh_for_query and not (is_isolated and _is_replicating(copy))]
        if stale:
            await run_in_turns(stale, self._refresh, tasks=min(len(stale), QUERY_REFRESH_THREADS_MAX))

    async def _wait_lease(self) -> None:
        try:
            await self._cluster.wait_lease()
        except NoMaster as error:  # The query's own node may have a lease, and another copy to turn to.
            raise StaleRouting(error.message) from error

    def _check_readable(self, copies: Iterable[Shard]) -> None:
        """Raise StaleRouting if a copy has been given up during a wait."""
        for copy in copies:
            is_listed = copy.table_uuid in self._cluster.state.tables
            if not (is_listed and copy.is_same_copy(self.get(copy.table_uuid, copy.shard))):
                raise StaleRouting(f"{copy} cannot be read any more")

    async def _wait_for_writes(self, copies: Collection[Shard]) -> None:
        """Wait for the end of the copies' seals, and have the replicas among them apply what was acknowledged."""

        def are_unsealed(state: ClusterState) -> bool:
            return not any(copy.is_sealed and copy.table_uuid in state.tables for copy in copies)

        if not await wait_for_routing(self._cluster, are_unsealed, timeout_s=limits.REQUEST_TIMEOUT_S):
            raise ShardUnavailable("A table is being resized, and no master has finished that")
        replicas = [copy for copy in copies if copy.has_unapplied_operations]
        with trio.move_on_after(limits.ROUTING_WAIT_S) as deadline:
            await apply_acknowledged(self._cluster, replicas)
        if deadline.cancelled_caught:
            raise StaleRouting(f"{replicas[0]} cannot learn from its primary which writes were acknowledged")

    async def _refresh(self, copy: Shard) -> None:
        """Refresh a copy for a query, unless another query does so meanwhile."""
        seq_no = copy.acknowledged_seq_no
        async with self._refresh_turns.setdefault(id(copy), trio.Lock()):
            if copy.visible_seq_no < seq_no and not copy.may_lag:
                # A refresh also shows the writes in flight, and a thread would not wait as patiently as they do.
                await _wait_for_checkpoint(copy, copy.last_seq_no)
            if copy.visible_seq_no >= seq_no or copy.refresh_for_query_nowait():
                return
            limiter = self._threads.for_table(copy.definition.name)
            try:
                await run_in_thread(copy.refresh_for_query, limiter=limiter, abandon_on_cancel=True)
            except PrimaryResigned as error:
                raise StaleRouting(error.message) from error

    async def _wait_replica_confirmed(self, copy: Shard) -> None:
        """Wait until the primary reports that all in-sync copies have the operations that this replica was recovered
        with.

        The files that a replica recovers from may hold operations above the global checkpoint. Raise CopiesBehind on
        timeout.
        """
        begun = trio.current_time()
        while not copy.replication.is_fully_replicated:
            if self._cluster.transport.measure_silence_of_all(trio.current_time() - begun) >= limits.CONFIRMED_WAIT_S:
                raise CopiesBehind(f"{copy} has operations that the other in-sync copies have not confirmed")
            await trio.sleep(limits.HANDOVER_POLL_S)

    async def wait_until_replicated(self, copies: Iterable[Shard]) -> None:
        """Wait until all operations visible in these shard copies are replicated to every in-sync copy.

        Raise CopiesBehind if they are not, or StaleRouting if a primary is demoted meanwhile.
        """
        for copy in copies:
            if copy.is_replica and not copy.replication.is_fully_replicated:
                await self._wait_replica_confirmed(copy)
            if (seq_no := copy.in_doubt_seq_no) is not None:
                await _wait_for_checkpoint(copy, seq_no)


async def _wait_for_checkpoint(copy: Shard, seq_no: int) -> None:
    """Wait until the replicas of a primary have its operations up to ``seq_no``. Raises StaleRouting, CopiesBehind."""
    if (checkpoint := copy.global_checkpoint) is None or checkpoint.seq_no >= seq_no:
        return
    reached: Future[BaseException | None] = Future()
    checkpoint.when_reached(seq_no, reached.complete)
    failure = await reached.wait()
    if checkpoint.has_ended:
        raise StaleRouting(f"{copy} is not the primary any more, or has lost its replicas")
    if failure is not None:
        raise CopiesBehind(f"{copy} has operations that its replicas have not confirmed")


def _is_replicated(copy: Shard) -> bool:
    """Return True if :meth:`SearchableCopies.wait_until_replicated` would not wait for this copy."""
    if copy.is_replica and not copy.replication.is_fully_replicated:
        return False
    return copy.in_doubt_seq_no is None or copy.global_checkpoint is None


def _may_lack_writes(copy: Shard) -> bool:
    """Return True if a query has to see acknowledged writes that even a refresh of this copy might not show."""
    return (copy.is_sealed or copy.has_unapplied_operations) and not copy.may_lag


def _is_replicating(copy: Shard) -> bool:
    """Return True if a refresh of this copy would wait for its replicas."""
    return copy.global_checkpoint is not None and copy.global_checkpoint.seq_no < copy.last_seq_no
