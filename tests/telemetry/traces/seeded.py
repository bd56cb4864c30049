"""Generates varied spans and the questions about them, which both Jaeger and cratepy are asked."""

import json
import random
from datetime import UTC, datetime
from urllib.parse import quote, urlencode

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from harness.traces import to_pairs

#: Half an hour before a new month, so that long traces lie in two partitions.
START_US = 1_767_223_800 * 10**6
HOUR_US = 3600 * 10**6
MARKUP = "<img src=x onerror=\"document.title='ran'\"> it's \\ ünï"
SERVICES = ("web", "pay/eu west", "db's", None)
NAMES = ("GET /cart", "charge", "SELECT", MARKUP)
VALUES = {
    "http.response.status_code": (200, 500, "500"),
    "ratio": (0.25, 2.0),
    "cached": (True, False),
    "note": (MARKUP, "", "two\nlines", "2026-01-01T00:00:00Z"),
    "big": (2**62, -7),
    "list": (["a", "b"], [1, 2], []),
    "map": ({"a": 1, "b": {"c": "d"}},),
    "odd['key'] %": ("x",),
}
TAGS = (
    *("error:true", "http.response.status_code:500", "ratio:0.25", "ratio:2", "cached:false"),
    *(f"note:{MARKUP}", "note:", f"big:{2**62}", 'list:["a","b"]', "odd['key'] %:x", "host.name:b", "unknown:1"),
    *("exception.type:Timeout", "exception.type:Time", "event:retry", "span.kind:server", "otel.status_code:OK"),
    *("otel.status_description:it broke", "otel.scope.name:lib", "otel.scope.version:1.2", "w3c.tracestate:a=b"),
)


def make_span(trace, number, start_us=START_US, duration_us=1000, *, parent=None, **fields):
    return {
        "trace_id": trace.to_bytes(16, "big"),
        "span_id": number.to_bytes(8, "big"),
        "parent_span_id": parent.to_bytes(8, "big") if parent else b"",
        "name": f"step {number}",
        "start_time_unix_nano": start_us * 1000,
        "end_time_unix_nano": (start_us + duration_us) * 1000,
        **fields,
    }


def encode_spans(service, spans, *, host="a", scope=None):
    """Return a request. Several of them can be concatenated."""
    resource = {"attributes": to_pairs({"service.name": service, "host.name": host} if service else {})}
    group = {"resource": resource, "scope_spans": [{"scope": scope or {}, "spans": spans}]}
    return ExportTraceServiceRequest(resource_spans=[group]).SerializeToString()


def generate_traces(seed, count):
    """Return a request with some traces, and their ids."""
    chance = random.Random(seed)
    traces = [chance.getrandbits(chance.choice((60, 128))) for _ in range(count)]
    body = b"".join(part for trace in traces for part in _generate_trace(chance, trace, traces))
    # A trace from Zipkin, whose server shares the id of its client. Jaeger's store takes the first for the parent.
    body += encode_spans("db's", [make_span(7, 11, START_US + 20, 50, parent=10, kind=2)])
    body += encode_spans("db's", [make_span(7, 12, START_US + 30, 10, parent=11, kind=1)])
    body += encode_spans("web", [make_span(7, 10), make_span(7, 11, START_US + 10, 90, parent=10, kind=3)])
    # The traces of this service do not overlap, so all stores agree on the newest ones.
    body += encode_spans("cron", [make_span(100 + number, 1, START_US + number * 10**6) for number in range(4)])
    return body, [*traces, 7]


def _generate_trace(chance, trace, all_traces):
    def draw_attributes(most):
        return {key: chance.choice(VALUES[key]) for key in chance.sample(list(VALUES), chance.randint(0, most))}

    earlier = []
    for _ in range(chance.randint(2, 7)):
        if earlier:
            parent, start_us, duration_us = chance.choice(earlier)
            start_us += chance.randint(0, duration_us // 2)
            duration_us //= chance.randint(2, 9)
        else:
            parent = chance.choice((None, None, None, 404))
            start_us = START_US + chance.randrange(HOUR_US)
            duration_us = chance.choice((900, 250_000, 3 * HOUR_US))
        number = chance.getrandbits(64)
        earlier.append((number, start_us, duration_us))
        events = [
            {
                "name": chance.choice(("exception", "retry")),
                "time_unix_nano": (start_us + index) * 1000,
                "attributes": to_pairs({"exception.type": chance.choice(("Timeout", "Declined"))} | draw_attributes(1)),
            }
            for index in range(chance.choice((0, 0, 1, 2)))
        ]
        link = {"trace_id": (chance.choice(all_traces) ^ 1).to_bytes(16, "big"), "span_id": chance.randbytes(8)}
        fields = {
            "name": chance.choice(NAMES),
            "kind": chance.randrange(6),
            "status": chance.choice(({}, {}, {"code": 1}, {"code": 2}, {"code": 2, "message": "it broke"})),
            "attributes": to_pairs(draw_attributes(4)),
            "events": events,
            "links": [link] * (chance.random() < 0.2),
            "trace_state": chance.choice(("", "", "a=b")),
        }
        span = make_span(trace, number, start_us, duration_us, parent=parent, **fields)
        scope = chance.choice(({}, {"name": "lib", "version": "1.2"}))
        yield encode_spans(chance.choice(SERVICES), [span], host=chance.choice("ab"), scope=scope)


def print_time(time_us):
    return datetime.fromtimestamp(time_us / 1e6, UTC).isoformat()


def list_questions(traces, services):
    """Yield the paths to ask for."""
    end_us = START_US + 9 * HOUR_US
    day = {"start": START_US, "end": end_us}
    day_v3 = {"query.start_time_min": print_time(START_US), "query.start_time_max": print_time(end_us)}
    yield from ("/api/services", "/api/v3/services", "/api/services/nobody/operations")
    for trace in (*traces, 404):
        yield from (f"/api/traces/{trace:016X}", f"/api/v3/traces/{trace:032x}")
    yield from ("/api/traces/7?raw=true", "/api/traces?traceID=7&traceID=0404")
    yield f"/api/traces?service=cron&limit=2&{urlencode(day)}"
    yield f"/api/traces?service=cron&start={START_US + 10**6}&end={START_US + 2 * 10**6}"
    yield f"/api/v3/traces?query.service_name=cron&query.num_traces=2&{urlencode(day_v3)}"
    yield f"/api/v3/traces?query.service_name=nobody&{urlencode(day_v3)}"
    yield f"/api/dependencies?endTs={end_us // 1000}"
    yield f"/api/dependencies?endTs={end_us // 1000}&lookback=1000"
    for service in services:
        name = quote(service or "missing-service-name", safe="")
        yield f"/api/services/{name}/operations"
        yield from (f"/api/operations?service={name}", f"/api/operations?service={name}&spanKind=server")
        yield from (f"/api/v3/operations?service={name}", f"/api/v3/operations?service={name}&span_kind=client")
        yield f"/api/dependencies?endTs={end_us // 1000}&service={name}"
        for search in (
            {"operation": MARKUP},
            {"minDuration": "250ms"},
            {"minDuration": "100us", "maxDuration": "0.25s"},
            {"start": START_US + HOUR_US},
            {"tags": json.dumps({"error": "true", "host.name": "a"})},
            *({"tag": tag} for tag in TAGS),
        ):
            yield f"/api/traces?service={name}&{urlencode(day | search)}"
        for search in ({"query.operation_name": "charge"}, {"query.duration_min": "1ms", "query.duration_max": "1h5m"}):
            yield f"/api/v3/traces?query.service_name={name}&{urlencode(day_v3 | search)}"
