"""Rolls back the transactions whose locks keep the database's own work, such as retention, waiting for too long.

The work runs within :func:`run_evicting`, which looks each second for the sessions that it waits for. Once it has
waited for the same holders for ``OPEN_TRANSACTION_WAIT_S``, it asks their nodes to roll them back.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.transactions.deadlocks import collect_waits
from cratepy.shards.transactions.messages import SessionId
from cratepy.shards.transactions.primaries import PASSING_ERRORS
from cratepy.shards.transactions.service import Transactions

EVICT: Final = "transaction/evict"
#: How often the waiting work looks for the holders of its locks.
EVICTION_CHECK_S: Final = 1.0


class Evict(msgspec.Struct, frozen=True):
    """Asks a node to roll back the transaction of one of its sessions."""

    session_id: int


def register_evictions(cluster: ClusterService, transactions: Transactions) -> None:
    """Answer :class:`Evict` on this node."""

    def evict(_source: str, request: Evict) -> None:
        for transaction in list(transactions.running.values()):
            # A transaction that has contacted no node holds no locks.
            if transaction.session_id == request.session_id and transaction.contacted:
                transactions.fail(transaction, "it has kept retention from deleting expired rows")

    cluster.transport.register(EVICT, Evict, evict)


async def run_evicting[T](cluster: ClusterService, session_id: int, work: Callable[[], Awaitable[T]]) -> T:
    """Run a statement of a local session, which waits for each lock at most about ``OPEN_TRANSACTION_WAIT_S``."""
    outcomes: list[T | Exception] = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_evict_holders, cluster, session_id)
        try:
            outcomes.append(await work())
        except Exception as error:  # The nursery would wrap it.
            outcomes.append(error)
        nursery.cancel_scope.cancel()
    if isinstance(outcomes[0], Exception):
        raise outcomes[0]
    return outcomes[0]


async def _evict_holders(cluster: ClusterService, session_id: int) -> None:
    # When each of the session's present waits was first seen, by its start and its holders.
    since: dict[tuple[int, tuple[SessionId, ...]], float] = {}
    waiter = cluster.node_id, session_id
    while True:
        await trio.sleep(EVICTION_CHECK_S)
        # While the cluster has a node without transactions, none can hold a lock.
        if lowest_protocol_level(cluster) < Capability.TRANSACTIONS:
            continue
        groups, now = await collect_waits(cluster, [waiter]), trio.current_time()
        waits = [(since_ms, group.holders) for group in groups for _, since_ms in group.waiters]
        since = {wait: since.get(wait, now) for wait in waits}
        overdue = (holders for (_, holders), first in since.items() if now - first >= limits.OPEN_TRANSACTION_WAIT_S)
        for node_id, holder_id in sorted({holder for holders in overdue for holder in holders} - {waiter}):
            with suppress(*PASSING_ERRORS):
                await cluster.transport.request(node_id, EVICT, Evict(holder_id), timeout_s=EVICTION_CHECK_S)
