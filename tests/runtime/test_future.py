"""Tests the future that callbacks on the event loop complete."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from cratepy.runtime.future import Countdown, Future


def test_listeners_are_called_once_and_in_order_before_and_after_completion() -> None:
    future: Future[int] = Future()
    calls: list[object] = []
    future.when_complete(lambda value, error: calls.append(("first", value, error)))
    future.when_complete(lambda value, error: calls.append(("second", value, error)))
    assert calls == []
    future.complete(7)
    future.when_complete(lambda value, error: calls.append(("late", value, error)))
    assert calls == [("first", 7, None), ("second", 7, None), ("late", 7, None)]
    with pytest.raises(AssertionError):
        future.complete(8)


def test_an_error_is_raised_to_a_task_and_passed_to_a_conversion() -> None:
    future: Future[int] = Future()
    converted = future.then(lambda _value, error: str(error))
    future.fail(ValueError("lost"))
    with pytest.raises(ValueError, match="lost"):
        trio.run(future.wait)
    assert trio.run(converted.wait) == "lost"


def test_a_cancelled_wait_leaves_the_future_usable() -> None:
    async def main() -> int:
        future: Future[int] = Future()
        with trio.move_on_after(0):
            await future.wait()
        assert not future.is_complete
        trio.lowlevel.current_trio_token().run_sync_soon(future.complete, 3)
        return await future.wait()

    assert trio.run(main) == 3


def test_the_first_error_is_reported_only_after_the_last_call() -> None:
    reported: list[BaseException | None] = []
    first = ValueError()
    done = partial(Countdown(3).finish_one, reported.append)
    done(first)
    done(KeyError())
    assert reported == []
    done(None)
    assert reported == [first]
