"""Admits statements that write to tables, so that each runs entirely before or entirely after the rewrite of a table.

Just before a rewritten table replaces the old one, new statements wait here while the master waits for the running ones
(:mod:`cratepy.shards.primary.write_barrier`). The waiting statements are then compiled again.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from cratepy import limits
from cratepy.errors import ShardUnavailable, StaleRouting
from cratepy.execution.jobs import Job, JobRegistry
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import (
    CompiledStatement,
    CopyFromPlan,
    CreateTableAsPlan,
    DeletePlan,
    InsertPlan,
    MultiStepPlan,
    Plan,
    UpdatePlan,
)
from cratepy.shards.primary.primary_routing import wait_for_routing
from cratepy.shards.primary.write_barrier import EARLIER_WRITES, EarlierWrites, WritesEnded

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

_Write = InsertPlan | UpdatePlan | DeletePlan


class WriteAdmission:
    """Holds writes back while their table is being replaced, and records which tables the running jobs write."""

    def __init__(self, *, cluster: ClusterService, jobs: JobRegistry) -> None:
        self._cluster = cluster
        self._jobs = jobs

    def register(self) -> None:
        """Register the handler that tells other nodes whether earlier writes have ended."""
        self._cluster.transport.register(EARLIER_WRITES, EarlierWrites, self._on_earlier_writes)

    async def admit(self, job: Job, compiled: CompiledStatement) -> None:
        """Wait until the statement may write to its tables, and record them in its job.

        Raises StaleRouting if the plan was made for an earlier schema, and ShardUnavailable if the wait does not end.
        """
        writes = _list_writes(compiled.plan)
        job.written_tables = ()
        # A reader of a distributed COPY works for a statement that has been admitted on its own node.
        may_wait = not (isinstance(compiled.plan, CopyFromPlan) and compiled.plan.share is not None)

        def is_open(state: ClusterState) -> bool:
            return not any(is_held(state, write.table_uuid) for write in writes)

        while may_wait and not is_open(self._cluster.state):
            if not await wait_for_routing(self._cluster, is_open, timeout_s=limits.WRITE_RETRY_TIMEOUT_S):
                raise ShardUnavailable(f"[{writes[0].table}] is being rewritten, and no master has finished that")
        state = self._cluster.state
        if state.version > compiled.state_version and any(is_outdated(state, write) for write in writes):
            raise StaleRouting("The schema of the table has changed since the statement was compiled")
        job.record_writes(tuple(write.table_uuid for write in writes), state_version=state.version)

    def _on_earlier_writes(self, _source: str, request: EarlierWrites) -> WritesEnded:
        """Reply whether this node has the cluster state, and runs no write to the table that it admitted before."""
        state = self._cluster.state
        wanted, running = state.current_uuid(request.table_uuid), self._jobs.list_written(request.state_version)
        return WritesEnded(state.version >= request.state_version and wanted not in map(state.current_uuid, running))


def is_held(state: ClusterState, table_uuid: str) -> bool:
    """Return True if new writes to the table have to wait because its rewrite is about to end."""
    table = state.current(table_uuid)
    return table is not None and table.definition.resize is not None and table.definition.resize.holds_writes


def is_outdated(state: ClusterState, write: _Write) -> bool:
    """Return True if the table has been rewritten, or has gained a CHECK constraint, since the write was planned."""
    table = state.current(write.table_uuid)
    if table is None:
        return state.find_rewritten(write.table_uuid) is not None
    if isinstance(write, DeletePlan):
        return False
    return not {check.name for check in table.definition.checks} <= {check.name for check in write.checks}


def _list_writes(plan: Plan) -> list[_Write]:
    """Return the parts of a plan that write rows."""
    if isinstance(plan, CopyFromPlan | CreateTableAsPlan):
        return [plan.insert]
    steps = plan.steps if isinstance(plan, MultiStepPlan) else (plan,)
    return [step for step in steps if isinstance(step, _Write)]
