"""Runs concurrent tasks and threads whose first error reaches the caller as it is.

The error is not wrapped in an exception group, and is part of no reference cycle. Its frames, and the segments that
they hold, therefore end with it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import cast

import trio

from cratepy.errors import drop_tracebacks
from cratepy.runtime.abandonment import IS_ABANDONED, report_abandoned
from cratepy.runtime.loop_priority import LoopPriority


async def run_concurrently[T](items: Sequence[T], work: Callable[[T], Awaitable[None]]) -> None:
    """Call ``work`` on all items concurrently. The first failure cancels the others and is raised."""
    if len(items) == 1:
        await work(items[0])
        return
    failures: list[Exception] = []

    async def guarded(item: T) -> None:
        try:
            await work(item)
        except Exception as failure:
            if not failures:
                failures.append(failure)
            nursery.cancel_scope.cancel()

    try:
        async with trio.open_nursery() as nursery:
            for item in items:
                nursery.start_soon(guarded, item)
        if failures:
            raise failures[0]
    finally:
        failures.clear()


async def run_in_turns[T](items: Iterable[T], work: Callable[[T], Awaitable[None]], *, tasks: int) -> None:
    """Like :func:`run_concurrently`, but work on at most ``tasks`` items at a time, and start them in order."""
    waiting = iter(items)

    async def take_turns(_task: int) -> None:
        for item in waiting:
            await work(item)

    await run_concurrently(range(tasks), take_turns)


async def run_in_thread[*Args, T](
    function: Callable[[*Args], T],
    *args: *Args,
    limiter: trio.CapacityLimiter | None = None,
    abandon_on_cancel: bool = False,
) -> T:
    """Run a function on a worker thread, and raise its error without creating a reference cycle.

    ``trio.to_thread.run_sync`` creates one, which keeps the function's frames alive until a garbage collection. Use
    this for a function that reads a shard, or that a statement may abandon.
    """
    errors: list[Exception] = []
    is_awaited, is_running = True, False

    def call() -> tuple[T] | None:
        nonlocal is_running
        is_running = True
        IS_ABANDONED.set(lambda: not is_awaited)
        try:
            return (function(*args),)
        except Exception as error:
            errors.append(error)
            if not is_awaited:
                _discard(errors)
            return None
        finally:
            is_running = False

    call.__name__ = getattr(function, "__name__", "call")  # Trio names the thread after it.
    try:
        result = await trio.to_thread.run_sync(call, limiter=limiter, abandon_on_cancel=abandon_on_cancel)
        if result is None:
            raise errors.pop()
        return result[0]
    except trio.Cancelled:
        report_abandoned(lambda: is_running)
        raise
    finally:
        is_awaited = False
        if errors:
            _discard(errors)


async def run_stoppable[*Args, T](
    function: Callable[[*Args], T], *args: *Args, limiter: trio.CapacityLimiter | None = None
) -> T:
    """Run a function on a thread, and wait for its end even after a cancellation, which tells it that it is abandoned.

    Use this for work that changes something, and that evaluates what users have written.
    """
    is_cancelled = False
    results: list[T] = []
    errors: list[Exception] = []

    def call() -> T:
        IS_ABANDONED.set(lambda: is_cancelled)
        return function(*args)

    call.__name__ = getattr(function, "__name__", "call")

    async def watch() -> None:
        nonlocal is_cancelled
        try:
            await trio.sleep_forever()
        finally:
            is_cancelled = True

    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch)
            try:
                results.append(await run_in_thread(call, limiter=limiter))
            except Exception as error:
                errors.append(error)
            nursery.cancel_scope.cancel()
    except* trio.Cancelled:
        pass  # The caller's scope stays cancelled, so its next checkpoint raises that again.
    if results:
        return results.pop()  # Even a cancelled caller has to learn of a change that was made.
    try:
        await trio.lowlevel.checkpoint_if_cancelled()
        raise errors.pop()
    finally:
        _discard(errors)


async def run_with_priority[T](priority: LoopPriority, main: Callable[[], Awaitable[T]]) -> T:
    """Run the main task of the event loop to which threads give way."""
    token, instrument = trio.lowlevel.current_trio_token(), cast("trio.abc.Instrument", priority)

    def set_watching(is_watching: bool) -> None:
        if is_watching:
            trio.lowlevel.add_instrument(instrument)
        else:
            with contextlib.suppress(KeyError):
                trio.lowlevel.remove_instrument(instrument)
            priority.after_run()

    def post(is_watching: bool) -> None:
        with contextlib.suppress(trio.RunFinishedError):
            token.run_sync_soon(set_watching, is_watching)

    priority.attach(post)
    return await main()


def _discard(errors: list[Exception]) -> None:
    """Forget the error of an abandoned thread, which the function may also have stored somewhere."""
    for error in errors.copy():
        drop_tracebacks(error)
    errors.clear()
