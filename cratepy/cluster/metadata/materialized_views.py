"""Applies the refreshes of materialized views to the cluster state, and keeps the relations that views read in place.

A refresh first claims the view. A full refresh also adds a hidden *staging table*, which it fills::

    BeginRefresh ─► claimed, staging table is filled ─► EndRefresh ─► the staging table's shards replace the view's
                                                          └ with an error: the staging table is dropped

Each step is one change of the state, so a query reads either all the old rows or all the new ones.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.allocation import allocation
from cratepy.cluster.metadata.table_commands import (
    check_primaries,
    check_shard_limit,
    drop_tables,
    list_partitions,
    with_definitions,
)
from cratepy.errors import DependentObjects, RelationUnknown, VersionConflict
from cratepy.model.catalog.materialized_views import MaterializedView
from cratepy.model.catalog.mirrors import FormerIdentity
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.rollups import RollupProgress
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import BeginRefresh, DropMaterializedViews, EndRefresh, RenameTable, SwapTables
from cratepy.model.cluster.partitions import partitions_of, tables_with_shards
from cratepy.model.cluster.state import ClusterState, relation_oid
from cratepy.model.cluster.view_dependencies import (
    find_broken_columns,
    find_dependent_views,
    find_materialized_view,
    find_protected_views,
    find_rollups_above,
    list_materialized_views,
    refuse_broken_views,
    refuse_expired_partitions,
)
from cratepy.types.time_spans import ALL_TIMES


def begin_refresh(state: ClusterState, command: BeginRefresh, avoided: Collection[str]) -> ClusterState:
    """Give the view's claim to a refresh, and add its staging table if the claim names one.

    Raises VersionConflict if another refresh has the claim, or RelationUnknown.
    """
    table = _get_view(state, command.view_oid)
    assert table.materialized is not None
    if table.materialized.claim is not None:
        raise VersionConflict(f"Materialized view '{table.name}' is being refreshed by another statement")
    if command.claim.staging_uuid:
        staging = _build_staging_definition(table, command.claim.staging_uuid, oid=state.next_oid)
        if command.column_types:
            columns = zip(staging.columns, command.column_types, strict=True)
            staging = replace(staging, columns=tuple(replace(column, type=kind) for column, kind in columns))
        check_shard_limit(state, 0 if staging.partitioned_by else staging.shards, are_hidden=True)
        (placed,) = allocation.allocate_new_tables(state, (staging,), avoided)
        state = replace(state, tables={**state.tables, staging.uuid: placed}, next_oid=state.next_oid + 1)
    view = replace(
        table.materialized,
        claim=command.claim,
        rollup=table.rollup and table.rollup.start_generation(command.claim.started_ms, revises=command.revises),
    )
    if command.columns:
        next_oid = max(column.oid for column in command.columns) + 1
        table = replace(table, columns=command.columns, next_column_oid=next_oid, ordinals=())
    return with_definitions(state, (replace(table, materialized=view),))


def _get_view(state: ClusterState, oid: int) -> TableDefinition:
    table = find_materialized_view(state, oid)
    if table is None:
        raise RelationUnknown("The materialized view was dropped while it was refreshed")
    return table


def _build_staging_definition(view: TableDefinition, uuid: str, *, oid: int) -> TableDefinition:
    """Build the definition of an empty, hidden table with the columns and the layout of the view."""
    # The table must accept writes, and must have its rows on disk by the time the view's old rows are deleted.
    settings = {k: v for k, v in view.settings.items() if not k.startswith(("blocks.", "translog.durability"))}
    return replace(
        view.make_standalone(), uuid=uuid, oid=oid, version=1, settings=settings, materialized=None, is_staging=True
    )


def end_refresh(state: ClusterState, command: EndRefresh) -> ClusterState:
    """Release the view's claim and record the outcome. After a success, the staging table replaces the view's rows.

    A failure is ignored if the claim is already gone. A success then raises VersionConflict, as it does if the view was
    resized meanwhile or a snapshot is reading it.
    """
    table = find_materialized_view(state, command.view_oid) if command.error else _get_view(state, command.view_oid)
    view = None if table is None else table.materialized
    if table is None or view is None or view.claim is None or view.claim.id != command.claim_id:
        if command.error:
            return state
        raise VersionConflict("The refresh was abandoned, because its node had left the cluster")
    claim = view.claim
    if command.error:
        if claim.is_creation:
            return drop_tables(state, (table.uuid,))
        rollup = view.rollup and view.rollup.end_revision()
        view = replace(view, claim=None, rollup=rollup)
        if not command.is_withdrawn:
            view = replace(view, error=command.error, failed_ms=command.ended_ms)
        state = with_definitions(state, (replace(table, materialized=view),))
        return drop_tables(state, (claim.staging_uuid,)) if claim.staging_uuid else state
    view = replace(
        view,
        claim=None,
        is_populated=command.is_populated,
        refreshed_ms=claim.started_ms if command.is_populated else None,
        duration_ms=max(0, command.ended_ms - claim.started_ms) if command.is_populated else None,
        error="",
        failed_ms=None,
        rollup=view.rollup and _publish_progress(view.rollup, command),
    )
    table = replace(table, materialized=view)
    state = with_definitions(state, (table,))
    return _switch_to_staging(state, table, claim.staging_uuid) if claim.staging_uuid else state


def _publish_progress(current: RollupProgress, command: EndRefresh) -> RollupProgress:
    """Return the progress that a refresh has written, with the boundaries as they are now."""
    if command.progress is None:
        return RollupProgress(started=current.started, revision=current.revision).end_revision()
    progress = replace(
        command.progress.end_revision(), expired=current.expired, expired_ms=current.expired_ms, skipped=current.skipped
    )
    return progress if command.expired_before_us is None else progress.with_history_before(command.expired_before_us)


def _switch_to_staging(state: ClusterState, view: TableDefinition, staging_uuid: str) -> ClusterState:
    """Replace the view's shards and partitions with those of its staging table, and drop the old ones."""
    staging = state.tables[staging_uuid].definition
    if view.running_resize is not None or (staging.shards != view.shards and not view.partitioned_by):
        raise VersionConflict(f"The number of shards of '{view.name}' was changed while it was refreshed")
    if state.is_being_saved(view.uuid):
        raise VersionConflict(f"A snapshot is reading '{view.name}'")
    for uuid in tables_with_shards(state, staging_uuid):
        check_primaries(state.tables[uuid])
    successor = replace(
        view,
        uuid=staging_uuid,
        columns=staging.columns,
        ordinals=staging.ordinals,
        routing_shards=view.routing_shards if view.partitioned_by else staging.routing_shards,
        formerly=(*view.formerly, FormerIdentity(view.uuid, view.oid))[-limits.FORMER_IDENTITIES_KEPT :],
        # The shards must see a version above the one that they have.
        version=max(view.version, staging.version),
    )
    partitions = [
        replace(partition, name=view.name, replicas=view.replicas, settings=view.settings, is_staging=False)
        for partition in list_partitions(state, state.tables[staging_uuid])
    ]
    # The privileges belong to the name, which stays.
    state = replace(drop_tables(state, (view.uuid,)), roles=state.roles)
    state = with_definitions(state, (successor, *partitions))
    return allocation.reroute(state, table_uuids=(staging_uuid, *(partition.uuid for partition in partitions)))


# --- dependencies ----------------------------------------------------------------------------------------------------


def drop_views(state: ClusterState, command: DropMaterializedViews) -> ClusterState:
    """Return the state without the command's materialized views. Raises DependentObjects."""
    views = [table for table, _ in list_materialized_views(state) if table.name in command.names]
    state = drop_dependent_views(state, [view.name for view in views], cascade=command.cascade)
    return drop_tables(state, [view.uuid for view in views]) if views else state


def drop_dependent_views(state: ClusterState, names: Collection[RelationName], *, cascade: bool) -> ClusterState:
    """Return the state without the materialized views that depend on relations which are about to be dropped.

    Without ``cascade``, raise DependentObjects if there are any.
    """
    if not cascade:
        refuse_dependent_views(state, names)
    dependents = find_protected_views(state, names)
    return drop_tables(state, [view.uuid for view in dependents]) if dependents else state


def refuse_dependent_views(state: ClusterState, names: Collection[RelationName]) -> None:
    """Raise DependentObjects if a materialized view depends on one of the relations that are about to be dropped."""
    for view in find_protected_views(state, names):
        raise DependentObjects(f"Cannot drop {', '.join(map(str, names))}: materialized view '{view.name}' reads it")


def notify_broken_views(before: ClusterState, after: ClusterState) -> ClusterState:
    """Return the state after a command, with a notice in each materialized view whose source it has dropped or changed.

    Such a view belongs to a user who could only read the source. It keeps its rows.
    """
    changed = [
        replace(table, materialized=replace(view, notice=notice, error=notice))
        for table, view in (list_materialized_views(after) if after is not before else ())
        if (notice := next(_describe_losses(view, before, after), ""))
    ]
    return with_definitions(after, changed) if changed else after


def notify_left_out_views(state: ClusterState, source: RelationName, refreshed: Collection[int]) -> ClusterState:
    """Return the state with a notice in each rollup above a relation that has not taken over its expiring rows.

    ``refreshed`` has the oids of those that have. The stored buckets of the others are no longer current.
    """
    changed = []
    for table in find_rollups_above(state, source):
        if table.oid not in refreshed and (view := table.materialized) is not None and view.rollup is not None:
            notice = (
                f"Retention has removed rows of '{source}' that the view could not take over, so it has lost them. "
                "Retention waits only for views whose owner has DDL on what they read"
            )
            noted = replace(view, notice=notice, rollup=replace(view.rollup, pending=ALL_TIMES))
            changed.append(replace(table, materialized=noted))
    return with_definitions(state, changed) if changed else state


def _describe_losses(view: MaterializedView, before: ClusterState, after: ClusterState) -> Iterator[str]:
    """Yield a sentence for each relation or column that a view reads and that is no longer as it was."""
    for name in (source.name for source in view.sources):
        old, new = before.table(name), after.table(name)
        if old is not None and new is not None:
            for column in find_broken_columns(view, old.definition, new.definition):
                yield f"Column '{column}' of '{name}', which the view reads, was dropped, renamed or given another type"
        elif relation_oid(before, name) is not None and relation_oid(after, name) is None:
            yield f"Relation '{name}', which the view reads, was dropped"


def follow_rename(state: ClusterState, command: RenameTable) -> ClusterState:
    """Return the state in which the materialized views that read a renamed relation use its new name."""
    new_names = {command.name: RelationName(command.name.schema, command.new_name)}
    changed = [
        replace(table, materialized=renamed)
        for table, view in list_materialized_views(state)
        if (renamed := view.rename_sources(new_names)) != view
    ]
    return with_definitions(state, changed) if changed else state


def check_swap(state: ClusterState, command: SwapTables) -> None:
    """Raise DependentObjects if swapping two tables would break a materialized view."""
    source, target = state.table(command.source), state.table(command.target)
    if source is None or target is None:
        return
    for old, new in ((source.definition, target.definition), (target.definition, source.definition)):
        if new in find_dependent_views(state, (old.name,)):
            raise DependentObjects(f"Cannot swap '{old.name}' with materialized view '{new.name}', which reads it")
        refuse_broken_views(state, old, new)
        refuse_expired_partitions(state, old.name, partitions_of(state, new.uuid).by_values)
    if command.drops_source:
        refuse_dependent_views(state, (command.source,))
