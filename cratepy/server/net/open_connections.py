"""Tracks the open connections of a listener and closes them gracefully when the node stops.

Idle connections are closed immediately, and the others after their current request is answered. So clients of a
stopping node lose nothing, and only need to reconnect to another node.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol

import trio


class OpenConnection(Protocol):
    """A client connection that has completed its handshake."""

    @property
    def is_running(self) -> bool:
        """True while the client is waiting for a response."""


class OpenConnections:
    """The registry of a listener's open connections. Use only on the event loop."""

    def __init__(self) -> None:
        #: True once the node is stopping. A connection then closes after its current response.
        self.is_stopping = False
        self._scopes: dict[int, tuple[OpenConnection, trio.CancelScope]] = {}
        self._one_ended = trio.Event()

    @contextmanager
    def track(self, connection: OpenConnection) -> Iterator[trio.CancelScope]:
        """Register a connection for the duration of the ``with`` block.

        Yields the scope that is cancelled if the connection is idle at shutdown.
        """
        scope = trio.CancelScope()
        self._scopes[id(connection)] = connection, scope
        try:
            yield scope
        finally:
            del self._scopes[id(connection)]
            self._one_ended.set()
            self._one_ended = trio.Event()

    async def close_all(self) -> None:
        """Cancel the idle connections, and wait until all connections have closed."""
        self.is_stopping = True
        for connection, scope in list(self._scopes.values()):
            if not connection.is_running:
                scope.cancel()
        while self._scopes:
            await self._one_ended.wait()
