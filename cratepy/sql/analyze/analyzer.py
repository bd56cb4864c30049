"""Entry point of the analyzer: turns a parsed statement into an analyzed one, using the catalog.

Analysis is pure and synchronous. A parameter without a declared type takes the type that its context requires. If a
parameter was used before its type was known, the statement is analyzed a second time with the types from the first
pass. A parameter whose type cannot be inferred is text.

For example, in ``SELECT $1 FROM t WHERE id = $1`` the parameter gets the type of ``id`` in both places. Start at
``analyze``. ``_analyze_by_kind`` leads to the module for each kind of statement.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, assert_never

import msgspec

from cratepy.errors import CrateError, StatementTooComplex, TypeUnknown, UnsupportedFeature
from cratepy.limits import PARAMETERS_MAX
from cratepy.model.catalog.catalog_objects import user_types_in
from cratepy.model.catalog.dump_hints import has_hints
from cratepy.model.catalog.stored_compatibility import is_postgres_sql
from cratepy.model.settings.session_settings import CATALOG_SPELLING, DUMP, POSTGRES, RESTORE
from cratepy.resources.work_budget import leave_event_loop
from cratepy.sql.analyze.admin import sessions, snapshots
from cratepy.sql.analyze.admin.privileges import check_statement_privileges
from cratepy.sql.analyze.admin.publications import analyze_replication_statement
from cratepy.sql.analyze.admin.roles import analyze_role_statement
from cratepy.sql.analyze.admin.routines import analyze_routine, analyze_routine_use
from cratepy.sql.analyze.admin.snapshot_policies import analyze_policy_statement
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.analyze.context import Context, Fold, Stored
from cratepy.sql.analyze.ddl import dispatch
from cratepy.sql.analyze.ddl.column_definitions import plan_array_types
from cratepy.sql.analyze.ddl.dependent_keys import plan_key_drops, plan_truncate
from cratepy.sql.analyze.dml import copy_from, copy_to, inserts, update_delete
from cratepy.sql.analyze.dml.added_aggregates import add_aggregates
from cratepy.sql.analyze.dml.copy_streams import analyze_copy_stream
from cratepy.sql.analyze.dml.expired_buckets import analyze_history_change, analyze_history_restore, find_owned_rollup
from cratepy.sql.analyze.dml.multi_step import analyze_multi_step
from cratepy.sql.analyze.expression.inexact_values import warn_of_collations, watch_parameters
from cratepy.sql.analyze.expression.operand_types import widen_shared_parameters
from cratepy.sql.analyze.expression.option_values import ValuesWanted
from cratepy.sql.analyze.expression.scales import find_column_scales
from cratepy.sql.analyze.expression.session_calls import extract_session_calls
from cratepy.sql.analyze.expression.timestamp_precision import list_parameter_precisions
from cratepy.sql.analyze.long_names import cut_long_names
from cratepy.sql.analyze.option_parameters import describe_without_values
from cratepy.sql.analyze.query import shows
from cratepy.sql.analyze.query.lateral_locks import check_outer_values
from cratepy.sql.analyze.query.origins import find_origins
from cratepy.sql.analyze.query.queries import analyze_query
from cratepy.sql.analyze.query.relation_names import name_relations
from cratepy.sql.analyzed_statements import (
    Analysis,
    AnalyzedDeclare,
    AnalyzedDirect,
    AnalyzedExplain,
    AnalyzedQuery,
    AnalyzedSessionCalls,
    AnalyzedStatement,
    wrap_plan,
)
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.grammar.unenforced import NO_FOREIGN_KEYS, NO_LOCKS
from cratepy.sql.parse.statement_tree import ParsedStatement
from cratepy.sql.session_view import SessionView
from cratepy.types.data_types import BYTEA, TEXT, DataType, array_of, with_micros
from cratepy.types.registry import type_oid

#: Parameters that the client sends as ``bytea`` are read as UTF-8 text if the statement fails to analyze with
#: ``bytea``.
_AS_TEXT: Final[dict[DataType | None, DataType]] = {BYTEA: TEXT, array_of(BYTEA): array_of(TEXT)}


def analyze(
    parsed: ParsedStatement,
    catalog: CatalogView,
    *,
    parameter_types: Sequence[DataType | None],
    session: SessionView,
    fold: Fold,
    new_id: Callable[[], str],
) -> Analysis:
    """Resolve every name and type every expression of the statement. Raise a CrateError if it is invalid.

    Privileges are checked too. A parameter whose type is neither declared nor inferred becomes text. If the analysis
    fails, it is retried with the parameters declared as bytea taken as text.
    """
    given: Sequence[DataType | None] = parameter_types[:PARAMETERS_MAX]
    is_postgres = is_postgres_sql(parsed.text, default=session.is_postgres)
    if is_postgres and session.target.has_microseconds:
        given = [kind and with_micros(kind) for kind in given]
    try:
        for _ in range(2):
            context = Context(catalog, session, fold, new_id, given)
            context.is_postgres = is_postgres
            if session.maintained_uuid:  # The statement may contain the query of a materialized view.
                context.semantics = context.semantics.for_stored_sql(Stored.MATERIALIZED_VIEW, parsed.text)
            context.stores_rows = isinstance(parsed.tree, statement_tree.CreateTableNode | statement_tree.InsertNode)
            for reason in parsed.unenforced:
                is_lock = reason.endswith(NO_LOCKS) and context.enforces_row_locks
                if not is_lock and not (reason.endswith(NO_FOREIGN_KEYS) and context.enforces_foreign_keys):
                    context.report_unenforced(reason)
            warn_of_collations(context, parsed.collations)
            context.require(parsed)
            try:
                statement, tag = _analyze_statement(context, parsed.tree, parsed)
            except ValuesWanted:
                statement = describe_without_values(context, parsed)
                tag = statement.tag
            widen_shared_parameters(context, given)
            if context.are_parameters_resolved:
                break
            given = [kind if kind is not None else TEXT for kind in context.parameter_types]
    except RecursionError:
        raise StatementTooComplex("Statement is nested too deeply") from None
    except CrateError:
        if _AS_TEXT.keys().isdisjoint(parameter_types):
            raise
        as_text = [_AS_TEXT.get(kind, kind) for kind in parameter_types]
        return analyze(parsed, catalog, parameter_types=as_text, session=session, fold=fold, new_id=new_id)
    _refuse_hidden_types(catalog, parameter_types)
    check_outer_values(context)
    watch_parameters(context)
    types = [kind if kind is not None else TEXT for kind in context.parameter_types]
    types += [TEXT] * (parsed.parameters - len(types))
    return Analysis(
        statement=statement,
        parameter_types=tuple(types),
        raw_parameters=frozenset(
            i for i in context.parameters_for_inferred_types if context.parameter_uses.get(i) == 1
        ),
        key_parameters=context.key_parameters,
        numeric_keys=context.numeric_keys,
        lossy_parameters=context.lossy_parameters,
        rounded_parameters=list_parameter_precisions(context),
        may_overflow=context.may_overflow,
        search_parameters=tuple(sorted(context.search_parameters)),
        tag=tag,
        is_cacheable=context.is_cacheable,
        reads_catalog=context.reads_catalog,
        calls_user_functions=context.calls_user_functions,
        notices=tuple(dict.fromkeys(context.notices)),
        materialized=tuple(context.materialized),
        lockings=context.lockings,
        path_notes=context.paths.path_notes,
        has_hidden_rows=context.has_hidden_rows,
        may_fail_on_hidden_rows=context.may_fail_on_hidden_rows,
        filtered_relations=tuple(dict.fromkeys(context.filtered_relations)),
    )


def _refuse_hidden_types(catalog: CatalogView, declared: Sequence[DataType | None]) -> None:
    """Raise TypeUnknown if a parameter is declared with a user-defined type that the user may not see.

    A client declares these types by oid, which bypasses the visibility check of a lookup by name.
    """
    if catalog.access.is_superuser:
        return
    for outer in filter(None, declared):
        for kind in user_types_in(outer):
            if not catalog.sees_type(kind):
                raise TypeUnknown(f"type with OID {type_oid(kind)} does not exist")


def _analyze_statement(
    context: Context, node: statement_tree.Statement, parsed: ParsedStatement
) -> tuple[AnalyzedStatement, str]:
    """Return the analyzed statement and its command tag, if the user and the cluster may run it."""
    if isinstance(node, statement_tree.UpdateNode | statement_tree.DeleteNode) and (
        meant := context.name_after_only(node.name, node.alias)
    ):
        node = msgspec.structs.replace(node, name=meant, alias=None)
    node = cut_long_names(context, node)
    check_statement_privileges(context, node)
    if parsed.parameter_places:
        raise ValuesWanted
    context.require(node)
    context.restores_own_table = context.dump_mode == RESTORE and has_hints(parsed.text)
    statement, tag = _analyze_by_kind(context, node, parsed)
    if isinstance(statement, AnalyzedDirect):
        context.require(statement.plan)
    return statement, tag


def _analyze_by_kind(
    context: Context, node: statement_tree.Statement, parsed: ParsedStatement
) -> tuple[AnalyzedStatement, str]:
    # pg_dump unites oids with a regclass, which in PostgreSQL gives oids.
    context.catalog.has_postgres_spelling = (
        context.session.settings.get(CATALOG_SPELLING) == POSTGRES
        and context.dump_mode != DUMP
        and not isinstance(node, statement_tree.DdlStatement)
        and not context.catalog.is_in_stored_sql
    )
    if context.session.routines and (use := analyze_routine_use(context, node)):
        return use, use.tag
    match node:
        case statement_tree.RoutineNode():
            routine = analyze_routine(context, node)
            return routine, routine.tag
        case statement_tree.AlterTableNode() | statement_tree.CreateIndexNode() if script := plan_array_types(
            context, node, parsed.text
        ):
            return wrap_plan(script, "ALTER" if isinstance(node, statement_tree.AlterTableNode) else "CREATE INDEX")
        case tree.Query():
            node, calls = extract_session_calls(context, node)
            context.final_query = None if context.session.maintained_uuid else node
            found = analyze_top_level_query(context, node)
            return AnalyzedSessionCalls(query=found, calls=calls) if calls else found, "SELECT"
        case statement_tree.InsertNode() | statement_tree.DeleteNode(is_truncate=False) if view := find_owned_rollup(
            context, node.name
        ):
            is_insert = isinstance(node, statement_tree.InsertNode)
            return analyze_history_change(context, node, view), "INSERT 0" if is_insert else "DELETE"
        case statement_tree.RefreshMaterializedViewNode(has_data=True) if context.dump_mode == RESTORE and (
            restore := analyze_history_restore(context, node.name)
        ):
            return restore, "REFRESH"
        case statement_tree.AlterTableNode(action="add") if view := find_owned_rollup(context, node.name):
            return AnalyzedDirect(plan=add_aggregates(context, node, view), columns=None, tag="ALTER"), "ALTER"
        case statement_tree.DeleteNode(is_truncate=True) if script := plan_truncate(context, node, parsed.text):
            return AnalyzedDirect(plan=script, columns=None, tag="TRUNCATE TABLE"), "TRUNCATE TABLE"
        case statement_tree.InsertNode():
            return inserts.analyze_insert(context, node), "INSERT 0"
        case statement_tree.UpdateNode():
            return update_delete.analyze_update(context, node, may_change_key=True), "UPDATE"
        case statement_tree.DeleteNode():
            return update_delete.analyze_delete(context, node), "TRUNCATE TABLE" if node.is_truncate else "DELETE"
        case statement_tree.MergeNode() | statement_tree.WithNode():
            return analyze_multi_step(context, node, parsed.parameters)
        case statement_tree.CopyFromNode():
            return copy_from.analyze_copy_from(context, node), "COPY"
        case statement_tree.CopyStreamNode():
            return AnalyzedDirect(plan=analyze_copy_stream(context, node), columns=None, tag="COPY"), "COPY"
        case statement_tree.RuleStatement():
            leave_event_loop()
            from cratepy.sql.analyze.ddl.rules import analyze_rule_statement

            tag = node.action.upper()
            return AnalyzedDirect(plan=analyze_rule_statement(context, node), columns=None, tag=tag), tag
        case statement_tree.CopyToNode():
            return copy_to.analyze_copy_to(context, node), "COPY"
        case statement_tree.ExplainStatement():
            return _analyze_explain(context, node, parsed), "EXPLAIN"
        case statement_tree.DeclareStatement():
            if node.query.has_locks and context.enforces_row_locks and (node.is_holdable or node.is_scrollable):
                raise UnsupportedFeature("A cursor with SCROLL or WITH HOLD cannot have FOR UPDATE or FOR SHARE")
            declared = AnalyzedDeclare(
                name=node.name,
                query=analyze_top_level_query(context, node.query),
                is_scrollable=node.is_scrollable,
                is_holdable=node.is_holdable,
            )
            return declared, "DECLARE"
        case statement_tree.ShowStatement():
            return shows.analyze_show(context, node), "SHOW"
    if isinstance(node, statement_tree.RoleStatement):
        return analyze_role_statement(context, node)
    if isinstance(node, statement_tree.SnapshotStatement):
        return snapshots.analyze_snapshot_statement(context, node)
    if isinstance(node, statement_tree.SnapshotPolicyStatement):
        return analyze_policy_statement(context, node)
    if isinstance(node, statement_tree.ReplicationStatement):
        analyzed = analyze_replication_statement(context, node)
        return analyzed, analyzed.tag
    if isinstance(node, statement_tree.DdlStatement):
        statement, tag = dispatch.analyze_ddl(context, node)
        script = (
            plan_key_drops(context, node, parsed.text, statement.plan) if type(statement) is AnalyzedDirect else None
        )
        return (statement, tag) if script is None else wrap_plan(script, tag)
    if isinstance(node, statement_tree.SessionStatement):
        return sessions.analyze_session_statement(context, node)
    assert_never(node)


def analyze_top_level_query(context: Context, node: tree.Query) -> AnalyzedQuery:
    """Analyze a top-level query."""
    result = name_relations(context, analyze_query(context, node, parent=None, with_names={}))
    scales = find_column_scales(context, result.relation, result.columns)
    return AnalyzedQuery(
        relation=result.relation,
        columns=result.columns,
        tables=tuple(context.tables),
        scales=scales,
        origins=find_origins(context, result.relation, result.columns),
    )


def _analyze_explain(
    context: Context, node: statement_tree.ExplainStatement, parsed: ParsedStatement
) -> AnalyzedExplain:
    from cratepy.errors import SQLParseError  # needed only for these errors

    if node.is_analyze and context.session.is_postgres:  # Its tools ask for all details at once.
        node = msgspec.structs.replace(node, is_verbose=False, shows_costs=False)
    for other, is_given in (("VERBOSE", node.is_verbose), ("COSTS", node.shows_costs)):
        if node.is_analyze and is_given:
            raise SQLParseError(f"The ANALYZE and {other} options are not allowed together")
    context.is_postgres = is_postgres_sql(node.text, default=context.is_postgres)
    context.stores_rows = isinstance(node.statement, statement_tree.InsertNode)
    statement, tag = _analyze_statement(context, node.statement, parsed)
    return AnalyzedExplain(
        statement=statement,
        text=node.text,
        tag=tag,
        is_verbose=node.is_verbose,
        is_analyze=node.is_analyze,
        shows_costs=node.shows_costs and not context.has_hidden_rows,
        has_hidden_rows=context.has_hidden_rows,
        is_json=node.is_json,
    )
