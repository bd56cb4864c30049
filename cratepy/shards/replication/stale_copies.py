"""Deletes the directories of shard copies that were relocated or rebuilt on another node.

A copy is kept while the cluster state names it, and while any copy of its shard is not started, because the old copy
may be the only one that still has the rows. It is then compared with the primary, which may be from an older image of a
disk (:mod:`cratepy.shards.replication.history_guard`).
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from cratepy import limits
from cratepy.errors import StaleRouting
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.background import Pause, Task
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.readers import ShardReaders
from cratepy.shards.replication.history_guard import CopyName, HistoryGuard

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

#: How often a node checks for shard copies that are no longer needed.
LEFTOVERS_WATCH_S: Final = 1.0


class StaleCopyCleaner:
    """The background task that deletes the shard copies on this node's disk that are no longer needed."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        workers: Workers,
        readers: ShardReaders,
        guard: HistoryGuard,
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._guard = guard
        self._workers = workers
        self._readers = readers
        #: Copies (table uuid, shard, allocation id) that may have to be deleted.
        self._candidates: set[tuple[str, int, str]] = set()

    def add(self, table_uuid: str, shard: int, allocation_id: str) -> None:
        """Schedule a copy for deletion once it is no longer needed.

        It was closed, or its creation may have been abandoned.
        """
        self._candidates.add((table_uuid, shard, allocation_id))

    async def run(self) -> None:
        """Periodically check the candidates for deletion, until cancelled.

        At startup, every copy on the disk is a candidate.
        """
        await self._cluster.wait_for(lambda state: state.version > 0, timeout_s=float("inf"))
        tasks = self._cluster.tasks
        await tasks.complete(Task.STALE_COPIES, self._add_copies_on_disk)
        await tasks.repeat(Task.STALE_COPIES, self._examine_all)

    async def _add_copies_on_disk(self) -> None:
        self._candidates.update(await self._workers.run_file_io(self._store.copies_on_disk))

    async def _examine_all(self) -> Pause:
        for candidate in sorted(self._candidates) if self._cluster.has_master else ():
            examine = partial(self._examine, candidate)
            await self._cluster.tasks.try_once(Task.STALE_COPIES, examine, f"copy {candidate[2]}")
        return Pause(LEFTOVERS_WATCH_S)

    async def _examine(self, candidate: tuple[str, int, str]) -> None:
        """Delete the copy if it is not needed.

        Stop watching it once its deletion is attempted, if its table is dropped, or if it is open and assigned to this
        node.
        """
        state = self._cluster.state
        # The copies of a dropped table are deleted with it. The replicator adds an open copy again when it closes that
        # copy.
        if candidate[0] not in state.tables or (
            self._is_open(*candidate) and self._is_assigned_here(state, *candidate)
        ):
            self._candidates.discard(candidate)
        elif not is_needed(state, *candidate):
            try:
                await self._guard.protect(CopyName(*candidate))
            except StaleRouting:
                return
            state = self._cluster.state
            if candidate[0] not in state.tables or is_needed(state, *candidate):
                return
            self._candidates.discard(candidate)
            self._guard.forget(candidate[2])
            await self._remove(*candidate)

    def _is_assigned_here(self, state: ClusterState, table_uuid: str, shard: int, allocation_id: str) -> bool:
        copies = state.tables[table_uuid].routing[shard].copies
        return any(copy.allocation_id == allocation_id and copy.node_id == self._cluster.node_id for copy in copies)

    def _is_open(self, table_uuid: str, shard: int, allocation_id: str) -> bool:
        copy = self._store.copy(table_uuid, shard)
        return copy is not None and copy.allocation_id == allocation_id

    async def _remove(self, table_uuid: str, shard: int, allocation_id: str) -> None:
        """Delete a copy's files, after waiting a limited time for the queries that read it."""
        copy = self._store.copy(table_uuid, shard)
        if copy is not None and copy.allocation_id == allocation_id:
            with trio.move_on_after(limits.TABLE_READERS_WAIT_S):
                await self._readers.wait_released(copy)
        try:
            if await self._workers.run_file_io(self._store.remove_copy, table_uuid, shard, allocation_id):
                logger.info(
                    "deleted copy %s of [%s][%d], which is not needed any more", allocation_id, table_uuid, shard
                )
        except OSError as error:
            logger.error("cannot delete a copy that is not needed any more: %s", error)


def _is_in_routing(state: ClusterState, table_uuid: str, shard: int, allocation_id: str) -> bool:
    """Return True if the allocation id is in the shard's in-sync set or assigned to any node."""
    routing = state.tables[table_uuid].routing[shard]
    return allocation_id in routing.in_sync or any(copy.allocation_id == allocation_id for copy in routing.copies)


def is_needed(state: ClusterState, table_uuid: str, shard: int, allocation_id: str) -> bool:
    """Return True if the copy must be kept: the routing names it, or some copy of its shard is not started."""
    routing = state.tables[table_uuid].routing[shard]
    return _is_in_routing(state, table_uuid, shard, allocation_id) or any(
        copy.state != "started" for copy in routing.copies
    )
