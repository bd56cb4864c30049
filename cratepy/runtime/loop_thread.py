"""Provides the asyncio loop thread on which the engine's streams are read.

DataFusion's Python binding uses asyncio, and only cancelling an asyncio task stops a stream. The node runs trio, so a
separate thread runs an asyncio loop, accepts coroutines and reports back through callbacks. One thread per process is
enough: the engine's own threads do the work, and the loop only moves batches.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from typing import Any

import trio


class LoopThread:
    """An asyncio loop in a daemon thread; ``close`` ends it."""

    def __init__(self, name: str = "engine-loop") -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        asyncio.set_event_loop(self._loop)
        self._loop.run_forever()
        self._loop.close()

    def start(self, coroutine: Coroutine[Any, Any, None]) -> Callable[[], None]:
        """Start the coroutine on the loop.

        Return a function that cancels it and may be called from any thread at any time.
        """
        future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)

        def cancel() -> None:
            future.cancel()

        return cancel

    async def run[Result](self, coroutine: Coroutine[Any, Any, Result]) -> Result:
        """Run the coroutine on the asyncio loop from a trio task, and return its result or raise its error.

        Cancelling the task cancels the coroutine, without waiting for it to end.
        """
        token, is_done = trio.lowlevel.current_trio_token(), trio.Event()
        future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        future.add_done_callback(lambda _: token.run_sync_soon(is_done.set))
        try:
            await is_done.wait()
        finally:
            future.cancel()
        return future.result()

    def call(self, function: Callable[[], None]) -> None:
        """Schedule the function to be called on the loop's thread."""
        self._loop.call_soon_threadsafe(function)

    def close(self) -> None:
        """Stop the event loop and wait for its thread to end.

        Coroutines that are still pending are abandoned: they are neither awaited nor cancelled.
        """
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
