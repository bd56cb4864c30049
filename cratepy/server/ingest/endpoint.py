"""Serves one request of an agent: admits it, lets its endpoint decode and write it, and turns errors into statuses.

An agent decides by the status whether to send the request again. It does so after 429 and 5xx, and drops the data after
400, so no error that may pass by itself gets a 400.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TypeVar
from urllib.parse import parse_qsl

import trio

from cratepy import limits
from cratepy.errors import BadRequest, BodyTooLarge, CrateError, InternalError, TooManyRequests, first_cause
from cratepy.protocols.http import replies
from cratepy.protocols.http.requests import BodyRefused, Refusal, Request, is_forged
from cratepy.protocols.ingest.batches import Outcome, TableBatch
from cratepy.protocols.ingest.compression import decompress
from cratepy.records import dataclass
from cratepy.server.ingest.writer import status_of, write_batches
from cratepy.server.session.session import Session

_T = TypeVar("_T")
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


class IngestLoad:
    """Counts the requests of agents that a node is serving and their bytes, and refuses more than it can hold."""

    def __init__(self) -> None:
        self.threads = trio.CapacityLimiter(limits.INGEST_DECODE_THREADS_MAX)
        self.reads = trio.CapacityLimiter(limits.REMOTE_READS_MAX)
        self.held_bytes = 0
        self._requests = 0
        self._last_arrival_us = 0

    def next_arrival_us(self, now_ms: int) -> int:
        """Return the time for points that have none. It differs for each request, so that none overwrites another."""
        self._last_arrival_us = max(self._last_arrival_us + 1, now_ms * 1000)
        return self._last_arrival_us

    @contextmanager
    def admit(self, call: Call) -> Iterator[None]:
        """Count a request during the ``with`` block. Raises TooManyRequests."""
        if self._requests >= limits.INGEST_REQUESTS_MAX:
            raise TooManyRequests(f"The node is serving {self._requests} requests of agents. Try again later.")
        self._requests += 1
        try:
            self.check_memory()
            self.hold(call, len(call.request.body))
            yield
        finally:
            self._requests -= 1
            self.held_bytes -= call.held_bytes

    def hold(self, call: Call, size_bytes: int) -> None:
        """Count more bytes for an admitted request."""
        call.held_bytes += size_bytes
        self.held_bytes += size_bytes

    def check_memory(self, *, own_bytes: int = 0) -> None:
        """Raise TooManyRequests if the other requests hold too many bytes."""
        if self.held_bytes - own_bytes > limits.INGEST_HELD_BYTES_MAX:
            raise TooManyRequests("The node holds too much data of agents that is not written yet. Try again later.")


class Call:
    """One authenticated request of an agent, with the steps that an endpoint takes to serve it."""

    def __init__(self, request: Request, session: Session, load: IngestLoad, *, body_bytes_max: int) -> None:
        self.request = request
        self.session = session
        self.query = dict(parse_qsl(request.query, keep_blank_values=True))
        self.body_bytes_max = body_bytes_max
        self.arrival_us = load.next_arrival_us(session.services.clock.wall_ms())
        self.held_bytes = 0
        self.load = load

    async def decode(self, decoder: Callable[[bytes], _T]) -> _T:
        """Decompress the body and pass it to the decoder, both on a worker thread, and return the decoder's result."""
        request, load = self.request, self.load

        def work() -> tuple[int, _T]:
            body = decompress(request.body, request.headers.get("content-encoding", ""), bytes_max=self.body_bytes_max)
            return len(body), decoder(body)

        async with load.threads:
            load.check_memory(own_bytes=self.held_bytes)
            size_bytes, decoded = await trio.to_thread.run_sync(work)
            load.hold(self, size_bytes)
        return decoded

    async def write(self, batches: Sequence[TableBatch], outcome: Outcome | None = None) -> Outcome:
        """Write the batches durably, and count their rows in the outcome. See :func:`write_batches`."""
        outcome = outcome or Outcome()
        await write_batches(self.session, batches, outcome)
        return outcome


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
