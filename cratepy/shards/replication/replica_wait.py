"""Measures for how long each replica has kept a write or a refresh waiting without a good reason.

A primary gives up a replica that stays silent for too long. Time does not count while the delay is *excused*, that is,
explained by a slow network, a slow disk, or a broken link that the master is about to resolve.

A `ReplicaLink` is the primary's connection to one replica. ``find_extra_patience_s`` asks the health monitor how much
longer to wait for a node because of its disk or a broken link.
"""

from __future__ import annotations

from collections.abc import Callable

from cratepy.cluster.health.disk_limits import SYNC_SUSPECT_S
from cratepy.cluster.transport.progress import PROGRESS_EXTENSION_MAX_S
from cratepy.shards.replication.link import ReplicaLink


class ReplicaWait:
    """One wait of a primary for its replicas to reach ``seq_no``.

    It remembers when a link or a disk last explained each replica's delay. If a replica dies after a minute of
    receiving a large batch, there is then still time to mark it stale before the write fails.
    """

    def __init__(self, seq_no: int, now: float, find_extra_patience_s: Callable[[str], float]) -> None:
        self._find_extra_patience_s = find_extra_patience_s
        self.seq_no = seq_no
        self.begun = now
        self._excused_at: dict[str, float] = {}

    def is_excused(self, link: ReplicaLink, now: float) -> bool:
        """Return True if a slow network, a slow disk or a broken link explains the replica's delay so far."""
        waited_s = now - self.begun
        if link.is_slowed_by_network and waited_s < PROGRESS_EXTENSION_MAX_S:
            return True
        # Asking the monitor makes both nodes probe their disks, so a short wait does not ask.
        return SYNC_SUSPECT_S <= waited_s < self._find_extra_patience_s(link.node_id)

    def measure_silence(self, allocation_id: str, link: ReplicaLink | None, now: float) -> float:
        """Return the seconds that count against a late replica. Call this several times a second."""
        if link is not None and self.is_excused(link, now):
            self._excused_at[allocation_id] = now
        return now - self._excused_at.get(allocation_id, self.begun)
