"""The faults that are injected into nodes. Each is a context manager that breaks something and repairs it on exit.

A *plan* depends only on a seed, so it can be printed and replayed. Where a fault depends on the cluster's state, such
as which shard can move, that is decided when it happens, using the node order from the plan.

A node of the harness is a whole machine. A fault hits all its processes unless it says otherwise.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import shutil
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import psutil

from cratepy.model.cluster.machines import format_process_name
from harness.processes import Cluster, Node, SqlError, polls, tail, wait_until_ended
from tests.chaos.store import STORE_FAULTS
from tests.netns.network import Network

#: The number of replicas of each table. No more data directories are lost at a time than the smaller number tolerates.
REPLICAS: Final = {"one": 1, "two": 2}
#: The time in which an undisturbed cluster must bring all shard copies back in sync.
RECOVERY_TIMEOUT_S: Final = 180.0


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault, lasting ``seconds``. ``order`` has the indexes of all nodes, with the affected ones first."""

    kind: str
    order: tuple[int, ...]
    seconds: float


@dataclass(frozen=True, slots=True)
class Round:
    """Faults that begin one after another and are repaired together.

    With ``is_followed_at_once``, the next round does not wait for recovery. The object store begins to fail with the
    first fault, and recovers after ``store_seconds``.
    """

    faults: tuple[Fault, ...]
    is_followed_at_once: bool
    store_fault: str | None = None
    store_seconds: float = 0


def make_plan(seed: int, rounds: int, nodes: int, kinds: Sequence[str]) -> list[Round]:
    """Build a random plan of rounds in which all kinds of fault are about equally frequent."""
    chance = random.Random(seed)
    plan: list[Round] = []
    waiting: list[str] = []
    # The store has its own chance, so that its faults do not depend on the kinds that are chosen.
    store_chance = random.Random(f"{seed}/store")
    store_faults = itertools.cycle(store_chance.sample([*STORE_FAULTS, None], len(STORE_FAULTS) + 1))
    for _ in range(rounds):
        waiting = waiting or chance.sample(kinds, len(kinds))
        names = [waiting.pop()]
        others = [kind for kind in kinds if kind not in ("wiped", "resized_machine", names[0])]
        if chance.random() < 0.4 and others:
            names.append(chance.choice(others))
        if names[0] == "all_killed" and names[-1] in ("moved", "replicated"):
            names.reverse()  # These faults are statements, which need a running node.
        faults = tuple(
            Fault(name, tuple(chance.sample(range(nodes), nodes)), chance.choice((0.3, 1, 3, 6, 10))) for name in names
        )
        store_fault = next(store_faults)
        # A missing head does harm only during a cleanup, so that fault has to last for a few of them.
        store_seconds = 45 if store_fault == "missing_heads" else store_chance.choice((6, 12, 20))
        plan.append(Round(faults, chance.random() < 0.25, store_fault, store_seconds))
    return plan


# --- processes -------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def _killed_nodes(nodes: Sequence[Node]) -> Iterator[None]:
    for node in nodes:
        node.kill()
    yield
    for node in nodes:
        _start(node)


def _start(node: Node) -> None:
    """Start the node unless another fault has already restarted it."""
    if node.process is None:
        node.start()


def killed(cluster: Cluster | Network, fault: Fault) -> contextlib.AbstractContextManager[None]:
    """Kill one node with SIGKILL."""
    return _killed_nodes([cluster.nodes[fault.order[0]]])


def two_killed(cluster: Cluster | Network, fault: Fault) -> contextlib.AbstractContextManager[None]:
    """Kill two nodes at once with SIGKILL."""
    return _killed_nodes([cluster.nodes[index] for index in fault.order[:2]])


def all_killed(cluster: Cluster | Network, fault: Fault) -> contextlib.AbstractContextManager[None]:
    """Kill all nodes at once with SIGKILL."""
    return _killed_nodes([cluster.nodes[index] for index in fault.order])


@contextlib.contextmanager
def frozen(cluster: Cluster | Network, fault: Fault) -> Iterator[None]:
    """Suspend one node with SIGSTOP, and resume it with SIGCONT."""
    with _frozen_processes(cluster.nodes[fault.order[0]].list_processes()):
        yield


@contextlib.contextmanager
def _frozen_processes(processes: Sequence[psutil.Process]) -> Iterator[None]:
    _signal(processes, signal.SIGSTOP)
    yield
    _signal(processes, signal.SIGCONT)


def _signal(processes: Sequence[psutil.Process], number: int) -> None:
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            process.send_signal(number)


@contextlib.contextmanager
def restarted(cluster: Cluster | Network, fault: Fault) -> Iterator[None]:
    """Do a rolling restart with SIGTERM, moving on to the next node when the previous one answers."""
    for index in fault.order:
        node = cluster.nodes[index]
        node.stop()
        _start(node)
        for _ in polls(10, interval_s=0.1):
            if node.is_ready():
                break
    yield


@contextlib.contextmanager
def wiped(cluster: Cluster | Network, fault: Fault) -> Iterator[None]:
    """Kill a node and restart it without its data. All other shard copies are in sync beforehand."""
    wait_green(cluster)
    node = cluster.nodes[fault.order[0]]
    node.kill()
    for entry in node.data.iterdir():
        shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
    yield
    _start(node)


# --- machines with several processes ---------------------------------------------------------------------------------


def _find_supervised(cluster: Cluster | Network, fault: Fault) -> Node:
    """Return the first machine in the fault's order that has several processes, or else the first of all."""
    nodes = [cluster.nodes[index] for index in fault.order]
    return next((node for node in nodes if node.processes > 1), nodes[0])


def _choose_process(cluster: Cluster | Network, fault: Fault) -> list[psutil.Process]:
    """Return one process below a supervisor, in a list that is empty if there is none."""
    children = _find_supervised(cluster, fault).list_processes()[1:]
    return [children[fault.order[-1] % len(children)]] if children else []


@contextlib.contextmanager
def process_killed(cluster: Cluster | Network, fault: Fault) -> Iterator[None]:
    """Kill one process of a machine with SIGKILL. Its supervisor has to restart it."""
    _signal(_choose_process(cluster, fault), signal.SIGKILL)
    yield


def process_frozen(cluster: Cluster | Network, fault: Fault) -> contextlib.AbstractContextManager[None]:
    """Suspend one process of a machine while the others continue."""
    return _frozen_processes(_choose_process(cluster, fault))


@contextlib.contextmanager
def supervisor_killed(cluster: Cluster | Network, fault: Fault) -> Iterator[None]:
    """Kill only a supervisor with SIGKILL. None of its processes may survive it."""
    node = _find_supervised(cluster, fault)
    processes = node.list_processes()
    _signal(processes[:1], signal.SIGKILL)
    wait_until_ended(processes)
    with _killed_nodes([node]):
        yield


@contextlib.contextmanager
def resized_machine(cluster: Cluster | Network, fault: Fault) -> Iterator[None]:
    """Restart a machine with two processes if it had one, and otherwise with one fewer. Its shards then move."""
    node = cluster.nodes[fault.order[0]]
    node.stop()
    node.processes = node.processes - 1 or 2
    node.start()
    # A new process cannot create its directory once a further fault has filled the disk.
    for _ in polls(RECOVERY_TIMEOUT_S, interval_s=0.1):
        if node.is_ready():
            break
    yield


# --- network ---------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def _cut(network: Network, pairs: Sequence[tuple[int, int]]) -> Iterator[None]:
    """Drop all packets from the first to the second node of each pair."""
    for source, target in pairs:
        network.drop(source, target)
    yield
    network.heal()


def _between(side: Sequence[int], others: Sequence[int]) -> list[tuple[int, int]]:
    return [pair for a in side for b in others for pair in ((a, b), (b, a))]


def isolated(network: Network, fault: Fault) -> contextlib.AbstractContextManager[None]:
    """Partition one node from all others."""
    return _cut(network, _between(fault.order[:1], fault.order[1:]))


def halves(network: Network, fault: Fault) -> contextlib.AbstractContextManager[None]:
    """Partition two nodes from the other three."""
    return _cut(network, _between(fault.order[:2], fault.order[2:]))


def deaf(network: Network, fault: Fault) -> contextlib.AbstractContextManager[None]:
    """Drop all packets to one node, but not from it."""
    return _cut(network, [(other, fault.order[0]) for other in fault.order[1:]])


def mute(network: Network, fault: Fault) -> contextlib.AbstractContextManager[None]:
    """Drop all packets from one node, but not to it."""
    return _cut(network, [(fault.order[0], other) for other in fault.order[1:]])


def bridge(network: Network, fault: Fault) -> contextlib.AbstractContextManager[None]:
    """Partition the nodes into two halves that are connected only through the last node."""
    return _cut(network, _between(fault.order[:2], fault.order[2:-1]))


def ring(network: Network, fault: Fault) -> contextlib.AbstractContextManager[None]:
    """Let each node reach only its two neighbours."""
    count = len(fault.order)
    far = [
        (fault.order[a], fault.order[b])
        for a in range(count)
        for b in range(count)
        if (a - b) % count not in (0, 1, count - 1)
    ]
    return _cut(network, far)


@contextlib.contextmanager
def slow(network: Network, fault: Fault) -> Iterator[None]:
    """Make the links of two nodes slow and lossy."""
    for index in fault.order[:2]:
        network.slow_down(index, loss=0.2, kilobits=1000)
    yield
    network.heal()


# --- disks -----------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def full_disks(network: Network, fault: Fault) -> Iterator[None]:
    """Fill the disks of two nodes completely."""
    fillers = [network.nodes[index].data / "filler" for index in fault.order[:2]]
    for filler in fillers:
        _fill(filler)
    yield
    for filler in fillers:
        filler.unlink(missing_ok=True)


def _fill(filler: Path) -> None:
    """Grow the file until the disk has no free page left."""
    with filler.open("ab", buffering=0) as file:
        for size in (1 << 20, 4096):
            with contextlib.suppress(OSError):
                while True:
                    file.write(bytes(size))


# --- copies ----------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def moved(cluster: Cluster | Network, fault: Fault) -> Iterator[None]:
    """Relocate a shard copy to a process that has no copy of that shard, perhaps on the same machine."""
    node, copies = _list_copies(cluster)
    homes: dict[tuple[str, int], list[str]] = {}
    for table, shard, name in copies:
        homes.setdefault((table, shard), []).append(name)
    first, second, third = fault.order[:3]
    (table, shard), names = [*homes.items()][(first * len(fault.order) + second) % len(homes)]
    source = names[third % len(names)]
    machines = [cluster.nodes[index] for index in fault.order]
    targets = (format_process_name(machine.name, second % machine.processes) for machine in machines)
    target = next((name for name in targets if name not in names), source)
    # It is correct for the cluster to refuse a move that is not possible now.
    with contextlib.suppress(SqlError, OSError):
        node.sql(f"ALTER TABLE {table} REROUTE MOVE SHARD {shard} FROM '{source}' TO '{target}'")
    yield


def _list_copies(cluster: Cluster | Network) -> tuple[Node, list[list]]:
    """Return a node that answers, and the table, shard and process of each copy.

    The nodes are tried in turn, because another fault may have frozen one of a ready machine's processes.
    """
    query = "SELECT table_name, id, node['name'] FROM sys.shards WHERE schema_name = 'doc' ORDER BY 1, 2, 3"
    nodes = itertools.cycle(cluster.nodes)
    for _ in polls(RECOVERY_TIMEOUT_S, interval_s=0.2):
        node = next(nodes)
        with contextlib.suppress(SqlError, OSError):
            if copies := node.sql(query, timeout_s=5)["rows"]:
                return node, copies
    raise AssertionError("no node lists the shards")


@contextlib.contextmanager
def replicated(cluster: Cluster | Network, fault: Fault) -> Iterator[None]:
    """Swap the tables' numbers of replicas. They are restored at the end of the round."""
    for table, replicas in zip(REPLICAS, reversed(REPLICAS.values()), strict=True):
        set_replicas(cluster, table, replicas)
    yield


def set_replicas(cluster: Cluster | Network, table: str, replicas: int) -> None:
    """Set a table's number of replicas, retrying until there is a master.

    The nodes are tried in turn, because one that is cut off answers reads but reaches no master.
    """
    nodes = itertools.cycle(cluster.nodes)
    for _ in polls(RECOVERY_TIMEOUT_S, interval_s=0.2):
        with contextlib.suppress(SqlError, OSError):
            next(nodes).sql(f"ALTER TABLE {table} SET (number_of_replicas = {replicas})", timeout_s=30)
            return
    raise AssertionError(f"the number of replicas of {table} cannot be changed")


def first_ready(cluster: Cluster | Network) -> Node:
    """Wait for any node to answer, and return it."""
    for _ in polls(RECOVERY_TIMEOUT_S, interval_s=0.1):
        for node in cluster.nodes:
            if node.process is not None and node.is_ready():
                return node
    raise AssertionError("no node answers")


def wait_green(cluster: Cluster | Network) -> float:
    """Wait until every node answers, sees all others and reports green health.

    Return the seconds taken, or raise AssertionError.
    """
    began, told = time.monotonic(), {}
    for _ in polls(RECOVERY_TIMEOUT_S, interval_s=0.2):
        for node in cluster.nodes:
            if node.process is not None and node.process.poll() is not None:
                raise AssertionError(f"{node.name} ended by itself:\n{tail(node.log)}")
            try:
                told[node.name] = node.sql(
                    "SELECT health, (SELECT count(*) FROM sys.nodes) FROM sys.cluster_health", timeout_s=5
                )["rows"][0]
            except (SqlError, OSError, ValueError) as error:
                told[node.name] = [str(error)]
        if all(found == ["GREEN", sum(node.processes for node in cluster.nodes)] for found in told.values()):
            return time.monotonic() - began
    raise AssertionError(f"the nodes do not recover within {RECOVERY_TIMEOUT_S:.0f} s: {told}")


Kind = Callable[..., contextlib.AbstractContextManager[None]]

#: Faults that work on any nodes, and faults that need separate network namespaces and disks.
ANYWHERE: Final[tuple[Kind, ...]] = (killed, two_killed, all_killed, frozen, restarted, wiped, moved, replicated)
IN_NETWORKS: Final[tuple[Kind, ...]] = (isolated, halves, deaf, mute, bridge, ring, slow, full_disks)
#: Faults that concern the processes within a machine.
IN_MACHINES: Final[tuple[Kind, ...]] = (process_killed, process_frozen, supervisor_killed, resized_machine)
KINDS: Final = {kind.__name__: kind for kind in (*ANYWHERE, *IN_NETWORKS, *IN_MACHINES)}


def run_round(cluster: Cluster | Network, one: Round) -> None:
    """Inject a round's faults so that they overlap, then repair them all."""
    with contextlib.ExitStack() as stack:
        for fault in one.faults:
            stack.enter_context(KINDS[fault.kind](cluster, fault))
            time.sleep(fault.seconds)
    for table, replicas in REPLICAS.items():
        if any(fault.kind == replicated.__name__ for fault in one.faults):
            set_replicas(cluster, table, replicas)
