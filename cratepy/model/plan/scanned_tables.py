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
)
from cratepy.model.plan.relations import RowCount


def find_scanned_tables(plan: Plan) -> Iterator[tuple[str, str]]:
    """Yield (table uuid, uuid of the table or partition with the shards) for each scan in the plan.

    Pairs may repeat.
    """
    match plan:
        case QueryPlan():
            yield from _find_query_scans(plan)
        case InsertPlan():
            if plan.query is not None:
                yield from _find_query_scans(plan.query)
            if plan.conflict is not None and plan.conflict.query is not None:
                yield from _find_query_scans(plan.conflict.query)
        case ExplainPlan(analyze=QueryPlan() as query):
            yield from _find_query_scans(query)
        case MultiStepPlan():
            for step in plan.steps:
                yield from find_scanned_tables(step)
        case CreateTableAsPlan():
            yield from find_scanned_tables(plan.insert)
        case UpdatePlan() | DeletePlan():
            yield from _find_query_scans(plan.find)
        case DeclarePlan() | CopyToPlan() | SessionCallsPlan():
            yield from _find_query_scans(plan.query)
        case _:
            return


def _find_query_scans(plan: QueryPlan) -> Iterator[tuple[str, str]]:
    """Yield the pairs of :func:`find_scanned_tables` for a query and its subplans."""
    for phase in plan.phases:
        for source in phase.shards:
            yield source.scanned_uuid, source.table_uuid
    leaf = direct_leaf(plan)
    if isinstance(leaf, RowCount):
        yield leaf.table_uuid, leaf.table_uuid
    for subplan in plan.subplans:
        yield from _find_query_scans(subplan.plan)
