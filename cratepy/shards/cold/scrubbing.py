"""Reads the files of cold partitions regularly, so that damage is found while a backup can still repair it.

The node that serves a partition's first shard scrubs all of it, one file at a time and at ``SCRUB_BYTES_PER_S``.
There are two depths, because a cloud bills every byte that is read:

- Every ``cluster.cold.scrub_interval``, all files are read and compared with their checksums. The cluster state has the
  time of that, so restarts neither repeat nor postpone it. The first such scrub follows soon after the move, whose own
  reading may have been answered by a cache on the way.
- Every day, a listing shows whether files are missing or too short.
"""

from __future__ import annotations

import math
from functools import partial
from typing import TYPE_CHECKING, Final

from cratepy import limits
from cratepy.cluster.service import until_state
from cratepy.model.catalog.cold_tier import SCRUB_INTERVAL, ColdTier
from cratepy.model.cluster.commands import RecordColdFiles
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.clock import Clock
from cratepy.shards.snapshots.snapshot_service import SnapshotService
from cratepy.storage.manifest import decode_payload
from cratepy.storage.repository import cold_files
from cratepy.storage.repository.layout import data_names
from cratepy.support.records import dataclass
from cratepy.support.stored_times import find_age_ms

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: The default of ``cluster.cold.scrub_interval``, and how often a node looks for a scrub that is due.
COLD_SCRUB_MS: Final = 7 * 86_400_000
COLD_SCRUB_LOOK_S: Final = 10.0


@dataclass(slots=True)
class _Visits:
    """What this node has done for one partition."""

    #: When the node was given the partition or has last looked at it, by the monotonic clock.
    looked_at: float
    is_listed: bool = False
    #: Stands in for the time in the cluster state while a node of an earlier version keeps that from being recorded.
    scrubbed_ms: int = 0


class ColdScrubber:
    """The background task that scrubs this node's share of the cold partitions, one after another."""

    def __init__(self, *, cluster: ClusterService, snapshots: SnapshotService, clock: Clock) -> None:
        self._cluster, self._clock = cluster, clock
        self._repositories, self._identities = snapshots.repositories, snapshots.identities
        self._damage = snapshots.damage
        self._tiers = TableFindings(self._find_tier)
        self._visits: dict[str, _Visits] = {}

    def _find_tier(self, table: TableState) -> ColdTier | None:
        if (cold := table.definition.cold) is None or not cold.is_remote:
            return None
        return cold if table.routing[0].copies[0].node_id == self._cluster.node_id else None

    async def scrub_next(self) -> Pause:
        """Scrub the partition that is most overdue. This is a round of the task."""
        state, tasks, now = self._cluster.state, self._cluster.tasks, self._clock.monotonic()
        tiers = [cold for cold in self._tiers.update(state.tables).values() if cold is not None]
        self._visits = {cold.holder: self._visits.get(cold.holder) or _Visits(now) for cold in tiers}
        tasks.forget_other_subjects(Task.COLD_SCRUB, {f"repository [{cold.repository}]" for cold in tiers})
        if not tiers:
            return until_state(self._cluster, lambda new: bool(self._tiers.update(new.tables)))
        interval_s = _read_interval_s(state)
        cold = min(tiers, key=lambda cold: self._find_due_time(cold, interval_s))
        if (wait_s := self._find_due_time(cold, interval_s) - now) > 0:
            return until_state(
                self._cluster, lambda new: _read_interval_s(new) != interval_s, min(wait_s, COLD_SCRUB_LOOK_S)
            )
        visits = self._visits[cold.holder]
        scrub = partial(self._scrub, cold, reads_all=self._compute_read_wait_s(cold, interval_s) <= 0)
        visits.is_listed = await tasks.try_once(Task.COLD_SCRUB, scrub, f"repository [{cold.repository}]") is None
        visits.looked_at = self._clock.monotonic()
        return Pause(0)

    def _find_due_time(self, cold: ColdTier, interval_s: float) -> float:
        """Return when a partition needs a look of either depth. After damage or a failure, the next follows soon."""
        visits = self._visits[cold.holder]
        earliest = visits.looked_at + min(limits.SCRUB_FIRST_S, interval_s)
        if cold.damaged or not visits.is_listed:
            return earliest
        read_at = self._clock.monotonic() + self._compute_read_wait_s(cold, interval_s)
        return max(earliest, min(read_at, visits.looked_at + limits.SCRUB_INTERVAL_S))

    def _compute_read_wait_s(self, cold: ColdTier, interval_s: float) -> float:
        """Return the seconds until all files are to be read."""
        scrubbed_ms = self._visits[cold.holder].scrubbed_ms or cold.scrubbed_ms
        age_ms = find_age_ms(scrubbed_ms, self._clock.wall_ms())
        return -interval_s if age_ms is None else interval_s - age_ms / 1000

    async def _scrub(self, cold: ColdTier, *, reads_all: bool) -> None:
        store = (await self._identities.open(cold.repository)).store
        for manifest in map(decode_payload, cold.manifests):
            lost = await self._repositories.run_read(list, cold_files.find_lost_files(store, manifest))
            doubtful = {*(name for name, _ in lost), *await self._damage.list_doubtful(cold.repository, manifest)}
            for name in data_names(manifest).values():
                if not self._is_still_cold(cold):
                    return
                if name in doubtful or (reads_all and await self._damage.read_whole(store, name)):
                    await self._damage.examine(cold.repository, name)
        if reads_all:
            now_ms = self._visits[cold.holder].scrubbed_ms = self._clock.wall_ms()
            await self._damage.record(RecordColdFiles(repository=cold.repository, cold_id=cold.id, scrubbed_ms=now_ms))

    def _is_still_cold(self, scrubbed: ColdTier) -> bool:
        tiers = self._tiers.update(self._cluster.state.tables).values()
        return any(cold is not None and cold.holder == scrubbed.holder for cold in tiers)


def _read_interval_s(state: ClusterState) -> float:
    given = state.setting(SCRUB_INTERVAL)
    return float(COLD_SCRUB_MS if given is None else given) / 1000 or math.inf
