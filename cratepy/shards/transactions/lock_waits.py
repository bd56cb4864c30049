"""Waits for locks on behalf of a statement, until ``lock_timeout`` or until it is the victim of a deadlock.

After a second, a waiter collects the waits of all nodes. Every member of a cycle computes the same victim from them,
and only the victim acts, so no node has to coordinate that.

This runs on the node of the statement. `lock_queues` answers on the node of the primary, after a few seconds at the
latest, so a long wait is a series of requests.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import nullcontext, suppress
from typing import Final

import trio

from cratepy.cluster.service import ClusterService
from cratepy.errors import (
    CrateError,
    DeadlockDetected,
    LockNotAvailable,
    PartitionUnknown,
    PeerUnavailable,
    RequestTimeout,
    StaleRouting,
)
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import resolve_shard_key
from cratepy.model.plan.transactions import LockMode, WaitPolicy
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_concurrently
from cratepy.shards.transactions import messages
from cratepy.shards.transactions.handler import ACTIVE_STATEMENT, get_transaction
from cratepy.shards.transactions.messages import (
    Ids,
    LockReply,
    LockRows,
    LockWait,
    LockWaits,
    SessionId,
    ShardId,
)
from cratepy.shards.transactions.primaries import PASSING_ERRORS, PrimaryTarget, find_primary, retry_through_failover
from cratepy.storage.drafts.locks import Blocker

#: How long a statement waits before each search for a deadlock, and for a node's answer. It is PostgreSQL's default.
DEADLOCK_CHECK_S: Final = 1.0


async def lock_rows(
    cluster: ClusterService,
    clock: Clock,
    table: TableDefinition,
    shard_key: int,
    ids: list[str],
    *,
    mode: LockMode,
    policy: WaitPolicy = "wait",
    seen: Mapping[str, int] = {},
) -> list[str]:
    """Do what :func:`wait_for_rows` does, wherever the primary is. Raises StaleRouting if the shard is gone."""

    async def attempt() -> list[str] | None:
        """Return the rows that were not locked, or None if the shard no longer exists."""
        try:
            # The key names a shard of the table or of one of its partitions, which is then ``entry``.
            entry, number = resolve_shard_key(cluster.state, table, shard_key)
        except PartitionUnknown:
            # The partition has been dropped, so none of the rows exists.
            return ids
        if entry.uuid not in cluster.state.tables:
            return None
        if (transaction := get_transaction()) is not None and table.uuid not in transaction.tables:
            # A rewrite treats a first lock like a first write: it either holds that back or waits for the transaction.
            if (resize := cluster.state.tables[entry.uuid].definition.resize) is not None and resize.holds_writes:
                raise StaleRouting(f"{table.name} is being rewritten")
            transaction.tables[table.uuid] = cluster.state.version
        if (target := find_primary(cluster.state, (entry.uuid, number))) is None:
            raise StaleRouting(f"[{table.name}][{number}] has no primary")
        return await wait_for_rows(cluster, clock, (entry.uuid, number), target, ids, Blocker(mode), policy, seen)

    try:
        refused = await attempt()
    except PASSING_ERRORS:  # The time for a failover begins now, however long the wait for the lock has been.
        refused = await retry_through_failover(attempt, cluster)
    if refused is None:
        raise StaleRouting(f"The shards of {table.name} have been replaced")
    return refused


async def wait_for_rows(
    cluster: ClusterService,
    clock: Clock,
    shard: ShardId,
    target: PrimaryTarget,
    ids: Sequence[str],
    blocker: Blocker,
    policy: WaitPolicy = "wait",
    seen: Mapping[str, int] = {},
) -> list[str]:
    """Lock rows of one primary in their order, or wait for a blocker, and return the rows that the policy left out.

    Raises the errors of :func:`limit_wait` and of the request. After StaleRouting, PeerUnavailable or RequestTimeout,
    the caller may route again.

    A ``blocker`` has either the mode in which to lock the rows, or a transaction whose locks have to change. A
    ``policy`` other than ``wait`` returns held rows instead of waiting, and ``probe`` locks none. ``seen`` has the
    version that a query has read of each row, so that a later row with the same id is not locked.
    """
    statement, transaction = ACTIVE_STATEMENT.get(), get_transaction()
    session = (
        (cluster.node_id, -1) if statement is None else (statement.context.handler_id, statement.context.session_id)
    )
    since_ms = clock.wall_ms()

    async def ask() -> list[str]:
        while True:
            request = LockRows(
                shard=shard,
                ids=[] if blocker.mode is None else list(ids),
                blocker=blocker,
                transaction=None if transaction is None else transaction.contact(target.node_id),
                session=session,
                since_ms=since_ms,
                policy=policy,
                # Foreign keys take KEY SHARE locks, and the primary must know the key that relies on one.
                state_version=cluster.state.version if blocker.mode is LockMode.KEY_SHARE else 0,
                seen=dict(seen),
            )
            reply: LockReply = await cluster.transport.request(
                target.node_id, messages.LOCK, request, reply_type=LockReply
            )
            if reply.is_done:
                return reply.refused

    timeout_s = None if statement is None else statement.context.lock_timeout_s
    with nullcontext() if statement is None else statement.context.tally.count_lock_wait("transactionid"):
        refused = await limit_wait(cluster, session, ask, timeout_s) if policy == "wait" else await ask()
    # If at least one row was locked, the transaction now depends on this primary.
    if transaction is not None and blocker.mode is not None and policy != "probe" and len(refused) < len(ids):
        transaction.confirm(shard, target, None)
    return refused


async def limit_wait[T](
    cluster: ClusterService, session: SessionId, wait: Callable[[], Awaitable[T]], timeout_s: float | None
) -> T:
    """Await a lock. Raises LockNotAvailable after the timeout, and DeadlockDetected."""
    outcomes: list[T | Exception] = []

    async def watch(scope: trio.CancelScope) -> None:
        await _wait_until_victim(cluster, session)
        outcomes.append(DeadlockDetected("deadlock detected"))
        scope.cancel()

    async with trio.open_nursery() as nursery:
        if timeout_s is not None:
            nursery.cancel_scope.deadline = trio.current_time() + timeout_s
        nursery.start_soon(watch, nursery.cancel_scope)
        try:
            outcomes.append(await wait())
        except Exception as error:  # The nursery would wrap it.
            outcomes.append(error)
        nursery.cancel_scope.cancel()
    if not outcomes:
        raise LockNotAvailable("canceling statement due to lock timeout")
    if isinstance(outcomes[0], Exception):
        raise outcomes[0]
    return outcomes[0]


async def _wait_until_victim(cluster: ClusterService, session: SessionId) -> None:
    while True:
        await trio.sleep(DEADLOCK_CHECK_S)
        waits = await collect_waits(cluster)
        # The nodes answer at different moments. Waits that are in two rounds have all existed between them.
        if choose_victim(waits, session) == session:
            if choose_victim(waits & await collect_waits(cluster), session) == session:
                return


async def collect_waits(cluster: ClusterService) -> set[LockWait]:
    """Return the waits for locks on all nodes that answer."""
    waits: set[LockWait] = set()

    async def ask(node_id: str) -> None:
        with suppress(PeerUnavailable, RequestTimeout, CrateError):
            reply = await cluster.transport.request(
                node_id, messages.WAITS, Ids([]), reply_type=LockWaits, timeout_s=DEADLOCK_CHECK_S
            )
            waits.update(reply.waits)

    await run_concurrently(sorted(cluster.state.nodes), ask)
    return waits


def choose_victim(waits: Collection[LockWait], session: SessionId) -> SessionId | None:
    """Return the session that has to give up if this one is in a deadlock, and otherwise None.

    As in PostgreSQL, that is the first member whose first check comes after the cycle has closed. If A waits from 0 s
    and B from 0.3 s, it is A. If B waits from 2 s, it is B.
    """
    holders: dict[SessionId, set[SessionId]] = {}
    waiters: dict[SessionId, set[SessionId]] = {}
    for wait in waits:
        # A session can wait for its own last transaction, whose end is still under way.
        for holder in set(wait.holders) - {wait.session}:
            holders.setdefault(wait.session, set()).add(holder)
            waiters.setdefault(holder, set()).add(wait.session)
    # A session is on a cycle with this one if each of the two waits for the other, directly or through others.
    members = _list_reachable(holders, session) & _list_reachable(waiters, session)
    if not (starts := [(wait.since_ms, wait.session) for wait in waits if wait.session in members]):
        return None
    # The latest wait has closed the cycle. Of the members whose first check came after that, the earliest loses.
    closed_ms, _ = max(starts)
    not_yet_checked = (start for start in starts if start[0] + DEADLOCK_CHECK_S * 1000 > closed_ms)
    _, victim = min(not_yet_checked)
    return victim


def _list_reachable(edges: Mapping[SessionId, set[SessionId]], start: SessionId) -> set[SessionId]:
    reached: set[SessionId] = set()
    pending = [start]
    while pending:
        found = edges.get(pending.pop(), set()) - reached
        reached |= found
        pending += found
    return reached
