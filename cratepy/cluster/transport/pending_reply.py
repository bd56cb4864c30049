"""Lets a request handler reply later without a task that waits for the result.

A request between nodes often waits only for the disk, and a task would cost more than the work itself. The handler
returns a :class:`PendingReply` instead, which the disk's completion callback completes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import trio

#: A completion callback, which receives the result or the error.
OnReply = Callable[[Any, BaseException | None], None]

_MISSING: Final = object()


class PendingReply:
    """A future for the reply to a request. It is completed once, and is used only on the event loop."""

    __slots__ = ("_answer", "_error", "_listeners")

    def __init__(self) -> None:
        self._answer: Any = _MISSING
        self._error: BaseException | None = None
        self._listeners: list[OnReply] = []

    @property
    def is_complete(self) -> bool:
        return self._answer is not _MISSING or self._error is not None

    def complete(self, answer: Any) -> None:
        assert not self.is_complete
        self._answer = answer
        self._notify_listeners()

    def fail(self, error: BaseException) -> None:
        assert not self.is_complete
        self._error = error
        self._notify_listeners()

    def _notify_listeners(self) -> None:
        listeners, self._listeners = self._listeners, []
        for listener in listeners:
            listener(self._answer, self._error)

    def when_complete(self, listener: OnReply) -> None:
        """Call ``listener`` with the result or the error on completion, or immediately if the reply is already
        complete.
        """
        if self.is_complete:
            listener(self._answer, self._error)
        else:
            self._listeners.append(listener)

    def cancel(self) -> None:
        """Do nothing when the requester stops waiting.

        The operation continues, because its outcome would otherwise be unknown.
        """

    async def wait(self) -> Any:
        """Wait for completion, then return the result or raise the error."""
        if not self.is_complete:
            completed = trio.Event()
            self._listeners.append(lambda _answer, _error: completed.set())
            await completed.wait()
        if self._error is not None:
            raise self._error
        return self._answer
