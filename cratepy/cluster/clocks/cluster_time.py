"""Exchanges the readings of the nodes' clocks."""

from __future__ import annotations

from collections.abc import Callable

from cratepy.cluster.clocks.report import ClockReport
from cratepy.cluster.state.node_directory import NodeDirectory
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.clock import Clock


class ClusterTime:
    """What one node knows about the clocks of the cluster."""

    def __init__(self, clock: Clock, directory: NodeDirectory, get_state: Callable[[], ClusterState]) -> None:
        self._clock = clock
        self._directory = directory
        self._get_state = get_state
        self._reports: dict[str, ClockReport | None] = {}

    def make_report(self) -> ClockReport:
        """Return the report for a check or an answer that is sent now."""
        return ClockReport(self._clock.wall_ms())

    def record_report(self, node_id: str, report: ClockReport | None) -> None:
        """Note the report that has just arrived from a node. Nodes of earlier versions send None."""
        self._reports[node_id] = report
