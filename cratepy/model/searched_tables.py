"""Which tables a statement searches, so that they can be refreshed before.

In: a plan. Out: pairs of a table's uuid as statements name it, and that of the table or partition which has the shards. Rows that are
read by key are not among them: those reads see every write anyway.
"""

from __future__ import annotations

from collections.abc import Iterator

from cratepy.model.plan import (
    ChainPlan,
    CopyToPlan,
    CreateTableAsPlan,
    DeclarePlan,
    DeletePlan,
    InsertPlan,
    Plan,
    QueryPlan,
    SessionCallsPlan,
    UpdatePlan,
    direct_leaf,
    key_read,
)
from cratepy.model.relations import RowCount


def searched_tables(plan: Plan) -> Iterator[tuple[str, str]]:
    """(table, table or partition) for each that is searched; some may come twice."""
    match plan:
        case QueryPlan():
            yield from _of_query(plan)
        case InsertPlan(query=QueryPlan() as query):
            yield from _of_query(query)
        case ChainPlan():
            for step in plan.steps:
                yield from searched_tables(step)
        case CreateTableAsPlan():
            yield from searched_tables(plan.insert)
        case UpdatePlan() | DeletePlan():
            yield from _of_query(plan.find)
        case DeclarePlan() | CopyToPlan() | SessionCallsPlan():
            yield from _of_query(plan.query)
        case _:
            return


def is_by_key(plan: Plan) -> bool:
    """Whether it is one of the small statements that search nothing, told in less time than by :func:`searched_tables`."""
    if type(plan) is InsertPlan:
        return plan.query is None
    query = plan.find if isinstance(plan, UpdatePlan | DeletePlan) else plan
    return type(query) is QueryPlan and not query.subplans and key_read(query) is not None


def _of_query(plan: QueryPlan) -> Iterator[tuple[str, str]]:
    for phase in plan.phases:
        for source in phase.shards:
            yield source.scanned_uuid, source.table_uuid
    leaf = direct_leaf(plan)
    if isinstance(leaf, RowCount):
        yield leaf.table_uuid, leaf.table_uuid
    for subplan in plan.subplans:
        yield from _of_query(subplan.plan)
