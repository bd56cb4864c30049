"""What a PostgreSQL connection answers without its task: whole extended queries that the execution answers or begins at once.

In: bytes that came while the connection's task waits for some (:meth:`AtOnce.take`), and Binds that the task handles. Out: replies; what
cannot be answered so is left for the task, in its order. Waking a task for every small statement, and again
when the disk has its row, took half of the event loop's time.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import trio

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.pending_jobs import Answer, Unanswered
from cratepy.protocols.postgres.decoder import FrontendDecoder
from cratepy.protocols.postgres.messages import Bind, FrontendMessage
from cratepy.server.extended_queries import next_execution, query_of
from cratepy.server.portals import Portal, PreparedStatement, decoded
from cratepy.server.session import Session
from cratepy.server.sockets import ClientGone, ClientSocket


class AtOnce:
    """``statements`` and ``portals`` are the connection's; ``is_free`` says whether nothing of it is under way."""

    def __init__(
        self,
        client: ClientSocket,
        decoder: FrontendDecoder,
        session: Session,
        *,
        statements: Mapping[str, PreparedStatement],
        portals: Mapping[str, Portal],
        is_free: Callable[[], bool],
    ) -> None:
        #: A reply is due later, as when the disk has a row; until then no other message may be handled.
        self.awaits_answer = False
        self._client = client
        self._decoder = decoder
        self._session = session
        self._statements = statements
        self._portals = portals
        self._is_free = is_free
        #: A message that is to be handled next, and the error that its handling, or taking it from the decoder, began with.
        self._taken: FrontendMessage | None = None
        self._raised: Exception | None = None
        self._was_answered: trio.Event | None = None
        client.take = self.take

    def next_message(self) -> FrontendMessage | None:
        """The message to handle next, or None if more bytes are needed. Raises ProtocolViolation."""
        if self._taken is None:
            if self._raised is not None:
                raise self._raised
            return self._decoder.next_message()
        message, self._taken = self._taken, None
        return message

    def raise_failure(self) -> None:
        """Raise what the handling of the message that :meth:`next_message` gave has raised already."""
        raised, self._raised = self._raised, None
        if raised is not None:
            raise raised

    def take(self) -> bool:
        """Bytes came while the task waits: answer what can be. False: the rest is the task's."""
        if self.awaits_answer or not self._is_free():
            return False
        client, decoder = self._client, self._decoder
        is_done = False
        try:
            data = client.receive_now()
            if data is None:
                return True
            decoder.feed(data)
            for _ in range(limits.CONNECTION_TURN_MAX):
                self._taken = message = decoder.next_message()
                if message is None:
                    is_done = not client.may_have_more
                    break
                if type(message) is not Bind or self.awaits_answer or not self.answer(message):
                    break
                self._taken = None
            if client.pending_bytes and not self.awaits_answer:
                is_done = client.send_now() and is_done
        except ClientGone:
            return False  # the task finds it so, too
        except Exception as raised:  # raised again where the task handles the message
            self._raised = raised
            return False
        return is_done

    def answer(self, bind: Bind) -> bool:
        """The whole statement that begins with this Bind, if nothing of it has to wait but its reply. Raises CrateError.

        False: nothing was done. The reply is written, not sent, or sent later if now :attr:`awaits_answer`. After an error the frames behind
        the Bind are left for the decoder.
        """
        statement = self._statements.get(bind.statement)
        if statement is None or bind.portal or self._portals or statement.has_declined(bind):
            return False
        session, decoder = self._session, self._decoder
        compiled = statement.current(session)
        frames = None if compiled is None else next_execution(decoder)
        if compiled is None or frames is None or session.transaction_status == "E":
            return False
        try:
            query = query_of(statement, compiled, bind)
            parameters = decoded(query.decoders, bind.parameters)
        except CrateError:
            return False  # the general way says it at the right message
        head = query.head(frames)

        def reply_later(answer: Answer | CrateError) -> None:
            self._reply_later(head + query.end_later(answer, session))

        self.awaits_answer = True
        outcome: Answer | Unanswered = Unanswered.NEEDS_TASK
        try:
            outcome = session.start(compiled, parameters, reply_later)
            if not isinstance(outcome, Unanswered):
                self._client.write(head + query.end(outcome, session.transaction_status))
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
        # Only now: an error leaves the client waiting for what follows its Sync.
        decoder.skip(len(frames))
        return True

    async def wait_for_answer(self) -> None:
        """Until the reply that is due was written."""
        if self.awaits_answer:
            self._was_answered = trio.Event()
            await self._was_answered.wait()

    def _reply_later(self, reply: bytes) -> None:
        self.awaits_answer = False
        self._client.write(reply)
        if self._was_answered is not None:
            self._was_answered.set()
            self._was_answered = None
        try:
            if not self._client.send_now():
                self._client.wake()
        except ClientGone:
            pass  # its hang-up ends the connection
