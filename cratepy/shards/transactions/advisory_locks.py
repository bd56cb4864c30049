"""Takes, renews and releases the advisory locks of this node's sessions. `advisory_keeper` describes the protocol.

A lock is a *claim* that the master has granted for a limited time, its *lease*. This node renews all claims in the
background. If a lease ends, the node disconnects the session, which is the only way to tell a client of the loss.

Repeated locks are counted here: after two calls of ``pg_advisory_lock(7)`` there is one claim, which the second
``pg_advisory_unlock(7)`` releases. A transaction's lock has its *step*, so that ROLLBACK TO can release it.

A step is a number that rises with each savepoint. Each node has an `AdvisoryKeeper`, but only the master's has claims.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, JobKilled, StaleRouting, TooManyRequests
from cratepy.model.plan.plans import StatementContext
from cratepy.runtime.background import Pause
from cratepy.runtime.clock import Clock
from cratepy.shards.transactions.advisory_keeper import (
    ACQUIRE,
    ADVISORY_LEASE_S,
    ADVISORY_RENEWAL_S,
    RELEASE,
    RENEW,
    AdvisoryKeeper,
    AdvisoryKey,
    Claim,
)
from cratepy.shards.transactions.handler import Transaction
from cratepy.shards.transactions.messages import Ids, LockReply
from cratepy.shards.transactions.primaries import PASSING_ERRORS, retry_through_failover
from cratepy.shards.transactions.waiting import LOCK_REQUEST_S, Waiting

logger = logging.getLogger(__name__)

#: The advisory locks that one session may hold.
SESSION_ADVISORY_LOCKS_MAX: Final = 1_000
#: How long a renewal or a release waits for the master. With the pause, it must stay below the margin of the expiry.
ADVISORY_ANSWER_S: Final = 1.0


@dataclass(slots=True)
class HeldLock:
    """A granted claim. It is released once neither the session nor its transaction holds it."""

    claim: Claim
    #: The term of the master that granted it, and the end of its lease on trio's clock.
    term: int
    valid_until: float
    #: How often the session has to unlock it.
    session_count: int = 0
    #: The step in which the session's transaction first took it.
    step: int | None = None


@dataclass(slots=True)
class AdvisoryHolder:
    """The locks of one session, by key and by whether they are shared."""

    disconnect: Callable[[], None]
    locks: dict[tuple[AdvisoryKey, bool], HeldLock] = field(default_factory=dict)
    is_lost: bool = False


class AdvisoryLocks:
    """The advisory locks of this node's sessions. Use them only on the event loop.

    The methods that release locks do not wait. They return the ids of the claims for :meth:`confirm_release`.
    """

    def __init__(self, cluster: ClusterService, clock: Clock, waiting: Waiting) -> None:
        self._waiting = waiting
        self._cluster = cluster
        self._clock = clock
        self.keeper = AdvisoryKeeper(cluster)
        #: The sessions that hold a lock, by id.
        self.holders: dict[int, AdvisoryHolder] = {}

    async def acquire(
        self,
        context: StatementContext,
        key: AdvisoryKey,
        *,
        user: str,
        is_shared: bool,
        waits: bool,
        transaction: Transaction | None,
        disconnect: Callable[[], None],
    ) -> bool:
        """Take a lock for a transaction, or else for the session. Return False if it would have to wait, and may not.

        Raises the errors of :meth:`Waiting.limit`, TooManyRequests, and ShardUnavailable if there is no master.
        """
        if transaction is not None:
            transaction.contact(self._cluster.node_id)  # The session must now end it, to release the lock.
        holder = self.holders.get(context.session_id) or AdvisoryHolder(disconnect)
        if (held := holder.locks.get((key, is_shared))) is None:
            if len(holder.locks) >= SESSION_ADVISORY_LOCKS_MAX:
                raise TooManyRequests(f"A session holds at most {SESSION_ADVISORY_LOCKS_MAX} advisory locks")
            # A new master grants nothing for some seconds. That is no wait for a lock, so its timeout begins later.
            if not waits or context.lock_timeout_s is not None:
                held = await self._claim(context, key, user, is_shared=is_shared, waits=False)
            if waits and held is None:
                held = await self._claim(context, key, user, is_shared=is_shared, waits=True)
            if held is None:
                return False
            holder.locks[key, is_shared] = held
            self.holders[context.session_id] = holder
            self.keeper.used.set()
        if transaction is None:
            held.session_count += 1
        elif held.step is None:
            held.step = transaction.step
        return True

    async def _claim(
        self, context: StatementContext, key: AdvisoryKey, user: str, *, is_shared: bool, waits: bool
    ) -> HeldLock | None:
        """Return the lock that the master grants, or None if it is taken and the session does not wait."""
        claim = Claim(
            id=self._clock.new_id(),
            key=key,
            is_shared=is_shared,
            session=(self._cluster.node_id, context.session_id),
            since_ms=self._clock.wall_ms(),
            user=user,
            wait_s=LOCK_REQUEST_S if waits else 0,
        )
        ask = partial(self._ask, claim)
        try:
            if not waits:
                return await ask()
            return await self._waiting.limit(
                claim.session, ask, since_ms=claim.since_ms, timeout_s=context.lock_timeout_s
            )
        except BaseException:
            # The master may have queued or granted the claim although the wait has failed.
            self._send_release([claim.id])
            raise

    async def _ask(self, claim: Claim) -> HeldLock | None:
        """Ask the master until it grants the claim, or return None if it refuses."""

        async def send(request: Claim) -> tuple[LockReply, HeldLock]:
            # The lease counts from before the request, so it ends here earlier than on the master.
            held = HeldLock(claim, self._cluster.state.coordination.term, trio.current_time() + ADVISORY_LEASE_S)
            master_id = self._get_master()
            if request.wait_s > ADVISORY_RENEWAL_S:
                reply = await self._waiting.request(
                    master_id, ACQUIRE, request, lambda state: state.master_id == master_id
                )
            else:
                reply = await self._cluster.transport.request(
                    master_id, ACQUIRE, request, reply_type=LockReply, timeout_s=ADVISORY_LEASE_S
                )
            return reply, held

        while True:
            try:
                reply, held = await send(claim)
            except PASSING_ERRORS:
                # These requests are short, so that the wait for the lock does not count as the time for a failover.
                brief = replace(claim, wait_s=min(claim.wait_s, ADVISORY_RENEWAL_S))
                reply, held = await retry_through_failover(partial(send, brief), self._cluster)
            if reply.refused:
                return None
            # A grant that has arrived late is asked for again, because its lease could end before the next renewal.
            if reply.is_done and self._is_valid(held, trio.current_time() + ADVISORY_LEASE_S / 2):
                return held

    def _get_master(self) -> str:
        if (master_id := self._cluster.state.master_id) is None:
            raise StaleRouting("advisory locks need a master")
        return master_id

    # --- releasing ---

    async def unlock(self, session_id: int, key: AdvisoryKey, *, is_shared: bool) -> bool:
        """Undo one lock of the session itself, and return False if it has none."""
        holder = self.holders.get(session_id)
        if holder is None or (held := holder.locks.get((key, is_shared))) is None or not held.session_count:
            return False
        held.session_count -= 1
        await self.confirm_release(self._release_unused(session_id, [held]))
        return True

    def unlock_all(self, session_id: int) -> list[str]:
        """Release the locks of a session, but not those of its transaction."""
        locks = self._list_locks(session_id)
        for held in locks:
            held.session_count = 0
        return self._release_unused(session_id, locks)

    def end_steps(self, transaction: Transaction, first_step: int = 0) -> list[str]:
        """Release the locks that a transaction has taken from a step on."""
        if not (locks := self._list_locks(transaction.session_id)):
            return []
        for held in locks:
            if held.step is not None and held.step >= first_step:
                held.step = None
        return self._release_unused(transaction.session_id, locks)

    async def confirm_release(self, claim_ids: list[str]) -> None:
        """Wait briefly until released locks are free, so that the client's next connection finds them so."""
        if claim_ids and not self._cluster.is_master:
            with suppress(*PASSING_ERRORS, CrateError):
                await self._cluster.transport.request(
                    self._get_master(), RELEASE, Ids(claim_ids), timeout_s=ADVISORY_ANSWER_S
                )

    def _list_locks(self, session_id: int) -> list[HeldLock]:
        holder = self.holders.get(session_id)
        return [] if holder is None else list(holder.locks.values())

    def _release_unused(self, session_id: int, locks: Sequence[HeldLock]) -> list[str]:
        """Release those of the locks that neither the session nor its transaction holds, and return their ids."""
        unused = [held.claim for held in locks if not held.session_count and held.step is None]
        if claim_ids := [claim.id for claim in unused]:
            holder = self.holders[session_id]
            for claim in unused:
                del holder.locks[claim.key, claim.is_shared]
            if not holder.locks:
                del self.holders[session_id]
            self._send_release(claim_ids)
        return claim_ids

    def _send_release(self, claim_ids: list[str]) -> None:
        # The local keeper has these claims only if this node is the master. Otherwise the call does nothing.
        self.keeper.release(claim_ids)
        if (master_id := self._cluster.state.master_id) is not None and master_id != self._cluster.node_id:
            self._cluster.transport.notify(master_id, RELEASE, Ids(claim_ids))

    # --- leases ---

    def check(self, session_id: int) -> None:
        """Raise JobKilled if a session has lost a lock. After a pause of the process, no timer may have noticed."""
        if (holder := self.holders.get(session_id)) is not None and self._disconnect_if_lost(session_id, holder):
            raise JobKilled("The session has lost its advisory locks, and is being disconnected")

    async def renew(self) -> Pause:
        """Run one round of the background task."""
        self.keeper.used = trio.Event()
        self.keeper.expire()
        if locks := {held.claim.id: held for holder in self.holders.values() for held in holder.locks.values()}:
            sent_at = trio.current_time()
            with suppress(*PASSING_ERRORS, CrateError), trio.move_on_after(ADVISORY_ANSWER_S):
                reply = await self._cluster.transport.request(
                    self._get_master(), RENEW, Ids(list(locks)), reply_type=Ids
                )
                lost = set(reply.ids)
                for claim_id, held in locks.items():
                    held.valid_until = sent_at if claim_id in lost else sent_at + ADVISORY_LEASE_S
            for session_id, holder in list(self.holders.items()):
                self._disconnect_if_lost(session_id, holder)
        return Pause(ADVISORY_RENEWAL_S) if self.holders or self.keeper.claims else Pause(until=self.keeper.used.wait)

    def _disconnect_if_lost(self, session_id: int, holder: AdvisoryHolder) -> bool:
        now = trio.current_time()
        if not holder.is_lost and not all(self._is_valid(held, now) for held in holder.locks.values()):
            logger.warning("disconnecting session %d: the master no longer confirms its advisory locks", session_id)
            holder.is_lost = True
            holder.disconnect()
        return holder.is_lost

    def _is_valid(self, held: HeldLock, at: float) -> bool:
        if held.term != self._cluster.state.coordination.term:
            return False
        # The master's own sessions need no lease, because it never lets their claims expire.
        return at < held.valid_until or (self.keeper.is_in_charge and held.claim.id in self.keeper.claims)
