"""Repeatedly kills a whole server under write load and checks that every acknowledged change survives.

Clients write over HTTP (single inserts, upserts, deletes, bulk). For each key, a client tracks the acknowledged value
and the values that got no reply; after a restart the key must have one of them. A concurrent reader queries the keys
being written, and any value it saw, or a later one, must survive too. Other clients append metrics
(:mod:`tests.crash.appending`), in every second round with all access paths closed, or make transfers in transactions
(:mod:`tests.transfers`).
"""

from __future__ import annotations

import math
import random
import tempfile
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from harness.processes import Cluster, SqlError, polls
from tests.crash import appending
from tests.crash.killing import strace_refusal
from tests.transfers.real_nodes import Transfers

_CLIENTS: Final = 3
_KEYS: Final = 40
#: Whether each client that appends metrics uses HTTP. Concurrent requests over HTTP may be combined.
_APPENDERS: Final = (True, True, True, False)
#: Delay each sync by 30 ms, so that most kills fall between a write and its sync. ``-D`` keeps the server's process id.
_SLOW_DISK: Final = (
    *("strace", "-D", "-f", "-qq", "--seccomp-bpf", "-o", "/dev/null"),
    *("-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_enter=30000"),
)


@dataclass(slots=True)
class Client:
    """A client that writes its own keys until it is stopped or the server dies."""

    number: int
    cluster: Cluster
    chance: random.Random
    #: The acknowledged value of each key, or None if it is absent.
    known: dict[str, int | None] = field(default_factory=dict)
    #: The values sent since then whose outcome is unknown, by key.
    unknown: dict[str, list[int | None]] = field(default_factory=dict)
    acknowledged: int = 0
    unexpected: list[str] = field(default_factory=list)
    value: int = 0
    #: The last value that the reader saw for each key. Values only increase.
    shown: dict[str, int] = field(default_factory=dict)
    #: The number of each key's last deletion, drawn from the same counter as the values.
    deleted: dict[str, int] = field(default_factory=dict)
    reads: int = 0

    def run(self, is_over: threading.Event) -> None:
        while not is_over.is_set():
            keys = self.chance.sample(range(_KEYS), self.chance.choice((1, 1, 1, 4)))
            try:
                self._write([f"{self.number}-{key}" for key in keys])
            except SqlError as error:
                self.unexpected.append(error.message)
                return
            except OSError, ValueError:
                return  # The server died before it answered.

    def read(self, is_over: threading.Event) -> None:
        """Read rows whose writes are in flight, until stopped or the server dies."""
        node = self.cluster.nodes[0]
        while not is_over.is_set():
            for key in list(self.unknown):
                try:
                    rows = node.sql("SELECT v FROM ledger WHERE id = ?", [key], timeout_s=30)["rows"]
                except SqlError as error:
                    self.unexpected.append(error.message)
                    return
                except OSError, ValueError:
                    return
                self.reads += 1
                if rows:
                    self.shown[key] = rows[0][0]

    def _write(self, keys: list[str]) -> None:
        node = self.cluster.nodes[0]
        wanted: dict[str, int | None] = {}
        for key in keys:
            self.value += 1
            wanted[key] = None if len(keys) == 1 and self.chance.random() < 0.2 else self.value
            if wanted[key] is None:
                self.deleted[key] = self.value
            self.unknown.setdefault(key, []).append(wanted[key])
        statement = "INSERT INTO ledger (id, v, t) VALUES (?, ?, ?) ON CONFLICT (id) DO UPDATE SET v = excluded.v"
        if len(keys) > 1:
            rows = [[key, value, "x" * (self.value % 300)] for key, value in wanted.items()]
            results = node.sql(statement, bulk_args=rows, timeout_s=30)["results"]
            assert all(result["rowcount"] == 1 for result in results), results
        elif wanted[keys[0]] is None:
            node.sql("DELETE FROM ledger WHERE id = ?", [keys[0]], timeout_s=30)
        else:
            node.sql(statement, [keys[0], wanted[keys[0]], "y"], timeout_s=30)
        for key, value in wanted.items():
            self.known[key] = value
            del self.unknown[key]
        self.acknowledged += len(keys)

    def check(self, found: dict[str, int]) -> list[str]:
        """Return a description of each unexpected value in ``found``, and adopt ``found`` as the known state."""
        wrong = list(self.unexpected)
        for key in (f"{self.number}-{key}" for key in range(_KEYS)):
            possible = [self.known.get(key), *self.unknown.get(key, [])]
            if found.get(key) not in possible:
                wrong.append(f"{key} is {found.get(key)}, expected one of {possible}")
            if found.get(key, self.deleted.get(key, 0)) < self.shown.get(key, 0):
                wrong.append(f"{key} is {found.get(key)}, a reader was shown {self.shown[key]}")
            self.known[key] = found.get(key)
        self.unknown.clear()
        return wrong


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerKills:
    """What the clients of a server that was killed repeatedly have done and found."""

    kills: int
    #: The acknowledged changes of rows, and the reads that ran at the same time.
    changes: int
    reads: int
    wrong: list[str]


def serve_and_kill(rounds: int, seed: int, *, deadline: float = math.inf) -> ServerKills:
    """Kill the server ``rounds`` times, or until a round ends after the deadline."""
    kills = 0
    chance = random.Random(seed)
    wrong: list[str] = []
    with (
        tempfile.TemporaryDirectory(prefix="crash-kill-server-") as directory,
        Cluster(Path(directory), size=1) as cluster,
    ):
        node = cluster.nodes[0]
        if strace_refusal() is None:
            node.prefix = _SLOW_DISK
        node.sql("CREATE TABLE ledger (id TEXT PRIMARY KEY, v BIGINT, t TEXT) CLUSTERED INTO 3 SHARDS")
        clients = [Client(number, cluster, random.Random(seed * 10 + number)) for number in range(_CLIENTS)]
        node.sql(appending.CREATE)
        appenders = [
            appending.Appender(number, node, random.Random(chance.random()), uses_http)
            for number, uses_http in enumerate(_APPENDERS)
        ]
        transfers = Transfers([node], random.Random(seed))
        transfers.create("number_of_replicas = 0")
        for number in range(rounds):
            is_over = threading.Event()
            threads = [
                threading.Thread(target=work, args=(is_over,))
                for client in clients
                for work in (client.run, client.read)
            ]
            closed_paths = "all" if number % 2 else ""
            threads += [threading.Thread(target=one.run, args=(is_over, closed_paths)) for one in appenders]
            threads.append(threading.Thread(target=_transfer_until, args=(is_over, transfers, wrong)))
            for thread in threads:
                thread.start()
            for one in appenders:
                one.has_written.wait()
            is_over.wait(0.2 + chance.expovariate(3))
            node.kill()
            kills += 1
            is_over.set()
            for thread in threads:
                thread.join()
            node.start()
            cluster.wait_ready()
            found = dict(_read_table(cluster, "ledger", "SELECT id, v FROM ledger"))
            appended = _read_table(cluster, "metrics", appending.SELECT)
            wrong += [line for client in clients for line in client.check(found)]
            wrong += [line for one in appenders for line in one.check(appended)]
            try:
                transfers.check()
            except AssertionError as error:
                wrong.append(repr(error))
            if wrong or time.monotonic() > deadline:
                break
    changes = transfers.commits + sum(client.acknowledged for client in (*clients, *appenders))
    return ServerKills(kills=kills, changes=changes, reads=sum(client.reads for client in clients), wrong=wrong)


def _transfer_until(is_over: threading.Event, transfers: Transfers, wrong: list[str]) -> None:
    try:
        while not is_over.is_set():
            transfers.run_burst()
    except Exception as error:  # The main thread reports it.
        wrong.append(repr(error))


def _read_table(cluster: Cluster, table: str, query: str) -> list[Any]:
    failure: SqlError | None = None
    for _ in polls(30):
        try:
            cluster.nodes[0].sql(f"REFRESH TABLE {table}")
            return cluster.nodes[0].sql(query)["rows"]
        except SqlError as error:
            failure = error
    raise AssertionError(f"the table does not come back: {failure}")
