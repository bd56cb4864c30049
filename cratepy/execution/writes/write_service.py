"""Executes INSERT, UPDATE, DELETE, REFRESH and OPTIMIZE, and serves other nodes' writes to local primaries.

A statement returns a Result, or one BulkItem per parameter row, and every row reported as written is durable. This
module wires the components together. A write passes through these layers:
- `InsertExecutor` and `UpdateDeleteExecutor` interpret the statement and decide what to do with failed rows.
- `SingleRowChanges` and `BatchedChanges` apply changes by key.
- `BlockWriter` and `Updater` complete the rows with the write program, and run the optimistic update loop.
- `WriteRouter` and `RetryingWrite` send rows to the primaries of their shards, and retry on stale routing.
- `PrimaryWriter` and `RemoteWrites` write to the shard with group commit, applying each remote request at most once.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from typing import Any, Final

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import (
    CrateError,
    NoMaster,
    PeerUnavailable,
    PrimaryResigned,
    RelationUnknown,
    RequestTimeout,
    ShardFailed,
    ShardUnavailable,
    StaleRouting,
    UnsupportedFeature,
)
from cratepy.execution.bound_statement import RowWrite
from cratepy.execution.engine.engine import Engine
from cratepy.execution.results import BulkItem, Result
from cratepy.execution.scan.key_reads import KeyReads
from cratepy.execution.scan.row_reader import RowReader
from cratepy.execution.scan.table_counts import TableCounts
from cratepy.execution.sequences import Sequences
from cratepy.execution.writes.block_writer import BlockWriter
from cratepy.execution.writes.few_rows import FewRowsWriter
from cratepy.execution.writes.inserts import InsertExecutor
from cratepy.execution.writes.object_conflicts import ConflictCounts
from cratepy.execution.writes.progress import RunWriteQuery, WriteProgress
from cratepy.execution.writes.received_changes import ChangeReceiver
from cratepy.execution.writes.routing.pending import PendingWrite
from cratepy.execution.writes.routing.reserving import RowReserver
from cratepy.execution.writes.routing.router import WriteRouter
from cratepy.execution.writes.row_moves import RowMover
from cratepy.execution.writes.rows.layout import LayoutCache
from cratepy.execution.writes.rows.object_cache import ObjectCache
from cratepy.execution.writes.rows.program import update_changes
from cratepy.execution.writes.schema_evolution import SchemaEvolution
from cratepy.execution.writes.services import WriteServices
from cratepy.execution.writes.single_changes import SingleRowChanges
from cratepy.execution.writes.unique_conflicts import list_changed_keys
from cratepy.execution.writes.update_delete import UpdateDeleteExecutor
from cratepy.execution.writes.updater import Updater
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import (
    DeletePlan,
    InsertPlan,
    OptimizePlan,
    Plan,
    RefreshPlan,
    StatementContext,
    UpdatePlan,
)
from cratepy.resources.scheduler import TableThreads, limit_threads
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_concurrently, run_in_thread, run_in_turns, run_stoppable
from cratepy.shards.lifecycle.invalid_indexes import record_failures, retry_unrecordable
from cratepy.shards.primary.durability import Durability
from cratepy.shards.primary.key_guard import KeyGuard
from cratepy.shards.primary.primary_routing import newer_than, wait_for_routing, wait_until_reopened
from cratepy.shards.primary.remote_writes import RemoteWrites
from cratepy.shards.primary.write_requests import (
    LARGE_INTEGERS,
    OPTIMIZE,
    REFRESH,
    UPDATE_INDEXES,
    WRITE,
    WRITE_BATCHES,
    Counted,
    LargeIntegers,
    NodeWrite,
    OptimizeShards,
    ShardsOf,
    ShardWrite,
    UpdateIndexes,
)
from cratepy.shards.primary.writer import PrimaryWriter
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

#: How long OPTIMIZE waits for a node to rewrite its shards of the tables.
OPTIMIZE_TIMEOUT_S: Final = 6 * 3600.0
#: The statements that may build indexes at once. Each works on one shard at a time.
INDEX_BUILDS_MAX: Final = 3
#: A refresh waits for the replicas of this many shards at once. After the loss of a node, each waits for the master.
REFRESH_WAITS_MAX: Final = 32
#: Asks a node to perform an action on shards, and returns the shards that it does not have.
_Ask = Callable[[str, list[tuple[str, int]]], Awaitable[list[tuple[str, int]]]]


class WriteService:
    """The entry point for all writes of one node."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        engine: Engine,
        run_query: RunWriteQuery,
        show_everywhere: Callable[[Shard], Awaitable[bool]],
        durability: Durability,
        reader: RowReader,
        key_reads: KeyReads,
        counts: TableCounts,
        clock: Clock,
        sequences: Sequences | None = None,
    ) -> None:
        self._cluster = cluster
        self._store = store
        self._transport = cluster.transport
        self._show_everywhere = show_everywhere
        self._threads = TableThreads("refreshing", limits.WRITE_THREADS_MAX)
        #: OPTIMIZE rewrites whole shards, so it runs on one at a time, with its own limiter so as not to delay
        #: refreshes.
        self._optimizing = limit_threads("optimizing", 1)
        self._building = limit_threads("index builds", INDEX_BUILDS_MAX)
        self._primary = PrimaryWriter(store=store, durability=durability)
        guard = KeyGuard(lambda: cluster.state)
        self._primary.admit, self._primary.has_parents = guard.admit, guard.has_parents
        self._transactions = reader.transactions
        if reader.transactions is not None:
            self._primary.open_draft = reader.transactions.drafts.join
        self._remote = RemoteWrites(cluster=cluster, store=store, primary=self._primary, clock=clock)
        self.reserver = RowReserver(cluster=cluster, clock=clock, local=self._primary.reservations)
        self.conflicts = ConflictCounts(cluster, clock)
        self.services = services = WriteServices(
            cluster=cluster,
            engine=engine,
            run_query=run_query,
            reader=reader,
            key_reads=key_reads,
            router=WriteRouter(cluster=cluster, primary=self._primary, clock=clock),
            primary=self._primary,
            reserver=self.reserver,
            layouts=LayoutCache(),
            growth=SchemaEvolution(cluster=cluster, store=store),
            conflicts=self.conflicts,
        )
        self._receiver = ChangeReceiver(services, store, self._remote)
        updater = Updater(services, RowMover(cluster=cluster, router=services.router, clock=clock), sequences)
        self.router = services.router
        #: COPY FROM and Arrow batches write their rows through this.
        self.blocks = BlockWriter(services, updater, clock, sequences)
        self._singles = SingleRowChanges(services)
        self.objects = ObjectCache()
        self.few_rows = FewRowsWriter(services, self.blocks)
        self._inserter = InsertExecutor(services, self.blocks, self.few_rows, self._singles, self.objects, run_query)
        self._update_delete = UpdateDeleteExecutor(services, updater, self._singles, counts, run_query)
        self.find_shards = self._update_delete.find_shards
        self.follow_rows = self._update_delete.follow_rows

    def check_inline_inserts(self, has_its_parents: Callable[[Shard, TupleRow], bool]) -> None:
        """Set the test by which a child's row may be inserted without a transaction."""
        self._primary.has_its_parents = has_its_parents

    def register(self) -> None:
        """Register the handlers for other nodes' write, refresh and optimize requests.

        ``KeyReads.register`` does so for reads.
        """
        self._transport.register(WRITE, ShardWrite, lambda _, request: self._remote.write(request), is_batched=True)
        self._transport.register(
            WRITE_BATCHES, NodeWrite, lambda _, request: self._remote.write_batches(request), is_batched=True
        )
        self._receiver.register()
        self.reserver.register()
        self._transport.register(REFRESH, ShardsOf, self._on_refresh)
        self._transport.register(OPTIMIZE, OptimizeShards, self._on_optimize)
        self._transport.register(UPDATE_INDEXES, UpdateIndexes, self._on_update_indexes)
        self._transport.register(LARGE_INTEGERS, LargeIntegers, self.services.growth.on_large_integers)

    # --- statements --------------------------------------------------------------------------------------------------

    async def insert(self, plan: InsertPlan, context: StatementContext) -> Result:
        """Execute an INSERT, and return the number of rows written or the rows of RETURNING."""
        return await self._inserter.insert(plan, context)

    def write_nowait(
        self, plan: InsertPlan | UpdatePlan | DeletePlan, context: StatementContext
    ) -> PendingWrite | None:
        """Start a single-row INSERT, UPDATE or DELETE without waiting. Return None if nothing was done and it needs a
        task.

        Raises CrateError, or StaleRouting if nothing was written.
        """
        if isinstance(plan, InsertPlan):
            return self._inserter.insert_nowait(plan, context)
        return self._singles.begin(plan, context)

    async def update(self, plan: UpdatePlan, context: StatementContext) -> Result:
        """Execute an UPDATE, and return the number of changed rows or the rows of RETURNING."""
        return await self._update_delete.change(plan, context)

    async def count_matches(self, plan: UpdatePlan, context: StatementContext) -> int:
        """Return the number of rows that an UPDATE would change."""
        return await self._update_delete.count_matches(plan, context)

    async def delete(self, plan: DeletePlan, context: StatementContext) -> Result:
        """Execute a DELETE, and return the number of deleted rows or the rows of RETURNING."""
        return await self._update_delete.change(plan, context)

    async def write_rows(self, progress: WriteProgress, rows: Result, context: StatementContext) -> Result:
        """Write the rows that this node has found for another node's statement. Errors of rows go to ``progress``."""
        assert self._transactions is not None
        with self._transactions.enter(context):  # A wait for a lock belongs to the session, and obeys its timeout.
            if isinstance(progress.plan, InsertPlan):
                await self._inserter.write_rows(progress.plan, rows, context, progress)
            else:
                progress.followed = self.follow_rows(progress.plan.table_uuid, context)
                await self._update_delete.write_rows(progress.plan, rows, context, progress)
                await self._update_delete.finish_moves(progress.plan, context, progress)
        return await progress.make_result(context)

    def needs_one_writer(self, plan: RowWrite) -> bool:
        """Return True if a write draws from a sequence, runs queries, or compares the keys of its own rows."""
        if isinstance(plan, InsertPlan):
            if plan.conflict is not None and (
                plan.conflict.query is not None
                or plan.conflict.refuses_repeats
                or self.services.layout_of(plan).unique_keys
            ):
                return True
            return bool(plan.numbered or (plan.conflict is not None and plan.conflict.drawn))
        return isinstance(plan, UpdatePlan) and bool(
            plan.drawn or list_changed_keys(update_changes(plan), self.services.layout_of(plan))
        )

    # --- bulk --------------------------------------------------------------------------------------------------------

    async def bulk(
        self,
        plan: Plan,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        *,
        stops_at_error: bool = False,
    ) -> list[BulkItem]:
        """Execute a write once for each row of parameters, and return one item per row, in order.

        With ``stops_at_error``, the rows after the first failure are not written.
        """
        if not parameter_rows:
            return []
        match plan:
            case InsertPlan():
                return await self._inserter.insert_bulk(plan, context, parameter_rows, stops_at_error=stops_at_error)
            case UpdatePlan() | DeletePlan():
                return await self._update_delete.change_bulk(
                    plan, context, parameter_rows, stops_at_error=stops_at_error
                )
            case _:
                raise UnsupportedFeature(f"Bulk operation not supported for {type(plan).__name__}")

    # --- all shards of tables ----------------------------------------------------------------------------------------

    async def refresh(self, plan: RefreshPlan) -> Result:
        """Refresh all started shards of the plan's tables, making earlier writes visible to queries.

        The row count is the number of tables.
        """

        async def ask(node_id: str, shards: list[tuple[str, int]]) -> list[tuple[str, int]]:
            request = ShardsOf(shards=shards, is_implicit=plan.is_implicit)
            return await self._ask(node_id, REFRESH, self._on_refresh, request, limits.REQUEST_TIMEOUT_S)

        return await self._on_all_shards(plan.tables, ask, is_implicit=plan.is_implicit)

    async def optimize(self, plan: OptimizePlan) -> Result:
        """Refresh the tables, then merge the segments of all started copies of their shards, and wait for that.

        The copies are also flushed, unless the option ``flush`` is false. The row count is the number of tables.
        """
        options = plan.options
        max_num_segments = options.get("max_num_segments")
        await wait_until_reopened(self._cluster, plan.tables)
        # Otherwise a replica's global checkpoint may lag, and it would leave out its latest rows.
        await self.refresh(RefreshPlan(tables=plan.tables))

        async def ask(node_id: str, shards: list[tuple[str, int]]) -> list[tuple[str, int]]:
            request = OptimizeShards(
                shards=shards,
                max_num_segments=max_num_segments if isinstance(max_num_segments, int) else None,
                only_expunge_deletes=options.get("only_expunge_deletes") is True,
                flush=options.get("flush") is not False,
                is_quiet=options.get("is_quiet") is True,  # Only retention sets this option.
            )
            return await self._ask(node_id, OPTIMIZE, self._on_optimize, request, OPTIMIZE_TIMEOUT_S)

        return await self._on_all_shards(plan.tables, ask, with_replicas=True)

    async def update_indexes(self, table_uuid: str) -> tuple[str, ...]:
        """Wait until all started copies of a table's shards have exactly its indexes, and return the warnings.

        A copy that fails to do so is no error, because it answers without the index and tries again by itself.
        """
        problems: list[CrateError] = []
        retry_unrecordable(self._cluster.state, table_uuid)  # This node may have cancelled a build, and have no shard.

        async def ask(node_id: str, shards: list[tuple[str, int]]) -> list[tuple[str, int]]:
            request = UpdateIndexes(shards=shards, state_version=self._cluster.state.version)
            try:
                return await self._ask(node_id, UPDATE_INDEXES, self._on_update_indexes, request, OPTIMIZE_TIMEOUT_S)
            except CrateError as error:
                problems.append(error)
                return []

        skipped: tuple[str, ...] = ()
        try:
            skipped = (await self._on_all_shards((table_uuid,), ask, with_replicas=True, is_implicit=True)).warnings
        except ShardUnavailable as error:
            problems.append(error)
        return *skipped, *(f"some shards will update their indexes later: {error.message}" for error in problems[:1])

    async def _on_all_shards(
        self, tables: Sequence[str], ask: _Ask, *, with_replicas: bool = False, is_implicit: bool = False
    ) -> Result:
        """Call ``ask`` for every node that has started primaries of the tables, retrying shards that have moved.

        New shards are waited for, and other shards without a started primary are skipped with a warning. With
        ``with_replicas``, nodes with replicas are asked too, but a missing replica is not retried. The result's row
        count is the number of tables. Raises ShardUnavailable if a primary cannot be reached. With ``is_implicit``,
        tables that are gone are skipped, and so are cold partitions, which take no writes.
        """
        wanted = {entry for uuid in tables for entry in tables_with_shards(self._cluster.state, uuid)}
        pending: set[tuple[str, int]] | None = None
        skipped: list[str] = []
        wait_s = limits.ROUTING_WAIT_S
        for attempt in range(limits.ROUTING_RETRIES_MAX):
            # A cold shard moves by getting a new primary, so a retry has to wait too. All attempts share the time.
            awaited = wanted if pending is None else {uuid for uuid, _ in pending}
            began = trio.current_time()
            await wait_for_routing(self._cluster, partial(_have_started, awaited), timeout_s=max(0, wait_s))
            wait_s -= trio.current_time() - began
            state = self._cluster.state
            by_node: dict[str, list[tuple[str, int]]] = {}
            for named in sorted(wanted):
                uuid = state.current_uuid(named)
                table = state.tables.get(uuid)
                if is_implicit and (table is None or table.definition.is_remote):
                    continue
                if table is None and uuid not in tables:
                    continue  # a partition that was dropped since
                if table is None:
                    raise RelationUnknown(f"Relation '{uuid}' unknown")
                for routing in table.routing:
                    if pending is not None and uuid == named and (uuid, routing.shard) not in pending:
                        continue
                    if routing.primary is None:
                        skipped.append(f"[{table.definition.name}][{routing.shard}]")
                    for copy in routing.copies:
                        if copy.state == "started" and copy.node_id is not None and (copy.is_primary or with_replicas):
                            by_node.setdefault(copy.node_id, []).append((uuid, routing.shard))
            missing: list[tuple[str, int]] = []

            async def collect(
                state: ClusterState, missing: list[tuple[str, int]], asked: tuple[str, list[tuple[str, int]]]
            ) -> None:
                node_id, shards = asked
                for uuid, shard in await ask(node_id, shards):
                    primary = state.tables[uuid].routing[shard].primary
                    if primary is not None and primary.node_id == node_id:
                        missing.append((uuid, shard))

            await run_concurrently(sorted(by_node.items()), partial(collect, state, missing))
            if not missing:
                warnings = [f"skipped {len(skipped)} unavailable shards, such as {first}" for first in skipped[:1]]
                return Result(rowcount=len(tables), warnings=tuple(warnings))
            pending = set(missing)
            if attempt + 1 < limits.ROUTING_RETRIES_MAX:
                await wait_for_routing(self._cluster, newer_than(state), timeout_s=limits.WRITE_RETRY_MAX_S)
            if self._cluster.is_cut_off:
                break
        raise ShardUnavailable(f"[{missing[0][0]}][{missing[0][1]}] could not be reached")

    async def _ask[R: ShardsOf | OptimizeShards | UpdateIndexes](
        self, node_id: str, action: str, handle: Callable[[str, R], Awaitable[Counted]], request: R, timeout_s: float
    ) -> list[tuple[str, int]]:
        """Have a node handle a request. Return the shards that it does not have, or all if it does not reply."""
        if node_id == self._cluster.node_id:
            return (await handle(node_id, request)).missing
        try:
            reply: Counted = await self._transport.request(
                node_id, action, request, reply_type=Counted, timeout_s=timeout_s
            )
        except PeerUnavailable, RequestTimeout:
            return list(request.shards)
        if reply.copies is None:
            return list(reply.missing)
        # Until this node learns that a copy has been dropped, its statement could scan that one.
        current = set(reply.copies)
        outdated = [shard for shard in request.shards if not current.issuperset(self._list_started_copies(*shard))]
        return sorted({*reply.missing, *outdated})

    def _list_started_copies(self, table_uuid: str, shard: int) -> list[str]:
        table = self._cluster.state.tables.get(table_uuid)
        copies = () if table is None else table.routing[shard].copies
        return [copy.allocation_id for copy in copies if copy.state == "started"]

    async def _run_on_local_shards(
        self,
        shards: Sequence[tuple[str, int]],
        find: Callable[[str, int], Shard | None],
        work: Callable[[Shard], object],
        threads: trio.CapacityLimiter | TableThreads,
        *,
        may_be_abandoned: bool = False,
    ) -> list[tuple[str, int]]:
        """Run ``work`` concurrently on worker threads for each of the shards on this node.

        Return the shards that are not here, or that moved or were dropped during the work. With ``may_be_abandoned``,
        cancellation does not wait for the threads.
        """
        missing = []

        async def run(copy: Shard) -> None:
            try:
                limiter = threads.for_table(copy.definition.name) if isinstance(threads, TableThreads) else threads
                if may_be_abandoned:
                    await run_in_thread(work, copy, limiter=limiter, abandon_on_cancel=True)
                else:
                    await run_stoppable(work, copy, limiter=limiter)
            except PrimaryResigned, StaleRouting:  # The shard moved during the work.
                missing.append((copy.table_uuid, copy.shard))
            except ShardFailed:
                if not copy.is_closing:
                    raise
                missing.append((copy.table_uuid, copy.shard))

        async with trio.open_nursery() as nursery:
            for uuid, number in shards:
                copy = find(uuid, number)
                if copy is None:
                    missing.append((uuid, number))
                else:
                    nursery.start_soon(run, copy)
        return missing

    # --- other nodes -------------------------------------------------------------------------------------------------

    async def _on_refresh(self, _source: str, request: ShardsOf) -> Counted:
        """Refresh the requested primaries and make their replicas show the same rows, so that any copy can serve the
        next query.

        The reply lists the shards for which this was not possible.
        """
        if request.is_implicit and not await self._wait_until_current(request.shards):
            return Counted(missing=request.shards)
        stale = self._refresh_inline(request.shards) if request.is_implicit else request.shards
        refresh = Shard.show_rows if request.is_implicit else Shard.refresh
        missing = await self._run_on_local_shards(stale, self._store.shard, refresh, self._threads) if stale else []

        async def wait_for_replicas(shard: tuple[str, int]) -> None:
            copy = self._store.shard(*shard)
            if copy is None or not await self._show_everywhere(copy):
                missing.append(shard)

        refreshed = sorted(set(request.shards).difference(missing))
        replicated = sum(copy.global_checkpoint is not None for copy in self._list_primaries(refreshed))
        await run_in_turns(refreshed, wait_for_replicas, tasks=min(max(replicated, 1), REFRESH_WAITS_MAX))
        if not request.is_implicit:
            return Counted(missing=missing)
        copies = [name for shard in refreshed for name in self._list_started_copies(*shard)]
        return Counted(missing=missing, copies=copies)

    async def _wait_until_current(self, shards: Sequence[tuple[str, int]]) -> bool:
        """Return True once no other copy can have newer rows than these primaries, by the rules of a read by key.

        A node that wakes from a freeze may have lost them to their replicas, and a sealed one may have a successor.
        """

        def are_unsealed(_state: ClusterState) -> bool:
            return not any(copy.is_sealed for copy in self._list_primaries(shards))

        if not await wait_for_routing(self._cluster, are_unsealed, timeout_s=limits.WRITE_RETRY_MAX_S):
            return False
        has_replicas = any(copy.global_checkpoint is not None for copy in self._list_primaries(shards))
        if has_replicas and not self._cluster.may_read:
            try:
                await self._cluster.wait_lease()
            except NoMaster:
                return False
        return True

    def _list_primaries(self, shards: Sequence[tuple[str, int]]) -> list[Shard]:
        return [copy for shard in shards if (copy := self._store.shard(*shard)) is not None]

    def _refresh_inline(self, shards: Sequence[tuple[str, int]]) -> list[tuple[str, int]]:
        """Refresh the primaries for which that needs no thread, and return the shards that may still be stale."""
        stale, attempts = [], 0
        for shard in shards:
            if (copy := self._store.shard(*shard)) is None:
                stale.append(shard)
            elif copy.has_unrefreshed_changes:
                attempts += 1
                if attempts > limits.INLINE_REFRESHES_MAX or not copy.show_rows_nowait():
                    stale.append(shard)
        return stale

    async def _on_update_indexes(self, _source: str, request: UpdateIndexes) -> Counted:
        """Update the indexes of the requested local shards, and reply with those that are missing on this node."""
        await self._cluster.wait_for(
            lambda state: state.version >= request.state_version, timeout_s=limits.ROUTING_WAIT_S
        )
        problems: list[CrateError] = []
        for table_uuid in {table_uuid for table_uuid, _ in request.shards}:
            retry_unrecordable(self._cluster.state, table_uuid)

        def update(copy: Shard) -> None:
            try:
                copy.update_indexes()
            except CrateError as error:
                if copy.is_closing:
                    return  # The copy that replaces it follows the definition by itself.
                problems.append(error)  # The other shards go on, since they may have space to free.

        missing = []
        for shard in request.shards:
            missing += await self._run_on_local_shards(
                [shard], self._store.copy, update, self._building, may_be_abandoned=True
            )
        with contextlib.suppress(CrateError):  # A background task tries again.
            await record_failures(self._cluster)
        if problems:
            raise problems[0]
        return Counted(missing=missing)

    async def _on_optimize(self, _source: str, request: OptimizeShards) -> Counted:
        """Optimize the requested local shards, and reply with those that are missing on this node."""

        def optimize(copy: Shard) -> None:
            copy.optimize(
                max_num_segments=request.max_num_segments,
                only_expunge_deletes=request.only_expunge_deletes,
                flush=request.flush,
                is_quiet=request.is_quiet,
            )

        # A killed OPTIMIZE returns immediately, and the current shard finishes in the background.
        missing = await self._run_on_local_shards(
            request.shards, self._store.copy, optimize, self._optimizing, may_be_abandoned=True
        )
        return Counted(missing=missing)


def _have_started(table_uuids: Collection[str], state: ClusterState) -> bool:
    return not any(_has_new_primary(state, uuid) for uuid in table_uuids)


def _has_new_primary(state: ClusterState, table_uuid: str) -> bool:
    """Return True if a shard of the table or partition is being created, as by a concurrent write."""
    table = state.tables.get(table_uuid)
    if table is None or table.definition.restored_from is not None:
        return False
    return any(not routing.in_sync and routing.copies[0].state == "initializing" for routing in table.routing)
