"""Analyzes SHOW statements.

SHOW TABLES, SCHEMAS and COLUMNS become queries over information_schema. SHOW CREATE TABLE becomes one constant row, and
SHOW of a setting becomes a plan.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import OperationOnInaccessibleRelation
from cratepy.model.catalog.dump_hints import spell_out_type
from cratepy.model.catalog.names import SYSTEM_SCHEMAS
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.stored_compatibility import show_table
from cratepy.model.catalog.table_text import create_table_text
from cratepy.model.cluster.hidden_keys import hide_keys_of_table
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.plans import ShowPlan
from cratepy.model.plan.relations import OutputColumn, Values
from cratepy.model.settings.session_settings import CATALOG_TYPES, POSTGRES
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.stored_times import show_table_times
from cratepy.sql.analyze.query.queries import analyze_query
from cratepy.sql.analyzed_statements import AnalyzedDirect, AnalyzedQuery, AnalyzedStatement
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.tree import Node
from cratepy.types.data_types import TEXT


def analyze_show(context: Context, node: statement_tree.ShowStatement) -> AnalyzedStatement:
    match node.kind:
        case "tables":
            return _query_information_schema(context, "tables", ("table_name",), _tables_where(node), node)
        case "schemas":
            return _query_information_schema(context, "schemata", ("schema_name",), [], node)
        case "columns":
            return _show_columns(context, node)
        case "create_table":
            return _show_create_table(context, node)
        case "all":
            names = ("name", "setting", "description")
            return _show_settings(context, ShowPlan(name=None), names)
        case _:
            name = node.name[0]
            return _show_settings(context, ShowPlan(name=name), (name.lower(),))


def _show_settings(context: Context, plan: ShowPlan, names: tuple[str, ...]) -> AnalyzedDirect:
    """Return the analyzed SHOW statement for session settings, with text columns called ``names``."""
    columns = tuple(OutputColumn(context.next_id(), name, TEXT) for name in names)
    return AnalyzedDirect(plan=plan, columns=columns, tag="SHOW")


def _equals(name: str, value: str) -> Node:
    """Return the syntax node for ``name = 'value'``."""
    return tree.Binary("=", tree.Name((name,)), tree.StringLiteral(value))


def _tables_where(node: statement_tree.ShowStatement) -> list[Node]:
    """Return the conditions of SHOW TABLES: base tables in the given schema, or in any user schema."""
    conditions: list[Node] = [_equals("table_type", "BASE TABLE")]
    if node.schema is not None:
        conditions.append(_equals("table_schema", node.schema))
    else:
        hidden = tuple(tree.StringLiteral(schema) for schema in sorted(SYSTEM_SCHEMAS))
        conditions.append(tree.InItems(tree.Name(("table_schema",)), hidden, True))
    return conditions


def _show_columns(context: Context, node: statement_tree.ShowStatement) -> AnalyzedStatement:
    """Analyze SHOW COLUMNS as a query on ``information_schema.columns``."""
    name = node.name[-1]
    schema = node.schema if node.schema is not None else node.name[-2] if len(node.name) > 1 else None
    if schema is None:
        found = context.catalog.find(node.name)
        schema = found.name.schema if found is not None else context.catalog.current_schema
    conditions = [_equals("table_schema", schema), _equals("table_name", name)]
    return _query_information_schema(context, "columns", ("column_name", "data_type"), conditions, node)


def _query_information_schema(
    context: Context, table: str, columns: tuple[str, ...], conditions: list[Node], node: statement_tree.ShowStatement
) -> AnalyzedQuery:
    """Build and analyze ``SELECT columns FROM information_schema.<table> WHERE …``, ordered by the first column.

    The statement's LIKE, which applies to the first column, and its WHERE are appended to ``conditions``. A single
    column is selected with DISTINCT.
    """
    if node.like is not None:
        conditions.append(tree.Like(tree.Name((columns[0],)), tree.StringLiteral(node.like), None, False, False))
    if node.where is not None:
        conditions.append(node.where)
    where: Node | None = None
    if conditions:
        where = conditions[0] if len(conditions) == 1 else tree.Logic("and", tuple(conditions))
    select = tree.Select(
        tuple(tree.SelectItem(tree.Name((column,))) for column in columns),
        is_distinct=len(columns) == 1,
        tables=(tree.TableName(("information_schema", table)),),
        where=where,
    )
    query = tree.Query(select, order_by=(tree.SortItem(tree.Name((columns[0],))),))
    result = analyze_query(context, query, parent=None, with_names={})
    return AnalyzedQuery(relation=result.relation, columns=result.columns)


# --- SHOW CREATE TABLE -----------------------------------------------------------------------------------------------


def _show_create_table(context: Context, node: statement_tree.ShowStatement) -> AnalyzedStatement:
    """Analyze SHOW CREATE TABLE as a query that returns the table's DDL in one row."""
    found = context.catalog.relation(node.name)
    if not isinstance(found, TableDefinition):
        raise OperationOnInaccessibleRelation(
            f'The relation "{found.name}" doesn\'t support or allow SHOW CREATE operations'
        )
    column = OutputColumn(context.next_id(), f"SHOW CREATE TABLE {found.name}", TEXT)
    shown = show_table(show_table_times(context, found), is_postgres=context.is_postgres)
    shown = hide_keys_of_table(shown, context.find_hidden_keys((found.name,)))
    shown = shown.change_foreign_keys(
        lambda key: key if context.catalog.find((key.target.schema, key.target.name)) else None
    )
    if context.session.settings.get(CATALOG_TYPES) == POSTGRES:
        shown = replace(
            shown,
            columns=tuple(replace(shown_column, type=shown_column.declared_type) for shown_column in shown.columns),
        )
    if context.is_postgres:  # A timestamp without a precision would get microseconds.
        shown = replace(
            shown,
            columns=tuple(
                replace(shown_column, type=spell_out_type(shown_column.type)) for shown_column in shown.columns
            ),
        )
    values = Values(
        rows=((Literal(create_table_text(shown, is_postgres=context.is_postgres), TEXT),),), columns=(column,)
    )
    return AnalyzedQuery(relation=values, columns=(column,))
