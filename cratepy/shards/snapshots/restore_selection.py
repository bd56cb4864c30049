"""Selects what a RESTORE statement asks for from a snapshot's contents, and builds the :class:`BeginRestore` command.
Does no I/O.

The restored tables get new uuids and, if requested, new names. The master checks whether the names are free.

For example, ``RESTORE SNAPSHOT r.s TABLE t PARTITION (day = 1)`` gives a command with two definitions: the table's and
the partition's. Because the partition was named, it may join an existing ``t``. Start at ``build_restore_command``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec

from cratepy.cluster.metadata.role_identities import list_restorable_tokens
from cratepy.errors import PartitionUnknown, ResourceUnknown, RestoreFailed, SQLParseError, upgrade_needed
from cratepy.functions.scalar.text.patterns import regexp_replace
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.cold_tier import ColdTier
from cratepy.model.catalog.expiry import TableExpiry
from cratepy.model.catalog.foreign_keys import list_enforced_keys, stop_enforcing
from cratepy.model.catalog.names import RelationName, check_relation_name
from cratepy.model.catalog.roles import Access, Role
from cratepy.model.catalog.schema import ForeignKey, Partition, RestoreSource, SettingValue, TableDefinition
from cratepy.model.catalog.sequences import SavedSequence, SequenceDefinition
from cratepy.model.cluster.commands import BeginRestore, RestoredTable
from cratepy.model.cluster.partitions import PartitionValues, partition_columns, unknown_partition_error
from cratepy.model.cluster.routing import key_text
from cratepy.model.cluster.snapshots import RunningRestore
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.authorization import authorize_command, authorize_restored_table
from cratepy.model.plan.plans import ChosenTable, Renaming, RestoreSnapshotPlan
from cratepy.model.settings.cluster_settings import AUDIT_SETTINGS
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.snapshots.restored_owners import identify_owner, limit_owner, limit_view
from cratepy.storage.manifest import Manifest, encode_payload
from cratepy.storage.repository.layout import SnapshotContents
from cratepy.storage.repository.transfer import shard_files
from cratepy.support.records import dataclass
from cratepy.types.casts import convert

replace = msgspec.structs.replace


@dataclass(frozen=True, slots=True)
class _Selection:
    """A table to restore, with its selected partitions.

    ``has_named_partitions`` is True if the statement listed them individually.
    """

    table: TableDefinition
    partitions: tuple[TableDefinition, ...]
    has_named_partitions: bool


def build_restore_command(
    plan: RestoreSnapshotPlan,
    contents: SnapshotContents,
    *,
    state: ClusterState,
    user: str,
    snapshot_key: str,
    started_ms: int,
    new_id: Callable[[], str],
    is_of_this_cluster: bool = False,
) -> BeginRestore:
    """Build the command that restores the selected tables and metadata, and check that ``user`` may restore them.

    Raises ResourceUnknown, PartitionUnknown, RestoreFailed, SQLParseError or MissingPrivilege.
    """
    access = Access(state.roles, user)
    saved_views = contents.views if "VIEWS" in plan.sections else ()
    saved_roles = contents.roles if "USERMANAGEMENT" in plan.sections else ()

    def find_owner(saved: str) -> str:
        if not is_of_this_cluster:
            return saved
        # The master gives a view back to an owner who is restored with it, but the master of an older version does not.
        is_restored_too = saved not in state.roles and any(role.name == saved for role in saved_roles)
        return saved if is_restored_too else identify_owner(saved, contents, state.roles)

    has_tables = plan.tables is not None or "TABLES" in plan.sections
    chosen = _select_tables(plan, contents) if has_tables else []
    restore_id = new_id()
    terms = _index_primary_terms(contents)
    repository = state.repositories.get(plan.repository)
    allows_cold = state.all_nodes_have(Capability.COLD_PARTITIONS)
    takes_sequences = state.all_nodes_have(Capability.COMPLETE_RESTORES)
    # A read-only repository cannot record a further user of cold files, so they are downloaded like the others.
    cold_shards: dict[str, list[Manifest]] = {}
    for manifest in contents.shards if allows_cold and repository is not None and not repository.is_read_only else ():
        if manifest.cold_id:
            cold_shards.setdefault(manifest.table_uuid, []).append(manifest)
    tables: list[RestoredTable] = []
    entries: list[str] = []
    for selected in chosen:
        # This comes first because the error for an invalid new name would show the name of a hidden table.
        authorize_restored_table(selected.table, selected.table.name, state, access)
    new_names = {selected.table.name: _rename_relation(plan, selected.table.name) for selected in chosen}
    whole = {selected.table.name for selected in chosen if not selected.has_named_partitions}

    def follow_parent(key: ForeignKey) -> ForeignKey:
        """Return a key with its parent's new name. It stays enforced only if all the rows that it knew come back."""
        kept = key if key.target in whole else stop_enforcing(key)
        return replace(kept, target=new_names.get(key.target, key.target))

    for selected in chosen:
        name = new_names[selected.table.name]
        authorize_restored_table(selected.table, name, state, access)
        uuid = new_id()
        source = None if selected.table.partitioned_by else RestoreSource(restore_id, selected.table.uuid)
        made = replace(selected.table.make_standalone(), name=name, uuid=uuid, oid=0, version=1, restored_from=source)
        made = made.change_foreign_keys(follow_parent)
        if name != selected.table.name:
            made = replace(made, expiry=replace(made.expiry or TableExpiry(), copy_of=selected.table.name))
        if made.materialized is not None:
            owner = limit_owner(find_owner(made.materialized.owner), name, access, state.roles)
            made = replace(made, materialized=made.materialized.prepare_for_restore(new_names, owner))
        tables.append(
            RestoredTable(
                definition=made,
                primary_terms=() if source is None else _get_shard_terms(plan, selected.table, terms),
                may_join=selected.has_named_partitions,
                saved_uuid=selected.table.uuid,
                saved_name=selected.table.name,
                counters=contents.counters.get(selected.table.uuid, {}) if takes_sequences else {},
            )
        )
        if source is not None:
            entries.append(uuid)
        for partition in selected.partitions:
            assert partition.partition is not None
            part = replace(
                partition.make_standalone(),
                name=name,
                uuid=new_id(),
                oid=0,
                version=1,
                partition=Partition(uuid, partition.partition.values),
                restored_from=RestoreSource(restore_id, partition.uuid),
            )
            saved = cold_shards.get(partition.uuid, [])
            if len(saved) == partition.shards and len({manifest.cold_id for manifest in saved}) == 1:
                part = replace(part, cold=_describe_cold_files(saved, plan.repository, new_id(), started_ms))
            tables.append(RestoredTable(definition=part, primary_terms=_get_shard_terms(plan, partition, terms)))
            entries.append(part.uuid)
    restore = RunningRestore(
        id=restore_id,
        repository=plan.repository,
        snapshot=plan.name,
        snapshot_key=snapshot_key,
        started_ms=started_ms,
        entries=tuple(entries),
        relations=(),
        names=tuple(table.definition.name for table in tables if table.definition.partition is None),
    )
    groups = [
        _identify_group(replace(group, owner=find_owner(group.owner)), state, new_id)
        for group in (contents.rule_groups if plan.has_settings else ())
    ]
    sequences = select_sequences(plan, contents, tables) if takes_sequences else []
    command = BeginRestore(
        restore=restore,
        tables=tuple(tables),
        views=tuple(
            limit_view(replace(saved_view, owner=find_owner(saved_view.owner)), access, state)
            for saved_view in saved_views
        ),
        roles=tuple(
            _without_dropped_tokens(state, saved_role, is_of_this_cluster=is_of_this_cluster)
            for saved_role in saved_roles
        ),
        analyzers=contents.analyzers if "ANALYZERS" in plan.sections else (),
        objects=(*(contents.objects if "UDFS" in plan.sections else ()), *groups),
        settings=_select_settings(contents.settings, state, access) if plan.has_settings else {},
        schemas=_select_schemas(plan, contents, access),
        sequences=_keep_permitted(sequences, state, access),
        is_of_this_cluster=is_of_this_cluster,
    )
    if not state.all_nodes_have(Capability.FOREIGN_KEYS) and any(
        list_enforced_keys(table.definition) or not all(check.is_validated for check in table.definition.checks)
        for table in tables
    ):
        raise upgrade_needed("The foreign keys and NOT VALID constraints of the snapshot")
    authorize_command(command, state, access)
    return command


def select_sequences(
    plan: RestoreSnapshotPlan, contents: SnapshotContents, tables: Iterable[RestoredTable]
) -> list[SavedSequence]:
    """Return all sequences for ALL, METADATA and TABLES, and otherwise those that the tables' defaults use."""
    if plan.tables is None and (plan.has_settings or "TABLES" in plan.sections):
        return list(contents.sequences)
    defaults = {column.default_sql for table in tables for column in table.definition.columns}
    return [
        saved
        for saved in contents.sequences
        if SequenceDefinition(name=saved.name, oid=0, options=saved.options).default_sql in defaults
    ]


def _keep_permitted(
    sequences: Sequence[SavedSequence], state: ClusterState, access: Access
) -> tuple[SavedSequence, ...]:
    """Return the sequences that the user may create or set. The others are no reason to refuse the tables."""
    targets = {known.name: known.privilege_target for known in state.all_sequences()} if sequences else {}
    return tuple(
        saved
        for saved in sequences
        if access.may("DDL", *targets.get(saved.name, (saved.name.schema, saved.name.name)))
    )


def _select_schemas(plan: RestoreSnapshotPlan, contents: SnapshotContents, access: Access) -> tuple[str, ...]:
    """Return the schemas to create. One that the statement renames appears with its tables, under the new name."""
    saved = contents.schemas if plan.has_settings else ()
    return tuple(name for name in saved if _apply_renaming(plan.schemas, name) == name and access.may("DDL", name))


def _identify_group(group: RuleGroup, state: ClusterState, new_id: Callable[[], str]) -> RuleGroup:
    """Return a restored group of rules, which continues the alerts of the one that it replaces for the same owner."""
    if not state.all_nodes_have(Capability.RULES):
        raise upgrade_needed("The rules of the snapshot")
    known = state.objects.get(group.key)
    return replace(group, id=known.id if isinstance(known, RuleGroup) and known.owner == group.owner else new_id())


def _select_settings(saved: Mapping[str, SettingValue], state: ClusterState, access: Access) -> dict[str, SettingValue]:
    """Return the settings to restore. Only the superuser restores those of the audit log, and only unset ones."""
    is_upgraded = state.all_nodes_have(Capability.AUDIT_LOG)
    return {
        name: value
        for name, value in saved.items()
        if name not in AUDIT_SETTINGS or (access.is_superuser and is_upgraded and state.setting(name) is None)
    }


def _describe_cold_files(shards: Sequence[Manifest], repository: str, holder: str, now_ms: int) -> ColdTier:
    """Return the record of a partition that is restored as a cold one, from the files that the snapshot lists."""
    return ColdTier(
        repository=repository,
        id=shards[0].cold_id,
        holder=holder,
        phase="cold",
        manifests=tuple(map(encode_payload, sorted(shards, key=lambda manifest: manifest.shard))),
        size_bytes=sum(file.entry.size for manifest in shards for file in shard_files(manifest)),
        since_ms=now_ms,
    )


def _without_dropped_tokens(state: ClusterState, saved: Role, *, is_of_this_cluster: bool) -> Role:
    """Return a snapshot's role without the tokens that were dropped, which an older master would revive."""
    tokens = list_restorable_tokens(state, saved, is_of_this_cluster=is_of_this_cluster)
    return replace(saved, tokens={token.name: token for token in tokens})


def _select_tables(plan: RestoreSnapshotPlan, contents: SnapshotContents) -> list[_Selection]:
    """Return the snapshot's tables and partitions that the statement names, or all of them if it names none."""
    relations = {table.name: table for table in contents.tables if table.partition is None}
    partitions: dict[str, dict[PartitionValues, TableDefinition]] = {table.uuid: {} for table in relations.values()}
    for table in contents.tables:
        if table.partition is not None:
            partitions[table.partition.table_uuid][table.partition.values] = table
    if plan.tables is None:
        return [_Selection(table, tuple(partitions[table.uuid].values()), False) for table in relations.values()]
    by_name: dict[RelationName, _Selection] = {}
    for wanted in plan.tables:
        found = relations.get(wanted.name)
        if found is None:
            if not plan.ignores_missing:
                raise ResourceUnknown(f"Relation [{wanted.name}] not found in snapshot")
            continue
        known = partitions[found.uuid]
        if not wanted.partition:
            by_name[found.name] = _Selection(found, tuple(known.values()), False)
            continue
        values = _parse_partition_values(found, wanted)
        part = known.get(values)
        if part is None:
            if not plan.ignores_missing:
                raise PartitionUnknown(f"{unknown_partition_error(found.name, values).message} in the snapshot")
            continue
        before = by_name.get(found.name)
        if before is None:
            by_name[found.name] = _Selection(found, (part,), True)
        elif part not in before.partitions:
            by_name[found.name] = _Selection(found, (*before.partitions, part), True)
    return list(by_name.values())


def _parse_partition_values(table: TableDefinition, wanted: ChosenTable) -> PartitionValues:
    """Return the values of a PARTITION clause as strings, in the order of the partition columns.

    Raises SQLParseError or ConversionError.
    """
    written = dict(wanted.partition)
    if written.keys() != set(table.partitioned_by) or len(written) != len(wanted.partition):
        raise SQLParseError(
            f"The PARTITION clause must name each column by which table '{table.name}' is partitioned: "
            f"{', '.join(table.partitioned_by) or 'it is not partitioned'}"
        )
    texts: list[str | None] = []
    for column in partition_columns(table):
        literal = written[column.name]
        value = None if literal.value is None else convert(literal.value, literal.type, column.type)
        texts.append(None if value is None else key_text(value, column.type))
    return tuple(texts)


def _index_primary_terms(contents: SnapshotContents) -> Mapping[tuple[str, int], int]:
    """Return the primary term of each shard in the snapshot, by table uuid and shard number."""
    return {(manifest.table_uuid, manifest.shard): manifest.primary_term for manifest in contents.shards}


def _get_shard_terms(
    plan: RestoreSnapshotPlan, table: TableDefinition, known: Mapping[tuple[str, int], int]
) -> tuple[int, ...]:
    """Return the primary term of each of the table's shards. Raises RestoreFailed if the snapshot lacks a shard."""
    missing = [shard for shard in range(table.shards) if (table.uuid, shard) not in known]
    if missing:
        raise RestoreFailed(
            f"[{plan.repository}:{plan.name}] index [{table.name}] wasn't fully snapshotted - cannot restore: shards "
            f"{_format_shard_list(missing)} are missing. Other tables of the snapshot can be restored by name"
        )
    return tuple(known[table.uuid, shard] for shard in range(table.shards))


def _format_shard_list(shards: Iterable[int]) -> str:
    return ", ".join(map(str, shards))


def _rename_relation(plan: RestoreSnapshotPlan, name: RelationName) -> RelationName:
    """Apply the statement's rename patterns to a relation name, and validate the result."""
    renamed = RelationName(_apply_renaming(plan.schemas, name.schema), _apply_renaming(plan.names, name.name))
    if renamed != name:
        check_relation_name(renamed)
    return renamed


def _apply_renaming(renaming: Renaming, text: str) -> str:
    """Replace every match of the renaming's regular expression in a name."""
    return text if renaming == Renaming() else regexp_replace(text, renaming.pattern, renaming.replacement, "g")
