"""Reports to the master the copies on this node's disk of shards that have lost their primary.

The cluster state forgets where a replica is when its node stays away, or when ``number_of_replicas = '0-1'`` asks for
fewer copies. If the primary is lost afterwards, that replica may be the only data left. Once the master knows of it, it
is promoted if it is still in sync, and an operator can promote it otherwise.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import trio

from cratepy.cluster.allocation.shard_copies import lacks_primary
from cratepy.errors import CrateError
from cratepy.model.cluster.commands import CopiesFound, FoundCopy
from cratepy.model.cluster.state import ClusterState, ShardRouting, TableState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task
from cratepy.shards.lifecycle.workers import Workers
from cratepy.storage.replica.incoming import INCOMING_SUFFIX

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

#: The shortest pause between two checks whether a shard has lost its primary, so that this node searches its disk.
FOUND_COPIES_WATCH_S: Final = 0.5
#: Table uuid, shard number and primary term. The disk is searched once for each.
_LostPrimary = tuple[str, int, int]


class FoundCopyReporter:
    """The background task that reports such copies.

    It runs on every node, and reads the disk only when a shard has lost its primary.
    """

    def __init__(self, *, cluster: ClusterService, store: ShardStore, workers: Workers) -> None:
        self._cluster = cluster
        self._store = store
        self._workers = workers
        self._findings = TableFindings(_find_lost_primaries)
        self._reported: set[_LostPrimary] = set()
        #: The tables of the last cluster state whose lost primaries were all reported.
        self._known: object = None

    async def run(self) -> None:
        """Tell the master which copies on this node's disk belong to shards without a primary, until cancelled."""
        await self._cluster.tasks.repeat(Task.FOUND_COPIES, self._report_new)

    async def _report_new(self) -> Pause:
        if self._has_changed(state := self._cluster.state):
            found = self._findings.update(state.tables).values()
            lost = {key: routing for of_table in found for key, routing in of_table.items()}
            new = {key: routing for key, routing in lost.items() if key not in self._reported}
            if not new or await self._report(state, new):
                self._reported, self._known = set(lost), state.tables
        return Pause(until=self._wait_for_change)

    def _has_changed(self, state: ClusterState) -> bool:
        return state.tables is not self._known and state.master_id is not None

    async def _wait_for_change(self) -> None:
        await trio.sleep(FOUND_COPIES_WATCH_S)
        await self._cluster.wait_for(self._has_changed, timeout_s=float("inf"))

    async def _report(self, state: ClusterState, lost: Mapping[_LostPrimary, ShardRouting]) -> bool:
        """Report the local copies of the ``lost`` shards to the master.

        Return False if the master is too old for the report.
        """
        if self._cluster.transport.message_version(state.master_id or "") < Capability.COPIES_FOUND:
            return False
        if found := await self._workers.run_file_io(self._find_copies, lost):
            await self._cluster.submit(CopiesFound(self._cluster.node_id, found))
        return True

    def _find_copies(self, lost: Mapping[_LostPrimary, ShardRouting]) -> tuple[FoundCopy, ...]:
        """Return the best local copy of each lost shard, unless the routing already locates it.

        Runs on a worker thread.
        """
        on_disk: dict[tuple[str, int], list[str]] = {}
        for table_uuid, shard, name in sorted(self._store.copies_on_disk()):
            if not name.endswith(INCOMING_SUFFIX):
                on_disk.setdefault((table_uuid, shard), []).append(name)
        found = []
        for (table_uuid, shard, _), routing in lost.items():
            located = {copy.allocation_id for copy in routing.copies if copy.node_id or copy.last_node_id}
            # An in-sync copy that the master knows of would be the primary by now, if it could be opened.
            names = [
                name
                for name in on_disk.get((table_uuid, shard), ())
                if name not in located or name not in routing.in_sync
            ]
            if located.issuperset(names):
                continue
            best = self._choose_best(table_uuid, routing, names)
            if best is not None and best not in located:
                found.append(FoundCopy(table_uuid=table_uuid, shard=shard, allocation_id=best))
        return tuple(found)

    def _choose_best(self, table_uuid: str, routing: ShardRouting, allocation_ids: list[str]) -> str | None:
        """Return the allocation id of a copy that is in sync, else of the readable one with the most operations.

        Return None if there is neither.
        """
        last_seq_nos = {}
        for allocation_id in allocation_ids:
            if allocation_id in routing.in_sync:
                return allocation_id
            try:
                history = self._store.read_history(table_uuid, routing.shard, allocation_id)
                last_seq_nos[allocation_id] = history.logged.last_seq_no
            except (CrateError, OSError) as error:
                logger.warning("copy %s of [%s][%d] is unreadable: %s", allocation_id, table_uuid, routing.shard, error)
        return max(last_seq_nos, key=last_seq_nos.__getitem__, default=None)


def _find_lost_primaries(table: TableState) -> dict[_LostPrimary, ShardRouting]:
    """Return the routing of each of the table's shards without a primary, by table uuid, shard and primary term."""
    uuid = table.definition.uuid
    return {(uuid, routing.shard, routing.primary_term): routing for routing in table.routing if lacks_primary(routing)}
