"""Provides the fast path for prepared statements. It handles a complete Bind/Execute/Sync sequence in the socket's read
callback, without waking the connection's task.

Messages that it cannot handle are left for the task, in order. The task also offers it each Bind that it receives.
Without this path, waking a task for every small statement, and again when its row is durable, takes half of the event
loop's time.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import trio

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.float_warnings import list_float_warnings
from cratepy.execution.pending_jobs import Answer, Unanswered
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.plan.plans import CompiledStatement
from cratepy.protocols.postgres import encoder
from cratepy.protocols.postgres.decoder import FrontendDecoder
from cratepy.protocols.postgres.messages import Bind, FrontendMessage
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.server.net.failures import explain_failure
from cratepy.server.net.sockets import ClientGone, ClientSocket
from cratepy.server.postgres.extended_queries import get_extended_query, peek_execution_frames
from cratepy.server.postgres.portals import Portal, PreparedStatement, decode_parameters
from cratepy.server.postgres.results import encode_notices
from cratepy.statements.session.session import Session


class ExtendedFastPath:
    """The fast path of one connection.

    ``statements`` and ``portals`` belong to the connection. ``is_free`` returns True if the connection is not in a
    batch, a COPY or error recovery.
    """

    def __init__(
        self,
        client: ClientSocket,
        decoder: FrontendDecoder,
        session: Session,
        *,
        statements: Mapping[str, PreparedStatement],
        portals: dict[str, Portal],
        is_free: Callable[[], bool],
    ) -> None:
        #: True while a reply is pending, for example until a row is durable. No other message may be handled meanwhile.
        self.awaits_answer = False
        self._client = client
        self._decoder = decoder
        self._session = session
        self._statements = statements
        self._portals = portals
        self._is_free = is_free
        #: A decoded message that is left for the task, and the error, if any, from decoding or handling it.
        self._pending_message: FrontendMessage | None = None
        self._pending_error: Exception | None = None
        self._was_answered: trio.Event | None = None
        client.on_readable = self.on_readable

    def next_message(self) -> FrontendMessage | None:
        """Return the next message for the connection's task, or None if more bytes are needed.

        Raises ProtocolViolation.
        """
        if self._pending_message is None:
            if self._pending_error is not None:
                raise self._pending_error
            return self._decoder.next_message()
        message, self._pending_message = self._pending_message, None
        return message

    def raise_failure(self) -> None:
        """Re-raise the error, if any, that the fast path got while handling the message that :meth:`next_message`
        returned.
        """
        raised, self._pending_error = self._pending_error, None
        if raised is not None:
            raise raised

    def on_readable(self) -> bool:
        """Read from the socket and answer what the fast path can, while the task is waiting.

        Return False if the task must be woken for the rest.
        """
        if self.awaits_answer or self._client.request_memory.size_bytes or not self._is_free():
            return False
        client, decoder = self._client, self._decoder
        is_done = False
        try:
            data = client.receive_nowait()
            if data is None:
                return True
            decoder.feed(data)
            for _ in range(limits.CONNECTION_TURN_MAX):
                self._pending_message = message = decoder.next_message()
                if message is None:
                    is_done = not client.may_have_more and decoder.buffered_bytes <= limits.UNCOUNTED_REQUEST_BYTES
                    break
                if type(message) is not Bind or self.awaits_answer or not self.try_execute(message):
                    break
                self._pending_message = None
            if client.pending_bytes and not self.awaits_answer:
                is_done = client.send_nowait() and is_done
        except ClientGone:
            return False  # the task will notice the disconnect too
        except Exception as raised:  # re-raised when the task handles the message
            self._pending_error = raised
            return False
        return is_done

    def try_execute(self, bind: Bind) -> bool:
        """Try to execute the Bind/Execute/Sync sequence that starts with this Bind, without waiting. Return False if
        nothing was done.

        The reply is written to the socket's buffer but not sent. If :attr:`awaits_answer` is set afterwards, it is sent
        when the statement completes. Raises CrateError, and then leaves the frames after the Bind in the decoder.
        """
        statement = self._statements.get(bind.statement)
        if statement is None or bind.portal or statement.has_declined(bind):
            return False
        if self._portals and not self._drop_finished_portal():
            return False
        session, decoder = self._session, self._decoder
        compiled = statement.get_valid_plan(session)
        frames = None if compiled is None else peek_execution_frames(decoder)
        if compiled is None or frames is None or session.transaction_status == "E":
            return False
        if compiled.columns is not None and self._client.is_congested:
            return False
        try:
            query = get_extended_query(statement, compiled, bind)
            parameters = WorkBudget().run(decode_parameters, query.decoders, bind.parameters)
        except CrateError, NeedsWorkerThread:
            return False  # the general path reports the error at the right message, and has threads
        if statement.warnings:
            return False  # only the general path sends them
        head = query.get_reply_prefix(frames)
        may_warn = compiled.notices or compiled.may_overflow

        def reply_later(answer: Answer | CrateError) -> None:
            try:
                reply = head + self._encode_notices(compiled, answer) if may_warn else head
                reply += query.complete_pending(answer, session)
            except Exception as raised:  # What has failed the statement has failed its report too.
                reply = encoder.error_response(explain_failure(raised))
                reply += encoder.READY_FOR_QUERY[session.transaction_status]
            self._send_pending_reply(reply)

        self.awaits_answer = True
        outcome: Answer | Unanswered = Unanswered.NEEDS_TASK
        try:
            outcome = session.start(compiled, parameters, reply_later, query.count_inline_rows)
            if not isinstance(outcome, Unanswered):
                if may_warn:
                    head += self._encode_notices(compiled, outcome)
                self._client.write(head + query.encode_result(outcome, session))
        except CrateError:
            self._client.write(head)
            raise
        finally:
            if outcome is not Unanswered.PENDING:
                self.awaits_answer = False
        if outcome is Unanswered.NEEDS_TASK:
            statement.decline(bind, parameters)
            return False
        statement.mark_used()
        # Consume the frames only now: after an error the task still has to see the Sync, or the client would wait
        # forever.
        decoder.skip(len(frames))
        return True

    def _drop_finished_portal(self) -> bool:
        """Remove the unnamed portal, which the Bind replaces, and return True if no portal is left.

        In a transaction block, that of BEGIN would otherwise keep every statement off this path.
        """
        portal = self._portals.get("")
        if portal is not None and portal.is_complete:
            portal.memory.hold(0)
            del self._portals[""]
        return not self._portals

    def _encode_notices(self, compiled: CompiledStatement, answer: Answer | CrateError) -> bytes:
        """Return the messages with the notices and warnings that accompany a success."""
        if isinstance(answer, CrateError):
            return b""
        floats = list_float_warnings(answer) if compiled.may_overflow and not isinstance(answer, int) else ()
        notices = (*compiled.notices, *map(WarningText, floats))
        return encode_notices(notices, self._session.settings) if notices else b""

    async def wait_for_answer(self) -> None:
        """Wait until the pending reply, if any, has been written."""
        if self.awaits_answer:
            self._was_answered = trio.Event()
            await self._was_answered.wait()

    def _send_pending_reply(self, reply: bytes) -> None:
        """Send the reply of a pending statement from its completion callback, and wake the task if it
        has to continue.
        """
        self.awaits_answer = False
        self._client.write(reply)
        if self._was_answered is not None:
            self._was_answered.set()
            self._was_answered = None
        try:
            if not self._client.send_nowait():
                self._client.wake()
        except ClientGone:
            pass  # the disconnect will end the connection
