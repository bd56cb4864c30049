"""Connects a subscription to its publisher. Uses asyncpg, on an asyncio event loop in a separate thread."""

from __future__ import annotations

import base64
from collections.abc import Callable
from typing import Any, Final

import asyncpg
import msgspec

from cratepy.errors import MissingPrivilege, PublisherUnreachable, RemoteFailed, SubscriptionRefused
from cratepy.model.cluster.publications import PublishedTables, PublisherAddress
from cratepy.outbound.database_client import DatabaseAddress, connect, limit_silence
from cratepy.runtime.loop_thread import LoopThread
from cratepy.shards.mirroring.change_requests import ReadChanges, ShardChanges
from cratepy.shards.mirroring.publisher import ListTables
from cratepy.support.decoders import make_msgpack_decoder

#: The time for connecting to a publisher, and for which it may be silent during a request.
PUBLISHER_CONNECT_S: Final = 10.0
PUBLISHER_REQUEST_S: Final = 60.0

_decode_tables: Final = make_msgpack_decoder(PublishedTables | None).decode
_decode_changes: Final = make_msgpack_decoder(ShardChanges).decode


class PublisherClient:
    """A pool of connections to one publisher, which grows to the number of concurrent requests.

    Requests raise PublisherUnreachable or SubscriptionRefused.
    """

    def __init__(self, address: PublisherAddress, loop: LoopThread, resolve: Callable[[str], list[str]]) -> None:
        self._resolve = resolve
        self._address = address
        self._loop = loop
        # Only the asyncio loop's thread may access these.
        self._idle: list[Any] = []
        self._first_host = 0
        self._is_closed = False

    async def list_tables(self, request: ListTables) -> PublishedTables | None:
        """Fetch the published tables, or return None if the request's known version is still current."""
        return await self._request(request, _decode_tables)

    async def read_changes(self, request: ReadChanges) -> ShardChanges:
        """Fetch a page of one shard's changes from the publisher."""
        return await self._request(request, _decode_changes)

    def close(self) -> None:
        """Close the idle connections to the publisher. One that is in use is closed when its request ends."""

        def close() -> None:
            self._is_closed = True
            while self._idle:
                self._idle.pop().terminate()

        self._loop.call(close)

    async def _request[T](self, request: ListTables | ReadChanges, decode: Callable[[bytes], T]) -> T:
        """Send a request and decode the reply.

        Raises SubscriptionRefused if the publisher answers with an error, and PublisherUnreachable for other failures.
        MissingPrivilege is passed on unchanged.
        """

        async def ask() -> T:
            return decode(base64.b64decode(await self._read(msgspec.json.encode(request).decode())))

        try:
            return await self._loop.run(ask())
        except MissingPrivilege:
            raise
        except Exception as error:  # The remote server may send anything.
            if isinstance(error, asyncpg.PostgresError) and not isinstance(error, asyncpg.PostgresConnectionError):
                raise SubscriptionRefused(f"{self._address} answers: {error}") from error
            raise PublisherUnreachable(
                f"{self._address} cannot be reached: {str(error) or type(error).__name__}. The port has to be the "
                "publisher's psql.port"
            ) from error

    async def _read(self, request: str) -> str:
        """Run ``READ PUBLICATION`` on a pooled connection and return the reply. A failed connection is discarded."""
        connection = self._idle.pop() if self._idle else await self._connect()
        is_usable = False
        try:
            # Avoid asyncpg's own timeout, which waits for the server to confirm the cancellation.
            async with limit_silence(connection, PUBLISHER_REQUEST_S):
                answer: str = await connection.fetchval("READ PUBLICATION $1", request)
            is_usable = not self._is_closed
            return answer
        finally:
            if is_usable:
                self._idle.append(connection)
            else:
                connection.terminate()
                self._first_host += 1  # Try another host next: this one may be cut off from its cluster.

    async def _connect(self) -> Any:
        """Connect to the first of the publisher's hosts that accepts the connection."""
        address, first = self._address, self._first_host
        for attempt in range(len(address.hosts)):
            host, port = address.hosts[(first + attempt) % len(address.hosts)]
            try:
                place = DatabaseAddress(
                    host=host,
                    port=port,
                    database="doc",
                    user=address.user,
                    password=address.password,
                    sslmode=address.sslmode,
                )
                return await connect(place, self._resolve, timeout_s=PUBLISHER_CONNECT_S, cached_statements=1)
            except OSError, RemoteFailed, asyncpg.PostgresError:
                if attempt + 1 == len(address.hosts):
                    raise
        raise AssertionError("the last attempt returns or raises")
