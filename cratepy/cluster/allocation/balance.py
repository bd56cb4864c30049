"""Chooses which started shard copies to relocate, and in which order.

The functions are pure and deterministic. They propose a few moves at a time for the ``MoveCopies`` command, and none
once the cluster is balanced. Copies that may not stay on their node (because of a filter, a full disk or
decommissioning) come first, then moves that even out the nodes.

A node's *weight* for a table combines its total number of shards and, more heavily, its number of shards of that table,
each relative to the average. A copy moves if the weights of two nodes differ by more than
``cluster.routing.allocation.balance.threshold``. The reverse move never qualifies afterwards, so copies do not
oscillate.

Equal numbers of shards can hide unequal work. The busy shards of tables with ``auto_shards`` are therefore spread by
their load first, and no move for the weights may undo that.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Final

import msgspec

from cratepy.cluster.allocation.allocation import build_placement, nodes_of, shard_counts
from cratepy.cluster.allocation.deciders import Deciders
from cratepy.cluster.allocation.shard_copies import Placement
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.cluster.commands import CopyMove
from cratepy.model.cluster.state import ClusterState, ShardCopy, ShardRouting, TableState
from cratepy.support.records import dataclass

replace = msgspec.structs.replace
#: Settings with CrateDB's defaults: the weight of a shard, the weight of a shard of the same table, and the allowed
#: difference between two nodes.
_WEIGHTS: Final = (
    ("cluster.routing.allocation.balance.shard", 0.45),
    ("cluster.routing.allocation.balance.index", 0.55),
    ("cluster.routing.allocation.balance.threshold", 1.0),
)
#: The tolerance for floating-point error when comparing weights.
_ROUNDING: Final = 1e-6
#: A shard is busy from this load on, and is moved only between nodes whose loads differ by at least the gap.
BUSY_SHARD_LOAD: Final = 0.1
BUSY_NODE_GAP: Final = 1.0

#: The writes to each shard (table uuid, number), where 1 stands for ``cluster.auto_shards.rows_per_second``.
ShardLoads = Mapping[tuple[str, int], float]

#: A predicate that returns True if a move has failed too often to be tried again.
IsHopeless = Callable[[CopyMove], bool]


def next_moves(
    state: ClusterState, is_hopeless: IsHopeless = lambda _: False, loads: ShardLoads = MappingProxyType({})
) -> list[CopyMove]:
    """Return the relocations to start now, up to the concurrency limit minus those already in progress.

    Copies that must leave their nodes come first, then moves that improve the balance. Moves for which ``is_hopeless``
    returns True are skipped.
    """
    if sum(node.is_data for node in state.nodes.values()) < 2:
        return []
    settings = state.collect_settings()
    under_way = sum(
        bool(copy.replaces) for table in state.tables.values() for routing in table.routing for copy in routing.copies
    )
    capacity = _float_or_default(settings.get("cluster.routing.allocation.cluster_concurrent_rebalance"), 2) - under_way
    if capacity <= 0:
        return []
    planner = _MovePlanner(state, is_hopeless, loads)
    moves = planner.plan_forced_moves(capacity)
    if len(moves) < capacity and may_rebalance(state, settings):
        # A copy that is being relocated would count on two nodes.
        if not moves and not under_way and (spreading := planner.plan_spreading_move()):
            return spreading
        moves += planner.plan_balancing_moves(capacity - len(moves), settings)
    return moves


def _float_or_default(value: SettingValue, default: float) -> float:
    return default if value is None else float(value)


def may_rebalance(state: ClusterState, settings: dict[str, SettingValue]) -> bool:
    """Return True if the settings allow relocations for balance alone.

    By default they do not while any copy is not started.
    """
    if settings.get("cluster.routing.rebalance.enable") == "none":
        return False
    allowed = settings.get("cluster.routing.allocation.allow_rebalance") or "indices_all_active"
    if allowed == "always":
        return True
    return all(
        copy.state == "started" or copy.is_extra or (allowed == "indices_primaries_active" and not copy.is_primary)
        for table in state.tables.values()
        for routing in table.routing
        for copy in routing.copies
    )


@dataclass(frozen=True, slots=True)
class DrainStatus:
    """The shards that a node must hand over before it may stop.

    ``stuck`` lists those that no other node may take, with the reasons.
    """

    shards: tuple[str, ...]
    stuck: tuple[str, ...]


def get_drain_status(state: ClusterState, *node_ids: str) -> DrainStatus:
    """Return the shards that the nodes of a machine must hand over to be decommissioned, and those that no other node
    can take.

    The result is the same whether or not decommissioning has begun.
    """
    retired = tuple(sorted({*state.coordination.retired, *node_ids}))
    state = replace(state, coordination=replace(state.coordination, retired=retired))
    counts = shard_counts(state)
    deciders = Deciders(state, counts)
    shards, stuck = [], []
    for table in state.tables.values():
        place = build_placement(table, state, deciders)
        for routing in table.routing:
            copy = next((copy for copy in routing.copies if copy.node_id in node_ids and copy.state != "leaving"), None)
            if copy is None or not place.deciders.must_relocate_before_stop(copy, routing.copies):
                continue
            name = f"[{table.definition.name}][{routing.shard}]"
            shards.append(name)
            if _may_move(routing, copy) and place.choose_node(routing.copies, copy, is_moving=True) is None:
                reasons = [
                    (
                        f"{state.nodes[other].name}: "
                        f"{', '.join(place.deciders.reasons_against(other, routing.copies, copy))}"
                    )
                    for other in place.data_nodes
                    if other not in node_ids
                ]
                stuck.append(f"{name} ({'; '.join(reasons) or 'there is no other data node'})")
    return DrainStatus(tuple(shards), tuple(stuck))


@dataclass(frozen=True, slots=True)
class _Candidate:
    """A proposed relocation and the node that the copy would leave."""

    move: CopyMove
    source: str


class _MovePlanner:
    """Plans relocations for one cluster state. Each chosen move is counted when the next one is chosen."""

    def __init__(self, state: ClusterState, is_hopeless: IsHopeless, loads: ShardLoads) -> None:
        self._state = state
        self._is_hopeless = is_hopeless
        self._counts = shard_counts(state)
        self._deciders = Deciders(state, self._counts)
        self._chosen: set[tuple[str, int]] = set()
        self._node_loads = dict.fromkeys(self._counts, 0.0)
        #: The loads of the shards that may be moved for their load.
        self._busy: dict[tuple[str, int], float] = {}
        for (uuid, shard), load in loads.items():
            if (table := state.tables.get(uuid)) is None:
                continue
            for copy in table.routing[shard].copies:
                if copy.node_id is not None:
                    self._node_loads[copy.node_id] += load
            if load >= BUSY_SHARD_LOAD and table.definition.has_auto_shards:
                self._busy[uuid, shard] = load

    def _build_placement(self, table: TableState) -> Placement:
        return build_placement(table, self._state, self._deciders)

    def plan_forced_moves(self, capacity: float) -> list[CopyMove]:
        """Return up to ``capacity`` relocations of copies that must leave their nodes."""
        moves: list[CopyMove] = []
        is_simple = self._deciders.is_simple and not (self._deciders.hosts_differ or self._deciders.machine_ids)
        for table in self._state.tables.values():
            if is_simple and not any(name.startswith("routing.") for name in table.definition.settings):
                continue
            place = self._build_placement(table)
            for routing in table.routing:
                for copy in routing.copies:
                    if len(moves) >= capacity:
                        return moves
                    if _may_move(routing, copy) and place.deciders.may_move(copy):
                        moves += self._plan_move(table, routing, copy, _find_relocation_target(place, routing, copy))
        return moves

    def _plan_move(
        self, table: TableState, routing: ShardRouting, copy: ShardCopy, target: str | None
    ) -> list[CopyMove]:
        """Record the move of a copy to ``target`` and return it in a list.

        Return an empty list if there is no target, the shard already has a planned move, or this move has failed too
        often.
        """
        key = (table.definition.uuid, routing.shard)
        if target is None or key in self._chosen:
            return []
        move = CopyMove(*key, copy.allocation_id, target)
        if self._is_hopeless(move):
            return []
        self._chosen.add(key)
        assert copy.node_id is not None
        self._counts[copy.node_id] -= 1
        self._counts[target] += 1
        self._node_loads[copy.node_id] -= self._busy.get(key, 0.0)
        self._node_loads[target] += self._busy.get(key, 0.0)
        return [move]

    def plan_spreading_move(self) -> list[CopyMove]:
        """Return at most one relocation of a busy copy from a node with much work to one with little.

        The nodes must differ by half as much again as the copy's load, so that a wavering load cannot move it back.
        """
        by_load = sorted(self._node_loads, key=lambda node_id: (self._node_loads[node_id], node_id))
        for (uuid, shard), load in sorted(self._busy.items(), key=lambda item: (-item[1], item[0])):
            table = self._state.tables[uuid]
            if table.definition.running_resize is not None:
                continue
            routing = table.routing[shard]
            place = self._build_placement(table)
            for copy in reversed(routing.copies):  # Moving a replica needs no handover.
                if copy.node_id is None or not self._may_rebalance_copy(place, routing, copy):
                    continue
                target_load_max = self._node_loads[copy.node_id] - max(1.5 * load, BUSY_NODE_GAP)
                for target in by_load:
                    if self._node_loads[target] > target_load_max:
                        break
                    if _is_good_target(place, routing, copy, target):
                        if moves := self._plan_move(table, routing, copy, target):
                            return moves
        return []

    def _may_rebalance_copy(self, place: Placement, routing: ShardRouting, copy: ShardCopy) -> bool:
        enabled = self._state.setting("cluster.routing.rebalance.enable") or "all"
        is_enabled = enabled == "all" or copy.is_primary == (enabled == "primaries")
        return is_enabled and _may_move(routing, copy) and place.deciders.may_move(copy)

    def _would_crowd(self, key: tuple[str, int], *, source: str, target: str) -> bool:
        """Return True if a busy shard would give its new node more work than its present node has."""
        return key in self._busy and self._node_loads[target] + self._busy[key] > self._node_loads[source] + _ROUNDING

    def plan_balancing_moves(self, capacity: float, settings: dict[str, SettingValue]) -> list[CopyMove]:
        """Return up to ``capacity`` relocations that reduce the largest weight differences between nodes."""
        by_shard, by_table, threshold = (_float_or_default(settings.get(name), default) for name, default in _WEIGHTS)
        total, least = by_shard + by_table, max(threshold, 1.0) + _ROUNDING
        if not total:
            return []
        moves: list[CopyMove] = []
        in_tables = {uuid: Counter(nodes_of(table)) for uuid, table in self._state.tables.items()}
        while len(moves) < capacity:
            by_count = sorted(self._counts, key=self._counts.__getitem__)
            spreads = {
                uuid: self._weight_spread(in_table, by_count, by_shard / total, by_table / total)
                for uuid, in_table in in_tables.items()
            }
            for uuid in sorted((uuid for uuid in spreads if spreads[uuid] > least), key=lambda uuid: -spreads[uuid]):
                found = self._plan_balancing_move(
                    self._state.tables[uuid], in_tables[uuid], by_shard / total, by_table / total, least
                )
                if found is not None:
                    in_tables[uuid].subtract([found.source])
                    in_tables[uuid].update([found.move.node_id])
                    moves.append(found.move)
                    break
                del in_tables[uuid]  # The deciders allow no move that would balance this table.
            else:
                break
        return moves

    def _weight_spread(
        self, in_table: Counter[str], by_count: Sequence[str], by_shard: float, by_table: float
    ) -> float:
        """Return the weight difference between the heaviest node that holds a copy of the table and the lightest node.

        ``by_count`` has all nodes, those with the fewest shards first.
        """
        weights = [by_shard * self._counts[n] + by_table * copies for n, copies in in_table.items() if copies > 0]
        without = next((by_shard * self._counts[n] for n in by_count if not in_table.get(n)), math.inf)
        return max(weights, default=0.0) - min(without, min(weights, default=math.inf))

    def _plan_balancing_move(
        self, table: TableState, in_table: Counter[str], by_shard: float, by_table: float, least: float
    ) -> _Candidate | None:
        """Plan and return one allowed move of a copy of the table from a heavy node to a light one, or return None.

        The weights of the two nodes must differ by more than ``least``.
        """

        def weight(node_id: str) -> float:
            return by_shard * self._counts[node_id] + by_table * in_table[node_id]

        nodes = sorted(self._counts, key=lambda node_id: (weight(node_id), node_id))
        place = self._build_placement(table)
        for source in filter(in_table.get, reversed(nodes)):
            targets = [node_id for node_id in nodes if weight(source) - weight(node_id) > least]
            if not targets:
                return None
            # Prefer replicas: moving one needs no primary handover.
            there = [
                (copy.is_primary, -routing.shard, routing, copy)
                for routing in table.routing
                for copy in routing.copies
                if copy.node_id == source and self._may_rebalance_copy(place, routing, copy)
            ]
            for _, _, routing, copy in sorted(there, key=lambda candidate: candidate[:2]):
                for target in filter(set(place.deciders.find_candidates(routing.copies, copy)).__contains__, targets):
                    if self._would_crowd((table.definition.uuid, routing.shard), source=source, target=target):
                        continue
                    if place.deciders.allows(target, routing.copies, copy):
                        moves = self._plan_move(table, routing, copy, target)
                        if moves:
                            return _Candidate(moves[0], source)
        return None


def _may_move(routing: ShardRouting, copy: ShardCopy) -> bool:
    """Return True if the copy and its primary are started and no other copy of the shard is being relocated."""
    return (
        copy.state == "started"
        and routing.copies[0].state == "started"
        and not any(other.is_extra for other in routing.copies)
    )


def _is_good_target(place: Placement, routing: ShardRouting, copy: ShardCopy, target: str) -> bool:
    """Return True if the copy may move to the node, and would not have to leave it again for sharing a host."""
    others = [other for other in routing.copies if other is not copy]
    return place.deciders.allows(target, routing.copies, copy) and not place.deciders.shares_host(target, others)


def _find_relocation_target(place: Placement, routing: ShardRouting, copy: ShardCopy) -> str | None:
    """Return the target node for a copy that may not stay on its node or shares a host with another copy.

    None means it stays.
    """
    deciders, copies = place.deciders, routing.copies
    assert copy.node_id is not None
    if next(deciders.reasons_to_relocate(copy, copies), None) is not None:
        return place.choose_node(copies, copy, is_moving=True)
    others = [other for other in copies if other is not copy]
    if not deciders.shares_host(copy.node_id, others):
        return None
    better = place.choose_node(copies, copy, is_moving=True)
    return None if better is None or deciders.shares_host(better, others) else better
