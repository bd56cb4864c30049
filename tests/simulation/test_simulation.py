"""Runs the coordination simulations at a size that fits a test run. ``make sim`` does far more."""

from __future__ import annotations

import itertools

import pytest

from cratepy.cluster.coordination.coordination_state import is_quorum
from cratepy.cluster.coordination.messages import StepDown
from cratepy.cluster.coordination.settings import CoordinationSettings
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.cluster.commands import CreateTable
from cratepy.types.data_types import INTEGER
from tests import effort
from tests.simulation.cluster import SimulatedCluster
from tests.simulation.kernel import KernelExplorer
from tests.simulation.runs import explore_cluster, explore_kernel, explore_trio, find_mutants


@pytest.mark.parametrize("voters", range(1, 10))
def test_of_every_split_in_two_at_most_one_side_is_a_quorum(voters: int) -> None:
    config = tuple(f"n{number}" for number in range(voters))
    for size in range(voters + 1):
        for side in itertools.combinations(config, size):
            rest = [node_id for node_id in config if node_id not in side]
            assert is_quorum(set(side), config) == (size >= voters // 2 + 1)
            assert not (is_quorum(set(side), config) and is_quorum(set(rest), config))


@pytest.mark.parametrize("voters", range(1, 10))
def test_no_split_has_two_masters_that_commit(voters: int) -> None:
    """For every size of split, both sides hold elections and publish, and only a side with a quorum commits."""
    for size in range(voters + 1):
        explorer = KernelExplorer(0)
        explorer.begin(voters)
        side, rest = explorer.ids[:size], explorer.ids[size:]
        winners = [group for group in (side, rest) if group and explorer.elect_and_commit(group)]
        assert len(winners) == (1 if max(size, voters - size) >= voters // 2 + 1 else 0)


def test_the_coordination_state_stays_safe_under_random_steps() -> None:
    seeds = effort.choose(short=250, long=1_000)
    tally = explore_kernel(seeds)
    assert tally.failures == []
    assert tally.passed == seeds


def test_clusters_stay_safe_under_every_fault_and_make_progress_when_healed() -> None:
    tally = explore_cluster(effort.choose(short=8, long=200))
    assert tally.failures == []


def test_the_driver_on_trio_keeps_the_invariants_too() -> None:
    tally = explore_trio(effort.choose(short=2, long=8))
    assert tally.failures == []


def test_every_mutant_is_found() -> None:
    tally = find_mutants()
    assert tally.failures == []
    assert tally.passed >= 18


def test_a_lagging_node_gets_no_new_shards_until_it_has_caught_up() -> None:
    cluster = SimulatedCluster(seed=1, nodes=3, settings=CoordinationSettings()).formed()
    cluster.network.straggler_chance = 0.0
    leader = cluster.leaders[0]
    silent = next(node_id for node_id in cluster.accepted(leader).nodes if node_id != leader)

    def nodes_of_new_table(name: str) -> set[str | None]:
        table = TableDefinition(
            name=RelationName("doc", name),
            uuid=name,
            oid=0,
            columns=(ColumnDefinition(oid=0, name="a", type=INTEGER),),
            shards=6,
        )
        ticket = cluster.command(leader, CreateTable(definition=table))
        for _ in range(1_000):
            if ticket in cluster.answers:
                break
            cluster.run_for(0.01)
        return {copy.node_id for routing in cluster.accepted(leader).tables[name].routing for copy in routing.copies}

    cluster.pause(silent)
    assert silent in nodes_of_new_table("before it is noticed")
    assert silent in cluster.accepted(leader).nodes
    assert silent not in nodes_of_new_table("noticed")
    assert silent in cluster.accepted(leader).nodes
    cluster.resume(silent)
    cluster.run_for(5)
    assert silent in cluster.accepted(leader).nodes
    assert silent in nodes_of_new_table("back")


def test_a_master_that_steps_down_gives_its_successor_time_to_win() -> None:
    """Its own next election may be due within a millisecond, just after all nodes have voted for the successor."""
    for seed in range(100):
        cluster = SimulatedCluster(seed=seed, nodes=4, settings=CoordinationSettings()).formed()
        cluster.network.straggler_chance = 0.0
        cluster.network.delay_s = (0.005, 0.02)
        cluster.run_for(1)
        (old,) = cluster.leaders
        cluster.post(old, StepDown())
        cluster.run_for(3)
        assert cluster.leaders != [old], seed
