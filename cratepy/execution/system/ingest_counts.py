"""Provides sys.ingest_counts: the rows of agents that this node has accepted, refused and deferred."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.ingest_counts import restrict_counts
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.roles import Access


def _ingest_counts(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``sys.ingest_counts`` that the user may see."""
    local = view.local
    for count in restrict_counts(local.ingest_counts(), Access(view.whole_state.roles, view.context.user)):
        yield {
            "node": {"id": local.node_id, "name": None if local.node is None else local.node.name},
            "protocol": count.key.protocol,
            "table_schema": count.key.schema or None,
            "table_name": count.key.table or None,
            "outcome": count.key.outcome,
            "reason": count.key.reason or None,
            "row_count": count.rows,
            "request_count": count.requests,
            "last_seen": count.last_seen_ms,
            "last_user": count.user or None,
            "last_error": count.error or None,
            "last_example": count.example or None,
        }


PROVIDERS: Final[Mapping[str, Provider]] = {"ingest_counts": _ingest_counts}
