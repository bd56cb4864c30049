"""Injects random faults into a simulated cluster.

Each fault is a function of the cluster and a random stream. Some undo themselves after a while; the others last until a
later draw heals everything. There are faults of the network (two-way and one-way partitions, a bridge, a ring of
majorities, loss, delay, duplication, reset), of processes (noticed and unnoticed crashes, a crash at a write, a crash
of all nodes, pause, clean stop) and of machines (slow disk, clock drift).
"""

from __future__ import annotations

import random
from collections.abc import Callable, Generator

from cratepy.cluster.coordination.messages import HealthChanged, StepDown
from tests.simulation.cluster import SimulatedCluster

Fault = Callable[[SimulatedCluster, random.Random], None]


def cut_in_two(cluster: SimulatedCluster, chance: random.Random) -> None:
    side = chance.sample(cluster.ids, chance.randrange(1, len(cluster.ids)))
    cluster.network.separate(side, [n for n in cluster.ids if n not in side])


def deaf_node(cluster: SimulatedCluster, chance: random.Random) -> None:
    """Cut one node off from a random subset of the others, in one direction."""
    one = chance.choice(cluster.ids)
    some = [n for n in cluster.ids if chance.random() < 0.7]
    if chance.random() < 0.5:
        cluster.network.cut([one], some)
    else:
        cluster.network.cut(some, [one])


def isolated_master(cluster: SimulatedCluster, chance: random.Random) -> None:
    for leader in cluster.leaders:
        cluster.network.separate([leader], cluster.ids)


def bridge(cluster: SimulatedCluster, chance: random.Random) -> None:
    """Split the cluster into two halves that can both still reach one node."""
    middle = chance.choice(cluster.ids)
    rest = [n for n in cluster.ids if n != middle]
    half = rest[: len(rest) // 2]
    cluster.network.separate(half, [n for n in rest if n not in half])


def ring_of_majorities(cluster: SimulatedCluster, chance: random.Random) -> None:
    """Partition the cluster so that every node reaches a majority, and no two reach the same one."""
    ring = chance.sample(cluster.ids, len(cluster.ids))
    reach = len(ring) // 2 // 2 + 1
    for place, node_id in enumerate(ring):
        near = {ring[(place + step) % len(ring)] for step in range(-reach, reach + 1)}
        cluster.network.separate([node_id], [n for n in ring if n not in near])


def bad_network(cluster: SimulatedCluster, chance: random.Random) -> None:
    network = cluster.network
    network.loss, network.repeat = chance.choice([0, 0.02, 0.2]), chance.choice([0, 0.05])
    network.delay_s = chance.choice([(0.0005, 0.003), (0.001, 0.01), (0.01, 0.3), (0.1, 1.5)])


def broken_connection(cluster: SimulatedCluster, chance: random.Random) -> None:
    one, other = chance.sample(cluster.ids, 2)
    cluster.reset_connection(one, other)


def crash(cluster: SimulatedCluster, chance: random.Random) -> None:
    node_id = chance.choice(cluster.ids)
    cluster.crash(node_id, is_noticed=chance.random() < 0.7)
    cluster.loop.schedule(chance.uniform(0, 4), cluster.start, node_id)


def crash_of_the_master(cluster: SimulatedCluster, chance: random.Random) -> None:
    for node_id in cluster.leaders:
        cluster.crash(node_id, is_noticed=chance.random() < 0.7)
        cluster.loop.schedule(chance.uniform(0, 4), cluster.start, node_id)


def crash_at_a_write(cluster: SimulatedCluster, chance: random.Random) -> None:
    node_id = chance.choice([*cluster.leaders, *cluster.ids])
    cluster.crash_at_write[node_id] = chance.choice(["before", "within", "after"])
    cluster.loop.schedule(chance.uniform(3, 6), cluster.start, node_id)


def election_among_the_dying(cluster: SimulatedCluster, chance: random.Random) -> None:
    """Crash the master, and let some voters crash while they persist their vote for the next one."""
    for node_id in cluster.ids:
        if chance.random() < 0.5:
            cluster.crash_at_write[node_id] = chance.choice(["before", "within", "after"])
            cluster.loop.schedule(chance.uniform(0.2, 1), cluster.start, node_id)
    for node_id in cluster.leaders:
        cluster.crash(node_id, is_noticed=True)
        cluster.loop.schedule(chance.uniform(0.1, 1), cluster.start, node_id)


def crash_of_all(cluster: SimulatedCluster, chance: random.Random) -> None:
    for node_id in cluster.ids:
        cluster.crash(node_id, is_noticed=True)
        cluster.loop.schedule(chance.uniform(0, 2), cluster.start, node_id)


def clean_stop(cluster: SimulatedCluster, chance: random.Random) -> None:
    node_id = chance.choice([*cluster.leaders, *cluster.ids])
    cluster.stop(node_id)
    cluster.loop.schedule(chance.uniform(0.1, 4), cluster.start, node_id)


def pause(cluster: SimulatedCluster, chance: random.Random) -> None:
    node_id = chance.choice([*cluster.leaders, *cluster.ids])
    cluster.pause(node_id)
    cluster.loop.schedule(chance.uniform(0.5, 8), cluster.resume, node_id)


def slow_disk(cluster: SimulatedCluster, chance: random.Random) -> None:
    cluster.write_s[chance.choice(cluster.ids)] = chance.choice([0.2, 1.0, 4.0])


def bad_disk(cluster: SimulatedCluster, chance: random.Random) -> None:
    """Make a node's disk unhealthy for a while. The node must not be master then, and need not be a member."""
    node_id = chance.choice([*cluster.leaders, *cluster.ids])
    cluster.post(node_id, HealthChanged("the disk is slow"))
    cluster.loop.schedule(chance.uniform(0.5, 10), cluster.post, node_id, HealthChanged(None))


def step_down(cluster: SimulatedCluster, chance: random.Random) -> None:
    for leader in cluster.leaders:
        cluster.post(leader, StepDown(chance.choice([None, *cluster.ids])))


def retirement(cluster: SimulatedCluster, chance: random.Random) -> None:
    """Remove some nodes from the voting configuration for a while."""
    cluster.retire(*chance.sample(cluster.voters, chance.randrange(1, max(2, len(cluster.voters) // 2))))
    cluster.loop.schedule(chance.uniform(1, 10), cluster.retire)


def drifting_clock(cluster: SimulatedCluster, chance: random.Random) -> None:
    cluster.clock_rate[chance.choice(cluster.ids)] = chance.choice([0.5, 0.9, 1.1, 2.0])


def heal(cluster: SimulatedCluster, chance: random.Random) -> None:
    cluster.heal()


FAULTS: tuple[Fault, ...] = (
    cut_in_two,
    deaf_node,
    isolated_master,
    bridge,
    ring_of_majorities,
    bad_network,
    broken_connection,
    crash,
    crash_of_the_master,
    crash_at_a_write,
    election_among_the_dying,
    crash_of_all,
    clean_stop,
    pause,
    slow_disk,
    bad_disk,
    step_down,
    retirement,
    drifting_clock,
    heal,
    heal,
)


def faults_until(cluster: SimulatedCluster, end: float, *, every_s: float = 3.0) -> Generator[float]:
    """Inject a random fault every few seconds until ``end``. This is a script for the event loop."""
    chance = cluster.chance.stream("faults")
    while True:
        yield chance.expovariate(1 / every_s)
        if cluster.now >= end:
            return
        fault = chance.choice(FAULTS)
        cluster.checker.record_event(cluster.now, "all", f"fault: {fault.__name__}")
        fault(cluster, chance)


def clients_until(cluster: SimulatedCluster, end: float, name: str) -> Generator[float]:
    """Submit changes to random nodes until ``end``, waiting up to eight seconds for each reply and sometimes
    resubmitting.
    """
    chance = cluster.chance.stream(f"client {name}")
    while cluster.now < end:
        ticket = cluster.submit(chance.choice([*cluster.leaders, *cluster.ids]))
        for _ in range(80):
            if ticket in cluster.answers:
                break
            yield 0.1
        is_refused = cluster.answers.get(ticket) == "refused"
        for _ in range(0 if is_refused else chance.choice([0, 1, 3])):
            if cluster.answers.get(ticket) == "ok" or cluster.now >= end:
                break
            ticket = cluster.submit(chance.choice([*cluster.leaders, *cluster.ids]), again=ticket)
            yield chance.expovariate(1)
        yield chance.expovariate(1)
