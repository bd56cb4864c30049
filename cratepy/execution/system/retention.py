"""Provides ``sys.retention``: what retention has removed from each table, and what it waits for."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.background_work import list_retention
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.retention import PERIOD
from cratepy.model.catalog.roles import Access

#: An error can name the views above the table, or quote their rows.
_HIDDEN_ERROR: Final = "Retention has failed. Users with AL can see the error"


def _retention(view: SystemView) -> Iterator[Row]:
    sees_errors = Access(view.whole_state.roles, view.context.user).may("AL")
    interval_ms = view.state.setting("cluster.retention.interval")
    is_off = interval_ms is not None and float(interval_ms) <= 0
    for table, progress in list_retention(view.state):
        row = {
            "table_schema": table.name.schema,
            "table_name": table.name.name,
            "period": table.settings.get(PERIOD),
            "last_removal": progress.removed_ms,
            "rows_deleted": progress.rows_deleted,
            "partitions_dropped": progress.partitions_dropped,
        }
        if is_off:
            yield {**row, "state": "WAITING", "reason": "cluster.retention.interval is 0"}
        elif (delay := progress.delay) is None:
            yield {**row, "state": "IDLE"}
        elif delay.cause == "error":
            reason = delay.reason if sees_errors else _HIDDEN_ERROR
            yield {**row, "state": "FAILED", "since": delay.since_ms, "reason": reason}
        else:
            state = "RUNNING" if delay.cause == "working" else "WAITING"
            yield {**row, "state": state, "since": delay.since_ms, "reason": delay.reason}


PROVIDERS: Final[Mapping[str, Provider]] = {"retention": _retention}
