"""Sends statements by each route that clients use, at little cost to the sender, and measures the server's time."""

from __future__ import annotations

import base64
import contextlib
import datetime
import re
import socket
import statistics
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final, Protocol

import orjson
import psycopg
from psycopg.adapt import Transformer
from psycopg.pq import ExecStatus

from benchmarks.machine_data.dashboards import Latency
from benchmarks.machine_data.servers import Cost
from benchmarks.series.ingest import cpu_seconds
from harness.processes import Node

SUPERUSER, USER, PASSWORD = "crate", "ordinary", "for the benchmark"
TIMEOUT_S: Final = 600
_CONTENT_LENGTH: Final = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)
#: The types that pgjdbc declares for its parameters: varchar, int8, float8 and timestamptz.
_DECLARED_TYPES: Final = {str: 1043, int: 20, float: 701, datetime.datetime: 1184}


class Route(Enum):
    """A way in which statements reach the server."""

    HTTP = "HTTP"
    SIMPLE = "simple protocol"
    #: Parse, Bind, Describe and Execute for every statement, as node-postgres and lib/pq send them.
    UNNAMED = "unnamed statement"
    #: The same with declared types, as pgjdbc sends them.
    TYPED = "unnamed statement with types"
    PREPARED = "prepared statement"


@dataclass(frozen=True)
class Statement:
    """A text and the values of its parameters."""

    text: str
    values: Sequence[Any] = ()


class Connection(Protocol):
    """A session of a database."""

    def ask(self, statement: Statement) -> Sequence[Sequence[Any]]:
        """Run the statement and return its decoded rows. Raises RuntimeError if it fails."""

    def close(self) -> None: ...


def connect(node: Node, route: Route, *, user: str = SUPERUSER, setup: Sequence[str] = ()) -> Connection:
    """Open a session, and run the statements of ``setup`` in it."""
    connection = Http(node.http_port, user=user) if route is Route.HTTP else _Postgres(node, route, user)
    for text in setup:
        connection.ask(Statement(text))
    return connection


class Http:
    """A persistent HTTP connection. ``http.client`` would take more time for a small request than the server does."""

    def __init__(self, port: int, *, user: str = SUPERUSER) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = self._socket.makefile("rb")
        credentials = base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()
        self._headers = {"Host": f"127.0.0.1:{port}", "User-Agent": "benchmark"}
        self._headers |= {} if user == SUPERUSER else {"Authorization": f"Basic {credentials}"}

    def ask(self, statement: Statement) -> Sequence[Sequence[Any]]:
        body = {"stmt": statement.text, "args": statement.values} if statement.values else {"stmt": statement.text}
        return orjson.loads(self.post("/_sql", orjson.dumps(body), {"Content-Type": "application/json"}))["rows"]

    def post(self, target: str, body: bytes, headers: Mapping[str, str]) -> bytes:
        """Send a request and return the body of the reply. Raises RuntimeError unless it reports success."""
        lines = "".join(f"{name}: {value}\r\n" for name, value in (self._headers | dict(headers)).items())
        self._socket.sendall(f"POST {target} HTTP/1.1\r\n{lines}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        head = b"".join(iter(self._read_line, b"\r\n"))
        if length := _CONTENT_LENGTH.search(head):
            reply = self._reader.read(int(length[1]))
        else:
            reply = b"".join(iter(self._read_chunk, b"")) if b"chunked" in head else b""
        if not head.startswith(b"HTTP/1.1 2"):
            raise RuntimeError(f"{target} answers {head[:12]!r} {reply[:500]!r} to {body[:500]!r}")
        return reply

    def _read_line(self) -> bytes:
        if not (line := self._reader.readline()):
            raise RuntimeError("the server has closed the connection")
        return line

    def _read_chunk(self) -> bytes:
        return self._reader.read(int(self._read_line(), 16) + 2)[:-2]

    def close(self) -> None:
        self._reader.close()
        self._socket.close()


class _Postgres:
    """A session over PostgreSQL's protocol, with the messages that the route prescribes."""

    def __init__(self, node: Node, route: Route, user: str) -> None:
        self._connection = psycopg.connect(node.dsn, user=user, password=PASSWORD, autocommit=True)
        self._route = route
        self._names: dict[str, bytes] = {}

    def ask(self, statement: Statement) -> Sequence[Sequence[Any]]:
        session, text = self._connection.pgconn, statement.text.encode()
        values = [orjson.dumps(one) if isinstance(one, dict | list) else str(one).encode() for one in statement.values]
        if self._route is Route.SIMPLE:
            result = session.exec_(text)
        elif self._route is Route.PREPARED:
            if (name := self._names.get(statement.text)) is None:
                name = self._names[statement.text] = b"s%d" % len(self._names)
                self._check(session.prepare(name, text), statement)
            result = session.exec_prepared(name, values)
        else:
            types = [_DECLARED_TYPES.get(type(one), 0) if self._route is Route.TYPED else 0 for one in statement.values]
            result = session.exec_params(text, values, types)
        self._check(result, statement)
        if not result.ntuples:
            return []
        transformer = Transformer(self._connection)
        transformer.set_pgresult(result)
        return transformer.load_rows(0, result.ntuples, tuple)

    @staticmethod
    def _check(result: Any, statement: Statement) -> None:
        if result.status not in (ExecStatus.TUPLES_OK, ExecStatus.COMMAND_OK):
            raise RuntimeError(f"{statement}: {result.error_message.decode()}")

    def close(self) -> None:
        self._connection.close()


@dataclass(frozen=True)
class Asker:
    """One side of a comparison: a session, its server's processes, and the statement for each number."""

    connection: Connection
    pids: Sequence[int]
    write: Callable[[int], Statement]


def take_turns(askers: Sequence[Asker], *, rounds: int, runs: int) -> list[Latency]:
    """Let the askers run ``runs`` new statements in turn, and return the median of the rounds for each.

    Short turns make a change in the machine's speed affect all alike. A first round warms up, and does not count.
    """
    turns = [[_time(one, range(turn * runs, (turn + 1) * runs)) for one in askers] for turn in range(rounds + 1)]
    return [
        Latency(statistics.median(one.wall_ms for one in own), statistics.median(one.cpu_us for one in own))
        for own in zip(*turns[1:], strict=True)
    ]


def _time(asker: Asker, numbers: range) -> Latency:
    statements, spent = list(map(asker.write, numbers)), []
    cpu_began_s = cpu_seconds(asker.pids)
    for statement in statements:
        began = time.perf_counter()
        asker.connection.ask(statement)
        spent.append(time.perf_counter() - began)
    return Latency(statistics.median(spent) * 1000, (cpu_seconds(asker.pids) - cpu_began_s) / len(numbers) * 1e6)


def measure(pids: Sequence[int], workers: Sequence[Callable[[], int]], finish: Callable[[], object]) -> Cost:
    """Run the workers concurrently; each returns how much it has sent. ``finish`` adds only to the processor time."""
    began, cpu_began_s = time.perf_counter(), cpu_seconds(pids)
    with ThreadPoolExecutor(len(workers)) as pool:
        count = sum(pool.map(lambda work: work(), workers))
    wall_s = time.perf_counter() - began
    finish()
    return Cost(count, wall_s, cpu_seconds(pids) - cpu_began_s)


def create_user(node: Node) -> None:
    """Create the user who is no superuser, unless the data directory has it."""
    with contextlib.closing(connect(node, Route.HTTP)) as connection:
        if not connection.ask(Statement(f"SELECT 1 FROM sys.users WHERE name = '{USER}'")):
            connection.ask(Statement(f"CREATE USER {USER} WITH (password = '{PASSWORD}')"))
            connection.ask(Statement(f"GRANT DQL, DML, DDL TO {USER}"))
