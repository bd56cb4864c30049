"""Accepts connections on a listening socket and survives errors from ``accept``. Client ports and the transport share
it.

Linux reports an error of the *new* connection as an error of ``accept`` (accept(2), "Error handling", says to treat it
like EAGAIN). A firewall rejection is EPERM, and a process without free file descriptors gets EMFILE while its clients
stay in the backlog. None of these is a reason to stop listening, and the set of errors depends on the kernel, so every
error is retried after a short back-off.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import socket
from typing import Final

import trio

_log = logging.getLogger(__name__)

#: The first and the longest delay between retries of a failing ``accept``. The very first retry is immediate.
ACCEPT_RETRY_FIRST_S: Final = 0.001
ACCEPT_RETRY_MAX_S: Final = 0.5
#: The interval at which a repeated ``accept`` error is logged.
ACCEPT_ERROR_TOLD_S: Final = 60.0


class Acceptor:
    """Accepts connections on one listening socket. The caller remains responsible for closing that socket."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener = listener
        self._pause_s = 0.0
        #: The time at which each errno was last logged.
        self._logged_at: dict[int | None, float] = {}

    async def accept(self) -> socket.socket:
        """Wait for the next connection and return it as a non-blocking socket. Errors are logged and retried."""
        while True:
            try:
                connection, _ = self._listener.accept()
            except BlockingIOError:
                await trio.lowlevel.wait_readable(self._listener)
            except OSError as error:
                self._log_error(error)
                await trio.sleep(self._pause_s)
                self._pause_s = min(max(self._pause_s * 2, ACCEPT_RETRY_FIRST_S), ACCEPT_RETRY_MAX_S)
                # Without a free file descriptor, accept fails even if no client is waiting.
                await trio.lowlevel.wait_readable(self._listener)
            else:
                self._pause_s = 0.0
                connection.setblocking(False)
                return connection

    def accept_ready(self, count_max: int) -> list[socket.socket]:
        """Return the connections that need no waiting. An error that lasts is left for :meth:`accept` to log."""
        connections: list[socket.socket] = []
        with contextlib.suppress(OSError):
            while len(connections) < count_max:
                connections.append(self._listener.accept()[0])
                connections[-1].setblocking(False)
        return connections

    def _log_error(self, error: OSError) -> None:
        """Log an accept error, rate-limited per errno."""
        now = trio.current_time()
        logged_at = self._logged_at.get(error.errno)
        if logged_at is None or now - logged_at >= ACCEPT_ERROR_TOLD_S:
            self._logged_at[error.errno] = now
            name = errno.errorcode.get(error.errno or 0, "no errno")
            port = self._listener.getsockname()[1]
            _log.warning(
                "could not accept a connection on port %s: %s (%s); still listening", port, error.strerror, name
            )
