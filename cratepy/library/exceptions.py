"""Defines the exceptions of the public Python interface."""

from __future__ import annotations


class Error(Exception):
    """The base class of the exceptions that the Python interface raises."""


class SqlError(Error):
    """The server has refused a request, or a statement has failed.

    ``code`` is CrateDB's error code and ``sqlstate`` is PostgreSQL's; ``docs/errors.md`` lists both.
    """

    def __init__(self, message: str, code: int, sqlstate: str) -> None:
        super().__init__(message, code, sqlstate)
        self.message, self.code, self.sqlstate = message, code, sqlstate

    def __str__(self) -> str:
        return f"{self.message} (code {self.code}, SQLSTATE {self.sqlstate})"


class ConnectionFailed(Error, ConnectionError):
    """The node cannot be reached, or has not answered in full. A write that was sent may have been applied."""


class StartFailed(Error, RuntimeError):
    """A cluster could not be started. The message ends with the log of the node that failed, if one did."""
