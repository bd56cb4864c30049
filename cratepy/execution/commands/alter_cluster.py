"""Executes ALTER CLUSTER. Each statement returns once the requested action has completed.

Decommissioning has three steps. The node is retired: it loses its vote and, if it is the master, hands over. Its shards
then move away, either all of them or only those without another copy, according to
``cluster.graceful_stop.min_availability``. Finally the node is stopped. The semantics follow CrateDB's ALTER CLUSTER;
STEP DOWN is an extension. The processes of a machine are decommissioned together: when one of them stops for that
reason, their supervisor stops the others.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.allocation.balance import DrainStatus, get_drain_status
from cratepy.cluster.allocation.rerouting import find_node
from cratepy.errors import BadRequest, CrateError, NodeUnavailable, PeerUnavailable, RequestTimeout
from cratepy.execution.results import Result
from cratepy.model.cluster.commands import RetireNodes, RetryFailedShards
from cratepy.model.cluster.machines import find_machine_nodes, get_machine_id, get_machine_name
from cratepy.model.cluster.state import NodeInfo
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import ClusterPlan, StatementContext
from cratepy.shards.primary.primary_routing import newer_than

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: How long a decommissioned node may take to move its shards away; CrateDB's ``cluster.graceful_stop.timeout``.
GRACEFUL_STOP_S: Final = 7200.0
#: How long a decommissioned node may take to leave the cluster.
NODE_STOP_TIMEOUT_S: Final = 60.0
STOP_ACTION = "node/stop"
GC_ACTION = "node/gc"


class StopNode(msgspec.Struct, frozen=True):
    """A request to a decommissioned node to shut down."""


class RemoveDangling(msgspec.Struct, frozen=True):
    """A request to delete the leftover files of dropped tables."""


class Removed(msgspec.Struct, frozen=True):
    """The reply to `RemoveDangling`: the number of dangling tables that the node removed."""

    tables: int


class AlterClusterExecutor:
    """Executes ALTER CLUSTER statements.

    ``value_of`` evaluates a constant expression, and ``remove_dangling`` deletes the files of dropped tables
    on this node.
    """

    def __init__(
        self,
        *,
        cluster: ClusterService,
        value_of: Callable[[Expression, StatementContext], Any],
        remove_dangling: Callable[[], Awaitable[int]],
    ) -> None:
        self._cluster = cluster
        self._value_of = value_of
        self._remove_dangling_here = remove_dangling
        #: Called when this node has been decommissioned. The server sets it to a function that ends the process.
        self.stop_node: Callable[[], None] = _cannot_stop

    def register(self) -> None:
        """Register the transport handlers for stopping this node and removing its dangling tables."""
        self._cluster.transport.register(STOP_ACTION, StopNode, self._on_stop)
        self._cluster.transport.register(GC_ACTION, RemoveDangling, self._on_remove_dangling)

    async def run(self, plan: ClusterPlan, context: StatementContext) -> Result:
        """Execute an ALTER CLUSTER plan and wait for it to complete. Raises CrateError."""
        node = None if plan.node is None else find_node(self._cluster.state, str(self._value_of(plan.node, context)))
        match plan.action:
            case "decommission":
                assert node is not None
                await self._decommission(node)
            case "step_down":
                await self._cluster.step_down(None if node is None else node.id)
            case "retry_failed":
                await self._cluster.submit(RetryFailedShards())
            case _:
                assert plan.action == "gc", plan.action
                return Result(rowcount=await self._remove_dangling())
        return Result(rowcount=1 if plan.action != "retry_failed" else 0)

    async def _remove_dangling(self) -> int:
        """Make every node delete the files of dropped tables, and return the number of table directories removed.

        If a node fails, its CrateError or NodeUnavailable is raised after all other nodes have been asked.
        """
        removed = 0
        failure: CrateError | None = None
        for node_id, node in self._cluster.state.nodes.items():
            try:
                if node_id == self._cluster.node_id:
                    removed += await self._remove_dangling_here()
                    continue
                reply: Removed = await self._cluster.transport.request(
                    node_id, GC_ACTION, RemoveDangling(), reply_type=Removed, timeout_s=limits.DDL_TIMEOUT_S
                )
                removed += reply.tables
            except CrateError as error:
                failure = error
            except PeerUnavailable, RequestTimeout:
                failure = NodeUnavailable(
                    f"node [{node.name}] did not answer; dangling files were deleted on the other nodes"
                )
        if failure is not None:
            raise failure
        return removed

    async def _on_remove_dangling(self, _: str, __: RemoveDangling) -> Removed:
        return Removed(await self._remove_dangling_here())

    async def _decommission(self, node: NodeInfo) -> None:
        """Mark the node's machine as being decommissioned, wait for its shards to move as required, and then stop it.

        The only machine of a cluster is stopped without moving anything. If any step fails, the node returns to normal
        service. Raise BadRequest if a shard cannot move or time runs out, unless ``cluster.graceful_stop.force`` is
        set. For another node, wait until it has left the cluster, and raise CrateError if it does not in time.
        """
        state = self._cluster.state
        if get_machine_id(node) != node.id:
            raise BadRequest(
                f"node [{node.name}] is one process of the machine [{get_machine_name(node)}]: decommission the "
                "machine, or start it with fewer --processes"
            )
        node_ids = {process.id for process in find_machine_nodes(state, node.id)}
        is_forced = state.setting("cluster.graceful_stop.force") is True
        problem = _stuck_shards_message(node, get_drain_status(state, *node_ids))
        if problem is not None and not is_forced:
            raise BadRequest(problem)
        try:
            if len(state.nodes) > len(node_ids):
                await self._retire(node_ids)
                await self._drain(node, node_ids, is_forced=is_forced)
            if self._cluster.node_id in node_ids:
                self.stop_node()
                return
            await self._stop_other(node, node_ids)
        except BaseException:
            # The node stays in the cluster, so return it to normal service.
            with trio.move_on_after(limits.DDL_TIMEOUT_S, shield=True):
                await self._unretire(node_ids)
            raise
        await self._unretire(node_ids)

    async def _stop_other(self, node: NodeInfo, node_ids: set[str]) -> None:
        """Ask another node to stop, and wait until the processes ``node_ids`` of its machine have left the cluster."""
        try:
            await self._cluster.transport.request(
                node.id, STOP_ACTION, StopNode(), timeout_s=limits.JOB_MESSAGE_TIMEOUT_S
            )
        except PeerUnavailable, RequestTimeout:
            logger.info("node %s did not answer the request to stop after decommissioning", node.name)
        try:
            await self._cluster.wait_for(lambda state: node_ids.isdisjoint(state.nodes), timeout_s=NODE_STOP_TIMEOUT_S)
        except RequestTimeout as late:
            raise CrateError(
                f"node [{node.name}] was asked to stop, and is still in the cluster after {NODE_STOP_TIMEOUT_S:g} s"
            ) from late

    async def _retire(self, node_ids: set[str]) -> None:
        """Take the nodes' votes away, and let their shards move to other nodes."""
        await self._cluster.submit(RetireNodes((*self._cluster.state.coordination.retired, *node_ids)))

    async def _unretire(self, node_ids: set[str]) -> None:
        """Return retired nodes to normal service."""
        retired = self._cluster.state.coordination.retired
        await self._cluster.submit(RetireNodes(tuple(known for known in retired if known not in node_ids)))

    async def _drain(self, node: NodeInfo, node_ids: set[str], *, is_forced: bool) -> None:
        """Wait until enough shards have moved off the processes ``node_ids`` of a machine to satisfy
        ``cluster.graceful_stop.min_availability``.

        Unless ``is_forced`` is set, raise BadRequest if a shard cannot move or the timeout expires.
        """
        timeout_ms = self._cluster.state.setting("cluster.graceful_stop.timeout")
        timeout_s = GRACEFUL_STOP_S if timeout_ms is None else float(timeout_ms) / 1000
        with trio.move_on_after(timeout_s):
            while True:
                state = self._cluster.state
                left = get_drain_status(state, *node_ids)
                if not left.shards or node_ids.isdisjoint(state.nodes):
                    return
                if left.stuck and not is_forced:
                    raise BadRequest(_stuck_shards_message(node, left) or "")
                if not node_ids.issubset(state.coordination.retired):  # The node has rejoined in the meantime.
                    await self._retire(node_ids)
                await self._cluster.wait_for(newer_than(state), timeout_s=float("inf"))
        if not is_forced:
            raise BadRequest(
                f"node [{node.name}] still has {len(left.shards)} shards that others lack after {timeout_s:g} s "
                "(cluster.graceful_stop.timeout), and keeps running"
            )

    def _on_stop(self, source: str, _: StopNode) -> None:
        """Stop this node at the request of the node that decommissioned it."""
        logger.info("decommissioned by node %s", source)
        self.stop_node()


def _stuck_shards_message(node: NodeInfo, left: DrainStatus) -> str | None:
    """Return an error message if the node has shards that no other node can take, or None."""
    if not left.stuck:
        return None
    return (
        f"node [{node.name}] has {len(left.stuck)} shards that would be unavailable without it and that no other "
        "node may take, for "
        f"example {left.stuck[0]}. Set cluster.graceful_stop.min_availability to 'none' to stop it all the same"
    )


def _cannot_stop() -> None:
    """Raise BadRequest, for a process that a statement cannot stop."""
    raise BadRequest("this process cannot be stopped by a statement")
