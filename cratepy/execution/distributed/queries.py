"""Executes a query on its handler node: first its subqueries, then its phases on all nodes.

One request per node carries all of that node's phases. Rows flow through streams, and failures and cancellations are
sent as notifications. If a node cannot start because it no longer holds a shard, StaleRouting is raised before any row
is delivered, so that the statement can be recompiled and retried (see ``service``).

A query over few rows skips all this: it runs in the caller's task and returns its rows directly (``short_queries``).
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec
import trio

from cratepy import limits
from cratepy.errors import (
    BroadcastTooLarge,
    CrateError,
    JobKilled,
    NodeUnavailable,
    ShardFailed,
    ShardUnavailable,
    StaleRouting,
    ThinnedSamplesOverlap,
    drop_tracebacks,
)
from cratepy.execution.distributed.fragment_host import FragmentHost
from cratepy.execution.distributed.freshness import Freshness
from cratepy.execution.distributed.inline_phases import InlinePhases
from cratepy.execution.distributed.kept_fragments import KeptFragments
from cratepy.execution.distributed.key_inputs import KeyInputs
from cratepy.execution.distributed.messages import RunPlan
from cratepy.execution.distributed.partition_rounds import PartitionRounds, is_cut_worthwhile, plan_rounds
from cratepy.execution.distributed.pg_sleep import count_sleep_seconds
from cratepy.execution.distributed.phases import NodeServices, run_phases, to_client_error
from cratepy.execution.distributed.query_context import QueryContext, QueryRegistry
from cratepy.execution.distributed.query_stream import OnEnd, QueryStream
from cratepy.execution.distributed.remote_execution import RemoteExecution
from cratepy.execution.distributed.remote_nodes import RemoteNodes
from cratepy.execution.distributed.rollup_reads import RollupReads
from cratepy.execution.distributed.short_queries import ShortQueries
from cratepy.execution.distributed.spill import BatchBuffer
from cratepy.execution.distributed.subqueries import NOT_CAUSED_BY_SHARING, evaluate_subqueries, materialize
from cratepy.execution.distributed.unroutable import Unroutable, missing_shards_error, shard_failure_error
from cratepy.execution.jobs import Job
from cratepy.execution.local_operators import OperatorResult
from cratepy.execution.locking.queries import lock_rows
from cratepy.execution.locking.table_rows import LockServices
from cratepy.execution.results import Result
from cratepy.execution.rows.executor import VALUES_MAX
from cratepy.execution.scan.key_reads import KeyReads
from cratepy.execution.scan.materialized_rows import MaterializedRows
from cratepy.execution.scan.sources import resolve_shards
from cratepy.execution.scan.table_counts import TableCounts
from cratepy.execution.slow_constants import compute_slow_constants
from cratepy.execution.writes.progress import WriteProgress
from cratepy.model.plan.derived import derive
from cratepy.model.plan.hidden_values import hide_values_of_views
from cratepy.model.plan.plans import (
    MATERIALIZED_FOR_STEPS,
    UNSHARED,
    KeyedQuery,
    Phase,
    QueryPlan,
    StatementContext,
    SubPlan,
    direct_leaf,
    key_read,
)
from cratepy.model.plan.relations import KeyRead, RowCount
from cratepy.model.settings.access_paths import AccessPath, note_path
from cratepy.plan_analysis.older_forms import inline_bound_operands
from cratepy.plan_analysis.shard_pruning import prune_phases
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.reading.searchable_copies import SearchableCopies
from cratepy.support.backoff import Backoff

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService


class QueryRunner:
    """Executes the queries for which this node is the handler node."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        copies: SearchableCopies,
        services: NodeServices,
        registry: QueryRegistry,
        key_reads: KeyReads,
        freshness: Freshness,
    ) -> None:
        self._cluster = cluster
        self._transport = cluster.transport
        self._copies = copies
        self._services = services
        self._registry = registry
        self._key_reads = key_reads
        self._freshness = freshness
        #: It is set once the service for writes exists, which itself needs queries.
        self.lock_services: LockServices | None = None
        self.counts = TableCounts(cluster=cluster, copies=self._copies)
        self._nursery: trio.Nursery | None = None
        self._remote_nodes = RemoteNodes(cluster=cluster, registry=registry, name_of=services.name_of)
        kept = KeptFragments()
        self._remote_execution = RemoteExecution(
            cluster=cluster, copies=self._copies, services=services, registry=registry, kept=kept
        )
        self.inline = InlinePhases(cluster=cluster, copies=self._copies, services=services, key_reads=key_reads)
        self._short_queries = ShortQueries(cluster=cluster, services=services, registry=registry, inline=self.inline)
        self._fragment_host = FragmentHost(
            cluster=cluster, copies=self._copies, services=services, registry=registry, inline=self.inline, kept=kept
        )
        self.rollup_reads = RollupReads(cluster=cluster, copies=self._copies, services=services)

    def start(self, nursery: trio.Nursery) -> None:
        """Register the handlers for other nodes' requests. Query tasks run in ``nursery``."""
        self._nursery = nursery
        self._key_reads.register()
        self.counts.register()
        self.rollup_reads.register()
        self._remote_nodes.register()
        self._fragment_host.register()
        self._services.profiles.register(self._cluster)
        self._remote_execution.start(nursery)

    def stop(self) -> None:
        """Refuse new queries. This node's tasks end before the other nodes have all learned that it is stopping."""
        self._nursery = None
        self._remote_execution.stop()

    async def query(
        self,
        job: Job,
        plan: QueryPlan,
        context: StatementContext,
        *,
        state_version: int,
        on_end: OnEnd,
        allow_tuple_rows: bool = False,
        materialized: dict[int, MaterializedRows] | None = None,
        write: WriteProgress | None = None,
    ) -> Result:
        """Run a query as part of the job, and return when its first rows are available or it is known to have none.

        With ``allow_tuple_rows``, a small result may be returned as ``rows`` instead of batches. A subplan can read the
        WITH queries that were ``materialized`` before it. ``on_end`` is called exactly once, even if this raises.
        With ``write``, other nodes may write their rows instead of returning them.

        Raise StaleRouting if stale routing prevented the start, or the CrateError of any failure before the first row.
        """
        columns = plan.columns
        try:
            with job.scope():
                if not self._cluster.may_read and (plan.tables or (job.statement and job.statement.uses_user_objects)):
                    await self._wait_lease()
                materialized = {} if materialized is None else materialized
                may_refresh = bool(plan.tables_to_refresh)
                if plan.subplans or may_refresh or plan.lookups:
                    plan, context = await self._run_subplans(job, plan, context, state_version, materialized)
                if may_refresh:  # The other nodes must know of a copy that the refresh has left out.
                    state_version = self._cluster.state.version
                await compute_slow_constants(plan, context)
                sleep_s = await count_sleep_seconds(plan, context)
                if sleep_s > 0:
                    await trio.sleep(sleep_s)
                result = OperatorResult(rows=await self._read_directly(plan, context))
                if result.rows is None:
                    try:
                        if plan.rollups:
                            plan = await self.rollup_reads.bind(plan, context, state_version)
                        state = self._cluster.state
                        if plan.fallback_phases and _find_backoff(plan).should_skip():
                            note_path(AccessPath.TABLE_SIZES, context, "a broadcast has recently had too many rows")
                            plan = msgspec.structs.replace(plan, phases=plan.fallback_phases, fallback_phases=())
                        phases = plan.phases if plan.snapshots else prune_phases(plan.phases, state, context)
                        if (rounds := plan_rounds(phases, state, context)) is not None:
                            result = await self._run_rounds(job, plan, rounds, context, state_version)
                        if result.count_rows() is None:
                            query = self._new_execution(job, plan, phases, context, materialized)
                            result = await self._try_short(job, query, state_version) or result
                    except (ShardFailed, ShardUnavailable) as failure:
                        raise shard_failure_error(failure, plan.phases, self._cluster.state) from failure
        except Exception as raised:
            error = self._to_client_error(raised, job)
            on_end(error, 0)
            if error is raised:
                raise
            raise error from raised
        except BaseException:
            on_end(JobKilled("Job killed."), 0)
            raise
        if (row_count := result.count_rows()) is not None:
            on_end(None, row_count)
            if allow_tuple_rows and result.rows is not None:
                return Result(columns=columns, rows=result.rows)
            return Result(columns=columns, batches=result.as_batches(columns) or [])
        query.write = write
        stream = self._start_stream(job, plan, query, state_version, on_end)
        try:
            first = await stream.receive()
        except trio.Cancelled:
            if write is not None and write.writers:
                await stream.aclose()  # This waits for them.
            raise
        if first is None:
            return Result(columns=columns)
        return Result(columns=columns, batches=[first], source=stream)

    async def _wait_lease(self) -> None:
        """Wait until this node may return rows. Raise NoMaster, or StaleRouting if it had missed a cluster state."""
        version = self._cluster.state.version
        await self._cluster.wait_lease()
        if self._cluster.state.version != version:
            raise StaleRouting("the statement was planned while its node had no lease")

    async def _try_short(self, job: Job, query: QueryContext, state_version: int) -> OperatorResult | None:
        """Return the complete result of an execution, or None if it must run with streams."""
        await self._copies.prepare(query.shards.values())
        return await self._short_queries.try_run(job, query, state_version)

    def _start_stream(
        self, job: Job, plan: QueryPlan, query: QueryContext, state_version: int, on_end: OnEnd
    ) -> QueryStream:
        """Start the task of an execution, and return its stream. ``on_end`` is called even if this raises."""
        if self._nursery is None:
            error = JobKilled("Job killed. The node is shutting down")
            on_end(error, 0)
            raise error
        stream = QueryStream(on_end)
        self._nursery.start_soon(self._run_query_task, job, plan, query, state_version, stream)
        return stream

    async def _run_rounds(
        self, job: Job, plan: QueryPlan, rounds: PartitionRounds, context: StatementContext, state_version: int
    ) -> OperatorResult:
        """Run a query over more and more of its partitions until it has enough rows, and return those.

        The result has neither rows nor batches if they are too large to keep.
        """
        for phases in rounds:
            query = self._new_execution(job, plan, phases, context, {})
            if (result := await self._try_short(job, query, state_version)) is not None:
                for batch in result.as_batches(plan.columns) or ():
                    rounds.add(batch)
                continue
            stream = self._start_stream(job, plan, query, state_version, lambda _error, _rows: None)
            while (received := await stream.receive()) is not None:
                rounds.add(received)
                if rounds.is_too_large:
                    await stream.aclose()
                    return OperatorResult()
        return OperatorResult(batches=rounds.batches)

    async def _run_subplans(
        self,
        job: Job,
        plan: QueryPlan,
        context: StatementContext,
        state_version: int,
        materialized: dict[int, MaterializedRows],
    ) -> tuple[QueryPlan, StatementContext]:
        """Run the plan's subplans, reads by key and refreshes, and add the rows that are kept to ``materialized``.

        Return the plan with the phases that are to run next, and a context with its subqueries' values.
        """
        execute = partial(
            self.query, job, state_version=state_version, on_end=lambda _error, _rows: None, materialized=materialized
        )

        async def run_part(part: QueryPlan, context: StatementContext, given: dict[int, MaterializedRows]) -> Result:
            return await execute(part, context, materialized=materialized | given, allow_tuple_rows=True)

        async def keep_rows(subplan: SubPlan, context: StatementContext) -> None:
            kept = job.materialized if subplan.kind == MATERIALIZED_FOR_STEPS else materialized
            if subplan.slot not in kept and subplan.locking is not None:
                assert self.lock_services is not None
                kept[subplan.slot] = await lock_rows(
                    self.lock_services, subplan.plan, subplan.locking, context, run_part
                )
            elif subplan.slot not in kept:
                kept[subplan.slot] = await self.keep(await execute(subplan.plan, context), shares=len(plan.subplans))
            materialized[subplan.slot] = kept[subplan.slot]

        try:
            context = await evaluate_subqueries(plan, context, execute, keep_rows, job.subquery_values)
        except CrateError as error:
            if plan.subplans[-1].kind != UNSHARED or isinstance(error, NOT_CAUSED_BY_SHARING):
                raise
            materialized.clear()
            return await self._run_subplans(job, plan.subplans[-1].plan, context, state_version, materialized)
        await compute_slow_constants(plan, context)
        fetch = partial(self._fetch_inputs, execute, materialized, state_version=state_version)
        plan = await self._freshness.prepare_query(plan, context, fetch)
        if plan.lookups is not None:
            if plan.tables_to_refresh:
                # The lookups follow the refresh, so they need the cluster state that this node has now.
                fetch = partial(fetch, state_version=self._cluster.state.version)
            plan, context = await _try_lookups(plan.lookups, context, fetch) or (plan, context)
        parts = [subplan for subplan in plan.subplans if subplan.is_cut_out]
        if parts and not is_cut_worthwhile([part.plan for part in parts], self._cluster.state, context):
            return msgspec.structs.replace(plan, phases=plan.uncut_phases), context
        for part in parts:
            await keep_rows(part, context)
        return plan, context

    async def _fetch_inputs(
        self,
        execute: Callable[..., Awaitable[Result]],
        materialized: dict[int, MaterializedRows],
        query: KeyedQuery,
        context: StatementContext,
        *,
        state_version: int,
    ) -> StatementContext | None:
        """Add the rows of a query's inputs to ``materialized``, and return the context for its rest.

        Return None if there are too many, or after an error. The query's general form raises that error too, unless it
        can do without what has failed.
        """
        inputs = KeyInputs(query, context, materialized)
        try:
            for part in inputs:
                leaf = key_read(part.plan)
                if leaf is not None:
                    rows = await self._key_reads.read_few(part.plan, inputs.context, inputs.list_key_values(leaf))
                    if rows is None:
                        return None
                else:
                    # Any other input runs as a query, which returns tuples if it is small and batches otherwise.
                    result = await execute(
                        part.plan, inputs.context, state_version=state_version, allow_tuple_rows=True
                    )
                    rows = result.rows
                    if rows is None:
                        kept = await self.keep(result, shares=len(query.steps))
                        materialized[part.slot] = MaterializedRows(kept.result, is_by_position=True)
                        continue
                convert = partial(MaterializedRows.from_rows, part.plan.columns, rows)
                materialized[part.slot] = convert() if len(rows) <= VALUES_MAX else await run_in_thread(convert)
        except JobKilled:
            raise
        except CrateError:
            return None
        return inputs.context if inputs.is_complete else None

    async def keep(self, result: Result, *, shares: int) -> MaterializedRows:
        """Read a result to its end and keep its rows. The memory for that is divided among ``shares`` results."""
        services = self._services
        memory_bytes = services.exchange_memory_bytes // shares
        buffer = BatchBuffer(workers=services.workers, spill_path=services.spill_path, memory_bytes_max=memory_bytes)
        return await materialize(result, buffer)

    async def _read_directly(self, plan: QueryPlan, context: StatementContext) -> list[tuple[Any, ...]] | None:
        """Execute a key lookup or a table row count, which need no phases, and return its rows.

        Return None for any other plan.
        """
        leaf = direct_leaf(plan)
        match leaf:
            case KeyRead():
                return await self._key_reads.read(plan, context)
            case RowCount():
                assert leaf is plan.phases[0].relation, "nothing is computed from a row count"
                return [(await self.count(leaf),)]
            case None:
                return None

    async def count(self, table: RowCount) -> int:
        """Return the table's row count. Raise RelationUnknown or ShardUnavailable."""
        return await self.counts.count(table)

    def _to_client_error(self, raised: Exception, job: Job) -> Exception:
        """Convert an exception into the error for the client, except StaleRouting, which the caller retries."""
        if isinstance(raised, StaleRouting):
            return raised
        error = to_client_error(raised, job_id=job.context.job_id, name_of=self._services.name_of)
        error = hide_values_of_views(error, job.context)
        return Unroutable(error) if isinstance(error, ThinnedSamplesOverlap) else error

    def _new_execution(
        self,
        job: Job,
        plan: QueryPlan,
        phases: tuple[Phase, ...],
        context: StatementContext,
        materialized: Mapping[int, MaterializedRows],
    ) -> QueryContext:
        """Create the state for one execution of the pruned phases: look up the local shards, and adapt the plan to the
        oldest node.
        """
        shards, missing = resolve_shards(self._copies, phases, self._services.node_id, plan.snapshots, context)
        if missing:
            raise missing_shards_error(self._services.name_of(self._services.node_id), missing, self._cluster.state)
        oldest = min(self._transport.message_version(node_id) for phase in phases for node_id in phase.nodes)
        if oldest < Capability.BOUND_OPERANDS:
            phases = inline_bound_operands(phases)
        return QueryContext(
            id=job.next_execution_id(),
            handler_id=self._services.node_id,
            plan=RunPlan(
                phases=phases,
                context=context,
                engine_hash_and_top_k=oldest >= Capability.ENGINE_HASH_AND_TOP_K,
                has_key_summaries=oldest >= Capability.KEY_SUMMARIES,
                has_small_queries=oldest >= Capability.SMALL_QUERIES,
                has_page_samples=oldest >= Capability.ORDER_SUMMARIES,
                snapshots=plan.snapshots,
            ),
            shards=shards,
            materialized=materialized,
        )

    async def _run_query_task(
        self, job: Job, plan: QueryPlan, query: QueryContext, state_version: int, stream: QueryStream
    ) -> None:
        """Run a query as a task, and end its stream with the outcome."""
        error: Exception | None = JobKilled("Job killed. The node is shutting down")
        try:
            with stream.scope, job.scope():
                await self._execute_or_fall_back(job, plan, query, state_version, stream)
            error = None
        except Exception as raised:
            error = self._to_client_error(raised, job)
            drop_tracebacks(raised)  # The client may never read the stream again.
        finally:
            stream.end(error)

    async def _execute_or_fall_back(
        self, job: Job, plan: QueryPlan, query: QueryContext, state_version: int, stream: QueryStream
    ) -> None:
        """Run an execution of a plan. If one of its broadcasts is too large, run its fallback phases instead."""
        try:
            await self._execute(query, state_version, stream)
        except BroadcastTooLarge:
            assert not stream.rows, "every row of the result waits for all broadcasts"
        else:
            if plan.fallback_phases:
                _find_backoff(plan).record_success()
            return
        _find_backoff(plan).record_failure()
        context = query.plan.context
        note_path(AccessPath.TABLE_SIZES, context, "a broadcast had more rows than estimated, or than fit in memory")
        phases = prune_phases(plan.fallback_phases, self._cluster.state, context)
        again = self._new_execution(job, plan, phases, context, query.materialized)
        again.write = query.write
        await self._copies.prepare(again.shards.values())
        await self._execute(again, state_version, stream)

    async def _execute(self, query: QueryContext, state_version: int, stream: QueryStream) -> None:
        """Run the query's phases on all nodes, deliver its rows to ``stream``, and raise its error if it fails."""
        others = sorted(query.node_ids - {self._services.node_id})
        placed = self._services.placed_writes
        async with contextlib.nullcontext() if placed is None else placed.coordinate(query) as coordinator:
            self._registry.add(query)
            try:
                with query.scope:
                    await self._remote_nodes.start(query, others, state_version)
                    if coordinator is not None:
                        coordinator.record_start()
                    if not others:
                        await run_phases(query, self._services, stream.deliver)
                    else:
                        await self._run_and_monitor(query, others, stream)
            finally:
                self._registry.end(query)
                if not query.is_drained:
                    for node_id in others:
                        self._remote_nodes.cancel(node_id, query.id)
        if isinstance(query.error, NodeUnavailable) and not stream.rows:
            # The client has not seen a row yet, so the statement can be retried on the remaining nodes.
            raise Unroutable(
                query.error, nodes=[node_id for node_id in others if not self._transport.is_reachable(node_id)]
            )
        if isinstance(query.error, ShardFailed | ShardUnavailable) and not stream.rows:
            raise shard_failure_error(query.error, query.plan.phases, self._cluster.state)
        if query.error is not None:
            raise query.error
        await stream.release()

    async def _run_and_monitor(self, query: QueryContext, others: list[str], stream: QueryStream) -> None:
        """Run the local phases while polling the other nodes for failures, holding the first rows back for a possible
        retry.
        """
        failure: Exception | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._remote_nodes.watch, query, others)
            nursery.start_soon(stream.release, limits.RESULT_HELD_S)
            try:
                await run_phases(query, self._services, stream.deliver_or_hold)
            except Exception as raised:  # re-raised below, because the nursery would wrap it
                failure = raised
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure


def _find_backoff(plan: QueryPlan) -> Backoff:
    """Return the recent failures of a plan's broadcasts. Its phases outlive the copies that executions make of it."""
    return derive(plan.fallback_phases[-1].relation, Backoff)


async def _try_lookups(
    lookups: KeyedQuery,
    context: StatementContext,
    fetch_inputs: Callable[[KeyedQuery, StatementContext], Awaitable[StatementContext | None]],
) -> tuple[QueryPlan, StatementContext] | None:
    """Run the steps of a query's lookups. Return its rest with the context that has their keys, or None."""
    backoff = derive(lookups, Backoff)
    if backoff.should_skip():
        note_path(AccessPath.LOOKUP_JOINS, context, "recent executions had too many keys")
        return None
    if (with_keys := await fetch_inputs(lookups, context)) is None:
        note_path(AccessPath.LOOKUP_JOINS, context, "an input has too many rows or keys, or has failed")
        backoff.record_failure()
        return None
    note_path(AccessPath.LOOKUP_JOINS, context)
    backoff.record_success()
    return lookups.rest, with_keys
