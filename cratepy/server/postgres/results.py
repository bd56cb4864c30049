"""Sends results to a PostgreSQL client as DataRow messages, with back-pressure.

Rows are encoded in chunks and sent once ``RESULT_CHUNK_BYTES`` are buffered. The next batch is fetched only
after the client has accepted them. Large batches are encoded in slices on a worker thread.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from typing import Any, Final

import pyarrow as pa
import trio

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.batches import batch_bytes
from cratepy.execution.results import Result
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.plan.plans import CompiledStatement
from cratepy.protocols.postgres.batches import encode_batch, inline_rows
from cratepy.protocols.postgres.encoder import notice_response
from cratepy.protocols.postgres.rows import RowEncoder
from cratepy.server.net.slices import admit_rows, count_result_bytes, is_quick, rows_per_slice
from cratepy.server.net.sockets import ClientSocket
from cratepy.server.postgres.portals import Portal
from cratepy.statements.session.session import Session
from cratepy.statements.session.session_settings import SessionSettings

#: The interval between the progress notices of a COPY.
COPY_NOTICE_S: Final = 2.0

_ROWS_PER_CHUNK = 512


async def send_all(client: ClientSocket, result: Result, encoder: RowEncoder) -> int:
    """Send all rows of a result and return their number."""
    if result.rows is not None:
        rows = result.rows
        result_bytes = await admit_rows(client, rows)
        if len(rows) <= _ROWS_PER_CHUNK:
            client.write(encoder.encode(rows))
            return len(rows)
        for start in range(0, len(rows), _ROWS_PER_CHUNK):
            client.write(encoder.encode(rows[start : start + _ROWS_PER_CHUNK]))
            await _flush_if_full(client, result_bytes)
            await trio.lowlevel.checkpoint()
        return len(rows)
    count = 0
    while (batch := await result.receive()) is not None:
        count += batch.num_rows
        await _send_batch(client, batch, encoder)
    return count


async def _send_batch(client: ClientSocket, batch: pa.RecordBatch, encoder: RowEncoder) -> None:
    """Write a batch as DataRow messages, encoding a large one in slices on a worker thread."""
    result_bytes = count_result_bytes(batch)
    await client.admit_reply(result_bytes)
    if is_quick(batch, inline_rows(encoder)):
        client.write(encode_batch(encoder, batch))
        await _flush_if_full(client, result_bytes)
        return
    step = rows_per_slice(batch, limits.ENCODE_SLICE_BYTES)
    for start in range(0, batch.num_rows, step):
        client.write(await trio.to_thread.run_sync(encode_batch, encoder, batch.slice(start, step)))
        await _flush_if_full(client, result_bytes)


async def _flush_if_full(client: ClientSocket, result_bytes: int = 0) -> None:
    if client.pending_bytes >= limits.RESULT_CHUNK_BYTES:
        await client.flush(result_bytes=result_bytes)


async def send_portal_rows(
    client: ClientSocket, portal: Portal, encoder: RowEncoder | None, row_limit: int
) -> tuple[int, bool]:
    """Send at most ``row_limit`` rows of a portal, or skip them if ``encoder`` is None. Return the row count and
    whether more may follow.

    Like PostgreSQL, this suspends the portal as soon as the limit is reached, even if no row is left. Raises
    TooManyRequests before the first row if the session may not keep the others.
    """
    result = portal.result
    assert result is not None
    assert row_limit > 0
    if client.may_refuse_reply:
        portal.memory.grow(result.estimate_bytes())
    if result.rows is not None and not portal.rows:
        await admit_rows(client, result.rows)
        portal.rows = deque(result.rows)
        result.rows = []
    count = 0
    while count < row_limit:
        if portal.rows:
            taken: list[tuple[Any, ...]] = []
            while portal.rows and count < row_limit:
                taken.append(portal.rows.popleft())
                count += 1
            if encoder is not None:
                client.write(encoder.encode(taken))
        elif portal.batch is not None:
            batch = portal.batch
            part = batch.slice(0, row_limit - count)
            portal.batch = batch.slice(part.num_rows) if part.num_rows < batch.num_rows else None
            count += part.num_rows
            if encoder is not None:
                await _send_batch(client, part, encoder)
        elif result.rows is not None:
            return count, False
        else:
            portal.batch = await result.receive()
            if portal.batch is None:
                return count, False
        await _flush_if_full(client)
    if portal.batch is not None:  # The rest of a batch keeps all of it.
        portal.memory.hold(max(portal.memory.size_bytes, result.estimate_bytes() + batch_bytes(portal.batch)))
    return count, True


def write_notices(client: ClientSocket, result: Result, settings: SessionSettings) -> None:
    """Write a result's notices and warnings."""
    if messages := encode_notices((*map(WarningText, result.warnings), *result.notices), settings):
        client.write(messages)


def encode_notices(notices: Iterable[str], settings: SessionSettings) -> bytes:
    """Return the messages for notices and warnings, except those that ``client_min_messages`` suppresses."""
    try:
        level = (settings.show("client_min_messages") or "notice").lower()
    except CrateError:
        level = "notice"
    if level in ("error", "fatal", "panic"):
        return b""
    messages = []
    for notice in notices:
        if isinstance(notice, WarningText):
            messages.append(notice_response(notice, severity="WARNING", sqlstate="01000", encoding=settings.encoding))
        elif level != "warning":
            messages.append(notice_response(notice, severity="NOTICE", sqlstate="00000", encoding=settings.encoding))
    return b"".join(messages)


async def copy_with_notices(
    client: ClientSocket, session: Session, compiled: CompiledStatement, parameters: Sequence[Any]
) -> Result:
    """Run a COPY FROM, and periodically send the client a notice with this node's progress. Return its result."""
    is_done = trio.Event()

    async def tell() -> None:
        while not is_done.is_set():
            with trio.move_on_after(COPY_NOTICE_S):
                await is_done.wait()
            if progress := session.services.execution.progress(session.running_job_id or ""):
                share = f", {progress.bytes_done / progress.bytes_total:.0%}" if progress.bytes_total else ""
                write_notices(client, Result(notices=(f"COPY: {progress.rows} rows{share}",)), session.settings)
                await client.flush()

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tell)
            try:
                result = await session.execute(compiled, parameters)
            finally:
                is_done.set()
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return result
