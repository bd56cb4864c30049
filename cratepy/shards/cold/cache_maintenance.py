"""Sets the size of the node's cache of cold files, and removes the files of partitions that are no longer cold."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cratepy import limits
from cratepy.background import Pause, Task
from cratepy.cluster.service import until_state
from cratepy.model.catalog.cold_tier import CACHE_SIZE
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.snapshots.creation import other_than

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.store import ShardStore


class CacheMaintenance:
    """The background task that keeps the cache in line with the cluster state."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore, workers: Workers) -> None:
        self._cluster = cluster
        self._reader = store.cold
        self._workers = workers
        self._cold_ids = TableFindings(_find_cold_id)
        #: The ids and the size of the cache that it was last tidied for.
        self._tidied: tuple[frozenset[str], int] | None = None

    async def run(self) -> None:
        """Maintain the cache until cancelled."""
        await self._cluster.tasks.repeat(Task.COLD_CACHE, self._tidy_cache)

    async def _tidy_cache(self) -> Pause:
        state, cache = self._cluster.state, self._reader.cache
        size = state.setting(CACHE_SIZE)
        cache.configured_bytes = limits.COLD_CACHE_BYTES if size is None else max(int(size), 0)
        wanted = frozenset(self._cold_ids.update(state.tables).values()), cache.configured_bytes
        if state.version and wanted != self._tidied:
            await self._workers.run_file_io(cache.keep_only, lambda: _list_cold_ids(self._cluster.state))
            self._tidied = wanted
        return until_state(self._cluster, other_than(state))


def _find_cold_id(table: TableState) -> str:
    return "" if table.definition.cold is None else table.definition.cold.id


def _list_cold_ids(state: ClusterState) -> set[str]:
    return set(map(_find_cold_id, state.tables.values()))
