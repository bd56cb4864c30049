"""The one policy for connections that SQL makes a node open: files, buckets, repositories, databases and issuers.

Which addresses a connection may reach depends on who named its host:

====================================== ======== ================ ========== ==========
named by                               public   private network  loopback   link-local
====================================== ======== ================ ========== ==========
a user, a file's URI, or a redirect    yes      no               no         no
an administrator (privilege AL)        yes      yes              no         no
the superuser                          yes      yes              yes        no
====================================== ======== ================ ========== ==========

Servers trust clients on their own machine, and clouds hand out the machine's credentials at a link-local address.
``files.allowed_networks`` opens networks for everything that speaks HTTP; ``fdw.allow_local`` opens the node's machine
for databases. Callers connect to the returned addresses, never to the name: a second DNS lookup could return others.
"""

from __future__ import annotations

import socket
from dataclasses import field
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from pathlib import Path
from typing import Final, Literal

from cratepy.errors import MissingPrivilege, RemoteFailed
from cratepy.model.names import SUPERUSER
from cratepy.model.repositories import Authority
from cratepy.records import dataclass

#: A NAT64 gateway forwards these to the IPv4 address in their last four bytes (RFC 6052).
_NAT64: Final = ip_network("64:ff9b::/96")


@dataclass(frozen=True, slots=True, kw_only=True)
class Outside:
    """The settings of the policy, and what else statements may read from outside the cluster."""

    allowed_networks: tuple[str, ...] = ()
    allows_local_databases: bool = False
    #: For files that are needed whole; None is the system's directory.
    scratch_path: Path | None = None
    #: The bodies of the uploads that are being loaded, by their ``upload://`` addresses.
    uploads: dict[str, bytes] = field(default_factory=dict)

    def resolve(self, host: str, *, protocol: Literal["http", "postgres"], named_by: Authority) -> list[str]:
        """Return the host's addresses if all of them may be reached. Blocks. Raises MissingPrivilege, RemoteFailed."""
        addresses = _look_up(host)
        for address in addresses:
            if _may_reach(address, named_by):
                continue
            if protocol == "http" and not any(address in ip_network(one) for one in self.allowed_networks):
                raise MissingPrivilege(f"{host} is in the node's own network; files.allowed_networks does not name it")
            if protocol == "postgres" and not self.allows_local_databases:
                raise MissingPrivilege(
                    f"{host} is a link-local address, which needs `fdw.allow_local`"
                    if address.is_link_local
                    else "Only a super user can connect to localhost unless `fdw.allow_local` is set to true"
                )
        return list(map(str, addresses))

    def resolve_database(self, host: str, user: str) -> list[str]:
        """Resolve a foreign server or a publisher, both of which only administrators can define, for this user."""
        return self.resolve(host, protocol="postgres", named_by="superuser" if user == SUPERUSER else "administrator")


def _may_reach(address: IPv4Address | IPv6Address, named_by: Authority) -> bool:
    if address in _NAT64:
        address = IPv4Address(address.packed[-4:])
    if address.is_link_local:
        return False
    if address.is_loopback or address.is_unspecified:
        return named_by == "superuser"
    return address.is_global or named_by != "user"


def _look_up(host: str) -> list[IPv4Address | IPv6Address]:
    try:
        found = [ip_address(entry[4][0]) for entry in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
    except (OSError, ValueError) as error:
        raise RemoteFailed(f"Cannot find host {host}: {error}") from error
    return [getattr(address, "ipv4_mapped", None) or address for address in found]
