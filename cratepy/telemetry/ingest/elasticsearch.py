"""Serves Elasticsearch's ``_bulk`` under ``/elasticsearch``, and the requests that its senders make before they write.

Those ask for the version, the license and the health, and install templates, policies and pipelines. They are told
that all of these exist, and nothing that they install has an effect.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Any, Final

import msgspec
import trio

from cratepy import limits
from cratepy.errors import CrateError, UnsupportedFeature
from cratepy.protocols.decoding.batches import Batch, Outcome, shorten
from cratepy.protocols.http.requests import Request
from cratepy.telemetry.decoders.shippers.parameters import read_field_names
from cratepy.telemetry.decoders.shippers.reply_filters import ReplyFilter
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.elasticsearch_pages import describe_installed, describe_server
from cratepy.telemetry.ingest.endpoint import Endpoint, Reply
from cratepy.telemetry.ingest.shippers import SCHEMA_PREFIX, find_target, is_rsyslog

#: The items of a reply to ``_bulk`` that is encoded on the event loop.
BULK_INLINE_ITEMS_MAX: Final = 10_000
#: The official clients refuse a server without this header.
_HEADERS: Final = "x-elastic-product: Elasticsearch\r\n"
_PATH: Final = re.compile(SCHEMA_PREFIX + r"/elasticsearch(?:/+(?P<rest>.*?))?/?", re.DOTALL)
_INDEX: Final = r"(?P<index>[^/_][^/]{0,254})"
_BULK_PATH: Final = re.compile(rf"(?:{_INDEX}/(?:[^/]+/)?)?_bulk")
#: Before version 8, a type could take the place of ``_doc``. rsyslog still sends one by default.
_DOCUMENT_PATH: Final = re.compile(rf"{_INDEX}/(?:_doc|_create|[^/_][^/]*+(?!.*/_))(?:/(?P<id>.+))?", re.DOTALL)
_SETUP_PATH: Final = re.compile(
    r"(?P<kind>_template|_index_template|_component_template|_ilm/policy|_ingest/pipeline|_data_stream|_alias)"
    rf"/(?P<name>[^/]+)|{_INDEX}"
)
#: What the reply to a single document says besides its index and its id.
_CREATED: Final = {
    "_version": 1,
    "result": "created",
    "_shards": {"total": 1, "successful": 1, "failed": 0},
    "_seq_no": 0,
    "_primary_term": 1,
}
_ERROR_TYPES: Final = {401: "security_exception", 403: "security_exception", 503: "unavailable_shards_exception"}


def find_elasticsearch_endpoint(request: Request) -> Endpoint | None:
    """Return the endpoint that serves the request, or None if its path lacks the prefix."""
    if not _PATH.fullmatch(request.path):
        return None
    if _BULK_PATH.fullmatch(rest := _strip_prefix(request)):
        return _BULK
    return _DOCUMENT if request.method in ("POST", "PUT") and _DOCUMENT_PATH.fullmatch(rest) else _OTHER


async def _write_bulk(call: Call) -> Reply:
    """Write the documents of a bulk request. The status is 200 even if the items of some report an error."""
    clock = call.session.services.clock
    started, path = clock.monotonic(), _BULK_PATH.fullmatch(_strip_prefix(call.request))
    assert path is not None
    target, names, chosen = find_target(call), read_field_names(call.query), _read_filter(call)

    def decode(body: bytes) -> Any:
        from cratepy.telemetry.decoders.shippers.bulk import decode_bulk

        return decode_bulk(body, target, names, index=path["index"])

    batches, outcome, items = await call.decode_logs(decode)
    await call.write(batches, outcome)
    encode = partial(items.encode_reply, outcome, took_ms=int(1000 * (clock.monotonic() - started)), chosen=chosen)
    is_plain = not outcome.refused and chosen.is_empty
    is_quick = outcome.total <= (BULK_INLINE_ITEMS_MAX if is_plain else limits.FEW_ROWS_MAX)
    return Reply(200, encode() if is_quick else await trio.to_thread.run_sync(encode), "application/json", _HEADERS)


async def _write_document(call: Call) -> Reply:
    """Write the one document of a request."""
    path = _DOCUMENT_PATH.fullmatch(_strip_prefix(call.request))
    assert path is not None
    target, names, chosen = find_target(call), read_field_names(call.query), _read_filter(call)

    def decode(body: bytes) -> tuple[list[Batch], Outcome]:
        from cratepy.telemetry.decoders.shippers.bulk import decode_document

        return decode_document(body, target, names, index=path["index"], id=path["id"])

    outcome = await call.write(*await call.decode_logs(decode))
    if outcome.refused:
        return _describe_error(call.request, 400, outcome.errors[0][1])
    return _json_reply(201, chosen.apply({"_index": path["index"], "_id": path["id"] or "", **_CREATED}))


async def _answer_other(call: Call) -> Reply:
    """Answer a request with which a sender prepares itself. Raises UnsupportedFeature for any other one."""
    request, rest = call.request, _strip_prefix(call.request)
    cluster_name, is_read = call.session.services.cluster.state.cluster_name, request.method in ("GET", "HEAD")
    page = describe_server(rest, cluster_name) if is_read else None
    if (setup := _SETUP_PATH.fullmatch(rest)) is not None:
        if is_read:
            page = describe_installed(setup["kind"], setup["name"] or setup["index"])
        elif setup["name"] and request.method in ("PUT", "POST"):
            page = {"acknowledged": True}
        elif request.method == "PUT":
            page = {"acknowledged": True, "shards_acknowledged": True, "index": setup["index"]}
    if page is not None:
        return _json_reply(200, _read_filter(call).apply(page))
    raise UnsupportedFeature(
        f"Elasticsearch's {request.method} /{shorten(rest)} is not supported. Documents can only be added, as with "
        "_bulk. Query the table otel.logs with SQL."
    )


def _read_filter(call: Call) -> ReplyFilter:
    return ReplyFilter(call.query.get("filter_path", ""))


def _strip_prefix(request: Request) -> str:
    path = _PATH.fullmatch(request.path)
    assert path is not None
    return path["rest"] or ""


def _describe_error(request: Request, status: int, error: CrateError) -> Reply:
    """Return an error in Elasticsearch's form."""
    if status in (401, 403, 429, 503) and is_rsyslog(request):
        # rsyslog ignores the status, and drops its records after every reply that it can receive to its end.
        return Reply(503, error.message.encode(errors="replace"), is_broken=True)
    cause = {"type": _ERROR_TYPES.get(status, "illegal_argument_exception"), "reason": error.message}
    return _json_reply(status, {"error": {"root_cause": [cause], **cause}, "status": status})


def _json_reply(status: int, body: Any) -> Reply:
    return Reply(status, msgspec.json.encode(body), "application/json", _HEADERS)


_declare_write = partial(Endpoint, describe_error=_describe_error, methods=("POST", "PUT"), protocol="elasticsearch")
_BULK: Final = _declare_write(handle=_write_bulk)
_DOCUMENT: Final = _declare_write(handle=_write_document)
_OTHER: Final = Endpoint(
    handle=_answer_other, describe_error=_describe_error, methods=("GET", "HEAD", "POST", "PUT", "DELETE")
)
