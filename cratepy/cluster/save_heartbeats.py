"""Keeps checks and leases going while the coordinator waits for its disk.

The coordinator gets no event until its state is durable. A node whose sync takes four seconds would thus look dead,
and a cluster of slow disks would remove all its nodes. Checks change nothing that has to be durable, so they are
answered and sent here meanwhile. Whether a disk is too slow is decided in :mod:`cratepy.cluster.health` alone.

The *coordinator* (``core``) is the state machine of elections. Its *leader* is the master, which sends a
``FollowerCheck`` to each member, and gets a ``LeaderCheck`` from each. Answered checks renew a node's *lease*, the time
for which it may count on its role. The node's driver calls this class while it saves the cluster state.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import Final

from cratepy.cluster.coordination.coordinator import Coordinator
from cratepy.cluster.coordination.messages import (
    FollowerCheck,
    FollowerCheckAnswer,
    LeaderCheck,
    LeaderCheckAnswer,
    Message,
    Saving,
    Send,
)

#: The interval between heartbeats. It is shorter than the time for which a committed publication waits for a node.
SAVE_HEARTBEAT_S: Final = 0.25


class SaveHeartbeats:
    """Chooses the messages to send during a write of the cluster state. It only reads the coordinator."""

    def __init__(self, core: Coordinator) -> None:
        self._core = core
        self.due_at = math.inf
        #: The duration of the present write, counted in heartbeats, so that a pause of the process does not add to it.
        self.saving_s = 0.0
        #: The nodes of whose lost connection the coordinator has not heard yet. It will act on that at once, so no
        #: lease may be renewed by them or for them.
        self.disconnected = Counter[str]()

    def start(self, now: float) -> None:
        self.due_at = now + SAVE_HEARTBEAT_S

    def stop(self) -> None:
        self.due_at, self.saving_s = math.inf, 0.0

    def beat(self, now: float) -> list[Send]:
        """Return the messages that are due: the checks that renew the lease, and a follower's request for patience."""
        self.due_at = now + SAVE_HEARTBEAT_S
        self.saving_s += SAVE_HEARTBEAT_S
        core, term = self._core, self._core.coordination_state.term
        sends = []
        if core.leader_id == core.me.id:
            members = filter(core.leads, core.coordination_state.accepted.nodes)
            sends = [Send(node_id, FollowerCheck(term)) for node_id in members if node_id != core.me.id]
        elif core.leader_id is not None:
            sends = [Send(core.leader_id, LeaderCheck(term)), Send(core.leader_id, Saving())]
        return [send for send in sends if send.target not in self.disconnected]

    def answer(self, source: str, check: LeaderCheck | FollowerCheck, *, is_healthy: bool) -> Message | None:
        """Return the answer to a check, or None if only the coordinator can give it."""
        core, term = self._core, self._core.coordination_state.term
        if not is_healthy:
            return LeaderCheckAnswer(False) if isinstance(check, LeaderCheck) else FollowerCheckAnswer(term, False)
        if check.term != term or source in self.disconnected:
            return None
        if isinstance(check, LeaderCheck):
            return LeaderCheckAnswer(True) if core.leads(source) else None
        return FollowerCheckAnswer(term, True) if core.leader_id == source else None
