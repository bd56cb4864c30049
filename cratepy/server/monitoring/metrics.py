"""Renders this node's metrics in Prometheus' text format, for ``GET /metrics``.

The counters of agents' rows are labelled with tables, as far as the reader may see those. No other series names a table
or user. On a machine with several processes, any of them answers with the series of all, labelled by process. A sum
would fall whenever one of them restarts.
"""

from __future__ import annotations

import itertools
import shutil
import sys
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, Final

import msgspec
import psutil
import pyarrow as pa
import trio

from cratepy.cluster.service import ClusterService
from cratepy.cluster.siblings import ask_siblings
from cratepy.execution.ingest_counts import restrict_counts
from cratepy.execution.job_metrics import DURATION_BOUNDS, DurationHistogram
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.rule_states import show_groups
from cratepy.model.cluster.table_health import list_missing_copies
from cratepy.model.cluster.view_dependencies import list_materialized_views
from cratepy.model.settings.access_paths import AccessPath
from cratepy.resources import machine
from cratepy.resources.caches import COUNTERS
from cratepy.runtime.background import Pause, Task
from cratepy.server.monitoring.background_metrics import collect_background_metrics
from cratepy.server.monitoring.cold_metrics import collect_cold_metrics
from cratepy.server.monitoring.rule_metrics import collect_rule_metrics, collect_rule_totals
from cratepy.server.monitoring.statement_log_metrics import collect_audit_metrics, collect_jobs_log_metrics
from cratepy.server.monitoring.task_metrics import collect_task_metrics
from cratepy.server.monitoring.transaction_metrics import collect_transaction_metrics
from cratepy.server.statement_services import StatementServices, engine_memory_bytes
from cratepy.statements.client_memory import ClientMemory
from cratepy.storage.shard_stats import SHARD_METRICS

#: How often the event loop's delay is measured.
LOOP_PROBE_INTERVAL_S: Final = 0.5

_COLLECT_ACTION: Final = "node/metrics"
_INGEST_OUTCOMES: Final = {
    "accepted": "the node has acknowledged",
    "repeated": "the node has skipped as a retry of stored log records",
    "refused": "the node has refused for good",
    "deferred": "the sender has to send again",
}


class _Collect(msgspec.Struct, frozen=True):
    """A request for the metrics of another process of the same machine, as ``user`` may see them."""

    user: str = ""


class _Family(msgspec.Struct, frozen=True):
    """One metric of a process. Each sample has a name, labels and a value."""

    name: str
    text: str
    type: str
    samples: list[tuple[str, dict[str, str], float]]


class _Collected(msgspec.Struct, frozen=True):
    """The metrics of one process."""

    process: int
    families: list[_Family]


class Metrics:
    """The Prometheus collector for this node's statement, cluster, memory and shard metrics."""

    def __init__(self, cluster: ClusterService, services: StatementServices, *, memory_bytes: int) -> None:
        self._cluster, self._services, self._memory_bytes = cluster, services, memory_bytes
        self._delays = DurationHistogram()

    async def watch_event_loop(self) -> None:
        """Measure how late the event loop's timers fire, until cancelled."""

        async def probe() -> Pause:
            due = trio.current_time() + LOOP_PROBE_INTERVAL_S
            await trio.sleep_until(due)
            self._delays.add(trio.current_time() - due)
            return Pause(0)

        await self._cluster.tasks.repeat(Task.EVENT_LOOP_PROBE, probe)

    def render(self, user: str) -> bytes:
        """Return all metrics in Prometheus' text format, as the user may see them.

        Call on a worker thread; the first call imports the client library.
        """
        return _render(self.collect(user))

    def collect(self, user: str) -> Iterator[Any]:
        """Yield the node's current metrics as Prometheus metric families."""
        from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily

        statements = HistogramMetricFamily("cratepy_statement_seconds", "Durations of statements", labels=["kind"])
        failed = CounterMetricFamily("cratepy_statements_failed", "Statements that failed", labels=["kind"])
        rows = CounterMetricFamily("cratepy_statement_rows", "Rows returned or changed", labels=["kind"])
        for kind, durations in self._services.execution.jobs.durations.copy().items():
            statements.add_metric([kind], _buckets(durations), durations.total_s)
            failed.add_metric([kind], durations.failed)
            rows.add_metric([kind], durations.rows)
        connections = GaugeMetricFamily("cratepy_connections", "Open sessions", labels=["protocol"])
        for protocol in ("http", "psql"):
            connections.add_metric(
                [protocol], sum(session.protocol == protocol for session in self._services.for_sessions.sessions)
            )
        paths = CounterMetricFamily(
            "cratepy_access_paths", "Statements that took or declined an access path", labels=["path", "outcome"]
        )
        totals = self._services.execution.jobs.path_counts.totals()
        for labels in itertools.product(map(str, AccessPath), ("taken", "declined")):
            paths.add_metric(labels, totals[labels])
        yield from (statements, failed, rows, connections, paths)
        # The library's own collector would list all open files, and there are thousands.
        yield GaugeMetricFamily(
            "process_resident_memory_bytes",
            "Resident memory, including mapped files",
            psutil.Process().memory_info().rss,
        )
        yield CounterMetricFamily("process_cpu_seconds", "Processor time", machine.processor_seconds()[1])
        yield HistogramMetricFamily(
            "cratepy_event_loop_delay_seconds", "How late a timer ran", _buckets(self._delays), self._delays.total_s
        )
        for name, text, value in (
            *self._collect_cluster_gauges(),
            *self._collect_memory_gauges(),
            *self._collect_shard_gauges(),
        ):
            yield GaugeMetricFamily(f"cratepy_{name}", text, value)
        yield from _collect_client_memory(self._services.for_sessions.client_memory)
        yield from _collect_cache_counters()
        yield from self._collect_view_gauges()
        yield from self._collect_clock_gauges()
        yield from collect_task_metrics(self._cluster.tasks.list_statuses())
        yield from collect_background_metrics(self._cluster.state, self._services.for_sessions.clock.wall_ms(), user)
        yield from collect_cold_metrics(self._cluster.state, self._services.store.cold)
        yield from collect_transaction_metrics(self._services.execution.transactions)
        yield from collect_audit_metrics(self._services.for_sessions.audit)
        yield from collect_jobs_log_metrics(self._services.execution.jobs.log)
        rule_states = self._services.for_sessions.rule_states
        now_ms = self._services.for_sessions.clock.wall_ms()
        yield from collect_rule_metrics(show_groups(self._cluster.state, rule_states, user), now_ms)
        yield from collect_rule_totals(self._cluster.state, rule_states, now_ms)
        yield from self._collect_ingest_counters(user)

    def _collect_ingest_counters(self, user: str) -> Iterator[Any]:
        """Yield the counters of the rows and requests of agents, a pair for each outcome."""
        from prometheus_client.core import CounterMetricFamily

        access = Access(self._cluster.state.roles, user)
        counts = restrict_counts(self._services.execution.ingest_counts.list_counts(), access)
        for outcome, text in _INGEST_OUTCOMES.items():
            labels = ["protocol", "schema", "table", *(() if outcome in ("accepted", "repeated") else ("reason",))]
            rows = CounterMetricFamily(f"cratepy_ingest_{outcome}_rows", f"Rows of agents that {text}", labels=labels)
            requests = CounterMetricFamily(
                f"cratepy_ingest_{outcome}_requests", f"Requests of agents with data that {text}", labels=labels
            )
            for count in counts:
                if count.key.outcome == outcome:
                    values = [getattr(count.key, label) for label in labels]
                    rows.add_metric(values, count.rows)
                    requests.add_metric(values, count.requests)
            yield from (rows, requests)

    def _collect_view_gauges(self) -> Iterator[Any]:
        """Yield the gauges of each materialized view. Only the master reports them, so that each has one series.

        The label is the oid, because the reader of the metrics may have no privilege to know the name.
        """
        from prometheus_client.core import GaugeMetricFamily

        lag, refreshed, failed = (
            GaugeMetricFamily(f"cratepy_view_{name}", text, labels=["oid"])
            for name, text in (
                ("lag_seconds", "Time since the start of a materialized view's last successful refresh"),
                ("last_refresh_timestamp_seconds", "Start of a materialized view's last successful refresh"),
                ("refresh_failed", "1 if a materialized view's last refresh failed"),
            )
        )
        now_ms = self._services.for_sessions.clock.wall_ms()
        for table, view in list_materialized_views(self._cluster.state) if self._cluster.is_master else ():
            failed.add_metric([str(table.oid)], bool(view.error))
            if view.refreshed_ms is not None:
                lag_ms = view.compute_lag_ms(now_ms)
                lag.add_metric([str(table.oid)], float("inf") if lag_ms is None else lag_ms / 1000)
                refreshed.add_metric([str(table.oid)], view.refreshed_ms / 1000)
        yield from (lag, refreshed, failed)

    def _collect_clock_gauges(self) -> Iterator[Any]:
        """Yield the gauges of wrong clocks and of the time for deleting."""
        from prometheus_client.core import GaugeMetricFamily

        problems = self._cluster.time.find_problems()
        text = "How far a wrong clock is ahead of the others, or behind them if negative"
        errors = GaugeMetricFamily("cratepy_clock_error_seconds", text, labels=["machine"])
        for clock in problems.wrong:
            errors.add_metric([clock.machine], clock.ahead_ms / 1000)
        yield errors
        text = "How far the time for deleting by age is behind the clock"
        yield GaugeMetricFamily("cratepy_clock_held_back_seconds", text, problems.held_back_ms / 1000)

    def _collect_cluster_gauges(self) -> Iterator[tuple[str, str, float]]:
        """Yield the name, help text and value of each gauge about the cluster."""
        cluster, state = self._cluster, self._cluster.state
        unhealthy = list_missing_copies(state)
        missing_primaries = sum(health.missing_primaries for health in unhealthy)
        missing_replicas = sum(health.missing_replicas for health in unhealthy)
        yield "missing_primaries", "Shards of the cluster that cannot be read", missing_primaries
        yield "missing_replicas", "Replicas that are configured but not started", missing_replicas
        yield "nodes", "Nodes of the cluster", len(state.nodes)
        yield "has_master", "1 if this node knows a master", cluster.has_master
        yield "is_healthy", "1 unless node check 201 fails on this node", cluster.health.impairment is None
        yield "is_master", "1 on the master", cluster.is_master
        yield "term", "The election term of the cluster", state.coordination.term
        yield "state_version", "Version of the applied cluster state", state.version
        yield "pending_changes", "Changes of the cluster state that wait on the master", cluster.pending_changes

    def _collect_memory_gauges(self) -> Iterator[tuple[str, str, float]]:
        """Yield the name, help text and value of each gauge about running statements and memory."""
        engine = self._services.engine
        yield (
            "statements_running",
            "Running statements of this node's clients",
            len(self._services.execution.jobs.jobs()),
        )
        yield "fragments_waiting", "Fragments of large queries that wait for memory", engine.waiting
        yield "memory_limit_bytes", "The memory limit that the node is sized for", self._memory_bytes
        yield (
            "engine_pool_limit_bytes",
            "Size of each of the engine's two pools",
            engine_memory_bytes(self._memory_bytes),
        )
        yield "private_memory_bytes", "Resident memory without mapped files", machine.private_memory_bytes()
        yield "python_blocks", "Small objects that the interpreter has allocated", sys.getallocatedblocks()
        yield "arrow_pool_bytes", "Bytes allocated from Arrow's memory pool", pa.total_allocated_bytes()
        yield "column_cache_bytes", "Decoded columns and their indexes", self._services.store.cached_bytes

    def _collect_shard_gauges(self) -> Iterator[tuple[str, str, float]]:
        """Yield the name, help text and value of each gauge about local shards, recoveries and the disk."""
        view = self._services.execution.local_view()
        count, sums = self._services.store.sum_metrics()
        yield "shards", "Open copies of shards", count
        for (name, text), value in zip(SHARD_METRICS.items(), sums, strict=True):
            yield name, text, value
        running = [recovery for recovery in list(view.recoveries().values()) if recovery.ended_s is None]
        yield "recoveries", "File-based recoveries in progress", len(running)
        yield (
            "recovery_bytes_left",
            "Bytes that running recoveries still have to receive",
            sum(recovery.bytes - recovery.bytes_reused - recovery.bytes_recovered for recovery in running),
        )
        disk = shutil.disk_usage(self._services.store.path.parent)
        yield "disk_free_bytes", "Free space on the data disk", disk.free
        yield "disk_total_bytes", "Used and free space on the data disk", disk.used + disk.free
        deleted = self._services.store.list_deleted_files()
        yield "deleted_open_files", "Deleted files that are still open or mapped", len(deleted.paths)
        yield "deleted_open_bytes", "Disk space of the deleted files that are still open or mapped", deleted.size_bytes


def _collect_client_memory(memory: ClientMemory) -> Iterator[Any]:
    """Yield the account of the memory that clients hold, by its parts."""
    from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

    name, labels = "cratepy_client_memory", ["part"]
    held = GaugeMetricFamily(f"{name}_bytes", "Memory that is held for requests and replies", labels=labels)
    capacity = GaugeMetricFamily(f"{name}_limit_bytes", "Share of memory.limit for each part", labels=labels)
    waiting = GaugeMetricFamily(f"{name}_waiting", "Connections that wait for memory", labels=labels)
    refusals = CounterMetricFamily(f"{name}_refusals", "Requests that were refused for lack of memory", labels=labels)
    evictions = CounterMetricFamily(f"{name}_evictions", "Slow clients that lost their memory", labels=labels)
    for part, share in (("requests", memory.requests), ("replies", memory.replies), ("sessions", memory.sessions)):
        held.add_metric([part], share.held_bytes)
        capacity.add_metric([part], share.capacity_bytes)
        waiting.add_metric([part], share.waiting)
        refusals.add_metric([part], share.refusals)
        evictions.add_metric([part], share.evictions)
    for part, pool in (("decoded", memory.decoded), ("work", memory.work)):
        held.add_metric([part], pool.reserved_bytes)
        capacity.add_metric([part], pool.capacity_bytes)
    yield from (held, capacity, waiting, refusals, evictions)


def _collect_cache_counters() -> Iterator[Any]:
    """Yield the counters and sizes of the process's caches."""
    from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

    for family, figure, text in (
        (CounterMetricFamily, "hits", "Lookups that a cache has answered"),
        (CounterMetricFamily, "misses", "Lookups that found no current entry"),
        (CounterMetricFamily, "evictions", "Entries that a full cache has dropped"),
        (GaugeMetricFamily, "size", "Entries or bytes in a cache"),
        (GaugeMetricFamily, "size_limit", "Entries or bytes that a cache may have"),
    ):
        metric = family(f"cratepy_cache_{figure}", text, labels=["cache", "unit"])
        for name, counters in COUNTERS.items():
            metric.add_metric([name.value, name.unit], getattr(counters, figure))
        yield metric


def _render(families: Iterator[Any]) -> bytes:
    """Return metric families in Prometheus' text format."""
    from prometheus_client import generate_latest

    collector: Any = SimpleNamespace(collect=lambda: families)
    return generate_latest(collector)


def _buckets(durations: DurationHistogram) -> list[tuple[str, float]]:
    """Return Prometheus histogram buckets: each upper bound with its cumulative count."""
    return list(zip((*map(str, DURATION_BOUNDS), "+Inf"), itertools.accumulate(durations.counts), strict=True))


class MachineMetrics:
    """The Prometheus collector for all ``count`` processes of a machine, in the process with the given number."""

    def __init__(self, local_metrics: Metrics, cluster: ClusterService, *, number: int, count: int) -> None:
        self._local_metrics, self._cluster, self._number, self._count = local_metrics, cluster, number, count
        cluster.transport.register(_COLLECT_ACTION, _Collect, self._on_collect)

    def render(self, user: str) -> bytes:
        """Return the metrics of all processes in Prometheus' text format. Call on a worker thread of trio."""
        return _render(self._collect(user))

    def _collect(self, user: str) -> Iterator[Any]:
        """Yield the metric families of the processes that answer, and the number of those that do not."""
        from prometheus_client.core import GaugeMetricFamily, Metric

        others = trio.from_thread.run(ask_siblings, self._cluster, _COLLECT_ACTION, _Collect(user), _Collected)
        replies = sorted((self._collect_own(user), *others), key=lambda reply: reply.process)
        merged: dict[str, Metric] = {}
        for reply in replies:
            for family in reply.families:
                metric = merged.setdefault(family.name, Metric(family.name, family.text, family.type))
                for name, labels, value in family.samples:
                    metric.add_sample(name, {**labels, "process": str(reply.process)}, value)
        yield from merged.values()
        missing = self._count - sum(reply.process < self._count for reply in replies)
        yield GaugeMetricFamily("cratepy_missing_processes", "Processes of this machine that did not answer", missing)

    async def _on_collect(self, _source: str, request: _Collect) -> _Collected:
        return await trio.to_thread.run_sync(self._collect_own, request.user)

    def _collect_own(self, user: str) -> _Collected:
        families = [
            _Family(
                family.name,
                family.documentation,
                family.type,
                [(s.name, s.labels, float(s.value)) for s in family.samples],
            )
            for family in self._local_metrics.collect(user)
        ]
        return _Collected(self._number, families)
