"""Decides which of this node's shard copies queries may read: primaries and in-sync replicas.

A replica that is still recovering, or was removed from the in-sync set, must not answer; the statement has to use
another copy. A primary opened after a full cluster restart may hold unacknowledged operations that no other copy has.
Queries wait until it is known whether those operations survive.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

import trio

from cratepy import limits
from cratepy.errors import CopiesBehind, StaleRouting
from cratepy.runtime.future import Future

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore


def is_replicated(copy: Shard) -> bool:
    """Return True if :meth:`SearchableCopies.wait_until_replicated` would not wait for this copy."""
    if copy.is_replica and not copy.replication.is_fully_replicated:
        return False
    return copy.in_doubt_seq_no is None or copy.global_checkpoint is None


class SearchableCopies:
    """Looks up the local shard copies that queries may read. Use it on the event loop only."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore) -> None:
        self._cluster = cluster
        self._store = store
        #: Returns a shard as a job of a transaction has pinned it.
        self.find_view: Callable[[str, tuple[str, int]], Shard | None] = lambda _job_id, _shard: None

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
            seq_no, confirmation = copy.in_doubt_seq_no, copy.global_checkpoint
            if seq_no is None or confirmation is None:
                continue
            reached: Future[BaseException | None] = Future()
            confirmation.when_reached(seq_no, reached.complete)
            failure = await reached.wait()
            if confirmation.has_ended:
                raise StaleRouting(f"{copy} is not the primary any more")
            if failure is not None:
                raise CopiesBehind(f"{copy} was opened with operations that its replicas have not confirmed")
