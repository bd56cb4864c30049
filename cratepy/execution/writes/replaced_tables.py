"""Handles writes whose table has been replaced since they were compiled, as by a rewrite or a swap.

A rewrite waits for the running writes of the cluster's members, but not for those of a node that was paused or cut off.
When that node is back, the shards that its statements know are gone, although the table exists. A statement that has
written nothing is compiled again. Any other fails, because its rows may not fit the new table.

A *rewrite* is an ALTER TABLE that copies the rows into a new table with another uuid. ``state.current(uuid)`` is None
once a table is gone. Raising StaleRouting makes the session compile and run the statement again.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from cratepy import limits
from cratepy.errors import CrateError, Fault, PartitionUnknown, RelationUnknown, ShardUnavailable, StaleRouting
from cratepy.execution.bound_statement import RowWrite, bind_statement
from cratepy.execution.results import BulkItem
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.commands import Command
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import InsertPlan, Plan
from cratepy.model.plan.scanned_tables import list_queries
from cratepy.shards.primary.primary_routing import wait_for_routing

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService


def restart_if_replaced(error: CrateError, state: ClusterState, plan: RowWrite) -> None:
    """Raise StaleRouting if a write has failed because one of its tables was replaced. It must have written nothing."""
    read = (uuid for query in list_queries(plan) for uuid in query.tables if uuid != plan.table_uuid)
    # A table that the statement only reads, as in INSERT … SELECT, may be the one that is gone.
    has_lost_source = isinstance(error, RelationUnknown) and not all(map(state.current, read))
    if has_lost_source or explain_for_plan(error, state, plan).fault is Fault.REPLACED_TABLE:
        raise StaleRouting(error.message) from error


def restart_unwritten_bulk(plan: Plan, items: Sequence[BulkItem]) -> None:
    """Raise StaleRouting if a bulk INSERT has found its table replaced, and has certainly written no row."""
    # An item of several rows reports only its first error, so some of its rows may have been written.
    is_by_row = isinstance(plan, InsertPlan) and len(plan.rows or ()) == 1
    if is_by_row and items and all(item.error and item.error.fault is Fault.REPLACED_TABLE for item in items):
        raise StaleRouting("The table has been replaced since the statement was compiled")


async def submit_for_table(cluster: ClusterService, command: Command, table_uuid: str) -> ClusterState:
    """Submit a command that a write needs for its table, and return the new state. Raises CrateError.

    If the master no longer knows the table, this first waits for the state that says what has become of it.
    """
    try:
        return await cluster.submit(command)
    except RelationUnknown:
        await wait_for_routing(cluster, lambda state: table_uuid not in state.tables, timeout_s=limits.ROUTING_WAIT_S)
        raise


def is_replaced(state: ClusterState, table_uuid: str, name: RelationName) -> bool:
    """Return True if a table is gone, and another has taken its rows or its name. A resize replaces no table."""
    return state.current(table_uuid) is None and (state.find_rewritten(table_uuid) or state.table(name)) is not None


def explain_for_table(error: CrateError, state: ClusterState, table_uuid: str, name: RelationName) -> CrateError:
    """Return the error for the client, which must not say that a replaced table or its partition does not exist."""
    if not isinstance(error, RelationUnknown | PartitionUnknown) or not is_replaced(state, table_uuid, name):
        return error
    return ShardUnavailable(
        f"[{name}] was rewritten or replaced while the statement ran, so the remaining rows were not written",
        fault=Fault.REPLACED_TABLE,
    )


def explain_for_plan(error: CrateError, state: ClusterState, plan: Plan) -> CrateError:
    """Do what :func:`explain_for_table` does for the tables that a plan writes."""
    for write in bind_statement(plan).writes:
        error = explain_for_table(error, state, write.table_uuid, write.table)
    return error
