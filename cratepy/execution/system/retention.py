"""Provides ``sys.retention`` and ``sys.retention_log``: what retention has removed, and what it waits for."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.background_work import list_retention
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.retention import MAX_LOCAL_SIZE, MAX_SIZE, PERIOD
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.partitions import decode_values, partition_ident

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
            "max_size": table.settings.get(MAX_SIZE),
            "max_local_size": table.settings.get(MAX_LOCAL_SIZE),
            "size": progress.size_bytes,
            "local_size": progress.local_bytes,
            "last_removal": progress.removed_ms,
            "rows_deleted": progress.rows_deleted,
            "partitions_dropped": progress.partitions_dropped,
        }
        if is_off:
            yield {**row, "state": "WAITING", "reason": "cluster.retention.interval is 0"}
        elif progress.delay is None and view.local.clock_problems().held_back_ms:
            yield {**row, "state": "WAITING", "reason": "The clock is not trusted yet; see sys.checks"}
        elif (delay := progress.delay) is None:
            yield {**row, "state": "IDLE"}
        elif delay.cause == "error":
            reason = delay.reason if sees_errors else _HIDDEN_ERROR
            yield {**row, "state": "FAILED", "since": delay.since_ms, "reason": reason}
        else:
            state = "RUNNING" if delay.cause == "working" else "WAITING"
            yield {**row, "state": state, "since": delay.since_ms, "reason": delay.reason}


def _retention_log(view: SystemView) -> Iterator[Row]:
    for table, progress in list_retention(view.state):
        for entry in progress.log:
            yield {
                "table_schema": table.name.schema,
                "table_name": table.name.name,
                "ts": entry.at_ms,
                "action": entry.action.upper(),
                "partition_ident": partition_ident(entry.values),
                "values": dict(decode_values(table, entry.values)),
                "size": entry.size_bytes,
                "reason": f"{entry.setting} = '{entry.value}'",
            }


PROVIDERS: Final[Mapping[str, Provider]] = {"retention": _retention, "retention_log": _retention_log}
