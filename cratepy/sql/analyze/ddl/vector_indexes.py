"""Analyzes the clauses that choose the *measure* of a vector column, by which ``knn_match`` ranks its values.

An example is ``INDEX USING hnsw WITH (similarity = 'cosine')``. The default is the Euclidean distance. The index is an
HNSW graph of the vectors, which depends on the measure.

A change of the measure rewrites no table. The name of a graph's file has its measure, so a shard stops using the old
graphs at once, and builds new ones in the background.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import CrateError, SQLParseError, UnsupportedFeature
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import ChangeTable
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.column_definitions import column_at, with_column
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.analyze.expression.stored_expressions import parse_stored_sql
from cratepy.sql.parse import tree
from cratepy.sql.parse.statement_tree import AlterTableNode, ColumnDef, CreateIndexNode
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.vector_measures import SIMILARITY, Measure, format_measure_change, parse_measure, read_measure


def analyze_vector_options(context: Context, written: ColumnDef, kind: DataType) -> tuple[tuple[str, str], ...]:
    """Return the stored options for a new column's ``INDEX USING hnsw WITH (similarity = 'cosine')``.

    Release 0.5.0 ignored any such clause. So a notice says what it does now, and none is refused.
    """
    try:
        options = _analyze_options(context, written, kind)
    except CrateError as error:
        context.notices.append(f'The index options of "{written.name}" have no effect: {error.message}')
        return ()
    if options:
        context.notices.append(
            f"knn_match ranks \"{written.name}\" by the similarity '{read_measure(options)}', not by Euclidean distance"
        )
    return options


def change_vector_index(context: Context, node: AlterTableNode, table: TableDefinition) -> ChangeTable:
    """Analyze ALTER COLUMN … SET INDEX USING hnsw."""
    column = column_at(table, node.paths[0][:1])
    if len(node.paths[0]) > 1:
        raise SQLParseError("An hnsw index needs a column of type float_vector, not a sub-column")
    options = _analyze_options(context, node.columns[0], column.type)
    return ChangeTable(definition=with_column(table, replace(column, index="plain", index_options=options)))


def explain_vector_index(node: CreateIndexNode, table: TableDefinition) -> str:
    """Return why pgvector's ``CREATE INDEX … USING hnsw (embedding vector_cosine_ops)`` does nothing.

    It must not set the measure, because that would change the answers of the queries that already use ``knn_match``.
    """
    name = parse_stored_sql(node.keys[0].text) if len(node.keys) == 1 else None
    column = table.column(name.parts[-1]) if isinstance(name, tree.Name) else None
    if column is None or column.type.kind != TypeKind.FLOAT_VECTOR:
        raise UnsupportedFeature(f'the method "{node.method}" takes one column of type float_vector')
    # The modifiers end with the operator class, which may have a schema, as in "public.vector_cosine_ops".
    measure = parse_measure(node.keys[0].modifiers.rpartition(".")[2].strip() or Measure.EUCLIDEAN)
    reason = "a vector index is part of its column, and only knn_match uses it"
    if measure is read_measure(column.index_options) and column.index != "off":
        return reason
    change = format_measure_change(quoted_name(table.name.schema, table.name.name), quoted_name(column.name), measure)
    return f"{reason}. To search by this measure, run {change}"


def _analyze_options(context: Context, written: ColumnDef, kind: DataType) -> tuple[tuple[str, str], ...]:
    if kind.kind != TypeKind.FLOAT_VECTOR:
        raise SQLParseError("An hnsw index needs a column that is declared as float_vector")
    given, measure = dict(written.index_options), Measure.EUCLIDEAN
    if SIMILARITY in given:
        measure = parse_measure(str(evaluate_constant(context, given.pop(SIMILARITY))))
    context.notices += [f"The option {name} of a vector index has no effect: only {SIMILARITY} has" for name in given]
    if measure is Measure.EUCLIDEAN:
        return ()
    context.require("The similarity {}", measure.value)
    return ((SIMILARITY, measure.value),)
