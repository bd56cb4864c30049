"""Finds the local primary that another node's write or key lookup is addressed to.

The request names the shard copy that the sender believes to be the primary. The sender may have applied the cluster
state that makes it the primary slightly before this node. This node has then opened the copy but does not yet know
which replicas are in sync, and could acknowledge a write that they lack. The request therefore waits for that state.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from cratepy.errors import RequestTimeout
from cratepy.model.cluster.state import ClusterState, ShardRouting

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard
    from cratepy.storage.store import ShardStore

#: How long a remote write or key lookup waits for this node to apply the cluster state that makes its copy the primary.
PRIMARY_STARTED_WAIT_S: Final = 1.0


def primary_nowait(
    cluster: ClusterService, store: ShardStore, table_uuid: str, shard: int, allocation_id: str
) -> Shard | None:
    """Return the open shard copy with this allocation id if the applied cluster state lists it as the primary, or else
    None.

    :func:`wait_for_primary` also waits for a copy that is about to start.
    """
    copy = store.shard(table_uuid, shard)
    table = cluster.state.tables.get(table_uuid)
    primary = None if table is None else table.routing[shard].primary
    is_it = copy is not None and copy.allocation_id == allocation_id
    return copy if is_it and primary is not None and primary.allocation_id == allocation_id else None


def may_decide_writes(cluster: ClusterService, copy: Shard) -> bool:
    """Return True if this copy may answer writes: it is the primary, and the node holds a lease.

    Without a lease, a replica may have been promoted. Replicas refuse the operations of a demoted primary. But a write
    that finds no row, a duplicate key or another version logs no operation, and would be answered from outdated rows.
    Even a table without replicas may have been swapped or emptied. Callable from any thread.
    """
    return copy.is_primary and cluster.has_lease


async def wait_for_primary(
    cluster: ClusterService, store: ShardStore, table_uuid: str, shard: int, allocation_id: str
) -> Shard | None:
    """Return the open shard copy with this allocation id once the applied cluster state lists it as the primary.

    Wait briefly if the copy is about to start. Return None if it is not the primary.
    """

    def routing(state: ClusterState) -> ShardRouting | None:
        table = state.tables.get(table_uuid)
        return None if table is None else table.routing[shard]

    def is_started(state: ClusterState) -> bool:
        known = routing(state)
        primary = None if known is None else known.primary
        return primary is not None and primary.allocation_id == allocation_id

    copy = store.shard(table_uuid, shard)
    if copy is None or copy.allocation_id != allocation_id:
        return None
    if not is_started(cluster.state):
        known = routing(cluster.state)
        if known is None and table_uuid in cluster.state.dropped:
            return None
        if known is not None and (known.opening is None or known.opening.allocation_id != allocation_id):
            return None
        try:
            await cluster.wait_for(is_started, timeout_s=PRIMARY_STARTED_WAIT_S)
        except RequestTimeout:
            return None
        if store.shard(table_uuid, shard) is not copy:
            return None
    return copy
