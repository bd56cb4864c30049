"""Lets a node that doubts its own health ask its peers about theirs, and about the cluster.

The query and the report are one-way messages, so each travels on a connection that its sender has opened. A report
therefore proves that the two nodes reach each other. Neither message waits for a disk or needs a master.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from cratepy.cluster.transport.coordination_actions import QUERY_ACTION, REPORT_ACTION
from cratepy.cluster.transport.transport import Transport
from cratepy.model.cluster.state import NodeInfo
from cratepy.protocols.node.capabilities import Capability

#: How long a report counts after it has arrived.
HEALTH_REPORT_VALID_S: Final = 2.5


class HealthQuery(msgspec.Struct, frozen=True):
    """Asks for a report, which also says which of the nodes ``node_ids`` are members."""

    #: This includes the address for the answer, because the receiver forgets that of a node which has left.
    sender: NodeInfo
    node_ids: tuple[str, ...]
    #: Makes the receiver probe its disk now, so that its next report has a fresh measurement.
    wants_probe: bool


class HealthReport(msgspec.Struct, frozen=True, kw_only=True):
    """What a node tells a peer about itself."""

    machine_id: str
    is_data: bool = True
    #: The longest recent sync of its disk.
    sync_s: float = 0.0
    has_withdrawn: bool = False
    #: The queried nodes that are members, or None if the sender has no lease and so cannot know.
    members: frozenset[str] | None = None


class PeerReports:
    """Answers the queries of other nodes, and keeps their recent reports."""

    def __init__(
        self, transport: Transport, answer: Callable[[HealthQuery], HealthReport], now: Callable[[], float]
    ) -> None:
        self._transport = transport
        self._answer = answer
        self._now = now
        #: The time of arrival and the latest report of each node.
        self._reports: dict[str, tuple[float, HealthReport]] = {}
        transport.register(QUERY_ACTION, HealthQuery, self._on_query)
        transport.register(REPORT_ACTION, HealthReport, self._on_report)

    def ask(self, node_ids: Iterable[str], query: HealthQuery) -> None:
        """Send the query to those of the peers that understand it."""
        for node_id in filter(self._understands, node_ids):
            self._transport.notify(node_id, QUERY_ACTION, query)

    def list_recent(self) -> dict[str, HealthReport]:
        """Return the reports that still count, by the id of their sender."""
        earliest = self._now() - HEALTH_REPORT_VALID_S
        self._reports = {node_id: entry for node_id, entry in self._reports.items() if entry[0] >= earliest}
        return {node_id: report for node_id, (_, report) in self._reports.items()}

    def is_in_contact(self, node_id: str) -> bool:
        """Return True if the node has reported, or is connected and of a version that cannot report."""
        return node_id in self._reports or (self._transport.is_connected(node_id) and not self._understands(node_id))

    def _understands(self, node_id: str) -> bool:
        return self._transport.message_version(node_id) >= Capability.HEALTH_REPORTS

    def _on_query(self, source: str, query: HealthQuery) -> None:
        self._transport.notify(source, REPORT_ACTION, self._answer(query))

    def _on_report(self, source: str, report: HealthReport) -> None:
        self._reports[source] = self._now(), report
