"""Serves Loki's push API and JSON lines, and has the steps that all protocols of log shippers share.

They all write to the table ``logs`` of OTLP. A path may begin with ``/schemas/<name>`` to choose its schema.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from cratepy import limits
from cratepy.errors import UnsupportedFeature
from cratepy.protocols.decoding.batches import Batch, Outcome, shorten
from cratepy.protocols.http.requests import BodyRefused, Refusal, Request
from cratepy.telemetry.decoders.compression import decompress
from cratepy.telemetry.decoders.shippers.parameters import Target, read_field_names
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.endpoint import Endpoint, Reply
from cratepy.telemetry.ingest.log_tables import choose_log_reading
from cratepy.telemetry.ingest.otlp import choose_schema

#: The optional beginning of every path of a shipper.
SCHEMA_PREFIX: Final = r"(?:/schemas/(?P<schema>[^/,]+))?"
_SCHEMA_PREFIX: Final = re.compile(SCHEMA_PREFIX)
_PATH: Final = re.compile(
    SCHEMA_PREFIX + r"/(?:(?P<push>loki/api/v1/push|api/prom/push)|(?P<lines>jsonlines)|loki/api/v1/.*)/?", re.DOTALL
)
_JSON_START: Final = re.compile(rb'\s*\{\s*"')
_BINARY_TYPES: Final = ("msgpack", "protobuf")


def find_shipper_endpoint(request: Request) -> Endpoint | None:
    """Return the endpoint that serves the request, or None if its path is neither Loki's nor that of JSON lines."""
    if (path := _PATH.fullmatch(request.path)) is None:
        return None
    return _PUSH if path["push"] else _JSON_LINES if path["lines"] else _LOKI_QUERY


def find_target(call: Call) -> Target:
    """Return where the records of a request go. Raises CrateError if the user may not write there."""
    request = call.request
    prefix = _SCHEMA_PREFIX.match(request.path)
    assert prefix is not None
    schema = prefix["schema"] or choose_schema(call)
    call.check_may_write(schema)
    reading = choose_log_reading(call, schema)
    return Target(
        schema=schema,
        now_us=call.arrival_us,
        allowance=call.allowance,
        keys=call.find_keys(schema, ["logs"]),
        tuples_max=limits.FEW_ROWS_MAX,
        context=(request.path, request.query, request.headers.get("x-scope-orgid", "")),
        shares_times=is_rsyslog(request) or "syslog-ng" in request.headers.get("user-agent", ""),
        reads_bodies=reading.reads_bodies,
        reads_details=reading.reads_details,
        is_fluent_bit="fluent-bit" in request.headers.get("user-agent", "").lower(),
    )


def is_rsyslog(request: Request) -> bool:
    """Return True if a request has the headers of rsyslog, which names itself in none of them."""
    headers = request.headers
    if "user-agent" in headers:
        return "rsyslog" in headers["user-agent"]
    is_usual = request.method == "GET" or headers.get("content-type", "").endswith("/json; charset=utf-8")
    return is_usual and headers.get("accept") == "*/*"


async def _push(call: Call) -> Reply:
    """Write the entries of Loki's push request. The status is 400 if some of them were refused."""
    target, headers = find_target(call), call.request.headers
    tenant, media_type = call.read_header("x-scope-orgid"), headers.get("content-type", "").lower()

    def decode(body: bytes) -> tuple[list[Batch], Outcome]:
        from cratepy.telemetry.decoders.shippers.loki import decode_json_push, decode_protobuf_push

        if "json" in media_type or ("protobuf" not in media_type and _JSON_START.match(body)):
            return decode_json_push(body, target, tenant=tenant)
        # Protobuf is always in Snappy, and only some senders say so.
        if "snappy" not in headers.get("content-encoding", "").lower():
            body = decompress(body, "snappy", bytes_max=call.body_bytes_max, allowance=call.allowance)
        return decode_protobuf_push(body, target, tenant=tenant)

    outcome = await call.write(*await call.decode_logs(decode))
    if not outcome.refused:
        return Reply(204)
    # Telegraf sends a batch again after any error, and would repeat the written lines without end.
    status = 200 if "telegraf" in headers.get("user-agent", "").lower() else 400
    return Reply(status, f"{outcome.describe('line')}\n".encode(errors="replace"), "text/plain; charset=utf-8")


async def _refuse_query(call: Call) -> Reply:
    raise UnsupportedFeature(
        f"LogQL and Loki's other APIs are not supported: {shorten(call.request.path)}. Only /loki/api/v1/push is. "
        "Query the table otel.logs with SQL."
    )


async def _write_lines(call: Call) -> Reply:
    """Write the records of a request of JSON lines. The status is 400 if some of them were refused."""
    if any(name in call.request.headers.get("content-type", "").lower() for name in _BINARY_TYPES):
        raise BodyRefused(Refusal(415, "The body must be JSON lines. In Fluent Bit, set the format to json_lines."))
    target, names = find_target(call), read_field_names(call.query)

    def decode(body: bytes) -> tuple[list[Batch], Outcome]:
        from cratepy.telemetry.decoders.shippers.json_lines import decode_json_lines

        return decode_json_lines(body, target, names)

    outcome = await call.write(*await call.decode_logs(decode))
    reply: dict[str, object] = {"rowcount": outcome.written}
    if outcome.refused:
        reply["error"] = outcome.describe("record")
    if outcome.warnings:
        reply["warnings"] = outcome.warnings
    return Reply(400 if outcome.refused else 200, msgspec.json.encode(reply), "application/json")


_PUSH: Final = Endpoint(handle=_push, protocol="loki")
_LOKI_QUERY: Final = Endpoint(handle=_refuse_query, methods=("GET", "HEAD", "POST", "PUT", "DELETE"))
_JSON_LINES: Final = Endpoint(handle=_write_lines, methods=("POST", "PUT"), protocol="json_lines")
