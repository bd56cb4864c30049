"""Runs the workers of :mod:`tests.workers` against real nodes over both protocols, and resizes their table."""

from __future__ import annotations

import contextlib
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random
from typing import Final

from tests.chaos.answers import HttpClient, NotConnected, PostgresClient, Refused, Unknown
from tests.chaos.sessions import Activity, Session
from tests.simulation.nodes.ledger import Violation
from tests.workers.ledgers import Status
from tests.workers.workload import Reply, Request, Workload, make_reply

_RESIZES: Final = "resizes under workers"
_ANSWERS: Final = "answers to workers after a resize"
#: The checks that a complete run must pass at least once.
CHECKS: Final = (_RESIZES, _ANSWERS)
_WORKERS: Final = 4
_BURST_TASKS: Final = 8
_SETTINGS: Final = "number_of_replicas = 1, \"unassigned.node_left.delayed_timeout\" = '5s'"


class Workers:
    """The activities of the workers. They add each broken invariant to ``violations``."""

    def __init__(self, counts: Counter[str], violations: list[str]) -> None:
        self.violations = violations
        self._counts = counts
        self._workload = Workload("side.work")

    def create(self, session: Session) -> None:
        for statement in self._workload.list_setup(_SETTINGS):
            session.read(statement)

    def list_activities(self, *, pause_s: float, resize_pause_s: float) -> list[Activity]:
        return [
            Activity(self._compete, pause_s),
            Activity(self._resize, resize_pause_s, creates_shards=True),
        ]

    def finish(self, session: Session) -> None:
        """Judge the whole table, once the activities have ended."""
        session.read(f"REFRESH TABLE {self._workload.table}")
        try:
            self._workload.check_final_rows(session.read(self._workload.final_query))
        except Violation as violation:
            self.violations.append(str(violation))

    def _compete(self, session: Session, _number: int) -> None:
        """Run a burst of tasks. Their statements overlap, and the pauses leave the nodes time to recover."""
        chances = [Random(session.chance.random()) for _ in range(_BURST_TASKS)]
        with ThreadPoolExecutor(_WORKERS) as pool:
            list(pool.map(partial(self._run_task, session), chances))

    def _run_task(self, session: Session, chance: Random) -> None:
        task, reply = self._workload.draw_task(chance), None
        try:
            while request := self._workload.advance(task, reply):
                reply = _send(session, chance, request)
                self._counts[_ANSWERS] += reply.status is Status.DONE and self._counts[_RESIZES] > 0
        except Violation as violation:
            self.violations.append(str(violation))

    def _resize(self, session: Session, _number: int) -> None:
        query = "SELECT number_of_shards FROM information_schema.tables WHERE table_name = 'work'"
        ((before,),) = session.ask(query).rows
        shards = session.chance.choice([count for count in (1, 2, 3) if count != before])
        session.ask(f"ALTER TABLE {self._workload.table} SET (number_of_shards = {shards}) WITH (timeout = '30s')")
        self._counts[_RESIZES] += session.read(query) == [[shards]]


def _send(session: Session, chance: Random, request: Request) -> Reply:
    """Send a request once, in a new session on a node that can be reached."""
    protocol = chance.choice((HttpClient, PostgresClient))
    for node in chance.sample(session.nodes, len(session.nodes)):
        try:
            with contextlib.closing(protocol(node, session.closed_paths)) as client:
                rows, count, warnings = client.ask(*request)
            # Over HTTP, a count comes with one empty row.
            return make_reply([row for row in rows if row], count, warnings)
        except NotConnected:
            continue
        except Unknown:
            return Reply(Status.UNKNOWN)
        except Refused as error:
            if str(error).startswith(("InternalError", "XX000", "DuplicateKey", "23505")):
                raise Violation(f"{node.name} answered {request} with {error}") from error
            break
    return Reply(Status.REFUSED)
