"""Executes the statement that changes the number of shards of a table or partition."""

from __future__ import annotations

import math

from cratepy.clock import Clock
from cratepy.cluster.service import ClusterService
from cratepy.errors import RequestTimeout, ResizeFailed
from cratepy.execution.commands.statements import run_command
from cratepy.execution.results import Result
from cratepy.model.cluster.commands import BeginResize
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import ResizePlan


async def run_resize(plan: ResizePlan, cluster: ClusterService, clock: Clock) -> Result:
    """Start changing a table's number of shards, and wait until that ends or the plan's timeout passes.

    The plan's settings are applied first. The resize continues if the statement is cancelled or the timeout passes; a
    timeout gives a warning, not an error. Raise ResizeFailed if the table was dropped or ends up with another number of
    shards, or the CrateError that the master rejects the request with.
    """
    warnings = () if plan.settings is None else (await run_command(plan.settings, cluster)).warnings
    await cluster.submit(
        BeginResize(
            table_uuid=plan.table_uuid,
            shards=plan.shards,
            mirror_uuid=clock.new_id(),
            started_ms=clock.wall_ms(),
        )
    )

    def has_ended(state: ClusterState) -> bool:
        table = state.current(plan.table_uuid)
        resize = None if table is None else table.definition.running_resize
        return resize is None or resize.shards != plan.shards

    try:
        timeout_s = math.inf if plan.timeout_ms is None else plan.timeout_ms / 1000
        table = (await cluster.wait_for(has_ended, timeout_s=timeout_s)).current(plan.table_uuid)
    except RequestTimeout:
        return Result(rowcount=0, warnings=(*warnings, "The rows are still being copied; sys.resizes shows how far"))
    if table is None:
        raise ResizeFailed("The table or partition was dropped while its number of shards was changed")
    definition = table.definition
    if definition.shards != plan.shards:
        why = (definition.resize and definition.resize.failure) or "another statement has asked for another number"
        raise ResizeFailed(f"'{definition.name}' keeps its {definition.shards} shards and all its rows: {why}")
    return Result(rowcount=0, warnings=warnings)
