"""RESTORE SNAPSHOT in the cluster state: its tables come in one change, and go in one if it fails.

In: the state and what a snapshot had. Out: the state with new tables, whose first primaries fetch their rows themselves
(``TableDefinition.restored_from``); and whether a restore has ended. A table that exists is never touched, except that partitions may join it.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from cratepy import limits
from cratepy.cluster import allocation, table_commands
from cratepy.cluster.catalog_objects import put_objects
from cratepy.cluster.restored_partitions import check_partition_fits
from cratepy.cluster.snapshots import known_repository, remembered
from cratepy.errors import PartitionAlreadyExists, RelationAlreadyExists
from cratepy.model.commands import BeginRestore, RestoredTable
from cratepy.model.partitions import partition_ident, partitions_of
from cratepy.model.schema import TableDefinition
from cratepy.model.snapshots import RunningRestore
from cratepy.model.state import ClusterState, ShardRouting, TableState
from cratepy.model.table_blocks import check_replication

replace = msgspec.structs.replace


def begin_restore(state: ClusterState, command: BeginRestore, avoided: Collection[str]) -> ClusterState:
    """All that was asked for, or the CrateError that refuses it."""
    restore = command.restore
    if restore.id in state.restores:
        return state
    known_repository(state, restore.repository)
    state, restore = _with_tables(state, restore, command.tables, avoided)
    for view in command.views:
        if state.table(view.name) is not None:
            raise RelationAlreadyExists(f"Relation '{view.name}' already exists.")
        known = state.views.get(str(view.name))
        oid = state.next_oid if known is None else known.oid
        next_oid = max(state.next_oid, oid + 1)
        state = replace(state, views={**state.views, str(view.name): replace(view, oid=oid)}, next_oid=next_oid)
    state = put_objects(state, command.objects, "replace")
    if not restore.entries:
        restore = replace(restore, state="SUCCESS")
    return replace(
        state,
        roles={**state.roles, **{role.name: role for role in command.roles}} if command.roles else state.roles,
        analyzers={**state.analyzers, **{one.name: one for one in command.analyzers}}
        if command.analyzers
        else state.analyzers,
        settings_persistent={**state.settings_persistent, **command.settings}
        if command.settings
        else state.settings_persistent,
        restores=remembered({**state.restores, restore.id: restore}),
    )


def _with_tables(
    state: ClusterState, restore: RunningRestore, tables: tuple[RestoredTable, ...], avoided: Collection[str]
) -> tuple[ClusterState, RunningRestore]:
    #: Uuids of tables that are there already, by the uuid that the restore has for them.
    joined: dict[str, str] = {}
    made: dict[str, TableDefinition] = {}
    names = set[str]()
    for table in tables:
        definition = replace(table.definition, oid=state.next_oid + len(made))
        if definition.partition is not None:
            parent = joined.get(definition.partition.table_uuid)
            if parent is not None:
                definition = _joining(state, definition, parent)
        else:
            existing = state.table(definition.name)
            if existing is not None and table.may_join and existing.definition.partitioned_by:
                check_replication(existing.definition, "RESTORE SNAPSHOT")
                is_same_table = table.saved_uuid == existing.definition.uuid
                check_partition_fits(definition, existing.definition, is_same_table=is_same_table)
                state = _reserve_column_oids(state, existing, definition)
                joined[definition.uuid] = existing.definition.uuid
                continue
            if existing is not None or str(definition.name) in state.views or str(definition.name) in names:
                raise RelationAlreadyExists(f"Relation '{definition.name}' already exists.")
            names.add(str(definition.name))
        made[definition.uuid] = definition
    table_commands.check_shards(state, sum(len(table.primary_terms) for table in tables))
    terms = {table.definition.uuid: table.primary_terms for table in tables}
    placed = allocation.new_tables(state, made.values(), avoided, terms=terms)
    state = replace(
        state,
        tables={**state.tables, **{table.definition.uuid: table for table in placed}},
        next_oid=state.next_oid + len(made),
    )
    relations = tuple(uuid for uuid, definition in made.items() if definition.partition is None)
    return state, replace(restore, relations=relations)


def _joining(state: ClusterState, partition: TableDefinition, table_uuid: str) -> TableDefinition:
    """The partition as one of a table that is there."""
    assert partition.partition is not None
    values = partition.partition.values
    if values in partitions_of(state, table_uuid).by_values:
        raise PartitionAlreadyExists(
            f"Partition '{partition_ident(values)}' of relation '{partition.name}' already exists"
        )
    return replace(partition, partition=replace(partition.partition, table_uuid=table_uuid))


def _reserve_column_oids(state: ClusterState, existing: TableState, restored: TableDefinition) -> ClusterState:
    """Keep the existing table from giving a new column an oid that the restored files use."""
    known = existing.definition
    next_oid = max(known.next_column_oid, restored.next_column_oid)
    if next_oid == known.next_column_oid:
        return state
    changed = replace(existing, definition=replace(known, next_column_oid=next_oid, version=known.version + 1))
    return replace(state, tables={**state.tables, known.uuid: changed})


def end_restore(state: ClusterState, restore_id: str, reason: str) -> ClusterState:
    """It has succeeded, or (with a reason) failed: then what it has restored is dropped.

    No acknowledged row is lost by that, because primaries take no writes until their restore has ended. A partitioned
    table stays if it has other partitions by now, which inserts or another restore have added.
    """
    restore = state.restores.get(restore_id)
    if restore is None or not restore.is_running:
        return state
    there = [uuid for uuid in (*restore.relations, *restore.entries) if uuid in state.tables]
    if reason:
        own = set(restore.entries)
        dropped = [uuid for uuid in there if own.issuperset(partitions_of(state, uuid).by_oid.values())]
        state = table_commands.without_tables(state, dict.fromkeys(dropped))
        ended = replace(restore, state="FAILURE", reason=reason)
    else:
        if restore_outcome(state, restore) != "":
            return state  # It has changed its mind since: a node is lost, and the copy is made again.
        tables = {uuid: state.tables[uuid] for uuid in there}
        done = {
            uuid: replace(
                table, definition=replace(table.definition, restored_from=None, version=table.definition.version + 1)
            )
            for uuid, table in tables.items()
            if table.definition.restored_from is not None
        }
        state = replace(state, tables={**state.tables, **done})
        ended = replace(restore, state="SUCCESS")
    others = {key: known for key, known in state.restores.items() if key != restore_id}
    return replace(state, restores=remembered({**others, restore_id: ended}))


def restore_outcome(state: ClusterState, restore: RunningRestore) -> str | None:
    """None while it goes on; empty if all its shards are there; else why it cannot succeed."""
    there = [state.tables[uuid] for uuid in restore.entries if uuid in state.tables]
    if not there:
        return "its tables were dropped"
    is_complete = True
    for table in there:
        retries = table.definition.settings.get("allocation.max_retries", limits.ALLOCATION_RETRIES_MAX)
        for routing in table.routing:
            if routing.in_sync:
                continue
            is_complete = False
            if _is_given_up(routing, int(retries or 0)):
                return f"[{table.definition.name}][{routing.shard}]: {routing.copies[0].reason}"
    return "" if is_complete else None


def homeless_shard(state: ClusterState, restore: RunningRestore) -> str | None:
    """A shard of the restore that no node may have at present."""
    for uuid in restore.entries:
        table = state.tables.get(uuid)
        for routing in () if table is None else table.routing:
            if not routing.in_sync and routing.copies[0].node_id is None:
                assert table is not None
                return f"[{table.definition.name}][{routing.shard}]"
    return None


def _is_given_up(routing: ShardRouting, retries_max: int) -> bool:
    primary = routing.copies[0]
    return primary.node_id is None and 0 < retries_max <= primary.failed_attempts
