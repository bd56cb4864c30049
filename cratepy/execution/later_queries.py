"""Finds the queries that a statement runs after it may have written rows, and their counterparts in a newer plan.

Such a statement must not start again when a shard has moved. Its query only reads, so it can be repeated alone.
"""

from __future__ import annotations

from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import DeletePlan, InsertPlan, MultiStepPlan, Plan, QueryPlan, UpdatePlan


def list_later_queries(plan: Plan) -> list[QueryPlan]:
    """Return the queries of a multi-step write, the query with the subqueries of ON CONFLICT, or that of a recheck."""
    if isinstance(plan, MultiStepPlan):
        queries = [query for step in plan.steps for query in (find_source_query(step), *list_later_queries(step))]
        return list(filter(None, (*queries, plan.rematch)))
    if isinstance(plan, UpdatePlan | DeletePlan) and plan.recheck.query is not None:
        return [plan.recheck.query]
    if isinstance(plan, InsertPlan) and plan.conflict is not None and plan.conflict.query is not None:
        return [plan.conflict.query]
    return []


def find_counterpart(query: QueryPlan, old: Plan, new: Plan, state: ClusterState) -> QueryPlan | None:
    """Return the query of the new plan that takes the place of a later query of the old plan.

    Return None if the schema has changed, so that the query would not fit the parts of the old plan around it.
    """
    before, after = list_later_queries(old), list_later_queries(new)
    if [_interface(plan, state) for plan in (old, *before)] != [_interface(plan, state) for plan in (new, *after)]:
        return None
    return after[before.index(query)]


def find_source_query(step: QueryPlan | InsertPlan | UpdatePlan | DeletePlan) -> QueryPlan | None:
    """Return the query that finds the rows of a step, or None for INSERT … VALUES."""
    if isinstance(step, QueryPlan):
        return step
    return step.query if isinstance(step, InsertPlan) else step.find


def _interface(plan: Plan, state: ClusterState) -> object:
    """Return the tables and columns through which the parts of a plan pass rows, without the nodes that they run on.

    The ids of a plan's columns change whenever a table gets a column, so they count only where they are oids. A table
    that has been resized counts as the same.
    """
    match plan:
        case QueryPlan():
            columns = [(column.name, column.type) for column in plan.columns]
            return (
                columns,
                set(map(state.current_uuid, plan.tables)),
                [(subplan.slot, subplan.kind, _interface(subplan.plan, state)) for subplan in plan.subplans],
            )
        case MultiStepPlan():
            return plan.first_parameter, [_interface(step, state) for step in plan.steps]
        case InsertPlan():
            return state.current_uuid(plan.table_uuid), _returned(plan), plan.conflict and plan.conflict.query_inputs
        case UpdatePlan():
            oids = {column.oid for column in plan.table_columns}
            return (
                state.current_uuid(plan.table_uuid),
                _returned(plan),
                [column.id if column.id in oids else None for column in plan.find.columns],
            )
        case DeletePlan():
            return state.current_uuid(plan.table_uuid), _returned(plan), plan.find.columns
        case _:
            return None


def _returned(plan: InsertPlan | UpdatePlan | DeletePlan) -> object:
    return [(item.name, item.expression) for item in plan.returning]
