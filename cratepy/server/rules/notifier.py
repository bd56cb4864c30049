"""Sends the alerts of a group to a receiver.

There is no queue. What a receiver lacks follows from the group's state and from the number of the last evaluation that
it has accepted, so any node can go on after an outage.
"""

from __future__ import annotations

import base64
import http.client
import itertools
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple
from urllib.parse import urlsplit

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import MissingPrivilege, RemoteFailed
from cratepy.model.catalog.catalog_objects import Receiver, RuleGroup
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.repositories import Authority
from cratepy.model.cluster.rule_states import Alert, GroupState, may_see_alerts, may_see_definitions
from cratepy.model.cluster.state import ClusterState
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.outbound.http_client import send_post
from cratepy.protocols.promql.alerts import encode_for_alertmanager, encode_for_webhook, with_plain_names
from cratepy.server.rules.transitions import Identity, to_label_set


class Message(NamedTuple):
    """The body of a request. A webhook's has a key: the name of its alerts, their evaluation and its own number."""

    body: bytes
    key: tuple[str, int, int] | None = None


def authorize_receiver(cluster: ClusterState, receiver: Receiver, group: RuleGroup, state: GroupState) -> Authority:
    """Return the authority of the receiver's owner. Raises MissingPrivilege if that user may not get the alerts."""
    access = Access(cluster.roles, receiver.owner)
    if access.may("AL"):
        return "superuser" if access.is_superuser else "administrator"
    access.require("FILES")
    if not (may_see_definitions(access, group.name.schema) and may_see_alerts(cluster, access, group, state)):
        raise MissingPrivilege(f"The receiver's owner '{receiver.owner}' may not read what the {group.key} reads")
    return "user"


def without_false_ends(
    cluster: ClusterState, states: Mapping[str, GroupState], receiver: Receiver, group: RuleGroup, state: GroupState
) -> GroupState:
    """Return a group's state without the resolved alerts whose labels another rule keeps firing for the receiver.

    A receiver knows an alert only by its labels. Two rules have the same ones while a group is renamed, for example.
    """
    names = {alert.labels["alertname"] for alert in state.resolved}

    def list_firing(found: GroupState) -> list[Alert]:
        rules = (rule for rule in found.rules.values() if rule.alerts and rule.alerts[0].labels["alertname"] in names)
        return [alert for rule in rules for alert in rule.alerts if alert.fired_ms is not None]

    fired_in = {to_label_set(alert.labels): alert.fired_in for alert in list_firing(state)}
    for other in cluster.objects_of_kind(RuleGroup):
        if other.id == group.id or other.name.schema != group.name.schema or (found := states.get(other.id)) is None:
            continue
        if receiver.name.name in found.deliveries and (firing := list_firing(found)):
            with suppress(MissingPrivilege):
                authorize_receiver(cluster, receiver, other, found)
                fired_in |= {to_label_set(alert.labels): 0 for alert in firing}
    # An alert of this group that has fired again since is sent after its earlier end.
    ended = (a for a in state.resolved if fired_in.get(to_label_set(a.labels), a.resolved_in) >= a.resolved_in)
    return replace(state, resolved=tuple(ended))


def encode_messages(
    receiver: Receiver, state: GroupState, identity: Identity, *, delivered: int, now_ms: int, interval_ms: int
) -> list[Message]:
    """Return the messages for a receiver that has the changes up to the evaluation ``delivered``."""
    firing = [alert for rule in state.rules.values() for alert in rule.alerts if alert.fired_ms is not None]
    if receiver.type == "webhook":
        return list(_encode_changes(receiver, [*state.resolved, *firing], identity, delivered))
    # Alertmanager keeps nothing over a restart, so it gets the whole state each time.
    oldest_ms = now_ms - limits.RESOLVED_ALERT_RESENT_MS
    resolved = (a for a in state.resolved if a.resolved_in > delivered or (a.resolved_ms or 0) > oldest_ms)
    latest = {to_label_set(alert.labels): alert for alert in (*resolved, *firing)}
    valid_until_ms = now_ms + limits.ALERT_VALID_RESENDS * max(interval_ms, limits.ALERT_RESEND_S * 1000)
    return [
        Message(encode_for_alertmanager(batch, valid_until_ms=valid_until_ms, url=identity.url))
        for batch in _split(list(latest.values()), identity)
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
        for number, batch in enumerate(_split(changed, identity)):
            body = encode_for_webhook(batch, receiver=receiver.name.name, is_firing=is_firing, url=identity.url)
            yield Message(body, (name, evaluation, number))


def _split(alerts: Sequence[Alert], identity: Identity) -> Iterator[list[Alert]]:
    """Yield the alerts of each request, with the cluster's labels."""
    labelled = (replace(alert, labels=identity.labels | alert.labels) for alert in alerts)
    while batch := list(itertools.islice(labelled, limits.ALERT_BATCH_MAX)):
        yield batch


def post(receiver: Receiver, body: bytes, outside: ExternalAccessPolicy, named_by: Authority) -> int:
    """Send one message, and return the status of the reply. This blocks. Raises CrateError.

    No error quotes the reply, or more of the address than its host.
    """
    url, headers = urlsplit(receiver.url), {"Content-Type": "application/json"}
    if receiver.type == "alertmanager":
        url = url._replace(path=url.path.rstrip("/").removesuffix("/api/v2/alerts") + "/api/v2/alerts")
    if receiver.token:
        headers["Authorization"] = f"Bearer {receiver.token}"
    elif receiver.username:
        login = base64.b64encode(f"{receiver.username}:{receiver.password}".encode())
        headers["Authorization"] = f"Basic {login.decode()}"
    send = partial(
        send_post, url.geturl(), headers, outside=outside, named_by=named_by, timeout_s=limits.RECEIVER_TIMEOUT_S
    )
    try:
        status = send(body)
        if status == 400 and receiver.type == "alertmanager" and (plain := with_plain_names(body)) != body:
            return send(plain)
        return status
    except (OSError, ValueError, http.client.HTTPException) as error:
        reason = error if isinstance(error, OSError) else "it does not answer in HTTP"
        raise RemoteFailed(f"Cannot send alerts to {receiver.origin}: {reason}") from error
