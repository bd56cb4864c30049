"""Analyzes the forms of ALTER TABLE that change existing columns or constraints, or that open or close a table.

The result is a ChangeTable command with the complete new definition. Rows and segments identify columns by oid. A
dropped column therefore disappears immediately and its values go with the next merge, a renamed column keeps its
values, and a column that is added under an old name starts empty. Expressions in the schema are stored as SQL text with
column names, so a rename rewrites them.

Keys of objects are stored by name, so dropping or renaming one rewrites the rows (``object_keys``). Error messages
follow CrateDB's ``AlterTableDropColumnAnalyzer`` and ``AlterTableRenameColumnAnalyzer``.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from cratepy.errors import Fault, ResourceUnknown, SQLParseError, UnsupportedFeature, VersionConflict
from cratepy.model.catalog.foreign_keys import list_foreign_keys
from cratepy.model.catalog.full_text import IndexDefinition, subcolumn_path
from cratepy.model.catalog.key_rules import list_generated
from cratepy.model.catalog.names import check_key_name, quoted_name
from cratepy.model.catalog.schema import (
    SYSTEM_COLUMNS,
    ColumnDefinition,
    SubcolumnDefault,
    TableDefinition,
    column_paths,
    primary_key_name,
)
from cratepy.model.catalog.sequences import shown_default
from cratepy.model.catalog.sort_keys import change_sort_key
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.cluster.commands import ChangeTable, Command
from cratepy.model.plan.plans import CommandPlan, ConstraintPlan, RewritePlan
from cratepy.model.settings.session_settings import TRANSACTIONS
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.column_definitions import analyze_default_sql, column_at, with_column
from cratepy.sql.analyze.ddl.index_definitions import with_index
from cratepy.sql.analyze.ddl.index_keys import adapt_indexes, drop_from_indexes, rename_in_indexes
from cratepy.sql.analyze.ddl.object_keys import drop_keys, rename_key
from cratepy.sql.analyze.ddl.primary_keys import has_key_column, plan_dropped_key, without_key
from cratepy.sql.analyze.ddl.sequences import with_identity
from cratepy.sql.analyze.ddl.table_definitions import analyze_check_constraints, check_new_column_name
from cratepy.sql.analyze.ddl.unique_constraints import check_index_name
from cratepy.sql.analyze.ddl.validations import check_not_being_validated
from cratepy.sql.analyze.expression.partition_clause import is_partitioned_by
from cratepy.sql.analyze.expression.stored_expressions import (
    format_stored_sql,
    referenced_column_names,
    rename_column_in_sql,
)
from cratepy.sql.analyze.series_changes import warn_of_changed_labels
from cratepy.sql.analyze.similar_names import unknown_column
from cratepy.sql.parse import statement_tree
from cratepy.types.data_types import DataType

replace = msgspec.structs.replace


def change_table(
    context: Context, node: statement_tree.AlterTableNode, table: TableDefinition
) -> Command | RewritePlan:
    """Return the ChangeTable command for an ALTER TABLE that replaces the table's whole definition, or
    the plan of a rewrite if it drops or renames keys of objects.

    That covers dropping or renaming a column, dropping a constraint or NOT NULL, changing a default, OPEN and
    CLOSE.
    """
    match node.action:
        case "drop" if context.session.settings.get(TRANSACTIONS) == "on" and has_key_column(table, node):
            return plan_dropped_key(context, table, _drop_columns(node, without_key(table)))
        case "drop":
            changed = _drop_columns(node, table)
            if keys := [path for path in node.paths if len(path) > 1 and _path_exists(table, path)]:
                context.notices += warn_of_changed_labels(table, [path[0] for path in keys])
                return drop_keys(context, table, changed, keys)
        case "rename_column":
            old, new = node.paths
            _check_rename(table, old, new)
            if len(old) > 1:
                context.notices += warn_of_changed_labels(table, old[:1])
                return rename_key(context, table, old, new[-1])
            changed = adapt_indexes(context, table, _rename_column(table, old[0], new[0]))
        case "drop_constraint":
            # Earlier releases recorded no unenforced constraint, so a session that accepts them may drop any name.
            is_lenient = context.accepts_unenforced and not context.has_postgres_profile
            changed = _without_constraint(replace(node, if_exists=node.if_exists or is_lenient), table)
        case "rename_constraint":
            changed = _rename_constraint(context, table, *node.names)
        case "drop_not_null":
            column = column_at(table, node.paths[0])
            if column.name in table.primary_key:
                raise SQLParseError(f'column "{column.name}" is in a primary key', fault=Fault.INVALID_DEFINITION)
            changed = with_column(table, replace(column, is_nullable=True))
        case "add_identity":
            changed = with_column(table, with_identity(context, table, column_at(table, node.paths[0]), *node.columns))
        case "drop_identity":
            column = column_at(table, node.paths[0])
            is_identity = column.identity is not None and column.identity.kind != "serial"
            if not is_identity and not node.if_exists:
                raise SQLParseError(f'Column "{column.name}" is not an identity column', fault=Fault.NO_IDENTITY)
            changed = with_column(table, replace(column, identity=None)) if is_identity else table
        case "set_default" | "drop_default":
            changed = _with_default(context, node, table)
        case action:
            assert action in ("open", "close")
            changed = replace(table, is_closed=action == "close")
    return ChangeTable(definition=changed)


# --- DROP COLUMN -----------------------------------------------------------------------------------------------------


def _drop_columns(node: statement_tree.AlterTableNode, table: TableDefinition) -> TableDefinition:
    """Return the definition without the dropped top-level columns and their checks and sub-column metadata."""
    names: list[str] = []
    for path in node.paths:
        shown = subcolumn_path(path[0], *path[1:])
        if path[0] in SYSTEM_COLUMNS:
            raise SQLParseError("Dropping a system column is not allowed")
        if not _path_exists(table, path):
            if path in node.optional_paths:
                continue
            raise unknown_column(path[0], (column.name for column in table.columns), shown=shown)
        if len(path) > 1:
            continue
        if path[0] in names:
            raise SQLParseError(f'Column "{path[0]}" specified more than once', fault=Fault.DUPLICATE_COLUMN)
        names.append(path[0])
    for name in names:
        _check_droppable(table, name, names)
    gone = set(names)
    if len(gone) == len(table.columns):
        raise UnsupportedFeature("Dropping all columns of a table is not allowed")
    table = table.change_foreign_keys(lambda key: key if gone.isdisjoint(key.columns) else None)
    return replace(
        table,
        columns=tuple(column for column in table.columns if column.name not in gone),
        checks=tuple(check for check in table.checks if not referenced_column_names(check.sql) & gone),
        indexes=tuple(index for index in table.indexes if not _is_subcolumn_index(index, gone)),
        sorted_indexes=drop_from_indexes(table, [path for path in node.paths if _path_exists(table, path)]),
        required_parts=tuple(path for path in table.required_parts if split_path(path)[0] not in gone),
        part_defaults=tuple(part for part in table.part_defaults if split_path(part.path)[0] not in gone),
        sort_key=change_sort_key(table, lambda paths: (path for path in paths if split_path(path)[0] not in gone)),
        ordinals=tuple(path for path in table.ordinals if split_path(path)[0] not in gone),
    )


def _check_droppable(table: TableDefinition, name: str, dropped: list[str]) -> None:
    """Raise UnsupportedFeature if a key, index, generated column or constraint that remains depends on the column."""
    if any(split_path(key)[0] == name for key in table.primary_key):
        raise UnsupportedFeature(f"Dropping column: {name} which is part of the PRIMARY KEY is not allowed")
    if table.clustered_by is not None and split_path(table.clustered_by)[0] == name:
        raise UnsupportedFeature(f"Dropping column: {name} which is used in 'CLUSTERED BY' is not allowed")
    if is_partitioned_by(table, name):
        raise UnsupportedFeature(
            f"Dropping column: {name} which is part of the 'PARTITIONED BY' columns is not allowed"
        )
    for index in table.indexes:
        if any(split_path(path)[0] == name for path in index.columns) and not _is_subcolumn_index(index, {name}):
            raise UnsupportedFeature(f"Dropping column: {name} which is part of INDEX: {index.name} is not allowed")
    for path, sql in list_generated(table).items():
        if split_path(path)[0] not in dropped and name in referenced_column_names(sql):
            shown = format_stored_sql(sql)
            raise UnsupportedFeature(f"Cannot drop column `{name}`. It's used in generated column `{path}`: {shown}")
    for check in table.checks:
        named = referenced_column_names(check.sql)
        # A constraint that refers only to dropped columns is dropped with them.
        if name in named and not named <= set(dropped):
            raise UnsupportedFeature(
                f"Dropping column: {name} which is used in CHECK CONSTRAINT: {check.name} is not allowed"
            )


def _is_subcolumn_index(index: IndexDefinition, columns: set[str]) -> bool:
    """Return True if the index is on a sub-column of one of the columns. Such an index is named by that path."""
    base, path = split_path(index.name)
    return bool(path) and base in columns


def _path_exists(table: TableDefinition, path: tuple[str, ...]) -> bool:
    """Return True if the table has a column or sub-column at this path."""
    column = table.column(path[0])
    kind: DataType | None = None if column is None else column.type
    for key in path[1:]:
        while kind is not None and kind.element is not None:
            kind = kind.element
        kind = None if kind is None else kind.field(key)
    return kind is not None


# --- RENAME COLUMN ---------------------------------------------------------------------------------------------------


def _check_rename(table: TableDefinition, old: tuple[str, ...], new: tuple[str, ...]) -> None:
    """Raise an error unless the column or key at the path ``old`` may get the path ``new``."""
    shown_old, shown_new = subcolumn_path(old[0], *old[1:]), subcolumn_path(new[0], *new[1:])
    if old[0] in SYSTEM_COLUMNS:
        raise SQLParseError("Renaming a system column is not allowed")
    if not _path_exists(table, old):
        raise unknown_column(old[0], (column.name for column in table.columns), shown=shown_old)
    if len(old) != len(new) or old[:-1] != new[:-1]:
        raise SQLParseError(
            f"Cannot rename a column to a name that has different column level: {shown_old}, {shown_new}"
        )
    if _path_exists(table, new):
        raise SQLParseError("Cannot rename column to a name that is in use", fault=Fault.DUPLICATE_COLUMN)
    if len(old) > 1:
        check_key_name(new[-1])
        return
    check_new_column_name(new[0])
    if any(index.name == new[0] for index in table.indexes):
        raise SQLParseError("Cannot rename column to a name that is in use", fault=Fault.DUPLICATE_COLUMN)


def _rename_column(table: TableDefinition, old: str, new: str) -> TableDefinition:
    """Return the definition with a column renamed everywhere: in keys, indexes and stored expressions too."""

    def moved(path: str) -> str:
        base, keys = split_path(path)
        return subcolumn_path(new, *keys) if base == old else path

    def text(sql: str | None) -> str | None:
        return sql if sql is None or old not in referenced_column_names(sql) else rename_column_in_sql(sql, old, new)

    def column(known: ColumnDefinition) -> ColumnDefinition:
        sql = text(known.generated_sql)
        shown = known.generated_shown if sql is None or sql == known.generated_sql else format_stored_sql(sql)
        name = new if known.name == old else known.name
        return replace(known, name=name, generated_sql=sql, generated_shown=shown)

    def subcolumn(known: SubcolumnDefault) -> SubcolumnDefault:
        sql = rename_column_in_sql(known.sql, old, new)
        return SubcolumnDefault(moved(known.path), sql, format_stored_sql(sql) if known.is_generated else None)

    table = table.change_foreign_keys(lambda key: replace(key, columns=tuple(map(moved, key.columns))))
    columns = tuple(map(column, table.columns))
    ordinals = tuple(map(moved, table.ordinals))
    return replace(
        table,
        columns=columns,
        primary_key=tuple(map(moved, table.primary_key)),
        clustered_by=None if table.clustered_by is None else moved(table.clustered_by),
        sort_key=change_sort_key(table, lambda paths: map(moved, paths)),
        partitioned_by=tuple(map(moved, table.partitioned_by)),
        checks=tuple(replace(check, sql=text(check.sql), array_path=moved(check.array_path)) for check in table.checks),
        required_parts=tuple(map(moved, table.required_parts)),
        part_defaults=tuple(map(subcolumn, table.part_defaults)),
        indexes=tuple(_rename_index_paths(index, moved) for index in table.indexes),
        sorted_indexes=rename_in_indexes(table, (old,), new),
        ordinals=() if list(ordinals) == column_paths(columns) else ordinals,
    )


def _rename_index_paths(index: IndexDefinition, moved: Callable[[str], str]) -> IndexDefinition:
    """Return the index with the renaming function ``moved`` applied to its name and column paths."""
    return replace(index, name=moved(index.name), columns=tuple(map(moved, index.columns)))


# --- constraints and defaults ----------------------------------------------------------------------------------------


def _without_constraint(node: statement_tree.AlterTableNode, table: TableDefinition) -> TableDefinition:
    """Return the definition without the named constraint.

    Raise SQLParseError if there is no such constraint, unless IF EXISTS is given.
    """
    (name,) = node.names
    if (index := _find_unique_constraint(table, name)) is not None:
        return replace(table, sorted_indexes=tuple(other for other in table.sorted_indexes if other != index))
    if _has_foreign_key(table, name):
        return table.change_foreign_keys(lambda key: None if key.name == name else key)
    left = tuple(check for check in table.checks if check.name != name)
    if len(left) == len(table.checks) and not node.if_exists:
        names = ", ".join(check.name for check in table.checks)
        raise SQLParseError(
            f"Cannot find a CHECK CONSTRAINT named [{name}], available constraints are: [{names}]",
            fault=Fault.UNKNOWN_CONSTRAINT,
        )
    return replace(table, checks=left)


def _rename_constraint(context: Context, table: TableDefinition, old: str, new: str) -> TableDefinition:
    """Return the definition after RENAME CONSTRAINT. The index of a constraint has the same name."""
    check_index_name(context, table, new)
    if (index := _find_unique_constraint(table, old)) is not None:
        return with_index(table, replace(index, name=new))
    if _has_foreign_key(table, old):
        check_not_being_validated(table, old)
        return table.change_foreign_keys(lambda key: replace(key, name=new) if key.name == old else key)
    if table.primary_key and old == primary_key_name(table):
        return replace(table, primary_key_name=new)
    if any(verification.constraint == old for verification in table.unverified):
        raise VersionConflict(f'The constraint "{old}" is still being added by another statement')
    if all(check.name != old for check in table.checks):
        raise ResourceUnknown(f'constraint "{old}" for table "{table.name.name}" does not exist')
    return replace(
        table, checks=tuple(replace(check, name=new) if check.name == old else check for check in table.checks)
    )


def _has_foreign_key(table: TableDefinition, name: str) -> bool:
    return any(key.name == name for key in list_foreign_keys(table))


def _find_unique_constraint(table: TableDefinition, name: str) -> SortedIndexDefinition | None:
    return next((index for index in table.sorted_indexes if index.is_constraint and index.name == name), None)


def _with_default(context: Context, node: statement_tree.AlterTableNode, table: TableDefinition) -> TableDefinition:
    """Return the definition after SET DEFAULT or DROP DEFAULT. Another default takes a serial column's sequence."""
    (path,) = node.paths
    shown = subcolumn_path(path[0], *path[1:])
    if not _path_exists(table, path):
        raise unknown_column(path[0], (column.name for column in table.columns), shown=shown)
    if len(path) > 1:
        raise UnsupportedFeature(f"Changing the DEFAULT of a part of an object column is not supported: {shown}")
    column = table.column(path[0])
    assert column is not None
    if column.generated_sql is not None or (column.identity is not None and column.identity.kind != "serial"):
        raise UnsupportedFeature(f"Generated column `{shown}` cannot have a DEFAULT")
    sql = None if node.default is None else analyze_default_sql(context, shown, node.default, column.type)
    if column.identity is not None and sql == shown_default(table, column):
        return table
    return with_column(table, replace(column, default_sql=sql, identity=None))


def add_constraint(
    context: Context, node: statement_tree.AlterTableNode, table: TableDefinition
) -> ConstraintPlan | CommandPlan:
    """Return the plan for ADD CHECK or SET NOT NULL, with the condition to verify and the SQL that
    undoes the change.
    """
    if node.check is None:
        column = column_at(table, node.paths[0])
        changed, name = with_column(table, replace(column, is_nullable=False)), quoted_name(column.name)
        condition, undo = f"{name} IS NOT NULL", f"ALTER COLUMN {name} DROP NOT NULL" if column.is_nullable else ""
        constraint: str | int = column.oid
    else:
        (check,) = analyze_check_constraints(context, table, [(None, *node.check)])
        if check.array_path:
            raise UnsupportedFeature(
                f"A CHECK on each element of {check.array_path} can be declared only with its table or key. "
                "Test the whole array instead, for example with ALL"
            )
        if any(known.name == check.name for known in table.checks):
            raise SQLParseError(
                f"a check constraint of the same name is already declared [{check.name}]",
                fault=Fault.DUPLICATE_CONSTRAINT,
            )
        if _has_foreign_key(table, check.name):
            raise SQLParseError(
                f"a foreign key of the same name is already declared [{check.name}]", fault=Fault.DUPLICATE_CONSTRAINT
            )
        if not node.is_valid and context.target.has_not_valid_checks:
            changed = replace(table, checks=(*table.checks, replace(check, is_validated=False)))
            return CommandPlan(command=ChangeTable(definition=changed), awaits_writes_to=table.uuid)
        changed = replace(table, checks=(*table.checks, check))
        condition, undo = check.sql, f"DROP CONSTRAINT {quoted_name(check.name)}"
        constraint = check.name
    command = ChangeTable(definition=changed)
    return ConstraintPlan(command=command, table=table.name, condition=condition, undo=undo, constraint=constraint)
