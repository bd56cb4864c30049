"""Analyzes the foreign keys of CREATE TABLE and ALTER TABLE.

With transactions on, a key is *enforced*, and a wrong one fails with PostgreSQL's SQLSTATE. Any other is only
*recorded*, so that migration tools find what they have declared. It checks nothing, so a wrong one never fails its
statement, and is left out with a warning.

The *child* table declares a key, and the *parent* or *target* is the table that it refers to. ``written`` is a key as
the statement has it. A column with a ``path`` is a field of an object. ``context.require`` raises an error if a node of
an older release cannot handle a feature.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from cratepy.errors import (
    CrateError,
    DuplicateObject,
    InvalidColumnReference,
    InvalidForeignKey,
    InvalidTableDefinition,
    OperationOnInaccessibleRelation,
    RelationUnknown,
    ResourceUnknown,
    SQLParseError,
    UnsupportedFeature,
)
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.foreign_keys import format_foreign_key, list_foreign_keys, stop_enforcing
from cratepy.model.catalog.key_targets import check_key_columns, format_child_index, has_child_index
from cratepy.model.catalog.names import AUDIT_LOG, BLOB_SCHEMA, quoted_name
from cratepy.model.catalog.schema import NO_ACTION, ForeignKey, TableDefinition
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.cluster.index_names import choose_name, list_constraint_names
from cratepy.model.plan.plans import ScriptPlan
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.column_definitions import column_at, with_column
from cratepy.sql.parse.statement_tree import AlterTableNode, ColumnDef, ForeignKeyNode

#: The foreign keys of one table. They are in the cluster state.
TABLE_FOREIGN_KEYS_MAX: Final = 256


def with_foreign_keys(
    context: Context, table: TableDefinition, columns: Sequence[ColumnDef], others: Sequence[ForeignKeyNode] = ()
) -> TableDefinition:
    """Return the table with the keys that its new top-level columns declare, and with some others.

    Enforced keys count as validated, so the caller has to check the rows that the table may have.
    """
    for column in columns:
        if column.path and any(is_enforced(context, key) for key in column.foreign_keys):
            raise UnsupportedFeature("A foreign key on a key of an object is not supported")
    for written in (*list_column_keys(columns), *others):
        if is_enforced(context, written):
            table = append_key(table, define_enforced_key(context, table, written))
            continue
        try:
            context.require("A foreign key")
            table = _add_key(table, _define_recorded_key(context, table, written), may_replace=not columns)
        except CrateError as error:
            # The audit log has to show a refusal although the statement goes on.
            context.catalog.note_tolerated(error)
            context.notices.append(WarningText(f"The foreign key is not recorded: {error.message}"))
    return table


def list_column_keys(columns: Sequence[ColumnDef]) -> list[ForeignKeyNode]:
    """Return the keys that top-level columns declare, each with its column."""
    return [replace(key, columns=(c.name,)) for c in columns if not c.path for key in c.foreign_keys]


def plan_columns_then_keys(context: Context, node: AlterTableNode, target: TableDefinition) -> ScriptPlan:
    """Plan an ADD COLUMN as statements that add the columns, which ``target`` has, and then validate their keys."""
    head = f"ALTER TABLE {quoted_name(target.name.schema, target.name.name)}"
    texts = [node.without_foreign_keys]
    for written in list_column_keys(node.columns):
        target_name = quoted_name(*written.target)
        if is_enforced(context, written):
            key = define_enforced_key(context, target, written)
            target = append_key(target, key)
            texts.append(f"ADD CONSTRAINT {quoted_name(key.name)} {format_foreign_key(key, target_name)} ENFORCED")
        else:
            known = list_foreign_keys(target)
            target = with_foreign_keys(context, target, (), (written,))
            texts += (
                f"ADD CONSTRAINT {quoted_name(key.name)} {format_foreign_key(key, target_name)} NOT ENFORCED"
                for key in list_foreign_keys(target)
                if key not in known
            )
    drops = ", ".join(f"DROP COLUMN {quoted_name(column.name)}" for column in node.columns if not column.path)
    return ScriptPlan(texts=tuple(f"{head} {text}" for text in texts), are_independent=False, undo=f"{head} {drops}")


def is_enforced(context: Context, written: ForeignKeyNode) -> bool:
    return context.enforces_foreign_keys if written.is_enforced is None else written.is_enforced


def define_enforced_key(context: Context, table: TableDefinition, written: ForeignKeyNode) -> ForeignKey:
    """Return a new enforced key of a table, with its name. Raise PostgreSQL's error if it is wrong."""
    if written.match_type not in ("simple", "full"):
        raise UnsupportedFeature(f"MATCH {written.match_type.upper()} is not supported. Use MATCH SIMPLE or MATCH FULL")
    taken = list_constraint_names(table)
    if written.name in taken:
        raise DuplicateObject(f'constraint "{written.name}" for relation "{table.name.name}" already exists')
    parent = find_parent(context, table, written.target)
    columns = tuple(column_at(table, (name,)).name for name in written.columns)
    referenced = tuple(column_at(parent, (name,)).name for name in written.target_columns) or parent.primary_key
    if not referenced:
        raise ResourceUnknown(f'there is no primary key for referenced table "{parent.name.name}"')
    if len(referenced) != len(columns):
        raise InvalidForeignKey("number of referencing and referenced columns for foreign key disagree")
    key = _make_key(context, table, written, parent, referenced)
    name = written.name or choose_name(table.name.name, "_".join(columns), "fkey", taken)
    key = replace(key, name=name, is_enforced=True, is_validated=True)
    check_enforceable_key(context, table, key, parent)
    return key


def find_parent(
    context: Context, table: TableDefinition, parts: tuple[str, ...], *, is_named: bool = True
) -> TableDefinition:
    """Return the table that an enforced key refers to. That may be ``table``, which the catalog may not have yet.

    A key keeps rows of its parent from being deleted, so it takes the privilege DDL there. Unless the statement
    has named the parent, an error does not reveal it.
    """
    for name in context.catalog.candidates(parts):
        if name == table.name:
            return table
        if context.catalog.find((name.schema, name.name)) is not None:
            break
    else:
        if not is_named:
            raise RelationUnknown("The table that the foreign key refers to is unknown")
    found = context.catalog.relation(parts, permission="DDL")
    is_internal = found.name == AUDIT_LOG or found.name.schema == BLOB_SCHEMA
    if not isinstance(found, TableDefinition) or found.materialized is not None or is_internal:
        raise OperationOnInaccessibleRelation(f'referenced relation "{found.name.name}" is not a table')
    return found


def check_enforceable_key(context: Context, table: TableDefinition, key: ForeignKey, parent: TableDefinition) -> None:
    """Raise an error if the definitions of its two tables keep a key from being enforced.

    The master also checks their settings and partitions (:mod:`cratepy.cluster.metadata.enforced_keys`).
    """
    context.require("An enforced foreign key")
    if table.materialized is not None:
        raise OperationOnInaccessibleRelation(f'"{table.name.name}" is a materialized view, and has no foreign keys')
    if is_temporary(table.name.schema) != is_temporary(parent.name.schema):
        kind = "temporary" if is_temporary(table.name.schema) else "permanent"
        raise InvalidTableDefinition(f"constraints on {kind} tables may reference only {kind} tables")
    if any(parent.column(name) is None for name in key.target_columns):
        raise UnsupportedFeature("A foreign key that refers to a key of an object is not supported")
    if any(column_at(table, (name,)).generated_sql is not None for name in key.columns):
        # These actions would have to write the generated column.
        if key.on_update not in (NO_ACTION, "RESTRICT") or key.on_delete.startswith("SET"):
            raise SQLParseError("invalid action for foreign key constraint containing generated column")
    check_key_columns(table, key, parent)
    if not has_child_index(table, key):
        context.notices.append(
            f'foreign key "{key.name}" has no index, so each delete from {parent.name.name} scans {table.name.name}. '
            f"Add one: {format_child_index(table, key)}"
        )


def _define_recorded_key(context: Context, table: TableDefinition, written: ForeignKeyNode) -> ForeignKey:
    """Return a key that is only recorded. The caller turns an error into a warning."""
    target = _find_target(context, table, written.target)
    if is_temporary(target.name.schema) and not is_temporary(table.name.schema):
        raise SQLParseError("a permanent table cannot refer to a temporary one")
    referenced = written.target_columns or target.primary_key
    if not referenced:
        raise SQLParseError(f"{target.name} has no primary key")
    if len(referenced) != len(written.columns):
        raise SQLParseError(
            f"it has {len(written.columns)} columns, but the key of {target.name} has {len(referenced)}"
        )
    return _make_key(context, table, written, target, referenced)


def _make_key(
    context: Context,
    table: TableDefinition,
    written: ForeignKeyNode,
    target: TableDefinition,
    referenced: Sequence[str],
) -> ForeignKey:
    """Return a key that is not enforced yet, and has no name unless the statement gives it one."""
    columns = tuple(column_at(table, (name,)).name for name in written.columns)
    reset_columns = dict.fromkeys(column_at(table, (name,)).name for name in written.reset_columns)
    for name in reset_columns:
        context.require("An action of a foreign key with a list of columns")
        if name not in columns:
            raise InvalidColumnReference(
                f'column "{name}" referenced in ON DELETE SET action must be part of foreign key'
            )
    return ForeignKey(
        name=written.name,
        columns=columns,
        target=target.name,
        target_columns=tuple(column_at(target, (name,)).name for name in referenced),
        is_full_match=written.match_type == "full",
        on_update=written.on_update,
        on_delete=written.on_delete,
        deferral=written.deferral,
        reset_positions=tuple(map(columns.index, reset_columns)),
    )


def _find_target(context: Context, table: TableDefinition, parts: tuple[str, ...]) -> TableDefinition:
    """Return the referenced table. That may be ``table`` itself, which the catalog does not have yet."""
    for name in context.catalog.candidates(parts):
        if name == table.name:
            return table
        if isinstance(found := context.catalog.find((name.schema, name.name)), TableDefinition):
            return found
    raise SQLParseError(f"there is no table {'.'.join(parts)}")


def _add_key(table: TableDefinition, key: ForeignKey, *, may_replace: bool) -> TableDefinition:
    """Add a key unless the table has an equal one, so that a migration which has failed halfway can add it again."""
    known = list_foreign_keys(table)
    # A key without a name equals one of any name, and it does not matter whether that one is enforced.
    if any(replace(key, name=key.name or other.name) == stop_enforcing(other) for other in known):
        return table
    taken = list_constraint_names(table)
    replaceable = {other.name for other in known if may_replace and not other.is_enforced}
    if key.name in taken - replaceable:
        raise SQLParseError(f'the table has another constraint named "{key.name}"')
    name = key.name or choose_name(table.name.name, "_".join(key.columns), "fkey", taken)
    table = table.change_foreign_keys(lambda other: None if other.name == name else other)
    return append_key(table, replace(key, name=name))


def append_key(table: TableDefinition, key: ForeignKey) -> TableDefinition:
    """Return the table with one more key, which is stored with the first of its columns."""
    if len(list_foreign_keys(table)) >= TABLE_FOREIGN_KEYS_MAX:
        raise SQLParseError(f"a table has at most {TABLE_FOREIGN_KEYS_MAX} foreign keys")
    first = column_at(table, key.columns[:1])
    return with_column(table, replace(first, foreign_keys=(*first.foreign_keys, key)))
