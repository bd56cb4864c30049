"""Analyzes SHOW statements.

SHOW TABLES, SCHEMAS and COLUMNS become queries over information_schema. SHOW CREATE TABLE becomes one constant row, and
SHOW of a setting becomes a plan.
"""

from __future__ import annotations

from collections.abc import Mapping

from cratepy.errors import OperationOnInaccessibleRelation
from cratepy.model.catalog.catalog_objects import user_type
from cratepy.model.catalog.full_text import IndexDefinition, subcolumn_path
from cratepy.model.catalog.names import SYSTEM_SCHEMAS, quote_identifier, quoted_name
from cratepy.model.catalog.schema import ColumnDefinition, SettingValue, TableDefinition
from cratepy.model.catalog.sql_text import quote_literal, strip_line_comments
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.plans import ShowPlan
from cratepy.model.plan.relations import OutputColumn, Values
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.query.queries import analyze_query
from cratepy.sql.analyzed_statements import AnalyzedDirect, AnalyzedQuery, AnalyzedStatement
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.tree import Node
from cratepy.types.data_types import TEXT, DataType, Field, TypeKind


def analyze_show(context: Context, node: statement_tree.ShowStatement) -> AnalyzedStatement:
    match node.kind:
        case "tables":
            return _query_information_schema(context, "tables", ("table_name",), _tables_where(context, node), node)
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


def _tables_where(context: Context, node: statement_tree.ShowStatement) -> list[Node]:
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
    values = Values(rows=((Literal(create_table_text(found), TEXT),),), columns=(column,))
    return AnalyzedQuery(relation=values, columns=(column,))


def _quoted_key(table: TableDefinition, name: str) -> str:
    """Return the name of a key column or sub-column as quoted SQL."""
    return quoted_name(name) if table.column(name) is not None else _quoted_path(name)


def create_table_text(table: TableDefinition) -> str:
    """Return the CREATE TABLE statement for the table, formatted as CrateDB does."""
    part_indexes = {index.name: index for index in table.indexes if index.columns == (index.name,)}
    rules = {part.path: f" DEFAULT {strip_line_comments(part.sql)}" for part in table.part_defaults}
    for path in table.required_parts:
        rules[path] = rules.get(path, "") + " NOT NULL"
    elements = [_column_text(column, part_indexes, rules) for column in table.columns]
    if table.primary_key:
        name = f"CONSTRAINT {quoted_name(table.primary_key_name)} " if table.primary_key_name else ""
        elements.append(f"{name}PRIMARY KEY ({', '.join(_quoted_key(table, column) for column in table.primary_key)})")
    elements += [_index_text(index) for index in table.indexes if index.name not in part_indexes]
    elements += [
        f"CONSTRAINT {quote_identifier(check.name)} CHECK({strip_line_comments(check.sql)})" for check in table.checks
    ]
    inner = ",\n".join(f"   {element}" for element in elements)
    clustered = f"CLUSTERED BY ({_quoted_key(table, table.clustered_by)})" if table.clustered_by else "CLUSTERED"
    settings: dict[str, SettingValue] = {
        **table.settings,
        "column_policy": table.column_policy,
        "number_of_replicas": table.replicas,
    }
    lines = ",\n".join(f"   {_setting_name(name)} = {_setting_text(settings[name])}" for name in sorted(settings))
    name = quoted_name(table.name.schema, table.name.name)
    layout = f"{clustered} INTO {table.shards} SHARDS"
    if table.partitioned_by:
        layout += f"\nPARTITIONED BY ({', '.join(_quoted_key(table, column) for column in table.partitioned_by)})"
    return f"CREATE TABLE IF NOT EXISTS {name} (\n{inner}\n)\n{layout}\nWITH (\n{lines}\n)"


def _setting_name(name: str) -> str:
    """Return a setting's name for SQL text, quoted unless it is a lower-case identifier."""
    return name if name.isidentifier() and name.islower() else quoted_name(name)


def _setting_text(value: SettingValue) -> str:
    """Return a setting's value as a SQL literal."""
    if isinstance(value, bool):
        return str(value).lower()
    return quote_literal(value) if isinstance(value, str) else str(value)


def _index_text(index: IndexDefinition) -> str:
    """Return the definition of a named index as SHOW CREATE TABLE prints it."""
    columns = ", ".join(_quoted_path(column) for column in index.columns)
    text = f"INDEX {quoted_name(index.name)} USING {index.method.upper()} ({columns})"
    return text if index.analyzer is None else f"{text} WITH (\n      analyzer = {quote_literal(index.analyzer)}\n   )"


def _quoted_path(path: str) -> str:
    """Quote the column name in a path: ``o['a']`` becomes ``"o"['a']``."""
    name, keys = split_path(path)
    return subcolumn_path(quoted_name(name), *keys)


def _column_text(
    column: ColumnDefinition, part_indexes: Mapping[str, IndexDefinition], rules: Mapping[str, str]
) -> str:
    """Return the definition of a column as SHOW CREATE TABLE prints it.

    ``part_indexes`` has the full-text indexes of sub-columns, and ``rules`` their DEFAULT and NOT NULL text, by path.
    """
    text = f"{quoted_name(column.name)} {type_text(column.type, 1, column.name, part_indexes, rules)}"
    if column.default_sql is not None:
        text += f" DEFAULT {strip_line_comments(column.default_sql)}"
    if column.generated_sql is not None:
        text += f" GENERATED ALWAYS AS {strip_line_comments(column.generated_sql)}"
    if column.identity is not None:
        when, of = "ALWAYS" if column.identity.kind == "always" else "BY DEFAULT", column.identity.options
        text += f" GENERATED {when} AS IDENTITY"
        text += f" (START WITH {of.start} INCREMENT BY {of.increment} MINVALUE {of.minimum} MAXVALUE {of.maximum})"
    if not column.is_nullable:
        text += " NOT NULL"
    if column.index == "off":
        text += " INDEX OFF"
    elif column.index == "fulltext":
        text += f" INDEX USING FULLTEXT WITH (\n      analyzer = {quote_literal(str(column.analyzer))}\n   )"
    elif column.type.kind == TypeKind.GEO_SHAPE and column.index != "plain":
        text += f" INDEX USING {column.index.upper()}"
        if column.index_options:
            options = ",\n".join(
                f"      {_setting_name(name)} = {_setting_text(value)}" for name, value in column.index_options
            )
            text += f" WITH (\n{options}\n   )"
    if not column.has_columnstore:
        text += " STORAGE WITH (\n      columnstore = false\n   )"
    return text


def type_text(
    kind: DataType,
    depth: int,
    path: str,
    part_indexes: Mapping[str, IndexDefinition],
    rules: Mapping[str, str],
) -> str:
    """Format a type as DDL, indented to ``depth``.

    ``path`` is the path of the column or sub-column. It is used to look up the nested fields' full-text indexes in
    ``part_indexes``, and their DEFAULT and NOT NULL text in ``rules``.
    """
    if kind.kind == TypeKind.ARRAY:
        assert kind.element is not None
        return f"ARRAY({type_text(kind.element, depth, path, part_indexes, rules)})"
    if kind.kind == TypeKind.OBJECT:
        text = f"OBJECT({(kind.policy or 'dynamic').upper()})"
        if not kind.fields:
            return text
        pad = "   " * (depth + 1)
        parts = ",\n".join(
            f"{pad}{quoted_name(field.name)} {_subcolumn_text(field, depth + 1, path, part_indexes, rules)}"
            for field in kind.fields
        )
        return f"{text} AS (\n{parts}\n{'   ' * depth})"
    if kind.kind == TypeKind.NUMERIC and kind.precision is not None:
        scale = "" if kind.scale is None else f", {kind.scale}"
        return f"NUMERIC({kind.precision}{scale})"
    if kind.kind == TypeKind.FLOAT_VECTOR and kind.length is not None:
        return f"FLOAT_VECTOR({kind.length})"
    if kind.kind in (TypeKind.ENUM, TypeKind.COMPOSITE):
        return user_type(kind).sql_name
    return kind.name.upper()


def _subcolumn_text(
    field: Field, depth: int, path: str, part_indexes: Mapping[str, IndexDefinition], rules: Mapping[str, str]
) -> str:
    """Format the type, constraints and index of a sub-column as DDL."""
    path = subcolumn_path(path, field.name)
    text = type_text(field.type, depth, path, part_indexes, rules) + rules.get(path, "")
    index = part_indexes.get(path)
    if index is None:
        return text
    pad = "   " * depth
    return f"{text} INDEX USING FULLTEXT WITH (\n{pad}   analyzer = {quote_literal(str(index.analyzer))}\n{pad})"
