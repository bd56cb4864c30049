"""Executes an UPDATE of a primary key as a rewrite of its table. See :mod:`cratepy.sql.analyze.dml.key_updates`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from cratepy.cluster.service import ClusterService
from cratepy.errors import ColumnValidation, DuplicateKey
from cratepy.execution.commands.resizes import run_rewrite
from cratepy.execution.results import Result
from cratepy.execution.writes.rows.conversion import encode_conversion
from cratepy.execution.writes.unique_conflicts import DUPLICATE_KEY_MESSAGE
from cratepy.execution.writes.write_service import WriteService
from cratepy.limits import MIB
from cratepy.model.plan.plans import KeyUpdatePlan, Plan, RefreshPlan, StatementContext
from cratepy.model.plan.relations import RowCount
from cratepy.runtime.clock import Clock

#: The most rows of a table whose primary key an UPDATE may change, which copies all of them.
KEY_UPDATE_TABLE_ROWS_MAX: Final = 1_000
#: The largest encoded UPDATE of a primary key, with its parameters. It is part of the cluster state while it runs.
KEY_UPDATE_BYTES_MAX: Final = 1 * MIB


async def run_key_update(
    plan: KeyUpdatePlan,
    context: StatementContext,
    *,
    cluster: ClusterService,
    clock: Clock,
    writes: WriteService,
    count: Callable[[RowCount], Awaitable[int]],
) -> Result:
    """Change all matching rows at once, or none, and return how many matched when the statement began.

    Raise ColumnValidation if the table or the values are too large, and the error of an invalid or duplicate row.
    """
    update = plan.update
    if len(encode_conversion(plan.rewrite.conversion, context)) > KEY_UPDATE_BYTES_MAX:
        raise ColumnValidation(
            f"Updating a primary key is not supported with values of more than {KEY_UPDATE_BYTES_MAX} bytes. "
            "Set the other columns in another statement"
        )
    await writes.refresh(RefreshPlan(tables=(update.table_uuid,)))
    rows = await count(RowCount(table_uuid=update.table_uuid, table=update.table, columns=()))
    if rows > KEY_UPDATE_TABLE_ROWS_MAX:
        raise ColumnValidation(
            f"Updating a primary key is not supported in a table of more than {KEY_UPDATE_TABLE_ROWS_MAX} rows, "
            f"because it copies all of them, and {update.table} has {rows}. Insert the row with its new key and delete "
            "the old one"
        )
    matching = await writes.count_matches(update, context)
    if matching:
        try:
            await run_rewrite(plan.rewrite, context, cluster, clock)
        except DuplicateKey as error:
            # The error of the rewrite has values, which this user may have no right to read.
            if error.subject is not None:
                message = f'duplicate key value violates unique constraint "{error.subject}"'
                raise DuplicateKey(message, subject=error.subject) from error
            raise DuplicateKey(DUPLICATE_KEY_MESSAGE) from error
    return Result(rowcount=matching)


def refuse_bulk_key_update(plan: Plan) -> None:
    """Raise ColumnValidation if the plan of a bulk request updates a primary key."""
    if isinstance(plan, KeyUpdatePlan):
        raise ColumnValidation("Updating a primary key is not supported in a bulk request. Send single statements")
