"""Makes the messages that a receiver gets about the alerts of a group.

There is no queue. What a receiver lacks follows from the group's state and from the number of the last evaluation that
it has accepted, so any node can go on after an outage.

Start at ``encode_messages``. Suppose an alert fired in evaluation 5 and was resolved in 7, and 4 was delivered last. A
webhook then gets both changes in order, while Alertmanager gets only the resolved alert.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple
from urllib.parse import urlencode

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import MissingPrivilege
from cratepy.model.catalog.catalog_objects import Receiver, RuleGroup
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.repositories import Authority
from cratepy.model.cluster.rule_states import (
    Alert,
    GroupState,
    Identity,
    list_keyed_rules,
    may_see_alerts,
    may_see_definitions,
    read_identity,
)
from cratepy.model.cluster.state import ClusterState
from cratepy.outbound.receivers import find_authority, label_alert
from cratepy.protocols.promql.alerts import encode_for_alertmanager, encode_for_webhook
from cratepy.telemetry.alerts.transitions import LabelSet, to_label_set

#: The alerts in one request to a receiver.
ALERT_BATCH_MAX: Final = 256


class Message(NamedTuple):
    """The body of a request. For a webhook, the key is the alerts' name, the evaluation and the batch's number."""

    body: bytes
    key: tuple[str, int, int] | None = None


def authorize_receiver(cluster: ClusterState, receiver: Receiver, group: RuleGroup, state: GroupState) -> Authority:
    """Return the authority of the receiver's owner. Raises MissingPrivilege if that user may not get the alerts."""
    access = Access(cluster.roles, receiver.owner)
    authority = find_authority(cluster, receiver)
    if authority == "user":
        if not (may_see_definitions(access, group.name.schema) and may_see_alerts(cluster, access, group, state)):
            raise MissingPrivilege(f"The receiver's owner '{receiver.owner}' may not read what the {group.key} reads")
    return authority


def without_heartbeats(state: GroupState, *, before_ms: float) -> GroupState:
    """Return a state without the heartbeats that were last evaluated before a time, so that they expire."""
    stale = {key for key, rule in state.rules.items() if rule.is_heartbeat and (rule.evaluated_ms or 0) < before_ms}
    return replace(state, rules={key: rule for key, rule in state.rules.items() if key not in stale})


def without_false_ends(
    cluster: ClusterState, states: Mapping[str, GroupState], receiver: Receiver, group: RuleGroup, state: GroupState
) -> GroupState:
    """Return a group's state without the resolved alerts whose labels another rule keeps firing for the receiver.

    A receiver knows an alert only by its labels. Two rules have the same ones while a group is renamed, for example.
    """
    names = {alert.labels["alertname"] for alert in state.resolved}
    identity = read_identity(cluster)

    def list_firing(found: GroupState) -> list[Alert]:
        rules = (rule for rule in found.rules.values() if rule.alerts and rule.alerts[0].labels["alertname"] in names)
        return [*(alert for rule in rules for alert in rule.alerts if alert.fired_ms is not None), *found.built_in]

    def identify(alert: Alert) -> LabelSet:
        return to_label_set(label_alert(alert, receiver, identity).labels)

    fired_in = {identify(alert): alert.fired_in for alert in list_firing(state)}
    for other in cluster.objects_of_kind(RuleGroup):
        if other.id == group.id or other.name.schema != group.name.schema or (found := states.get(other.id)) is None:
            continue
        if receiver.name.name in found.deliveries and (firing := list_firing(found)):
            with suppress(MissingPrivilege):
                authorize_receiver(cluster, receiver, other, found)
                fired_in |= {identify(alert): 0 for alert in firing}
    # An alert of this group that has fired again since is sent after its earlier end.
    ended = (a for a in state.resolved if fired_in.get(identify(a), a.resolved_in) >= a.resolved_in)
    return replace(state, resolved=tuple(ended))


def encode_messages(
    receiver: Receiver, group: RuleGroup, state: GroupState, identity: Identity, *, delivered: int, now_ms: int
) -> list[Message]:
    """Return the messages for a receiver that has the changes up to the evaluation ``delivered``."""
    alerts = [label_alert(alert, receiver, identity) for alert in _list_with_pages(group, state)]
    if receiver.type == "webhook":
        return list(_encode_changes(receiver, alerts, identity, delivered))
    # Alertmanager keeps nothing over a restart, so it gets the whole state each time.
    oldest_ms = now_ms - limits.RESOLVED_ALERT_RESENT_MS
    wanted = (a for a in alerts if a.resolved_ms is None or a.resolved_in > delivered or a.resolved_ms > oldest_ms)
    latest = {to_label_set(alert.labels): alert for alert in wanted}
    valid_until_ms = now_ms + limits.ALERT_VALID_RESENDS * max(group.options.interval_ms, limits.ALERT_RESEND_S * 1000)
    return [
        Message(encode_for_alertmanager(batch, valid_until_ms=valid_until_ms, url=identity.url))
        for batch in _split(list(latest.values()))
    ]


def _encode_changes(
    receiver: Receiver, alerts: Sequence[Alert], identity: Identity, delivered: int
) -> Iterator[Message]:
    """Yield a webhook's messages in the order of the changes, including those of alerts that have come and gone."""
    changes: dict[tuple[int, str], list[Alert]] = {}
    by_name: dict[str, list[Alert]] = {}
    for alert in alerts:
        name = alert.labels["alertname"]
        by_name.setdefault(name, []).append(alert)
        if alert.fired_in > delivered:
            changes.setdefault((alert.fired_in, name), []).append(replace(alert, resolved_ms=None))
        if alert.resolved_in > delivered:
            changes.setdefault((alert.resolved_in, name), []).append(alert)
    for (evaluation, name), changed in sorted(changes.items()):
        is_firing = any(a.fired_in <= evaluation and not 0 < a.resolved_in <= evaluation for a in by_name[name])
        changed.sort(key=lambda alert: to_label_set(alert.labels))
        for number, batch in enumerate(_split(changed)):
            body = encode_for_webhook(batch, receiver=receiver.name.name, is_firing=is_firing, url=identity.url)
            yield Message(body, (name, evaluation, number))


def _split(alerts: Sequence[Alert]) -> Iterator[Sequence[Alert]]:
    """Yield the alerts of each request."""
    for start in range(0, len(alerts), ALERT_BATCH_MAX):
        yield alerts[start : start + ALERT_BATCH_MAX]


def _list_with_pages(group: RuleGroup, state: GroupState) -> list[Alert]:
    """Return the resolved and then the firing alerts, each with the page of the console that shows its query."""
    pages: dict[str, str] = {}
    by_name: dict[str, str] = {}
    for position, (key, rule) in enumerate(list_keyed_rules(group), 1):
        if rule.language == "promql":
            sources = list(dict.fromkeys([*group.sources, group.series_schema])) if group.sources else []
            page = "explore?" + urlencode({"mode": "promql", "promql": rule.query, "source": sources}, doseq=True)
        else:
            page = "alerts?" + urlencode({"schema": group.name.schema, "group": group.name.name, "position": position})
        pages[key] = by_name[rule.name] = page
    others = (*state.resolved, *state.built_in)
    alerts = [replace(alert, page=by_name.get(alert.labels["alertname"], "alerts")) for alert in others]
    for key, found in state.rules.items():
        alerts += [replace(alert, page=pages.get(key, "alerts")) for alert in found.alerts if alert.state == "firing"]
    return alerts
