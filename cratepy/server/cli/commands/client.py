"""Provides the HTTP client with which the command line talks to a node."""

from __future__ import annotations

import http.client
import json
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final
from urllib.parse import urlsplit

from cratepy.library.connection import JSON, Connection
from cratepy.library.exceptions import ConnectionFailed, SqlError

#: The last line of a result whose query has failed after its first rows.
_LATE_FAILURE: Final = re.compile(r"ERROR \d+, the result is incomplete: (.*)")


class RequestFailed(Exception):
    """A request to the node failed. ``status`` is the HTTP status, or 0 if there is none."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


class NodeClient:
    """One session on a node. It reconnects on the next request after its connection was closed."""

    def __init__(self, url: str, user: str | None, password: str, timeout_s: float | None = None) -> None:
        self.url, self.user, self.password = url, user, password
        try:
            parts = urlsplit(url if "://" in url else f"http://{url}")
            self._connection = Connection(f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}", timeout_s=timeout_s)
        except (ValueError, http.client.InvalidURL) as error:
            raise RequestFailed("--url needs an address like http://127.0.0.1:4200") from error
        #: The URL without credentials.
        self.address = self._connection.url
        self._timeout_s = timeout_s

    def close(self) -> None:
        """Close the connection, which also cancels a running statement."""
        self._connection.close()

    def end_session(self) -> None:
        """Close the connection, and forget the session's state, so that the next request starts a new session."""
        self.close()
        self._connection = Connection(self.address, timeout_s=self._timeout_s)

    def is_cratepy(self) -> bool:
        """Return False if the server is a CrateDB, which has no such setting."""
        return bool(self.sql("SELECT current_setting('compatibility', true)")["rows"][0][0])

    def sql(self, text: str) -> Any:
        """Execute a statement and return the decoded JSON reply, with column types. Raise RequestFailed on error."""
        return self.request("/_sql?types&refresh", json.dumps({"stmt": text}).encode(), statement=text)

    def request(
        self,
        path: str,
        body: bytes | None = None,
        *,
        statement: str = "",
        parse_float: Callable[[str], object] = Decimal,
    ) -> Any:
        """Send a GET, or a POST if there is a body, and return the decoded JSON. Raise RequestFailed on error."""
        if self.user is not None:
            self._connection.log_in_as(self.user, self.password)
        try:
            reply = self._connection.request(path, body, {"Content-Type": JSON}, statement=statement)
        except ConnectionFailed as error:
            raise RequestFailed(f"no answer from {self._connection.url}: {error.__cause__}") from error
        except SqlError as error:
            raise RequestFailed(error.message, error.code // 10) from error
        text = reply.body.decode(errors="replace")
        if not reply.is_complete:
            failure = _LATE_FAILURE.fullmatch(text.rstrip().rpartition("\n")[2])
            raise RequestFailed(failure[1] if failure else "the result broke off before its last row")
        try:
            answer = json.loads(text, parse_float=parse_float)
        except ValueError as error:
            raise RequestFailed(text.strip(), reply.status) from error
        if reply.status != 200:
            raise RequestFailed(answer.get("reason") or answer.get("error", {}).get("message", text), reply.status)
        return answer

    def count_started_copies(self) -> tuple[int, int, str]:
        """Return the progress of recoveries and restores as (started shard copies, all shard copies, unit name)."""
        ((done, total),) = self.sql("SELECT count(*) FILTER (WHERE state = 'STARTED'), count(*) FROM sys.shards")[
            "rows"
        ]
        return done, total, "copies"
