"""Keeps the waits for locks of this node's sessions, and ends them at a timeout, a deadlock or a failover.

A waiter does nothing: its request stays open until the lock's keeper answers. One background task searches for the
deadlocks of all waiters, when a wait has lasted for a second, and each second after that.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import DeadlockDetected, LockNotAvailable, StaleRouting
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.background import Pause
from cratepy.shards.transactions import messages
from cratepy.shards.transactions.deadlocks import DEADLOCK_CHECK_S, find_victims
from cratepy.shards.transactions.messages import EndTurn, LockReply, SessionId, ShardId
from cratepy.storage.drafts.holders import LockKey

#: A request for a lock is answered after this time, and is sent again if its statement still waits. Nothing relies on
#: that, since a broken connection and a new cluster state end it earlier.
LOCK_REQUEST_S: Final = 600.0
#: The least time between two searches for deadlocks, and that after a search which has found one.
DEADLOCK_SEARCH_GAP_S: Final = 0.2
DEADLOCK_RECHECK_S: Final = 0.05


class Turn(NamedTuple):
    """The time for which a primary reserves keys for a statement that has waited for them."""

    node_id: str
    number: int
    #: The first of the keys, and the statement's place in the queue, which it keeps if it has to wait for that again.
    key: LockKey
    place_ms: int


@dataclass(slots=True, eq=False)
class _Wait:
    """A wait for a lock, with its start as a wall time and on trio's clock."""

    since_ms: int
    since: float
    scope: trio.CancelScope
    is_victim: bool = False


class Waiting:
    """The waits of this node's sessions. Use it only on the event loop."""

    def __init__(self, cluster: ClusterService, end_local_turn: Callable[[EndTurn], None]) -> None:
        self._cluster = cluster
        self._end_local_turn = end_local_turn
        self._by_session: dict[SessionId, list[_Wait]] = {}
        self._count = 0
        #: The waits that have not lasted until a search yet, the oldest first.
        self._unchecked: OrderedDict[_Wait, None] = OrderedDict()
        #: The open requests, each with the test of whether a cluster state still has the same keeper of its lock.
        self._requests: dict[trio.CancelScope, Callable[[ClusterState], bool]] = {}
        self._search_at = -math.inf
        self._used = trio.Event()
        cluster.add_applier(self._apply_state)

    async def limit[T](
        self, session: SessionId, wait: Callable[[], Awaitable[T]], *, since_ms: int, timeout_s: float | None
    ) -> T:
        """Await a lock. Raises LockNotAvailable after the timeout, and DeadlockDetected."""
        entry = _Wait(since_ms, trio.current_time(), trio.move_on_after(math.inf if timeout_s is None else timeout_s))
        self._by_session.setdefault(session, []).append(entry)
        self._unchecked[entry] = None
        self._count += 1
        self._used.set()
        try:
            with entry.scope:
                return await wait()
        finally:
            self._unchecked.pop(entry, None)
            self._count -= 1
            self._by_session[session].remove(entry)
            if not self._by_session[session]:
                del self._by_session[session]
        if entry.is_victim:
            raise DeadlockDetected("deadlock detected")
        raise LockNotAvailable("canceling statement due to lock timeout")

    async def request(
        self, node_id: str, action: str, request: msgspec.Struct, is_current: Callable[[ClusterState], bool]
    ) -> LockReply:
        """Send a request that may wait for ``LOCK_REQUEST_S``. Raises StaleRouting once ``is_current`` is False."""
        if is_current(self._cluster.state):
            with trio.CancelScope() as scope:
                self._requests[scope] = is_current
                try:
                    timeout_s = LOCK_REQUEST_S + limits.REQUEST_TIMEOUT_S
                    reply: LockReply = await self._cluster.transport.request(
                        node_id, action, request, reply_type=LockReply, timeout_s=timeout_s
                    )
                    return reply
                finally:
                    del self._requests[scope]
        raise StaleRouting("the node that keeps the lock has changed, or cannot be reached")

    def end_turn(self, shard: ShardId, turn: Turn) -> None:
        """Tell a primary that a turn is over. If the message is lost, the turn expires."""
        if turn.node_id == self._cluster.node_id:
            self._end_local_turn(EndTurn(shard, turn.number))
        else:
            self._cluster.transport.notify(turn.node_id, messages.END_TURN, EndTurn(shard, turn.number))

    def _apply_state(self, _old: ClusterState, new: ClusterState) -> None:
        for scope, is_current in self._requests.items():
            if not is_current(new):
                scope.cancel()

    async def search(self) -> Pause:
        """Run one round of the background task, which searches for deadlocks if that is due."""
        if not self._by_session:
            self._used = trio.Event()
            return Pause(until=self._wait_for_first_check)
        if self._cluster.is_cut_off:  # No cluster state will say that the keepers have changed.
            for scope in self._requests:
                scope.cancel()
        now, has_victims = trio.current_time(), False
        is_due = now >= self._search_at and self._count > len(self._unchecked)
        while self._unchecked and next(iter(self._unchecked)).since + DEADLOCK_CHECK_S <= now:
            self._unchecked.popitem(last=False)
            is_due = True
        if is_due:
            has_victims = await self._end_deadlocks()
            # A set of sessions can have several cycles, and loses one member in each search.
            self._search_at = now + (0 if has_victims else DEADLOCK_CHECK_S)
        if has_victims:
            return Pause(DEADLOCK_RECHECK_S)
        first = next(iter(self._unchecked), None)
        due = (now if first is None else first.since) + DEADLOCK_CHECK_S
        due = min(due, self._search_at) if self._search_at > now else due
        return Pause(max(DEADLOCK_SEARCH_GAP_S if is_due else 0.001, due - trio.current_time()))

    async def _wait_for_first_check(self) -> None:
        # Most waits are short, and this wakes the task only once a second for them.
        await self._used.wait()
        await trio.sleep(DEADLOCK_CHECK_S)

    async def _end_deadlocks(self) -> bool:
        """Cancel the local waits that are victims, and return True if the cluster has any."""
        victims = await find_victims(self._cluster, self._by_session.keys())
        for session, since_ms in victims:
            for entry in self._by_session.get(session, ()):
                if entry.since_ms == since_ms and entry not in self._unchecked:
                    entry.is_victim = True
                    entry.scope.cancel()
        return bool(victims)
