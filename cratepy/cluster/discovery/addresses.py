"""Parses the seed addresses that the settings, a hosts file, DNS or EC2 provide."""

from __future__ import annotations

import re
from typing import Final

from cratepy.cluster.transport.network import Address

DEFAULT_PORT: Final = 4300

#: A host that is safe to log and to resolve: no whitespace, no control characters and no URL.
_HOST: Final = re.compile(r"[^\s\x00-\x20\x7f/]{1,255}")


def parse_address(text: str) -> Address:
    """Parse ``host``, ``host:port``, ``[v6]`` or ``[v6]:port`` into a host and port.

    The port defaults to ``DEFAULT_PORT``. Raise ValueError if the text is malformed.
    """
    text = text.strip()
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        if not bracket or (rest and not rest.startswith(":")):
            raise ValueError(f"not an address: {text!r}")
        port_text = rest[1:]
    elif text.count(":") > 1:
        host, port_text = text, ""  # an IPv6 address without brackets has no port
    else:
        host, _, port_text = text.partition(":")
    port = int(port_text) if port_text else DEFAULT_PORT
    if not is_address(host, port):
        raise ValueError(f"not an address: {text!r}")
    return host, port


def is_address(host: object, port: object) -> bool:
    """Return True if the untrusted values are a well-formed host and port."""
    return isinstance(host, str) and isinstance(port, int) and bool(_HOST.fullmatch(host)) and 0 < port < 65_536


class SeedError(Exception):
    """Raised when a seed provider cannot supply addresses. The message gives the reason."""
