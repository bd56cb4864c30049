"""Tests a simulated cluster of coordinators in specific situations. Random faults are covered in tests/simulation."""

from __future__ import annotations

from cratepy.cluster.coordination.coordination_state import choose_voting_config
from cratepy.cluster.coordination.leadership import STARTED_SHARDS_GATHER_S
from cratepy.cluster.coordination.messages import (
    Connected,
    Disconnected,
    HealthChanged,
    JoinRequest,
    LeaderCheck,
    LeaderCheckAnswer,
    Received,
    Send,
    StepDown,
)
from cratepy.model.cluster.commands import Command, CreateTable, ShardsStarted, StartedCopy
from cratepy.model.cluster.state import ClusterState
from tests.cluster.states import definition
from tests.simulation.cluster import SimulatedCluster


def _formed(seed: int, nodes: int) -> SimulatedCluster:
    return SimulatedCluster(seed=seed, nodes=nodes).formed()


def _isolate(cluster: SimulatedCluster, node_id: str) -> None:
    cluster.network.separate([node_id], cluster.ids)


def test_a_dead_master_is_replaced_within_half_a_second_when_its_connections_break() -> None:
    """Time is simulated. One message in a hundred takes two seconds, which costs another attempt."""
    slow = 0
    for seed in range(40):
        cluster = _formed(seed, 3)
        old = cluster.leaders[0]
        cluster.crash(old, is_noticed=True)
        cluster.run_for(0.5)
        slow += not cluster.leaders
        cluster.run_for(0.5)
        assert len(cluster.leaders) == 1, seed
        assert old not in cluster.accepted(cluster.leaders[0]).nodes
    assert slow <= 4


def test_a_split_vote_is_retried_before_the_attempt_times_out() -> None:
    """With simulated disks that take 40 ms, all elections end within 0.4 s.

    Without the early retry, 8 of 120 took 0.6 s or more.
    """
    for seed in range(60):
        cluster = _formed(seed, 3)
        for node_id in cluster.ids:
            cluster.write_s[node_id] = 0.04
        cluster.crash(cluster.leaders[0], is_noticed=True)
        cluster.run_for(0.4)
        assert len(cluster.leaders) == 1, seed


def test_thirty_nodes_elect_a_master_though_messages_take_a_tenth_of_a_second() -> None:
    """A voter waits before it stands for election.

    Otherwise some node would start in every round trip and no master would last.
    """
    for seed in range(5):
        cluster = SimulatedCluster(seed=seed, nodes=30)
        cluster.network.delay_s = (0.01, 0.1)
        cluster.network.straggler_chance = 0
        for node_id in cluster.ids:
            cluster.start(node_id, bootstrap=cluster.voters)
        cluster.run_for(8)
        (leader,) = cluster.leaders
        assert len(cluster.accepted(leader).nodes) == 30, seed


def test_a_node_that_is_about_to_be_removed_fails_its_leader_check() -> None:
    """Its connection broke during a publication and was restored. Its lease must not be renewed."""
    cluster = _formed(0, 3)
    (leader,) = cluster.leaders
    follower = next(node_id for node_id in cluster.ids if node_id != leader)
    core = cluster.processes[leader].core

    def is_member() -> bool:
        effects = core.step(Received(follower, LeaderCheck(core.coordination_state.term)), cluster.now)
        (answer,) = (e.message for e in effects if isinstance(e, Send) and isinstance(e.message, LeaderCheckAnswer))
        return answer.is_ok

    assert is_member()
    _isolate(cluster, leader)
    cluster.submit(leader)
    cluster.run_for(0.1)
    cluster.post(leader, Disconnected(follower))
    cluster.post(leader, Connected(follower))
    assert follower in core.coordination_state.accepted.nodes
    assert not is_member()


def test_a_silent_master_is_replaced_within_five_seconds() -> None:
    cluster = _formed(3, 3)
    old = cluster.leaders[0]
    _isolate(cluster, old)
    cluster.run_for(5)
    new = [n for n in cluster.leaders if n != old]
    assert len(new) == 1
    ticket = cluster.submit(new[0])
    cluster.run_for(1)
    assert cluster.answers[ticket] == "ok"


def test_a_master_without_its_majority_acknowledges_nothing() -> None:
    cluster = _formed(4, 3)
    old = cluster.leaders[0]
    _isolate(cluster, old)
    ticket = cluster.submit(old)
    cluster.run_for(10)
    assert cluster.answers[ticket] == "unknown"
    assert old not in cluster.leaders


def test_a_silent_follower_delays_one_publication_by_the_grace_period_only() -> None:
    cluster = _formed(5, 3)
    leader = cluster.leaders[0]
    silent = next(n for n in cluster.ids if n != leader)
    _isolate(cluster, silent)
    first = cluster.submit(leader)
    cluster.run_for(cluster.settings.apply_grace_s + 0.1)
    assert cluster.answers[first] == "ok"
    second = cluster.submit(leader)
    cluster.run_for(0.1)
    assert cluster.answers[second] == "ok"
    cluster.run_for(5)
    assert silent not in cluster.accepted(leader).nodes


def test_a_follower_with_a_slow_disk_learns_late_that_its_state_is_committed() -> None:
    for seed in range(20):
        cluster = _formed(seed, 3)
        leader = cluster.leaders[0]
        slow = next(n for n in cluster.ids if n != leader)
        cluster.write_s[slow] = 2.0
        ticket = cluster.submit(leader)
        cluster.run_for(4)
        assert cluster.answers[ticket] == "ok"
        assert cluster.checker.applied[slow] == cluster.checker.applied[leader], seed


def test_a_cluster_that_was_never_bootstrapped_elects_no_master() -> None:
    cluster = SimulatedCluster(seed=6, nodes=3)
    for node_id in cluster.ids:
        cluster.start(node_id)
    cluster.run_for(30)
    assert cluster.leaders == []
    assert cluster.elections == 0


def test_two_of_three_voters_keep_a_configuration_of_three() -> None:
    cluster = _formed(7, 3)
    gone = next(n for n in cluster.ids if n not in cluster.leaders)
    cluster.crash(gone, is_noticed=True)
    cluster.run_for(2)
    state: ClusterState = cluster.accepted(cluster.leaders[0])
    assert sorted(state.nodes) == [n for n in cluster.ids if n != gone]
    assert state.coordination.committed_config == tuple(cluster.ids)


def test_one_of_three_is_no_majority() -> None:
    cluster = _formed(8, 3)
    alone = cluster.ids[0]
    for node_id in cluster.ids[1:]:
        cluster.crash(node_id, is_noticed=True)
    ticket = cluster.submit(alone)
    cluster.run_for(10)
    assert cluster.leaders == []
    assert cluster.answers[ticket] in ("refused", "unknown")


def test_five_nodes_of_which_two_left_shrink_to_three_voters() -> None:
    cluster = _formed(9, 5)
    gone = [n for n in cluster.ids if n not in cluster.leaders][:2]
    for node_id in gone:
        cluster.crash(node_id, is_noticed=True)
        cluster.run_for(2)
    config = cluster.accepted(cluster.leaders[0]).coordination.committed_config
    assert len(config) == 3
    assert not set(config) & set(gone)


def test_a_master_asked_to_step_down_hands_over_within_a_tenth_of_a_second() -> None:
    for seed in range(20):
        cluster = _formed(seed, 3)
        old = cluster.leaders[0]
        heir = next(n for n in reversed(cluster.ids) if n != old)
        cluster.post(old, StepDown(heir if seed % 2 else None))
        cluster.run_for(0.1)
        if seed % 2:
            assert cluster.leaders == [heir] or not cluster.leaders, seed
        cluster.run_for(1)
        assert len(cluster.leaders) == 1
        assert cluster.leaders != [old] or seed == 0
        assert sorted(cluster.accepted(cluster.leaders[0]).nodes) == cluster.ids


def test_a_non_voting_node_can_become_master_and_then_becomes_a_voter() -> None:
    """Three of four nodes are voters. The fourth, as successor, must not step down as soon as it has won."""
    for seed in range(10):
        cluster = _formed(seed, 4)
        cluster.run_for(3)
        old = cluster.leaders[0]
        config = cluster.accepted(old).coordination.committed_config
        heir = next(n for n in cluster.ids if n not in config)
        cluster.post(old, StepDown(heir))
        cluster.run_for(1)
        assert cluster.leaders == [heir], seed
        assert heir in cluster.accepted(heir).coordination.committed_config
        ticket = cluster.submit(heir)
        cluster.run_for(1)
        assert cluster.answers[ticket] == "ok"


def test_stepping_down_answers_every_pending_command() -> None:
    cluster = _formed(1, 3)
    leader = cluster.leaders[0]
    first = cluster.submit(leader)
    cluster.post(leader, StepDown())
    second = cluster.submit(leader)
    cluster.run_for(3)
    assert cluster.answers[first] == "ok"
    assert cluster.answers[second] == "refused"


def test_a_lone_master_that_steps_down_is_elected_again() -> None:
    cluster = _formed(2, 1)
    cluster.post("n0", StepDown())
    cluster.run_for(2)
    assert cluster.leaders == ["n0"]


def test_a_master_with_a_failing_disk_hands_over_and_stays_out_until_it_recovers() -> None:
    cluster = _formed(3, 3)
    sick = cluster.leaders[0]
    cluster.post(sick, HealthChanged("the disk is slow"))
    cluster.run_for(5)
    assert len(cluster.leaders) == 1
    assert cluster.leaders != [sick]
    assert sick not in cluster.accepted(cluster.leaders[0]).nodes
    cluster.post(sick, HealthChanged(None))
    cluster.run_for(3)
    assert sorted(cluster.accepted(cluster.leaders[0]).nodes) == cluster.ids


def test_a_node_that_cannot_hear_the_master_does_not_join_during_its_removal() -> None:
    cluster = _formed(3, 3)
    (master,) = cluster.leaders
    before = cluster.accepted(master)
    deaf = next(node for node in before.nodes.values() if node.id != master)
    _isolate(cluster, deaf.id)
    for node_id in cluster.ids:
        cluster.write_s[node_id] = 0.1
    for _ in range(1000):
        cluster.run_for(0.01)
        if deaf.id not in cluster.accepted(master).nodes:
            break
    cluster.post(master, Received(deaf.id, JoinRequest(before.coordination.term, deaf, "")))
    cluster.run_for(1)
    assert deaf.id not in cluster.accepted(master).nodes


def test_no_master_is_elected_while_every_disk_is_unhealthy() -> None:
    cluster = _formed(4, 3)
    for node_id in cluster.ids:
        cluster.post(node_id, HealthChanged("no space"))
    cluster.run_for(5)
    assert cluster.leaders == []
    for node_id in cluster.ids:
        cluster.post(node_id, HealthChanged(None))
    cluster.run_for(5)
    assert len(cluster.leaders) == 1


def test_a_retired_master_leaves_the_configuration_and_hands_over() -> None:
    cluster = _formed(5, 5)
    old = cluster.leaders[0]
    cluster.retire(old)
    cluster.run_for(3)
    assert len(cluster.leaders) == 1
    assert cluster.leaders != [old]
    state = cluster.accepted(cluster.leaders[0])
    assert old not in state.coordination.committed_config
    assert len(state.coordination.committed_config) == 3


def test_a_configuration_without_the_master_is_committed_before_it_hands_over() -> None:
    """The only voter is retired in favour of a node that has not yet accepted the change when the master restarts."""
    cluster = _formed(6, 3)
    old = cluster.leaders[0]
    cluster.retire(*(n for n in cluster.ids if n != old))
    cluster.run_for(2)
    assert cluster.accepted(old).coordination.committed_config == (old,)
    cluster.network.separate([old], cluster.ids)
    cluster.retire(old)
    cluster.run_for(0.1)
    cluster.crash(old, is_noticed=True)
    cluster.heal()
    cluster.run_for(10)
    assert len(cluster.leaders) == 1


def test_without_shrinking_the_configuration_keeps_its_size() -> None:
    assert choose_voting_config(live="abc", master_id="a", current=tuple("abcde"), may_shrink=False) == tuple("abcde")
    assert choose_voting_config(live="abf", master_id="a", current=tuple("abc"), may_shrink=False) == tuple("abf")
    assert choose_voting_config(live="abcde", master_id="a", current=tuple("abc"), may_shrink=False) == tuple("abcde")


def test_retired_nodes_leave_the_voting_configuration_and_a_quorum_remains() -> None:
    assert choose_voting_config(live="abc", master_id="a", current=tuple("abc"), retired="c") == tuple("ab")
    assert choose_voting_config(live="abcd", master_id="a", current=tuple("abc"), retired="c") == tuple("abd")


def _ask(cluster: SimulatedCluster, command: Command) -> None:
    cluster.command(cluster.leaders[0], command)


def _created(seed: int) -> tuple[SimulatedCluster, list[StartedCopy]]:
    """Return a three-node cluster with four initializing shards, and the reports that would start them."""
    cluster = _formed(seed, 3)
    leader = cluster.leaders[0]
    _ask(cluster, CreateTable(definition=definition(shards=4)))
    cluster.run_for(1)
    routing = cluster.accepted(leader).tables["uuid-t"].routing
    assert {shard.copies[0].state for shard in routing} == {"initializing"}
    return cluster, [
        StartedCopy(
            table_uuid="uuid-t",
            shard=shard.shard,
            allocation_id=shard.copies[0].allocation_id,
            primary_term=shard.primary_term,
        )
        for shard in routing
    ]


def _is_started(cluster: SimulatedCluster) -> list[bool]:
    return [shard.primary is not None for shard in cluster.accepted(cluster.leaders[0]).tables["uuid-t"].routing]


def test_the_shards_of_a_new_table_that_start_together_are_one_publication() -> None:
    cluster, copies = _created(11)
    version = cluster.accepted(cluster.leaders[0]).version
    for copy in copies:
        assert not any(_is_started(cluster))
        _ask(cluster, ShardsStarted((copy,)))
    cluster.run_for(1)
    assert all(_is_started(cluster))
    assert cluster.accepted(cluster.leaders[0]).version == version + 1


def test_a_started_shard_waits_for_the_others_of_its_table_for_milliseconds_only() -> None:
    cluster, copies = _created(12)
    _ask(cluster, ShardsStarted(tuple(copies[:1])))
    cluster.run_for(STARTED_SHARDS_GATHER_S / 2)
    assert not any(_is_started(cluster))
    cluster.run_for(STARTED_SHARDS_GATHER_S)
    assert _is_started(cluster) == [True, False, False, False]


def test_another_command_publishes_waiting_started_shards_immediately() -> None:
    cluster, copies = _created(13)
    _ask(cluster, ShardsStarted(tuple(copies[:1])))
    _ask(cluster, CreateTable(definition=definition("other")))
    cluster.run_for(STARTED_SHARDS_GATHER_S / 2)
    assert _is_started(cluster) == [True, False, False, False]
