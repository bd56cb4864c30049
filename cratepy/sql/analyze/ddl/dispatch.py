"""Dispatches DDL statements, and analyzes those for views, schemas, comments, DROP, REFRESH and OPTIMIZE.

Schema changes become commands for the master; REFRESH and OPTIMIZE become plans. Conditions on the cluster state, such
as whether a relation exists, are checked here to give a good error message. The master checks them again, because its
state may be newer.
"""

from __future__ import annotations

from functools import partial
from typing import Final, assert_never

from msgspec.structs import replace

from cratepy.errors import (
    DependentObjects,
    Fault,
    OperationOnInaccessibleRelation,
    RelationAlreadyExists,
    RelationUnknown,
    SchemaAlreadyExists,
    SchemaUnknown,
    SQLParseError,
    UnsupportedFeature,
)
from cratepy.model.catalog.names import DEFAULT_SCHEMA, SYSTEM_SCHEMAS, RelationName, check_relation_name
from cratepy.model.catalog.rollup_history import HISTORY_SUFFIX
from cratepy.model.catalog.schema import ViewDefinition
from cratepy.model.catalog.stored_compatibility import (
    is_postgres_sql,
    mark_revised_query,
    mark_trigrams,
    mark_unknown_keys,
)
from cratepy.model.catalog.temporary_schemas import PG_TEMP, is_temporary
from cratepy.model.cluster.commands import (
    ChangeTable,
    Command,
    CreateSchema,
    CreateView,
    DropSchema,
    DropTable,
    DropView,
)
from cratepy.model.cluster.recreation import may_recreate_schema
from cratepy.model.plan.plans import (
    CommandPlan,
    NoOperationPlan,
    OptimizePlan,
    Plan,
    RefreshPlan,
)
from cratepy.model.settings.session_settings import RESTORE
from cratepy.sql.analyze.admin.settings import optimize_option
from cratepy.sql.analyze.catalog import CatalogView, SystemTable, list_schemas, split_name
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.ddl import materialized_views, table_definitions, text_analyzers
from cratepy.sql.analyze.ddl.alter_tables import AlterPlan, alter_table, swap_tables
from cratepy.sql.analyze.ddl.blob_tables import create_blob_table
from cratepy.sql.analyze.ddl.column_definitions import column_at, with_column
from cratepy.sql.analyze.ddl.databases import create_database, drop_database
from cratepy.sql.analyze.ddl.dependent_keys import check_may_drop, plan_drop_tables
from cratepy.sql.analyze.ddl.foreign import analyze_foreign_ddl
from cratepy.sql.analyze.ddl.owners import change_owner
from cratepy.sql.analyze.ddl.sequences import analyze_sequence_ddl, drop_sequences
from cratepy.sql.analyze.ddl.sorted_indexes import analyze_index_ddl
from cratepy.sql.analyze.ddl.user_functions import analyze_function_ddl
from cratepy.sql.analyze.ddl.user_types import add_label, create_type, drop_types, rename_type
from cratepy.sql.analyze.ddl.view_cycles import refuse_view_cycle
from cratepy.sql.analyze.ddl.view_options import alter_view_options, with_view_options
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.analyze.expression.partition_clause import partition_uuid
from cratepy.sql.analyze.expression.stored_expressions import as_written, to_stored_query, unquote_widths
from cratepy.sql.analyze.expression.stored_times import fix_query_times
from cratepy.sql.analyze.query.call_names import name_calls
from cratepy.sql.analyze.query.queries import analyze_query
from cratepy.sql.analyzed_statements import AnalyzedStatement, wrap_plan
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.parser import parse

#: Comments are part of the cluster state.
COMMENT_CHARS_MAX: Final = 8192


def analyze_ddl(context: Context, node: statement_tree.DdlStatement) -> tuple[AnalyzedStatement, str]:
    """Analyze a DDL statement, and return it with its command tag."""
    # These plans depend on the current cluster state, so each execution has to analyze the statement again.
    context.is_cacheable = False
    context.is_ddl = True
    match node:
        case statement_tree.CreateTableNode():
            if node.query is not None:
                return table_definitions.create_table_as(context, node, node.query), "CREATE"
            return wrap_plan(table_definitions.create_table(context, node), "CREATE")
        case statement_tree.CreateViewNode():
            return _wrap_command(_create_view(context, node), "CREATE")
        case statement_tree.CreateMaterializedViewNode():
            return wrap_plan(materialized_views.create_view(context, node), "CREATE")
        case statement_tree.RefreshMaterializedViewNode():
            return wrap_plan(materialized_views.refresh_view(context, node), "REFRESH")
        case statement_tree.CreateSchemaNode():
            return _create_schema(context, node)
        case statement_tree.CreateDatabaseNode():
            return wrap_plan(create_database(context, node), "CREATE")
        case statement_tree.DropDatabaseNode():
            return wrap_plan(drop_database(context, node), "DROP")
        case statement_tree.DropNode():
            return _drop(context, node)
        case statement_tree.CreateAnalyzerNode():
            return _wrap_command(text_analyzers.create_analyzer(context, node), "CREATE")
        case statement_tree.DropAnalyzerNode():
            return _wrap_command(text_analyzers.drop_analyzer(context, node), "DROP")
        case statement_tree.AlterTableNode(action="owner"):
            return wrap_plan(change_owner(context, node), "ALTER")
        case statement_tree.AlterTableNode(action="set" | "reset", is_view=True) if isinstance(
            view := context.catalog.find(node.name), ViewDefinition
        ):
            return _wrap_command(alter_view_options(context, view, node), "ALTER")
        case statement_tree.AlterTableNode():
            materialized_views.check_alter(context, node)
            altered = alter_table(context, node)
            return wrap_plan(altered, "ALTER") if isinstance(altered, AlterPlan) else _wrap_command(altered, "ALTER")
        case statement_tree.FunctionNode():
            return _wrap_command(analyze_function_ddl(context, node), "CREATE" if node.result else "DROP")
        case statement_tree.ForeignNode():
            return wrap_plan(analyze_foreign_ddl(context, node), node.action.upper())
        case statement_tree.CreateBlobTableNode():
            return wrap_plan(create_blob_table(context, node.table), "CREATE")
        case statement_tree.CreateTypeNode():
            return _wrap_command(create_type(context, node), "CREATE")
        case statement_tree.RenameTypeNode():
            return _wrap_command(rename_type(context, node), "ALTER")
        case statement_tree.AddLabelNode():
            return _wrap_command(add_label(context, node), "ALTER")
        case statement_tree.CommentNode():
            return wrap_plan(_analyze_comment(context, node), "COMMENT")
        case statement_tree.CreateIndexNode() | statement_tree.ChangeIndexNode():
            return wrap_plan(*analyze_index_ddl(context, node))
        case statement_tree.SequenceNode():
            return wrap_plan(analyze_sequence_ddl(context, node), "CREATE" if node.action == "create" else "ALTER")
        case statement_tree.SwapTablesNode():
            return _wrap_command(swap_tables(context, node), "ALTER")
        case statement_tree.RefreshNode():
            return wrap_plan(RefreshPlan(tables=_resolve_table_uuids(context, node.tables, "REFRESH")), "REFRESH")
        case statement_tree.OptimizeNode():
            options = {name: optimize_option(name, evaluate_constant(context, value)) for name, value in node.options}
            if options.get("upgrade_segments") is True and len(options) > 1:
                raise SQLParseError("cannot use other parameters if upgrade_segments is set to true")
            return wrap_plan(
                OptimizePlan(tables=_resolve_table_uuids(context, node.tables, "OPTIMIZE"), options=options), "OPTIMIZE"
            )
        case _:
            assert_never(node)


def _wrap_command(command: Command, tag: str) -> tuple[AnalyzedStatement, str]:
    """Wrap a command for the master as an analyzed statement, and return it with the command tag."""
    return wrap_plan(CommandPlan(command=command), tag)


def _analyze_comment(context: Context, node: statement_tree.CommentNode) -> Plan:
    """Analyze COMMENT ON a table, view or column. A comment on a view's column only produces a notice."""
    if len(node.text) > COMMENT_CHARS_MAX:
        raise SQLParseError(f"A comment has at most {COMMENT_CHARS_MAX} characters, not {len(node.text)}")
    found = context.catalog.relation(node.name, permission="DDL")
    if isinstance(found, ViewDefinition):
        if node.column is not None:
            return NoOperationPlan(notice="COMMENT has no effect: comments on the columns of views are not stored")
        return CommandPlan(command=CreateView(view=replace(found, comment=node.text), or_replace=True))
    table = context.catalog.table(node.name, "ALTER")
    if node.column is None:
        return CommandPlan(command=ChangeTable(definition=replace(table, comment=node.text)))
    column = replace(column_at(table, (node.column,)), comment=node.text)
    return CommandPlan(command=ChangeTable(definition=with_column(table, column)))


def _resolve_table_uuids(
    context: Context, tables: tuple[statement_tree.TableReference, ...], operation: str
) -> tuple[str, ...]:
    """Resolve table references to uuids: the partition's if there is a PARTITION clause, otherwise the table's.

    Privileges are checked for ``operation``. Duplicates are dropped, and REFRESH skips system tables.
    """
    found: dict[str, None] = {}
    for reference in tables:
        name = reference.name
        relation = context.catalog.relation(name, permission="DQL" if operation == "REFRESH" else "DDL")
        if isinstance(relation, SystemTable) and operation == "REFRESH":
            continue
        table = context.catalog.table(name, operation)
        found[partition_uuid(context, table, reference.partition) if reference.partition else table.uuid] = None
    return tuple(found)


# --- views and schemas -----------------------------------------------------------------------------------------------


def _create_view(context: Context, node: statement_tree.CreateViewNode) -> CreateView:
    """Analyze CREATE VIEW, validating its query, into a command that stores the SQL text."""
    name = context.catalog.new_relation(node.name)
    check_relation_name(name)
    existing = context.catalog.find((name.schema, name.name))
    if existing is not None and not (node.or_replace and isinstance(existing, ViewDefinition)):
        raise RelationAlreadyExists(f"Relation '{name}' already exists.")
    view = ViewDefinition(
        name=name,
        oid=0,
        sql=to_stored_query(context, node.text),
        owner=context.session.user,
        search_path=tuple(
            schema for schema in context.catalog.search_path if is_temporary(name.schema) or not is_temporary(schema)
        ),
    )
    view = with_view_options(context, view, node.options)
    refuse_view_cycle(context, view, replaces=name)
    # Analyze the query only to validate it. The view stores its SQL text.
    with as_written(context, node.text, Stored.VIEW), context.with_keys_of_view(node.text):
        result = analyze_query(context, node.query, parent=None, with_names={})
    names = [column.name for column in result.columns]
    if repeated := [column for column in names if names.count(column) > 1]:
        if is_postgres_sql(view.sql) or (text := name_calls(node.text)) == node.text:
            raise SQLParseError(
                f'Query in CREATE VIEW must not have duplicate column names: "{repeated[0]}"',
                fault=Fault.DUPLICATE_COLUMN,
            )
        (named,) = parse(text)
        assert isinstance(named.tree, tree.Query)
        return _create_view(context, replace(node, query=named.tree, text=text))  # Each round leaves fewer unnamed.
    if context.parameter_types:
        raise SQLParseError("Cannot use parameters in CREATE VIEW")
    tables = context.catalog.state.tables
    if not is_temporary(name.schema) and any(
        is_temporary(tables[uuid].definition.name.schema) for uuid in context.tables
    ):
        raise UnsupportedFeature("A view of a temporary table has to be temporary")
    analyze = partial(analyze_query, parent=None, with_names={})
    view = replace(view, sql=fix_query_times(context, unquote_widths(context, view.sql), analyze))
    if context.needed_revision:
        view = replace(view, sql=mark_revised_query(view.sql, context.needed_revision))
    if context.uses_trigram_operator:
        view = replace(view, sql=mark_trigrams(view.sql))
    if context.uses_unknown_keys:
        view = replace(view, sql=mark_unknown_keys(view.sql))
    if context.target.has_bound_views:
        view = replace(view, sources=materialized_views.collect_sources(context))
    return CreateView(view=view, or_replace=node.or_replace)


def _create_schema(context: Context, node: statement_tree.CreateSchemaNode) -> tuple[AnalyzedStatement, str]:
    """Analyze CREATE SCHEMA, and return the statement with its command tag."""
    _, name = split_name(node.name)
    is_own_database = name == context.catalog.access.database and name in context.catalog.state.schemas
    if (name == DEFAULT_SCHEMA or is_own_database) and context.dump_mode == RESTORE:
        return wrap_plan(NoOperationPlan(), "CREATE")
    if name in SYSTEM_SCHEMAS or name == DEFAULT_SCHEMA:
        raise SQLParseError(f"Schema '{name}' is reserved")
    is_taken = name in context.catalog.state.schemas and not may_recreate_schema(context.catalog.state, name)
    if is_taken and context.catalog.access.sees(name) and not node.if_not_exists:
        raise SchemaAlreadyExists(f"Schema '{name}' already exists")
    return _wrap_command(CreateSchema(name=name, if_not_exists=node.if_not_exists), "CREATE")


def _drop(context: Context, node: statement_tree.DropNode) -> tuple[AnalyzedStatement, str]:
    """Analyze DROP TABLE, SEQUENCE, TYPE, VIEW or SCHEMA, and return the statement with its command tag."""
    match node.kind:
        case "table" if len(node.names) > 1:
            return wrap_plan(plan_drop_tables(context, node), "DROP")
        case "table":
            return _drop_table(context, node)
        case "sequence":
            return _wrap_command(drop_sequences(context, node), "DROP")
        case "type":
            return _wrap_command(drop_types(context, node), "DROP")
        case "materialized view":
            return wrap_plan(materialized_views.drop_views(context, node), "DROP")
        case "view":
            return _drop_view(context, node)
        case _:
            return _drop_schema(context, node)


def _drop_table(context: Context, node: statement_tree.DropNode) -> tuple[AnalyzedStatement, str]:
    """Analyze DROP TABLE, and return the statement with its command tag."""
    catalog = context.catalog
    found = catalog.find(node.names[0])
    if found is None:
        # A dump that cleans up first also drops the tables that only carry the expired buckets of views.
        if node.if_exists or (context.dump_mode == RESTORE and node.names[0][-1].endswith(HISTORY_SUFFIX)):
            name = catalog.new_name(node.names[0])
            if not catalog.access.may("DDL", name.schema, name.name):
                # A hidden table may have this name. The reply is the one for a table that does not exist.
                return wrap_plan(NoOperationPlan(), "DROP 0")
            return _wrap_command(DropTable(name=name, if_exists=True), "DROP")
        catalog.relation(node.names[0], permission="DDL")
        raise AssertionError("looking up an unknown relation must raise")
    table = catalog.table(node.names[0], "DROP")
    if table.materialized is not None:
        raise OperationOnInaccessibleRelation(f'"{table.name}" is not a table. Use DROP MATERIALIZED VIEW')
    if not node.cascade:
        check_may_drop(context, table)
    return _wrap_command(DropTable(name=table.name, if_exists=node.if_exists, cascade=node.cascade), "DROP")


def _drop_view(context: Context, node: statement_tree.DropNode) -> tuple[AnalyzedStatement, str]:
    """Analyze DROP VIEW, and return the statement with its command tag."""
    names: list[RelationName] = []
    missing: list[RelationName] = []
    for parts in node.names:
        found = context.catalog.find(parts)
        if isinstance(found, ViewDefinition):
            context.catalog.access.require("DDL", found.name.schema, found.name.name)
            names.append(found.name)
        elif found is not None and context.has_postgres_profile and not node.if_exists:
            raise OperationOnInaccessibleRelation(f'"{found.name.name}" is not a view')
        else:
            missing.append(found.name if found is not None else context.catalog.new_name(parts))
    if missing and not node.if_exists:
        raise RelationUnknown(f"Relations not found: {', '.join(map(str, missing))}")
    return _wrap_command(DropView(names=tuple(names), if_exists=node.if_exists, cascade=node.cascade), "DROP")


def _drop_schema(context: Context, node: statement_tree.DropNode) -> tuple[AnalyzedStatement, str]:
    """Analyze DROP SCHEMA, and return the statement with its command tag."""
    names = tuple(split_name(parts)[1] for parts in node.names)
    catalog: CatalogView = context.catalog
    if names == (DEFAULT_SCHEMA,) and context.dump_mode == RESTORE and not node.cascade:
        return wrap_plan(NoOperationPlan(), "DROP")
    if names == (PG_TEMP,):
        if catalog.temporary_schema is None:
            return wrap_plan(NoOperationPlan(), "DROP")
        names = (catalog.temporary_schema,)
    if node.if_exists:
        existing = list_schemas(catalog.state)
        catalog.has_hidden_object |= any(name in existing and not catalog.access.sees(name) for name in names)
        names = tuple(filter(catalog.access.sees, names))
    for name in names:
        catalog.access.require("DDL", name)
        if name in SYSTEM_SCHEMAS or name == DEFAULT_SCHEMA:
            raise SQLParseError(f"Cannot drop reserved schema '{name}'")
        if catalog.is_private(name) or (name not in catalog.schemas and not node.if_exists):
            raise SchemaUnknown(f"Schema '{name}' unknown")
        state = catalog.state
        relations = [table.definition.name for table in state.tables.values()] + [v.name for v in state.views.values()]
        if not node.cascade and any(relation.schema == name for relation in relations):
            raise DependentObjects(f'Cannot drop schema "{name}" because other objects depend on it')
    return _wrap_command(DropSchema(names=names, if_exists=node.if_exists, cascade=node.cascade), "DROP")
