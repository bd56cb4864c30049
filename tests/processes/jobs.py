"""Runs a statement in the background and finds it in sys.jobs."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable

import psycopg

from harness.processes import Node, SqlError, polls


def jobs_like(node: Node, marker: str) -> list[str]:
    rows = node.sql("SELECT id, stmt FROM sys.jobs WHERE stmt LIKE ?", [f"%{marker}%"])["rows"]
    return [job for job, statement in rows if "sys.jobs" not in statement]


def wait_running(node: Node, marker: str) -> str:
    for _ in polls(30):
        found = jobs_like(node, marker)
        if found:
            return found[0]
    raise AssertionError("the statement never appeared in sys.jobs")


class Running:
    """Runs a statement in its own thread and keeps its error."""

    def __init__(self, work: Callable[[], object]) -> None:
        self.error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, args=(work,), daemon=True)
        self._thread.start()

    def _run(self, work: Callable[[], object]) -> None:
        try:
            work()
        except (SqlError, psycopg.Error, OSError) as error:
            self.error = error

    def result(self) -> BaseException | None:
        self._thread.join(15)
        assert not self._thread.is_alive(), "the client never heard an answer"
        return self.error


def figure(session, sql, name):
    text = session.execute(f"EXPLAIN ANALYZE {sql}").fetchall()[-1][0]
    return sum(map(int, re.findall(rf"{name}=(\d+)", text)))
