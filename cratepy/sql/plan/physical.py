"""The physical planner, which cuts an optimized relation into the phases of a :class:`QueryPlan` and assigns them to
nodes.

Rows are moved only where an operator needs rows from several nodes:
- Scans run on the nodes that hold the shards, system tables on the handler node or on every node, and reads by key on
  the handler node.
- Filters, projections and set-returning functions run where their input is.
- Aggregations and joins are placed by ``aggregations.py``, ``eager_aggregation.py`` and ``joins.py``.
- ``ORDER BY … LIMIT n`` and ``LIMIT n`` run on every node and again on the handler node. A sort without a limit runs on
  the handler node.
- Window functions run where each of their partitions is on one node.
- UNION ALL stays on the nodes of its branches if they are simple scans. Other set operations, recursive queries and
  remaining Apply subqueries run on the handler node, over the results of their independent subtrees.

If all rows are on one node, no exchange is added; on the handler node this gives a plan with a single phase. Modelled
on CrateDB's ``ExecutionPlan`` building (``Merge.ensureOnHandler``, ``GroupHashAggregate``, ``HashJoin``).
"""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from typing import assert_never

import msgspec

from cratepy.model.expressions import Column, Window
from cratepy.model.plan import QueryPlan, SubPlan
from cratepy.model.relations import (
    Aggregation,
    Apply,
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
from cratepy.model.state import ClusterState
from cratepy.sql.plan.aggregating import distribute_aggregation
from cratepy.sql.plan.early_grouping import group_early
from cratepy.sql.plan.estimates import Estimates
from cratepy.sql.plan.exchanges import narrow_exchanges
from cratepy.sql.plan.fragments import Fragment, Workshop, grown, is_partitionable, merged_shards
from cratepy.sql.plan.joining import distribute_join
from cratepy.sql.plan.known_sizes import with_known_sizes
from cratepy.sql.plan.mixed_distinct import split_mixed_distinct
from cratepy.sql.plan.optimizer import Optimized
from cratepy.sql.plan.placement import shard_sources, system_nodes
from cratepy.sql.plan.rules.limits import rows_wanted
from cratepy.sql.plan.sharing import with_shared_groups
from cratepy.sql.plan.subqueries import is_self_contained
from cratepy.sql.plan.volatility import depends_on_row_order, gives_same_rows_again, is_volatile
from cratepy.sql.plan.walk import all_ids, expressions_of, with_output


def plan_query(
    optimized: Optimized,
    *,
    columns: tuple[OutputColumn, ...],
    tables: tuple[str, ...],
    state: ClusterState,
    handler_id: str,
    estimates: Estimates,
    primaries_only: bool = False,
) -> QueryPlan:
    """Build the physical plan of an optimized query and of the subqueries that run before it.

    Raises ShardUnavailable.
    """

    def phases_of(relation: Relation, wanted: tuple[OutputColumn, ...]) -> QueryPlan:
        new_id = count(max(all_ids(relation), default=0) + 1).__next__
        shop = Workshop(
            state=state, handler_id=handler_id, estimates=estimates, new_id=new_id, primaries_only=primaries_only
        )
        relation = split_mixed_distinct(relation, estimates, new_id, is_alone=len(state.nodes) == 1)
        relation = with_known_sizes(group_early(relation, estimates, new_id), estimates)
        last = shop.at_handler(distribute(relation, shop))
        shop.close(replace(last, relation=with_output(last.relation, wanted)), None)
        return QueryPlan(phases=narrow_exchanges(tuple(shop.phases)), columns=wanted)

    subplans = tuple(
        SubPlan(slot=s.slot, kind=s.kind, plan=phases_of(s.relation, output_columns(s.relation)))
        for s in optimized.subqueries
    )
    plan = msgspec.structs.replace(phases_of(optimized.relation, columns), subplans=subplans, tables=tables)
    return with_shared_groups(plan, estimates)


def distribute(relation: Relation, shop: Workshop) -> Fragment:
    """Assign a relation to nodes and return its top fragment. The phases that it reads are closed in ``builder``."""
    match relation:
        case Scan():
            sources = shard_sources(
                shop.state,
                relation,
                handler_id=shop.handler_id,
                is_large=shop.estimates.is_spread(relation),
                busy=shop.estimates.busy_nodes,
                primaries_only=shop.primaries_only,
            )
            # With no partition to read there are no rows, so any node will do.
            nodes = tuple(dict.fromkeys(source.node_id for source in sources)) or (shop.handler_id,)
            return Fragment(relation=relation, nodes=nodes, shards=sources, is_row_local=True)
        case KeyRead() | RowCount() | ExternalScan() | MaterializedScan():
            return Fragment(relation=relation, nodes=(shop.handler_id,))
        case SystemScan():
            nodes = system_nodes(shop.state, relation.table, shop.handler_id)
            return Fragment(relation=relation, nodes=nodes, is_row_local=True)
        case Values() | TableFunction():
            return _pinned(Fragment(relation=relation, nodes=()), relation, shop)
        case Filter() | Project() | ProjectSet():
            child = _pinned(distribute(relation.child, shop), relation, shop)
            return grown(child, with_children(relation, [child.relation]))
        case Aggregation():
            return distribute_aggregation(relation, distribute(relation.child, shop), shop)
        case WindowCalculation():
            return _distribute_window(relation, shop)
        case Join():
            left, right = distribute(relation.left, shop), distribute(relation.right, shop)
            return distribute_join(relation, left, right, shop)
        case Sort():
            return _on_top(relation, shop.together(distribute(relation.child, shop)))
        case Limit():
            return _distribute_limit(relation, shop)
        case SetOperation():
            return _distribute_set_operation(relation, shop)
        case Apply() | RecursiveQuery():
            return _on_handler(relation, shop)
        case RecursiveReference() | ExchangeInput():
            raise AssertionError(f"{type(relation).__name__} cannot be placed by itself")
        case _:
            assert_never(relation)


def _pinned(fragment: Fragment, operator: Relation, shop: Workshop) -> Fragment:
    """Move a fragment that could run anywhere to the handler node if the operator is volatile, so that it runs only
    once.
    """
    if fragment.is_anywhere and any(is_volatile(expression) for expression in expressions_of(operator)):
        return shop.at_handler(fragment)
    return fragment


def _on_top(relation: Relation, child: Fragment) -> Fragment:
    """Put an operator on top of a fragment whose rows are all on one node."""
    assert child.is_together
    return replace(grown(child, with_children(relation, [child.relation])), is_row_local=False)


def _distribute_limit(limit: Limit, shop: Workshop) -> Fragment:
    sort = limit.child if isinstance(limit.child, Sort) else None
    child = distribute(limit.child if sort is None else sort.child, shop)

    def limited(below: Relation, wanted: Limit) -> Relation:
        ordered = below if sort is None else Sort(below, sort.keys)
        return msgspec.structs.replace(wanted, child=ordered)

    wanted = rows_wanted(limit)
    if not child.is_together:
        if wanted is not None:
            # A row that is not among a node's first rows cannot be among the first rows overall.
            child = grown(child, limited(child.relation, Limit(child.relation, wanted)))
        child = shop.at_handler(child)
    return replace(grown(child, limited(child.relation, limit)), is_row_local=False)


def _distribute_window(window: WindowCalculation, shop: Workshop) -> Fragment:
    child = distribute(window.child, shop)
    if child.is_together:
        return _on_top(window, child)
    shared: set[int] | None = None
    for item in window.items:
        assert isinstance(item.expression, Window)
        keys = {
            key.id for key in item.expression.partition_by if isinstance(key, Column) and is_partitionable(key.type)
        }
        shared = keys if shared is None else shared & keys
    if not shared:
        return _on_top(window, shop.at_handler(child))
    if child.partitioning is None or not all(columns & shared for columns in child.partitioning):
        child = shop.partitioned(child, sorted(shared), child.nodes)
    return grown(child, with_children(window, [child.relation]))


def _distribute_set_operation(operation: SetOperation, shop: Workshop) -> Fragment:
    branches = [distribute(child, shop) for child in operation.children]
    fixed = [branch for branch in branches if not branch.is_anywhere]
    is_plain = operation.kind == "union_all" and all(branch.is_row_local for branch in branches)
    if not is_plain and len({branch.nodes for branch in fixed}) <= 1 and all(b.is_together for b in fixed):
        nodes = fixed[0].nodes if fixed else ()
    elif is_plain:
        # A node without shards of a table reads no rows of it.
        nodes = tuple(sorted({node for branch in branches for node in branch.nodes}))
    else:
        branches = [shop.at_handler(branch) for branch in branches]
        nodes = (shop.handler_id,)
    return Fragment(
        relation=with_children(operation, [branch.relation for branch in branches]),
        nodes=nodes,
        shards=merged_shards(branches),
        is_row_local=is_plain,
    )


def _on_handler(relation: Relation, shop: Workshop) -> Fragment:
    """Run an operator on the handler node.

    Each self-contained subtree runs where its data is, and its rows are gathered.
    """
    parts: list[Fragment] = []

    def gathered(part: Relation) -> Relation:
        if not is_self_contained(part) or part is relation:
            return with_children(part, [gathered(child) for child in children(part)])
        fragment = distribute(part, shop)
        # The engine reads a correlated subquery's outer rows twice: to get the lookup values, and to join the results.
        is_outer = isinstance(relation, Apply) and part is relation.left
        must_run_once = is_outer and (not gives_same_rows_again(part) or depends_on_row_order(part))
        parts.append(shop.gathered(fragment) if must_run_once else shop.at_handler(fragment))
        return parts[-1].relation

    rebuilt = gathered(relation)
    return Fragment(relation=rebuilt, nodes=(shop.handler_id,), shards=merged_shards(parts))
