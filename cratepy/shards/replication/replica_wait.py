"""Measures for how long each replica has kept a write or a refresh waiting without a good reason."""

from __future__ import annotations

from cratepy.cluster.transport.progress import PROGRESS_EXTENSION_MAX_S
from cratepy.shards.replication.link import ReplicaLink


class ReplicaWait:
    """One wait of a primary for its replicas to reach ``seq_no``.

    It remembers when a thin link last explained each replica's delay. If a replica dies after a minute of receiving a
    large batch, there is then still time to mark it stale before the write fails.
    """

    def __init__(self, seq_no: int, now: float) -> None:
        self.seq_no = seq_no
        self.begun = now
        self._excused_at: dict[str, float] = {}

    def measure_silence(self, allocation_id: str, link: ReplicaLink | None, now: float) -> float:
        """Return the seconds that count against a late replica. Call this several times a second."""
        if link is not None and link.is_slowed_by_network and now - self.begun < PROGRESS_EXTENSION_MAX_S:
            self._excused_at[allocation_id] = now
        return now - self._excused_at.get(allocation_id, self.begun)
