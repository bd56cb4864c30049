"""Serves the write APIs of InfluxDB 1, 2 and 3, and the requests that their clients make before they write.

The good lines of a request are written even if others are refused. The status is then 400, and the message has the
words "partial write", by which Telegraf knows not to send the batch again.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final
from urllib.parse import unquote_plus

import msgspec

from cratepy.errors import BadRequest, CrateError, UnsupportedFeature
from cratepy.protocols.http.requests import Request
from cratepy.protocols.ingest.batches import Outcome, TableBatch, shorten
from cratepy.server.ingest.calls import Call
from cratepy.server.ingest.endpoint import Endpoint, Reply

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
    403: "forbidden",
    413: "request too large",
    415: "unsupported media type",
    429: "too many requests",
    500: "internal error",
    503: "unavailable",
}
_CREATE_DATABASE: Final = re.compile(r"\s*CREATE\s+DATABASE\s", re.IGNORECASE)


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
    parameter = "bucket" if path == _V2_PATH else "db"
    schema = query.get(parameter, "")
    if not schema:
        raise BadRequest(f"The parameter {parameter} is required: it names the schema")
    precision = query.get("precision") or ("auto" if path == _V3_PATH else "ns")
    if precision not in _PRECISIONS:
        raise BadRequest(f"The precision has to be ns, us, ms or s, not {shorten(precision)}")

    def decode(body: bytes) -> tuple[list[TableBatch], Outcome]:
        from cratepy.protocols.ingest.line_batches import decode_lines

        return decode_lines(body, schema=schema, unit_ns=_PRECISIONS[precision], now_ns=call.arrival_us * 1000)

    batches, outcome = await call.decode(decode)
    if outcome.refused and query.get("accept_partial") == "false":
        return _describe_lines("parsing failed for write_lp endpoint", outcome)
    await call.write(batches, outcome)
    if not outcome.refused:
        return Reply(204, headers=_HEADERS)
    if path == _V3_PATH:
        return _describe_lines("partial write of line protocol occurred", outcome)
    return _describe_error(call.request, 400, BadRequest(f"partial write: {outcome.describe('line')}"))


async def _query(call: Call) -> Reply:
    """Accept the CREATE DATABASE that Telegraf sends when it starts. A schema exists as soon as it has a table."""
    text = call.query.get("q") or await call.decode(_read_form_query)
    if not _CREATE_DATABASE.match(text):
        raise UnsupportedFeature("InfluxQL is not supported. Send SQL to /_sql.")
    return _json_reply(200, results=[{"statement_id": 0}])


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


WRITE: Final = Endpoint(handle=_write, describe_error=_describe_error)
QUERY: Final = Endpoint(handle=_query, describe_error=_describe_error, methods=("GET", "POST"))
