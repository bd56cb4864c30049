"""Executes compiled statements and returns their results. This is the entry point of the ``execution`` package.

Each statement is registered as a job while it runs, and any failure is converted to a single CrateError here. Queries
go to :mod:`~cratepy.execution.distributed.queries` and all other statements to :mod:`~cratepy.execution.plan_executor`.
Session statements (SET, SHOW, cursors, transactions) never reach this module.
"""

from __future__ import annotations

import contextlib
import logging
import math
import tempfile
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa
import trio
from msgspec.structs import replace

from cratepy.cluster.missing_nodes import MissingNodeTracker
from cratepy.cluster.service import ClusterService
from cratepy.errors import (
    CLIENT_DISCONNECTED,
    CrateError,
    JobKilled,
    PartitionUnknown,
    RelationUnknown,
    StaleRouting,
    TooManyRequests,
    TransactionNeeded,
    ViewLost,
)
from cratepy.execution.abandoned_work import STOPPING_S_MAX
from cratepy.execution.bound_statement import RowWrite
from cratepy.execution.cluster_totals import ClusterTotals
from cratepy.execution.commands.alter_cluster import AlterClusterExecutor
from cratepy.execution.commands.duplicates import DuplicateSearch
from cratepy.execution.commands.key_updates import refuse_bulk_key_update
from cratepy.execution.commands.statements import KillExecutor, classify_plan
from cratepy.execution.commands.unfilled_tables import drop_unfilled_table
from cratepy.execution.commands.verifications import Verifications
from cratepy.execution.distributed.distributed_copy import DistributedCopy
from cratepy.execution.distributed.freshness import Freshness
from cratepy.execution.distributed.phases import NodeServices, to_client_error
from cratepy.execution.distributed.placed_writes import PlacedWrites
from cratepy.execution.distributed.queries import QueryRunner
from cratepy.execution.distributed.query_context import QueryRegistry
from cratepy.execution.distributed.query_stream import OnEnd
from cratepy.execution.distributed.resumption import ResumableQuery
from cratepy.execution.distributed.unroutable import unroutable_error
from cratepy.execution.doubtful_reads import DoubtfulReads
from cratepy.execution.engine.engine import Engine
from cratepy.execution.external.files.copy_to import CopyToExecutor
from cratepy.execution.external.files.local_copy import LocalCopy
from cratepy.execution.external.files.options import parse_copy_options
from cratepy.execution.external.service import ExternalData
from cratepy.execution.fast_path import FastPath
from cratepy.execution.ingest_counts import IngestCounts
from cratepy.execution.jobs import Job, JobRegistry
from cratepy.execution.local_view import JobProgress, LocalView, SessionEntry
from cratepy.execution.lock_reports import LockReports
from cratepy.execution.locking.queries import read_rows
from cratepy.execution.locking.table_rows import LockServices
from cratepy.execution.pending_jobs import Answer, CountInlineRows, OnAnswer, Unanswered
from cratepy.execution.plan_executor import MaterializedViews, PlanExecutor, RollupHistory
from cratepy.execution.references.inline_inserts import InlineInserts
from cratepy.execution.references.service import ForeignKeys
from cratepy.execution.references.skipped_rows import write_valid_items
from cratepy.execution.results import BatchResult, BulkItem, Result, run_length_encode
from cratepy.execution.routing_retry import Recompile, RoutingRetrier
from cratepy.execution.row_statements import RowStatements
from cratepy.execution.scan.key_reads import KeyReads
from cratepy.execution.scan.row_reader import RowReader
from cratepy.execution.scan.searches.top_k import InlineSearches
from cratepy.execution.sequences import Sequences
from cratepy.execution.short_fragments import ShortFragments
from cratepy.execution.statement_views import StatementViews
from cratepy.execution.system.load_history import LoadHistory
from cratepy.execution.system.tables import SystemTables
from cratepy.execution.writes.admission import WriteAdmission
from cratepy.execution.writes.inserts import StaleInBulk
from cratepy.execution.writes.progress import WriteProgress
from cratepy.execution.writes.replaced_tables import explain_for_plan, restart_unwritten_bulk
from cratepy.execution.writes.write_service import WriteService
from cratepy.functions.evaluate import KNOWN_CONSTANTS, evaluate_expression
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.machines import get_machine_id
from cratepy.model.cluster.rule_states import GroupState
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.external import FileCall, FileTable
from cratepy.model.plan.hidden_values import hide_values_of_views
from cratepy.model.plan.key_checks import may_cascade
from cratepy.model.plan.plans import (
    CompiledStatement,
    CopyFromPlan,
    CopyToPlan,
    CreateTableAsPlan,
    DeletePlan,
    InsertPlan,
    KeyUpdatePlan,
    MultiStepPlan,
    Plan,
    QueryPlan,
    RefreshPlan,
    StatementContext,
    UpdatePlan,
)
from cratepy.model.plan.relations import RowCount
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.resources import machine
from cratepy.resources.memory import MemoryUse
from cratepy.resources.scheduler import CURRENT_USER
from cratepy.runtime.background import Task
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.service import ShardServices

if TYPE_CHECKING:
    from cratepy.execution.writes.batches.inserter import BatchInserter
    from cratepy.protocols.decoding.batches import FlatRows
    from cratepy.protocols.decoding.decoded_rows import Rows

#: COPY statements that run in the background with no waiting client.
BACKGROUND_COPIES_MAX: Final = 16

log = logging.getLogger(__name__)


class ExecutionService:
    """Runs the statements of this node's clients, and this node's share of other nodes' statements."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        shards: ShardServices,
        running_queries: QueryRegistry,
        engine: Engine,
        clock: Clock,
        system_tables: SystemTables,
        outside: ExternalAccessPolicy,
        recompile: Recompile | None = None,
        spill_path: Path | None = None,
        sequences: Sequences | None = None,
    ) -> None:
        self._background_copies = 0
        self._batch_inserts: BatchInserter | None = None
        self._cluster = cluster
        self._sequences = sequences
        self._shards = shards
        self._store = store = shards.store
        self._clock = clock
        self.rerouting = RoutingRetrier(cluster=cluster, recompile=recompile)
        #: Lists the sessions of this node. The server sets it.
        self.sessions: Callable[[], Sequence[SessionEntry]] = tuple
        #: Lists the cluster settings whose values this node cannot use. The server sets it.
        self.ignored_settings: Callable[[], Sequence[str]] = tuple
        #: Describes the problems that the nodes have with the audit log. The server sets it.
        self.audit_problems: Callable[[], Sequence[str]] = tuple
        self.rule_states: dict[str, GroupState] = {}
        self._jobs = JobRegistry(clock=clock)
        self._jobs.log.expiry_ms = cluster.time.expiry_ms
        self.external = ExternalData(outside=outside, engine=engine, state=lambda: cluster.state, jobs=self._jobs)
        self._running_queries = running_queries
        self.cluster_totals = ClusterTotals(cluster, self._jobs.totals)
        self.lock_reports = LockReports(cluster, shards.transactions)
        self._placed_writes = PlacedWrites(cluster)
        self._parts = NodeServices(
            node_id=cluster.node_id,
            engine=engine,
            streams=cluster.transport,
            workers=shards.workers,
            jobs=self._jobs,
            system_tables=system_tables,
            view=self.local_view,
            placed_writes=self._placed_writes,
            cluster_totals=self.cluster_totals,
            lock_reports=self.lock_reports,
            spill_path=spill_path if spill_path is not None else Path(tempfile.gettempdir()),
            name_of=self._node_name,
            is_on_this_machine=self._is_on_this_machine,
            clock=clock,
            external=self.external,
            short_fragments=ShortFragments(engine=engine, workers=shards.workers),
        )
        self.transactions = transactions = shards.transactions
        self._views = StatementViews(cluster, transactions)
        self._jobs.release_views = transactions.unpin
        reader = RowReader(cluster=cluster, store=store, durability=shards.durability, transactions=transactions)
        key_reads = KeyReads(cluster=cluster, reader=reader, engine=engine, workers=shards.workers)
        self.freshness = Freshness(cluster=cluster, refresh=self._refresh)
        self._queries = QueryRunner(
            cluster=cluster,
            copies=shards.copies,
            services=self._parts,
            registry=self._running_queries,
            key_reads=key_reads,
            freshness=self.freshness,
        )
        self.rollup_reads = self._queries.rollup_reads
        self._missing_nodes = MissingNodeTracker(clock)
        cluster.add_applier(self._missing_nodes.apply)
        self._scheduler = shards.workers.scheduler
        self._engine = engine
        self.ingest_counts = IngestCounts(clock)
        self.load_history = LoadHistory(self._jobs.durations, clock)
        self._admission = WriteAdmission(cluster=cluster, jobs=self._jobs, transactions=transactions)
        self.verifications = Verifications(cluster=cluster, clock=clock)
        self._duplicates = DuplicateSearch(cluster=cluster, store=store, durability=shards.durability)
        self.killer = KillExecutor(cluster=cluster, jobs=self._jobs)
        self.alter_cluster = AlterClusterExecutor(
            cluster=cluster,
            value_of=self._value_of,
            remove_dangling=shards.lifecycle.remove_dangling,
        )
        self._writes = WriteService(
            cluster=cluster,
            store=store,
            engine=engine,
            durability=shards.durability,
            reader=reader,
            key_reads=key_reads,
            sequences=sequences,
            counts=self._queries.counts,
            run_query=self.run_query,
            show_everywhere=shards.replicator.wait_visible_on_replicas,
            clock=clock,
        )
        self._placed_writes.writes = self._writes
        self._queries.lock_services = LockServices(
            cluster=cluster,
            clock=clock,
            reader=reader,
            find_shards=self._writes.find_shards,
            follow_rows=self._writes.follow_rows,
        )
        self.foreign_keys = ForeignKeys(
            cluster=cluster, clock=clock, transactions=transactions, reader=reader, run=self._run_unlogged
        )
        self._writes.check_inline_inserts(InlineInserts(cluster, self._writes.router).has_its_parents)
        self._doubts = DoubtfulReads(cluster)
        self._fast_path = FastPath(
            cluster=cluster,
            jobs=self._jobs,
            clock=clock,
            key_reads=key_reads,
            searches=InlineSearches(shards.copies, node_id=cluster.node_id),
            doubts=self._doubts,
            phases=self._queries.inline,
            writes=self._writes,
            admission=self._admission,
            transactions=transactions,
            foreign_keys=self.foreign_keys,
            run=self._resume_in_task,
            name_of=self._node_name,
        )
        self.row_statements = RowStatements(
            cluster=cluster,
            jobs=self._jobs,
            admission=self._admission,
            writer=self._writes.few_rows,
            name_of=self._node_name,
        )
        self._local_copy = LocalCopy(cluster=cluster, blocks=self._writes.blocks, outside=outside)
        self._readers = DistributedCopy(
            cluster, copy=self._local_copy.copy_from, execute=partial(self.execute, timeout_s=None)
        )
        self._exporter = CopyToExecutor(
            cluster=cluster,
            run_query=self.run_query,
            run_part=lambda job, plan, context: self._queries.query(
                job, plan, context, state_version=cluster.state.version, on_end=lambda error, rows: None
            ),
            jobs=self._jobs,
            turns=self._local_copy.turns,
            outside=outside,
        )
        self._plans = PlanExecutor(
            cluster=cluster,
            clock=clock,
            writes=self._writes,
            duplicates=self._duplicates,
            killer=self.killer,
            alter_cluster=self.alter_cluster,
            snapshots=shards.snapshots,
            mirrors=shards.mirrors,
            readers=self._readers,
            exporter=self._exporter,
            external=self.external,
            outside=outside,
            run_query=self.run_query,
            run_early=self._run_early,
            freshness=self.freshness,
            count=self._queries.count,
            value_of=self._value_of,
        )

    def use_views(self, views: MaterializedViews, history: RollupHistory) -> None:
        """Set the services that fill materialized views and that change their expired rows."""
        self._plans.views, self._plans.history = views, history

    @property
    def cluster(self) -> ClusterService:
        return self._cluster

    @property
    def jobs(self) -> JobRegistry:
        return self._jobs

    @property
    def statement_activity_count(self) -> int:
        """Return a counter that increases with every statement from this node's clients."""
        return self._jobs.activity_count

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Register the request handlers and run the background tasks (replication, shard lifecycle, refresh) until
        cancelled.
        """
        async with trio.open_nursery() as nursery:
            self._fast_path.nursery = nursery
            self._queries.start(nursery)
            self.killer.start()
            self.cluster_totals.register()
            self.lock_reports.register()
            if self._sequences is not None:
                self._sequences.register()
            self.alter_cluster.register()
            self._writes.register()
            self._placed_writes.register()
            self._admission.register()
            self._duplicates.register()
            self._readers.register()
            self._local_copy.register()
            self._exporter.register()
            self._shards.start(nursery)
            nursery.start_soon(self.verifications.run)
            nursery.start_soon(
                self._cluster.tasks.run_every, Task.CANCELLATION_WATCH, STOPPING_S_MAX, self._jobs.abandoned.log_overdue
            )
            task_status.started()
            try:
                await trio.sleep_forever()
            finally:
                self._fast_path.nursery = None
                self._queries.stop()

    async def execute(
        self, compiled: CompiledStatement, context: StatementContext, *, timeout_s: float | None
    ) -> Result:
        """Execute a statement in the caller's task and return its result.

        A COPY that does not wait for completion is only started, as a background job without a timeout. A streaming
        Result owns the job until it is drained, fails or is closed. Raises the CrateError that ended the statement.
        Cancelling the caller stops the statement on all nodes.
        """
        if compiled.literals:
            context = context.with_parameters(compiled.literals)
        self._warn_of_doubts(compiled.plan, context)
        with self.transactions.enter(context):
            rows = await self._fast_path.answer_in_turn(compiled.plan, context)
        if isinstance(rows, list):
            return Result(columns=compiled.columns, rows=rows, warnings=tuple(context.warnings))
        if rows is not None:
            return Result(columns=compiled.columns, batches=[rows], warnings=tuple(context.warnings))
        compiled = await self._check_lease(compiled, context)
        if isinstance(compiled.plan, CopyFromPlan | CopyToPlan) and not compiled.plan.waits:
            return self._copy_in_background(replace(compiled, plan=replace(compiled.plan, waits=True)), context)
        if type(compiled.plan) is QueryPlan:
            return await self._execute_job(compiled, context, timeout_s=timeout_s)
        run = partial(self._execute_job, timeout_s=timeout_s)
        return await self._enforce_keys(compiled, context, run, skips_rows=_skips_rows(compiled, context))

    async def _enforce_keys[T](
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        run: Callable[[CompiledStatement, StatementContext], Awaitable[T]],
        *,
        skips_rows: bool = False,
    ) -> T:
        """Call ``run``, and give it the transaction that its foreign keys need if the session has none."""
        if not compiled.needs_transaction:
            try:
                return await run(compiled, context)
            except TransactionNeeded:
                if self.rerouting.recompile is None or not compiled.may_recompile:
                    raise
            compiled = await self.rerouting.recompile(compiled, context, (), None)
        if skips_rows:
            with self.foreign_keys.skipping_rows(context):
                return await run(compiled, context)
        if context.transaction_id:
            return await run(compiled, context)
        async with self.foreign_keys.own_transaction(context) as in_transaction:
            return await run(compiled, in_transaction)

    async def _execute_job(
        self, compiled: CompiledStatement, context: StatementContext, *, timeout_s: float | None
    ) -> Result:
        job = self._jobs.start(context, classification=classify_plan(compiled.plan), timeout_s=timeout_s)
        result = await self._run_job(job, compiled, context, partial(self._dispatch, job, context))
        # The statement may have waited for a shard to be opened.
        self._warn_of_doubts(compiled.plan, context)
        result.late_warnings = job.list_file_warnings
        if isinstance(compiled.plan, QueryPlan):
            result.late_warnings = lambda: (*job.list_file_warnings(), *context.warnings)
        else:
            self._jobs.finish(job, error=None, rowcount=result.rowcount)
        return result

    async def _run_unlogged(self, compiled: CompiledStatement, context: StatementContext) -> list[tuple[Any, ...]]:
        """Run a statement of a foreign key, which is a part of a client's statement, and return its rows."""
        job = self._jobs.start(context, classification=classify_plan(compiled.plan), timeout_s=None)

        async def run(current: CompiledStatement) -> Result:
            if isinstance(current.plan, QueryPlan):
                return await self._start_query(job, current.plan, current, context, lambda _error, _rows: None)
            return await self._dispatch(job, context, current)

        try:
            with self.transactions.enter(context):
                return await read_rows(await self.rerouting.run_with_retries(job, compiled, context, run))
        except Exception as raised:
            raise to_client_error(raised, job_id=context.job_id, name_of=self._node_name) from None
        finally:
            job.stop(None)
            self._jobs.discard(job)
            self.transactions.unpin(context.job_id)

    def _warn_of_doubts(self, plan: Plan, context: StatementContext) -> None:
        for warning in self._doubts.list_warnings(plan):
            context.warnings[warning] = None

    def _copy_in_background(self, compiled: CompiledStatement, context: StatementContext) -> Result:
        """Start a COPY as a background job and return immediately.

        Its outcome appears in sys.jobs_log and the node's log. Raises TooManyRequests if too many are running.
        """
        if self._fast_path.nursery is None or self._background_copies >= BACKGROUND_COPIES_MAX:
            raise TooManyRequests(f"A node runs at most {BACKGROUND_COPIES_MAX} COPY statements in the background")

        async def copy() -> None:
            try:
                warnings = (await self.execute(compiled, context, timeout_s=None)).warnings
            except CrateError as error:
                warnings = (error.message,)
            finally:
                self._background_copies -= 1
            for text in warnings:
                log.warning("job %s: %r", context.job_id, text)

        self._background_copies += 1
        self._fast_path.nursery.start_soon(copy)
        return Result(
            notices=(f"COPY continues in the background as job {context.job_id}: see sys.jobs, then sys.jobs_log",)
        )

    def are_clients_busy(self) -> bool:
        """Return True if this node runs at least as many statements of clients as it has processors."""
        return self._jobs.count_client_jobs() >= machine.compute_threads()

    async def describe_files(self, call: FileCall, context: StatementContext, *, timeout_s: float | None) -> FileTable:
        """Infer the columns of the files of a table function.

        This runs as a job because it can take as long as reading them.
        """
        job = self._jobs.start(context, classification="MANAGEMENT", timeout_s=timeout_s)
        try:
            with job.scope():
                table = await self.external.describe(call)
        except BaseException as raised:
            raise self._fail_job(job, raised) from None
        self._jobs.finish(job, error=None, rowcount=0)
        return table

    @contextlib.contextmanager
    def compile_job(self, context: StatementContext, *, timeout_s: float | None) -> Iterator[None]:
        """List a statement in sys.jobs while it is compiled or waits for a refresh. Raises JobKilled if it is stopped.

        Only a job that was stopped is logged. Any other statement is logged when it has run or was refused.
        """
        job = self._jobs.start(context, classification="UNDEFINED", timeout_s=timeout_s)
        try:
            with job.scope():
                yield
            if job.is_stopped:
                raise job.stopped_error()
        except (JobKilled, trio.Cancelled) as raised:
            self._fail_job(job, raised)
            raise
        finally:
            self._jobs.discard(job)

    def start(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        on_answer: OnAnswer,
        inline_rows: CountInlineRows,
        *,
        has_timeout: bool,
    ) -> Answer | Unanswered:
        """Answer or start a statement inline on the event loop if possible. See `FastPath.start` for the protocol."""
        if compiled.literals:
            context = context.with_parameters(compiled.literals)
        if not context.transaction_id:
            return self._fast_path.start(compiled, context, on_answer, inline_rows, has_timeout=has_timeout)
        with self.transactions.enter(context):
            return self._fast_path.start(compiled, context, on_answer, inline_rows, has_timeout=has_timeout)

    async def execute_bulk(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        *,
        timeout_s: float | None,
        stops_at_error: bool = False,
    ) -> list[BulkItem]:
        """Execute a direct write for all rows of parameters together, and return one item per row, in order.

        With ``stops_at_error``, rows after the first failure are not written, and their items are meaningless or
        omitted.
        """
        if compiled.literals:
            parameter_rows = [compiled.literals] * len(parameter_rows)
        compiled = await self._check_lease(compiled, context)
        run = partial(self._run_bulk, parameter_rows=parameter_rows, timeout_s=timeout_s, stops_at_error=stops_at_error)
        return await self._enforce_keys(compiled, context, run)

    async def _run_bulk(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        *,
        parameter_rows: Sequence[Sequence[Any]],
        timeout_s: float | None,
        stops_at_error: bool,
    ) -> list[BulkItem]:
        job = self._jobs.start(context, classification=classify_plan(compiled.plan), timeout_s=timeout_s)

        done: list[BulkItem] = []

        async def write(current: CompiledStatement) -> list[BulkItem]:
            refuse_bulk_key_update(current.plan)  # The table may have got its key since the first attempt.
            rows = parameter_rows[len(done) :] if done else parameter_rows
            with job.scope():
                await self._admission.admit(job, current)
                if current.needs_transaction and context.transaction_id and not self.foreign_keys.is_postponed(context):
                    return await self._write_checked_items(current, context, rows, stops_at_error=stops_at_error)
                try:
                    rest = await self._writes.bulk(current.plan, context, rows, stops_at_error=stops_at_error)
                except StaleInBulk as stale:
                    done.extend(stale.items)
                    job.is_bulk = True
                    raise
                if not done:
                    restart_unwritten_bulk(current.plan, rest)
                return done + rest if done else rest

        items = await self._run_job(job, compiled, context, write)
        runs = list(run_length_encode(items))
        if any(isinstance(item.error, RelationUnknown | PartitionUnknown) for item, _ in runs):
            explain = partial(explain_for_plan, state=self._cluster.state, plan=compiled.plan)
            runs = [(item if item.error is None else BulkItem(0, explain(item.error)), count) for item, count in runs]
            items = list(chain.from_iterable(repeat(item, count) for item, count in runs))
        rowcount = sum(max(item.rowcount, 0) * count for item, count in runs)
        context.tally.calls = sum(count for item, count in runs if item.error is None)
        self._jobs.finish(job, error=None, rowcount=rowcount)
        return items

    async def _write_checked_items(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        *,
        stops_at_error: bool,
    ) -> list[BulkItem]:
        """Write a batch whose items may violate foreign keys. After StaleRouting, none of them is written."""
        plan, savepoint = compiled.plan, partial(self.foreign_keys.savepoint, context)
        write = partial(self._writes.bulk, plan, context, stops_at_error=stops_at_error)
        in_turn = not isinstance(plan, InsertPlan) or may_cascade(plan, self._cluster.state)
        async with savepoint():
            return await write_valid_items(
                parameter_rows, write, savepoint, in_turn=in_turn, stops_at_error=stops_at_error
            )

    async def execute_in_turn(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        admit_item: Callable[[Sequence[Any]], Awaitable[CompiledStatement]],
        *,
        timeout_s: float | None,
    ) -> list[BulkItem]:
        """Execute a write for one row of parameters after the other, as a single job, and return an item for each.

        ``admit_item`` is awaited before each execution, and returns its statement. A new plan is needed, for example,
        to find the rows that an earlier item has written to a new partition.
        """
        compiled = await self._check_lease(compiled, context)
        run = partial(self._run_in_turn, parameter_rows=parameter_rows, admit_item=admit_item, timeout_s=timeout_s)
        return await self._enforce_keys(compiled, context, run)

    async def _run_in_turn(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        *,
        parameter_rows: Sequence[Sequence[Any]],
        admit_item: Callable[[Sequence[Any]], Awaitable[CompiledStatement]],
        timeout_s: float | None,
    ) -> list[BulkItem]:
        job = self._jobs.start(context, classification=classify_plan(compiled.plan), timeout_s=timeout_s)
        job.is_bulk = True

        async def run_item(parameters: Sequence[Any]) -> BulkItem:
            with job.scope():
                await trio.lowlevel.checkpoint()
                current = await admit_item(parameters)
            refuse_bulk_key_update(current.plan)
            job.has_read = False
            job.materialized.clear()
            item_context = context.with_parameters(current.literals or parameters)
            dispatch = partial(self._dispatch, job, item_context)
            result = await self.rerouting.run_with_retries(job, current, item_context, dispatch)
            context.warnings.update(dict.fromkeys(result.warnings))
            await self._finish_keys(job, context)
            return BulkItem(max(result.rowcount, 0))

        async def run_alone(rows: Sequence[Sequence[Any]]) -> list[BulkItem]:
            return [await run_item(rows[0])]

        async def run_items(_: CompiledStatement) -> list[BulkItem]:
            if self.foreign_keys.is_own(context):  # The session expects each item to fail by itself.
                savepoint = partial(self.foreign_keys.savepoint, context)
                return await write_valid_items(parameter_rows, run_alone, savepoint, in_turn=True, stops_at_error=False)
            items = []
            for parameters in parameter_rows:
                try:
                    items.append(await run_item(parameters))
                except CrateError as error:
                    if job.is_stopped or isinstance(error, JobKilled | TransactionNeeded) or context.transaction_id:
                        raise
                    items.append(BulkItem(0, error.without_frames()))
            return items

        items = await self._run_job(job, compiled, context, run_items)
        context.tally.calls = sum(item.error is None for item in items)
        self._jobs.finish(job, error=None, rowcount=sum(item.rowcount for item in items))
        return items

    async def insert_batch(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        batch: Rows,
        flat: FlatRows | None,
        *,
        timeout_s: float | None,
        is_trial: bool = False,
        ids: pa.StringArray | None = None,
    ) -> BatchResult:
        """Execute an INSERT for the rows of an Arrow batch. See :mod:`~cratepy.execution.writes.batches`."""
        if self._batch_inserts is None:
            self._batch_inserts = await run_in_thread(self._load_batch_inserts)
        insert = self._batch_inserts.try_insert if is_trial else partial(self._batch_inserts.insert, ids=ids)
        compiled = await self._check_lease(compiled, context)

        async def write(job: Job, current: CompiledStatement) -> BatchResult:
            assert isinstance(current.plan, InsertPlan)
            with job.scope():
                await self._admission.admit(job, current)
                return await insert(current.plan, context, batch, flat)

        async def run(current: CompiledStatement, _context: StatementContext) -> BatchResult:
            job = self._jobs.start(context, classification=classify_plan(current.plan), timeout_s=timeout_s)
            result = await self._run_job(job, current, context, partial(write, job))
            context.tally.calls = 0 if is_trial else 1
            self._jobs.finish(job, error=None, rowcount=result.written)
            return result

        return await self._enforce_keys(compiled, context, run, skips_rows=not context.transaction_id)

    def admit_stream(self, session_id: int, table_uuid: str) -> contextlib.AbstractAsyncContextManager[None]:
        """Return a context manager within which all of a session's writes to a table are on one side of a rewrite."""
        return self._admission.admit_stream(session_id, table_uuid)

    def _load_batch_inserts(self) -> BatchInserter:
        """Import the conversions of Arrow batches, which most nodes never need, and return their executor."""
        from cratepy.execution.external.arrow_columns import infer_column_type, make_converter
        from cratepy.execution.writes.batches.inserter import BatchInserter

        return BatchInserter(
            cluster=self._cluster,
            blocks=self._writes.blocks,
            objects=self._writes.objects,
            make_converter=make_converter,
            infer_type=infer_column_type,
        )

    async def _run_job[T](
        self,
        job: Job,
        compiled: CompiledStatement,
        context: StatementContext,
        run: Callable[[CompiledStatement], Awaitable[T]],
    ) -> T:
        """Call ``run`` with the plan, again while its routing is stale, and fail the job if it raises."""
        CURRENT_USER.set(context.user)
        before = self._cluster.state
        try:
            with self.transactions.enter(context):
                result = await self.rerouting.run_with_retries(job, compiled, context, run)
            if context.transaction_id and type(compiled.plan) is not QueryPlan:
                await self._finish_keys(job, context)
            return result
        except Exception as raised:
            error = self._fail_job(job, raised)
            if (name := await self._undo_creation(job, before)) is not None and isinstance(error, CrateError):
                error = error.with_message(f"{error.message} (the incomplete table '{name}' remains)")
            if error is raised:
                raise
            raise error from raised
        except BaseException as raised:
            self._fail_job(job, raised)  # A variable for the result would make a cycle that no reply ends.
            await self._undo_creation(job, before)
            raise
        finally:
            KNOWN_CONSTANTS.set(None)  # The task of a session outlives its statements.

    async def _finish_keys(self, job: Job, context: StatementContext) -> None:
        """Run the checks and actions of foreign keys for the rows that a statement has written."""
        if self.foreign_keys.has_unchecked(context):
            with job.scope():
                await self.foreign_keys.finish_statement(context)

    async def _undo_creation(self, job: Job, before: ClusterState) -> RelationName | None:
        """Drop the table that a failed CREATE TABLE AS has created since ``before``. Return its name if it remains."""
        plan = job.statement and job.statement.plan
        # Each compilation draws a new uuid, so only an earlier execution of this plan can have used it.
        if not isinstance(plan, CreateTableAsPlan) or plan.insert.table_uuid in before.tables:
            return None
        is_gone = await drop_unfilled_table(plan.insert.table, plan.insert.table_uuid, self._cluster)
        return None if is_gone else plan.insert.table

    async def _check_lease(self, compiled: CompiledStatement, context: StatementContext) -> CompiledStatement:
        """Require a lease if the statement writes, and return it as planned for the present state. Raises NoMaster.

        Without one, a node cannot know whether its writes would be lost, or which tables their names mean by now.
        """
        if self._cluster.has_lease or not isinstance(
            compiled.plan, InsertPlan | UpdatePlan | KeyUpdatePlan | DeletePlan | CopyFromPlan | MultiStepPlan
        ):
            return compiled
        version = self._cluster.state.version
        await self._cluster.require_master()
        await self._cluster.wait_lease()
        if self._cluster.state.version == version or self.rerouting.recompile is None or not compiled.may_recompile:
            return compiled
        return await self.rerouting.recompile(compiled, context, (), None)

    async def _refresh(self, plan: RefreshPlan) -> Result:
        return await self._writes.refresh(plan)

    async def run_query(self, plan: QueryPlan, context: StatementContext, write: WriteProgress | None = None) -> Result:
        """Run a query on behalf of a running statement, such as INSERT … SELECT or the search for the rows of an
        UPDATE.

        StaleRouting is raised only before the statement's first query has produced rows. Nothing has been written at
        that point, so the whole statement can be retried.
        """
        job = self._jobs.job(context.job_id)
        assert job is not None, f"job {context.job_id} is not running here"
        if job.statement is None or not isinstance(job.statement.plan, RowWrite | CreateTableAsPlan):
            write = None  # The steps of a larger statement share its reservations and its retries.
        if job.early_results and job.early_results[0][0] is plan:
            _, rows = job.early_results.pop(0)
            return Result(columns=plan.columns, batches=list(rows.result.partitions[0]))

        async def start(query: QueryPlan) -> Result:
            if context.transaction_id:
                await self._views.pin_query(job, query, context)
            inline = self._queries.inline
            is_short = not job.is_stopped and inline.is_short(query)
            if is_short and (done := inline.run_query(query, context, math.inf)) is not None:
                return Result(columns=query.columns, batches=done.as_batches(query.columns) or [])
            return await self._queries.query(
                job,
                query,
                context,
                state_version=self._cluster.state.version,
                on_end=lambda error, rows: None,
                write=write,
            )

        try:
            result = await self.rerouting.run_query_with_retries(job, plan, start)
        except StaleRouting as stale:
            if job.has_read:
                raise unroutable_error(stale) from stale
            raise
        job.has_read = True
        return result

    async def _run_early(self, plan: QueryPlan, context: StatementContext) -> None:
        """Run a query of a statement now, and keep its rows until :meth:`run_query` is called for it."""
        job = self._jobs.job(context.job_id)
        assert job is not None
        rows = await self._queries.keep(await self.run_query(plan, context), shares=2 + len(job.early_results))
        job.early_results.append((plan, rows))

    def count_stream(self, context: StatementContext, *, took_s: float, rows: int) -> None:
        """Count a whole COPY FROM STDIN for ``pg_stat_statements``. Only its batches are jobs."""
        if self._jobs.log.policy.counts_shapes:
            self._jobs.totals.add(context, took_s, rows)

    async def collect_profile(self, job_id: str, plan: Plan) -> list[str]:
        """Return the figures of the phases of a statement that ran for EXPLAIN ANALYZE, from all its nodes."""
        return await self._parts.profiles.collect(job_id, plan, self._cluster)

    async def count_rows(self, uuid: str, name: RelationName) -> int:
        """Return the number of rows of a table or partition. ``name`` is for errors."""
        return await self._queries.count(RowCount(table_uuid=uuid, table=name, columns=()))

    async def wait_for_running_queries(self) -> None:
        """Wait until this node has finished its share of all running queries, including those of other
        nodes' clients.
        """
        await self._running_queries.wait_ended()

    def cancel(self, job_id: str, reason: CrateError | None = None) -> bool:
        """Stop a statement that a client submitted to this node. Return False if it is not running."""
        return self._jobs.cancel(job_id, reason)

    def cancel_for_user(self, user: str, reason: CrateError, *, spared: Collection[str]) -> None:
        """Stop the statements that a user submitted to this node, except the jobs with the ids in ``spared``."""
        self._jobs.cancel_for_user(user, reason, spared=spared)

    def _find_wait_event(self, job_id: str) -> str | None:
        job = self._jobs.job(job_id)
        return None if job is None else next(iter(job.context.tally.lock_waits), None)

    def local_view(self) -> LocalView:
        """Return a view of this node's current state for the sys tables."""
        has_stats = self._jobs.log.policy.is_enabled
        return LocalView(
            node_id=self._cluster.node_id,
            state=self._cluster.state,
            jobs=self._jobs.jobs if has_stats else tuple,
            jobs_log=self._jobs.jobs_log,
            recent_jobs=self._jobs.log.recent_entries,
            overdue_jobs=self._jobs.abandoned.list_overdue,
            audit_problems=self.audit_problems,
            find_wait_event=self._find_wait_event,
            rule_states=self.rule_states,
            ignored_settings=self.ignored_settings,
            load_samples=self.load_history.list_samples,
            task_statuses=self._cluster.tasks.list_statuses,
            clock_problems=self._cluster.time.find_problems,
            missing_nodes=partial(self._missing_nodes.find_missing, self._cluster.state),
            operations=self._jobs.operations if has_stats else tuple,
            operations_log=self._jobs.operations_log if has_stats else tuple,
            shards=self._store.shards,
            sessions=self.sessions,
            ingest_counts=self.ingest_counts.list_counts,
            scheduler=self._scheduler.list_usage,
            memory_uses=lambda: (
                self._engine.measure_pools(),
                MemoryUse("write buffers", self._store.buffered_bytes, self._store.buffered_bytes_max),
            ),
            conflicts=self._writes.conflicts.entries,
            progress=self.progress,
            data_path=str(self._store.path),
            cold_reader=self._store.cold,
            deleted_files=self._store.list_deleted_files,
            recoveries=self._shards.replicator.recoveries,
            build_problems=self._shards.build_problems.list_all,
            disk_problem=lambda: self._cluster.disk_problem,
            health=lambda: self._cluster.health,
            dangling_tables=self._dangling_tables,
            kept_names=lambda: [path.name for path in self._store.list_kept()],
            state_reserve_bytes=lambda: self._cluster.state_reserve_bytes,
            pending_changes=lambda: self._cluster.pending_changes,
            transport_connections=lambda: self._cluster.transport.connection_count,
            snapshot_heads=self._shards.snapshots.list_snapshots,
            snapshot_verifications=self._shards.snapshots.integrity.results,
        )

    def _dangling_tables(self) -> list[str]:
        """Return the uuids of the tables that have a directory on this node but are not in the cluster state."""
        on_disk = self._store.table_uuids_on_disk()
        state = self._cluster.state  # read after the directory listing, so it is at least as new
        return [uuid for uuid in on_disk if uuid not in state.tables]

    def progress(self, job_id: str) -> JobProgress | None:
        """Return the progress of a COPY job on this node, or None if the job reports none."""
        copy = self._local_copy.progress(job_id)
        if copy is None:
            return None
        return JobProgress(bytes_done=copy.bytes_done, bytes_total=copy.bytes_total, rows=copy.rows_written)

    # --- one statement -----------------------------------------------------------------------------------------------

    def log_compile_failure(self, context: StatementContext, error: CrateError) -> None:
        """Add a statement that failed to compile to the jobs log, with the classification UNDEFINED."""
        started = self._clock.monotonic()
        self._jobs.log_finished(context, classification="UNDEFINED", started=started, error=error.message, rowcount=0)

    async def _resume_in_task(self, job: Job, compiled: CompiledStatement, context: StatementContext) -> Result:
        """Run a statement that started on the fast path but needs a task, retrying while its routing is stale."""

        async def run(current: CompiledStatement) -> Result:
            if isinstance(current.plan, QueryPlan):
                return await self._queries.query(
                    job, current.plan, context, state_version=current.state_version, on_end=lambda _error, _rows: None
                )
            return await self._dispatch(job, context, current)

        return await self.rerouting.run_with_retries(job, compiled, context, run)

    async def _dispatch(self, job: Job, context: StatementContext, compiled: CompiledStatement) -> Result:
        """Start a query plan, or execute any other plan within the job's cancel scope."""
        plan = compiled.plan
        if not isinstance(plan, QueryPlan):
            # These may be left from an earlier attempt, or from an earlier item of a batch.
            job.early_results.clear()
            job.subquery_values.clear()
            with job.scope():
                await self._admission.admit(job, compiled)
                if context.transaction_id:
                    await self._views.pin_statement(job, compiled, context)
                return await self._plans.execute(plan, compiled, context)
        finish = self._make_query_end_callback(job)
        if len(plan.phases) == 1 or context.transaction_id:  # A resumed query would read other views.
            return await self._start_query(job, plan, compiled, context, finish)

        async def run_again(current: CompiledStatement) -> tuple[QueryPlan, Result]:
            assert isinstance(current.plan, QueryPlan)
            return current.plan, await self._start_query(
                job, current.plan, current, context, lambda _error, _rows: None
            )

        rerun = partial(self.rerouting.run_with_retries, job, compiled, context, run_again)
        resumable = ResumableQuery(job, self._parts, rerun=rerun, finish=finish)
        return resumable.wrap(await self._start_query(job, plan, compiled, context, resumable.on_end))

    async def _start_query(
        self, job: Job, plan: QueryPlan, compiled: CompiledStatement, context: StatementContext, on_end: OnEnd
    ) -> Result:
        """Run a client's query until its first rows are available."""
        if context.transaction_id:
            with job.scope():
                await self._views.pin_statement(job, compiled, context)
        return await self._queries.query(
            job, plan, context, state_version=compiled.state_version, on_end=on_end, allow_tuple_rows=True
        )

    def _make_query_end_callback(self, job: Job) -> OnEnd:
        """Return a callback that finishes the job when its query ends, unless the query will be retried for stale
        routing.
        """

        def finish(error: Exception | None, rows: int) -> None:
            if not isinstance(error, StaleRouting) and (rows or not isinstance(error, ViewLost)):
                self._jobs.finish(job, error=None if error is None else str(error), rowcount=rows)

        return finish

    def _fail_job(self, job: Job, raised: BaseException) -> BaseException:
        """Stop and finish a failed job, and return the exception that the caller should raise."""
        if isinstance(raised, Exception):
            error = to_client_error(raised, job_id=job.context.job_id, name_of=self._node_name)
            error = hide_values_of_views(error, job.context)
            job.stop(error)
            self._jobs.finish(job, error=error.message, rowcount=0)
            return error
        # Cancelled from outside: the client disconnected, or the process is shutting down.
        job.stop(JobKilled(CLIENT_DISCONNECTED))
        self._jobs.finish(job, error=job.stopped_error().message, rowcount=0)
        return raised

    @staticmethod
    def _value_of(expression: Expression, context: StatementContext) -> Any:
        """Evaluate an expression that references no columns."""
        return evaluate_expression(expression, {}, context)

    def _is_on_this_machine(self, node_id: str) -> bool:
        """Return True if a node is a process of the same machine as this one."""
        nodes = self._cluster.state.nodes
        other, this = nodes.get(node_id), nodes.get(self._cluster.node_id)
        return other is not None and this is not None and get_machine_id(other) == get_machine_id(this)

    def _node_name(self, node_id: str) -> str:
        """Return the node's name, or its id if it is not in the cluster."""
        node = self._cluster.state.nodes.get(node_id)
        return node.name if node is not None else node_id


def _skips_rows(compiled: CompiledStatement, context: StatementContext) -> bool:
    """Return True for a COPY FROM that reports its invalid rows, and goes on."""
    if not isinstance(plan := compiled.plan, CopyFromPlan):
        return False
    if not context.transaction_id or plan.returns_summary:
        return True
    return parse_copy_options(plan.options, plan.format).ignore_errors
