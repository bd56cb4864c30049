"""Appends metrics to a server that is about to be killed, and checks afterwards that no row is lost or doubled.

The rows have repeated objects, a generated partition column and no primary key, so they take other write paths than the
keyed rows of :mod:`tests.crash.serving`.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import random
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import psycopg

from harness.processes import Node
from tests.corpus.answers import Failure
from tests.corpus.clients import HttpClient

CREATE: Final = """CREATE TABLE metrics (ts TIMESTAMPTZ, writer INT, n BIGINT, tags OBJECT AS (host TEXT), x DOUBLE
    PRECISION, day TIMESTAMPTZ GENERATED ALWAYS AS date_trunc('day', ts))
    CLUSTERED INTO 4 SHARDS PARTITIONED BY (day)"""
SELECT: Final = "SELECT writer, n, tags['host'], x FROM metrics"
_INSERT: Final = "INSERT INTO metrics (ts, writer, n, tags, x) VALUES (?, ?, ?, ?, ?)"
_HOSTS: Final = 50
#: A new partition begins every 10,000 rows of a writer.
_INTERVAL_MS: Final = 8_640

_Send = Callable[[Sequence[Sequence[Any]]], None]


class _Refused(Exception):
    """The server answered a write with an error."""


@dataclass(slots=True)
class Appender:
    """A client that appends numbered rows in requests of several sizes, until it is stopped or the server dies."""

    number: int
    node: Node
    chance: random.Random
    uses_http: bool
    #: The rows that must exist: those that were acknowledged, or found after an earlier restart.
    stored: set[int] = field(default_factory=set)
    #: The rows of the request that has no answer yet.
    unknown: range = range(0)
    acknowledged: int = 0
    unexpected: list[str] = field(default_factory=list)
    #: Set once a write of this round has been acknowledged, or the client has ended.
    has_written: threading.Event = field(default_factory=threading.Event)

    def run(self, is_over: threading.Event, closed_paths: str) -> None:
        try:
            with self._connect(f"SET closed_access_paths = '{closed_paths}'") as send:
                while not is_over.is_set():
                    first = self.unknown.stop
                    self.unknown = range(first, first + self.chance.choice((1, 1, 20, 200, 1_000)))
                    send([(n * _INTERVAL_MS, self.number, n, {"host": _host_of(n)}, n / 4) for n in self.unknown])
                    self.stored.update(self.unknown)
                    self.acknowledged += len(self.unknown)
                    self.has_written.set()
        except _Refused as error:
            self.unexpected.append(str(error))
        except psycopg.Error as error:
            if error.sqlstate is not None:  # A lost connection has none.
                self.unexpected.append(str(error))
        except OSError, ValueError, http.client.HTTPException:
            pass  # The server died before it answered.
        finally:
            self.has_written.set()

    @contextlib.contextmanager
    def _connect(self, setup: str) -> Iterator[_Send]:
        if self.uses_http:
            with contextlib.closing(HttpClient(self.node)) as client:
                _check_answer(client.ask(setup))
                yield lambda rows: _check_answer(client.write(_INSERT, rows))
        else:
            with psycopg.connect(self.node.dsn, autocommit=True) as session:
                session.execute(setup)
                yield lambda rows: session.cursor().executemany(
                    _INSERT.replace("?", "%s"), [(*row[:3], json.dumps(row[3]), row[4]) for row in rows]
                )

    def check(self, rows: Sequence[Sequence[Any]]) -> list[str]:
        """Return what is wrong with this client's part of the result of ``SELECT``, and adopt it as the known state."""
        own = [row[1:] for row in rows if row[0] == self.number]
        counts = Counter(n for n, _, _ in own)
        faults = {
            "lost": self.stored - counts.keys(),
            "doubled": {n for n, count in counts.items() if count > 1},
            "invented": counts.keys() - self.stored - set(self.unknown),
            "changed": {n for n, host, x in own if (host, x) != (_host_of(n), n / 4)},
        }
        self.stored = set(counts)
        self.has_written.clear()
        found = [f"writer {self.number}: {kind} rows {sorted(some)[:5]}" for kind, some in faults.items() if some]
        return self.unexpected + found


def _host_of(number: int) -> str:
    return f"host {number % _HOSTS}"


def _check_answer(answer: object) -> None:
    if isinstance(answer, Failure):
        raise _Refused(answer.message)
