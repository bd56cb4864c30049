"""Compiles SQL text into statements with plans. This is the entry point of ``sql``; it is pure and synchronous.

::

    text ─ parse ─► statements ─ analyze ─► AnalyzedStatement ─ plan ─► CompiledStatement

All statements of a text are compiled against the same cluster state. A plan is valid while the parts of the state
that were read for it stay the same (:mod:`cratepy.model.cluster.state_reads`). Errors are CrateErrors with CrateDB's
messages. If one statement cannot be compiled, the whole text fails before anything runs.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Mapping, Sequence, Set

import msgspec

from cratepy.errors import (
    FunctionUnknown,
    RelationUnknown,
    SchemaUnknown,
    SQLParseError,
    TypeUnknown,
    UserFunctionUnknown,
)
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.system_tables import needs_postgres_types
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.cluster.rollup_sources import list_history_tables
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.audit_events import changes_audit_log
from cratepy.model.plan.authorization import authorize_plan
from cratepy.model.plan.key_checks import needs_transaction, with_transactions
from cratepy.model.plan.plans import (
    CompiledStatement,
    DeletePlan,
    ExplainedWrite,
    ExplainPlan,
    NoOperationPlan,
    Plan,
    UpdatePlan,
)
from cratepy.model.plan.relations import PartitionColumn
from cratepy.model.plan.statement_tally import StatementShape
from cratepy.model.plan.statistics import Statistics, no_statistics
from cratepy.model.settings.access_paths import AccessPath, PlanningScope, may_try
from cratepy.model.settings.session_settings import CATALOG_TYPES, DATABASE, DUMP, DUMP_MODE, TRANSACTIONS
from cratepy.plan_analysis.older_forms import fold_to_milliseconds
from cratepy.sql.analyze.analyzer import analyze
from cratepy.sql.analyze.catalog import CatalogView, list_rollups
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.stored_expressions import partition_columns
from cratepy.sql.analyze.query.rollups import describe_rollup
from cratepy.sql.analyzed_statements import Analysis
from cratepy.sql.parse.normalizing import normalize_statement
from cratepy.sql.parse.parser import parse
from cratepy.sql.parse.statement_tree import ParsedStatement
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.planner import PlannerContext, plan_statement
from cratepy.sql.plan.rollups.reading import RollupCatalog
from cratepy.sql.plan.rules.constants import Fold
from cratepy.sql.session_view import SessionView
from cratepy.types.data_types import INTERVAL, DataType

#: The errors for a name that cannot be found. They are refusals if the object exists and is hidden from the user.
_UNKNOWN_NAME_ERRORS = (
    RelationUnknown,
    SchemaUnknown,
    TypeUnknown,
    FunctionUnknown,
    UserFunctionUnknown,
    SQLParseError,
)


def compile_text(
    text: str,
    *,
    parameter_types: Sequence[DataType | None],
    session: SessionView,
    state: ClusterState,
    handler_id: str,
    fold: Fold,
    new_id: Callable[[], str],
    estimates: Mapping[str, int] = {},
    statistics: Statistics = no_statistics,
    busy_nodes: Set[str] = frozenset(),
    chars_max: int | None = None,
) -> list[CompiledStatement]:
    """Parse, analyze, plan and authorize every statement in the text.

    ``fold`` evaluates constant calls, and ``new_id`` generates the uuids of new tables. ``estimates`` are the known row
    counts by table uuid, and ``busy_nodes`` are read only if no other node has the shard; both affect the plan, never
    the result. Only an INSERT … VALUES may be longer than ``chars_max``.

    A simple statement takes a few milliseconds. If ``is_cacheable``, callers cache the result by (text, parameter
    types, session view).
    """
    lacks_micros = not session.target.has_microseconds
    if lacks_micros:
        fold = functools.partial(fold_to_milliseconds, fold)
    catalog = CatalogView(
        state,
        session.search_path,
        session.user,
        has_postgres_types=session.settings.get(CATALOG_TYPES) == "postgres" or needs_postgres_types(text),
        is_ingest=session.is_ingest,
        database=str(session.settings.get(DATABASE, "")),
    )
    catalog.sees_blob_content = session.sees_blob_parts
    if (maintained := state.tables.get(session.maintained_uuid)) is not None:
        catalog.maintain(maintained.definition)
    if session.settings.get(DUMP_MODE) == DUMP:
        history = list_history_tables(state, catalog.access)
        catalog.history_tables = {(table.name.schema, table.name.name): table for table in history}
    paths = PlanningScope(session.settings)
    planner_context = PlannerContext(
        state=state,
        handler_id=handler_id,
        fold=fold,
        estimates=Estimates(
            estimates if may_try(AccessPath.TABLE_SIZES, paths) else {},
            state.tables,
            busy_nodes,
            _memoize_statistics(statistics),
        ),
        rollups=RollupCatalog(
            state=state,
            access=catalog.access,
            list_rollups=functools.partial(state.look_up, list_rollups),
            describe=functools.partial(describe_rollup, state=state, fold=fold),
            maintained_uuid=session.maintained_uuid,
        ),
    )
    compiled: list[CompiledStatement] = []
    for parsed in parse(text, paths, chars_max=chars_max):
        try:
            analysis = analyze(
                parsed, catalog, parameter_types=parameter_types, session=session, fold=fold, new_id=new_id
            )
        except _UNKNOWN_NAME_ERRORS as error:
            error.is_refusal |= catalog.has_hidden_object
            raise
        own_paths = PlanningScope(session.settings, paths.path_notes | analysis.path_notes)
        context = dataclasses.replace(planner_context, paths=own_paths).with_materialized(analysis)
        planned = plan_statement(analysis.statement, context)
        authorize_plan(planned.plan, state, catalog.access)
        has_key_checks = needs_transaction(planned.plan, state)
        if has_key_checks and session.settings.get(TRANSACTIONS) != "on":
            # A session without transactions gets one for this statement, which needs another plan.
            compiled += compile_text(
                parsed.text,
                parameter_types=parameter_types,
                session=msgspec.structs.replace(session, settings=with_transactions(session.settings)),
                state=state,
                handler_id=handler_id,
                fold=fold,
                new_id=new_id,
                estimates=estimates,
                statistics=statistics,
                busy_nodes=busy_nodes,
                chars_max=chars_max,
            )
            continue
        compiled.append(
            CompiledStatement(
                text=parsed.text,
                plan=planned.plan,
                columns=planned.columns,
                parameter_types=analysis.parameter_types,
                raw_parameters=analysis.raw_parameters,
                key_parameters=analysis.key_parameters,
                numeric_keys=analysis.numeric_keys,
                lossy_parameters=analysis.lossy_parameters,
                rounded_parameters=analysis.rounded_parameters,
                may_overflow=analysis.may_overflow,
                search_parameters=analysis.search_parameters,
                parameter_places=parsed.parameter_places,
                search_texts=session.search_texts,
                cuts_intervals=lacks_micros and INTERVAL in analysis.parameter_types,
                tag=analysis.tag,
                is_cacheable=analysis.is_cacheable,
                state_version=state.version,
                reads_catalog=analysis.reads_catalog,
                calls_user_functions=analysis.calls_user_functions,
                uses_user_objects=catalog.has_user_relation or analysis.calls_user_functions,
                notices=analysis.notices,
                needs_transaction=has_key_checks,
                sees_blob_parts=session.sees_blob_parts,
                is_ingest=session.is_ingest,
                refusal=_find_refusal(planned.plan, analysis.tag, catalog),
                filtered_relations=analysis.filtered_relations,
                changes_audit_log=changes_audit_log(planned.plan),
                path_notes=own_paths.path_notes,
                shape=_describe_shape(parsed, planned.plan, catalog, analysis),
            )
        )
    return compiled


def _find_refusal(plan: Plan, tag: str, catalog: CatalogView) -> str:
    """Return the reason why a statement skips something for lack of a privilege, or "" if it does not."""
    skips_hidden = catalog.has_hidden_object and (isinstance(plan, NoOperationPlan) or tag.startswith("DROP"))
    return catalog.tolerated_refusal or (
        "An object was skipped, because the user may not see it" if skips_hidden else ""
    )


def _describe_shape(parsed: ParsedStatement, plan: Plan, catalog: CatalogView, analysis: Analysis) -> StatementShape:
    """Return the shape of a statement. It stays with the plan, so that no execution has to look at the text."""
    schemas = [schema for schema in catalog.search_path if not is_temporary(schema)]
    query_id, text = normalize_statement(parsed, schemas, catalog.is_subcolumn)
    if isinstance(plan, ExplainPlan) and isinstance(plan.analyze, ExplainedWrite):
        plan = plan.analyze.plan
    changes_rows = isinstance(plan, UpdatePlan) or (isinstance(plan, DeletePlan) and not plan.drops_partitions)
    return StatementShape(
        query_id=query_id,
        text=text,
        has_hidden_rows=analysis.has_hidden_rows,
        may_fail_on_hidden_rows=analysis.may_fail_on_hidden_rows,
        reads_changed_rows=changes_rows,
    )


def compile_partition_columns(
    table: TableDefinition, *, state: ClusterState, fold: Fold, new_id: Callable[[], str]
) -> tuple[PartitionColumn, ...]:
    """Return the table's PARTITIONED BY columns, with the analyzed expressions of those that are generated."""
    session = SessionView()
    return partition_columns(Context(CatalogView(state, session.search_path), session, fold, new_id, ()), table)


def _memoize_statistics(statistics: Statistics) -> Statistics:
    """Memoize the statistics function. The optimizer's rules ask repeatedly and must get consistent answers."""
    return functools.cache(statistics)
