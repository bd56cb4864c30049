"""Gives alerts the forms that they have in Prometheus' API, in Alertmanager's API and in Alertmanager's webhooks."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import msgspec
import numpy as np

from cratepy.model.cluster.rule_states import Alert
from cratepy.protocols.promql.numbers import print_value

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_NOT_IN_PLAIN_NAMES: Final = re.compile(r"^(?=[0-9]|\Z)|[^a-zA-Z0-9_]")
_FNV_OFFSET, _FNV_PRIME = 0xCBF29CE484222325, 0x100000001B3


def print_time(time_ms: int | None) -> str:
    """Return a time in the form of RFC 3339. None is Go's zero time."""
    if time_ms is None:
        return "0001-01-01T00:00:00Z"
    return f"{_EPOCH + timedelta(milliseconds=time_ms):%Y-%m-%dT%H:%M:%S}.{time_ms % 1000:03}Z"


def describe_alert(alert: Alert) -> dict[str, Any]:
    """Return an alert as ``/api/v1/alerts`` shows it."""
    value = alert.value
    return {
        "labels": alert.labels,
        "annotations": alert.annotations,
        "state": alert.state,
        "activeAt": print_time(alert.active_ms),
        "value": np.format_float_scientific(value, trim="-") if math.isfinite(value) else print_value(value),
    } | ({} if alert.missing_ms is None else {"keepFiringSince": print_time(alert.missing_ms)})


def encode_for_alertmanager(alerts: Sequence[Alert], *, valid_until_ms: int, url: str) -> bytes:
    """Return the body of ``POST /api/v2/alerts``. A firing alert ends at ``valid_until_ms`` unless it is sent again."""
    ordered = (_start_before_end(alert, valid_until_ms) for alert in alerts)
    return msgspec.json.encode([_describe_sent(alert, valid_until_ms, url) for alert in ordered])


def with_plain_names(body: bytes) -> bytes:
    """Return a body for an Alertmanager that allows only letters, digits and underscores in names."""
    alerts = msgspec.json.decode(body)
    for texts in (alert[part] for alert in alerts for part in ("labels", "annotations")):
        for number, name in enumerate(sorted(filter(_NOT_IN_PLAIN_NAMES.search, texts)), 2):
            plain = _NOT_IN_PLAIN_NAMES.sub("_", name)
            while plain in texts:
                plain += f"_{number}"
            texts[plain] = texts.pop(name)
    return msgspec.json.encode(alerts)


def encode_for_webhook(alerts: Sequence[Alert], *, receiver: str, is_firing: bool, url: str) -> bytes:
    """Return version 4 of Alertmanager's message for alerts of one name. ``is_firing`` is True if any of it fires."""
    name = alerts[0].labels["alertname"]
    described = [
        {"status": alert.state, **_describe_sent(alert, None, url), "fingerprint": _fingerprint(alert.labels)}
        for alert in alerts
    ]
    message = {
        "version": "4",
        "groupKey": f"{{}}:{{alertname={msgspec.json.encode(name).decode()}}}",
        "truncatedAlerts": 0,
        "status": "firing" if is_firing else "resolved",
        "receiver": receiver,
        "groupLabels": {"alertname": name},
        "commonLabels": _find_common([alert.labels for alert in alerts]),
        "commonAnnotations": _find_common([alert.annotations for alert in alerts]),
        "externalURL": url,
        "alerts": described,
    }
    return msgspec.json.encode(message)


def _start_before_end(alert: Alert, valid_until_ms: int) -> Alert:
    """Return an alert that does not start after its end, for which Alertmanager would fail the request.

    That happens if a clock is set back, or if a node with a slower clock takes over the rule.
    """
    end_ms = valid_until_ms if alert.resolved_ms is None else alert.resolved_ms
    return msgspec.structs.replace(alert, fired_ms=end_ms) if (alert.fired_ms or 0) > end_ms else alert


def _describe_sent(alert: Alert, valid_until_ms: int | None, url: str) -> dict[str, Any]:
    return {
        "labels": alert.labels,
        "annotations": alert.annotations,
        "startsAt": print_time(alert.fired_ms),
        "endsAt": print_time(valid_until_ms if alert.resolved_ms is None else alert.resolved_ms),
        "generatorURL": f"{url.rstrip('/')}/#{alert.page}" if url and alert.page else url,
    }


def _find_common(mappings: Sequence[Mapping[str, str]]) -> dict[str, str]:
    return {key: text for key, text in mappings[0].items() if all(other.get(key) == text for other in mappings)}


def _fingerprint(labels: Mapping[str, str]) -> str:
    """Return Alertmanager's id of a label set, which is its hash by FNV-1a."""
    digest = _FNV_OFFSET
    for byte in b"".join(text.encode() + b"\xff" for pair in sorted(labels.items()) for text in pair):
        digest = (digest ^ byte) * _FNV_PRIME % 2**64
    return f"{digest:016x}"
