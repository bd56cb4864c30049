"""Provides sys.object_conflicts: how many values this node has stored in objects without a sub-column for them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.roles import Access


def _object_conflicts(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``sys.object_conflicts``: this node's counts by table, sub-column path and reason."""
    node, access = view.local.node, Access(view.whole_state.roles, view.context.user)
    rows: dict[tuple[str, str, str], dict[str, Any]] = {}
    for entry in view.local.conflicts():
        # The state has only the tables that the user may see. A resized table has counters under several uuids.
        table = view.state.current(entry.table_uuid)
        columns = () if table is None else table.definition.columns
        column = next((candidate for candidate in columns if candidate.oid == entry.column_oid), None)
        if table is None or column is None:
            continue
        if not access.may("DQL", table.definition.name.schema, table.definition.name.name):
            continue  # The names of keys are data.
        path = subcolumn_path(column.name, *entry.keys)
        row = rows.setdefault(
            (table.definition.uuid, path, entry.reason),
            {
                "table_schema": table.definition.name.schema,
                "table_name": table.definition.name.name,
                "column_name": path,
                "reason": entry.reason,
                "node": {"id": view.local.node_id, "name": None if node is None else node.name},
                "total_count": 0,
                "last_seen": 0,
            },
        )
        row["total_count"] += entry.count
        row["last_seen"] = max(row["last_seen"], entry.last_seen_ms)
    yield from rows.values()


PROVIDERS: Final[Mapping[str, Provider]] = {"object_conflicts": _object_conflicts}
