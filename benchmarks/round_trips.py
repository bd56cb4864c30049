"""Counts the round trips between three nodes for which each TPC-H query waits, beside those of an earlier commit.

The nodes reach each other through proxies that delay all bytes. The count is the time that a long delay adds, divided
by its round trip. The times with a millisecond between the nodes show whether further round trips pay.
"""

from __future__ import annotations

import contextlib
import queue
import socket
import socketserver
import statistics
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from benchmarks import engines, regression, tpch
from benchmarks.common import Claim
from benchmarks.spread.workloads import WORKLOADS
from harness.installs import InstalledCluster

#: The delays in one direction: that of a data centre, and one that outweighs the variation of a query's own time.
_SHORT_S: Final = 0.001
_LONG_S: Final = 0.026
_RUNS: Final = 3
_READ_BYTES: Final = 2**20
#: The reads that a proxy holds for one connection before it stops reading.
_HELD_READS_MAX: Final = 1_024


class _Proxy(socketserver.ThreadingTCPServer):
    """Forwards connections to a port of this machine, and delays the bytes in both directions."""

    daemon_threads = True
    request_queue_size = socket.SOMAXCONN
    delay_s = 0.0

    def __init__(self, target_port: int) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self._target = "127.0.0.1", target_port

    def finish_request(self, request: object, client_address: object) -> None:
        assert isinstance(request, socket.socket)
        with contextlib.suppress(OSError), socket.create_connection(self._target) as target:
            threading.Thread(target=self._forward, args=(target, request), daemon=True).start()
            self._forward(request, target)

    def _forward(self, source: socket.socket, target: socket.socket) -> None:
        held = queue.Queue[tuple[float, bytes] | None](_HELD_READS_MAX)

        def read() -> None:
            with contextlib.suppress(OSError):
                while data := source.recv(_READ_BYTES):
                    held.put((time.monotonic() + self.delay_s, data))
            held.put(None)

        threading.Thread(target=read, daemon=True).start()
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for due, data in iter(held.get, None):
                time.sleep(max(0, due - time.monotonic()))
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)


def run() -> list[Claim]:
    with _start_cluster(None) as current, _start_cluster(regression.EARLIER) as earlier:
        times = {}
        for name, sql in tpch.queries().items():
            near, far = (_measure((current, earlier), sql, delay_s) for delay_s in (_SHORT_S, _LONG_S))
            now, before = ((slow - fast) / (2_000 * (_LONG_S - _SHORT_S)) for fast, slow in zip(near, far, strict=True))
            print(
                f"{name:4} now {now:4.1f} trips, {near[0]:5.0f} ms | before {before:4.1f} trips, {near[1]:5.0f} ms",
                flush=True,
            )
            times[name] = near
    means = [statistics.geometric_mean(of_version) for of_version in zip(*times.values(), strict=True)]
    worst = max(times, key=lambda name: times[name][0] / times[name][1])
    return [
        Claim(
            f"TPC-H at a distance of 1 ms, {label}",
            ours,
            theirs,
            "ms",
            regression.EARLIER,
            regression.SLOWDOWN_MAX,
            True,
        )
        for label, (ours, theirs) in {"geometric mean": means, f"worst: {worst}": times[worst]}.items()
    ]


@contextlib.contextmanager
def _start_cluster(commit: str | None) -> Iterator[engines.Engine]:
    """Run three nodes behind proxies, and load the tables."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-")))
        cluster = InstalledCluster(directory, commit=commit, settings=("memory.limit=3gb",))
        ports = []
        for node in cluster.nodes:
            proxy = stack.enter_context(_Proxy(node.transport_port))
            threading.Thread(target=proxy.serve_forever, daemon=True).start()
            stack.callback(proxy.shutdown)
            ports.append(proxy.server_address[1])
        seeds = "discovery.seed_hosts=" + ",".join(f"127.0.0.1:{port}" for port in ports)
        for node, port in zip(cluster.nodes, ports, strict=True):
            kept = (setting for setting in node.settings if not setting.startswith("discovery.seed_hosts="))
            node.settings = (*kept, seeds, f"transport.publish_port={port}")
        stack.enter_context(cluster)
        WORKLOADS["tpch"].load(cluster.nodes[0], 1)
        yield engines.cratepy(cluster.nodes[0])


def _measure(versions: tuple[engines.Engine, ...], sql: str, delay_s: float) -> list[float]:
    """Return the best milliseconds of a query for each version. The versions take turns."""
    _Proxy.delay_s = delay_s
    turns = [[engines.milliseconds(version, sql, runs=1) for version in versions] for _ in range(_RUNS)]
    return list(map(min, zip(*turns, strict=True)))
