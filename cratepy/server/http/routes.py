"""Lists the endpoints of agents and of the query APIs by path. Their decoders are imported on first use."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from cratepy.protocols.http.requests import Request
from cratepy.telemetry.api.routes import find_api_endpoint
from cratepy.telemetry.ingest import arrow, grpc, influx, otlp, prometheus
from cratepy.telemetry.ingest.elasticsearch import find_elasticsearch_endpoint
from cratepy.telemetry.ingest.endpoint import Endpoint
from cratepy.telemetry.ingest.shippers import find_shipper_endpoint
from cratepy.telemetry.traces.routes import find_traces_endpoint

ENDPOINTS: Final[Mapping[str, Endpoint]] = {
    "/write": influx.WRITE,
    "/api/v2/write": influx.WRITE,
    "/api/v3/write_lp": influx.WRITE,
    "/query": influx.QUERY,
    "/api/v1/write": prometheus.WRITE,
    "/api/v1/read": prometheus.READ,
    "/v1/logs": otlp.LOGS,
    "/v1/traces": otlp.TRACES,
    "/v1/metrics": otlp.METRICS,
    **grpc.METHODS,
}


def find_endpoint(request: Request) -> Endpoint | None:
    """Return the endpoint that serves the request, or None if the connection has to."""
    if arrow.is_stream_upload(request):
        return arrow.INSERT
    if prometheus.WRITE_IN_SCHEMA.fullmatch(request.path):
        return prometheus.WRITE
    return (
        ENDPOINTS.get(request.path)
        or find_api_endpoint(request)
        or find_traces_endpoint(request)
        or find_shipper_endpoint(request)
        or find_elasticsearch_endpoint(request)
    )
