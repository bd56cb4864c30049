"""Lets a long computation on a thread end once nobody waits for its result."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

from cratepy.errors import Condition

#: Whoever runs work that it may abandon sets this on the work's thread.
IS_ABANDONED: Final[ContextVar[Callable[[], bool]]] = ContextVar("is_abandoned", default=lambda: False)


class Abandoned(Condition):
    """Ends work whose statement was killed, has timed out or has lost its client."""


def end_if_abandoned() -> None:
    """Raise Abandoned if the result of the current work would be dropped."""
    if IS_ABANDONED.get()():
        raise Abandoned
