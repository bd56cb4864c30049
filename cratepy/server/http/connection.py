"""Serves the requests of one HTTP connection in order. ``sql_sessions`` decides which of them share a session.

Replies to pipelined requests are combined into one send.
"""

from __future__ import annotations

import contextlib
import traceback
from collections.abc import Callable
from functools import partial
from typing import Final, assert_never
from urllib.parse import parse_qsl

import msgspec
import trio

from cratepy import limits
from cratepy.errors import (
    BodyTooLarge,
    CircuitBreaking,
    CrateError,
    MissingPrivilege,
    TooManyRequests,
    Unauthorized,
    drop_tracebacks,
)
from cratepy.execution.ingest_counts import IngestCounts
from cratepy.model.catalog.roles import Access
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.http import replies
from cratepy.protocols.http.requests import (
    BodyRefused,
    ContinueExpected,
    Refusal,
    Request,
    RequestParser,
    explain_forgery,
    inflate,
    is_forged,
)
from cratepy.protocols.http.service_info import root_body
from cratepy.protocols.http.statements import SqlRequest, has_query_flag, parse_body
from cratepy.resources.memory import LEDGER, Use
from cratepy.server.auth.authentication import Authenticator
from cratepy.server.auth.console_logins import ConsoleLogins
from cratepy.server.console.serving import console_reply, is_for_console
from cratepy.server.http.agent_sessions import AgentSessions
from cratepy.server.http.arguments import BulkArguments
from cratepy.server.http.blobs import BLOB_PATH, handle_blob_request
from cratepy.server.http.closed_clients import CONTINUE, run_while_client_listens
from cratepy.server.http.fast_path import HttpFastPath
from cratepy.server.http.login import HttpLogin
from cratepy.server.http.login_route import LOGIN_KEY_HEADER, LOGIN_PATH, log_out, refuse_login_request, remember_login
from cratepy.server.http.readiness import LEVELS, unready_reason
from cratepy.server.http.routes import find_endpoint
from cratepy.server.http.session_headers import find_current_user
from cratepy.server.http.sql_reply import SqlReply, state_header
from cratepy.server.http.sql_sessions import SqlSessions
from cratepy.server.http.uploads import UPLOAD_PATH, upload
from cratepy.server.net.failures import explain_failure
from cratepy.server.net.open_connections import OpenConnections
from cratepy.server.net.sockets import ClientGone, ClientSocket
from cratepy.statements.session.session import Session, SessionServices
from cratepy.support.records import dataclass
from cratepy.telemetry.decoders.foreign_senders import recognize_path
from cratepy.telemetry.ingest import influx
from cratepy.telemetry.ingest.admission import Arrival
from cratepy.telemetry.ingest.calls import IngestLoad
from cratepy.telemetry.ingest.counting import count_failure
from cratepy.telemetry.ingest.endpoint import Endpoint, Reply, serve, turn_away
from cratepy.telemetry.ingest.shippers import is_rsyslog
from cratepy.telemetry.ingest.unsupported import count_unserved

#: How long the server goes on discarding a refused body that keeps arriving.
REFUSED_BODY_LINGER_S: Final = 60.0
#: A body of unknown size reserves this many times what it has so far, whenever it outgrows its reservation.
UNKNOWN_SIZE_FACTOR: Final = 8
#: A large body of ``/_sql`` reserves this many times its size while it is parsed and its statement runs.
SQL_BODY_MEMORY_FACTOR: Final = 24
#: The pause before a full node tries again to parse a large body. Each attempt collects garbage.
FULL_NODE_PAUSE_S: Final = 1.0
#: The length of the header ``traceparent``.
TRACEPARENT_CHARS_MAX: Final = 64

LIVE_BODY: Final = b'{"status":"live"}'
_CONNECTION_CLOSE: Final = "connection: close\r\n"


@dataclass(frozen=True, slots=True, kw_only=True)
class HttpSettings:
    """The settings that all HTTP connections share. ``is_ready`` returns True if the node should receive requests."""

    node_name: str
    is_ready: Callable[[], bool]
    body_bytes_max: int
    session_mode: str
    metrics: Callable[[str], bytes]
    ingest_counts: IngestCounts
    ingest_load: IngestLoad


class _ResponseAborted(Exception):
    """A streamed response failed midway, so the connection has to be closed."""


class HttpConnection:
    """The request loop of one HTTP client.

    The caller owns the socket and must close the session with :meth:`aclose`.
    """

    def __init__(
        self,
        client: ClientSocket,
        services: SessionServices,
        settings: HttpSettings,
        authenticator: Authenticator,
        open_connections: OpenConnections,
        on_login: Callable[[], None],
    ) -> None:
        self._is_serving = False
        self._turns = 0
        self._client = client
        self._services = services
        self._settings = settings
        self._authenticator = authenticator
        self._login = HttpLogin(client, services, authenticator, on_login)
        self._open_connections = open_connections
        self._sql_sessions = SqlSessions(services, client, mode=settings.session_mode)
        self._agent_sessions = AgentSessions(services, client)
        self._parser = RequestParser(body_bytes_max=settings.body_bytes_max)
        self._fast_path = HttpFastPath(
            client,
            self._parser,
            body_bytes_max=settings.body_bytes_max,
            may_repeat=self._may_repeat,
            write_error=self._write_error,
        )
        client.on_readable = self._fast_path.on_readable

    @property
    def is_running(self) -> bool:
        """True while the client is waiting for a response."""
        return self._is_serving or self._fast_path.awaits_answer

    @property
    def _arrival(self) -> Arrival:
        return Arrival(self._client.delay_s, self._client.is_hung_up)

    def _may_repeat(self) -> bool:
        """Return True if the head of the last request would lead to the same user and session again."""
        if self._sql_sessions.idle_timeout_s is not None:  # The task times the pauses between requests.
            return False
        return self._sql_sessions.may_repeat and self._login.is_current and not self._open_connections.is_stopping

    async def run(self) -> None:
        """Read and answer requests until the client disconnects or HTTP requires the connection to close."""
        client = self._client
        with contextlib.suppress(_ResponseAborted):
            while await self._serve_next():
                if not (self._parser.body_bytes or self._parser.long_head_bytes):
                    client.end_request()
                self._is_serving = False
                await client.flush()
            is_body_refused = self._parser.refusal is not None or self._parser.body_bytes > 0
            self._parser.discard()
            client.end_request()
            await client.flush()
            self._is_serving = False
            await client.linger(REFUSED_BODY_LINGER_S if is_body_refused else limits.CONNECTION_LINGER_S)
            return
        self._is_serving = False
        await client.flush()

    async def _serve_next(self) -> bool:
        """Wait for bytes, and answer the requests that they complete. Return False if the connection has to close.

        Nothing refers to those requests afterwards.
        """
        client, parser = self._client, self._parser
        try:
            if head_bytes := parser.long_head_bytes:
                wanted_bytes = limits.HTTP_HEADER_BYTES_MAX + limits.HTTP_LONG_QUERY_BYTES_MAX
                data = await client.receive_rest(present_bytes=head_bytes, wanted_bytes=wanted_bytes)
            elif (timeout_s := self._sql_sessions.idle_timeout_s) is not None and parser.large_request is None:
                with trio.move_on_after(timeout_s) as scope:
                    data = await client.receive()
                if scope.cancelled_caught:
                    await self._sql_sessions.aclose()
                    return False
            else:
                data = await (client.receive() if parser.large_request is None else self._receive_body())
        except TooManyRequests as error:
            if parser.large_request is None:
                self._refuse(Refusal(503, error.message))
            else:
                self._turn_away(parser.large_request, error, _CONNECTION_CLOSE)
            return False
        self._is_serving = True
        await self._fast_path.wait_for_answer()
        events = self._fast_path.take_events() + parser.feed(data)
        if events:
            size_bytes = parser.body_bytes + sum(
                [len(request.body) + len(request.query) for request in events if type(request) is Request]
            )
            client.request_memory.hold(size_bytes if size_bytes > limits.UNCOUNTED_REQUEST_BYTES else 0)
        for event in events:
            match event:
                case ContinueExpected():
                    client.write(CONTINUE)
                case Request():
                    self._turns += 1
                    if self._turns % limits.CONNECTION_TURN_MAX == 0:
                        await trio.lowlevel.checkpoint()
                    if client.pending_bytes >= limits.RESULT_CHUNK_BYTES:
                        await client.flush()
                    if not await self._handle_request(event) or self._open_connections.is_stopping:
                        return False
                case _:
                    assert_never(event)
        if events and parser.body_bytes:
            client.end_request()  # The next request asks for memory of its own.
        is_stopping = self._open_connections.is_stopping and not (data or events)
        return not is_stopping and await self._check_partial_request(parser)

    async def _receive_body(self) -> bytes:
        """Wait for memory for the large body that is arriving, and then for more of it. Raises TooManyRequests."""
        present_bytes = self._parser.body_bytes
        wanted_bytes = self._parser.announced_bytes or max(present_bytes, self._client.request_memory.size_bytes)
        if wanted_bytes == present_bytes > limits.SMALL_TRANSFER_BYTES:
            wanted_bytes = min(present_bytes * UNKNOWN_SIZE_FACTOR, self._settings.body_bytes_max)
        return await self._client.receive_rest(present_bytes=present_bytes, wanted_bytes=wanted_bytes)

    async def aclose(self) -> None:
        """Close the connection's SQL session, if it has one, which cancels a running statement.

        The socket stays open.
        """
        self._client.on_readable = None
        self._parser.discard()
        self._login.close()
        await self._sql_sessions.aclose()

    def _refuse(self, refusal: Refusal, *, is_head: bool = False) -> None:
        """Write a plain-text error response that announces the end of the connection."""
        body, extra = refusal.text.encode(), "connection: close\r\n"
        self._client.write(replies.reply(refusal.status, body, content_type="text/plain", extra=extra, is_head=is_head))

    async def _log_in(self, request: Request) -> str | None:
        """Return the request's user. If the login fails, write a response that ends the connection and return None.

        Raises NotJoined or TooManyConnections.
        """
        self._fast_path.forget_request()
        try:
            return await self._login.authenticate(request.headers)
        except Unauthorized as error:
            if "authorization" in request.headers:  # a request without credentials is only a password prompt
                self._authenticator.refused_logins.add(self._client.peer_address, error.message)
            # With Basic, a browser would open its own dialog over the console's form.
            scheme = "Form" if request.headers.get("x-requested-with") == "cratepy-console" else "Basic"
            extra = f'www-authenticate: {scheme} realm="CrateDB Authenticator"\r\nconnection: close\r\n'
            if (endpoint := find_endpoint(request)) is None:
                if recognize_path(request.path) is not None:
                    count_unserved(request, self._settings.ingest_counts, address=self._client.peer_address)
                reply = Reply(401, error.message.encode() + b"\n")
            else:
                reply = turn_away(endpoint, request, error, self._settings.ingest_counts)
            self._client.write(reply.encode(request, extra))
            return None

    async def _check_partial_request(self, parser: RequestParser) -> bool:
        """Return True if the rest of a partly received request should be read.

        If the request is malformed, or has a large body and fails authentication, its endpoint's limit or admission,
        write an error response and return False.
        """
        if parser.refusal is not None:
            if (request := parser.oversized_request) is not None:
                self._count_refusal(request, BodyTooLarge(parser.refusal.text))
            self._refuse(parser.refusal)
            return False
        if (request := parser.large_request) is None:
            return True
        try:
            if (user := await self._log_in(request)) is None:
                return False
            if (endpoint := find_endpoint(request)) is not None:
                endpoint.check_body_size(request, max(parser.announced_bytes, parser.body_bytes))
                # Refusing now ends the connection, which pays only if much of the body is still to come.
                # rsyslog would come back without a pause.
                is_early = parser.announced_bytes - parser.body_bytes > limits.SMALL_TRANSFER_BYTES
                if is_early and endpoint.protocol is not None and not is_rsyslog(request):
                    self._settings.ingest_load.check_early(user, self._arrival, self._services.cluster.state)
        except Exception as raised:  # a bug must end only its request, not the server
            self._turn_away(request, explain_failure(raised), _CONNECTION_CLOSE)
            return False
        return True

    def _turn_away(self, request: Request, error: CrateError, extra: str) -> None:
        """Write the response to a request that has failed outside its route, in the form that its sender reads."""
        self._login.audit_refusal(request, error)
        if (endpoint := find_endpoint(request)) is not None:
            reply = turn_away(endpoint, request, error, self._settings.ingest_counts)
        else:
            body = replies.error_body(error, None)
            reply = Reply(error.http_status, body, replies.JSON_CONTENT_TYPE, replies.sqlstate_header(error))
        self._client.write(reply.encode(request, extra))

    def _count_refusal(self, request: Request, error: CrateError) -> None:
        """Count a request that is refused before its body has arrived, if it brings the data of an agent."""
        if (endpoint := find_endpoint(request)) is not None and endpoint.protocol is not None:
            count_failure(self._settings.ingest_counts, endpoint.protocol, error, status=error.http_status, call=None)

    async def _handle_request(self, request: Request) -> bool:
        """Write the response to a request, whatever fails. Return False if the connection has to close afterwards."""
        extra = ""
        if request.is_http_1_0 and request.is_kept_alive:
            extra = "connection: Keep-Alive\r\n"
        elif not request.is_kept_alive or self._open_connections.is_stopping:
            extra = _CONNECTION_CLOSE
        self._client.may_refuse_reply = request.method == "GET"
        try:
            return await self._route(request, extra)
        except ClientGone, _ResponseAborted:
            raise
        except Exception as raised:  # a bug must end only its request, not the connection
            self._turn_away(request, explain_failure(raised), extra)
            drop_tracebacks(raised)
            return request.is_kept_alive

    async def _write_reply(self, reply: bytes) -> None:
        """Write a complete response once there is memory for it. Raises TooManyRequests."""
        await self._client.admit_reply(len(reply))
        self._client.write(reply)

    async def _route(self, request: Request, extra: str) -> bool:
        """Pass a request to its route, and return like :meth:`_handle_request`. No response is written if it raises."""
        if request.path.startswith("/health/"):
            self._handle_page(request, extra)
            return request.is_kept_alive
        if is_for_console(request):
            await self._write_reply(await trio.to_thread.run_sync(console_reply, request, extra))
            return request.is_kept_alive
        if request.path == LOGIN_PATH and self._authenticator.console_logins is not None:
            return await self._handle_login(request, self._authenticator.console_logins, extra)
        if (public := influx.reply_without_login(request, is_ready=self._settings.is_ready)) is not None:
            self._client.write(public.encode(request, extra))
            return request.is_kept_alive
        if (user := await self._log_in(request)) is None:
            return False
        if (endpoint := find_endpoint(request)) is not None:
            await self._handle_agent(endpoint, request, user, extra)
            return request.is_kept_alive
        if BLOB_PATH.fullmatch(request.path):
            reserve = partial(self._client.admit_reply, is_made=False)
            audit = partial(self._login.audit_refusal, request)
            user = find_current_user(self._services, request, user)
            for piece in await handle_blob_request(self._services, user, request, extra, reserve=reserve, audit=audit):
                self._client.write(piece)
            return request.is_kept_alive
        if request.path.startswith(("/_sql", UPLOAD_PATH)):
            if request.method == "POST" and is_forged(request.headers):
                self._refuse(Refusal(403, explain_forgery(request.headers, "statements")))
                return False
            is_kept = await self._handle_sql(request, user, extra)
            await self._sql_sessions.end_request()
            return is_kept
        if request.path == "/metrics" and request.method in ("GET", "HEAD"):
            await self._handle_metrics(request, find_current_user(self._services, request, user), extra)
        else:
            self._handle_page(request, extra)
        return request.is_kept_alive

    async def _handle_login(self, request: Request, logins: ConsoleLogins, extra: str) -> bool:
        """Log the console in or out, and return like :meth:`_handle_request`."""
        is_encrypted = self._client.is_encrypted
        reply = refuse_login_request(request)
        if reply is None and request.method == "DELETE":
            reply = await log_out(request, logins, self._client, self._services.audit)
        elif reply is None:
            # An earlier login neither helps nor hinders a new one.
            headers = {name: value for name, value in request.headers.items() if name != LOGIN_KEY_HEADER}
            if await self._log_in(msgspec.structs.replace(request, headers=headers)) is None:
                return False
            reply = await remember_login(request, self._login.last_login, logins, is_encrypted=is_encrypted)
        self._client.write(reply.encode(request, extra))
        return request.is_kept_alive

    async def _handle_agent(self, endpoint: Endpoint, request: Request, user: str, extra: str) -> None:
        """Serve the request of an agent. Most get a session of their own, which no earlier SET can have changed."""
        settings = self._settings
        lent: contextlib.AbstractContextManager[Session]
        if endpoint.uses_sql_session:
            session = await self._get_session(request, user)
            session.settings.use_request_zone(None)
            lent = contextlib.nullcontext(session)
        else:
            lent = self._agent_sessions.lend(request, user)
        with lent as session:
            session.agent_token = self._login.token
            answer = partial(
                serve,
                endpoint,
                request,
                session,
                load=settings.ingest_load,
                counts=settings.ingest_counts,
                body_bytes_max=settings.body_bytes_max,
                arrival=self._arrival,
            )
            may_be_gone = self._client.is_hung_up and endpoint.is_query and not request.is_http_1_0
            reply = await (run_while_client_listens(self._client, answer) if may_be_gone else answer())
        if endpoint.uses_sql_session:
            extra += self._sql_sessions.report_state()
        encoded = reply.encode(request, extra + state_header(self._services))
        del reply
        self._client.may_refuse_reply = endpoint.protocol is None
        await self._write_reply(encoded)

    # --- pages -------------------------------------------------------------------------------------------------------

    async def _handle_metrics(self, request: Request, user: str, extra: str) -> None:
        """Answer ``/metrics`` with the node's metrics, or with 403 if the user lacks DQL on ``sys.nodes``."""
        is_head = request.method == "HEAD"
        if Access(self._services.cluster.state.roles, user).may("DQL", "sys", "nodes"):
            status, body = 200, await trio.to_thread.run_sync(self._settings.metrics, user)
        else:
            refusal = MissingPrivilege("/metrics needs DQL on sys.nodes")
            self._login.audit_refusal(request, refusal)
            status, body = 403, f"{refusal.message}\n".encode()
        # This reply never waits for memory, because it is how an operator learns that there is none.
        self._client.write(
            replies.reply(
                status, body, content_type="text/plain; version=0.0.4; charset=utf-8", extra=extra, is_head=is_head
            )
        )

    def _handle_page(self, request: Request, extra: str) -> None:
        """Render the page that the request asks for and write the response."""
        is_head = request.method == "HEAD"
        status, content_type, body = self._render_page(request)
        if status in (404, 405) and not request.path.startswith(("/_blobs/", "/health/")):
            advice = count_unserved(request, self._settings.ingest_counts, address=self._client.peer_address)
            body += f". {advice}".encode() if advice else b""
        if status == 405:
            extra += "allow: GET, HEAD\r\n"
        extra += state_header(self._services)
        self._client.write(replies.reply(status, body, content_type=content_type, extra=extra, is_head=is_head))

    def _render_page(self, request: Request) -> tuple[int, str | None, bytes]:
        """Return the status, content type and body for the root page, a health check or an unknown path."""
        settings = self._settings
        path = request.path
        if path == "/":
            cluster = self._services.cluster
            is_ok = cluster.is_joined
            body = root_body(node_name=settings.node_name, cluster_name=cluster.state.cluster_name, is_ok=is_ok)
            return (200 if is_ok else 503), "application/json", body
        if request.method not in ("GET", "HEAD") and not path.startswith("/_blobs/"):
            return 405, None, f"{request.method} method is not allowed for [{path}]".encode()
        if path == "/health/live":
            return 200, "application/json", LIVE_BODY
        if path == "/health/ready":
            return self._render_readiness(request.query)
        return 404, None, f"Requested file [{path.lstrip('/')}] was not found".encode()

    def _render_readiness(self, query: str) -> tuple[int, str | None, bytes]:
        """Return the status, content type and body of the readiness check at the query string's ``level``."""
        level = dict(parse_qsl(query)).get("level", LEVELS[0])
        if level not in LEVELS:
            return 400, None, f"level must be one of {', '.join(LEVELS)}".encode()
        reason = unready_reason(self._services.cluster, level)
        if reason is None and not self._settings.is_ready():
            reason = "the node is starting"
        if reason is None:
            return 200, "application/json", msgspec.json.encode({"status": "ready", "level": level})
        body = msgspec.json.encode({"status": "not ready", "level": level, "reason": reason})
        return 503, "application/json", body

    # --- /_sql -------------------------------------------------------------------------------------------------------

    async def _get_session(self, request: Request, user: str) -> Session:
        """Return the session for a statement or an upload. Raises like :meth:`SqlSessions.choose`."""
        session = await self._sql_sessions.choose(request, user)
        session.token = self._login.token
        return session

    async def _handle_sql(self, request: Request, user: str, extra: str) -> bool:
        """Handle a ``/_sql`` or upload request, including its errors.

        Return False if the connection has to close afterwards.
        """
        started = self._services.clock.monotonic()
        session = await self._get_session(request, user)
        session.traceparent = request.headers.get("traceparent", "")[:TRACEPARENT_CHARS_MAX]
        reply = SqlReply(
            client=self._client,
            session=session,
            extra=extra,
            report_session=self._sql_sessions.report_state,
            list_session_warnings=self._sql_sessions.list_warnings,
            accept=request.headers.get("accept", ""),
            with_types=has_query_flag(request.query, "types"),
            has_iso_times=has_query_flag(request.query, "iso_timestamps"),
            with_early_warnings=has_query_flag(request.query, "early_warnings"),
            is_refreshed=has_query_flag(request.query, "refresh"),
            is_head=request.method == "HEAD",
            is_chunked=not request.is_http_1_0,
            started=started,
        )
        try:
            session.settings.use_request_zone(request.headers.get("time-zone"))
            if request.path.startswith(UPLOAD_PATH):
                await reply.write_result(await upload(session, request))
                session.finish()
                return request.is_kept_alive
            if self._fast_path.try_execute(request, reply):
                await self._fast_path.wait_for_answer()
                return request.is_kept_alive
            statement, compiled = self._fast_path.take_declined()
            if statement is not None:
                return await reply.execute(statement, None, compiled) and request.is_kept_alive
            body = await self._decompress_body(request)
            if len(body) > limits.HTTP_INLINE_BODY_BYTES:
                return await self._execute_large(body, reply) and request.is_kept_alive
            return await reply.execute(*_parse_request(body)) and request.is_kept_alive
        except BodyRefused as refused:
            self._refuse(refused.refusal, is_head=reply.is_head)
            drop_tracebacks(refused)
            return False
        except ClientGone, _ResponseAborted:
            raise
        except Exception as error:  # a bug must end only its statement, not the server
            self._write_error(error, request, reply)
            if reply.session.transaction_status == "I":  # The client may repeat its DDL as soon as it has the reply.
                await reply.session.transaction.finish_undo()
        return request.is_kept_alive

    async def _execute_large(self, body: bytes, reply: SqlReply) -> bool:
        """Parse a large body on a worker thread and execute it, once there is memory for its values.

        Return like :meth:`SqlReply.execute`. Raises TooManyRequests if other requests have that memory.
        """
        load, memory = self._settings.ingest_load, self._client.request_memory
        allowance = Allowance(load.decoded)
        try:
            # A statement may run for long, so it leaves half of the pool to the agents.
            size_bytes = min(SQL_BODY_MEMORY_FACTOR * len(body), allowance.bytes_max // 2)
            with trio.move_on_after(limits.CLIENT_MEMORY_WAIT_S) as scope:
                await load.wait_reserved(allowance, size_bytes)
            if scope.cancelled_caught:
                raise TooManyRequests("The node holds too much data of other requests. Try again later.")
            try:
                read = await _parse_after_merges(body)
            except CircuitBreaking as error:
                if error.is_node_full and memory.share.held_bytes > memory.size_bytes:
                    raise TooManyRequests(f"The node is busy with other requests. {error.message}") from None
                raise
            return await reply.execute(*read, on_result=partial(load.release, allowance))
        finally:
            load.release(allowance)

    async def _decompress_body(self, request: Request) -> bytes:
        """Return the body without its Content-Encoding, and count it. Raises BodyRefused or TooManyRequests."""
        encoding = request.headers.get("content-encoding", "").strip().lower()
        if not encoding or encoding == "identity":
            return request.body
        memory, bytes_max, size_bytes = self._client.request_memory, self._settings.body_bytes_max, len(request.body)
        guess = max(size_bytes * UNKNOWN_SIZE_FACTOR, limits.SMALL_TRANSFER_BYTES - size_bytes)
        while True:
            await memory.reserve(size_bytes + min(guess, bytes_max), present_bytes=size_bytes)
            step = partial(inflate, request.body, encoding, bytes_max=min(guess, bytes_max))
            try:
                body = step() if guess <= limits.ENCODE_INLINE_BYTES else await trio.to_thread.run_sync(step)
            except BodyRefused as refused:
                if refused.refusal.status != 413 or guess >= bytes_max:
                    raise
                drop_tracebacks(refused)
                guess *= UNKNOWN_SIZE_FACTOR
            else:
                memory.hold(size_bytes + len(body))
                return body

    def _write_error(self, raised: Exception, request: Request, reply: SqlReply) -> None:
        """Fail the statement and write an error response, or abort the connection if streaming has already begun."""
        error = explain_failure(raised, reply.session.running_job_id)
        try:
            is_statement = reply.session.running_job_id is not None and not request.path.startswith(UPLOAD_PATH)
            error = reply.session.fail(error, "" if is_statement else f"{request.method} {request.path}")
            if reply.is_streaming:
                reply.write_failure(error)
            else:
                self._client.write(self._encode_error(error, request, reply))
        except Exception as second:  # What has failed the statement may fail its report too.
            explain_failure(second)
            if not reply.is_streaming:
                self._turn_away(request, error, reply.extra)
        drop_tracebacks(raised)
        drop_tracebacks(error)
        if reply.is_streaming:
            raise _ResponseAborted from error

    def _encode_error(self, error: CrateError, request: Request, reply: SqlReply) -> bytes:
        trace = "".join(traceback.format_exception(error)) if has_query_flag(request.query, "error_trace") else None
        extra = f"{reply.extra}{reply.report_session()}{state_header(self._services)}{replies.sqlstate_header(error)}"
        return replies.reply(error.http_status, replies.error_body(error, trace), extra=extra, is_head=reply.is_head)


async def _parse_after_merges(body: bytes) -> tuple[SqlRequest, BulkArguments | None]:
    """Parse a large body on a worker thread. If the node is full during a merge, wait a while for that to end.

    A client that loads a table causes merges itself, and must not be refused because of them.
    """
    deadline = trio.current_time() + limits.CLIENT_MEMORY_WAIT_S
    merges = LEDGER.accounts[Use.MERGES]
    while True:
        was_merging = merges.reserved_bytes > 0
        try:
            return await trio.to_thread.run_sync(_parse_request, body)
        except CircuitBreaking as error:
            if not (error.is_node_full and (was_merging or merges.reserved_bytes)) or trio.current_time() >= deadline:
                raise
        await trio.sleep(FULL_NODE_PAUSE_S)


def _parse_request(body: bytes) -> tuple[SqlRequest, BulkArguments | None]:
    """Parse a request body. Return the request and, for a bulk request, its arguments as columns. Raises CrateError."""
    request = parse_body(body)
    return request, BulkArguments(request.bulk_rows, body) if request.bulk_rows else None
