"""Decides which hosts a node may connect to on behalf of SQL: files, buckets, repositories, databases and token
issuers.

The reachable addresses depend on who supplied the host name:

  ====================================== ======== ================ ========== ==========
  named by                               public   private network  loopback   link-local
  ====================================== ======== ================ ========== ==========
  a user, a file's URI, or a redirect    yes      no               no         no
  an administrator (privilege AL)        yes      yes              no         no
  the superuser                          yes      yes              yes        no
  ====================================== ======== ================ ========== ==========

Loopback is restricted because servers trust clients on their own machine, and link-local because clouds serve the
machine's credentials there. ``files.allowed_networks`` allows further networks for all HTTP connections, and
``fdw.allow_local`` allows the node's own machine for databases. Callers must connect to the returned IP addresses, not
the host name: a second DNS lookup could return others (DNS rebinding).
"""

from __future__ import annotations

import socket
from dataclasses import field
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from pathlib import Path
from typing import Final, Literal

from cratepy.errors import MissingPrivilege, RemoteFailed
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.cluster.repositories import Authority
from cratepy.support.records import dataclass

#: A NAT64 gateway forwards these to the IPv4 address in their last four bytes (RFC 6052).
_NAT64: Final = ip_network("64:ff9b::/96")


@dataclass(frozen=True, slots=True, kw_only=True)
class ExternalAccessPolicy:
    """The policy for outgoing connections, plus the scratch directory and uploads that statements use to read external
    data.
    """

    allowed_networks: tuple[str, ...] = ()
    allows_local_databases: bool = False
    #: The directory for files that must be downloaded whole. None means the system's temporary directory.
    scratch_path: Path | None = None
    #: The bodies of the uploads that are being loaded, keyed by their ``upload://`` URIs.
    uploads: dict[str, bytes] = field(default_factory=dict)

    def resolve(self, host: str, *, protocol: Literal["http", "postgres"], named_by: Authority) -> list[str]:
        """Resolve a host name and return its IP addresses, provided that the policy allows all of them.

        This blocks. Raises MissingPrivilege for a forbidden address and RemoteFailed if the lookup fails.
        """
        addresses = _look_up(host)
        for address in addresses:
            if _may_reach(address, named_by):
                continue
            if protocol == "http" and not any(address in ip_network(network) for network in self.allowed_networks):
                raise MissingPrivilege(f"{host} is in the node's own network; files.allowed_networks does not name it")
            if protocol == "postgres" and not self.allows_local_databases:
                raise MissingPrivilege(
                    f"{host} is a link-local address, which needs `fdw.allow_local`"
                    if address.is_link_local
                    else "Only a super user can connect to localhost unless `fdw.allow_local` is set to true"
                )
        return list(map(str, addresses))

    def resolve_database(self, host: str, user: str) -> list[str]:
        """Return the IP addresses of a foreign server or publisher, if the policy lets this user connect to them.

        Only administrators can define such servers, so the host counts as named by at least an administrator.
        """
        return self.resolve(host, protocol="postgres", named_by="superuser" if user == SUPERUSER else "administrator")


def _may_reach(address: IPv4Address | IPv6Address, named_by: Authority) -> bool:
    """Return True if the default policy allows the address, given who named the host."""
    if address in _NAT64:
        address = IPv4Address(address.packed[-4:])
    if address.is_link_local:
        return False
    if address.is_loopback or address.is_unspecified:
        return named_by == "superuser"
    return address.is_global or named_by != "user"


def _look_up(host: str) -> list[IPv4Address | IPv6Address]:
    """Resolve a host to its IP addresses, unwrapping IPv4-mapped ones. Raise RemoteFailed if that fails."""
    try:
        found = [ip_address(entry[4][0]) for entry in socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]
    except (OSError, ValueError) as error:
        raise RemoteFailed(f"Cannot find host {host}: {error}") from error
    return [getattr(address, "ipv4_mapped", None) or address for address in found]
