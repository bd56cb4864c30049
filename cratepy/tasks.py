"""Runs concurrent tasks whose first error reaches the caller as it is, and not wrapped in an exception group."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TypeVar

import trio

_T = TypeVar("_T")


async def run_concurrently(items: Sequence[_T], work: Callable[[_T], Awaitable[None]]) -> None:
    """Call ``work`` on all items concurrently. The first failure cancels the others and is raised."""
    if len(items) == 1:
        await work(items[0])
        return
    failures: list[Exception] = []

    async def guarded(item: _T) -> None:
        try:
            await work(item)
        except Exception as failure:
            failures.append(failure)
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for item in items:
            nursery.start_soon(guarded, item)
    if failures:
        raise failures[0]


async def run_in_turns(items: Iterable[_T], work: Callable[[_T], Awaitable[None]], *, tasks: int) -> None:
    """Like :func:`run_concurrently`, but work on at most ``tasks`` items at a time, and start them in order."""
    waiting = iter(items)

    async def take_turns(_task: int) -> None:
        for item in waiting:
            await work(item)

    await run_concurrently(range(tasks), take_turns)
