"""Looks up seed addresses in DNS SRV records, over UDP, or over TCP if the response is too long.

The query is a name such as ``_crate._srv.example.com``. This is a separate module so that dnspython is imported only
when it is used.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import dns.asyncresolver
import dns.exception
import dns.inet

from cratepy.cluster.discovery.addresses import SeedError, parse_address
from cratepy.cluster.transport.network import Address

_DNS_PORT = 53


async def resolve_srv(query: str, resolver_address: str) -> Sequence[Address]:
    """Return the targets of the SRV records, ordered by priority and then weight. Raise SeedError on failure.

    An empty ``resolver_address`` selects the system resolver.
    """
    if not query:
        raise SeedError("[discovery.srv.query] is not set")
    try:
        resolver = dns.asyncresolver.Resolver(configure=not resolver_address)
        if resolver_address:
            host, port = _parse_resolver_address(resolver_address)
            resolver.nameservers, resolver.port = [host], port
        answer = await resolver.resolve(query, "SRV", search=False)
    except (dns.exception.DNSException, ValueError, OSError) as error:
        raise SeedError(f"SRV {query}: {error}") from error
    records: list[Any] = sorted(answer, key=lambda r: (r.priority, -r.weight, str(r.target), r.port))
    # The root as a target means that there is no such service (RFC 2782).
    named = [record for record in records if len(record.target.labels) > 1 and record.port]
    if not named:
        raise SeedError(f"SRV {query}: no record names a host and a port")
    return [(record.target.to_text(omit_final_dot=True), record.port) for record in named]


def _parse_resolver_address(text: str) -> Address:
    """Parse a resolver's ``ip`` or ``ip:port``, defaulting to the DNS port. Raise ValueError if it is malformed."""
    has_port = text.rpartition("]")[2].startswith(":") if text.startswith("[") else text.count(":") == 1
    host, port = parse_address(text)
    if not dns.inet.is_address(host):
        raise ValueError(f"[discovery.srv.resolver] must be an IP address, got {text!r}")
    return host, port if has_port else _DNS_PORT
