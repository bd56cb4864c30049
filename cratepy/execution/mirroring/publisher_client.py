"""The connections of a subscription to its publisher."""

from __future__ import annotations

import base64
from collections.abc import Callable
from typing import Final, TypeVar

import msgspec
import trio

from cratepy import limits
from cratepy.errors import PublisherUnreachable, RemoteFailed, SubscriptionRefused
from cratepy.execution.database_client import FAILURES, DatabaseAddress, DatabaseConnection, connect
from cratepy.execution.mirroring.change_requests import ReadChanges, ShardChanges
from cratepy.execution.mirroring.publisher import ListTables
from cratepy.model.publications import PublishedTables, PublisherAddress
from cratepy.protocols.postgres.client import ServerError, decode_rows

_T = TypeVar("_T")
_decode_tables: Final = msgspec.msgpack.Decoder(PublishedTables | None).decode
_decode_changes: Final = msgspec.msgpack.Decoder(ShardChanges).decode


class PublisherClient:
    """As many connections as requests were made at once. Requests raise PublisherUnreachable and SubscriptionRefused."""

    def __init__(self, address: PublisherAddress, resolve: Callable[[str], list[str]]) -> None:
        self._resolve = resolve
        self._address = address
        self._idle: list[DatabaseConnection] = []
        self._first_host = 0
        self._is_closed = False

    async def tables(self, request: ListTables) -> PublishedTables | None:
        return await self._ask(request, _decode_tables)

    async def changes(self, request: ReadChanges) -> ShardChanges:
        return await self._ask(request, _decode_changes)

    def close(self) -> None:
        self._is_closed = True
        while self._idle:
            self._idle.pop().close()

    async def _ask(self, request: ListTables | ReadChanges, decode: Callable[[bytes], _T]) -> _T:
        def decode_answer(rows: list[bytes]) -> _T:
            return decode(base64.b64decode(decode_rows(rows, 1)[0][0] or b""))

        try:
            return await trio.to_thread.run_sync(decode_answer, await self._read(msgspec.json.encode(request).decode()))
        except (*FAILURES, RemoteFailed, msgspec.MsgspecError) as error:
            if isinstance(error, ServerError) and not error.sqlstate.startswith("08"):
                raise SubscriptionRefused(f"{self._address} answers: {error}") from error
            raise PublisherUnreachable(
                f"{self._address} cannot be reached: {str(error) or type(error).__name__}. The port has to be the "
                "publisher's psql.port"
            ) from error

    async def _read(self, request: str) -> list[bytes]:
        connection = self._idle.pop() if self._idle else await self._connect()
        is_usable = False
        try:
            with trio.fail_after(limits.PUBLISHER_REQUEST_S):
                rows = await connection.fetch("READ PUBLICATION $1", request)
            is_usable = not self._is_closed
            return rows
        finally:
            if is_usable:
                self._idle.append(connection)
            else:
                connection.close()
                self._first_host += 1  # It may be a node that is cut off from the others.

    async def _connect(self) -> DatabaseConnection:
        known, first = self._address, self._first_host
        for attempt in range(len(known.hosts)):
            host, port = known.hosts[(first + attempt) % len(known.hosts)]
            address = DatabaseAddress(
                host=host, port=port, database="doc", user=known.user, password=known.password, sslmode=known.sslmode
            )
            try:
                with trio.fail_after(limits.PUBLISHER_CONNECT_S):
                    return await connect(address, self._resolve)
            except (*FAILURES, RemoteFailed):
                if attempt + 1 == len(known.hosts):
                    raise
        raise AssertionError("the last attempt returns or raises")
