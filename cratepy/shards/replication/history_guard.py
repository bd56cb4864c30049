"""Keeps a copy from an older image of a disk from replacing newer ones.

A copy's *history* is its last sequence number and the primary terms that have led there. Suppose that a machine is
restored from yesterday's image: its primary ends at operation 100, while a replica elsewhere has 150. An ordinary
recovery would cut the replica back to 100. Here the primary *gives way* instead: the master promotes the replica.

Such a copy looks sound, and the cluster state still lists it as in sync. Only another copy can tell what it lacks:

- Before a node opens a primary that it has not used since its start, it asks the other in-sync copies how far they have
  come (``replica/history``). The newest one becomes the primary. If none is there, it waits a limited time.
  The only in-sync copy asks the stale ones instead, waits only a moment, and gives way only if one proves a loss.
- Before a node truncates, overwrites or deletes a copy, it offers that copy's history to the primary
  (``replica/offer``). A primary that was opened without a comparison, and has written nothing since, gives way.
  Otherwise a copy with acknowledged writes that the primary lacks is kept (:mod:`cratepy.storage.kept_copies`).

Checkpoints in the cluster state would also reveal a loss in shards without replicas. But they would always lag, and
steady writes would cause steady publications.

A copy is *in sync* if the cluster state says that it has every acknowledged write, and otherwise *stale*. Its
*allocation id* names it, and an `Assignment` is the master's order to open it on this node. A shard's ``routing`` lists
its copies, with the primary first. Each has a ``reason`` for its present state, such as ``NODE_LEFT``.

Of a `CopyHistory`, ``logged`` describes the operations, and ``end`` is the term and number of the last. It *proves a
loss* if the primary lacks an operation that the copy knows to be replicated. A replica that ends at 150, and knows that
all up to 140 are replicated, proves a loss in a primary that ends at 100, but not in one that ends at 145.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
import trio

from cratepy.cluster.allocation.shard_copies import NEWEST, NODE_LEFT
from cratepy.errors import Condition, CrateError, StaleRouting
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import OutdatedPrimary, PrimariesOutdated
from cratepy.model.cluster.partitions import full_definition
from cratepy.model.cluster.state import ShardRouting
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.tasks import run_in_turns
from cratepy.shards.lifecycle.early_copies import Assignment
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.primary.local_primary import primary_nowait
from cratepy.shards.replication.delayed_allocation import read_delay_s
from cratepy.shards.replication.reports import REPLICA_REPORT_RETRY_S, find_routing
from cratepy.storage.copy_history import CopyHistory
from cratepy.storage.segment.blocks import has_synchronous_log
from cratepy.storage.term_history import TermHistory

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

logger = logging.getLogger(__name__)

READ_HISTORY: Final = "replica/history"
OFFER_HISTORY: Final = "replica/offer"

#: How long a primary that is opened after a restart waits for one of the other in-sync copies, if all are absent.
ABSENT_COPIES_WAIT_S: Final = 15.0
#: How long the only in-sync copy waits for a stale one, whose node may be about to join.
STALE_COPIES_WAIT_S: Final = 2.0
#: How long a primary waits for the histories of further copies once it has that of one.
FURTHER_HISTORIES_WAIT_S: Final = 1.0
#: The shards whose copies a node compares at a time.
COMPARISONS_MAX: Final = 16
#: How long a primary refuses writes if one slips in just as it is about to give way.
_WRITE_PAUSE_S: Final = 0.5


class CopyName(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a copy on the disk of a node."""

    table_uuid: str
    shard: int
    allocation_id: str


class HistoryReply(msgspec.Struct, frozen=True, array_like=True):
    """The history of a copy, or None if it is missing or unreadable."""

    history: CopyHistory | None


class Offer(msgspec.Struct, frozen=True, array_like=True):
    """Tells the primary of a term what a copy has. The reply is the primary's own ``TermHistory``."""

    copy: CopyName
    primary_term: int
    history: CopyHistory


class HistoryGuard:
    """Compares this node's copies with those of other nodes. Use only on the event loop."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore, workers: Workers) -> None:
        self._cluster = cluster
        self._store = store
        self._workers = workers
        #: The copies that have been started in this process. No disk is replaced under a running process.
        self._trusted: set[str] = set()
        #: For each primary that waits for other copies, its own history and the end of its wait.
        self._waiting: dict[Assignment, tuple[CopyHistory, float]] = {}
        #: The last seq_no that each primary had when it was opened without a comparison, and whether it was the only
        #: in-sync copy then.
        self._uncompared: dict[str, tuple[int, bool]] = {}
        #: The reports that the master has yet to apply, by table uuid, shard and primary term.
        self._outdated: dict[tuple[str, int, int], OutdatedPrimary] = {}
        self._has_reports = trio.Event()

    async def run(self) -> None:
        """Answer other nodes, and report outdated primaries to the master, until cancelled."""
        self._cluster.transport.register(READ_HISTORY, CopyName, self._on_read)
        self._cluster.transport.register(OFFER_HISTORY, Offer, self._on_offer)
        await self._cluster.tasks.repeat(Task.COPY_REPORTS, self._send_reports, subject="outdated primaries")

    def trust(self, allocation_id: str) -> None:
        """Record that a copy is open and started, so that it needs no comparison if it is opened again."""
        self._trusted.add(allocation_id)

    def forget(self, allocation_id: str) -> None:
        """Forget a copy that is being deleted."""
        self._trusted.discard(allocation_id)
        self._uncompared.pop(allocation_id, None)

    # --- before a primary is opened ---

    def needs_comparison(self, assignment: Assignment) -> bool:
        """Return True if the primary may be from an older image, and another copy could tell."""
        routing = self._find_opening(assignment)
        return (
            routing is not None
            # A copy that is created empty has no history.
            and assignment.must_exist
            and assignment.allocation_id not in self._trusted
            # The only in-sync copy asks the stale ones only if its node has left and returned. That excludes a primary
            # that an operator has forced, which is the only in-sync copy too.
            and (len(routing.in_sync) > 1 or (len(routing.copies) > 1 and routing.copies[0].reason == NODE_LEFT))
            # NEWEST marks a primary that has just won such a comparison.
            and routing.copies[0].reason != NEWEST
            and self._cluster.state.all_nodes_have(Capability.COPY_HISTORIES)
        )

    def is_uncompared(self, allocation_id: str) -> bool:
        """Return True if a primary is about to start although the other in-sync copies have not answered."""
        if allocation_id in self._trusted or allocation_id not in self._uncompared:
            return False
        _, is_only_in_sync = self._uncompared[allocation_id]
        return not is_only_in_sync

    async def select_openable(self, assignments: Sequence[Assignment]) -> list[Assignment]:
        """Return the primaries that may be opened now or are no longer assigned. Ask again later for the others."""
        held: set[Assignment] = set()

        async def compare(assignment: Assignment) -> None:
            if not await self._compare(assignment):
                held.add(assignment)

        await run_in_turns(list(filter(self.needs_comparison, assignments)), compare, tasks=COMPARISONS_MAX)
        openable = [assignment for assignment in assignments if assignment not in held]
        for assignment in openable:
            self._waiting.pop(assignment, None)
        return openable

    def _find_opening(self, assignment: Assignment) -> ShardRouting | None:
        """Return the shard's routing if its primary of this term has not started yet, and otherwise None."""
        routing = find_routing(self._cluster.state, assignment.table_uuid, assignment.shard, assignment.primary_term)
        return routing if routing is not None and routing.opening is not None else None

    async def _compare(self, assignment: Assignment) -> bool:
        """Return True if the primary may be opened. Report it as outdated if another copy is newer."""
        uuid, shard, state = assignment.table_uuid, assignment.shard, self._cluster.state
        if (routing := self._find_opening(assignment)) is None:
            return True
        # The primary has given way already, and stays closed until the master has replaced it.
        if (uuid, shard, assignment.primary_term) in self._outdated:
            return False
        definition = full_definition(state, state.tables[uuid])
        is_only_in_sync = len(routing.in_sync) == 1
        if assignment not in self._waiting:
            if (read := await self._read(CopyName(uuid, shard, assignment.allocation_id))) is None:
                return True  # Opening it fails with the reason, and the master then tries the next copy.
            # The wait is never longer than the table's own delay for nodes that have left.
            wait_s = min(STALE_COPIES_WAIT_S if is_only_in_sync else ABSENT_COPIES_WAIT_S, read_delay_s(state, uuid))
            self._waiting[assignment] = read, trio.current_time() + wait_s
        local, deadline = self._waiting[assignment]
        offers, is_any_absent = await self._collect_histories(uuid, routing)
        failed = {copy.allocation_id for copy in routing.copies if copy.failed_attempts}
        # The newest copy is considered first.
        for node_id, offer in sorted(offers, key=lambda found: found[1].history.end, reverse=True):
            is_newer = offer.history.end > local.end and not offer.history.is_prefix_of(local.logged)
            # A copy that is stale or cannot be opened must not take over for operations that were never acknowledged.
            is_usable = offer.copy.allocation_id in routing.in_sync and offer.copy.allocation_id not in failed
            if is_newer and (is_usable or _proves_loss(definition, offer.history, local.logged)):
                self._give_way(definition, local.logged, node_id, offer)
                return False
        # No copy takes over. One answer is enough to open the primary. Without any, it waits until the deadline.
        is_unanswered = is_any_absent and not offers
        if is_unanswered and trio.current_time() < deadline:
            return False
        if is_unanswered and not is_only_in_sync:
            logger.warning("opening [%s][%d], although no other copy is there to compare with", definition.name, shard)
        # A newer copy may still appear. This entry lets `_on_offer` give way to it until the first write.
        if is_unanswered or is_only_in_sync:
            self._uncompared[assignment.allocation_id] = local.logged.last_seq_no, is_only_in_sync
        return True

    async def _collect_histories(self, table_uuid: str, routing: ShardRouting) -> tuple[list[tuple[str, Offer]], bool]:
        """Return the node and history of the copies to compare with, and whether the node of any did not answer."""
        nodes = self._cluster.state.nodes
        located = {copy.allocation_id: copy.node_id or copy.last_node_id for copy in routing.copies}
        # Compare with the other in-sync copies, or with all copies if there are none.
        compared: Collection[str] = routing.in_sync if len(routing.in_sync) > 1 else located
        # Leave out the primary itself, and the entries that have no allocation id.
        absent = {*compared} - {routing.copies[0].allocation_id, ""}
        offers: list[tuple[str, Offer]] = []

        async def ask(node_id: str, copy: CopyName) -> None:
            with suppress(CrateError, Condition):
                reply = await self._cluster.transport.request(node_id, READ_HISTORY, copy, reply_type=HistoryReply)
                # A copy whose node is unknown stays absent, because it may be on a node that was not asked.
                if located.get(copy.allocation_id):
                    absent.discard(copy.allocation_id)
                if reply.history is not None:
                    offers.append((node_id, Offer(copy, routing.primary_term, reply.history)))
                    nursery.cancel_scope.deadline = trio.current_time() + FURTHER_HISTORIES_WAIT_S

        async with trio.open_nursery() as nursery:
            nursery.cancel_scope.deadline = trio.current_time() + ABSENT_COPIES_WAIT_S
            for name in sorted(absent):
                # The state forgets where a copy is if its node stays away. All data nodes are then asked.
                for node in nodes.values():
                    if node.is_data and located.get(name) in (None, node.id):
                        nursery.start_soon(ask, node.id, CopyName(table_uuid, routing.shard, name))
        return offers, bool(absent)

    async def _on_read(self, _source: str, copy: CopyName) -> HistoryReply:
        return HistoryReply(await self._read(copy))

    async def _read(self, copy: CopyName) -> CopyHistory | None:
        """Return the history of a local copy, or None if it is missing or unreadable."""
        try:
            return await self._workers.run_file_io(
                self._store.read_history, copy.table_uuid, copy.shard, copy.allocation_id
            )
        except CrateError, OSError:
            return None

    # --- before a copy is overwritten ---

    async def protect(self, copy: CopyName, known: TermHistory | None = None) -> None:
        """Make sure that no acknowledged write is lost if a local copy is truncated, overwritten or deleted.

        ``known`` is a history that the primary has sent, which usually saves asking it. Raises StaleRouting if the copy
        must stay as it is for now, and OSError.
        """
        local = await self._read(copy)
        if local is None or (known is not None and local.is_prefix_of(known)):
            return
        state = self._cluster.state
        table = state.tables.get(copy.table_uuid)
        # A remote partition is served from a repository, and an older node cannot answer an offer.
        if table is None or table.definition.is_remote or not state.all_nodes_have(Capability.COPY_HISTORIES):
            return
        routing, definition = table.routing[copy.shard], full_definition(state, table)
        try:
            current: TermHistory = await self._cluster.transport.request(
                routing.copies[0].node_id or "",
                OFFER_HISTORY,
                Offer(copy, routing.primary_term, local),
                reply_type=TermHistory,
            )
        except (CrateError, Condition) as error:
            raise StaleRouting(f"copy {copy.allocation_id} was not compared with its primary: {error}") from error
        if not _proves_loss(definition, local, current):
            return

        def is_same_term() -> bool:
            return find_routing(self._cluster.state, copy.table_uuid, copy.shard, routing.primary_term) is not None

        keep = partial(self._store.keep_copy, definition, copy.shard, copy.allocation_id, is_wanted=is_same_term)
        logger.error(
            "the primary of [%s][%d] lacks acknowledged writes, and has gone on without them. "
            "This node's copy has them, and is kept in %s",
            definition.name,
            copy.shard,
            await self._workers.run_file_io(keep),
        )

    async def _on_offer(self, source: str, offer: Offer) -> TermHistory:
        """Reply with the primary's history. Raise StaleRouting if it is not here, or gives way to the offered copy."""
        primary = self._find_primary(offer)
        local = await self._workers.run_file_io(primary.replication.copy_history)
        # ``opened_at`` is None for a primary that was compared, which therefore never gives way below. If it was the
        # only in-sync copy, the offered one is stale, and may take over only by proving a loss.
        opened_at, needs_proof = self._uncompared.get(primary.allocation_id, (None, False))
        if needs_proof and not _proves_loss(primary.definition, offer.history, local.logged):
            return local.logged
        is_behind = local.is_prefix_of(offer.history.logged) and not offer.history.is_prefix_of(local.logged)
        if self._find_primary(offer) is primary and is_behind and primary.last_seq_no == opened_at:
            # A write on a thread may have slipped in, so the test is repeated once writes are blocked.
            primary.replication.block_writes(_WRITE_PAUSE_S)
            if primary.last_seq_no == opened_at:
                primary.replication.demote()
                del self._uncompared[primary.allocation_id]
                self._give_way(primary.definition, local.logged, source, offer)
                raise StaleRouting(f"{primary} gives way to the newer copy {offer.copy.allocation_id}")
        return local.logged

    def _find_primary(self, offer: Offer) -> Shard:
        """Return the local primary for which an offer is meant, or raise StaleRouting."""
        uuid, shard = offer.copy.table_uuid, offer.copy.shard
        if (routing := find_routing(self._cluster.state, uuid, shard, offer.primary_term)) is not None:
            primary = primary_nowait(self._cluster, self._store, uuid, shard, routing.copies[0].allocation_id)
            if primary is not None:
                return primary
        raise StaleRouting(f"this node does not have the primary of [{uuid}][{shard}] in term {offer.primary_term}")

    # --- reports ---

    def _give_way(self, definition: TableDefinition, local: TermHistory, node_id: str, offer: Offer) -> None:
        """Ask the master to replace a local primary, which serves no requests, with the offered copy."""
        copy, has_lost_writes = offer.copy, _proves_loss(definition, offer.history, local)
        logger.log(
            logging.ERROR if has_lost_writes else logging.INFO,
            "this node's copy of [%s][%d] ends at operation %d%s. The copy on node %s ends at %d, and takes over",
            definition.name,
            copy.shard,
            local.last_seq_no,
            " and lacks acknowledged writes, as on an older image of the disk" if has_lost_writes else "",
            node_id,
            offer.history.logged.last_seq_no,
        )
        self._outdated[copy.table_uuid, copy.shard, offer.primary_term] = OutdatedPrimary(
            table_uuid=copy.table_uuid,
            shard=copy.shard,
            primary_term=offer.primary_term,
            newer_allocation_id=copy.allocation_id,
            newer_node_id=node_id,
            has_lost_writes=has_lost_writes,
        )
        self._has_reports.set()

    async def _send_reports(self) -> Pause:
        """Report the outdated primaries together, until their terms are over."""
        state, self._has_reports = self._cluster.state, trio.Event()
        self._outdated = {key: report for key, report in self._outdated.items() if find_routing(state, *key)}
        if not self._outdated:
            return Pause(until=self._has_reports.wait)
        try:
            await self._cluster.submit(PrimariesOutdated(tuple(self._outdated.values())))
        except CrateError as error:
            logger.info("could not report outdated primaries to the master, will retry: %s", error.message)
        return Pause(REPLICA_REPORT_RETRY_S)


def _proves_loss(definition: TableDefinition, newer: CopyHistory, primary: TermHistory) -> bool:
    """Return True if the primary has lost acknowledged writes.

    With ASYNC durability this is always False, because an ordinary power failure can lose such writes too.
    """
    return has_synchronous_log(definition) and newer.proves_loss_in(primary)
