"""Holds one node's state for each execution of a query plan, and the registry of those executions.

The state includes the plan, the local shards it reads, a cancel scope and the first error. The handler node has such a
state too. On other nodes the query is stopped by a message from the handler node, or when that node is lost.

A query that has ended leaves a tombstone, so that a start request that arrives after its cancellation does nothing. The
oldest tombstones are dropped beyond ``JOB_TOMBSTONES_MAX``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import field
from typing import TYPE_CHECKING

import trio

from cratepy import limits
from cratepy.errors import CrateError, drop_tracebacks
from cratepy.execution.distributed.messages import RunPlan
from cratepy.execution.distributed.unroutable import node_lost_error
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.scan.materialized_rows import MaterializedRows
from cratepy.execution.scan.sources import Shards
from cratepy.execution.writes.progress import WriteProgress
from cratepy.model.plan.plans import Phase
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard


@dataclass(slots=True, kw_only=True)
class QueryContext:
    """One node's state for one execution of a query plan. ``error`` and ``is_stopped`` change as it runs."""

    id: str
    handler_id: str
    plan: RunPlan
    shards: Shards
    #: The rows of the statement's materialized WITH queries; only the handler node has them.
    materialized: Mapping[int, MaterializedRows] = field(default_factory=dict)
    #: The inputs of the only phase, if they have already been read.
    ready_inputs: list[FragmentInput] | None = None
    #: On the handler node, the write that takes the rows, if other nodes may share it.
    write: WriteProgress | None = None
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    error: CrateError | None = None
    is_stopped: bool = False
    #: True once the last phase has read all its inputs to the end, so that no other node has work left.
    is_drained: bool = False
    #: Sends this node's notes of access paths to the handler node, if that is another one and wants them.
    report_paths: Callable[[], None] = lambda: None

    @property
    def job_id(self) -> str:
        return self.plan.context.job_id

    @property
    def node_ids(self) -> frozenset[str]:
        """Return the ids of all nodes that run a phase of the query."""
        return frozenset(node for phase in self.plan.phases for node in phase.nodes)

    @property
    def table_uuids(self) -> frozenset[str]:
        """Return the uuids of the tables that the shards in ``shards`` belong to."""
        return frozenset(uuid for uuid, _ in self.shards)

    def phase(self, phase_id: int) -> Phase:
        for phase in self.plan.phases:
            if phase.id == phase_id:
                return phase
        raise AssertionError(f"execution {self.id} has no phase {phase_id}")

    def mark_complete(self) -> None:
        """Mark the result as complete, so that later failures are ignored."""
        self.is_stopped = True

    def fail(self, error: CrateError) -> None:
        """Stop the query with this error, unless it has already been stopped. A bug must have been logged."""
        drop_tracebacks(error)
        if not self.is_stopped:
            self.error = error
        self.stop()

    def stop(self) -> None:
        """Stop the query without an error, because its rows are no longer wanted."""
        self.is_stopped = True
        self.scope.cancel()


class QueryRegistry:
    """The queries running on this node by execution id, and tombstones for those that have ended."""

    def __init__(self) -> None:
        self._running: dict[str, QueryContext] = {}
        self._tombstones: dict[str, None] = {}
        #: The errors of ended queries. They are kept apart so that queries that succeed do not displace them.
        self._failures: dict[str, CrateError] = {}
        self._one_ended = trio.Event()

    def add(self, query: QueryContext) -> None:
        assert query.id not in self._running, f"execution {query.id} was started twice"
        self._running[query.id] = query

    def end(self, query: QueryContext) -> None:
        """Unregister a query execution, remember its id and any error, and wake the tasks that wait for an end."""
        self._running.pop(query.id, None)
        _remember(self._tombstones, query.id, None)
        if query.error is not None:
            _remember(self._failures, query.id, query.error.copy())
        self._one_ended.set()
        self._one_ended = trio.Event()

    def get(self, execution_id: str) -> QueryContext | None:
        """Return the query execution with this id, or None if it is not running on this node."""
        return self._running.get(execution_id)

    def has_ended(self, execution_id: str) -> bool:
        """Return True if the query has ended here, or was cancelled before it started.

        Only the last ``JOB_TOMBSTONES_MAX`` such queries are remembered.
        """
        return execution_id in self._tombstones

    def stop(self, execution_id: str) -> None:
        """Stop the query, or prevent it from starting if it has not started yet."""
        query = self._running.get(execution_id)
        if query is None:
            _remember(self._tombstones, execution_id, None)
        else:
            query.stop()

    def fail(self, execution_id: str, error: CrateError) -> None:
        """Fail a running query, unless its last phase has already read all its inputs.

        If the query is not running here, keep the error for the node that coordinates it to ask for.
        """
        query = self._running.get(execution_id)
        if query is None:
            _remember(self._failures, execution_id, error)
        elif not query.is_drained:
            query.fail(error)

    def on_node_lost(self, node_id: str, *, own_id: str, name_of: Callable[[str], str]) -> None:
        """Fail the queries that the lost node handled, and those handled here that still need it."""
        for query in list(self._running.values()):
            if query.handler_id == node_id:
                query.fail(node_lost_error(name_of(node_id)))  # Reported to the other nodes too.
            elif query.handler_id == own_id and node_id in query.node_ids and not query.is_drained:
                query.fail(node_lost_error(name_of(node_id)))

    async def wait_table_released(self, table_uuid: str) -> None:
        """Wait until no query reads this table's shards on this node."""
        while any(table_uuid in query.table_uuids for query in self._running.values()):
            await self._one_ended.wait()

    async def wait_ended(self) -> None:
        """Wait until the queries that are running now have ended."""
        running = list(self._running)
        while any(execution_id in self._running for execution_id in running):
            await self._one_ended.wait()

    async def wait_released(self, copy: Shard) -> None:
        """Wait until no query reads this shard copy."""
        key = copy.table_uuid, copy.shard
        while any(copy.is_same_copy(query.shards.get(key)) for query in self._running.values()):
            await self._one_ended.wait()

    def __len__(self) -> int:
        return len(self._running)

    def failure(self, execution_id: str) -> CrateError | None:
        """Return the error of a query that has ended, or None if it did not fail or is unknown."""
        return self._failures.get(execution_id)


def _remember[T](entries: dict[str, T], execution_id: str, value: T) -> None:
    """Add an entry unless the query has one, and drop the oldest when there are too many."""
    entries.setdefault(execution_id, value)
    if len(entries) > limits.JOB_TOMBSTONES_MAX:
        del entries[next(iter(entries))]
