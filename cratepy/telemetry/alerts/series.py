"""Writes the series of a group's rules as requests of remote write, so that they are stored like all others."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Final
from urllib.parse import urlencode

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.model.cluster.rule_states import Alert
from cratepy.model.plan.promql import NAME_LABEL
from cratepy.protocols.http.requests import Request
from cratepy.statements.session.session import Session
from cratepy.telemetry.alerts.transitions import LabelSet, to_label_set
from cratepy.telemetry.api.api_calls import run_step
from cratepy.telemetry.decoders.prometheus.messages import STALE_BITS
from cratepy.telemetry.decoders.protobuf.encoding import encode_bytes_field, encode_integer_field
from cratepy.telemetry.ingest.calls import Call, IngestLoad
from cratepy.telemetry.ingest.prometheus import WRITE

ALERTS_METRIC: Final = "ALERTS"
#: The tag of a sample's value in protobuf: field 1, with 64 bits.
_VALUE_TAG: Final = b"\x09"

#: The value of each series, or None for the marker that ends it.
Values = Mapping[LabelSet, float | None]


def describe_alerts(alerts: Iterable[Alert]) -> dict[LabelSet, float]:
    """Return the series ``ALERTS`` and ``ALERTS_FOR_STATE`` of these alerts."""
    series = {}
    for alert in alerts:
        series[to_label_set(alert.labels | {NAME_LABEL: ALERTS_METRIC, "alertstate": alert.state})] = 1.0
        series[to_label_set(alert.labels | {NAME_LABEL: "ALERTS_FOR_STATE"})] = alert.active_ms // 1000
    return series


async def write_series(session: Session, load: IngestLoad, schema: str, parts: list[Values], time_ms: int) -> None:
    """Write one sample of each series with the session's privileges. Raises CrateError."""
    is_quick = sum(map(len, parts)) <= limits.RULE_INLINE_ROWS
    for body in await run_step(partial(_encode_requests, parts, time_ms), is_quick=is_quick):
        request = Request(
            method="POST",
            path="/api/v1/write",
            query=urlencode({"schema": schema}),
            headers={},
            body=body,
            is_kept_alive=False,
            is_http_1_0=False,
        )
        call = Call(request, session, load, body_bytes_max=limits.HTTP_BODY_BYTES_MAX)
        with load.admit(call):
            call.check_quota()
            reply = await WRITE.handle(call)
        if reply.status >= 300:
            raise BadRequest(reply.body.decode(errors="replace").strip())


def _encode_requests(parts: Iterable[Values], time_ms: int) -> list[bytes]:
    """Return the bodies of the requests. A series that moves from one rule to another does not end."""
    merged: dict[LabelSet, float | None] = {}
    for part in parts:
        merged.update({labels: value for labels, value in part.items() if merged.get(labels) is None})
    encoded = {
        pair: encode_bytes_field(1, encode_bytes_field(1, pair[0].encode()) + encode_bytes_field(2, pair[1].encode()))
        for pair in set().union(*merged)
    }
    time = encode_integer_field(2, time_ms)
    series = []
    for labels, value in merged.items():
        bits = struct.pack("<Q", STALE_BITS) if value is None else struct.pack("<d", value)
        sample = encode_bytes_field(2, _VALUE_TAG + bits + time)
        series.append(encode_bytes_field(1, b"".join(map(encoded.__getitem__, labels)) + sample))
    size = limits.RULE_WRITE_SERIES_MAX
    return [b"".join(series[start : start + size]) for start in range(0, len(series), size)]
