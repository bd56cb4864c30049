"""Finds the tables that a plan scans, so that they can be refreshed first.

Reads by key are not included, because they see every write without a refresh.
"""

from __future__ import annotations

from collections.abc import Iterator

from cratepy.model.plan.plans import (
    CopyToPlan,
    CreateTableAsPlan,
    DeclarePlan,
    DeletePlan,
    ExplainPlan,
    InsertPlan,
    MultiStepPlan,
    Plan,
    QueryPlan,
    SessionCallsPlan,
    UpdatePlan,
    direct_leaf,
    list_usual_parts,
)
from cratepy.model.plan.relations import RowCount


def find_scanned_tables(plan: Plan, *, has_key_reads: bool = False) -> Iterator[tuple[str, str]]:
    """Yield (table uuid, uuid of the table or partition with the shards) for each scan in the plan.

    Pairs may repeat. With ``has_key_reads``, queries count in their form by key. A scan that has to take the place of a
    read by key refreshes its table by itself.
    """
    pending = list(list_queries(plan))
    while pending:
        query = pending.pop()
        pending += [subplan.plan for subplan in query.subplans]
        if has_key_reads and query.by_key is not None:
            pending += list_usual_parts(query)
        elif isinstance(leaf := direct_leaf(query), RowCount):
            yield leaf.table_uuid, leaf.table_uuid
        else:
            yield from ((source.scanned_uuid, source.table_uuid) for phase in query.phases for source in phase.shards)


def list_queries(plan: Plan) -> Iterator[QueryPlan]:
    """Yield the queries that a statement runs."""
    match plan:
        case QueryPlan():
            yield plan
        case InsertPlan():
            yield from filter(None, (plan.query, plan.conflict and plan.conflict.query))
        case ExplainPlan(analyze=QueryPlan() as query):
            yield query
        case MultiStepPlan():
            for step in plan.steps:
                yield from list_queries(step)
        case CreateTableAsPlan():
            yield from list_queries(plan.insert)
        case UpdatePlan() | DeletePlan():
            yield plan.find
        case DeclarePlan() | CopyToPlan() | SessionCallsPlan():
            yield plan.query
        case _:
            return
