"""Replaces a seed's host name by its addresses if it has several, as the name of a headless Kubernetes Service does.

A connection to such a name reaches only the first address that accepts it, which may be the node's own. Other names
are left to the connection, which resolves them anew at each attempt and reports their errors.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Collection, Sequence
from ipaddress import ip_address

import trio

from cratepy import limits
from cratepy.cluster.transport.network import Address


class SeedNames:
    """The latest addresses of the seeds' names that stand for several hosts."""

    def __init__(self, resolve: Callable[[str], Awaitable[Sequence[str]]]) -> None:
        self._resolve = resolve
        self._hosts: dict[str, Sequence[str]] = {}

    def expand(self, seeds: Collection[Address]) -> set[Address]:
        """Return the seeds with such names replaced, as far as their addresses are known."""
        return {(host, port) for name, port in seeds for host in self._hosts.get(name, (name,))}

    async def refresh(self, seeds: Collection[Address]) -> None:
        """Look up all names of the seeds. A name that does not resolve in time is left as it is."""
        found: dict[str, Sequence[str]] = {}

        async def look_up(name: str) -> None:
            with contextlib.suppress(OSError):
                hosts = sorted(set(await self._resolve(name)))
                # One IPv4 and one IPv6 address are usually those of one host.
                if len(hosts) > len({":" in host for host in hosts}):
                    found[name] = hosts[: limits.DISCOVERY_PEERS_MAX]

        if names := sorted({host for host, _ in seeds if not _is_ip_address(host)}):
            with trio.move_on_after(limits.SEED_PROVIDER_TIMEOUT_S):
                async with trio.open_nursery() as nursery:
                    for name in names:
                        nursery.start_soon(look_up, name)
        self._hosts = found


def _is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
