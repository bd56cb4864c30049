"""Lets a load that skips invalid rows have each of its writes checked against foreign keys.

The load sets ``CHECKED_WRITE`` to a function. The write router then hands each write to that function, together with
the function that really writes, so that the router need not know about foreign keys.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, Final

from cratepy.execution.writes.routing.shard_batches import RowWrites

#: Takes some rows and the function that writes them, and returns the `WriteReport` of all of them.
CheckedWrite = Callable[[RowWrites, Callable[[RowWrites], Awaitable[Any]]], Awaitable[Any]]

#: Is set while such a load runs. See :mod:`cratepy.execution.references.skipped_rows`.
CHECKED_WRITE: Final[ContextVar[CheckedWrite | None]] = ContextVar("checked write", default=None)
