"""Analyzes PARTITIONED BY in CREATE TABLE, and ``PARTITION (column = value, …)``, which names one partition.

Error messages follow CrateDB's ``PartitionPropertiesAnalyzer`` and ``AnalyzedTableElements``.
"""

from __future__ import annotations

from collections.abc import Mapping

from cratepy.errors import ConversionError, SQLParseError
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.cluster.partitions import PartitionValues, partition_columns, partitions_of, unknown_partition_error
from cratepy.model.cluster.routing import key_text
from cratepy.model.plan.expressions import Literal
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.option_values import fill_in_parameters
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import CHARACTER_KINDS, DATETIME_KINDS, NUMERIC_KINDS, DataType, TypeKind
from cratepy.types.registry import ORDERED_AS_TEXT

#: The types that a partition column may have: those whose values have exactly one string form.
_PARTITION_KINDS = NUMERIC_KINDS | CHARACTER_KINDS | DATETIME_KINDS | ORDERED_AS_TEXT | {TypeKind.BOOLEAN, TypeKind.IP}


def check_partition_column(definition: TableDefinition, name: str, kind: DataType) -> None:
    """Raise SQLParseError if the table cannot be partitioned by this column or sub-column."""
    if kind.kind not in _PARTITION_KINDS:
        raise SQLParseError(f"Cannot use column {name} of type {kind.name} in PARTITIONED BY clause")
    column = definition.column(name)
    if column is not None and column.index == "fulltext":
        raise SQLParseError(f"Cannot use column {name} with fulltext index in PARTITIONED BY clause")
    if definition.primary_key and name not in definition.primary_key:
        raise SQLParseError(
            f"Cannot use non primary key column '{name}' in PARTITIONED BY clause if primary key is set on table"
        )
    if definition.clustered_by is not None and definition.clustered_by == name:
        raise SQLParseError(f"Cannot use CLUSTERED BY column `{name}` in PARTITIONED BY clause")


def partition_values(
    context: Context, table: TableDefinition, clause: statement_tree.PartitionClause
) -> PartitionValues:
    """Return the values of a PARTITION clause as strings, in the order of the table's partition columns.

    Raise SQLParseError or ConversionError if the clause does not fit the table.
    """
    if not table.partitioned_by:
        raise SQLParseError(f"table '{table.name}' is not partitioned")
    written: Mapping[str, tree.Node] = dict(clause)
    for name in written:
        if name not in table.partitioned_by:
            raise SQLParseError(f'"{name}" is no known partition column')
    if len(clause) != len(table.partitioned_by):
        raise SQLParseError(
            f'The table "{table.name}" is partitioned by {len(table.partitioned_by)} columns but the PARTITION clause '
            f"contains {len(clause)} columns"
        )
    for name in table.partitioned_by:
        if name not in written:
            raise SQLParseError(f'The PARTITION clause repeats a column and lacks "{name}"')
    return tuple(
        _evaluate_partition_value(context, written[column.name], column.type) for column in partition_columns(table)
    )


def _evaluate_partition_value(context: Context, node: tree.Node, kind: DataType) -> str | None:
    """Evaluate a constant of a PARTITION clause to its canonical string, or to None for NULL."""
    a = ExpressionAnalyzer(context, Scope(), clause="PARTITION")
    (value,) = context.fold([fill_in_parameters(context, cast_to(context, a.analyze(node), kind))])
    if not isinstance(value, Literal):
        raise ConversionError("The values of a PARTITION clause must be constants")
    return None if value.value is None else key_text(value.value, kind)


def partition_condition(clause: statement_tree.PartitionClause) -> tree.Node:
    """Build the condition that selects the rows of a partition. The clause must already be validated."""
    conditions = tuple(
        tree.IsNull(column_node(name), False)
        if isinstance(value, tree.NullLiteral)
        else tree.Binary("=", column_node(name), value)
        for name, value in clause
    )
    return conditions[0] if len(conditions) == 1 else tree.Logic("and", conditions)


def column_node(name: str) -> tree.Node:
    """Build the syntax node that refers to a column, or to a sub-column such as ``o['k']``."""
    base, keys = split_path(name)
    column: tree.Node = tree.Name((base,))
    for key in keys:
        column = tree.Subscript(column, tree.StringLiteral(key))
    return column


def partition_uuid(context: Context, table: TableDefinition, clause: statement_tree.PartitionClause) -> str:
    """Return the uuid of the partition that the clause names.

    Raise PartitionUnknown if it does not exist, and the errors of :func:`partition_values`.
    """
    values = partition_values(context, table, clause)
    uuid = partitions_of(context.catalog.state, table.uuid).by_values.get(values)
    if uuid is None:
        raise unknown_partition_error(table.name, values)
    return uuid


def is_partitioned_by(table: TableDefinition, column: str) -> bool:
    """Return True if the table is partitioned by the column or by one of its sub-columns."""
    return any(split_path(name)[0] == column for name in table.partitioned_by)
