"""Tests that balancing converges in few moves, and that every move keeps an in-sync primary."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable

import msgspec
import pytest

from cratepy.cluster.allocation.balance import next_moves
from cratepy.cluster.metadata.commands import apply
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.cluster.commands import (
    DiskFilled,
    MoveCopies,
    RetireNodes,
    SetClusterSettings,
    ShardsStarted,
    StartedCopy,
)
from cratepy.model.cluster.state import ClusterState, NodeInfo
from tests.cluster.allocation.balancing import copies, finish_recoveries, with_replicas
from tests.cluster.states import THREE, created, next_version, node, with_nodes

replace = msgspec.structs.replace
ALLOCATION = "cluster.routing.allocation."


def _rebalance(state: ClusterState) -> tuple[ClusterState, int]:
    """Carry out moves until the cluster is balanced, and return the state and the number of moves."""
    count = 0
    while moves := next_moves(state):
        count += len(moves)
        assert count <= 1000, "it never ends"
        moving = apply(state, MoveCopies(tuple(moves)))
        assert moving is not state, "a move that cannot be made"
        state = finish_recoveries(next_version(moving))
    return state, count


def _on_nodes(state: ClusterState) -> Counter[str | None]:
    return Counter(copy.node_id for copy in copies(state))


def _set(state: ClusterState, **settings: SettingValue) -> ClusterState:
    named = {ALLOCATION + name.replace("__", "."): value for name, value in settings.items()}
    return next_version(apply(state, SetClusterSettings(settings=named)))


def _cluster(*nodes: NodeInfo, shards: int = 6, replicas: int = 0) -> ClusterState:
    state = finish_recoveries(created(with_nodes(ClusterState(), *nodes), shards=shards))
    return with_replicas(state, "t", replicas)


def test_nothing_moves_in_a_balanced_cluster() -> None:
    assert next_moves(finish_recoveries(created(THREE, shards=6))) == []
    assert next_moves(finish_recoveries(created(with_nodes(ClusterState(), node("a"))))) == []


def test_a_new_node_gets_its_share_of_shards_with_the_fewest_moves() -> None:
    state = _cluster(node("a"), node("b"), shards=12)
    state, count = _rebalance(with_nodes(state, node("a"), node("b"), node("c")))
    assert _on_nodes(state) == {"a": 4, "b": 4, "c": 4}
    assert count == 4


def test_a_relocated_primary_is_in_sync_and_has_a_new_term() -> None:
    before = _cluster(node("a"), node("b"), shards=4)
    state, _ = _rebalance(with_nodes(before, node("a"), node("b"), node("c")))
    for old, new in zip(before.tables["uuid-t"].routing, state.tables["uuid-t"].routing, strict=True):
        assert new.primary is not None
        assert new.in_sync == (new.primary.allocation_id,)
        has_moved = new.primary.node_id != old.copies[0].node_id
        assert (new.primary_term > old.primary_term) == has_moved
        assert (new.primary.allocation_id != old.copies[0].allocation_id) == has_moved


def test_an_old_primary_stays_in_sync_until_its_node_has_seen_the_handover() -> None:
    state = with_nodes(_cluster(node("a"), shards=2), node("a"), node("b"))
    state = next_version(apply(state, MoveCopies(tuple(next_moves(state)))))
    (routing,) = (one for one in state.tables["uuid-t"].routing if len(one.copies) == 2)
    old, new = routing.copies
    started = StartedCopy(
        table_uuid="uuid-t", shard=routing.shard, allocation_id=new.allocation_id, primary_term=routing.primary_term
    )
    state = next_version(apply(state, ShardsStarted((started,))))
    routing = state.tables["uuid-t"].routing[routing.shard]
    assert [(copy.allocation_id, copy.state) for copy in routing.copies] == [
        (new.allocation_id, "started"),
        (old.allocation_id, "leaving"),
    ]
    assert set(routing.in_sync) == {old.allocation_id, new.allocation_id}
    # The target node dies immediately. The old copy has all writes and becomes primary again.
    state = with_nodes(state, node("a"))
    leader = state.tables["uuid-t"].routing[routing.shard].copies[0]
    assert (leader.allocation_id, leader.node_id, leader.state) == (old.allocation_id, "a", "initializing")


def test_many_tables_of_one_shard_are_spread_too() -> None:
    state = with_nodes(ClusterState(), node("a"))
    for number in range(9):
        state = finish_recoveries(created(state, f"t{number}", shards=1))
        state = with_replicas(state, f"t{number}", 0)
    state, count = _rebalance(with_nodes(state, node("a"), node("b"), node("c")))
    assert max(_on_nodes(state).values()) - min(_on_nodes(state).values()) <= 2
    assert count <= 6


def test_rebalancing_waits_while_copies_are_unassigned_or_it_is_disabled() -> None:
    state = _cluster(node("a"), node("b"), shards=8)
    grown = with_nodes(state, node("a"), node("b"), node("c"))
    assert next_moves(grown)
    assert not next_moves(_set(grown, allow_rebalance="always", enable="none"))
    off = next_version(apply(grown, SetClusterSettings(settings={"cluster.routing.rebalance.enable": "none"})))
    assert not next_moves(off)
    missing = with_replicas(finish_recoveries(created(grown, "u", shards=1)), "u", 3)
    assert not next_moves(missing)
    assert next_moves(_set(missing, allow_rebalance="always"))


@pytest.mark.parametrize(
    ("leave", "is_left"),
    [
        (lambda state: _set(state, exclude___name="a"), True),
        (lambda state: _set(state, require__disk="fast"), True),
        (lambda state: next_version(apply(state, DiskFilled("a", "high"))), True),
        (lambda state: next_version(apply(state, DiskFilled("a", "low"))), False),
        (lambda state: next_version(apply(state, RetireNodes(("a",)))), True),
    ],
)
def test_copies_leave_a_node_that_may_not_hold_them(
    leave: Callable[[ClusterState], ClusterState], is_left: bool
) -> None:
    fast = {"disk": "fast"}
    nodes = (node("a"), replace(node("b"), attributes=fast), replace(node("c"), attributes=fast))
    state, _ = _rebalance(leave(_cluster(*nodes)))
    assert (_on_nodes(state)["a"] == 0) == is_left
    assert all(copy.state == "started" for copy in copies(state))


def test_a_decommissioned_node_keeps_replicated_shards_unless_full_availability_is_required() -> None:
    state, _ = _rebalance(_cluster(node("a"), node("b"), node("c"), shards=3, replicas=1))
    assert not next_moves(next_version(apply(state, RetireNodes(("a",)))))
    full = apply(state, SetClusterSettings(settings={"cluster.graceful_stop.min_availability": "full"}))
    state, _ = _rebalance(next_version(apply(full, RetireNodes(("a",)))))
    assert _on_nodes(state)["a"] == 0
    assert len(copies(state)) == 6


def test_copies_are_spread_over_zones_and_machines() -> None:
    def zoned(name: str, zone: str, host: str = "127.0.0.1") -> NodeInfo:
        return replace(node(name), attributes={"zone": zone}, host=host)

    nodes = (zoned("a", "1"), zoned("b", "1"), zoned("c", "2"), zoned("d", "2"))
    state, _ = _rebalance(_set(_cluster(*nodes, shards=8, replicas=1), awareness__attributes="zone"))
    for routing in state.tables["uuid-t"].routing:
        assert {state.nodes[str(copy.node_id)].attributes["zone"] for copy in routing.copies} == {"1", "2"}
    hosts = (zoned("a", "", "h1"), zoned("b", "", "h1"), zoned("c", "", "h2"), zoned("d", "", "h2"))
    state, _ = _rebalance(with_nodes(_cluster(*hosts[:2], shards=8, replicas=1), *hosts))
    for routing in state.tables["uuid-t"].routing:
        assert {state.nodes[str(copy.node_id)].host for copy in routing.copies} == {"h1", "h2"}


def test_a_replica_stays_unassigned_until_a_forced_zone_has_a_node() -> None:
    nodes = [replace(node(name), attributes={"zone": "1"}) for name in "ab"]
    forced = {f"{ALLOCATION}awareness.attributes": "zone", f"{ALLOCATION}awareness.force.zone.values": "1,2"}
    state = next_version(apply(with_nodes(ClusterState(), *nodes), SetClusterSettings(settings=forced)))
    state = with_replicas(finish_recoveries(created(state, shards=1)), "t", 1)
    assert [copy.state for copy in copies(state)] == ["started", "unassigned"]
    state = finish_recoveries(with_nodes(state, *nodes, replace(node("c"), attributes={"zone": "2"})))
    assert [copy.state for copy in copies(state)] == ["started", "started"]


def test_limits_of_shards_per_node_hold() -> None:
    state = _set(with_nodes(ClusterState(), node("a"), node("b")), total_shards_per_node=2)
    state = finish_recoveries(created(state, shards=6))
    assert _on_nodes(state) == {"a": 2, "b": 2, None: 8}, "each of the shards and its replica"
    state = finish_recoveries(with_nodes(state, node("a"), node("b"), node("c")))
    assert _on_nodes(state) == {"a": 2, "b": 2, "c": 2, None: 6}


def test_balancing_converges_for_random_clusters() -> None:
    for seed in range(40):
        chance = random.Random(seed)
        state = with_nodes(ClusterState(), *(node(n) for n in "abc"))
        for number in range(chance.randrange(1, 6)):
            state = finish_recoveries(created(state, f"t{number}", shards=chance.randrange(1, 7)))
            state = with_replicas(state, f"t{number}", chance.randrange(3))
        names = "".join(chance.sample("abcdef", chance.randrange(3, 7)))
        state = finish_recoveries(with_nodes(state, *(node(n) for n in sorted({*names, *"abc"}))))
        state, _ = _rebalance(state)
        for table in state.tables.values():
            in_table = Counter(copy.node_id for routing in table.routing for copy in routing.copies)
            spread = [in_table[n] for n in state.nodes]
            assert max(spread) - min(spread) <= 2, (seed, spread)
