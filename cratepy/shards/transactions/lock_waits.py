"""Locks rows and waits for keys on behalf of a statement.

This runs on the node of the statement, and `lock_queues` answers on the node of the primary. A writer that can lock
nothing gets a *turn* instead, which the statement keeps until it has written the rows, waits again, or ends.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from cratepy.cluster.service import ClusterService
from cratepy.errors import PartitionUnknown, StaleRouting
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import resolve_shard_key
from cratepy.model.plan.transactions import LockMode, WaitPolicy
from cratepy.runtime.clock import Clock
from cratepy.shards.transactions import messages
from cratepy.shards.transactions.handler import ACTIVE_STATEMENT, get_transaction
from cratepy.shards.transactions.messages import LockReply, LockRows, ShardId
from cratepy.shards.transactions.primaries import PASSING_ERRORS, PrimaryTarget, find_primary, retry_through_failover
from cratepy.shards.transactions.waiting import Turn
from cratepy.storage.drafts.locks import Blocker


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

    Raises the errors of :meth:`Waiting.limit` and of the request. After StaleRouting, PeerUnavailable or
    RequestTimeout, the caller may route again.

    A ``blocker`` has the mode in which to lock the rows, or a key, or a transaction whose locks have to change. A
    ``policy`` other than ``wait`` returns held rows instead of waiting, and ``probe`` locks none. ``seen`` has the
    version that a query has read of each row, so that a later row with the same id is not locked.
    """
    statement, transaction = ACTIVE_STATEMENT.get(), get_transaction()
    session = (
        (cluster.node_id, -1) if statement is None else (statement.context.handler_id, statement.context.session_id)
    )
    since_ms = place_ms = clock.wall_ms()
    key, last_turn = blocker.key or next(iter(ids), ""), None
    if statement is not None and shard in statement.turns:
        if statement.turns[shard].node_id != target.node_id:
            statement.end_turn(shard)
        elif (last_turn := statement.turns.pop(shard)).key == key:
            place_ms = last_turn.place_ms

    async def ask() -> list[str]:
        while True:
            request = LockRows(
                shard=shard,
                ids=[] if blocker.mode is None else list(ids),
                blocker=blocker,
                transaction=None if transaction is None else transaction.contact(target.node_id),
                session=session,
                since_ms=since_ms,
                place_ms=place_ms,
                turn=None if last_turn is None else last_turn.number,
                policy=policy,
                # Foreign keys take KEY SHARE locks, and the primary must know the key that relies on one.
                state_version=cluster.state.version if blocker.mode is LockMode.KEY_SHARE else 0,
                seen=dict(seen),
            )
            if statement is None or policy != "wait":
                reply: LockReply = await cluster.transport.request(
                    target.node_id, messages.LOCK, request, reply_type=LockReply
                )
            else:
                reply = await statement.waiting.request(
                    target.node_id, messages.LOCK, request, lambda state: find_primary(state, shard) == target
                )
            if reply.turn is not None and statement is not None:
                statement.turns[shard] = Turn(target.node_id, reply.turn, key, place_ms)
            if reply.is_done:
                return reply.refused

    if statement is None or policy != "wait":
        refused = await ask()
    else:
        with statement.context.tally.count_lock_wait("transactionid"):
            timeout_s = statement.context.lock_timeout_s
            refused = await statement.waiting.limit(session, ask, since_ms=since_ms, timeout_s=timeout_s)
    # If at least one row was locked, the transaction now depends on this primary.
    if transaction is not None and blocker.mode is not None and policy != "probe" and len(refused) < len(ids):
        transaction.confirm(shard, target, None)
    return refused


def end_turn(shard: ShardId) -> None:
    """Let the next waiter on a shard go on, if the current statement has a turn there."""
    if (statement := ACTIVE_STATEMENT.get()) is not None:
        statement.end_turn(shard)
