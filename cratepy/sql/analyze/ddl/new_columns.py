"""Plans what ADD COLUMN means for the rows that a table already has.

As in PostgreSQL, they get the column's default, and must then satisfy its constraints. A default that is the same for
all rows is only recorded in the column (:mod:`cratepy.storage.rows.missing_values`). Any other takes a rewrite.

So ``DEFAULT 0`` changes no stored row, whereas ``DEFAULT random()`` copies them all. Start at ``plan_new_columns``.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import CrateError, Fault, SQLParseError
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.key_rules import list_generated
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.cluster.commands import AddColumns
from cratepy.model.cluster.partitions import check_all_blocks
from cratepy.model.plan.expressions import Expression, Literal, is_null_literal
from cratepy.model.plan.plans import AddColumnsPlan, RewritePlan
from cratepy.model.plan.relations import Item
from cratepy.model.plan.row_conversions import RowConversion
from cratepy.model.plan.walk import column_ids
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.rewrites import plan_rewrite, with_added_columns
from cratepy.sql.analyze.expression.stored_expressions import (
    analyze_checks,
    analyze_key_defaults,
    column_default,
    default_expression,
    has_sequence_default,
)


def plan_new_columns(context: Context, table: TableDefinition, command: AddColumns) -> AddColumnsPlan | AddColumns:
    """Return the plan that adds the command's columns, or the command itself if the rows need no attention."""
    is_plain = all(column.is_nullable and column.default_sql is None for column in command.columns)
    if (is_plain and not command.checks) or command.needs_empty_table:
        return command
    target = with_added_columns(table, command)
    new = target.columns[len(table.columns) :]
    may_rewrite = _may_rewrite(context, table)
    values: list[Item] = []
    needs_rewrite = False
    for column in new:
        value = _analyze_default(context, column)
        is_per_row = value is not None and _is_per_row(command, column, value)
        if value is None or (is_per_row and not may_rewrite):
            context.notices.append(_warn_of_nulls(column))
        else:
            values.append(Item(column.oid, column.name, value))
            needs_rewrite = needs_rewrite or is_per_row
    names, oids = {check.name for check in command.checks}, {item.id for item in values}
    checks = tuple(
        check
        for check in (analyze_checks(context, target) if names else ())
        if check.name in names and column_ids(check.expression) <= oids
    )
    conversion = RowConversion(new_values=tuple(values), checks=checks)
    return AddColumnsPlan(
        command=command,
        table=table.name,
        columns=new,
        conversion=conversion,
        rewrite=_plan_fill(context, table, target, conversion) if may_rewrite else None,
        needs_rewrite=needs_rewrite,
    )


def plan_new_keys(context: Context, table: TableDefinition, target: TableDefinition) -> RewritePlan:
    """Return the plan of an ADD COLUMN that takes a rewrite: for UNIQUE, or for the rules of object keys."""
    new = target.columns[len(table.columns) :]
    values: list[Item] = []
    for column in new:
        if any(earlier.name == column.name for earlier in values):
            raise SQLParseError(f'column "{column.name}" specified more than once', fault=Fault.DUPLICATE_COLUMN)
        if has_sequence_default(column) and column.is_nullable:
            context.notices.append(_warn_of_nulls(column))
        default = column_default(context, target, column) or Literal(None, column.type)
        values.append(Item(column.oid, column.name, default))
    context.start_ids_above(target.next_column_oid)
    known_defaults = {part.path for part in table.part_defaults}
    known_checks = {*table.required_parts, *(check.name for check in table.checks)}
    conversion = RowConversion(
        new_values=tuple(values),
        key_defaults=tuple(item for item in analyze_key_defaults(context, target) if item.name not in known_defaults),
        checks=tuple(item for item in analyze_checks(context, target) if item.name not in known_checks),
        needs_empty_table=list_generated(target) != list_generated(table),
    )
    return _plan_fill(context, table, target, conversion)


def _analyze_default(context: Context, column: ColumnDefinition) -> Expression | None:
    """Return the value of a new column for existing rows, or None if they cannot be given its default."""
    if column.default_sql is None:
        return Literal(None, column.type)
    if has_sequence_default(column):
        return None if column.is_nullable else Literal(None, column.type)
    value = default_expression(context, column.default_sql, column.type)
    return value if is_null_literal(value) or context.target.has_missing_values else None


def _is_per_row(command: AddColumns, column: ColumnDefinition, value: Expression) -> bool:
    """Return True if each row has to store the value: it differs between rows, or has to be in a full-text index."""
    indexed = {split_path(path)[0] for index in command.indexes for path in index.columns}
    return is_volatile(value) or ((column.index == "fulltext" or column.name in indexed) and not is_null_literal(value))


def _may_rewrite(context: Context, table: TableDefinition) -> bool:
    """Return True if all nodes can fill new columns in a rewrite, and all rows of the table can be read."""
    try:
        check_all_blocks(context.catalog.state, table, "READ")
    except CrateError:
        return False
    return context.target.has_missing_values


def _warn_of_nulls(column: ColumnDefinition) -> WarningText:
    """Return the warning that existing rows do not get the column's default."""
    reason = (
        "a sequence numbers only new rows"
        if has_sequence_default(column)
        else "the cluster has nodes of an older version, or the table cannot be read completely"
    )
    return WarningText(f'Existing rows have NULL in column "{column.name}", because {reason}. Set it with UPDATE')


def _plan_fill(
    context: Context, table: TableDefinition, target: TableDefinition, conversion: RowConversion
) -> RewritePlan:
    """Return the plan of a rewrite that adds the columns and stores their values in every row."""
    filled = {item.id for item in conversion.new_values if not is_null_literal(item.expression)}
    columns = tuple(replace(column, missing_value=b"") if column.oid in filled else column for column in target.columns)
    changed = (old.oid for old, new in zip(table.columns, columns, strict=False) if old != new)
    return plan_rewrite(context, table, replace(target, columns=columns), conversion, used=changed)
