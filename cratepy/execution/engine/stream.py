"""Exposes a running fragment to trio as a bounded stream of batches that can be cancelled promptly.

::

  trio task                     loop thread                   engine's threads
  receive() ◄── ready queue ◄── pump: async for batch ◄────── operators
            ──► capacity ─────►

The pump reads the next batch only while fewer than ``READY_BATCHES_MAX`` are queued, and no large one of a result.
Leaving the ``async with`` block marks the fragment as stopped, which makes kernels and join checks raise, and cancels
the pump, which ends the operators that yield.
"""

from __future__ import annotations

import collections
from collections.abc import Callable, Coroutine
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Protocol

import pyarrow as pa
import trio

from cratepy.errors import CrateError, drop_tracebacks
from cratepy.execution.batches import fills_read_ahead
from cratepy.execution.engine.partitioning import Split
from cratepy.resources.scheduler import Lane
from cratepy.runtime.tasks import run_in_thread

if TYPE_CHECKING:
    import asyncio

#: The most batches that are read from the engine ahead of the consumer.
READY_BATCHES_MAX: Final = 4


class StreamLoop(Protocol):
    """The asyncio loop on which streams are read: a :class:`~cratepy.runtime.loop_thread.LoopThread`, or the
    simulation's.
    """

    def start(self, coroutine: Coroutine[Any, Any, None]) -> Callable[[], None]:
        """Start the coroutine on the loop, and return a function that cancels it."""

    def call(self, function: Callable[[], None]) -> None:
        """Schedule the function to be called on the loop."""

    def close(self) -> None:
        """Stop the loop."""


class FragmentStream:
    """A running fragment as an async context manager. ``receive`` returns (partition, batch), or None at the end.

    Only one task may use it at a time.
    """

    def __init__(
        self,
        *,
        loop_of: Callable[[], StreamLoop],
        start: Callable[[], Any],
        restart: Callable[[BaseException], Callable[[], Any] | None],
        lane: Callable[[], Lane | None],
        translate: Callable[[BaseException], CrateError],
        stop: Callable[[], None],
        split: Split,
        is_result: bool = False,
    ) -> None:
        self._loop_of = loop_of
        self._loop: StreamLoop | None = None
        self._start = start
        self._restart = restart
        self._next_lane = lane
        self._lane: Lane | None = None
        self._translate = translate
        self._stop = stop
        self._split = split
        self._is_result = is_result
        self._ready: collections.deque[tuple[int, pa.RecordBatch]] = collections.deque()
        self._wakeup = trio.Event()
        self._has_capacity: asyncio.Event | None = None
        self._is_done = False
        self._is_closed = False
        self._has_returned_batch = False
        self._error: BaseException | None = None
        self._cancel: Callable[[], None] | None = None
        self._token: Any = None

    async def __aenter__(self) -> FragmentStream:
        self._token = trio.lowlevel.current_trio_token()
        await self._start_attempt(self._start)
        return self

    async def _start_attempt(self, start: Callable[[], Any]) -> None:
        """Start one attempt at running the fragment, first waiting for a concurrency slot if one is needed.

        ``start`` plans it on a worker thread (milliseconds of CPU), and its batches are then read on the loop thread.
        An error from planning is not raised but stored for ``receive``.
        """

        def begin() -> tuple[StreamLoop, Any]:
            return self._loop_of(), start()

        self._release_slot()
        if (turn := self._next_lane()) is not None:
            await turn.acquire_on_behalf_of(self)
            self._lane = turn
        try:
            loop, stream = await run_in_thread(begin, abandon_on_cancel=True)
        except trio.Cancelled:
            self.close()
            raise
        except BaseException as error:
            self._error, self._is_done = _strip_traceback(error), True
            return
        self._is_done = False
        self._loop = loop
        self._cancel = loop.start(self._pump(stream))

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Stop the fragment, discard its unread batches and release its concurrency slot.

        This does not wait. The statement stays in ``sys.jobs`` until the fragment's operators have ended.
        """
        self._is_closed = True
        self._release_slot()
        self._stop()
        self._ready.clear()
        # The cancelled task has an error whose frames refer back to this stream.
        cancel, self._cancel = self._cancel, None
        if cancel is not None:
            cancel()

    async def receive(self) -> tuple[int, pa.RecordBatch] | None:
        """Return the next (partition, batch), or None at the end. Raise the fragment's CrateError if it fails."""
        while True:
            if self._ready:
                item = self._ready.popleft()
                self._has_returned_batch = True
                self._release_slot()
                assert self._loop is not None, "a batch was read, so the loop was started"
                if not self._is_done and len(self._ready) in (0, READY_BATCHES_MAX - 1):  # The pump waits for these.
                    self._loop.call(self._signal_capacity)
                return item
            if self._is_done:
                if self._error is None:
                    return None
                await self._restart_or_raise(self._error)
                continue
            await self._wakeup.wait()
            self._wakeup = trio.Event()

    def _release_slot(self) -> None:
        """Release the concurrency slot, if one is held.

        This happens at the first batch: most of the work is done by then, and afterwards a slow client sets the pace.
        """
        if self._lane is not None:
            self._lane.release_on_behalf_of(self)
            self._lane = None

    async def _restart_or_raise(self, error: BaseException) -> None:
        """Restart the failed fragment in the next execution mode if there is one and no batch has been returned.

        Otherwise raise.
        """
        self._error = None
        again = None if self._has_returned_batch else self._restart(error)
        if again is None:
            raise self._translate(error) from error
        self._is_done = False
        await self._start_attempt(again)

    # --- on the loop thread ---

    def _signal_capacity(self) -> None:
        """Wake the producer if it is waiting for capacity."""
        if self._has_capacity is not None:
            self._has_capacity.set()

    async def _pump(self, stream: Any) -> None:
        """Move batches from the engine's stream to the ready queue, pausing while the queue is full.

        Each batch is split into its output partitions. An error is not raised but stored for ``receive``.
        """
        import asyncio  # already imported by the loop thread

        self._has_capacity = asyncio.Event()
        try:
            async for batch in stream:
                if self._is_closed:
                    return
                self._ready.extend(self._split(batch))
                self._notify()
                ready_max = 1 if self._is_result and fills_read_ahead(batch) else READY_BATCHES_MAX
                while len(self._ready) >= ready_max and not self._is_closed:
                    self._has_capacity.clear()
                    if len(self._ready) >= ready_max:
                        await self._has_capacity.wait()
        except asyncio.CancelledError:
            raise
        except BaseException as error:
            self._error = _strip_traceback(error)
        finally:
            self._is_done = True
            self._notify()

    def _notify(self) -> None:
        """Schedule a wake-up of the reading trio task from another thread, unless the stream is closed."""
        if not self._is_closed:
            self._token.run_sync_soon(self._wake, idempotent=True)

    def _wake(self) -> None:
        """Wake the reading task. This runs on the trio thread."""
        self._wakeup.set()


def _strip_traceback(error: BaseException) -> BaseException:
    """Return the error without its traceback and those of its causes.

    The traceback's frames keep the stream, and so its memory in the engine's pool, alive until the next garbage
    collection. After one statement ran out of memory, the node would refuse all larger statements.
    """
    drop_tracebacks(error)
    return error
