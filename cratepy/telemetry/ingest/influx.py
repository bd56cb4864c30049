"""Serves the write APIs of InfluxDB 1, 2 and 3, and the requests that their clients make before they write.

The good lines of a request are written even if others are refused. The status is then 400, and the message has the
words "partial write", by which Telegraf knows not to send the batch again.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any, Final
from urllib.parse import unquote, unquote_plus

import msgspec
import trio

from cratepy import limits
from cratepy.errors import BadRequest, CrateError, UnsupportedFeature
from cratepy.model.catalog.names import DEFAULT_SCHEMA, SYSTEM_SCHEMAS
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.decoding.batches import Batch, Outcome, TableBatch, shorten, table_name
from cratepy.protocols.http.requests import Request
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.endpoint import Endpoint, Reply

#: Clients choose their API by this version. Release 1.8 has the write endpoints of both InfluxDB 1 and 2.
_VERSION: Final = "1.8.10"
_HEADERS: Final = f"x-influxdb-version: {_VERSION}\r\nx-influxdb-build: cratepy\r\n"
_V2_PATH: Final = "/api/v2/write"
_V3_PATH: Final = "/api/v3/write_lp"
#: The nanoseconds in one unit of a timestamp, by every name that some version has for it. None means guessed.
_PRECISIONS: Final[dict[str, int | None]] = {
    **dict.fromkeys(("n", "ns", "nanosecond"), 1),
    **dict.fromkeys(("u", "us", "µ", "microsecond"), 10**3),
    **dict.fromkeys(("ms", "millisecond"), 10**6),
    **dict.fromkeys(("s", "second"), 10**9),
    "m": 60 * 10**9,
    "h": 3600 * 10**9,
    "auto": None,
}
#: The error codes of InfluxDB 2, by status.
_CODES: Final = {
    401: "unauthorized",
    403: "forbidden",
    413: "request too large",
    415: "unsupported media type",
    503: "unavailable",
}
_CREATE_DATABASE: Final = re.compile(r"\s*CREATE\s+DATABASE\s", re.IGNORECASE)
_SHOW_DATABASES: Final = re.compile(r"\s*SHOW\s+DATABASES[\s;]*", re.IGNORECASE)
_SHOW_POLICIES: Final = re.compile(r"\s*SHOW\s+RETENTION\s+POLICIES\b", re.IGNORECASE)


def reply_without_login(request: Request, *, is_ready: Callable[[], bool]) -> Reply | None:
    """Answer ``/ping`` and ``/health``, which need no login. Return None for any other request."""
    if request.path not in ("/ping", "/health") or request.method not in ("GET", "HEAD"):
        return None
    if not is_ready():
        return _json_reply(503, name="cratepy", status="fail", version=_VERSION)
    if request.path == "/ping":
        return Reply(204, headers=_HEADERS)
    return _json_reply(200, name="cratepy", status="pass", version=_VERSION, checks=[])


async def _write(call: Call) -> Reply:
    """Write the lines of a request into the schema that is named like its database or bucket."""
    query, path = call.query, call.request.path
    # QuestDB's clients name no database. They also escape more characters, and have more types.
    is_questdb = path == "/write" and "db" not in query
    schema = DEFAULT_SCHEMA if is_questdb else _read_schema(call)
    call.check_may_write(schema)
    precision = query.get("precision") or ("auto" if path == _V3_PATH else "ns")
    if precision not in _PRECISIONS:
        raise BadRequest(f"The precision has to be ns, us, ms or s, not {shorten(precision)}")
    now_us = call.arrival_us
    if is_questdb:  # Each line takes a nanosecond, and has more than one byte.
        lines_max = limits.INGEST_LINES_MAX if "content-encoding" in call.request.headers else len(call.request.body)
        now_us = call.load.next_arrival_us(now_us // 1000, span_us=min(lines_max, limits.INGEST_LINES_MAX) // 1000 + 1)

    unit_ns, now_ns, cache = _PRECISIONS[precision], now_us * 1000, call.known_series

    def decode_few(body: bytes) -> tuple[Sequence[Batch], Outcome] | None:
        from cratepy.telemetry.decoders.line_protocol.few_lines import decode_few_lines

        return decode_few_lines(body, schema=schema, unit_ns=unit_ns, now_ns=now_ns, is_questdb=is_questdb, cache=cache)

    def decode(body: bytes) -> tuple[Sequence[Batch], Outcome]:
        from cratepy.telemetry.decoders.line_protocol.batches import decode_lines

        if not call.load.has_line_decoders:
            decode_few(b"")
            call.load.has_line_decoders = True
        return decode_lines(
            body,
            schema=schema,
            unit_ns=unit_ns,
            now_ns=now_ns,
            is_questdb=is_questdb,
            allowance=call.allowance,
            cache=cache,
        )

    await call.wait_if_busy()
    decoded = call.decode_nowait(decode_few) if call.load.has_line_decoders else None
    batches, outcome = decoded or await call.decode(decode)
    if outcome.refused and query.get("accept_partial") == "false":
        reply = _describe_lines("parsing failed for write_lp endpoint", outcome)
        for batch in batches:
            assert isinstance(batch, TableBatch), "only `decode_lines` refuses lines"
            assert batch.positions is not None
            outcome.refuse(batch.positions, BadRequest("Another line of the request is malformed"), table=batch.table)
        await call.write([], outcome)
        return reply
    await call.write(batches, outcome)
    if not outcome.refused:
        return Reply(204, headers=_HEADERS)
    if path == _V3_PATH:
        return _describe_lines("partial write of line protocol occurred", outcome)
    return _describe_error(call.request, 400, BadRequest(f"partial write: {outcome.describe('line')}"))


def _read_schema(call: Call) -> str:
    """Return the schema that a request names. A bucket may be ``database/policy``, as in InfluxDB 1.8."""
    parameter = "bucket" if call.request.path == _V2_PATH else "db"
    schema = call.query.get(parameter, "")
    if parameter == "bucket" and "/" in schema.lstrip("/"):
        # Earlier versions named the schema after the whole bucket, and such a schema stays in use.
        if not call.session.services.cluster.state.list_relation_names(table_name(schema, "").schema):
            schema = schema.partition("/")[0] or schema
    if not schema:
        raise BadRequest(f"The parameter {parameter} is required: it names the schema")
    return schema


async def _query(call: Call) -> Reply:
    """Answer the statements with which senders prepare or check their database when they start.

    CREATE DATABASE has no effect, because a schema exists as soon as it has a table.
    """
    text, result = call.query.get("q") or await call.decode(_read_form_query), dict[str, Any](statement_id=0)
    if _SHOW_DATABASES.fullmatch(text):
        names = await trio.to_thread.run_sync(_list_databases, call.session.services.cluster.state, call.session.user)
        result["series"] = [{"name": "databases", "columns": ["name"], "values": [[name] for name in names]}]
    elif _SHOW_POLICIES.match(text):
        columns = ["name", "duration", "shardGroupDuration", "replicaN", "default"]
        result["series"] = [{"columns": columns, "values": [["autogen", "0s", "168h0m0s", 1, True]]}]
    elif not _CREATE_DATABASE.match(text):
        raise UnsupportedFeature("InfluxQL is not supported. Send SQL to /_sql.")
    return _json_reply(200, results=[result])


def _list_databases(state: ClusterState, user: str) -> list[str]:
    """Return the schemas that the user can see, spelled as a sender names them.

    A schema without a table is included if a privilege names it, because some senders do not start without it.
    """
    access = Access(state.roles, user)
    schemas = {DEFAULT_SCHEMA, *(table.definition.name.schema for table in state.tables.values())}
    for role in filter(None, map(state.roles.get, access.roles())):
        schemas.update(privilege.on.schema for privilege in role.privileges)
    return sorted(
        {unquote(name) for name in schemas - SYSTEM_SCHEMAS if name and not is_temporary(name) and access.sees(name)}
    )


def _read_form_query(body: bytes) -> str:
    """Return the beginning of the field ``q`` of a form, or "" if there is none."""
    found = re.search(rb"(?:^|&)q=([^&]{0,100})", body)
    return "" if found is None else unquote_plus(found[1].decode("latin-1"))


def _describe_lines(message: str, outcome: Outcome) -> Reply:
    """Return the reply of InfluxDB 3 for refused lines."""
    lines = [{"line_number": line, "error_message": shorten(error.message)} for line, error in outcome.errors]
    return _json_reply(400, error=message, data=lines)


def _describe_error(request: Request, status: int, error: CrateError) -> Reply:
    """Return an error in the form of the API's version."""
    if request.path == _V2_PATH:
        return _json_reply(status, code=_CODES.get(status, "invalid"), message=error.message)
    return _json_reply(status, error=error.message)


def _json_reply(status: int, /, **body: Any) -> Reply:
    return Reply(status, msgspec.json.encode(body), "application/json; charset=utf-8", _HEADERS)


WRITE: Final = Endpoint(handle=_write, describe_error=_describe_error, protocol="line_protocol")
QUERY: Final = Endpoint(handle=_query, describe_error=_describe_error, methods=("GET", "POST"))
