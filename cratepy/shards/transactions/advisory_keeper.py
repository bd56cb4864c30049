"""Keeps the advisory locks of the cluster in the master's memory, and grants them in the order of arrival.

A *claim* is one session's request for a key, whether granted or waiting. Its node has to renew it, and disconnects the
session when it cannot. The master waits longer than that before it gives a silent claim away, and so does a new master
before its first grant. A key thus never has two holders, and a lost or late message needs no repair.

If A holds a key in shared mode, B asks for it exclusively, and C asks in shared mode, the queue is A, B, C. C waits
behind B although it could share with A, so that B does not starve. `advisory_locks` is the side of the sessions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

import msgspec
import trio

from cratepy.cluster.service import ClusterService
from cratepy.errors import StaleRouting, TooManyRequests
from cratepy.model.cluster.state import ClusterState
from cratepy.shards.transactions.messages import Ids, LockReply, LockWait, SessionId

ACQUIRE: Final = "advisory/acquire"
RENEW: Final = "advisory/renew"
RELEASE: Final = "advisory/release"

#: The advisory locks that the sessions of a cluster may hold or wait for.
ADVISORY_LOCKS_MAX: Final = 10_000
#: How often claims are renewed, and how long the master keeps the request of a waiter before it is sent again.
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
    since_ms: int
    waits: bool


@dataclass(slots=True, eq=False)
class KeptClaim:
    """A claim on the master, and the time on trio's clock at which its node last asked for it."""

    claim: Claim
    renewed_at: float
    granted: trio.Event = field(default_factory=trio.Event)


class AdvisoryKeeper:
    """Answers the requests for advisory locks while this node is the master. Use it only on the event loop."""

    def __init__(self, cluster: ClusterService) -> None:
        self._cluster = cluster
        self.claims: dict[str, KeptClaim] = {}
        #: The claims of each key: first those that are granted, and then the others in their order.
        self._queues: dict[AdvisoryKey, list[KeptClaim]] = {}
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
            self.claims, self._queues = {}, {}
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
        if not kept.granted.is_set():
            if not claim.waits:
                self.release([claim.id])
                return LockReply(is_done=True, refused=[claim.id])
            with trio.move_on_after(ADVISORY_RENEWAL_S):
                await kept.granted.wait()
        return LockReply(is_done=kept.granted.is_set() and self.claims.get(claim.id) is kept)

    def _enqueue(self, claim: Claim) -> KeptClaim:
        if len(self.claims) >= ADVISORY_LOCKS_MAX:
            raise TooManyRequests(f"A cluster has at most {ADVISORY_LOCKS_MAX} advisory locks; see sys.locks")
        kept = self.claims[claim.id] = KeptClaim(claim, trio.current_time())
        self.used.set()
        queue = self._queues.setdefault(claim.key, [])
        granted = [other.claim for other in queue if other.granted.is_set()]
        # A session that holds the key already goes before the waiters. They wait for it, so it would deadlock behind
        # them. As in PostgreSQL, a request that does not wait goes first only if it asks for a mode that it holds.
        own_modes = {other.is_shared for other in granted if other.session == claim.session}
        goes_first = bool(own_modes) if claim.waits else claim.is_shared in own_modes
        queue.insert(len(granted) if goes_first else len(queue), kept)
        _grant(queue)
        return kept

    def _on_renew(self, _source: str, request: Ids) -> Ids:
        """Renew some granted claims, and return those that are lost."""
        self._check_in_charge()
        now, lost = trio.current_time(), []
        for claim_id in request.ids:
            if (kept := self.claims.get(claim_id)) is not None and kept.granted.is_set():
                kept.renewed_at = now
            else:
                lost.append(claim_id)
        return Ids(lost)

    def release(self, claim_ids: Iterable[str]) -> None:
        """Remove those of some claims that exist, and grant what becomes free."""
        removed = [self.claims.pop(claim_id) for claim_id in claim_ids if claim_id in self.claims]
        for key in dict.fromkeys(kept.claim.key for kept in removed):
            if queue := [kept for kept in self._queues.pop(key) if kept.claim.id in self.claims]:
                self._queues[key] = queue
                _grant(queue)

    def expire(self) -> None:
        """Remove the claims that other nodes have stopped renewing. This node's own releases cannot get lost."""
        oldest = trio.current_time() - ADVISORY_EXPIRY_S
        silent = [kept.claim for kept in self.claims.values() if kept.renewed_at < oldest]
        self.release(claim.id for claim in silent if claim.session[0] != self._cluster.node_id)

    def list_blocked(self) -> Iterator[tuple[Claim, tuple[SessionId, ...]]]:
        """Yield each waiting claim with the other holders of its key, or else with the waiter that blocks it."""
        for queue in self._queues.values():
            if queue[-1].granted.is_set():
                continue
            granted = [kept.claim for kept in queue if kept.granted.is_set()]
            holders = tuple(dict.fromkeys(claim.session for claim in granted))
            is_shared = all(claim.is_shared for claim in granted)
            waiting = [kept.claim for kept in queue[len(granted) :]]
            for claim in waiting:
                # A shared claim that could join the holders is blocked only by the first waiter, which is exclusive.
                blockers = (waiting[0].session,) if is_shared and claim.is_shared else holders
                yield claim, tuple(session for session in blockers if session != claim.session)

    def list_waits(self) -> list[LockWait]:
        """Return the waits for the search for deadlocks."""
        return [
            LockWait(session=claim.session, holders=holders, since_ms=claim.since_ms)
            for claim, holders in self.list_blocked()
        ]


def _grant(queue: list[KeptClaim]) -> None:
    """Grant the claims of a queue up to the first that conflicts with an earlier one of another session."""
    holders: set[SessionId] = set()
    exclusive_holders: set[SessionId] = set()
    for kept in queue:
        claim = kept.claim
        conflicting = exclusive_holders if claim.is_shared else holders
        if not conflicting <= {claim.session}:
            return
        kept.granted.set()
        holders.add(claim.session)
        if not claim.is_shared:
            exclusive_holders.add(claim.session)
