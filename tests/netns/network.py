"""Runs nodes in separate network namespaces on one bridge, where iptables can cut links and disks can be filled.

It needs root, iproute2 and iptables. Every name contains the process id, so that concurrent runs do not collide.
Leaving the context always removes the namespaces and the bridge. The harness is attached to the bridge and reaches the
nodes as a client would.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import FrameType, TracebackType
from typing import Any, Final, Self

from harness.processes import Node, SqlError

_SUBNET: Final = "10.231.77"
_SECRET: Final = "only for this test network"
#: The address at which the nodes reach servers of the harness.
HARNESS_ADDRESS: Final = f"{_SUBNET}.254"
HTTP_PORT, PSQL_PORT, TRANSPORT_PORT = 4200, 5432, 4300


def unavailable() -> str | None:
    """Return the reason why network namespaces cannot be used here, or None."""
    if os.geteuid() != 0:
        return "needs root for network namespaces"
    for tool, package in (("ip", "iproute2"), ("iptables", "iptables")):
        if shutil.which(tool) is None:
            return f"needs {tool}: apt-get install -y {package}"
    return None


def stop_on_signals() -> None:
    """Make SIGTERM and Ctrl-C exit the program after cleaning up."""
    signal.signal(signal.SIGTERM, _stop)
    signal.signal(signal.SIGINT, _stop)


def _stop(number: int, _: FrameType | None) -> None:
    """Exit through all context managers, ignoring further signals so that they cannot interrupt the clean-up."""
    for each in (signal.SIGTERM, signal.SIGINT):
        signal.signal(each, signal.SIG_IGN)
    print("  stopping ...", flush=True)
    raise SystemExit(128 + number)


def _run(*command: str) -> None:
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr.strip()}")


#: A deleted namespace and its veth end linger for a moment, so names are not reused.
_NUMBERS: Final = itertools.count()


class Network:
    """A cluster of ``size`` nodes, one namespace each.

    ``zones`` gives the zone of each node, by index. With ``disk_mb`` each node has a file system of that size (in
    memory) for its data. ``processes`` gives the number of processes of each node, repeated as needed.
    """

    def __init__(
        self,
        directory: Path,
        size: int,
        *,
        zones: Sequence[str] = (),
        settings: Sequence[str] = (),
        disk_mb: int | None = None,
        processes: Sequence[int] = (1,),
    ) -> None:
        self._tag = f"cp{os.getpid() % 100_000}x{next(_NUMBERS) % 100}"
        self._directory = directory
        self._settings = tuple(settings)
        self._zones = tuple(zones)
        self._disk_mb = disk_mb
        self._processes = tuple(processes)
        self.nodes = [self._node(index, size) for index in range(size)]

    def _node(self, index: int, size: int, *, port_offset: int = 0) -> Node:
        names = ",".join(f"n{number}" for number in range(size))
        seeds = ",".join(f"{self.address(number)}:{TRANSPORT_PORT + port_offset}" for number in range(size))
        http, psql, transport = (port + port_offset for port in (HTTP_PORT, PSQL_PORT, TRANSPORT_PORT))
        settings = [
            "cluster.name=netns",
            f"cluster.secret={_SECRET}",
            f"node.name=n{index}",
            f"network.host={self.address(index)}",
            "auth.host_based.enabled=false",  # clients come from outside the namespace
            f"http.port={http}",
            f"psql.port={psql}",
            f"transport.port={transport}",
            f"discovery.seed_hosts={seeds}",
            f"cluster.initial_master_nodes={names}",
            *self._settings,
        ]
        if self._zones:
            settings.append(f"node.attr.zone={self._zones[index]}")
        return Node(
            name=f"n{index}",
            data=self._directory / f"n{index}",
            http_port=http,
            psql_port=psql,
            transport_port=transport,
            settings=tuple(settings),
            host=self.address(index),
            prefix=("ip", "netns", "exec", self._namespace(index)),
            processes=self._processes[index % len(self._processes)],
        )

    def move_ports(self, offset: int) -> None:
        """Give all nodes different ports. They must be stopped."""
        self.nodes = [self._node(index, len(self.nodes), port_offset=offset) for index in range(len(self.nodes))]

    @staticmethod
    def address(index: int) -> str:
        return f"{_SUBNET}.{index + 1}"

    def _namespace(self, index: int) -> str:
        return f"{self._tag}n{index}"

    def __enter__(self) -> Self:
        try:
            bridge = f"{self._tag}br"
            _run("ip", "link", "add", bridge, "type", "bridge")
            _run("ip", "addr", "add", f"{HARNESS_ADDRESS}/24", "dev", bridge)
            _run("ip", "link", "set", bridge, "up")
            for index in range(len(self.nodes)):
                name, veth = self._namespace(index), f"{self._tag}v{index}"
                _run("ip", "netns", "add", name)
                _run("ip", "link", "add", veth, "type", "veth", "peer", "name", "eth0", "netns", name)
                _run("ip", "link", "set", veth, "master", bridge, "up")
                _run("ip", "-n", name, "addr", "add", f"{self.address(index)}/24", "dev", "eth0")
                _run("ip", "-n", name, "link", "set", "eth0", "up")
                _run("ip", "-n", name, "link", "set", "lo", "up")
                if self._disk_mb is not None:
                    self.nodes[index].data.mkdir()
                    _run("mount", "-t", "tmpfs", "-o", f"size={self._disk_mb}m", name, str(self.nodes[index].data))
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        for node in self.nodes:
            node.kill()
        for index in range(len(self.nodes)):
            subprocess.run(["ip", "link", "del", f"{self._tag}v{index}"], capture_output=True)
            subprocess.run(["ip", "netns", "del", self._namespace(index)], capture_output=True)
            if self._disk_mb is not None:
                subprocess.run(["umount", str(self.nodes[index].data)], capture_output=True)
        subprocess.run(["ip", "link", "del", f"{self._tag}br"], capture_output=True)

    # --- faults ------------------------------------------------------------------------------------------------------

    def drop(self, source: int, target: int) -> None:
        """Silently drop the packets from one node to another, in that direction only."""
        _run(
            "ip", "netns", "exec", self._namespace(target),
            "iptables", "-A", "INPUT", "-s", self.address(source), "-j", "DROP",
        )  # fmt: skip

    def cut(self, side: Sequence[int], others: Sequence[int] | None = None) -> None:
        """Drop all packets between the nodes in ``side`` and the others, in both directions."""
        rest = others if others is not None else [n for n in range(len(self.nodes)) if n not in side]
        for a in side:
            for b in rest:
                self.drop(a, b)
                self.drop(b, a)

    def slow_down(self, index: int, *, loss: float, kilobits: int) -> None:
        """Drop a fraction of the packets to a node, and limit the bandwidth of those from it."""
        inside = ("ip", "netns", "exec", self._namespace(index))
        _run(
            *inside,
            *("iptables", "-A", "INPUT", "-i", "eth0", "-m", "statistic", "--mode", "random"),
            *("--probability", str(loss), "-j", "DROP"),
        )
        _run(
            *inside,
            *("tc", "qdisc", "replace", "dev", "eth0", "root", "tbf"),
            *("rate", f"{kilobits}kbit", "burst", "16kb", "latency", "300ms"),
        )

    def limit_rate(self, *, megabits: int, queue_s: float) -> None:
        """Limit the bandwidth from each node. All its connections share one queue, which holds ``queue_s`` of data."""
        for index in range(len(self.nodes)):
            _run(
                *("tc", "-n", self._namespace(index), "qdisc", "replace", "dev", "eth0", "root", "tbf"),
                *("rate", f"{megabits}mbit", "burst", "32kb", "latency", f"{queue_s}s"),
            )

    def count_sent_bytes(self) -> int:
        """Return the bytes that all nodes have sent."""
        counters = (f"/sys/class/net/{self._tag}v{index}/statistics/rx_bytes" for index in range(len(self.nodes)))
        return sum(int(Path(counter).read_text()) for counter in counters)

    def heal(self) -> None:
        """Remove all network faults."""
        for index in range(len(self.nodes)):
            inside = ("ip", "netns", "exec", self._namespace(index))
            _run(*inside, "iptables", "-F")
            # There is nothing to delete if the node was never slowed down.
            subprocess.run([*inside, "tc", "qdisc", "del", "dev", "eth0", "root"], capture_output=True)

    # --- querying the nodes -------------------------------------------------------------------------------------------

    def start_all(self, *, timeout_s: float = 120) -> float:
        """Start all nodes concurrently, and return the seconds until each sees all the others."""
        started = time.monotonic()
        for node in self.nodes:
            node.start()
        self.wait(lambda: self.agree(range(len(self.nodes))), "all nodes know each other", timeout_s=timeout_s)
        return time.monotonic() - started

    def members(self, index: int) -> int:
        """Return the number of members that the node sees, or 0 if it has no master or does not respond."""
        try:
            reply = self.nodes[index].sql(
                "SELECT count(*), (SELECT master_node FROM sys.cluster) FROM sys.nodes", timeout_s=2
            )
        except OSError, SqlError, ValueError:
            return 0
        ((count, master),) = reply["rows"]
        return int(count) if master is not None else 0

    def master(self, index: int) -> str | None:
        """Return the name of the master as the node sees it, or None."""
        try:
            rows = self.nodes[index].sql(
                "SELECT n.name FROM sys.nodes n JOIN sys.cluster c ON n.id = c.master_node", timeout_s=2
            )["rows"]
        except OSError, SqlError, ValueError:
            return None
        return str(rows[0][0]) if rows else None

    def master_index(self, asked: int = 0) -> int:
        name = self.master(asked)
        assert name is not None, "there is a master"
        return int(name.removeprefix("n"))

    def agree(self, indexes: Sequence[int] | range, members: int | None = None) -> bool:
        """Return True if these nodes see the same master and ``members`` members (by default, their processes)."""
        wanted = sum(self.nodes[index].processes for index in indexes) if members is None else members
        if any(self.members(index) != wanted for index in indexes):
            return False
        return len({self.master(index) for index in indexes}) == 1

    def wait(self, is_true: Callable[[], Any], what: str, *, timeout_s: float) -> float:
        """Poll until the condition holds and return the seconds that took. Raise AssertionError on timeout."""
        started = time.monotonic()
        while time.monotonic() - started < timeout_s:
            if is_true():
                return time.monotonic() - started
            time.sleep(0.02)
        raise AssertionError(f"not within {timeout_s:g} s: {what}")

    def home(self, index: int, table: str) -> int:
        """Return the index of the node that holds the table's only shard, according to node ``index``."""
        rows = self.nodes[index].sql("SELECT node['name'] FROM sys.shards WHERE table_name = ?", [table])["rows"]
        return int(rows[0][0].removeprefix("n"))

    def ddl(self, index: int, name: str, *, timeout_s: float = 30) -> bool:
        """Create a table through a node, and return True if that was acknowledged."""
        try:
            self.nodes[index].sql(
                f"CREATE TABLE IF NOT EXISTS {name} (a INTEGER) CLUSTERED INTO 1 SHARDS", timeout_s=timeout_s
            )
        except OSError, SqlError:
            return False
        return True


@contextlib.contextmanager
def network(directory: Path, size: int, **options: Any) -> Iterator[Network]:
    """Yield a network whose nodes have all started and formed a cluster."""
    with Network(directory, size, **options) as made:
        made.start_all()
        yield made
