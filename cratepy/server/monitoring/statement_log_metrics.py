"""Collects the metrics that say whether this node's logs of statements are complete."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from cratepy.execution.jobs_log import JobsLog


def collect_jobs_log_metrics(log: JobsLog) -> Iterator[Any]:
    """Yield the counters of the filters of the jobs log as Prometheus metric families."""
    from prometheus_client.core import CounterMetricFamily

    yield CounterMetricFamily(
        "cratepy_jobs_log_filter_errors", "Failures of a filter, whose statements were kept", log.filter_errors
    )
    yield CounterMetricFamily(
        "cratepy_jobs_log_dropped", "Statements that were left out because the filters were too slow", log.unfiltered
    )
