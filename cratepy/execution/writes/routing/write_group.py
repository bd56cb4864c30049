"""Lets the statements of one request, each in a task of its own, take their steps between nodes together.

A statement that is about to send rows or to create partitions waits until each of the others has come to such a step
too, or has ended. The first one to go on then takes the step for all:

    INSERT INTO cpu    ── builds rows ──── waits ──┬─ sends the rows of all three ─┬─ waits for its own outcomes
    INSERT INTO mem    ── builds rows ───── waits ─┤                               ├─ waits for its own outcomes
    INSERT INTO disk   ── builds rows ─────────────┘                               └─ waits for its own outcomes

This only saves messages. Outside a group, or once the group has waited too long, a statement takes its steps alone.

A group has up to 64 tables, or 8 if memory is short or the node has many requests. It stops waiting after half a
second, so a table that is being rewritten cannot stall the others. Rows that are merged into stored ones, and the first
rows of a shard that is still starting, take further messages.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

import trio

#: How long the tables of a request wait for one that is held up, for example by a rewrite, before they go on alone.
WRITE_GROUP_WAIT_S: Final = 0.5

_CURRENT_GROUP: Final[ContextVar[WriteGroup | None]] = ContextVar("write group", default=None)


class SharedStep[Item]:
    """A step that one statement can take for all statements of its group."""

    async def gather(self, items: list[Item]) -> list[Item]:
        """Wait for the group, and return the items that the caller has to handle.

        One caller gets the items of all. It runs before the others, which get none.
        """
        group = _CURRENT_GROUP.get()
        return items if group is None else await group.gather(self, items)


class _Round:
    """The tasks that wait together, each with its step and its items."""

    def __init__(self) -> None:
        self.entries: dict[trio.lowlevel.Task, tuple[SharedStep[Any], list[Any]]] = {}
        self.is_over = trio.Event()

    def take_items[Item](self, step: SharedStep[Item]) -> list[Item]:
        tasks = [task for task, (its_step, _) in self.entries.items() if its_step is step]
        return [item for task in tasks for item in self.entries.pop(task)[1]]


class WriteGroup:
    """A fixed number of tasks, each of which writes within :meth:`join`. Use it only on the event loop."""

    def __init__(self, member_count: int) -> None:
        #: The members that are still waited for.
        self._member_count = member_count
        self._round = _Round()

    @contextmanager
    def join(self) -> Iterator[None]:
        """Make the current task a member during the ``with`` block."""
        token = _CURRENT_GROUP.set(self)
        try:
            yield
        finally:
            _CURRENT_GROUP.reset(token)
            self._member_count -= 1
            self._end_round_if_complete()

    async def gather[Item](self, step: SharedStep[Item], items: list[Item]) -> list[Item]:
        """Do the work of :meth:`SharedStep.gather`. A caller that is cancelled takes its items back."""
        current = self._round
        task = trio.lowlevel.current_task()
        current.entries[task] = step, items
        try:
            self._end_round_if_complete()
            with trio.move_on_after(WRITE_GROUP_WAIT_S):
                await current.is_over.wait()
            if not current.is_over.is_set():
                # The missing member may be waiting for this one, so nobody waits again.
                self._member_count = 0
                self._end_round_if_complete()
            return current.take_items(step)
        finally:
            current.entries.pop(task, None)

    def _end_round_if_complete(self) -> None:
        if len(self._round.entries) >= self._member_count:
            self._round.is_over.set()
            self._round = _Round()
