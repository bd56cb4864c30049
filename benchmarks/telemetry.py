"""Encodes the requests of Prometheus and OpenTelemetry that ``benchmarks.agents`` sends.

Each function returns a compressed body for ``count`` records, beginning with record number ``first``.
"""

from __future__ import annotations

import gzip
import random
from typing import Any, Final

from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from harness.prometheus import compress, encode_series

START_MS: Final = 1_767_225_600_000
#: Each of 200 hosts has 100 series, which are scraped every 15 seconds.
HOSTS, SERIES_PER_HOST, INTERVAL_MS = 200, 100, 15_000
_PATHS: Final = ("/cart", "/checkout", "/login", "/products/{id}", "/search")


def encode_samples(first: int, count: int) -> bytes:
    """Return a remote write. As from Prometheus, every sample brings its six labels."""
    series = []
    for number in range(first, first + count):
        host, name, attributes, time_ms = _describe_sample(number)
        labels = {
            "__name__": name,
            **attributes,
            "instance": f"host-{host}:9100",
            "job": "node",
            "zone": f"z{host % 3}",
        }
        series.append(encode_series(sorted(labels.items()), [(time_ms, number / 8)]))
    return compress(b"".join(series))


def encode_points(first: int, count: int) -> bytes:
    """Return the same samples as OTLP's sums."""
    hosts: dict[int, dict[str, list[Any]]] = {}
    for number in range(first, first + count):
        host, name, attributes, time_ms = _describe_sample(number)
        point = {"attributes": _pairs(attributes), "time_unix_nano": time_ms * 10**6, "as_double": number / 8}
        hosts.setdefault(host, {}).setdefault(name, []).append(point)
    groups = [
        _group(
            host,
            "metrics",
            [
                {"name": name, "sum": {"data_points": own, "aggregation_temporality": 2}}
                for name, own in metrics.items()
            ],
        )
        for host, metrics in hosts.items()
    ]
    return gzip.compress(ExportMetricsServiceRequest(resource_metrics=groups).SerializeToString(), 1)


def encode_logs(first: int, count: int) -> bytes:
    """Return log records with a line of text, ids and five attributes."""
    records = [
        {
            **_describe_request(number),
            "time_unix_nano": (START_MS + number) * 10**6,
            "severity_number": 9,
            "severity_text": "INFO",
            "body": {"string_value": f"served {_PATHS[number % 5]} for user u{number % 9973} in {number % 400} ms"},
        }
        for number in range(first, first + count)
    ]
    group = _group(first % HOSTS, "logs", records, field="log_records")
    return gzip.compress(ExportLogsServiceRequest(resource_logs=[group]).SerializeToString(), 1)


def encode_spans(first: int, count: int) -> bytes:
    """Return spans with five attributes. Every tenth has an event."""
    spans = [
        {
            **_describe_request(number),
            "name": f"GET {_PATHS[number % 5]}",
            "kind": 2,
            "start_time_unix_nano": (start_ns := (START_MS + number) * 10**6),
            "end_time_unix_nano": start_ns + number % 400 * 10**6,
            "events": [] if number % 10 else [{"name": "retry", "time_unix_nano": start_ns}],
        }
        for number in range(first, first + count)
    ]
    group = _group(first % HOSTS, "spans", spans)
    return gzip.compress(ExportTraceServiceRequest(resource_spans=[group]).SerializeToString(), 1)


def _describe_sample(number: int) -> tuple[int, str, dict[str, str], int]:
    """Return the host, the metric, the further labels and the time of a sample."""
    scrape, series = divmod(number, SERIES_PER_HOST)
    turn, host = divmod(scrape, HOSTS)
    labels = {"cpu": str(series % 5), "mode": ("user", "system")[series % 2]}
    return host, f"node_metric_{series // 10}_total", labels, START_MS + turn * INTERVAL_MS + host


def _describe_request(number: int) -> dict[str, Any]:
    """Return the ids and attributes that the span and the log record of a web request share."""
    attributes = {
        "http.request.method": "GET",
        "http.route": _PATHS[number % 5],
        "http.response.status_code": 500 if number % 97 == 0 else 200,
        "client.address": f"10.0.{number % 251}.{number % 241}",
        "user.id": f"u{number % 9973}",
    }
    ids = random.Random(number).randbytes(24)
    return {"trace_id": ids[:16], "span_id": ids[16:], "attributes": _pairs(attributes)}


def _group(host: int, signal: str, records: list[Any], *, field: str | None = None) -> dict[str, Any]:
    """Return the message that holds the records of one resource."""
    attributes = {"service.name": "shop", "host.name": f"host-{host}", "cloud.availability_zone": f"z{host % 3}"}
    scoped = {"scope": {"name": "benchmark"}, field or signal: records}
    return {"resource": {"attributes": _pairs(attributes)}, f"scope_{signal}": [scoped]}


def _pairs(attributes: dict[str, Any]) -> list[dict[str, Any]]:
    return [
        {"key": key, "value": {"int_value" if isinstance(value, int) else "string_value": value}}
        for key, value in attributes.items()
    ]
