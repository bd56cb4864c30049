"""Provides ``sys.rules``, ``sys.alerts``, ``sys.alert_history`` and ``sys.receivers`` from this node's copies."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.catalog_objects import Receiver, RuleGroup
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.rule_text import print_group
from cratepy.model.cluster.rule_states import ShownGroup, index_receivers, is_overdue, lacks_receiver, show_groups


def list_failing_rules(view: SystemView) -> Iterator[str]:
    """Yield the names of the rules that keep failing, and of the groups that are overdue or paused by a restore."""
    for shown in _show(view):
        group = shown.group
        if is_overdue(group, shown.state, view.context.now_ms):
            yield f"{group.name} (overdue)"
        if group.is_paused_by_restore:
            yield f"{group.name} (paused by a restore)"
        for rule, state in shown.list_rules():
            if state.needs_attention:
                yield f"{group.name} ({rule.name})"


def list_failing_receivers(view: SystemView) -> list[str]:
    """Return the names of the receivers that do not get their alerts, and of the schemas whose alerts have none."""
    receivers = index_receivers(view.whole_state)
    schemas = {group.name.schema for group, _ in _show(view) if lacks_receiver(group, receivers)}
    return sorted([*map(str, _find_receiver_errors(view)), *(f"{schema} (no receiver)" for schema in schemas)])


def _find_receiver_errors(view: SystemView) -> dict[RelationName, str]:
    """Return an error for each receiver that does not get the alerts of some group."""
    return {
        RelationName(group.name.schema, name): delivery.error
        for group, state in _show(view)
        for name, delivery in state.deliveries.items()
        if delivery.error
    }


def _show(view: SystemView) -> Iterator[ShownGroup]:
    return show_groups(view.whole_state, view.local.rule_states, view.context.user)


def _name_group(group: RuleGroup) -> Row:
    return {"schema_name": group.name.schema, "group_name": group.name.name}


def _rules(view: SystemView) -> Iterator[Row]:
    for shown in _show(view):
        group = shown.group
        node = view.state.nodes.get(shown.state.node_id)
        for position, (rule, state) in enumerate(shown.list_rules(), 1):
            yield {
                **_name_group(group),
                "position": position,
                "name": rule.name,
                "kind": rule.kind,
                "language": rule.language,
                "query": rule.query if rule.language == "promql" else view.show_query(rule.query),
                "owner": group.owner,
                "file": group.options.file or None,
                "enabled": group.options.enabled,
                "interval_ms": group.options.interval_ms,
                "for_ms": rule.for_ms,
                "keep_firing_for_ms": rule.keep_firing_for_ms,
                "labels": rule.labels,
                "annotations": rule.annotations,
                "sources": list(group.sources),
                "state": state.state,
                "health": state.health,
                "last_error": state.error or None,
                "warnings": list(state.warnings),
                "last_evaluation": state.evaluated_ms,
                "duration_ms": state.duration_ms,
                "node_name": None if node is None else node.name,
                "definition": print_group(group, view.show_query) if position == 1 else None,
            }


def _alerts(view: SystemView) -> Iterator[Row]:
    for shown in _show(view):
        for position, (rule, state) in enumerate(shown.list_rules(), 1):
            for alert in state.alerts:
                yield {
                    **_name_group(shown.group),
                    "position": position,
                    "name": rule.name,
                    "state": alert.state,
                    "labels": alert.labels,
                    "annotations": alert.annotations,
                    "value": alert.value,
                    "active_at": alert.active_ms,
                    "fired_at": alert.fired_ms,
                }


def _history(view: SystemView) -> Iterator[Row]:
    for group, state in _show(view):
        for event in state.history:
            yield {
                **_name_group(group),
                "ts": event.at_ms,
                "name": event.labels["alertname"],
                "state": event.state,
                "labels": event.labels,
                "value": event.value,
            }


def _receivers(view: SystemView) -> Iterator[Row]:
    errors = _find_receiver_errors(view)
    for receiver in view.state.objects_of_kind(Receiver):
        yield {
            "schema_name": receiver.name.schema,
            "name": receiver.name.name,
            "type": receiver.type,
            "url": receiver.origin,
            "owner": receiver.owner,
            "last_error": errors.get(receiver.name),
        }


PROVIDERS: Final[Mapping[str, Provider]] = {
    "rules": _rules,
    "alerts": _alerts,
    "alert_history": _history,
    "receivers": _receivers,
}
