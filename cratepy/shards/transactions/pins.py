"""Fixes what a statement sees of its shards, so that it has all of each commit or nothing of it.

A *draft* is a transaction's uncommitted rows on one primary, and a *view* is a shard as one statement reads it. Shards
apply a commit at different moments, so a sum over two of them could otherwise see half of a transfer. The statement's
node drives these steps (`service`), and this module does the work on the nodes of the primaries:

1. Each node refreshes the shards, *pins* their rows, and reports the prepared transactions whose outcome it does not
   know. From then on it delays its replies to new prepares, so that those transactions cannot commit anywhere.
2. Once all nodes have pinned, the commit table says which of the reported transactions have committed.
3. Each node lets prepares go on, and lays those drafts, and the statement's own, over its pinned rows.

A commit that one pin contains was decided before step 2. It must then have been prepared on every other node before
that pinned, so each view has it. Nothing here waits for a commit, so readers can neither starve nor deadlock.

A read of one row pins nothing, and only waits for a commit of that row that has begun. So does every read for a change,
even without a transaction. A recheck after a wait keeps the statement's views, and reads only its changed rows anew.
Any other repeated search pins anew.

A view hides a replaced row in a private copy of its segment's deletes. Caches identify deletes by a generation, so each
private copy gets a number of its own. A rollup that is read by name takes all buckets of a shard with a draft as
changed. MATCH indexes the draft in memory.

A transaction is *prepared* once its drafts are frozen for the commit, and has committed once the *commit table*, an
internal table, has its changes. In the code, ``local`` is a transaction's state on this node. ``local.order`` is its
place in the order of commits: None until this node learns of the commit, and -1 if it has committed as a single write
without the commit table. ``draft.bases`` is empty if a draft has only locks, and no written rows.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from functools import partial

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import StaleRouting
from cratepy.model.plan.transactions import TransactionStamp
from cratepy.resources.work_budget import run_if_warm
from cratepy.runtime.tasks import run_concurrently, run_in_thread
from cratepy.shards.primary.durability import Durability
from cratepy.shards.transactions import messages
from cratepy.shards.transactions.commit_table import ask_decided
from cratepy.shards.transactions.local_drafts import LocalDrafts, LocalTransaction, Phase
from cratepy.shards.transactions.messages import Decided, Ids, OpenViews, Pin, Pinned, ShardId
from cratepy.shards.transactions.primaries import describe_shard, find_local_primary
from cratepy.storage.drafts.draft import Draft
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore


@dataclass(slots=True, eq=False)
class LocalPin:
    """A statement's shards on this node."""

    request: Pin
    since: float
    copies: dict[ShardId, Shard]
    #: The commits that the refresh may have missed, in the order of their prepares.
    commits: dict[str, LocalTransaction]
    #: It is None until the rows are pinned.
    views: dict[ShardId, Shard] | None = None
    #: New commits wait until the event is set, but only until this time.
    held_until: float = 0.0
    released: trio.Event = field(default_factory=trio.Event)


class LocalPins:
    """The pins on this node's primaries."""

    def __init__(
        self, *, cluster: ClusterService, store: ShardStore, durability: Durability, drafts: LocalDrafts
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._durability = durability
        self._drafts = drafts
        self.pins: dict[str, LocalPin] = {}
        #: The pins that the next commit on each shard has to visit. Those of waiting statements are visited only once.
        self._unsettled: dict[ShardId, dict[LocalPin, None]] = {}
        #: The last pin of each job whose views have been opened.
        self._by_job: dict[str, LocalPin] = {}
        #: The newest cluster state for which a transaction has been prepared here.
        self._commit_state_version = 0
        self._threads = trio.CapacityLimiter(limits.WRITE_THREADS_MAX)

    def register(self) -> None:
        transport = self._cluster.transport
        transport.register(messages.PIN, Pin, self._on_pin)
        transport.register(messages.OPEN_VIEWS, OpenViews, self._on_open_views)
        transport.register(messages.UNPIN, Ids, lambda _source, request: self.unpin(request.ids))

    def find_view(self, job_id: str, shard: ShardId) -> Shard | None:
        """Return a shard as a statement has pinned it."""
        pin = self._by_job.get(job_id)
        return None if pin is None or pin.views is None else pin.views.get(shard)

    def unpin(self, pin_ids: Collection[str]) -> None:
        for pin_id in pin_ids:
            if (pin := self.pins.pop(pin_id, None)) is not None:
                pin.released.set()
                for shard in pin.copies:
                    self._settle(pin, shard)
                if self._by_job.get(pin.request.job_id) is pin:
                    del self._by_job[pin.request.job_id]

    def _settle(self, pin: LocalPin, shard: ShardId) -> None:
        """Note that later commits on a shard do not concern a pin."""
        if (pins := self._unsettled.get(shard)) is not None:
            pins.pop(pin, None)
            if not pins:
                del self._unsettled[shard]

    def cancel_unopened(self, shard: ShardId) -> None:
        """End the pins that may still need the drafts of a primary, which is giving those up."""
        opened = set(self._by_job.values())
        self.unpin([key for key, pin in self.pins.items() if shard in pin.copies and pin not in opened])

    async def hold_commit(self, local: LocalTransaction, state_version: int) -> None:
        """Tell the pins of a transaction that has just been prepared, and wait for those that must not contain it."""
        self._commit_state_version = max(self._commit_state_version, state_version)
        holding: dict[LocalPin, None] = {}
        for shard in local.drafts:
            for pin in list(self._unsettled.get(shard, ())):
                if pin.views is None:
                    # The pin is still refreshing, so it will report this transaction in step 1.
                    pin.commits[local.id] = local
                    continue
                # The view of an idle shard fixes its rows only when it is first read. That must precede this commit.
                pin.views[shard].fix_rows()
                holding[pin] = None
                if pin.released.is_set():
                    self._settle(pin, shard)
        for pin in holding:
            if not pin.released.is_set():
                with trio.move_on_at(pin.held_until):
                    await pin.released.wait()

    async def _on_pin(self, _source: str, request: Pin) -> Pinned:
        """Do step 1, and also the others if the statement reads no other node."""
        # This raises an error if this node has lost the drafts of the statement's own transaction.
        self._drafts.find(request.transaction)
        copies = {shard: await self._wait_readable(shard) for shard in request.shards}
        for shard, copy in copies.items():
            if copy.drafts.is_recovering:  # Its role changed while another shard was awaited, so this raises.
                self._check_current(shard, copy)
        committing = [local for local in self._drafts.committing.values() if not local.drafts.keys().isdisjoint(copies)]
        # A prepared transaction may have overwritten rows of a committed one that is still being applied. The committed
        # ones therefore come first, in their order, so that the later version of a row wins.
        committing.sort(key=lambda local: (local.order is None, local.order))
        pin = LocalPin(request, trio.current_time(), copies, {local.id: local for local in committing})
        self.pins[request.pin_id] = pin
        for shard in copies:
            self._unsettled.setdefault(shard, {})[pin] = None
        try:
            await self._refresh(copies.values())
            undecided = self._pin_rows(pin)
            if not request.hold_s:
                pin.released.set()
                await self._open_views(pin, await ask_decided(self._cluster, undecided) if undecided else None)
        except BaseException:
            self.unpin([request.pin_id])
            raise
        return Pinned(undecided, self._commit_state_version)

    def _pin_rows(self, pin: LocalPin) -> list[str]:
        """Fix the rows of all shards at one moment, and return the transactions whose outcome has to be asked for."""
        pin.views = {shard: copy.pin_rows() for shard, copy in pin.copies.items()}
        pin.held_until = trio.current_time() + pin.request.hold_s
        undecided = []
        for local in list(pin.commits.values()):
            if local.phase is not Phase.PREPARED:
                continue
            if (
                local.is_alone
                and len(self._cluster.state.nodes) == 1
                and len(local.list_locking()) == len(local.drafts)
            ):
                # In a cluster of one node, with all its drafts still in place, no reader can have seen this commit yet,
                # so it can count as later than the pin. With several nodes, or after a primary has changed, somebody
                # may have learned of it from the commit table, and this statement has to ask too.
                del pin.commits[local.id]
            elif all(uuid in self._cluster.state.transactional_tables for uuid in _list_written(local)):
                # Only the tables that are marked as transactional can have a commit in the commit table.
                undecided.append(local.id)
        return undecided

    async def _wait_readable(self, shard: ShardId) -> Shard:
        """Return the local primary of a shard once it has all earlier commits. Raises StaleRouting."""
        copy = self._store.shard(*shard)
        if copy is not None:
            await self._drafts.wait_for_commits(copy)
            # A primary with replicas may have been replaced by one of them, unless this node has a lease from the
            # master.
            if copy.global_checkpoint is not None and not self._cluster.may_read:
                await self._cluster.wait_lease()
        return self._check_current(shard, copy)

    def _check_current(self, shard: ShardId, copy: Shard | None) -> Shard:
        """Return the copy unless another may have newer rows. Raises StaleRouting."""
        # Newer rows may be in the successor of a copy that is sealed for a resize, in a promoted replica if this node
        # has no lease, or in the commit table while the copy is recovering. Without replicas, there is no checkpoint.
        if copy is not None and copy is find_local_primary(self._cluster, self._store, shard) and not copy.is_sealed:
            if (copy.global_checkpoint is None or self._cluster.may_read) and not copy.drafts.is_recovering:
                return copy
        raise StaleRouting(f"{describe_shard(self._cluster.state, shard)} has no primary on this node")

    async def _refresh(self, copies: Collection[Shard]) -> None:
        """Make the latest writes visible. Each refresh that cannot finish at once on the event loop gets a thread."""
        stale = [copy for copy in copies if copy.has_unrefreshed_changes]
        slow = [copy for copy in stale[: limits.INLINE_REFRESHES_MAX] if not copy.show_rows_nowait()]
        slow += stale[limits.INLINE_REFRESHES_MAX :]
        if slow:
            await run_concurrently(
                slow, lambda copy: run_in_thread(copy.show_rows, limiter=self._threads, abandon_on_cancel=True)
            )

    async def _on_open_views(self, _source: str, request: OpenViews) -> None:
        pin = self.pins.get(request.pin_id)
        if pin is None or trio.current_time() >= pin.held_until:
            raise StaleRouting("the other nodes took too long to pin their shards")
        pin.released.set()
        await self._open_views(pin, request.decided)

    async def _open_views(self, pin: LocalPin, decided: Decided | None) -> None:
        """Do step 3: add the committed drafts and the statement's own to the pinned rows."""
        assert pin.views is not None
        included = [local for local in pin.commits.values() if _has_committed(local, decided)]
        pin.commits = {}
        unsynced = []
        for shard, view in pin.views.items():
            self._check_current(shard, pin.copies[shard])
            drafts = [local.drafts[shard].draft for local in included if shard in local.drafts]
            # A draft that was dropped unwritten has changed nothing, or else the primary has recovered its rows.
            committed = [draft for draft in drafts if not draft.is_dropped or draft.applied_seq_no is not None]
            uncommitted = self._find_draft(pin.request.transaction, shard)
            if committed or uncommitted:
                add = partial(view.add_drafts, committed, uncommitted)
                # None means that too much of the data is not cached, so that the work has to move to a thread.
                if run_if_warm(add) is None:
                    await run_in_thread(add)
            # A reader must not see rows that a failover could lose. So it waits for rows from before a restart that the
            # replicas may lack, and for commits that the commit table does not have.
            if view.in_doubt_seq_no is not None or any(local.order == -1 for local in included):
                unsynced.append((pin.copies[shard], view.position))
        await self._durability.wait(unsynced)
        if pin.request.pin_id not in self.pins:
            raise StaleRouting("a primary has changed while it was pinned")
        self._by_job[pin.request.job_id] = pin

    def _find_draft(self, stamp: TransactionStamp, shard: ShardId) -> Draft | None:
        """Return the draft of the statement's own transaction, if that has written rows on this shard."""
        local = self._drafts.find(stamp)
        held = None if local is None else local.drafts.get(shard)
        return held.draft if held is not None and held.draft.bases else None


def _list_written(local: LocalTransaction) -> list[str]:
    """Return the uuids of the tables in which a transaction has written rows, and not only locked them."""
    return [table_uuid for (table_uuid, _), held in local.drafts.items() if held.draft.bases]


def _has_committed(local: LocalTransaction, decided: Decided | None) -> bool:
    """Return True if a transaction had committed when the table was asked, which may have forgotten it by then."""
    if decided is None:
        return local.order is not None
    # The table deletes a commit once it is applied. This node then knows its order, which tells whether it came in
    # time.
    return local.id in decided.ids or (local.order is not None and local.order <= decided.last_order)
