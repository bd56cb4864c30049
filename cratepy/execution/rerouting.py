"""Repeats statements whose plan puts them where a shard is no more: compiled again against a newer cluster state, a bounded number of times.

Only what has neither given nor written a row raises StaleRouting, so nothing is done twice.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from typing import TYPE_CHECKING, TypeVar

from cratepy import limits
from cratepy.errors import ShardUnavailable, StaleRouting
from cratepy.execution.access.primary_routing import any_opening
from cratepy.execution.access.routing_waits import wait_routing
from cratepy.execution.distributed.unroutable import Unroutable, unroutable_error
from cratepy.execution.jobs import Job
from cratepy.model.plan import CompiledStatement, StatementContext

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

_T = TypeVar("_T")

#: Compiles the statement again, against the newest cluster state without these nodes. Raises what compiling raises.
Recompile = Callable[[CompiledStatement, StatementContext, Collection[str]], Awaitable[CompiledStatement]]


class Rerouting:
    """See the module."""

    def __init__(self, *, cluster: ClusterService, recompile: Recompile | None) -> None:
        self._cluster = cluster
        #: The server's, which alone may import both halves.
        self.recompile = recompile

    async def repeated(
        self,
        job: Job,
        compiled: CompiledStatement,
        context: StatementContext,
        attempt: Callable[[CompiledStatement], Awaitable[_T]],
    ) -> _T:
        """Attempt the statement, again and again while its routing is stale."""
        for _ in range(limits.ROUTING_RETRIES_MAX):
            try:
                return await attempt(compiled)
            except StaleRouting as stale:
                job.materialized.clear()  # The next plan may give other columns.
                with job.scope():
                    compiled = await self._compiled_again(compiled, context, stale)
        raise ShardUnavailable(f"routing kept changing; gave up after {limits.ROUTING_RETRIES_MAX} attempts")

    async def _compiled_again(
        self, compiled: CompiledStatement, context: StatementContext, stale: StaleRouting
    ) -> CompiledStatement:
        """The statement for a cluster state newer than the one it was compiled with. Raises CrateError if none comes."""
        if self.recompile is None or not compiled.may_recompile:
            raise unroutable_error(stale)
        if isinstance(stale, Unroutable) and stale.nodes:
            try:
                return await self.recompile(compiled, context, self._unreachable(stale.nodes))
            except ShardUnavailable:
                pass  # There are no other copies: the master has to do something about it.
        wanted = stale.shards if isinstance(stale, Unroutable) else ()
        is_opening = any_opening(self._cluster.state, wanted)
        if not await wait_routing(
            self._cluster,
            lambda state: state.version > compiled.state_version and not any_opening(state, wanted),
            timeout_s=limits.SHARDS_STARTED_WAIT_S if is_opening else limits.ROUTING_WAIT_S,
        ):
            raise unroutable_error(stale) from stale
        return await self.recompile(compiled, context, ())

    def _unreachable(self, nodes: Collection[str]) -> set[str]:
        """These and all others that this node has no connection to."""
        known, transport = self._cluster.state.nodes, self._cluster.transport
        return {*nodes, *(n for n in known if n != self._cluster.node_id and not transport.connected(n))}
