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
    key_read,
)
from cratepy.model.plan.relations import Project, RowCount, Values


def find_scanned_tables(plan: Plan) -> Iterator[tuple[str, str]]:
    """Yield (table uuid, uuid of the table or partition with the shards) for each scan in the plan.

    Pairs may repeat.
    """
    match plan:
        case QueryPlan():
            yield from _find_query_scans(plan)
        case InsertPlan(query=QueryPlan() as query) | ExplainPlan(analyze=QueryPlan() as query):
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


def scans_nothing(plan: Plan) -> bool:
    """Return True if the plan only inserts values, accesses rows by key or selects without FROM.

    A query with subplans never counts. This check is cheaper than :func:`find_scanned_tables`.
    """
    if type(plan) is InsertPlan:
        return plan.query is None
    query = plan.find if isinstance(plan, UpdatePlan | DeletePlan) else plan
    if type(query) is not QueryPlan or query.subplans:
        return False
    relation = query.phases[0].relation
    has_no_table = len(query.phases) == 1 and type(relation) is Project and type(relation.child) is Values
    return has_no_table or key_read(query) is not None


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
