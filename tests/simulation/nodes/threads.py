"""Runs the product's threads one at a time, in an order that the seed decides, on simulated time.

The product's threads (those of ``trio.to_thread``, the committer, the state saver, translog replay) are real threads
here. But each runs only while the event loop waits for it, and yields wherever it would block: at a held lock, a
condition, an event, a queue, a sleep or a simulated disk call. Each thread is represented by a trio task, so trio's
seeded scheduler picks the next one, and anything else may run in between.

:func:`simulated` replaces ``threading``, ``queue`` and trio's worker threads in all product modules together, so the
product needs no knowledge of the simulation.
"""

from __future__ import annotations

import contextvars
import math
import queue as real_queue
import sys
import threading as real_threading
import traceback
from collections import deque
from collections.abc import Callable, Iterator
from concurrent import futures
from contextlib import contextmanager
from typing import Any
from unittest import mock

import outcome
import trio

#: The size of trio's default thread pool.
_POOL = 40
_FUTURE_POLL_S = 0.01


class _Pause:
    """One wait of a simulated thread: its deadline, and whether it has been woken."""

    __slots__ = ("changed", "is_woken", "lock", "until")

    def __init__(self, until: float = math.inf, lock: Lock | None = None) -> None:
        self.until = until
        self.lock = lock
        self.is_woken = False
        #: Set on the event loop when the thread is woken, or has continued without its task.
        self.changed = trio.Event()


class _Runner:
    """An operating system thread that runs simulated threads one after another."""

    def __init__(self, idle: list[_Runner]) -> None:
        # Both locks are held, except at the moment when one side hands over to the other.
        self.may_run = real_threading.Lock()
        self.has_paused = real_threading.Lock()
        self.may_run.acquire()
        self.has_paused.acquire()
        self.job: Callable[[], None] | None = None
        self._idle = idle
        real_threading.Thread(target=self._run, name="simulated", daemon=True).start()

    def _run(self) -> None:
        while True:
            self.may_run.acquire()
            assert self.job is not None
            self.job()
            self.job = None
            self._idle.append(self)
            self.has_paused.release()


_idle_runners: list[_Runner] = []


class SimulatedThread:
    """One thread of the product."""

    def __init__(self, function: Callable[[], Any], name: str) -> None:
        self.name = name
        self.function = function
        self.pause = _Pause()
        self.pause.is_woken = True
        self.result: outcome.Outcome[Any] | None = None
        self.runner: _Runner | None = None
        #: The tasks and the threads that wait for this thread to end.
        self.ended = trio.Event()
        self.joining: list[_Pause] = []


class Threads:
    """The scheduler of all simulated threads. ``now`` returns the simulated time, on any thread."""

    def __init__(
        self, now: Callable[[], float], nursery: trio.Nursery, on_failure: Callable[[BaseException], None]
    ) -> None:
        self.now = now
        #: Called on the thread with any exception that a product thread did not catch.
        self.on_failure = on_failure
        self.steps = 0
        self._nursery = nursery
        self._loop = real_threading.get_ident()
        self._by_ident: dict[int, SimulatedThread] = {}
        #: The wake-ups and thread starts requested by the running thread. The event loop performs them when it pauses.
        self._woken: list[_Pause] = []
        self._begun: list[SimulatedThread] = []

    @property
    def current(self) -> SimulatedThread | None:
        """The calling simulated thread, or None on the event loop."""
        return self._by_ident.get(real_threading.get_ident())

    # --- the event loop's side ---------------------------------------------------------------------------------------

    def begin(self, function: Callable[[], Any], name: str) -> SimulatedThread:
        """Start a new simulated thread, which runs when its task is scheduled. This may be called from any thread."""
        thread = SimulatedThread(function, name)
        if self.current is None:
            self._nursery.start_soon(self._drive, thread)
        else:
            self._begun.append(thread)
        return thread

    async def _drive(self, thread: SimulatedThread) -> None:
        # A thread cannot be cancelled.
        with trio.CancelScope(shield=True):
            while thread.result is None:
                pause = thread.pause
                if not pause.is_woken:
                    with trio.CancelScope(deadline=pause.until):
                        await pause.changed.wait()
                if thread.pause is pause and thread.result is None:
                    self._step(thread)

    def _step(self, thread: SimulatedThread) -> None:
        """Run the thread until it blocks or ends."""
        self.steps += 1
        pause = thread.pause
        if thread.runner is None:
            thread.runner = _idle_runners.pop() if _idle_runners else _Runner(_idle_runners)
            thread.runner.job = lambda: self._run(thread)
        runner = thread.runner
        runner.may_run.release()
        runner.has_paused.acquire()
        pause.changed.set()
        woken, self._woken = self._woken, []
        for other in woken:
            other.changed.set()
        begun, self._begun = self._begun, []
        for new in begun:
            self._nursery.start_soon(self._drive, new)
        if thread.result is not None:
            thread.ended.set()

    def run_ahead(self, thread: SimulatedThread) -> None:
        """Run a thread that holds something the event loop needs, cutting short any timed wait that it is in."""
        while thread.pause.lock is not None and not thread.pause.is_woken:
            holder = thread.pause.lock.holder
            assert holder is not None, "the event loop waits for a thread that waits for the event loop"
            thread = holder
        assert thread.result is None, f"thread {thread.name} ended with a lock"
        assert thread.pause.is_woken or thread.pause.until < math.inf, (
            f"the event loop waits for thread {thread.name}, which waits for somebody else"
        )
        self._step(thread)

    def stacks(self) -> str:
        """Return the stack traces of all unfinished threads, for debugging."""
        frames = sys._current_frames()
        return "\n".join(
            f"thread {thread.name}:\n" + "".join(traceback.format_stack(frames[ident])[:-1])
            for ident, thread in self._by_ident.items()
        )

    # --- the threads' side -------------------------------------------------------------------------------------------

    def _run(self, thread: SimulatedThread) -> None:
        ident = real_threading.get_ident()
        self._by_ident[ident] = thread
        try:
            thread.result = outcome.capture(thread.function)
        finally:
            del self._by_ident[ident]
        for waiting in thread.joining:
            self.wake(waiting)

    def wake(self, pause: _Pause) -> None:
        """Wake the thread that is blocked in this pause. This may be called from any thread."""
        pause.is_woken = True
        if real_threading.get_ident() == self._loop:
            pause.changed.set()
        else:
            self._woken.append(pause)

    def block(self, pause: _Pause) -> bool:
        """Block the calling simulated thread. Return True if it was woken, or False at the deadline."""
        thread = self.current
        assert thread is not None, "the event loop would block for ever"
        assert thread.runner is not None
        thread.pause = pause
        thread.runner.has_paused.release()
        thread.runner.may_run.acquire()
        return pause.is_woken

    def sleep(self, seconds: float) -> None:
        """Let simulated time pass for the calling thread. On the event loop, do nothing."""
        if self.current is not None:
            self.block(_Pause(self.now() + seconds))


_threads: Threads


class Lock:
    """A simulated ``threading.Lock``."""

    __slots__ = ("_is_held", "_waiting", "holder")

    def __init__(self) -> None:
        self._is_held = False
        self.holder: SimulatedThread | None = None
        self._waiting: deque[_Pause] = deque()

    def acquire(self, blocking: bool = True) -> bool:
        if self._is_held:
            if not blocking:
                return False
            self._wait()
        self._is_held = True
        self.holder = _threads.current
        return True

    def _wait(self) -> None:
        is_loop = _threads.current is None
        while self._is_held:
            if is_loop:
                assert self.holder is not None, "the event loop waits for a lock that it holds"
                _threads.run_ahead(self.holder)
            else:
                pause = _Pause(lock=self)
                self._waiting.append(pause)
                _threads.block(pause)

    def release(self) -> None:
        assert self._is_held
        self._is_held = False
        self.holder = None
        if self._waiting:
            _threads.wake(self._waiting.popleft())

    def locked(self) -> bool:
        return self._is_held

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()


class Condition:
    """A simulated ``threading.Condition``."""

    def __init__(self, lock: Lock | None = None) -> None:
        self._lock = Lock() if lock is None else lock
        self._waiting: list[_Pause] = []
        self.acquire, self.release = self._lock.acquire, self._lock.release

    def __enter__(self) -> bool:
        return self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def wait(self, timeout: float | None = None) -> bool:
        pause = _Pause(math.inf if timeout is None else _threads.now() + timeout)
        self._waiting.append(pause)
        self._lock.release()
        is_woken = _threads.block(pause)
        if not is_woken:
            self._waiting.remove(pause)
        self._lock.acquire()
        return is_woken

    def wait_for(self, predicate: Callable[[], Any], timeout: float | None = None) -> Any:
        until = math.inf if timeout is None else _threads.now() + timeout
        while not (result := predicate()):
            left_s = until - _threads.now()
            if left_s <= 0:
                break
            self.wait(None if left_s == math.inf else left_s)
        return result

    def notify_all(self) -> None:
        self.notify(len(self._waiting))

    def notify(self, n: int = 1) -> None:
        for _ in range(min(n, len(self._waiting))):
            _threads.wake(self._waiting.pop(0))


class Event:
    """A simulated ``threading.Event``."""

    def __init__(self) -> None:
        self._is_set = False
        self._condition = Condition()

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        self._condition.notify_all()

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout: float | None = None) -> bool:
        if not self._is_set:
            with self._condition:
                self._condition.wait_for(lambda: self._is_set, timeout)
        return self._is_set


class SimpleQueue:
    """A simulated ``queue.SimpleQueue``."""

    def __init__(self) -> None:
        self._items: deque[Any] = deque()
        self._has_items = Condition()

    def put(self, item: Any) -> None:
        self._items.append(item)
        self._has_items.notify()

    def get(self) -> Any:
        with self._has_items:
            self._has_items.wait_for(lambda: self._items)
        return self._items.popleft()


class Thread:
    """A simulated ``threading.Thread``."""

    def __init__(self, *, target: Callable[..., Any], args: tuple[Any, ...] = (), name: str = "", daemon: bool = False):
        self._target = lambda: target(*args)
        self._name = name
        self._thread: SimulatedThread | None = None

    def start(self) -> None:
        self._thread = _threads.begin(self._run, self._name)

    def _run(self) -> None:
        try:
            self._target()
        except Exception as error:  # a real thread would only print it
            _threads.on_failure(error)

    def join(self) -> None:
        assert self._thread is not None
        if self._thread.result is None:
            pause = _Pause()
            self._thread.joining.append(pause)
            _threads.block(pause)


class _Threading:
    """The module ``threading``, as far as the product uses it."""

    Lock, Condition, Event, Thread = Lock, Condition, Event, Thread
    get_ident = staticmethod(real_threading.get_ident)


class _Queue:
    """The module ``queue``, as far as the product uses it."""

    SimpleQueue = SimpleQueue


async def _run_sync(
    function: Callable[..., Any],
    *args: Any,
    thread_name: str | None = None,
    abandon_on_cancel: bool = False,
    limiter: trio.CapacityLimiter | None = None,
) -> Any:
    """Stand in for ``trio.to_thread.run_sync``, using a simulated thread."""
    await trio.lowlevel.checkpoint_if_cancelled()
    place = object()
    if limiter is not None:
        await limiter.acquire_on_behalf_of(place)
    context = contextvars.copy_context()
    thread = _threads.begin(lambda: context.run(function, *args), thread_name or "worker")

    async def finish() -> None:
        await thread.ended.wait()
        if limiter is not None:
            limiter.release_on_behalf_of(place)

    if abandon_on_cancel:
        _threads._nursery.start_soon(finish)
        await thread.ended.wait()
    else:
        with trio.CancelScope(shield=True):
            await finish()
    assert thread.result is not None
    return thread.result.unwrap()


def _from_thread_run(function: Callable[..., Any], *args: Any) -> None:
    """Stand in for ``trio.from_thread.run``, which the product uses only to sleep."""
    assert function is trio.sleep
    _threads.sleep(*args)


def _wait_for_futures(awaited: list[futures.Future[Any]], timeout: float) -> None:
    """Wait on simulated time. The real ``futures.wait`` would keep the thread that sets the result from running."""
    end = _threads.now() + timeout
    while not all(future.done() for future in awaited) and _threads.now() < end:
        _threads.block(_Pause(_threads.now() + _FUTURE_POLL_S))


@contextmanager
def simulated(threads: Threads) -> Iterator[None]:
    """Replace all of the product's threading with this simulation for the duration of the context."""
    global _threads
    _threads = threads
    replaced: list[tuple[Any, str, Any]] = []
    for name, module in list(sys.modules.items()):
        if name.startswith("cratepy."):
            for attribute, real, instead in (
                ("threading", real_threading, _Threading),
                ("queue", real_queue, _Queue),
                ("wait", futures.wait, _wait_for_futures),
            ):
                if getattr(module, attribute, None) is real:
                    replaced.append((module, attribute, real))
                    setattr(module, attribute, instead)
    try:
        with (
            mock.patch.object(trio.to_thread, "run_sync", _run_sync),
            mock.patch.object(trio.from_thread, "run", _from_thread_run),
            mock.patch.object(trio.from_thread, "check_cancelled", return_value=None),
        ):
            yield
    finally:
        for module, attribute, real in replaced:
            setattr(module, attribute, real)
