"""Decides what a write may read of the table that it changes.

``DML`` alone lets a user choose rows and compute new values from them, as in ``UPDATE t SET n = n + 1 WHERE id = 7``.
The row count of such a statement answers a question about the rows, so a denial of ``DQL`` forbids it. To get values
back with RETURNING takes ``DQL``. :mod:`cratepy.model.plan.hidden_values` keeps them out of errors.
"""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.model.catalog.names import BLOB_SCHEMA
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import referenced_columns
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.query.scope import TableSource


def note_target(context: Context, table: TableDefinition) -> None:
    """Record a write's table if the user may not read it, so that no advice names the keys of its objects."""
    if not _may_read(context, table):
        context.unreadable_targets.append(table.name)


def check_deciding_reads(context: Context, table: TableDefinition, source: TableSource) -> None:
    """Raise MissingPrivilege if the clauses so far have read the stored row, and the user is denied DQL."""
    access, name = context.catalog.access, table.name
    # An ingest endpoint has written its statement itself, and tells the agent nothing of the rows that it merges.
    if (source.used or source.matches) and not access.is_ingest and not _may_read(context, table):
        context.has_hidden_rows = True
        if access.is_denied("DQL", name.schema, name.name):
            access.require("DQL", name.schema, name.name)


def check_returning(context: Context, table: TableDefinition, items: Sequence[Item]) -> None:
    """Raise MissingPrivilege if RETURNING shows something of stored rows to a user who may not read them.

    A column of FROM or USING counts too, because a join can copy any value of the target into it.
    """
    if not _may_read(context, table) and referenced_columns(items):
        context.catalog.access.require("DQL", table.name.schema, table.name.name)


def _may_read(context: Context, table: TableDefinition) -> bool:
    """Return True if the user has DQL, or if the node has written the statement for a refresh or a blob."""
    catalog = context.catalog
    is_internal = table is catalog.maintained or (catalog.sees_blob_content and table.name.schema == BLOB_SCHEMA)
    return is_internal or catalog.access.may("DQL", table.name.schema, table.name.name)
