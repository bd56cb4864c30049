"""Opens the ports on which a node listens for clients, on the configured address and on loopback.

The user ``crate`` is trusted only on loopback. A node with another address therefore listens there too, so that a local
administrator needs no password and can create the first user.
"""

from __future__ import annotations

import contextlib
import logging
import socket
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final

from cratepy.cluster.transport.security import is_loopback
from cratepy.errors import CrateError
from cratepy.model.settings.node_settings import NodeConfig, PortRange
from cratepy.server.net.sockets import listen_on
from cratepy.support.records import dataclass

log = logging.getLogger("cratepy.node")

#: How many times the system is asked for another port, if the one that it chose is taken on loopback.
ANY_PORT_RETRIES_MAX: Final = 20


class StartError(CrateError):
    """The node cannot start. The message says what to change."""

    label = "StartException"


@dataclass(frozen=True, slots=True)
class ClientPort:
    """The listening sockets of one port, on one or two addresses. The first has the configured address."""

    listeners: tuple[socket.socket, ...]

    @property
    def number(self) -> int:
        """Return the port number that the listeners are bound to."""
        return int(self.listeners[0].getsockname()[1])

    @property
    def local_host(self) -> str:
        """Return the address for clients on this machine, which is a loopback address if the port is open on one."""
        address: str = self.listeners[-1].getsockname()[0]
        return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(address, address)

    @property
    def is_loopback_only(self) -> bool:
        return all(is_loopback(listener.getsockname()[0]) for listener in self.listeners)


@dataclass(frozen=True, slots=True)
class ClientPorts:
    """A node's HTTP and PostgreSQL ports. ``psql`` is None if that protocol is disabled."""

    http: ClientPort
    psql: ClientPort | None

    @property
    def are_loopback_only(self) -> bool:
        return self.http.is_loopback_only and (self.psql is None or self.psql.is_loopback_only)


@contextlib.contextmanager
def open_client_ports(config: NodeConfig, *, will_share: bool = False) -> Iterator[ClientPorts]:
    """Open the client ports for the duration of the ``with`` block. Raises StartError.

    With ``will_share``, other processes may join the ports afterwards. The ports must still be free at first, so that
    two servers never share them by accident.
    """
    host = config.network_bind_host or config.network_host
    with contextlib.ExitStack() as stack:

        def listen(setting: str, host: str, ports: PortRange) -> ClientPort:
            port = _listen(setting, host, ports, is_shared=config.network_tcp_reuse_port)
            for listener in port.listeners:
                stack.enter_context(listener)
                if will_share:
                    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            return port

        http = listen("http.port", config.http_bind_host or host, config.http_port)
        yield ClientPorts(http, listen("psql.port", host, config.psql_port) if config.psql_enabled else None)


def _listen(setting: str, host: str, ports: PortRange, *, is_shared: bool) -> ClientPort:
    """Open a port. For port 0, the system chooses one that is free on ``host``, so ask again if loopback has it taken.

    Raises StartError.
    """
    port = _listen_once(setting, host, ports, is_shared=is_shared)
    for _ in range(ANY_PORT_RETRIES_MAX if ports.first == 0 else 0):
        if len(port.listeners) > 1 or _covers_loopback(port.listeners[0]):
            break
        with port.listeners[0]:  # While it is open, the system cannot choose it again.
            port = _listen_once(setting, host, ports, is_shared=is_shared)
    return port


def _covers_loopback(listener: socket.socket) -> bool:
    address = listener.getsockname()[0]
    return is_loopback(address) or ip_address(address).is_unspecified


def _listen_once(setting: str, host: str, ports: PortRange, *, is_shared: bool) -> ClientPort:
    """Listen on the first free port of the range, and also on loopback if ``host`` does not cover it.

    Raises StartError.
    """
    try:
        first = listen_on(host, range(ports.first, ports.last + 1), is_shared=is_shared)
    except OSError as error:
        wanted = str(ports.first) if ports.first == ports.last else f"{ports.first}-{ports.last}"
        raise StartError(f"cannot listen on {host}, port {wanted} ({setting}): {error.strerror or error}") from error
    address, number = first.getsockname()[:2]
    if ports.first not in (0, number):
        log.warning("port %d (%s) is taken, so this node listens on port %d", ports.first, setting, number)
    if _covers_loopback(first):
        return ClientPort((first,))
    try:
        return ClientPort((first, listen_on("127.0.0.1", [number], is_shared=is_shared)))
    except OSError as error:
        reason = error.strerror or error
        log.info("local clients can reach port %d only at %s, not at 127.0.0.1: %s", number, address, reason)
        return ClientPort((first,))
