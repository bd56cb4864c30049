"""Refreshes materialized views on the master when their schedules say so, and cleans up after interrupted refreshes.

Scheduled work leaves room for clients. Refreshes take turns (:mod:`cratepy.upkeep.views.turns`) and have a time limit.
A view rests several times as long as its last refresh took, and one whose refresh fails is tried less and less often,
until its configuration changes. A new master needs nothing from the old one: the time of each view's last refresh is in
the cluster state.
"""

from __future__ import annotations

import itertools
import math
from dataclasses import replace
from functools import partial
from typing import Final

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import JobKilled
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.refresh_schedule import refresh_interval_ms
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.rollup_sources import find_relation
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.model.settings.session_values import duration_ms, read_user_settings
from cratepy.runtime.background import Pause, Task
from cratepy.statements.session.session import SessionServices
from cratepy.support.records import dataclass
from cratepy.support.stored_times import is_in_future
from cratepy.upkeep.views.refresh import ViewRefresher, is_busy
from cratepy.upkeep.views.supervision import Supervised, find_time_limit_s
from cratepy.upkeep.views.turns import Turn, Waiting, choose_turn, has_long_turn

#: The length of a short turn of a scheduled refresh.
VIEW_SHORT_TURN_MS: Final = 5_000
#: After a refresh, the schedule leaves a view alone for this many times the refresh's duration, up to a maximum.
VIEW_REST_FACTOR: Final = 4
VIEW_REST_MS_MAX: Final = 600_000
#: The delay before a scheduled refresh that failed is tried again, and how often further failures double it.
VIEW_RETRY_MS: Final = 2_000
VIEW_RETRY_DOUBLINGS_MAX: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class Attempt:
    """The last scheduled refresh of a view on this node, and how many in a row have failed."""

    started_ms: int
    duration_ms: int
    failures: int
    #: The settings and privileges under which it ran.
    configuration: tuple[object, ...] = ()
    #: The time of the view's last refresh when the attempt ended. Any other time there is that of a later refresh.
    refreshed_ms: int | None = None


def find_due_time_ms(view: TableDefinition, last: Attempt | None) -> int | None:
    """Return the time of the view's next scheduled refresh, or None if it gets none.

    A view that is closed or has no data is left alone.
    """
    record, interval_ms = view.materialized, refresh_interval_ms(view)
    if record is None or interval_ms is None or record.refreshed_ms is None or view.is_closed:
        return None
    last = _find_last_attempt(view, last)
    if last.failures:
        interval_ms = VIEW_RETRY_MS << min(last.failures - 1, VIEW_RETRY_DOUBLINGS_MAX)
    rest_ms = min(last.duration_ms * VIEW_REST_FACTOR, VIEW_REST_MS_MAX)
    return last.started_ms + max(interval_ms, last.duration_ms + rest_ms)


def _find_last_attempt(view: TableDefinition, known: Attempt | None) -> Attempt:
    """Return this node's last attempt to refresh a populated view, or the view's last refresh if that came later."""
    record = view.materialized
    assert record is not None
    assert record.refreshed_ms is not None
    if known is None or known.refreshed_ms != record.refreshed_ms:
        return Attempt(started_ms=record.refreshed_ms, duration_ms=record.duration_ms or 0, failures=0)
    return known


def _get_configuration(state: ClusterState, view: TableDefinition) -> tuple[object, ...]:
    """Return what an administrator may change to repair a failing refresh, such as a time limit or a privilege."""
    assert view.materialized is not None
    owner = state.roles.get(view.materialized.owner)
    return view.settings, owner, state.settings_persistent, state.settings_transient


class RefreshSchedule:
    """The background task that starts the scheduled refreshes while this node is the master."""

    def __init__(self, cluster: ClusterService, refresher: ViewRefresher, services: SessionServices) -> None:
        self._cluster = cluster
        self._refresher = refresher
        self._services = services
        self._clock = services.clock
        self._views = TableFindings(lambda table: table.definition.materialized is not None)
        #: The turns of the running refreshes and the last attempts, by the oids of their views.
        self._running: dict[int, Turn] = {}
        self._attempts: dict[int, Attempt] = {}
        #: For each owner, the number of their last turn.
        self._served: dict[str, int] = {}
        self._turn_numbers = itertools.count()
        self._has_ended = trio.Event()

    async def run(self) -> None:
        """End the refreshes of dropped views, release abandoned claims and start what is due, until cancelled."""
        tasks = self._cluster.tasks
        async with trio.open_nursery() as nursery:
            nursery.start_soon(tasks.run_every, Task.VIEW_CLAIMS, limits.VIEW_WATCH_S, self._clean_up)
            await tasks.repeat(Task.VIEW_SCHEDULE, partial(self._start_due_refreshes, nursery))

    async def _clean_up(self) -> None:
        self._refresher.supervisor.stop_for_dropped_views(self._cluster.state)
        if self._views.update(self._cluster.state.tables):
            await self._refresher.release_abandoned_claims()

    async def _start_due_refreshes(self, nursery: trio.Nursery) -> Pause:
        """Give the free turns to views that are due, and forget the views that were dropped."""
        self._has_ended, tasks = trio.Event(), self._cluster.tasks
        state, now_ms = self._cluster.state, self._clock.wall_ms()
        views = {(view := state.tables[uuid].definition).oid: view for uuid in self._views.update(state.tables)}
        self._attempts = {oid: attempt for oid, attempt in self._attempts.items() if oid in views}
        self._served = {
            owner: turn for owner, turn in self._served.items() if owner in state.roles or owner == SUPERUSER
        }
        waiting, failed = {}, set()
        for oid, view in views.items():
            try:
                if (found := self._find_waiting(state, view, now_ms)) is not None:
                    waiting[oid] = found
            except Exception as error:  # The settings of one view must not hold up the others.
                failed.add(_describe(view))
                tasks.record_failure(Task.VIEW_SCHEDULE, error, _describe(view))
        tasks.forget_other_subjects(Task.VIEW_SCHEDULE, failed)
        failing = {_describe(views[oid]) for oid in views if _has_failed(views[oid], self._attempts.get(oid))}
        tasks.forget_other_subjects(Task.VIEW_REFRESH, failing)
        are_busy = bool(waiting) and self._services.execution.are_clients_busy()
        while turn := choose_turn(waiting.values(), self._running.values(), self._served, are_clients_busy=are_busy):
            del waiting[turn.oid]
            self._running[turn.oid], self._served[turn.owner] = turn, next(self._turn_numbers)
            nursery.start_soon(self._take_turn, views[turn.oid], turn)
        return Pause(limits.VIEW_WATCH_S, self._has_ended.wait)

    def _find_waiting(self, state: ClusterState, view: TableDefinition, now_ms: int) -> Waiting | None:
        """Return the view's request for a turn, or None if its refresh is not due or cannot start."""
        last = self._attempts.get(view.oid)
        if last is not None and last.failures > 1 and last.configuration != _get_configuration(state, view):
            last = self._attempts[view.oid] = replace(last, failures=1)
        due_ms = find_due_time_ms(view, last)
        if due_ms is None:
            return None
        last = _find_last_attempt(view, last)
        if is_in_future(last.started_ms + last.duration_ms, now_ms):
            due_ms = now_ms - VIEW_REST_MS_MAX  # It must not wait behind every view that is a little overdue.
        if due_ms > now_ms or view.oid in self._running or is_busy(state, view):
            return None
        assert view.materialized is not None
        is_slow = last.duration_ms >= VIEW_SHORT_TURN_MS
        return Waiting(oid=view.oid, owner=view.materialized.owner, overdue_ms=now_ms - due_ms, is_slow=is_slow)

    async def _take_turn(self, view: TableDefinition, turn: Turn) -> None:
        """Refresh one view and remember the attempt. The refresh itself records an error in the view."""
        started_ms, last = self._clock.wall_ms(), _find_last_attempt(view, self._attempts.get(view.oid))
        started_at, configuration = self._clock.monotonic(), _get_configuration(self._cluster.state, view)
        refresh = partial(self._refresh, view, turn)
        try:
            error = await self._cluster.tasks.try_once(Task.VIEW_REFRESH, refresh, _describe(view))
        finally:
            del self._running[view.oid]
            self._has_ended.set()
        failures = 0 if error is None else last.failures + 1
        took_ms = round((self._clock.monotonic() - started_at) * 1000)
        record = (find_relation(self._cluster.state, view.oid) or view).materialized
        assert record is not None
        self._attempts[view.oid] = Attempt(
            started_ms=started_ms,
            duration_ms=took_ms,
            failures=failures,
            configuration=configuration,
            refreshed_ms=record.refreshed_ms,
        )

    async def _refresh(self, view: TableDefinition, turn: Turn) -> None:
        """Refresh a view within its time limit and its turn."""
        timeout_s = min(find_time_limit_s(self._cluster.state), _find_owners_timeout_s(self._cluster.state, turn.owner))
        async with trio.open_nursery() as nursery:
            with self._refresher.supervisor.supervise(view.oid, timeout_s=timeout_s) as work:
                if not turn.is_long:
                    nursery.start_soon(self._end_short_turn, turn, work)
                if not await self._refresher.is_current(view):
                    await self._refresher.refresh(view.oid)
            nursery.cancel_scope.cancel()

    async def _end_short_turn(self, turn: Turn, work: Supervised) -> None:
        """Once a short turn is over, let its refresh go on in a long turn, or stop it if none is free."""
        await trio.sleep(VIEW_SHORT_TURN_MS / 1000)
        if has_long_turn(turn.owner, self._running.values()):
            self._running[turn.oid] = Turn(oid=turn.oid, owner=turn.owner, is_long=True)
        else:
            work.stop(JobKilled("The refresh takes long, and has to wait until other long refreshes have ended"))


def _describe(view: TableDefinition) -> str:
    return f"materialized view {view.name}"


def _has_failed(view: TableDefinition, last: Attempt | None) -> bool:
    """Return True if the view's last scheduled refresh has failed, and no statement has refreshed it since."""
    is_populated = view.materialized is not None and view.materialized.refreshed_ms is not None
    return last is not None and is_populated and _find_last_attempt(view, last).failures > 0


def _find_owners_timeout_s(state: ClusterState, owner: str) -> float:
    """Return the ``statement_timeout`` that ALTER USER has given to a view's owner, or infinity."""
    role = state.roles.get(owner)
    given = None if role is None else read_user_settings(role.settings).get("statement_timeout")
    return (given and duration_ms(str(given)) / 1000) or math.inf
