"""Applies the ``MoveCopies`` and ``RerouteShard`` commands, which relocate, cancel or force the allocation of shard
copies.

The balancer's moves may be based on an outdated state, so those that are no longer possible are skipped. An operator's
request that cannot be carried out raises an error with the reason, using CrateDB's message where there is one.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from cratepy.cluster.allocation.allocation import build_placement, reroute, shard_counts, with_routing
from cratepy.cluster.allocation.deciders import Deciders
from cratepy.cluster.allocation.shard_copies import (
    CANCELLED,
    Placement,
    fail_copy,
    force_primary,
    hand_over_primary,
    list_in_sync_replicas,
    start_relocation,
)
from cratepy.errors import RelationUnknown, SQLParseError
from cratepy.model.cluster.commands import CopyMove, RerouteShard
from cratepy.model.cluster.state import REBALANCING, ClusterState, NodeInfo, ShardCopy, ShardRouting, TableState

replace = msgspec.structs.replace


def move_copies(state: ClusterState, moves: Iterable[CopyMove]) -> ClusterState:
    """Start the given relocations and return the new state. Moves that are no longer allowed are skipped."""
    for move in moves:
        table = state.tables.get(move.table_uuid)
        if table is None or not 0 <= move.shard < len(table.routing):
            continue
        routing = table.routing[move.shard]
        copy = next((copy for copy in routing.copies if copy.allocation_id == move.allocation_id), None)
        if copy is None or copy.state != "started" or move.node_id not in state.nodes:
            continue
        place = _build_placement(state, table)
        if _find_move_obstacle(place, routing, copy, move.node_id) is None:
            must_leave = any(place.deciders.reasons_to_relocate(copy, routing.copies))
            moving = start_relocation(routing, copy, move.node_id, place, reason="" if must_leave else REBALANCING)
            state = with_routing(state, table, moving)
    return state


def _build_placement(state: ClusterState, table: TableState) -> Placement:
    return build_placement(table, state, Deciders(state, shard_counts(state)))


def _find_move_obstacle(place: Placement, routing: ShardRouting, copy: ShardCopy, node_id: str) -> str | None:
    """Return the reason why the copy cannot be relocated to the node now, or None."""
    if copy.state != "started" or routing.copies[0].state != "started":
        return f"shard is not started (state = {copy.state.upper()})"
    if any(other.is_extra for other in routing.copies):
        return "another copy of the shard is being moved"
    if not place.has_data_node(node_id):
        return "the node keeps no data"
    return "; ".join(place.deciders.reasons_against(node_id, routing.copies, copy)) or None


# --- ALTER TABLE … REROUTE -------------------------------------------------------------------------------------------


def reroute_shard(state: ClusterState, command: RerouteShard) -> ClusterState:
    """Apply an ``ALTER TABLE … REROUTE`` command. Raise SQLParseError with the reason if it cannot be carried out."""
    table = state.tables.get(command.table_uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{command.table_uuid}' unknown")
    target = find_node(state, command.target) if command.action == "move" else None
    node = find_node(state, command.node)
    routing = table.routing[command.shard] if 0 <= command.shard < len(table.routing) else None
    copy = None if routing is None else next((copy for copy in routing.copies if copy.node_id == node.id), None)
    match command.action:
        case "move":
            assert target is not None
            if routing is None or copy is None:
                raise SQLParseError(
                    f"[move_allocation] can't move {command.shard}, failed to find it on node {_format_node(node)}"
                )
            changed = _move_copy(_build_placement(state, table), routing, copy, node, target)
        case "cancel":
            if routing is None or copy is None:
                raise SQLParseError(
                    f"[cancel_allocation] can't cancel {command.shard}, failed to find it on node {_format_node(node)}"
                )
            changed = _cancel_allocation(routing, copy, node, allows_primary=command.allows_primary)
        case _:
            if routing is None:
                raise SQLParseError(f"No shard for shard id [{command.shard}] of [{table.definition.name}]")
            changed = _allocate_manually(state, table, routing, node, command)
    return reroute(with_routing(state, table, changed), table_uuids=(table.definition.uuid,))


def find_node(state: ClusterState, name: str) -> NodeInfo:
    """Return the node with this name or id. Raise SQLParseError if there is none."""
    for node in state.nodes.values():
        if name in (node.id, node.name):
            return node
    raise SQLParseError(f"Node: '{name}' could not be found")


def _format_node(node: NodeInfo) -> str:
    """Format a node as ``{name}{id}`` for messages."""
    return f"{{{node.name}}}{{{node.id}}}"


def _move_copy(
    place: Placement, routing: ShardRouting, copy: ShardCopy, node: NodeInfo, target: NodeInfo
) -> ShardRouting:
    """Start relocating the copy from ``node`` to ``target``. Raise SQLParseError if that is not allowed."""
    reason = _find_move_obstacle(place, routing, copy, target.id)
    if reason is not None:
        raise SQLParseError(
            f"[move_allocation] can't move {routing.shard}, from {_format_node(node)}, to {_format_node(target)}, "
            "since its not allowed, "
            f"reason: {reason}"
        )
    return start_relocation(routing, copy, target.id, place)


def _cancel_allocation(routing: ShardRouting, copy: ShardCopy, node: NodeInfo, *, allows_primary: bool) -> ShardRouting:
    """Cancel the relocation of the copy if there is one, or else fail the copy so that it is allocated again.

    A started primary hands over to an in-sync replica if it has one. Raise SQLParseError if the copy is leaving, or is
    the primary and ``allows_primary`` is not set.
    """
    if copy.state == "leaving" or (copy.is_primary and not allows_primary):
        raise SQLParseError(
            f"[cancel_allocation] can't cancel {routing.shard} on node {_format_node(node)}, shard is "
            f"{'primary and ' if copy.is_primary else ''}{copy.state}"
        )
    cancelled = next(
        (
            other_copy
            for other_copy in routing.copies
            if copy.allocation_id and other_copy.replaces == copy.allocation_id
        ),
        copy,
    )
    is_started_primary = cancelled is copy and copy.is_primary and copy.state == "started"
    if is_started_primary and (successors := list_in_sync_replicas(routing)):
        return hand_over_primary(routing, successors[0])
    return fail_copy(routing, cancelled.allocation_id, term=routing.primary_term, reason=CANCELLED)


def _allocate_manually(
    state: ClusterState, table: TableState, routing: ShardRouting, node: NodeInfo, command: RerouteShard
) -> ShardRouting:
    """Allocate a replica, a stale primary or an empty primary on the node, as the operator's command says.

    Raise SQLParseError if that is not allowed, or if it can lose data and the command does not accept that.
    """
    shard, place = f"[{table.definition.name}][{routing.shard}]", _build_placement(state, table)
    if command.action == "allocate_replica":
        waiting = next((copy for copy in routing.copies if not copy.is_primary and copy.node_id is None), None)
        if waiting is None:
            raise SQLParseError(
                f"[allocate_replica] all copies of {shard} are already assigned. "
                "Use the move allocation command instead"
            )
        reasons = [*place.deciders.reasons_against(node.id, routing.copies)]
        if routing.copies[0].state != "started":
            reasons.append("primary shard for this replica is not yet active")
        if reasons or not place.has_data_node(node.id):
            raise SQLParseError(
                f"[allocate_replica] allocation of {shard} on node {_format_node(node)} is not allowed, reason: "
                f"{'; '.join(reasons) or 'the node keeps no data'}"
            )
        name = place.new_allocation_id(routing)
        new = replace(waiting, allocation_id=name, node_id=node.id, state="initializing", last_node_id=None)
        return replace(routing, copies=tuple(new if copy is waiting else copy for copy in routing.copies))
    kind = "allocate_empty_primary" if command.action == "allocate_empty_primary" else "allocate_stale_primary"
    if routing.copies[0].node_id is not None:
        raise SQLParseError(f"[{kind}] primary {shard} is already assigned")
    copy = None
    if kind == "allocate_stale_primary":
        copy = min(
            (copy for copy in routing.copies if copy.allocation_id and node.id in (copy.node_id, copy.last_node_id)),
            key=lambda copy: copy.failed_attempts,
            default=None,
        )
        if copy is None:
            raise SQLParseError(
                f"[{kind}] No data for shard [{routing.shard}] of {shard} is known on node {_format_node(node)}"
            )
    if not command.accepts_data_loss:
        what = "an empty primary" if copy is None else "a copy that may be old"
        raise SQLParseError(
            f"[{kind}] allocating {what} for {shard} can result in loss of data. Please confirm by setting the "
            "accept_data_loss parameter to true"
        )
    return force_primary(routing, copy, node.id, place)
