"""Tells systemd that the server is ready and alive, as sd_notify(3) and sd_watchdog_enabled(3) describe.

Only the main process of the service does so: a single node from its event loop, or else the supervisor.
"""

from __future__ import annotations

import logging
import math
import re
import socket
from collections.abc import MutableMapping
from typing import Final

log = logging.getLogger("cratepy.node")
#: The manual recommends two keep-alive messages per timeout. With four, one may be lost and the next may be late.
_MESSAGES_PER_TIMEOUT: Final = 4


class ServiceManager:
    """The socket on which systemd receives notifications. Without an ``address``, nothing is sent."""

    def __init__(self, address: str = "", *, watchdog_s: float = math.inf) -> None:
        self._address = address
        #: The longest time between two calls of :meth:`report_alive`. It is infinite without a watchdog.
        self.interval_s = watchdog_s / _MESSAGES_PER_TIMEOUT
        self._is_failing = False

    def report_ready(self) -> None:
        self._send(b"READY=1")

    def report_alive(self) -> None:
        if math.isfinite(self.interval_s):
            self._send(b"WATCHDOG=1")

    def _send(self, message: bytes) -> None:
        """Send a datagram without waiting. Only the first of consecutive failures is logged."""
        if not self._address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.setblocking(False)
                sender.sendto(message, re.sub("^@", "\0", self._address))  # "@" marks an abstract address.
        except OSError as error:
            if not self._is_failing:
                log.warning("systemd cannot be notified at %s: %s", self._address, error)
            self._is_failing = True
        else:
            self._is_failing = False


def take_service_manager(environment: MutableMapping[str, str], *, pid: int) -> ServiceManager:
    """Return the service manager that the environment names, and remove its variables, which no child may inherit."""
    address, timeout_us, watched_pid = (
        environment.pop(name, "") for name in ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")
    )
    if not address.startswith(("/", "@")):
        if address:
            log.warning("NOTIFY_SOCKET is ignored, because [%s] is not the address of a Unix socket", address)
        return ServiceManager()
    is_watched = watched_pid in ("", str(pid)) and re.fullmatch(r"[1-9][0-9]{0,19}", timeout_us)
    return ServiceManager(address, watchdog_s=int(timeout_us) / 1e6 if is_watched else math.inf)
