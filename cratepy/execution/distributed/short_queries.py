"""Runs a query over few rows in its statement's task, without streams.

The query has either one phase, or one that scans and one that merges the gathered rows. Each other node then gets one
request, and replies with its rows (:mod:`cratepy.execution.distributed.fragment_host`). Whenever a node finds its part
too large, or cannot be asked, the attempt is dropped and the query runs with streams. The attempt only reads, and no
row has reached the client by then. A plan whose attempts keep being dropped makes them less and less often.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import msgspec
import pyarrow as pa
import trio

from cratepy.errors import PeerUnavailable, RequestTimeout, StaleRouting
from cratepy.execution.distributed import messages
from cratepy.execution.distributed.fragment_host import list_batches
from cratepy.execution.distributed.inline_phases import InlinePhases
from cratepy.execution.distributed.kept_fragments import encode_fragment
from cratepy.execution.distributed.messages import CancelRun, Collected, RunFragment
from cratepy.execution.distributed.phases import NodeServices, open_phase
from cratepy.execution.distributed.query_context import QueryContext, QueryRegistry
from cratepy.execution.distributed.remote_nodes import build_start_request
from cratepy.execution.distributed.top_k_peers import exchanges_top_k_keys
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.jobs import Job
from cratepy.execution.local_operators import TOO_MANY_ROWS, OperatorResult
from cratepy.execution.scan.programs import leaves
from cratepy.model.plan.derived import derive
from cratepy.model.plan.plans import Gather, Phase
from cratepy.model.plan.relations import ExternalScan, Relation, Scan, Values, output_columns
from cratepy.model.settings.access_paths import AccessPath, Declined, add_notes, run_path_async
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.future import Future

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: How often the executions that a plan starts with streams may double, while its rows keep being too many for replies.
SHORT_QUERY_BACKOFF_DOUBLINGS_MAX: Final = 4

_NO_REPLY: Final = Declined("a node has too many rows, or cannot be asked")
_RECENTLY_LARGE: Final = Declined("recent executions had too many rows")
_NO_OPERATORS: Final = Values(rows=(), columns=())


class _Backoff:
    """Counts how often the rows of a first phase did not come in replies, so that its work is seldom done twice."""

    def __init__(self, _relation: Relation) -> None:
        self._failures = 0
        self._skips_left = 0

    def should_skip(self) -> bool:
        """Count an execution, and return True if it should use streams from the start."""
        if not self._skips_left:
            return False
        self._skips_left -= 1
        return True

    def record_failure(self) -> None:
        self._skips_left = 2**self._failures - 1
        self._failures = min(self._failures + 1, SHORT_QUERY_BACKOFF_DOUBLINGS_MAX)

    def record_success(self) -> None:
        self._failures = 0


class ShortQueries:
    """Runs the short queries for which this node is the handler node."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        services: NodeServices,
        registry: QueryRegistry,
        inline: InlinePhases,
    ) -> None:
        self._cluster = cluster
        self._services = services
        self._registry = registry
        self._inline = inline

    async def try_run(self, job: Job, query: QueryContext, state_version: int) -> OperatorResult | None:
        """Return the complete result of a query, or None if it must run with streams.

        The inputs that a single phase has already read are then kept in ``query``.
        """
        context = query.plan.context
        return await run_path_async(AccessPath.SHORT_FRAGMENTS, context, self._attempt, job, query, state_version)

    async def _attempt(self, job: Job, query: QueryContext, state_version: int) -> OperatorResult | Declined:
        match query.plan.phases:
            case (only,):
                if any(isinstance(leaf, ExternalScan) for leaf in leaves(only.relation)):
                    return Declined("the query reads files or a foreign table")
            case (Phase(output=Gather(is_small=True)) as first, last) if self._may_gather(first, last, query):
                if derive(first.relation, _Backoff).should_skip():
                    return _RECENTLY_LARGE
                # The other nodes remember that an execution has ended, so the streams would need another id.
                query = replace(query, id=job.next_execution_id(), scope=trio.CancelScope())
            case _:
                return Declined("the nodes may have many rows to exchange")
        self._registry.add(query)
        try:
            received = await self._gather(query, state_version) if len(query.plan.phases) > 1 else []
            if received is None:
                return _NO_REPLY
            result = await self._run_phase(query.plan.phases[-1], query, received)
        finally:
            self._registry.end(query)
        if result.is_complete:
            return result
        query.ready_inputs = list(result.inputs)
        return TOO_MANY_ROWS

    @staticmethod
    def _may_gather(first: Phase, last: Phase, query: QueryContext) -> bool:
        """Return True if the first phase only scans tables, and its nodes can send their rows in a reply."""
        return (
            query.plan.has_small_queries
            and all(isinstance(leaf, Scan) for leaf in leaves(first.relation))
            and len(leaves(last.relation)) == 1
            and not exchanges_top_k_keys(first, query.plan)
        )

    async def _run_phase(
        self, phase: Phase, query: QueryContext, received: Sequence[FragmentInput] = ()
    ) -> OperatorResult:
        """Run one phase on this node. The result is not complete if it has too many rows for one call."""
        if (result := self._inline.run_phase(phase, query.shards, query.plan.context, received)) is not None:
            return result
        with open_phase(phase, query, self._services) as opened:
            return await opened.run_short(received)

    async def _gather(self, query: QueryContext, state_version: int) -> list[FragmentInput] | None:
        """Return the first phase's rows from all nodes as the last one's input, or None if some are missing."""
        (first, last), own_id = query.plan.phases, self._services.node_id
        replies: dict[str, Future[Collected]] = {}
        try:
            for node_id, action, request in self._build_requests(query, state_version):
                reply = self._cluster.transport.request_nowait(node_id, action, request, reply_type=Collected)
                if reply is None:
                    return None
                replies[node_id] = reply
            batches = list_batches(await self._run_phase(first, query), first) if own_id in first.nodes else []
            if batches is None or not await _all_have_rows(replies.values()).wait():
                derive(first.relation, _Backoff).record_failure()
                return None
            derive(first.relation, _Backoff).record_success()
            for reply in replies.values():
                collected = await reply.wait()
                add_notes(query.plan.context.path_notes, collected.path_notes)
                batches += pa.ipc.open_stream(collected.rows) if collected.rows else ()
            return [FragmentInput(output_columns(leaf), [batches]) for leaf in leaves(last.relation)]
        except (PeerUnavailable, RequestTimeout, StaleRouting):
            return None
        finally:
            for node_id, reply in replies.items():
                if not reply.is_complete:
                    self._cluster.transport.notify(node_id, messages.CANCEL, CancelRun(query.id))

    def _build_requests(self, query: QueryContext, state_version: int) -> Iterator[tuple[str, str, msgspec.Struct]]:
        """Yield each other node of the first phase, with the action and the request that ask for its rows."""
        first, context = query.plan.phases[0], query.plan.context.for_other_node()
        for node_id in first.nodes:
            if node_id == self._services.node_id:
                continue
            if self._cluster.transport.message_version(node_id) < Capability.KEPT_FRAGMENTS:
                yield node_id, messages.COLLECT, build_start_request(query, state_version)
                continue
            shards = tuple([source for source in first.shards if source.node_id == node_id])
            phase = msgspec.structs.replace(first, relation=_NO_OPERATORS, shards=shards)
            plan = msgspec.structs.replace(query.plan, phases=(phase,), context=context)
            relation = encode_fragment(first.relation)
            request = RunFragment(run_id=query.id, state_version=state_version, plan=plan, relation=relation)
            yield node_id, messages.FRAGMENT, request


def _all_have_rows(replies: Collection[Future[Collected]]) -> Future[bool]:
    """Return a future that is True once all nodes have sent their rows, and False as soon as one has declined.

    It fails with the first error. The task that waits for it wakes only once, however many nodes there are.
    """
    outcome, missing = Future[bool](), len(replies)

    def record(collected: Collected, error: BaseException | None) -> None:
        nonlocal missing
        missing -= 1
        has_rows = error is None and collected.rows is not None
        if not outcome.is_complete and not (has_rows and missing):
            outcome.complete(has_rows, error)

    for reply in replies:
        reply.when_complete(record)
    if not replies:
        outcome.complete(True)
    return outcome
