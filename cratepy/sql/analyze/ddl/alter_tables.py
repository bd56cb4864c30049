"""Analyzes ALTER TABLE into a command for the master.

This module handles settings, renaming, rerouting and new columns. Changes to existing columns are in ``alter_columns``,
and those that rewrite all rows are in ``rewrites`` and ``primary_keys``.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from cratepy.errors import Fault, OperationOnInaccessibleRelation, SQLParseError, UnsupportedFeature
from cratepy.model.catalog.full_text import IndexDefinition, subcolumn_path
from cratepy.model.catalog.kept_conflicts import KEEP_CONFLICTS, may_hold_conflicts
from cratepy.model.catalog.names import RelationName, check_column_name, check_relation_name
from cratepy.model.catalog.schema import (
    CheckConstraint,
    ColumnDefinition,
    TableDefinition,
    ViewDefinition,
    column_paths,
    primary_key_name,
)
from cratepy.model.catalog.sort_keys import SORT_KEY
from cratepy.model.catalog.table_blocks import check_blocks, check_replication
from cratepy.model.cluster.commands import (
    AddColumns,
    AlterTableSettings,
    ChangeTable,
    Command,
    MovePartition,
    RenameTable,
    RerouteShard,
    SwapTables,
)
from cratepy.model.plan.plans import (
    AddColumnsPlan,
    CommandPlan,
    ConstraintPlan,
    NoOperationPlan,
    ResizePlan,
    RewritePlan,
    ScriptPlan,
    UniquePlan,
)
from cratepy.model.settings.session_settings import RESTORE
from cratepy.model.settings.values import boolean_value, parse_active_shards, time_ms
from cratepy.sql.analyze.admin.settings import check_changeable, check_table_setting_name, table_settings
from cratepy.sql.analyze.catalog import SystemTable
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl import alter_columns, primary_keys, rewrites, table_definitions, validations
from cratepy.sql.analyze.ddl.column_definitions import resolve_column_type
from cratepy.sql.analyze.ddl.foreign_keys import (
    is_enforced,
    list_column_keys,
    plan_columns_then_keys,
    with_foreign_keys,
)
from cratepy.sql.analyze.ddl.generated_columns import analyze_generated_columns
from cratepy.sql.analyze.ddl.indexes import custom_analyzers, nested_indexes, subcolumn_indexes
from cratepy.sql.analyze.ddl.new_columns import plan_new_columns, plan_new_keys
from cratepy.sql.analyze.ddl.subcolumn_constraints import (
    constrained_subcolumns,
    walk_declarations,
    with_subcolumn_rules,
)
from cratepy.sql.analyze.ddl.unique_constraints import (
    add_unique,
    add_unique_columns,
    list_column_uniques,
    with_new_constraints,
)
from cratepy.sql.analyze.ddl.vector_indexes import change_vector_index
from cratepy.sql.analyze.ddl.view_cycles import refuse_view_cycle
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.analyze.expression.partition_clause import partition_uuid
from cratepy.sql.parse import statement_tree
from cratepy.sql.parse.excluded_features import Alternative, refuse_feature
from cratepy.types.data_types import UNDEFINED, DataType, Field, TypeKind, array_of, object_of

AlterPlan = (
    CommandPlan | ResizePlan | RewritePlan | ConstraintPlan | UniquePlan | AddColumnsPlan | ScriptPlan | NoOperationPlan
)


def alter_table(context: Context, node: statement_tree.AlterTableNode) -> Command | AlterPlan:
    """Return the command for an ALTER TABLE, or a plan if it has to copy rows, check rows or do nothing."""
    if node.action == "reroute" and not node.partition and (commits := context.catalog.find_commit_table(node.name)):
        return _reroute_commit_table(context, node, commits)
    if node.if_table_exists and context.catalog.find(node.name) is None:
        return NoOperationPlan(notice=f'relation "{node.name[-1]}" does not exist, skipping')
    if node.action == "rename":
        if node.partition:
            raise UnsupportedFeature("Renaming a single partition is not supported")
        return _rename_relation(context, node)
    names = [name for name, _ in node.settings] if node.action == "set" else node.names
    table = context.catalog.table(
        node.name, _table_block_operation(node.action, names), is_local=node.action in ("set", "reset", "reroute")
    )
    partition = partition_uuid(context, table, node.partition) if node.partition else ""
    if partition and node.action not in ("set", "reset", "open", "close", "reroute", "move"):
        raise UnsupportedFeature("PARTITION cannot be used here: columns and constraints belong to the whole table")
    match node.action:
        case "add":
            existing = set(column_paths(table.columns))
            skipped = {path for path in node.optional_paths if subcolumn_path(*path) in existing}
            new = (column for column in node.columns if (column.name, *column.path) not in skipped)
            node = msgspec.structs.replace(node, columns=tuple(new))
            return _plan_add_columns(context, node, table)
        case "add_foreign_key":
            return validations.add_foreign_key(context, node, table)
        case "validate_constraint":
            return validations.validate_constraint(context, node, table)
        case "alter_constraint":
            return validations.alter_constraint(context, node, table)
        case "add_unique":
            return add_unique(context, node, table)
        case "add_check" | "set_not_null":
            return alter_columns.add_constraint(context, node, table)
        case "drop_constraint" if context.dump_mode == RESTORE and node.names == (primary_key_name(table),):
            return NoOperationPlan(notice="DROP CONSTRAINT has no effect: the primary key goes with its table")
        case "drop_constraint" if primary_keys.names_primary_key(table, node.names[0]):
            return primary_keys.plan_dropped_key(context, table, primary_keys.without_key(table))
        case "trigger" if context.has_postgres_profile:
            raise refuse_feature(node.names[0], Alternative.TRIGGERS)
        case "ignored" | "trigger":
            return NoOperationPlan(notice=f"{node.names[0]} has no effect")
        case "add_primary_key":
            return primary_keys.add_primary_key(context, node, table)
        case "replace_primary_key":
            return primary_keys.replace_primary_key(context, node, table)
        case "set_type":
            return rewrites.change_type(context, node, table)
        case "set_index" if node.columns[0].index == "hnsw":
            return change_vector_index(context, node, table)
        case "set_index":
            return rewrites.change_index(context, node, table)
        case "set" | "reset":
            return _change_settings(context, node, table, partition)
        case "move":
            if not partition:
                raise SQLParseError("MOVE TO needs a PARTITION clause: only partitions can be cold")
            return MovePartition(table_uuid=partition, repository=node.names[0] if node.names else None)
        case "reroute":
            return _reroute(context, node, table, partition)
        case "open" | "close" if partition:
            definition = context.catalog.state.tables[partition].definition
            return ChangeTable(definition=msgspec.structs.replace(definition, is_closed=node.action == "close"))
        case _:
            return alter_columns.change_table(context, node, table)


def _change_settings(
    context: Context, node: statement_tree.AlterTableNode, table: TableDefinition, partition: str
) -> AlterTableSettings | ResizePlan:
    """Return the command for SET or RESET, or a resize plan if it sets the number of existing shards.

    Setting ``number_of_shards`` on a whole partitioned table gives a plain command. ``partition`` is the partition's
    uuid, or empty if none was given.
    """
    timeout_ms = None
    for name, written in node.options:
        if name != "timeout":
            raise SQLParseError(f"Setting '{name}' is not supported")
        timeout_ms = max(0, time_ms(name, evaluate_constant(context, written)))
    for name in node.names:
        check_table_setting_name(name)
    if "number_of_shards" in node.names:
        raise UnsupportedFeature("Resetting number_of_shards is not supported")
    settings = table_settings(context, node.settings) | dict.fromkeys(node.names)
    for name in settings:
        check_changeable(name, table)
        if (partition or node.is_only) and name.startswith("retention."):
            raise SQLParseError(f'"{name}" applies to a whole table; use "blocks.read_only" to keep a single partition')
        if (partition or node.is_only) and name in (KEEP_CONFLICTS, SORT_KEY):
            raise SQLParseError(f'"{name}" applies to a whole table')
    if KEEP_CONFLICTS in node.names and may_hold_conflicts(table):
        settings[KEEP_CONFLICTS] = False
    command = AlterTableSettings(name=table.name, settings=settings, partition=partition, is_for_new=node.is_only)
    if "number_of_shards" not in settings:
        return command
    shards = table_definitions.validate_shard_count(settings["number_of_shards"])
    if table.partitioned_by and not partition:
        return command
    altered = context.catalog.state.tables[partition].definition if partition else table
    return ResizePlan(
        table_uuid=partition or table.uuid,
        shards=shards,
        settings=command if len(settings) > 1 or altered.has_auto_shards else None,
        timeout_ms=timeout_ms,
    )


def _reroute(
    context: Context, node: statement_tree.AlterTableNode, table: TableDefinition, partition: str
) -> RerouteShard:
    """Analyze ALTER TABLE … REROUTE. ``partition`` is the partition's uuid, or empty if none was given."""
    if table.partitioned_by and not partition:
        raise SQLParseError("table is partitioned however no partition clause has been specified")
    (action,) = node.names
    allowed = {"cancel": {"allow_primary"}, "move": set[str](), "allocate_replica": set[str]()}
    options = allowed.get(action, {"accept_data_loss"})
    values = {}
    for name, written in node.settings:
        if name not in ("shard", "node", "target", *options):
            raise SQLParseError(f"Invalid options for ALTER TABLE REROUTE: {name}")
        values[name] = evaluate_constant(context, written)
    if not isinstance(values["shard"], int):
        raise SQLParseError(f"The number of a shard must be an integer, not '{values['shard']}'")
    return RerouteShard(
        table_uuid=partition or table.uuid,
        shard=values["shard"],
        action=action,
        node=str(values["node"]),
        target=str(values.get("target", "")),
        accepts_data_loss=boolean_value(values.get("accept_data_loss", False)),
        allows_primary=boolean_value(values.get("allow_primary", False)),
    )


def _reroute_commit_table(
    context: Context, node: statement_tree.AlterTableNode, table: TableDefinition
) -> RerouteShard:
    command = _reroute(context, node, table, "")
    if command.accepts_data_loss and command.action != "allocate_empty_primary":
        raise UnsupportedFeature(
            f"An older copy of {table.name} could repeat old commits, and bring deleted rows back. Use ALLOCATE EMPTY "
            "PRIMARY instead"
        )
    return command


def _table_block_operation(action: str, settings: Sequence[str]) -> str:
    """Return the operation name under which this ALTER TABLE action is checked against table blocks."""
    if action not in ("set", "reset"):
        return "ALTER SPACE" if action in ("reroute", "move") else "ALTER"
    if all(name.startswith("blocks.") for name in settings):
        return "ALTER BLOCKS"
    freeing = ("number_of_replicas", "routing.", "retention.", "refresh.every")
    return "ALTER SPACE" if all(name.startswith(freeing) for name in settings) else "ALTER"


def _rename_relation(context: Context, node: statement_tree.AlterTableNode) -> Command:
    """Analyze the renaming of a table or view within its schema."""
    found = context.catalog.relation(node.name, permission="DDL")
    if isinstance(found, SystemTable):
        raise OperationOnInaccessibleRelation(
            f'The relation "{found.name}" doesn\'t support or allow ALTER RENAME operations'
        )
    if len(node.names) > 1:
        raise SQLParseError("Target table name must not include a schema")
    target = RelationName(found.name.schema, node.names[0])
    check_relation_name(target)
    if isinstance(found, TableDefinition):
        check_blocks(found, "ALTER RENAME")
        check_replication(found, "ALTER RENAME")
    if context.catalog.find((target.schema, target.name)) is not None:
        raise SQLParseError(
            f"Cannot rename table {found.name} to {target}, table {target} already exists",
            fault=Fault.DUPLICATE_RELATION,
        )
    if isinstance(found, ViewDefinition):
        refuse_view_cycle(context, msgspec.structs.replace(found, name=target), replaces=found.name)
    return RenameTable(name=found.name, new_name=node.names[0], keeps_key_name=context.has_postgres_profile)


def swap_tables(context: Context, node: statement_tree.SwapTablesNode) -> SwapTables:
    """Return the command for ALTER CLUSTER SWAP TABLE."""
    drops_source, active = False, ""
    for name, value in node.options:
        match name:
            case "drop_source":
                drops_source = boolean_value(evaluate_constant(context, value))
            case "wait_for_active_shards":
                active = parse_active_shards(evaluate_constant(context, value))
            case _:
                raise SQLParseError(f"Invalid options for ALTER CLUSTER SWAP TABLE: {name}")
    source = context.catalog.table(node.source, "ALTER")
    target = context.catalog.table(node.target, "ALTER")
    for table in (source, target):
        check_replication(table, "ALTER RENAME")
    return SwapTables(source=source.name, target=target.name, drops_source=drops_source, active_shards=active)


def _plan_add_columns(
    context: Context, node: statement_tree.AlterTableNode, table: TableDefinition
) -> AddColumns | AddColumnsPlan | RewritePlan | ScriptPlan:
    """Analyze ALTER TABLE … ADD COLUMN, for top-level columns and sub-columns."""
    command = _add_columns(context, node, table)
    target = with_subcolumn_rules(context, rewrites.with_added_columns(table, command), node.columns)
    target = analyze_generated_columns(context, target, node.columns)
    key = tuple(path for path, written in walk_declarations(node.columns) if written.is_primary_key)
    uniques = list_column_uniques(node.columns)
    has_values = any(column.default or column.generated or column.identity for column in node.columns)
    if (has_values or key or uniques) and any(is_enforced(context, new) for new in list_column_keys(node.columns)):
        return plan_columns_then_keys(context, node, target)
    if uniques and (key or context.accepts_unenforced_unique):
        return add_unique_columns(context, node, target)
    target = with_foreign_keys(context, target, node.columns)
    checks = _new_column_checks(context, node, target)
    target = msgspec.structs.replace(target, checks=(*table.checks, *checks))
    has_key_rules = bool(constrained_subcolumns(node.columns)) or any(check.array_path for check in checks)
    if has_key_rules:
        context.require("Adding a key with a default, a constraint or a generation expression")
    if key:
        return primary_keys.add_key_columns(context, table, target, key)
    if uniques:
        return with_new_constraints(context, plan_new_keys(context, table, target), uniques)
    if has_key_rules:
        return plan_new_keys(context, table, target)
    # The master assigns the oids.
    columns = tuple(msgspec.structs.replace(column, oid=0) for column in target.columns[len(table.columns) :])
    return plan_new_columns(context, table, msgspec.structs.replace(command, columns=columns, checks=checks))


def _add_columns(context: Context, node: statement_tree.AlterTableNode, table: TableDefinition) -> AddColumns:
    """Return the command for the new columns, sub-columns and indexes, without what depends on other columns."""
    columns: list[ColumnDefinition] = []
    changed: dict[str, ColumnDefinition] = {}
    indexes: list[IndexDefinition] = []
    for written in node.columns:
        if written.path:
            name = written.name
            known = changed.get(name) or table.column(name)
            if known is None:
                # As in CrateDB, adding the first sub-column creates the object column.
                check_column_name(name)
                known = ColumnDefinition(oid=0, name=name, type=object_of(()))
            changed[name] = _add_subcolumn(context, known, written)
            indexes += subcolumn_indexes(context, written, subcolumn_path(name, *written.path))
            continue
        if table.column(written.name) is not None:
            raise SQLParseError(
                f"The table {table.name} already has a column named {written.name}", fault=Fault.DUPLICATE_COLUMN
            )
        columns.append(table_definitions.column_definition(context, written, 0))
        indexes += nested_indexes(context, written.type, written.name)
    columns.extend(column for name, column in changed.items() if table.column(name) is None)
    parts = tuple(column for name, column in changed.items() if table.column(name) is not None)
    return AddColumns(
        table_uuid=table.uuid,
        columns=tuple(columns),
        object_fields=parts,
        indexes=tuple(indexes),
        analyzers=custom_analyzers(context, columns, indexes),
    )


def _new_column_checks(
    context: Context, node: statement_tree.AlterTableNode, table: TableDefinition
) -> tuple[CheckConstraint, ...]:
    """Return the CHECK constraints that are declared on the added columns, which ``table`` already has."""
    written = [(path, *check) for path, column in walk_declarations(node.columns) for check in column.checks]
    found = table_definitions.analyze_check_constraints(context, table, written)
    known = {check.name for check in table.checks}
    for check in found:
        if check.name in known:
            raise SQLParseError(
                f"a check constraint of the same name is already declared [{check.name}]",
                fault=Fault.DUPLICATE_CONSTRAINT,
            )
    return found


def _add_subcolumn(context: Context, column: ColumnDefinition, written: statement_tree.ColumnDef) -> ColumnDefinition:
    """Return the object column with one more sub-column, at a path such as ``o['a']['b']``."""
    new_type = UNDEFINED if written.generated and not written.type else resolve_column_type(context, written)
    return msgspec.structs.replace(
        column, type=_add_field(column.type, written.path, Field(written.path[-1], new_type))
    )


def _add_field(kind: DataType, path: tuple[str, ...], part: Field) -> DataType:
    """Return the object (or array of objects) type with a field added at ``path``, creating objects on the way."""
    if kind.kind == TypeKind.ARRAY:
        assert kind.element is not None
        return array_of(_add_field(kind.element, path, part))
    if kind.kind != TypeKind.OBJECT:
        raise SQLParseError(f"Cannot add a part to a column of type {kind.name}")
    if len(path) == 1:
        if kind.field(path[0]) is not None:
            raise SQLParseError(f"The object already has a part named {path[0]}")
        return object_of((*kind.fields, part), kind.policy)
    known = kind.field(path[0])
    inner = _add_field(known if known is not None else object_of(()), path[1:], part)
    if known is None:
        return object_of((*kind.fields, Field(path[0], inner)), kind.policy)
    fields = tuple(Field(f.name, inner) if f.name == path[0] else f for f in kind.fields)
    return object_of(fields, kind.policy)
