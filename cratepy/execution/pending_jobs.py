"""Defines jobs that complete through a callback instead of a task.

A task that waits for the fsync of a single-row insert, or for a row from another node, costs as much as the work
itself. A statement that waits for one event is therefore a job with a completion callback. The callback is called
exactly once, on the event loop, with the answer, the error, or the reason why the job was stopped.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import Any

import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.execution.jobs import Job, JobRegistry

#: The number of rows written, or the rows of a query.
type Answer = int | list[tuple[Any, ...]] | pa.RecordBatch
#: Returns how many rows of a query's result the caller can encode without waiting.
CountInlineRows = Callable[[], float]
#: The completion callback.
OnAnswer = Callable[[Answer | CrateError], None]


class Unanswered(Enum):
    """The reason why starting a statement did not return an answer."""

    #: The completion callback will be called, or already has been.
    PENDING = "pending"
    #: Nothing was done and the callback will not be called. The caller must execute the statement in a task.
    NEEDS_TASK = "needs task"


class PendingJob:
    """A job that waits for a single event. It ends exactly once, through `complete` or `cancel`.

    Cancelling does not undo work that has already started.
    """

    __slots__ = ("_jobs", "_on_answer", "job")

    def __init__(self, job: Job, jobs: JobRegistry, *, on_answer: OnAnswer) -> None:
        self.job = job
        self._jobs = jobs
        self._on_answer = on_answer
        job.add(self)

    def cancel(self) -> None:
        """Complete the job with the error that says why it was stopped."""
        self.complete(self.job.stopped_error())

    def complete(self, answer: Answer | CrateError) -> None:
        """Finish the job and pass the answer to the completion callback, unless the job has already finished.

        Call this only when the answer would survive a failure of this node.
        """
        if self.job.is_finished:
            return
        if isinstance(answer, CrateError):
            self._jobs.finish(self.job, error=answer.message, rowcount=0)
        else:
            self._jobs.finish(self.job, error=None, rowcount=answer if isinstance(answer, int) else len(answer))
        self._on_answer(answer)
