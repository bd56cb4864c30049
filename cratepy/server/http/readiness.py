"""Decides for ``GET /health/ready`` whether a node should receive requests, at the level that a load balancer or an
operator asks for.

Each level includes the ones before it:

- ``joined`` (default): the node serves reads. It has applied a committed state since it started, and it has a master
  unless ``cluster.no_master_block`` allows reads without one.
- ``master``: it knows a master, so it accepts writes and schema changes.
- ``primaries``: every shard has a started primary, so every row can be read.
- ``green``: every table has all its replicas, so ``sys.health`` has nothing YELLOW or RED.

The level ``recovered`` stands beside these. It includes ``master``, and adds that the cluster has recovered from the
node's own restart (:mod:`cratepy.cluster.recovery_watch`).

An unhealthy node is ready at no level, except that one which serves reads without a master stays ``joined``.

The check needs no login, and a proxy makes every caller look local, so a reason never names a table.
"""

from __future__ import annotations

from typing import Final, Protocol

from cratepy.model.cluster.node_health import Impairment, NodeHealth
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_health import table_health

LEVELS: Final = ("joined", "master", "primaries", "green", "recovered")


class ClusterFacts(Protocol):
    """The subset of the cluster service that the readiness check reads."""

    @property
    def is_joined(self) -> bool:
        """Return True once this node has applied a committed cluster state since it started."""

    @property
    def has_recovered(self) -> bool:
        """Return True once the shard copies that were recovering when this node joined are back."""

    @property
    def refuses_reads(self) -> bool:
        """Return True if there is no master, and the node answers no query of a table without one."""

    @property
    def health(self) -> NodeHealth: ...

    @property
    def state(self) -> ClusterState: ...


def unready_reason(cluster: ClusterFacts, level: str) -> str | None:
    """Return the reason why the node is not ready at a level of :data:`LEVELS`, or None if it is ready."""
    wanted = LEVELS.index(level)
    if not cluster.is_joined:
        return "the node has not joined the cluster"
    impairment = cluster.health.impairment
    if impairment is not None and impairment is not Impairment.NO_LEASE:
        return impairment.value
    if cluster.refuses_reads:
        return "no master is known, and cluster.no_master_block refuses reads without one"
    state = cluster.state
    if wanted >= 1 and state.master_id is None:
        return "no master is known"
    if wanted >= 1 and impairment is not None:
        return impairment.value
    if level == "recovered":
        return None if cluster.has_recovered else "shard copies are still being recovered: see sys.allocations"
    if wanted >= 2:
        for table in state.tables.values():
            for shard in table.routing:
                if shard.primary is None and not table.definition.is_hidden:
                    return "a shard has no started primary: see sys.health"
    if wanted >= 3:
        for uuid, table in state.tables.items():
            health = table_health(state, uuid)
            if health.missing_replicas and not table.definition.is_hidden:
                return "a table is missing replicas: see sys.health"
    return None
