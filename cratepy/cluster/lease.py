"""Tracks a node's lease: the time until which no write is acknowledged that its cluster state would hide from it.

The lease is computed from the send times of the answered checks between master and followers. The master records what
it has granted (:mod:`cratepy.cluster.lease_grants`), and a change that the node has not applied takes effect for
clients only once the lease has ended. So a node that recently reached its master, or a master that recently reached a
majority, may serve reads from its in-sync copies without asking whether they still are.

A reply counts from the send time of the very request that it answers. A frozen process may find a reply in its socket
long after it was sent, and that reply says nothing about a request that the process has sent since it resumed.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final, Literal, NamedTuple

from cratepy import limits

#: The unanswered checks and publications for each peer whose send times a lease keeps. Older replies do not renew it.
LEASE_REQUESTS_MAX: Final = 64


class Request(NamedTuple):
    """Identifies a message whose reply renews the lease."""

    kind: Literal["check", "vote", "publication"]
    #: The number of a check, or the version of a published state.
    number: int = 0
    #: The term of a vote or of a published state.
    term: int = 0


class Lease:
    """The lease of one node, valid until the time ``until``.

    All times come from one monotonic clock. Update it on the event loop.
    """

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        #: The send times of the unanswered requests to each node, oldest first.
        self._sent_at: dict[str, dict[Request, float]] = {}
        #: A lower bound on the time at which each node last recognized this one.
        self._confirmed_at: dict[str, float] = {}
        self.until = -math.inf

    def record_request(self, node_id: str, request: Request, now: float) -> None:
        """Record when a request is first sent to the node."""
        unanswered = self._sent_at.setdefault(node_id, {})
        unanswered.setdefault(request, now)
        if len(unanswered) > LEASE_REQUESTS_MAX:
            del unanswered[next(iter(unanswered))]

    def record_reply(self, node_id: str, request: Request, *, age_s: float = 0.0) -> None:
        """Record that the node recognized this one when the request was sent, unless that request is unknown.

        If the reply comes from the master, ``age_s`` is the time since a majority last confirmed it as master, and the
        recorded time is that much earlier.
        """
        unanswered = self._sent_at.get(node_id, {})
        if request == Request("check"):
            # A node of an earlier version does not say which check it answers, so assume the oldest one.
            sent_at = min((unanswered.pop(sent) for sent in list(unanswered) if sent.kind == "check"), default=None)
        else:
            sent_at = unanswered.pop(request, None)
        if sent_at is not None:
            self._confirmed_at[node_id] = max(self.get_confirmed_at(node_id), sent_at - age_s)

    def get_confirmed_at(self, node_id: str) -> float:
        """Return the latest time at which the node is known to have recognized this one."""
        return self._confirmed_at.get(node_id, -math.inf)

    def forget_node(self, node_id: str) -> None:
        """Forget the requests and replies of a node that has disconnected or no longer recognizes this one."""
        self._sent_at.pop(node_id, None)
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
            self.until = self.get_confirmed_at(leader_id) + limits.LEASE_S

    def _majority_confirmed_at(self, voters: tuple[str, ...]) -> float:
        """Return the latest time at which a majority of the voters is known to have recognized this node."""
        times = sorted(math.inf if voter == self._node_id else self.get_confirmed_at(voter) for voter in voters)
        return times[(len(times) - 1) // 2] if times else math.inf
