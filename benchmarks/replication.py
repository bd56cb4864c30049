"""Measures the costs and benefits of replicas, with three processes that share this machine's cores and disk.

Writes with one and two replicas are compared with the same writes without replicas, in the same run. The other figures
are compared with a target time or rate.
"""

from __future__ import annotations

import os
import shutil
import signal
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import psutil

from benchmarks.common import Claim, pgbench
from cratepy.cluster.allocation.allocation import change_nodes
from cratepy.cluster.metadata.commands import apply
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.cluster.commands import CreateTable
from cratepy.model.cluster.state import ClusterState, NodeInfo
from cratepy.types.data_types import INTEGER
from harness.installs import InstalledCluster
from harness.processes import Cluster, Node, SqlError, polls

KILLS = 5
BATCH = "INSERT INTO batches SELECT g, 'some name', 1.5 FROM generate_series(1, 1000) g"
SINGLE = (
    "\\set id random(1, 4611686018427387903)\nINSERT INTO singles (id, name) VALUES (:id, 'some name') "
    "ON CONFLICT (id) DO NOTHING;\n"
)
SEARCH = "\\set v random(0, 999)\nSELECT count(*), max(id) FROM found WHERE value = :v;\n"
_WRITER_TIMEOUT_S = 30


@contextmanager
def _cluster(size: int = 3) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory(prefix="bench-") as directory, InstalledCluster(Path(directory), size) as cluster:
        yield cluster


def _wait(is_true: Callable[[], bool], timeout_s: float = 120) -> float:
    """Poll until the condition holds, and return the seconds that took."""
    started = time.monotonic()
    for _ in polls(timeout_s, interval_s=0.02):
        if is_true():
            return time.monotonic() - started
    raise RuntimeError("it did not become so in time")


def _is_green(node: Node) -> bool:
    return node.sql("SELECT health FROM sys.cluster_health")["rows"] == [["GREEN"]]


def run() -> list[Claim]:
    return [*_writes(), *_searches(), *_recovery(), *_balance(), _allocation()]


def _writes() -> list[Claim]:
    claims = []
    rates: dict[str, float] = {}
    with _cluster() as cluster:
        node = cluster.nodes[0]
        for replicas in range(3):
            node.sql(
                "CREATE TABLE singles (id BIGINT PRIMARY KEY, name TEXT) CLUSTERED INTO 4 SHARDS "
                f"WITH (number_of_replicas = {replicas})"
            )
            node.sql(
                "CREATE TABLE batches (id INTEGER, name TEXT, value DOUBLE) CLUSTERED INTO 4 SHARDS "
                f"WITH (number_of_replicas = {replicas})"
            )
            _wait(lambda: _is_green(node))
            found = {
                f"single inserts, {clients} connections": pgbench(
                    node.psql_port, SINGLE, user="crate", database="doc", clients=clients
                ).per_second
                for clients in (1, 8, 64)
            }
            started = time.perf_counter()
            for _ in range(50):
                node.sql(BATCH)
            found["rows in batches of 1,000"] = 50_000 / (time.perf_counter() - started)
            for name, rate in found.items():
                if replicas:
                    claims.append(Claim(f"{name}, {replicas} replica(s)", rate, rates[name], "/s", "none", 0.6, False))
                else:
                    rates[name] = rate
            node.sql("DROP TABLE singles")
            node.sql("DROP TABLE batches")
    return claims


def _searches() -> list[Claim]:
    """Measure query throughput through one node, which reads more shards locally the more replicas there are."""
    claims = []
    peers: dict[str, float] = {}
    with _cluster() as cluster:
        node = cluster.nodes[0]
        for replicas in range(3):
            for size in (10_000, 1_000_000):
                node.sql(
                    "CREATE TABLE found (id INTEGER PRIMARY KEY, value INTEGER) CLUSTERED INTO 6 SHARDS "
                    f"WITH (number_of_replicas = {replicas})"
                )
                node.sql("INSERT INTO found SELECT g, g % 1000 FROM generate_series(1, ?) g", [size])
                node.sql("REFRESH TABLE found")
                _wait(lambda: _is_green(node))
                time.sleep(2)  # Nodes exchange their table sizes once a second.
                name = f"searches of {size:,} rows, 8 connections"
                found = pgbench(node.psql_port, SEARCH, user="crate", database="doc", clients=8).per_second
                if replicas:
                    claims.append(Claim(f"{name}, {replicas} replica(s)", found, peers[name], "/s", "none", 1, False))
                else:
                    peers[name] = found
                node.sql("DROP TABLE found")
    return claims


class _Clients:
    """One client that keeps updating a row and one that reads it by key and by scan, both through a surviving node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._is_over = threading.Event()
        self.successes = [time.monotonic()]
        self.failed_reads: list[str] = []
        self.longest_read_s = 0.0
        self._threads = [threading.Thread(target=run) for run in (self._write, self._read)]

    def __enter__(self) -> _Clients:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def _write(self) -> None:
        while not self._is_over.is_set():
            try:
                self._node.sql("UPDATE t SET n = n + 1 WHERE id = 1", timeout_s=_WRITER_TIMEOUT_S)
            except SqlError, OSError:
                continue
            self.successes.append(time.monotonic())

    def _read(self) -> None:
        while not self._is_over.is_set():
            begun = time.monotonic()
            try:
                self._node.sql("SELECT count(*) FROM t WHERE n >= 0", timeout_s=_WRITER_TIMEOUT_S)
                self.longest_read_s = max(self.longest_read_s, time.monotonic() - begun)
                self._node.sql("SELECT n FROM t WHERE id = 1", timeout_s=_WRITER_TIMEOUT_S)
            except (SqlError, OSError) as error:
                self.failed_reads.append(str(error))

    def gap_s(self, since: float) -> float:
        """Return the longest gap between acknowledged writes that ended after ``since``."""
        times = [at for at in self.successes if at >= since]
        before = max(at for at in self.successes if at < since)
        return max(b - a for a, b in zip([before, *times], times, strict=False))


def run_failover() -> list[Claim]:
    """Measure the interruption of writes and reads when the primary's node is killed or paused."""
    gaps: dict[str, list[float]] = {"kill -9": [], "silence": []}
    searches: dict[str, list[float]] = {kind: [] for kind in gaps}
    failed = 0
    with _cluster() as cluster:
        first = cluster.nodes[0]
        first.sql(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 2)"
        )
        first.sql("INSERT INTO t VALUES (1, 0)")
        for kind in gaps:
            for _ in range(KILLS if kind == "kill -9" else 2):
                _wait(lambda: _is_green(first))
                name = first.sql("SELECT node['name'] FROM sys.shards WHERE primary")["rows"][0][0]
                victim = next(node for node in cluster.nodes if node.name == name)
                asked = next(node for node in cluster.nodes if node is not victim)
                assert victim.process is not None
                with _Clients(asked) as clients:
                    time.sleep(0.5)
                    at = time.monotonic()
                    victim.kill() if kind == "kill -9" else victim.process.send_signal(signal.SIGSTOP)
                    time.sleep(2 if kind == "kill -9" else 8)
                gaps[kind].append(clients.gap_s(at))
                searches[kind].append(clients.longest_read_s)
                failed += len(clients.failed_reads)
                victim.start() if kind == "kill -9" else victim.process.send_signal(signal.SIGCONT)
                cluster.wait_ready()
    return [
        Claim("write gap, primary killed, median", statistics.median(gaps["kill -9"]), 0.5, "s", "aim", 1, True),
        Claim("write gap, primary silent, longest", max(gaps["silence"]), 5, "s", "aim", 1, True),
        Claim("longest search, a node killed", max(searches["kill -9"]), 0.5, "s", "aim", 1, True),
        Claim("longest search, a node silent", max(searches["silence"]), 5, "s", "aim", 1, True),
        Claim("reads that failed meanwhile", failed, 1, "", "aim: 0", 0, True),
    ]


def _recovery() -> list[Claim]:
    """Compare the file-based recovery of a large replica with copying and fsyncing the same files on the same disk."""
    with _cluster(2) as cluster:
        node = cluster.nodes[0]
        node.sql("SET GLOBAL indices.recovery.max_bytes_per_sec = 0")
        node.sql("CREATE TABLE t (id BIGINT, a TEXT, b DOUBLE) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
        for first in range(0, 10_000_000, 2_000_000):
            node.sql(
                f"INSERT INTO t SELECT g, md5(g::text), random() FROM generate_series({first}, {first + 1_999_999}) g",
                timeout_s=600,
            )
        node.sql("OPTIMIZE TABLE t", timeout_s=600)
        path, size = node.sql("SELECT path, size FROM sys.shards WHERE primary")["rows"][0]
        copied_s = _time_file_copy(Path(path), node.data / "copied")
        node.sql("ALTER TABLE t SET (number_of_replicas = 1)")
        took_s = _wait(lambda: _is_green(node), 600)
    rate, peer = size / 1e6 / took_s, size / 1e6 / copied_s
    return [Claim(f"recovery of {size / 2**30:.1f} GiB by files", rate, peer, "MB/s", "copy", 0.6, False)]


def _time_file_copy(source: Path, target: Path) -> float:
    """Copy and fsync a directory's files, and return the seconds that took."""
    started = time.monotonic()
    for file in sorted(source.rglob("*")):
        if file.is_file():
            copy = target / file.relative_to(source)
            copy.parent.mkdir(parents=True, exist_ok=True)
            with file.open("rb") as read, copy.open("wb") as written:
                shutil.copyfileobj(read, written, 2 << 20)
                written.flush()
                os.fsync(written.fileno())
    return time.monotonic() - started


def _balance() -> list[Claim]:
    """Time the rebalancing after a node joins a cluster with a thousand shards, then measure its idle memory and CPU
    use.
    """
    with _cluster() as cluster:
        first, _, last = cluster.nodes
        last.stop()
        for number in range(25):
            first.sql(f"CREATE TABLE t{number} (a INTEGER) CLUSTERED INTO 20 SHARDS WITH (number_of_replicas = 1)")
        _wait(lambda: _is_green(first))
        last.start()

        def is_balanced() -> bool:
            rows = first.sql("SELECT node['name'], count(*) FROM sys.shards WHERE state = 'STARTED' GROUP BY 1")["rows"]
            counts = [count for _, count in rows]
            return len(counts) == 3 and max(counts) - min(counts) <= 25

        took_s = _wait(is_balanced, 600)
        assert last.process is not None
        process = psutil.Process(last.process.pid)
        time.sleep(3)
        process.cpu_percent()
        time.sleep(5)
        percent, memory = process.cpu_percent(), process.memory_info().rss / 2**20
    return [
        Claim("1,000 shards balanced after a join", took_s, 60, "s", "aim", 1, True),
        Claim("memory of a node with 330 of them", memory, 300, "MiB", "aim", 1, True),
        Claim("its processor at rest", percent, 2, "%", "aim", 1, True),
    ]


def _allocation() -> Claim:
    """Time the allocation of a new table in a cluster state with 10,000 shards on 50 nodes."""
    nodes = {
        f"n{i:02}": NodeInfo(
            id=f"n{i:02}", name=f"n{i:02}", ephemeral_id="1", host=f"h{i}", transport_port=1, http_port=1, psql_port=1
        )
        for i in range(50)
    }
    state = change_nodes(ClusterState(), nodes)
    columns = (ColumnDefinition(oid=0, name="a", type=INTEGER),)
    times = []
    for number in range(510):
        definition = TableDefinition(
            name=RelationName("doc", f"t{number}"), uuid=f"t{number}", oid=0, columns=columns, shards=20
        )
        started = time.perf_counter()
        state = apply(state, CreateTable(definition=definition))
        times.append((time.perf_counter() - started) * 1000)
        state = msgspec.structs.replace(state, version=state.version + 1)
    return Claim(
        "a table of 20 shards among 10,000 on 50 nodes", statistics.median(times[-10:]), 50, "ms", "aim", 1, True
    )
