"""The physical planner, which cuts an optimized relation into the phases of a :class:`QueryPlan` and assigns them to
nodes.

Rows are moved only where an operator needs rows from several nodes:
- Scans run on the nodes that hold the shards, system tables on the handler node or on every node, and reads by key on
  the handler node.
- Filters, projections and set-returning functions run where their input is.
- Aggregations, joins, window functions and set operations are placed by the modules of those names. They stay where
  their input is if its routing allows that (``locality.py``).
- ``ORDER BY … LIMIT n`` and ``LIMIT n`` run on every node and again on the handler node. A sort without a limit runs on
  the handler node.
- Recursive queries and remaining Apply subqueries run on the handler node, over the results of their independent
  subtrees.

If all rows are on one node, no exchange is added; on the handler node this gives a plan with a single phase. Modelled
on CrateDB's ``ExecutionPlan`` building (``Merge.ensureOnHandler``, ``GroupHashAggregate``, ``HashJoin``).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import assert_never

import msgspec

from cratepy.errors import StatementTooComplex
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Column, SortKey
from cratepy.model.plan.plans import MATERIALIZED, Broadcast, Gather, KeyedQuery, Phase, QueryPlan, SubPlan, TopGroups
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    Barrier,
    ExchangeInput,
    ExternalScan,
    Filter,
    Join,
    KeyRead,
    Limit,
    MaterializedScan,
    OutputColumn,
    Project,
    ProjectSet,
    RecursiveQuery,
    RecursiveReference,
    Relation,
    RowCount,
    Scan,
    SeriesEvaluation,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    Values,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    has_subquery_or_recursion,
    map_all_expressions,
    operators,
    unused_ids,
    with_output,
)
from cratepy.model.settings.access_paths import AccessPath, PlanningScope, is_closed, may_try
from cratepy.plan_analysis.older_forms import without_refinements
from cratepy.plan_analysis.repeatability import depends_on_row_order, is_repeatable_relation, may_differ_between_runs
from cratepy.plan_analysis.shard_pruning import prune_phases
from cratepy.protocols.node.capabilities import Capability
from cratepy.resources.work_budget import count_steps_apart
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.cost.size_hints import add_size_hints
from cratepy.sql.plan.distribute.aggregations import distribute_aggregation
from cratepy.sql.plan.distribute.common_subplans import find_repeated_aggregations, mark_common_aggregations
from cratepy.sql.plan.distribute.eager_aggregation import apply_eager_aggregation
from cratepy.sql.plan.distribute.exchanges import prune_exchange_columns
from cratepy.sql.plan.distribute.filtered_sizes import apply_filtered_sizes
from cratepy.sql.plan.distribute.first_rows import split_first_rows
from cratepy.sql.plan.distribute.fragments import Fragment, FragmentBuilder, extend_fragment, merge_shard_sources
from cratepy.sql.plan.distribute.joins import distribute_join
from cratepy.sql.plan.distribute.locality import derive_partitioning, mark_routing_filter
from cratepy.sql.plan.distribute.mixed_distinct import split_mixed_distinct
from cratepy.sql.plan.distribute.placement import Placement, system_nodes
from cratepy.sql.plan.distribute.series import distribute_series
from cratepy.sql.plan.distribute.set_operations import distribute_set_operation
from cratepy.sql.plan.distribute.whole_tables import distribute_sides
from cratepy.sql.plan.distribute.windows import (
    distribute_nearest_rows,
    distribute_window,
    find_nearest_rows,
    find_reduced_windows,
)
from cratepy.sql.plan.join_rules.rewriting import rewrite_joins
from cratepy.sql.plan.lookups.joins import split_lookups
from cratepy.sql.plan.lookups.parts import KeySplit, Part
from cratepy.sql.plan.optimizer import Optimized, Step
from cratepy.sql.plan.rules.join_order import order_joins
from cratepy.sql.plan.rules.limits import max_input_rows
from cratepy.sql.plan.subqueries import is_self_contained


def plan_query(
    optimized: Optimized,
    *,
    columns: tuple[OutputColumn, ...],
    tables: tuple[str, ...],
    state: ClusterState,
    handler_id: str,
    estimates: Estimates,
    paths: PlanningScope,
    steps: list[Step],
    slots: Iterator[int] | None = None,
    split_keys: Callable[[Relation], KeySplit | None] = lambda _: None,
    fresh_tables: Collection[str] = (),
    first_slot: int = 0,
    changed_id: int | None = None,
) -> QueryPlan:
    """Build the physical plan of an optimized query and of the subqueries that run before it.

    With ``slots``, the inputs of lookup joins and the first rows of tables with cold partitions get subplans under
    those numbers. ``split_keys`` takes the reads by key out of a tree. The ``fresh_tables`` are refreshed before they
    are scanned. ``first_slot`` is that of the first subquery. The changes of the join rules are appended to ``steps``.
    ``changed_id`` is the column with the ids of the rows that a write changes. Raises ShardUnavailable.
    """

    has_older_nodes = not state.all_nodes_have(Capability.MEAN_REFINEMENTS)

    def adapt_to_nodes(phase: Phase) -> Phase:
        if not has_older_nodes:
            return phase
        return msgspec.structs.replace(phase, relation=map_all_expressions(phase.relation, without_refinements))

    def find_repeated(relation: Relation, estimates: Estimates) -> dict[int, int]:
        can_share = len(state.nodes) > 1 and state.all_nodes_have(Capability.SHARED_PHASES)
        if not can_share or is_closed(AccessPath.SHARED_GROUPS, paths):
            return {}
        return find_repeated_aggregations(relation, estimates)

    def cut_into_phases(
        relation: Relation, wanted: tuple[OutputColumn, ...], estimates: Estimates, *, may_trust_estimates: bool
    ) -> tuple[Phase, ...]:
        builder = FragmentBuilder(
            state=state,
            handler_id=handler_id,
            estimates=estimates,
            new_id=unused_ids(relation).__next__,
            placement=Placement(relation, state, handler_id, estimates, paths, changed_id),
            may_trust_estimates=may_trust_estimates,
            repeated=find_repeated(relation, estimates),
            reduced_windows=frozenset(find_reduced_windows(relation) if len(state.nodes) > 1 else ()),
        )
        last = builder.move_to_handler(distribute(relation, builder))
        builder.close(replace(last, relation=with_output(last.relation, wanted)), None)
        return prune_phases(prune_exchange_columns(tuple(map(adapt_to_nodes, builder.phases))), state, paths=paths)

    def phases_of(
        relation: Relation, wanted: tuple[OutputColumn, ...], estimates: Estimates, *, may_fall_back: bool = True
    ) -> QueryPlan:
        if len(state.nodes) > 1 and (ordered := order_joins(relation, estimates, nodes=len(state.nodes))) != relation:
            steps.append(Step("order_joins_for_cluster", relation := ordered))
        relation = rewrite_joins(relation, estimates, paths, steps)
        new_id = unused_ids(relation).__next__
        relation = split_mixed_distinct(relation, estimates, new_id, is_single_node=len(state.nodes) == 1)
        relation = add_size_hints(apply_eager_aggregation(relation, estimates, new_id), estimates)
        if len(state.nodes) > 1 and not is_closed(AccessPath.JOIN_FILTERS, paths):
            shared = find_repeated(relation, estimates)
            relation = apply_filtered_sizes(relation, estimates, nodes=len(state.nodes), shared=shared)
        phases = cut_into_phases(relation, wanted, estimates, may_trust_estimates=may_fall_back)
        if not any(isinstance(phase.output, Broadcast) and phase.output.rows_max is not None for phase in phases):
            return QueryPlan(phases=phases, columns=wanted)
        with count_steps_apart():
            fallback = cut_into_phases(relation, wanted, estimates, may_trust_estimates=False)
        return QueryPlan(phases=phases, columns=wanted, fallback_phases=fallback)

    def plan_scans(relation: Relation, wanted: tuple[OutputColumn, ...], estimates: Estimates) -> QueryPlan:
        rest, parts = (relation, {}) if slots is None else split_first_rows(relation, state, paths, slots)
        if not parts:
            return phases_of(rest, wanted, estimates)
        first = tuple(
            SubPlan(slot=slot, kind=MATERIALIZED, plan=phases_of(part, output_columns(part), estimates))
            for slot, part in parts.items()
        )
        uncut = phases_of(relation, wanted, estimates, may_fall_back=False).phases
        plan = phases_of(rest, wanted, estimates, may_fall_back=False)
        return msgspec.structs.replace(plan, subplans=first, uncut_phases=uncut)

    def plan_lookups(
        relation: Relation, wanted: tuple[OutputColumn, ...], estimates: Estimates, named: Collection[str]
    ) -> QueryPlan:
        plan, lookups = plan_scans(relation, wanted, estimates), None
        if slots is not None:
            free_slot, is_cluster = first_slot + len(optimized.subqueries), len(state.nodes) > 1
            with count_steps_apart(), suppress(StatementTooComplex):  # The plan is complete without lookups.
                split = split_lookups(
                    relation, estimates, paths, slots=slots, first_value_slot=free_slot, is_cluster=is_cluster
                )
                lookups = split and _plan_steps(split, wanted, plan_scans)
        return msgspec.structs.replace(plan, lookups=lookups, tables_to_refresh=tuple(sorted({*fresh_tables, *named})))

    def plan_of(relation: Relation, wanted: tuple[OutputColumn, ...]) -> QueryPlan:
        split = split_keys(relation)
        if split is None or not split.steps:
            return plan_lookups(relation, wanted, estimates, split.named_tables if split else ())
        return msgspec.structs.replace(
            plan_scans(relation, wanted, estimates),
            tables_to_refresh=tuple(sorted({*fresh_tables, *split.named_tables})),
            by_key=_plan_steps(split, wanted, partial(plan_lookups, named=split.scanned_tables)),
        )

    subplans = tuple(
        SubPlan(
            slot=s.slot,
            kind=s.kind,
            plan=plan_of(s.relation, output_columns(s.relation)),
            first_slot=s.first_slot,
            origin=s.origin,
        )
        for s in optimized.subqueries
    )
    plan = plan_of(optimized.relation, columns)
    plan = msgspec.structs.replace(plan, subplans=plan.subplans + subplans, tables=tables)
    return mark_common_aggregations(plan, estimates)


def _plan_steps(
    split: KeySplit,
    wanted: tuple[OutputColumn, ...],
    plan: Callable[[Relation, tuple[OutputColumn, ...], Estimates], QueryPlan],
) -> KeyedQuery:
    """Plan the parts of a split query and its rest."""

    def plan_part(part: Part) -> SubPlan:
        planned = plan(part.relation, output_columns(part.relation), split.estimates)
        if not any(isinstance(step, Aggregation | Join | WindowCalculation) for step in operators(part.relation)):
            planned = msgspec.structs.replace(planned, phases=tuple(map(_expect_few_rows, planned.phases)))
        return SubPlan(slot=part.slot, kind=MATERIALIZED, plan=planned)

    steps = tuple(plan_part(step) if isinstance(step, Part) else step for step in split.steps)
    return KeyedQuery(steps=steps, rest=plan(split.rest, wanted, split.estimates))


def _expect_few_rows(phase: Phase) -> Phase:
    """Let the nodes of a phase try to send their rows in a reply, without streams."""
    if not isinstance(phase.output, Gather):
        return phase
    return msgspec.structs.replace(phase, output=msgspec.structs.replace(phase.output, is_small=True))


def distribute(relation: Relation, builder: FragmentBuilder) -> Fragment:
    """Assign a relation to nodes and return its top fragment, to which more operators can still be added.

    The parts below an exchange are added to ``builder`` as finished phases.
    """
    fragment = _place_operator(relation, builder)
    # Each node of a join computes a side that may run anywhere. Rows that could differ between them are computed once.
    if fragment.is_anywhere and may_differ_between_runs(relation):
        return builder.move_to_handler(fragment)
    return fragment


def _place_operator(relation: Relation, builder: FragmentBuilder) -> Fragment:
    match relation:
        case Scan():
            return _distribute_scan(relation, builder)
        case KeyRead() | RowCount() | ExternalScan() | MaterializedScan():
            return Fragment(relation=relation, nodes=(builder.handler_id,))
        case SystemScan():
            # Any node that runs the scan produces rows, so it must run on exactly these, and is not row-local.
            return Fragment(relation=relation, nodes=system_nodes(builder.state, relation.table, builder.handler_id))
        case Values() | TableFunction():
            return Fragment(relation=relation, nodes=())
        case Filter() if (first := find_nearest_rows(relation)) is not None:
            numbered = distribute_nearest_rows(first, distribute(first.numbered.child, builder), builder)
            return extend_fragment(numbered, with_children(relation, [numbered.relation]))
        case Filter() | Project() | ProjectSet() | Barrier():
            child = distribute(relation.child, builder)
            return extend_fragment(child, with_children(relation, [child.relation]))
        case Aggregation(child=rows) as groups if id(groups) in builder.repeated:
            return builder.compute_once(
                groups, lambda: distribute_aggregation(groups, distribute(rows, builder), builder)
            )
        case Aggregation():
            return distribute_aggregation(relation, distribute(relation.child, builder), builder)
        case WindowCalculation():
            return distribute_window(relation, distribute(relation.child, builder), builder)
        case Join():
            left, right = distribute_sides(relation, partial(distribute, builder=builder), builder)
            return distribute_join(relation, left, right, builder)
        case Sort():
            return _apply_on_single_node(relation, builder.move_to_one_node(distribute(relation.child, builder)))
        case Limit():
            return _distribute_limit(relation, builder)
        case SetOperation():
            return distribute_set_operation(relation, [distribute(c, builder) for c in relation.children], builder)
        case SeriesEvaluation():
            return distribute_series(relation, [distribute(child, builder) for child in relation.children], builder)
        case Apply() | RecursiveQuery():
            return _run_on_handler(relation, builder)
        case RecursiveReference() | ExchangeInput():
            raise AssertionError(f"{type(relation).__name__} cannot be placed by itself")
        case _:
            assert_never(relation)


def _distribute_scan(scan: Scan, builder: FragmentBuilder) -> Fragment:
    """Place a scan on the nodes that read its shards, and note what its table's routing implies."""
    placement = builder.placement
    sources = placement.choose_sources(scan)
    # With no partition to read there are no rows, so any node will do.
    nodes = tuple(dict.fromkeys(source.node_id for source in sources)) or (builder.handler_id,)
    partitioning = None
    if len(nodes) > 1 and may_try(AccessPath.COLOCATION, placement.paths):
        partitioning = derive_partitioning(scan, sources, builder.state)
    if may_try(AccessPath.SHARD_PRUNING, placement.paths):
        scan = mark_routing_filter(scan, builder.state.tables[scan.table_uuid].definition)
    return Fragment(relation=scan, nodes=nodes, shards=sources, partitioning=partitioning, is_row_local=True)


def _apply_on_single_node(relation: Relation, child: Fragment) -> Fragment:
    """Put an operator on top of a fragment whose rows are all on one node."""
    assert child.is_single_node
    return replace(extend_fragment(child, with_children(relation, [child.relation])), is_row_local=False)


def _distribute_limit(limit: Limit, builder: FragmentBuilder) -> Fragment:
    """Place a LIMIT and the sort below it on one node, after a top-k on each node where that is possible."""
    sort = limit.child if isinstance(limit.child, Sort) else None
    wanted = max_input_rows(limit)
    match sort:
        case Sort(Aggregation() as groups, (SortKey(Column(id=first), is_descending=True), *_)) if wanted is not None:
            child = distribute_aggregation(groups, distribute(groups.child, builder), builder, TopGroups(first, wanted))
        case _:
            child = distribute(limit.child if sort is None else sort.child, builder)

    def limited(below: Relation, wanted: Limit) -> Relation:
        ordered = below if sort is None else Sort(below, sort.keys)
        return msgspec.structs.replace(wanted, child=ordered)

    if not child.is_single_node:
        if wanted is not None:
            # A row that is not among a node's first rows cannot be among the first rows overall.
            child = extend_fragment(child, limited(child.relation, Limit(child.relation, wanted)))
        child = builder.move_to_handler(child)
    return replace(extend_fragment(child, limited(child.relation, limit)), is_row_local=False)


def _run_on_handler(relation: Relation, builder: FragmentBuilder) -> Fragment:
    """Run an operator on the handler node.

    Each self-contained subtree runs where its data is, and its rows are gathered.
    """
    parts: list[Fragment] = []

    def gathered(part: Relation) -> Relation:
        if not is_self_contained(part) or part is relation:
            return with_children(part, [gathered(child) for child in children(part)])
        fragment = distribute(part, builder)
        # The engine reads a correlated subquery's outer rows twice: to get the lookup values, and to join the results.
        is_outer = isinstance(relation, Apply) and part is relation.left
        # If a guard depends on an earlier subquery, each further one would double the plan.
        is_chained = isinstance(relation, Apply) and relation.guard is not None and has_subquery_or_recursion(part)
        must_run_once = is_outer and (is_chained or not is_repeatable_relation(part) or depends_on_row_order(part))
        parts.append(builder.gather(fragment) if must_run_once else builder.move_to_handler(fragment))
        return parts[-1].relation

    rebuilt = gathered(relation)
    return Fragment(relation=rebuilt, nodes=(builder.handler_id,), shards=merge_shard_sources(parts))
