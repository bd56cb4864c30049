"""Provides sys.allocations: where each shard copy is, and why it is unassigned or not where it should be.

The explanations come from the same deciders that allocation uses (:mod:`cratepy.cluster.allocation.deciders`).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from cratepy.cluster.allocation.allocation import build_placement, shard_counts
from cratepy.cluster.allocation.deciders import Deciders
from cratepy.cluster.allocation.shard_copies import NODE_LEFT, UNCOMPARED, Placement
from cratepy.execution.system.information_schema import entries_with_shards
from cratepy.execution.system.view import Row, SystemView
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import ident_of
from cratepy.model.cluster.state import ClusterState, ShardCopy, ShardRouting

_Explanation = tuple[str | None, list[dict[str, Any]] | None]


def allocations(view: SystemView) -> Iterator[Row]:
    """Yield a sys.allocations row for each shard copy, assigned or not."""
    state = view.state
    deciders = Deciders(state, shard_counts(state))
    for definition in entries_with_shards(state):
        table = state.tables[definition.uuid]
        place = build_placement(table, state, deciders)
        for routing in table.routing:
            for copy in routing.copies:
                yield _row(state, definition, routing, copy, place)


def _row(
    state: ClusterState, definition: TableDefinition, routing: ShardRouting, copy: ShardCopy, place: Placement
) -> Row:
    """Build the ``sys.allocations`` row of one shard copy."""
    explanation, decisions = (
        _explain_assigned(state, routing, copy, place)
        if copy.node_id
        else _explain_unassigned(state, routing, copy, place)
    )
    return {
        "table_schema": definition.name.schema,
        "table_name": definition.name.name,
        "partition_ident": ident_of(definition),
        "shard_id": routing.shard,
        "node_id": copy.node_id,
        "primary": copy.is_primary,
        "current_state": "RELOCATING" if copy.state == "leaving" else copy.state.upper(),
        "explanation": explanation,
        "decisions": decisions,
    }


def _explain_assigned(state: ClusterState, routing: ShardRouting, copy: ShardCopy, place: Placement) -> _Explanation:
    """Explain whether an assigned shard copy is moving, or should move and cannot.

    Return the explanation, or None if there is nothing to explain, and the per-node decisions, which are None unless no
    node may take the copy.
    """
    if copy.replaces:
        return "it takes the place of a copy on another node when it is complete", None
    if copy.state != "started" or copy.reason == UNCOMPARED:
        return copy.reason or None, None
    if any(other.replaces == copy.allocation_id for other in routing.copies):
        return "it is moving to another node", None
    reasons = [*place.deciders.reasons_to_relocate(copy, routing.copies)]
    if not reasons:
        return None, None
    if place.choose_node(routing.copies, copy, is_moving=True) is not None:
        return f"it is about to move away: {'; '.join(reasons)}", None
    return f"it should move away, and no node may take it: {'; '.join(reasons)}", _decisions(
        state, routing, copy, place
    )


def _explain_unassigned(state: ClusterState, routing: ShardRouting, copy: ShardCopy, place: Placement) -> _Explanation:
    """Explain why a shard copy is unassigned.

    Return the explanation and the per-node decisions, which are None if the reason does not depend on the nodes.
    """
    if copy.failed_attempts >= place.retries_max:
        return (
            (
                f"it could not be opened, {copy.failed_attempts} times in a row: {copy.reason}. "
                "ALTER CLUSTER REROUTE RETRY FAILED tries "
                f"again{_describe_promotion(state, routing) if copy.is_primary else ''}"
            ),
            None,
        )
    if copy.is_primary and routing.in_sync:
        # Only a node with its data can take this primary, whatever the settings say.
        home = state.nodes.get(copy.last_node_id or "")
        reasons = ["the only node whose disk holds this copy", *([] if home else ["the node is not in the cluster"])]
        decision = {"node_id": copy.last_node_id, "node_name": home and home.name, "explanations": reasons}
        return f"it waits for a node with its data{_describe_promotion(state, routing)}", [decision]
    if copy.reason == NODE_LEFT and copy.last_node_id is not None and copy.last_node_id not in state.nodes:
        return f"its node {copy.last_node_id} left and is waited for (unassigned.node_left.delayed_timeout)", None
    forbidden = place.deciders.reason_allocation_disabled(is_primary=copy.is_primary)
    if forbidden is not None:
        return forbidden, None
    if not copy.is_primary and routing.copies[0].state != "started":
        return "it waits for the primary", None
    return (
        "cannot allocate because allocation is not permitted to any of the nodes",
        _decisions(state, routing, copy, place),
    )


def _describe_promotion(state: ClusterState, routing: ShardRouting) -> str:
    """Return a sentence that explains how to promote a stale copy of the shard, or an empty string if no node is known
    to have one.
    """
    holders = (
        state.nodes.get(copy.node_id or copy.last_node_id or "")
        for copy in routing.copies[1:]
        if copy.allocation_id and copy.allocation_id not in routing.in_sync
    )
    names = sorted({node.name for node in holders if node is not None})
    if not names:
        return ""
    return (
        f". An older copy, which may lack acknowledged writes, is on [{', '.join(names)}]: ALTER TABLE ... REROUTE "
        f"PROMOTE REPLICA SHARD {routing.shard} ON '{names[0]}' WITH (accept_data_loss = true) makes it the primary"
    )


def _decisions(state: ClusterState, routing: ShardRouting, copy: ShardCopy, place: Placement) -> list[dict[str, Any]]:
    """Return, for each other data node, the deciders' reasons against allocating the shard copy there."""
    moving = copy if copy.node_id is not None else None
    return [
        {
            "node_id": node_id,
            "node_name": state.nodes[node_id].name,
            "explanations": [*place.deciders.reasons_against(node_id, routing.copies, moving)],
        }
        for node_id in place.data_nodes
        if node_id != copy.node_id
    ]
