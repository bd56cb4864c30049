"""Builds the metrics of the node's background tasks. They name no table and quote no error."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from cratepy.runtime.background import Task, TaskStatus


def collect_task_metrics(statuses: Mapping[Task, TaskStatus]) -> Iterator[Any]:
    """Yield the Prometheus metric families of the tasks. A time has no sample until its event has happened."""
    from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

    failures, failing, succeeded_at, failed_at = (
        family(f"cratepy_task_{name}", text, labels=["task"])
        for family, name, text in (
            (CounterMetricFamily, "failures", "Errors of a background task"),
            (GaugeMetricFamily, "failing", "Tables, shards or other subjects for which a background task is failing"),
            (GaugeMetricFamily, "last_success_timestamp_seconds", "When a background task last succeeded"),
            (GaugeMetricFamily, "last_failure_timestamp_seconds", "When a background task last failed"),
        )
    )
    for task, status in statuses.items():
        failures.add_metric([task.label], status.failures)
        failing.add_metric([task.label], len(status.failing))
        if status.last_success_ms is not None:
            succeeded_at.add_metric([task.label], status.last_success_ms / 1000)
        if status.last_failure is not None:
            failed_at.add_metric([task.label], status.last_failure.at_ms / 1000)
    yield from (failures, failing, succeeded_at, failed_at)
