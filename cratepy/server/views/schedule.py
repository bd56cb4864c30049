"""Refreshes materialized views on the master when their schedules say so, and cleans up after interrupted refreshes.

Scheduled work leaves room for clients. Few refreshes run at a time, a view rests several times as long as its last
refresh took, and a view whose refresh fails is tried less and less often. A new master needs nothing from the old one:
the time of each view's last refresh is in the cluster state.
"""

from __future__ import annotations

import logging

import trio

from cratepy import limits
from cratepy.clock import Clock
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError
from cratepy.model.catalog.refresh_schedule import refresh_interval_ms
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.records import dataclass
from cratepy.server.views.refresh import ViewRefresher, is_busy

logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Attempt:
    """The last scheduled refresh of a view on this node, and how many in a row have failed."""

    started_ms: int
    duration_ms: int
    failures: int


def find_due_time_ms(view: TableDefinition, last: Attempt | None) -> int | None:
    """Return the time of the view's next scheduled refresh, or None if it gets none.

    A view that is closed or has no data is left alone.
    """
    record, interval_ms = view.materialized, refresh_interval_ms(view)
    if record is None or interval_ms is None or record.refreshed_ms is None or view.is_closed:
        return None
    if last is None or last.started_ms < record.refreshed_ms:
        last = Attempt(started_ms=record.refreshed_ms, duration_ms=record.duration_ms or 0, failures=0)
    if last.failures:
        interval_ms = limits.VIEW_RETRY_MS << min(last.failures - 1, limits.VIEW_RETRY_DOUBLINGS_MAX)
    rest_ms = min(last.duration_ms * limits.VIEW_REST_FACTOR, limits.VIEW_REST_MS_MAX)
    return last.started_ms + max(interval_ms, last.duration_ms + rest_ms)


class RefreshSchedule:
    """The background task that starts the scheduled refreshes while this node is the master."""

    def __init__(self, cluster: ClusterService, refresher: ViewRefresher, clock: Clock) -> None:
        self._cluster = cluster
        self._refresher = refresher
        self._clock = clock
        self._views = TableFindings(lambda table: table.definition.materialized is not None)
        #: The oids of the views whose scheduled refresh is running, and the last attempts by oid.
        self._running: set[int] = set()
        self._attempts: dict[int, Attempt] = {}

    async def run(self) -> None:
        """Release abandoned claims and start the refreshes that are due, until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                await trio.sleep(limits.VIEW_WATCH_S)
                if not self._views.update(self._cluster.state.tables):
                    continue
                await self._refresher.release_abandoned_claims()
                for view in self._find_due_views(self._cluster.state) if self._cluster.is_master else ():
                    if len(self._running) < limits.VIEW_REFRESHES_MAX:
                        self._running.add(view.oid)
                        nursery.start_soon(self._refresh, view)

    def _find_due_views(self, state: ClusterState) -> list[TableDefinition]:
        """Return the views that should be refreshed now, the most overdue first.

        Forget the attempts of dropped views.
        """
        views = {(view := state.tables[uuid].definition).oid: view for uuid in self._views.update(state.tables)}
        self._attempts = {oid: attempt for oid, attempt in self._attempts.items() if oid in views}
        due = []
        for oid, view in views.items():
            due_ms = find_due_time_ms(view, self._attempts.get(oid))
            if due_ms is not None and due_ms <= self._clock.wall_ms() and oid not in self._running:
                due.append((due_ms, oid))
        return [views[oid] for _, oid in sorted(due) if not is_busy(state, views[oid])]

    async def _refresh(self, view: TableDefinition) -> None:
        """Refresh one view and remember the attempt.

        An error is logged, and the refresh has recorded it in the view.
        """
        started_ms, last = self._clock.wall_ms(), self._attempts.get(view.oid)
        failures = 0
        try:
            if not await self._refresher.is_current(view):
                await self._refresher.refresh(view.oid)
        except CrateError as error:
            failures = 1 if last is None else last.failures + 1
            logger.warning("the refresh of materialized view %s failed, will retry: %s", view.name, error.message)
        finally:
            self._running.remove(view.oid)
        duration_ms = self._clock.wall_ms() - started_ms
        self._attempts[view.oid] = Attempt(started_ms=started_ms, duration_ms=duration_ms, failures=failures)
