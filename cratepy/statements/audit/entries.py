"""Defines an entry of the audit log, and the table that holds the entries."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from cratepy.model.catalog.names import AUDIT_LOG
from cratepy.model.plan.audit_events import AuditEvent

#: What follows the name in the table's CREATE TABLE statement. Statements can be longer than an indexed value may be.
TABLE_LAYOUT: Final = """(
    ts TIMESTAMPTZ NOT NULL, event TEXT, username TEXT, login_user TEXT, client_address TEXT, protocol TEXT,
    token TEXT, session_id BIGINT, stmt TEXT INDEX OFF STORAGE WITH (columnstore = false),
    error TEXT INDEX OFF STORAGE WITH (columnstore = false), duration_ms BIGINT, occurrences BIGINT, node TEXT, id TEXT,
    week TIMESTAMPTZ GENERATED ALWAYS AS date_trunc('week', ts),
    PRIMARY KEY (id, week)
) CLUSTERED INTO 1 SHARDS PARTITIONED BY (week)
WITH (number_of_replicas = '0-1', "retention.column" = 'ts', "retention.period" = '90 days')"""
#: An entry keeps its id in every attempt, so that an attempt whose outcome is unknown can be repeated.
INSERT_ENTRY: Final = (
    f"INSERT INTO {AUDIT_LOG} (ts, event, username, login_user, client_address, protocol, token, session_id, stmt, "
    f"error, duration_ms, occurrences, node, id) VALUES ({', '.join('?' * 14)}) ON CONFLICT DO NOTHING"
)


class Actor(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The client that an entry is about. What is unknown, or differs among the counted events, is None."""

    username: str | None = None
    #: The user who logged in, who is another after SET SESSION AUTHORIZATION.
    login_user: str | None = None
    address: str | None = None
    protocol: str | None = None
    #: The name of the token with which the user logged in.
    token: str | None = None
    #: Set only for PostgreSQL's protocol, because most HTTP sessions last for one request.
    session_id: int | None = None


class AuditEntry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A row of the audit log. Its texts are masked already. A node stores these at a stop, so no field is renamed."""

    id: str
    #: The time at which the event ended, or at which the first of several did.
    ts_ms: int
    event: AuditEvent
    actor: Actor = Actor()
    statement: str | None = None
    error: str | None = None
    #: The duration of a statement, or the time from the first to the last of several events.
    duration_ms: int | None = None
    occurrences: int = 1

    @property
    def chars(self) -> int:
        """The length of the texts that can be long."""
        return len(self.statement or "") + len(self.error or "")

    def to_row(self, node_name: str) -> tuple[Any, ...]:
        """Return the parameters for ``INSERT_ENTRY``."""
        actor = self.actor
        return (
            *(self.ts_ms, str(self.event), actor.username, actor.login_user, actor.address, actor.protocol),
            *(actor.token, actor.session_id, self.statement, self.error, self.duration_ms, self.occurrences),
            *(node_name, self.id),
        )
