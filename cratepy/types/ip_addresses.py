"""Normalizes and orders values of the type ``ip``.

Each address has exactly one canonical string. Casts and the wire protocol both use this module, so that they accept the
same spellings.
"""

from __future__ import annotations

import socket
from ipaddress import IPv6Address, ip_address
from typing import Final

#: The hexadecimal prefix of an IPv4-mapped IPv6 address.
_IPV4_MAPPED_PREFIX: Final = "00000000000000000000ffff"


def normalize_address(text: str) -> str:
    """Return the canonical string of an IP address; an IPv4-mapped IPv6 address becomes IPv4. Raises ValueError."""
    address = ip_address(text)
    if isinstance(address, IPv6Address):
        if address.scope_id is not None:
            raise ValueError(text)
        if address.ipv4_mapped is not None:
            return str(address.ipv4_mapped)
    return str(address)


def address_sort_key(address: str) -> str:
    """Return a sort key for a canonical IP address: 32 hexadecimal digits that sort in address order."""
    if ":" in address:
        return socket.inet_pton(socket.AF_INET6, address).hex()
    return _IPV4_MAPPED_PREFIX + socket.inet_pton(socket.AF_INET, address).hex()
