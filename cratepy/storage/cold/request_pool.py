"""Runs calls that wait for a repository on a bounded number of threads."""

from __future__ import annotations

import contextvars
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any


class RequestPool:
    """A queue of calls, with threads that exist only while it has work.

    Unlike those of ``ThreadPoolExecutor``, they do not keep a stopping node waiting for a store that hangs. With no
    threads at all, a call runs at once on the caller's, as a simulation needs it.
    """

    def __init__(self, threads_max: int) -> None:
        self._threads_max = threads_max
        self._threads = 0
        self._lock = threading.Lock()
        self._waiting: deque[tuple[Future[Any], Callable[[], Any]]] = deque()
        #: The number of calls that have returned without an error.
        self.successes = 0
        #: Its value when a caller last gave up waiting. While the two are equal, the store counts as stalled.
        self.stalled_at = -1
        #: True if the latest call has raised an error.
        self.is_failing = False

    def submit[T](self, future: Future[T], call: Callable[[], T]) -> Future[T]:
        """Queue a call whose outcome completes the future, and return that."""
        if not self._threads_max:
            self._run(future, call)
            return future
        with self._lock:
            self._waiting.append((future, call))
            if self._threads >= self._threads_max:
                return future
            self._threads += 1
        threading.Thread(target=self._work, name="cold-request", daemon=True).start()
        return future

    def fail_waiting(self, error: Exception) -> None:
        """Fail the calls that have not begun."""
        with self._lock:
            waiting, self._waiting = self._waiting, deque()
        for future, _ in waiting:
            if future.set_running_or_notify_cancel():
                future.set_exception(error)

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._threads -= 1
                    return
                future, call = self._waiting.popleft()
            contextvars.Context().run(self._run, future, call)

    def _run[T](self, future: Future[T], call: Callable[[], T]) -> None:
        if not future.set_running_or_notify_cancel():
            return
        try:
            result = call()
        except Exception as error:  # Whoever waits for the future gets it.
            self.is_failing = True
            future.set_exception(error)
        else:
            self.successes += 1
            self.is_failing = False
            future.set_result(result)
