"""Applies the steps by which rows move from a table into its rollups, and keeps them from being counted twice.

::

    SealRows ─► rollups count the rows ─► ExpireRows ─► the rows are deleted ─► SealRows ─► SealRows
    writes wait                           rollups skip them                     no skipping    writes go on

Partitions need only ExpireRows, which drops them. A swap or a restore that may bring counted rows back makes the
rollups skip them, and the master then takes the last two steps as soon as the table has none.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from cratepy.cluster.metadata.materialized_views import end_refresh, notify_left_out_views
from cratepy.cluster.metadata.table_commands import drop_partitions, drop_tables, list_partitions, with_definitions
from cratepy.errors import DependentObjects, VersionConflict
from cratepy.model.catalog.expiry import Boundary, Seal, TableExpiry
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import ExpireRows, RestoreHistory, SealRows
from cratepy.model.cluster.dump_holds import is_held_by_dump
from cratepy.model.cluster.rollup_sources import find_direct_rollups, find_relation, find_skipped
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import find_awaited_rollups, find_rollups_above, may_hold_back


def seal_rows(state: ClusterState, command: SealRows) -> ClusterState:
    """Replace the seal of a table. An open one makes its rollups skip the rows before their boundaries.

    Raises VersionConflict if the table does not have the expected seal.
    """
    table = find_relation(state, command.table_oid)
    if table is None or table.seal != command.expected:
        raise VersionConflict("The table was dropped, swapped or restored while its rows expired")
    if command.seal is not None and command.seal.is_open:
        state = skip_counted_rows(state, table.name, find_direct_rollups(state, table.name))
        table = state.tables[table.uuid].definition
    record = replace(table.expiry or TableExpiry(), seal=command.seal)
    views = [view for view in find_direct_rollups(state, table.name) if view.rollup and view.rollup.skipped]
    if command.ends_skipping:
        # A snapshot has the newest definitions, and may have saved the rows before they were deleted.
        if table.seal is not None and table.seal.is_lasting:
            _refuse_while_saved(state, (table,))
        record = replace(record, clean_ms=_find_last_expiry_ms(state, table))
        views = [_with_progress(view, skipped=None) for view in views]
        state = with_definitions(state, views)
    return with_definitions(state, (replace(table, expiry=record),))


def expire_rows(state: ClusterState, command: ExpireRows) -> ClusterState:
    """End the refreshes of the rollups above a relation, and take its expired rows out of what they read, in one step.

    Raises VersionConflict if a refresh has lost its claim, if the relation has other rollups or another seal by now, or
    if a snapshot or a dump is reading one of them.
    """
    source = find_relation(state, command.source_oid)
    if source is None:
        raise VersionConflict("The table was dropped while its rows expired")
    above = find_rollups_above(state, source.name)
    required = {view.oid for view in find_awaited_rollups(state, source.name)}
    ended = {end.view_oid for end in command.ends} - {command.source_oid}
    if not required <= ended <= {view.oid for view in above}:
        raise VersionConflict("The materialized views of the table were changed while its rows expired")
    if command.boundary is not None or command.seal_id or command.drop is not None:
        _refuse_while_saved(state, (source, *(view for view in above if view.oid in required)) if above else ())
    is_retention = command.at_ms and (command.removal is not None or source.rollup is not None)
    if is_retention and is_held_by_dump(state, source, command.at_ms):
        raise VersionConflict(f"A dump is reading '{source.name}'")
    if command.seal_id and (source.seal is None or source.seal.id != command.seal_id):
        raise VersionConflict("The table was swapped or restored while its rows expired")
    if command.drop is not None or command.at_ms:
        state = notify_left_out_views(state, source.name, ended)
    for end in command.ends:
        state = end_refresh(state, end)
    if command.at_ms:
        state = _record_expiry(state, state.tables[source.uuid].definition, command, ended)
    if command.drop is None:
        return state
    if not state.tables.keys() >= set(command.drop.partitions):
        raise VersionConflict("A partition was dropped or resized while it expired")
    return drop_partitions(state, command.drop)


def _record_expiry(
    state: ClusterState, source: TableDefinition, command: ExpireRows, ended: Collection[int]
) -> ClusterState:
    """Move the boundaries of the rollups that have taken over rows, and note the removal in a table."""
    at_ms, changed = max(command.at_ms, _find_last_expiry_ms(state, source) + 1), []
    for view in (view for view in find_direct_rollups(state, source.name) if view.oid in ended):
        progress = view.rollup
        assert progress is not None
        if (boundary := command.boundary or progress.expired) is not None:
            skipped = boundary.unite(progress.skipped) if command.seal_id else progress.skipped
            expired = boundary.unite(progress.expired)
            # A boundary without a removal is an estimate for the partitions that had expired before there were any.
            is_estimate = command.boundary is not None and command.removal is None
            partitions = () if is_estimate else progress.expired_partitions
            changed.append(
                _with_progress(view, expired=expired, expired_ms=at_ms, skipped=skipped, expired_partitions=partitions)
            )
    if source.rollup is None:
        record = source.expiry or TableExpiry()
        if record.seal is None:
            record = replace(record, clean_ms=at_ms)
        elif command.seal_id:
            record = replace(record, seal=replace(record.seal, claim_id="", deletes=command.removal is not None))
        if command.removal is not None:
            record = replace(record, last=command.removal, due=None, due_partitions=())
        changed.append(replace(source, expiry=record))
    else:
        changed.append(replace(source, expiry=TableExpiry(clean_ms=at_ms)))
    return with_definitions(state, changed)


def _find_last_expiry_ms(state: ClusterState, table: TableDefinition) -> int:
    """Return the last time at which a rollup has taken over rows of the table."""
    times = (view.rollup.expired_ms for view in find_direct_rollups(state, table.name) if view.rollup)
    return max((table.expiry.clean_ms if table.expiry else 0, *times))


def _refuse_while_saved(state: ClusterState, tables: Collection[TableDefinition]) -> None:
    """Raise VersionConflict if a snapshot is reading one of the tables, because it saves shards at different times."""
    for table in tables:
        if state.is_being_saved(table.uuid):
            raise VersionConflict(f"A snapshot is reading '{table.name}'")


def _with_progress(view: TableDefinition, **changes: object) -> TableDefinition:
    assert view.materialized is not None
    assert view.rollup is not None
    return replace(view, materialized=replace(view.materialized, rollup=replace(view.rollup, **changes)))


# --- tables that may have counted rows again -------------------------------------------------------------------------


def skip_counted_rows(state: ClusterState, name: RelationName, views: Collection[TableDefinition]) -> ClusterState:
    """Make these rollups skip the rows before their boundaries, and seal the table for all that skip its rows.

    Raises DependentObjects if the table lacks the column of a boundary.
    """
    entry = state.table(name)
    if entry is None or entry.definition.rollup is not None:
        return state
    table, changed = entry.definition, []
    for view in views:
        if view.rollup is not None and view.rollup.has_expired_rows and (boundary := view.rollup.expired) is not None:
            column = table.column(boundary.column)
            if column is not None and column.type.is_timestamp:
                changed.append(_with_progress(view, skipped=boundary))
            elif may_hold_back(state, view, name):
                raise DependentObjects(
                    f"'{name}' needs the timestamp column '{boundary.column}', which tells the rows that a "
                    "materialized view has counted as expired"
                )
    state = with_definitions(state, changed) if changed else state
    if (skipped := find_skipped(state, name)) is None:
        return state
    seal = Seal(id=f"{table.uuid}/{table.version}", boundary=skipped)
    record = replace(table.expiry or TableExpiry(), seal=seal, clean_ms=0)
    return with_definitions(state, (replace(table, expiry=record),))


def check_not_handed_over(state: ClusterState, lower: TableDefinition, view: TableDefinition) -> None:
    """Raise DependentObjects if a rollup is from before the one above it took over its expired rows."""
    if lower.rollup is None or view.rollup is None or not may_hold_back(state, view, lower.name):
        return
    known_ms = max(lower.rollup.expired_ms, lower.expiry.clean_ms if lower.expiry else 0)
    if lower.rollup.has_expired_rows and view.rollup.has_expired_rows and view.rollup.expired_ms > known_ms:
        raise DependentObjects(
            f"Materialized view '{view.name}' has taken over expired buckets that '{lower.name}' still has, and would "
            "count them twice. Restore both views from the same snapshot"
        )


def restore_history(state: ClusterState, command: RestoreHistory) -> ClusterState:
    """Publish the expired rows that a rollup has got from a dump, with their boundary, and drop the dump's table."""
    if command.table_uuid not in state.tables:
        raise VersionConflict("The table with the expired buckets was dropped while they were restored")
    state = drop_tables(end_refresh(state, command.end), (command.table_uuid,))
    view = find_relation(state, command.end.view_oid)
    if view is None or view.materialized is None or view.rollup is None or command.expired is None:
        return state
    view = _with_progress(view, expired=command.expired.unite(view.rollup.expired), expired_ms=command.end.ended_ms)
    state = with_definitions(state, (view,))
    assert view.materialized is not None
    return skip_counted_rows(state, view.materialized.sources[0].name, (view,)) if command.skips else state


def follow_swap(state: ClusterState, names: Collection[RelationName]) -> ClusterState:
    """Return the state after a swap, in which no rollup counts the new table's rows from before its boundary."""
    for name in names:
        state = skip_counted_rows(state, name, find_direct_rollups(state, name))
    return state


def check_closing(before: ClusterState, after: ClusterState, uuid: str) -> None:
    """Raise a CrateError if an ALTER has opened or closed a partition of a sealed table.

    No query sees the rows of a closed partition, so they would be deleted uncounted, or counted and left behind.
    """
    old, new = before.current(uuid), after.current(uuid)
    if old is None or new is None or old.definition.is_closed == new.definition.is_closed:
        return
    table = None if old.definition.partition is None else before.current(old.definition.partition.table_uuid)
    if table is not None and (seal := table.definition.seal) is not None:
        refusal = f"Cannot open or close a partition of '{table.definition.name}'"
        if not seal.is_lasting:
            raise VersionConflict(f"{refusal} while its rows expire")
        raise DependentObjects(
            f"{refusal} while it has rows that a materialized view has counted as expired. Delete those rows first"
        )


def follow_column_changes(before: ClusterState, after: ClusterState, table_uuid: str) -> ClusterState:
    """Return the state after an ALTER of a table, with the boundaries of its rollups under the new names of columns.

    Raises DependentObjects if the column of the table's seal was renamed or dropped.
    """
    old, new = before.current(table_uuid), after.current(table_uuid)
    if old is None or new is None or old.definition.expiry is None:
        return after
    table, names = old.definition, {column.oid: column.name for column in new.definition.columns}
    renamed = {column.name: names.get(column.oid) for column in table.columns if names.get(column.oid) != column.name}
    if table.seal is not None and table.seal.boundary.column in renamed:
        raise DependentObjects(
            f"Cannot drop or rename column '{table.seal.boundary.column}' of '{table.name}' while rows expire by it"
        )
    changed = []
    for view in find_direct_rollups(after, table.name) if renamed else ():
        if view.rollup is not None and (boundary := view.rollup.expired) is not None and boundary.column in renamed:
            name = renamed[boundary.column]
            changed.append(_with_progress(view, expired=None if name is None else Boundary(name, boundary.before_us)))
    return with_definitions(after, changed) if changed else after


# --- subscribed tables -----------------------------------------------------------------------------------------------


def follow_publisher(
    state: ClusterState, table: TableDefinition, remote: TableDefinition, remotes: Sequence[TableDefinition]
) -> tuple[ClusterState, TableDefinition]:
    """Note in a subscribed table that the publisher's retention has removed rows, and return the state and the table.

    If the table has rollups, the removal is due here too, and the master repeats it. The partitions that it took are
    those which the publisher no longer has. The master drops only those among them that are old enough.
    """
    record, removal = table.expiry or TableExpiry(), remote.expiry.last if remote.expiry else None
    if removal is None or not record.is_behind(removal):
        return state, table
    if not find_rollups_above(state, table.name):
        record = replace(record, last=removal, due=None, due_partitions=())
    else:
        sources = {uuid for remote_table in remotes for uuid in remote_table.uuids}
        values = {remote_table.partition.values for remote_table in remotes if remote_table.partition is not None}
        is_rewritten = table.mirror_of is not None and table.mirror_of.uuid not in remote.uuids
        gone = (
            partition.uuid
            for partition in list_partitions(state, state.tables[table.uuid])
            if partition.partition is not None
            and partition.mirror_of is not None
            and partition.mirror_of.uuid not in sources
            if not is_rewritten or partition.partition.values not in values
        )
        record = replace(record, due=removal, due_partitions=tuple(gone) if removal.by_partitions else ())
    state = state if record == table.expiry else with_definitions(state, (replace(table, expiry=record),))
    return state, state.tables[table.uuid].definition
