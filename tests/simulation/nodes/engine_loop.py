"""Reads the engine's streams on the simulation's event loop, so that a query takes no simulated time.

The product reads them on a thread with an asyncio loop, which would race with the mock clock. Here that loop runs only
inside of the calls that give it work, until every stream has ended or waits for its consumer.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any


class SimulatedLoop:
    """A :class:`~cratepy.execution.engine.stream.StreamLoop` without a thread."""

    def __init__(self) -> None:
        self._loop: Any = asyncio.new_event_loop()
        self._tasks: list[asyncio.Task[None]] = []

    def start(self, coroutine: Coroutine[Any, Any, None]) -> Callable[[], None]:
        if self._loop.is_closed():
            coroutine.close()
            return lambda: None
        task = self._loop.create_task(coroutine)
        self._tasks.append(task)
        self._run_until_idle()
        return lambda: self.call(task.cancel)

    def call(self, function: Callable[[], Any]) -> None:
        if self._tasks:
            self._loop.call_soon(function)
            self._run_until_idle()

    def close(self) -> None:
        for task in self._tasks:
            self.call(task.cancel)
        self._loop.close()

    def _run_until_idle(self) -> None:
        """Run the loop, and block while a stream waits for DataFusion's threads."""
        asyncio._set_running_loop(self._loop)
        try:
            while self._loop._ready or not all(task.done() or _waits_for_consumer(task) for task in self._tasks):
                self._loop._run_once()
        finally:
            asyncio._set_running_loop(None)
        self._tasks = [task for task in self._tasks if not task.done()]


def _waits_for_consumer(task: asyncio.Task[None]) -> bool:
    awaited = task.get_coro().cr_await  # type: ignore[union-attr]
    return getattr(awaited, "cr_code", None) is asyncio.Event.wait.__code__
