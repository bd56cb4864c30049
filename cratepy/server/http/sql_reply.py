"""Executes the statement of one ``/_sql`` request and writes its result.

A small result is sent with a Content-Length. A result larger than ``HTTP_STREAM_BYTES`` is streamed in chunks as
it is produced, so a client that does not read pauses the query. An error after the first chunk aborts the connection,
because the status has already been sent.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import CrateError, DocumentMissing, ParsingError, UnsupportedFeature
from cratepy.execution.batches import batch_of_rows
from cratepy.execution.bound_statement import StatementKind, bind_statement
from cratepy.execution.commands.key_updates import refuse_bulk_key_update
from cratepy.execution.pending_jobs import Answer
from cratepy.execution.results import Result, run_length_encode
from cratepy.model.catalog.stored_compatibility import is_postgres_sql
from cratepy.model.plan.plans import CompiledStatement, QueryPlan
from cratepy.model.plan.relations import OutputColumn
from cratepy.protocols.http import replies
from cratepy.protocols.http.statements import SqlRequest, restore_key_digits
from cratepy.server.http import result_formats
from cratepy.server.http.arguments import (
    BulkArguments,
    argument_types,
    bind_arguments,
    find_cut_keys,
    find_input_losses,
    get_target_types,
    may_lose_input,
)
from cratepy.server.http.closed_clients import run_while_client_listens
from cratepy.server.http.result_formats import ArrowEncoder, CsvEncoder, JsonEncoder, JsonLinesEncoder, ResultEncoder
from cratepy.server.net.slices import admit_rows, count_result_bytes, is_quick, rows_per_slice
from cratepy.server.net.sockets import ClientSocket
from cratepy.statements.session.session import Session, SessionServices, can_combine
from cratepy.support.records import dataclass
from cratepy.types.time_zones import UTC

#: The slices of a result that is sent as Arrow. Encoding fewer rows would cost less than the change of threads.
ENCODE_ARROW_ROWS: Final = 32_768
#: A larger result is streamed in chunks. Up to this size an error can still set the HTTP status.
HTTP_STREAM_BYTES: Final = limits.MIB
#: The warnings in a response header. Proxies refuse large headers, and an escaped character takes up to 12 bytes.
HTTP_WARNINGS_CHARS_MAX: Final = 300


@dataclass(slots=True, kw_only=True)
class SqlReply:
    """Executes one ``/_sql`` request and writes its response."""

    client: ClientSocket
    session: Session
    extra: str
    #: Returns the header with the state of the session, or nothing.
    report_session: Callable[[], str]
    #: Returns the warnings about changes of the session that will not last.
    list_session_warnings: Callable[[], tuple[str, ...]]
    accept: str
    with_types: bool
    has_iso_times: bool
    with_early_warnings: bool
    is_refreshed: bool
    is_head: bool
    is_chunked: bool
    started: float
    is_streaming: bool = False
    #: The result columns of a statement that was started without a task.
    columns: tuple[OutputColumn, ...] | None = None
    _encoder: ResultEncoder | None = None

    @property
    def is_json(self) -> bool:
        """True if the client gets rows in CrateDB's format."""
        return result_formats.choose_format(self.accept) == result_formats.JSON

    async def execute(
        self,
        request: SqlRequest,
        bulk: BulkArguments | None,
        compiled: CompiledStatement | None = None,
        *,
        on_result: Callable[[], None] = lambda: None,
    ) -> bool:
        """Execute the request and write the response. ``bulk`` holds its bulk arguments, and ``compiled`` its plan.

        ``on_result`` is called before the client is waited for. Return False if the end of the response has to be
        signalled by closing the connection.
        """
        session = self.session
        pieces = await session.split(request.text)
        if not pieces:
            self._reply(replies.count_body(0, self._duration_ms(), with_types=self.with_types, is_blank=True))
            return True
        if len(pieces) > 1:
            line, column = _find_line_and_column(request.text, pieces[1][0])
            word = pieces[1][1].split(None, 1)[0]
            raise ParsingError.at_line(line, column, f"mismatched input '{word}' expecting <EOF>")
        if request.bulk_rows is not None:
            await self._execute_bulk(pieces[0][1], request, bulk)
            return True
        types = argument_types(request.arguments)
        compiled = compiled or await session.compile(pieces[0][1], types)
        if compiled.numeric_keys:
            request = await trio.to_thread.run_sync(restore_key_digits, request, compiled.numeric_keys)
        bind = partial(bind_arguments, compiled, request.arguments, types, session.settings)
        parameters = await session.convert_parameters(compiled.text, bind)
        answer = partial(self._execute_bound, request, compiled, parameters, on_result)
        if self.client.is_hung_up and self.is_chunked and isinstance(compiled.plan, QueryPlan):
            return await run_while_client_listens(self.client, answer, lambda: self.is_streaming)
        return await answer()

    async def _execute_bound(
        self, request: SqlRequest, compiled: CompiledStatement, parameters: Sequence[Any], on_result: Callable[[], None]
    ) -> bool:
        """Execute a statement and write its result. Return like :meth:`execute`."""
        session = self.session
        losses = await _find_losses(compiled, request)
        result = await session.execute(compiled, parameters, is_refreshed=self.is_refreshed)
        on_result()
        result.notices += (*self.list_session_warnings(), *losses)
        if compiled.key_parameters:
            result.warnings += find_cut_keys(compiled, [(value,) for value in request.arguments])
        self.client.may_refuse_reply = result.is_repeatable
        try:
            await session.transaction.commit_implicit()
            is_kept = await self.write_result(result)
        finally:
            if result.rows is None:
                await result.aclose()
        session.finish()
        return is_kept

    async def _execute_bulk(self, text: str, request: SqlRequest, arguments: BulkArguments | None) -> None:
        """Execute the statement for each row of bulk arguments, and write the row counts as the response.

        If ``arguments`` is None, there are no rows, and the statement is not even compiled. Raises UnsupportedFeature
        for a statement that returns rows or cannot run in bulk.
        """
        if arguments is None:
            self._reply(replies.bulk_body((), self._duration_ms()))
            return
        session = self.session
        compiled = await session.compile(text, arguments.types)
        if compiled.columns is not None:
            raise UnsupportedFeature("Bulk operations for statements that return result sets is not supported")
        refuse_bulk_key_update(compiled.plan)
        if bind_statement(compiled.plan).kind not in (StatementKind.DIRECT_WRITE, StatementKind.QUERY_WRITE):
            raise UnsupportedFeature(f"Bulk operation not supported for {type(compiled.plan).__name__}")
        if compiled.numeric_keys:
            exact = await trio.to_thread.run_sync(restore_key_digits, request, compiled.numeric_keys)
            if exact is not request:
                arguments = await trio.to_thread.run_sync(BulkArguments, exact.bulk_rows or (), exact.body)
        if is_postgres_sql(compiled.text, default=session.settings.is_postgres):
            await trio.to_thread.run_sync(arguments.spell_digit_times, compiled.parameter_types)
        if session.settings.zone is not None:
            await trio.to_thread.run_sync(arguments.attach_offsets, compiled.parameter_types, session.settings.zone)
        inferred = get_target_types(compiled, arguments.types)
        if arguments.value_count <= limits.BULK_INLINE_VALUES or arguments.matches_types(inferred):
            values = await session.convert_parameters(text, partial(arguments.convert, inferred))
        else:
            values = await trio.to_thread.run_sync(arguments.convert, inferred)
        warnings = [*find_cut_keys(compiled, arguments.columns), *await _find_losses(compiled, request)]
        is_atomic = session.transaction.is_enabled
        items = await session.execute_bulk(
            compiled,
            values,
            stops_at_error=is_atomic and can_combine(compiled),
            is_refreshed=self.is_refreshed,
            warnings=warnings,
        )
        runs = [(item.rowcount, item.error, times) for item, times in run_length_encode(items)]
        if is_atomic:
            _raise_first_error(runs)
            await session.transaction.commit_implicit()
        if refusal := next((error for _, error, _ in runs if error is not None and error.is_refusal), None):
            session.audit_refusal(text, refusal)
        self._reply(replies.bulk_body(runs, self._duration_ms(), (*compiled.notices, *warnings)))

    def _duration_ms(self) -> float:
        """Return the milliseconds since the request started."""
        return (self.session.services.clock.monotonic() - self.started) * 1000

    def _reply(self, body: bytes, content_type: str = replies.JSON_CONTENT_TYPE, extra: str = "") -> None:
        """Write a complete 200 response with the given body and further header lines."""
        extra = self.extra + self.report_session() + state_header(self.session.services) + extra
        self.client.write(replies.reply(200, body, content_type=content_type, extra=extra, is_head=self.is_head))

    def write_answer(self, answer: Answer, warnings: Sequence[str]) -> None:
        """Write the count or the few rows of a statement that has ended, in CrateDB's format."""
        if isinstance(answer, int):
            self._reply(replies.count_body(answer, self._duration_ms(), with_types=self.with_types, warnings=warnings))
            return
        assert self.columns is not None
        early_warnings = warnings if self.with_early_warnings else ()
        head = replies.rows_head(self.columns, with_types=self.with_types, early_warnings=early_warnings)
        rows = self._make_json_rows(self.columns)
        encoded = rows.encode(answer) if isinstance(answer, list) else rows.encode_batch(answer)
        self._reply(b"".join((head, encoded, replies.rows_tail(len(answer), self._duration_ms(), warnings))))

    def count_inline_rows(self) -> int:
        """Return how many rows of a batch :meth:`write_answer` may encode."""
        assert self.columns is not None
        return self._make_json_rows(self.columns).inline_rows()

    def _make_json_rows(self, columns: Sequence[OutputColumn]) -> replies.JsonRows:
        return replies.JsonRows(columns, iso_zone=(self.session.settings.zone or UTC) if self.has_iso_times else None)

    async def write_result(self, result: Result) -> bool:
        """Write a result, streamed if it is large. Rows have the format that the client accepts, and a count is JSON.

        Return False if the connection has to close to end the response.
        """
        columns = result.columns
        if columns is None:
            self.write_answer(result.rowcount, _collect_warnings(result))
            return True
        if result.rows is not None and self.is_json:
            await admit_rows(self.client, result.rows)
            self.columns = columns
            self.write_answer(result.rows, _collect_warnings(result))
            return True
        zone, rows = self.session.settings.zone, self._make_json_rows(columns)
        encoder: ResultEncoder
        match result_formats.choose_format(self.accept):
            case result_formats.ARROW:
                encoder = ArrowEncoder(columns)
            case result_formats.JSON_LINES:
                encoder = JsonLinesEncoder(columns, rows)
            case result_formats.CSV:
                encoder = CsvEncoder(columns, zone)
            case _:
                early_warnings = _collect_warnings(result) if self.with_early_warnings else ()
                head = replies.rows_head(columns, with_types=self.with_types, early_warnings=early_warnings)
                encoder = JsonEncoder(head, rows)
        if result.rows is not None:
            batches = [await trio.to_thread.run_sync(batch_of_rows, result.rows, columns)] if result.rows else []
            result = Result(columns=columns, batches=batches, warnings=_collect_warnings(result))
        return await self._write_batches(result, encoder)

    async def _write_batches(self, result: Result, encoder: ResultEncoder) -> bool:
        """Encode and write the batches of a result. Return False if the connection has to close to end the response."""
        self._encoder = encoder
        parts = [encoder.encode_head()]
        rows_max = ENCODE_ARROW_ROWS if isinstance(encoder, ArrowEncoder) else limits.ENCODE_SLICE_ROWS
        count = size = 0
        while (batch := await result.receive()) is not None:
            step = rows_per_slice(batch, limits.ENCODE_SLICE_BYTES, rows_max=rows_max)
            result_bytes = count_result_bytes(batch)
            if not self.is_streaming:
                await self.client.admit_reply(size + result_bytes)
            for start in range(0, batch.num_rows, step):
                parts.append(await _encode(encoder, batch.slice(start, step)))
                size += len(parts[-1])
                if size >= HTTP_STREAM_BYTES:
                    self._stream(b"".join(parts), result, encoder)
                    parts.clear()
                    await self.client.flush(result_bytes=result_bytes)
            count += batch.num_rows
        parts.append(encoder.encode_tail(count, self._duration_ms(), _collect_warnings(result)))
        if not self.is_streaming:
            self._reply(b"".join(parts), encoder.content_type, _warnings_header(result, encoder))
            return True
        self._write_chunk(b"".join(parts))
        if self.is_chunked and not self.is_head:
            self.client.write(replies.LAST_CHUNK)
        return self.is_chunked

    def write_failure(self, error: CrateError) -> None:
        """Mark a streamed result as incomplete. The caller must then close the connection."""
        assert self._encoder is not None
        self._write_chunk(self._encoder.encode_failure(error))

    def _stream(self, data: bytes, result: Result, encoder: ResultEncoder) -> None:
        """Write the next bytes of a streamed response, preceded by the headers on the first call."""
        if not self.is_streaming:
            self.is_streaming = True
            extra = self.extra if self.is_chunked else "connection: close\r\n"
            extra += self.report_session() + state_header(self.session.services) + _warnings_header(result, encoder)
            self.client.write(
                replies.stream_head(content_type=encoder.content_type, extra=extra, is_chunked=self.is_chunked)
            )
        self._write_chunk(data)

    def _write_chunk(self, data: bytes) -> None:
        """Write a part of a streamed body. An empty part is left out, because an empty chunk ends the body."""
        if data and not self.is_head:
            self.client.write(replies.chunk(data) if self.is_chunked else data)


def _raise_first_error(runs: Sequence[tuple[int, CrateError | None, int]]) -> None:
    """Raise the error of the first item of a bulk request that has failed. A key that matches no row is no failure."""
    number = 1
    for _, error, times in runs:
        if error is not None and not isinstance(error, DocumentMissing):
            explained = error.copy()
            explained.message = f"{error.message} (item {number} of bulk_args)"
            raise explained
        number += times


def state_header(services: SessionServices) -> str:
    """Return the header with this node's cluster state version.

    A client can ask another node to wait for that version.
    """
    return f"X-Cratepy-State-Version: {services.cluster.state.version}\r\n"


def _warnings_header(result: Result, encoder: ResultEncoder) -> str:
    """Return the header with a result's first warnings, if it has any and the format has no place for them."""
    if not isinstance(encoder, CsvEncoder | JsonLinesEncoder) or not (warnings := _collect_warnings(result)):
        return ""
    return f"X-Cratepy-Warnings: {json.dumps(' '.join(warnings)[:HTTP_WARNINGS_CHARS_MAX])}\r\n"


def _collect_warnings(result: Result) -> tuple[str, ...]:
    """Return the notices and warnings that a result has so far. HTTP has one list for both."""
    return result.notices + result.warnings


async def _encode(encoder: ResultEncoder, batch: pa.RecordBatch) -> bytes:
    """Encode a batch, on a worker thread if it is large."""
    if is_quick(batch, encoder.inline_rows):
        return encoder.encode_batch(batch)
    return await trio.to_thread.run_sync(encoder.encode_batch, batch)


def _find_line_and_column(text: str, offset: int) -> tuple[int, int]:
    """Return the line and column, counted from 1, of an offset in the text."""
    before = text[:offset]
    return before.count("\n") + 1, offset - (before.rfind("\n") + 1) + 1


async def _find_losses(compiled: CompiledStatement, request: SqlRequest) -> tuple[str, ...]:
    """Return the warnings of :func:`find_input_losses`, which decodes the request again if it looks doubtful."""
    if not compiled.lossy_parameters or not may_lose_input(compiled, request.body):
        return ()
    return await trio.to_thread.run_sync(find_input_losses, compiled, request.body)
