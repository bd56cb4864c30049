"""Turns an exception that has ended a client's request into the error that the client is told, and frees it."""

from __future__ import annotations

import logging

from cratepy.errors import CrateError, InternalError
from cratepy.types.memory_checks import nested_too_deeply

_log = logging.getLogger(__name__)


def explain_failure(raised: Exception, job_id: str | None = None) -> CrateError:
    """Return the error for the client. A bug is logged, and the client learns only the job to search the log for."""
    match raised:
        case CrateError():
            return raised
        case RecursionError():
            return nested_too_deeply("the statement")
        case _:
            _log.error("statement failed unexpectedly, job %s", job_id or "none", exc_info=raised)
            return InternalError(f"internal error, job {job_id or 'none'}").with_traceback(raised.__traceback__)


def drop_tracebacks(raised: BaseException) -> None:
    """Remove the tracebacks of an exception that has been answered, and of its causes.

    Their frames hold the request, and often the exception too, so they would live until the next collection of cycles.
    """
    pending = [raised]
    while pending:
        if (error := pending.pop()).__traceback__ is not None:
            error.__traceback__ = None
            pending += filter(None, (error.__cause__, error.__context__))
            pending += error.exceptions if isinstance(error, BaseExceptionGroup) else ()
