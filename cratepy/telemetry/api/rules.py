"""Answers ``/api/v1/rules`` and ``/api/v1/alerts``."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import trio

from cratepy.functions.promql.matchers import select_values
from cratepy.model.catalog.rules import Rule
from cratepy.model.catalog.stored_sql import print_stored_sql
from cratepy.model.cluster.rule_states import RuleState, ShownGroup, show_groups
from cratepy.model.plan.promql import LabelMatcher
from cratepy.protocols.promql.alerts import describe_alert, print_time
from cratepy.protocols.promql.parameters import invalid_parameter
from cratepy.sql.promql.parser import parse_selector
from cratepy.telemetry.api.api_calls import ApiCall
from cratepy.telemetry.api.formats.replies import encode_data
from cratepy.telemetry.ingest.endpoint import Reply

_KINDS: Final = {"": ("alerting", "recording"), "alert": ("alerting",), "record": ("recording",)}


async def list_alerts(api: ApiCall) -> Reply:
    """List the pending and firing alerts."""
    return await _reply(api, _describe_alerts)


async def list_rules(api: ApiCall) -> Reply:
    """List the groups with those of their rules that the request's filters accept."""
    return await _reply(api, _describe_page)


async def _reply(api: ApiCall, describe: Callable[[ApiCall], dict[str, Any]]) -> Reply:
    reply = await trio.to_thread.run_sync(lambda: api.reply_with(encode_data(describe(api))))
    api.reserve(len(reply.body))
    return reply


def _show(api: ApiCall) -> Iterator[ShownGroup]:
    services = api.session.services
    groups = show_groups(services.cluster.state, services.rule_states, api.session.user)
    return (shown for shown in groups if not api.schemas or shown.group.name.schema in api.schemas)


def _describe_alerts(api: ApiCall) -> dict[str, Any]:
    states = (state for shown in _show(api) for _, state in shown.list_rules())
    return {"alerts": [describe_alert(alert) for state in states for alert in state.alerts]}


def _describe_page(api: ApiCall) -> dict[str, Any]:
    size = api.parameters.integer("group_limit", default=0)
    token = api.parameters.text("group_next_token")
    if size <= 0 and (token or api.parameters.text("group_limit")):
        raise invalid_parameter("group_limit", "group_limit needs to be greater than 0")
    groups = dict(_describe_groups(api))
    if token and token not in groups:
        raise invalid_parameter("group_next_token", "its group does not exist any more")
    ids = list(groups)
    ids = ids[ids.index(token) if token else 0 :]
    page = {"groups": [groups[group_id] for group_id in ids[: size or None]]}
    return {**page, "groupNextToken": ids[size]} if 0 < size < len(ids) else page


def _describe_groups(api: ApiCall) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the id and the description of each group that has a wanted rule."""
    parameters = api.parameters
    if (kinds := _KINDS.get(parameters.text("type").lower())) is None:
        raise invalid_parameter("type", "it must be alert or record")
    names, groups, files = (set(parameters.list_values(f"{key}[]")) for key in ("rule_name", "rule_group", "file"))
    selectors = [parse_selector(text).matchers for text in parameters.list_values("match[]")]
    has_alerts = parameters.text("exclude_alerts").lower() not in ("true", "t", "1")
    for shown in _show(api):
        name = shown.group.name
        options = shown.group.options
        file = options.file or name.schema
        if (groups and name.name not in groups) or (files and file not in files):
            continue
        rules = [
            _describe_rule(rule, state, has_alerts=has_alerts)
            for rule, state in shown.list_rules()
            if rule.kind in kinds and (not names or rule.name in names)
            if not selectors or any(_has_labels(rule, matchers) for matchers in selectors)
        ]
        described = {
            "name": name.name,
            "file": file,
            "rules": rules,
            "interval": _to_seconds(options.interval_ms),
            "limit": options.limit,
            "evaluationTime": sum(state.duration_ms for state in shown.state.rules.values()) / 1000,
            "lastEvaluation": print_time(shown.state.evaluated_ms),
        }
        if rules:
            yield shown.group.id, described


def _has_labels(rule: Rule, matchers: Iterable[LabelMatcher]) -> bool:
    return all(select_values([matcher], [rule.labels.get(matcher.name, "")]) for matcher in matchers)


def _describe_rule(rule: Rule, state: RuleState, *, has_alerts: bool) -> dict[str, Any]:
    described: dict[str, Any] = {
        "type": rule.kind,
        "name": rule.name,
        "query": rule.query if rule.language == "promql" else print_stored_sql(rule.query),
        "labels": rule.labels,
        "health": state.health,
        "evaluationTime": state.duration_ms / 1000,
        "lastEvaluation": print_time(state.evaluated_ms),
    }
    if state.error:
        described["lastError"] = state.error
    if state.warnings:
        described["warnings"] = state.warnings
    if rule.kind == "alerting":
        described |= {
            "state": state.state,
            "duration": _to_seconds(rule.for_ms),
            "keepFiringFor": _to_seconds(rule.keep_firing_for_ms),
            "annotations": rule.annotations,
            "alerts": list(map(describe_alert, state.alerts)) if has_alerts else None,
        }
    return described


def _to_seconds(duration_ms: int) -> float:
    return duration_ms / 1000 if duration_ms % 1000 else duration_ms // 1000
