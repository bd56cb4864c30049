"""What statements may reach outside the cluster: settings ``files.allowed_networks`` and ``fdw.allow_local``, and what clients upload."""

from __future__ import annotations

import socket
from dataclasses import field
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from pathlib import Path

from cratepy.errors import MissingPrivilege, RemoteFailed
from cratepy.model.names import SUPERUSER
from cratepy.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Outside:
    """Who connects uses the addresses that were checked here, not the name: that may mean others a moment later."""

    allowed_networks: tuple[str, ...] = ()
    allows_local_databases: bool = False
    #: For files that are needed whole; None is the system's directory.
    scratch_path: Path | None = None
    #: The bodies of the uploads that are being loaded, by their ``upload://`` addresses.
    uploads: dict[str, bytes] = field(default_factory=dict)

    def file_server(self, host: str) -> list[str]:
        """The addresses of a public host, or of one that is allowed. Asks DNS: for a thread."""
        addresses = _resolved(host)
        for address in addresses:
            if not address.is_global and not any(address in ip_network(allowed) for allowed in self.allowed_networks):
                raise MissingPrivilege(f"{host} is in the node's own network; files.allowed_networks does not name it")
        return list(map(str, addresses))

    def database_server(self, host: str, user: str) -> list[str]:
        """As in CrateDB the node's own machine is the superuser's: servers trust who comes from there."""
        addresses = _resolved(host)
        is_local = any(one.is_loopback or one.is_link_local or one.is_unspecified for one in addresses)
        if is_local and user != SUPERUSER and not self.allows_local_databases:
            raise MissingPrivilege("Only a super user can connect to localhost unless `fdw.allow_local` is set to true")
        return list(map(str, addresses))


def _resolved(host: str) -> list[IPv4Address | IPv6Address]:
    try:
        found = [ip_address(entry[4][0]) for entry in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
    except (OSError, ValueError) as error:
        raise RemoteFailed(f"Cannot find host {host}: {error}") from error
    return [getattr(address, "ipv4_mapped", None) or address for address in found]
