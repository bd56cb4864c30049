"""Tests primary promotion, the in-sync set and replica placement, including random histories checked against
invariants.
"""

from __future__ import annotations

import random

import pytest

from cratepy.cluster.allocation.allocation import change_nodes
from cratepy.cluster.metadata.commands import apply
from cratepy.errors import VersionConflict
from cratepy.model.cluster.commands import (
    AllocateDelayed,
    AlterTableSettings,
    CopyMove,
    MoveCopies,
    ShardFailed,
)
from cratepy.model.cluster.state import ClusterState, ShardRouting
from tests import effort
from tests.cluster.allocation.routings import (
    UUID,
    complete_recovery,
    routing_of,
    start_initializing,
    table,
    with_stale_copy,
)
from tests.cluster.states import THREE, definition, next_version, node, with_nodes


def test_replicas_are_assigned_to_other_nodes_once_the_primary_has_started() -> None:
    state = table(THREE, "2")
    assert [copy.state for copy in routing_of(state).copies] == ["initializing", "unassigned", "unassigned"]
    state = complete_recovery("2")
    assert {copy.state for copy in routing_of(state).copies} == {"started"}
    assert {copy.node_id for copy in routing_of(state).copies} == {"a", "b", "c"}
    assert set(routing_of(state).in_sync) == {copy.allocation_id for copy in routing_of(state).copies}


@pytest.mark.parametrize(("replicas", "copies"), [("0", 1), ("0-1", 2), ("0-all", 3), ("1", 2), ("5", 6)])
def test_a_shard_has_as_many_copies_as_the_table_requests(replicas: str, copies: int) -> None:
    routing = routing_of(complete_recovery(replicas))
    assert len(routing.copies) == copies
    assert sum(copy.state == "started" for copy in routing.copies) == min(copies, 3)


def test_an_in_sync_replica_is_promoted_and_the_old_primary_is_waited_for() -> None:
    before = complete_recovery("1")
    first, second = routing_of(before).copies
    state = with_nodes(before, *(node(n) for n in "abc" if n != first.node_id))
    primary, replica = routing_of(state).copies
    assert (primary.allocation_id, primary.state, primary.is_primary) == (second.allocation_id, "started", True)
    assert routing_of(state).primary_term == routing_of(before).primary_term + 1
    assert (replica.allocation_id, replica.state, replica.last_node_id) == (
        first.allocation_id,
        "unassigned",
        first.node_id,
    )
    assert first.node_id is not None
    back = with_nodes(state, *(node(n, incarnation=2 if n == first.node_id else 1) for n in "abc"))
    assert routing_of(back).copies[1].allocation_id == first.allocation_id, "it comes back with its data"
    elsewhere = next_version(apply(state, AllocateDelayed((first.node_id,))))
    assert routing_of(elsewhere).copies[1].allocation_id != first.allocation_id
    assert routing_of(elsewhere).copies[1].state == "initializing"


def test_a_replica_that_is_not_in_sync_is_never_promoted() -> None:
    state = start_initializing(table(THREE, "1"), routing_of(table(THREE, "1")).copies[0])
    state = next_version(change_nodes(state, state.nodes))
    primary, replica = routing_of(state).copies
    assert replica.state == "initializing"
    state = with_nodes(state, *(node(n) for n in "abc" if n != primary.node_id))
    assert routing_of(state).copies[0].allocation_id == primary.allocation_id
    assert routing_of(state).primary is None


def test_a_recovering_in_sync_copy_is_promoted_if_the_primary_is_lost() -> None:
    state = complete_recovery("1")
    primary, replica = routing_of(state).copies
    state = with_nodes(state, *(node(n, incarnation=2 if n == replica.node_id else 1) for n in "abc"))
    assert [copy.state for copy in routing_of(state).copies] == ["started", "initializing"]
    state = with_nodes(
        state, *(node(n, incarnation=2 if n == replica.node_id else 1) for n in "abc" if n != primary.node_id)
    )
    leader = routing_of(state).copies[0]
    assert (leader.allocation_id, leader.node_id, leader.state) == (
        replica.allocation_id,
        replica.node_id,
        "initializing",
    )
    assert routing_of(state).primary_term == 2


def test_only_the_current_primary_may_mark_a_copy_stale() -> None:
    state = complete_recovery("1")
    replica = routing_of(state).copies[1]
    for changes in ({"primary_term": 0}, {"primary_allocation_id": "another"}):
        with pytest.raises(VersionConflict):
            apply(state, with_stale_copy(state, replica, **changes))
    after = next_version(apply(state, with_stale_copy(state, replica)))
    assert routing_of(after).in_sync == (routing_of(state).copies[0].allocation_id,)
    assert apply(after, with_stale_copy(after, replica)).tables[UUID].routing[0].in_sync == routing_of(after).in_sync


def test_a_stale_copy_is_never_promoted() -> None:
    state = complete_recovery("1")
    primary, replica = routing_of(state).copies
    state = next_version(apply(state, with_stale_copy(state, replica)))
    state = with_nodes(state, *(node(n) for n in "abc" if n != primary.node_id))
    assert routing_of(state).primary is None
    assert routing_of(state).in_sync == (primary.allocation_id,)


def test_the_number_of_replicas_changes_with_the_setting() -> None:
    state = complete_recovery("2")
    names = [copy.allocation_id for copy in routing_of(state).copies]
    for replicas, count in (("0", 1), ("1", 2)):
        command = AlterTableSettings(name=state.tables[UUID].definition.name, settings={"number_of_replicas": replicas})
        state = next_version(apply(state, command))
        assert len(routing_of(state).copies) == count
    assert routing_of(state).copies[0].allocation_id == names[0]
    assert routing_of(state).copies[1].allocation_id not in names, "one that was dropped has missed writes"


def _step(state: ClusterState, chance: random.Random) -> ClusterState:
    routing = routing_of(state)
    copy = chance.choice(routing.copies)
    match chance.randrange(8):
        case 0 | 1 | 2:
            return start_initializing(state, copy)
        case 3:
            gone = chance.choice("abcd")
            here = [one for one in state.nodes.values() if one.id != gone]
            return with_nodes(state, *here)
        case 4 | 5:
            back = chance.choice("abcd")
            here = [one for one in state.nodes.values() if one.id != back]
            return with_nodes(state, *here, node(back, incarnation=chance.randrange(10**9)))
        case 6 if not copy.is_primary and copy.allocation_id and routing.copies[0].state == "started":
            return next_version(apply(state, with_stale_copy(state, copy)))
        case 7 if copy.node_id is not None:
            failed = ShardFailed(
                table_uuid=UUID,
                shard=0,
                allocation_id=copy.allocation_id,
                primary_term=routing.primary_term,
                reason="disk",
            )
            return next_version(apply(state, failed))
    return next_version(apply(state, AllocateDelayed((chance.choice("abcd"),))))


def _check(before: ShardRouting, after: ShardRouting) -> None:
    nodes = [copy.node_id for copy in after.copies if copy.node_id is not None]
    assert len(set(nodes)) == len(nodes), "two copies on one node"
    names = [copy.allocation_id for copy in after.copies if copy.allocation_id]
    assert len(set(names)) == len(names), "two copies of one name"
    assert [copy.is_primary for copy in after.copies] == [True] + [False] * (len(after.copies) - 1)
    primary = after.copies[0]
    assert after.in_sync or not before.in_sync, "nobody has the data any more"
    if after.in_sync and primary.node_id is not None:
        assert primary.allocation_id in after.in_sync, "an incomplete primary"
    old = before.copies[0]
    if primary.node_id is not None and (primary.allocation_id, primary.node_id) != (old.allocation_id, old.node_id):
        assert after.primary_term > before.primary_term, "a new primary under an old term"
    for name in set(after.in_sync) - set(before.in_sync):
        assert next(copy for copy in after.copies if copy.allocation_id == name).state == "started"


@pytest.mark.parametrize("replicas", ["0", "1", "2", "0-all"])
def test_only_in_sync_copies_become_primary_in_random_histories(replicas: str) -> None:
    # With the first seed, the only in-sync copy is on the disk of a node that has been given a new replica.
    for seed in (93291524, *effort.seeds(short=60, long=180)):
        chance = random.Random(f"{replicas}/{seed}")
        state = table(with_nodes(THREE, *(node(n) for n in "abcd")), replicas)
        for _ in range(80):
            before = routing_of(state)
            state = _step(state, chance)
            _check(before, routing_of(state))


def test_copies_created_within_one_state_version_have_unique_allocation_ids() -> None:
    """The master applies a batch of commands under one version.

    If two copies shared an id, an empty one would count as in sync.
    """
    start = complete_recovery("1", with_nodes(THREE, *(node(n) for n in "abcde")))
    for seed in effort.seeds(short=200, long=600):
        chance, state = random.Random(seed), start
        for _ in range(8):
            before = routing_of(state)
            moved = chance.choice(before.copies).allocation_id
            move = CopyMove(table_uuid=UUID, shard=0, allocation_id=moved, node_id=chance.choice("abcde"))
            replicas = {"number_of_replicas": chance.choice("123")}
            commands = [MoveCopies((move,)), AlterTableSettings(name=definition().name, settings=replicas)]
            state = apply(state, chance.choice(commands))
            _check(before, routing_of(state))


def test_a_copy_that_failed_as_primary_is_rebuilt_once_another_primary_has_started() -> None:
    state = complete_recovery("1")
    first, damaged = routing_of(state).copies
    state = with_nodes(state, *(node(n) for n in "abc" if n != first.node_id))
    while routing_of(state).copies[0].node_id is not None:
        term, name = routing_of(state).primary_term, damaged.allocation_id
        failed = ShardFailed(table_uuid=UUID, shard=0, allocation_id=name, primary_term=term, reason="no files")
        state = next_version(apply(state, failed))
    state = with_nodes(state, *(node(n) for n in "abc"))
    _, replica = routing_of(start_initializing(state, first)).copies
    assert replica.state == "initializing"
    assert replica.allocation_id != damaged.allocation_id
