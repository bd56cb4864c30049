"""Runs a simulated node that also has the client listeners, retention and the scheduled refreshes of views.

The listeners are the product's own. They get connections that exist only in memory, and trust every user.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import trio

from cratepy.server.auth.authentication import Authenticator
from cratepy.server.http.listener import HttpServer
from cratepy.server.net.listening import ClientListener
from cratepy.server.net.sockets import ClientSocket
from cratepy.server.postgres.listener import PostgresServer
from cratepy.upkeep.retention.retention_schedule import RetentionSchedule
from cratepy.upkeep.views.schedule import RefreshSchedule
from tests.crash.disk import Image
from tests.simulation.nodes.node import IS_ALIVE, PROCESS, ConnectionLost, Process

if TYPE_CHECKING:
    from tests.simulation.nodes.world import World

_DESCRIPTOR: Final = 3


class CountedRetention(RetentionSchedule):
    """The product's retention, which also counts its rounds so that a test can wait for one."""

    begun_rounds = 0
    ended_rounds = 0

    async def _run_round(self, _nursery: trio.Nursery) -> None:
        self.begun_rounds += 1
        try:
            async with trio.open_nursery() as nursery:  # A round counts as ended once its slow tables are done too.
                await super()._run_round(nursery)
        finally:
            self.ended_rounds += 1


class ServingProcess(Process):
    """A process to which clients can connect."""

    def __init__(self, world: World, name: str, image: Image | None) -> None:
        super().__init__(world, name, image)
        services = self.statements.for_sessions
        trusting = Authenticator(roles=lambda: self.cluster.state.roles, clock=services.clock, rules=None)
        counts = self.statements.execution.ingest_counts
        self.http = HttpServer(
            services, node_name=name, ingest_counts=counts, ingest_load=self.ingest_load, authenticator=trusting
        )
        self.postgres = PostgresServer(services, authenticator=trusting)
        self.retention = CountedRetention(self.cluster, services, self.statements.views)
        self._connections: list[Connection] = []

    def _take_time(self, call: str, path: str) -> None:
        """Delay only the syncs. A switch of threads at every disk call would make histories much slower."""
        if call == "sync":
            super()._take_time(call, path)

    def _start_further_services(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        nursery.start_soon(self.retention.run)
        nursery.start_soon(self.statements.dump_holds.run)
        nursery.start_soon(RefreshSchedule(self.cluster, self.statements.views, self.statements.for_sessions).run)

    def connect(self, listener: ClientListener) -> Connection:
        """Open a connection to one of this process's listeners."""
        if not self.is_ready:
            raise ConnectionLost
        connection = Connection()
        self._connections.append(connection)
        end: Any = _ServerEnd(connection)
        self._nursery.start_soon(self._serve, listener, ClientSocket(end, end, listener._memory))
        return connection

    async def _serve(self, listener: ClientListener, client: ClientSocket) -> None:
        PROCESS.set(self.name)
        IS_ALIVE.set(lambda: self.is_alive)
        await listener._run_client(client)

    def die(self, *, is_power_cut: bool) -> Image:
        for connection in self._connections:
            connection.break_off()
        return super().die(is_power_cut=is_power_cut)


class Connection:
    """The client's end of a connection in memory."""

    def __init__(self) -> None:
        self.to_server = bytearray()
        self.to_client = bytearray()
        self.is_closed = False
        self.has_changed = trio.Event()
        #: Tells the server that there is something to read, with True if the client has hung up.
        self.notify_server: Callable[[bool], None] = lambda _is_hung_up: None

    def send(self, data: bytes) -> None:
        if self.is_closed:
            raise ConnectionLost
        self.to_server += data
        self.notify_server(False)

    async def receive(self) -> bytes:
        """Wait for data and return all of it. Raise ConnectionLost at the end of the connection."""
        while not self.to_client:
            if self.is_closed:
                raise ConnectionLost
            self.has_changed = trio.Event()
            await self.has_changed.wait()
        data, self.to_client = bytes(self.to_client), bytearray()
        return data

    def close(self) -> None:
        self.is_closed = True
        self.notify_server(True)

    def break_off(self) -> None:
        """End the connection from the server's side."""
        self.is_closed = True
        self.has_changed.set()


class _ServerEnd:
    """The socket and the poll that the server has for a connection."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def getsockname(self) -> tuple[str, int]:
        return "127.0.0.1", 80

    def getpeername(self) -> tuple[str, int]:
        return "127.0.0.1", 1

    def fileno(self) -> int:
        return _DESCRIPTOR

    def recv(self, size: int) -> bytes:
        connection = self._connection
        if not connection.to_server and not connection.is_closed:
            raise BlockingIOError
        data = bytes(connection.to_server[:size])
        del connection.to_server[:size]
        return data

    def send(self, data: bytes | memoryview) -> int:
        if self._connection.is_closed:
            raise BrokenPipeError
        self._connection.to_client += data
        self._connection.has_changed.set()
        return len(data)

    def shutdown(self, _how: int) -> None:
        self._connection.break_off()

    def close(self) -> None:
        self._connection.break_off()

    def add(self, _descriptor: int, notify: Callable[[bool], None]) -> None:
        self._connection.notify_server = notify

    def note_read(self, _descriptor: int) -> None:
        """Do nothing, because every send notifies the server."""

    def remove(self, _descriptor: int) -> None:
        self._connection.notify_server = lambda _is_hung_up: None
