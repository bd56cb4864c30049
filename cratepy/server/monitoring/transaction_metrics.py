"""Collects the metrics of this node's transactions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from cratepy.shards.transactions.service import Transactions


def collect_transaction_metrics(transactions: Transactions) -> Iterator[Any]:
    """Yield Prometheus metric families. Transactions that have neither written nor locked are not counted."""
    from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

    counts = transactions.counts
    yield CounterMetricFamily("cratepy_transaction_commits", "Transactions that committed", counts["commits"])
    yield CounterMetricFamily(
        "cratepy_transaction_rollbacks", "Transactions that were rolled back", counts["rollbacks"]
    )
    yield CounterMetricFamily(
        "cratepy_transaction_unknown_commits",
        "Commits whose outcome the client was not told",
        counts["unknown_commits"],
    )
    yield CounterMetricFamily("cratepy_deadlocks", "Statements that failed to end a deadlock", counts["deadlocks"])
    yield GaugeMetricFamily(
        "cratepy_commit_parts_pending",
        "Parts of commits that their shards have not confirmed, on the primary of sys.commit_records",
        transactions.table.count_pending_parts(),
    )
