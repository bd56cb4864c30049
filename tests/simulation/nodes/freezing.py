"""Freezes simulated nodes, as SIGSTOP or a paused virtual machine does.

A frozen node's clock runs on, and its connections stay open and accept bytes, but none of its tasks runs. When it
resumes, it finds all its expired timers and unread messages at once. A disk sync that was under way still completes.
"""

from __future__ import annotations

import trio
from trio._core import _run

from tests.simulation.nodes.node import PROCESS


class Freezer(trio.abc.Instrument):
    """Takes the tasks of frozen nodes off trio's run queue, and puts them back when their node resumes."""

    def __init__(self) -> None:
        #: For each frozen node's name, its tasks that are ready to run.
        self._held: dict[str, list[trio.lowlevel.Task]] = {}

    def is_frozen(self, name: str) -> bool:
        return name in self._held

    def freeze(self, name: str) -> None:
        """Hold back the node's tasks. One that is already scheduled still takes its step."""
        self._held.setdefault(name, [])
        trio.lowlevel.add_instrument(self)

    def resume(self, name: str) -> None:
        """Let the node's tasks run again. Do nothing if it is not frozen."""
        if name not in self._held:
            return
        _run.GLOBAL_RUN_CONTEXT.runner.runq.extend(self._held.pop(name))
        if not self._held:
            trio.lowlevel.remove_instrument(self)

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:
        """Hold back a task that trio has just appended to its run queue, if its node is frozen (a hook of trio)."""
        held = self._held.get(task.context.get(PROCESS, ""))
        if held is not None:
            held.append(_run.GLOBAL_RUN_CONTEXT.runner.runq.pop())
