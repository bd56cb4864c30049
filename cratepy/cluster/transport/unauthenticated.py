"""Limits the number of connections that have not yet authenticated. Client ports and the transport share it.

When there are too many, the oldest is closed, since a real client would have authenticated by then. Refusing the newest
instead would let a few silent connections lock all clients out.
"""

from __future__ import annotations

from collections.abc import Callable

import trio


class UnauthenticatedConnections:
    """The unauthenticated connections of one port, oldest first."""

    def __init__(self) -> None:
        self._scopes: dict[int, trio.CancelScope] = {}

    def __len__(self) -> int:
        return len(self._scopes)

    def add(self, scope: trio.CancelScope, *, at_most: int) -> Callable[[], None]:
        """Track a new connection by the cancel scope that closes it, and cancel the oldest if there are more than
        ``at_most``.

        Call the returned function when the connection has authenticated or closed.
        """
        key = id(scope)
        self._scopes[key] = scope
        if len(self._scopes) > at_most:
            oldest = next(iter(self._scopes))
            self._scopes.pop(oldest).cancel()

        def forget() -> None:
            self._scopes.pop(key, None)

        return forget
