"""Collects the metrics that say whether this node's logs of statements are complete."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from cratepy.execution.jobs_log import JobsLog
from cratepy.statements.audit.recorder import AuditRecorder


def collect_jobs_log_metrics(log: JobsLog) -> Iterator[Any]:
    """Yield the counters of the filters of the jobs log as Prometheus metric families."""
    from prometheus_client.core import CounterMetricFamily

    yield CounterMetricFamily(
        "cratepy_jobs_log_filter_errors", "Failures of a filter, whose statements were kept", log.filter_errors
    )
    yield CounterMetricFamily(
        "cratepy_jobs_log_dropped", "Statements that were left out because the filters were too slow", log.unfiltered
    )


def collect_audit_metrics(recorder: AuditRecorder) -> Iterator[Any]:
    """Yield the metrics of the audit log as Prometheus metric families."""
    from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

    queue = recorder.queue
    yield GaugeMetricFamily("cratepy_audit_enabled", "1 if the audit log is on", int(recorder.is_enabled))
    yield GaugeMetricFamily("cratepy_audit_waiting", "Entries of the audit log that are not written yet", len(queue))
    yield CounterMetricFamily("cratepy_audit_written", "Entries that were written to the audit log", queue.written)
    yield CounterMetricFamily("cratepy_audit_lost", "Events that found no room in the audit log's queue", queue.lost)
