"""Chooses which copy of each shard a query reads.

Any started copy is valid, because each has all acknowledged rows and all are refreshed together. A small table is read
on the handler node where possible, and otherwise on few other nodes. A large table is spread evenly over the nodes. A
node that is much busier than the others is used only if it has the only copy, or if it is the handler node of a query
on a small table: asking another node would cost it more than reading its own copy.

The choice is the same for every statement of a node until the cluster or the set of busy nodes changes, so a repeated
query reads the same copies.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection, Mapping, Set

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
    choices: dict[int, list[str]] = {}
    for routing in table.routing:
        holders = [node_id for node_id in _nodes_with_copy(routing, primaries_only=primaries_only) if node_id in nodes]
        if not holders:
            raise ShardUnavailable(
                f"Shard {routing.shard} of table [{table.definition.name}] is not available: "
                "it has no started primary on a live node"
            )
        if near in holders and not is_large:
            holders = [near]
        choices[routing.shard] = [node_id for node_id in holders if node_id not in busy] or holders
    if not is_large:
        chosen = _choose_few_nodes(choices, near)
    elif turn:
        chosen = _spread_evenly(choices, {node: (at + turn) % len(nodes) for at, node in enumerate(sorted(nodes))})
    else:
        chosen = _spread_evenly(choices, {near: -1})
    return {node_id: sorted(chosen[node_id]) for node_id in sorted(chosen) if chosen[node_id]}


def _choose_few_nodes(choices: Mapping[int, list[str]], near: str) -> dict[str, list[int]]:
    """Choose a greedy set cover: first the nodes that are a shard's only choice, then whichever adds most shards.

    Of equal nodes, the one whose id follows ``near`` is taken. One handler node thus prefers the same nodes for all
    tables and partitions, and different handler nodes prefer different ones.
    """
    held: dict[str, set[int]] = {}
    for shard, holders in choices.items():
        for node_id in holders:
            held.setdefault(node_id, set()).add(shard)
    required = {holders[0] for holders in choices.values() if len(holders) == 1}
    optional = sorted(held.keys() - required, key=lambda node_id: (node_id < near, node_id))
    chosen: dict[str, list[int]] = {}

    def take(node_id: str) -> None:
        chosen[node_id] = list(held[node_id])
        for shard in chosen[node_id]:
            for holder in choices[shard]:
                held[holder].discard(shard)

    for node_id in sorted(required):
        take(node_id)
    while optional := [node_id for node_id in optional if held[node_id]]:
        take(max(optional, key=lambda node_id: len(held[node_id])))
    return chosen


def _spread_evenly(choices: Mapping[int, list[str]], ranks: Mapping[str, int]) -> dict[str, list[int]]:
    """Give no node more than its share of the shards, if the copies allow that. Lower ranks are preferred."""
    chosen: dict[str, list[int]] = {node_id: [] for holders in choices.values() for node_id in holders}
    share = math.ceil(len(choices) / max(len(chosen), 1))
    full: set[str] = set()
    # Assign the shards with the fewest copies first, and spread the others around them.
    for shard in sorted(choices, key=lambda shard: len(choices[shard])):
        best = min(choices[shard], key=lambda node_id: (len(chosen[node_id]), ranks.get(node_id, 0)))
        chosen[best].append(shard)
        if len(chosen[best]) > share and best not in full:
            full |= _pass_on_shard(best, chosen, choices, share)
    return chosen


def _pass_on_shard(start: str, chosen: dict[str, list[int]], choices: Mapping[int, list[str]], share: int) -> Set[str]:
    """Relieve a node of one shard, along the shortest chain of nodes that ends at one with less than its share.

    For example, A passes a shard to B, which is full and so passes another one to C. The result is then empty. If there
    is no such chain, return the nodes that were searched, so that the caller does not search from them again.
    """
    reached_by: dict[str, tuple[str, int] | None] = {start: None}
    waiting = deque([start])
    while waiting:
        node_id = waiting.popleft()
        if len(chosen[node_id]) < share:
            while (step := reached_by[node_id]) is not None:
                giver, shard = step
                chosen[giver].remove(shard)
                chosen[node_id].append(shard)
                node_id = giver
            return frozenset()
        for shard in chosen[node_id]:
            for holder in choices[shard]:
                if holder not in reached_by:
                    reached_by[holder] = node_id, shard
                    waiting.append(holder)
    return set(reached_by)


def _nodes_with_copy(routing: ShardRouting, *, primaries_only: bool) -> list[str]:
    """Return the nodes that have a started copy of the shard, primary first, or else the node that is opening the
    primary.
    """
    started = [copy for copy in routing.copies if copy.state == "started" and (copy.is_primary or not primaries_only)]
    started.sort(key=lambda copy: not copy.is_primary)
    if not started and routing.opening is not None:
        started = [routing.opening]
    return [copy.node_id for copy in started if copy.node_id is not None]
