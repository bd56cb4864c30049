"""Measures many nodes that start at once, and a node with many shards of which most are idle.

``python -m benchmarks.large_clusters [--nodes 30] [--shards 10000]``; 0 skips a part. Each part returns one line.
"""

from __future__ import annotations

import argparse
import tempfile
import time
from pathlib import Path
from typing import Final

import psutil

from cratepy import limits
from cratepy.resources import machine
from harness.installs import InstalledCluster
from harness.processes import Node, SqlError, polls

_SHARDS_PER_DAY: Final = 4
_DAYS_PER_INSERT: Final = 25
_ROWS_PER_DAY: Final = 64
_IDLE_S: Final = 10.0
_TIMEOUT_S: Final = 600.0


def start_at_once(nodes: int = 30) -> str:
    """Start the nodes of a new cluster together, and report the time until each of them knows all the others.

    The floor is the time that the processors need to start as many single nodes, which is mostly Python's imports.
    """
    with tempfile.TemporaryDirectory(prefix="bench-start-") as directory:
        with InstalledCluster(Path(directory) / "alone", size=1) as alone:
            floor_s = nodes * _processor_seconds(alone.nodes[0]) / machine.processors()
        cluster = InstalledCluster(Path(directory), size=nodes)
        started = time.perf_counter()
        try:
            for node in cluster.nodes:
                node.start()
            for node in cluster.nodes:
                # sys.cluster is answered locally. A query of sys.nodes would connect its node to all the others.
                if not any(_has_master(node) for _ in polls(_TIMEOUT_S, interval_s=0.2)):
                    raise RuntimeError(f"{node.name} has found no master")
            seconds = time.perf_counter() - started
            used_s = sum(map(_processor_seconds, cluster.nodes))
            connections = sum(map(_count_accepted_connections, cluster.nodes))
            assert cluster.nodes[0].sql("SELECT count(*) FROM sys.nodes")["rows"] == [[nodes]]
        finally:
            cluster.stop()
    return (
        f"{nodes} nodes in {seconds:.1f} s (floor {floor_s:.1f} s), {used_s:.1f} s of CPU, "
        f"{connections} of {nodes * (nodes - 1)} possible connections"
    )


def many_shards(shards: int = 10_000) -> str:
    """Fill a node with daily partitions and restart it. Report what its shards cost while idle, and to read again."""
    days = shards // _SHARDS_PER_DAY
    with (
        tempfile.TemporaryDirectory(prefix="bench-shards-") as directory,
        InstalledCluster(Path(directory), size=1) as cluster,
    ):
        (node,) = cluster.nodes
        node.sql(f"SET GLOBAL PERSISTENT cluster.max_partitions_per_table = {days}")
        node.sql(
            "CREATE TABLE t (day INT, id INT, host TEXT, v DOUBLE PRECISION, PRIMARY KEY (day, id)) "
            f"CLUSTERED INTO {_SHARDS_PER_DAY} SHARDS PARTITIONED BY (day) WITH (number_of_replicas = 0)"
        )
        assert node.sql("SELECT sum(v) FROM t")["rows"] == [[None]]  # This loads the engine.
        empty_bytes = _private_bytes(node)
        for first in range(0, days, _DAYS_PER_INSERT):
            node.sql(
                "INSERT INTO t SELECT day, id, 'host' || id, id "
                f"FROM generate_series({first}, {min(first + _DAYS_PER_INSERT, days) - 1}) AS d (day), "
                f"generate_series(1, {_ROWS_PER_DAY}) AS i (id)",
                timeout_s=_TIMEOUT_S,
            )
        node.sql("OPTIMIZE TABLE t", timeout_s=_TIMEOUT_S)
        node.stop()
        started = time.perf_counter()
        node.start()
        cluster.wait_ready()
        assert any(_count_rows(node) == days * _ROWS_PER_DAY for _ in polls(_TIMEOUT_S))
        restart_s = time.perf_counter() - started
        time.sleep(limits.TRIM_INTERVAL_S)
        before_s = _processor_seconds(node)
        time.sleep(_IDLE_S)
        idle_share = (_processor_seconds(node) - before_s) / _IDLE_S
        files, shard_bytes = _process(node).num_fds(), (_private_bytes(node) - empty_bytes) / shards
        started = time.perf_counter()
        node.sql("SELECT sum(v) FROM t", timeout_s=_TIMEOUT_S)
        scan_s = time.perf_counter() - started
    return (
        f"{shards:,} shards: restart {restart_s:.1f} s, {files} open files, {shard_bytes / limits.KIB:.0f} KiB each, "
        f"{idle_share:.1%} CPU when idle, first scan of all {scan_s:.1f} s"
    )


def _count_rows(node: Node) -> int | None:
    """Return the number of rows in the table, or None if its shards take longer to open than a query waits."""
    try:
        return int(node.sql("SELECT count(*) FROM t", timeout_s=_TIMEOUT_S)["rows"][0][0])
    except SqlError as error:
        if "still being opened" not in error.message:
            raise
        return None


def _has_master(node: Node) -> bool:
    return node.is_ready() and node.sql("SELECT master_node FROM sys.cluster")["rows"] != [[None]]


def _process(node: Node) -> psutil.Process:
    assert node.process is not None
    return psutil.Process(node.process.pid)


def _processor_seconds(node: Node) -> float:
    return float(sum(_process(node).cpu_times()[:2]))


def _private_bytes(node: Node) -> int:
    memory = _process(node).memory_info()
    return int(memory.rss - memory.shared)


def _count_accepted_connections(node: Node) -> int:
    connections = _process(node).net_connections()
    return sum(one.status == psutil.CONN_ESTABLISHED and one.laddr.port == node.transport_port for one in connections)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.large_clusters", description=__doc__)
    parser.add_argument("--nodes", type=int, default=30)
    parser.add_argument("--shards", type=int, default=10_000)
    arguments = parser.parse_args()
    if arguments.nodes:
        print(start_at_once(arguments.nodes), flush=True)
    if arguments.shards:
        print(many_shards(arguments.shards), flush=True)


if __name__ == "__main__":
    main()
