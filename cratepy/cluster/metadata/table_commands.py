"""Applies commands about tables and partitions to the cluster state.

The functions return the next state or raise a CrateError with CrateDB's message. A partition has its own entry in the
state, with its own shards, replicas and settings. Changing a table's columns leaves its partitions untouched; renaming,
dropping or closing the table changes them too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Set

import msgspec

from cratepy import limits
from cratepy.cluster.allocation import allocation
from cratepy.cluster.metadata import roles
from cratepy.cluster.metadata.analyzer_versions import version_new_indexes
from cratepy.errors import (
    BadRequest,
    ColumnValidation,
    DiskFull,
    OperationOnInaccessibleRelation,
    PartitionUnknown,
    RelationAlreadyExists,
    RelationUnknown,
    ShardUnavailable,
    SQLParseError,
    VersionConflict,
)
from cratepy.model.catalog.catalog_objects import ForeignTable
from cratepy.model.catalog.full_text import IndexDefinition, subcolumn_path
from cratepy.model.catalog.inferred_types import (
    find_widening_obstacle,
    is_inferred_at,
    is_widening,
    mark_as_inferred,
    types_by_keys,
)
from cratepy.model.catalog.names import AUDIT_LOG, COMMIT_TABLE, RelationName
from cratepy.model.catalog.refresh_schedule import refresh_interval_ms
from cratepy.model.catalog.retention import retention_policy
from cratepy.model.catalog.schema import (
    ColumnDefinition,
    Keys,
    Partition,
    SettingValue,
    TableDefinition,
    check_total_columns,
    column_paths,
    primary_key_name,
    with_primary_key_name,
)
from cratepy.model.catalog.shard_growth import AUTO_SHARDS, ShardGrowth
from cratepy.model.catalog.sort_keys import SORT_KEY, parse_sort_key
from cratepy.model.catalog.unique_placement import check_enforceable, check_may_have_shards
from cratepy.model.cluster.commands import (
    AddColumns,
    AlterTableSettings,
    ChangeTable,
    CreatePartitions,
    CreateTable,
    DropPartitions,
    DropTable,
    RenameTable,
    SwapTables,
)
from cratepy.model.cluster.index_names import name_indexes
from cratepy.model.cluster.partitions import partitions_of, tables_with_shards
from cratepy.model.cluster.routing import routing_shards_of
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import count_all_shards
from cratepy.model.cluster.view_dependencies import refuse_broken_views
from cratepy.types.data_types import DataType, Field, TypeKind, array_of, innermost, is_undetermined

replace = msgspec.structs.replace


def create_table(state: ClusterState, command: CreateTable, avoided: Collection[str]) -> ClusterState:
    """Return the state with the new table, its oids assigned and its shards allocated.

    The state is unchanged if it has a table with this uuid. If the name is taken, raise RelationAlreadyExists, or
    change nothing with ``if_not_exists``.
    """
    definition = command.definition
    if definition.uuid in state.tables:
        return state
    if command.is_unfilled and definition.uuid in state.dropped:
        raise VersionConflict(f"The statement that was to create '{definition.name}' has ended")
    if relation_exists(state, definition.name):
        if command.if_not_exists:
            return state
        raise RelationAlreadyExists(f"Relation '{definition.name}' already exists.")
    _check_settings(definition)
    if not definition.partitioned_by and definition.name != COMMIT_TABLE:
        check_shard_limit(state, definition.shards)
    columns, next_oid = _assign_oids(definition.columns, max(definition.next_column_oid, 1))
    indexes, next_oid = _assign_oids(definition.indexes, next_oid)
    definition = replace(definition, oid=state.next_oid, columns=columns, indexes=indexes, next_column_oid=next_oid)
    definition = version_new_indexes(state, definition, None)
    (table,) = allocation.allocate_new_tables(state, (definition,), avoided)
    return replace(state, tables={**state.tables, definition.uuid: table}, next_oid=state.next_oid + 1)


def prevent_creation(state: ClusterState, uuid: str) -> ClusterState:
    """Count a table that does not exist as dropped, because a request to create it may still be on its way."""
    if uuid in state.tables or uuid in state.dropped:
        return state
    return replace(state, dropped=(*state.dropped, uuid)[-limits.DROPPED_TABLES_MAX :])


def _check_settings(definition: TableDefinition) -> None:
    """Raise SQLParseError if the table's settings do not fit its columns, or its being a materialized view."""
    retention_policy(definition)
    refresh_interval_ms(definition)
    if definition.materialized is not None and definition.has_auto_shards:
        raise SQLParseError(f"A materialized view cannot have {AUTO_SHARDS}: its refreshes would wait for each resize")
    if definition.materialized is not None and str(definition.settings.get("translog.durability")).lower() == "async":
        raise SQLParseError("A materialized view cannot have translog.durability = async: a crash could lose its rows")


def check_shard_limit(state: ClusterState, added: int, *, are_hidden: bool = False, extra: int = 0) -> None:
    """Raise BadRequest if ``added`` more shards would exceed the limit set by ``cluster.max_shards_per_node``.

    Hidden shards will replace others, so they count only against further hidden ones and never make a write fail.
    The limit may be exceeded by ``extra`` shards.
    """
    setting = state.setting("cluster.max_shards_per_node")
    data_nodes = sum(1 for node in state.nodes.values() if node.is_data)
    # Assume one data node until the first has joined.
    allowed = int(setting or limits.SHARDS_PER_NODE_MAX) * max(data_nodes, 1)
    if count_all_shards(state.tables) + added <= allowed:
        return
    counted = (table for table in state.tables.values() if table.definition.name != COMMIT_TABLE)
    total = sum(len(table.routing) for table in counted if are_hidden or not table.definition.is_hidden)
    if total + added > allowed + extra:
        raise BadRequest(
            f"Validation Failed: 1: this action would add [{added}] total shards, but this cluster currently has "
            f"[{total}]/[{allowed}] maximum shards open;"
        )


def _assign_oids[Numbered: (ColumnDefinition, IndexDefinition)](
    columns: tuple[Numbered, ...], next_oid: int
) -> tuple[tuple[Numbered, ...], int]:
    """Number the columns or indexes with consecutive oids from ``next_oid``. Return them and the next free oid."""
    result = tuple(replace(column, oid=next_oid + index) for index, column in enumerate(columns))
    return result, next_oid + len(columns)


def drop_table(state: ClusterState, command: DropTable) -> ClusterState:
    table = state.table(command.name)
    if table is None:
        if command.if_exists:
            return state
        raise RelationUnknown(f"Relation '{command.name}' unknown")
    return drop_tables(state, {table.definition.uuid})


def drop_tables(state: ClusterState, uuids: Collection[str]) -> ClusterState:
    """Drop these tables or partitions, together with their partitions, resize mirrors, staging tables, privileges and
    identity counters.
    """
    definitions = [state.tables[uuid].definition for uuid in uuids]
    if any(definition.name == COMMIT_TABLE for definition in definitions):
        raise OperationOnInaccessibleRelation(f'The relation "{COMMIT_TABLE}" is internal, and cannot be dropped')
    claims = (definition.materialized.claim for definition in definitions if definition.materialized is not None)
    uuids = {*uuids, *(claim.staging_uuid for claim in claims if claim is not None and claim.staging_uuid)}
    uuids = {*uuids, *(definition.replacement_uuid for definition in definitions if definition.replacement_uuid)}
    uuids = {*uuids, *(part for uuid in uuids for part in partitions_of(state, uuid).by_oid.values())}
    uuids = {
        *uuids,
        *(mirror.uuid for mirror in _find_resize_mirrors(state, (state.tables[uuid].definition for uuid in uuids))),
    }
    dropped = (*state.dropped, *(uuid for uuid in state.tables if uuid in uuids))
    names = [definition.name for definition in definitions if definition.is_relation]
    owners = tuple(f"{definition.oid}." for definition in definitions if definition.is_relation)
    return replace(
        state,
        roles=roles.forget_relations(state.roles, names) if names else state.roles,
        tables={uuid: table for uuid, table in state.tables.items() if uuid not in uuids},
        counters={key: counter for key, counter in state.counters.items() if not key.startswith(owners)},
        dropped=dropped[-limits.DROPPED_TABLES_MAX :],
    )


def add_columns(state: ClusterState, command: AddColumns) -> ClusterState:
    """Merge the command's columns, sub-columns, indexes and constraints into the table's definition, and return the new
    state.
    """
    if not command.is_inferred:
        _check_not_rewritten(state, command.table_uuid)
    table = state.current(command.table_uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{command.table_uuid}' unknown")
    definition = table.definition
    columns = list(definition.columns)
    position = {column.name: index for index, column in enumerate(columns)}
    added: list[ColumnDefinition] = []
    for column in command.columns:
        known = position.get(column.name)
        if known is None:
            position[column.name] = len(columns) + len(added)
            added.append(_with_large_integers(mark_as_inferred(column), command) if command.is_inferred else column)
        elif known < len(columns):
            if not command.is_inferred and _describe_values(columns[known]) != _describe_values(column):
                raise VersionConflict(f"Another statement has added column '{column.name}' at the same time")
            columns[known] = _extend_column(definition, columns[known], column.type, command)
    for column in command.object_fields:
        known = position.get(column.name)
        if known is None or known >= len(columns):
            raise ColumnValidation(f"Validation failed for {column.name}: the object column does not exist")
        columns[known] = _extend_column(definition, columns[known], column.type, command)
    first_oid = definition.next_column_oid or max((column.oid for column in columns), default=0) + 1
    with_oids, next_oid = _assign_oids(tuple(added), first_oid)
    known_indexes = {index.name for index in definition.indexes}
    indexes, next_oid = _assign_oids(tuple(i for i in command.indexes if i.name not in known_indexes), next_oid)
    all_columns = (*columns, *with_oids)
    known_checks = {check.name for check in definition.checks}
    checks = tuple(check for check in command.checks if check.name not in known_checks)
    if all_columns == definition.columns and not indexes and not checks:
        return state
    known_analyzers = {analyzer.name for analyzer in definition.analyzers}
    definition = replace(
        definition,
        columns=all_columns,
        next_column_oid=next_oid,
        indexes=(*definition.indexes, *indexes),
        analyzers=(*definition.analyzers, *(a for a in command.analyzers if a.name not in known_analyzers)),
        checks=(*definition.checks, *checks),
    )
    definition = version_new_indexes(state, definition, table.definition)
    definition = extend_ordinals(table.definition, definition)
    check_total_columns(definition)
    return _with_definition(state, definition)


def _describe_values(column: ColumnDefinition) -> tuple[object, ...]:
    """Return what decides the values of a column, apart from its type. Merging two definitions would lose it."""
    return column.is_nullable, column.default_sql, column.generated_sql, column.missing_value


def extend_ordinals(before: TableDefinition, after: TableDefinition) -> TableDefinition:
    """Return ``after`` with ordinals that put its new columns and sub-columns last.

    The ordinals are empty if that is the default order.
    """
    paths = column_paths(after.columns)
    known = before.ordinals or tuple(column_paths(before.columns))
    seen = set(known)
    order = (*known, *(path for path in paths if path not in seen))
    return replace(after, ordinals=() if list(order) == paths else order)


def _extend_column(
    definition: TableDefinition, column: ColumnDefinition, new: DataType, command: AddColumns
) -> ColumnDefinition:
    """Return the column with the sub-columns, widened types and type inference flags that the command adds.

    Raise ColumnValidation if the type ``new`` conflicts with the column's type.
    """
    widened = {
        keys
        for name, keys in command.widened
        if name == column.name and is_inferred_at(column, keys) and not find_widening_obstacle(definition, column, keys)
    }
    grown = replace(column, type=_merge_types(column, (), column.type, new, widened))
    if not command.is_inferred:
        return grown
    known = {keys for keys, data_type in types_by_keys(column.type) if not is_undetermined(data_type)}
    known.update(column.inferred_keys)
    added = tuple(keys for keys, _ in types_by_keys(grown.type) if keys and keys not in known)
    grown = replace(
        grown,
        is_inferred=column.is_inferred or is_undetermined(column.type),
        inferred_keys=(*column.inferred_keys, *added),
    )
    return _with_large_integers(grown, command)


def _with_large_integers(column: ColumnDefinition, command: AddColumns) -> ColumnDefinition:
    """Return the column with the paths added at which, according to the command, it holds large integers.

    A path is skipped if it no longer has an integer type, because another writer has widened it meanwhile.
    """
    wanted = {keys for name, keys in command.large_integers if name == column.name} - set(column.large_integers)
    if not wanted:
        return column
    added = (keys for keys, kind in types_by_keys(column.type) if keys in wanted and innermost(kind).is_integer)
    return replace(column, large_integers=(*column.large_integers, *added))


def _merge_types(column: ColumnDefinition, keys: Keys, known: DataType, new: DataType, widened: Set[Keys]) -> DataType:
    """Merge the ``known`` type at ``keys`` of a column with the ``new`` type that a writer inferred, and return the
    result.

    The sub-columns of objects are united. Other types must agree or be listed in ``widened``, or ColumnValidation is
    raised. An undefined type (of a key that was only NULL, or of the elements of ``[]``) yields to the other type.
    """
    if known == new or new.kind == TypeKind.UNDEFINED:
        return known
    if known.kind == TypeKind.UNDEFINED or (keys in widened and is_widening(known, new)):
        return new
    if is_widening(new, known) and is_inferred_at(column, keys):
        # The writer has not seen the widening yet. It converts its rows again to the type that it gets back.
        return known
    if known.kind == TypeKind.ARRAY and new.kind == TypeKind.ARRAY:
        assert known.element is not None
        assert new.element is not None
        return array_of(_merge_types(column, keys, known.element, new.element, widened))
    if known.kind != TypeKind.OBJECT or new.kind != TypeKind.OBJECT:
        raise ColumnValidation(
            f"Validation failed for {subcolumn_path(column.name, *keys)}: column exists with type {known.name} and "
            "cannot "
            f"become {new.name}"
        )
    wanted = {field.name: field.type for field in new.fields}
    fields = [
        Field(field.name, _merge_types(column, (*keys, field.name), field.type, wanted.pop(field.name), widened))
        if field.name in wanted
        else field
        for field in known.fields
    ]
    fields += [Field(field_name, field_type) for field_name, field_type in wanted.items()]
    return replace(known, fields=tuple(fields))


def _with_definition(state: ClusterState, definition: TableDefinition) -> ClusterState:
    """Return the state with one table's definition replaced."""
    return with_definitions(state, (definition,))


def with_definitions(state: ClusterState, definitions: Iterable[TableDefinition]) -> ClusterState:
    """Replace the table definitions that have the same uuids, and increment their versions.

    Raise SQLParseError if settings are not valid for their new definition.
    """
    changed = {
        new.uuid: replace(state.tables[new.uuid], definition=replace(new, version=new.version + 1))
        for new in definitions
    }
    for table in changed.values():
        _check_settings(table.definition)
    return replace(state, tables={**state.tables, **changed})


def list_partitions(state: ClusterState, table: TableState) -> list[TableDefinition]:
    """Return the definitions of the table's partitions."""
    uuids = partitions_of(state, table.definition.uuid).by_oid.values()
    return [state.tables[uuid].definition for uuid in uuids]


def _find_resize_mirrors(state: ClusterState, definitions: Iterable[TableDefinition]) -> list[TableDefinition]:
    """Return the hidden mirror tables of those definitions that are being resized."""
    resizes = (definition.running_resize for definition in definitions)
    return [state.tables[resize.mirror_uuid].definition for resize in resizes if resize is not None]


def change_table(state: ClusterState, command: ChangeTable) -> ClusterState:
    """Replace a table's definition. If that opens or closes the table, its partitions are opened or closed too.

    Raise VersionConflict if the table has changed since the command was prepared, unless it already has the new
    definition.
    """
    definition = command.definition
    # The verification of a constraint that is dropped must not apply to a later one of the same name.
    unverified = tuple(
        verification for verification in definition.unverified if definition.has_constraint(verification.constraint)
    )
    definition = replace(definition, unverified=unverified)
    _check_not_rewritten(state, definition.uuid)
    table = state.current(definition.uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{definition.name}' unknown")
    known = table.definition
    if known == replace(definition, version=known.version):
        # Already applied, by an earlier attempt of this command whose reply was lost, or by an equivalent command.
        return state
    if known.version != definition.version:
        raise VersionConflict(f"Relation '{known.name}' was changed by another statement at the same time")
    check_enforceable(definition, before=known)
    refuse_broken_views(state, known, definition)
    if known.is_closed is definition.is_closed:
        return _with_definition(state, definition)
    partitions = [replace(part, is_closed=definition.is_closed) for part in list_partitions(state, table)]
    return with_definitions(state, (definition, *partitions))


def _check_not_rewritten(state: ClusterState, uuid: str) -> None:
    """Raise VersionConflict if the table is being rewritten, or was since it had this uuid.

    The statement then waits for the end of the rewrite, and is compiled again.
    """
    table = state.current(uuid) or state.find_rewritten(uuid)
    if table is not None and (table.definition.rewrite is not None or uuid in table.definition.rewritten_from):
        raise VersionConflict(f"Relation '{table.definition.name}' was rewritten by another statement at the same time")


def alter_settings(state: ClusterState, command: AlterTableSettings) -> ClusterState:
    """Return the state with the settings changed on one partition, or on a table and its partitions.

    With ``command.is_for_new``, a table's existing partitions are left as they are. Allocation settings also apply to
    the target table of a running resize.
    """
    table = state.table(command.name)
    if table is None:
        raise RelationUnknown(f"Relation '{command.name}' unknown")
    if SORT_KEY in command.settings:
        _check_not_rewritten(state, table.definition.uuid)
    if command.partition:
        partition = state.current(command.partition)
        if partition is None:
            raise PartitionUnknown(f"The partition of table '{command.name}' was dropped at the same time")
        before = [partition.definition]
    else:
        before = [table.definition, *(() if command.is_for_new else list_partitions(state, table))]
    # A table's number of shards is for its new partitions, so the existing ones go on growing.
    inherited = {name: value for name, value in command.settings.items() if name != "number_of_shards"}
    after = [_with_settings(before[0], command.settings), *(_with_settings(entry, inherited) for entry in before[1:])]
    if after[0].shards > before[0].shards:
        check_may_have_shards(after[0])
    different = [new for old, new in zip(before, after, strict=True) if new != old]
    # The target of a running resize has to be allocated by the same rules as the table that it will replace.
    rules = {name: value for name, value in command.settings.items() if name.startswith(("routing.", "allocation."))}
    different += [new for old in _find_resize_mirrors(state, before) if (new := _with_settings(old, rules)) != old]
    return with_definitions(state, different) if different else state


def _with_settings(definition: TableDefinition, given: dict[str, SettingValue]) -> TableDefinition:
    """Return the definition with the given table settings applied. A value of None resets a setting.

    ``number_of_shards`` is ignored unless the table is partitioned, and a partition ignores ``column_policy`` and
    ``sort_key``.
    """
    settings = dict(given)
    if "number_of_shards" in settings and definition.has_auto_shards:
        settings.setdefault(AUTO_SHARDS, None)  # A number that a user has chosen stays.
    if "number_of_shards" in settings or not settings.get(AUTO_SHARDS, True):
        definition = replace(definition, growth=None)
    if "number_of_replicas" in settings:
        replicas = settings.pop("number_of_replicas")
        definition = replace(definition, replicas="0-1" if replicas is None else str(replicas))
    if "column_policy" in settings:
        policy = settings.pop("column_policy")
        if definition.partition is None:
            definition = replace(definition, column_policy="strict" if policy is None else str(policy))
    if SORT_KEY in settings:
        sort_key = settings.pop(SORT_KEY)
        if definition.partition is None:
            definition = replace(definition, sort_key=parse_sort_key(definition, sort_key))
    if "number_of_shards" in settings:
        shards = settings.pop("number_of_shards")
        if definition.partitioned_by:
            assert isinstance(shards, int)
            definition = replace(definition, shards=shards, routing_shards=routing_shards_of(shards))
    return replace(definition, settings=merge_settings(definition.settings, settings))


def merge_settings(settings: dict[str, SettingValue], changes: dict[str, SettingValue]) -> dict[str, SettingValue]:
    """Return the settings with the changes applied, sorted by name. A value of None removes a setting."""
    merged = {**settings, **changes}
    return {name: value for name, value in sorted(merged.items()) if value is not None}


def rename_table(state: ClusterState, command: RenameTable) -> ClusterState:
    """Return the state with a table or view renamed, including in the privileges on it."""
    table, view = state.table(command.name), state.views.get(str(command.name))
    if table is None and view is None:
        raise RelationUnknown(f"Relation '{command.name}' unknown")
    target = RelationName(command.name.schema, command.new_name)
    if target == command.name:
        return state
    if relation_exists(state, target):
        kind = "view" if str(target) in state.views else "table"
        raise SQLParseError(f"Cannot rename table {command.name} to {target}, {kind} {target} already exists")
    if table is None:
        assert view is not None
        others = {key: known for key, known in state.views.items() if key != str(command.name)}
        return replace(
            state,
            views={**others, str(target): replace(view, name=target)},
            roles=roles.rename_relation(state.roles, command.name, target),
        )
    definition, *dependents = _rename_definitions(state, table, target)
    if command.keeps_key_name and definition.primary_key:
        definition = with_primary_key_name(definition, primary_key_name(table.definition))
    renamed = with_definitions(state, (definition, *dependents))
    return replace(renamed, roles=roles.rename_relation(state.roles, command.name, target))


def _rename_definitions(state: ClusterState, table: TableState, name: RelationName) -> list[TableDefinition]:
    """Return the definitions of a table, its partitions and their resize mirrors under the new name."""
    entries = (table.definition, *list_partitions(state, table))
    return [replace(definition, name=name) for definition in (*entries, *_find_resize_mirrors(state, entries))]


def swap_tables(state: ClusterState, command: SwapTables) -> ClusterState:
    """Exchange the names of two tables. With ``drops_source``, drop the one that ends up with the source's name."""
    found = []
    for name in (command.source, command.target):
        table = state.table(name)
        if table is None:
            raise RelationUnknown(f"Relation '{name}' unknown")
        found.append(table)
    for table in found:
        for uuid in tables_with_shards(state, table.definition.uuid):
            check_primaries(state.tables[uuid])
    source, target = found
    if source is not target:
        swapped = (
            *_rename_definitions(state, source, command.target),
            *_rename_definitions(state, target, command.source),
        )
        state = with_definitions(state, swapped)
    if command.drops_source:
        state = drop_tables(state, {target.definition.uuid})
    # A table that has moved to another schema may find the names of its indexes taken.
    moved = (state.tables[table.definition.uuid].definition for table in found if table.definition.uuid in state.tables)
    renamed = [new for old in moved if (new := name_indexes(state, old)) != old]
    return with_definitions(state, renamed) if renamed else state


def check_primaries(table: TableState) -> None:
    """Raise ShardUnavailable if the table is being restored or lacks a primary.

    A swap must not put unreadable rows in place of others, or drop them unnoticed.
    """
    if table.definition.restored_from is not None:
        # The restore may still fail, and then drops the table.
        raise ShardUnavailable(f"Cannot swap table {table.definition.name}: it is being restored")
    missing = [str(routing.shard) for routing in table.routing if routing.primary is None]
    if missing:
        raise ShardUnavailable(
            f"Cannot swap table {table.definition.name}: primary shards [{', '.join(missing)}] are missing"
        )


def relation_exists(state: ClusterState, name: RelationName) -> bool:
    """Return True if a table, view, sequence or foreign table has this name."""
    return (
        str(name) in state.views
        or state.table(name) is not None
        or any(known.name == name for known in state.sequences.values())
        or any(known.name == name for known in state.objects_of_kind(ForeignTable))
    )


# --- partitions ------------------------------------------------------------------------------------------------------


def create_partitions(state: ClusterState, command: CreatePartitions, avoided: Collection[str]) -> ClusterState:
    """Create all missing partitions in one state change.

    Create none, and raise BadRequest if that would exceed a limit, or DiskFull if no disk has space for one.
    """
    table = state.tables.get(command.table_uuid)
    if table is None:
        raise RelationUnknown(f"Relation '{command.table_uuid}' unknown")
    definition, known = table.definition, partitions_of(state, command.table_uuid).by_values
    new = {partition.values: partition.uuid for partition in command.partitions if partition.values not in known}
    if not new:
        return state
    allowed = int(state.setting("cluster.max_partitions_per_table") or limits.TABLE_PARTITIONS_MAX)
    is_limited = definition.name != AUDIT_LOG  # Otherwise an administrator could stop that log by lowering a limit.
    if is_limited and len(known) + len(new) > allowed:
        raise BadRequest(
            f"Table '{definition.name}' has [{len(known)}] partitions, and [{len(new)}] more would exceed the limit of "
            f"[{allowed}] (cluster.max_partitions_per_table). Partition by a coarser value, or drop old partitions"
        )
    # Retention frees shards only after the rollups have taken over their rows.
    extra = 0 if definition.rollup is None else limits.ROLLUP_EXTRA_SHARDS_MAX
    if is_limited:
        check_shard_limit(state, len(new) * definition.shards, are_hidden=definition.is_staging, extra=extra)
    partitions = [
        TableDefinition(
            name=definition.name,
            uuid=uuid,
            oid=state.next_oid + index,
            columns=(),
            shards=definition.shards,
            routing_shards=definition.routing_shards,
            replicas=definition.replicas,
            settings=definition.settings,
            partition=Partition(definition.uuid, values),
            is_staging=definition.is_staging,
            growth=definition.growth and ShardGrowth(choice=definition.growth.choice),
        )
        for index, (values, uuid) in enumerate(new.items())
    ]
    made = allocation.allocate_new_tables(state, partitions, avoided)
    if state.full_disks and not _have_nodes(made):
        # Such a partition would be RED until there is space, and fail the queries of its whole table.
        if _have_nodes(allocation.allocate_new_tables(replace(state, full_disks={}), partitions, avoided)):
            raise DiskFull(
                f"Table '{definition.name}' needs a new partition, and the disks of all nodes that could take it are "
                "above the high watermark"
            )
    return replace(
        state,
        tables={**state.tables, **{new_entry.definition.uuid: new_entry for new_entry in made}},
        next_oid=state.next_oid + len(new),
    )


def _have_nodes(tables: Iterable[TableState]) -> bool:
    """Return True if every shard has a copy that is assigned to a node."""
    return all(any(copy.node_id for copy in routing.copies) for table in tables for routing in table.routing)


def drop_partitions(state: ClusterState, command: DropPartitions) -> ClusterState:
    uuids = set(map(state.current_uuid, command.partitions)) & state.tables.keys()
    return drop_tables(state, uuids) if uuids else state
