"""Collects and resets the totals of statements on all nodes, for ``pg_stat_statements``.

The view is needed most when a cluster is in trouble, so a node that cannot answer causes a warning and no error.

A *shape* is a statement without its constants, and ``query_id`` identifies it. Its *totals* are the sums over its
executions, such as their number and time. AL is the privilege to administer the cluster.
"""

from __future__ import annotations

from typing import Final

import msgspec
import trio

from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, PeerUnavailable, RequestTimeout
from cratepy.execution.statement_totals import NodeTotals, StatementTotals
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.state import NodeInfo
from cratepy.model.plan.plans import StatementContext
from cratepy.protocols.node.capabilities import Capability

#: How long ``pg_stat_statements`` and its reset wait for a silent node.
TOTALS_ANSWER_S: Final = 5.0

_READ: Final = "statements/totals"
_RESET: Final = "statements/reset"


class _ReadTotals(msgspec.Struct, frozen=True):
    """Asks for the totals of one user, or of all."""

    user: str | None


class _ResetTotals(msgspec.Struct, frozen=True):
    """See :meth:`StatementTotals.reset`. The reply has no shapes."""

    user_oid: int
    query_id: int


class ClusterTotals:
    """Answers other nodes' requests for this node's totals, and makes such requests."""

    def __init__(self, cluster: ClusterService, local_totals: StatementTotals) -> None:
        self._cluster = cluster
        self._local_totals = local_totals

    def register(self) -> None:
        self._cluster.transport.register(_READ, _ReadTotals, lambda _, request: self._local_totals.copy(request.user))
        self._cluster.transport.register(_RESET, _ResetTotals, lambda _, request: self._reset_own(request))

    async def collect(self, context: StatementContext) -> list[NodeTotals]:
        """Return each node's totals. Without the privilege AL, those are only of the statement's own user."""
        user = None if Access(self._cluster.state.roles, context.user).may("AL") else context.user
        others = await self._ask_others(_READ, _ReadTotals(user), context, "lacks the statements of")
        return [self._local_totals.copy(user), *others]

    async def reset(self, context: StatementContext, *, user_oid: int, query_id: int) -> None:
        """Make all nodes forget the totals of a user and a shape. For either, 0 stands for all."""
        request = _ResetTotals(user_oid, query_id)
        self._reset_own(request)
        await self._ask_others(_RESET, request, context, "was not reset on")

    def _reset_own(self, request: _ResetTotals) -> NodeTotals:
        self._local_totals.reset(user_oid=request.user_oid, query_id=request.query_id)
        return NodeTotals([], 0, 0)

    async def _ask_others(
        self, action: str, request: msgspec.Struct, context: StatementContext, consequence: str
    ) -> list[NodeTotals]:
        """Return the replies of the other nodes, and add a warning to the statement for each that is missing."""
        transport = self._cluster.transport
        replies: list[NodeTotals] = []

        async def ask(node: NodeInfo) -> None:
            warning = f"pg_stat_statements {consequence} node {node.name}"
            if transport.is_connected(node.id) and transport.message_version(node.id) < Capability.STATEMENT_TOTALS:
                context.warnings[f"{warning}, which runs an earlier release"] = None
                return
            try:
                replies.append(
                    await transport.request(node.id, action, request, reply_type=NodeTotals, timeout_s=TOTALS_ANSWER_S)
                )
            except CrateError, PeerUnavailable, RequestTimeout:
                context.warnings[f"{warning}, which did not answer"] = None

        async with trio.open_nursery() as nursery:
            for node in self._cluster.state.nodes.values():
                if node.id != self._cluster.node_id:
                    nursery.start_soon(ask, node)
        return replies
