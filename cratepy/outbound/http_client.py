"""Opens connections to web servers at the addresses that :mod:`cratepy.outbound.access_policy` allows.

All functions block.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import socket
import ssl
import string
import urllib.request
from ipaddress import ip_address
from typing import Final
from urllib.parse import SplitResult, quote, unquote, urlsplit

from cratepy.errors import BadRequest, RemoteFailed
from cratepy.limits import KIB
from cratepy.model.cluster.repositories import Authority
from cratepy.model.masking import mask_secrets
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.support.tls import create_client_context

#: The request line or status line and the headers that are exchanged with an HTTP proxy.
PROXY_HEAD_BYTES_MAX: Final = 64 * KIB


def send_get(
    url: str, headers: dict[str, str], *, outside: ExternalAccessPolicy, named_by: Authority, timeout_s: float
) -> http.client.HTTPResponse:
    """Send one GET request without following redirects, and return the response, which the caller must close.

    The policy ``outside`` must allow the host, given who named it (``named_by``). Credentials in the URL are sent as
    Basic authentication. Raises CrateError, OSError, ValueError and HTTPException.
    """
    return _send(url, headers, None, outside=outside, named_by=named_by, timeout_s=timeout_s)


def send_post(
    url: str,
    headers: dict[str, str],
    body: bytes,
    *,
    outside: ExternalAccessPolicy,
    named_by: Authority,
    timeout_s: float,
    tls: ssl.SSLContext | None = None,
) -> int:
    """Send one POST request in the way of :func:`send_get`, and return the status of the response.

    Without ``tls``, the server's certificate must come from an authority that the system trusts.
    """
    with _send(url, headers, body, outside=outside, named_by=named_by, timeout_s=timeout_s, tls=tls) as response:
        return response.status


def _send(
    url: str,
    headers: dict[str, str],
    body: bytes | None,
    *,
    outside: ExternalAccessPolicy,
    named_by: Authority,
    timeout_s: float,
    tls: ssl.SSLContext | None = None,
) -> http.client.HTTPResponse:
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise BadRequest(f"{mask_secrets(url)} is not an http or https address")
    if parts.username:
        headers = {**headers, "Authorization": _basic_auth_header(parts)}
    is_secure = parts.scheme == "https"
    port = parts.port or (443 if is_secure else 80)
    plain = connect(parts.hostname, port, outside=outside, named_by=named_by, is_secure=is_secure, timeout_s=timeout_s)
    connection = http.client.HTTPConnection(parts.hostname, port)
    connection.sock = plain
    if is_secure:
        connection.sock = (tls or create_client_context()).wrap_socket(plain, server_hostname=parts.hostname)
    # The response keeps the socket open until the response itself is closed.
    with connection.sock:
        target = quote((parts.path or "/") + (f"?{parts.query}" if parts.query else ""), safe=string.punctuation)
        fixed = {"Host": parts.netloc.rpartition("@")[2], "Connection": "close", "User-Agent": "cratepy"}
        connection.request("GET" if body is None else "POST", target, body, headers=fixed | headers)
        return connection.getresponse()


def connect(
    host: str, port: int, *, outside: ExternalAccessPolicy, named_by: Authority, is_secure: bool, timeout_s: float
) -> socket.socket:
    """Return a TCP connection to the host, if the policy ``outside`` allows it for the authority that named it.

    TLS is not started here. ``is_secure`` only makes the connection go through the HTTPS proxy that the environment
    names for the host, unless the host is a loopback address. If the name cannot be resolved locally, the proxy is used
    without the policy check, except for ordinary users. Raises CrateError and OSError.
    """
    proxy = urllib.request.getproxies().get("https") if is_secure and not urllib.request.proxy_bypass(host) else None
    try:
        addresses = outside.resolve(host, protocol="http", named_by=named_by)
    except RemoteFailed:
        # In a closed network only the proxy can resolve public names. It may also resolve private ones, so ordinary
        # users are refused.
        if proxy is None or named_by == "user":
            raise
        return _open_tunnel(proxy, host, port, timeout_s=timeout_s)
    if proxy is not None and not ip_address(addresses[0]).is_loopback:
        return _open_tunnel(proxy, host, port, timeout_s=timeout_s)
    for address in addresses[:-1]:
        with contextlib.suppress(OSError):  # The error of the last address is reported.
            return socket.create_connection((address, port), timeout_s)
    return socket.create_connection((addresses[-1], port), timeout_s)


def receive_head(connection: socket.socket) -> tuple[bytes, bytes]:
    """Return the head of an HTTP message without its empty line, and the bytes received after it. Raises OSError."""
    received = b""
    while b"\r\n\r\n" not in received:
        more = connection.recv(PROXY_HEAD_BYTES_MAX)
        if not more or len(received) > PROXY_HEAD_BYTES_MAX:
            raise ConnectionError("the HTTP headers are incomplete or too long")
        received += more
    head, _, rest = received.partition(b"\r\n\r\n")
    return head, rest


def _open_tunnel(proxy: str, host: str, port: int, *, timeout_s: float) -> socket.socket:
    """Open a tunnel to the host through an HTTP proxy with CONNECT. Raises OSError if the proxy refuses."""
    parts = urlsplit(proxy if "://" in proxy else f"http://{proxy}")
    target = f"[{host}]:{port}" if ":" in host else f"{host.encode('idna').decode()}:{port}"
    login = f"Proxy-Authorization: {_basic_auth_header(parts)}\r\n" if parts.username else ""
    with contextlib.ExitStack() as stack:
        connection = stack.enter_context(socket.create_connection((parts.hostname, parts.port or 80), timeout_s))
        connection.sendall(f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n".encode())
        status = receive_head(connection)[0].partition(b"\r\n")[0].partition(b" ")[2]
        if not status.startswith(b"2"):
            raise ConnectionError(f"the proxy answers {status.decode('latin-1')}")
        stack.pop_all()
    return connection


def _basic_auth_header(parts: SplitResult) -> str:
    """Return the value of a Basic Authorization header for the credentials in a URL."""
    return "Basic " + base64.b64encode(unquote(f"{parts.username}:{parts.password or ''}").encode()).decode()
