"""Serves the console's static files.

They contain no data and need no login, because the page fetches everything from ``/_sql`` as its user.
"""

from __future__ import annotations

import gzip
from pathlib import Path
from typing import Final

from cratepy.protocols.http import replies
from cratepy.protocols.http.requests import Request

_FILES: Final = {
    "/": ("index.html", "text/html"),
    "/_console/console.js": ("console.js", "text/javascript"),
    "/_console/console.css": ("console.css", "text/css"),
}
_HEADERS: Final = (
    "content-security-policy: default-src 'self'; style-src 'self' 'unsafe-inline'; img-src data:; "
    "frame-ancestors 'none'; base-uri 'none'; form-action 'none'\r\n"
    "x-content-type-options: nosniff\r\ncache-control: no-cache\r\nvary: accept, accept-encoding\r\n"
)


def is_for_console(request: Request) -> bool:
    """Return True if the request is for one of the console's files.

    For ``/``, the client must accept HTML and identify itself as a browser, because Java's HttpURLConnection also
    accepts HTML by default.
    """
    if request.path not in _FILES or request.method not in ("GET", "HEAD"):
        return False
    accepted, agent = request.headers.get("accept", ""), request.headers.get("user-agent", "")
    return request.path != "/" or ("text/html" in accepted and "json" not in accepted and agent.startswith("Mozilla"))


def console_reply(request: Request, extra: str) -> bytes:
    """Return the HTTP reply with a console file, gzipped if accepted. ``extra`` holds additional header lines."""
    name, kind = _FILES[request.path]
    body = (Path(__file__).parent / "static" / f"{name}.gz").read_bytes()
    if "gzip" in request.headers.get("accept-encoding", ""):
        extra += "content-encoding: gzip\r\n"
    else:
        body = gzip.decompress(body)
    return replies.reply(
        200, body, content_type=f"{kind}; charset=utf-8", extra=extra + _HEADERS, is_head=request.method == "HEAD"
    )
