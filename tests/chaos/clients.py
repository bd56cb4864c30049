"""Clients that read, write, compare-and-set, increment, insert, delete and scan through all nodes, and record every
reply.

Each row is used for only a few rounds, so that its history stays short enough to be checked while the next rows are in
use. ``Clients.epoch`` selects the current rows.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence, Set
from typing import Final, Self

from harness.processes import Node, polls
from tests.chaos.answers import Answer, HttpClient, NotConnected, PostgresClient, Refused, Unknown
from tests.chaos.history import History, Row
from tests.chaos.linearizability import NEVER, Add, Call, CompareAndSet, Delete, Operation, Read, Write

CLIENTS: Final = 8
#: The keys of an epoch. The last registers are never deleted: a reinserted row restarts at ``_version`` 1, so a client
#: that compares only versions could mistake it for the deleted one.
REGISTERS: Final = range(8)
_LASTING: Final = range(4, 8)
COUNTERS: Final = range(8, 11)
KEYS_PER_EPOCH: Final = 100
#: The first key of the insert-only rows ("members").
FIRST_MEMBER: Final = 1_000_000_000
#: The pause between two calls of a client, which leaves CPU time for the nodes.
_PAUSE_S: Final = 0.01
#: A dead node refuses connections immediately, so pause longer.
_PAUSE_AFTER_REFUSAL_S: Final = 0.05
_PROGRESS_TIMEOUT_S: Final = 120.0

_COLUMNS: Final = "(id BIGINT PRIMARY KEY, epoch INTEGER, v BIGINT)"


def counters_of(epoch: int) -> list[int]:
    """Return the keys of an epoch's counters."""
    return [epoch * KEYS_PER_EPOCH + key for key in COUNTERS]


class Clients:
    """A context manager that runs the client threads. On exit it raises AssertionError if a client is still waiting for
    a reply.

    ``tables`` maps the tables for :meth:`create_tables` to their numbers of replicas. ``closed_paths`` is the value of
    ``closed_access_paths`` in their sessions.
    """

    def __init__(
        self, nodes: Sequence[Node], tables: Mapping[str, int], history: History, *, seed: int, closed_paths: str = ""
    ) -> None:
        self.epoch = 0
        self.closed_paths = closed_paths
        self.history = history
        #: The longest time that a client went without a successful call.
        self.longest_pause_s = 0.0
        #: Errors that no client should ever get.
        self.unexpected: list[str] = []
        #: The number of failed calls, by kind of error.
        self.errors: Counter[str] = Counter()
        #: The first full message of each kind of error.
        self.first_errors: dict[str, str] = {}
        self.successes = 0
        self.compares_seq_nos = True
        #: Tables that may be resized. A resize changes a row's ``_seq_no`` without a write.
        self.resized: set[str] = set()
        self._failures: list[Exception] = []
        self._nodes, self.replicas, self.tables = nodes, tables, [*tables]
        self._numbers = itertools.count(1)
        #: When each thread began the call that it is making.
        self._calling_since: dict[int, float] = {}
        self._is_over = threading.Event()
        self._may_call = threading.Event()
        self._may_call.set()
        self._threads = [
            threading.Thread(
                target=self._run, args=(random.Random(f"{seed}/{number}"),), name=f"client-{number}", daemon=True
            )
            for number in range(CLIENTS)
        ]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join(120)
            assert not thread.is_alive(), f"{thread.name} has waited for an answer for two minutes"
        if self._failures:
            raise ExceptionGroup("clients failed", self._failures)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Start no calls during the block. Calls that are under way continue."""
        was_running = self._may_call.is_set()
        self._may_call.clear()
        try:
            yield
        finally:
            if was_running:
                self._may_call.set()

    def create_tables(self, *, shards: int, epochs: int) -> None:
        """Create the tables and insert all counters, so that an UPDATE always finds them."""
        keys = [key for epoch in range(epochs) for key in counters_of(epoch)]
        for table, replicas in self.replicas.items():
            self._nodes[0].sql(
                f"CREATE TABLE {table} {_COLUMNS} CLUSTERED INTO {shards} SHARDS WITH (number_of_replicas = {replicas},"
                " \"unassigned.node_left.delayed_timeout\" = '5s')"
            )
            self._nodes[0].sql(f"INSERT INTO {table} (id, v) VALUES (?, 0)", bulk_args=[[key] for key in keys])
            self.history.initial.update({(table, key): 0 for key in keys})

    def wait_for_calls(self, count: int) -> None:
        """Wait until ``count`` more calls have succeeded. Raise AssertionError on timeout."""
        before = self.successes
        for _ in polls(_PROGRESS_TIMEOUT_S):
            if self.successes >= before + count:
                return
        raise AssertionError("clients do not get answers any more")

    def wait_until_recorded(self, moment: float) -> None:
        """Wait until the history has all calls that began before a time of ``time.monotonic``."""
        for _ in polls(2 * _PROGRESS_TIMEOUT_S):
            if all(begun >= moment for begun in self._calling_since.copy().values()):
                return
        raise AssertionError("a client gets no answer")

    def rows_of(self, epoch: int) -> list[Row]:
        keys = [epoch * KEYS_PER_EPOCH + key for key in (*REGISTERS, *COUNTERS)]
        return [(table, key) for table in self.tables for key in keys]

    # --- one client --------------------------------------------------------------------------------------------------

    def _run(self, chance: random.Random) -> None:
        connections = [kind(node, self.closed_paths) for node in self._nodes for kind in (HttpClient, PostgresClient)]
        answered = time.monotonic()
        try:
            while not self._is_over.is_set():
                if not self._may_call.is_set():
                    self._may_call.wait()
                    answered = time.monotonic()
                client = _Client(chance.choice(connections), self.history, self._numbers, self.resized)
                try:
                    self._one_call(client, chance)
                except (Refused, Unknown) as error:
                    kind = str(error).split("[")[0].split("\n")[0]
                    self.errors[kind] += 1
                    self.first_errors.setdefault(kind, f"{client.node_name}: {error}")
                    if "InternalError" in str(error) or "XX000" in str(error):
                        self.unexpected.append(str(error))
                    self._is_over.wait(_PAUSE_AFTER_REFUSAL_S)
                else:
                    now = time.monotonic()
                    with self.history.lock:
                        self.successes += 1
                        self.longest_pause_s = max(self.longest_pause_s, now - answered)
                    answered = now
                    self._is_over.wait(_PAUSE_S)
        except Exception as error:  # re-raised when the clients are stopped
            self._failures.append(error)
        finally:
            for connection in connections:
                connection.close()

    def _one_call(self, client: _Client, chance: random.Random) -> None:
        table, epoch = chance.choice(self.tables), self.epoch
        register = (table, epoch * KEYS_PER_EPOCH + chance.choice(REGISTERS))
        lasting = (table, epoch * KEYS_PER_EPOCH + chance.choice(_LASTING))
        counter = (table, epoch * KEYS_PER_EPOCH + chance.choice(COUNTERS))
        calls: list[tuple[int, Callable[[], object]]] = [
            (20, lambda: client.read(register)),
            (12, lambda: client.write(register)),
            (12 * self.compares_seq_nos, lambda: client.compare_and_set(register, "_seq_no", "_primary_term")),
            (12, lambda: client.compare_and_set(lasting, "_version")),
            (4, lambda: client.delete(register) if register[1] % KEYS_PER_EPOCH not in _LASTING else None),
            (8, lambda: client.add(counter, is_upsert=chance.random() < 0.5)),
            (8, lambda: client.read(counter)),
            (20, lambda: client.insert(table, epoch, chance.choice((1, 1, 1, 4)))),
            (3, lambda: client.search(table, epoch, is_refreshed=chance.random() < 0.5)),
        ]
        self._calling_since[threading.get_ident()] = time.monotonic()
        try:
            chance.choices([call for _, call in calls], [weight for weight, _ in calls])[0]()
        finally:
            del self._calling_since[threading.get_ident()]


class _Client:
    """Each method runs one statement (compare_and_set runs two) and records it in the history."""

    def __init__(
        self,
        connection: HttpClient | PostgresClient,
        history: History,
        numbers: itertools.count[int],
        resized: Set[str],
    ) -> None:
        self._connection, self._history, self._numbers = connection, history, numbers
        self._resized = resized
        self.node_name = connection.node_name

    def _ask(
        self, statement: str, parameters: Sequence[object], row: Row | None = None, change: Operation | None = None
    ) -> tuple[Answer, float, float]:
        """Run a statement and return its reply, start time and end time.

        If it fails, record the attempted ``change`` of the row.
        """
        begun = time.monotonic()
        try:
            try:
                answer = self._connection.ask(statement, parameters)
            finally:
                what = f"{time.strftime('%H:%M:%S')}, {self._connection.node_name}: {statement}"
                self._history.slowest = max(self._history.slowest, (time.monotonic() - begun, what))
        except Unknown:
            self._history.outcomes["unknown"] += 1
            if row is not None and change is not None:
                self._history.add(row, Call(begun, NEVER, change))
            raise
        except Refused as error:
            self._history.outcomes["unreachable" if isinstance(error, NotConnected) else "failed"] += 1
            if row is not None and change is not None:
                self._history.refuse(row, Call(begun, time.monotonic(), change), str(error))
            raise
        self._history.outcomes["ok"] += 1
        return answer, begun, time.monotonic()

    def read(self, row: Row) -> Sequence[int] | None:
        """Read and return the row's value and versions, or None if it does not exist."""
        statement = f"SELECT v, _seq_no, _primary_term, _version FROM {row[0]} WHERE id = ?"
        answer, begun, ended = self._ask(statement, [row[1]])
        found = answer.rows[0] if answer.rows else None
        self._history.add(row, Call(begun, ended, Read(found[0] if found else None)))
        return found

    def write(self, row: Row) -> None:
        value = next(self._numbers)
        statement = f"INSERT INTO {row[0]} (id, v) VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET v = excluded.v"
        answer, begun, ended = self._ask(statement, [row[1], value], row, Write(value))
        assert answer.row_count == 1
        self._history.add(row, Call(begun, ended, Write(value)))

    def compare_and_set(self, row: Row, *versions: str) -> None:
        """Read the row, and update it if its versions are unchanged.

        Of two concurrent clients, at most one may succeed.
        """
        found = self.read(row)
        if found is None:
            return
        expected, seq_no, term, version = found
        known = {"_seq_no": seq_no, "_primary_term": term, "_version": version}
        condition = "".join(f" AND {name} = ?" for name in versions)
        operation = CompareAndSet(expected, next(self._numbers))
        answer, begun, ended = self._ask(
            f"UPDATE {row[0]} SET v = ? WHERE id = ?{condition}",
            [operation.value, row[1], *(known[name] for name in versions)],
            row,
            operation,
        )
        if answer.row_count == 0 and "_seq_no" in versions and row[0] in self._resized:
            self._history.refuse(row, Call(begun, ended, operation), "the row has another _seq_no")
            return
        self._history.add(
            row, Call(begun, ended, CompareAndSet(expected, operation.value, was_done=answer.row_count == 1))
        )

    def delete(self, row: Row) -> None:
        answer, begun, ended = self._ask(f"DELETE FROM {row[0]} WHERE id = ?", [row[1]], row, Delete())
        self._history.add(row, Call(begun, ended, Delete(was_there=answer.row_count == 1)))

    def add(self, row: Row, *, is_upsert: bool) -> None:
        if is_upsert:
            statement = f"INSERT INTO {row[0]} (id, v) VALUES (?, 1) ON CONFLICT (id) DO UPDATE SET v = v + 1"
        else:
            statement = f"UPDATE {row[0]} SET v = v + 1 WHERE id = ?"
        answer, begun, ended = self._ask(statement, [row[1]], row, Add())
        # An UPDATE that found no row counts as reading its absence.
        self._history.add(row, Call(begun, ended, Add() if answer.row_count == 1 else Read(None)))

    def insert(self, table: str, epoch: int, count: int) -> None:
        """Insert ``count`` new members with one statement."""
        keys = [FIRST_MEMBER + next(self._numbers) for _ in range(count)]
        members = self._history.members
        # They may become visible before the reply arrives.
        members.update({(table, key): "unknown" for key in keys})
        statement = f"INSERT INTO {table} (id, epoch) VALUES " + ", ".join(["(?, ?)"] * count)
        try:
            answer, _, ended = self._ask(statement, [value for key in keys for value in (key, epoch)])
        except Refused:
            # A multi-row statement may have been applied in part.
            if count == 1:
                members[table, keys[0]] = "refused"
            raise
        if answer.row_count == count:
            members.update({(table, key): "ok" for key in keys})
            self._history.acknowledged.update({(table, key): ended for key in keys})

    def search(self, table: str, epoch: int, *, is_refreshed: bool) -> None:
        """Scan the epoch's members and record them. A row that a scan has returned must never disappear."""
        if is_refreshed:
            self._ask(f"REFRESH TABLE {table}", [])
        answer, _, ended = self._ask(f"SELECT id FROM {table} WHERE epoch = ?", [epoch])
        self._history.record_scan(table, (key for (key,) in answer.rows), ended)
