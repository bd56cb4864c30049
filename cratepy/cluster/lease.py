"""Tracks a node's lease: the time until which its shards cannot have been reassigned without its knowledge.

The lease is computed from the send times of the answered checks between master and followers. A shard gets a new
primary only after the old primary's node has been silent for longer than ``limits.LEASE_S``: a master removes a
follower after three unanswered checks, and followers do not look for a new master any sooner. So a node that recently
reached its master, or a master that recently reached a majority, may serve reads by key without contacting another
node.

A refused or reset connection ends membership immediately on both sides. The lease gives no guarantee in that case, and
needs none, because the process is gone.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping

from cratepy import limits


class Lease:
    """The lease of one node, valid until the time ``until``.

    All times come from one monotonic clock. Update it on the event loop.
    """

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        #: The send time of the oldest unanswered check to each node. A reply may belong to any check since then.
        self._check_sent_at: dict[str, float] = {}
        #: A lower bound on the time at which each node last recognized this one.
        self._confirmed_at: dict[str, float] = {}
        self.until = -math.inf

    def record_check(self, node_id: str, now: float) -> None:
        """Record when a check is sent to the node, unless an earlier check is still unanswered."""
        self._check_sent_at.setdefault(node_id, now)

    def record_reply(self, node_id: str, *, age_s: float = 0.0) -> None:
        """Record that the node recognized this one when the oldest unanswered check was sent, if there is one.

        If the reply comes from the master, ``age_s`` is the time since a majority last confirmed it as master, and the
        recorded time is that much earlier.
        """
        asked = self._check_sent_at.pop(node_id, None)
        if asked is not None:
            self._confirmed_at[node_id] = asked - age_s

    def forget_node(self, node_id: str) -> None:
        """Forget the checks and replies of a node that has disconnected or no longer recognizes this one."""
        self._check_sent_at.pop(node_id, None)
        self._confirmed_at.pop(node_id, None)

    def renew(self, leader_id: str | None, configs: Iterable[tuple[str, ...]]) -> None:
        """Recompute when the lease expires from the replies recorded so far. This may shorten it.

        A ``leader_id`` of None means that there is no master, and ends the lease. ``configs`` are the voting
        configurations; a master needs a majority of each.
        """
        if leader_id is None:
            self.until = -math.inf
        elif leader_id == self._node_id:
            self.until = min(map(self._majority_confirmed_at, configs)) + limits.LEASE_S
        else:
            self.until = self._confirmed_at.get(leader_id, -math.inf) + limits.LEASE_S

    def _majority_confirmed_at(self, voters: tuple[str, ...]) -> float:
        """Return the latest time at which a majority of the voters is known to have recognized this node."""
        heard: Mapping[str, float] = self._confirmed_at
        times = sorted(math.inf if voter == self._node_id else heard.get(voter, -math.inf) for voter in voters)
        return times[(len(times) - 1) // 2] if times else math.inf
