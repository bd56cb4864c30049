"""Finds the rollups that take over the expiring rows of a relation, and the rows of a table that they skip.

Before retention removes January from a table, a rollup by hour stores January's aggregates as *expired rows*. If
January's rows came back, for example from a snapshot, they would be counted twice. A rollup therefore records two
*boundaries* in time: all rows that it has taken over were before ``expired``, and it ignores the table's rows before
``skipped``. A rollup is *above* the relation that it reads. See docs/architecture/lifecycle.md#expiry.
"""

from __future__ import annotations

from functools import reduce

from cratepy.model.catalog.expiry import Boundary
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.oids import HISTORY_TABLE_OFFSET
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.rollup_history import build_history_table
from cratepy.model.catalog.rollups import HISTORY_PREFIX
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import RestoredTable
from cratepy.model.cluster.state import ClusterState, relation_oid
from cratepy.model.cluster.table_changes import skip_partitions
from cratepy.model.cluster.view_dependencies import find_rollups_above, list_materialized_views


def find_relation(state: ClusterState, oid: int) -> TableDefinition | None:
    """Return the table or view with this oid, which unlike its uuid survives a resize, or None."""
    definitions = (table.definition for table in skip_partitions(state.tables))
    return next((table for table in definitions if table.oid == oid and table.is_relation), None)


def reads_directly(view: TableDefinition, name: RelationName) -> bool:
    """Return True if a rollup groups the rows of this relation itself, and not those of a rollup above it."""
    assert view.materialized is not None
    return view.materialized.sources[0].name == name


def find_direct_rollups(state: ClusterState, name: RelationName) -> list[TableDefinition]:
    """Return the populated rollups that group the rows of a relation."""
    return [view for view in find_rollups_above(state, name) if reads_directly(view, name)]


def find_skipped(state: ClusterState, name: RelationName) -> Boundary | None:
    """Return the latest boundary before which a rollup skips the rows of a table, or None if none does."""
    found = [view.rollup.skipped for view in find_direct_rollups(state, name) if view.rollup and view.rollup.skipped]
    return reduce(Boundary.unite, found) if found else None


def find_expired(state: ClusterState, name: RelationName) -> Boundary | None:
    """Return the latest boundary before which a rollup has expired rows of a table, or None if none has any."""
    progresses = (view.rollup for view in find_direct_rollups(state, name) if view.rollup)
    found = [progress.expired for progress in progresses if progress.expired and progress.has_expired_rows]
    return reduce(Boundary.unite, found) if found else None


def is_older_copy(state: ClusterState, copy: TableDefinition, name: RelationName) -> bool:
    """Return True for a restored copy of a table that may have rows which a rollup of the table has counted since."""
    if copy.expiry is None or copy.expiry.copy_of != name or copy.name == name:
        return False
    return _has_expired_since(state, copy, name)


def may_bring_counted_rows(state: ClusterState, restored: RestoredTable) -> bool:
    """Return True if a restore adds partitions to a table, unless no rows have expired since the snapshot."""
    name = restored.definition.name
    if not restored.may_join or (existing := state.table(name)) is None:
        return False
    return restored.saved_uuid != existing.definition.uuid or _has_expired_since(state, restored.definition, name)


def _has_expired_since(state: ClusterState, copy: TableDefinition, name: RelationName) -> bool:
    """Return True if rows of the table ``name`` that ``copy`` still has may have expired into a rollup."""
    clean_ms = copy.expiry.clean_ms if copy.expiry else 0
    progresses = (view.rollup for view in find_direct_rollups(state, name) if view.rollup)
    return any(progress.expired_partitions or progress.expired_ms > clean_ms for progress in progresses)


def has_new_history(table: TableDefinition) -> bool:
    """Return True for a sealed table, and for a rollup whose rows a version without boundaries would miscount."""
    if (progress := table.rollup) is None:
        return table.seal is not None
    has_columns = any(column.name.startswith(HISTORY_PREFIX) for column in table.columns)
    return has_columns or progress.revision > 0 or progress.skipped is not None or progress.shown_from is not None


def list_history_tables(state: ClusterState, access: Access) -> list[TableDefinition]:
    """Return the tables in which a user's dump has the expired rows of rollups.

    They hold more than the views show, so a user other than the owner must be able to read the source too.
    """
    tables = []
    for view, record in list_materialized_views(state):
        names = (view.name, *(() if record.owner == access.user else (source.name for source in record.sources)))
        is_readable = all(access.may("DQL", name.schema, name.name) for name in names)
        if is_readable and record.rollup is not None and record.rollup.has_expired_rows:
            tables.append(build_history_table(view, view.oid + HISTORY_TABLE_OFFSET))
    return [table for table in tables if relation_oid(state, table.name) is None]


def may_read_sources(rollup: TableDefinition, state: ClusterState, access: Access) -> bool:
    """Return True if the user may read all that a rollup reads, including the sources of the rollups below it."""
    seen: set[str] = set()
    level: TableDefinition | None = rollup
    while not access.is_superuser and level is not None and level.rollup is not None and level.uuid not in seen:
        assert level.materialized is not None
        seen.add(level.uuid)
        names = [source.name for source in level.materialized.sources]
        if not all(access.may("DQL", name.schema, name.name) for name in names):
            return False
        below = state.table(names[0])
        level = None if below is None else below.definition
    return True
