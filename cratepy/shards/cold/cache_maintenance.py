"""Keeps the node's cache of cold files within its size and below the watermarks, and removes the files of partitions
that are no longer cold.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final

import trio

from cratepy import limits
from cratepy.cluster.service import until_state
from cratepy.model.catalog.cold_tier import CACHE_SIZE
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.model.cluster.watermarks import find_default_free_bytes, list_free_bytes
from cratepy.runtime.background import Pause, Task
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.snapshots.creation import other_than

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.store import ShardStore

#: How often the cache yields to the watermarks.
COLD_SWEEP_S: Final = 0.5


class CacheMaintenance:
    """The background task that keeps the cache in line with the cluster state."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore, workers: Workers) -> None:
        self._cluster = cluster
        self._reader = store.cold
        self._workers = workers
        self._cold_ids = TableFindings(_find_cold_id)
        #: The ids of the cold files and the limits that the cache was last tidied for.
        self._tidied: tuple[frozenset[str], int, tuple[int, ...]] | None = None
        self._reader.cache.list_watermarks = self._list_watermarks

    async def run(self) -> None:
        """Maintain the cache until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._cluster.tasks.repeat, Task.COLD_CACHE, self._tidy_cache)
            await self._cluster.tasks.repeat(Task.COLD_CACHE, self._sweep_cache, subject="the disk")

    def _list_watermarks(self, disk_bytes: int) -> tuple[int, ...]:
        """Return what each watermark keeps free. Any thread may call this, so a new setting applies immediately.

        A node that has not joined does not know the settings. It must not lose its cache to defaults that are not in
        force, but it cannot join with a full disk, so it yields to the default of the flood stage alone.
        """
        state = self._cluster.state
        if not state.version:
            return (find_default_free_bytes("flood_stage", disk_bytes),)
        return tuple(list_free_bytes(state, disk_bytes).values())

    async def _tidy_cache(self) -> Pause:
        state, cache = self._cluster.state, self._reader.cache
        cache.configured_bytes = _read_cache_size(state)
        cold_ids = frozenset(self._cold_ids.update(state.tables).values())
        wanted = cold_ids, cache.configured_bytes, self._list_watermarks(cache.disk_bytes)
        if state.version and wanted != self._tidied:
            await self._workers.run_file_io(cache.keep_only, lambda: _list_cold_ids(self._cluster.state))
            self._tidied = wanted
        return until_state(self._cluster, other_than(state))

    async def _sweep_cache(self) -> Pause:
        """Give back the space that other files have come to need. Without cold partitions, there is none to give."""
        cache = self._reader.cache
        cache.configured_bytes = _read_cache_size(self._cluster.state)
        await self._workers.run_file_io(cache.sweep)
        if cache.file_bytes or cache.memory_bytes or self._has_cold_partitions(self._cluster.state):
            return Pause(COLD_SWEEP_S)
        return until_state(self._cluster, self._has_cold_partitions)

    def _has_cold_partitions(self, state: ClusterState) -> bool:
        return bool(self._cold_ids.update(state.tables))


def _read_cache_size(state: ClusterState) -> int:
    """Return the configured size. It is unlimited until the node has joined, because it may be above the default."""
    if not state.version:
        return sys.maxsize
    size = state.setting(CACHE_SIZE)
    return limits.COLD_CACHE_BYTES if size is None else max(int(size), 0)


def _find_cold_id(table: TableState) -> str:
    return "" if table.definition.cold is None else table.definition.cold.id


def _list_cold_ids(state: ClusterState) -> set[str]:
    return set(map(_find_cold_id, state.tables.values()))
