"""Finds out whether the engine still runs a fragment whose stream has been dropped.

Dropping a stream only asks the engine's tasks to end, and nothing reports when they have. However, each operator
records the time of its end among its metrics, at the latest when its task drops it and frees its memory.

The *engine* is DataFusion, and a *fragment* is the part of a query that it runs on one node. ``plan`` is its physical
plan, a tree of operators.
"""

from __future__ import annotations

from typing import Any, Final

#: By this time, the tasks of a fragment have started its operators, which then have metrics.
OPERATORS_START_S: Final = 0.1


class RunningOperators:
    """The operators of one attempt to run a fragment. Any thread may use this."""

    def __init__(self, plan: Any) -> None:
        self._plan = plan
        self._end_times: list[Any] = []

    def release_plan(self) -> None:
        """Keep only the operators' metrics. The plan would keep their tasks and hash tables alive."""
        if (plan := self._plan) is None:
            return
        unvisited, end_times = [plan], []
        while unvisited:
            operator = unvisited.pop()
            unvisited += operator.children()
            if (metrics := operator.metrics()) is not None:
                end_times += [metric for metric in metrics.metrics() if metric.name == "end_timestamp"]
        self._end_times = end_times
        self._plan = None

    def is_running(self) -> bool:
        """Return True until the plan is released and all operators have ended."""
        return self._plan is not None or any(metric.value is None for metric in self._end_times)
