"""Sends requests over HTTP, gRPC and PostgreSQL's protocol, and repeats those that an agent would.

Any other failure is a finding.
"""

from __future__ import annotations

import http.client
import json
import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import psycopg
from h2.errors import ErrorCodes

from cratepy.telemetry.decoders.otlp.grpc import PREFIX_BYTES, Code
from harness.grpc_client import GrpcClient
from harness.processes import Node

#: A request that has had no reply, or only refusals, for this long is taken to be stuck, however busy the machine is.
PATIENCE_S: Final = 300.0
_PAUSE_FIRST_S: Final = 0.05
_PAUSE_MAX_S: Final = 2.0
#: Too many requests, no memory, no master, an unavailable shard or node, and an unknown outcome.
_PASSING_SQLSTATES: Final = frozenset({"53300", "53200", "57P03", "58000", "40003"})
#: CrateDB's codes for the same, which are all that the rows of a bulk reply have.
_PASSING_CODES: Final = frozenset({4290, 5002, 5030, 5031, 5032, 5034})
JSON: Final = {"Content-Type": "application/json"}


class Finding(Exception):
    """The nodes did something that they must never do."""


class Stuck(Finding):
    """A request did not succeed within ``PATIENCE_S``."""


class Stopped(Exception):
    """The run has ended while a request was waiting to be repeated."""


class _TryAgain(Exception):
    """A request was refused for a reason that passes."""


class Client:
    """The connections of one thread to one node. ``refusals`` counts the repeated requests by their reason."""

    def __init__(self, node: Node, stop: threading.Event) -> None:
        self.node = node
        self.refusals: Counter[str] = Counter()
        self._stop = stop
        self._http = http.client.HTTPConnection(node.host, node.http_port, timeout=PATIENCE_S)
        self._postgres: psycopg.Connection[Any] | None = None
        self._grpc: GrpcClient | None = None

    def close(self) -> None:
        """Close the connections. The next request opens a new one."""
        self._http.close()
        if self._postgres is not None:
            self._postgres.close()
            self._postgres = None
        if self._grpc is not None:
            self._grpc.close()
            self._grpc = None

    def request(
        self, path: str, body: bytes | None = None, headers: Mapping[str, str] = JSON, *, method: str = "POST"
    ) -> bytes:
        """Send the body, or a GET if there is no body, and return the body of the successful reply."""
        return self._repeat(path, lambda: self._request_once(path, body, headers, method))

    def sql(self, statement: str, arguments: Sequence[Any] = ()) -> list[list[Any]]:
        """Run a statement over HTTP and return its rows."""
        body = json.dumps({"stmt": statement, "args": arguments}).encode()
        return json.loads(self._repeat(statement, lambda: self._request_once("/_sql", body, JSON)))["rows"]

    def bulk(self, body: bytes) -> None:
        """Send a bulk request until none of its rows fails."""

        def attempt() -> None:
            results = json.loads(self._request_once("/_sql", body, JSON))["results"]
            errors = [result["error"] for result in results if result["rowcount"] == -2]
            for error in errors:
                if error["code"] not in _PASSING_CODES:
                    raise Finding(f"a row failed: {error}")
            if errors:
                raise _TryAgain(errors[0]["code"], errors[0]["message"])

        self._repeat(body[:100].decode(), attempt)

    def postgres[T](self, subject: str, work: Callable[[psycopg.Cursor[Any]], T]) -> T:
        """Call ``work`` with a cursor of the PostgreSQL protocol until it succeeds."""

        def attempt() -> T:
            try:
                if self._postgres is None:
                    self._postgres = psycopg.connect(self.node.dsn, autocommit=True, connect_timeout=int(PATIENCE_S))
                with self._postgres.cursor() as cursor:
                    return work(cursor)
            except psycopg.Error as error:
                if error.sqlstate in _PASSING_SQLSTATES:
                    raise _TryAgain(error.sqlstate, str(error)) from error
                raise Finding(f"{error.sqlstate or 'the connection ended without a reply'}: {error}") from error

        return self._repeat(subject, attempt)

    def call_grpc(self, method: str, body: bytes, headers: Mapping[str, str]) -> bytes:
        """Make a gRPC call until it succeeds, and return the message of its reply."""

        def attempt() -> bytes:
            try:
                self._grpc = self._grpc or GrpcClient(self.node.host, self.node.http_port, timeout_s=PATIENCE_S)
                answer = self._grpc.call(method, body, headers)
            except TimeoutError as error:
                raise Stuck(f"no reply within {PATIENCE_S:.0f} s") from error
            except OSError as error:
                raise Finding(f"the connection ended without a reply: {error!r}") from error
            if answer.code == Code.UNAVAILABLE or answer.reset_code == ErrorCodes.REFUSED_STREAM:
                raise _TryAgain("UNAVAILABLE", answer.error)
            if answer.code != Code.OK:
                raise Finding(f"gRPC's code {answer.code}: {answer.error}")
            return answer.body[PREFIX_BYTES:]

        return self._repeat(method, attempt)

    def _request_once(self, path: str, body: bytes | None, headers: Mapping[str, str], method: str = "POST") -> bytes:
        try:
            self._http.request("GET" if body is None else method, path, body, dict(headers))
            reply = self._http.getresponse()
            data = reply.read()
        except TimeoutError as error:
            raise Stuck(f"no reply within {PATIENCE_S:.0f} s") from error
        except (OSError, http.client.HTTPException) as error:
            raise Finding(f"the connection ended without a reply: {error!r}") from error
        if reply.status < 300:
            return data
        sqlstate = reply.getheader("X-Cratepy-Sqlstate")
        if reply.status in (429, 503) or sqlstate in _PASSING_SQLSTATES:
            raise _TryAgain(sqlstate or reply.status, data[:500])
        raise Finding(f"status {reply.status}: {data[:1000]!r}")

    def _repeat[T](self, subject: str, attempt: Callable[[], T]) -> T:
        deadline, pause_s = time.monotonic() + PATIENCE_S, _PAUSE_FIRST_S
        while not self._stop.is_set():
            try:
                return attempt()
            except _TryAgain as refusal:
                self.refusals[str(refusal.args[0])] += 1
                if time.monotonic() > deadline:
                    raise Stuck(f"{subject} on {self.node.name}: still refused: {refusal}") from refusal
            except Finding as finding:
                raise type(finding)(f"{subject} on {self.node.name}: {finding}") from finding
            self._stop.wait(pause_s)
            pause_s = min(2 * pause_s, _PAUSE_MAX_S)
        raise Stopped
