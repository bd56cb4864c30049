"""Coordinates replication on one node: manages its primaries' replicas, and promotes and demotes its copies.

On every committed cluster state it maintains a replication group for each local primary that has other copies, and a
link to each replica. It reports to the master when a replica has caught up or does not respond.

A copy changes its role inside the applier, before any other code on this node can see the new state. So a request that
finds a primary in the state finds it ready, and a write to a former primary is rejected.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Mapping
from dataclasses import field
from functools import partial
from typing import TYPE_CHECKING

import trio

from cratepy import limits
from cratepy.clock import Clock
from cratepy.cluster.copies import MOVED
from cratepy.errors import CopiesBehind, CrateError, StaleRouting
from cratepy.execution.cpu import Workers
from cratepy.execution.distributed.runs import RunTable
from cratepy.execution.durability import Durability, primary_changed
from cratepy.execution.local_view import RecoveryProgress
from cratepy.execution.replication.balancer import Balancer
from cratepy.execution.replication.delayed import DelayedCopies
from cratepy.execution.replication.disks import DiskReporter
from cratepy.execution.replication.found_copies import FoundCopyReporter
from cratepy.execution.replication.group import CopyGroup
from cratepy.execution.replication.leftovers import Leftovers
from cratepy.execution.replication.link import ReplicaLink
from cratepy.execution.replication.recoveries import Recoveries
from cratepy.execution.replication.replicas import ReplicaHost
from cratepy.execution.replication.reports import CopyReports
from cratepy.model.commands import CopyStale, StartedCopy
from cratepy.model.state import ClusterState, ShardCopy, ShardRouting, TableState
from cratepy.records import dataclass

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

_Key = tuple[str, int]


@dataclass(frozen=True, slots=True)
class _Led:
    """The replication state of a local primary that has other copies."""

    group: CopyGroup
    links: dict[str, ReplicaLink] = field(default_factory=dict)
    #: Former primaries that stay tracked until their nodes report that they know of the handover.
    leaving: set[str] = field(default_factory=set)


class Replicator:
    """The replication service of a node. Use only on the event loop."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        workers: Workers,
        runs: RunTable,
        durability: Durability,
        clock: Clock,
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._workers = workers
        self._runs = runs
        self._clock = clock
        self._leftovers = Leftovers(cluster=cluster, store=store, workers=workers, runs=runs)
        self._host = ReplicaHost(
            cluster=cluster,
            store=store,
            workers=workers,
            runs=runs,
            durability=durability,
            clock=clock,
            on_written=self._leftovers.add,
        )
        self._recoveries = Recoveries(cluster)
        self._led: dict[_Key, _Led] = {}
        #: Links whose task has not started yet, and demoted copies that have to be closed.
        self._new_links: list[ReplicaLink] = []
        self._resigned: list[Shard] = []
        #: Links to replicas that have caught up and are about to replace their primaries.
        self._successors: list[ReplicaLink] = []
        self._changed = trio.Event()
        self._reports = CopyReports(cluster)
        self._loop = threading.get_ident()
        self._token: trio.lowlevel.TrioToken | None = None
        cluster.add_applier(self.on_state)

    def recoveries(self) -> Mapping[tuple[str, int], RecoveryProgress]:
        """Return the progress of the latest file-based recovery of each local copy, keyed by table uuid and shard."""
        return self._host.recoveries

    async def run(self) -> None:
        """Serve replication requests and run the links and background tasks, until cancelled."""
        self._token = trio.lowlevel.current_trio_token()
        self._host.register()
        try:
            await self._run_parts()
        finally:
            # No replica will reply any more, and a refresh that waits for one would block the shutdown.
            for led in self._led.values():
                led.group.confirmation.end(primary_changed(led.group.shard))

    async def _run_parts(self) -> None:
        """Start the background tasks, then keep starting tasks for new links, demoted copies and handovers."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._reports.run)
            nursery.start_soon(DelayedCopies(cluster=self._cluster, clock=self._clock).run)
            nursery.start_soon(Balancer(cluster=self._cluster, workers=self._workers).run)
            nursery.start_soon(DiskReporter(cluster=self._cluster, workers=self._workers, path=self._store.path).run)
            nursery.start_soon(self._leftovers.run)
            nursery.start_soon(FoundCopyReporter(cluster=self._cluster, store=self._store, workers=self._workers).run)
            nursery.start_soon(self._watch)
            while True:
                links, self._new_links = self._new_links, []
                for link in links:
                    nursery.start_soon(link.run)
                resigned, self._resigned = self._resigned, []
                for copy in resigned:
                    nursery.start_soon(self._close, copy)
                successors, self._successors = self._successors, []
                for link in successors:
                    nursery.start_soon(self._hand_over, link)
                await self._changed.wait()
                self._changed = trio.Event()

    # --- cluster states ---

    def on_state(self, old: ClusterState, new: ClusterState) -> None:
        """Apply a committed cluster state: promote, demote and link the local copies of the tables that changed."""
        if new.tables is old.tables:
            return
        for uuid, table in new.tables.items():
            if old.tables.get(uuid) is not table:
                self._look_at(table)
        for key in [key for key in self._led if key[0] not in new.tables]:
            # Its rows may live on in the shards of a resize, built from another copy. If it stayed primary, it would
            # acknowledge writes that only it has.
            self._led[key].group.shard.replication.resign()
            self._end(key)

    def _look_at(self, table: TableState) -> None:
        """Bring the roles of the local copies of one table in line with its routing."""
        uuid, me = table.definition.uuid, self._cluster.node_id
        for routing in table.routing:
            copy = self._store.copy(uuid, routing.shard)
            if copy is None:
                primary = routing.primary
                if primary is not None and primary.node_id == me:
                    # A replica was promoted while it was not open. Once informed, the master has it opened again.
                    self._reports.missing(uuid, routing, partial(self._is_closed, uuid, routing.shard))
                self._report_left(uuid, routing)
                continue
            key = (uuid, routing.shard)
            here = next((c for c in routing.copies if c.allocation_id == copy.allocation_id and c.node_id == me), None)
            if here is None or (copy.is_leading and not here.is_primary):
                self._resign(key, copy)
                self._report_left(uuid, routing)
            elif here.is_primary and here.state == "started":
                self._lead(key, copy, routing, here)

    def _is_closed(self, table_uuid: str, shard: int) -> bool:
        return self._store.copy(table_uuid, shard) is None

    def _report_left(self, uuid: str, routing: ShardRouting) -> None:
        """Report each former primary on this node that was replaced by a relocation.

        It serves no requests now, so it can leave the in-sync set.
        """
        for copy in routing.copies:
            if copy.state == "leaving" and copy.node_id == self._cluster.node_id:
                self._reports.stale(
                    CopyStale(
                        table_uuid=uuid,
                        shard=routing.shard,
                        allocation_id=copy.allocation_id,
                        primary_allocation_id=routing.copies[0].allocation_id,
                        primary_term=routing.primary_term,
                        reason=MOVED,
                    )
                )

    def _resign(self, key: _Key, copy: Shard) -> None:
        """Demote a copy and schedule it to be closed, because another copy is the primary or this one is no longer
        assigned here.
        """
        copy.replication.resign()
        self._end(key)
        self._resigned.append(copy)
        self._changed.set()

    def _lead(self, key: _Key, copy: Shard, routing: ShardRouting, here: ShardCopy) -> None:
        """Promote the copy if it is still a replica, and update its replication group and links from the routing."""
        confirmed = copy.replication.certain_seq_no
        if copy.is_following:
            try:
                confirmed = copy.replication.lead(routing.primary_term)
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
        led = self._led.get(key)
        if led is not None and (led.group.shard is not copy or led.group.primary_term != routing.primary_term):
            self._end(key)
            led = None
        if led is None:
            if not others and not in_sync:
                copy.replication.lead_alone()
                return
            if not in_sync:
                confirmed = copy.last_seq_no  # It had no in-sync replica until now.
            group = CopyGroup(copy, routing.primary_term, confirmed=confirmed, on_wanted=lambda: self._wake(key))
            led = self._led[key] = _Led(group)
        led.leaving.clear()
        led.leaving.update(leaving)
        self._link(led, others)
        led.group.update(in_sync, others)
        if others or in_sync:
            self._report_missing(led)
        else:
            self._end(key)
            copy.replication.lead_alone()

    def _link(self, led: _Led, others: Mapping[str, ShardCopy]) -> None:
        """Keep exactly one link to each replica in ``others``.

        A replica that was marked stale and reassigned gets a new link and loses its recorded progress.
        """
        for name, link in [*led.links.items()]:
            copy = others.get(name)
            if copy is None or (copy.node_id, copy.attempt) != (link.node_id, link.attempt):
                led.links.pop(name).scope.cancel()
                led.group.forget(name)
        for name, copy in others.items():
            if name not in led.links:
                assert copy.node_id is not None
                led.links[name] = ReplicaLink(
                    led.group,
                    name,
                    copy.node_id,
                    copy.attempt,
                    transport=self._cluster.transport,
                    workers=self._workers,
                    recoveries=self._recoveries,
                    on_complete=self._on_complete,
                    on_failed=lambda link: self._report_stale(link.group, link.allocation_id, link.problem),
                )
                self._new_links.append(led.links[name])
                self._changed.set()

    def _end(self, key: _Key) -> None:
        """Cancel the shard's links and close its replication group.

        Writes that are still waiting fail with an unknown outcome.
        """
        led = self._led.pop(key, None)
        if led is not None:
            for link in led.links.values():
                link.scope.cancel()
            led.group.end(primary_changed(led.group.shard))

    async def _close(self, copy: Shard) -> None:
        """Close a demoted copy once the queries that read it have ended.

        Its files are deleted later if they are no longer needed.
        """
        key = (copy.table_uuid, copy.shard)
        with trio.move_on_after(limits.TABLE_READERS_WAIT_S):
            await self._runs.wait_released(copy)
        await self._workers.open(self._store.close_copy, copy)
        self._leftovers.add(*key, copy.allocation_id)

    async def show_everywhere(self, copy: Shard) -> bool:
        """Wait until everything that is now visible on this primary is also visible on all in-sync replicas.

        Return False if the copy is no longer the primary. Raises CopiesBehind on timeout.
        """
        key, seq_no = (copy.table_uuid, copy.shard), copy.shown_seq_no
        begun = self._clock.monotonic()
        while (led := self._led.get(key)) is not None and led.group.shard is copy:
            links = led.links
            late = [name for name in sorted(led.group.counted) if name not in links or links[name].shown < seq_no]
            if not late:
                return True
            waited_s = self._clock.monotonic() - begun
            if self._is_overdue(waited_s):
                raise CopiesBehind(f"[{copy.definition.name}][{copy.shard}]: {len(late)} replicas do not answer")
            for name in late:
                if name not in links and name not in led.leaving:
                    self._report_stale(led.group, name, "its node is gone")
                elif name in links and waited_s >= limits.REPLICA_PATIENCE_S:
                    self._report_stale(led.group, name, f"it did not answer a refresh for {waited_s:.1f} s")
            self._wake_links(key)
            with trio.move_on_after(limits.REPLICA_WATCH_S):
                await (links[late[0]].has_shown if late[0] in links else trio.Event()).wait()
        return copy.is_leading

    # --- waiting -----------------------------------------------------------------------------------------------------

    def _is_overdue(self, waited_s: float) -> bool:
        """Return True if it is time to stop waiting for replicas.

        A node that is cut off from the master has its own limit, because it cannot get an unresponsive replica marked
        stale.
        """
        return waited_s >= (limits.NO_MASTER_PATIENCE_S if self._cluster.is_cut_off else limits.CONFIRMED_TIMEOUT_S)

    def _wake(self, key: _Key) -> None:
        """Wake the shard's links because a caller is waiting for replication. Thread-safe."""
        if threading.get_ident() == self._loop:
            self._wake_links(key)
        elif self._token is not None:
            self._token.run_sync_soon(self._wake_links, key)

    def _wake_links(self, key: _Key) -> None:
        led = self._led.get(key)
        if led is not None:
            for link in led.links.values():
                link.wake()
            self._report_missing(led)

    def _report_missing(self, led: _Led) -> None:
        """Report as stale the in-sync copies without a node that a write is waiting for.

        No write is acknowledged until the master removes them.
        """
        if led.group.in_sync.issubset(led.links):
            return
        for name in led.group.behind():
            if name not in led.links and name not in led.leaving:
                self._report_stale(led.group, name, "its node is gone")

    def _report_stale(self, group: CopyGroup, allocation_id: str, reason: str) -> None:
        shard = group.shard
        self._reports.stale(
            CopyStale(
                table_uuid=shard.table_uuid,
                shard=shard.shard,
                allocation_id=allocation_id,
                primary_allocation_id=shard.allocation_id,
                primary_term=group.primary_term,
                reason=reason,
            )
        )

    def _on_complete(self, link: ReplicaLink) -> None:
        """Handle a replica that has caught up: start a handover if it replaces the primary, otherwise report it as
        started.
        """
        shard = link.group.shard
        table = self._cluster.state.tables.get(shard.table_uuid)
        copies = () if table is None else table.routing[shard.shard].copies
        if any(c.allocation_id == link.allocation_id and c.replaces == shard.allocation_id for c in copies):
            self._successors.append(link)
            self._changed.set()
        else:
            self._report_complete(link)

    async def _hand_over(self, link: ReplicaLink) -> None:
        """Pause writes, wait until those in flight are replicated, and then report the replica that will replace this
        primary.

        After the handover this node could not learn the outcome of a write in flight.
        """
        shard = link.group.shard
        shard.replication.hold_writes(limits.HANDOVER_S)
        with trio.move_on_after(limits.HANDOVER_DRAIN_S):
            while link.group.confirmed < shard.last_seq_no:
                self._wake((shard.table_uuid, shard.shard))
                await trio.sleep(limits.HANDOVER_POLL_S)
        self._report_complete(link)

    def _report_complete(self, link: ReplicaLink) -> None:
        """Ask the master to mark the link's replica as started and in-sync."""
        shard = link.group.shard
        self._reports.complete(
            StartedCopy(
                table_uuid=shard.table_uuid,
                shard=shard.shard,
                allocation_id=link.allocation_id,
                primary_term=link.group.primary_term,
                attempt=link.attempt,
            )
        )

    async def _watch(self) -> None:
        """Watch for writes that wait too long for a replica: first report the replica as stale, and in the end fail the
        writes.
        """
        since: dict[_Key, tuple[int, float]] = {}
        while True:
            await trio.sleep(limits.REPLICA_WATCH_S)
            now = self._clock.monotonic()
            before, since, is_cut_off = since, {}, self._cluster.is_cut_off
            for key, led in self._led.items():
                awaited = led.group.confirmation.first_awaited
                if awaited < 0 and is_cut_off:
                    awaited = led.group.confirmation.awaited  # A refresh on a thread would also wait in vain.
                if awaited < 0:
                    continue
                begun, at = before.get(key, (awaited, now))
                since[key] = (begun, at) if begun == awaited else (awaited, now)
                waited_s = now - since[key][1]
                if self._is_overdue(waited_s):
                    led.group.confirmation.give_up(primary_changed(led.group.shard))
                elif waited_s >= limits.REPLICA_PATIENCE_S:
                    for name in led.group.behind():
                        problem = led.links[name].problem if name in led.links else "its node is gone"
                        self._report_stale(led.group, name, f"it took no write for {waited_s:.1f} s: {problem}")
