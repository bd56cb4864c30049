"""Keeps the advisory locks of the cluster in the master's memory, and grants them in the order of arrival.

A *claim* is one session's request for a key. While it waits, that request stays open. Once it is granted, its node has
to renew it, and disconnects the session when it cannot. The master waits longer than that before it gives a silent
claim away, and so does a new master before its first grant. A key thus never has two holders, and a lost or late
message needs no repair.

If A holds a key in shared mode, B asks for it exclusively, and C asks in shared mode, the queue is A, B, C. C waits
behind B although it could share with A, so that B does not starve. `advisory_locks` is the side of the sessions.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

import msgspec
import trio

from cratepy.cluster.service import ClusterService
from cratepy.errors import StaleRouting, TooManyRequests
from cratepy.model.cluster.state import ClusterState
from cratepy.resources.user_shares import Portion, UserPool
from cratepy.shards.transactions.messages import Ids, LockReply, SessionId, WaitGroup

ACQUIRE: Final = "advisory/acquire"
RENEW: Final = "advisory/renew"
RELEASE: Final = "advisory/release"

#: The advisory locks that the sessions of a cluster may hold or wait for.
ADVISORY_LOCKS_MAX: Final = 16_000
#: A session with at most so many may use the reserve of that pool.
FEW_ADVISORY_LOCKS: Final = 4
#: How often claims are renewed.
ADVISORY_RENEWAL_S: Final = 0.5
#: How long a session may rely on a lock after its node has sent a request that the master confirmed.
ADVISORY_LEASE_S: Final = 4.0
#: How long the master respects that lease. The holder's node needs the difference to notice the end, and disconnect.
ADVISORY_EXPIRY_S: Final = 6.0

#: One bigint or two integers. As in PostgreSQL, the two kinds never conflict.
AdvisoryKey = tuple[int, ...]


class Claim(msgspec.Struct, frozen=True, kw_only=True):
    """Asks for an advisory lock, and can be repeated. The `LockReply` has its id if it is refused."""

    id: str
    key: AdvisoryKey
    is_shared: bool
    session: SessionId
    #: The user whose share it takes.
    user: str
    since_ms: int
    #: How long the master may keep the request before it answers that the claim still waits. With 0, it refuses.
    wait_s: float


@dataclass(slots=True, eq=False)
class KeptClaim:
    """A claim on the master, and the time on trio's clock at which it was granted, or its node last asked for it."""

    claim: Claim
    renewed_at: float
    is_granted: bool = False
    #: Wakes the open request of a waiting claim.
    woken: trio.Event = field(default_factory=trio.Event)


class KeyQueue:
    """The claims of one key. A grant costs the same, however many hold the key or wait for it."""

    __slots__ = ("exclusive", "holders", "waiting")

    def __init__(self) -> None:
        #: The granted claims of each session, and the exclusive ones among them.
        self.holders = Counter[SessionId]()
        self.exclusive = Counter[SessionId]()
        self.waiting = OrderedDict[KeptClaim, None]()

    def add(self, kept: KeptClaim) -> None:
        # A session that holds the key already goes before the waiters. They wait for it, so it would deadlock behind
        # them. As in PostgreSQL, a request that does not wait goes first only if it asks for a mode that it holds.
        claim = kept.claim
        held, held_exclusive = self.holders[claim.session], self.exclusive[claim.session]
        in_mode = held - held_exclusive if claim.is_shared else held_exclusive
        self.waiting[kept] = None
        self.waiting.move_to_end(kept, last=not (held if claim.wait_s else in_mode))

    def remove(self, kept: KeptClaim) -> None:
        session = kept.claim.session
        if not kept.is_granted:
            del self.waiting[kept]
            return
        for counts in (self.holders,) if kept.claim.is_shared else (self.holders, self.exclusive):
            counts[session] -= 1
            if not counts[session]:
                del counts[session]

    def grant(self) -> Iterator[KeptClaim]:
        """Grant the waiting claims up to the first that conflicts with another session's, and yield them."""
        while self.waiting:
            kept = next(iter(self.waiting))
            conflicting = self.exclusive if kept.claim.is_shared else self.holders
            if len(conflicting) > (kept.claim.session in conflicting):
                return
            del self.waiting[kept]
            kept.is_granted = True
            self.holders[kept.claim.session] += 1
            if not kept.claim.is_shared:
                self.exclusive[kept.claim.session] += 1
            yield kept

    def list_blockers(self, *, is_shared: bool) -> Collection[SessionId]:
        """Return the sessions for which the claims of a mode wait."""
        # A shared claim that could join the holders is blocked only by the first waiter, which is exclusive.
        return (next(iter(self.waiting)).claim.session,) if is_shared and not self.exclusive else self.holders.keys()


class AdvisoryKeeper:
    """Answers the requests for advisory locks while this node is the master. Use it only on the event loop."""

    def __init__(self, cluster: ClusterService) -> None:
        self._cluster = cluster
        self.claims: dict[str, KeptClaim] = {}
        #: The claims that have no open request, and so expire unless they are renewed.
        self._leased: dict[str, KeptClaim] = {}
        self._queues: dict[AdvisoryKey, KeyQueue] = {}
        #: The queues that have waiters, and the waiting claims of each session.
        self._contended: dict[AdvisoryKey, KeyQueue] = {}
        self._waiting: dict[SessionId, list[KeptClaim]] = {}
        self._pool = UserPool(ADVISORY_LOCKS_MAX, small_max=FEW_ADVISORY_LOCKS)
        self._portions: dict[tuple[SessionId, str], Portion] = {}
        #: Wakes the background task, which rests while this node neither keeps nor holds a lock.
        self.used = trio.Event()
        self._term_began_at = 0.0
        self._has_had_peers = False
        self._may_have_old_holders = True
        cluster.add_applier(self._apply_state)

    def register(self) -> None:
        transport = self._cluster.transport
        transport.register(ACQUIRE, Claim, self._on_acquire)
        transport.register(RENEW, Ids, self._on_renew)
        transport.register(RELEASE, Ids, lambda _source, request: self.release(request.ids))

    @property
    def is_in_charge(self) -> bool:
        """True if no other node can have become the master."""
        return self._cluster.is_master and self._cluster.has_lease

    def _apply_state(self, old: ClusterState, new: ClusterState) -> None:
        # A new term begins without claims. Sessions of other nodes may still rely on earlier grants, unless this node
        # has always been alone.
        self._has_had_peers |= len(new.nodes) > 1 or self._cluster.had_peers_before_start
        if old.coordination.term != new.coordination.term:
            self.release(list(self.claims))
            self._term_began_at = trio.current_time()
            self._may_have_old_holders = self._has_had_peers

    def _check_in_charge(self) -> None:
        if not self.is_in_charge:
            raise StaleRouting("advisory locks need a master")

    async def _on_acquire(self, _source: str, claim: Claim) -> LockReply:
        self._check_in_charge()
        if self._may_have_old_holders and trio.current_time() < self._term_began_at + ADVISORY_EXPIRY_S:
            # A lock that the previous master has granted may still be valid. The sender asks again.
            await trio.sleep(ADVISORY_RENEWAL_S)
            return LockReply(is_done=False)
        kept = self.claims.get(claim.id) or self._enqueue(claim)
        kept.renewed_at = trio.current_time()
        if not kept.is_granted:
            if not claim.wait_s:
                self.release([claim.id])
                return LockReply(is_done=True, refused=[claim.id])
            kept.woken.set()  # An earlier request for the same claim may still be open.
            woken = kept.woken = trio.Event()
            self._leased.pop(claim.id, None)
            try:
                with trio.move_on_after(claim.wait_s):
                    await woken.wait()
                kept.renewed_at = trio.current_time()
            finally:
                if self.claims.get(claim.id) is kept and kept.woken is woken:
                    self._leased[claim.id] = kept
        return LockReply(is_done=kept.is_granted and self.claims.get(claim.id) is kept)

    def _enqueue(self, claim: Claim) -> KeptClaim:
        portion = self._portions.get((claim.session, claim.user)) or Portion(self._pool, claim.user)
        if not portion.try_take(1):
            raise TooManyRequests(
                f'User "{claim.user}" has used up their share of the {ADVISORY_LOCKS_MAX} advisory locks of a cluster; '
                "see sys.locks"
            )
        self._portions[claim.session, claim.user] = portion
        kept = self.claims[claim.id] = self._leased[claim.id] = KeptClaim(claim, trio.current_time())
        self.used.set()
        self._waiting.setdefault(claim.session, []).append(kept)
        self._queues.setdefault(claim.key, KeyQueue()).add(kept)
        self._grant(claim.key)
        return kept

    def _grant(self, key: AdvisoryKey) -> None:
        queue = self._queues[key]
        for kept in queue.grant():
            self._end_wait(kept)
        if queue.waiting:
            self._contended[key] = queue
        else:
            self._contended.pop(key, None)
            if not queue.holders:
                del self._queues[key]

    def _end_wait(self, kept: KeptClaim) -> None:
        kept.woken.set()
        self._waiting[kept.claim.session].remove(kept)
        if not self._waiting[kept.claim.session]:
            del self._waiting[kept.claim.session]

    def _on_renew(self, _source: str, request: Ids) -> Ids:
        """Renew some granted claims, and return those that are lost."""
        self._check_in_charge()
        now, lost = trio.current_time(), []
        for claim_id in request.ids:
            if (kept := self.claims.get(claim_id)) is not None and kept.is_granted:
                kept.renewed_at = now
            else:
                lost.append(claim_id)
        return Ids(lost)

    def release(self, claim_ids: Iterable[str]) -> None:
        """Remove those of some claims that exist, and grant what becomes free."""
        removed = [self.claims.pop(claim_id) for claim_id in claim_ids if claim_id in self.claims]
        for kept in removed:
            claim = kept.claim
            self._leased.pop(claim.id, None)
            self._queues[claim.key].remove(kept)
            if not kept.is_granted:
                self._end_wait(kept)
            self._portions[claim.session, claim.user].give_back(1)
            if not self._portions[claim.session, claim.user].amount:
                del self._portions[claim.session, claim.user]
        for key in dict.fromkeys(kept.claim.key for kept in removed):
            self._grant(key)

    def expire(self) -> None:
        """Remove the claims that other nodes have stopped renewing. This node's own releases cannot get lost."""
        oldest = trio.current_time() - ADVISORY_EXPIRY_S
        silent = [kept.claim for kept in self._leased.values() if kept.renewed_at < oldest]
        self.release(claim.id for claim in silent if claim.session[0] != self._cluster.node_id)
        if not self.is_in_charge:
            for waiting in self._waiting.values():
                for kept in waiting:
                    kept.woken.set()  # Its node asks again, and is told to look for the master.

    def list_blocked(self) -> Iterator[tuple[Claim, tuple[SessionId, ...]]]:
        """Yield each waiting claim with the other holders of its key, or else with the waiter that blocks it."""
        for queue in self._contended.values():
            by_mode = [tuple(queue.list_blockers(is_shared=is_shared)) for is_shared in (False, True)]
            for claim in (kept.claim for kept in queue.waiting):
                blockers = by_mode[claim.is_shared]
                is_among = claim.session in queue.holders or len(blockers) == 1
                yield claim, tuple(other for other in blockers if other != claim.session) if is_among else blockers

    def list_blockers(self) -> set[SessionId]:
        """Return the sessions that somebody may be waiting for."""
        return {
            session
            for queue in self._contended.values()
            for is_shared in (False, True)
            for session in queue.list_blockers(is_shared=is_shared)
        }

    def list_waits(self, sessions: Iterable[SessionId] | None) -> list[WaitGroup]:
        """Return the waits of some sessions, or of all."""
        groups: dict[tuple[AdvisoryKey, bool], WaitGroup] = {}
        for session in self._waiting if sessions is None else sessions:
            for claim in (kept.claim for kept in self._waiting.get(session, ())):
                if (group := groups.get(subject := (claim.key, claim.is_shared))) is None:
                    holders = tuple(self._queues[claim.key].list_blockers(is_shared=claim.is_shared))
                    group = groups[subject] = WaitGroup(subject=repr(subject), waiters=[], holders=holders)
                group.waiters.append((session, claim.since_ms))
        return list(groups.values())
