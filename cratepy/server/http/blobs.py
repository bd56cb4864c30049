"""Serves PUT, GET, HEAD and DELETE on ``/_blobs/<table>/<sha1>``, with CrateDB's status codes.

A blob is stored as a head row and chunk rows. The head has an empty ``part``, and its ``content`` is an upload id. Each
chunk row ``<upload>/<offset>`` holds bytes in base64. The head is written last and deleted first, so concurrent
requests see either the whole blob or none of it.
"""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Awaitable, Callable
from typing import Any, Final

import trio

from cratepy.errors import CrateError, ResourceUnknown
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.results import Result
from cratepy.limits import KIB
from cratepy.model.catalog.names import BLOB_SCHEMA, quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.protocols.http import replies
from cratepy.protocols.http.requests import Request
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.statements.session.session import Session, SessionServices

#: A blob is stored in rows of this size. It is part of the format on disk.
BLOB_PART_BYTES: Final = 256 * KIB

BLOB_PATH: Final = re.compile(r"/_blobs/([^/]+)/([0-9a-f]{40})")
_RANGE: Final = re.compile(r"bytes=(\d{1,18})-(\d{0,18})")
#: A blob never changes, so it may be cached. The sandbox keeps a browser from treating it as a page of this site.
_HEADERS: Final = (
    "accept-ranges: bytes\r\nexpires: Thu, 31 Dec 2037 23:59:59 GMT\r\ncache-control: max-age=315360000\r\n"
    "content-security-policy: sandbox\r\n"
)

#: Waits until there is memory for a reply of so many bytes. Raises TooManyRequests.
Reserve = Callable[[int], Awaitable[None]]


async def handle_blob_request(
    services: SessionServices,
    user: str,
    request: Request,
    extra: str,
    *,
    reserve: Reserve,
    audit: Callable[[CrateError], None],
) -> list[bytes]:
    """Handle a blob request as ``user`` and return the pieces of the complete HTTP response.

    ``extra`` holds additional header lines, and ``audit`` is given an error that becomes the response.
    """
    table, digest = request.path.split("/")[2:]
    catalog = CatalogView(services.cluster.state, (), user)
    session = Session(services, user=user, aborts_transactions=False, protocol="blob")
    status, body, is_read = 405, b"", request.method in ("GET", "HEAD")
    try:
        found = catalog.relation((BLOB_SCHEMA, table), permission="DQL" if is_read else "DML")
        assert isinstance(found, TableDefinition)
        blob = _Blob(session, found, digest)
        if is_read:
            return await blob.get(request, extra, reserve)
        if request.method in ("PUT", "DELETE"):
            status = await (blob.put(request.body) if request.method == "PUT" else blob.delete())
            await services.execution.freshness.refresh_after_write(found.uuid)
    except CrateError as error:
        audit(error)
        status, body = error.http_status, error.message.encode()
    finally:
        session.finish()
        await session.aclose()
    return [replies.reply(status, body, content_type="text/plain", extra=extra, is_head=request.method == "HEAD")]


class _Blob:
    """The operations on one blob, implemented as SQL statements on its table."""

    def __init__(self, session: Session, table: TableDefinition, digest: str) -> None:
        self._session, self._digest = session, digest
        self._table = quoted_name(BLOB_SCHEMA, table.name.name)

    async def put(self, data: bytes) -> int:
        """Store the blob and return the HTTP status: 201, 409 if it exists, or 400 if the digest does not match."""
        if (await trio.to_thread.run_sync(hashlib.sha1, data)).hexdigest() != self._digest:
            return 400
        if await self._read_row(""):
            return 409
        upload = self._session.services.clock.new_id()
        insert = f"INSERT INTO {self._table} VALUES ($1, now(), $2, $3, $4) ON CONFLICT DO NOTHING"
        for start in range(0, len(data), BLOB_PART_BYTES):
            content = base64.b64encode(data[start : start + BLOB_PART_BYTES]).decode()
            await self._run(insert, f"{upload}/{start}", len(data), content)
        if (await self._run(insert, "", len(data), upload)).rowcount:
            return 201
        await self._delete_chunks(len(data), upload)
        return 409

    async def get(self, request: Request, extra: str, reserve: Reserve) -> list[bytes]:
        """Return the pieces of the reply to a GET or HEAD of the blob or a byte range.

        Raises ResourceUnknown if it is absent, and TooManyRequests if there is no memory for it.
        """
        head = await self._read_row("")
        if head is None:
            raise ResourceUnknown("")
        size, upload = head
        status, start, end = "200 OK", 0, size
        wanted = _RANGE.fullmatch(request.headers.get("range", ""))
        if wanted:
            status, start, end = "206 Partial Content", int(wanted[1]), min(int(wanted[2] or size) + 1, size)
            if start >= end:
                return [replies.reply(416, b"", content_type=None, extra=f"{extra}content-range: bytes */{size}\r\n")]
            extra += f"content-range: bytes {start}-{end - 1}/{size}\r\n"
        await reserve(end - start)
        pieces = [f"HTTP/1.1 {status}\r\ncontent-length: {end - start}\r\n{_HEADERS}{extra}\r\n".encode()]
        for offset in range(start - start % BLOB_PART_BYTES, end if request.method == "GET" else 0, BLOB_PART_BYTES):
            part = await self._read_row(f"{upload}/{offset}")
            if part is None:
                raise ResourceUnknown("The blob was deleted while it was read")
            pieces.append(base64.b64decode(part[1])[max(start - offset, 0) : end - offset])
        return pieces

    async def delete(self) -> int:
        """Delete the blob and return the HTTP status: 204, or 404 if it does not exist."""
        heads = await collect_rows(
            await self._run(f"DELETE FROM {self._table} WHERE digest = $1 AND part = '' RETURNING size, content")
        )
        for head in heads:
            await self._delete_chunks(*head)
        return 204 if heads else 404

    async def _delete_chunks(self, size: int, upload: str) -> None:
        """Delete the rows that hold the chunks of one upload of ``size`` bytes."""
        for start in range(0, size, BLOB_PART_BYTES):
            await self._run(f"DELETE FROM {self._table} WHERE digest = $1 AND part = $2", f"{upload}/{start}")

    async def _read_row(self, part: str) -> tuple[Any, ...] | None:
        """Return (size, content) of one of the blob's rows, or None if that row does not exist.

        The empty ``part`` is the head row, whose content is the id of the upload that wrote the blob's chunks.
        """
        rows = await collect_rows(
            await self._run(f"SELECT size, content FROM {self._table} WHERE digest = $1 AND part = $2", part)
        )
        return rows[0] if rows else None

    async def _run(self, text: str, *values: Any) -> Result:
        """Execute a statement with the blob's digest as ``$1`` and ``values`` as the further parameters."""
        await trio.lowlevel.checkpoint()
        return await self._session.execute(await self._session.compile(text), (self._digest, *values))
