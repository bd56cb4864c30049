"""Serves one request of an agent: admits it, lets its endpoint decode and write it, and turns errors into statuses.

Every request that brings data is counted, with its accepted and refused rows or the reason why it failed.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final
from urllib.parse import quote

import trio

from cratepy import limits
from cratepy.errors import (
    BadRequest,
    BodyTooLarge,
    CrateError,
    InternalError,
    JobKilled,
    TooManyRequests,
    drop_tracebacks,
    first_cause,
)
from cratepy.execution.ingest_counts import IngestCounts
from cratepy.protocols.decoding.batches import Outcome, shorten
from cratepy.protocols.http import replies
from cratepy.protocols.http.requests import BodyRefused, Request, explain_forgery, is_forged
from cratepy.statements.session.session import Session
from cratepy.support.records import dataclass
from cratepy.telemetry.decoders.compression import body_too_large
from cratepy.telemetry.ingest.admission import PROMPT, Arrival
from cratepy.telemetry.ingest.calls import Call, IngestLoad
from cratepy.telemetry.ingest.counting import count_failure, count_rows
from cratepy.telemetry.ingest.statuses import defuse_message, drops_when_denied, status_of

_log = logging.getLogger(__name__)

#: The warnings of a write that become headers. Proxies refuse a reply whose headers exceed a few kilobytes.
WARNING_HEADERS_MAX: Final = 2

#: The body of a request after decompression. InfluxDB allows 25 MB. An Arrow stream may be as large as any HTTP body.
INGEST_BODY_BYTES_MAX: Final = 32 * limits.MIB


@dataclass(frozen=True, slots=True)
class Reply:
    """An HTTP response. ``headers`` holds further header lines, each ending in CRLF."""

    status: int
    body: bytes = b""
    content_type: str | None = None
    headers: str = ""
    #: If this is set, the body cannot be read, so a client that ignores the status still sees a failure.
    is_broken: bool = False

    def encode(self, request: Request, extra: str) -> bytes:
        """Return the bytes of the response, with the connection's ``extra`` header lines."""
        extra += self.headers + (f"retry-after: {limits.INGEST_RETRY_AFTER_S}\r\n" if self.status in (429, 503) else "")
        is_head = request.method == "HEAD"
        if self.is_broken:
            head = f"HTTP/1.1 {self.status} Try Again\r\ntransfer-encoding: chunked\r\n{extra}\r\n"
            return head.encode("latin-1") + b"not a chunk: %b\r\n" % self.body
        return replies.reply(self.status, self.body, content_type=self.content_type, extra=extra, is_head=is_head)


def describe_as_text(_request: Request, status: int, error: CrateError) -> Reply:
    """Return an error as a reply in plain text."""
    return Reply(status, f"{error.message}\n".encode(errors="replace"), "text/plain; charset=utf-8")


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """One route of a protocol. ``describe_error`` gives an error the body that the protocol's senders can read."""

    handle: Callable[[Call], Awaitable[Reply]]
    describe_error: Callable[[Request, int, CrateError], Reply] = describe_as_text
    methods: tuple[str, ...] = ("POST",)
    #: The size of a body after decompression, unless ``http.max_content_length`` is smaller.
    body_bytes_max: int = INGEST_BODY_BYTES_MAX
    #: Whether a request runs in the SQL session of its connection, as the upload of a file does.
    uses_sql_session: bool = False
    #: The name under which the requests are counted, or None if they bring no data.
    protocol: str | None = None
    #: Whether a request only reads, so that it is of no use once its client is gone.
    is_query: bool = False

    def check_body_size(self, request: Request, size_bytes: int) -> None:
        """Raise BodyTooLarge if a body that is sent as this many bytes cannot be within the limit."""
        # Snappy enlarges data that it cannot compress by up to a sixth, which is more than the other encodings do.
        growth = self.body_bytes_max // 5 if "content-encoding" in request.headers else 0
        if size_bytes > self.body_bytes_max + growth:
            raise body_too_large(self.body_bytes_max)


async def serve(
    endpoint: Endpoint,
    request: Request,
    session: Session,
    *,
    load: IngestLoad,
    counts: IngestCounts,
    body_bytes_max: int,
    arrival: Arrival = PROMPT,
) -> Reply:
    """Serve an authenticated request in the session, and return its reply or the reply for its error."""
    if request.method not in endpoint.methods:
        return Reply(405, headers=f"allow: {', '.join(endpoint.methods)}\r\n")
    if is_forged(request.headers):
        return endpoint.describe_error(request, 403, BadRequest(explain_forgery(request.headers, "data")))
    call = Call(request, session, load, body_bytes_max=min(body_bytes_max, endpoint.body_bytes_max))
    call.arrival = arrival
    try:
        with load.admit(call):
            if endpoint.protocol is not None:
                call.check_quota()
            reply = await endpoint.handle(call)
    except Exception as raised:  # a bug must end only its request, not the server
        error, status = _read_failure(raised, request)
        drop_tracebacks(raised)
        session.audit_refusal(f"{request.method} {request.path}", error)
        reply = _describe_failure(endpoint, request, error, status)
        if endpoint.protocol is not None and (call.outcome is None or not call.outcome.is_complete):
            count_failure(counts, endpoint.protocol, error, status=reply.status, call=call)
    except BaseException:
        if endpoint.protocol is not None:
            gone = JobKilled("The connection ended before the reply. The sender's timeout may be too short.")
            count_failure(counts, endpoint.protocol, gone, status=503, call=call)
        raise
    if endpoint.protocol is not None and call.outcome is not None and call.outcome.is_complete:
        count_rows(counts, endpoint.protocol, call.outcome, call)
        if call.outcome.warnings or call.outcome.retried_by_table:
            reply = _add_warnings(reply, call.outcome)
        for refused in call.outcome.refusals.values():
            session.audit_refusal(f"{request.method} {request.path}", refused.error)
    if reply.is_broken:
        await trio.sleep(limits.INGEST_RETRY_AFTER_S)  # The sender reads no Retry-After, and would not wait.
    return reply


def _add_warnings(reply: Reply, outcome: Outcome) -> Reply:
    """Return the reply with headers for its first warnings, because many protocols have no other place for them."""
    warnings = outcome.warnings[:WARNING_HEADERS_MAX]
    if repeats := sum(outcome.retried_by_table.values()):
        warnings.append(f"Records that repeat an earlier request were not stored again: {repeats}")
    texts = (quote(shorten(warning), safe=" +,:;()", errors="replace") for warning in warnings)
    return replace(reply, headers=reply.headers + "".join(f'warning: 299 - "{text}"\r\n' for text in texts))


def turn_away(endpoint: Endpoint, request: Request, error: CrateError, counts: IngestCounts) -> Reply:
    """Count a request that has failed outside its endpoint, as at its login, and return its reply."""
    reply = _describe_failure(endpoint, request, error, status_of(error))
    if endpoint.protocol is not None:
        count_failure(counts, endpoint.protocol, error, status=reply.status, call=None)
    return reply


def _read_failure(raised: Exception, request: Request) -> tuple[CrateError, int]:
    """Return the error that a sender is told for an exception, and its status."""
    match error := first_cause(raised):
        case BodyRefused(refusal=refusal):
            return (BodyTooLarge if refusal.status == 413 else BadRequest)(refusal.text), refusal.status
        case CrateError():
            return error, status_of(error)
        case _:
            _log.error("request to %r failed unexpectedly", request.path, exc_info=raised)
            return InternalError("internal error"), 503


def _describe_failure(endpoint: Endpoint, request: Request, error: CrateError, status: int) -> Reply:
    """Return the reply for an error, with a status that makes this sender keep its data unless that is at fault."""
    if endpoint.protocol is None or endpoint.uses_sql_session:
        # These clients are not agents, and get the statuses of ``/_sql``.
        is_exact = isinstance(error, TooManyRequests | InternalError)
        return endpoint.describe_error(request, error.http_status if is_exact else status, error)
    if status in (401, 403) and drops_when_denied(request.headers.get("user-agent", "")):
        status = 503
    return endpoint.describe_error(
        request, status, type(error)(defuse_message(error.message)) if status == 503 else error
    )
