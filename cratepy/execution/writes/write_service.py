"""The write service of a node: INSERT, UPDATE, DELETE, COPY FROM, REFRESH, OPTIMIZE, and its primaries' side of writes.

In: write plans from ``execution.service`` with their statement's context, and other nodes' ``shard/*`` requests. Out: a Result
or one BulkItem per parameter row; everything told as written is durable. This module wires the parts together; the
flow of a write::

    inserts, changes, copy_from    what the statement means, what to do with rows that fail
      block_writer, updater        rows completed by the write program (program, steps), the optimistic loop
        router, attempts           rows to shards to primaries; stale routing, repeats
          primary, remote          the shard's write, group commit; those of other nodes, each once

COPY FROM reads files on the handler only.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, assert_never

import trio

from cratepy import limits
from cratepy.clock import Clock, SystemClock
from cratepy.cluster.service import ClusterService
from cratepy.cluster.transport import Transport
from cratepy.errors import (
    PeerUnavailable,
    PrimaryResigned,
    RelationUnknown,
    RequestTimeout,
    ShardUnavailable,
    StaleRouting,
    UnsupportedFeature,
)
from cratepy.execution.access.key_reads import KeyReads
from cratepy.execution.access.primary_routing import newer_than
from cratepy.execution.access.routing_waits import wait_routing
from cratepy.execution.access.row_reader import RowReader
from cratepy.execution.cpu import Workers
from cratepy.execution.durability import Durability
from cratepy.execution.engine.engine import Engine
from cratepy.execution.files.progress import CopyProgress
from cratepy.execution.outside import Outside
from cratepy.execution.results import BulkItem, Result
from cratepy.execution.sequences import Sequences
from cratepy.execution.writes.begun import BegunWrite
from cratepy.execution.writes.block_writer import BlockWriter
from cratepy.execution.writes.changes import Changer
from cratepy.execution.writes.conflicts import ConflictCounts
from cratepy.execution.writes.growth import SchemaGrowth
from cratepy.execution.writes.inserts import Inserter, RunQuery
from cratepy.execution.writes.layout import Layouts
from cratepy.execution.writes.primary import PrimaryWriter
from cratepy.execution.writes.remote import RemoteWrites
from cratepy.execution.writes.requests import (
    LARGE_INTEGERS,
    OPTIMIZE,
    REFRESH,
    WRITE,
    Counted,
    LargeIntegers,
    OptimizeShards,
    ShardsOf,
    ShardWrite,
)
from cratepy.execution.writes.router import WriteRouter
from cratepy.execution.writes.single_changes import SingleChanges
from cratepy.execution.writes.updater import Updater
from cratepy.model.partitions import tables_with_shards
from cratepy.model.plan import (
    CopyFromPlan,
    DeletePlan,
    InsertPlan,
    OptimizePlan,
    Plan,
    RefreshPlan,
    StatementContext,
    UpdatePlan,
)
from cratepy.model.state import ClusterState
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

if TYPE_CHECKING:
    from cratepy.execution.files.copy_from import Copier

#: Asks a node to do something with shards; gives back those it does not have.
_Ask = Callable[[str, list[tuple[str, int]]], Awaitable[list[tuple[str, int]]]]


class WriteService:
    """All writes of one node."""

    def __init__(
        self,
        *,
        cluster: ClusterService,
        store: ShardStore,
        engine: Engine,
        run_query: RunQuery,
        show_everywhere: Callable[[Shard], Awaitable[bool]],
        transport: Transport | None = None,
        clock: Clock | None = None,
        sequences: Sequences | None = None,
        outside: Outside | None = None,
    ) -> None:
        clock = SystemClock() if clock is None else clock
        self._cluster = cluster
        self._store = store
        self._transport = cluster.transport if transport is None else transport
        self._show_everywhere = show_everywhere
        self._threads = trio.CapacityLimiter(limits.WRITE_THREADS_MAX)
        #: OPTIMIZE rewrites whole shards: one after the other, and not in the way of refreshes.
        self._optimizing = trio.CapacityLimiter(1)
        layouts = Layouts()
        self._durability = Durability(store)
        reader = RowReader(cluster=cluster, store=store, durability=self._durability)
        self._primary = PrimaryWriter(store=store, durability=self._durability)
        self._remote = RemoteWrites(cluster=cluster, store=store, primary=self._primary, clock=clock)
        router = WriteRouter(cluster=cluster, primary=self._primary, clock=clock)
        self._growth = SchemaGrowth(cluster=cluster, store=store, transport=self._transport)
        self.conflicts = ConflictCounts(cluster, clock)
        updater = Updater(
            cluster=cluster,
            engine=engine,
            router=router,
            reader=reader,
            layouts=layouts,
            growth=self._growth,
            conflicts=self.conflicts,
        )
        blocks = BlockWriter(
            cluster=cluster,
            engine=engine,
            clock=clock,
            router=router,
            updater=updater,
            layouts=layouts,
            growth=self._growth,
            conflicts=self.conflicts,
            sequences=sequences,
        )
        key_reads = KeyReads(cluster=cluster, store=store, engine=engine, workers=Workers())
        singles = SingleChanges(cluster=cluster, router=router, primary=self._primary, key_reads=key_reads)
        self._inserter = Inserter(
            cluster=cluster,
            engine=engine,
            router=router,
            blocks=blocks,
            layouts=layouts,
            run_query=run_query,
            reader=reader,
            changes=singles,
        )
        self._changer = Changer(
            cluster=cluster,
            engine=engine,
            router=router,
            updater=updater,
            reader=reader,
            key_reads=key_reads,
            layouts=layouts,
            run_query=run_query,
            singles=singles,
        )
        self._blocks = blocks
        self._outside = outside or Outside()
        self._copier: Copier | None = None

    def register(self) -> None:
        """Answer other nodes' writes; ``KeyReads.register`` answers their reads."""
        self._transport.register(WRITE, ShardWrite, lambda _, request: self._remote.write(request))
        self._transport.register(REFRESH, ShardsOf, self._on_refresh)
        self._transport.register(OPTIMIZE, OptimizeShards, self._on_optimize)
        self._transport.register(LARGE_INTEGERS, LargeIntegers, self._growth.on_large_integers)

    # --- statements --------------------------------------------------------------------------------------------------

    async def insert(self, plan: InsertPlan, context: StatementContext) -> Result:
        """See :mod:`cratepy.execution.writes.inserts`."""
        return await self._inserter.insert(plan, context)

    def begin(self, plan: InsertPlan | UpdatePlan | DeletePlan, context: StatementContext) -> BegunWrite | None:
        """One row on its way, without waiting for anything; None: nothing was done.

        Raises StaleRouting, then nothing was done, and CrateError.
        """
        match plan:
            case InsertPlan():
                return self._inserter.insert_nowait(plan, context)
            case UpdatePlan():
                return self._changer.update_nowait(plan, context)
            case DeletePlan():
                return self._changer.delete_nowait(plan, context)
            case _:
                assert_never(plan)

    async def update(self, plan: UpdatePlan, context: StatementContext) -> Result:
        """See :mod:`cratepy.execution.writes.changes`."""
        return await self._changer.update(plan, context)

    async def delete(self, plan: DeletePlan, context: StatementContext) -> Result:
        """See :mod:`cratepy.execution.writes.changes`."""
        return await self._changer.delete(plan, context)

    async def copy_from(self, plan: CopyFromPlan, context: StatementContext) -> Result:
        """See :mod:`cratepy.execution.files.copy_from`."""
        if self._copier is None:
            from cratepy.execution.files.copy_from import Copier  # readers of files, which most nodes never need

            self._copier = Copier(cluster=self._cluster, blocks=self._blocks, outside=self._outside)
        return await self._copier.copy_from(plan, context)

    def copy_progress(self, job_id: str) -> CopyProgress | None:
        """How far a running COPY FROM is; None if the job is none."""
        return None if self._copier is None else self._copier.progress(job_id)

    # --- bulk --------------------------------------------------------------------------------------------------------

    async def bulk(
        self,
        plan: Plan,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        *,
        stops_at_error: bool = False,
    ) -> list[BulkItem]:
        """A write once per row of parameters; one item per row, in order. ``stops_at_error``: see ``writes.in_order``."""
        if not parameter_rows:
            return []
        match plan:
            case InsertPlan():
                return await self._inserter.insert_bulk(plan, context, parameter_rows, stops_at_error=stops_at_error)
            case UpdatePlan():
                return await self._changer.update_bulk(plan, context, parameter_rows, stops_at_error=stops_at_error)
            case DeletePlan():
                return await self._changer.delete_bulk(plan, context, parameter_rows, stops_at_error=stops_at_error)
            case _:
                raise UnsupportedFeature(f"Bulk operation not supported for {type(plan).__name__}")

    async def insert_bulk(
        self, plan: InsertPlan, context: StatementContext, parameter_rows: Sequence[Sequence[Any]]
    ) -> list[BulkItem]:
        return await self.bulk(plan, context, parameter_rows)

    # --- all shards of tables ----------------------------------------------------------------------------------------

    async def refresh(self, plan: RefreshPlan) -> Result:
        """Make everything written so far visible to searches; counts tables."""

        async def ask(node_id: str, shards: list[tuple[str, int]]) -> list[tuple[str, int]]:
            request = ShardsOf(shards=shards)
            if node_id == self._cluster.node_id:
                return (await self._on_refresh(node_id, request)).missing
            return await self._ask(node_id, REFRESH, request, timeout_s=limits.REQUEST_TIMEOUT_S)

        return await self._on_all_shards(plan.tables, ask)

    async def optimize(self, plan: OptimizePlan, context: StatementContext) -> Result:
        """Merge the segments of every shard, and flush; counts tables. Returns when it is done."""
        options = plan.options
        max_num_segments = options.get("max_num_segments")
        # Else a replica may not know yet that its last rows are confirmed, and leaves them out.
        await self.refresh(RefreshPlan(tables=plan.tables))

        async def ask(node_id: str, shards: list[tuple[str, int]]) -> list[tuple[str, int]]:
            request = OptimizeShards(
                shards=shards,
                max_num_segments=max_num_segments if isinstance(max_num_segments, int) else None,
                only_expunge_deletes=options.get("only_expunge_deletes") is True,
                flush=options.get("flush") is not False,
            )
            if node_id == self._cluster.node_id:
                return (await self._on_optimize(node_id, request)).missing
            return await self._ask(node_id, OPTIMIZE, request, timeout_s=limits.OPTIMIZE_TIMEOUT_S)

        return await self._on_all_shards(plan.tables, ask, with_replicas=True)

    async def _on_all_shards(self, tables: Sequence[str], ask: _Ask, *, with_replicas: bool = False) -> Result:
        """Ask the nodes of the tables' primaries for something; those that have moved meanwhile are asked for again.

        ``with_replicas``: the others are asked, too, but nobody misses one that is not there any more.
        """
        wanted = {entry for uuid in tables for entry in tables_with_shards(self._cluster.state, uuid)}
        pending: set[tuple[str, int]] | None = None
        for attempt in range(limits.ROUTING_RETRIES_MAX):
            state = self._cluster.state
            by_node: dict[str, list[tuple[str, int]]] = {}
            for named in sorted(wanted):
                uuid = state.current_uuid(named)
                table = state.tables.get(uuid)
                if table is None and uuid not in tables:
                    continue  # a partition that was dropped since
                if table is None:
                    raise RelationUnknown(f"Relation '{uuid}' unknown")
                for routing in table.routing:
                    if pending is not None and uuid == named and (uuid, routing.shard) not in pending:
                        continue
                    for copy in routing.copies:
                        if copy.state == "started" and copy.node_id is not None and (copy.is_primary or with_replicas):
                            by_node.setdefault(copy.node_id, []).append((uuid, routing.shard))
            missing: list[tuple[str, int]] = []

            async def collect(
                node_id: str, shards: list[tuple[str, int]], state: ClusterState, missing: list[tuple[str, int]]
            ) -> None:
                for uuid, shard in await ask(node_id, shards):
                    primary = state.tables[uuid].routing[shard].primary
                    if primary is not None and primary.node_id == node_id:
                        missing.append((uuid, shard))

            async with trio.open_nursery() as nursery:
                for node_id, shards in sorted(by_node.items()):
                    nursery.start_soon(collect, node_id, shards, state, missing)
            if not missing:
                return Result(rowcount=len(tables))
            pending = set(missing)
            if attempt + 1 < limits.ROUTING_RETRIES_MAX:
                await wait_routing(self._cluster, newer_than(state), timeout_s=limits.WRITE_RETRY_MAX_S)
            if self._cluster.is_cut_off:
                break
        raise ShardUnavailable(f"[{missing[0][0]}][{missing[0][1]}] could not be reached")

    async def _ask(
        self, node_id: str, action: str, request: ShardsOf | OptimizeShards, *, timeout_s: float
    ) -> list[tuple[str, int]]:
        """The shards that the node does not have; all of them if it does not answer."""
        try:
            reply: Counted = await self._transport.request(
                node_id, action, request, reply_type=Counted, timeout_s=timeout_s
            )
        except (PeerUnavailable, RequestTimeout):
            return list(request.shards)
        return list(reply.missing)

    async def _work(
        self,
        shards: Sequence[tuple[str, int]],
        find: Callable[[str, int], Shard | None],
        work: Callable[[Shard], object],
        threads: trio.CapacityLimiter,
        *,
        may_be_abandoned: bool = False,
    ) -> list[tuple[str, int]]:
        """The work on shards of this node, on worker threads; gives back those that are not here."""
        missing = []

        async def run(copy: Shard) -> None:
            try:
                await trio.to_thread.run_sync(work, copy, limiter=threads, abandon_on_cancel=may_be_abandoned)
            except (PrimaryResigned, StaleRouting):  # The shard has moved in the middle of it.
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
        """The replicas are shown the same, so that it does not matter who is searched next."""
        missing = await self._work(request.shards, self._store.shard, Shard.refresh, self._threads)
        for uuid, number in set(request.shards).difference(missing):
            copy = self._store.shard(uuid, number)
            if copy is None or not await self._show_everywhere(copy):
                missing.append((uuid, number))
        return Counted(missing=missing)

    async def _on_optimize(self, _source: str, request: OptimizeShards) -> Counted:
        def optimize(copy: Shard) -> None:
            copy.optimize(
                max_num_segments=request.max_num_segments,
                only_expunge_deletes=request.only_expunge_deletes,
                flush=request.flush,
            )

        # A killed OPTIMIZE lets go at once; the shard it is at is finished in the background.
        missing = await self._work(request.shards, self._store.copy, optimize, self._optimizing, may_be_abandoned=True)
        return Counted(missing=missing)
