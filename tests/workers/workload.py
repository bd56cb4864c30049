"""Decides what the workers send, without any input or output of its own.

A worker repeats tasks. A task is a generator that yields requests, is sent the reply to each, and raises Violation.
Any number of tasks may wait for replies, but only one runs at a time. All workers change the same row until it has
had its rule's number of changes, so that they often meet, and often on a row that no refresh has seen.
"""

from __future__ import annotations

import itertools
import re
import threading
from collections import Counter
from collections.abc import Collection, Generator, Sequence
from random import Random
from typing import Any, Final, NamedTuple

from tests.simulation.nodes.ledger import Violation
from tests.workers import shapes
from tests.workers.ledgers import RULES, Change, QueueLedger, RowLedger, Status

#: Of every ``_CYCLE_TASKS`` consecutive tasks, the last ``_QUEUE_TASKS`` compete for the queue.
_CYCLE_TASKS: Final = 40
_QUEUE_TASKS: Final = 8
_AMOUNT_SPREAD: Final = 5
#: A query that can reach neither a primary nor a master answers from the last refresh, with this warning.
_STALE_WARNING: Final = "The result may lack the latest writes"
_VALUE: Final = re.compile(r"\$([a-z]+)")


class Request(NamedTuple):
    """A statement with a ``?`` for each parameter."""

    text: str
    parameters: Sequence[int | str]


class Reply(NamedTuple):
    status: Status
    rows: Sequence[Sequence[Any]] = ()
    row_count: int = 0
    may_be_stale: bool = False


Task = Generator[Request, Reply]


class Workload:
    """The tasks and ledgers of all workers on one table."""

    def __init__(self, table: str) -> None:
        self.table, self._amounts = table, f"{table}_amounts"
        self.final_query = f"SELECT id, n, words FROM {table}"
        #: How often each shape has changed or returned a row, and how many statements had each status.
        self.successes: Counter[str] = Counter()
        self.statuses: Counter[Status] = Counter()
        self._rows: list[RowLedger] = []
        self._queue = QueueLedger()
        self._numbers, self._tasks = itertools.count(1), itertools.count()
        self._rules = itertools.cycle(RULES)
        self._lock = threading.Lock()

    def list_setup(self, settings: str | None) -> list[str]:
        """Return repeatable statements that create the tables with these settings, or with None for PostgreSQL."""
        clause = "" if settings is None else f"CLUSTERED INTO {{}} SHARDS WITH ({settings})"
        amounts = ", ".join(f"({amount}, {amount})" for amount in shapes.AMOUNTS)
        return [
            f"CREATE TABLE IF NOT EXISTS {self.table} {shapes.COLUMNS} {clause.format(2)}",
            f"CREATE TABLE IF NOT EXISTS {self._amounts} {shapes.AMOUNT_COLUMNS} {clause.format(1)}",
            f"INSERT INTO {self._amounts} VALUES {amounts} ON CONFLICT DO NOTHING",
            *([] if settings is None else [f"REFRESH TABLE {self._amounts}"]),
        ]

    def draw_task(self, chance: Random) -> Task:
        if next(self._tasks) % _CYCLE_TASKS >= _CYCLE_TASKS - _QUEUE_TASKS:
            yield from self._work_on_queue(chance)
            return
        row = next((row for row in self._rows if len(row.changes) < row.rule.changes), None)
        if row is None:
            row = RowLedger(next(self._numbers), next(self._rules))
            if not (yield from self._insert(chance, row.key, ref=row.key, n=row.rule.first_n)):
                return
            self._rows.append(row)
        else:
            yield from self._change(chance, row)
        if chance.random() < 0.5:
            yield from self._read(chance, row)

    def advance(self, task: Task, reply: Reply | None) -> Request | None:
        """Give a task its reply, or None to start it, in any thread. Return its next request, or None at its end."""
        with self._lock:
            try:
                return task.send(reply)
            except StopIteration:
                return None

    def check_final_rows(self, rows: Sequence[Sequence[Any]]) -> None:
        """Judge the result of ``final_query``, which has to follow the last task and a refresh. Raises Violation."""
        found: dict[int, list[Sequence[Any]]] = {}
        for key, *values in rows:
            found.setdefault(key, []).append(values)
        for row in self._rows:
            row.check("the final scan", row.list_answered(), found.get(row.key, []))
        self._queue.check({key: n for key, n, _ in rows})

    def _insert(self, chance: Random, key: int, *, ref: int, n: int) -> Generator[Request, Reply, bool]:
        shape = self._draw_shape(chance, shapes.INSERTS)
        reply = yield from self._send(chance, shape, shapes.INSERTS[shape], key=key, ref=ref, n=n)
        if reply.status is Status.DECLINED:
            raise Violation(f"'{shape}' counted no row for the new key {key}")
        return reply.status is Status.DONE

    def _change(self, chance: Random, row: RowLedger) -> Task:
        shape, by = self._draw_shape(chance, shapes.CHANGES), chance.choice(("id", "ref"))
        text, operand = shapes.CHANGES[shape]
        text = text.replace("{guard}", row.rule.guard.format(operand))
        text = text.replace("{value}", row.rule.value.format(operand))
        amount = chance.randint(1, _AMOUNT_SPREAD) + row.rule.growth * len(row.changes)
        word, answered = f"w{next(self._numbers)}", row.list_answered()
        change = row.changes[word] = Change(f"{shape} by {by}" if "{by}" in text else shape, amount)
        reply = yield from self._send(chance, shape, text, by=by, key=row.key, amount=amount, word=f"{word} ")
        change.status = reply.status
        if reply.rows:
            row.check(shape, [*answered, word], reply.rows)
        elif reply.status is Status.DECLINED:
            # Later changes could hide that the condition still held.
            yield from self._read(chance, row)

    def _read(self, chance: Random, row: RowLedger) -> Task:
        shape, by = self._draw_shape(chance, shapes.READS), chance.choice(("id", "ref"))
        answered = row.list_answered()
        reply = yield from self._send(chance, shape, shapes.READS[shape], by=by, key=row.key, copy=next(self._numbers))
        if reply.may_be_stale:
            if reply.rows:
                row.check(shape, (), reply.rows)
        elif reply.status in (Status.DONE, Status.DECLINED):
            row.check(shape, answered, reply.rows)

    def _work_on_queue(self, chance: Random) -> Task:
        queue, key, claim = self._queue, next(self._numbers), next(self._numbers)
        if chance.random() < 0.7 and (yield from self._insert(chance, key, ref=shapes.QUEUE, n=0)):
            queue.record_job(key)
        shape = self._draw_shape(chance, shapes.CLAIMS)
        left = None if "DELETE" in shapes.CLAIMS[shape] else claim
        queue.unknown.append(left)
        reply = yield from self._send(chance, shape, shapes.CLAIMS[shape], claim=claim)
        if reply.status is not Status.UNKNOWN:
            queue.unknown.remove(left)
        for (job,) in reply.rows:
            queue.record_claim(shape, job, left)

    def _draw_shape(self, chance: Random, names: Collection[str]) -> str:
        """Prefer the shapes that have not succeeded yet, so that a short run has them all."""
        return chance.choices([*names], [1 if self.successes[name] else 10 for name in names])[0]

    def _send(
        self, chance: Random, shape: str, text: str, *, by: str = "id", **values: int | str
    ) -> Generator[Request, Reply, Reply]:
        text = text.format(table=self.table, amounts=self._amounts, by=by)
        if chance.random() < 0.25:
            reply = yield Request(_VALUE.sub(lambda name: repr(values[name[1]]), text), ())
        else:
            reply = yield Request(_VALUE.sub("?", text), [values[name] for name in _VALUE.findall(text)])
        if reply.row_count not in (0, 1):
            raise Violation(f"'{shape}' counted {reply.row_count} rows for {values}: {reply.rows}")
        if reply.may_be_stale and not text.startswith("SELECT"):
            raise Violation(f"the write '{shape}' went on although it may have missed rows")
        self.statuses[reply.status] += 1
        self.successes[shape] += 0 if reply.may_be_stale else reply.row_count
        return reply


def make_reply(rows: Sequence[Sequence[Any]], row_count: int, warnings: Sequence[str] = ()) -> Reply:
    """Return the reply for a statement that ended without an error."""
    may_be_stale = any(warning.startswith(_STALE_WARNING) for warning in warnings)
    return Reply(Status.DONE if row_count else Status.DECLINED, rows, row_count, may_be_stale)
