"""Starts the versions that are compared, talks to them over HTTP, and measures their processor time."""

from __future__ import annotations

import contextlib
import http.client
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import orjson
import psutil

from harness.installs import InstalledCluster
from harness.processes import START_TIMEOUT_S, Node, SqlError, polls


@contextlib.contextmanager
def running(directory: Path, *, commit: str | None) -> Iterator[Node]:
    """Run one node of a commit, or of the working tree, on the data that ``directory`` may already hold."""
    # A node opens only a data directory of its own cluster, so the name must not depend on the ports.
    with InstalledCluster(directory, size=1, name="machine-data", commit=commit) as cluster:
        (node,) = cluster.nodes
        for _ in polls(START_TIMEOUT_S, interval_s=0.1):
            with contextlib.suppress(SqlError):
                for (table,) in node.sql("SELECT DISTINCT table_name FROM sys.health")["rows"]:
                    node.sql(f"SELECT count(*) FROM {table}")  # This fails until all shards are open.
                break
        yield node


class Client:
    """One persistent HTTP connection."""

    def __init__(self, node: Node) -> None:
        self._connection = http.client.HTTPConnection(node.host, node.http_port, timeout=600)

    def post(self, body: bytes) -> Any:
        """Send an encoded request to ``/_sql`` and return the decoded reply. Raises if any row was refused."""
        self._connection.request("POST", "/_sql", body, {"Content-Type": "application/json"})
        reply = orjson.loads(self._connection.getresponse().read())
        if "error" in reply or any(result["rowcount"] < 0 for result in reply.get("results", ())):
            raise RuntimeError(str(reply)[:500])
        return reply

    def rows(self, statement: str) -> list[list[Any]]:
        return self.post(orjson.dumps({"stmt": statement}))["rows"]

    def close(self) -> None:
        self._connection.close()


@dataclass(frozen=True)
class Cost:
    """The wall time and the nodes' processor time of ``count`` rows or queries."""

    count: int
    wall_s: float
    cpu_s: float

    @property
    def per_second(self) -> float:
        return self.count / self.wall_s

    @property
    def cpu_us(self) -> float:
        return self.cpu_s / self.count * 1e6


def cpu_seconds(node: Node) -> float:
    """Return the processor time of the node and of the processes that it has started."""
    assert node.process is not None
    process = psutil.Process(node.process.pid)
    return sum(sum(one.cpu_times()[:4]) for one in (process, *process.children(recursive=True)))


def measure(nodes: Sequence[Node], workers: Sequence[Callable[[], int]]) -> Cost:
    """Run the workers concurrently. Each returns the number of rows or queries that it has sent."""
    began, cpu_before = time.perf_counter(), sum(map(cpu_seconds, nodes))
    with ThreadPoolExecutor(len(workers)) as pool:
        count = sum(pool.map(lambda work: work(), workers))
    return Cost(count, time.perf_counter() - began, sum(map(cpu_seconds, nodes)) - cpu_before)
