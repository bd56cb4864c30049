"""Keeps the event loop from unpacking chunks and building indexes, which can take a lookup by key many milliseconds.

The event loop tries a lookup through :func:`run_if_warm`. Work that only a cache miss causes calls :func:`spend_bytes`
before it starts, which ends the attempt once that is too much. The caller then repeats it on a worker thread.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final, ParamSpec, TypeVar

from cratepy import limits
from cratepy.errors import Condition

_P = ParamSpec("_P")
_T = TypeVar("_T")

#: The bytes that the running attempt may still produce, or None outside of one.
_BYTES_LEFT: Final[ContextVar[int | None]] = ContextVar("cold_bytes_left", default=None)


class _TooCold(Condition):
    """Ends an attempt that would hold the event loop for too long."""


def run_if_warm(work: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T | None:
    """Return the result of ``work``, or None if it was interrupted because too much of what it reads is not cached.

    It must be safe to repeat ``work`` after any of its reads from a segment.
    """
    token = _BYTES_LEFT.set(limits.COLD_INLINE_BYTES)
    try:
        return work(*args, **kwargs)
    except _TooCold:
        return None
    finally:
        _BYTES_LEFT.reset(token)


def spend_bytes(size: int) -> None:
    """Announce work that takes about as long as unpacking so many bytes. Inside :func:`run_if_warm`, this may raise."""
    if (left := _BYTES_LEFT.get()) is not None:
        if size > left:
            raise _TooCold
        _BYTES_LEFT.set(left - size)
