"""Tracks the work that goes on after its statement or phase has ended, until it has really stopped.

A client gets its error as soon as its statement is cancelled, but a thread or the engine stops only at its next check.
That usually takes milliseconds. If it does not, the operator must be able to see what keeps the node busy.

A *job* is a running statement, and an *operation* is one phase of its plan on this node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from cratepy.execution.local_view import JobEntry, OperationEntry
from cratepy.model.masking import split_secrets
from cratepy.runtime.clock import Clock
from cratepy.support.records import dataclass

logger = logging.getLogger(__name__)

#: Work that runs for longer than this after its cancellation fails a node check and is logged.
STOPPING_S_MAX: Final = 5.0


@dataclass(slots=True)
class _Work:
    job: JobEntry
    operation: OperationEntry | None
    is_running: Callable[[], bool]
    since: float
    is_logged: bool = False


class AbandonedWork:
    """The abandoned work of one node. Use it on the event loop, except for the methods that list."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        #: This is replaced and never changed. Each entry holds a thread or waits for one, which bounds their number.
        self._work: list[_Work] = []

    def add(self, job: JobEntry, operation: OperationEntry | None, is_running: Callable[[], bool]) -> None:
        """Track work of a job, and of one of its phases if that is given, until ``is_running`` returns False."""
        self._forget_stopped()
        self._work = [*self._work, _Work(job, operation, is_running, self._clock.monotonic())]

    def list_jobs(self) -> list[JobEntry]:
        """Return the job of each piece of work that still runs."""
        return [work.job for work in self._work if work.is_running()]

    def list_operations(self) -> list[OperationEntry]:
        """Return the phase of each piece of work that still runs."""
        return [work.operation for work in self._work if work.operation is not None and work.is_running()]

    def list_overdue(self) -> list[str]:
        """Return the ids of the jobs whose work should have stopped by now."""
        return sorted({work.job.id for work in self._work if self._is_overdue(work) and work.is_running()})

    def log_overdue(self) -> None:
        """Log each piece of work once if it should have stopped by now."""
        self._forget_stopped()
        for work in self._work:
            if self._is_overdue(work) and not work.is_logged:
                work.is_logged = True
                logger.warning(
                    "job %s of user %s still runs %.0f s after it was cancelled: %s",
                    work.job.id,
                    work.job.username,
                    self._clock.monotonic() - work.since,
                    split_secrets(work.job.statement)[0],
                )

    def _is_overdue(self, work: _Work) -> bool:
        return self._clock.monotonic() - work.since > STOPPING_S_MAX

    def _forget_stopped(self) -> None:
        self._work = [work for work in self._work if work.is_running()]
