"""Finds out whether this node is cut off from the cluster, so that statements do not wait for it in vain.

While there is a master, it removes silent nodes from the cluster state, and that closes the connections to them. A node
without a master gets no such state, and TCP does not notice a frozen process. So this node pings its peers itself once
its lease has ended, and closes the connections of the silent ones: every request and stream to them then fails.

A node is *cut off* if its lease has ended, it has no master, and the peers that answer cannot elect one. During an
election a majority answers, and statements go on waiting for the new master.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from cratepy import limits
from cratepy.cluster.transport.transport import Transport
from cratepy.runtime.background import Task, TaskSupervisor

#: A node without a master closes its connection to a peer that has not answered a ping for this long. Pings begin when
#: the lease ends, so the node knows less than five seconds after its last contact with the master that it is cut off.
SILENT_PEER_S: Final = 2.5


class IsolationMonitor:
    """Detects that this node is cut off from the cluster, and disconnects silent peers.

    Time is counted in checks, so that a pause of this process is not mistaken for the silence of other nodes.
    """

    def __init__(
        self,
        transport: Transport,
        *,
        needs_peers: Callable[[], bool],
        has_master: Callable[[], bool],
        is_quorum: Callable[[Collection[str]], bool],
        on_cut_off: Callable[[], None],
    ) -> None:
        """Store the callbacks. ``needs_peers`` returns True if the node has joined a cluster and has no lease."""
        self._transport = transport
        self._needs_peers = needs_peers
        self._has_master = has_master
        self._is_quorum = is_quorum
        self._on_cut_off = on_cut_off
        self._without_lease_s = 0.0

    @property
    def is_cut_off(self) -> bool:
        """Return True if this node has been without a lease for too long, has no master and cannot reach a quorum."""
        if self._without_lease_s < limits.NO_MASTER_PATIENCE_S or self._has_master():
            return False
        transport = self._transport
        return not self._is_quorum({transport.node_id, *filter(transport.is_reachable, transport.peers)})

    async def run(self, tasks: TaskSupervisor) -> None:
        """Watch whether this node is cut off, until cancelled."""
        await tasks.run_every(Task.ISOLATION_WATCH, limits.ISOLATION_WATCH_S, self._check)

    def _check(self) -> None:
        """Ping the peers if there is no lease, and call ``on_cut_off`` if the node is cut off."""
        is_in_doubt = self._needs_peers()
        is_masterless = is_in_doubt and not self._has_master()
        self._without_lease_s = self._without_lease_s + limits.ISOLATION_WATCH_S if is_in_doubt else 0.0
        for node_id in self._transport.connected_peers if is_in_doubt else ():
            silent_s = self._transport.ping(node_id) * limits.ISOLATION_WATCH_S
            if is_masterless and silent_s >= SILENT_PEER_S:
                self._transport.disconnect(node_id, f"it answered no ping for {silent_s:g} s")
        if self.is_cut_off:
            self._on_cut_off()
