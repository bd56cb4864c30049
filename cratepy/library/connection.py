"""Provides the HTTP connection over which the Python interface and the shell talk to a node.

A session outlives its socket. Each reply carries the session's state, and each request returns the latest state, from
which any node restores the session (docs/architecture/clients.md#sessions-over-http).
"""

from __future__ import annotations

import base64
import contextlib
import copy
import http.client
import json
import os
import re
import select
import socket
import ssl
import threading
from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import unquote, urlsplit

from cratepy.library.exceptions import ConnectionFailed, SqlError
from cratepy.limits import KIB
from cratepy.support.tls import create_client_context

#: The part of a reply that becomes the message of an error, if the reply is not JSON.
LIBRARY_ERROR_BYTES_MAX: Final = 2 * KIB

ARROW: Final = "application/vnd.apache.arrow.stream"
JSON: Final = "application/json"
_DEFAULT_PORT: Final = 4200
#: The SQLSTATE of a refusal that has only an HTTP status.
_SQLSTATES: Final = {401: "28000", 403: "42501", 413: "54000", 429: "53000", 503: "57P03"}
_SESSION_HEADER: Final = "X-Cratepy-Session"
#: The states of a session that has not begun, and of one whose node has not reported its settings.
_NEW, _UNSAVED = "new", "unsaved"
_SESSION_LOST: Final = "08003"
_DISCARD_ALL: Final = re.compile(r"\s*DISCARD\s+ALL[\s;]*", re.IGNORECASE)
#: Matches the statements that may change settings. It matters only for nodes that are too old to report them.
_MAY_CHANGE_SETTINGS: Final = re.compile(
    r"(?:\A|\*/|--[^\n]{0,1000}\n)[\s;]*(?:RE)?SET\s(?!\s*GLOBAL\s)|\bset_config\b|\bREAD\s+ONLY\b", re.IGNORECASE
)


class Reply(NamedTuple):
    """An HTTP response. ``is_complete`` is False if the body broke off."""

    status: int
    reason: str
    headers: http.client.HTTPMessage
    body: bytes
    is_complete: bool
    #: The Arrow stream of a streaming connection, which is still to be read. ``body`` is empty then.
    unread: http.client.HTTPResponse | None = None


class _Channel(NamedTuple):
    """The socket of one process, and the lock that its threads take turns on."""

    http: http.client.HTTPConnection
    lock: threading.RLock


class Connection:
    """One SQL session over HTTP. Threads take turns on it, and a forked child gets a copy of it.

    A socket that was closed is opened again for the next request. A request that may have run is never sent twice.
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
        hostname, port = parts.hostname, parts.port or _DEFAULT_PORT
        #: The host as it is written in a URL.
        self.host = f"[{hostname}]" if ":" in hostname else hostname
        self.url = f"{parts.scheme}://{self.host}:{port}"
        self.schema = schema
        self._headers: dict[str, bytes] = {} if schema is None else {"Default-Schema": schema.encode()}
        user = user or unquote(parts.username or "")
        password = password or unquote(parts.password or "")
        if user or password:
            self.log_in_as(user or "crate", password)
        self._create_http = lambda: (
            http.client.HTTPSConnection(
                hostname, port, timeout=timeout_s, context=ssl_context or create_client_context()
            )
            if parts.scheme == "https"
            else http.client.HTTPConnection(hostname, port, timeout=timeout_s)
        )
        #: By process id, because a forked child must touch neither its parent's socket nor its lock.
        self._channels = {os.getpid(): _Channel(self._create_http(), threading.RLock())}
        #: The session's state, as the node has last reported it.
        self._state = _NEW
        self._may_have_settings = False
        #: The socket that has served the session's last request.
        self._session_socket: socket.socket | None = None
        self._is_streaming = False
        self._is_waiting = False
        #: The number of calls of :meth:`cancel`. A request is cancelled if it changes while the request runs.
        self.cancellations = 0

    def copy_for_streaming(self) -> Connection:
        """Return a connection with a copy of the session, which leaves a successful Arrow response unread."""
        with self.lock:
            other = copy.copy(self)
        other._channels, other._session_socket, other._is_streaming = {}, None, True
        return other

    def cancel(self) -> None:
        """Make the request that another thread waits for, if any, end on the node and raise SqlError."""
        self.cancellations += 1
        if (self._is_waiting or self._is_streaming) and (open_socket := self._get_channel().http.sock) is not None:
            with contextlib.suppress(OSError):
                # The shutdown of a TLS socket would change state that the reading thread is using.
                socket.socket.shutdown(open_socket, socket.SHUT_RDWR)

    def raise_if_cancelled(self, cancellations: int) -> None:
        """Raise SqlError if :meth:`cancel` was called since :attr:`cancellations` had this value."""
        if self.cancellations != cancellations:
            raise SqlError("JobKilledException[The statement was cancelled]", 5005, "57014") from None

    @property
    def lock(self) -> threading.RLock:
        """The lock that keeps the requests of other threads from coming between those of its holder."""
        return self._get_channel().lock

    def log_in_as(self, user: str, password: str) -> None:
        """Send these credentials with all further requests."""
        self._headers["Authorization"] = b"Basic " + base64.b64encode(f"{user}:{password}".encode())

    def send(
        self, path: str, body: bytes | None = None, headers: Mapping[str, str] | None = None, *, statement: str = ""
    ) -> Reply:
        """Send a request like :meth:`request`, and raise SqlError unless it succeeds."""
        reply = self.request(path, body, headers, statement=statement)
        if reply.status != 200:
            raise _decode_error(reply)
        return reply

    def request(
        self, path: str, body: bytes | None = None, headers: Mapping[str, str] | None = None, *, statement: str = ""
    ) -> Reply:
        """Send a POST in the session, or a GET if there is no body. ``statement`` is the SQL text in the body.

        Raises ConnectionFailed, or SqlError if the session is lost. Only DISCARD ALL starts a new one then.
        """
        with self.lock:
            if body is None:
                return self._exchange(path, None, headers or {})
            try:
                return self._post(path, body, headers or {}, statement)
            except SqlError as error:
                if error.sqlstate != _SESSION_LOST or not _DISCARD_ALL.fullmatch(statement):
                    raise
            self._state, self._may_have_settings = _NEW, False
            return self._post(path, body, headers or {}, statement)

    def close(self) -> None:
        """Close the socket, which cancels a running statement."""
        connection = self._get_channel().http
        if (open_socket := connection.sock) is not None:
            with contextlib.suppress(OSError):  # Closing alone would leave it open in forked children.
                open_socket.shutdown(socket.SHUT_RDWR)
        connection.close()

    def _get_channel(self) -> _Channel:
        if (process_id := os.getpid()) not in self._channels:
            self._channels.setdefault(process_id, _Channel(self._create_http(), threading.RLock()))
        return self._channels[process_id]

    def _post(self, path: str, body: bytes, headers: Mapping[str, str], statement: str) -> Reply:
        """Send a request in the session. Raises SqlError before it runs if the session's settings are lost."""
        connection = self._get_channel().http
        self._close_if_stale()
        if self._may_have_settings and (connection.sock is None or connection.sock is not self._session_socket):
            # The socket is new. An older node would ignore the state and run the statement with default settings, so a
            # blank statement first tests whether the node restores the session.
            trial = self._exchange("/_sql", b'{"stmt":";"}', {"Content-Type": JSON, _SESSION_HEADER: self._state})
            if trial.status != 200:
                raise _decode_error(trial)
            if _SESSION_HEADER not in trial.headers:
                raise SqlError(
                    "SessionLost[The session ended with its connection, and this version of the node cannot restore "
                    "it. The statement did not run. Run DISCARD ALL to continue with the default settings]",
                    4000,
                    _SESSION_LOST,
                )
            self._state = trial.headers[_SESSION_HEADER]
        reply = self._exchange(path, body, {**headers, _SESSION_HEADER: self._state})
        if reply.headers.get("X-Cratepy-Sqlstate") == _SESSION_LOST:
            raise _decode_error(reply)
        if reply.status == 200 and _MAY_CHANGE_SETTINGS.search(statement):
            self._state, self._may_have_settings = reply.headers.get(_SESSION_HEADER, _UNSAVED), True
        elif reply.status == 200 and _DISCARD_ALL.fullmatch(statement):
            self.close()  # A new session begins in the connection's own schema, and not in ``doc``.
            self._state, self._may_have_settings = _NEW, False
        else:
            self._state = reply.headers.get(_SESSION_HEADER, self._state)
        self._session_socket = connection.sock
        return reply

    def _close_if_stale(self) -> None:
        """Close the socket if it is readable. Between requests that means that the other side has closed it."""
        if (open_socket := self._get_channel().http.sock) is not None:
            readable = select.poll()
            readable.register(open_socket, select.POLLIN)
            if readable.poll(0):
                self.close()

    def _exchange(self, path: str, body: bytes | None, headers: Mapping[str, str]) -> Reply:
        """Send one request and read its response. Raises ConnectionFailed."""
        connection, cancellations = self._get_channel().http, self.cancellations
        self._is_waiting = True
        try:
            if body is None:
                self._close_if_stale()
            connection.request("GET" if body is None else "POST", path, body, {**self._headers, **headers})
            self.raise_if_cancelled(cancellations)  # There may have been no socket to shut down yet.
            response = connection.getresponse()
            if self._is_streaming and response.status == 200 and response.headers.get_content_type() == ARROW:
                return Reply(response.status, response.reason, response.headers, b"", False, response)
            with response:
                try:
                    return Reply(response.status, response.reason, response.headers, response.read(), True)
                except http.client.IncompleteRead as error:
                    self.close()
                    self.raise_if_cancelled(cancellations)
                    return Reply(response.status, response.reason, response.headers, error.partial, False)
        except (OSError, http.client.HTTPException) as error:
            self.close()
            self.raise_if_cancelled(cancellations)
            raise ConnectionFailed(f"No answer from {self.url}: {error}") from error
        except BaseException:
            self.close()  # This cancels the statement, as after Ctrl-C.
            raise
        finally:
            self._is_waiting = False


def _decode_error(reply: Reply) -> SqlError:
    """Return the exception for a response with an error status. Its body is JSON if a statement has failed."""
    sqlstate = reply.headers.get("X-Cratepy-Sqlstate") or _SQLSTATES.get(reply.status, "XX000")
    try:
        error = json.loads(reply.body)["error"]
        return SqlError(error["message"], error["code"], sqlstate)
    except ValueError, LookupError, TypeError:
        text = reply.body[:LIBRARY_ERROR_BYTES_MAX].decode(errors="replace").strip()
        return SqlError(text or reply.reason, reply.status * 10, sqlstate)
