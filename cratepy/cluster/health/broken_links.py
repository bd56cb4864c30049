"""Decides on the master which node leaves when followers reach the master but not each other.

Each follower *complains* to the master of the peers that do not answer it. If B and C both complain of D, and D of
both, then D is cut off from the most machines, and is told to leave.

A statement through either node fails if it needs a primary on the other. Once one of them has left, its replicas take
over, and all remaining nodes serve everything. Only the master can choose, because the two cannot talk.

A node that has left returns once it has exchanged messages with the peers that it had lost, or once they have left too,
or the others have no master without it. A table that is created while the link is broken can have its only copies on
both nodes. If neither can leave, their primaries fail the replicas that wait behind the link, until the master places
those on another node.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from typing import Final

import msgspec

from cratepy.cluster.coordination.coordination_state import is_quorum
from cratepy.model.cluster.machines import count_machines, get_machine_id
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_health import find_nodes_with_only_copies
from cratepy.protocols.node.capabilities import Capability

#: Complaints and decisions are repeated every second, and count for this long.
LINK_MESSAGE_VALID_S: Final = 2.5
#: A link counts as broken once it has been reported for this long while both of its nodes answered the master. The
#: other complaints about the same fault arrive meanwhile, and those about a node that was only frozen end.
LINK_CONFIRMATION_S: Final = 1.5


class Complaint(msgspec.Struct, frozen=True):
    """Tells the master which members the sender cannot reach."""

    node_ids: tuple[str, ...]


class LinkDecision(msgspec.Struct, frozen=True):
    """Tells a follower that its links to these nodes are broken, and whether it is the one to leave."""

    node_ids: tuple[str, ...]
    must_leave: bool


class BrokenLinks:
    """The master's record of complaints. It does no I/O."""

    def __init__(self) -> None:
        #: The times of the first and the latest complaint of one node about another.
        self._complaints: dict[tuple[str, str], tuple[float, float]] = {}
        #: The node that was told to leave. No other is chosen until it has left, because it may have the other copies.
        self._leaving: str | None = None

    def record(self, source: str, complaint: Complaint, now: float) -> None:
        for node_id in complaint.node_ids:
            first, _ = self._complaints.get((source, node_id), (now, now))
            self._complaints[source, node_id] = first, now

    def decide(self, state: ClusterState, now: float, is_responsive: Callable[[str], bool]) -> dict[str, LinkDecision]:
        """Return the decisions to send, by node id.

        Complaints that involve a node which does not answer the master are dropped, because the master's ordinary
        checks remove such a node.
        """
        self._complaints = {
            link: (first, latest)
            for link, (first, latest) in self._complaints.items()
            if now - latest <= LINK_MESSAGE_VALID_S and all(n in state.nodes and is_responsive(n) for n in link)
        }
        if not any(latest - first >= LINK_CONFIRMATION_S for first, latest in self._complaints.values()):
            self._leaving = None
            return {}
        unreachable = defaultdict[str, set[str]](set)
        for source, target in self._complaints:
            unreachable[source].add(target)
            unreachable[target].add(source)
        # Choose a node if none has been chosen yet, or if the chosen one has left.
        if self._leaving not in state.nodes:
            self._leaving = choose_node_to_leave(state, unreachable)
        # If a node has to leave, it alone is told. If none can, each is told which of its links are broken.
        return {
            node_id: LinkDecision(tuple(sorted(others)), must_leave=node_id == self._leaving)
            for node_id, others in unreachable.items()
            if self._leaving in (None, node_id) and _understands(state, node_id)
        }


def choose_node_to_leave(state: ClusterState, unreachable: Mapping[str, Collection[str]]) -> str | None:
    """Return the node that is cut off from the most machines, or None if the loss of any would do more harm.

    A node with the only copy of a shard stays, unless most machines cannot reach that copy anyway. Among equals, the
    processes of one machine are chosen one after the other.
    """
    with_only_copies = find_nodes_with_only_copies(state)
    other_machines = count_machines(state.nodes.values()) - 1
    # The number of machines that each node cannot reach.
    broken = {node_id: count_machines(state.nodes[n] for n in others) for node_id, others in unreachable.items()}
    # A candidate has to understand the decision, and the others must still be able to elect a master.
    candidates = [
        node_id
        for node_id in unreachable
        if _understands(state, node_id)
        and is_quorum(state.nodes.keys() - {node_id}, state.coordination.committed_config)
        and (node_id not in with_only_copies or broken[node_id] > max(1, other_machines // 2))
    ]
    return max(candidates, key=lambda n: (broken[n], get_machine_id(state.nodes[n]), n), default=None)


def _understands(state: ClusterState, node_id: str) -> bool:
    """Return True if the node's version knows the message ``LinkDecision``."""
    return state.nodes[node_id].protocol_level >= Capability.HEALTH_REPORTS
