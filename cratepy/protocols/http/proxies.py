"""Tells from a request whether its connection may carry the requests of other clients too.

Not every proxy adds a forwarding header, but a client has to put the port to which it connects into ``Host`` (RFC 9110,
7.2). For example, nginx sends ``Host: backend`` to port 4200 if its group of servers has that name.
"""

from __future__ import annotations

import enum
import re
from typing import Final

from cratepy.protocols.http.requests import Request

_FORWARDING_HEADERS: Final = frozenset(
    {"forwarded", "via", "x-real-ip", "x-client-ip", "true-client-ip", "cf-connecting-ip"}
    | {f"x-forwarded-{name}" for name in ("for", "host", "port", "prefix", "proto", "scheme", "server", "user")}
)
_PORT: Final = re.compile(r":([0-9]{1,5})$")


class Sharing(enum.Enum):
    """Who uses a connection."""

    #: One client.
    DIRECT = enum.auto()
    #: The client has addressed another port, which may be a container's mapped port or a proxy's.
    UNCERTAIN = enum.auto()
    #: A proxy, which may send any client's request on any of its connections.
    FORWARDED = enum.auto()


def detect_sharing(request: Request, *, local_port: int | None, mode: str) -> Sharing:
    """Return who uses the connection of a request. ``mode`` is the setting ``http.sessions``."""
    if mode == "request" or not _FORWARDING_HEADERS.isdisjoint(request.headers):
        return Sharing.FORWARDED
    if request.is_http_1_0 and not request.is_kept_alive:
        return Sharing.FORWARDED  # This is nginx's default, and its client does not see the connection end.
    if mode == "connection" or local_port is None:
        return Sharing.DIRECT
    host = request.headers.get("host", "").strip()
    if (port := _PORT.search(host)) is not None:
        return Sharing.DIRECT if int(port[1]) == local_port else Sharing.UNCERTAIN
    return Sharing.DIRECT if local_port in (80, 443) else Sharing.UNCERTAIN
