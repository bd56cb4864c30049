"""Sends requests to the receivers of alerts. The functions that do so block.

No error quotes a reply, or more of an address than its host.
"""

from __future__ import annotations

import base64
import http.client
import ssl
from functools import partial
from typing import Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import RemoteFailed
from cratepy.model.catalog.catalog_objects import Receiver
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.repositories import Authority
from cratepy.model.cluster.rule_states import Alert, Identity, read_identity
from cratepy.model.cluster.state import ClusterState
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.outbound.http_client import send_post
from cratepy.protocols.promql.alerts import encode_for_alertmanager, encode_for_webhook, with_plain_names
from cratepy.runtime.portability import private_file
from cratepy.support.tls import create_client_context

#: The wait for each step of a request to a receiver.
RECEIVER_TIMEOUT_S: Final = 10.0


def find_authority(state: ClusterState, receiver: Receiver) -> Authority:
    """Return the authority of the receiver's owner. Raises MissingPrivilege if that user may send nothing."""
    access = Access(state.roles, receiver.owner)
    if access.may("AL"):
        return "superuser" if access.is_superuser else "administrator"
    access.require("FILES")
    return "user"


def label_alert(alert: Alert, receiver: Receiver, identity: Identity) -> Alert:
    """Return an alert as a receiver gets it. A rule can override the cluster's labels, but not the receiver's.

    As in a scrape, a label that has to give way is renamed, so that different alerts stay different.
    """
    labels = identity.labels | alert.labels
    for name, value in receiver.labels.items():
        if alert.labels.get(name, value) != value:
            labels[f"exported_{name}"] = alert.labels[name]
    return replace(alert, labels=labels | receiver.labels)


def send_test_alert(state: ClusterState, receiver: Receiver, outside: ExternalAccessPolicy, now_ms: int) -> None:
    """Send an alert that shows that a receiver works. Raises CrateError."""
    alert = Alert(
        labels={"alertname": "CratepyReceiverTest", "schema": receiver.name.schema},
        annotations={"summary": f"This is a test of the receiver {receiver.name}."},
        value=1.0,
        active_ms=now_ms,
        fired_ms=now_ms,
    )
    send_alert(state, receiver, alert, outside, now_ms=now_ms)
    # Alertmanager lets the alert expire. If it were resolved at once, Alertmanager would notify nobody.
    if receiver.type == "webhook":
        send_alert(state, receiver, replace(alert, resolved_ms=now_ms), outside, now_ms=now_ms)


def send_alert(
    state: ClusterState, receiver: Receiver, alert: Alert, outside: ExternalAccessPolicy, *, now_ms: int
) -> None:
    """Send one alert that belongs to no rule. Raises CrateError."""
    identity = read_identity(state)
    alerts = [label_alert(alert, receiver, identity)]
    if receiver.type == "webhook":
        is_firing = alert.resolved_ms is None
        body = encode_for_webhook(alerts, receiver=receiver.name.name, is_firing=is_firing, url=identity.url)
    else:
        valid_until_ms = now_ms + limits.ALERT_VALID_RESENDS * limits.ALERT_RESEND_S * 1000
        body = encode_for_alertmanager(alerts, valid_until_ms=valid_until_ms, url=identity.url)
    status = post(receiver, body, outside, find_authority(state, receiver))
    if not 200 <= status < 300:
        raise RemoteFailed(f"{receiver.origin} has answered with the status {status}")


def post(receiver: Receiver, body: bytes, outside: ExternalAccessPolicy, named_by: Authority) -> int:
    """Send one message, and return the status of the reply. Raises CrateError."""
    url = urlsplit(receiver.url)
    headers = {"Content-Type": "application/json"} | {name.title(): text for name, text in receiver.headers.items()}
    if receiver.type == "alertmanager":
        url = url._replace(path=url.path.rstrip("/").removesuffix("/api/v2/alerts") + "/api/v2/alerts")
    if receiver.token:
        headers["Authorization"] = f"Bearer {receiver.token}"
    elif receiver.username:
        login = base64.b64encode(f"{receiver.username}:{receiver.password}".encode())
        headers["Authorization"] = f"Basic {login.decode()}"
    try:
        send = partial(
            send_post,
            url.geturl(),
            headers,
            outside=outside,
            named_by=named_by,
            timeout_s=RECEIVER_TIMEOUT_S,
            tls=make_tls_context(receiver),
        )
        status = send(body)
        if status == 400 and receiver.type == "alertmanager" and (plain := with_plain_names(body)) != body:
            return send(plain)
        return status
    except (OSError, ValueError, http.client.HTTPException) as error:
        reason = error if isinstance(error, OSError) else "it does not answer in HTTP"
        raise RemoteFailed(f"Cannot send alerts to {receiver.origin}: {reason}") from error


def make_tls_context(receiver: Receiver) -> ssl.SSLContext | None:
    """Return the context for a receiver's own certificates, or None if it has none. Raises OSError and ValueError."""
    if not receiver.ca_certificate and not receiver.client_certificate:
        return None
    context = create_client_context(trusts_system=not receiver.ca_certificate)
    if receiver.ca_certificate:
        context.load_verify_locations(cadata=receiver.ca_certificate)
    if receiver.client_certificate:
        with private_file(f"{receiver.client_certificate}\n{receiver.client_key}\n".encode()) as path:
            context.load_cert_chain(path, password="")  # Without a password, OpenSSL would ask the terminal for one.
    return context
