"""Analyzes CREATE INDEX and DROP INDEX, which change the definition of a table.

Earlier releases accepted and ignored every such statement, and scripts rely on that. One that cannot be carried out
therefore gives a notice instead of an error.
"""

from __future__ import annotations

import itertools
import re
from typing import Final

import msgspec
from msgspec.structs import replace

from cratepy.errors import CrateError, UnsupportedFeature
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import INDEX_KEYS_MAX, TABLE_INDEXES_MAX, IndexKey, SortedIndexDefinition
from cratepy.model.catalog.subcolumns import subcolumn_at
from cratepy.model.cluster.commands import ChangeTable
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.model.plan.plans import NO_STATEMENT, CommandPlan, NoOperationPlan, Plan
from cratepy.model.plan.walk import has_columns, replace_subexpressions
from cratepy.plan_analysis.volatility import is_foldable, is_immutable
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.stored_expressions import as_written, table_scope, to_stored_sql
from cratepy.sql.parse.statement_tree import CreateIndexNode, DropIndexNode, IndexKeyNode
from cratepy.types.data_types import TypeKind, innermost

#: A sorted index cannot serve the conditions that are used on these kinds.
_UNSORTED_KINDS: Final = (
    TypeKind.UNDEFINED,
    TypeKind.OBJECT,
    TypeKind.JSON,
    TypeKind.RECORD,
    TypeKind.GEO_POINT,
    TypeKind.GEO_SHAPE,
    TypeKind.FLOAT_VECTOR,
)


def create_index(context: Context, node: CreateIndexNode) -> Plan:
    """Return the plan that adds an index to its table."""
    try:
        table = context.catalog.table(node.table, "ALTER", is_local=True)
        context.require("An index")
        if len(node.keys) > INDEX_KEYS_MAX or len(table.sorted_indexes) >= TABLE_INDEXES_MAX:
            raise UnsupportedFeature(f"a table has at most {TABLE_INDEXES_MAX} indexes of {INDEX_KEYS_MAX} keys each")
        keys = tuple(analyze_index_key(context, table, key) for key in node.keys)
    except CrateError as error:
        return NoOperationPlan(notice=f"CREATE INDEX does nothing: {error.message}")
    taken = _list_indexed_tables(context, table.name.schema)
    if node.name in taken:
        return NoOperationPlan(notice=f'relation "{node.name}" already exists, skipping')
    stem = "_".join([table.name.name, *(re.findall(r"\w+|$", key.text.lower())[0] for key in node.keys), "idx"])
    names = (f"{stem}{number or ''}" for number in itertools.count())
    index = SortedIndexDefinition(
        name=node.name or next(name for name in names if name not in taken), keys=keys, method=node.method
    )
    return CommandPlan(command=ChangeTable(definition=replace(table, sorted_indexes=(*table.sorted_indexes, index))))


def drop_index(context: Context, node: DropIndexNode) -> Plan:
    """Return the plan that removes an index from its table."""
    for name in context.catalog.candidates(node.name[-2:]):
        owner = _list_indexed_tables(context, name.schema).get(name.name)
        if owner is not None and context.catalog.find((name.schema, owner)) is not None:
            table = context.catalog.table((name.schema, owner), "ALTER SPACE", is_local=True)
            kept = tuple(index for index in table.sorted_indexes if index.name != name.name)
            return CommandPlan(command=ChangeTable(definition=replace(table, sorted_indexes=kept)))
    return NoOperationPlan(notice=f'index "{node.name[-1]}" does not exist, skipping')


def analyze_index_key(context: Context, table: TableDefinition, node: IndexKeyNode) -> IndexKey:
    """Analyze a key for the table's current columns. Raise a CrateError if no index can have it."""
    analyzer = ExpressionAnalyzer(context, table_scope(context, table)[0], clause="an index")
    with context.in_utc(), as_written(context, node.text):
        expression = analyzer.analyze(node.expression)
    if not is_immutable(expression) or not has_columns(expression):
        raise UnsupportedFeature(f"{node.text} is not an immutable expression of the table's columns")
    if innermost(expression.type).kind in _UNSORTED_KINDS:
        raise UnsupportedFeature(f"values of type {expression.type.name} have no useful order")
    expression = _bind_to_storage(expression, table)
    key = IndexKey(
        sql=to_stored_sql(context, node.text), is_descending=node.is_descending, nulls_first=node.nulls_first
    )
    if isinstance(expression, Column):
        return replace(key, source=expression.name)
    return replace(key, expression=msgspec.msgpack.encode(expression))


def _bind_to_storage(expression: Expression, table: TableDefinition) -> Expression:
    """Give an expression the form that it has in a scan: it reads sub-columns, and its constants are folded."""
    columns = {(column.oid, column.name) for column in table.columns}
    ids: dict[str, int] = {}

    def bind(node: Expression) -> Expression | None:
        if isinstance(node, Call | Cast) and not has_columns(node) and is_foldable(node):
            return Literal(evaluate_expression(node, NO_COLUMNS, NO_STATEMENT), node.type)
        base, path = _split_subscripts(node)
        if not isinstance(base, Column):
            return None
        if (base.id, base.name) not in columns:
            raise UnsupportedFeature(f"a key may read only the table's own columns, and not {base.name}")
        source = f"c{base.id}"
        if path:
            if (leaf := subcolumn_at(source, base.type, path)) is None or leaf.type != node.type:
                return None
            source = leaf.source
        return Column(ids.setdefault(source, len(ids)), source, node.type)

    return replace_subexpressions(expression, bind)


def _split_subscripts(expression: Expression) -> tuple[Expression, tuple[str, ...]]:
    """Split ``o['a']['b']`` into ``o`` and its keys."""
    match expression:
        case Call(function="subscript", arguments=(inner, Literal(value=str(key)), *_)):
            base, path = _split_subscripts(inner)
            return base, (*path, key)
        case _:
            return expression, ()


def _list_indexed_tables(context: Context, schema: str) -> dict[str, str]:
    """Return the name of the table of each index in a schema."""
    tables = (table.definition for table in context.catalog.state.tables.values())
    return {
        index.name: table.name.name
        for table in tables
        for index in table.sorted_indexes
        if table.is_relation and table.name.schema == schema
    }
