"""Provides ``pg_matviews`` and ``sys.materialized_views``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.refresh_schedule import refresh_interval_ms
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.view_dependencies import list_materialized_views
from cratepy.model.plan.hidden_values import may_see_refresh_errors

#: The error of a refresh can quote rows of the view's sources, so it is shown only to users who may cause it.
_HIDDEN_ERROR: Final = "The refresh failed. The view's owner and users with DDL on it can see the error"


def _pg_matviews(system: SystemView) -> Iterator[Row]:
    for table, view in list_materialized_views(system.state):
        yield {
            "schemaname": table.name.schema,
            "matviewname": table.name.name,
            "matviewowner": view.owner,
            "hasindexes": bool(table.sorted_indexes),
            "ispopulated": view.is_populated,
            "definition": system.show_query(view.sql),
        }


def _materialized_views(system: SystemView) -> Iterator[Row]:
    """Yield each materialized view with its schedule and the outcome of its refreshes."""
    access = Access(system.whole_state.roles, system.context.user)
    for table, view in list_materialized_views(system.state):
        may_refresh = access.user == view.owner or access.may("DDL", table.name.schema, table.name.name)
        sees_error = may_refresh and may_see_refresh_errors(view, access)
        yield {
            "table_schema": table.name.schema,
            "table_name": table.name.name,
            "owner": view.owner,
            "is_populated": view.is_populated,
            "is_incremental": view.rollup is not None,
            "not_incremental_reason": view.not_incremental_reason or None,
            "refresh_every_ms": refresh_interval_ms(table),
            "refreshing_since": None if view.claim is None else view.claim.started_ms,
            "last_refresh": view.refreshed_ms,
            "last_duration_ms": view.duration_ms,
            "lag_ms": view.compute_lag_ms(system.context.now_ms),
            "last_error": (view.error if sees_error else _HIDDEN_ERROR) if view.error else None,
            "last_failure": view.failed_ms,
            "last_notice": view.notice if view.notice and sees_error else None,
        }


PG_CATALOG: Final[Mapping[str, Provider]] = {"pg_matviews": _pg_matviews}
SYS: Final[Mapping[str, Provider]] = {"materialized_views": _materialized_views}
