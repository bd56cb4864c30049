"""Offers the endpoints of OTLP as gRPC methods, and refuses all other methods by name.

A reply keeps the HTTP status of its outcome, and has gRPC's status among its headers. The codes follow the "OTLP
Specification", section "OTLP/gRPC Response": exporters retry UNAVAILABLE and DEADLINE_EXCEEDED, and retry
RESOURCE_EXHAUSTED only if it has a ``RetryInfo``.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Final

from cratepy import limits
from cratepy.errors import CrateError, StatementTimeout, UnsupportedFeature
from cratepy.protocols.decoding.batches import shorten
from cratepy.protocols.http.requests import Request
from cratepy.telemetry.decoders.otlp.grpc import (
    CONTENT_TYPE,
    Code,
    MessageReader,
    encode_message,
    encode_status_headers,
    is_grpc,
)
from cratepy.telemetry.ingest import otlp
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.endpoint import Endpoint, Reply

_CODES: Final = {
    400: Code.INVALID_ARGUMENT,
    401: Code.UNAUTHENTICATED,
    403: Code.PERMISSION_DENIED,
    413: Code.RESOURCE_EXHAUSTED,
    415: Code.UNIMPLEMENTED,
}
_ACCEPTED_ENCODINGS: Final = "grpc-accept-encoding: identity,gzip,deflate,zstd,snappy\r\n"


async def _call_method(endpoint: Endpoint, call: Call) -> Reply:
    """Let the endpoint serve the message of a call, and return its reply as a message."""
    if is_grpc(call.request):
        # Only a call over HTTP/1.1 still has its prefix. OkHttp makes those, because its ALPN offers both.
        reader = MessageReader()
        reader.feed(call.request.body)
        call.request = reader.to_request(call.request)
    reply = await endpoint.handle(call)
    return Reply(reply.status, encode_message(reply.body), CONTENT_TYPE, encode_status_headers(Code.OK))


def _describe_error(_request: Request, status: int, error: CrateError) -> Reply:
    """Return an error with the code that makes an exporter do what the HTTP status would."""
    code = _CODES.get(status, Code.UNAVAILABLE)
    if isinstance(error, UnsupportedFeature):
        code = Code.UNIMPLEMENTED
    elif isinstance(error, StatementTimeout):
        code = Code.DEADLINE_EXCEEDED
    retry_after_s = limits.INGEST_RETRY_AFTER_S if code is Code.UNAVAILABLE else None
    headers = encode_status_headers(code, error.message, retry_after_s=retry_after_s)
    return Reply(status, b"", CONTENT_TYPE, headers + (_ACCEPTED_ENCODINGS if status == 415 else ""))


def unknown_method(request: Request) -> UnsupportedFeature:
    """Return the error for a call of a method that is not in :data:`METHODS`."""
    return UnsupportedFeature(
        f"The gRPC method {shorten(request.path)} is not supported. Send OTLP's logs, traces or metrics."
    )


async def _refuse_method(call: Call) -> Reply:
    raise unknown_method(call.request)


def _declare_method(endpoint: Endpoint) -> Endpoint:
    return replace(endpoint, handle=partial(_call_method, endpoint), describe_error=_describe_error)


METHODS: Final[Mapping[str, Endpoint]] = {
    "/opentelemetry.proto.collector.logs.v1.LogsService/Export": _declare_method(otlp.LOGS),
    "/opentelemetry.proto.collector.trace.v1.TraceService/Export": _declare_method(otlp.TRACES),
    "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export": _declare_method(otlp.METRICS),
}
#: Describes and counts the failures of calls of all other methods.
OTHER_METHOD: Final = Endpoint(handle=_refuse_method, describe_error=_describe_error, protocol="grpc")
