"""Keeps a cluster that was started from a copy of another's data directories from deleting that one's cold files.

A *holder* is the name under which a partition uses cold files. The files are deleted once all their holders have
*released* them. A cluster is known to the repository by an *owner id*, under which it stores its *roster*: the list of
its holders. Start at ``CopyChecks._check``.

A copy has the original's holders, so its DROP TABLE would free the original's files. A cluster that may be a copy
therefore *parts* from its past: it takes a new owner id and new holders, as if it had restored its partitions, and
leaves the old ones to its *predecessor*. Files then stay until both have dropped them, or until an operator says that
the predecessor is gone (:mod:`cratepy.shards.cold.lost_clusters`). Two things make a cluster part:

1. **It has started in another place** than its state records (:mod:`cratepy.cluster.state.location`). This needs no
   word from the original, which may be switched off, and no setting changes it.
2. **It finds another cluster's stamp.** At every interval the master commits a *stamp* to the cluster state and then
   writes it to the repository. A stamp that the state does not have proves that a second cluster exists. This catches
   a clone of a whole machine, and a cluster that was rolled back to older disks.

A fresh clone finds a stamp that it knows. So after a start, nothing from before it is released until the master has
read back ``COLD_COPY_CHECKS`` of its own stamps in a row. A running original has seen one of them by then.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.metadata.cold_owners import read_check_interval_s
from cratepy.cluster.metadata.cold_releases import find_repository
from cratepy.cluster.service import until_state
from cratepy.cluster.state.location import Likeness, compare_locations
from cratepy.errors import RepositoryUnknown, StoreUnavailable, VersionConflict
from cratepy.model.catalog.cold_tier import ColdOwner, ColdTier
from cratepy.model.cluster.commands import UpdateColdOwner
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.clock import Clock
from cratepy.shards.snapshots.creation import other_than
from cratepy.shards.snapshots.snapshot_service import SnapshotService
from cratepy.storage.repository import cold_files, owners
from cratepy.storage.repository.object_store import ObjectStore
from cratepy.storage.repository.owners import Roster, Stamp
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: The earlier masters whose stamps a cluster still recognizes as its own.
COLD_STAMP_WRITERS_MAX: Final = 32


@dataclass(slots=True)
class _Progress:
    """The checks of one repository that this master has made in one term."""

    term: int
    #: Names the stamps. The term would not do, because a copy counts through the same ones.
    writer: str
    checked_at: float = -math.inf
    #: The number of its own stamps that it has read back in a row, and when it wrote the first of them.
    confirmations: int = 0
    unbroken_since: float = math.inf
    #: The roster that it has written, or tried to write, last.
    roster: Roster | None = None
    is_roster_written: bool = False


class CopyChecks:
    """Writes and checks the stamps on the master, and knows on every node which holders may be released.

    A *key* is the name of a repository, or that under which the work of a dropped one is filed.
    """

    def __init__(self, *, cluster: ClusterService, snapshots: SnapshotService, clock: Clock) -> None:
        self._cluster, self._clock = cluster, clock
        self._repositories, self._identities = snapshots.repositories, snapshots.identities
        self._tiers = TableFindings(lambda table: table.definition.cold)
        self._progress: dict[str, _Progress] = {}
        #: The holders and owner ids that this process has found at its start, until it is known whose they are. It is
        #: None before the first cluster state.
        self._inherited: set[str] | None = None
        #: The inherited holders that were left to another cluster.
        self._foreign = set[str]()
        #: The time of the latest move that this process has found at its start.
        self._last_move_ms = 0
        cluster.add_applier(self._on_state)

    def is_in_doubt(self, holder: str) -> bool:
        """Return True while it is unknown whether another cluster uses this holder too."""
        return self._inherited is None or holder in self._inherited

    def may_release(self, holder: str) -> bool:
        return not self.is_in_doubt(holder) and holder not in self._foreign

    def _on_state(self, _old: ClusterState, state: ClusterState) -> None:
        if self._inherited is not None and not self._inherited:
            return
        ids = {key: set(holders) for key, holders in self._list_holders(state).items()}
        for key, owner in state.cold_owners.items():
            ids.setdefault(key, set()).add(owner.id)
        present = set[str]().union(*ids.values())
        if self._inherited is None:
            self._inherited = set(present)
            self._last_move_ms = max((cold.since_ms for cold in self._list_tiers(state)), default=0)
        # An id that leaves the state while it is in doubt may still be in use by another cluster.
        self._foreign |= self._inherited - present
        self._inherited &= present
        for key, owner in state.cold_owners.items():
            if owner.confirmed_term == state.coordination.term:
                self._inherited -= ids[key]

    def _list_holders(self, state: ClusterState) -> dict[str, dict[str, str]]:
        """Return by key and holder the ids of the files that partitions use, or that are still to be released."""
        found: dict[str, dict[str, str]] = {}
        for cold in self._list_tiers(state):
            found.setdefault(cold.repository, {})[cold.holder] = cold.id
        for holder, release in state.cold_releases.items():
            found.setdefault(release.repository, {})[holder] = release.id
        return found

    def _list_tiers(self, state: ClusterState) -> list[ColdTier]:
        return [cold for cold in self._tiers.update(state.tables).values() if cold is not None]

    # --- the master's task ---

    async def check_due(self) -> Pause:
        """Check the repositories whose interval has passed. This is a round of the master's task."""
        state, tasks = self._cluster.state, self._cluster.tasks
        holders, term, interval_s = self._list_holders(state), state.coordination.term, read_check_interval_s(state)
        names = {key: name for key in sorted({*holders, *state.cold_owners}) if (name := find_repository(state, key))}
        used = [key for key in names if key in holders or state.cold_owners[key].predecessors]
        known = {key: progress for key, progress in self._progress.items() if progress.term == term}
        self._progress = {key: known.get(key) or _Progress(term, self._clock.new_id()) for key in used}
        tasks.forget_other_subjects(Task.COLD_COPY_CHECK, {f"repository [{name}]" for name in names.values()})
        async with trio.open_nursery() as nursery:
            for key, name in names.items():
                if (progress := self._progress.get(key)) is None:
                    work = partial(self._remove_owner, key, state.cold_owners[key])
                elif progress.checked_at + interval_s <= trio.current_time():
                    work = partial(self._check, key)
                elif self._is_known(key) and progress.roster not in (None, self._make_roster(key)):
                    work = partial(self._write_roster, key)
                else:
                    continue
                nursery.start_soon(tasks.try_once, Task.COLD_COPY_CHECK, work, f"repository [{name}]")
        due_at = min((progress.checked_at + interval_s for progress in self._progress.values()), default=math.inf)
        wait_s = min(due_at - trio.current_time(), interval_s if names else math.inf)
        return until_state(self._cluster, other_than(state), max(wait_s, 0))

    async def _check(self, key: str) -> None:
        """Read the stamp, part from the past if this cluster may be a copy, and write the next stamp."""
        progress = self._progress[key]
        confirmations, progress.confirmations = progress.confirmations, 0
        try:
            owner = self._cluster.state.cold_owners.get(key) or await self._add_owner(key)
            stored_stamp = await self._ask(key, partial(owners.read_stamp, owner_id=owner.id))
            likeness = "same boot" if self._is_known(key) else self._compare_locations(owner)
            if stored_stamp is not None and stored_stamp.number > owner.stamps.get(stored_stamp.writer, 0):
                owner = await self._part(key, owner, "another cluster with the same data directories has used it")
            elif likeness == "elsewhere":
                owner = await self._part(key, owner, "this cluster's data directories were moved or copied")
            if owner.has_new_holders:
                await self._add_holders(key)
            last_stamp = Stamp(progress.writer, owner.stamps.get(progress.writer, 0))
            confirmations = confirmations + 1 if stored_stamp == last_stamp else 0
            if not confirmations:
                progress.unbroken_since = trio.current_time()
            # A clone that shortens its interval must still give the original the time to answer.
            needed_s = 0 if likeness == "same boot" else limits.COLD_COPY_CHECKS * owner.interval_ms / 1000
            has_waited = trio.current_time() - progress.unbroken_since >= needed_s
            is_known = self._is_known(key) or (confirmations >= limits.COLD_COPY_CHECKS and has_waited)
            stamp = Stamp(progress.writer, last_stamp.number + 1)
            writers = {*list(owner.stamps)[-COLD_STAMP_WRITERS_MAX:], (stored_stamp or last_stamp).writer}
            stamps = {writer: number for writer, number in owner.stamps.items() if writer in writers}
            changed = replace(
                self._confirm(owner) if is_known else owner,
                stamps=stamps | {stamp.writer: stamp.number},
                has_new_holders=False,
                predecessors=await self._list_living_predecessors(key, owner),
            )
            await self._update(key, owner, changed)
            await self._ask(key, partial(owners.write_stamp, owner_id=owner.id, stamp=stamp))
            progress.confirmations = confirmations
            if is_known and (stored_stamp is None or not progress.is_roster_written):
                await self._write_roster(key)
        finally:
            progress.checked_at = trio.current_time()

    def _is_known(self, key: str) -> bool:
        """Return True if nothing that is filed under the key is in doubt."""
        if self._inherited is None:
            return False
        if not self._inherited:
            return True
        state = self._cluster.state
        owner_ids = [state.cold_owners[key].id] if key in state.cold_owners else []
        return self._inherited.isdisjoint([*self._list_holders(state).get(key, ()), *owner_ids])

    def _compare_locations(self, owner: ColdOwner) -> Likeness:
        """Tell whether the cluster has started where it ran before.

        Version 0.3.0 has recorded no locations. Its directory counts as the original if the node has kept its address,
        and if its files were here before the latest move, which a later copy of them cannot have been.
        """
        if owner.locations:
            return compare_locations(owner.locations, self._list_locations())
        is_older = self._cluster.location.since_ms <= self._last_move_ms
        return "same machine" if is_older and not self._cluster.has_new_address else "elsewhere"

    def _list_locations(self) -> tuple[str, ...]:
        """Return the fingerprints of the voters that are running.

        After a start, the state still lists the nodes that have not joined again. In a copy, they have the original's
        locations, and would make the copy pass for it.
        """
        find_running_process = self._cluster.transport.peer_ephemeral_id
        nodes = self._cluster.state.nodes.values()
        voters = (
            node for node in nodes if node.is_master_eligible and find_running_process(node.id) == node.ephemeral_id
        )
        return tuple(sorted({self._cluster.location.fingerprint, *(node.location for node in voters)} - {""}))

    def _confirm(self, owner: ColdOwner) -> ColdOwner:
        """Return a record that says that its id belongs to this cluster alone, as it runs here and now."""
        state = self._cluster.state
        interval_ms = round(read_check_interval_s(state) * 1000)
        locations = self._list_locations()
        return replace(owner, confirmed_term=state.coordination.term, locations=locations, interval_ms=interval_ms)

    async def _add_owner(self, key: str) -> ColdOwner:
        """Commit the first record. Its id is a holder's, so that a copy of the cluster would choose the same."""
        first = ColdOwner(id=min(self._list_holders(self._cluster.state).get(key) or [self._clock.new_id()]))
        return await self._update(key, None, self._confirm(first) if self._is_known(key) else first)

    async def _part(self, key: str, owner: ColdOwner, reason: str) -> ColdOwner:
        """Leave the owner id and its holders to another cluster, and return the new record."""
        if await self._ask(key, partial(owners.read_roster, owner_id=owner.id)) is None:
            await self._ask(key, partial(owners.write_roster, owner_id=owner.id, roster=self._make_roster(key)))
        predecessors = (*owner.predecessors, owner.id)[-limits.COLD_PREDECESSORS_MAX :]
        parted = ColdOwner(id=self._clock.new_id(), has_new_holders=True, predecessors=predecessors)
        parted = await self._update(key, owner, self._confirm(parted))
        self._progress[key].is_roster_written = False
        logger.warning(
            "repository [%s]: %s. Its cold files are now deleted only after both clusters have dropped them. If the "
            "other one is gone for good, run ALTER REPOSITORY … RELEASE LOST CLUSTER",
            find_repository(self._cluster.state, key),
            reason,
        )
        return parted

    async def _add_holders(self, key: str) -> None:
        store = await self._ask(key, lambda store: store)
        tiers = [cold for cold in self._list_tiers(self._cluster.state) if cold.repository == key]
        await self._repositories.transfer_all(
            lambda cold: self._repositories.run_in_thread(cold_files.add_holder, store, cold.id, cold.holder),
            [cold for cold in tiers if cold.holder != cold.id],
        )
        await self._ask(key, lambda _store: None)  # The holders count only if the location still has its identity.

    async def _list_living_predecessors(self, key: str, owner: ColdOwner) -> tuple[str, ...]:
        """Return the predecessors that have neither dropped all their files nor been declared lost."""
        living = await self._ask(key, owners.list_owners) if owner.predecessors else {}
        return tuple(earlier for earlier in owner.predecessors if earlier in living)

    def _make_roster(self, key: str) -> Roster:
        state = self._cluster.state
        return Roster(
            cluster_name=state.cluster_name,
            cluster_uuid=state.coordination.cluster_uuid,
            interval_ms=round(read_check_interval_s(state) * 1000),
            holders=self._list_holders(state).get(key, {}),
        )

    async def _write_roster(self, key: str) -> None:
        """Store the current holders in the repository. If that fails, the next check or change tries it again."""
        progress = self._progress[key]
        progress.roster, progress.is_roster_written = self._make_roster(key), False
        if (owner := self._cluster.state.cold_owners.get(key)) is not None:
            await self._ask(key, partial(owners.write_roster, owner_id=owner.id, roster=progress.roster))
            progress.is_roster_written = True

    async def _remove_owner(self, key: str, owner: ColdOwner) -> None:
        """Remove the record of a repository that has no files of this cluster. A copy leaves the original's stamp."""
        if self._is_known(key) or self._compare_locations(owner) != "elsewhere":
            await self._ask(key, partial(owners.remove_owner, owner_id=owner.id))
        await self._cluster.submit(UpdateColdOwner(repository=key, expected=owner, changed=None))

    async def _update(self, key: str, expected: ColdOwner | None, changed: ColdOwner) -> ColdOwner:
        """Commit a change of the record, and return it. Raise VersionConflict if another master was faster."""
        state = await self._cluster.submit(UpdateColdOwner(repository=key, expected=expected, changed=changed))
        if state.cold_owners.get(key) != changed:
            raise VersionConflict("the record of the repository's cold files was changed at the same time")
        return changed

    async def _ask[R](self, key: str, request: Callable[[ObjectStore], R]) -> R:
        """Make a request with a time limit, so that a repository that hangs does not hold up the checks of others."""
        if (name := find_repository(self._cluster.state, key)) is None:
            raise RepositoryUnknown("the repository was dropped at the same time")
        with trio.move_on_after(limits.COLD_SILENCE_S):
            store = (await self._identities.open(name)).store
            return await self._repositories.run_read(request, store)
        raise StoreUnavailable(f"[{name}] does not answer")
