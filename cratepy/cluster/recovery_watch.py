"""Decides when the cluster has recovered from this node's restart, so that the next node may be stopped.

An orchestrator such as Kubernetes has one readiness check for two purposes: it sends clients to ready nodes, and it
stops the next node when the last one is ready. The answer therefore has three rules
(docs/architecture/coordination.md#readiness-after-a-restart):

- It waits only for shard copies that are on their way. A copy that no node may take would hold it up for ever.
- It never changes back. A new table, or the restart of another node, would otherwise cost all nodes their clients.
- If another voting node is down when this one starts, this one does not wait for replicas. The absent node is not
  ready, which keeps further nodes from being stopped, and it waits for all copies when it returns.

Rejected alternatives: A hook that delays the stop ends with the grace period, however long the recovery takes. A
Kubernetes operator would be a second program to install and to keep correct.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping

from cratepy.cluster.allocation.shard_copies import NODE_LEFT
from cratepy.model.cluster.machines import get_machine_id
from cratepy.model.cluster.state import ClusterState, NodeInfo, ShardCopy, ShardRouting, TableState


class RecoveryWatch:
    """Follows the states that a node applies after its start, until one of them has no recovery left."""

    def __init__(self, *, node_id: str, ephemeral_id: str) -> None:
        self._node_id, self._ephemeral_id = node_id, ephemeral_id
        self._waits_for_replicas = True
        #: The table that was last found to be recovering. It is examined first, so that most states need no search.
        self._recovering_uuid = ""
        self.has_recovered = False

    def observe(self, state: ClusterState) -> None:
        """Set :attr:`has_recovered` if the state has nothing left that this node waits for."""
        me = state.nodes.get(self._node_id)
        if self.has_recovered or me is None or me.ephemeral_id != self._ephemeral_id:
            return  # A state that still lists the node's previous process shows that process's copies as started.
        voters = state.coordination.committed_config
        if get_machine_id(me) in voters and any(voter not in state.nodes for voter in voters):
            self._waits_for_replicas = False
        for uuid in itertools.chain((self._recovering_uuid,), state.tables):
            if uuid in state.tables and self._is_recovering(state.tables[uuid], state.nodes):
                self._recovering_uuid = uuid
                return
        self.has_recovered = True

    def _is_recovering(self, table: TableState, nodes: Mapping[str, NodeInfo]) -> bool:
        return not table.definition.is_hidden and any(
            shard.copies[0].state == "initializing" or (self._waits_for_replicas and _expects_replica(shard, nodes))
            for shard in table.routing
        )


def _expects_replica(shard: ShardRouting, nodes: Mapping[str, NodeInfo]) -> bool:
    """Return True if a replica of a readable shard is being recovered, or is reserved for a node that has left.

    The target of a relocation does not count, because its source is still there.
    """
    primary, *replicas = shard.copies
    return primary.state == "started" and any(
        (copy.state == "initializing" and not copy.is_extra) or _is_reserved(copy, shard, nodes) for copy in replicas
    )


def _is_reserved(copy: ShardCopy, shard: ShardRouting, nodes: Mapping[str, NodeInfo]) -> bool:
    """Return True if the copy's node has left, and is either still waited for or back and able to hold the copy."""
    if copy.state != "unassigned" or copy.reason != NODE_LEFT or copy.last_node_id is None:
        return False
    home = nodes.get(copy.last_node_id)
    if home is None:
        return True
    holders = (
        nodes[shard_copy.node_id]
        for shard_copy in shard.copies
        if shard_copy.node_id is not None and shard_copy.node_id in nodes
    )
    return home.is_data and get_machine_id(home) not in map(get_machine_id, holders)
