"""Generates OTLP requests with the traces of a shop, quickly enough for millions of spans.

Each kind of span is encoded once with placeholders. NumPy repeats those bytes, and writes random ids, times and digits
over the placeholders. A trace has ten spans of five services, and one trace in a hundred fails with an exception.
"""

from __future__ import annotations

import functools
from typing import Any, Final, NamedTuple

import numpy as np
from opentelemetry.proto.trace.v1.trace_pb2 import ResourceSpans, ScopeSpans

from harness.prometheus import encode_fields
from harness.traces import to_pairs

_INTERNAL, _SERVER, _CLIENT = 1, 2, 3
_TRACE_ID, _SPAN_ID, _PARENT_ID, _START, _END = b"<the trace's id>", b"<spanid>", b"<parent>", b"<starts>", b"<endsat>"
_EVENT_TIME: Final = b"<events>"
_HOSTS: Final = 8


class _Step(NamedTuple):
    """A span of every trace. Each ``#`` in its attributes becomes a random digit."""

    parent: int | None
    service: str
    name: str
    kind: int
    attributes: dict[str, Any]


def _describe_request(method: str, route: str) -> dict[str, Any]:
    return {
        "http.request.method": method,
        "http.route": route,
        "url.path": route.replace("{id}", "#####"),
        "url.scheme": "http",
        "http.response.status_code": 200,
        "network.peer.address": "10.0.#.1##",
    }


def _describe_query(text: str) -> dict[str, Any]:
    return {"db.system": "postgresql", "db.query.text": text, "server.address": "db-#", "server.port": 5432}


_STEPS: Final = (
    _Step(None, "web", "POST /buy/{id}", _SERVER, _describe_request("POST", "/buy/{id}") | {"user.id": "u######"}),
    _Step(0, "web", "POST", _CLIENT, _describe_request("POST", "/orders")),
    _Step(1, "orders", "POST /orders", _SERVER, _describe_request("POST", "/orders")),
    _Step(2, "orders", "INSERT orders", _CLIENT, _describe_query("INSERT INTO orders VALUES ($1, $2, $3)")),
    _Step(2, "stock", "GET /items/{id}", _SERVER, _describe_request("GET", "/items/{id}")),
    _Step(4, "stock", "SELECT items", _CLIENT, _describe_query("SELECT * FROM items WHERE id = $1")),
    _Step(0, "users", "GET /users/{id}", _SERVER, _describe_request("GET", "/users/{id}")),
    _Step(0, "web", "render", _INTERNAL, {"template": "page-##.html", "cached": True}),
    _Step(2, "orders", "POST", _CLIENT, _describe_request("POST", "/charges")),
    _Step(8, "payments", "POST /charges", _SERVER, _describe_request("POST", "/charges") | {"order.id": "o########"}),
)
SPANS_PER_TRACE: Final = len(_STEPS)


def encode_traces(
    chance: np.random.Generator, starts_ns: np.ndarray, *, trace_id: bytes | None = None
) -> tuple[bytes, str]:
    """Return a request with a trace for each start, and the id of the first. With ``trace_id``, they are one trace."""
    count = len(starts_ns)
    trace_ids = np.frombuffer(trace_id * count if trace_id else chance.bytes(16 * count), np.uint8).reshape(count, 16)
    span_ids = chance.integers(1, 2**63, (SPANS_PER_TRACE, count))
    has_failed = chance.random(count) < 0.01
    periods: list[tuple[np.ndarray, np.ndarray]] = []
    by_service: dict[str, bytes] = {}
    for number, step in enumerate(_STEPS):
        values = {_TRACE_ID: trace_ids, _SPAN_ID: span_ids[number]}
        if step.parent is None:
            periods.append((starts_ns, chance.lognormal(18, 0.7, count).astype(np.int64)))
        else:
            parent_starts, parent_durations = periods[step.parent]
            delays = (parent_durations * chance.uniform(0, 0.3, count)).astype(np.int64)
            durations = (parent_durations * chance.uniform(0.2, 0.7, count)).astype(np.int64)
            periods.append((parent_starts + delays, durations))
            values[_PARENT_ID] = span_ids[step.parent]
        starts, durations = periods[-1]
        values |= {_START: starts, _END: starts + durations, _EVENT_TIME: starts + durations}
        is_error = has_failed & (step.service == "payments")
        encoded = _fill(_encode_template(number, is_error=False), values, ~is_error, chance)
        encoded += _fill(_encode_template(number, is_error=True), values, is_error, chance)
        by_service[step.service] = by_service.get(step.service, b"") + encoded
    host = int(chance.integers(_HOSTS))
    body = b"".join(_encode_service(service, host, spans) for service, spans in by_service.items())
    return body, trace_ids[0].tobytes().hex()


@functools.cache
def _encode_template(number: int, *, is_error: bool) -> bytes:
    """Return a span with placeholders as a field of its scope. A byte of 127 stands for a digit."""
    step = _STEPS[number]
    attributes = {
        key: value.replace("#", "\x7f") if isinstance(value, str) else value for key, value in step.attributes.items()
    }
    span: Any = {
        "trace_id": _TRACE_ID,
        "span_id": _SPAN_ID,
        "parent_span_id": b"" if step.parent is None else _PARENT_ID,
        "name": step.name,
        "kind": step.kind,
        "start_time_unix_nano": int.from_bytes(_START, "little"),
        "end_time_unix_nano": int.from_bytes(_END, "little"),
        "attributes": to_pairs(attributes),
        "status": {},
        "flags": 256,
    }
    if is_error:
        details = to_pairs({"exception.type": "CardDeclined", "exception.stacktrace": "  at charge (pay.py:14)\n" * 12})
        time_ns = int.from_bytes(_EVENT_TIME, "little")
        span["events"] = [{"name": "exception", "time_unix_nano": time_ns, "attributes": details}]
        span["status"] = {"code": 2, "message": "declined"}
    template: bytes = ScopeSpans(spans=[span]).SerializeToString()
    assert template.count(127) == str(step.attributes).count("#"), "A length looks like a placeholder."
    return template


def _fill(template: bytes, values: dict[bytes, np.ndarray], chosen: np.ndarray, chance: np.random.Generator) -> bytes:
    """Return a copy of the template for each chosen trace, with its values in place of the placeholders."""
    pattern = np.frombuffer(template, np.uint8)
    spans = np.tile(pattern, (int(chosen.sum()), 1))
    spans[:, pattern == 127] = chance.integers(ord("0"), ord("9") + 1, (len(spans), template.count(127)))
    for placeholder, column in values.items():
        if placeholder in template:
            at = template.index(placeholder)
            spans[:, at : at + len(placeholder)] = column[chosen].view(np.uint8).reshape(-1, len(placeholder))
    return spans.tobytes()


def _encode_service(service: str, host: int, spans: bytes) -> bytes:
    """Return the field of a request that has the spans of one service."""
    attributes = {
        "service.name": service,
        "service.version": "1.4.2",
        "host.name": f"{service}-{host}",
        "telemetry.sdk.language": "python",
        "telemetry.sdk.name": "opentelemetry",
    }
    group = ResourceSpans()
    for pair in to_pairs(attributes):
        group.resource.attributes.add(**pair)
    scope = ScopeSpans()
    scope.scope.name = "opentelemetry.instrumentation.flask"
    scoped = encode_fields((2, scope.SerializeToString() + spans))
    return encode_fields((1, group.SerializeToString() + scoped))
