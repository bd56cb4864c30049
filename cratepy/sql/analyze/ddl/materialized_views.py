"""Analyzes CREATE, REFRESH and DROP MATERIALIZED VIEW, and the forms of ALTER that treat such a view specially.

Such a view is a table whose definition also holds the query. Start at ``create_view``. A query such as ``SELECT
date_trunc('hour', ts) AS h, count(*) AS n FROM t GROUP BY 1`` becomes a *rollup*, whose refreshes are incremental: they
recompute only the hours that have changed. A view that is no rollup is recomputed as a whole.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from cratepy.errors import OperationOnInaccessibleRelation, RelationAlreadyExists, SQLParseError, UnsupportedFeature
from cratepy.model.catalog.materialized_views import MaterializedView, SourceReference, ViewSource
from cratepy.model.catalog.names import AUDIT_LOG, SYSTEM_SCHEMAS, RelationName, check_relation_name
from cratepy.model.catalog.retention import removes_rows
from cratepy.model.catalog.rollups import RollupProgress
from cratepy.model.catalog.schema import SettingValue, TableDefinition
from cratepy.model.catalog.stored_compatibility import is_postgres_sql, mark_revised_query, mark_trigrams
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.cluster.commands import CreateTable, DropMaterializedViews
from cratepy.model.plan.plans import CommandPlan, CreateMaterializedViewPlan, NoOperationPlan, Plan, RefreshViewPlan
from cratepy.model.settings.access_paths import CLOSED_PATHS
from cratepy.model.settings.session_settings import (
    COMPATIBILITY,
    CRATEDB,
    POSTGRES,
    POSTGRES_DEFAULTS,
    PROFILE,
    RESTORE,
    TIME_ZONE,
    TRANSACTIONS,
    VIEW_READS,
)
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.ddl.table_definitions import define_query_table
from cratepy.sql.analyze.expression.stored_expressions import qualify_user_objects, to_stored_query, unquote_widths
from cratepy.sql.analyze.query.bound_texts import drop_schemas_of_columns
from cratepy.sql.analyze.query.queries import QueryRelation, analyze_query
from cratepy.sql.analyze.query.rollups import (
    analyze_rollup,
    complete_columns,
    warn_of_inexact_values,
    with_exact_values,
)
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.parser import parse
from cratepy.sql.parse.tokens import tokenize_statements
from cratepy.sql.plan.rollups.definition import Rollup
from cratepy.sql.plan.rollups.not_incremental import NotIncremental
from cratepy.types.time_zones import parse_zone_setting

#: The prefixes of the session settings that choose among plans with the same result. A view does not keep them.
_TUNING_SETTINGS: Final = (CLOSED_PATHS, VIEW_READS, "optimizer_", "enable_hashjoin", "insert_select_fail_fast")
#: The actions of ALTER TABLE that leave a view's columns and rows as its query defines them.
_ALLOWED_ALTERS: Final = frozenset({"rename", "set", "reset", "reroute", "open", "close"})


def create_view(context: Context, node: statement_tree.CreateMaterializedViewNode) -> Plan:
    """Analyze CREATE MATERIALIZED VIEW into the definition of the table that stores the view."""
    name = context.catalog.new_relation(node.table.name)
    check_relation_name(name)
    if context.catalog.find((name.schema, name.name)) is not None:
        if node.table.if_not_exists:
            return NoOperationPlan(notice=f'relation "{name.name}" already exists, skipping')
        raise RelationAlreadyExists(f"Relation '{name}' already exists.")
    if node.zone is not None:
        settings = {**context.session.settings, TIME_ZONE: parse_zone_setting(node.zone).name}
        context.session = replace(context.session, settings=settings)
        context.zone = context.session.zone
    # The text is parsed on its own, so that the positions of its names are relative to it.
    text = qualify_user_objects(context.catalog, to_stored_query(context, node.text))
    text = drop_schemas_of_columns(text, context.catalog)
    context.is_postgres = is_postgres_sql(text)
    context.semantics = replace(context.semantics, has_exact_times=context.target.has_low_precisions)
    context.begin_definition(Stored.MATERIALIZED_VIEW, text)
    result = _analyze_text(context, text)
    if context.integer_buckets or context.needed_revision:
        # A column without an alias is named after its text, and the positions of the names change.
        context.named_relations.clear()
        text = unquote_widths(context, mark_revised_query(text, context.needed_revision))
        if context.uses_trigram_operator:
            text = mark_trigrams(text)
        result = _analyze_text(context, text)
    if context.parameter_uses:
        raise SQLParseError("Cannot use parameters in CREATE MATERIALIZED VIEW")
    sources = collect_sources(context)
    if any(is_temporary(used.schema) for used in (name, *(source.name for source in sources))):
        raise UnsupportedFeature("A materialized view cannot be temporary or read temporary tables or views")
    if len(node.columns) > len(result.columns):
        raise SQLParseError("too many column names were specified")
    output_names = tuple(column.name for column in result.columns)
    view = MaterializedView(
        query=_split_at_names(context, text),
        sources=sources,
        output_names=output_names,
        owner=context.session.user,
        search_path=tuple(schema for schema in context.catalog.search_path if not is_temporary(schema)),
        settings=_settings_of_query(context),
        has_exact_times=context.uses_exact_times,
        has_postgres_output=context.uses_postgres_output,
    )
    names = (*node.columns, *output_names[len(node.columns) :])
    columns = tuple(replace(column, name=given) for column, given in zip(result.columns, names, strict=True))
    definition = replace(define_query_table(context, node.table, name, result.relation, columns), materialized=view)
    definition = _choose_maintenance(context, definition)
    command = CreateTable(definition=definition, if_not_exists=node.table.if_not_exists)
    has_data = node.has_data or (context.dump_mode == RESTORE and _must_keep_rows(context, definition))
    return CreateMaterializedViewPlan(command=command) if has_data else CommandPlan(command=command)


def _analyze_text(context: Context, text: str) -> QueryRelation:
    (parsed,) = parse(text)
    assert isinstance(parsed.tree, tree.Query)
    return analyze_query(context, parsed.tree, parent=None, with_names={})


def _must_keep_rows(context: Context, view: TableDefinition) -> bool:
    """Return True for a rollup whose source may lose rows to retention before a dump refreshes its views."""
    assert view.materialized is not None
    source = None if view.rollup is None else context.catalog.state.table(view.materialized.sources[0].name)
    if source is None:
        return False
    source_view = source.definition.materialized
    return removes_rows(source.definition.settings) if source_view is None else source_view.is_populated


def _settings_of_query(context: Context) -> dict[str, SettingValue]:
    """Return the session settings that the meaning of the analyzed query depends on."""
    settings = {
        name: value
        for name, value in context.session.settings.items()
        if not name.startswith(_TUNING_SETTINGS) and name not in (PROFILE, TRANSACTIONS)
    }
    if context.is_postgres == context.session.is_postgres:
        return settings
    compatibility = {COMPATIBILITY: POSTGRES if context.is_postgres else CRATEDB}
    return {name: value for name, value in settings.items() if name not in POSTGRES_DEFAULTS} | compatibility


def _choose_maintenance(context: Context, table: TableDefinition) -> TableDefinition:
    """Return the view's table as a rollup if its query allows that, and tell the client which it is."""
    assert table.materialized is not None
    try:
        if (audit_log := context.catalog.state.table(AUDIT_LOG)) and audit_log.definition.uuid in context.tables:
            # A rollup takes part in its source's retention, and could hold that up or seal the table.
            raise NotIncremental("it reads the audit log")
        rollup = _analyze_new_rollup(context, table)
        is_plain = rollup.bucketing.is_plain and rollup.join is None
        if not is_plain and not context.target.has_joins_in_rollups:
            raise NotIncremental("a node of the cluster has a version that cannot maintain its join or its time bucket")
        if rollup.has_documents and not context.target.has_objects_in_rollups:
            raise NotIncremental("a node of the cluster has a version that cannot maintain objects or JSON values")
    except NotIncremental as reason:
        context.notices.append(f'materialized view "{table.name.name}" is not incremental: {reason}')
        return replace(table, materialized=replace(table.materialized, not_incremental_reason=str(reason)))
    context.notices.append(f'materialized view "{table.name.name}" is incremental')
    source = context.catalog.state.tables[rollup.groups.scan.table_uuid].definition
    warn_of_inexact_values(context, rollup.table, rollup)
    assert rollup.table.materialized is not None
    view = replace(rollup.table.materialized, rollup=RollupProgress().start_generation(0), is_plain_rollup=is_plain)
    # Other code expects the relation whose rows are grouped to be the first source.
    view = replace(view, sources=tuple(sorted(view.sources, key=lambda candidate: candidate.name != source.name)))
    return replace(table, columns=complete_columns(rollup), materialized=view)


def _analyze_new_rollup(context: Context, table: TableDefinition) -> Rollup:
    """Analyze a view as a rollup with exact values if that is possible, and otherwise as earlier versions did."""
    if context.target.has_exact_rollups:
        with suppress(NotIncremental):
            return analyze_rollup(with_exact_values(table, are_exact=True), context.catalog.state, context.fold)
    return analyze_rollup(table, context.catalog.state, context.fold)


def collect_sources(context: Context) -> tuple[ViewSource, ...]:
    """Return the user relations that the analyzed query names, each with the columns that the query reads."""
    found: dict[RelationName, dict[str, None]] = {}
    for _, name, columns in context.named_relations:
        if name.schema not in SYSTEM_SCHEMAS:
            found.setdefault(name, {}).update(dict.fromkeys(columns))
    return tuple(ViewSource(name, tuple(columns)) for name, columns in found.items())


def _split_at_names(context: Context, text: str) -> tuple[str | SourceReference, ...]:
    """Split the text of the analyzed query into the names of relations and the pieces between them."""
    named = {written.start: (written, name) for written, name, _ in context.named_relations}
    (cursor,) = tokenize_statements(text)
    parts: list[str | SourceReference] = []
    copied_to = 0
    while cursor.key:
        start = cursor.start
        if start not in named:
            cursor.advance()
            continue
        written, name = named[start]
        parse_qualified_name(cursor)
        parts += (text[copied_to:start], SourceReference(name, name.name if written.alias is None else ""))
        copied_to = start + len(cursor.snippet(start, cursor.index))
        if text.startswith('"', copied_to):
            parts.append(" ")  # The name is printed in quotes, which would join those of the alias.
    return (*parts, text[copied_to:])


def refresh_view(context: Context, node: statement_tree.RefreshMaterializedViewNode) -> RefreshViewPlan:
    """Analyze REFRESH MATERIALIZED VIEW."""
    view = _resolve_view(context, node.name)
    return RefreshViewPlan(view=view.name, view_oid=view.oid, has_data=node.has_data)


def drop_views(context: Context, node: statement_tree.DropNode) -> Plan:
    """Analyze DROP MATERIALIZED VIEW."""
    names = [parts for parts in node.names if not node.if_exists or context.catalog.find(parts) is not None]
    if not names:
        return NoOperationPlan(notice=f'materialized view "{node.names[0][-1]}" does not exist, skipping')
    for parts in names:
        _resolve_view(context, parts)
    views = dict.fromkeys(context.catalog.table(parts, "DROP").name for parts in names)
    return CommandPlan(command=DropMaterializedViews(names=tuple(views), cascade=node.cascade))


def check_alter(context: Context, node: statement_tree.AlterTableNode) -> None:
    """Raise OperationOnInaccessibleRelation if an ALTER would change a materialized view's columns or constraints."""
    found = context.catalog.find(node.name)
    if not isinstance(found, TableDefinition) or found.materialized is None:
        return
    context.catalog.access.require("DDL", found.name.schema, found.name.name)
    if node.action not in _ALLOWED_ALTERS:
        raise OperationOnInaccessibleRelation(
            f'The columns of materialized view "{found.name}" are those of its query. Drop the view and create it again'
        )


def _resolve_view(context: Context, parts: tuple[str, ...]) -> TableDefinition:
    """Return the materialized view with this name, after checking that the user has DDL on it."""
    found = context.catalog.relation(parts, permission="DDL")
    if not isinstance(found, TableDefinition) or found.materialized is None:
        raise OperationOnInaccessibleRelation(f'"{found.name}" is not a materialized view')
    return found
