"""Exports the health of rules and receivers as metrics. Every node reports all groups."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.cluster.rule_states import (
    NO_GROUP_STATE,
    GroupState,
    ShownGroup,
    index_receivers,
    is_overdue,
    lacks_receiver,
)
from cratepy.model.cluster.state import ClusterState

_DESCRIPTIONS: Final = {
    "evaluations_total": "Evaluations of a group of rules",
    "missed_evaluations_total": "Times of a group's schedule that have passed without an evaluation",
    "age_seconds": "Time since the last evaluation of a group",
    "duration_seconds": "Duration of the queries in the last evaluation of a group",
    "failing_rules": "Rules whose last evaluation has failed or was incomplete",
    "failing_receivers": "Receivers that have not accepted a group's last alerts",
    "firing_alerts": "Alerts of a group that are firing",
}


def collect_rule_metrics(groups: Iterable[ShownGroup], now_ms: int) -> Iterator[Any]:
    """Yield the metric families, with samples for the groups that are not paused."""
    from prometheus_client.core import Metric

    families = {
        name: Metric(
            f"cratepy_rule_group_{name.removesuffix('_total')}", text, "counter" if name.endswith("_total") else "gauge"
        )
        for name, text in _DESCRIPTIONS.items()
    }
    for group, state in groups:
        if state.evaluated_ms is None or not group.options.enabled:
            continue
        rules, labels = state.rules.values(), {"schema": group.name.schema, "group": group.name.name}
        values = {
            "evaluations_total": state.evaluations,
            "missed_evaluations_total": state.missed,
            "age_seconds": max(now_ms - state.evaluated_ms, 0) / 1000,
            "duration_seconds": sum(rule.duration_ms for rule in rules) / 1000,
            "failing_rules": sum(bool(rule.error) for rule in rules),
            "failing_receivers": sum(bool(delivery.error) for delivery in state.deliveries.values()),
            "firing_alerts": sum(alert.fired_ms is not None for rule in rules for alert in rule.alerts),
        }
        for name, value in values.items():
            families[name].add_sample(f"cratepy_rule_group_{name}", labels, float(value))
    yield from families.values()


def collect_rule_totals(cluster: ClusterState, states: Mapping[str, GroupState], now_ms: int) -> Iterator[Any]:
    """Yield the numbers of problems in all schemas. They name nothing, so they need no privilege on the rules."""
    from prometheus_client.core import GaugeMetricFamily

    groups = [(group, states.get(group.id, NO_GROUP_STATE)) for group in cluster.objects_of_kind(RuleGroup)]
    receivers = index_receivers(cluster)
    failing_receivers = {
        (group.name.schema, name)
        for group, state in groups
        for name, delivery in state.deliveries.items()
        if delivery.error
    }
    yield GaugeMetricFamily(
        "cratepy_rules_failing",
        "Rules that keep failing, or whose results are incomplete",
        sum(rule.needs_attention for _, state in groups for rule in state.rules.values()),
    )
    yield GaugeMetricFamily(
        "cratepy_rule_groups_overdue",
        "Groups with a rule that is more than two intervals and a minute behind",
        sum(is_overdue(group, state, now_ms) for group, state in groups),
    )
    yield GaugeMetricFamily(
        "cratepy_rule_groups_without_receiver",
        "Groups of alerting rules whose schema has no receiver",
        sum(lacks_receiver(group, receivers) for group, _ in groups),
    )
    yield GaugeMetricFamily(
        "cratepy_receivers_failing", "Receivers that are missing or do not accept their alerts", len(failing_receivers)
    )
