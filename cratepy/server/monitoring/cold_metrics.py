"""Collects the metrics of cold partitions: the cluster's tiers and moves, and this node's cache and requests."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_changes import select_cold
from cratepy.storage.cold.reader import ColdReader


def collect_cold_metrics(state: ClusterState, reader: ColdReader) -> Iterator[Any]:
    """Yield the metrics as Prometheus metric families."""
    from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

    tiers = [cold for table in select_cold(state.tables) if (cold := table.definition.cold) is not None]
    cache, counts = reader.cache, reader.counts
    for name, text, value in (
        ("cold_partitions", "Partitions that are read from a repository", sum(tier.is_remote for tier in tiers)),
        ("cold_bytes", "Size of the files of cold partitions", sum(tier.size_bytes for tier in tiers)),
        ("cold_moves", "Partitions that are being moved", sum(tier.phase != "cold" for tier in tiers)),
        ("cold_moves_failing", "Moves that keep failing", sum(bool(tier.problem) for tier in tiers)),
        ("cold_partitions_damaged", "Cold partitions with damaged files", sum(bool(cold.damaged) for cold in tiers)),
        ("cold_releases", "Dropped cold partitions whose files are still to be deleted", len(state.cold_releases)),
        ("cold_cache_bytes", "Disk space of this node's cache of cold partitions", cache.size_bytes),
        ("cold_cache_limit_bytes", "Disk space that the cache of cold partitions may take", cache.bytes_max),
    ):
        yield GaugeMetricFamily(f"cratepy_{name}", text, value)
    for name, text, value in (
        ("cold_cache_hits", "Reads of cold partitions that the cache has answered", counts.cache_hits),
        ("cold_cache_evictions", "Entries that the cache of cold partitions has evicted", cache.evictions),
        ("cold_requests", "Range requests that queries have sent to repositories", counts.requests),
        ("cold_fetched_bytes", "Bytes that queries have requested from repositories", counts.fetched_bytes),
        ("cold_read_failures", "Reads of cold partitions that have failed", counts.failures),
    ):
        yield CounterMetricFamily(f"cratepy_{name}", text, value)
