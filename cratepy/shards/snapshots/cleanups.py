"""Drops snapshots, and runs the cleanups of repositories until they succeed.

Snapshots share files, so a drop deletes no data itself. A *cleanup* then deletes the files that nothing uses any more.
It must not run beside a snapshot, so each announces itself with a *claim*, a lease object in the repository.

The node that drops a snapshot cleans up at once. If that is postponed or fails, the node tries again at growing
intervals, and whenever a snapshot ends. The repository itself records that a cleanup is due, in case that node stops.
The master looks for this record when it is elected, when nodes, repositories or snapshots change, and regularly.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Collection
from dataclasses import field
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from cratepy.errors import CrateError
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.clock import Clock
from cratepy.shards.snapshots.identities import RepositoryIdentities
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.storage.repository.claims import Claim
from cratepy.storage.repository.cleaning import CleanupResult, clean, is_cleanup_due
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: The shortest and the longest pause before a postponed cleanup is tried again. The master also looks for cleanups that
#: are due after the longest pause.
CLEANUP_PAUSE_MIN_S: Final = 1.0
CLEANUP_PAUSE_MAX_S: Final = 600.0
#: The claims on one repository that a node still tries to release. Older ones are left to expire.
UNRELEASED_CLAIMS_MAX: Final = 16


@dataclass(slots=True)
class _Schedule:
    """What this node still has to do for one repository."""

    #: When to look next, and since when the cleanup has been postponed.
    due_at: float = float("inf")
    postponed_since: float | None = None
    #: The reason that was logged last.
    reason: str = ""
    #: The error or doubt that has stopped the cleanup. Waiting for a snapshot neither sets nor clears it.
    obstacle: str = ""
    #: The head keys of aborted snapshots that still have to be dropped.
    aborted: set[str] = field(default_factory=set)
    #: The claims that could not be released. They would hold up snapshots or cleanups until they expire.
    claims: deque[Claim] = field(default_factory=lambda: deque(maxlen=UNRELEASED_CLAIMS_MAX))
    lock: trio.Lock = field(default_factory=trio.Lock)
    #: Set at the end of the next attempt that begins.
    attempted: trio.Event = field(default_factory=trio.Event)


class RepositoryCleaner:
    """Runs this node's cleanups, one at a time for each repository."""

    def __init__(
        self, *, cluster: ClusterService, repositories: Repositories, identities: RepositoryIdentities, clock: Clock
    ) -> None:
        self._identities = identities
        self._cluster = cluster
        self._repositories = repositories
        self._clock = clock
        self._schedules: dict[str, _Schedule] = {}
        self._changed = trio.Event()
        cluster.add_applier(self._on_state)

    def _on_state(self, old: ClusterState, new: ClusterState) -> None:
        """Look at the repositories again after a change that may have left a cleanup undone or made one possible."""
        if not new.repositories and not self._schedules:
            return
        writable = [repository.name for repository in new.repositories.values() if not repository.is_read_only]
        self._schedules = {name: self._schedules.get(name) or _Schedule() for name in writable}
        is_master = new.master_id == self._cluster.node_id
        has_changed = (
            old.master_id != new.master_id
            or old.nodes.keys() != new.nodes.keys()
            or old.repositories != new.repositories
            or bool(list_running_snapshots(old) - list_running_snapshots(new))
        )
        for schedule in self._schedules.values():
            if (has_changed and schedule.postponed_since is not None) or (
                is_master and (has_changed or schedule.due_at == float("inf"))
            ):
                self._look_at(schedule, 0.0)

    def _look_at(self, schedule: _Schedule, time: float) -> None:
        schedule.due_at = min(schedule.due_at, time)
        self._changed.set()

    async def run(self) -> None:
        """Start each cleanup when it is due, until cancelled."""
        async with trio.open_nursery() as nursery:
            await self._cluster.tasks.repeat(Task.REPOSITORY_CLEANUP, partial(self._start_due, nursery))

    async def _start_due(self, nursery: trio.Nursery) -> Pause:
        self._changed, now = trio.Event(), trio.current_time()
        idle = {name: schedule for name, schedule in self._schedules.items() if not schedule.lock.locked()}
        for name, schedule in idle.items():
            if schedule.due_at <= now:
                schedule.due_at = float("inf")
                nursery.start_soon(self._clean_in_background, name, schedule)
        due_at = min((schedule.due_at for schedule in idle.values()), default=float("inf"))
        return Pause(due_at - now, self._changed.wait)

    async def _clean_in_background(self, name: str, schedule: _Schedule) -> None:
        clean = partial(self.clean, name)
        if await self._cluster.tasks.try_once(Task.REPOSITORY_CLEANUP, clean, f"repository [{name}]") is not None:
            self._postpone(schedule)

    async def drop(self, name: str, keys: Collection[str]) -> str:
        """Drop the snapshots with these head keys and clean up. Return why the cleanup is postponed, or "".

        Raises RepositoryFailed if they could not be dropped.
        """
        library = await self._identities.open(name)
        try:
            await self._repositories.run_in_thread(library.drop, keys)
            return await self.clean(name)
        except BaseException:
            if (schedule := self._schedules.get(name)) is not None:
                self._postpone(schedule)  # The snapshot may be gone all the same.
            raise

    def drop_aborted(self, name: str, key: str) -> None:
        """Have the next cleanup drop an aborted snapshot, which may have been completed just before."""
        if (schedule := self._schedules.get(name)) is not None:
            schedule.aborted.add(key)
            self._postpone(schedule)

    async def release(self, name: str, claim: Claim) -> None:
        """Release a claim on the named repository, even if the task is cancelled. If that fails, try again later."""
        try:
            with trio.CancelScope(shield=True):
                await self._repositories.run_in_thread(claim.release)
        except CrateError:
            if (schedule := self._schedules.get(name)) is not None:
                schedule.claims.append(claim)
                self._postpone(schedule)

    async def clean(self, name: str) -> str:
        """Clean up the repository if that is due. Return why it is postponed, or ""."""
        schedule = self._schedules.get(name)
        if schedule is None:
            return ""
        try:
            async with schedule.lock:
                attempted, schedule.attempted = schedule.attempted, trio.Event()
                try:
                    result = await self._try_clean(name, schedule)
                    reason = result.skip_reason
                    if result.is_in_doubt or not reason:
                        schedule.obstacle = reason
                except CrateError as error:
                    reason = schedule.obstacle = error.message
                finally:
                    attempted.set()
        finally:
            self._changed.set()
        if reason:
            if not schedule.reason:
                logger.warning("the cleanup of repository [%s] is postponed: %s", name, reason)
            self._postpone(schedule)
        elif not schedule.aborted and not schedule.claims:
            schedule.postponed_since = None
            if self._cluster.is_master:
                self._look_at(schedule, trio.current_time() + CLEANUP_PAUSE_MAX_S)
        schedule.reason = reason
        return reason

    async def find_obstacle(self, name: str) -> str:
        """Clean up the repository if that is due. Return what prevents it, other than a running snapshot, or ""."""
        await self.clean(name)
        return self.get_obstacle(name)

    def get_obstacle(self, name: str) -> str:
        """Return what has prevented the repository's latest cleanup, other than a running snapshot, or ""."""
        schedule = self._schedules.get(name)
        return "" if schedule is None else schedule.obstacle

    async def wait_attempted(self, name: str) -> None:
        """If the repository's cleanup was postponed because of a snapshot, have it tried again and wait for that."""
        schedule = self._schedules.get(name)
        if schedule is not None and schedule.postponed_since is not None and not schedule.obstacle:
            self._look_at(schedule, 0.0)
            await schedule.attempted.wait()

    def _postpone(self, schedule: _Schedule) -> None:
        """Schedule the next attempt after a quarter of the time for which the cleanup has been postponed."""
        now = trio.current_time()
        if schedule.postponed_since is None:
            schedule.postponed_since = now
        pause_s = min(max((now - schedule.postponed_since) / 4, CLEANUP_PAUSE_MIN_S), CLEANUP_PAUSE_MAX_S)
        self._look_at(schedule, now + pause_s)

    async def _try_clean(self, name: str, schedule: _Schedule) -> CleanupResult:
        """Make one attempt, and return its result. Raises CrateError."""
        write, read = self._repositories.run_in_thread, self._repositories.run_read
        library = await read(self._repositories.get_library, name)
        while schedule.claims:
            claim = schedule.claims[0]
            await write(claim.release)
            if claim in schedule.claims:
                schedule.claims.remove(claim)
        if aborted := sorted(schedule.aborted):
            await write((await self._identities.open(name)).drop, aborted)
            schedule.aborted.difference_update(aborted)
        if not await read(is_cleanup_due, library):
            return CleanupResult(0, 0)
        for snapshot in self._cluster.state.snapshots.values():
            # Its claim may have expired during an outage, but it will continue with the files that it has uploaded.
            if (snapshot.repository, snapshot.state) == (name, "IN_PROGRESS"):
                return CleanupResult(0, 0, f"snapshot [{snapshot.name}] is being made")
        library = await self._identities.open(name)
        claim = Claim(library.store, "cleaning", id=self._clock.new_id(), clock=self._clock)
        try:
            result = await write(clean, library, claim)
        finally:
            await self.release(name, claim)
        if result.objects:
            logger.info("removed %d files (%d bytes) from repository [%s]", result.objects, result.bytes, name)
        return result


def list_running_snapshots(state: ClusterState) -> set[str]:
    return {snapshot.id for snapshot in state.snapshots.values() if snapshot.is_running}
