"""Tests how many tasks run at a time, and what the first error does to the others."""

from __future__ import annotations

import contextlib
import gc
import threading
import weakref
from functools import partial

import pytest
import trio
import trio.testing

from cratepy.runtime.tasks import run_concurrently, run_in_thread, run_in_turns


@pytest.mark.parametrize("tasks", [1, 3, 20])
def test_items_start_in_order_and_only_so_many_run_at_a_time(tasks: int) -> None:
    started: list[tuple[int, float]] = []

    async def work(item: int) -> None:
        started.append((item, trio.current_time()))
        await trio.sleep(1)

    trio.run(partial(run_in_turns, range(10), work, tasks=tasks), clock=trio.testing.MockClock(autojump_threshold=0))
    assert started == [(item, item // tasks) for item in range(10)]


@pytest.mark.parametrize("run", [run_concurrently, partial(run_in_turns, tasks=2)])
def test_the_first_error_cancels_the_other_tasks_and_is_not_wrapped(run) -> None:
    finished: list[int] = []

    async def work(item: int) -> None:
        await trio.sleep(item)
        if item == 2:
            raise KeyError(item)
        finished.append(item)

    with pytest.raises(KeyError):
        trio.run(run, [1, 2, 3, 4], work, clock=trio.testing.MockClock(autojump_threshold=0))
    assert finished == [1]


@pytest.mark.parametrize("is_abandoned", [False, True])
def test_the_frames_of_a_failed_thread_end_without_a_collection(is_abandoned: bool) -> None:
    may_fail, is_freed = threading.Event(), threading.Event()

    def fail() -> None:
        held = {"a segment"}
        weakref.finalize(held, is_freed.set)
        assert may_fail.wait(10)
        raise KeyError

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait)
            await trio.testing.wait_all_tasks_blocked()
            if is_abandoned:
                nursery.cancel_scope.cancel()
            else:
                may_fail.set()
        may_fail.set()

    async def wait() -> None:
        with contextlib.suppress(KeyError):
            await run_in_thread(fail, abandon_on_cancel=True)
            pytest.fail("the error was lost")

    gc.disable()
    try:
        trio.run(main)
        assert is_freed.wait(10)
    finally:
        gc.enable()
