"""Provides the base class of both protocol listeners, which accepts and counts clients, detects disconnects and shuts
down gracefully.

Each connection has one task that owns its socket, so no connection can block another. Subclasses implement the
protocol.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import socket
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

import trio

from cratepy import limits
from cratepy.cluster.transport.acceptor import Acceptor
from cratepy.cluster.transport.unauthenticated import UnauthenticatedConnections
from cratepy.execution.ingest_counts import IngestCounts, IngestKey
from cratepy.resources import machine
from cratepy.server.auth.host_based import is_local
from cratepy.server.net.open_connections import OpenConnections
from cratepy.server.net.sockets import ClientGone, ClientSocket, make_poll, open_client
from cratepy.statements.client_memory import ClientMemory
from cratepy.support.records import dataclass
from cratepy.telemetry.decoders.foreign_senders import recognize_stream

#: Unauthenticated client connections, per protocol. Beyond the smaller number, they must leave as many places free.
STRANGERS_MAX: Final = 3_072
STRANGERS_KEPT: Final = 512
#: The connections that are accepted in one turn, and those that may wait to be served.
ACCEPTS_PER_TURN: Final = 64
ACCEPTED_MAX: Final = 1_024
#: After ``ACCEPTED_IN_ORDER_S``, the newest connections are served first, but one in so many is the oldest.
ACCEPTED_OLDEST_EVERY: Final = 4


@dataclass(slots=True)
class ConnectionCounts:
    """The number of open connections of a protocol and their total since the start, as shown in ``sys.nodes``."""

    open: int = 0
    total: int = 0


class ClientListener(ABC):
    """The base class of the client listeners.

    ``await nursery.start(listener.serve, sockets)`` runs one until cancelled.
    """

    def __init__(self, memory: ClientMemory, *, connections_max: int) -> None:
        self._memory = memory
        self._connections_max = connections_max
        self._unauthenticated = UnauthenticatedConnections()
        #: ``auth.trust.own_user_only``: the system user is checked for all clients, for none, or if None on loopback.
        self.own_user_only: bool | None = False
        #: If these are set, they count the senders of other protocols.
        self.ingest_counts: IngestCounts | None = None
        self.counts = ConnectionCounts()
        self._poll = make_poll()
        self._open_connections = OpenConnections()
        self._accepting = trio.CancelScope()

    def _is_full_for(self, client: ClientSocket) -> bool:
        """Return True if the client exceeds the connection limit.

        Local clients get a few extra slots, so that an operator can still investigate.
        """
        kept = limits.CONNECTIONS_KEPT if is_local(client.peer_address) else 0
        return self.counts.open > self._connections_max + kept or client.uses_reserved_descriptor

    def _add_unauthenticated(self, scope: trio.CancelScope) -> Callable[[], None]:
        """Track a connection until the returned function is called, and close the oldest one if there are too many.

        Thousands of agents may connect in the same second, so they may use the room that other clients leave.
        """
        places = min(self._connections_max, machine.descriptors_max() // 2)
        free = places - (self.counts.open - len(self._unauthenticated)) - STRANGERS_KEPT
        return self._unauthenticated.add(scope, at_most=min(STRANGERS_MAX, max(STRANGERS_KEPT, free)))

    @abstractmethod
    async def _serve_client(self, client: ClientSocket) -> None:
        """Speak the protocol on one connection until it ends."""

    @abstractmethod
    def _encode_internal_error(self) -> bytes:
        """Return the last reply of a connection that a bug has ended."""

    async def serve(
        self, listeners: Sequence[socket.socket], *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Accept and serve clients until cancelled, and then close the listening sockets."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._poll.run)
                nursery.start_soon(self._accept_all, listeners, nursery)
                task_status.started()
        finally:
            for listener in listeners:
                listener.close()

    async def stop(self) -> None:
        """Stop accepting clients, and wait until the running requests are answered and all connections are closed."""
        self._accepting.cancel()
        await self._open_connections.close_all()

    async def _accept_all(self, listeners: Sequence[socket.socket], nursery: trio.Nursery) -> None:
        """Accept clients until :meth:`stop`.

        Then close the sockets, so that new clients are refused immediately and can try another node.
        """
        with self._accepting:
            async with trio.open_nursery() as accepting:
                for listener in listeners:
                    accepting.start_soon(self._accept, listener, nursery)
        for listener in listeners:
            listener.close()

    def _count_new_clients(self) -> int:
        """Return how many new connections may be served in this turn of the event loop."""
        return limits.CLIENT_EVENTS_PER_TURN

    async def _accept(self, listener: socket.socket, nursery: trio.Nursery) -> None:
        """Accept connections until cancelled, and serve each in its own task.

        A crowd is let in a few at a time, so that the requests which have begun get on. If that falls behind, the
        newest come first, because in their own order each might be served just as its client gives up. Every few
        are the oldest instead, so that a patient client does not wait for as long as the overload lasts.
        """
        acceptor, waiting = Acceptor(listener), deque[tuple[ClientSocket, float]]()
        picks = itertools.count(1)
        try:
            while True:
                accepted = [] if waiting else [await acceptor.accept()]
                accepted += acceptor.accept_ready(min(ACCEPTS_PER_TURN, ACCEPTED_MAX - len(waiting)))
                now, opened = trio.current_time(), (open_client(raw, self._poll, self._memory) for raw in accepted)
                waiting += [(client, now) for client in opened if client is not None]
                late = now - limits.ACCEPTED_IN_ORDER_S
                while len(waiting) > ACCEPTS_PER_TURN and waiting[0][1] < late and waiting[0][0].is_hung_up:
                    waiting.popleft()[0].close()
                for _ in range(min(len(waiting), self._count_new_clients())):
                    takes_newest = waiting[0][1] < late and next(picks) % ACCEPTED_OLDEST_EVERY != 0
                    client, since = waiting.pop() if takes_newest else waiting.popleft()
                    client.delay_s = now - since
                    nursery.start_soon(self._run_client, client)
                await trio.lowlevel.checkpoint()
        finally:
            for client, _since in waiting:
                client.close()

    async def _run_client(self, client: ClientSocket) -> None:
        """Count and serve one connection, and close it at the end. An unexpected error is logged and answered."""
        self.counts.open += 1
        self.counts.total += 1
        try:
            if self.own_user_only or (self.own_user_only is None and is_local(client.peer_address)):
                await client.check_system_user()
            await self._serve_client(client)
        except ClientGone:
            pass
        except Exception:  # a bug must end only its connection, not the server
            logging.getLogger(type(self).__module__).exception("connection ended unexpectedly")
            with contextlib.suppress(Exception), trio.move_on_after(limits.CONNECTION_CLOSE_TIMEOUT_S):
                client.write(self._encode_internal_error())
                await client.flush()
                await client.linger(limits.CONNECTION_CLOSE_TIMEOUT_S)
        finally:
            self.counts.open -= 1
            client.close()
            self._count_foreign_sender(client)

    def _count_foreign_sender(self, client: ClientSocket) -> None:
        """Count and log a connection that has begun with a protocol which no port serves."""
        if self.ingest_counts is not None and (protocol := recognize_stream(client.first_bytes)) is not None:
            key = IngestKey(protocol=protocol.name, outcome="refused", reason="unsupported")
            self.ingest_counts.add(key, 0, error=f"{protocol.advice} The sender is {client.peer_address}.")
