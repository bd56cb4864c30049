"""Tracks, on the master, which nodes may hold a lease, and so finds the newest *settled* cluster state.

A state is settled once every node that holds a lease (:mod:`cratepy.cluster.lease`) has applied it. From then on no
node answers a read under an older state, so what the state has changed may be acknowledged. The master renews no lease
of a node that lacks the settled state, so a state stays settled.

A node that does not apply a state holds it up until its lease has ended, or until it says that it has given that up.
A closed or refused connection proves nothing, because the node may be alive and may not have noticed.
"""

from __future__ import annotations

import math
from typing import Final

from cratepy import limits
from cratepy.model.cluster.state import ClusterState

#: The master waits this much longer than a lease lasts, because the holder's clock may run slower than its own.
LEASE_MARGIN_S: Final = 0.02


class LeaseGrants:
    """What the master of one term knows about the leases of the other nodes. All times come from one monotonic clock.

    ``inherited_at`` is the latest time from which a lease that an earlier master has granted can count.
    """

    def __init__(self, master_id: str, *, inherited_at: float) -> None:
        self._master_id = master_id
        self._inherited_at = inherited_at
        #: The latest time from which each node's lease can count, if that is not ``inherited_at``.
        self._granted_at: dict[str, float] = {}
        self._applied: dict[str, int] = {}
        #: The version of the last state that this master has committed, and the other nodes that may hold a lease.
        self._committed = 0
        self._holders: frozenset[str] = frozenset()

    def record_commit(self, state: ClusterState) -> None:
        """Record that the master is applying a committed state."""
        self._committed = state.version
        self._holders = frozenset((*state.nodes, *state.coordination.departed)) - {self._master_id}
        self._granted_at = {node_id: at for node_id, at in self._granted_at.items() if node_id in self._holders}
        self._applied = {node_id: version for node_id, version in self._applied.items() if node_id in self._holders}

    def record_grant(self, node_id: str, now: float) -> None:
        """Record that a message which renews the node's lease is being sent."""
        self._granted_at[node_id] = now

    def record_release(self, node_id: str) -> None:
        """Record that the node has said that it has no lease any more."""
        self._granted_at[node_id] = -math.inf

    def record_applied(self, node_id: str, version: int) -> None:
        """Record that the node has applied a state."""
        self._applied[node_id] = max(version, self.get_applied(node_id))

    def get_applied(self, node_id: str) -> int:
        """Return the version of the newest state that the node has applied in this term, or 0."""
        return self._applied.get(node_id, 0)

    def find_settled(self, now: float) -> tuple[int, float]:
        """Return the version of the newest settled state, and when the first lease ends that holds up a newer one."""
        version, ends_at = self._committed, math.inf
        for node_id in self._holders:
            until = self._granted_at.get(node_id, self._inherited_at) + limits.LEASE_S + LEASE_MARGIN_S
            if now < until and (applied := self.get_applied(node_id)) < self._committed:
                version, ends_at = min(version, applied), min(ends_at, until)
        return version, ends_at
