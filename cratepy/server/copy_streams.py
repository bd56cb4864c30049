"""COPY … FROM STDIN and TO STDOUT of a PostgreSQL connection.

In: the plan, and for FROM the messages of the client. Out: the number of rows. FROM runs the plan's INSERT as a bulk write for a few thousand
rows at a time, with the decoders of a Bind's parameters; so a row means the same whichever way it comes, and what was written before a
refused row stays, as with any statement here.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

import trio

from cratepy import limits
from cratepy.errors import BadCopyData, CrateError, JobKilled, ProtocolViolation
from cratepy.execution.results import BulkItem, Result
from cratepy.model.parameter_columns import ParameterColumns
from cratepy.model.plan import CopyStreamPlan
from cratepy.protocols.postgres import encoder
from cratepy.protocols.postgres.copy_input import Row, copy_input
from cratepy.protocols.postgres.copy_output import BinaryOutput, LineOutput, copy_output
from cratepy.protocols.postgres.messages import CopyMessage, Flush, FrontendMessage, Sync
from cratepy.server.portals import PreparedStatement, decoded
from cratepy.server.session import Session
from cratepy.server.sockets import ClientSocket

#: Waits for the client's next message.
NextMessage = Callable[[], Awaitable[FrontendMessage]]


async def copy_to_client(plan: CopyStreamPlan, session: Session, client: ClientSocket) -> Result:
    """Send the rows of the plan's query; the client takes them as quickly as it reads."""
    result = await session.execute(await session.compile(plan.statement))
    try:
        if result.columns is None:
            raise ProtocolViolation("COPY TO STDOUT needs a query that gives rows")
        output = copy_output(plan.format, result.columns)
        client.write(encoder.copy_response(b"H", output.formats))
        client.write(output.header())
        count = await _send_rows(result, output, client)
        client.write(output.end() + encoder.COPY_DONE)
        return Result(rowcount=count, notices=result.notices, warnings=result.warnings)
    finally:
        await result.aclose()


async def _send_rows(result: Result, output: BinaryOutput | LineOutput, client: ClientSocket) -> int:
    if result.rows is not None:
        client.write(output.rows(result.rows))
        return len(result.rows)
    count = 0
    while (batch := await result.receive()) is not None:
        for start in range(0, batch.num_rows, limits.ENCODE_SLICE_ROWS):
            part = batch.slice(start, limits.ENCODE_SLICE_ROWS)
            is_small = part.num_rows <= limits.ENCODE_INLINE_ROWS
            client.write(output.batch(part) if is_small else await trio.to_thread.run_sync(output.batch, part))
            count += part.num_rows
            if client.pending_bytes >= limits.RESULT_CHUNK_BYTES:
                await client.flush()
    return count


async def copy_from_client(
    plan: CopyStreamPlan, session: Session, client: ClientSocket, next_message: NextMessage
) -> Result:
    """Write the rows that the client sends; a warning tells how many were left out. Raises the error of the first refused row otherwise."""
    insert = PreparedStatement("", plan.statement, ())
    await insert.prepare(session)
    formats = (int(plan.format.name == "binary"),) * len(plan.columns)
    client.write(encoder.copy_response(b"G", formats))
    await client.flush()
    writer = _Writer(plan, session, insert)
    pieces: list[bytes] = []
    size = 0
    while True:
        message = await next_message()
        if isinstance(message, Flush | Sync):
            continue  # A client of the extended protocol has sent it before it knew of the COPY.
        if not isinstance(message, CopyMessage):
            raise ProtocolViolation(f"unexpected {type(message).__name__} during COPY from stdin")
        if message.kind == "f":
            reason = message.data.rstrip(b"\0").decode("utf-8", "replace")
            raise JobKilled(f"COPY from stdin failed: {reason}")
        if message.kind == "c":
            return await writer.end(b"".join(pieces))
        pieces.append(message.data)
        size += len(message.data)
        if size >= limits.COPY_STREAM_BYTES:
            await writer.add(b"".join(pieces))
            pieces, size = [], 0


class _Writer:
    """Reads rows, and writes them with the plan's INSERT."""

    def __init__(self, plan: CopyStreamPlan, session: Session, insert: PreparedStatement) -> None:
        self._plan = plan
        self._session = session
        self._insert = insert
        self._reader = copy_input(plan.format, plan.columns)
        #: Rows that came, and those that were written.
        self._count = self._written = 0
        self._first_refusal = ""

    async def add(self, data: bytes) -> None:
        """Write the rows that are complete now."""
        await self._write(partial(self._reader.feed, data))

    async def end(self, data: bytes) -> Result:
        """Write the rest. A warning tells how many rows were left out."""
        await self.add(data)
        await self._write(self._reader.end)
        left_out = self._count - self._written
        if not left_out:
            return Result(rowcount=self._written)
        warning = f"{left_out} of {self._count} rows were left out; the first: {self._first_refusal}"
        return Result(rowcount=self._written, warnings=(warning,))

    def _place(self, row: int) -> str:
        """Where a row stood, counted from 1, for messages."""
        header = int(self._plan.format.has_header)
        return f"COPY {self._plan.table}, {'row' if self._plan.format.name == 'binary' else 'line'} {row + header}"

    async def _write(self, read: Callable[[], list[Row]]) -> None:
        try:
            rows = await trio.to_thread.run_sync(read)
        except BadCopyData as error:
            raise BadCopyData(f"{error.message} (after {self._place(self._count)})") from error
        width = len(self._plan.columns)
        other = next((place for place, row in enumerate(rows) if len(row) != width), len(rows))
        for start in range(0, other, limits.COPY_STREAM_ROWS):
            part = rows[start : min(start + limits.COPY_STREAM_ROWS, other)]
            await self._write_some(part, self._count)
            self._count += len(part)
        if other < len(rows):
            found = len(rows[other])
            what = (
                f'missing data for column "{self._plan.columns[found]}"'
                if found < width
                else "extra data after the last column"
            )
            raise BadCopyData(f"{what} ({self._place(self._count + 1)})")

    async def _write_some(self, rows: list[Row], before: int) -> None:
        """``before``: how many rows came before these."""
        compiled = await self._insert.prepare(self._session)
        values, refused = await trio.to_thread.run_sync(self._decode, rows)
        places = [place for place in range(len(rows)) if place not in refused]
        stops = not self._plan.format.skips_errors
        if stops and refused:
            places = places[: min(refused)]
            values = values[: min(refused)]
        items: list[BulkItem] = []
        if places:
            items = await self._session.execute_bulk(compiled, values, stops_at_error=stops)
        for place, item in zip(places, items, strict=False):
            if item.error is None:
                self._written += item.rowcount
            else:
                refused[place] = item.error
        if not refused:
            return
        first = min(refused)
        message = f"{refused[first].message} ({self._place(before + first + 1)})"
        if stops:
            raise type(refused[first])(message)
        self._first_refusal = self._first_refusal or message

    def _decode(self, rows: list[Row]) -> tuple[Sequence[Sequence[Any]], dict[int, CrateError]]:
        """The values of the rows, and which rows have one that cannot be read; those are not among the values. On a worker thread."""
        formats = (int(self._plan.format.name == "binary"),)
        try:
            decoders = self._insert.column_decoders(formats)
            columns = [decode(column) for decode, column in zip(decoders, zip(*rows, strict=True), strict=True)]
            return ParameterColumns(columns, len(rows)), {}
        except CrateError:
            pass  # which row it is, is found below
        one_by_one = self._insert.decoders(formats)
        values, refused = [], dict[int, CrateError]()
        for place, row in enumerate(rows):
            try:
                values.append(decoded(one_by_one, row))
            except CrateError as error:
                refused[place] = type(error)(f"{error.message}{self._column_of(row)}")
        return values, refused

    def _column_of(self, row: Row) -> str:
        """The column of the first value that cannot be read."""
        decoders = self._insert.decoders((int(self._plan.format.name == "binary"),))
        for name, decode, value in zip(self._plan.columns, decoders, row, strict=True):
            try:
                decoded([decode], [value])
            except CrateError:
                return f", column {name}"
        return ""
