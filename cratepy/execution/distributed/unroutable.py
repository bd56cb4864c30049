"""Builds the errors for queries that cannot start or continue on the nodes that their plan names.

Each error says what a retry should do and what the client gets if none succeeds. A statement that meets stale routing
is recompiled and retried (see :mod:`cratepy.execution.service`).
"""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.errors import CrateError, NodeUnavailable, ShardUnavailable, StaleRouting
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import Phase


class Unroutable(StaleRouting):
    """A StaleRouting that carries the error for the client in case no newer routing arrives.

    ``shards`` (table uuid, number) were not found; a retry should wait for those that are being opened. ``nodes`` are
    unreachable; a retry can immediately read their shards from copies elsewhere.
    """

    def __init__(self, error: CrateError, *, shards: Sequence[tuple[str, int]] = (), nodes: Sequence[str] = ()) -> None:
        super().__init__(error.message)
        self.error = error
        self.shards = tuple(shards)
        self.nodes = tuple(nodes)


def unroutable_error(stale: StaleRouting) -> CrateError:
    """Return the error for the client when the routing stays stale."""
    return (
        stale.error
        if isinstance(stale, Unroutable)
        else ShardUnavailable(str(stale) or "the routing of a table is stale")
    )


def node_stopping_error(node_name: str) -> NodeUnavailable:
    return NodeUnavailable(f"node [{node_name}] is stopping")


def node_lost_error(node_name: str) -> NodeUnavailable:
    return NodeUnavailable(f"node [{node_name}] disconnected while it worked on the statement")


def shard_failure_error(failure: CrateError, phases: Sequence[Phase], state: ClusterState) -> Exception:
    """Return the exception to raise for a failed or closed shard copy.

    It is a retryable Unroutable if other started copies exist or a table is gone, and otherwise ``failure``. The next
    cluster state says which copy the retry should read.
    """
    tables, sources = state.tables, [source for phase in phases for source in phase.shards]
    may_retry = any(source.table_uuid not in tables for source in sources) or any(
        copy.state == "started" and copy.node_id != source.node_id
        for source in sources
        for number in source.shards
        for copy in tables[source.table_uuid].routing[number].copies
    )
    return Unroutable(failure) if may_retry else failure


def missing_shards_error(node_name: str, missing: Sequence[str], state: ClusterState) -> Unroutable:
    """Return the retryable error for a node that does not hold these shards (``uuid/shard``)."""
    shards = [(uuid, int(number)) for uuid, _, number in (name.rpartition("/") for name in missing)]
    uuid, shard = shards[0]
    table = state.tables.get(uuid)
    name = table.definition.name if table is not None else uuid
    error = ShardUnavailable(f"shard [{name}][{shard}] is not available on node [{node_name}]")
    return Unroutable(error, shards=shards)
