"""Provides the HTTP connection over which the Python interface talks to a node."""

from __future__ import annotations

import base64
import http.client
import json
import os
import select
import ssl
import threading
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import unquote, urlsplit

from cratepy import limits
from cratepy.library.exceptions import ConnectionFailed, SqlError

ARROW: Final = "application/vnd.apache.arrow.stream"
JSON: Final = "application/json"
_DEFAULT_PORT: Final = 4200
#: The SQLSTATE of a refusal that has only an HTTP status.
_SQLSTATES: Final = {401: "28000", 403: "42501", 413: "54000", 429: "53000", 503: "57P03"}


class Reply(NamedTuple):
    """A successful HTTP response. ``is_complete`` is False if the body broke off."""

    content_type: str
    body: bytes
    is_complete: bool


class Connection:
    """One HTTP connection, and so one SQL session. Threads take turns on it.

    A connection that was closed is opened again for the next request. A request is never sent twice.
    """

    def __init__(
        self,
        url: str,
        *,
        user: str | None = None,
        password: str | None = None,
        schema: str | None = None,
        timeout_s: float | None = None,
        ssl_context: ssl.SSLContext | None = None,
    ) -> None:
        parts = urlsplit(url if "://" in url else f"http://{url}")
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.path.strip("/") or parts.query:
            raise ValueError("The URL has to be the HTTP address of a node, such as http://127.0.0.1:4200")
        port = parts.port or _DEFAULT_PORT
        #: The host as it is written in a URL.
        self.host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
        self.url = f"{parts.scheme}://{self.host}:{port}"
        self.schema = schema
        self._headers: dict[str, bytes] = {} if schema is None else {"Default-Schema": schema.encode()}
        user = user or unquote(parts.username or "")
        password = password or unquote(parts.password or "")
        if user or password:
            self._headers["Authorization"] = b"Basic " + base64.b64encode(f"{user or 'crate'}:{password}".encode())
        self._http = (
            http.client.HTTPSConnection(parts.hostname, port, timeout=timeout_s, context=ssl_context)
            if parts.scheme == "https"
            else http.client.HTTPConnection(parts.hostname, port, timeout=timeout_s)
        )
        self._lock, self._process_id = threading.Lock(), os.getpid()

    def send(self, path: str, body: bytes | None = None, headers: Mapping[str, str] | None = None) -> Reply:
        """Send a POST, or a GET if there is no body. Raises SqlError or ConnectionFailed."""
        if self._process_id != os.getpid():  # A forked child must use neither its parent's socket nor its lock.
            self._lock, self._process_id = threading.Lock(), os.getpid()
            self._http.close()
        with self._lock:
            try:
                response, data, is_complete = self._exchange(path, body, headers or {})
            except (OSError, http.client.HTTPException) as error:
                self._http.close()
                raise ConnectionFailed(f"No answer from {self.url}: {error}") from error
            except BaseException:
                self._http.close()  # This cancels the statement, as after Ctrl-C.
                raise
        if response.status != 200:
            raise _decode_error(response, data)
        return Reply(response.headers.get_content_type(), data, is_complete)

    def close(self) -> None:
        self._http.close()

    def _exchange(
        self, path: str, body: bytes | None, headers: Mapping[str, str]
    ) -> tuple[http.client.HTTPResponse, bytes, bool]:
        """Send a request. Return the response, its body, and whether the body is complete."""
        if self._http.sock is not None:
            readable = select.poll()
            readable.register(self._http.sock, select.POLLIN)
            if readable.poll(0):  # Between requests this means that the other side has closed the connection.
                self._http.close()
        self._http.request("GET" if body is None else "POST", path, body, {**self._headers, **headers})
        with self._http.getresponse() as response:
            try:
                return response, response.read(), True
            except http.client.IncompleteRead as error:
                self._http.close()
                return response, error.partial, False


def _decode_error(response: http.client.HTTPResponse, body: bytes) -> SqlError:
    """Return the exception for a response with an error status. Its body is JSON if a statement has failed."""
    sqlstate = response.getheader("X-Cratepy-Sqlstate") or _SQLSTATES.get(response.status, "XX000")
    try:
        error = json.loads(body)["error"]
        return SqlError(error["message"], error["code"], sqlstate)
    except (ValueError, LookupError, TypeError):
        text = body[: limits.LIBRARY_ERROR_BYTES_MAX].decode(errors="replace").strip()
        return SqlError(text or response.reason, response.status * 10, sqlstate)
