"""Lets the handler node start, monitor and cancel a query on the other participating nodes."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec
import trio

from cratepy import limits
from cratepy.errors import CrateError, NodeUnavailable, PeerUnavailable, RequestTimeout, StaleRouting, error_from_wire
from cratepy.execution.distributed import messages
from cratepy.execution.distributed.messages import CancelRun, RunFailed, RunOutcome, RunStatus, Started, StartRun
from cratepy.execution.distributed.query_context import QueryContext, QueryRegistry
from cratepy.execution.distributed.unroutable import Unroutable, missing_shards_error, node_stopping_error
from cratepy.model.plan.relations import Values

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: How often the handler node of a long query polls the other nodes for their status.
QUERY_WATCH_S: Final = 1.0


class RemoteNodes:
    """The handler node's side of the query protocol. A query that fails on another node is failed here too."""

    def __init__(self, *, cluster: ClusterService, registry: QueryRegistry, name_of: Callable[[str], str]) -> None:
        self._cluster = cluster
        self._transport = cluster.transport
        self._registry = registry
        self._name_of = name_of
        #: Cancellations that could not be sent, by node. They are sent when the node reconnects.
        self._unsent: dict[str, deque[str]] = {}

    def register(self) -> None:
        """Register the handlers for failure reports and for nodes that reconnect."""
        self._transport.register(messages.FAILED, RunFailed, self._on_failed)
        self._transport.on_connect(self._on_connect)

    async def start(self, query: QueryContext, others: Sequence[str], state_version: int) -> None:
        """Send the plan to the other nodes so that they start their phases.

        Raise StaleRouting if a node is unreachable, is stopping or lacks a shard. Any other failure is recorded on the
        query.
        """
        if not others:
            return
        request = build_start_request(query, state_version)
        stale: dict[str, StaleRouting] = {}

        async def ask(node_id: str) -> None:
            try:
                started: Started = await self._transport.request(
                    node_id, messages.START, request, reply_type=Started, timeout_s=limits.REQUEST_TIMEOUT_S
                )
            except PeerUnavailable:
                error = NodeUnavailable(f"node [{self._name_of(node_id)}] is not connected")
                stale[node_id] = Unroutable(error, nodes=(node_id,))
            except StaleRouting:
                stale[node_id] = Unroutable(node_stopping_error(self._name_of(node_id)), nodes=(node_id,))
            except RequestTimeout:
                query.fail(NodeUnavailable(f"node [{self._name_of(node_id)}] did not answer in time"))
            except CrateError as refusal:
                query.fail(refusal)
            else:
                if started.missing:
                    stale[node_id] = missing_shards_error(self._name_of(node_id), started.missing, self._cluster.state)

        async with trio.open_nursery() as nursery:
            for node_id in others:
                nursery.start_soon(ask, node_id)
        if stale:
            raise stale[min(stale)]

    async def watch(self, query: QueryContext, others: Sequence[str]) -> None:
        """Poll the other nodes until cancelled, and fail the query if it has failed on one of them.

        A node that cannot reach this one cannot report its failure.
        """
        while True:
            await trio.sleep(QUERY_WATCH_S)
            for node_id in others:
                try:
                    fate: RunOutcome = await self._transport.request(
                        node_id,
                        messages.STATUS,
                        RunStatus(query.id),
                        reply_type=RunOutcome,
                        timeout_s=limits.JOB_MESSAGE_TIMEOUT_S,
                    )
                except PeerUnavailable, RequestTimeout, CrateError:
                    continue  # a broken connection fails the query anyway
                if fate.failure is not None:
                    self._registry.fail(query.id, error_from_wire(*fate.failure))

    def cancel(self, node_id: str, execution_id: str) -> None:
        """Ask a node to cancel a query, now or as soon as the node reconnects."""
        if not self._transport.notify(node_id, messages.CANCEL, CancelRun(execution_id)):
            self._unsent.setdefault(node_id, deque(maxlen=limits.JOB_TOMBSTONES_MAX)).append(execution_id)

    def _on_connect(self, node_id: str) -> None:
        """Send the cancellations that could not be delivered while the node was disconnected."""
        for execution_id in self._unsent.pop(node_id, ()):
            self.cancel(node_id, execution_id)

    def _on_failed(self, source: str, request: RunFailed) -> None:
        """Fail a running query with the error that another node reported, unless all its rows have arrived."""
        self._registry.fail(request.run_id, error_from_wire(request.name, request.message))


def build_start_request(query: QueryContext, state_version: int) -> StartRun:
    """Return the request with the query's plan, without the operators that only the handler node runs.

    Other nodes have no use for them, and a node of an earlier version could not decode all of them.
    """
    phases = tuple(
        msgspec.structs.replace(phase, relation=Values(rows=(), columns=()))
        if phase.nodes == (query.handler_id,)
        else phase
        for phase in query.plan.phases
    )
    plan = messages.encode_plan(
        msgspec.structs.replace(query.plan, phases=phases, context=query.plan.context.for_other_node())
    )
    return StartRun(run_id=query.id, plan=plan, state_version=state_version, wants_paths=True)
