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
