"""Stops refreshes of materialized views from outside: at a time limit, when their view is dropped, or to make room."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import trio

from cratepy.errors import CrateError, RelationUnknown, StatementTimeout
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import find_materialized_view
from cratepy.support.records import dataclass

#: Setting ``cluster.materialized_views.refresh_timeout``: the default.
VIEW_REFRESH_TIMEOUT_MS: Final = 3_600_000


@dataclass(slots=True, kw_only=True)
class Supervised:
    """Work on a view that can be stopped."""

    view_oid: int
    task: trio.lowlevel.Task
    scope: trio.CancelScope
    #: What the work fails with if its scope is cancelled.
    error: CrateError

    def stop(self, error: CrateError) -> None:
        """Make the work fail with this error, unless it is being stopped already."""
        if not self.scope.cancel_called:
            self.error = error
            self.scope.cancel()


class Supervisor:
    """The work on materialized views that is running in this process."""

    def __init__(self) -> None:
        self._running: list[Supervised] = []

    @contextmanager
    def supervise(self, view_oid: int, *, timeout_s: float = math.inf) -> Iterator[Supervised]:
        """Run a block that raises a CrateError if it is stopped, if its time is up, or if the view is dropped."""
        late = StatementTimeout(f"The refresh was stopped at its time limit of {timeout_s:g} s")
        scope = trio.move_on_after(timeout_s)
        work = Supervised(view_oid=view_oid, task=trio.lowlevel.current_task(), scope=scope, error=late)
        self._running.append(work)
        try:
            with scope:
                yield work
        finally:
            self._running.remove(work)
        if scope.cancelled_caught:
            raise work.error

    def find_stop_error(self) -> CrateError | None:
        """Return the error with which the calling task's work is being stopped, or None."""
        task = trio.lowlevel.current_task()
        return next((work.error for work in self._running if work.task is task and work.scope.cancel_called), None)

    def stop_for_dropped_views(self, state: ClusterState) -> None:
        """Stop the work on the views that the state no longer has."""
        for work in self._running:
            if find_materialized_view(state, work.view_oid) is None:
                work.stop(RelationUnknown("The materialized view was dropped while it was refreshed"))


def find_time_limit_s(state: ClusterState) -> float:
    """Return how long a refresh may take that the cluster starts by itself."""
    given = state.setting("cluster.materialized_views.refresh_timeout")
    limit_ms = float(VIEW_REFRESH_TIMEOUT_MS if given is None else given)
    return limit_ms / 1000 if limit_ms > 0 else math.inf
