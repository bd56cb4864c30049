"""Analyzes the clauses that choose the measure of a vector column.

A change of the measure rewrites no table. The name of a graph's file has its measure, so a shard stops using the old
graphs at once, and builds new ones in the background.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.cluster.commands import ChangeTable
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.column_definitions import column_at, with_column
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.analyze.expression.stored_expressions import parse_stored_sql
from cratepy.sql.parse import tree
from cratepy.sql.parse.statement_tree import AlterTableNode, ColumnDef, CreateIndexNode
from cratepy.types.data_types import TypeKind
from cratepy.types.vector_measures import SIMILARITY, Measure, parse_measure


def analyze_vector_options(context: Context, written: ColumnDef) -> tuple[tuple[str, str], ...]:
    """Return the stored options for a clause such as ``INDEX USING hnsw WITH (similarity = 'cosine')``."""
    given, measure = dict(written.index_options), Measure.EUCLIDEAN
    if SIMILARITY in given:
        measure = parse_measure(str(evaluate_constant(context, given.pop(SIMILARITY))))
    context.notices += [f"The option {name} of a vector index has no effect: only {SIMILARITY} has" for name in given]
    return _store_measure(context, measure)


def change_vector_index(context: Context, node: AlterTableNode, table: TableDefinition) -> ChangeTable:
    """Analyze ALTER COLUMN … SET INDEX USING hnsw."""
    column = column_at(table, node.paths[0][:1])
    if len(node.paths[0]) > 1 or column.type.kind != TypeKind.FLOAT_VECTOR:
        raise SQLParseError(f"An hnsw index needs a column of type float_vector, not of '{column.type.name}'")
    return _set_index(table, column, analyze_vector_options(context, node.columns[0]))


def create_vector_index(context: Context, node: CreateIndexNode, table: TableDefinition) -> ChangeTable:
    """Analyze pgvector's ``CREATE INDEX … USING hnsw (embedding vector_cosine_ops)``, which sets the measure."""
    key, *others = node.keys
    name = parse_stored_sql(key.text)
    column = table.column(name.parts[-1]) if isinstance(name, tree.Name) else None
    if column is None or column.type.kind != TypeKind.FLOAT_VECTOR or others or node.condition:
        raise UnsupportedFeature(f'the method "{node.method}" takes one column of type float_vector, and all its rows')
    measure = parse_measure(key.modifiers.rpartition(".")[2].strip() or Measure.EUCLIDEAN)
    options = _store_measure(context, measure)
    context.notices.append(
        f"knn_match now searches \"{column.name}\" with the similarity '{measure}'. The index is part of the column, "
        "and has neither a name nor other options"
    )
    return _set_index(table, column, options)


def _store_measure(context: Context, measure: Measure) -> tuple[tuple[str, str], ...]:
    if measure is Measure.EUCLIDEAN:
        return ()
    context.require("The similarity {}", measure.value)
    return ((SIMILARITY, measure.value),)


def _set_index(table: TableDefinition, column: ColumnDefinition, options: tuple[tuple[str, str], ...]) -> ChangeTable:
    return ChangeTable(definition=with_column(table, replace(column, index="plain", index_options=options)))
