"""Keeps a cluster that was started from a copy of another's data directories from deleting that one's cold files.

Both would use the same holders, so a release by one would free the files of the other. The master therefore writes a
*stamp* into the repository at every interval, which it has first committed to the cluster state. A stamp that the
state does not have proves that a second cluster exists. The cluster that reads one takes new holders, as if it had
restored its partitions, and leaves the old ones to the other. Neither needs to know which is the original.

A fresh copy finds a stamp that it knows. So after a start, nothing from before it is released until the master has
read back ``COLD_COPY_CHECKS`` of its own stamps in a row. A running original has seen one of them by then.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, TypeVar

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.background import Pause, Task
from cratepy.clock import Clock
from cratepy.cluster.metadata.cold_owners import read_check_interval_s
from cratepy.cluster.service import until_state
from cratepy.errors import StoreUnavailable, VersionConflict
from cratepy.model.catalog.cold_tier import ColdOwner, ColdTier
from cratepy.model.cluster.commands import UpdateColdOwner
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.records import dataclass
from cratepy.shards.snapshots.creation import other_than
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.storage.repository import cold_files
from cratepy.storage.repository.cold_files import Stamp
from cratepy.storage.repository.object_store import ObjectStore

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

_R = TypeVar("_R")


@dataclass(slots=True)
class _Inherited:
    """The holders that a repository had when this process joined the cluster, and the id of their owner."""

    holders: set[str]
    owner_id: str = ""


@dataclass(slots=True)
class _Progress:
    """The checks of one repository that this master has made in one term."""

    term: int
    #: Names the stamps. The term would not do, because a copy counts through the same ones.
    writer: str
    checked_at: float = -math.inf
    confirmations: int = 0


class CopyChecks:
    """Writes and checks the stamps on the master, and knows on every node which holders may be released."""

    def __init__(self, *, cluster: ClusterService, repositories: Repositories, clock: Clock) -> None:
        self._cluster, self._repositories, self._clock = cluster, repositories, clock
        self._tiers = TableFindings(lambda table: table.definition.cold)
        self._progress: dict[str, _Progress] = {}
        #: By repository, until it is known whose they are. It is None before the first cluster state.
        self._inherited: dict[str, _Inherited] | None = None
        #: The inherited holders that were left to another cluster.
        self._foreign = set[str]()
        cluster.add_applier(self._on_state)

    def is_in_doubt(self, holder: str) -> bool:
        """Return True while it is unknown whether another cluster uses this holder too."""
        return self._inherited is None or any(holder in one.holders for one in self._inherited.values())

    def may_release(self, holder: str) -> bool:
        return not self.is_in_doubt(holder) and holder not in self._foreign

    def _on_state(self, _old: ClusterState, state: ClusterState) -> None:
        if self._inherited is None:
            self._inherited = {name: _Inherited(own) for name, own in self._list_holders(state).items()}
        for name, inherited in list(self._inherited.items()):
            owner = state.cold_owners.get(name)
            owner_id = "" if owner is None else owner.id
            inherited.owner_id = inherited.owner_id or owner_id
            if owner_id != inherited.owner_id or name not in state.repositories:
                self._foreign |= self._inherited.pop(name).holders
            elif owner is not None and owner.confirmed_term == state.coordination.term:
                del self._inherited[name]

    def _list_holders(self, state: ClusterState) -> dict[str, set[str]]:
        """Return by repository the holders that partitions use, or that are still to be released."""
        found: dict[str, set[str]] = {}
        for cold in self._list_tiers(state):
            found.setdefault(cold.repository, set()).add(cold.holder)
        for holder, release in state.cold_releases.items():
            found.setdefault(release.repository, set()).add(holder)
        return found

    def _list_tiers(self, state: ClusterState) -> list[ColdTier]:
        return [cold for cold in self._tiers.update(state.tables).values() if cold is not None]

    async def check_due(self) -> Pause:
        """Check the repositories whose interval has passed. This is a round of the master's task."""
        state, tasks = self._cluster.state, self._cluster.tasks
        holders, term, interval_s = self._list_holders(state), state.coordination.term, read_check_interval_s(state)
        known = {name: one for name, one in self._progress.items() if one.term == term}
        self._progress = {name: known.get(name) or _Progress(term, self._clock.new_id()) for name in holders}
        subjects = {name: f"repository [{name}]" for name in sorted({*holders, *state.cold_owners})}
        tasks.forget_other_subjects(Task.COLD_COPY_CHECK, set(subjects.values()))
        async with trio.open_nursery() as nursery:
            for name, subject in subjects.items():
                if name not in holders:
                    work = partial(self._remove_owner, name, state.cold_owners[name])
                elif self._progress[name].checked_at + interval_s <= trio.current_time():
                    work = partial(self._check, name, min(holders[name]))
                else:
                    continue
                nursery.start_soon(tasks.try_once, Task.COLD_COPY_CHECK, work, subject)
        due_at = min((one.checked_at + interval_s for one in self._progress.values()), default=math.inf)
        wait_s = min(due_at - trio.current_time(), interval_s if subjects else math.inf)
        return until_state(self._cluster, other_than(state), max(wait_s, 0))

    async def _check(self, name: str, first_id: str) -> None:
        """Read the stamp, and write the next. ``first_id`` is an id for a new record, which a copy would choose too."""
        progress = self._progress[name]
        confirmations, progress.confirmations = progress.confirmations, 0
        try:
            is_known = self._inherited is not None and name not in self._inherited
            first = ColdOwner(id=first_id, confirmed_term=progress.term if is_known else 0)
            owner = self._cluster.state.cold_owners.get(name) or await self._update(name, None, first)
            found = await self._ask(name, partial(cold_files.read_stamp, owner_id=owner.id))
            if found is not None and found.number > owner.stamps.get(found.writer, 0):
                owner = await self._update(name, owner, ColdOwner(id=self._clock.new_id(), has_new_holders=True))
                logger.warning(
                    "another cluster with the same data directories has used repository [%s]. Its cold files "
                    "are now deleted only after both clusters have dropped them",
                    name,
                )
            if owner.has_new_holders:
                await self._add_holders(name)
            last = Stamp(progress.writer, owner.stamps.get(progress.writer, 0))
            confirmations = confirmations + 1 if found == last else 0
            stamp = Stamp(progress.writer, last.number + 1)
            writers = {*list(owner.stamps)[-limits.COLD_STAMP_WRITERS_MAX :], (found or last).writer}
            kept = {writer: number for writer, number in owner.stamps.items() if writer in writers}
            changed = replace(owner, stamps=kept | {stamp.writer: stamp.number}, has_new_holders=False)
            if is_known or confirmations >= limits.COLD_COPY_CHECKS:
                changed = replace(changed, confirmed_term=progress.term)
            await self._update(name, owner, changed)
            await self._ask(name, partial(cold_files.write_stamp, owner_id=owner.id, stamp=stamp))
            progress.confirmations = confirmations
        finally:
            progress.checked_at = trio.current_time()

    async def _add_holders(self, name: str) -> None:
        store = (await self._repositories.run_read(self._repositories.get_library, name)).store
        tiers = [one for one in self._list_tiers(self._cluster.state) if one.repository == name]
        await self._repositories.transfer_all(
            lambda cold: self._repositories.run_in_thread(cold_files.add_holder, store, cold.id, cold.holder),
            [cold for cold in tiers if cold.holder != cold.id],
        )

    async def _remove_owner(self, name: str, owner: ColdOwner) -> None:
        if not self._cluster.state.repositories[name].is_read_only:
            await self._ask(name, partial(cold_files.remove_stamp, owner_id=owner.id))
        await self._cluster.submit(UpdateColdOwner(repository=name, expected=owner, changed=None))

    async def _update(self, name: str, expected: ColdOwner | None, changed: ColdOwner) -> ColdOwner:
        """Commit a change of the record, and return it. Raise VersionConflict if another master was faster."""
        state = await self._cluster.submit(UpdateColdOwner(repository=name, expected=expected, changed=changed))
        if state.cold_owners.get(name) != changed:
            raise VersionConflict(f"the record of repository [{name}] was changed at the same time")
        return changed

    async def _ask(self, name: str, request: Callable[[ObjectStore], _R]) -> _R:
        """Make a request with a time limit, so that a repository that hangs does not hold up the checks of others."""
        with trio.move_on_after(limits.COLD_SILENCE_S):
            return await self._repositories.run_read(lambda: request(self._repositories.get_library(name).store))
        raise StoreUnavailable(f"[{name}] does not answer")
