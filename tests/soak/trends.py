"""Measures what a node uses and how full its caches are, and judges whether that grows in the second half of a run."""

import os
import time
from statistics import median
from typing import NamedTuple

from cratepy.resources.caches import CacheName
from tests.soak.nodes import read_metrics

#: How much larger the median of each measure may be in the last quarter than in the third. None sets no bound.
GROWTH_MAX = {
    "private memory (MiB)": 1.05,
    "mapped files (MiB)": None,
    "Python blocks (k)": 1.03,
    "Arrow's pool (MiB)": None,
    "shard copies": 1.25,
    "threads": 1.25,
    "descriptors a shard": 1.25,
    "files a shard": 1.25,
    "query (ms)": 1.5,
    "commit records": 1,
    "commit table (MiB)": None,
}
#: What a measure may grow by beyond that factor. Commit records are usually at 0, and one commit has up to seven.
_ALLOWANCES = {"commit records": 7}
_PROBE_INTERVAL_S = 0.25
#: Python's blocks are read only in one of this many probes, because that takes a request.
_PROBES_PER_REQUEST = 8


class Fill(NamedTuple):
    """The state of a cache or log. It is full once it has evicted something."""

    size: float
    limit: float
    is_full: bool


class Sample(NamedTuple):
    measures: dict[str, float]
    fills: dict[str, Fill]


class Memory(NamedTuple):
    private_bytes: int
    python_blocks: float


class Trend(NamedTuple):
    name: str
    third: float
    last: float
    is_flat: bool


def watch_least_memory(node, *, seconds):
    """Wait for this time, and return the node's least memory without mapped files, and its least Python blocks.

    Running queries and the allocators' delays add tens of MiB for moments, and up to a third of the blocks. A leak
    raises the least values too.
    """
    process, deadline, seen, blocks = node.list_processes()[0], time.monotonic() + seconds, [], []
    while not seen or time.monotonic() < deadline:
        time.sleep(_PROBE_INTERVAL_S)
        memory = process.memory_info()
        if len(seen) % _PROBES_PER_REQUEST == 0:
            blocks.append(read_metrics(node)["python_blocks"])
        seen.append(memory.rss - memory.shared)
    return Memory(min(seen), min(blocks))


def measure(node, *, least_memory, latencies_ms, commit_records):
    """Return a sample of the node."""
    process, metrics = node.list_processes()[0], read_metrics(node)
    ((copies,),) = node.sql("SELECT count(*) FROM sys.shards WHERE node['name'] = ?", [node.name])["rows"]
    ((commit_table_bytes,),) = node.sql("SELECT max(size) FROM sys.shards WHERE table_name = 'commit_records'")["rows"]
    measures = {
        "private memory (MiB)": least_memory.private_bytes / 2**20,
        "mapped files (MiB)": process.memory_info().shared / 2**20,
        "Python blocks (k)": least_memory.python_blocks / 1000,
        "Arrow's pool (MiB)": metrics["arrow_pool_bytes"] / 2**20,
        "shard copies": copies,
        "threads": process.num_threads(),
        "descriptors a shard": process.num_fds() / copies,
        "files a shard": sum(len(names) for _, _, names in os.walk(node.data / "nodes/0/indices")) / copies,
        "query (ms)": median(latencies_ms),
        "commit records": commit_records,
        "commit table (MiB)": (commit_table_bytes or 0) / 2**20,
    }
    figures = {
        str(name): [metrics[f"cache_{figure} {name}"] for figure in ("size", "size_limit", "evictions_total")]
        for name in CacheName
    }
    figures["cold files"] = [metrics[f"cold_cache_{figure}"] for figure in ("bytes", "limit_bytes", "evictions_total")]
    fills = {name: Fill(size, limit, evictions > 0) for name, (size, limit, evictions) in figures.items()}
    ((logged,),) = node.sql("SELECT count(*) FROM sys.jobs_log WHERE node['name'] = ?", [node.name])["rows"]
    ((logged_max,),) = node.sql("SELECT settings['stats']['jobs_log_size'] FROM sys.cluster")["rows"]
    fills["sys.jobs_log"] = Fill(logged, logged_max, logged >= logged_max)
    return Sample(measures, fills)


def compare_quarters(samples):
    """Compare the last quarter of evenly spaced samples with the one before."""
    trends = []
    for name, growth_max in GROWTH_MAX.items():
        third, last = _find_medians([one.measures[name] for one in samples])
        is_flat = growth_max is None or last <= third * growth_max + _ALLOWANCES.get(name, 0)
        trends.append(Trend(name, third, last, is_flat))
    return trends


def describe_caches(samples):
    """Yield a line for each cache, and one that names those which were not full after the first half."""
    yield f"{'cache':20} {'third quarter':>14} {'last quarter':>14} {'limit':>14}  full after"
    unfilled = []
    for name, fill in samples[-1].fills.items():
        third, last = _find_medians([one.fills[name].size for one in samples])
        share = next(((n + 1) / len(samples) for n, one in enumerate(samples) if one.fills[name].is_full), None)
        when = "never" if share is None else f"{share:.0%} of the run"
        yield f"{name:20} {third:14,.0f} {last:14,.0f} {fill.limit:14,.0f}  {when}"
        if share is None or share > 0.5:
            unfilled.append(name)
    yield f"not full after the first half: {', '.join(unfilled) or 'none'}"


def _find_medians(values):
    """Return the medians of the third quarter and of the last."""
    quarter = max(1, len(values) // 4)
    return median(values[-2 * quarter : -quarter]), median(values[-quarter:])
