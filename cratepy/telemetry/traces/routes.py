"""Finds the endpoint of a path that reads traces, and gives errors the statuses and bodies that its clients expect."""

from __future__ import annotations

import functools
import importlib
import re
from typing import Any, Final

import orjson
import trio

from cratepy import errors
from cratepy.errors import CrateError
from cratepy.limits import MIB
from cratepy.protocols.http.replies import error_body, sqlstate_header
from cratepy.protocols.http.requests import Request
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.endpoint import Endpoint, Reply

#: The largest form in the body of a request for traces.
TRACES_FORM_BYTES_MAX: Final = MIB

_JAEGER_PATH: Final = re.compile(
    r"(?:/schemas/(?P<schema>[^/]+)(?:/tables/(?P<table>[^/]+))?)?/api/(?P<resource>"
    r"(?:v3/)?(?:services|operations|dependencies|traces(?:/[^/]*)?)|v3/trace-summaries|services/.+/operations)",
    re.DOTALL,
)
_CONSOLE_PATH: Final = re.compile(r"/_traces/(?P<resource>search|trace|services|timeline|dependencies|names)")


def find_traces_endpoint(request: Request) -> Endpoint | None:
    """Return the endpoint that serves the request, or None if it does not ask for traces."""
    if _JAEGER_PATH.fullmatch(request.path):
        # Jaeger's old clients post spans to /api/traces. The connection counts them, and tells them to use OTLP.
        return _JAEGER if request.method in _JAEGER.methods else None
    return _CONSOLE if _CONSOLE_PATH.fullmatch(request.path) else None


async def _handle(call: Call) -> Reply:
    if not _load_handlers.cache_info().currsize:
        await trio.to_thread.run_sync(_load_handlers)
    from cratepy.telemetry.traces import console_api, jaeger_api, trace_calls

    if path := _JAEGER_PATH.fullmatch(call.request.path):
        handler = jaeger_api.find_handler(path["resource"])
        return await trace_calls.answer(call, handler, schema=path["schema"], table=path["table"])
    handler = functools.partial(console_api.answer, resource=call.request.path.removeprefix("/_traces/"))
    return await trace_calls.answer(call, handler)


@functools.cache
def _load_handlers() -> None:
    """Import the handlers, which takes too long for the event loop."""
    for name in ("console_api", "jaeger_api", "trace_calls"):
        importlib.import_module(f"cratepy.telemetry.traces.{name}")


def _choose_status(status: int, error: CrateError) -> int:
    """Return the status that ``/_sql`` gives an error. A request that is refused before it is read keeps its own."""
    if isinstance(error, errors.MissingPrivilege):
        return 403  # After a 401, a browser would ask for the password again.
    return status if type(error) is errors.BadRequest else error.http_status


def _describe_jaeger_error(request: Request, status: int, error: CrateError) -> Reply:
    status = _choose_status(status, error)
    if isinstance(error, errors.StatementTimeout | errors.JobKilled):
        status = 503
    message = error.message.encode(errors="replace").decode()
    path = _JAEGER_PATH.fullmatch(request.path)
    body: dict[str, Any]
    if path and path["resource"].startswith("v3/"):
        body = {"error": {"httpCode": status, "message": message}}
    else:
        body = {"data": None, "total": 0, "limit": 0, "offset": 0, "errors": [{"code": status, "msg": message}]}
    return Reply(status, orjson.dumps(body), "application/json")


def _describe_console_error(_request: Request, status: int, error: CrateError) -> Reply:
    return Reply(_choose_status(status, error), error_body(error), "application/json", sqlstate_header(error))


_JAEGER: Final = Endpoint(
    is_query=True,
    handle=_handle,
    describe_error=_describe_jaeger_error,
    methods=("GET", "HEAD"),
    body_bytes_max=TRACES_FORM_BYTES_MAX,
)
_CONSOLE: Final = Endpoint(
    is_query=True,
    handle=_handle,
    describe_error=_describe_console_error,
    methods=("GET", "POST"),
    body_bytes_max=TRACES_FORM_BYTES_MAX,
)
