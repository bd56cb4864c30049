"""Reports to the master that a replica has caught up, that a copy is stale, or that a primary is not open.

Each report is retried until the master has applied it or the cluster state has made it obsolete. Reports have tasks of
their own because they must outlive the link that caused them, and must survive a master election.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from cratepy.cluster.allocation.shard_copies import MOVED
from cratepy.errors import CrateError
from cratepy.model.cluster.commands import Command, CopyStale, ShardFailed, ShardsStarted, StartedCopy
from cratepy.model.cluster.state import ClusterState, ShardRouting
from cratepy.runtime.background import Pause, Task

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: The delay before a report about a shard copy that did not reach the master is sent again.
REPLICA_REPORT_RETRY_S: Final = 0.1


class CopyReports:
    """The queue of this node's pending reports to the master. Use only on the event loop."""

    def __init__(self, cluster: ClusterService) -> None:
        self._cluster = cluster
        self._started: dict[str, StartedCopy] = {}
        self._stale: dict[str, CopyStale] = {}
        self._missing: dict[str, tuple[ShardFailed, Callable[[], bool]]] = {}
        #: The allocation ids of the copies that are currently being reported as stale.
        self._being_reported: set[str] = set()
        self._changed = trio.Event()

    def report_started(self, copy: StartedCopy) -> None:
        """Queue a report that a replica has every acknowledged write and will receive all future ones."""
        self._started[copy.allocation_id] = copy
        self._changed.set()

    def report_stale(self, copy: CopyStale) -> None:
        """Queue a request to remove a copy from the in-sync set.

        No write that the copy lacks is acknowledged until the master has done so.
        """
        if copy.allocation_id not in self._being_reported:
            self._stale[copy.allocation_id] = copy
            self._changed.set()

    def report_missing_primary(self, table_uuid: str, routing: ShardRouting, is_missing: Callable[[], bool]) -> None:
        """Queue a report that the routing has a started primary on this node, but the copy is not open.

        That may be transient, so ``is_missing`` is checked again before each attempt.
        """
        primary = routing.primary
        assert primary is not None
        failed = ShardFailed(
            table_uuid=table_uuid,
            shard=routing.shard,
            allocation_id=primary.allocation_id,
            primary_term=routing.primary_term,
            reason="it was not open when it was promoted to primary",
        )
        self._missing[primary.allocation_id] = (failed, is_missing)
        self._changed.set()

    async def run(self) -> None:
        """Send the queued reports to the master in concurrent tasks, until cancelled.

        Reports of started replicas that are queued together share one task.
        """
        async with trio.open_nursery() as nursery:
            await self._cluster.tasks.repeat(Task.COPY_REPORTS, partial(self._send_queued, nursery))

    async def _send_queued(self, nursery: trio.Nursery) -> Pause:
        def start(subject: str, send: Callable[[], Awaitable[None]]) -> None:
            nursery.start_soon(self._cluster.tasks.complete, Task.COPY_REPORTS, send, subject)

        self._changed = trio.Event()
        for stale in self._stale.values():
            self._being_reported.add(stale.allocation_id)
            start(f"stale copy {stale.allocation_id}", partial(self._send_stale, stale))
        self._stale.clear()
        for failed, is_missing in self._missing.values():
            start(f"missing copy {failed.allocation_id}", partial(self._send_missing_primary, failed, is_missing))
        self._missing.clear()
        if started := [*self._started.values()]:
            start(f"started copy {started[0].allocation_id}", partial(self._send_started, started))
            self._started.clear()
        return Pause(until=self._changed.wait)

    async def _send_started(self, copies: list[StartedCopy]) -> None:
        """Report replicas as started until the cluster state reflects it.

        They share one command, because they often finish together.
        """
        while wanted := [copy for copy in copies if _is_still_initializing(self._cluster.state, copy)]:
            await self._submit(ShardsStarted(tuple(wanted)))
            await trio.sleep(REPLICA_REPORT_RETRY_S)

    async def _send_stale(self, stale: CopyStale) -> None:
        """Report a stale copy until the master accepts the report, or the cluster state no longer tracks the copy.

        It must not be repeated once accepted, because the state that removes the copy may also assign it to a node
        again.
        """
        if stale.reason != MOVED:
            logger.warning("removing copy %s from the in-sync set: %s", stale.allocation_id, stale.reason)
        while _is_still_tracked(self._cluster.state, stale):
            if await self._submit(stale):
                break
            await trio.sleep(REPLICA_REPORT_RETRY_S)
        self._being_reported.discard(stale.allocation_id)

    async def _send_missing_primary(self, failed: ShardFailed, is_missing: Callable[[], bool]) -> None:
        """Periodically report to the master that an assigned primary is not open, for as long as that holds."""
        while True:
            await trio.sleep(REPLICA_REPORT_RETRY_S)
            routing = find_routing(self._cluster.state, failed.table_uuid, failed.shard, failed.primary_term)
            if routing is None or routing.primary is None or not is_missing():
                return
            await self._submit(failed)

    async def _submit(self, command: Command) -> bool:
        """Submit a command to the master. Return False if that failed."""
        try:
            await self._cluster.submit(command)
        except CrateError as error:
            logger.info("could not report a shard copy to the master, will retry: %s", error.message)
            return False
        return True


def find_routing(state: ClusterState, table_uuid: str, shard: int, primary_term: int) -> ShardRouting | None:
    """Return the shard's routing, or None if the table is gone or the primary term has changed."""
    table = state.tables.get(table_uuid)
    routing = None if table is None else table.routing[shard]
    return routing if routing is not None and routing.primary_term == primary_term else None


def _is_still_initializing(state: ClusterState, copy: StartedCopy) -> bool:
    """Return True if the copy is still initializing, in the same primary term and allocation attempt."""
    routing = find_routing(state, copy.table_uuid, copy.shard, copy.primary_term)
    return routing is not None and any(
        other.allocation_id == copy.allocation_id
        and other.state == "initializing"
        and copy.attempt in (None, other.attempt)
        for other in routing.copies
    )


def _is_still_tracked(state: ClusterState, stale: CopyStale) -> bool:
    """Return True if the copy is still in-sync or assigned to a node, in the report's primary term."""
    routing = find_routing(state, stale.table_uuid, stale.shard, stale.primary_term)
    return routing is not None and (
        stale.allocation_id in routing.in_sync
        or any(copy.allocation_id == stale.allocation_id and copy.node_id is not None for copy in routing.copies)
    )
