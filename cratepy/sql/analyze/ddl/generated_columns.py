"""Analyzes the expressions of generated columns, for both CREATE TABLE and ALTER TABLE ADD COLUMN."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from cratepy.errors import ColumnValidation
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.walk import subexpressions
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.analyze.expression.storable import check_storable
from cratepy.sql.analyze.expression.stored_expressions import as_written, table_scope, to_stored_sql
from cratepy.sql.analyze.expression.timestamp_precision import follows_postgres
from cratepy.sql.parse import statement_tree
from cratepy.types.data_types import TypeKind, innermost


def analyze_generated_columns(
    context: Context, definition: TableDefinition, new: Sequence[statement_tree.ColumnDef]
) -> TableDefinition:
    """Return the definition with the types and stored SQL of the generated columns among ``new`` filled in.

    The definition must already contain the new columns. Raise ColumnValidation or SQLParseError for an invalid
    expression.
    """
    columns = list(definition.columns)
    indexes = {column.name: index for index, column in enumerate(columns)}
    generated = {column.name for column in columns if column.generated_sql is not None}
    generated |= {written.name for written in new if written.generated is not None}
    scope, _ = table_scope(context, definition)
    names = {column.oid: column.name for column in columns}
    for written in new:
        if written.generated is None:
            continue
        tree_node, text = written.generated
        a = ExpressionAnalyzer(context, scope, clause="a generated column")
        are_exact = context.all_nodes_have(Capability.LOW_PRECISIONS)
        with context.in_utc(), as_written(context, text), context.with_exact_times(are_exact=are_exact):
            expression = a.analyze(tree_node)
            # The cast to the column's type may round too.
            is_time = innermost(columns[indexes[written.name]].type).is_timestamp
            has_exact_times = context.uses_exact_times or (is_time and follows_postgres(context))
        for part in subexpressions(expression):
            if isinstance(part, Column) and names.get(part.id) in generated:
                raise ColumnValidation(
                    f"Validation failed for {written.name}: Generated column cannot be based on generated column "
                    f"`{part.name}`"
                )
        index = indexes[written.name]
        kind = columns[index].type
        if kind.kind == TypeKind.UNDEFINED:
            kind = expression.type
            check_storable(kind)
        else:
            with as_written(context, text):
                cast_to(context, expression, kind)
        if kind.is_timestamp and expression.type.is_integer:
            # A bucket that is declared a time has a width in seconds, as in the dumps of earlier versions.
            context.integer_buckets.clear()
        sql = to_stored_sql(context, text, is_generated=True)
        columns[index] = msgspec.structs.replace(
            columns[index],
            type=kind,
            generated_sql=sql,
            generated_shown=format_syntax_node(tree_node),
            has_exact_times=has_exact_times,
        )
    return msgspec.structs.replace(definition, columns=tuple(columns))
