"""Runs the message loop of one PostgreSQL connection after its startup.

The loop takes messages from the sans-io decoder and handles them in order. Buffered replies are sent at Sync, at Flush,
at the end of a simple query, or when the buffer is large. After an error in the extended protocol, everything up to
Sync is skipped and then answered with ReadyForQuery (CrateDB can hang here). Portals live until the end of their
transaction, which outside BEGIN … COMMIT is the next Sync or the end of a simple query.

Work that needs no waiting, such as a read by key or the start of an insert, is done as soon as its bytes arrive,
without waking the connection's task (:mod:`cratepy.server.postgres.fast_path`).
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Final, assert_never

import trio

from cratepy import limits
from cratepy.errors import (
    BLOCK_ABORTED,
    BodyTooLarge,
    CrateError,
    CursorExists,
    CursorIsForwardOnly,
    DuplicateStatement,
    IdleTransactionTimeout,
    InFailedTransaction,
    InvalidCursorName,
    InvalidStatementName,
    NodeStopping,
    ProtocolViolation,
    SQLParseError,
    TemporaryRelationLost,
    TooManyRequests,
    UnsupportedFeature,
    drop_tracebacks,
)
from cratepy.execution.bound_statement import bind_statement
from cratepy.execution.results import Result
from cratepy.model.masking import mask_secrets
from cratepy.model.plan.plans import (
    CompiledStatement,
    CopyFromPlan,
    CopyStreamPlan,
    FetchPlan,
    PreparePlan,
    QueryPlan,
    ResetPlan,
    SetPlan,
    TransactionPlan,
)
from cratepy.protocols.decoding.allowances import too_large_for_memory
from cratepy.protocols.postgres import encoder
from cratepy.protocols.postgres.decoder import FrontendDecoder
from cratepy.protocols.postgres.messages import (
    Bind,
    Close,
    CopyMessage,
    Describe,
    Execute,
    Flush,
    FrontendMessage,
    FunctionCall,
    Parse,
    PasswordMessage,
    Query,
    Sync,
    Terminate,
    UnreadableMessage,
)
from cratepy.protocols.postgres.rows import RowEncoder
from cratepy.resources.memory import LEDGER
from cratepy.server.net.failures import explain_failure
from cratepy.server.net.open_connections import OpenConnections
from cratepy.server.net.sockets import ClientGone, ClientSocket
from cratepy.server.postgres.batches import ExecuteBatch
from cratepy.server.postgres.copy_streams import copy_from_client, copy_to_client
from cratepy.server.postgres.extended_queries import peek_execution_frames
from cratepy.server.postgres.fast_path import ExtendedFastPath
from cratepy.server.postgres.portals import Portal, PreparedStatement, check_result_formats, count_parameter_bytes
from cratepy.server.postgres.replies import encode_error, format_command_tag
from cratepy.server.postgres.results import copy_with_notices, send_all, send_portal_rows, write_notices
from cratepy.statements.client_memory import KeptMemory
from cratepy.statements.session.admission import admit
from cratepy.statements.session.session import Session, can_combine, check_parameter_count

#: A message that is larger than the node's memory divided by this is refused, because decoding copies it twice.
PG_MESSAGE_MEMORY_FRACTION: Final = 3
#: The portals of one session.
PG_PORTALS_MAX: Final = 4_096
#: Reads of 64 kB whose Bind/Execute pairs are located together.
PG_BATCH_READS_MAX: Final = 6
#: The reply to nearly every read by key.
_SYNC: Final = b"S\0\0\0\4"
_SELECT_1 = encoder.command_complete("SELECT 1")


class PostgresConnection:
    """The protocol state of one PostgreSQL client.

    The caller performs the startup, owns the socket, and closes the session with :meth:`aclose`.
    """

    def __init__(
        self, client: ClientSocket, decoder: FrontendDecoder, session: Session, open_connections: OpenConnections
    ) -> None:
        self.session = session
        self.is_gone = False
        self._is_handling = False
        self._client = client
        self._decoder = decoder
        self._open_connections = open_connections
        self._statements: dict[str, PreparedStatement] = {}
        #: Counts the named ones.
        self._statement_memory = KeptMemory(session.services.client_memory, session.login_user)
        self._portals: dict[str, Portal] = {}
        self._batch: ExecuteBatch | None = None
        self._skips_until_sync = False
        self._is_ended = False
        #: The warnings that arose while parameters were decoded. They are sent before ReadyForQuery.
        self._warnings: list[str] = []
        #: True during COPY FROM STDIN, when the client's messages carry rows instead of statements.
        self._is_copying = False
        self._fast_path = ExtendedFastPath(
            client,
            decoder,
            session,
            statements=self._statements,
            portals=self._portals,
            is_free=self._is_free_for_fast_path,
        )
        session.deallocate = self._deallocate
        session.list_parsed = self._list_parsed
        session.settings.on_encoding = decoder.use_encoding
        decoder.use_encoding(session.settings.encoding)

    @property
    def is_running(self) -> bool:
        """True during a statement or a writing transaction, which a disconnect cancels and a stopping node awaits."""
        return self._is_handling or self._fast_path.awaits_answer or self.session.transaction.has_drafts

    def _is_free_for_fast_path(self) -> bool:
        """Return True if the next statement may be answered without waking the connection's task."""
        if self._skips_until_sync or self._is_copying or self._batch is not None or self.is_gone:
            return False
        # Only the task measures for how long a block is idle, so it has to see each statement.
        settings = self.session.settings
        return not (settings.idle_block_timeout_s and settings.uses_transactions)

    async def run(self) -> None:
        """Handle messages until the client disconnects or violates the protocol, or the node stops."""
        turns = 0
        try:
            while not self._is_ended:
                message = self._fast_path.next_message()
                if message is None:
                    self._is_handling = False
                    if self._client.has_unsent_data:
                        await self._client.flush()
                    if self._open_connections.is_stopping:
                        await self._fast_path.wait_for_answer()
                        if not self.session.transaction.has_drafts:
                            return
                    receive = (
                        self._receive if self.session.transaction.idle_timeout_s is None else self._receive_in_time
                    )
                    message = await receive(
                        flushable_bytes=0 if self._batch is None else self._batch.size_bytes,
                        kept_bytes=sum(portal.parameter_bytes for portal in self._portals.values())
                        if self._portals
                        else 0,
                    )
                    # The node may have found the connection idle and cancelled it after this task was woken. The client
                    # then gets 57P01, so its statement must not begin.
                    await trio.lowlevel.checkpoint_if_cancelled()
                    if message is None:
                        continue
                self._is_handling = True
                await self._fast_path.wait_for_answer()
                if self.is_gone:
                    return
                turns += 1
                if turns % limits.CONNECTION_TURN_MAX == 0:
                    await trio.lowlevel.checkpoint()
                await self._handle(message)
                if self._client.pending_bytes >= limits.RESULT_CHUNK_BYTES:
                    await self._client.flush()
        except (ProtocolViolation, TemporaryRelationLost, TooManyRequests, IdleTransactionTimeout) as error:
            # The stream, or the meaning of the session's table names, can no longer be trusted, or its portals have to
            # give up their memory. Report that and disconnect. The locks do not wait for the client to read it.
            self.session.transaction.abort()
            self._client.write(encoder.error_response(error, severity="FATAL", encoding=self.session.settings.encoding))
            await self._client.flush()
            self._is_handling = False
            await self._client.linger()

    async def _receive_in_time(self, *, flushable_bytes: int, kept_bytes: int) -> FrontendMessage | None:
        """Do what :meth:`_receive` does, and raise IdleTransactionTimeout if the client stays silent in a block."""
        await self._fast_path.wait_for_answer()
        await self._client.flush()
        with trio.move_on_after(self.session.transaction.idle_timeout_s or math.inf):
            return await self._receive(flushable_bytes=flushable_bytes, kept_bytes=kept_bytes)
        raise IdleTransactionTimeout("terminating connection due to idle-in-transaction timeout")

    async def _receive(self, *, flushable_bytes: int, kept_bytes: int) -> FrontendMessage | None:
        """Wait for more bytes and feed them to the decoder, or return a message that makes room if memory is short.

        The connection holds ``flushable_bytes`` of rows that it could write now, and ``kept_bytes`` of other input. The
        message is a Flush for the former, or else stands for the incomplete message, which is discarded. If that does
        not free the memory, or during a COPY, the error is raised instead.
        """
        client, decoder = self._client, self._decoder
        buffered_bytes, held_bytes = decoder.buffered_bytes, flushable_bytes + kept_bytes
        if held_bytes + buffered_bytes <= limits.UNCOUNTED_REQUEST_BYTES:
            client.end_request()
            self._feed(await client.receive())
            return None
        wanted_bytes = held_bytes + max(decoder.announced_bytes, buffered_bytes)
        try:
            _check_message_size(decoder.announced_bytes)
            if flushable_bytes and not client.request_memory.try_reserve(wanted_bytes):
                return Flush()
            self._feed(await client.receive_rest(present_bytes=held_bytes + buffered_bytes, wanted_bytes=wanted_bytes))
        except (TooManyRequests, BodyTooLarge) as error:
            if flushable_bytes:
                return Flush()
            message = decoder.discard_message(error)
            if self._is_copying or (message is None and kept_bytes > limits.UNCOUNTED_REQUEST_BYTES):
                raise
            return message
        return None

    def _feed(self, data: bytes) -> None:
        """Pass bytes to the decoder. In a batch, add what else has arrived, because each piece has a fixed cost."""
        client, pieces = self._client, [data]
        while self._batch is not None and client.may_have_more and len(pieces) < PG_BATCH_READS_MAX:
            if (more := client.receive_nowait()) is None:
                break
            pieces.append(more)
        self._decoder.feed(data := b"".join(pieces))
        if len(data) > max(client.request_memory.size_bytes, limits.UNCOUNTED_REQUEST_BYTES):
            client.request_memory.hold(len(data))

    async def send_shutdown_error(self) -> None:
        """Send a FATAL error that says the node is stopping, so that the client reconnects to another node."""
        error = NodeStopping("terminating connection due to administrator command")
        self._client.write(encoder.error_response(error, severity="FATAL", encoding=self.session.settings.encoding))
        await self._client.flush()
        # Unread input would make the kernel reset the connection before the client has read the error.
        await self._client.linger()

    async def aclose(self) -> None:
        """Close the portals and the session, which cancels any running statement."""
        self._decoder.clear()
        self._batch = None
        self._deallocate(None)
        await self._close_portals()
        await self.session.aclose()

    async def _handle(self, message: FrontendMessage) -> None:
        """Handle one message and report any error to the client, unless messages are being skipped until Sync."""
        if self._skips_until_sync and not isinstance(message, Sync | Terminate):
            return
        try:
            self._fast_path.raise_failure()
            # Check Bind and Execute first, because nearly all messages are one of them.
            kind = type(message)
            if kind is Bind:
                await self._bind(message)  # type: ignore[arg-type]
            elif kind is Execute:
                await self._execute(message)  # type: ignore[arg-type]
            else:
                await self._dispatch(message)
        except ClientGone:
            raise
        except Exception as raised:  # a bug must end only its statement, not the server
            error = explain_failure(raised, self.session.running_job_id)
            drop_tracebacks(raised)
            drop_tracebacks(error)
            await self._fail(error, message)

    async def _fail(self, error: CrateError, message: FrontendMessage) -> None:
        """Fail the statement and send its error. In the extended protocol, skip the following messages until Sync."""
        self._batch = None
        error = self.session.fail(error)
        # The loss of a temporary relation ends the connection, whichever error it caused in the statement.
        self.session.check_temporary_relations()
        self._client.write(encode_error(self.session, error))
        is_simple = (
            message.is_simple_query
            if isinstance(message, UnreadableMessage)
            else isinstance(message, Query | FunctionCall)
        )
        if isinstance(message, Sync):
            # The batch that this Sync ended failed.
            await self._sync()
        elif is_simple and not self._skips_until_sync:
            await self._send_ready_for_query()
        else:
            self._skips_until_sync = True
            await self._client.flush()

    async def _dispatch(self, message: FrontendMessage) -> None:
        """Run the pending batch if the message ends it, then call the handler for the message's type."""
        if isinstance(message, Describe) and self._try_describe_batch_item(message):
            return
        if self._batch is not None:
            await self._run_batch()
        match message:
            case Sync():
                await self._sync()
            case Parse():
                await self._parse(message)
            case Bind():
                await self._bind(message)
            case Execute():
                await self._execute(message)
            case Describe():
                await self._describe(message)
            case Query():
                await self._run_simple_query(message)
            case Close():
                await self._close(message)
            case Flush():
                await self._client.flush()
            case Terminate():
                self._is_ended = True
            case CopyMessage():
                pass
            case UnreadableMessage():
                raise message.error
            case FunctionCall():
                raise UnsupportedFeature("Function calls by the fast-path protocol are not supported")
            case PasswordMessage():
                raise ProtocolViolation("unexpected password message")
            case _:
                assert_never(message)

    # --- simple query ------------------------------------------------------------------------------------------------

    async def _run_simple_query(self, message: Query) -> None:
        """Run each statement of a Query message, then send ReadyForQuery."""
        session = self.session
        self._statements.pop("", None)
        pieces = await session.split(message.text)
        if not pieces:
            self._client.write(encoder.EMPTY_QUERY_RESPONSE)
        session.is_in_script = len(pieces) > 1
        for number, (offset, text) in enumerate(pieces, 1):
            compiled = await session.compile(text, origin=(message.text, offset))
            check_parameter_count(0, len(compiled.parameter_types))
            await self._run_simple(compiled, is_last=number == len(pieces))
        await self._send_ready_for_query()

    async def _run_simple(self, compiled: CompiledStatement, *, is_last: bool) -> None:
        """Run one statement of a simple query, and write its rows and CommandComplete."""
        session = self.session
        status = session.transaction_status
        session.transaction.expects_statements = not is_last
        result = await self._run(compiled, ())
        try:
            count = result.rowcount
            if result.columns is not None:
                self._client.write(encoder.row_description(result.columns, (), session.settings.styles))
                count = await send_all(self._client, result, RowEncoder(result.columns, (), session.settings.styles))
        finally:
            if result.rows is None:
                await result.aclose()
        if is_last and session.transaction.started_ms:  # Clients take the last CommandComplete for the commit.
            await session.transaction.commit_implicit()
        self._write_command_complete(compiled, count, status, result)
        if self._portals and type(compiled.plan) is TransactionPlan:
            await self._close_ended_portals(compiled.plan)

    async def _run(self, compiled: CompiledStatement, parameters: Sequence[object]) -> Result:
        """Execute a statement and return its result.

        For a COPY from or to the client, all rows have been transferred on return.
        """
        plan = compiled.plan
        self._client.may_refuse_reply = False
        if isinstance(plan, FetchPlan) and plan.is_move and plan.name in self._portals:
            return await self._move(self._portals[plan.name], plan)
        if isinstance(plan, CopyFromPlan):
            return await copy_with_notices(self._client, self.session, compiled, parameters)
        if not isinstance(plan, CopyStreamPlan):
            result = await self.session.execute(compiled, parameters)
            self._client.may_refuse_reply = result.is_repeatable
            return result
        admit(self.session, compiled, bind_statement(plan))  # Its query or INSERT awaits what has to come first.
        if not plan.is_from_client:
            return await copy_to_client(plan, self.session, self._client)
        self._is_copying = True
        try:
            return await copy_from_client(compiled, self.session, self._client, self._next_message)
        finally:
            self._is_copying = False

    async def _move(self, portal: Portal, plan: FetchPlan) -> Result:
        """Run MOVE on a portal by skipping rows. PostgreSQL treats portals as cursors, and asyncpg relies on that."""
        count = 1 if plan.direction == "next" else 2**62 if plan.count is None else plan.count
        if (
            portal.compiled is None
            or portal.compiled.columns is None
            or plan.direction not in ("next", "forward")
            or count < 1
        ):
            raise CursorIsForwardOnly("The portal of a query can only be moved forward")
        if portal.is_complete:
            return Result(rowcount=0)
        await self._start_portal(portal, portal.compiled)
        return Result(rowcount=(await send_portal_rows(self._client, portal, None, count))[0])

    async def _next_message(self, flushable_bytes: int, kept_bytes: int) -> FrontendMessage:
        """Wait for the next message of a COPY and return it. See :meth:`_receive`. Raises ClientGone."""
        message = self._fast_path.next_message()
        while message is None:
            message = await self._receive(flushable_bytes=flushable_bytes, kept_bytes=kept_bytes)
            if message is None:
                message = self._fast_path.next_message()
        return message

    def _write_command_complete(
        self, compiled: CompiledStatement, count: int, status: str, result: Result | None
    ) -> None:
        """Finish the statement, and write its notices, any changed parameters and CommandComplete.

        ``status`` is the transaction status before the statement ran. Without a ``result``, there are no notices.
        """
        self.session.finish()
        if result is not None and (result.notices or result.warnings):
            write_notices(self._client, result, self.session.settings)
        plan_type = type(compiled.plan)
        self._report_settings(repeats_name=plan_type is SetPlan or plan_type is ResetPlan)
        if plan_type is QueryPlan and count == 1:
            self._client.write(_SELECT_1)
        else:
            self._client.write(encoder.command_complete(format_command_tag(self.session, compiled, count, status)))

    def _report_settings(self, *, repeats_name: bool = False) -> None:
        """Write the settings that have changed. CrateDB repeats ``application_name`` after every SET."""
        settings = self.session.settings
        changed = self.session.take_unreported_settings()
        if repeats_name:
            changed["application_name"] = settings.show("application_name") or ""
        for name, value in changed.items():
            self._client.write(encoder.parameter_status(name, value, settings.encoding))

    async def _send_ready_for_query(self) -> None:
        """Send ReadyForQuery, after closing the portals unless a transaction block is open and can go on."""
        await self.session.transaction.commit_implicit()
        if self.session.transaction.is_being_undone and self.session.transaction_status == "I":
            self._warnings += (f"Not undone: {text}" for text in await self.session.transaction.finish_undo())
        self.session.end_request()
        self._report_settings()
        if self._portals and self.session.transaction_status != "T":
            if not (self.session.transaction.is_enabled and self.session.transaction_block.savepoints):
                await self._close_portals()
        if self._warnings:
            write_notices(self._client, Result(warnings=tuple(dict.fromkeys(self._warnings))), self.session.settings)
            self._warnings.clear()
        if (unnamed := self._statements.get("")) is not None and len(unnamed.text) > limits.UNCOUNTED_REQUEST_BYTES:
            if not self._portals:
                unnamed.release_plan()  # The client may bind it again, but hardly ever does.
        self._client.write(encoder.READY_FOR_QUERY[self.session.transaction_status])
        await self._client.flush()

    # --- extended query ----------------------------------------------------------------------------------------------

    async def _parse(self, message: Parse) -> None:
        """Handle a Parse message: compile its text and store it as a prepared statement."""
        if len(self._statements) >= limits.PG_STATEMENTS_MAX and message.name not in self._statements:
            raise TooManyRequests(f"A session has at most {limits.PG_STATEMENTS_MAX} prepared statements")
        pieces = await self.session.split(message.text)
        if len(pieces) > 1:
            raise SQLParseError("cannot insert multiple commands into a prepared statement")
        text = pieces[0][1] if pieces else ""
        statement = PreparedStatement(
            message.name, text, message.type_oids, self.session.services.cluster.state, warnings=self._warnings
        )
        if pieces:
            await statement.prepare(self.session)
        if message.name and message.name in self._statements:
            raise DuplicateStatement(f'prepared statement "{message.name}" already exists')
        if message.name:
            self._statement_memory.grow(self._statement_memory.size_bytes + limits.PREPARED_TEXT_COPIES * len(text))
        self._statements[message.name] = statement
        self._client.write(encoder.PARSE_COMPLETE)

    def _get_statement(self, name: str) -> PreparedStatement:
        found = self._statements.get(name)
        if found is None:
            raise InvalidStatementName(f"No statement found with name: {name}")
        return found

    async def _bind(self, message: Bind) -> None:
        """Handle a Bind message: add it to a write batch, run it on the fast path, or create a portal."""
        batch = self._batch
        if batch is not None:
            if batch.accepts(message):
                batch.add(message)
                return
            await self._run_batch()
        if self._fast_path.try_execute(message):
            if not self._fast_path.awaits_answer:
                await self._client.flush()
            return
        statement = self._get_statement(message.statement)
        compiled: CompiledStatement | None = None
        if statement.text:
            compiled = await statement.prepare(self.session)
            statement.check_bind(message)
            may_batch = not message.portal and can_combine(compiled)
            if may_batch and compiled.columns is None and not message.result_formats[1:]:
                self._batch = ExecuteBatch(statement, compiled, message)
                return
            if (variant := statement.for_other_types(message)) is not None:
                statement.forget_declined()
                statement, compiled = variant, await statement.prepare_variant(variant, self.session)
            check_result_formats(message.result_formats, self.session.get_result_columns(compiled))
            # In another encoding, a returned row could fail after the later items have been written.
            may_batch &= self.session.settings.encoding is None
            if may_batch and variant is None and peek_execution_frames(self._decoder) is None:
                self._batch = ExecuteBatch(statement, compiled, message)
                return
        await self._make_portal(message, statement, compiled)

    async def _make_portal(
        self, message: Bind, statement: PreparedStatement, compiled: CompiledStatement | None
    ) -> None:
        """Decode the parameters of a Bind, store them in a new portal, and write BindComplete."""
        parameters: list[object] = []
        if message.parameters and compiled is not None:
            parameters = await self.session.convert_parameters(statement.text, lambda: statement.decode_bind(message))
        replaced = self._portals.get(message.portal)
        if message.portal and (replaced is not None or message.portal in self.session.cursors):
            raise CursorExists(f'cursor "{message.portal}" already exists')
        if replaced is not None:
            await replaced.aclose()
        elif len(self._portals) >= PG_PORTALS_MAX:
            raise TooManyRequests(f"A session has at most {PG_PORTALS_MAX} portals")
        self._portals[message.portal] = Portal(
            statement,
            compiled,
            parameters,
            message.result_formats,
            user=self.session.user,
            parameter_bytes=count_parameter_bytes(message),
            memory=KeptMemory(self.session.services.client_memory, self.session.login_user),
        )
        self._client.write(encoder.BIND_COMPLETE)

    def _get_portal(self, name: str) -> Portal:
        found = self._portals.get(name)
        if found is None:
            raise InvalidCursorName(f"Cannot find portal: {name}")
        return found

    def _try_describe_batch_item(self, message: Describe) -> bool:
        """Return True, and record the Describe in the batch, if it targets the batch's open item.

        Its reply is sent with the batch's replies.
        """
        batch = self._batch
        if batch is None or message.kind != "P" or not batch.is_open or message.name != batch.bind.portal:
            return False
        batch.record_describe()
        return True

    async def _describe(self, message: Describe) -> None:
        """Handle a Describe message: write the result columns, and for a statement its parameter types."""
        if message.kind == "S":
            statement = self._get_statement(message.name)
            statement.was_described = True
            compiled = await statement.prepare(self.session) if statement.text else None
            self._client.write(encoder.parameter_description(statement.parameter_oids() if compiled else ()))
            formats: tuple[int, ...] = ()
        elif message.name in self.session.cursors and message.name not in self._portals:
            # A SQL cursor is a portal in PostgreSQL; psycopg describes its cursors that way.
            self._client.write(
                encoder.row_description(self.session.cursors[message.name].columns, (), self.session.settings.styles)
            )
            return
        else:
            portal = self._get_portal(message.name)
            compiled, formats = portal.compiled, portal.result_formats
        columns = self.session.get_result_columns(compiled) if compiled is not None else None
        if columns is None:
            self._client.write(encoder.NO_DATA)
        else:
            self._client.write(encoder.row_description(columns, formats, self.session.settings.styles))

    async def _execute(self, message: Execute) -> None:
        """Handle an Execute message: record it in the pending batch, or run the portal and send its rows."""
        batch = self._batch
        if batch is not None:
            if (
                batch.is_open
                and batch.is_item_consistent
                and batch.bind.portal == message.portal
                and not message.row_limit
            ):
                batch.record_execute(self._decoder)
                if batch.is_full:
                    await self._run_batch()
                return
            await self._run_batch()
        portal = self._get_portal(message.portal)
        compiled = portal.compiled
        if compiled is None:
            self._client.write(encoder.EMPTY_QUERY_RESPONSE)
            return
        if portal.is_complete:
            if portal.result is None or portal.result.columns is None:
                raise UnsupportedFeature(f'portal "{message.portal}" cannot be run')
            self._write_command_complete(compiled, 0, portal.status_before, None)
            return
        await self._start_portal(portal, compiled)
        await self._send_portal(portal, compiled, message.row_limit)

    async def _start_portal(self, portal: Portal, compiled: CompiledStatement) -> None:
        """Execute the portal's statement if it has not been started yet."""
        self._client.may_refuse_reply = False  # A result that has begun goes on.
        if portal.result is None:
            portal.status_before = self.session.transaction_status
            if portal.user != self.session.user:  # The role has changed since the portal was bound.
                compiled = await portal.statement.prepare(self.session)
            portal.statement.mark_used()
            self.session.transaction.expects_statements = not self._decoder.has_next(_SYNC)
            portal.result = await self._run(compiled, portal.parameters)
            portal.parameters, portal.parameter_bytes = (), 0
            portal.epoch = self.session.transaction.epoch
        elif self.session.transaction_status == "E":
            raise InFailedTransaction(BLOCK_ABORTED)

    async def _send_portal(self, portal: Portal, compiled: CompiledStatement, row_limit: int) -> None:
        """Send a portal's rows, then CommandComplete or PortalSuspended. A ``row_limit`` of 0 means all rows."""
        result = portal.result
        assert result is not None
        count = result.rowcount
        if result.columns is not None:
            rows = portal.statement.get_encoder(result.columns, portal.result_formats, self.session.settings.encoding)
            if row_limit or portal.rows or portal.batch is not None:
                limit = row_limit or 2**62
                count, is_suspended = await send_portal_rows(self._client, portal, rows, limit)
                if is_suspended:
                    # The client may never ask for the remaining rows, so it gets the notices now, and only once.
                    write_notices(self._client, Result(notices=result.notices), self.session.settings)
                    result.notices = ()
                    self._client.write(encoder.PORTAL_SUSPENDED)
                    return
            else:
                count = await send_all(self._client, result, rows)
        # In a transaction block the portal outlives its rows.
        portal.memory.hold(0)
        portal.is_complete, portal.result = (
            True,
            Result(columns=result.columns, rows=None if result.columns is None else []),
        )
        self._write_command_complete(compiled, count, portal.status_before, result)
        if type(compiled.plan) is TransactionPlan:
            await self._close_ended_portals(compiled.plan)

    async def _run_batch(self) -> None:
        """Execute the pending write batch, and turn a final Bind that has no Execute yet into a portal."""
        batch = self._batch
        assert batch is not None
        self._batch = None
        unfinished = batch.pop_open_item()
        try:
            if batch.returns_rows and batch.count == 1:  # The client may go on to use its portal.
                await self._make_item_portal(batch, batch.bind, is_described=batch.is_described)
                await self._execute(Execute(batch.bind.portal, 0))
            else:
                await batch.run(self.session, self._client)
        except Exception:
            # The failure belongs to an item of the batch, so the message that ended the batch is skipped.
            self._skips_until_sync = True
            raise
        finally:
            batch.statement.forget_declined()
        if unfinished is not None:
            await self._make_item_portal(batch, unfinished, is_described=batch.is_item_described)

    async def _make_item_portal(self, batch: ExecuteBatch, bind: Bind, *, is_described: bool) -> None:
        """Reply to the Bind and the Describe of an item that does not run as a part of its batch."""
        await self._make_portal(bind, batch.statement, batch.compiled)
        if is_described:
            await self._describe(Describe("P", bind.portal))

    async def _close(self, message: Close) -> None:
        """Handle a Close message: drop the named prepared statement, portal or cursor."""
        if message.kind == "S":
            self._deallocate(message.name)
        else:
            portal = self._portals.pop(message.name, None) or self.session.cursors.pop(message.name, None)
            if portal is not None:
                await portal.aclose()
        self._client.write(encoder.CLOSE_COMPLETE)

    async def _sync(self) -> None:
        """Handle a Sync message: stop skipping messages after an error, and send ReadyForQuery."""
        self._skips_until_sync = False
        await self._send_ready_for_query()

    async def _close_ended_portals(self, plan: TransactionPlan) -> None:
        """Close all portals after COMMIT or ROLLBACK, and after ROLLBACK TO those that have run since the savepoint."""
        if plan.action in ("commit", "rollback"):
            await self._close_portals()
        undone = self.session.transaction.undone_epochs
        for name in [name for name, portal in self._portals.items() if portal.epoch in undone]:
            await self._portals.pop(name).aclose()

    async def _close_portals(self) -> None:
        portals = list(self._portals.values())
        self._portals.clear()
        for portal in portals:
            await portal.aclose()

    def _list_parsed(self) -> Iterator[PreparePlan]:
        """Yield the named prepared statements, for pg_prepared_statements. This runs on a worker thread."""
        for statement in list(self._statements.values()):
            if statement.name and (compiled := statement.compiled) is not None:
                yield PreparePlan(
                    name=statement.name, text=mask_secrets(statement.text), types=compiled.parameter_types
                )

    def _deallocate(self, name: str | None) -> bool:
        """Remove one prepared statement, or all for None. Return False if the name is unknown."""
        if name is None:
            self._statements.clear()
            self._statement_memory.hold(0)
            return True
        statement, memory = self._statements.pop(name, None), self._statement_memory
        if name and statement is not None:
            memory.hold(memory.size_bytes - limits.PREPARED_TEXT_COPIES * len(statement.text))
        return statement is not None


def _check_message_size(size_bytes: int) -> None:
    """Raise BodyTooLarge if the node can never have the memory to decode a message of this size."""
    if size_bytes > (bytes_max := LEDGER.share(PG_MESSAGE_MEMORY_FRACTION)):
        raise too_large_for_memory(bytes_max, "The message")
