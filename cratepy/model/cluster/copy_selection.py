"""Chooses which copy of each shard a query reads.

Any started copy is valid, because each has all acknowledged rows and all are refreshed together. A small table is read
on the handler node where possible, which needs no message if every shard has a copy there. A large table is spread over
as many nodes as possible. A node that is much busier than the others is used only if it has the only copy, or if it is
itself reading a small table, where a message would cost it more.

The choice is the same for every statement of a node until the cluster or the set of busy nodes changes, so a repeated
query reads the same copies.
"""

from __future__ import annotations

from collections.abc import Collection, Set

from cratepy.errors import ShardUnavailable
from cratepy.model.cluster.state import ShardRouting, TableState


def choose_copies_to_read(
    table: TableState,
    nodes: Collection[str],
    *,
    near: str,
    is_large: bool,
    busy: Set[str] = frozenset(),
    primaries_only: bool = False,
    turn: int = 0,
) -> dict[str, list[int]]:
    """Choose a copy of each shard of a table, and return the shard numbers to read by node id, both sorted.

    ``near`` is the node that runs the query, ``nodes`` are those that may be read, and ``busy`` are those to avoid.
    ``turn`` differs for each partition, and rotates the choice of nodes from one partition of a large table to the
    next.

    If a shard has no started copy, the primary that is being opened is chosen, since it is worth waiting for. Raises
    ShardUnavailable if there is none.
    """
    chosen: dict[str, list[int]] = {}

    def cost(node_id: str) -> tuple[int, int, int]:
        shards, is_far, is_busy = len(chosen.get(node_id, ())), int(node_id != near), int(node_id in busy)
        if is_large and turn:
            return (is_busy, shards, (order[node_id] + turn) % len(order))
        return (is_busy, shards, is_far) if is_large else (is_far, is_busy, -shards)

    order = {node_id: index for index, node_id in enumerate(sorted(nodes))} if is_large and turn else {}
    choices = []
    for routing in table.routing:
        holders = [node_id for node_id in _nodes_with_copy(routing, primaries_only=primaries_only) if node_id in nodes]
        if not holders:
            raise ShardUnavailable(
                f"Shard {routing.shard} of table [{table.definition.name}] is not available: "
                "it has no started primary on a live node"
            )
        choices.append((len(holders), routing.shard, holders))
    # Assign the shards with the fewest copies first, and spread the others around them.
    for _, shard, holders in sorted(choices):
        chosen.setdefault(min(holders, key=cost), []).append(shard)
    return {node_id: sorted(chosen[node_id]) for node_id in sorted(chosen)}


def _nodes_with_copy(routing: ShardRouting, *, primaries_only: bool) -> list[str]:
    """Return the nodes that have a started copy of the shard, primary first, or else the node that is opening the
    primary.
    """
    started = [copy for copy in routing.copies if copy.state == "started" and (copy.is_primary or not primaries_only)]
    started.sort(key=lambda copy: not copy.is_primary)
    if not started and routing.opening is not None:
        started = [routing.opening]
    return [copy.node_id for copy in started if copy.node_id is not None]
