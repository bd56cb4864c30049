"""Runs the click queries over 30 million rows on a node that the kernel kills if it uses more than 2 GiB.

The node runs in its own cgroup below that of this process, which requires root or a delegated cgroup.
"""

from __future__ import annotations

import contextlib
import os
import re
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from benchmarks import clicks, engines
from benchmarks.common import Claim
from harness.installs import InstalledCluster
from harness.processes import peak_memory_mib

ROWS = int(os.environ.get("BENCH_ROWS", "30000000"))
LIMIT_MIB = 2048


def run() -> list[Claim]:
    with contextlib.ExitStack() as stack:
        try:
            group = stack.enter_context(memory_group(LIMIT_MIB * 2**20))
        except OSError as error:
            print(f"left out: no control group can be made here ({error})")
            return []
        cluster = InstalledCluster(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-"))), size=1)
        (node,) = cluster.nodes
        node.prefix = ("sh", "-c", 'echo $$ > "$0" && exec "$@"', str(group / "cgroup.procs"))
        stack.enter_context(cluster)
        peak = stack.enter_context(peak_memory_mib(node))
        clicks.load(node, ROWS)
        claims = [Claim(f"peak of memory, loading {ROWS:,} rows", peak(), LIMIT_MIB, "MiB", "the limit", 1, True)]
        ours, began = engines.cratepy(node), time.perf_counter()
        for name, sql in clicks.QUERIES.items():
            print(f"{name:32}{engines.milliseconds(ours, sql, 1):10,.0f} ms", flush=True)
        print(f"{len(clicks.QUERIES)} queries in {time.perf_counter() - began:.0f} s")
        claims.append(Claim("peak of memory, one query at a time", peak(), LIMIT_MIB, "MiB", "the limit", 1, True))
        with ThreadPoolExecutor(10) as threads:
            assert len(list(threads.map(partial(node.sql, timeout_s=3600), list(clicks.QUERIES.values())[11:21]))) == 10
        return [*claims, Claim("peak of memory, ten at once", peak(), LIMIT_MIB, "MiB", "the limit", 1, True)]


@contextlib.contextmanager
def memory_group(limit_bytes: int) -> Iterator[Path]:
    """Create a cgroup (v1 or v2) with this memory limit, and remove it on exit. It must be empty by then."""
    groups = Path("/proc/self/cgroup").read_text()
    first = re.search(r"^\d+:memory:(.*)$", groups, re.MULTILINE)
    own = f"/sys/fs/cgroup/memory{first[1]}" if first else f"/sys/fs/cgroup{groups.rpartition('::')[2].strip()}"
    group = Path(own) / f"cratepy-bench-{os.getpid()}"
    group.mkdir()
    try:
        (group / ("memory.limit_in_bytes" if first else "memory.max")).write_text(str(limit_bytes))
        yield group
    finally:
        group.rmdir()
