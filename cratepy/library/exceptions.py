"""Defines the exceptions of the public Python interface."""

from __future__ import annotations


class Error(Exception):
    """The base class of the exceptions that the Python interface raises."""


class SqlError(Error):
    """The server has refused a request, or a statement has failed.

    ``code`` is CrateDB's error code and ``sqlstate`` is PostgreSQL's; ``docs/reference/errors.md`` lists both.
    """

    def __init__(self, message: str, code: int, sqlstate: str) -> None:
        super().__init__(message, code, sqlstate)
        self.message, self.code, self.sqlstate = message, code, sqlstate

    def __str__(self) -> str:
        return f"{self.message} (code {self.code}, SQLSTATE {self.sqlstate})"


class DataError(Error, ValueError, TypeError):
    """A column cannot be inserted without changing a value. ``row`` counts from 1, or is None for the whole column."""

    def __init__(self, reason: str, column: str, row: int | None = None) -> None:
        super().__init__(reason, column, row)
        self.reason, self.column, self.row = reason, column, row

    def __str__(self) -> str:
        where = "" if self.row is None else f", row {self.row}"
        return f'Cannot insert column "{self.column}"{where}: {self.reason}'


class ConnectionFailed(Error, ConnectionError):
    """The node cannot be reached, or has not answered in full. A write that was sent may have been applied."""


class StartFailed(Error, RuntimeError):
    """A cluster could not be started. The message ends with the log of the node that failed, if one did."""
