"""Bounds the work that a read does on the event loop, above all the unpacking of chunks and the building of indexes.

The event loop tries a read within a :class:`Budget`. Work is announced before it starts, which ends the attempt once
that is too much. The caller then repeats it on a worker thread. The unit is the time that unpacking a byte takes, about
a nanosecond. Work that only a cache miss causes calls :func:`spend_bytes`, and any other :func:`spend_work`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final, ParamSpec, TypeVar

from cratepy import limits
from cratepy.errors import Condition

_P = ParamSpec("_P")
_T = TypeVar("_T")

#: The cost of what the event loop must never do, such as a refresh.
TOO_SLOW: Final = 2**40


class _TooCold(Condition):
    """Ends an attempt that would hold the event loop for too long."""


class Budget:
    """The work that one attempt may do. With an infinite limit, it only counts the work."""

    __slots__ = ("left", "repeated")

    def __init__(self, limit: float) -> None:
        self.left = limit
        #: The part of the work so far that a repetition would have to do again, although the caches are then filled.
        self.repeated = 0

    def run(self, work: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T | None:
        """Return the result of ``work``, or None if it was interrupted because it exceeds the budget.

        It must be safe to repeat ``work`` after any of its reads from a segment.
        """
        token = _BUDGET.set(self)
        try:
            return work(*args, **kwargs)
        except _TooCold:
            return None
        finally:
            _BUDGET.reset(token)


_BUDGET: Final[ContextVar[Budget | None]] = ContextVar("read_budget", default=None)


def run_if_warm(work: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T | None:
    """Return the result of a lookup, or None if it was interrupted because too much of what it reads is not cached."""
    return Budget(limits.COLD_INLINE_BYTES).run(work, *args, **kwargs)


def spend_bytes(size: int) -> None:
    """Announce work that fills a cache, and takes as long as unpacking so many bytes. This may end the attempt."""
    if (budget := _BUDGET.get()) is not None:
        if size > budget.left:
            raise _TooCold
        budget.left -= size


def spend_work(nanoseconds: int) -> None:
    """Announce work that no cache saves, with a rough estimate of its time. This may end the attempt."""
    if (budget := _BUDGET.get()) is not None:
        if nanoseconds > budget.left:
            raise _TooCold
        budget.left -= nanoseconds
        budget.repeated += nanoseconds
