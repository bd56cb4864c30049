"""Runs a query over few rows in its statement's task, without streams.

The query has either one phase, or one that scans and one that merges the gathered rows. Each other node then gets one
request, and replies with its rows (:mod:`cratepy.execution.distributed.fragment_host`). Whenever a node finds its part
too large, or cannot be asked, the attempt is dropped and the query runs with streams. The attempt only reads, and no
row has reached the client by then. A plan whose attempts keep being dropped makes them less and less often.

If one other node has all samples of a PromQL query, it evaluates the whole query, and its reply is the result.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

import msgspec
import pyarrow as pa
import trio

from cratepy import limits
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
from cratepy.execution.local_operators import OperatorResult
from cratepy.execution.scan.programs import leaves
from cratepy.model.plan.derived import derive
from cratepy.model.plan.plans import Gather, Phase
from cratepy.model.plan.relations import ExternalScan, Scan, Values, output_columns
from cratepy.model.settings.access_paths import AccessPath, Declined, add_notes, run_path_async
from cratepy.plan_analysis.shard_pruning import merge_stages_on_sender
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.future import Future
from cratepy.support.backoff import Backoff

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: How long another node may take for a whole PromQL query of a large table. The query then starts again with streams.
WHOLE_EVALUATION_TIMEOUT_S: Final = 300.0

_TOO_LARGE: Final = Declined("a phase is too large for one call")
_NO_REPLY: Final = Declined("a node has too much data, or cannot be asked")
_RECENTLY_LARGE: Final = Declined("recent executions were too large, or took too long")
_NO_OPERATORS: Final = Values(rows=(), columns=())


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
        whole = self._find_whole_evaluation(query)
        match query.plan.phases:
            case (only,):
                if any(isinstance(leaf, ExternalScan) for leaf in leaves(only.relation)):
                    return Declined("the query reads files or a foreign table")
            case (first, last) if (whole is not None or _has_few_rows(first)) and self._may_gather(first, last, query):
                if derive(first.relation, Backoff).should_skip():
                    return _RECENTLY_LARGE
                # The other nodes remember that an execution has ended, so the streams would need another id.
                query = replace(query, id=job.next_execution_id(), scope=trio.CancelScope())
            case _:
                return Declined("the nodes may have many rows to exchange")
        tally = query.plan.context.tally
        rows_read = tally.rows_read
        self._registry.add(query)
        try:
            *senders, last = query.plan.phases
            received: list[FragmentInput] = []
            if senders:
                batches = await self._gather(whole or senders[0], query, state_version)
                if batches is None:
                    tally.rewind(rows_read)
                    return _NO_REPLY
                if whole is not None:
                    return OperatorResult(batches=batches)
                received = [FragmentInput(output_columns(leaf), [batches]) for leaf in leaves(last.relation)]
            result = await self._run_phase(last, query, received)
        finally:
            self._registry.end(query)
        if result.is_complete:
            return result
        if senders:
            tally.rewind(rows_read)
        query.ready_inputs = list(result.inputs)
        return _TOO_LARGE

    def _find_whole_evaluation(self, query: QueryContext) -> Phase | None:
        """Return a phase that has the query's result, if one other node can run it. A profile shows both stages."""
        whole = merge_stages_on_sender(query.plan.phases)
        if whole is None or query.plan.context.is_profiled:
            return None
        level = self._cluster.transport.message_version(whole.nodes[0])
        return whole if level >= Capability.FRAGMENT_WARNINGS else None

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
        """Run one phase on this node. The result is not complete if it is too large for one call."""
        if (
            result := self._inline.run_phase(
                phase, query.shards, query.plan.context, received, materialized=query.materialized
            )
        ) is not None:
            return result
        with open_phase(phase, query, self._services) as opened:
            return await opened.run_short(received)

    async def _gather(self, first: Phase, query: QueryContext, state_version: int) -> list[pa.RecordBatch] | None:
        """Return the rows of a phase from all its nodes, or None if some are missing."""
        own_id = self._services.node_id
        backoff = derive(query.plan.phases[0].relation, Backoff)
        timeout_s = limits.REQUEST_TIMEOUT_S if _has_few_rows(first) else WHOLE_EVALUATION_TIMEOUT_S
        replies: dict[str, Future[Collected]] = {}
        try:
            for node_id, action, request in self._build_requests(first, query, state_version):
                reply = self._cluster.transport.request_nowait(
                    node_id, action, request, reply_type=Collected, timeout_s=timeout_s
                )
                if reply is None:
                    return None
                replies[node_id] = reply
            batches = list_batches(await self._run_phase(first, query), first) if own_id in first.nodes else []
            if batches is None or not await _all_have_rows(replies.values()).wait():
                backoff.record_failure()
                return None
            backoff.record_success()
            for reply in replies.values():
                collected = await reply.wait()
                add_notes(query.plan.context.path_notes, collected.path_notes)
                query.plan.context.tally.add_rows(collected.rows_read)
                query.plan.context.warnings.update(dict.fromkeys(collected.warnings))
                batches += pa.ipc.open_stream(collected.rows) if collected.rows else ()
            return batches
        except RequestTimeout:
            backoff.record_failure()
            return None
        except PeerUnavailable, StaleRouting:
            return None
        finally:
            for node_id, reply in replies.items():
                if not reply.is_complete:
                    self._cluster.transport.notify(node_id, messages.CANCEL, CancelRun(query.id))

    def _build_requests(
        self, first: Phase, query: QueryContext, state_version: int
    ) -> Iterator[tuple[str, str, msgspec.Struct]]:
        """Yield each other node of the first phase, with the action and the request that ask for its rows."""
        context = query.plan.context.for_other_node()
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


def _has_few_rows(phase: Phase) -> bool:
    """Return True if the planner expects a phase to read few rows, and sends its result to the handler node."""
    return isinstance(phase.output, Gather) and phase.output.is_small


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
