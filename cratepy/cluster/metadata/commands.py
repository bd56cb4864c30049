"""Applies a command to the cluster state. Apart from membership changes, this is the only way the state changes.

:func:`apply` takes the state and one command of :mod:`cratepy.model.cluster.commands`. It returns the new state (the
same object if nothing changed) or raises a CrateError with CrateDB's message. It is pure: timestamps and random values
arrive in the command.
"""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Final, assert_never

import msgspec

from cratepy.cluster.allocation import allocation, full_disks, rerouting
from cratepy.cluster.metadata import (
    cold_moves,
    cold_owners,
    cold_releases,
    databases,
    expiry,
    materialized_views,
    resizes,
    restores,
    role_identities,
    roles,
    snapshot_policies,
    snapshots,
    table_commands,
)
from cratepy.cluster.metadata.catalog_objects import check_new_objects, drop_objects, put_objects
from cratepy.cluster.metadata.enforced_keys import check_enforced_keys
from cratepy.cluster.metadata.foreign_keys import doubt_keys, update_foreign_keys
from cratepy.cluster.metadata.publications import change_publications, publish_new_tables
from cratepy.cluster.metadata.renamed_types import rename_type
from cratepy.cluster.metadata.schema_limits import check_schema_limits
from cratepy.cluster.metadata.sequences import change_sequences
from cratepy.cluster.metadata.snapshots import include_marked_partitions
from cratepy.cluster.metadata.subscriptions import change_subscriptions
from cratepy.cluster.metadata.undo import logs as undo_logs
from cratepy.cluster.metadata.verifications import begin_shrinking, end_verification
from cratepy.errors import (
    AnalyzerUnknown,
    DependentObjects,
    RelationAlreadyExists,
    RelationUnknown,
    SchemaAlreadyExists,
    SchemaUnknown,
    SQLParseError,
)
from cratepy.model.catalog.catalog_objects import ForeignTable
from cratepy.model.catalog.commit_table import define_commit_table
from cratepy.model.catalog.names import COMMIT_TABLE, DEFAULT_SCHEMA, SYSTEM_SCHEMAS
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.catalog.table_blocks import check_replication
from cratepy.model.cluster.commands import (
    AbortSnapshot,
    AddColumns,
    AdjustShards,
    AdvanceMoves,
    AdvanceResize,
    AllocateDelayed,
    AlterPublication,
    AlterRole,
    AlterSnapshotPolicy,
    AlterTableSettings,
    AnnounceWrite,
    BeginPolicyRun,
    BeginRefresh,
    BeginResize,
    BeginRestore,
    BeginRewrite,
    BeginSnapshot,
    ChangePrivileges,
    ChangeTable,
    ChangeUndoLog,
    Command,
    CopiesFound,
    CopyStale,
    CorrectLastGood,
    CreateAnalyzer,
    CreatePartitions,
    CreatePublication,
    CreateRole,
    CreateSchema,
    CreateSequence,
    CreateSnapshotPolicy,
    CreateSubscription,
    CreateTable,
    CreateToken,
    CreateView,
    DiskFilled,
    DropAnalyzer,
    DropMaterializedViews,
    DropObjects,
    DropPartitions,
    DropPublication,
    DropRepository,
    DropRole,
    DropSchema,
    DropSequences,
    DropSnapshotPolicy,
    DropSubscription,
    DropTable,
    DropToken,
    DropUnfilledTable,
    DropView,
    EnableSubscription,
    EndRefresh,
    EndRestore,
    EndSnapshot,
    EndVerification,
    ExpireRows,
    ForgetDeletions,
    GrantRoles,
    KeepTable,
    MarkTransactional,
    MoveCopies,
    MovePartition,
    PrimariesOutdated,
    PutObjects,
    PutRepository,
    RecordColdFiles,
    RecordDataAge,
    RecordedCommand,
    RecordIntent,
    RecordRetention,
    RecordUpkeep,
    RenameTable,
    RenameType,
    ReportMirrors,
    ReportRepositoryWait,
    ReportShardMove,
    RerouteShard,
    ReserveNumbers,
    RestoreHistory,
    RetireNodes,
    RetryFailedShards,
    RollBackSteps,
    SealRows,
    SetClusterSettings,
    SetCounter,
    SetDumpHolds,
    ShardFailed,
    ShardsStarted,
    StoreConsoleLogin,
    SwapTables,
    SyncSubscription,
    UpdateColdOwner,
)
from cratepy.model.cluster.dump_holds import replace_holds
from cratepy.model.cluster.recreation import may_recreate_schema, record_recreation
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import find_protected_views
from cratepy.model.settings.cluster_settings import AUDIT_SETTINGS, CLUSTER_PREFIXES
from cratepy.protocols.node.capabilities import Capability

replace = msgspec.structs.replace
_RESERVED_SCHEMAS: Final = SYSTEM_SCHEMAS | {DEFAULT_SCHEMA}
#: The commands that can drop a source of a materialized view, or change its columns without a rewrite.
_CHANGES_OF_SOURCES: Final = (
    DropTable,
    DropView,
    DropMaterializedViews,
    DropSchema,
    DropObjects,
    ChangeTable,
    SwapTables,
)
#: The commands that drop relations which a restore can bring back.
_DROPS_OF_RELATIONS: Final = (DropTable, DropView, DropMaterializedViews, DropSchema, EndRestore)


def apply(state: ClusterState, command: Command, avoided: Collection[str] = ()) -> ClusterState:
    """Return the state after the command, with shards rerouted. Raise the CrateError for the client if the command is
    rejected.

    ``avoided`` lists nodes that have stopped responding to the master. They get new shards only if no other node can.
    """
    return undo_logs.note_uses(state, _apply(state, command, avoided), command)


def _apply(state: ClusterState, command: Command, avoided: Collection[str]) -> ClusterState:
    """Do what :func:`apply` does, without counting the command as a use of what open transactions have created."""
    changed = _dispatch(state, command, avoided)
    check_schema_limits(state, changed, command)
    if isinstance(command, CreatePartitions):
        for other in command.others:
            before = changed
            changed = _dispatch(before, other, avoided)
            check_schema_limits(before, changed, other)
    if isinstance(command, _CHANGES_OF_SOURCES):
        changed = materialized_views.notify_broken_views(state, changed)
    if isinstance(command, DropTable | DropSchema | RenameTable | ChangeTable):
        cascade = isinstance(command, DropTable | DropSchema) and command.cascade
        changed = update_foreign_keys(state, changed, cascade=cascade)
    check_enforced_keys(state, changed, command)
    if isinstance(command, _DROPS_OF_RELATIONS):
        changed = role_identities.remember_denials(state, changed)
    if not isinstance(command, UpdateColdOwner):  # It leaves the holders that it replaces to another cluster.
        changed = cold_releases.record_releases(state, changed)
    changed = full_disks.protect_commit_table(allocation.reroute_after_change(state, changed, avoided))
    return full_disks.unblock_relocated_tables(state, changed)


def _list_as_unfilled(before: ClusterState, after: ClusterState, command: CreateTable) -> ClusterState:
    """Note the new table of a CREATE TABLE AS, unless a node of an earlier version could write to it unnoticed."""
    uuid = command.definition.uuid
    if not command.is_unfilled or uuid in before.tables or uuid not in after.tables:
        return after
    if not after.all_nodes_have(Capability.UNFILLED_TABLES):
        return after
    others = (other for other in after.unfilled_tables if other in after.tables)
    return replace(after, unfilled_tables=(*others, uuid))


def _dispatch(state: ClusterState, command: Command, avoided: Collection[str]) -> ClusterState:
    """Run the handler for the command's type and return the resulting state."""
    match command:
        case CreateTable():
            created = publish_new_tables(table_commands.create_table(state, command, avoided))
            return _list_as_unfilled(state, created, command)
        case DropTable():
            if state.table(command.name) is not None:
                state = materialized_views.drop_dependent_views(state, (command.name,), cascade=command.cascade)
            return table_commands.drop_table(state, command)
        case DropUnfilledTable(name=name):
            is_same = (named := state.table(name)) is not None and named.definition.uuid == command.table_uuid
            kept = _dispatch(state, KeepTable(command.table_uuid), avoided)
            if is_same and command.table_uuid in state.unfilled_tables:
                return _apply(kept, DropTable(name=name), avoided)
            return table_commands.prevent_creation(kept, command.table_uuid)
        case MarkTransactional():
            if state.table(COMMIT_TABLE) is None:
                create = CreateTable(definition=define_commit_table(command.commit_table_uuid))
                state = table_commands.create_table(state, create, avoided)
            marked = tuple(sorted(state.tables.keys() & {*state.transactional_tables, *command.table_uuids}))
            if marked == state.transactional_tables:
                return state
            return include_marked_partitions(replace(state, transactional_tables=marked))
        case RecordedCommand():
            return undo_logs.run_recorded(state, command, partial(_apply, avoided=avoided))
        case RecordIntent():
            return state
        case RollBackSteps():
            return undo_logs.roll_back_steps(state, command, partial(_apply, avoided=avoided))
        case ChangeUndoLog():
            return undo_logs.change_log(state, command, partial(_apply, avoided=avoided))
        case AnnounceWrite():
            return undo_logs.announce_write(state, command)
        case KeepTable(table_uuid):
            others = tuple(uuid for uuid in state.unfilled_tables if uuid != table_uuid)
            return state if others == state.unfilled_tables else replace(state, unfilled_tables=others)
        case CreatePartitions():
            grown = table_commands.create_partitions(state, command, avoided)
            return resizes.mirror_new_partitions(grown, command.table_uuid, avoided)
        case DropPartitions():
            return table_commands.drop_partitions(state, command)
        case AddColumns():
            return table_commands.add_columns(state, command)
        case ChangeTable():
            altered = table_commands.change_table(state, command)
            expiry.check_closing(state, altered, command.definition.uuid)
            altered = begin_shrinking(state, altered, command.definition.uuid, avoided)
            return expiry.follow_column_changes(state, altered, command.definition.uuid)
        case EndVerification():
            return end_verification(state, command, avoided)
        case CreateView():
            return _create_view(state, command)
        case DropView():
            state = materialized_views.drop_dependent_views(state, command.names, cascade=command.cascade)
            return _drop_view(state, command)
        case DropMaterializedViews():
            return materialized_views.drop_views(state, command)
        case BeginRefresh():
            return materialized_views.begin_refresh(state, command, avoided)
        case ExpireRows():
            return expiry.expire_rows(state, command)
        case RestoreHistory():
            return expiry.restore_history(state, command)
        case SealRows():
            return expiry.seal_rows(state, command)
        case EndRefresh():
            return materialized_views.end_refresh(state, command)
        case CreateSchema():
            return _create_schema(state, command)
        case DropSchema():
            return _drop_schema(state, command)
        case AlterTableSettings():
            return table_commands.alter_settings(resizes.cancel_unwanted_growth(state, command), command)
        case RenameTable():
            return materialized_views.follow_rename(table_commands.rename_table(state, command), command)
        case SwapTables():
            materialized_views.check_swap(state, command)
            return expiry.follow_swap(table_commands.swap_tables(state, command), (command.source, command.target))
        case CreateAnalyzer():
            return _create_analyzer(state, command)
        case DropAnalyzer():
            return _drop_analyzer(state, command)
        case SetClusterSettings():
            return _set_cluster_settings(state, command)
        case ShardsStarted(copies):
            return resizes.finish_due_resizes(allocation.start_shards(state, copies), copies)
        case RetireNodes(node_ids):
            return _retire_nodes(state, node_ids)
        case RetryFailedShards():
            return allocation.retry_failed(state)
        case CopyStale():
            return allocation.mark_stale(state, command)
        case AllocateDelayed(node_ids, tables):
            return allocation.allocate_delayed(state, node_ids, tables or state.tables)
        case PrimariesOutdated(primaries):
            return allocation.replace_outdated_primaries(state, primaries)
        case CopiesFound():
            return allocation.add_found_copies(state, command)
        case MoveCopies(moves):
            return rerouting.move_copies(state, moves)
        case RerouteShard():
            rerouted = rerouting.reroute_shard(state, command)
            return doubt_keys(rerouted, command.table_uuid) if command.accepts_data_loss else rerouted
        case CreateRole():
            return role_identities.create_role(state, command)
        case DropRole():
            return role_identities.drop_role(state, command)
        case StoreConsoleLogin():
            return replace(state, roles=roles.store_console_login(state.roles, command))
        case DropToken():
            return role_identities.drop_token(state, command)
        case AlterRole() | ChangePrivileges() | GrantRoles() | CreateToken():
            changed = roles.change_roles(state.roles, command)
            return state if changed is state.roles else replace(state, roles=changed)
        case PutRepository() | BeginSnapshot() | AbortSnapshot() | ReportRepositoryWait():
            return snapshots.change_snapshots(state, command)
        case DropRepository():
            return snapshot_policies.drop_repository(state, command)
        case EndSnapshot():
            return snapshot_policies.end_snapshot(state, command)
        case (
            CreateSnapshotPolicy()
            | AlterSnapshotPolicy()
            | DropSnapshotPolicy()
            | BeginPolicyRun()
            | RecordUpkeep()
            | CorrectLastGood()
        ):
            return snapshot_policies.change_policies(state, command)
        case SetDumpHolds(process_id=process_id, holds=holds):
            return replace_holds(state, process_id, holds)
        case RecordDataAge(since_ms):
            return state if since_ms == state.data_since_ms else replace(state, data_since_ms=since_ms)
        case RecordRetention(progress):
            return state if progress == state.retention else replace(state, retention=progress)
        case BeginRestore():
            return publish_new_tables(restores.begin_restore(state, command, avoided))
        case EndRestore(id=restore_id, reason=reason):
            return restores.end_restore(state, restore_id, reason)
        case BeginResize():
            return resizes.begin_named_resize(state, command, avoided)
        case AdjustShards():
            return resizes.adjust_shards(state, command, avoided)
        case BeginRewrite():
            return resizes.begin_rewrite(state, command, avoided)
        case AdvanceResize():
            return resizes.advance_resize(state, command)
        case MovePartition():
            return cold_moves.move_partition(state, command)
        case ReportShardMove():
            return cold_moves.record_shard_move(state, command)
        case AdvanceMoves():
            return cold_moves.advance_moves(state, command)
        case UpdateColdOwner():
            return cold_owners.update_owner(state, command)
        case RecordColdFiles():
            return cold_moves.record_findings(state, command)
        case ForgetDeletions(name):
            return cold_releases.forget_deletions(state, name)
        case ReportMirrors(reports):
            return resizes.record_mirror_checkpoints(state, reports)
        case CreatePublication() | AlterPublication() | DropPublication():
            return change_publications(state, command)
        case CreateSubscription() | EnableSubscription() | SyncSubscription() | DropSubscription():
            return publish_new_tables(change_subscriptions(state, command, avoided))
        case CreateSequence() | DropSequences() | ReserveNumbers() | SetCounter():
            return change_sequences(state, command)
        case PutObjects():
            check_new_objects(state, command)
            return put_objects(state, command.objects, command.if_exists)
        case RenameType():
            return rename_type(state, command)
        case DropObjects():
            names = [known.name for known in command.objects if isinstance(known, ForeignTable)]
            materialized_views.refuse_dependent_views(state, names)
            return drop_objects(state, command.objects)
        case DiskFilled(node_id, level):
            noted = full_disks.record_disk_level(state, node_id, level)
            # Copies that failed for lack of space get new attempts when there is space again.
            has_space_again = noted is not state and node_id in state.full_disks and level in ("", "low")
            return allocation.retry_failed(noted, node_id=node_id) if has_space_again else noted
        case ShardFailed():
            return allocation.fail_shard(
                state,
                table_uuid=command.table_uuid,
                shard=command.shard,
                allocation_id=command.allocation_id,
                term=command.primary_term,
                reason=command.reason,
            )
        case _:
            assert_never(command)


def _retire_nodes(state: ClusterState, node_ids: tuple[str, ...]) -> ClusterState:
    """Return the state in which exactly these nodes are marked as being decommissioned."""
    retired = tuple(sorted(set(node_ids)))
    if retired == state.coordination.retired:
        return state
    return replace(state, coordination=replace(state.coordination, retired=retired))


# --- views, schemas, settings ----------------------------------------------------------------------------------------


def _create_view(state: ClusterState, command: CreateView) -> ClusterState:
    view = command.view
    key = str(view.name)
    existing = state.views.get(key)
    if state.table(view.name) is not None or (existing is not None and not command.or_replace):
        raise RelationAlreadyExists(f"Relation '{view.name}' already exists.")
    if existing is not None:
        view = replace(view, oid=existing.oid)
        return state if view == existing else replace(state, views={**state.views, key: view})
    view = replace(view, oid=state.next_oid)
    return replace(state, views={**state.views, key: view}, next_oid=state.next_oid + 1)


def _drop_view(state: ClusterState, command: DropView) -> ClusterState:
    missing = [str(name) for name in command.names if str(name) not in state.views]
    if missing and not command.if_exists:
        raise RelationUnknown(f"Relations not found: {', '.join(missing)}")
    dropped = {str(name) for name in command.names} - set(missing)
    return _without_views(state, dropped) if dropped else state


def _without_views(state: ClusterState, dropped: Collection[str]) -> ClusterState:
    """Return the state without the named views and the privileges on them."""
    return replace(
        state,
        views={key: view for key, view in state.views.items() if key not in dropped},
        roles=roles.forget_relations(state.roles, (state.views[key].name for key in dropped)),
    )


def _create_schema(state: ClusterState, command: CreateSchema) -> ClusterState:
    if command.is_database:
        return databases.create_database(state, command.name)
    if command.name in _RESERVED_SCHEMAS:
        raise SQLParseError(f"Schema '{command.name}' is reserved")
    if may_recreate_schema(state, command.name):
        state = record_recreation(state, schema=command.name)
    elif command.name in state.schemas:
        if command.if_not_exists:
            return state
        raise SchemaAlreadyExists(f"Schema '{command.name}' already exists")
    return replace(state, schemas=tuple(sorted({*state.schemas, command.name})))


def _drop_schema(state: ClusterState, command: DropSchema) -> ClusterState:
    for name in command.names:
        state = _drop_database(state, name, command) if command.is_database else _drop_one_schema(state, name, command)
    return state


def _drop_database(state: ClusterState, name: str, command: DropSchema) -> ClusterState:
    if command.if_exists and name not in state.databases:
        return state
    databases.check_droppable(state, name)
    state = _drop_one_schema(state, name, replace(command, if_exists=True))  # DROP SCHEMA may have emptied it.
    return replace(state, databases=tuple(known for known in state.databases if known != name))


def _drop_one_schema(state: ClusterState, name: str, command: DropSchema) -> ClusterState:
    """Return the state without the schema and, with CASCADE, its objects and the materialized views that read them."""
    if name in _RESERVED_SCHEMAS:
        raise SQLParseError(f"Cannot drop reserved schema '{name}'")
    tables = {uuid for uuid, table in state.tables.items() if table.definition.name.schema == name}
    views = {key for key, view in state.views.items() if view.name.schema == name}
    sequences = tuple(key for key, sequence in state.sequences.items() if sequence.name.schema == name)
    objects = [known for known in state.objects.values() if known.name.schema == name]
    if name not in state.schemas and not (tables or views or sequences or objects):
        if command.if_exists:
            return state
        raise SchemaUnknown(f"Schema '{name}' unknown")
    if (tables or views or sequences or objects) and not command.cascade:
        raise DependentObjects(f'Cannot drop schema "{name}" because other objects depend on it')
    for uuid in sorted(tables):
        check_replication(state.tables[uuid].definition, "DROP")
    readers = find_protected_views(state, state.list_relation_names(name))
    tables.update(view.uuid for view in readers)
    state = change_sequences(state, DropSequences(keys=sequences, cascade=True))
    return replace(
        drop_objects(_without_views(table_commands.drop_tables(state, tables), views), objects),
        schemas=tuple(known for known in state.schemas if known != name),
    )


def _create_analyzer(state: ClusterState, command: CreateAnalyzer) -> ClusterState:
    """Return the state with the text analyzer added, replacing any of the same name."""
    analyzer = command.analyzer
    if state.analyzers.get(analyzer.name) == analyzer:
        return state
    return replace(state, analyzers={**state.analyzers, analyzer.name: analyzer})


def _drop_analyzer(state: ClusterState, command: DropAnalyzer) -> ClusterState:
    if command.name not in state.analyzers:
        raise AnalyzerUnknown(f"Analyzer '{command.name}' unknown")
    return replace(state, analyzers={name: a for name, a in state.analyzers.items() if name != command.name})


def _set_cluster_settings(state: ClusterState, command: SetClusterSettings) -> ClusterState:
    """Return the state with persistent or transient settings changed.

    A value of None resets a setting. In a transient command it removes the persistent value as well. The settings of
    the audit log are always persistent, so that a restart of the cluster does not switch it off.
    """
    settings = _reset_nested_settings(state, command) | command.settings
    if command.is_persistent:
        persistent = table_commands.merge_settings(state.settings_persistent, settings)
        return state if persistent == state.settings_persistent else replace(state, settings_persistent=persistent)
    lasting = {name: value for name, value in settings.items() if value is None or name in AUDIT_SETTINGS}
    passing = {name: value for name, value in settings.items() if name not in AUDIT_SETTINGS}
    # A reset applies to the setting as a whole: it removes both the persistent and the transient value.
    persistent = table_commands.merge_settings(state.settings_persistent, lasting)
    transient = table_commands.merge_settings(state.settings_transient, passing)
    if (persistent, transient) == (state.settings_persistent, state.settings_transient):
        return state
    return replace(state, settings_persistent=persistent, settings_transient=transient)


def _reset_nested_settings(state: ClusterState, command: SetClusterSettings) -> dict[str, SettingValue]:
    """Return resets for the stored settings beneath the user-defined names that a command resets.

    ``…force.zone = {values = 'a,b'}`` is stored as ``…force.zone.values``, and resetting ``…force.zone`` must undo it.
    The analyzer expands the prefixes of declared settings, but only the state knows these names.
    """
    reset = (name for name, value in command.settings.items() if value is None)
    prefixes = tuple(f"{name}." for name in reset if name.startswith(tuple(CLUSTER_PREFIXES)))
    return {name: None for name in (*state.settings_persistent, *state.settings_transient) if name.startswith(prefixes)}
