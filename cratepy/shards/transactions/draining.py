"""Gives open transactions a few seconds to end before the primaries with their drafts go away.

While a primary is *drained*, it refuses the first request of each new transaction with StaleRouting, so that its
statement waits as it does for a handover. The transactions that are being awaited must not wait like that, and nor must
those whose locks they need. Each round therefore tells all nodes which transactions are *admitted*.

Nothing depends on this for its correctness. The change that follows rolls back the transactions that remain.

A *draft* is a transaction's uncommitted rows and locks on one primary. Suppose that A has a draft on a shard that is
about to move, and waits for a lock that B holds elsewhere. Both are admitted, since B may have to write to that shard
before it can end. A new transaction C waits until the shard has moved.

The node that wants the change calls :func:`drain_shards`, which repeats a *round* of requests until no draft is left.
:class:`DrainedShards` answers them on each node.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import CrateError
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.tasks import run_concurrently
from cratepy.shards.transactions.barriers import group_by_primary, list_shards
from cratepy.shards.transactions.deadlocks import collect_waits
from cratepy.shards.transactions.local_drafts import LocalDrafts, Phase
from cratepy.shards.transactions.messages import SessionId, ShardId
from cratepy.shards.transactions.primaries import PASSING_ERRORS

DRAIN: Final = "transaction/drain"
#: The pause between two rounds, and how long a round waits for a node.
DRAIN_POLL_S: Final = 0.02
DRAIN_REPLY_S: Final = 1.0
#: How long new transactions are held back after a round. The change has to stop the shards' writes by then.
DRAIN_HOLD_S: Final = 3.0
#: How long a node stays after its last draft has been written, so that it can still acknowledge the commit.
DRAIN_LAST_REPLIES_S: Final = 0.25
#: How long a primary that moves only for balance first waits for a moment without drafts, and holds nobody back. Any
#: new table can cause such a move. The wait is limited, because few relocations may be under way at once.
REBALANCE_WAIT_S: Final = 60.0


class Drain(msgspec.Struct, frozen=True, kw_only=True):
    """Asks a node to hold new transactions back from some primaries. The reply is `OpenDrafts`."""

    shards: list[ShardId]
    #: These transactions pass every drain that still waits for any.
    admitted: list[str]


class OpenDrafts(msgspec.Struct, frozen=True, kw_only=True):
    """The transactions with drafts on the drained primaries, and the sessions of all transactions on the node."""

    awaited: list[str]
    sessions: dict[str, SessionId]


async def wait_for_quiet_moment(is_busy: Callable[[], bool]) -> None:
    """Wait until a primary that is in no hurry to move is not busy, but at most for ``REBALANCE_WAIT_S``."""
    deadline = trio.current_time() + REBALANCE_WAIT_S
    while is_busy():
        if trio.current_time() >= deadline:
            return
        await trio.sleep(DRAIN_POLL_S)


async def drain_shards(cluster: ClusterService, shards: Sequence[ShardId]) -> None:
    """Wait until some primaries have no drafts, but at most for ``OPEN_TRANSACTION_WAIT_S``."""
    if lowest_protocol_level(cluster) < Capability.TRANSACTIONS:
        return
    admitted: list[str] = []
    with trio.move_on_after(limits.OPEN_TRANSACTION_WAIT_S):
        while True:
            found = await _run_round(cluster, shards, admitted)
            # Only a round that admits nobody can end the drain, because an admitted transaction may still add a draft.
            # If a round finds no drafts, one more therefore follows with an empty list.
            if not found.awaited and not admitted:
                return
            if admitted:
                await trio.sleep(DRAIN_POLL_S)
            admitted = await _add_lock_holders(cluster, found) if found.awaited else []


async def drain_node(cluster: ClusterService, drafts: LocalDrafts) -> None:
    """Drain all primaries of a node that is about to stop, if the sessions of other nodes have drafts here."""
    for local in list(drafts.transactions.values()):
        # The node's own sessions end with it, so their open transactions are rolled back at once.
        if local.session[0] == cluster.node_id and local.phase is Phase.OPEN:
            drafts.lose(local, "its node is stopping")
    if any(local.drafts for local in drafts.transactions.values()):
        state = cluster.state
        await drain_shards(cluster, group_by_primary(state, list_shards(state, state.tables)).get(cluster.node_id, []))
        await trio.sleep(DRAIN_LAST_REPLIES_S)


async def _run_round(cluster: ClusterService, shards: Sequence[ShardId], admitted: list[str]) -> OpenDrafts:
    """Start or renew the drain of some primaries, and collect what their nodes report."""
    by_node, found = group_by_primary(cluster.state, shards), OpenDrafts(awaited=[], sessions={})
    send = partial(cluster.transport.request, reply_type=OpenDrafts, timeout_s=DRAIN_REPLY_S)

    async def ask(node_id: str) -> None:
        with suppress(*PASSING_ERRORS, CrateError):
            reply = await send(node_id, DRAIN, Drain(shards=by_node.get(node_id, []), admitted=admitted))
            found.awaited.extend(reply.awaited)
            found.sessions.update(reply.sessions)

    # Admitted transactions must pass the drains of other shards too, so all nodes are told of them.
    await run_concurrently(sorted(cluster.state.nodes if admitted else by_node), ask)
    return found


async def _add_lock_holders(cluster: ClusterService, found: OpenDrafts) -> list[str]:
    """Return the awaited transactions, and all for whose locks they wait directly or through others."""
    waits = await collect_waits(cluster)
    sessions = {found.sessions[key] for key in found.awaited}
    while True:
        awaited = (wait for wait in waits if any(session in sessions for session, _ in wait.waiters))
        holders = {holder for wait in awaited for holder in wait.holders}
        if holders <= sessions:
            break
        sessions |= holders
    return sorted(key for key, session in found.sessions.items() if session in sessions)


class DrainedShards:
    """Answers :class:`Drain`, and decides which transactions this node's primaries hold back."""

    def __init__(self, cluster: ClusterService, drafts: LocalDrafts) -> None:
        self._cluster = cluster
        self._drafts = drafts
        #: The end of each shard's drain on trio's clock, and whether that still waits for a transaction.
        self._drained: dict[ShardId, tuple[float, bool]] = {}
        #: Until when each admitted transaction is remembered.
        self._admitted: dict[str, float] = {}
        drafts.holds_back = self._holds_back

    def register(self) -> None:
        self._cluster.transport.register(DRAIN, Drain, self._on_drain)

    def _on_drain(self, _source: str, request: Drain) -> OpenDrafts:
        now, shards, known = trio.current_time(), set(request.shards), self._drafts.transactions
        self._drained = {shard: drain for shard, drain in self._drained.items() if drain[0] > now}
        self._drained.update(dict.fromkeys(request.shards, (now + DRAIN_HOLD_S, bool(request.admitted))))
        self._admitted = {key: end for key, end in self._admitted.items() if end > now}
        self._admitted.update(dict.fromkeys(request.admitted, now + DRAIN_HOLD_S))
        # A draft that is held back is empty, and waits for the drain itself.
        awaited = [
            key
            for key, local in known.items()
            if any(held.shard in shards and not held.draft.is_held_back for held in local.list_locking())
        ]
        return OpenDrafts(awaited=awaited, sessions={key: local.session for key, local in known.items()})

    def _holds_back(self, shard: ShardId, transaction_id: str) -> bool:
        """Return True if a transaction has to wait before it first uses a shard."""
        if (drain := self._drained.get(shard)) is None:
            return False
        end, is_waiting = drain
        return trio.current_time() < end and not (is_waiting and transaction_id in self._admitted)
