"""Holds a restarted node back from elections for a moment, so that the voter with the newest state wins.

Normally any majority has every committed state. A node on an older image of its disk and a node that was away do not,
and neither can tell. They therefore wait for the third. The wait is limited, because that one may be gone for good.

A cluster of two machines has a single voter. That one waits for the other machine, and votes for it if it is ahead.

A *pre-vote* is the poll that a node takes before it starts an election. Each answer tells the term and the version of
the last state that its sender has accepted. The coordinator passes those to ``record_answer``.
"""

from __future__ import annotations

from typing import Final

from cratepy.model.cluster.state import ClusterState

#: The rounds of pre-votes for which a restarted node waits for more voters. They take about 3.5 seconds.
RESTART_WAIT_ROUNDS: Final = 5
#: The rounds for which it supports only the newest state. The node with that state may have begun its own wait later.
NEWEST_STATE_ROUNDS: Final = 2 * RESTART_WAIT_ROUNDS + 1


class RestartWait:
    """What a node has heard from the other voters between its start and its first master."""

    def __init__(self, node_id: str, accepted: ClusterState) -> None:
        voters = accepted.coordination.accepted_config if accepted.version else ()
        # A state that an operator has forced on the node names no master, and must not give way to any other.
        self._is_only_voter = voters == (node_id,) and accepted.master_id is not None
        # The only voter waits for the nodes that could become the master, although they have no vote.
        if self._is_only_voter:
            voters = tuple(node.id for node in accepted.nodes.values() if node.is_master_eligible)
        #: The term and version of the state that each other voter has accepted, or None before its first answer.
        self._heard: dict[str, tuple[int, int] | None] = {voter: None for voter in voters if voter != node_id}
        # One voter more than a majority makes up for one that has forgotten. So all of three must answer, or 4 of 5.
        majority = len(voters) // 2 + 1
        self._unheard_max = max(len(voters) - (majority + 1), 0)
        self._round = 0

    @property
    def is_waiting(self) -> bool:
        """True if more voters have yet to answer."""
        return self._round <= RESTART_WAIT_ROUNDS and [*self._heard.values()].count(None) > self._unheard_max

    @property
    def newest(self) -> tuple[int, int]:
        """The term and version that a candidate must have reached to get this node's support."""
        return max(filter(None, self._heard.values()), default=(0, 0))

    def may_nominate(self, node_id: str) -> bool:
        """Return True if this node has to start the election of the other, which has no vote and so starts none."""
        return self._is_only_voter and self._heard.get(node_id) == self.newest

    def begin_round(self) -> None:
        self._round += 1
        if self._round > NEWEST_STATE_ROUNDS:
            self.end()

    def record_answer(self, node_id: str, accepted_at: tuple[int, int]) -> None:
        if node_id in self._heard:
            self._heard[node_id] = accepted_at

    def end(self) -> None:
        """Stop waiting, because there is a master or the time is up."""
        self._heard.clear()
