"""Tracks the nodes that have left the cluster without being decommissioned.

The cluster state lists only the current members, so each node records in memory the departures that it applies. After
a restart a node still finds the missing voters in the voting configuration, but without their names and times.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Final

from cratepy.model.cluster.machines import is_surplus
from cratepy.model.cluster.state import ClusterState, NodeInfo
from cratepy.runtime.clock import Clock
from cratepy.support.records import dataclass

#: How many departed nodes are remembered, and how long one that does not vote is reported as missing.
MISSING_NODES_MAX: Final = 100
MISSING_NODE_KEPT_MS: Final = 24 * 3_600_000


@dataclass(frozen=True, slots=True)
class MissingNode:
    """A node that should be a member and is not. ``info`` and ``since_ms`` are None if its departure was not seen."""

    id: str
    info: NodeInfo | None = None
    since_ms: int | None = None


class MissingNodeTracker:
    """Records departures on the event loop. :meth:`find_missing` may be called from any thread."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        #: The nodes that have left, with the time of each departure, oldest first.
        self._departures: tuple[tuple[NodeInfo, int], ...] = ()

    def apply(self, old: ClusterState, new: ClusterState) -> None:
        """Record the nodes that have left between two states, and forget those that have returned or been replaced.

        Decommissioned nodes and surplus processes are not recorded. A joining node replaces the departed node with its
        id, or else with its name, or else the oldest with its roles.
        """
        if new.nodes is old.nodes:
            return
        retired = {*old.coordination.retired, *new.coordination.retired}
        left = (node for node in old.nodes.values() if node.id not in new.nodes and node.id not in retired)
        departures = [*self._departures, *((node, self._clock.wall_ms()) for node in left if not is_surplus(node))]
        joined = [node for node in new.nodes.values() if node.id not in old.nodes]
        for key in attrgetter("id"), attrgetter("name"), attrgetter("is_data", "is_master_eligible"):
            for node in list(joined):
                replaced = next((entry for entry in departures if key(entry[0]) == key(node)), None)
                if replaced is not None:
                    departures.remove(replaced)
                    joined.remove(node)
        self._departures = tuple(departures[-MISSING_NODES_MAX:])

    def find_missing(self, state: ClusterState) -> list[MissingNode]:
        """Return the absent voters, and the other nodes that have left within ``MISSING_NODE_KEPT_MS``."""
        coordination = state.coordination
        voters = set(coordination.committed_config) - set(coordination.retired)
        earliest_ms = self._clock.wall_ms() - MISSING_NODE_KEPT_MS
        missing = {node_id: MissingNode(node_id) for node_id in sorted(voters)}
        for node, since_ms in self._departures:
            if node.id in voters or since_ms > earliest_ms:
                missing[node.id] = MissingNode(node.id, node, since_ms)
        return [node for node in missing.values() if node.id not in state.nodes]
