"""Makes up what an online shop's agents observe, and encodes it as Telegraf, Prometheus and OpenTelemetry send it."""

from __future__ import annotations

import math
import random
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import orjson

from harness.prometheus import compress, encode_series

TICK_MS: Final = 2000
HOSTS: Final = tuple(f"{role}-{number}" for role in ("web", "api", "db") for number in range(1, 7))
#: Every five minutes, this host is overloaded for 40 seconds, and payments time out.
TROUBLED_HOST: Final = "db-5"
_TROUBLE_PERIOD_MS: Final = 300_000
_TROUBLE_MS: Final = 40_000
#: The calls that serve each route, one after the other: the service, the span's name and its usual milliseconds.
_ROUTES: Final = {
    "/products": (("catalog", "SELECT products", 12),),
    "/search": (("catalog", "search index", 25), ("catalog", "SELECT prices", 8)),
    "/cart": (("cart", "load cart", 6), ("catalog", "SELECT prices", 8)),
    "/checkout": (("cart", "load cart", 6), ("payments", "charge card", 90), ("orders", "INSERT order", 15)),
}
_SEVERITIES: Final = {"INFO": 9, "WARN": 13, "ERROR": 17}
_INTERNAL_KIND: Final = 1
_SERVER_KIND: Final = 2


class Span(NamedTuple):
    service: str
    name: str
    trace_id: str
    span_id: str
    parent_id: str
    start_us: int
    end_us: int
    has_failed: bool
    #: False for work within a service, as opposed to a request that it has received.
    is_request: bool = True


class Log(NamedTuple):
    #: The span in which the record was written. No span has two records.
    span: Span
    severity: str
    body: str
    attributes: dict[str, str | int]


class Request(NamedTuple):
    """One HTTP request of an agent."""

    path: str
    content_type: str
    body: bytes


@dataclass
class Tick:
    """What the agents have observed in the two seconds before ``time_ms``."""

    time_ms: int
    #: The processor usage of each host, in per cent.
    usage: dict[str, float]
    #: The number of requests since the start, by route and status.
    counters: dict[tuple[str, int], int] = field(default_factory=dict)
    spans: list[Span] = field(default_factory=list)
    logs: list[Log] = field(default_factory=list)


def observe(first_ms: int) -> Iterator[Tick]:
    """Yield the ticks from ``first_ms`` on, for ever."""
    chance, time_ms = random.Random(first_ms), first_ms
    counters = Counter({(route, status): 0 for route in _ROUTES for status in (200, 504)})
    while True:
        is_troubled = time_ms % _TROUBLE_PERIOD_MS < _TROUBLE_MS
        usage = {
            host: 15 + number + 6 * math.sin(time_ms / 90_000 + number) + chance.uniform(0, 4)
            for number, host in enumerate(HOSTS)
        }
        usage[TROUBLED_HOST] += 55 * is_troubled
        tick = Tick(time_ms, {host: round(value, 1) for host, value in usage.items()})
        for route in chance.choices(list(_ROUTES), (5, 3, 2, 2), k=chance.randint(3, 8)):
            has_failed = route == "/checkout" and chance.random() < (0.8 if is_troubled else 0.03)
            _serve(tick, chance, route, has_failed=has_failed)
            counters[route, 504 if has_failed else 200] += 1
        tick.counters = dict(counters)
        yield tick
        time_ms += TICK_MS


def _serve(tick: Tick, chance: random.Random, route: str, *, has_failed: bool) -> None:
    """Add the spans and the log records of one visitor's request to a tick."""
    trace_id, root_id = chance.randbytes(16).hex(), chance.randbytes(8).hex()
    start_us = (tick.time_ms - TICK_MS) * 1000 + chance.randrange(900_000)
    now_us = start_us + 1500
    for service, name, usual_ms in _ROUTES[route]:
        is_cause = has_failed and service == "payments"
        took_ms = 800 if is_cause else usual_ms * min(3, chance.lognormvariate(0, 0.4))
        end_us = now_us + round(took_ms * 1000)
        span = Span(service, name, trace_id, chance.randbytes(8).hex(), root_id, now_us, end_us, is_cause)
        tick.spans.append(span)
        now_us = end_us + 700
        if is_cause:
            body = f"Timeout after {took_ms} ms while waiting for a connection to {TROUBLED_HOST}"
            tick.logs.append(Log(span, "ERROR", body, {"db.host": TROUBLED_HOST}))
            break
        if took_ms > 2.2 * usual_ms:
            tick.logs.append(Log(span, "WARN", f"Slow call: {name} took {took_ms:.0f} ms", {}))
    root = Span("frontend", f"GET {route}", trace_id, root_id, "", start_us, now_us, has_failed)
    status = 504 if has_failed else 200
    attributes: dict[str, str | int] = {"http.route": route, "http.status": status, "host": chance.choice(HOSTS[:6])}
    tick.spans.append(root)
    tick.logs.append(
        Log(root, "INFO", f"GET {route} returned {status} in {(now_us - start_us) // 1000} ms", attributes)
    )


def encode_requests(ticks: Sequence[Tick]) -> list[Request]:
    """Return the four requests that carry these ticks."""
    lines = (f"cpu,host={host} usage={value} {tick.time_ms}" for tick in ticks for host, value in tick.usage.items())
    series = (
        encode_series(
            {"__name__": "http_requests_total", "job": "frontend", "route": route, "status": str(status)},
            [(tick.time_ms, tick.counters[route, status]) for tick in ticks],
        )
        for route, status in ticks[0].counters
    )
    spans = [(span.service, _encode_span(span)) for tick in ticks for span in tick.spans]
    logs = [(log.span.service, _encode_log(log)) for tick in ticks for log in tick.logs]
    return [
        Request("/write?db=telegraf&precision=ms", "text/plain", "\n".join(lines).encode()),
        Request("/api/v1/write", "application/x-protobuf", compress(b"".join(series))),
        Request("/v1/traces", "application/json", _encode_otlp("Spans", "spans", spans)),
        Request("/v1/logs", "application/json", _encode_otlp("Logs", "logRecords", logs)),
    ]


def _encode_otlp(signal: str, key: str, records: Sequence[tuple[str, dict[str, Any]]]) -> bytes:
    """Encode pairs of a service and a record as a request in OTLP's JSON."""
    resources = [
        {
            "resource": {"attributes": _encode_attributes({"service.name": service})},
            f"scope{signal}": [{key: [record for owner, record in records if owner == service]}],
        }
        for service in dict.fromkeys(owner for owner, _ in records)
    ]
    return orjson.dumps({f"resource{signal}": resources})


def _encode_attributes(attributes: dict[str, str | int]) -> list[dict[str, Any]]:
    return [
        {"key": key, "value": {"intValue" if isinstance(value, int) else "stringValue": str(value)}}
        for key, value in attributes.items()
    ]


def _encode_span(span: Span) -> dict[str, Any]:
    attributes: dict[str, str | int] = {} if span.parent_id else {"http.route": span.name.removeprefix("GET ")}
    events = []
    if span.has_failed and span.parent_id:
        attributes = {"db.host": TROUBLED_HOST, "db.pool.size": 20}
        error = _encode_attributes({"exception.type": "PoolTimeout", "exception.message": "No connection is free"})
        events.append({"timeUnixNano": f"{span.end_us}000", "name": "exception", "attributes": error})
    return {
        "traceId": span.trace_id,
        "spanId": span.span_id,
        "parentSpanId": span.parent_id,
        "name": span.name,
        "kind": _SERVER_KIND if span.is_request else _INTERNAL_KIND,
        "startTimeUnixNano": f"{span.start_us}000",
        "endTimeUnixNano": f"{span.end_us}000",
        "status": {"code": 2 if span.has_failed else 1},
        "attributes": _encode_attributes(attributes),
        "events": events,
    }


def _encode_log(log: Log) -> dict[str, Any]:
    return {
        "timeUnixNano": f"{log.span.end_us}000",
        "severityText": log.severity,
        "severityNumber": _SEVERITIES[log.severity],
        "body": {"stringValue": log.body},
        "attributes": _encode_attributes(log.attributes),
        "traceId": log.span.trace_id,
        "spanId": log.span.span_id,
    }
