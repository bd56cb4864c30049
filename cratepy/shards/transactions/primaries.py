"""Finds the primaries that the requests of transactions go to, on the sending node and on the receiving one.

A *copy* is a primary or a replica, and its *allocation id* identifies it. The *term* rises with each new primary of a
shard. While a node has a *lease* from the master, no replica can have taken over from its primaries.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import (
    OutcomeUnknown,
    PeerUnavailable,
    RequestTimeout,
    ShardFailed,
    ShardUnavailable,
    StaleRouting,
)
from cratepy.model.cluster.state import ClusterState
from cratepy.shards.primary.local_primary import may_decide_writes
from cratepy.shards.primary.primary_routing import newer_than, wait_for_routing
from cratepy.shards.transactions.messages import ShardId
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

#: The transient errors, which the next primary, or the same one a moment later, may not have.
PASSING_ERRORS = (StaleRouting, PeerUnavailable, RequestTimeout, OutcomeUnknown, ShardFailed, ShardUnavailable)


class PrimaryTarget(NamedTuple):
    """The location and term of a shard's primary, according to this node's cluster state."""

    node_id: str
    allocation_id: str
    primary_term: int


def find_primary(state: ClusterState, shard: ShardId) -> PrimaryTarget | None:
    """Return the location of a shard's primary, or None if it has no started primary on a node in the cluster."""
    table_uuid, number = shard
    if (table := state.tables.get(table_uuid)) is None:
        return None
    routing = table.routing[number]
    primary = routing.primary
    if primary is None or primary.node_id is None or primary.node_id not in state.nodes:
        return None
    return PrimaryTarget(primary.node_id, primary.allocation_id, routing.primary_term)


def find_local_primary(cluster: ClusterService, store: ShardStore, shard: ShardId) -> Shard | None:
    """Return the shard's primary if this node's cluster state has it here."""
    target, copy = find_primary(cluster.state, shard), store.shard(*shard)
    return copy if copy is not None and target is not None and target.allocation_id == copy.allocation_id else None


def get_leased_primary(cluster: ClusterService, store: ShardStore, shard: ShardId) -> tuple[Shard, int]:
    """Return a local primary that cannot have been replaced, and its term. Raises StaleRouting."""
    copy = find_local_primary(cluster, store, shard)
    if copy is None or not may_decide_writes(cluster, copy):
        raise StaleRouting(f"{describe_shard(cluster.state, shard)} has no primary on this node")
    return copy, cluster.state.tables[copy.table_uuid].routing[copy.shard].primary_term


def describe_shard(state: ClusterState, shard: ShardId) -> str:
    """Return the name of a shard for messages."""
    table = state.tables.get(shard[0])
    return f"[{shard[0] if table is None else table.definition.name}][{shard[1]}]"


async def wait_for_state(cluster: ClusterService, version: int) -> None:
    """Wait until this node has the cluster state of a request's sender. Raises StaleRouting."""
    if cluster.state.version < version:
        if not await wait_for_routing(cluster, lambda state: state.version >= version, timeout_s=limits.ROUTING_WAIT_S):
            raise StaleRouting("the node has not received the latest cluster state")


async def retry_through_failover[T](attempt: Callable[[], Awaitable[T]], cluster: ClusterService) -> T:
    """Repeat a request while it fails with one of ``PASSING_ERRORS``. Raises ShardUnavailable in the end."""
    deadline, pause_s = trio.current_time() + limits.REQUEST_TIMEOUT_S, limits.WRITE_RETRY_FIRST_S
    while True:
        state = cluster.state
        try:
            return await attempt()
        except PASSING_ERRORS as error:
            if trio.current_time() >= deadline or cluster.is_cut_off:
                raise ShardUnavailable(str(error)) from error
        await wait_for_routing(cluster, newer_than(state), timeout_s=pause_s)
        pause_s = min(2 * pause_s, limits.WRITE_RETRY_MAX_S)
