"""Starts the small ``/_sql`` requests of one connection without a task, in the socket's read callback if it can.

The connection's task authenticates and routes a request, and passes it here. Later requests with the same head need
neither step while the login holds, so they are started as soon as they are read, and a completion callback sends their
reply. Whatever is not a cached statement that ``Session.start`` takes is left for the task, in order.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
import trio

from cratepy.errors import CrateError
from cratepy.execution.float_warnings import list_float_warnings
from cratepy.execution.pending_jobs import Answer, Unanswered
from cratepy.model.plan.plans import CompiledStatement
from cratepy.protocols.http.requests import BodyRefused, Event, Request, RequestParser, inflate
from cratepy.protocols.http.statements import SqlRequest, parse_body, restore_key_digits
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.server.http.arguments import (
    argument_types,
    bind_arguments,
    find_cut_keys,
    find_input_losses,
    may_lose_input,
)
from cratepy.server.http.sql_reply import SqlReply
from cratepy.server.net.sockets import ClientGone, ClientSocket

#: The largest body of a request that may be started in the socket's read callback.
HTTP_CALLBACK_BODY_BYTES: Final = 16_384


class HttpFastPath:
    """The fast path of one connection.

    ``may_repeat`` returns True if the last request's login and session would serve the same request again.
    ``write_error`` writes the reply for an exception that has ended a statement, and raises nothing unless the
    reply is streamed.
    """

    def __init__(
        self,
        client: ClientSocket,
        parser: RequestParser,
        *,
        body_bytes_max: int,
        may_repeat: Callable[[], bool],
        write_error: Callable[[Exception, Request, SqlReply], None],
    ) -> None:
        #: True while a reply is pending, for example until a row is durable. No other request may be handled meanwhile.
        self.awaits_answer = False
        self._client = client
        self._parser = parser
        self._bytes_max = min(body_bytes_max, HTTP_CALLBACK_BODY_BYTES)
        self._may_repeat = may_repeat
        self._write_error = write_error
        #: The last request that the task has passed here, with its reply, unless the task has served another since.
        self._known: tuple[Request, SqlReply] | None = None
        self._warnings: tuple[str, ...] = ()
        self._may_overflow = False
        #: The last request that was left for the task, with its statement and its cached plan if they were found.
        self._declined: tuple[Request, SqlRequest | None, CompiledStatement | None] | None = None
        self._events: list[Event] = []
        self._was_answered: trio.Event | None = None

    def take_events(self) -> list[Event]:
        """Return the events that the read callback has parsed and left for the task."""
        events, self._events = self._events, []
        return events

    def take_declined(self) -> tuple[SqlRequest | None, CompiledStatement | None]:
        """Return the statement and the plan, if they were found, of the request that was declined last."""
        assert self._declined is not None
        (_, statement, compiled), self._declined = self._declined, None
        return statement, compiled

    def forget_request(self) -> None:
        """Leave all requests for the task until it passes one here again. It calls this before each login."""
        self._known = None

    def on_readable(self) -> bool:
        """Read from the socket and start a request like the last one. Return False if the task must be woken."""
        client, parser, known = self._client, self._parser, self._known
        if known is None or self.awaits_answer or self._events or not self._may_repeat():
            return False
        try:
            if (data := client.receive_nowait()) is None:
                return True
            self._events = events = parser.feed(data)
            if client.may_have_more or parser.refusal is not None:
                return False
            if not events:
                return parser.large_request is None
            request = events[0]
            if len(events) > 1 or type(request) is not Request or request.headers is not known[0].headers:
                return False
            known[1].started = known[1].session.services.clock.monotonic()
            if not self.try_execute(request, known[1]):
                return False
            self._events = []
            return self.awaits_answer or not client.pending_bytes or client.send_nowait()
        except ClientGone:
            return False  # The task will notice the disconnect too.

    def try_execute(self, request: Request, reply: SqlReply) -> bool:
        """Answer or start an authenticated request without waiting. Return False if nothing was done.

        The reply is written to the socket's buffer. If :attr:`awaits_answer` is set afterwards, it is sent when the
        statement completes.
        """
        is_small = len(request.body) <= self._bytes_max
        self._known = request if is_small else msgspec.structs.replace(request, body=b""), reply
        if self._declined is not None and self._declined[0] is request:
            return False
        session, outcome = reply.session, None
        try:
            statement = _read_statement(request, self._bytes_max) if reply.is_json and not reply.is_refreshed else None
            types = () if statement is None else argument_types(statement.arguments)
            if statement is None or (compiled := session.compile_nowait(statement.text, types)) is None:
                self._declined = request, statement, None
                return False
            if compiled.columns is not None and self._client.is_congested:
                self._declined = request, statement, compiled
                return False
            if compiled.numeric_keys:
                statement = restore_key_digits(statement, compiled.numeric_keys)
            parameters = WorkBudget().run(bind_arguments, compiled, statement.arguments, types, session.settings)
            reply.columns, self._warnings = compiled.columns, compiled.notices
            self._may_overflow = compiled.may_overflow
            if compiled.lossy_parameters and may_lose_input(compiled, statement.body):
                self._warnings += find_input_losses(compiled, statement.body)
            if compiled.key_parameters:
                self._warnings += find_cut_keys(compiled, [(value,) for value in statement.arguments])
            self.awaits_answer = True
            outcome = session.start(compiled, parameters, self._send_pending_reply, reply.count_inline_rows)
        except NeedsWorkerThread:
            outcome = Unanswered.NEEDS_TASK
        except Exception as error:  # a bug must end only its statement, not the server
            self._write_error(error, request, reply)
            return True
        finally:
            if outcome is not Unanswered.PENDING:
                self.awaits_answer = False
        if outcome is Unanswered.NEEDS_TASK:
            self._declined = request, statement, compiled
        elif not isinstance(outcome, Unanswered):
            self._write_answer(outcome)
        return outcome is not Unanswered.NEEDS_TASK

    async def wait_for_answer(self) -> None:
        """Wait until the pending reply, if any, has been written."""
        if self.awaits_answer:
            self._was_answered = trio.Event()
            await self._was_answered.wait()

    def _write_answer(self, answer: Answer | CrateError) -> None:
        """Write the reply for the result or the error of the current statement."""
        assert self._known is not None
        request, reply = self._known
        try:
            if isinstance(answer, CrateError):
                raise answer
            if self._may_overflow and not isinstance(answer, int):
                self._warnings += list_float_warnings(answer)
            reply.write_answer(answer, self._warnings)
            reply.session.finish()
        except Exception as error:  # a bug must end only its statement, not the server
            self._write_error(error, request, reply)

    def _send_pending_reply(self, answer: Answer | CrateError) -> None:
        """Send the reply of a pending statement from its completion callback, and wake the task if it has to go on."""
        self.awaits_answer = False
        self._write_answer(answer)
        if self._was_answered is not None:
            self._was_answered.set()
            self._was_answered = None
            return
        try:
            if not (self._client.send_nowait() and self._may_repeat()):
                self._client.wake()
        except ClientGone:
            self._client.wake()
        except Exception as error:  # a bug must end only its connection, not the caller
            self._client.fail(error)


def _read_statement(request: Request, bytes_max: int) -> SqlRequest | None:
    """Return the statement of a small request, or None if it is large, invalid or a bulk request."""
    if len(body := request.body) > bytes_max:
        return None
    try:
        if encoding := request.headers.get("content-encoding"):
            body = inflate(body, encoding.strip().lower(), bytes_max=bytes_max)
        statement = None if b'"bulk_args"' in body else parse_body(body)
    except CrateError, BodyRefused:
        return None
    return statement if statement is not None and statement.bulk_rows is None else None
