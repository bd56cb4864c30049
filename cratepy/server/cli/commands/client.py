"""Provides the HTTP client with which the command line talks to a node."""

from __future__ import annotations

import base64
import http.client
import json
from decimal import Decimal
from typing import Any
from urllib.parse import urlsplit


class RequestFailed(Exception):
    """A request to the node failed. ``status`` is the HTTP status, or 0 if there is none."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


class NodeClient:
    """One HTTP connection to a node. It reconnects on the next request after it was closed."""

    def __init__(self, url: str, user: str | None, password: str, timeout_s: float | None = None) -> None:
        self.url, self.user, self.password = url, user, password
        try:
            parts = urlsplit(url if "://" in url else f"http://{url}")
            kind = {"http": http.client.HTTPConnection, "https": http.client.HTTPSConnection}[parts.scheme]
            self._connection = kind(parts.hostname or "", parts.port or 4200, timeout=timeout_s)
        except (KeyError, ValueError, http.client.InvalidURL) as error:
            raise RequestFailed("--url needs an address like http://127.0.0.1:4200") from error

    def close(self) -> None:
        """Close the connection, which also cancels a running statement."""
        self._connection.close()

    def sql(self, text: str) -> Any:
        """Execute a statement and return the decoded JSON reply, with column types. Raise RequestFailed on error."""
        return self.request("/_sql?types&refresh", json.dumps({"stmt": text}))

    def request(self, path: str, body: str | None = None) -> Any:
        """Send a GET, or a POST if there is a body, and return the decoded JSON. Raise RequestFailed on error."""
        headers = {"content-type": "application/json"}
        if self.user is not None:
            headers["authorization"] = "Basic " + base64.b64encode(f"{self.user}:{self.password}".encode()).decode()
        try:
            self._connection.request("GET" if body is None else "POST", path, body, headers)
            reply = self._connection.getresponse()
            text = reply.read().decode(errors="replace")
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise RequestFailed(f"no answer from {self._connection.host}:{self._connection.port}: {error}") from error
        try:
            answer = json.loads(text, parse_float=Decimal)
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
