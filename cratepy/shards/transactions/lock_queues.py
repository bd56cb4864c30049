"""Queues the statements that wait for locks on this node's primaries, and serves them in the order of their arrival.

A released row passes directly to the first waiter. If all waiters tried again instead, each commit on a busy row would
cost work for every client, and a distant one might never win.

There are three kinds of waiter:

    a transaction that wants rows     locks them one by one, in their order, and keeps those that it has
    a writer without a transaction    can hold no lock; once all its rows are free, they are *reserved* for a moment
    a request without a lock mode     waits until one transaction gives up locks, as for a key that it may commit

If a transaction asks for the rows 1, 2 and 3 while 2 is held, it gets 1, and waits for 2 and 3. `lock_waits` sends the
requests, and detects deadlocks.

A *draft* is a transaction's uncommitted rows and locks on one primary. The ``policy`` of a request says what to do
about a held row. ``wait`` queues for it. The others reply at once, and list such rows as *refused*: ``skip`` and
``nowait`` lock the remaining rows, ``probe`` locks none, and ``existing`` is like ``skip``, but also refuses the ids
that have no row.
"""

from __future__ import annotations

import bisect
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, StaleRouting
from cratepy.model.plan.transactions import LockMode
from cratepy.resources.work_budget import run_if_warm
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.primary.durability import Durability
from cratepy.shards.transactions import messages
from cratepy.shards.transactions.local_drafts import LocalDrafts
from cratepy.shards.transactions.messages import LockReply, LockRows, LockWait, ShardId
from cratepy.shards.transactions.primaries import get_leased_primary, wait_for_state
from cratepy.storage.drafts.draft import Draft
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

#: A request is answered after this time, well within its timeout, and is sent again if its statement still waits.
LOCK_REQUEST_S: Final = 5.0
#: How long free rows are kept for a writer without a transaction that has queued for them, and more for each row.
RESERVED_ROWS_S: Final = 0.25
RESERVED_EXTRA_ROW_S: Final = 0.000_05
#: While such a writer waits for several rows, later transactions may not lock them, or they might never all be free.
#: That lasts for this much of each request. The rest of the time ends any deadlock that this causes.
HELD_BACK_S: Final = 4.0
#: How often a waiter looks at a reserved row, whose writer may be on a thread and wakes nobody. The pause
#: grows to a tenth of the time that it has waited.
RESERVED_ROW_POLL_S: Final = 0.005


@dataclass(slots=True, eq=False)
class _Waiter:
    """A request in a queue."""

    request: LockRows
    copy: Shard
    draft: Draft | None
    #: The rows that it does not have yet, and the transactions that hold the first of them.
    ids: list[str]
    holders: list[str] = field(default_factory=list)
    #: The rows that were deleted during the wait. It has no lock on a new row with such an id.
    deleted: list[str] = field(default_factory=list)
    outcome: LockReply | Exception | None = None
    woken: trio.Event = field(default_factory=trio.Event)

    def skip_deleted(self, gone: Collection[str]) -> None:
        self.deleted += [row_id for row_id in self.ids if row_id in gone]
        self.ids = [row_id for row_id in self.ids if row_id not in gone]


class LockQueues:
    """Answers `LockRows`, and lists the waits of this node."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        durability: Durability,
        drafts: LocalDrafts,
        hurry_forgetting: Callable[[], None],
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._durability = durability
        self._drafts = drafts
        self._hurry_forgetting = hurry_forgetting
        #: A session runs one statement, so the queues are bounded by the connections of the cluster.
        self._queues: dict[ShardId, list[_Waiter]] = {}
        drafts.on_release = self._serve

    def register(self) -> None:
        self._cluster.transport.register(messages.LOCK, LockRows, self._on_lock)

    def list_waits(self) -> list[LockWait]:
        """Return who waits here, and for whom."""
        for shard in list(self._queues):
            self._serve(shard)  # A further holder of a shared lock may have come.
        known = self._drafts.transactions
        return [
            LockWait(
                session=waiter.request.session,
                holders=tuple(sorted({known[holder].session for holder in waiter.holders if holder in known})),
                since_ms=waiter.request.since_ms,
                shard=shard,
                mode=waiter.request.blocker.mode,
            )
            for shard, queue in self._queues.items()
            for waiter in queue
            if waiter.outcome is None
        ]

    async def _on_lock(self, _source: str, request: LockRows) -> LockReply:
        await wait_for_state(self._cluster, request.state_version)
        copy, _ = get_leased_primary(self._cluster, self._store, request.shard)
        # A new primary first has to apply the commits that its predecessor has left unfinished.
        await self._drafts.wait_for_commits(copy)
        if copy.is_sealed:
            raise StaleRouting(f"{copy} is being replaced by shards of another number")
        draft = None if request.transaction is None else self._drafts.join(copy, request.transaction)
        waiter = _Waiter(request, copy, draft, request.ids)
        # ``seen`` has the version that the query has read of each row. Skip those that another row has replaced.
        if gone := {row_id for row_id, seq_no in request.seen.items() if copy.drafts.is_deleted(row_id, seq_no)}:
            waiter.skip_deleted(gone)
        self._advance(waiter)
        if waiter.outcome is None:
            await self._wait_in_queue(waiter)
        if isinstance(waiter.outcome, Exception):
            raise waiter.outcome
        if request.policy == "existing" and waiter.outcome is not None and draft is not None:
            missing = await self._list_missing(copy.for_transaction(draft.transaction_id), request.ids)
            return LockReply(is_done=True, refused=list({*waiter.outcome.refused, *missing}))
        return waiter.outcome or LockReply(is_done=False)

    async def _list_missing(self, view: Shard, ids: list[str]) -> list[str]:
        """Return the ids that have no row, once the rows of the others are durable."""
        is_quick = len(ids) <= limits.GET_INLINE_KEYS and not view.is_idle
        # A few rows of an open shard are looked up on the event loop. `run_if_warm` returns None if that would read too
        # much that is not cached.
        if not is_quick or (missing := run_if_warm(view.list_missing, ids)) is None:
            missing = await run_in_thread(view.list_missing, ids)
        # This is a translog position if the answer depends on a write that a crash could still lose.
        if (position := view.position_to_await(ids)) is not None:
            await self._durability.wait([(view.without_view(), position)])
        return missing

    async def _wait_in_queue(self, waiter: _Waiter) -> None:
        """Wait until the waiter has an outcome, but at most for ``LOCK_REQUEST_S``."""
        shard = waiter.request.shard
        queue = self._queues.setdefault(shard, [])
        bisect.insort(queue, waiter, key=lambda queued: queued.request.since_ms)
        started, drafts, held_back = trio.current_time(), waiter.copy.drafts, None
        deadline = started + LOCK_REQUEST_S
        if waiter.draft is None and len(waiter.ids) > 1:
            # Earlier transactions must be able to finish, since the writer may be waiting for them.
            with waiter.copy.drafts_lock:
                newest_ms = max(
                    [waiter.request.since_ms, *(draft.began_ms for draft in drafts.by_id.values() if draft.locks)]
                )
                held_back = drafts.reserve(waiter.ids, HELD_BACK_S, spares_until_ms=newest_ms)
        try:
            while waiter.outcome is None and (now := trio.current_time()) < deadline:
                waiter.woken = trio.Event()
                if waiter.holders:
                    with trio.move_on_at(deadline):
                        await waiter.woken.wait()
                else:
                    # No transaction holds the row, so it is reserved. The end of that wakes nobody.
                    await trio.sleep(max(RESERVED_ROW_POLL_S, (now - started) / 10))
                    self._serve(shard)
        finally:
            if held_back is not None:
                held_back.ids.clear()
            queue.remove(waiter)
            if not queue:
                del self._queues[shard]

    def _serve(self, shard: ShardId, deleted: Collection[str] = ()) -> None:
        """Give a shard's waiters what has become free. A row that no longer exists needs no lock."""
        gone = set(deleted) if shard in self._queues else ()
        for waiter in self._queues.get(shard, ()):
            if waiter.outcome is None:
                if gone:
                    waiter.skip_deleted(gone)
                self._advance(waiter)
                # A waiter without holders is behind a reservation, and has to begin polling.
                if waiter.outcome is not None or not waiter.holders:
                    waiter.woken.set()

    def _advance(self, waiter: _Waiter) -> None:
        """Lock what a waiter can have now, and set its outcome if its wait is over."""
        request, copy = waiter.request, waiter.copy
        try:
            if not copy.is_primary or copy.is_closing:
                raise StaleRouting(f"{copy} is no longer the primary")
            if waiter.draft is not None and request.transaction is not None:
                # Both calls raise if the transaction or this step of it has been rolled back during the wait.
                self._drafts.find(request.transaction)
                waiter.draft.check_open(request.transaction.step)
            with copy.drafts_lock:
                if request.blocker.mode is None:
                    self._watch_holder(waiter)
                else:
                    _lock_free_rows(waiter, request.blocker.mode)
        except (CrateError, StaleRouting) as error:
            waiter.outcome = error

    def _watch_holder(self, waiter: _Waiter) -> None:
        """End a wait for one transaction if that has ended or has given up locks since the writer met it."""
        blocker, drafts = waiter.request.blocker, waiter.copy.drafts
        # ``recorded`` has the committed drafts that the commit table still stores. A delete of a row that they have
        # inserted waits, since a new primary would insert it again. The revision changes when locks are given up.
        holder = drafts.by_id.get(blocker.holder) or drafts.recorded.get(blocker.holder)
        if holder is None or holder.revision != blocker.revision:
            waiter.outcome = LockReply(is_done=True)
            return
        waiter.holders = [blocker.holder]
        # The holder has committed, so only its record is in the way. Have that deleted without the usual delay.
        if holder.is_dropped:
            self._hurry_forgetting()


def _lock_free_rows(waiter: _Waiter, mode: LockMode) -> None:
    """Lock the rows up to the first that is held. Two statements that list rows in one order thus never deadlock."""
    request, drafts, ids = waiter.request, waiter.copy.drafts, waiter.ids
    held = list(drafts.list_holders(ids, mode, waiter.draft))
    if waiter.draft is None or request.transaction is None:  # It can hold no lock, so it needs all rows free at once.
        waiter.holders = [draft.transaction_id for _, draft in held[:1]]
        if not held:
            drafts.reserve(ids, RESERVED_ROWS_S + RESERVED_EXTRA_ROW_S * len(ids))
            waiter.outcome = LockReply(is_done=True, refused=waiter.deleted)
        return
    blocked = {row_id for row_id, _ in held}
    if request.policy == "wait":
        blocked.update(drafts.list_reserved(ids, waiter.draft))
        first_blocked = next((index for index, row_id in enumerate(ids) if row_id in blocked), len(ids))
        free, waiter.ids = ids[:first_blocked], ids[first_blocked:]
    elif request.policy == "probe":
        free, waiter.ids = [], []
    else:
        free, waiter.ids = [row_id for row_id in ids if row_id not in blocked], []
    # Modes are ordered by strength, and 0 means no lock. Skip the rows that are locked strongly enough already.
    if new := [row_id for row_id in free if waiter.draft.locks.get(row_id, 0) < mode]:
        waiter.draft.add(request.transaction.step, new, mode)
    if waiter.ids:
        waiter.holders = [draft.transaction_id for row_id, draft in held if row_id == waiter.ids[0]]
    else:
        waiter.outcome = LockReply(is_done=True, refused=sorted(blocked) + waiter.deleted)
