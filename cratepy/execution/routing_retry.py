"""Retries statements whose plan has stale shard routing, by recompiling them against a newer cluster state.

The number of retries is bounded. A statement starts again only before it has returned or written any row, so a retry
repeats no work. After that, only a query that has not returned rows is repeated.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import (
    PartitionUnknown,
    RelationUnknown,
    ShardUnavailable,
    StaleRouting,
    ThinnedSamplesOverlap,
    ViewLost,
    drop_tracebacks,
)
from cratepy.execution.distributed.unroutable import Unroutable, unroutable_error
from cratepy.execution.jobs import Job
from cratepy.execution.later_queries import find_counterpart, list_later_queries
from cratepy.execution.writes.replaced_tables import explain_for_plan
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import (
    CompiledStatement,
    KeyUpdatePlan,
    OptimizePlan,
    QueryPlan,
    RefreshPlan,
    ResizePlan,
    StatementContext,
)
from cratepy.model.settings.access_paths import AccessPath, close_paths
from cratepy.shards.primary.primary_routing import wait_until_opened

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: Attempts of an UPDATE of a primary key. A table runs one at a time, which costs each waiting one an attempt.
KEY_UPDATE_ATTEMPTS_MAX: Final = 200

#: The plans that may run again however far they have got.
_REPEATABLE_PLANS: Final = (QueryPlan, RefreshPlan, OptimizePlan, ResizePlan, KeyUpdatePlan)

#: Recompiles a statement against the latest cluster state, avoiding the given nodes. If an earlier state is given, the
#: columns that tables have got since then are left out. Compilation errors propagate.
Recompile = Callable[
    [CompiledStatement, StatementContext, Collection[str], ClusterState | None], Awaitable[CompiledStatement]
]


class RoutingRetrier:
    """Recompiles and retries statements that fail with StaleRouting."""

    def __init__(self, *, cluster: ClusterService, recompile: Recompile | None) -> None:
        self._cluster = cluster
        #: Supplied by the server, the only layer that may import both the compiler and the executor.
        self.recompile = recompile

    async def run_with_retries[T](
        self,
        job: Job,
        compiled: CompiledStatement,
        context: StatementContext,
        attempt: Callable[[CompiledStatement], Awaitable[T]],
    ) -> T:
        """Call ``attempt`` and return its result, recompiling and retrying whenever it raises StaleRouting.

        Raises ShardUnavailable after too many attempts.
        """
        is_key_update = isinstance(compiled.plan, KeyUpdatePlan)
        attempts = KEY_UPDATE_ATTEMPTS_MAX if is_key_update else limits.ROUTING_RETRIES_MAX
        for _ in range(attempts):
            job.statement, job.statement_state = compiled, self._cluster.state
            try:
                return await attempt(compiled)
            except StaleRouting as stale:
                job.materialized.clear()  # The new plan may produce different columns.
                with job.scope():
                    compiled = await self._recompile_for_new_routing(compiled, context, stale)
            except ViewLost:
                if job.has_read:
                    raise
                job.materialized.clear()
            except (RelationUnknown, PartitionUnknown) as unknown:
                # A rewrite gives a table another uuid. If the table was dropped, compiling fails in the same way.
                is_outdated = self._cluster.state.version > compiled.state_version and compiled.may_recompile
                if self.recompile is None or not is_outdated or not isinstance(compiled.plan, _REPEATABLE_PLANS):
                    if (error := explain_for_plan(unknown, self._cluster.state, compiled.plan)) is not unknown:
                        raise error from unknown
                    raise
                drop_tracebacks(unknown)
                job.materialized.clear()
                with job.scope():
                    compiled = await self.recompile(compiled, context, (), None)
        raise ShardUnavailable(f"routing kept changing; gave up after {attempts} attempts")

    async def run_query_with_retries[T](
        self, job: Job, query: QueryPlan, attempt: Callable[[QueryPlan], Awaitable[T]]
    ) -> T:
        """Call ``attempt`` with a query of a running statement, and return its result.

        If the statement may have written rows by then, the query alone is planned again and repeated after
        StaleRouting. That exception is passed on for any other query, and if the schema has changed.
        """
        compiled = job.statement
        for _ in range(limits.ROUTING_RETRIES_MAX):
            try:
                return await attempt(query)
            except StaleRouting as stale:
                if compiled is None or not compiled.may_recompile or query not in list_later_queries(compiled.plan):
                    raise
                # The error about a changed result type would make drivers run the whole statement again.
                again = await self._recompile_for_new_routing(
                    replace(compiled, is_described=False), job.context, stale, job.statement_state
                )
                if (counterpart := find_counterpart(query, compiled.plan, again.plan, self._cluster.state)) is None:
                    raise
                compiled, query = again, counterpart
        raise ShardUnavailable(f"routing kept changing; gave up after {limits.ROUTING_RETRIES_MAX} attempts")

    async def _recompile_for_new_routing(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        stale: StaleRouting,
        earlier: ClusterState | None = None,
    ) -> CompiledStatement:
        """Recompile a statement after StaleRouting, either avoiding unreachable nodes or after waiting for a newer
        cluster state.

        Raises CrateError if no newer state arrives in time.
        """
        drop_tracebacks(stale)
        if self.recompile is None or not compiled.may_recompile:
            raise unroutable_error(stale)
        if isinstance(stale, Unroutable) and isinstance(stale.error, ThinnedSamplesOverlap):
            # A plan that is made without this path asks the nodes for all samples.
            settings = close_paths(context.settings, AccessPath.SERIES_DIRECTORIES)
            return await self.recompile(compiled, replace(context, settings=settings), (), earlier)
        if isinstance(stale, Unroutable) and stale.nodes:
            try:
                return await self.recompile(compiled, context, self._unreachable_nodes(stale.nodes), earlier)
            except ShardUnavailable:
                pass  # No other shard copy is available, so wait for the master to reroute.
        wanted = stale.shards if isinstance(stale, Unroutable) else ()
        if not await wait_until_opened(self._cluster, compiled.state_version, wanted, timeout_s=limits.ROUTING_WAIT_S):
            raise unroutable_error(stale) from stale
        return await self.recompile(compiled, context, (), earlier)

    def _unreachable_nodes(self, nodes: Collection[str]) -> set[str]:
        """Return the given nodes plus all other nodes that this node cannot reach."""
        known, transport = self._cluster.state.nodes, self._cluster.transport
        return {*nodes, *(n for n in known if n != self._cluster.node_id and not transport.is_reachable(n))}
