"""Analyzes an UPDATE that assigns to columns of the primary key.

A new key can belong to another shard. A transaction moves the row there (:mod:`cratepy.execution.writes.row_moves`).
Without one, no write spans two shards, so the UPDATE is a rewrite of the table, which takes effect in one state change
or not at all. The rewrite follows concurrent writes by the old key, so the new key of a row, and whether it gets one,
may depend on nothing else.
"""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.errors import ColumnValidation
from cratepy.model.catalog.row_placement import list_placing_paths
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.plan.expressions import Expression, Literal
from cratepy.model.plan.relations import Item
from cratepy.model.plan.row_conversions import RowUpdate
from cratepy.model.plan.walk import column_ids
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.stored_expressions import referenced_paths
from cratepy.sql.analyzed_statements import AnalyzedUpdate
from cratepy.types.data_types import BOOLEAN


def may_move_rows(table: TableDefinition, assignments: Sequence[Item]) -> bool:
    """Return True if an assigned column holds a value that places rows, or one from which that is generated."""
    paths = list_placing_paths(table)
    names = {path if table.column(path) else split_path(path)[0] for path in paths}
    generated = [column.generated_sql for column in table.columns if column.name in names]
    generated += [part.sql for part in table.part_defaults if part.is_generated and part.path in paths]
    names.update(source[0] for sql in filter(None, generated) for source in referenced_paths(sql))
    return any(item.name in names or item.name.partition("[")[0] in names for item in assignments)


def analyze_key_update(
    context: Context, table: TableDefinition, update: AnalyzedUpdate, where: Expression | None, *, has_join: bool
) -> RowUpdate | None:
    """Return the change that a rewrite has to make for an UPDATE, or None if that assigns to no column of the key.

    Raise ColumnValidation, with a hint, if the statement cannot be run in this way.
    """
    assigned = [item for item in update.assignments if item.name in table.primary_key]
    if not assigned:
        return None
    condition = Literal(True, BOOLEAN) if where is None else where
    obstacle = "with FROM" if has_join else _find_obstacle(context, table, update, assigned, condition)
    if obstacle:
        raise ColumnValidation(
            f"Validation failed for {assigned[0].name}: Updating a primary key is not supported {obstacle}. Insert the "
            "row with its new key and delete the old one"
        )
    context.is_cacheable = False  # The plan holds the definition that the rewrite replaces.
    return RowUpdate(
        condition=Item(0, "condition", condition),
        assignments=update.assignments,
        generated=update.generated,
        checks=update.checks,
        defaults=update.defaults,
    )


def _find_obstacle(
    context: Context, table: TableDefinition, update: AnalyzedUpdate, assigned: Sequence[Item], condition: Expression
) -> str:
    """Describe what keeps the UPDATE from being a rewrite, or return an empty string."""
    if not context.target.has_key_updates:
        return "while the cluster has nodes of an older version"
    if update.returning:
        return "with RETURNING"
    key = {column.oid for column in table.columns if column.name in table.primary_key}
    deciding = (condition, *(item.expression for item in assigned))
    if any(is_volatile(expression) or column_ids(expression) - key for expression in deciding):
        return "unless the new key and WHERE use only columns of the key, constants and parameters"
    oids = {column.oid for column in table.columns}
    if context.reads_catalog or any(column_ids(item.expression) - oids for item in update.assignments):
        return "with subqueries, system columns or lookups in the catalog"
    return ""
