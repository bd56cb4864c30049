"""Runs this node's phases of queries that other nodes handle, and reports failures to the handler node."""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import NodeUnavailable, RequestTimeout, StaleRouting, error_to_wire
from cratepy.execution.distributed import messages
from cratepy.execution.distributed.exchange import execution_id_of_stream
from cratepy.execution.distributed.kept_fragments import KeptFragments
from cratepy.execution.distributed.messages import (
    CancelRun,
    PathsTried,
    RunFailed,
    RunOutcome,
    RunStatus,
    Started,
    StartRun,
)
from cratepy.execution.distributed.phases import NodeServices, run_phases
from cratepy.execution.distributed.query_context import QueryContext, QueryRegistry
from cratepy.execution.distributed.unroutable import node_lost_error, node_stopping_error
from cratepy.execution.scan.sources import resolve_shards
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.access_paths import take_notes
from cratepy.shards.reading.searchable_copies import SearchableCopies

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)


class RemoteExecution:
    """Serves other nodes' requests to start, cancel and check the phases of their queries on this node."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        copies: SearchableCopies,
        services: NodeServices,
        registry: QueryRegistry,
        kept: KeptFragments,
    ) -> None:
        self._cluster = cluster
        self._transport = cluster.transport
        self._copies = copies
        self._services = services
        self._registry = registry
        self._kept = kept
        self._nursery: trio.Nursery | None = None

    def start(self, nursery: trio.Nursery) -> None:
        """Register the request handlers. Phases run as tasks in ``nursery``."""
        self._nursery = nursery
        self._transport.register(messages.START, StartRun, self._on_start)
        self._transport.register(messages.CANCEL, CancelRun, self._on_cancel)
        self._transport.register(messages.STATUS, RunStatus, self._on_status)
        self._transport.register(messages.PATHS, PathsTried, self._on_paths, is_batched=True)
        self._transport.on_disconnect(self._on_disconnect)
        self._transport.on_stream_lost(self._on_stream_lost)

    def stop(self) -> None:
        """Refuse new queries. This node's tasks end before the other nodes have all learned that it is stopping."""
        self._nursery = None

    async def _on_start(self, source: str, request: StartRun) -> Started:
        """Start this node's phases of another node's query, or reply with the shards that are missing here."""
        try:
            await self._cluster.wait_for(
                lambda state: state.version >= request.state_version, timeout_s=limits.ROUTING_WAIT_S
            )
        except RequestTimeout:
            # This node is cut off from the master. Whether it holds the shards is checked below.
            logger.warning(
                "timed out waiting for cluster state version %d, which a query from another node was planned with",
                request.state_version,
            )
        if not await self._transport.wait_connected(source, timeout_s=limits.JOB_MESSAGE_TIMEOUT_S):
            raise NodeUnavailable(
                f"node [{self._services.name_of(self._services.node_id)}] cannot reach the node that handles the "
                "statement"
            )
        plan = messages.decode_plan(request.plan)
        phases = [replace(phase, relation=self._kept.find_equal(phase.relation)) for phase in plan.phases]
        plan = replace(plan, phases=tuple(phases))
        shards, missing = resolve_shards(
            self._copies, plan.phases, self._services.node_id, plan.snapshots, plan.context
        )
        if not missing:
            try:
                await self._copies.prepare(shards.values())
            except StaleRouting:
                missing = [f"{uuid}/{number}" for uuid, number in shards]
        if self._registry.has_ended(request.run_id):
            return Started()
        if self._nursery is None:
            raise StaleRouting("the node is stopping")
        if missing:
            return Started(tuple(missing))
        query = QueryContext(id=request.run_id, handler_id=source, plan=plan, shards=shards)
        if request.wants_paths:
            query.report_paths = partial(self._report_paths, source, plan.context, set(plan.context.warnings))
        self._registry.add(query)
        self._nursery.start_soon(self._run_local_phases, query)
        return Started()

    async def _run_local_phases(self, query: QueryContext) -> None:
        """Run this node's phases of a query, and notify the handler node if they fail."""
        has_ended = False
        try:
            with query.scope:
                await run_phases(query, self._services, None)
            has_ended = True
        finally:
            if not has_ended:
                query.fail(node_stopping_error(self._services.name_of(self._services.node_id)))
            self._registry.end(query)
            if query.error is not None:
                name, message = error_to_wire(query.error)
                # If this node has no connection to the handler node, the handler may still have one to it and polls
                # with RunStatus.
                self._transport.notify(
                    query.handler_id, messages.FAILED, RunFailed(run_id=query.id, name=name, message=message)
                )

    def _report_paths(self, handler_id: str, context: StatementContext, known_warnings: set[str]) -> None:
        """Send the handler node the notes of access paths, the warnings and the counts that it does not have yet."""
        warnings = tuple(warning for warning in context.warnings.copy() if warning not in known_warnings)
        known_warnings.update(warnings)
        rows_read = context.tally.take_rows()
        if (notes := take_notes(context.path_notes)) or warnings or rows_read:
            self._transport.notify(handler_id, messages.PATHS, PathsTried(context.job_id, notes, warnings, rows_read))

    def _on_paths(self, _: str, request: PathsTried) -> None:
        self._services.jobs.add_path_notes(
            request.job_id, request.path_notes, request.warnings, rows_read=request.rows_read
        )

    def _on_cancel(self, source: str, request: CancelRun) -> None:
        """Stop this node's phases of the query execution that the request names."""
        self._registry.stop(request.run_id)

    def _on_disconnect(self, node_id: str) -> None:
        """Notify the running queries that the connection to a node was lost."""
        self._registry.on_node_lost(node_id, own_id=self._services.node_id, name_of=self._services.name_of)

    def _on_stream_lost(self, node_id: str, key: str) -> None:
        """Fail the stream's query, even if it has ended here. The receiver would otherwise wait forever."""
        self._registry.fail(execution_id_of_stream(key), node_lost_error(self._services.name_of(node_id)))

    def _on_status(self, _: str, request: RunStatus) -> RunOutcome:
        """Reply with the error that a query execution failed with on this node, if one is known."""
        error = self._registry.failure(request.run_id)
        return RunOutcome(None if error is None else error_to_wire(error))
