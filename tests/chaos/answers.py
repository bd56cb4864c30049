"""Runs statements over HTTP or the PostgreSQL protocol, and classifies their outcomes.

There are three outcomes: rows and a count; :class:`Refused` if the statement certainly had no effect; and
:class:`Unknown` if it may have taken effect or still may. The product guarantees that an error other than SQLSTATE
40003 (over HTTP: a NodeDisconnectedException or a master timeout) means that nothing was done, so every other error
counts as a refusal.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import time
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import psycopg

from harness.processes import Node

#: Longer than any fault lasts. A reply that takes longer is a failure in itself.
ANSWER_TIMEOUT_S: Final = 60.0
_CONNECT_TIMEOUT_S: Final = 5
_UNKNOWN_OVER_HTTP: Final = ("NodeDisconnectedException", "ProcessClusterEventTimeoutException")


class Refused(Exception):
    """The statement had no effect."""


class NotConnected(Refused):
    """The node cannot be reached."""


class Unknown(Exception):
    """The statement may or may not have taken effect."""


class Answer(NamedTuple):
    rows: Sequence[Sequence[Any]]
    row_count: int
    warnings: Sequence[str] = ()


class HttpClient:
    """Sends statements to one node over one HTTP connection, whose session does not use ``closed_paths``."""

    def __init__(self, node: Node, closed_paths: str = "") -> None:
        self._closed_paths = closed_paths
        self.node_name = node.name
        self._connection = http.client.HTTPConnection(node.host, node.http_port, timeout=ANSWER_TIMEOUT_S)

    def ask(self, statement: str, parameters: Sequence[Any]) -> Answer:
        connection = self._connection
        try:
            if connection.sock is None:
                connection.timeout = _CONNECT_TIMEOUT_S
                connection.connect()
                assert connection.sock is not None
                connection.sock.settimeout(ANSWER_TIMEOUT_S)
                _close_paths(self, self._closed_paths)
        except OSError as error:
            connection.close()
            raise NotConnected("not connected") from error
        try:
            body = json.dumps({"stmt": statement, "args": list(parameters)})
            connection.request("POST", "/_sql", body, {"Content-Type": "application/json"})
            with connection.getresponse() as reply:
                found = json.loads(reply.read())
        except (OSError, http.client.HTTPException, ValueError) as error:
            connection.close()
            raise Unknown("connection lost") from error
        if "error" in found:
            message = found["error"]["message"]
            if message.startswith(_UNKNOWN_OVER_HTTP):
                raise Unknown(message)
            raise Refused(message)
        return Answer(found["rows"], found["rowcount"], found.get("warnings", ()))

    def close(self) -> None:
        self._connection.close()


class PostgresClient:
    """Sends statements to one node over one PostgreSQL connection, whose session does not use ``closed_paths``."""

    def __init__(self, node: Node, closed_paths: str = "") -> None:
        self._closed_paths = closed_paths
        self.node_name = node.name
        self._node = node
        self._connection: psycopg.Connection[Any] | None = None
        self._warnings: list[str] = []

    def ask(self, statement: str, parameters: Sequence[Any]) -> Answer:
        with self._connected() as connection:
            self._warnings = []
            cursor = connection.execute(statement.replace("?", "%s").encode(), parameters)
            return Answer(cursor.fetchall() if cursor.description else [], cursor.rowcount, self._warnings)

    def copy(self, statement: str, lines: Sequence[str], *, pause_s: float) -> int:
        """Run a COPY FROM STDIN that pauses after each line, and return its row count."""
        with self._connected() as connection, connection.cursor() as cursor:
            with cursor.copy(statement.encode()) as copy:
                for line in lines:
                    copy.write(f"{line}\n")
                    connection.pgconn.flush()
                    time.sleep(pause_s)
            return cursor.rowcount

    @contextlib.contextmanager
    def _connected(self) -> Iterator[psycopg.Connection[Any]]:
        """Yield the connection, and turn the errors of the block into Refused and Unknown."""
        if self._connection is None:
            try:
                self._connection = psycopg.connect(
                    host=self._node.host,
                    port=self._node.psql_port,
                    user="crate",
                    autocommit=True,
                    connect_timeout=_CONNECT_TIMEOUT_S,
                    # A host that has vanished sends no TCP reset.
                    tcp_user_timeout=int(ANSWER_TIMEOUT_S * 1000),
                )
            except psycopg.Error as error:
                raise NotConnected("not connected") from error
            self._connection.add_notice_handler(lambda notice: self._warnings.append(notice.message_primary or ""))
            _close_paths(self, self._closed_paths)
        assert self._connection is not None
        try:
            yield self._connection
        except psycopg.Error as error:
            if self._connection.broken:
                self.close()
            if error.sqlstate in (None, "40003"):
                raise Unknown(str(error) if error.sqlstate else "connection lost") from error
            raise Refused(f"{error.sqlstate} {error}") from error

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def _close_paths(client: HttpClient | PostgresClient, paths: str) -> None:
    """Close access paths in a client's new session. Raises NotConnected, since the caller's statement was not sent."""
    if not paths:
        return
    try:
        client.ask(f"SET closed_access_paths = '{paths}'", ())
    except (Refused, Unknown) as error:
        client.close()
        raise NotConnected("not connected") from error
