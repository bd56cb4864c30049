"""Reads the network in a term like ``client:10.0.0.0/8``, and spells one of IPv4 as a regular expression.

Logs hold addresses as text, often with a port or in a list, where a cast to ``ip`` would find none of them.
"""

from __future__ import annotations

import ipaddress
from typing import Final

_OCTET_MAX: Final = 255
_ANY_OCTET: Final = "(?:25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])"


def parse_network(text: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network | None:
    """Return the network of an address with a prefix length or a mask, or None for any other text."""
    if "/" not in text or "%" in text:
        return None
    try:
        return ipaddress.ip_network(text, strict=False)
    except ValueError:
        return None


def spell_as_regex(network: ipaddress.IPv4Network) -> str:
    """Return an expression that finds an address of the network within a text, such as ``10.1.2.3:443``."""
    octets = []
    for low, high in zip(network.network_address.packed, network.broadcast_address.packed, strict=True):
        if high - low == _OCTET_MAX:
            octets.append(_ANY_OCTET)
        else:
            octets.append(f"(?:{'|'.join(map(str, range(low, high + 1)))})")
    address = r"\.".join(octets)
    # A further number after a dot or a slash makes the text a version or another network.
    return rf"(?:\A|[^0-9A-Za-z.]){address}(?:\Z|[^0-9A-Za-z./]|[./](?:\Z|[^0-9]))"
