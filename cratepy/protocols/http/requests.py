"""Parses the bytes from an HTTP client into requests, using httptools (llhttp) and no I/O.

The input may be split anywhere and may be pipelined. The parser returns each :class:`Request` in order, and a
:class:`ContinueExpected` when a client waits for ``100 Continue``. It records at most one :class:`Refusal`, which ends
the connection. Header and body sizes are checked as they arrive. Sources: RFC 9110 and RFC 9112.

Protocol upgrades (``Upgrade: h2c`` from curl and Java's client) are ignored. httptools skips the body of such a
request, so its head is parsed again without the header.

Clients repeat the head of their last request, apart from its Content-Length. Such a head is compared, not parsed.
"""

from __future__ import annotations

import base64
import io
import re
import zlib
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import parse_qsl, unquote

import httptools
import msgspec

from cratepy import limits
from cratepy.model.token_secrets import TOKEN_PREFIX
from cratepy.support.records import dataclass

#: The gzip members in one compressed body, and the bytes that are decompressed in one step.
HTTP_GZIP_MEMBERS_MAX: Final = 10_000
HTTP_INFLATE_STEP_BYTES: Final = 4 * limits.KIB

_INFLATE_AUTO: Final = 47
_INFLATE_RAW: Final = -15
#: Headers that a request must not repeat, because a proxy in front of this server might have used the other value.
_SINGLE: Final = ("host", "authorization", "x-cratepy-role", "x-cratepy-settings")
#: The requests of InfluxDB 1, whose clients may put the user and the password into the query string.
_INFLUX_1_TARGETS: Final = (b"/write?", b"/query?")
#: The targets of Prometheus' API, whose query may be longer than the rest of a head.
_LONG_QUERY_PATH: Final = re.compile(rb"(?:/schemas/[^/?]{1,4096})?/api/v1/[^?]{1,4096}\?")
_CONTENT_LENGTH: Final = re.compile(rb"\r\ncontent-length: (\d+)\r\n", re.IGNORECASE)
_DIGITS: Final = re.compile(rb"\d{1,9}")


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """A complete HTTP request. Header names are lower case, the last of repeated headers wins, and trailers are
    dropped.

    Consecutive requests whose heads differ only in Content-Length may share ``headers``, with the length of the first.
    """

    method: str
    path: str
    query: str
    headers: dict[str, str]
    body: bytes
    is_kept_alive: bool
    is_http_1_0: bool


@dataclass(frozen=True, slots=True)
class ContinueExpected:
    """An event: the client waits for ``HTTP/1.1 100 Continue`` before it sends the body."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """The HTTP status and message with which an invalid request is rejected."""

    status: int
    text: str


class BodyRefused(Exception):
    """A compressed body is corrupt (400) or too large (413). The request handler catches this."""

    def __init__(self, refusal: Refusal) -> None:
        super().__init__(refusal.text)
        self.refusal = refusal


Event = Request | ContinueExpected


class RequestParser:
    """An incremental parser for the requests of one connection."""

    def __init__(
        self, *, body_bytes_max: int = limits.HTTP_BODY_BYTES_MAX, header_bytes_max: int = limits.HTTP_HEADER_BYTES_MAX
    ) -> None:
        self.refusal: Refusal | None = None
        self._body_bytes_max = body_bytes_max
        self._header_bytes_max = header_bytes_max
        self._parser: Any = httptools.HttpRequestParser(self)
        self._events: list[Event] = []
        #: Bytes received of an incomplete head, trailer section or chunk size.
        self._pending_bytes = 0
        #: The head of an earlier request before and after the digits of its Content-Length, and that request.
        self._known_head: tuple[bytes, bytes, Request] | None = None
        #: The beginning of a request with that head, which httptools has not seen, and the size of the whole request.
        self._held = bytearray()
        self._held_request_bytes = 0
        #: The head of the current request, if it has arrived in one piece.
        self._head = b""
        self._is_between_requests = True
        self._reset()

    def _reset(self) -> None:
        """Discard what has been parsed of the current request, to prepare for the next one."""
        self._url = b""
        self._headers: dict[str, str] = {}
        self._repeated = ""
        self._is_in_head = True
        self._has_upgrade = False
        #: Unlike joined pieces, its content becomes ``bytes`` without a copy.
        self._body = io.BytesIO()
        #: The bytes of the current body that have arrived, and its Content-Length or 0.
        self.body_bytes = self.announced_bytes = 0

    def feed(self, data: bytes) -> list[Event]:
        """Parse more bytes and return the events that they complete. Check :attr:`refusal` after handling them."""
        if self.refusal is not None:
            return []
        if self._held:
            self._held += data
            if len(self._held) < self._held_request_bytes:
                return []
            data, self._held = bytes(self._held), bytearray()
        if self._is_between_requests and data:
            if (repeated := self._match_known_head(data)) is not None:
                return repeated
            self._head = data[: data.find(b"\r\n\r\n") + 4] if data.startswith(b"POST ") else b""
        self._pending_bytes = max(self._pending_bytes, 0) + len(data)
        try:
            self._parse(data)
        except httptools.HttpParserError:
            if self.refusal is None:
                self.refusal = Refusal(400, "Bad Request")
        if self.refusal is None and self._is_too_long(self._pending_bytes):
            self.refusal = Refusal(431, "Request Header Fields Too Large")
        events, self._events = self._events, []
        return events

    def _is_too_long(self, size_bytes: int) -> bool:
        """Return True if a head or other framing of this size is over the limit, without a query that may be long."""
        if size_bytes <= self._header_bytes_max:
            return False
        path = _LONG_QUERY_PATH.match(self._url) if self._is_in_head and self._parser.get_method() == b"GET" else None
        query_bytes = min(len(self._url) - path.end(), limits.HTTP_LONG_QUERY_BYTES_MAX) if path else 0
        return size_bytes - query_bytes > self._header_bytes_max

    @property
    def long_head_bytes(self) -> int:
        """The bytes that have arrived of an incomplete head, if an ordinary head may not have so many, else 0."""
        return self._pending_bytes if self._pending_bytes > self._header_bytes_max else 0

    def _match_known_head(self, data: bytes) -> list[Event] | None:
        """Return the request if the data is one small request with the known head, or no event if it begins one.

        Return None if the data has to be parsed.
        """
        if self._known_head is None:
            return None
        before, after, known = self._known_head
        digits = _DIGITS.match(data, len(before)) if data.startswith(before) else None
        if digits is None or not data.startswith(after, digits.end()):
            return None
        start, length = digits.end() + len(after), int(digits[0])
        if len(data) > start + length or length > min(self._body_bytes_max, limits.LOGIN_MESSAGE_BYTES_MAX):
            return None
        if len(data) == start + length:
            return [msgspec.structs.replace(known, body=data[start:])]
        self._held, self._held_request_bytes = bytearray(data), start + length
        return []

    def _remember_head(self, request: Request) -> None:
        """Make the head of a complete request the known one, if nothing but its Content-Length frames the body."""
        head, self._head = self._head, b""
        if not request.is_kept_alive or "expect" in request.headers or "transfer-encoding" in request.headers:
            return
        found = _CONTENT_LENGTH.search(head)
        if found is not None and head.count(b"\n") == head.count(b"\r\n"):
            self._known_head = head[: found.start(1)], head[found.end(1) :], msgspec.structs.replace(request, body=b"")

    @property
    def large_request(self) -> Request | None:
        """Return the current request without its body if that is incomplete and too large for an unauthenticated
        client, else None.
        """
        return self._build_request(b"") if self.body_bytes > limits.LOGIN_MESSAGE_BYTES_MAX else None

    @property
    def oversized_request(self) -> Request | None:
        """Return the current request without its body if it was refused for the size of that, else None."""
        return self._build_request(b"") if self.refusal is not None and self.refusal.status == 413 else None

    def discard(self) -> None:
        """Drop what has arrived of the current request. The parser must not be fed afterwards."""
        self._reset()

    def _parse(self, data: bytes) -> None:
        """Feed bytes to the parser. A request that offers a protocol upgrade is reparsed without the offer."""
        while data:
            try:
                self._parser.feed_data(data)
            except httptools.HttpParserUpgrade as offer:
                rest = data[offer.args[0] :]
                head = self._head_without_upgrade()
                self._parser = httptools.HttpRequestParser(self)
                self._parser.feed_data(head)
                data = rest
            else:
                return

    def _head_without_upgrade(self) -> bytes:
        """Rebuild the current request's head without its Upgrade header."""
        lines = [f"{name}: {value}\r\n" for name, value in self._headers.items() if name != "upgrade"]
        request_line = b"%s %s HTTP/%s\r\n" % (
            self._parser.get_method(),
            self._url,
            self._parser.get_http_version().encode(),
        )
        return request_line + "".join(lines).encode("latin-1") + b"\r\n"

    # --- callbacks of httptools; an exception in one ends the parsing -------------------------------------------------

    def on_message_begin(self) -> None:
        self._is_between_requests = False
        self._reset()

    def on_url(self, url: bytes) -> None:
        """Append a fragment of the request target (httptools callback)."""
        self._url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        """Store a header under its lower-case name, ignoring trailers (httptools callback)."""
        if not self._is_in_head:
            return  # a trailer, which is ignored
        key = name.decode("latin-1").lower()
        if key in self._headers and key in _SINGLE:
            self._repeated = key
        self._headers[key] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        """Validate the request head, and queue `ContinueExpected` if the client asks for it (httptools callback)."""
        self._pending_bytes = 0
        size = len(self._url) + sum(map(len, self._headers)) + sum(map(len, self._headers.values()))
        if self._is_too_long(size):
            self._refuse(431, "Request Header Fields Too Large")
        self._is_in_head = False
        if self._parser.get_method() == b"CONNECT":
            self._refuse(501, "This server is not a proxy")
        is_http_1_0 = self._parser.get_http_version() == "1.0"
        if self._repeated or not ("host" in self._headers or is_http_1_0):
            self._refuse(400, f"A request must have exactly one {(self._repeated or 'host').title()} header")
        self._has_upgrade = self._parser.should_upgrade()
        if self._has_upgrade:
            return
        if is_http_1_0 and "transfer-encoding" in self._headers:
            self._refuse(400, "HTTP/1.0 has no Transfer-Encoding")
        if not self._url.startswith((b"/", b"*")):
            httptools.parse_url(self._url)  # An invalid target is refused before its body is read.
        if self._url.startswith(_INFLUX_1_TARGETS) and "authorization" not in self._headers:
            self._headers.update(_query_credentials(self._url))
        length = self._headers.get("content-length", "0")
        self.announced_bytes = int(length) if length.strip().isdigit() else 0
        if self.announced_bytes > self._body_bytes_max:
            self._refuse(413, _too_large_text(self._body_bytes_max))
        expected = self._headers.get("expect")
        if expected is not None and not is_http_1_0:
            if expected.lower() != "100-continue":
                self._refuse(417, "Expectation Failed")
            self._events.append(ContinueExpected())

    def on_chunk_header(self) -> None:
        """Restart the count of framing bytes, which the header size limit bounds, at each chunk of a body.

        This is an httptools callback.
        """
        self._pending_bytes = 0

    def on_body(self, data: bytes) -> None:
        """Append a fragment of the body, and refuse the request if it grows too large (httptools callback)."""
        self.body_bytes += len(data)
        self._pending_bytes -= len(data)
        if self.body_bytes > self._body_bytes_max:
            self._refuse(413, _too_large_text(self._body_bytes_max))
        self._body.write(data)

    def on_message_complete(self) -> None:
        """Queue the finished request, unless it offers an upgrade and will be reparsed (httptools callback)."""
        self._pending_bytes = 0
        if self._has_upgrade:
            return
        request = self._build_request(self._body.getvalue())
        self._events.append(request)
        self._remember_head(request)
        # After a request that closes the connection, httptools has to refuse all further bytes.
        self._is_between_requests = request.is_kept_alive
        self._reset()

    def _build_request(self, body: bytes) -> Request:
        path, query = _parse_target(self._url)
        return Request(
            method=self._parser.get_method().decode("latin-1"),
            path=path,
            query=query,
            headers=self._headers,
            body=body,
            is_kept_alive=self._parser.should_keep_alive(),
            is_http_1_0=self._parser.get_http_version() == "1.0",
        )

    def _refuse(self, status: int, text: str) -> None:
        """Record the HTTP refusal and raise ValueError to abort the parser."""
        self.refusal = Refusal(status, text)
        raise ValueError(text)


def is_forged(headers: Mapping[str, str]) -> bool:
    """Return True if the headers show that a browser sent this POST for a page of another site (cross-site request
    forgery).

    A JSON request does not count. The browser would have sent a preflight first (the Fetch standard), and only a proxy
    can have allowed that. The same holds for the console's header, which decides where a browser sends no
    Sec-Fetch-Site (without TLS) and a proxy has replaced Host.
    """
    if headers.get("content-type", "").partition(";")[0].strip().lower() == "application/json":
        return False
    if "sec-fetch-site" in headers:
        return headers["sec-fetch-site"] not in ("same-origin", "none")
    if headers.get("x-requested-with") == "cratepy-console":
        return False
    return "origin" in headers and headers["origin"].partition("://")[2] != headers.get("host")


def explain_forgery(headers: Mapping[str, str], content: str) -> str:
    """Return the message for a request that :func:`is_forged` refuses. ``content`` says what it has brought."""
    message = f"Pages of other sites may not send {content}"
    if "sec-fetch-site" in headers:
        return message
    return (
        f"{message}. The header Origin does not match Host. "
        "A proxy has to pass Host unchanged, as nginx does with: proxy_set_header Host $http_host"
    )


def browser_host(headers: Mapping[str, str]) -> str:
    """Return the host name, without its port, under which a browser sent the request. Other clients give "".

    A browser adds Origin to every request but GET and HEAD. A page can keep Referer off those two and change
    User-Agent, but it cannot remove Accept-Language (the Fetch standard, "HTTP-network-or-cache fetch").
    PowerShell calls itself Mozilla, and the fetch of Node.js sends Accept-Language beside a lone Sec-Fetch-Mode.
    """
    agent = headers.get("user-agent", "")
    is_browser = (
        "origin" in headers
        or "sec-fetch-site" in headers
        or "referer" in headers
        or (agent.startswith("Mozilla/") and "PowerShell" not in agent)
        or ("accept-language" in headers and headers.keys().isdisjoint(("content-length", "sec-fetch-mode")))
    )
    if not is_browser:
        return ""
    host = headers.get("host", "").strip().lower()
    return host[1:].partition("]")[0] if host.startswith("[") else host.partition(":")[0].removesuffix(".")


def _parse_target(url: bytes) -> tuple[str, str]:
    """Return the decoded path and the query of a request target: ``/path?query``, an absolute URL or ``*`` (RFC 9112,
    3.2).
    """
    if not url.startswith((b"/", b"*")):
        parsed = httptools.parse_url(url)
        url = (parsed.path or b"/") + (b"" if parsed.query is None else b"?" + parsed.query)
    path, _, query = url.decode("latin-1").partition("?")
    return (unquote(path) if "%" in path else path), query


def _query_credentials(url: bytes) -> dict[str, str]:
    """Return the Authorization header for the parameters ``u`` and ``p`` of a request target.

    It has to name a user, or else to have a named token as its password.
    """
    query = dict(parse_qsl(_parse_target(url)[1]))
    credentials = base64.b64encode(f"{query.get('u', '')}:{query.get('p', '')}".encode()).decode()
    has_login = "u" in query or query.get("p", "").startswith(TOKEN_PREFIX)
    return {"authorization": f"Basic {credentials}"} if has_login else {}


def _too_large_text(bytes_max: int) -> str:
    """Return the message for a request body that exceeds the limit (status 413)."""
    return (
        f"Request Entity Too Large: the body of a request has at most {bytes_max:,} bytes (the node's setting "
        "http.max_content_length). Send it in parts, or upload a file compressed with gzip or zstd, without a "
        "Content-Encoding header. COPY FROM, read_csv and psql's \\copy load files of any size.\n"
    )


def inflate(body: bytes, encoding: str, *, bytes_max: int = limits.HTTP_BODY_BYTES_MAX) -> bytes:
    """Decompress a body according to its Content-Encoding. Raise BodyRefused if it is corrupt or too large.

    A body with an unknown encoding is returned unchanged, as in CrateDB.
    """
    if encoding not in ("gzip", "x-gzip", "deflate", "x-deflate"):
        return body
    try:
        return _inflate(body, _INFLATE_AUTO, bytes_max)
    except zlib.error:
        # Some clients send raw deflate and call it deflate.
        if encoding.endswith("deflate"):
            try:
                return _inflate(body, _INFLATE_RAW, bytes_max)
            except zlib.error:
                pass
        raise BodyRefused(Refusal(400, f"The body is not {encoding}")) from None


def _inflate(body: bytes, window_bits: int, bytes_max: int) -> bytes:
    """Decompress all members of a body, up to ``bytes_max``. Gzip files may be concatenated (RFC 1952, 2.2)."""
    result, members, is_open = io.BytesIO(), 0, False
    remaining = bytes_max
    for start in range(0, len(body), HTTP_INFLATE_STEP_BYTES):
        data = body[start : start + HTTP_INFLATE_STEP_BYTES]
        while data:
            if not is_open:
                members += 1
                decompressor, is_open = zlib.decompressobj(wbits=window_bits), True
            remaining -= result.write(decompressor.decompress(data, remaining + 1))
            if remaining < 0 or members > HTTP_GZIP_MEMBERS_MAX:
                result.close()  # The traceback would keep it.
                raise BodyRefused(Refusal(413, _too_large_text(bytes_max)))
            is_open = not decompressor.eof
            data = decompressor.unused_data
    if is_open or not members:
        raise zlib.error("incomplete")
    return result.getvalue()
