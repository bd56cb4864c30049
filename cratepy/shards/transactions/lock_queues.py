"""Answers the requests for locks on this node's primaries, and reports who waits for whom.

A request stays unanswered while it waits, so waiting costs no work. `lock_lines` decides who is served next, and
`lock_waits` sends the requests. A *turn* is the short time for which keys are reserved for a writer that has waited.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Collection, Iterable
from typing import Final

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import StaleRouting
from cratepy.resources.work_budget import run_if_warm
from cratepy.runtime.background import Pause
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.primary.durability import Durability
from cratepy.shards.transactions import messages
from cratepy.shards.transactions.local_drafts import HeldDraft, LocalDrafts
from cratepy.shards.transactions.lock_lines import LockLines, Waiter
from cratepy.shards.transactions.messages import EndTurn, LockReply, LockRows, SessionId, ShardId, WaitGroup
from cratepy.shards.transactions.primaries import get_leased_primary, wait_for_state
from cratepy.shards.transactions.waiting import LOCK_REQUEST_S
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

#: While anybody waits, turns and primaries are checked at this interval.
LOCK_QUEUES_CHECK_S: Final = 0.1
#: After so long without a lease, a primary sends its waiters away.
UNLEASED_WAIT_S: Final = 5.0


class LockQueues:
    """Answers `LockRows`, and lists the waits of this node."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        durability: Durability,
        drafts: LocalDrafts,
        clock: Clock,
        hurry_forgetting: Callable[[], None],
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._durability = durability
        self._drafts = drafts
        self._hurry_forgetting = hurry_forgetting
        self._clock = clock
        #: A session runs one statement, so the waiters are bounded by the connections of the cluster.
        self._queues: dict[ShardId, LockLines] = {}
        self._by_session: dict[SessionId, list[Waiter]] = {}
        self._numbers = itertools.count()
        #: Since when each primary with waiters has had no lease.
        self._unleased_since: dict[ShardId, float] = {}
        self._used = trio.Event()
        drafts.on_release = self._on_release

    def register(self) -> None:
        self._cluster.transport.register(messages.LOCK, LockRows, self._on_lock)
        self._cluster.transport.register(messages.END_TURN, EndTurn, lambda _source, request: self.end_turn(request))

    def list_blockers(self) -> set[SessionId]:
        """Return the sessions that somebody waits for here."""
        fronts = (lane[0] for lines in self._queues.values() for lane in lines.list_lanes())
        return {session for waiter in fronts for session in self._list_holders(waiter)}

    def list_waits(self, sessions: Iterable[SessionId] | None = None) -> list[WaitGroup]:
        """Return the waits of some sessions on this node, or of all."""
        groups: dict[object, WaitGroup] = {}
        for session in self._by_session if sessions is None else sessions:
            for waiter in self._by_session.get(session, ()):
                request = waiter.request
                if waiter.position is None:
                    continue
                if (group := groups.get(subject := (request.shard, waiter.position))) is None:
                    group = groups[subject] = WaitGroup(
                        subject=repr(subject),
                        waiters=[],
                        holders=tuple(sorted(self._list_holders(waiter))),
                        shard=request.shard,
                        mode=request.blocker.mode,
                    )
                group.waiters.append((session, request.since_ms))
        return list(groups.values())

    def _list_holders(self, waiter: Waiter) -> set[SessionId]:
        assert waiter.position is not None
        known, drafts = self._drafts.transactions, self._queues[waiter.request.shard].list_holders
        ids = (draft.transaction_id for draft in drafts(waiter, waiter.position[0]))
        return {known[transaction_id].session for transaction_id in ids if transaction_id in known}

    def end_turn(self, request: EndTurn) -> None:
        if (lines := self._queues.get(request.shard)) is not None:
            lines.end_turn(request.turn)

    async def check(self) -> Pause:
        """Run one round of the background task, which ends overdue turns and the waits on former primaries."""
        now, unleased_since = self._clock.monotonic(), {}
        for shard, lines in list(self._queues.items()):
            lines.expire(now)
            try:
                if get_leased_primary(self._cluster, self._store, shard)[0] is not lines.copy or lines.copy.is_sealed:
                    lines.fail_all(f"{lines.copy} has been replaced")
            except StaleRouting as error:
                unleased_since[shard] = self._unleased_since.get(shard, now)
                if now - unleased_since[shard] >= UNLEASED_WAIT_S:
                    lines.fail_all(str(error))
            if lines.is_empty:
                del self._queues[shard]
        self._unleased_since, self._used = unleased_since, trio.Event()
        return Pause(LOCK_QUEUES_CHECK_S) if self._queues else Pause(until=self._used.wait)

    def _on_release(self, held: HeldDraft, deleted: Collection[str]) -> None:
        if (lines := self._queues.get(held.shard)) is not None and lines.copy is held.copy:
            lines.on_release(held.draft, deleted)

    async def _on_lock(self, _source: str, request: LockRows) -> LockReply:
        await wait_for_state(self._cluster, request.state_version)
        copy, _ = get_leased_primary(self._cluster, self._store, request.shard)
        # A new primary first has to apply the commits that its predecessor has left unfinished.
        await self._drafts.wait_for_commits(copy)
        if copy.is_sealed:
            raise StaleRouting(f"{copy} is being replaced by shards of another number")
        draft = None if request.transaction is None else self._drafts.join(copy, request.transaction)
        waiter = Waiter(request, draft, (request.place_ms, next(self._numbers)), request.ids)
        # ``seen`` has the version that the query has read of each row. Skip those that another row has replaced.
        if gone := {row_id for row_id, seq_no in request.seen.items() if copy.drafts.is_deleted(row_id, seq_no)}:
            waiter.skip_deleted(gone)
        await self._wait_in_line(copy, waiter)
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

    async def _wait_in_line(self, copy: Shard, waiter: Waiter) -> None:
        """Wait until the waiter has an outcome, but at most for ``LOCK_REQUEST_S``."""
        request, lines = waiter.request, self._get_lines(copy)
        lines.enter(waiter)
        has_to_wait = waiter.outcome is None
        if not lines.is_empty:
            self._queues[request.shard] = lines
            self._used.set()
        if request.turn is not None:
            lines.end_turn(request.turn)
        if not has_to_wait:
            return
        self._by_session.setdefault(request.session, []).append(waiter)
        try:
            with trio.move_on_after(LOCK_REQUEST_S):
                await waiter.woken.wait()
        except trio.Cancelled:
            lines.end_turn(waiter.place[1])  # It may just have got one.
            raise
        finally:
            lines.leave(waiter)
            self._by_session[request.session].remove(waiter)
            if not self._by_session[request.session]:
                del self._by_session[request.session]

    def _get_lines(self, copy: Shard) -> LockLines:
        """Return the lines of a primary. New ones are kept only once they are used."""
        lines = self._queues.get((copy.table_uuid, copy.shard))
        if lines is not None and lines.copy is copy:
            return lines
        if lines is not None:
            lines.fail_all(f"{copy} has been opened again")

        def check(waiter: Waiter) -> None:
            if not copy.is_primary or copy.is_closing:
                raise StaleRouting(f"{copy} is no longer the primary")
            if waiter.draft is not None and (stamp := waiter.request.transaction) is not None:
                # Both calls raise if the transaction or this step of it has been rolled back during the wait.
                self._drafts.find(stamp)
                waiter.draft.check_open(stamp.step)

        return LockLines(copy, check=check, hurry_forgetting=self._hurry_forgetting)
