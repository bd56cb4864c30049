"""Lets worker threads take turns at short work that needs the interpreter's lock for most of its time.

A small scan makes hundreds of NumPy and Arrow calls, and many of them release the lock for a few microseconds. Two
threads that do this at once wake each other at every such call, and together take longer than one after the other.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Final

#: How long a small scan waits for one that another thread is running, before it runs beside it.
INTERPRETER_TURN_S: Final = 0.02


class Turns:
    """A lock that is no longer waited for once one call has held it for ``INTERPRETER_TURN_S``.

    Work that turns out to be long, such as a read from the disk, therefore delays other threads only once.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        #: Identifies the call whose turn it is.
        self._holder: object | None = None

    def run[*Arguments, Result](self, function: Callable[[*Arguments], Result], *arguments: *Arguments) -> Result:
        """Wait for a turn on the current thread, and call the function."""
        turn = object()
        with self._changed:
            while (holder := self._holder) is not None:
                if not self._changed.wait(INTERPRETER_TURN_S) and self._holder is holder:
                    break
            self._holder = turn
        try:
            return function(*arguments)
        finally:
            with self._changed:
                if self._holder is turn:
                    self._holder = None
                    self._changed.notify()


#: A process has one interpreter lock, so all of its threads share these turns.
INTERPRETER = Turns()
