"""Provides pg_settings, pg_cursors, pg_prepared_statements and pg_stat_activity.

These describe the current session and the node's other sessions rather than the cluster, so two sessions that query
them at the same time get different rows.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.names import CATALOG_NAME
from cratepy.model.catalog.oids import database_oid, role_oid
from cratepy.model.settings.session_settings import SETTINGS, SILENT_SETTINGS
from cratepy.types.registry import type_oid

_LISTED_FOR_POSTGRES: Final = (
    "default_transaction_isolation", "default_transaction_read_only", "integer_datetimes", "lc_collate", "lc_ctype",
    "server_encoding", "transaction_isolation", "transaction_read_only", "lock_timeout",
    "idle_in_transaction_session_timeout", "profile", "transactions",
)  # fmt: skip


def _pg_settings(view: SystemView) -> Iterator[Row]:
    """Yield a row for each setting of the current session, with those of PostgreSQL's that clients look up here."""
    for definition in (*SETTINGS, *map(SILENT_SETTINGS.__getitem__, _LISTED_FOR_POSTGRES)):
        given = view.context.settings.get(definition.name, definition.default)
        yield {
            "name": definition.name,
            "setting": definition.default if given is None else str(given),
            "short_desc": definition.description,
            "vartype": "enum" if definition.keywords else definition.type,
            "enumvals": list(definition.keywords) or None,
            "boot_val": definition.default,
            "reset_val": definition.default,
        }


def _pg_cursors(view: SystemView) -> Iterator[Row]:
    """Yield a row for each open cursor of the current session.

    As in PostgreSQL, other sessions' cursors are not visible.
    """
    for session in view.local.sessions():
        if session.id != view.context.session_id:
            continue
        for cursor in session.cursors:
            yield {
                "name": cursor.name,
                "statement": cursor.statement,
                "is_holdable": cursor.is_holdable,
                "is_binary": False,
                "is_scrollable": cursor.is_scrollable,
                "creation_time": cursor.created_ms,
            }


def _pg_prepared_statements(view: SystemView) -> Iterator[Row]:
    """Yield a row for each statement that the current session has prepared, with PREPARE or through the protocol."""
    for session in view.local.sessions():
        if session.id != view.context.session_id:
            continue
        for index, plan in enumerate((*session.prepared, *session.list_parsed())):
            yield {
                "name": plan.name,
                "statement": plan.text,
                "parameter_types": list(map(type_oid, plan.types)),
                "from_sql": index < len(session.prepared),
            }


def _pg_stat_activity(view: SystemView) -> Iterator[Row]:
    """Yield a row for each PostgreSQL protocol session on this node."""
    for session in view.local.sessions():
        if session.backend_pid > 0:
            wait_event = view.local.find_wait_event(session.last_job_id or "")
            yield {
                "datid": database_oid(session.database or CATALOG_NAME),
                "datname": session.database or CATALOG_NAME,
                "pid": session.backend_pid,
                "usesysid": role_oid(session.username),
                "usename": session.username,
                "application_name": dict(session.settings).get("application_name", ""),
                "client_addr": session.client_address,
                "backend_start": session.started_ms,
                "xact_start": session.transaction_started_ms,
                "wait_event_type": wait_event and "Lock",
                "wait_event": wait_event,
                "state": session.state,
                "query": session.last_statement,
                "backend_type": "client backend",
            }


PROVIDERS: Final[Mapping[str, Provider]] = {
    "pg_cursors": _pg_cursors,
    "pg_settings": _pg_settings,
    "pg_prepared_statements": _pg_prepared_statements,
    "pg_stat_activity": _pg_stat_activity,
}
