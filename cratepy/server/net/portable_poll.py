"""Watches client sockets on systems without epoll, with one task for each socket."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from cratepy.runtime import portability

#: Without epoll, a client whose next request is still unread is checked this often for having disconnected.
CLIENT_HANGUP_CHECK_S: Final = 0.2


class _Watcher:
    """Reports that a socket is readable, and not again before it has been read, as edge-triggered epoll does."""

    def __init__(self, descriptor: int, notify: Callable[[bool], None]) -> None:
        self._descriptor, self._notify = descriptor, notify
        self.was_read = trio.Event()
        self.scope = trio.CancelScope()

    async def run(self) -> None:
        """Report events until the client hangs up or the scope is cancelled."""
        with self.scope:
            while await self._wait_readable():
                self.was_read, is_hung_up = trio.Event(), portability.has_hung_up(self._descriptor)
                self._notify(is_hung_up)
                if is_hung_up:
                    return
                # Unread data keeps the socket readable, so only looking again shows a disconnect behind it.
                with trio.move_on_after(CLIENT_HANGUP_CHECK_S):
                    await self.was_read.wait()

    async def _wait_readable(self) -> bool:
        """Wait until the socket is readable. Return False if it is no longer watched, and may be closed."""
        if not self.scope.cancel_called:
            try:
                await trio.lowlevel.wait_readable(self._descriptor)
            except trio.ClosedResourceError:
                return False
        return not self.scope.cancel_called


class PortablePoll:
    """A :class:`~cratepy.server.net.sockets.ClientPoll` that needs only trio."""

    def __init__(self) -> None:
        self._watchers: dict[int, _Watcher] = {}
        self._nursery: trio.Nursery | None = None

    def add(self, descriptor: int, notify: Callable[[bool], None]) -> None:
        """Start watching a client's socket."""
        watcher = self._watchers[descriptor] = _Watcher(descriptor, notify)
        if self._nursery is not None:
            self._nursery.start_soon(watcher.run)

    def note_read(self, descriptor: int) -> None:
        """Report the socket again as soon as it is readable."""
        if (watcher := self._watchers.get(descriptor)) is not None:
            watcher.was_read.set()

    def remove(self, descriptor: int) -> None:
        """Stop watching a socket. Must be called before the socket is closed."""
        if (watcher := self._watchers.pop(descriptor, None)) is not None:
            watcher.scope.cancel()

    async def run(self) -> None:
        """Watch the sockets until cancelled."""
        async with trio.open_nursery() as self._nursery:
            try:
                for watcher in self._watchers.values():
                    self._nursery.start_soon(watcher.run)
                await trio.sleep_forever()
            finally:
                self._nursery = None
