"""Tells all nodes what is wrong with each node's audit log, so that any of them can answer ``sys.checks``.

A node sends its problem when that changes, and repeats it while it lasts. The others forget one that is not repeated.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.cluster.service import ClusterService
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.clock import Clock

#: How long a node remembers the problem that another has reported.
AUDIT_PROBLEM_KEPT_S: Final = 30.0

AUDIT_PROBLEM: Final = "audit/problem"


class AuditProblem(msgspec.Struct, frozen=True):
    """The sender's problem, which replaces its earlier one. An empty description means that it has none."""

    description: str


class AuditProblems:
    """One node's view of the problems. Any thread may list them; only the event loop changes them."""

    def __init__(self, cluster: ClusterService, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        #: The problem of each node that has one, and the time at which it was reported.
        self._reports: dict[str, tuple[str, float]] = {}

    def start(self) -> None:
        """Register the handler for other nodes' reports."""
        self._cluster.transport.register(AUDIT_PROBLEM, AuditProblem, self._on_report)

    def list_all(self) -> list[str]:
        """Return the problems that the nodes have reported lately, sorted."""
        oldest = self._clock.monotonic() - AUDIT_PROBLEM_KEPT_S
        return sorted(description for description, at in self._reports.values() if at >= oldest)

    def publish(self, description: str) -> None:
        """Send this node's problem to all nodes, unless it has none and has reported none."""
        transport, node_id = self._cluster.transport, self._cluster.node_id
        if description or node_id in self._reports:
            report = AuditProblem(description)
            self._on_report(node_id, report)
            for peer in self._cluster.state.nodes:
                if peer != node_id and transport.message_version(peer) >= Capability.AUDIT_LOG:
                    transport.notify(peer, AUDIT_PROBLEM, report)

    def _on_report(self, source: str, report: AuditProblem) -> None:
        members = self._cluster.state.nodes
        others = {
            node_id: other_report
            for node_id, other_report in self._reports.items()
            if node_id != source and node_id in members
        }
        updated = {source: (report.description, self._clock.monotonic())} if report.description else {}
        self._reports = others | updated
