"""Provides :class:`Future`, a result that arrives later on the event loop, with or without a task that waits for it.

Many operations wait only for one fsync or for one reply from another node, and a task would cost more than the work
itself. Such an operation returns a future, which the callback of the disk or the connection completes.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Any

import trio

#: A callback for the end of an operation that has no result. It receives the error, or None on success.
OnDone = Callable[[BaseException | None], None]


class Future[T]:
    """A value or an error that is set once. Use it only on the event loop.

    Cancelling a task that waits does not stop the operation, because its outcome would then be unknown.
    """

    __slots__ = ("_error", "_listeners", "_value", "is_complete")

    def __init__(self) -> None:
        self.is_complete = False
        self._listeners: tuple[Callable[[T, BaseException | None], None], ...] = ()

    def complete(self, value: T, error: BaseException | None = None) -> None:
        """Set the value, or the error if there is one, and call the listeners in the order in which they were added."""
        assert not self.is_complete
        self.is_complete = True
        self._value, self._error = value, error
        listeners, self._listeners = self._listeners, ()
        for listener in listeners:
            listener(value, error)

    def fail(self: Future[Any], error: BaseException) -> None:
        """Complete the future with an error."""
        self.complete(None, error)

    def when_complete(self, listener: Callable[[T, BaseException | None], None]) -> None:
        """Call ``listener`` with the value and the error on completion, or now if the future is already complete.

        The value is meaningful only if the error is None.
        """
        if self.is_complete:
            listener(self._value, self._error)
        else:
            self._listeners += (listener,)

    def then[U](self, convert: Callable[[T, BaseException | None], U]) -> Future[U]:
        """Return a future for what ``convert`` makes of this future's value and error. ``convert`` must not raise."""
        converted: Future[U] = Future()
        self.when_complete(lambda value, error: converted.complete(convert(value, error)))
        return converted

    async def wait(self) -> T:
        """Wait for completion, then return the value or raise the error."""
        if not self.is_complete:
            completed = trio.Event()
            self.when_complete(lambda _value, _error: completed.set())
            await completed.wait()
        if self._error is not None:
            raise self._error
        return self._value


class Countdown:
    """Counts the operations that one waiter needs, such as the syncs of three shards. Any thread may use it."""

    __slots__ = ("_count", "_errors", "_numbers")

    def __init__(self, count: int) -> None:
        self._count = count
        #: Taking the next number is atomic, so exactly one operation is the last.
        self._numbers = itertools.count(1)
        self._errors: list[BaseException] = []

    def finish_one(self, if_last: OnDone, error: BaseException | None) -> None:
        """Note that an operation has ended. If it was the last, call ``if_last`` with the first error, if any."""
        if error is not None:
            self._errors.append(error)
        if next(self._numbers) == self._count:
            if_last(self._errors[0] if self._errors else None)
