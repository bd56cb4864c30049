"""Compares the processor time of small statements and of agents' requests with an earlier commit.

``BENCH_COMMIT`` names the commit. Both versions use this environment's libraries, and get the same requests in many
short turns, so that the other work of the machine affects them alike.
"""

from __future__ import annotations

import contextlib
import http.client
import itertools
import json
import os
import time
from collections.abc import Callable

from benchmarks.common import Claim
from benchmarks.loads_and_keys import start_version
from benchmarks.regression import SLOWDOWN_MAX
from benchmarks.side_by_side import Prepared, Server
from harness.processes import Node
from harness.shop import TICK_MS, Request, encode_requests, observe

#: Release 0.6.0.
EARLIER = os.environ.get("BENCH_COMMIT", "a935f7013")
TURNS = 150
WARM_UP_TURNS = 20


class _Client:
    """Sends one turn of each kind of request to a node."""

    def __init__(self, stack: contextlib.ExitStack, node: Node, server: Server, ticks: list[list[Request]]) -> None:
        self.server = server
        self._ticks = ticks
        for table in ("single", "many", "bulk"):
            node.sql(f"CREATE TABLE {table} (id bigint PRIMARY KEY, name text, n bigint)")
        self._insert = Prepared(stack.enter_context(server.connect()), "INSERT INTO single VALUES ($1, $2, 0)")
        self._read = Prepared(stack.enter_context(server.connect()), "SELECT name FROM single WHERE id = $1")
        self._scan = Prepared(stack.enter_context(server.connect()), "SELECT sum(n) FROM single WHERE id > $1")
        self._cursor = stack.enter_context(server.connect()).cursor()
        self._http = stack.enter_context(contextlib.closing(http.client.HTTPConnection(node.host, node.http_port)))

    def insert(self, turn: int) -> None:
        for key in range(turn * 50, (turn + 1) * 50):
            self._insert.rows(b"%d" % key, b"name")

    def read(self, turn: int) -> None:
        for key in range(turn, turn + 200):
            assert self._read.rows(b"%d" % key) == 1

    def scan(self, turn: int) -> None:
        for low in range(turn, turn + 20):
            assert self._scan.rows(b"%d" % low) == 1

    def insert_many(self, turn: int) -> None:
        self._cursor.executemany("INSERT INTO many VALUES (%s, %s, 0)", _list_rows(turn, 1000))

    def update_many(self, turn: int) -> None:
        rows = [(name, key) for key, name in _list_rows(turn, 200)]
        self._cursor.executemany("UPDATE many SET name = %s WHERE id = %s", rows)

    def upsert_many(self, turn: int) -> None:
        text = "INSERT INTO many VALUES (%s, %s, 1) ON CONFLICT (id) DO UPDATE SET n = many.n + excluded.n"
        self._cursor.executemany(text, _list_rows(turn, 200))

    def insert_bulk(self, turn: int) -> None:
        for part in range(turn * 4, (turn + 1) * 4):
            body = {"stmt": "INSERT INTO bulk VALUES (?, ?, 0)", "bulk_args": _list_rows(part, 500)}
            self._post("/_sql", json.dumps(body).encode(), "application/json")

    def send_tick(self, turn: int) -> None:
        for request in self._ticks[turn]:
            self._post(request.path, request.body, request.content_type)

    def _post(self, path: str, body: bytes, content_type: str) -> None:
        encoding = {"Content-Encoding": "snappy"} if content_type.endswith("protobuf") else {}
        self._http.request("POST", path, body, {"Content-Type": content_type, **encoding})
        response = self._http.getresponse()
        reply = response.read()
        assert response.status < 300, reply


_KINDS: dict[str, Callable[[_Client, int], None]] = {
    "50 single inserts": _Client.insert,
    "200 reads by key": _Client.read,
    "20 scans": _Client.scan,
    "executemany of 1,000 inserts": _Client.insert_many,
    "executemany of 200 updates by key": _Client.update_many,
    "executemany of 200 upserts that add": _Client.upsert_many,
    "4 bulk requests of 500 rows": _Client.insert_bulk,
    "agents' metrics, logs and traces": _Client.send_tick,
}


def run() -> list[Claim]:
    count = WARM_UP_TURNS + TURNS
    first_ms = (time.time_ns() // 10**6 // TICK_MS - count) * TICK_MS
    ticks = [encode_requests([tick]) for tick in itertools.islice(observe(first_ms), count)]
    with contextlib.ExitStack() as stack:
        clients = [_Client(stack, *stack.enter_context(start_version(commit)), ticks) for commit in (None, EARLIER)]
        return [_measure(name, send, clients) for name, send in _KINDS.items()]


def _measure(name: str, send: Callable[[_Client, int], None], clients: list[_Client]) -> Claim:
    before: list[float] = []
    for turn in range(WARM_UP_TURNS + TURNS):
        if turn == WARM_UP_TURNS:
            before = [client.server.cpu_seconds() for client in clients]
        for client in clients if turn % 2 else reversed(clients):
            send(client, turn)
    ours, theirs = (client.server.cpu_seconds() - start for client, start in zip(clients, before, strict=True))
    return Claim(name, ours / TURNS * 1000, theirs / TURNS * 1000, "ms", EARLIER, SLOWDOWN_MAX, True)


def _list_rows(turn: int, count: int) -> list[tuple[int, str]]:
    return [(key, f"name {key}") for key in range(turn * count, (turn + 1) * count)]
