"""Tests the allocation of shard copies to machines that run several processes."""

from __future__ import annotations

import msgspec

from cratepy.cluster.allocation.balance import get_drain_status, next_moves
from cratepy.cluster.allocation.gateway import Gateway, GatewayOptions
from cratepy.cluster.metadata.commands import apply
from cratepy.execution.system.checks import cluster_checks, redundancy_checks
from cratepy.model.cluster.commands import MoveCopies
from cratepy.model.cluster.machines import MACHINE_ATTRIBUTE, SURPLUS_ATTRIBUTE, format_process_name, get_machine_id
from cratepy.model.cluster.state import ClusterState, NodeInfo
from cratepy.model.cluster.table_health import table_health
from tests.cluster.allocation.balancing import copies, finish_recoveries, with_replicas
from tests.cluster.states import created, next_version, node, with_nodes

replace = msgspec.structs.replace


def machine(name: str, processes: int, *, surplus: int = 0) -> list[NodeInfo]:
    further = [
        replace(
            node(format_process_name(name, number)),
            attributes={MACHINE_ATTRIBUTE: name} | ({SURPLUS_ATTRIBUTE: "true"} if number >= processes else {}),
        )
        for number in range(1, processes + surplus)
    ]
    return [node(name), *further]


def with_table(*nodes: NodeInfo) -> ClusterState:
    return finish_recoveries(created(with_nodes(ClusterState(), *nodes), shards=12))


def balance(state: ClusterState) -> ClusterState:
    for _ in range(100):
        state = finish_recoveries(state)
        if not (moves := next_moves(state)):
            return state
        state = next_version(apply(state, MoveCopies(tuple(moves))))
    raise AssertionError("the copies never stop moving")


def machines_of_shards(state: ClusterState) -> list[list[str]]:
    return [
        sorted(get_machine_id(state.nodes[copy.node_id]) for copy in routing.copies if copy.node_id)
        for routing in state.tables["uuid-t"].routing
    ]


def holders(state: ClusterState) -> set[str | None]:
    return {copy.node_id for copy in copies(state)}


def test_one_machine_keeps_no_replicas_and_is_as_healthy_as_one_node() -> None:
    state = with_table(*machine("a", 3))
    assert machines_of_shards(state) == [["a"]] * 12
    assert holders(state) == {"a", "a/1", "a/2"}
    assert table_health(state, "uuid-t").color == "GREEN"
    checks = {check.id: check.passed for check in (*cluster_checks(state), *redundancy_checks(state, state, ()))}
    assert checks[103]
    assert checks[107]
    state = with_replicas(state, "t", 1)
    assert machines_of_shards(state) == [["a"]] * 12
    assert table_health(state, "uuid-t").color == "YELLOW"


def test_copies_stay_on_different_machines_even_if_that_is_uneven() -> None:
    state = balance(with_table(*machine("a", 4), *machine("b", 1)))
    assert machines_of_shards(state) == [["a", "b"]] * 12
    assert len(holders(state)) == 5


def test_copies_that_an_earlier_master_put_on_one_machine_move_apart() -> None:
    nodes = [*machine("a", 2), *machine("b", 2)]
    state = with_table(*(replace(one, attributes={}) for one in nodes))
    state = replace(state, nodes={one.id: one for one in nodes})
    assert ["a", "a"] in machines_of_shards(state)
    assert machines_of_shards(balance(state)) == [["a", "b"]] * 12


def test_surplus_processes_hand_over_replicas_too() -> None:
    state = with_table(*machine("a", 3), *machine("b", 2))
    state = balance(with_nodes(state, *machine("a", 1, surplus=2), *machine("b", 2)))
    assert holders(state) == {"a", "b", "b/1"}
    assert machines_of_shards(state) == [["a", "b"]] * 12


def test_a_filter_that_names_a_machine_applies_to_all_its_processes() -> None:
    state = with_table(*machine("a", 2), *machine("b", 2), *machine("c", 1))
    state = replace(state, settings_transient={"cluster.routing.allocation.exclude._name": "a,b/1"})
    assert holders(balance(state)) == {"b", "c"}


def test_no_copy_moves_to_another_process_on_a_full_disk() -> None:
    assert next_moves(replace(with_table(*machine("a", 2)), full_disks={"a": "high"})) == []


def test_the_processes_of_a_decommissioned_machine_cannot_take_its_shards() -> None:
    assert len(get_drain_status(with_table(*machine("a", 2)), "a", "a/1").stuck) == 12


def test_the_gateway_counts_machines() -> None:
    gateway = Gateway(GatewayOptions(expected_data_nodes=2))
    assert not gateway.is_open(machine("a", 2), 0)
    assert gateway.is_open([*machine("a", 2), *machine("b", 1)], 0)
