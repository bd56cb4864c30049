"""Implements COPY … FROM STDIN and COPY … TO STDOUT on a PostgreSQL connection.

COPY FROM runs the plan's INSERT as a bulk write, a few thousand rows at a time. It decodes values like the parameters
of a Bind message, so a row means the same in both. Without transactions, the rows written before a rejected row
remain.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any, Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import BadCopyData, CrateError, JobKilled, ProtocolViolation
from cratepy.execution.batches import batch_bytes
from cratepy.execution.results import BulkItem, Result
from cratepy.model.plan.parameter_columns import ParameterColumns
from cratepy.model.plan.plans import CompiledStatement, CopyStreamPlan, InsertPlan
from cratepy.protocols.postgres import encoder
from cratepy.protocols.postgres.changed_values import describe_changed_texts
from cratepy.protocols.postgres.copy_columns import ColumnarRows
from cratepy.protocols.postgres.copy_input import Row, copy_input
from cratepy.protocols.postgres.copy_output import BinaryOutput, LineOutput, copy_output
from cratepy.protocols.postgres.messages import CopyMessage, Flush, FrontendMessage, Sync, UnreadableMessage
from cratepy.server.net.slices import admit_rows, count_result_bytes, inline_rows_by_value, is_quick
from cratepy.server.net.sockets import ClientSocket
from cratepy.server.postgres.portals import PreparedStatement, decode_parameters
from cratepy.statements.session.session import Session
from cratepy.types.data_types import DataType

#: The rows that COPY FROM STDIN writes at once.
COPY_STREAM_ROWS: Final = 10_000
#: Waits for the client's next message and returns it. It is given the bytes that the caller holds and could write, and
#: those of an unfinished row. If memory is short, it returns a Flush to have the former written.
NextMessage = Callable[[int, int], Awaitable[FrontendMessage]]
_Column = Sequence[bytes | None]


async def copy_to_client(plan: CopyStreamPlan, session: Session, client: ClientSocket) -> Result:
    """Run COPY TO STDOUT: stream the rows of the plan's query to the client, as fast as it reads them."""
    compiled = await session.compile(plan.statement)
    result = await session.execute(compiled, is_export=True)
    client.may_refuse_reply = result.is_repeatable
    try:
        if result.columns is None:
            raise ProtocolViolation("COPY TO STDOUT needs a query that returns rows")
        output = copy_output(plan.format, result.columns, session.settings.zone)
        client.write(encoder.copy_response(b"H", output.formats))
        client.write(output.header())
        count = await _send_rows(result, output, client)
        client.write(output.end() + encoder.COPY_DONE)
        return Result(rowcount=count, notices=result.notices, warnings=result.warnings)
    finally:
        await result.aclose()


async def _send_rows(result: Result, output: BinaryOutput | LineOutput, client: ClientSocket) -> int:
    """Write the result's rows as COPY data, and return their number."""
    if result.rows is not None:
        await admit_rows(client, result.rows)
        client.write(output.rows(result.rows))
        return len(result.rows)
    count = 0
    while (batch := await result.receive()) is not None:
        result_bytes = count_result_bytes(batch)
        await client.admit_reply(result_bytes)
        fitting_rows = batch.num_rows * limits.ENCODE_SLICE_BYTES // max(batch_bytes(batch), 1)
        step = max(min(limits.ENCODE_SLICE_ROWS, fitting_rows), 1)
        for start in range(0, batch.num_rows, step):
            part = batch.slice(start, step)
            is_small = is_quick(part, inline_rows_by_value(part.num_columns))
            client.write(output.batch(part) if is_small else await trio.to_thread.run_sync(output.batch, part))
            count += part.num_rows
            if client.pending_bytes >= limits.RESULT_CHUNK_BYTES:
                await client.flush(result_bytes=result_bytes)
    return count


async def copy_from_client(
    compiled: CompiledStatement, session: Session, client: ClientSocket, next_message: NextMessage
) -> Result:
    """Run COPY FROM STDIN: insert the rows that the client sends.

    If the statement skips errors, a warning gives the number of skipped rows. Otherwise the error of the first rejected
    row is raised.
    """
    plan, clock = compiled.plan, session.services.clock
    assert isinstance(plan, CopyStreamPlan)
    context, started = session.make_context(compiled, ()), clock.monotonic()
    target = (await session.compile(plan.statement)).plan
    assert isinstance(target, InsertPlan)
    # A row may refer to one in a later batch. Only a COPY that skips rows has to check each batch by itself.
    checks = nullcontext() if plan.format.skips_errors else session.transaction.as_one_statement(compiled)
    async with session.services.execution.admit_stream(session.id, target.table_uuid), checks:
        result = await _receive_rows(plan, session, client, next_message)
    session.services.execution.count_stream(context, took_s=clock.monotonic() - started, rows=result.rowcount)
    return result


async def _receive_rows(
    plan: CopyStreamPlan, session: Session, client: ClientSocket, next_message: NextMessage
) -> Result:
    """Ask the client for the rows of a COPY FROM STDIN, and insert them in batches until it sends no more."""
    # Lines are converted to UTF-8 before they are split, so only binary values are still in the client's encoding.
    insert = PreparedStatement("", plan.statement, (), converts_text=plan.format.name == "binary")
    await insert.prepare(session)
    formats = (int(plan.format.name == "binary"),) * len(plan.columns)
    client.write(encoder.copy_response(b"G", formats))
    await client.flush()
    writer = _CopyWriter(plan, session, insert)
    pieces: list[bytes] = []
    size = 0
    while True:
        message = await next_message(size, writer.unfinished_bytes)
        if isinstance(message, CopyMessage) and message.kind == "d":
            pieces.append(message.data)
            size += len(message.data)
        elif isinstance(message, CopyMessage) and message.kind == "c":
            return await writer.end(b"".join(pieces))
        elif not isinstance(message, Flush | Sync):
            # A client of the extended protocol sends those two before it knows that this is a COPY.
            raise _describe_interruption(message)
        if size >= limits.COPY_STREAM_BYTES or (size and type(message) is Flush):
            await writer.add(b"".join(pieces))
            pieces, size = [], 0
            del message


def _describe_interruption(message: FrontendMessage) -> CrateError:
    """Return the error for a message that ends a COPY FROM STDIN before its data does."""
    if isinstance(message, UnreadableMessage):
        return message.error
    if not isinstance(message, CopyMessage):
        return ProtocolViolation(f"unexpected {type(message).__name__} during COPY from stdin")
    reason = message.data.rstrip(b"\0").decode("utf-8", "replace")
    return JobKilled(f"COPY from stdin failed: {reason}")


class _CopyWriter:
    """Parses COPY data and writes its rows with the plan's INSERT."""

    def __init__(self, plan: CopyStreamPlan, session: Session, insert: PreparedStatement) -> None:
        self._plan = plan
        self._session = session
        self._insert = insert
        self._reader = copy_input(plan.format, plan.columns)
        #: The number of rows received, and of rows written.
        self._count = self._written = 0
        self._first_error = ""
        #: For each column whose times are implausible or whose values were changed, a warning.
        self._doubted_columns: dict[str, str] = {}
        #: The memory for the row whose end has not arrived, which is copied whenever more of it does.
        self.unfinished_bytes = 0

    async def add(self, data: bytes) -> None:
        """Parse more data and write the rows that it completes."""
        step = 2 * limits.COPY_STREAM_BYTES  # One message may have a whole file, whose rows take many times its size.
        for start in range(0, len(data), step):
            await self._write(partial(self._reader.feed, data[start : start + step]))
        self.unfinished_bytes = self._reader.unfinished_bytes * limits.RESULT_COPIES

    async def end(self, data: bytes) -> Result:
        """Parse the final ``data``, insert the remaining rows, and return the result of the whole COPY.

        It has a warning if any rows were skipped.
        """
        await self.add(data)
        await self._write(self._reader.end)
        warnings = (*self._insert.warnings, *self._doubted_columns.values())
        left_out = self._count - self._written
        if not left_out:
            return Result(rowcount=self._written, warnings=warnings)
        warning = f"{left_out} of {self._count} rows were left out; the first: {self._first_error}"
        return Result(rowcount=self._written, warnings=(warning, *warnings))

    def _describe_position(self, row: int) -> str:
        """Describe the position of a row (counted from 1) in the input, for error messages."""
        header = int(self._plan.format.has_header)
        return f"COPY {self._plan.table}, {'row' if self._plan.format.name == 'binary' else 'line'} {row + header}"

    async def _write(self, read: Callable[[], Sequence[Row]]) -> None:
        """Call ``read`` on a worker thread and insert its rows into the table.

        Raises BadCopyData for malformed data, or for a row with the wrong number of values after inserting the rows
        before it.
        """
        try:
            rows = await trio.to_thread.run_sync(read)
        except BadCopyData as error:
            raise BadCopyData(f"{error.message} (after {self._describe_position(self._count)})") from error
        width = len(self._plan.columns)
        unchecked = () if isinstance(rows, ColumnarRows) else rows
        other = next((index for index, row in enumerate(unchecked) if len(row) != width), len(rows))
        for start in range(0, other, COPY_STREAM_ROWS):
            part = rows[start : min(start + COPY_STREAM_ROWS, other)]
            await self._write_batch(part, self._count)
            self._count += len(part)
        if other < len(rows):
            found = len(rows[other])
            what = (
                f'missing data for column "{self._plan.columns[found]}"'
                if found < width
                else "extra data after the last column"
            )
            raise BadCopyData(f"{what} ({self._describe_position(self._count + 1)})")

    async def _write_batch(self, rows: Sequence[Row], before: int) -> None:
        """Decode and insert one batch of rows. ``before`` is the number of earlier rows, for error messages.

        If the COPY skips errors, rejected rows are left out and the first error is remembered. Otherwise the error of
        the first rejected row is raised, and the rows before it stay inserted.
        """
        compiled = replace(await self._insert.prepare(self._session), shape=None)  # The COPY is counted instead.
        values, refused = await trio.to_thread.run_sync(self._decode, rows, compiled.parameter_types)
        indexes = [index for index in range(len(rows)) if index not in refused] if refused else range(len(rows))
        stops = not self._plan.format.skips_errors
        if stops and refused:
            indexes = indexes[: min(refused)]
            values = values[: min(refused)]
        items: list[BulkItem] = []
        if indexes:
            items = await self._session.execute_bulk(
                compiled, values, stops_at_error=stops, warnings=self._insert.warnings
            )
        for index, item in zip(indexes, items, strict=False):
            if item.error is None:
                self._written += item.rowcount
            elif self._session.transaction.is_enabled and not item.error.is_fault_of_data:
                raise item.error  # A transaction may skip invalid rows, but not those that wait for a lock too long.
            else:
                refused[index] = item.error
                if stops:
                    break  # The later items have not run.
        if not refused:
            return
        first = min(refused)
        message = f"{refused[first].message} ({self._describe_position(before + first + 1)})"
        if stops:
            raise refused[first].with_message(message)
        self._first_error = self._first_error or message

    def _warn_about_times(self, columns: Sequence[_Column], types: Sequence[DataType]) -> None:
        """Add a warning for each timestamp column whose first value is a number that gives an implausible time."""
        for index, name in enumerate(self._plan.columns):
            if not types[index].is_timestamp or name in self._doubted_columns:
                continue
            first = next(filter(None, columns[index]), b"")
            if first.isdigit():
                from cratepy.execution.external.files.formats.implausible_times import describe_implausible_times

                if warning := describe_implausible_times(name, [first.decode()], suggests_options=False):
                    self._doubted_columns[name] = warning

    def _warn_about_changes(self, columns: Sequence[_Column], types: Sequence[DataType]) -> None:
        """Add a warning for each column that does not keep a value exactly."""
        for index, name in enumerate(self._plan.columns):
            if name not in self._doubted_columns:
                if change := describe_changed_texts(columns[index], types[index]):
                    self._doubted_columns[name] = f"Column {name} of {self._plan.table}: {change}"

    def _decode(
        self, rows: Sequence[Row], types: Sequence[DataType]
    ) -> tuple[Sequence[Sequence[Any]], dict[int, CrateError]]:
        """Decode rows into parameter values, and warn of those that are doubtful.

        Return the values of the valid rows, and the error of each invalid row by index. Runs on a worker thread.
        """
        formats = (int(self._plan.format.name == "binary"),)
        given: Sequence[_Column] = rows.columns if isinstance(rows, ColumnarRows) else list(zip(*rows, strict=True))
        if self._plan.format.name != "binary":
            self._warn_about_times(given, types)
            self._warn_about_changes(given, types)
        try:
            decoders = self._insert.make_column_decoders(formats)
            columns = [decode(column) for decode, column in zip(decoders, given, strict=True)]
            return ParameterColumns(columns, len(rows)), {}
        except CrateError:
            pass  # the loop below finds the invalid rows
        one_by_one = self._insert.get_decoders(formats)
        values, refused = [], dict[int, CrateError]()
        for index, row in enumerate(rows):
            try:
                values.append(decode_parameters(one_by_one, row))
            except CrateError as error:
                refused[index] = error.with_message(f"{error.message}{self._describe_invalid_column(row)}")
        return values, refused

    def _describe_invalid_column(self, row: Row) -> str:
        """Return the error message suffix that names the row's first undecodable column, or an empty string."""
        decoders = self._insert.get_decoders((int(self._plan.format.name == "binary"),))
        for name, decode, value in zip(self._plan.columns, decoders, row, strict=True):
            try:
                decode_parameters([decode], [value])
            except CrateError:
                return f", column {name}"
        return ""
