"""Tests which shard copies a node waits for before it reports that the cluster has recovered from its restart."""

from __future__ import annotations

import random

import msgspec
import pytest

from cratepy.cluster.allocation.allocation import allocate_delayed, start_shards
from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.recovery_watch import RecoveryWatch
from cratepy.model.cluster.commands import CreateTable, StartedCopy
from cratepy.model.cluster.machines import MACHINE_ATTRIBUTE
from cratepy.model.cluster.state import ClusterState, Coordination, NodeInfo
from tests import effort
from tests.cluster.states import THREE, created, definition, next_version, node, with_nodes

A, B, C = node("a"), node("b"), node("c")
NEW_A, NEW_B, NEW_C = (node(name, incarnation=2) for name in "abc")


def start_copies(state: ClusterState) -> ClusterState:
    """Return the state after the copies that are initializing now have started."""
    copies = [
        StartedCopy(
            table_uuid=uuid, shard=shard.shard, allocation_id=copy.allocation_id, primary_term=shard.primary_term
        )
        for uuid, table in state.tables.items()
        for shard in table.routing
        for copy in shard.copies
        if copy.state == "initializing"
    ]
    return next_version(start_shards(state, copies))


def settled(replicas: str = "0-1") -> ClusterState:
    state = msgspec.structs.replace(THREE, coordination=Coordination(committed_config=("a", "b", "c")))
    table = msgspec.structs.replace(definition(shards=6), replicas=replicas)
    return start_copies(start_copies(next_version(apply(state, CreateTable(definition=table)))))


def observe(me: NodeInfo, *states: ClusterState) -> list[bool]:
    watch = RecoveryWatch(node_id=me.id, ephemeral_id=me.ephemeral_id)
    return [watch.observe(state) or watch.has_recovered for state in states]


@pytest.mark.parametrize("replicas", ["0", "0-1", "2", "0-all", "5"])
def test_a_restarted_node_waits_for_its_copies_and_not_for_those_without_a_place(replicas: str) -> None:
    before = settled(replicas)
    back = with_nodes(with_nodes(before, A, B), A, B, NEW_C)
    assert observe(NEW_C, before, back, start_copies(back)) == [False, False, True]


def test_a_node_that_returns_late_waits_for_the_copies_that_are_being_rebuilt_elsewhere() -> None:
    rebuilding = allocate_delayed(with_nodes(settled(), A, B), ["c"], ["uuid-t"])
    back = with_nodes(rebuilding, A, B, NEW_C)
    assert observe(NEW_C, back, start_copies(back)) == [False, True]


def test_the_successor_of_a_lost_node_waits_until_its_copies_are_rebuilt() -> None:
    joined = with_nodes(with_nodes(settled(), A, B), A, B, node("d"))
    rebuilding = allocate_delayed(joined, ["c"], ["uuid-t"])
    assert observe(node("d"), joined, rebuilding, start_copies(rebuilding)) == [False, False, True]


def test_a_shard_whose_only_copy_is_lost_is_not_waited_for() -> None:
    assert observe(node("d"), with_nodes(settled("0"), A, B, node("d"))) == [True]


def test_a_node_waits_while_its_replicas_may_not_be_allocated() -> None:
    disabled = msgspec.structs.replace(settled(), settings_transient={"cluster.routing.allocation.enable": "none"})
    assert observe(NEW_C, start_copies(with_nodes(disabled, A, B, NEW_C))) == [False]


def test_later_recoveries_do_not_change_the_answer() -> None:
    assert observe(A, settled(), created(settled(), "u"), with_nodes(settled(), A, B, NEW_C)) == [True] * 3


def test_after_a_full_restart_the_majority_waits_for_primaries_and_the_last_voter_for_replicas() -> None:
    majority = with_nodes(settled(), NEW_A, NEW_B)
    complete = with_nodes(start_copies(majority), NEW_A, NEW_B, NEW_C)
    assert observe(NEW_A, majority, complete) == [False, True]
    assert observe(NEW_C, complete, start_copies(complete)) == [False, True]


@pytest.mark.parametrize("replicas", ["0-1", "1", "2", "0-all", "5"])
def test_the_wait_always_ends_and_only_when_every_shard_can_lose_a_machine(replicas: str) -> None:
    """Machines of several processes restart in turn. They return early, late or without their data."""
    for seed in effort.seeds(short=10, long=200):
        chance, state = random.Random(seed), settled(replicas)
        machines = [[A], [B], [C]]
        for turn in range(2, 8):
            old = machines.pop(chance.randrange(3))
            others = [process for machine in machines for process in machine]
            old_ids = [process.id for process in old]
            state = start_copies(with_nodes(state, *others))
            if chance.random() < 0.3:
                state = allocate_delayed(state, old_ids, ["uuid-t"])
            name = old[0].id if chance.random() < 0.8 else f"new{turn}"
            new = [node(name, incarnation=turn)]
            for number in range(1, max(len(old), chance.randint(1, 3))):
                further = node(f"{name}/{number}", incarnation=turn)
                new.append(msgspec.structs.replace(further, attributes={MACHINE_ATTRIBUTE: name}))
            machines.append(new)
            states = []
            for count in range(len(new)):
                state = with_nodes(state, *others, *new[: count + 1])
                states.append(state)
            states.append(state := start_copies(state))
            if name != old[0].id:
                states.append(state := allocate_delayed(state, old_ids, ["uuid-t"]))
            states.append(state := start_copies(state))
            recovered = states[observe(new[0], *states).index(True)]
            for shard in recovered.tables["uuid-t"].routing:
                assert sum(copy.state == "started" for copy in shard.copies) >= 2, seed
            voters = Coordination(committed_config=tuple(machine[0].id for machine in machines))
            state = msgspec.structs.replace(state, coordination=voters)
