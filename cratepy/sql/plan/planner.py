"""Turns an analyzed statement into its plan. This is the entry point of the planner.

A query is optimized, rewritten to a row count or a read by key if possible, and cut into phases. Statements that
contain a query (UPDATE, DELETE, INSERT from a query, cursors, EXPLAIN) plan it and embed it in their own plan.

EXPLAIN returns the logical plan and the phases in one row; VERBOSE adds a row for each rule that changed something. For
INSERT from a query, UPDATE and DELETE it shows how the rows are found. Statements other than queries, these writes and
COPY cannot be explained.
"""

from __future__ import annotations

import itertools
import textwrap
from collections.abc import Callable, Iterator
from dataclasses import field, replace
from functools import partial
from typing import Final, assert_never

import msgspec

from cratepy.errors import NO_MASTER, NoMaster, ShardUnavailable, UnsupportedFeature, VersioningValidation
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.cluster.commands import PutObjects
from cratepy.model.cluster.state import ClusterState
from cratepy.model.masking import mask_secrets
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.external import ForeignQuery
from cratepy.model.plan.plans import (
    MATERIALIZED_FOR_STEPS,
    UNSHARED,
    CommandPlan,
    CreateTableAsPlan,
    DeclarePlan,
    DeletePlan,
    ExplainedWrite,
    ExplainPlan,
    InsertPlan,
    KeyUpdatePlan,
    MultiStepPlan,
    Phase,
    Plan,
    QueryPlan,
    Recheck,
    RewritePlan,
    RowLocking,
    SessionCallsPlan,
    SubPlan,
    UpdatePlan,
    direct_leaf,
    list_usual_parts,
)
from cratepy.model.plan.relations import (
    ExternalScan,
    Limit,
    OutputColumn,
    Project,
    Relation,
    Scan,
    Values,
    output_columns,
)
from cratepy.model.plan.rollup_reads import RollupRead
from cratepy.model.plan.row_conversions import RowConversion, RowUpdate
from cratepy.model.plan.row_locks import CANDIDATE_COUNT
from cratepy.model.plan.walk import operators
from cratepy.model.settings.access_paths import AccessPath, PlanningScope, may_try, run_path
from cratepy.model.settings.session_settings import TRANSACTIONS
from cratepy.plan_analysis.partition_pruning import filters_whole_partitions
from cratepy.protocols.node.capabilities import Capability
from cratepy.resources.work_budget import count_steps_apart
from cratepy.sql.analyzed_statements import (
    SEQ_NO_USAGE,
    SESSION_CALLS,
    Analysis,
    AnalyzedCopyFrom,
    AnalyzedCopyTo,
    AnalyzedCreateTableAs,
    AnalyzedDeclare,
    AnalyzedDelete,
    AnalyzedDirect,
    AnalyzedExplain,
    AnalyzedHistoryChange,
    AnalyzedInsert,
    AnalyzedLocking,
    AnalyzedMultiStep,
    AnalyzedQuery,
    AnalyzedSessionCalls,
    AnalyzedStatement,
    AnalyzedUpdate,
)
from cratepy.sql.plan.cost.cardinality import estimate_cardinality
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.direct_reads import as_key_read, as_row_count
from cratepy.sql.plan.distribute.physical import plan_query
from cratepy.sql.plan.explain import (
    JsonPlan,
    Note,
    logical_text,
    logical_tree,
    no_note,
    operator_node,
    phases_text,
    row_by_row_text,
    tree_text,
)
from cratepy.sql.plan.formatting import expression_text
from cratepy.sql.plan.key_leaves import split_key_reads
from cratepy.sql.plan.lookups.parts import KeySplit
from cratepy.sql.plan.materialized import Definition, list_in_reading_order, plan_materialized, put_key_conditions_first
from cratepy.sql.plan.optimizer import Optimized, Step, optimize
from cratepy.sql.plan.partition_deletes import build_partition_query
from cratepy.sql.plan.repeated_sums import share_repeated_sums
from cratepy.sql.plan.rollups.reading import RollupCatalog, attach_reads, describe_reads, read_rollups
from cratepy.sql.plan.rules.constants import Fold
from cratepy.sql.plan.unique_columns import with_unique_columns
from cratepy.sql.plan.verification import verify_types
from cratepy.support.records import dataclass
from cratepy.types.data_types import JSON, TEXT
from cratepy.types.display_scales import with_display_scales


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannerContext:
    """Everything other than the statement that its plan depends on."""

    state: ClusterState
    handler_id: str
    fold: Fold
    estimates: Estimates
    #: The session settings that differ from their defaults, and the notes of the statement's access paths.
    paths: PlanningScope = field(default_factory=PlanningScope)
    #: The statement's materialized WITH queries, by their numbers.
    materialized: tuple[Definition, ...] = ()
    #: True while planning one step of a multi-step statement.
    is_step: bool = False
    #: None if rollups are not to be considered.
    rollups: RollupCatalog | None = None
    #: The numbers for rows that the planner itself materializes. Those of WITH queries are not negative.
    slots: Iterator[int] = field(default_factory=lambda: itertools.count(-1, -1))

    def optimize(self, relation: Relation, first_slot: int = 0) -> Optimized:
        """Optimize a relation for the nodes of the cluster."""
        has_positions = self.state.all_nodes_have(Capability.SET_POSITIONS)
        return optimize(
            relation, self.fold, self.paths, self.estimates, has_positions=has_positions, first_slot=first_slot
        )

    def with_materialized(self, analysis: Analysis) -> PlannerContext:
        """Return a copy of the context with the materialized queries of a statement."""
        if not (queries := analysis.materialized):
            return self
        estimates = self.estimates.with_materialized(enumerate(queries))
        definitions = (Definition(query, locking=analysis.lockings.get(number)) for number, query in enumerate(queries))
        return replace(self, materialized=tuple(definitions), estimates=estimates)


@dataclass(frozen=True, slots=True)
class PlannedStatement:
    """A statement's plan and its result columns, which are None if it has no result set."""

    plan: Plan
    columns: tuple[OutputColumn, ...] | None


@dataclass(frozen=True, slots=True)
class PlannedQuery:
    """A query's physical plan, its columns, and the optimized logical plan that it came from."""

    plan: QueryPlan
    columns: tuple[OutputColumn, ...]
    optimized: Optimized


def plan_statement(statement: AnalyzedStatement, context: PlannerContext) -> PlannedStatement:
    """Return the plan of an analyzed statement.

    Raises the CrateError of a failing constant expression, or ShardUnavailable. A write that needs an unavailable shard
    raises NoMaster instead if there is no master.
    """
    try:
        return _dispatch_statement(statement, context)
    except ShardUnavailable as error:
        if context.state.master_id is None and isinstance(statement, AnalyzedInsert | AnalyzedUpdate | AnalyzedDelete):
            # Without a master all writes are refused, whatever else is missing.
            raise NoMaster(NO_MASTER) from error
        raise


def _dispatch_statement(statement: AnalyzedStatement, context: PlannerContext) -> PlannedStatement:
    """Dispatch on the kind of statement and build its plan."""
    match statement:
        case AnalyzedQuery():
            query = plan_analyzed_query(statement, context)
            return PlannedStatement(query.plan, query.columns)
        case AnalyzedInsert():
            return PlannedStatement(_plan_insert(statement, context), statement.columns)
        case AnalyzedCreateTableAs():
            plan = CreateTableAsPlan(command=statement.command, insert=_plan_insert(statement.insert, context))
            return PlannedStatement(plan, statement.insert.columns)
        case AnalyzedUpdate(key_update=RowUpdate() as change):
            return PlannedStatement(_plan_key_update(statement, change, context), None)
        case AnalyzedUpdate():
            return PlannedStatement(_plan_update(statement, context), statement.columns)
        case AnalyzedDelete():
            return PlannedStatement(_plan_delete(statement, context), statement.columns)
        case AnalyzedHistoryChange():
            return PlannedStatement(_plan_history_change(statement, context), None)
        case AnalyzedMultiStep():
            return _plan_multi_step(statement, context)
        case AnalyzedSessionCalls(calls=calls):
            query = plan_analyzed_query(statement.query, context)
            types = {index: SESSION_CALLS[name][2] for index, name in calls}
            columns = tuple(
                OutputColumn(c.id, c.name, types.get(index, c.type)) for index, c in enumerate(query.columns)
            )
            return PlannedStatement(SessionCallsPlan(query=query.plan, calls=calls), columns)
        case AnalyzedCopyFrom():
            return PlannedStatement(statement.plan, statement.columns)
        case AnalyzedCopyTo():
            found = plan_analyzed_query(statement.query, context, may_be_direct=False).plan
            return PlannedStatement(msgspec.structs.replace(statement.plan, query=found), None)
        case AnalyzedExplain():
            return _plan_explain(statement, context)
        case AnalyzedDeclare():
            cursor = DeclarePlan(
                name=statement.name,
                query=plan_analyzed_query(statement.query, context).plan,
                is_scrollable=statement.is_scrollable,
                is_holdable=statement.is_holdable,
            )
            return PlannedStatement(cursor, None)
        case AnalyzedDirect():
            return PlannedStatement(statement.plan, statement.columns)
        case _:
            assert_never(statement)


def _plan_multi_step(statement: AnalyzedMultiStep, context: PlannerContext) -> PlannedStatement:
    """Plan each step of a MERGE or data-modifying WITH, and combine them into one plan."""
    planned = [plan_statement(step, replace(context, is_step=True)) for step in statement.steps]
    steps = tuple(
        planned_part.plan
        for planned_part in planned
        if isinstance(planned_part.plan, QueryPlan | InsertPlan | UpdatePlan | DeletePlan)
    )
    rematch = _plan_retry(statement.rematch, replace(context, is_step=True))
    plan = MultiStepPlan(steps=steps, first_parameter=statement.first_parameter, merge=statement.merge, rematch=rematch)
    return PlannedStatement(plan, planned[-1].columns if statement.merge is None else None)


def plan_analyzed_query(
    query: AnalyzedQuery, context: PlannerContext, *, may_be_direct: bool = True, is_for_change: bool = False
) -> PlannedQuery:
    """Plan a query, including the materialized WITH queries that it reads.

    ``may_be_direct`` allows a plan that is only a read by key or a row count, which cannot fall back to a scan and
    keeps all its rows in memory. With ``is_for_change``, rows are read by key whenever possible, even if that access
    path is closed, because a scan would miss the newest writes.
    """
    plan = partial(_plan_with_materialized, may_be_direct=may_be_direct, is_for_change=is_for_change)
    sharing, sharing_context = _share_sums(query, context)
    planned = plan(sharing, sharing_context)
    if sharing is query:
        return planned
    subplans = (*planned.plan.subplans, SubPlan(slot=0, kind=UNSHARED, plan=plan(query, context).plan))
    return replace(planned, plan=msgspec.structs.replace(planned.plan, subplans=subplans))


def _plan_with_materialized(
    query: AnalyzedQuery, context: PlannerContext, *, may_be_direct: bool, is_for_change: bool
) -> PlannedQuery:
    """Plan a query and the materialized relations that it reads."""
    planned = _plan_phases(query, context, may_be_direct=may_be_direct, is_for_change=is_for_change)
    if not context.materialized:
        return planned

    def plan_with_query(relation: Relation, first_slot: int) -> QueryPlan:
        with_query = AnalyzedQuery(
            relation=relation,
            columns=output_columns(relation),
            fresh_tables=query.fresh_tables,
            written_tables=query.written_tables,
        )
        return _plan_phases(with_query, context, may_be_direct=False, is_for_change=False, first_slot=first_slot).plan

    subplans = plan_materialized(
        query.relation,
        planned.plan,
        context.materialized,
        plan_with_query,
        partial(_plan_locking, context),
        is_step=context.is_step,
    )
    return replace(planned, plan=msgspec.structs.replace(planned.plan, subplans=subplans))


def _plan_locking(context: PlannerContext, number: int, locking: AnalyzedLocking) -> SubPlan:
    """Plan a query with a locking clause. Its rows are kept, so that a recheck of a write locks no others."""
    rows = {**context.estimates.materialized_rows, **{given.slot: 1 for given in locking.inputs}}
    context = replace(context, estimates=replace(context.estimates, materialized_rows=rows))

    def plan(relation: Relation, within: PlannerContext) -> QueryPlan:
        query = AnalyzedQuery(relation=relation, columns=output_columns(relation))
        return _plan_phases(query, within, may_be_direct=True, is_for_change=False).plan

    bounds: tuple[Expression, ...] | QueryPlan = ()
    if locking.bounds is not None:
        is_constant = isinstance(locking.bounds.child, Values)
        bounds = (
            tuple(item.expression for item in locking.bounds.items) if is_constant else plan(locking.bounds, context)
        )
    search = plan(Limit(locking.candidates, CANDIDATE_COUNT) if bounds else locking.candidates, context)
    recheck = plan(locking.recheck, replace(context, paths=PlanningScope(context.paths.settings, {})))
    outer_values = None if locking.outer_values is None else plan(locking.outer_values, context)
    planned = RowLocking(
        inputs=locking.inputs, recheck=recheck, bounds=bounds, is_ordered=locking.is_ordered, outer_values=outer_values
    )
    return SubPlan(slot=number, kind=MATERIALIZED_FOR_STEPS, plan=search, locking=planned)


def _share_sums(query: AnalyzedQuery, context: PlannerContext) -> tuple[AnalyzedQuery, PlannerContext]:
    """Materialize the sums of floats that the query computes more than once."""
    is_rollup = context.rollups.reads_groups if context.rollups is not None else lambda _: False
    relation, definitions = share_repeated_sums(query.relation, context.materialized, is_rollup)
    if len(definitions) == len(context.materialized):
        return query, context
    numbers = list_in_reading_order([relation], definitions)
    estimates = context.estimates.with_materialized((number, definitions[number].relation) for number in numbers)
    context = replace(context, materialized=tuple(definitions), estimates=estimates)
    return msgspec.structs.replace(query, relation=relation), context


def _plan_phases(
    query: AnalyzedQuery, context: PlannerContext, *, may_be_direct: bool, is_for_change: bool, first_slot: int = 0
) -> PlannedQuery:
    """Optimize a query, apply foreign pushdown and direct reads, and cut it into phases."""
    relation = with_unique_columns(query.relation)
    columns = output_columns(relation)
    reads: list[RollupRead] = []
    steps = list(operators(relation))
    if context.rollups is not None and any(map(context.rollups.concerns, steps)):
        relation, reads = read_rollups(relation, context.rollups, context.paths, context.fold)
    optimized = context.optimize(relation, first_slot)
    if any(definition.key_ids for definition in context.materialized):
        optimized = _map_trees(optimized, partial(put_key_conditions_first, definitions=context.materialized))
    if any(isinstance(step, ExternalScan) and isinstance(step.origin, ForeignQuery) for step in steps):
        from cratepy.sql.plan.foreign_pushdown import push_down_to_foreign

        optimized = _map_trees(optimized, push_down_to_foreign)
    direct: Relation | None = None
    key_paths = PlanningScope({}, context.paths.path_notes) if is_for_change else context.paths
    slots = None if reads else context.slots
    if may_be_direct and not optimized.subqueries:
        direct = _rewrite_as_direct_read(optimized.relation, columns, context, key_paths)
    changes = list(optimized.steps)
    plan = plan_query(
        optimized if direct is None else replace(optimized, relation=direct),
        columns=columns,
        tables=query.tables,
        state=context.state,
        handler_id=context.handler_id,
        estimates=context.estimates,
        paths=context.paths,
        steps=changes,
        slots=slots,
        split_keys=partial(_split_keys, context, key_paths, slots, query.written_tables),
        fresh_tables=query.fresh_tables,
        first_slot=first_slot,
        changed_id=columns[0].id if is_for_change and not context.is_step else None,
    )
    optimized = replace(optimized, steps=tuple(changes))
    verify_types((query.relation, optimized.relation), plan)
    if query.scales:
        pairs = zip(columns, query.scales, strict=True)
        columns = tuple(
            OutputColumn(column.id, column.name, with_display_scales(column.type, iter(scales)))
            for column, scales in pairs
        )
        plan = msgspec.structs.replace(plan, columns=columns)
    if query.origins:
        placed = zip(columns, query.origins, strict=True)
        columns = tuple(msgspec.structs.replace(column, origin=origin) for column, origin in placed)
        plan = msgspec.structs.replace(plan, columns=columns)
    return PlannedQuery(attach_reads(plan, reads) if reads else plan, columns, optimized)


def _map_trees(optimized: Optimized, change: Callable[[Relation], Relation]) -> Optimized:
    """Apply a rewrite to a query and to each of its subqueries."""
    subqueries = tuple(replace(subquery, relation=change(subquery.relation)) for subquery in optimized.subqueries)
    return replace(optimized, relation=change(optimized.relation), subqueries=subqueries)


def _rewrite_as_direct_read(
    relation: Relation, columns: tuple[OutputColumn, ...], context: PlannerContext, key_paths: PlanningScope
) -> Relation | None:
    """Rewrite the query to a row count or a read by key, which need no distributed phases, or return None."""
    count = run_path(AccessPath.ROW_COUNTS, context.paths, as_row_count, relation, columns, context.state)
    return count or run_path(AccessPath.KEY_READS, key_paths, as_key_read, relation, context.state)


def _split_keys(
    context: PlannerContext,
    paths: PlanningScope,
    slots: Iterator[int] | None,
    skipped: tuple[str, ...],
    relation: Relation,
) -> KeySplit | None:
    """Take the reads by key out of a larger query, unless that access path is closed. Its execution notes the path."""
    if not may_try(AccessPath.KEY_READS, paths):
        return None
    return split_key_reads(relation, context.state, context.estimates, slots, skipped)


def _plan_insert(statement: AnalyzedInsert, context: PlannerContext) -> InsertPlan:
    """Return the INSERT's plan, with its source query and the subqueries of ON CONFLICT planned."""
    plan = statement.plan
    if plan.conflict is not None and statement.conflict_query is not None:
        rows = plan.columns_data[0] if plan.columns_data else plan.rows
        written = () if rows is not None and len(rows) == 1 else (plan.table_uuid,)
        subqueries = msgspec.structs.replace(statement.conflict_query, written_tables=written)
        query = plan_analyzed_query(subqueries, context, may_be_direct=False).plan
        plan = msgspec.structs.replace(plan, conflict=msgspec.structs.replace(plan.conflict, query=query))
    if statement.query is None:
        return plan
    query = plan_analyzed_query(statement.query, context, may_be_direct=False).plan
    return msgspec.structs.replace(plan, query=query)


def _plan_row_lookup(statement: AnalyzedUpdate | AnalyzedDelete, context: PlannerContext) -> QueryPlan:
    """Plan the query that finds the rows of an UPDATE or DELETE.

    Raises VersioningValidation if the statement expects a version and its rows cannot be found by key, without a scan.
    """
    find = plan_analyzed_query(statement.find, context, is_for_change=True).plan
    if statement.expects_version:
        sources = (source for part in list_usual_parts(find) for phase in part.phases for source in phase.shards)
        if any(source.scanned_uuid == statement.table_uuid for source in sources):
            # A scan sees the last refresh, so the version that it compares may be stale.
            raise VersioningValidation(SEQ_NO_USAGE)
    return find


def _plan_recheck(statement: AnalyzedUpdate | AnalyzedDelete, context: PlannerContext) -> Recheck:
    query = _plan_retry(statement.recheck_query, context)
    return msgspec.structs.replace(statement.recheck, query=query)


def _plan_retry(query: AnalyzedQuery | None, context: PlannerContext) -> QueryPlan | None:
    """Plan a query that runs only after a conflict with another writer, and so leaves no notes of its access paths."""
    if query is None:
        return None
    context = replace(context, paths=PlanningScope(context.paths.settings, {}))
    with count_steps_apart():
        return plan_analyzed_query(query, context, is_for_change=True).plan


def _plan_update(statement: AnalyzedUpdate, context: PlannerContext) -> UpdatePlan:
    return UpdatePlan(
        table_uuid=statement.table_uuid,
        table=statement.table,
        find=_plan_row_lookup(statement, context),
        recheck=_plan_recheck(statement, context),
        assignments=statement.assignments,
        defaults=statement.defaults,
        generated=statement.generated,
        checks=statement.checks,
        table_columns=context.state.tables[statement.table_uuid].definition.columns,
        returning=statement.returning,
        expects_version=statement.expects_version,
        moves_rows=statement.moves_rows,
        drawn=statement.drawn,
        returns_old_ids=statement.returns_old_ids,
    )


def _plan_key_update(statement: AnalyzedUpdate, change: RowUpdate, context: PlannerContext) -> KeyUpdatePlan:
    """Plan an UPDATE of a primary key, as a rewrite that leaves the table's definition as it is."""
    table = context.state.tables[statement.table_uuid].definition
    rewrite = RewritePlan(
        target=table,
        conversion=RowConversion(update=change),
        used_columns=tuple(column for column in table.columns if column.name in table.primary_key),
        moves_rows=True,
        changes_values=True,
    )
    return KeyUpdatePlan(update=_plan_update(statement, context), rewrite=rewrite)


def _plan_delete(statement: AnalyzedDelete, context: PlannerContext) -> DeletePlan:
    """Plan a DELETE, as a drop of whole partitions if possible and otherwise row by row."""
    is_transactional = context.paths.settings.get(TRANSACTIONS) == "on"  # A dropped partition cannot come back.
    dropped = None if is_transactional else _plan_partition_drop(statement, context)
    if dropped is not None:
        return DeletePlan(
            table_uuid=statement.table_uuid,
            table=statement.table,
            find=dropped,
            refreshes=statement.refreshes,
            drops_partitions=True,
        )
    return DeletePlan(
        table_uuid=statement.table_uuid,
        table=statement.table,
        find=_plan_row_lookup(statement, context),
        recheck=_plan_recheck(statement, context),
        returning=statement.returning,
        expects_version=statement.expects_version,
        refreshes=statement.refreshes,
        table_columns=context.state.tables[statement.table_uuid].definition.columns if statement.returning else (),
    )


def _plan_history_change(statement: AnalyzedHistoryChange, context: PlannerContext) -> Plan:
    """Plan a change of a rollup's expired rows. A DELETE never drops partitions, which have other rows too."""
    write = statement.write
    if isinstance(write, AnalyzedInsert):
        return msgspec.structs.replace(statement.plan, write=_plan_insert(write, context))
    find = plan_analyzed_query(write.find, context, may_be_direct=False).plan
    return msgspec.structs.replace(
        statement.plan, write=DeletePlan(table_uuid=write.table_uuid, table=write.table, find=find)
    )


def _plan_partition_drop(statement: AnalyzedDelete, context: PlannerContext) -> QueryPlan | None:
    """Return ``DeletePlan.find`` for a DELETE that can drop whole partitions, or None if it must delete row by row.

    The table must be partitioned, and of its columns WHERE may refer only to partition columns. RETURNING or a version
    check rules it out.
    """
    table = context.state.tables.get(statement.table_uuid)
    if table is None or not table.definition.partitioned_by or statement.returning or statement.expects_version:
        return None
    query = None if context.is_step else build_partition_query(statement.find, context.state)
    if query is not None:
        # A partition goes with its newest rows, so the subqueries that decide on it have to see the newest rows too.
        return plan_analyzed_query(msgspec.structs.replace(query, fresh_tables=query.tables), context).plan
    optimized = context.optimize(statement.find.relation)
    scan = optimized.relation
    while isinstance(scan, Project):
        scan = scan.child
    if optimized.subqueries or not isinstance(scan, Scan) or scan.matches or not filters_whole_partitions(scan):
        return None
    phase = Phase(id=0, nodes=(context.handler_id,), relation=scan, output=None)
    return QueryPlan(phases=(phase,), columns=output_columns(scan))


# --- EXPLAIN ---------------------------------------------------------------------------------------------------------


_COLUMNS: Final = (OutputColumn(1, "QUERY PLAN", TEXT),)
_JSON_COLUMNS: Final = (OutputColumn(1, "QUERY PLAN", JSON),)
_VERBOSE_COLUMNS: Final = (OutputColumn(1, "STEP", TEXT), OutputColumn(2, "QUERY PLAN", TEXT))


@dataclass(frozen=True, slots=True)
class _Explanation:
    """The plan of a statement or step, as the ``tree`` of FORMAT JSON or else as the ``lines`` of the result."""

    tree: JsonPlan = field(default_factory=dict)
    lines: tuple[tuple[str, ...], ...] = ()
    #: Set if it is a query, which ANALYZE runs as it is.
    query: QueryPlan | None = None


def _plan_explain(explain: AnalyzedExplain, context: PlannerContext) -> PlannedStatement:
    explained = _explain(explain.statement, explain, context)
    analyzed = (explained.query or _plan_explained_write(explain, context)) if explain.is_analyze else None
    # As in PostgreSQL, the JSON is an array of one object.
    lines = ((msgspec.json.encode([{"Plan": explained.tree}]).decode(),),) if explain.is_json else explained.lines
    plan = ExplainPlan(lines=lines, analyze=analyzed, text=explain.text, has_hidden_rows=explain.has_hidden_rows)
    if explain.is_json:
        return PlannedStatement(plan, _JSON_COLUMNS)
    return PlannedStatement(plan, _VERBOSE_COLUMNS if explain.is_verbose else _COLUMNS)


def _plan_explained_write(explain: AnalyzedExplain, context: PlannerContext) -> ExplainedWrite:
    """Plan the write that EXPLAIN ANALYZE runs. Raises UnsupportedFeature for any other statement."""
    planned = plan_statement(explain.statement, context)
    plan = planned.plan
    is_truncate = isinstance(plan, DeletePlan) and plan.refreshes
    if is_truncate or not isinstance(plan, InsertPlan | UpdatePlan | KeyUpdatePlan | DeletePlan | MultiStepPlan):
        raise UnsupportedFeature("EXPLAIN ANALYZE is supported for queries, INSERT, UPDATE, DELETE and MERGE only")
    return ExplainedWrite(plan=plan, columns=planned.columns, tag=explain.tag)


def _explain(statement: AnalyzedStatement, options: AnalyzedExplain, context: PlannerContext) -> _Explanation:
    """Describe the plan of a statement, or of one step of it."""
    match statement:
        case AnalyzedInsert(query=None, plan=insert):
            text = f"InsertFromValues[{insert.table} | {', '.join(insert.targets)}]"
        case AnalyzedCopyFrom(plan=copy):
            settings = ", ".join(f"{name} = {value!r}" for name, value in copy.options.items())
            text = mask_secrets(f"CopyFrom[{copy.table} | {expression_text(copy.uris)} | {settings}]")
        case AnalyzedDirect(plan=CommandPlan(command=PutObjects(objects=(RuleGroup() as group,)))):
            # The analyzer has checked all rules, so this validates a group without storing it.
            text = f"RuleGroup[{group.name} | {', '.join(rule.name for rule in group.rules)}]"
        case AnalyzedMultiStep():
            return _explain_steps(statement, options, replace(context, is_step=True))
        case _:
            return _explain_query(statement, options, context)
    return _Explanation(operator_node(text), (("Final logical plan", text) if options.is_verbose else (text,),))


def _explain_steps(statement: AnalyzedMultiStep, options: AnalyzedExplain, context: PlannerContext) -> _Explanation:
    """Describe a MERGE, or a WITH that writes, by its steps in the order in which they run."""
    head = f"{'With' if statement.merge is None else 'Merge'}[steps={len(statement.steps)}]"
    steps = [_explain(step, options, context) for step in statement.steps]
    if options.is_json:
        return _Explanation(operator_node(head, [step.tree for step in steps]))
    numbered = [(f"Step {number}", line) for number, step in enumerate(steps, 1) for line in step.lines]
    if options.is_verbose:
        return _Explanation(lines=tuple((f"{name}: {stage}", text) for name, (stage, text) in numbered))
    texts = [f"{name}\n{textwrap.indent(text, '  ')}" for name, (text,) in numbered]
    return _Explanation(lines=(("\n".join([head, *texts]),),))


def _explain_query(statement: AnalyzedStatement, options: AnalyzedExplain, context: PlannerContext) -> _Explanation:
    """Describe a query, or a write with the query that provides its rows."""
    head, query = _find_explained_query(statement)
    planned = plan_analyzed_query(
        query,
        context,
        may_be_direct=not isinstance(statement, AnalyzedInsert),
        is_for_change=isinstance(statement, AnalyzedUpdate | AnalyzedDelete),
    )
    runnable = planned.plan if head is None else None
    if options.is_json:
        estimates, is_counted = context.estimates, options.shows_costs and direct_leaf(planned.plan) is None
        tree = logical_tree(
            planned.plan,
            planned.optimized,
            lambda operator: _estimate_rows(operator, estimates) if is_counted else None,
        )
        return _Explanation(tree if head is None else operator_node(head, [tree]), query=runnable)
    note = _rows_note(context.estimates) if options.shows_costs else no_note
    # The phases name the partitions that a condition selects, which may hold nothing but hidden rows.
    placement = "" if options.has_hidden_rows else phases_text(planned.plan, context.state)
    phases = "\n".join(filter(None, (placement, row_by_row_text(planned.plan))))
    text = "\n".join([logical_text(planned.plan, planned.optimized, note), *describe_reads(planned.plan)])
    if head is not None:
        text = "\n".join([head, *("  " + line if i else f"  └ {line}" for i, line in enumerate(text.split("\n")))])
    if options.is_verbose:
        lines = _verbose_lines(with_unique_columns(query.relation), planned.optimized.steps, text, phases, note)
        return _Explanation(lines=lines, query=runnable)
    return _Explanation(lines=(("\n".join(part for part in (text, phases) if part),),), query=runnable)


def _find_explained_query(statement: AnalyzedStatement) -> tuple[str | None, AnalyzedQuery]:
    """Return the EXPLAIN heading of a write (None for a query), and the query that provides its rows.

    Raises UnsupportedFeature for a statement that cannot be explained.
    """
    match statement:
        case AnalyzedQuery():
            return None, statement
        case AnalyzedInsert(query=AnalyzedQuery() as query):
            return f"Insert[{statement.plan.table} | {', '.join(statement.plan.targets)}]", query
        case AnalyzedCopyTo():
            return f"Copy[{statement.plan.table or 'query'}]", statement.query
        case AnalyzedUpdate():
            names = ", ".join(item.name for item in statement.assignments)
            return f"Update[{statement.table} | {names}]", statement.find
        case AnalyzedDelete():
            return f"Delete[{statement.table}]", statement.find
        case _:
            raise UnsupportedFeature(
                "EXPLAIN is supported for queries, INSERT, UPDATE, DELETE, MERGE, COPY and rules only"
            )


def _estimate_rows(relation: Relation, estimates: Estimates) -> float | None:
    """Return the estimated rows of an operator, or None if the sizes of its tables are unknown."""
    return estimates.rows(relation) and estimate_cardinality(relation, estimates)


def _rows_note(estimates: Estimates) -> Note:
    """Return a function that formats an operator's estimated rows for EXPLAIN."""

    def note(relation: Relation) -> str:
        rows = _estimate_rows(relation, estimates)
        return f" (rows={'unknown' if rows is None else format(rows, '.0f')})"

    return note


def _verbose_lines(
    initial: Relation, steps: tuple[Step, ...], final: str, phases: str, note: Note
) -> tuple[tuple[str, ...], ...]:
    """Return the rows of EXPLAIN VERBOSE: the initial plan, the plan after each rule, the final plan and the phases."""
    lines = [("Initial logical plan", tree_text(initial, note))]
    lines.extend((step.rule, tree_text(step.relation, note)) for step in steps)
    lines.append(("Final logical plan", final))
    if phases:
        lines.append(("Phases", phases))
    return tuple(lines)
