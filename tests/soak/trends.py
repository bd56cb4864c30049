"""Measures what a node uses, and judges whether that grows over the second half of a run."""

import os
from statistics import median
from typing import NamedTuple

#: How much larger the median of each measure may be in the last quarter than in the third.
_GROWTH_MAX = {
    "memory (MiB)": 1.1,
    "threads": 1.25,
    "descriptors a shard": 1.25,
    "files a shard": 1.25,
    "query (ms)": 1.5,
}


class Trend(NamedTuple):
    name: str
    third: float
    last: float
    is_flat: bool


def measure(node, latencies_ms):
    """Return the measures of a node. Files are counted for each shard copy, since every hour brings a partition."""
    (process,) = node.list_processes()[:1]
    ((copies,),) = node.sql("SELECT count(*) FROM sys.shards WHERE node['name'] = ?", [node.name])["rows"]
    return {
        "memory (MiB)": process.memory_info().rss / 2**20,
        "threads": process.num_threads(),
        "descriptors a shard": process.num_fds() / copies,
        "files a shard": sum(len(names) for _, _, names in os.walk(node.data)) / copies,
        "query (ms)": median(latencies_ms),
    }


def compare_quarters(samples):
    """Compare the last quarter of evenly spaced samples with the one before."""
    quarter = len(samples) // 4
    trends = []
    for name, growth_max in _GROWTH_MAX.items():
        third, last = (
            median(one[name] for one in some) for some in (samples[-2 * quarter : -quarter], samples[-quarter:])
        )
        trends.append(Trend(name, third, last, last <= third * growth_max))
    return trends
