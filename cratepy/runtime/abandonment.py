"""Lets a long computation on a thread end once its result is no longer awaited, and reports it until then."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from cratepy.errors import Condition

#: Whoever runs work that it may abandon sets this on the work's thread.
IS_ABANDONED: Final[ContextVar[Callable[[], bool]]] = ContextVar("is_abandoned", default=lambda: False)
#: Takes a function that returns True while some abandoned work still runs. Any thread may call that function.
TrackWork = Callable[[Callable[[], bool]], None]
#: A statement or phase sets this in its tasks, to learn of the work that they leave behind.
TRACK_ABANDONED: Final[ContextVar[TrackWork | None]] = ContextVar("track_abandoned", default=None)


class Abandoned(Condition):
    """Ends work whose statement was killed, has timed out or has lost its client."""


def report_abandoned(is_running: Callable[[], bool]) -> None:
    """Report work for which the current task no longer waits to the task's statement, if it has one."""
    if (track := TRACK_ABANDONED.get()) is not None:
        track(is_running)


def end_if_abandoned() -> None:
    """Raise Abandoned if the result of the current work would be dropped."""
    if IS_ABANDONED.get()():
        raise Abandoned


@contextmanager
def abandoned_if(is_unwanted: Callable[[], bool]) -> Iterator[None]:
    """Add a further reason for which the work within the block counts as abandoned."""
    is_abandoned = IS_ABANDONED.get()
    token = IS_ABANDONED.set(lambda: is_unwanted() or is_abandoned())
    try:
        yield
    finally:
        IS_ABANDONED.reset(token)
