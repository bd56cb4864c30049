"""Serves one request of an agent: admits it, lets its endpoint decode and write it, and turns errors into statuses.

An agent decides by the status whether to send the request again. It does so after 429 and 5xx, and drops the data after
400, so no error that may pass by itself gets a 400.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

from cratepy import limits
from cratepy.errors import BadRequest, BodyTooLarge, CrateError, InternalError, first_cause
from cratepy.protocols.http import replies
from cratepy.protocols.http.requests import BodyRefused, Refusal, Request, is_forged
from cratepy.records import dataclass
from cratepy.server.ingest.calls import Call, IngestLoad
from cratepy.server.ingest.writer import status_of
from cratepy.server.session.session import Session

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Reply:
    """An HTTP response. ``headers`` holds further header lines, each ending in CRLF."""

    status: int
    body: bytes = b""
    content_type: str | None = None
    headers: str = ""

    def encode(self, request: Request, extra: str) -> bytes:
        """Return the bytes of the response, with the connection's ``extra`` header lines."""
        extra += self.headers + (f"retry-after: {limits.INGEST_RETRY_AFTER_S}\r\n" if self.status in (429, 503) else "")
        is_head = request.method == "HEAD"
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
    body_bytes_max: int = limits.INGEST_BODY_BYTES_MAX
    #: Whether a request runs in the SQL session of its connection, as the upload of a file does.
    uses_sql_session: bool = False


async def serve(endpoint: Endpoint, request: Request, session: Session, load: IngestLoad, body_bytes_max: int) -> Reply:
    """Serve an authenticated request in the session, and return its reply or the reply for its error."""
    if request.method not in endpoint.methods:
        return Reply(405, headers=f"allow: {', '.join(endpoint.methods)}\r\n")
    call = Call(request, session, load, body_bytes_max=min(body_bytes_max, endpoint.body_bytes_max))
    try:
        if is_forged(request.headers):
            raise BodyRefused(Refusal(403, "Pages of other sites may not send data"))
        with load.admit(call):
            return await endpoint.handle(call)
    except Exception as raised:  # a bug must end only its request, not the server
        match error := first_cause(raised):
            case BodyRefused(refusal=refusal):
                kind = BodyTooLarge if refusal.status == 413 else BadRequest
                return endpoint.describe_error(request, refusal.status, kind(refusal.text))
            case CrateError():
                return endpoint.describe_error(request, status_of(error), error)
            case _:
                _log.exception("request to %r failed unexpectedly", request.path)
                return endpoint.describe_error(request, 500, InternalError("internal error"))
