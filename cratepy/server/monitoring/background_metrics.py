"""Builds the metrics of backups, subscriptions, retention and rewrites.

They come from the cluster state, so every node reports them, with or without a master, and no repository is read. A
table is labelled with its oid, because the reader of the metrics may have no privilege to know its name. Other
objects are numbered for a reader who may not see their names, so that the alerts on them still work.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from cratepy.execution.system.background_work import list_resizes, list_retention, list_subscriptions
from cratepy.execution.system.shown_names import ShownNames
from cratepy.model.cluster.snapshot_policies import BackupOutcomes
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import find_awaited_rollups, is_locked_out
from cratepy.support.stored_times import find_age_ms

#: The help text of each metric. Those that end in ``_total`` are counters, and the others are gauges.
_DESCRIPTIONS: Final = {
    "backup_age_seconds": "Time since the start of this cluster's last good snapshot in a repository",
    "backup_failures": "Snapshots in a repository that have failed since the last success",
    "snapshot_policy_age_seconds": "Time since the start of a policy's last good snapshot",
    "snapshot_policy_failures": "Runs of a policy that have failed since the last success",
    "snapshot_policy_enabled": "1 if a policy is enabled",
    "snapshot_policy_running": "1 while a policy takes a snapshot",
    "snapshot_policy_overdue": "1 if two times of a policy's schedule have passed without a good snapshot",
    "snapshot_policy_verification_age_seconds": "Time since a policy last verified a snapshot",
    "snapshot_policy_verification_failed": "1 if a policy's last verification failed",
    "snapshot_policy_cleanup_failed": "1 if a policy cannot list or drop its old snapshots, or delete their files",
    "subscription_lag_seconds": "Time since a subscription last had all rows; a few seconds count as 0",
    "subscription_enabled": "1 if a subscription is enabled",
    "subscription_failing": "1 if an error keeps a subscription from copying",
    "retention_deleted_rows_total": "Rows that retention has deleted from a table",
    "retention_dropped_partitions_total": "Partitions that retention has dropped from a table",
    "retention_delay_seconds": "How long retention has been unable to finish its work on a table, with the reason",
    "retention_held_back_seconds": "How long a table's retention has waited while a view that it must refresh fails",
    "rewrite_progress_ratio": "The part of a table or partition that a rewrite or resize has copied",
    "rewrite_seconds": "Time since the start of a rewrite or resize, with what it is waiting for",
}

#: A metric's name, its labels and its value.
_Sample = tuple[str, dict[str, str], float]


def collect_background_metrics(state: ClusterState, now_ms: int, user: str) -> Iterator[Any]:
    """Yield every metric of this module as a Prometheus metric family, even if it has no samples."""
    from prometheus_client.core import Metric

    families = {
        name: Metric(f"cratepy_{name.removesuffix('_total')}", text, "counter" if name.endswith("_total") else "gauge")
        for name, text in _DESCRIPTIONS.items()
    }
    names = ShownNames(state, user)
    for sample in (_sample_backups, _sample_subscriptions, _sample_retention, _sample_rewrites):
        for name, labels, value in sample(state, now_ms):
            shown = {label: names.show(label, text) for label, text in labels.items()}
            families[name].add_sample(f"cratepy_{name}", shown, float(value))
    yield from families.values()


def _sample_backups(state: ClusterState, now_ms: int) -> Iterator[_Sample]:
    for name in state.repositories:
        yield from _sample_outcomes("backup", {"repository": name}, state.backups.get(name, BackupOutcomes()), now_ms)
    for policy in state.snapshot_policies.values():
        labels, upkeep = {"policy": policy.name, "repository": policy.repository}, policy.upkeep
        yield from _sample_outcomes("snapshot_policy", labels, policy.outcomes, now_ms)
        yield "snapshot_policy_enabled", labels, policy.options.enabled
        yield "snapshot_policy_running", labels, policy.running_id is not None
        yield "snapshot_policy_overdue", labels, policy.is_overdue(now_ms)
        yield "snapshot_policy_verification_failed", labels, bool(upkeep.verification_error)
        yield "snapshot_policy_cleanup_failed", labels, bool(upkeep.cleanup_error)
        if upkeep.verified_ms is not None:
            yield "snapshot_policy_verification_age_seconds", labels, _compute_age_s(upkeep.verified_ms, now_ms)


def _sample_outcomes(prefix: str, labels: dict[str, str], outcomes: BackupOutcomes, now_ms: int) -> Iterator[_Sample]:
    yield f"{prefix}_failures", labels, outcomes.failures
    if outcomes.last_good is not None:
        yield f"{prefix}_age_seconds", labels, _compute_age_s(outcomes.last_good.started_ms, now_ms)


def _sample_subscriptions(state: ClusterState, now_ms: int) -> Iterator[_Sample]:
    for status in list_subscriptions(state, now_ms):
        labels = {"subscription": status.subscription.name}
        yield "subscription_enabled", labels, status.subscription.is_enabled
        yield "subscription_failing", labels, status.state == "FAILING"
        if status.lag_ms is not None:
            yield "subscription_lag_seconds", labels, status.lag_ms / 1000


def _sample_retention(state: ClusterState, now_ms: int) -> Iterator[_Sample]:
    for table, progress in list_retention(state):
        labels = {"oid": str(table.oid)}
        yield "retention_deleted_rows_total", labels, progress.rows_deleted
        yield "retention_dropped_partitions_total", labels, progress.partitions_dropped
        if (delay := progress.delay) is not None:
            yield "retention_delay_seconds", {**labels, "reason": delay.cause}, _compute_age_s(delay.since_ms, now_ms)
            for view in find_awaited_rollups(state, table.name) if delay.cause == "error" else ():
                assert view.materialized is not None
                if view.materialized.error or is_locked_out(state, view, view.materialized.sources[0].name):
                    age_s = _compute_age_s(delay.since_ms, now_ms)
                    yield "retention_held_back_seconds", {**labels, "view_oid": str(view.oid)}, age_s


def _sample_rewrites(state: ClusterState, now_ms: int) -> Iterator[_Sample]:
    for status in list_resizes(state, state):
        definition = status.definition
        assert definition.resize is not None
        labels = {"oid": str(definition.oid), "kind": status.kind}
        yield (
            "rewrite_seconds",
            {**labels, "reason": status.cause},
            _compute_age_s(definition.resize.started_ms, now_ms),
        )
        if status.percent is not None:
            yield "rewrite_progress_ratio", labels, status.percent / 100


def _compute_age_s(time_ms: int, now_ms: int) -> float:
    """Return the age of an event. An unknown age is infinite, so that an alert on it does not stay silent."""
    age_ms = find_age_ms(time_ms, now_ms)
    return float("inf") if age_ms is None else age_ms / 1000
