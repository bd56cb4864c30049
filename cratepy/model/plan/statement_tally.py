"""Defines what a statement carries for ``pg_stat_statements``: its shape, and the counts of one execution.

The *handler node* is the one to which the client is connected. Other nodes report their counts to it.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import msgspec

#: Guards the row counts of all tallies, to which the threads of scans add.
_LOCK: Final = threading.Lock()


class StatementShape(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """What the statements of one user have in common if they differ only in values, comments and spelling."""

    query_id: int
    #: The statement with placeholders, such as ``SELECT name FROM users WHERE id = $1``.
    text: str
    #: True if a view hides rows from the user, who must then not learn how many were read.
    has_hidden_rows: bool = False
    #: True if the view's own expressions can fail for such a row, so that no error may quote a value.
    may_fail_on_hidden_rows: bool = False
    #: True for an UPDATE or DELETE, which reads each row that it changes, even if a primary does that on its behalf.
    reads_changed_rows: bool = False


class Tally(msgspec.Struct, gc=False, omit_defaults=True):
    """The counts of one execution on one node. Only the handler node's tally has the shape."""

    shape: StatementShape | None = None
    rows_read: int = 0
    #: A bulk request is one call for each row of parameters.
    calls: int = 1
    #: PostgreSQL's ``wait_event`` for each lock that the statement is waiting for.
    lock_waits: tuple[str, ...] = ()

    def add_rows(self, count: int) -> None:
        """Count rows that were read from a table. Any thread may call this."""
        with _LOCK:
            self.rows_read += count

    @contextmanager
    def count_lock_wait(self, event: str) -> Iterator[None]:
        """Show a wait in ``pg_stat_activity`` while the block runs."""
        self.lock_waits += (event,)
        try:
            yield
        finally:
            # The waits that a statement has at one time are all of one kind, so it does not matter which is removed.
            self.lock_waits = self.lock_waits[1:]

    def take_rows(self) -> int:
        """Return the rows that were read since the last call, to report them to the handler node."""
        with _LOCK:
            count, self.rows_read = self.rows_read, 0
        return count

    def rewind(self, rows_read: int) -> None:
        """Return to an earlier count, because a shortcut has given up and its rows will be read again."""
        with _LOCK:
            self.rows_read = min(self.rows_read, rows_read)
