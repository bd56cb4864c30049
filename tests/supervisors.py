"""Builds supervisors of background tasks for tests that have no cluster service."""

from __future__ import annotations

import trio

from cratepy.errors import Condition, CrateError, first_cause
from cratepy.runtime.background import TaskSupervisor
from tests.fake_clock import FakeClock


class StrictSupervisor(TaskSupervisor):
    """Lets an unexpected error of a task fail the test, where a node would only log it."""

    def record_failure(self, task, error, subject=""):
        if not isinstance(first_cause(error), CrateError | Condition):
            raise error
        super().record_failure(task, error, subject)


def make_supervisor(kind=StrictSupervisor):
    """Return a supervisor whose node is never the master."""
    return kind(FakeClock(), is_master=lambda: False, wait_until=_wait_unless)


async def _wait_unless(condition):
    if not condition():
        await trio.sleep_forever()
