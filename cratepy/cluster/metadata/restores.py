"""Applies RESTORE SNAPSHOT to the cluster state. The tables are added in one change, and dropped in one if the restore
fails.

The first primaries of the new tables fetch their rows from the repository themselves
(``TableDefinition.restored_from``). An existing table is left as it is, except that restored partitions may be added to
it.

Start at ``begin_restore``. ``restore_outcome`` tells when it is time for ``end_restore``.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from cratepy.cluster.allocation import allocation
from cratepy.cluster.metadata import role_identities, table_commands
from cratepy.cluster.metadata.catalog_objects import put_objects
from cratepy.cluster.metadata.deferred_metadata import defer_metadata, install_metadata
from cratepy.cluster.metadata.expiry import check_not_handed_over, skip_counted_rows
from cratepy.cluster.metadata.restored_partitions import adopt_missing_values, check_partition_fits
from cratepy.cluster.metadata.restored_sequences import restore_sequences
from cratepy.cluster.metadata.snapshots import get_repository, trim_finished
from cratepy.errors import OperationOnInaccessibleRelation, PartitionAlreadyExists, RelationAlreadyExists
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.foreign_keys import list_enforced_keys, stop_enforcing
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.table_blocks import check_replication
from cratepy.model.cluster.commands import BeginRestore, RestoredTable
from cratepy.model.cluster.index_names import name_indexes
from cratepy.model.cluster.partitions import partition_ident, partitions_of
from cratepy.model.cluster.recreation import record_new_objects
from cratepy.model.cluster.rollup_sources import may_bring_counted_rows
from cratepy.model.cluster.snapshots import RunningRestore
from cratepy.model.cluster.state import ClusterState, ShardRouting, TableState
from cratepy.model.cluster.table_health import read_max_retries
from cratepy.model.cluster.view_dependencies import (
    check_not_expired,
    list_materialized_views,
    refuse_expired_partitions,
)
from cratepy.protocols.node.capabilities import Capability

replace = msgspec.structs.replace


def begin_restore(state: ClusterState, command: BeginRestore, avoided: Collection[str]) -> ClusterState:
    """Add a running restore and all its tables, views and other metadata to the state, except what it holds back.

    Raise a CrateError if any of it conflicts.
    """
    restore = command.restore
    if restore.id in state.restores:
        return state
    get_repository(state, restore.repository)
    before, state = state, role_identities.restore_roles(state, command)
    state, restore = _add_restored_tables(state, restore, command.tables, avoided)
    for view in command.views:
        if state.table(view.name) is not None:
            raise RelationAlreadyExists(f"Relation '{view.name}' already exists.")
        known = state.views.get(str(view.name))
        oid = state.next_oid if known is None else known.oid
        next_oid = max(state.next_oid, oid + 1)
        state = replace(state, views={**state.views, str(view.name): replace(view, oid=oid)}, next_oid=next_oid)
    put_objects(state, command.objects, "replace")  # This checks the limit on objects for the rules too.
    state = put_objects(state, [saved for saved in command.objects if not isinstance(saved, RuleGroup)], "replace")
    state = restore_sequences(state, command)
    state = replace(state, schemas=tuple(sorted({*state.schemas, *command.schemas})))
    restore = record_new_objects(restore, before, state)
    state = role_identities.restore_denials(before, state, command)
    if command.is_of_this_cluster:
        state = role_identities.return_views(state)
    state, deferred = defer_metadata(before, state, command)
    restore = replace(restore, deferred=deferred)
    # A node of an earlier version could become the master, and would lose what is held back.
    if not restore.entries or not state.all_nodes_have(Capability.COMPLETE_RESTORES):
        state, restore = install_metadata(state, restore)
    if not restore.entries:
        restore = replace(restore, state="SUCCESS", reason="")
    return replace(
        state,
        analyzers={**state.analyzers, **{analyzer.name: analyzer for analyzer in command.analyzers}}
        if command.analyzers
        else state.analyzers,
        restores=trim_finished({**state.restores, restore.id: restore}),
    )


def _add_restored_tables(
    state: ClusterState, restore: RunningRestore, tables: tuple[RestoredTable, ...], avoided: Collection[str]
) -> tuple[ClusterState, RunningRestore]:
    """Add and allocate the restored tables and partitions.

    Return the new state and the restore with its new relations listed.
    """
    #: Maps the uuid that the restore gave a table to the uuid of the existing table that receives its partitions.
    joined: dict[str, str] = {}
    made: dict[str, TableDefinition] = {}
    names = set[str]()
    refilled = {table.definition.name for table in tables if may_bring_counted_rows(state, table)}
    for table in tables:
        definition = replace(table.definition, oid=state.next_oid + len(made))
        if definition.partition is not None:
            parent = joined.get(definition.partition.table_uuid)
            if parent is not None:
                definition = _attach_partition(state, definition, parent)
        else:
            existing = state.table(definition.name)
            if existing is not None and table.may_join and existing.definition.partitioned_by:
                check_replication(existing.definition, "RESTORE SNAPSHOT")
                if existing.definition.materialized is not None:
                    raise OperationOnInaccessibleRelation(f'cannot change materialized view "{definition.name}"')
                is_same_table = table.saved_uuid == existing.definition.uuid
                state = _prepare_for_partitions(state, existing, definition, is_same_table=is_same_table)
                joined[definition.uuid] = existing.definition.uuid
                continue
            if existing is not None or str(definition.name) in state.views or str(definition.name) in names:
                raise RelationAlreadyExists(f"Relation '{definition.name}' already exists.")
            names.add(str(definition.name))
        made[definition.uuid] = name_indexes(state, definition)
    table_commands.check_shard_limit(state, sum(len(table.primary_terms) for table in tables))
    terms = {table.definition.uuid: table.primary_terms for table in tables}
    placed = allocation.allocate_new_tables(state, made.values(), avoided, terms=terms)
    state = replace(
        state,
        tables={**state.tables, **{table.definition.uuid: table for table in placed}},
        next_oid=state.next_oid + len(made),
    )
    relations = tuple(uuid for uuid, definition in made.items() if definition.partition is None)
    state = _skip_counted_rows(state, relations, refilled)
    return state, replace(restore, relations=relations)


def _skip_counted_rows(
    state: ClusterState, restored: Collection[str], refilled: Collection[RelationName]
) -> ClusterState:
    """Keep the rollups from counting a restored row twice.

    A rollup keeps its aggregates of rows that have expired from its table, and a restore can bring those rows back.
    ``restored`` has the uuids of the new tables, and ``refilled`` names existing tables that may get such rows.

    A rollup that is restored with its table skips what it did in the snapshot. If only one of the two is restored, the
    table's old rows count as late arrivals, unless the rollup is newer than the table. Raises DependentObjects for a
    rollup of an earlier version, which has no boundary, if it has the rows of a partition.
    """
    skipping: dict[RelationName, list[TableDefinition]] = {}
    for view, record in list_materialized_views(state):
        source = None if record.rollup is None else state.table(record.sources[0].name)
        if source is None or record.rollup is None:
            continue
        table = source.definition
        if view.uuid in restored or table.uuid in restored or table.name in refilled:
            views = skipping.setdefault(table.name, [])
            is_alone = (view.uuid in restored) != (table.uuid in restored)
            if is_alone:
                check_not_expired(view, partitions_of(state, table.uuid).by_values)
                check_not_handed_over(state, table, view)
            is_newer = record.rollup.expired_ms > (table.expiry.clean_ms if table.expiry else 0)
            if table.name in refilled or (is_alone and is_newer):
                views.append(view)
    for name, views in skipping.items():
        state = skip_counted_rows(state, name, views)
    return state


def _attach_partition(state: ClusterState, partition: TableDefinition, table_uuid: str) -> TableDefinition:
    """Return the partition's definition attached to an existing table.

    Raise PartitionAlreadyExists if the table has that partition.
    """
    assert partition.partition is not None
    values = partition.partition.values
    if values in partitions_of(state, table_uuid).by_values:
        raise PartitionAlreadyExists(
            f"Partition '{partition_ident(values)}' of relation '{partition.name}' already exists"
        )
    refuse_expired_partitions(state, state.tables[table_uuid].definition.name, (values,))
    return replace(partition, partition=replace(partition.partition, table_uuid=table_uuid))


def _prepare_for_partitions(
    state: ClusterState, existing: TableState, restored: TableDefinition, *, is_same_table: bool
) -> ClusterState:
    """Make an existing table ready for restored partitions, or raise RestoreIncompatible.

    It takes over their missing values, and will not give a new column an oid that their files use.
    """
    known = existing.definition
    ready = adopt_missing_values(restored, known, is_empty=not partitions_of(state, known.uuid).by_oid)
    check_partition_fits(restored, ready, is_same_table=is_same_table)
    ready = replace(ready, next_column_oid=max(known.next_column_oid, restored.next_column_oid))
    if ready == known:
        return state
    changed = replace(existing, definition=replace(ready, version=known.version + 1))
    return replace(state, tables={**state.tables, known.uuid: changed})


def end_restore(state: ClusterState, restore_id: str, reason: str) -> ClusterState:
    """End a restore as successful or, if there is a ``reason``, as failed. A failed restore's tables are dropped.

    That loses no acknowledged write, because the primaries accept no writes until their restore has ended. A
    partitioned table is kept if inserts or another restore have added other partitions to it meanwhile.

    The state is unchanged if the restore is not running, or if there is no ``reason`` but not all its shards are
    restored.
    """
    restore = state.restores.get(restore_id)
    if restore is None or not restore.is_running:
        return state
    existing = [uuid for uuid in (*restore.relations, *restore.entries) if uuid in state.tables]
    if reason:
        restored_entries = set(restore.entries)
        dropped = [uuid for uuid in existing if restored_entries.issuperset(partitions_of(state, uuid).by_oid.values())]
        state = table_commands.drop_tables(state, dict.fromkeys(dropped))
        kept = [state.tables[uuid].definition for uuid in restore.relations if uuid in state.tables]
        unenforced = [table.change_foreign_keys(stop_enforcing) for table in kept if list_enforced_keys(table)]
        state = table_commands.with_definitions(state, unenforced)  # Their parents are gone or incomplete.
        ended = replace(restore, state="FAILURE", reason=reason, deferred=None)
    else:
        if restore_outcome(state, restore) != "":
            return state  # No longer complete: a node was lost, and its copy is being restored again.
        tables = {uuid: state.tables[uuid] for uuid in existing}
        done = {
            uuid: replace(
                table, definition=replace(table.definition, restored_from=None, version=table.definition.version + 1)
            )
            for uuid, table in tables.items()
            if table.definition.restored_from is not None
        }
        state = replace(state, tables={**state.tables, **done})
        state, ended = install_metadata(state, replace(restore, state="SUCCESS", reason=""))
    others = {key: known for key, known in state.restores.items() if key != restore_id}
    return replace(state, restores=trim_finished({**others, restore_id: ended}))


def restore_outcome(state: ClusterState, restore: RunningRestore) -> str | None:
    """Return None while the restore is in progress, an empty string if all its shards are restored, or else why it
    failed.
    """
    tables = [state.tables[uuid] for uuid in restore.entries if uuid in state.tables]
    if not tables:
        return "its tables were dropped"
    is_complete = True
    for table in tables:
        retries = read_max_retries(table.definition)
        for routing in table.routing:
            if routing.in_sync:
                continue
            is_complete = False
            if _has_exhausted_retries(routing, int(retries or 0)):
                return f"[{table.definition.name}][{routing.shard}]: {routing.copies[0].reason}"
    return "" if is_complete else None


def find_unassigned_shard(state: ClusterState, restore: RunningRestore) -> str | None:
    """Return the name of a shard of the restore whose primary is unrestored and has no node, or None."""
    for uuid in restore.entries:
        table = state.tables.get(uuid)
        for routing in () if table is None else table.routing:
            if not routing.in_sync and routing.copies[0].node_id is None:
                assert table is not None
                return f"[{table.definition.name}][{routing.shard}]"
    return None


def _has_exhausted_retries(routing: ShardRouting, retries_max: int) -> bool:
    """Return True if the shard's primary is unassigned and has used up its allocation retries."""
    primary = routing.copies[0]
    return primary.node_id is None and 0 < retries_max <= primary.failed_attempts
