"""Lets a query of a running statement be planned again as if its tables had not got further columns since.

Such a column changes what ``*`` stands for, and the ids of the plan's columns. The new query would then not fit the
steps of the statement that have already run.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.model.catalog.inferred_types import find_widened
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.state import ClusterState


def hide_added_columns(state: ClusterState, earlier: ClusterState) -> ClusterState:
    """Return the state in which the tables that have only gained columns or keys since ``earlier`` lack those."""
    tables = dict(state.tables)
    for uuid, table in state.tables.items():
        before = _find_earlier(table.definition, earlier)
        if before is not table.definition and _has_only_grown(before, table.definition):
            definition = replace(
                table.definition,
                columns=before.columns,
                next_column_oid=before.next_column_oid,
                ordinals=before.ordinals,
                indexes=before.indexes,
                checks=before.checks,
            )
            tables[uuid] = replace(table, definition=definition)
    return replace(state, tables=tables)


def _find_earlier(table: TableDefinition, earlier: ClusterState) -> TableDefinition:
    """Return a table as statements saw it in an earlier state, or as it is if they did not.

    The hidden target of a resize has no columns of its own, so the table that it has replaced counts.
    """
    uuids = (table.uuid, *(former.uuid for former in table.formerly))
    found = (earlier.tables[uuid].definition for uuid in uuids if uuid in earlier.tables)
    return next((definition for definition in found if not definition.is_hidden), table)


def _has_only_grown(before: TableDefinition, after: TableDefinition) -> bool:
    """Return True if the columns have changed, but none was dropped, renamed or widened."""
    if before.columns == after.columns or len(before.columns) > len(after.columns):
        return False
    pairs = zip(before.columns, after.columns, strict=False)
    return all(
        old.oid == new.oid and old.name == new.name and not find_widened(old.type, new.type) for old, new in pairs
    )
