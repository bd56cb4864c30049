"""Names the actions whose requests and replies use the coordination wire, where no bulk data can delay them."""

from __future__ import annotations

from typing import Final

#: The packets of elections, checks and publications, and the goodbye of a node that stops.
PACKET_ACTION: Final = "cluster/coordination"
LEAVE_ACTION: Final = "cluster/leave"
#: Discovery asks a node which others it knows.
PEERS_ACTION: Final = "cluster/peers"
#: A question about a node's health, and its answer.
QUERY_ACTION: Final = "cluster/health_query"
REPORT_ACTION: Final = "cluster/health_report"
#: A node tells the master which peers it cannot reach, and the master announces what it has decided.
COMPLAINT_ACTION: Final = "cluster/unreachable"
DECISION_ACTION: Final = "cluster/link_decision"

COORDINATION_ACTIONS: Final = frozenset(
    {PACKET_ACTION, LEAVE_ACTION, PEERS_ACTION, QUERY_ACTION, REPORT_ACTION, COMPLAINT_ACTION, DECISION_ACTION}
)
