"""Finds the endpoint of a path of Prometheus' HTTP API, and gives errors the statuses and bodies of that API."""

from __future__ import annotations

import functools
import importlib
import re
from typing import Final

import trio

from cratepy import errors
from cratepy.errors import CrateError
from cratepy.limits import MIB
from cratepy.protocols.http.requests import Request
from cratepy.telemetry.api.formats.replies import encode_error
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.endpoint import Endpoint, Reply

#: The largest form in the body of a request.
PROMQL_API_FORM_BYTES_MAX: Final = MIB

_PATH: Final = re.compile(
    r"(?:/schemas/(?P<schemas>[^/]+))?/api/v1/(?:label/(?P<label>.+)/values"
    r"|(?P<resource>query|query_range|query_exemplars|series|labels|metadata|rules|alerts|status/(?:buildinfo|tsdb)))",
    re.DOTALL,
)
#: Arrow imports numpy.ma when it first converts an array of NumPy, and the writing of a head needs numpy.random.
_MODULES: Final = (
    "cratepy.telemetry.api.handlers",
    "cratepy.execution.promql.selectors",
    "cratepy.execution.promql.stages",
    "cratepy.sql.promql.rule_scopes",
    "promql_parser",
    "numpy.ma",
    "numpy.random",
)
#: The status and Prometheus' type for each class of errors. The first match counts, and all others are "execution".
_ERROR_TYPES: Final[tuple[tuple[int, str, tuple[type[CrateError], ...]], ...]] = (
    (400, "bad_data", (errors.BadRequest, errors.ParsingError, errors.UnsupportedFeature)),
    (400, "bad_data", (errors.StatementTooLong, errors.StatementTooComplex)),
    (401, "unauthorized", (errors.Unauthorized,)),
    (403, "forbidden", (errors.MissingPrivilege, errors.SchemaUnknown)),
    (413, "bad_data", (errors.BodyTooLarge,)),
    (500, "internal", (errors.InternalError,)),
    (503, "timeout", (errors.StatementTimeout,)),
    (503, "canceled", (errors.JobKilled,)),
    (503, "unavailable", (errors.ClusterBlock, errors.ShardUnavailable, errors.ShardFailed)),
    (503, "unavailable", (errors.TooManyRequests,)),
)


def find_api_endpoint(request: Request) -> Endpoint | None:
    """Return the endpoint that serves the request, or None if its path is not one of this API."""
    return _API if _PATH.fullmatch(request.path) else None


async def _handle(call: Call) -> Reply:
    path = _PATH.fullmatch(call.request.path)
    assert path is not None
    if not load_promql.cache_info().currsize:
        await trio.to_thread.run_sync(load_promql)
    from cratepy.telemetry.api.handlers import answer

    return await answer(call, resource=path["resource"], label=path["label"], schemas=path["schemas"])


@functools.cache
def load_promql() -> None:
    """Import all that a query needs, which takes a fifth of a second. Call this on a worker thread."""
    for name in _MODULES:
        importlib.import_module(name)


def _describe_error(_request: Request, status: int, error: CrateError) -> Reply:
    """Return an error in Prometheus' envelope. A request that is refused before it is read keeps its status."""
    found = ((code, name) for code, name, kinds in _ERROR_TYPES if isinstance(error, kinds))
    code, name = next(found, (422, "execution"))
    if error.obstacle is errors.Obstacle.UPGRADE or error.http_status == 503:
        code, name = 503, "unavailable"
    elif type(error) is errors.BadRequest:
        code = status
    return Reply(code, encode_error(name, error.message), "application/json")


_API: Final = Endpoint(
    is_query=True,
    handle=_handle,
    describe_error=_describe_error,
    methods=("GET", "POST"),
    body_bytes_max=PROMQL_API_FORM_BYTES_MAX,
)
