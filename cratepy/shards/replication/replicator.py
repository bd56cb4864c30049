"""Coordinates replication on one node: manages its primaries' replicas, and promotes and demotes its copies.

On every committed cluster state it maintains a replication group for each local primary that has other copies, and a
link to each replica. It reports to the master when a replica has caught up or does not respond.

A copy changes its role inside the applier, before any other code on this node can see the new state. So a request that
finds a primary in the state finds it ready, and a write to a former primary is rejected.

Another node may still read under an older state: from the former primary, from a replica that has left the in-sync set,
or without a new partition. A primary whose shard or table has changed therefore *holds* its global checkpoint until
that state is settled (:mod:`cratepy.cluster.lease_grants`).
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import field
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from cratepy import limits
from cratepy.cluster.allocation.shard_copies import MOVED, SAME_NODE_ATTEMPTS, list_initial_replicas
from cratepy.cluster.growth.future_records import FutureRecords
from cratepy.errors import CopiesBehind, CrateError, StaleRouting
from cratepy.model.cluster.commands import CopyStale, StartedCopy
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import REBALANCING, ClusterState, ShardCopy, ShardRouting, TableState
from cratepy.model.cluster.table_changes import compare_tables
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.clock import Clock
from cratepy.shards.lifecycle.old_partitions import OldPartitions
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.primary.durability import Durability, primary_changed_error
from cratepy.shards.readers import ShardReaders
from cratepy.shards.replication.balancer import Balancer
from cratepy.shards.replication.delayed_allocation import DelayedAllocator
from cratepy.shards.replication.disk_reporter import DiskReporter
from cratepy.shards.replication.found_copies import FoundCopyReporter
from cratepy.shards.replication.group import ReplicationGroup
from cratepy.shards.replication.growth import GrowthService
from cratepy.shards.replication.history_guard import HistoryGuard
from cratepy.shards.replication.link import ReplicaLink
from cratepy.shards.replication.recovery_throttle import RecoveryThrottle
from cratepy.shards.replication.replica_wait import ReplicaWait
from cratepy.shards.replication.replicas import RecoveryProgress, ReplicaHost
from cratepy.shards.replication.reports import CopyReports
from cratepy.shards.replication.stale_copies import StaleCopyCleaner
from cratepy.shards.transactions.draining import drain_shards, wait_for_quiet_moment
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

#: A primary removes a replica from the in-sync set if it has not accepted an operation for this long. Like the
#: next limit, it does not count the time that a link or a slow disk explains (``ReplicaWait``).
REPLICA_PATIENCE_S: Final = 5.0
#: A write that is not replicated within this time fails with an unknown outcome.
CONFIRMED_TIMEOUT_S: Final = 30.0
#: How often a primary checks for writes that have waited too long for replicas.
REPLICA_WATCH_S: Final = 0.25
#: How long a relocating primary may block writes, and how long it waits for writes in flight before the handover.
HANDOVER_S: Final = 2.0
HANDOVER_DRAIN_S: Final = 0.5

#: A node that returns opens its replicas in the order in which their primaries ask. Those of idle, old partitions ask
#: this much later, so that the current partitions have their replicas back first.
OLD_REPLICA_DELAY_S: Final = 0.5

#: Stands for the copies that nodes with an older state may read. A held primary tracks it like an in-sync replica that
#: never answers.
_OUTDATED_READERS: Final = "outdated readers"

_Key = tuple[str, int]


@dataclass(frozen=True, slots=True)
class _Primary:
    """The replication state of a local primary that has other copies."""

    group: ReplicationGroup
    links: dict[str, ReplicaLink] = field(default_factory=dict)
    #: What is tracked without a link and must not be reported as lost: former primaries until their nodes report that
    #: they know of the handover, and ``_OUTDATED_READERS``.
    leaving: set[str] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class _Hold:
    """A primary's wait for the state of ``version`` to be settled, which began at the time ``since``."""

    version: int
    since: float


class Replicator:
    """The replication service of a node. Use only on the event loop."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        workers: Workers,
        readers: ShardReaders,
        durability: Durability,
        clock: Clock,
        guard: HistoryGuard,
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._guard = guard
        self._workers = workers
        self._readers = readers
        self._clock = clock
        self._stale_copy_cleaner = StaleCopyCleaner(
            cluster=cluster, store=store, workers=workers, readers=readers, guard=guard
        )
        self._host = ReplicaHost(
            cluster=cluster,
            store=store,
            workers=workers,
            readers=readers,
            durability=durability,
            clock=clock,
            guard=guard,
            on_written=self._stale_copy_cleaner.add,
        )
        self.future_records = FutureRecords()
        self._old_partitions = OldPartitions(clock)
        self._recovery_throttle = RecoveryThrottle(cluster)
        self._primaries: dict[_Key, _Primary] = {}
        self._held: dict[_Key, _Hold] = {}
        #: The primaries on which a caller may be waiting for replicas.
        self._awaited: dict[_Key, None] = {}
        #: For each of those, the seq_no that has been awaited for longest, and since when.
        self._awaited_since: dict[_Key, ReplicaWait] = {}
        #: Links whose task has not started yet, and demoted copies that have to be closed.
        self._new_links: list[ReplicaLink] = []
        self._demoted: list[Shard] = []
        #: Links to replicas that have caught up and are about to replace their primaries.
        self._successors: list[ReplicaLink] = []
        self._changed = trio.Event()
        self._reports = CopyReports(cluster)
        self._loop = threading.get_ident()
        self._token: trio.lowlevel.TrioToken | None = None
        cluster.add_applier(self.on_state)
        cluster.on_settled.append(self._release_primaries)

    def recoveries(self) -> Mapping[tuple[str, int], RecoveryProgress]:
        """Return the progress of the latest file-based recovery of each local copy, keyed by table uuid and shard."""
        return self._host.recoveries

    async def run(self) -> None:
        """Serve replication requests and run the links and background tasks, until cancelled."""
        self._token = trio.lowlevel.current_trio_token()
        self._host.register()
        try:
            await self._run_tasks()
        finally:
            # No replica will reply any more, and a refresh that waits for one would block the shutdown.
            for primary_state in self._primaries.values():
                primary_state.group.confirmation.end(primary_changed_error(primary_state.group.shard))

    async def _run_tasks(self) -> None:
        """Run the background tasks of replication and allocation, until cancelled."""
        tasks = self._cluster.tasks
        balancer = Balancer(cluster=self._cluster, workers=self._workers)
        growth = GrowthService(
            cluster=self._cluster,
            store=self._store,
            workers=self._workers,
            clock=self._clock,
            balancer=balancer,
            future_records=self.future_records,
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._reports.run)
            nursery.start_soon(self._guard.run)
            nursery.start_soon(DelayedAllocator(cluster=self._cluster, clock=self._clock).run)
            nursery.start_soon(balancer.run)
            nursery.start_soon(growth.run)
            nursery.start_soon(DiskReporter(cluster=self._cluster, workers=self._workers, store=self._store).run)
            nursery.start_soon(self._stale_copy_cleaner.run)
            nursery.start_soon(FoundCopyReporter(cluster=self._cluster, store=self._store, workers=self._workers).run)
            nursery.start_soon(tasks.run_every, Task.REPLICA_WATCH, REPLICA_WATCH_S, self._watch_primaries)
            await tasks.repeat(Task.REPLICATION_ROLES, partial(self._start_new_tasks, nursery))

    async def _start_new_tasks(self, nursery: trio.Nursery) -> Pause:
        """Start to replicate to new replicas, to close demoted copies, and to hand primaries over to successors."""
        tasks, self._changed = self._cluster.tasks, trio.Event()
        links, self._new_links = self._new_links, []
        for link in links:
            nursery.start_soon(self._run_link, link)
        resigned, self._demoted = self._demoted, []
        for copy in resigned:
            nursery.start_soon(
                tasks.complete, Task.REPLICATION_ROLES, partial(self._close, copy), f"copy {copy.allocation_id}"
            )
        successors, self._successors = self._successors, []
        for link in successors:
            nursery.start_soon(
                tasks.complete, Task.REPLICATION_ROLES, partial(self._hand_over, link), f"copy {link.allocation_id}"
            )
        return Pause(until=self._changed.wait)

    async def _run_link(self, link: ReplicaLink) -> None:
        shard = link.group.shard
        is_resting = shard.is_idle and shard.last_seq_no >= 0
        if is_resting and self._old_partitions.find_age_ms(self._cluster.state, shard.table_uuid):
            await trio.sleep(OLD_REPLICA_DELAY_S)
        await link.run(self._cluster.tasks)

    # --- cluster states ---

    def on_state(self, old: ClusterState, new: ClusterState) -> None:
        """Apply a committed cluster state: promote, demote and link the local copies of the tables that changed."""
        changes = compare_tables(old.tables, new.tables)
        held = self._hold_primaries(old, new, changes.changed) if new.version > self._cluster.settled_version else ()
        for uuid in dict.fromkeys((*changes.changed, *held)):
            self._apply_routing(new.tables[uuid])
        dropped = [(uuid, routing.shard) for uuid in changes.removed for routing in old.tables[uuid].routing]
        for uuid, shard in dropped:
            for copy in old.tables[uuid].routing[shard].copies:
                self._guard.forget(copy.allocation_id)
        for key in filter(self._primaries.__contains__, dropped):
            # Its rows may live on in the shards of a resize, built from another copy. If it stayed primary, it would
            # acknowledge writes that only it has.
            self._primaries[key].group.shard.replication.demote()
            self._close_group(key)

    def _hold_primaries(self, old: ClusterState, new: ClusterState, changed: Iterable[str]) -> list[str]:
        """Mark the local primaries as held whose routing or definition has changed, and return their tables' uuids."""
        held = []
        for changed_uuid in changed:
            before, after = old.tables.get(changed_uuid), new.tables[changed_uuid]
            kept = before.routing if before is not None and before.definition == after.definition else None
            for uuid in tables_with_shards(new, changed_uuid) if kept is None else (changed_uuid,):
                for routing in new.tables[uuid].routing:
                    is_here = routing.primary is not None and routing.primary.node_id == self._cluster.node_id
                    if is_here and (kept is None or kept[routing.shard] != routing):
                        self._held[uuid, routing.shard] = _Hold(new.version, self._clock.monotonic())
                        held.append(uuid)
        return held

    def _release_primaries(self) -> None:
        """Let the held primaries whose states are settled acknowledge writes again."""
        released = [key for key, hold in self._held.items() if hold.version <= self._cluster.settled_version]
        for key in released:
            del self._held[key]
        for uuid in dict.fromkeys(uuid for uuid, _ in released):
            if (table := self._cluster.state.tables.get(uuid)) is not None:
                self._apply_routing(table)

    def _apply_routing(self, table: TableState) -> None:
        """Bring the roles of the local copies of one table in line with its routing."""
        uuid, me = table.definition.uuid, self._cluster.node_id
        for routing in table.routing:
            copy = self._store.copy(uuid, routing.shard)
            if copy is None:
                primary = routing.primary
                if primary is not None and primary.node_id == me:
                    # A replica was promoted while it was not open. Once informed, the master has it opened again.
                    self._reports.report_missing_primary(uuid, routing, partial(self._is_closed, uuid, routing.shard))
                self._report_replaced_primaries(uuid, routing)
                continue
            key = (uuid, routing.shard)
            here = next((c for c in routing.copies if c.allocation_id == copy.allocation_id and c.node_id == me), None)
            if here is not None and here.state == "started":
                self._guard.trust(here.allocation_id)
            if here is None or (copy.is_primary and not here.is_primary):
                self._demote(key, copy)
                self._report_replaced_primaries(uuid, routing)
            elif here.is_primary and here.state == "started":
                self._update_primary(key, copy, routing, here)

    def _is_closed(self, table_uuid: str, shard: int) -> bool:
        """Return True if this node's shard store has no open copy of the shard."""
        return self._store.copy(table_uuid, shard) is None

    def _report_replaced_primaries(self, uuid: str, routing: ShardRouting) -> None:
        """Report each former primary on this node that was replaced by a relocation to the master as stale.

        It serves no requests now, so it can leave the in-sync set.
        """
        for copy in routing.copies:
            if copy.state == "leaving" and copy.node_id == self._cluster.node_id:
                self._reports.report_stale(
                    CopyStale(
                        table_uuid=uuid,
                        shard=routing.shard,
                        allocation_id=copy.allocation_id,
                        primary_allocation_id=routing.copies[0].allocation_id,
                        primary_term=routing.primary_term,
                        reason=MOVED,
                    )
                )

    def _demote(self, key: _Key, copy: Shard) -> None:
        """Demote a copy and schedule it to be closed, because another copy is the primary or this one is no longer
        assigned here.
        """
        copy.replication.demote()
        self._close_group(key)
        self._demoted.append(copy)
        self._changed.set()

    def _update_primary(self, key: _Key, copy: Shard, routing: ShardRouting, here: ShardCopy) -> None:
        """Promote the copy if it is still a replica, and update its replication group and links from the routing."""
        confirmed = copy.replication.checkpoint_at_open
        if copy.is_replica:
            try:
                confirmed = copy.replication.promote(routing.primary_term)
            except (CrateError, StaleRouting) as error:
                copy.fail(f"it cannot be promoted to primary: {error}")
                return
            logger.info("%s is promoted to primary in term %d", copy, routing.primary_term)
        leaving = {c.allocation_id for c in routing.copies if c.state == "leaving"}
        others = {
            c.allocation_id: c
            for c in routing.copies
            if c is not here and c.node_id is not None and c.allocation_id not in leaving
        }
        in_sync = [name for name in routing.in_sync if name != here.allocation_id]
        in_sync += [replica.allocation_id for replica in list_initial_replicas(routing)]
        readers = [_OUTDATED_READERS] if key in self._held else []
        primary_state = self._primaries.get(key)
        if primary_state is not None and (
            primary_state.group.shard is not copy or primary_state.group.primary_term != routing.primary_term
        ):
            self._close_group(key)
            primary_state = None
        if primary_state is None:
            if not others and not in_sync and not readers:
                copy.replication.mark_only_in_sync_copy()
                return
            if not in_sync:
                confirmed = copy.last_seq_no  # It had no in-sync replica until now.
            group = ReplicationGroup(copy, routing.primary_term, confirmed=confirmed, on_wanted=lambda: self._wake(key))
            primary_state = self._primaries[key] = _Primary(group)
        primary_state.leaving.clear()
        primary_state.leaving.update(leaving, readers)
        self._update_links(primary_state, others)
        if readers:
            primary_state.group.confirmation.start_tracking(copy.last_seq_no)
        primary_state.group.update([*in_sync, *readers], others)
        for link in primary_state.links.values():
            link.wake_for_checkpoint()
        if others or in_sync or readers:
            self._report_unassigned_copies(primary_state)
        else:
            self._close_group(key)
            copy.replication.mark_only_in_sync_copy()

    def _update_links(self, primary_state: _Primary, others: Mapping[str, ShardCopy]) -> None:
        """Keep exactly one link to each replica in ``others``.

        A replica that was marked stale and reassigned gets a new link and loses its recorded progress.
        """
        for name, link in [*primary_state.links.items()]:
            copy = others.get(name)
            if copy is None or (copy.node_id, copy.attempt) != (link.node_id, link.attempt):
                primary_state.links.pop(name).scope.cancel()
                primary_state.group.forget_replica(name)
        for name, copy in others.items():
            if name not in primary_state.links:
                assert copy.node_id is not None
                primary_state.links[name] = ReplicaLink(
                    primary_state.group,
                    name,
                    copy.node_id,
                    copy.attempt,
                    transport=self._cluster.transport,
                    workers=self._workers,
                    recoveries=self._recovery_throttle,
                    on_complete=self._on_caught_up,
                    on_failed=lambda link: self._report_stale(link.group, link.allocation_id, link.problem),
                )
                self._new_links.append(primary_state.links[name])
                self._changed.set()

    def _close_group(self, key: _Key) -> None:
        """Cancel the shard's links and close its replication group.

        Writes that are still waiting fail with an unknown outcome.
        """
        primary_state = self._primaries.pop(key, None)
        if primary_state is not None:
            for link in primary_state.links.values():
                link.scope.cancel()
            primary_state.group.end(primary_changed_error(primary_state.group.shard))

    async def _close(self, copy: Shard) -> None:
        """Close a demoted copy, after a limited wait for the queries that read it.

        Its files are deleted later if they are no longer needed.
        """
        key = (copy.table_uuid, copy.shard)
        with trio.move_on_after(limits.TABLE_READERS_WAIT_S):
            await self._readers.wait_released(copy)
        await self._workers.run_shard_opener(self._store.close_copy, copy)
        self._stale_copy_cleaner.add(*key, copy.allocation_id)

    async def wait_visible_on_replicas(self, copy: Shard) -> bool:
        """Wait until everything that is now visible on this primary is also visible on all in-sync replicas.

        A replica that is slow or whose node is gone is reported to the master as stale. Return False if the copy is no
        longer the primary. Raises CopiesBehind on timeout.
        """
        key, seq_no = (copy.table_uuid, copy.shard), copy.visible_seq_no
        wait = ReplicaWait(seq_no, self._clock.monotonic(), self._cluster.find_extra_patience_s)
        while (primary_state := self._primaries.get(key)) is not None and primary_state.group.shard is copy:
            links, group = primary_state.links, primary_state.group
            group.requested_visible_seq_no = max(group.requested_visible_seq_no, seq_no)
            late = [
                name
                for name in sorted(primary_state.group.tracked)
                if name not in links or links[name].visible_seq_no < seq_no
            ]
            if not late:
                return True
            silences = self._measure_silences(wait, primary_state, late)
            if self._is_overdue(max(silences.values())):
                raise CopiesBehind(f"[{copy.definition.name}][{copy.shard}]: {len(late)} replicas do not answer")
            for name, waited_s in silences.items():
                if name not in links and name not in primary_state.leaving:
                    self._report_stale(primary_state.group, name, "its node is gone")
                elif name in links and waited_s >= REPLICA_PATIENCE_S:
                    self._report_stale(primary_state.group, name, f"it did not answer a refresh for {waited_s:.1f} s")
            self._wake_links(key)
            with trio.move_on_after(REPLICA_WATCH_S):
                await (links[late[0]].visible_advanced if late[0] in links else trio.Event()).wait()
        return copy.is_primary

    # --- waiting -----------------------------------------------------------------------------------------------------

    def _measure_silences(self, wait: ReplicaWait, primary_state: _Primary, late: list[str]) -> dict[str, float]:
        """Return the seconds of a wait that count against each of the late replicas."""
        now = self._clock.monotonic()
        silences = {name: wait.measure_silence(name, primary_state.links.get(name), now) for name in late}
        shard = primary_state.group.shard
        if _OUTDATED_READERS in silences and (hold := self._held.get((shard.table_uuid, shard.shard))) is not None:
            # The write may have waited for minutes for a slow replica, whose loss has only now begun the hold.
            silences[_OUTDATED_READERS] = now - max(wait.begun, hold.since)
        return silences

    def _is_overdue(self, waited_s: float) -> bool:
        """Return True if it is time to stop waiting for replicas.

        A node that is cut off from the master has its own limit, because it cannot get an unresponsive replica marked
        stale.
        """
        return waited_s >= (limits.NO_MASTER_PATIENCE_S if self._cluster.is_cut_off else CONFIRMED_TIMEOUT_S)

    def _wake(self, key: _Key) -> None:
        """Wake the shard's links because a caller is waiting for replication. Thread-safe."""
        if threading.get_ident() == self._loop:
            self._wake_links(key)
        elif self._token is not None:
            self._token.run_sync_soon(self._wake_links, key)

    def _wake_links(self, key: _Key) -> None:
        """Wake the links of a local primary, and report as stale the unassigned copies that a write waits for."""
        primary_state = self._primaries.get(key)
        if primary_state is not None:
            self._awaited[key] = None
            for link in primary_state.links.values():
                link.wake()
            self._report_unassigned_copies(primary_state)

    def _report_unassigned_copies(self, primary_state: _Primary) -> None:
        """Report as stale the in-sync copies without a node that a write is waiting for.

        No write is acknowledged until the master removes them.
        """
        if primary_state.group.in_sync.issubset(primary_state.links):
            return
        for name in primary_state.group.find_lagging_replicas():
            if name not in primary_state.links and name not in primary_state.leaving:
                self._report_stale(primary_state.group, name, "its node is gone")

    def _report_stale(self, group: ReplicationGroup, allocation_id: str, reason: str) -> None:
        """Ask the master to remove a shard copy from the in-sync set."""
        shard = group.shard
        self._reports.report_stale(
            CopyStale(
                table_uuid=shard.table_uuid,
                shard=shard.shard,
                allocation_id=allocation_id,
                primary_allocation_id=shard.allocation_id,
                primary_term=group.primary_term,
                reason=reason,
            )
        )

    def _on_caught_up(self, link: ReplicaLink) -> None:
        """Handle a replica that has caught up: start a handover if it replaces the primary, otherwise report it as
        started.
        """
        copy = self._find_copy(link)
        if copy is not None and copy.replaces == link.group.shard.allocation_id:
            self._successors.append(link)
            self._changed.set()
        else:
            self._report_started(link)

    async def _hand_over(self, link: ReplicaLink) -> None:
        """Let transactions end, pause writes, let those in flight replicate, and report the successor as started.

        The pause and the wait are limited in time, and the report is sent even if the wait times out. After the
        handover this node could not learn the outcome of a write in flight.
        """
        shard = link.group.shard
        await wait_for_quiet_moment(lambda: bool(shard.drafts.by_id) and self._is_rebalancing(link))
        if link.scope.cancel_called:
            return  # The move was given up meanwhile, so nobody has to be held back.
        await drain_shards(self._cluster, [(shard.table_uuid, shard.shard)])
        shard.replication.block_writes(HANDOVER_S)
        with trio.move_on_after(HANDOVER_DRAIN_S):
            while link.group.global_checkpoint < shard.last_seq_no:
                self._wake((shard.table_uuid, shard.shard))
                await trio.sleep(limits.HANDOVER_POLL_S)
        self._report_started(link)

    def _is_rebalancing(self, link: ReplicaLink) -> bool:
        """Return True if the link's replica is still to replace its primary, and only to even out the nodes."""
        copy = self._find_copy(link)
        return copy is not None and copy.reason == REBALANCING

    def _find_copy(self, link: ReplicaLink) -> ShardCopy | None:
        """Return the cluster state's entry for the link's replica, or None if the replica or its table is gone."""
        shard = link.group.shard
        table = self._cluster.state.tables.get(shard.table_uuid)
        if table is None:
            return None
        copies = table.routing[shard.shard].copies
        return next((copy for copy in copies if copy.allocation_id == link.allocation_id), None)

    def _report_started(self, link: ReplicaLink) -> None:
        """Ask the master to mark the link's replica as started and in-sync."""
        shard = link.group.shard
        self._reports.report_started(
            StartedCopy(
                table_uuid=shard.table_uuid,
                shard=shard.shard,
                allocation_id=link.allocation_id,
                primary_term=link.group.primary_term,
                attempt=link.attempt,
            )
        )

    def _watch_primaries(self) -> None:
        """Look for slow replicas, and record and send the global checkpoints that no message has carried."""
        self._check_slow_replicas()
        if node_ids := self._cluster.health.unreachable_ids:
            self._give_up_unreachable_replicas(node_ids)
        for copy in self._store.active_shards() if len(self._cluster.state.nodes) > 1 else ():
            if copy.is_primary:
                with suppress(CrateError, StaleRouting):  # The refresher reports a copy that has failed.
                    copy.replication.record_own_checkpoint()
            if (primary_state := self._primaries.get((copy.table_uuid, copy.shard))) is not None:
                for link in primary_state.links.values():  # Its own disk or another replica may have been slow.
                    link.wake_for_checkpoint()

    def _give_up_unreachable_replicas(self, node_ids: tuple[str, ...]) -> None:
        """Fail the replicas of only copies that wait behind a broken link, until the master places them elsewhere.

        They could never start, and this node cannot leave without them. If no other node may take such a replica, it
        keeps its remaining attempts for the time after the repair.
        """
        for (uuid, shard), primary_state in self._primaries.items():
            table = self._cluster.state.tables.get(uuid)
            replicas = () if table is None else table.routing[shard].copies[1:]
            if any(copy.state == "started" for copy in replicas):
                continue
            for copy in replicas:
                if copy.node_id in node_ids and not copy.is_extra and copy.failed_attempts < SAME_NODE_ATTEMPTS:
                    self._report_stale(primary_state.group, copy.allocation_id, "the primary cannot reach its node")

    def _check_slow_replicas(self) -> None:
        """Look for writes that wait too long for a replica: first report the replica as stale, and in the end fail the
        writes.
        """
        now = self._clock.monotonic()
        before, since, is_cut_off = self._awaited_since, dict[_Key, ReplicaWait](), self._cluster.is_cut_off
        for key in list(self._awaited):
            primary_state = self._primaries.get(key)
            if primary_state is None or primary_state.group.confirmation.last_awaited < 0:
                del self._awaited[key]
                continue
            group, links = primary_state.group, primary_state.links
            lagging = group.find_lagging_replicas()
            awaited = group.confirmation.first_awaited
            if awaited < 0 and is_cut_off:
                awaited = group.confirmation.last_awaited  # A refresh on a thread would also wait in vain.
            if awaited >= 0:
                is_same = key in before and before[key].seq_no == awaited
                since[key] = before[key] if is_same else ReplicaWait(awaited, now, self._cluster.find_extra_patience_s)
            # Blocked threads bound the extensions of their timeout themselves, so a thin link always earns one.
            has_thin_link = any(name in links and links[name].is_slowed_by_network for name in lagging)
            is_excused = awaited >= 0 and any(since[key].is_excused(link, now) for link in links.values())
            if has_thin_link or is_excused:
                group.confirmation.extend_waits()
            if awaited < 0:
                continue
            # A replica that lacks only later writes is not the one that holds this write up.
            late = [name for name in lagging if group.get_local_checkpoint(name) < awaited]
            silences = self._measure_silences(since[key], primary_state, late)
            if self._is_overdue(max(silences.values(), default=now - since[key].begun)):
                group.confirmation.fail_waiters(primary_changed_error(group.shard))
                continue
            for name, waited_s in silences.items():
                if waited_s >= REPLICA_PATIENCE_S and name != _OUTDATED_READERS:
                    problem = links[name].problem if name in links else "its node is gone"
                    self._report_stale(group, name, f"it took no write for {waited_s:.1f} s: {problem}")
        self._awaited_since = since
