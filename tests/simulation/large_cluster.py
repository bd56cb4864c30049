"""Simulates a very large cluster with the real coordination and allocation code, and reports what its changes cost.

``python -m tests.simulation.large_cluster [--nodes 200] [--shards 200000]``. The nodes are in three zones, and every
shard has one replica. The network and the disks are simulated, and no shard has rows. The columns are:

  waiting    simulated seconds of messages, writes and timers; computing takes no simulated time
  master     processor seconds of the master: commands, allocation, diffs and encoding; and its longest single step
  follower   processor seconds of one follower for decoding and applying the diffs
  sent       the encoded messages of all nodes, except the periodic checks
"""

from __future__ import annotations

import argparse
import hashlib
import itertools
import random
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

import msgspec

from cratepy.cluster.allocation.balance import next_moves
from cratepy.cluster.coordination import messages as m
from cratepy.cluster.coordination.coordinator import Coordinator, Mode
from cratepy.cluster.coordination.settings import CoordinationSettings
from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.packets import CompressedPublish, PublishDiff, compress_publication, decompress_publication
from cratepy.cluster.state.diff import diff, patch
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.cluster.commands import (
    AllocateDelayed,
    Command,
    CreatePartitions,
    CreateTable,
    NewPartition,
    ShardsStarted,
    StartedCopy,
)
from cratepy.model.cluster.state import ClusterState, Coordination, NodeInfo
from cratepy.shards.replication.delayed_allocation import find_awaited_nodes
from cratepy.types.data_types import INTEGER
from tests.named_limits import limits
from tests.simulation.loop import EventLoop

_ZONES: Final = 3
_SHARDS_PER_PARTITION: Final = 8
_PARTITIONS_PER_TABLE: Final = 1_000
#: The number of recovered replicas that a node reports in one command.
_COPIES_PER_REPORT: Final = 50
_MESSAGE_S: Final = (0.0005, 0.005)
_WRITE_S: Final = (0.001, 0.01)
_TIMEOUT_S: Final = 300.0
_CHECKS: Final = (m.LeaderCheck, m.LeaderCheckAnswer, m.FollowerCheck, m.FollowerCheckAnswer)
_decode: Final = msgspec.msgpack.Decoder(PublishDiff | CompressedPublish).decode


@dataclass(slots=True)
class Cost:
    """What one event cost the cluster; the module's docstring explains the fields."""

    name: str
    waiting_s: float = 0.0
    master_s: float = 0.0
    longest_step_s: float = 0.0
    follower_s: float = 0.0
    sent_bytes: int = 0
    publications: int = 0

    def __str__(self) -> str:
        return (
            f"{self.name:<38} waiting {self.waiting_s:5.2f} s   master {self.master_s:6.2f} s "
            f"(step {self.longest_step_s:5.2f})   follower {self.follower_s:5.2f} s   "
            f"sent {self.sent_bytes / limits.MIB:8.2f} MiB in {self.publications} states"
        )


class LargeCluster:
    """Coordinators that share their states in memory, and that connect as the transport and discovery would."""

    def __init__(self, state: ClusterState) -> None:
        self.loop = EventLoop()
        self.cost = Cost("")
        self._chance = random.Random(1)
        self._tickets = itertools.count()
        self._unanswered: set[int] = set()
        self._links: defaultdict[str, set[str]] = defaultdict(set)
        self._inboxes: defaultdict[str, deque[m.Event]] = defaultdict(deque)
        self._writing: set[str] = set()
        self._saved = dict.fromkeys(state.nodes, state)
        self._applied = dict.fromkeys(state.nodes, 0)
        self._packed: tuple[m.Publish, int] | None = None
        self.cores = {node.id: self._create_core(node, state) for node in state.nodes.values()}
        for node_id, core in self.cores.items():
            self._perform(node_id, deque(core.start()))
        for contact, other in itertools.product(list(self.cores)[: limits.DISCOVERY_CONTACTS], self.cores):
            self._connect(contact, other)

    def _create_core(self, node: NodeInfo, state: ClusterState) -> Coordinator:
        return Coordinator(
            me=node,
            term=state.coordination.term,
            accepted=state,
            settings=CoordinationSettings(),
            random=self._chance.random,
            new_id=str,
            untried_members=lambda: self._saved[node.id].nodes.keys() - self._links[node.id],
        )

    @property
    def master(self) -> str | None:
        return next((node_id for node_id, core in self.cores.items() if core.mode is Mode.LEADER), None)

    @property
    def state(self) -> ClusterState:
        assert self.master is not None
        return self.cores[self.master].coordination_state.accepted

    @contextmanager
    def measure(self, name: str, costs: list[Cost]) -> Iterator[None]:
        """Append the cost of the ``with`` block, and of settling afterwards, to ``costs``."""
        self.cost, started = Cost(name), self.loop.now
        yield
        self.settle()
        self.cost.waiting_s = self.loop.now - started
        costs.append(self.cost)

    def settle(self) -> None:
        """Run until all commands are answered, and exactly the living nodes are members and have the latest state."""
        deadline = self.loop.now + _TIMEOUT_S
        while (
            self._unanswered
            or self.master is None
            or self.state.master_id != self.master
            or self.state.nodes.keys() != self.cores.keys()
            or any(self._applied[node_id] != self.state.version for node_id in self.cores)
        ):
            assert self.loop.now < deadline, "the cluster does not settle"
            self.loop.run(self.loop.now + _MESSAGE_S[1])

    def submit(self, command: Command) -> None:
        assert self.master is not None
        ticket = next(self._tickets)
        self._unanswered.add(ticket)
        self.cost.sent_bytes += len(msgspec.msgpack.encode(command))
        change = m.Change(command, str(ticket), since=self.state.version)
        self._deliver(self.master, m.Submitted(ticket, change))

    def start_copies(self, uuids: Sequence[str]) -> None:
        """Have the nodes report the initializing copies of these tables as started, until there are none."""
        while by_node := _find_initializing(self.state, uuids):
            for start in range(0, max(map(len, by_node.values())), _COPIES_PER_REPORT):
                for copies in by_node.values():
                    if batch := copies[start : start + _COPIES_PER_REPORT]:
                        self.submit(ShardsStarted(tuple(batch)))
                self.settle()

    def crash(self, node_ids: Sequence[str]) -> None:
        for node_id in node_ids:
            del self.cores[node_id]
            for other in sorted(self._links[node_id]):
                self._deliver(other, m.Disconnected(node_id))

    def _connect(self, one: str, other: str) -> None:
        if one != other and other not in self._links[one]:
            for source, target in ((one, other), (other, one)):
                self._links[source].add(target)
                self._deliver(source, m.Connected(target) if target in self.cores else m.Disconnected(target))

    def _deliver(self, node_id: str, event: m.Event) -> None:
        self.loop.schedule(self._chance.uniform(*_MESSAGE_S), self._post, node_id, event)

    def _post(self, node_id: str, *events: m.Event) -> None:
        inbox = self._inboxes[node_id]
        inbox.extend(events)
        while inbox and node_id in self.cores and node_id not in self._writing:
            core, started = self.cores[node_id], time.process_time()
            effects = deque(core.step(inbox.popleft(), self.loop.now))
            if core.mode is Mode.LEADER:
                self._charge_master(started)
            self._perform(node_id, effects)

    def _charge_master(self, started: float) -> None:
        used_s = time.process_time() - started
        self.cost.master_s += used_s
        self.cost.longest_step_s = max(self.cost.longest_step_s, used_s)

    def _perform(self, node_id: str, effects: deque[m.Effect]) -> None:
        while effects:
            match effects.popleft():
                case m.Send(target, message):
                    self._connect(node_id, target)
                    self.cost.sent_bytes += self._measure_message(node_id, message)
                    self._deliver(target, m.Received(node_id, message))
                case m.SetTimer(name, delay_s, generation):
                    self.loop.schedule(delay_s, self._post, node_id, m.TimerFired(name, generation))
                case m.Persist(_, state):
                    self._writing.add(node_id)
                    self.loop.schedule(self._chance.uniform(*_WRITE_S), self._finish_write, node_id, state, effects)
                    return
                case m.Apply(state):
                    self._applied[node_id] = state.version
                case m.Answered(ticket, _, error):
                    assert error is None, error
                    self._unanswered.remove(ticket)

    def _finish_write(self, node_id: str, state: ClusterState, effects: deque[m.Effect]) -> None:
        self._writing.remove(node_id)
        self._saved[node_id] = state
        if node_id in self.cores:
            self._perform(node_id, effects)
            self._post(node_id)

    def _measure_message(self, node_id: str, message: m.Message) -> int:
        """Return the size of a message. A publication is encoded as a diff once, and decoded and applied once."""
        if not isinstance(message, m.Publish):
            return 0 if isinstance(message, _CHECKS) else len(msgspec.msgpack.encode(message))
        if self._packed is None or self._packed[0] is not message:
            before, started = self._saved[node_id], time.process_time()
            encoded = msgspec.msgpack.encode(compress_publication(PublishDiff(diff(before, message.state)), before))
            self._charge_master(started)
            started, packet = time.process_time(), _decode(encoded)
            plain = decompress_publication(packet, before) if isinstance(packet, CompressedPublish) else packet
            assert isinstance(plain, PublishDiff)
            patched = patch(before, plain.diff)
            self.cost.follower_s += time.process_time() - started
            assert patched.coordination == message.state.coordination
            self.cost.publications += 1
            self._packed = message, len(encoded)
        return self._packed[1]


def _find_initializing(state: ClusterState, uuids: Sequence[str]) -> dict[str | None, list[StartedCopy]]:
    """Return the initializing copies of the tables, by the node of the primary, which reports them."""
    by_node = defaultdict(list)
    for uuid in uuids:
        for routing in state.tables[uuid].routing:
            for copy in routing.copies:
                if copy.state == "initializing":
                    by_node[routing.copies[0].node_id].append(
                        StartedCopy(
                            table_uuid=uuid,
                            shard=routing.shard,
                            allocation_id=copy.allocation_id,
                            primary_term=routing.primary_term,
                        )
                    )
    return by_node


def _make_id(kind: str, number: int, length: int) -> str:
    """Return an id that is as long as a real one, and as hard to compress."""
    return hashlib.sha256(f"{kind}{number}".encode()).hexdigest()[:length]


def _create_partitions(table: int, numbers: range) -> CreatePartitions:
    partitions = tuple(NewPartition(_make_id("p", number, 36), (str(number),)) for number in numbers)
    return CreatePartitions(table_uuid=_make_id("t", table, 36), partitions=partitions)


def build_state(nodes: int, shards: int) -> ClusterState:
    """Return the state of a cluster in three zones whose shards the real allocation has placed and started."""
    members = [
        NodeInfo(
            id=_make_id("n", number, 22),
            name=f"node-{number}",
            ephemeral_id=_make_id("e", number, 36),
            host=f"host-{number}",
            transport_port=4300,
            http_port=4200,
            psql_port=5432,
            attributes={"zone": str(number % _ZONES)},
        )
        for number in range(nodes)
    ]
    members.sort(key=lambda node: node.id)
    voters = tuple(node.id for node in members)[: nodes - 1 + nodes % 2]
    state = ClusterState(
        version=1,
        nodes={node.id: node for node in members},
        coordination=Coordination(
            term=1, cluster_uuid="c", is_cluster_uuid_committed=True, committed_config=voters, accepted_config=voters
        ),
        settings_persistent={"cluster.routing.allocation.awareness.attributes": "zone"},
    )
    partitions = shards // _SHARDS_PER_PARTITION
    for table, first in enumerate(range(0, partitions, _PARTITIONS_PER_TABLE)):
        definition = TableDefinition(
            name=RelationName("doc", f"t{table}"),
            uuid=_make_id("t", table, 36),
            oid=0,
            columns=(ColumnDefinition(oid=0, name="day", type=INTEGER),),
            partitioned_by=("day",),
            shards=_SHARDS_PER_PARTITION,
            replicas="1",
        )
        command = _create_partitions(table, range(first, min(first + _PARTITIONS_PER_TABLE, partitions)))
        state = apply(apply(state, CreateTable(definition=definition)), command)
        while by_node := _find_initializing(state, [partition.uuid for partition in command.partitions]):
            state = apply(state, ShardsStarted(tuple(itertools.chain(*by_node.values()))))
    return state


def simulate(nodes: int = 200, shards: int = 200_000, report: Callable[[object], None] = print) -> list[Cost]:
    """Take a cluster through an election, a new partition and the loss of a zone, and return what each step cost."""
    started = time.process_time()
    cluster = LargeCluster(build_state(nodes, shards))
    cluster.settle()
    size = len(msgspec.msgpack.encode(cluster.state)) / limits.MIB
    report(f"{nodes} nodes, {shards:,} shards: built in {time.process_time() - started:.1f} s; state of {size:.1f} MiB")
    costs: list[Cost] = []

    with cluster.measure("a new partition, until it has started", costs):
        command = _create_partitions(0, range(shards, shards + 1))
        cluster.submit(command)
        cluster.settle()
        cluster.start_copies([command.partitions[0].uuid])
    with cluster.measure("the balancer's search for moves", costs):
        started = time.process_time()
        next_moves(cluster.state)
        cluster.cost.master_s = time.process_time() - started
    assert cluster.master is not None
    lost = [cluster.master]
    with cluster.measure("an election after the master's crash", costs):
        cluster.crash(lost)
    zones = {node.id: node.attributes["zone"] for node in cluster.state.nodes.values()}
    zone = str((int(zones[cluster.master]) + 1) % _ZONES)
    lost += [node_id for node_id, its_zone in zones.items() if its_zone == zone]
    with cluster.measure("loss of a zone: replicas are promoted", costs):
        cluster.crash(lost[1:])
    with cluster.measure("loss of a zone: replicas are rebuilt", costs):
        awaited = {uuid: find_awaited_nodes(table) for uuid, table in cluster.state.tables.items()}
        for node_id in lost:
            if uuids := tuple(uuid for uuid, node_ids in awaited.items() if node_id in node_ids):
                cluster.submit(AllocateDelayed((node_id,), uuids))
                cluster.settle()
        cluster.start_copies(list(cluster.state.tables))
    for cost in costs:
        report(cost)
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.large_cluster", description=__doc__)
    parser.add_argument("--nodes", type=int, default=200)
    parser.add_argument("--shards", type=int, default=200_000)
    arguments = parser.parse_args()
    simulate(arguments.nodes, arguments.shards)


if __name__ == "__main__":
    main()
