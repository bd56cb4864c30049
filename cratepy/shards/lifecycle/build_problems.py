"""Tells all nodes which shard copies cannot build segments.

Any node can then answer ``sys.checks``, and a primary refuses writes while one of its replicas has no memory for them.
A node sends its whole list when that changes, and repeats it while it is not empty. The others forget a list that is
not repeated. Nothing is stored: a node finds its problems again when it replays its translogs. See
docs/architecture/storage.md#errors-in-building-a-segment.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.clock import Clock
from cratepy.storage.core.build_attempts import BuildProblem

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService
    from cratepy.storage.shard import Shard

#: The copies that cannot build a segment, and that a node reports to the others.
BUILD_PROBLEMS_REPORTED_MAX: Final = 1_000
#: How often a node repeats that report, and how long the others keep one that is not repeated.
BUILD_PROBLEMS_REPEAT_S: Final = 2.0
BUILD_PROBLEMS_KEPT_S: Final = 15.0

BUILD_PROBLEMS: Final = "shard/build_problems"


class CopyProblem(msgspec.Struct, frozen=True, kw_only=True):
    """A shard copy's failure to build segments."""

    node_id: str
    table_uuid: str
    shard: int
    problem: BuildProblem
    #: True if the copy's write buffer cannot take more rows.
    is_full: bool


class ProblemReport(msgspec.Struct, frozen=True):
    """All problems of the sender's copies. They replace the earlier ones."""

    problems: tuple[CopyProblem, ...]


class BuildProblems:
    """One node's view of the cluster's build problems. Any thread may list them; only the event loop changes them."""

    def __init__(self, cluster: ClusterService, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        #: The problems of each node that has any, and the time at which it reported them.
        self._reports: dict[str, tuple[tuple[CopyProblem, ...], float]] = {}

    def start(self) -> None:
        """Register the handler for other nodes' reports."""
        self._cluster.transport.register(BUILD_PROBLEMS, ProblemReport, self._on_report)

    def list_all(self) -> list[CopyProblem]:
        """Return the problems that the nodes have reported lately."""
        oldest = self._clock.monotonic() - BUILD_PROBLEMS_KEPT_S
        return [problem for problems, at in self._reports.values() if at >= oldest for problem in problems]

    def update(self, shards: Sequence[Shard]) -> None:
        """Publish the problems of this node's active copies, and tell each of them whether another copy is full."""
        node_id = self._cluster.node_id
        found = (
            CopyProblem(
                node_id=node_id,
                table_uuid=shard.table_uuid,
                shard=shard.shard,
                problem=problem,
                is_full=problem.kind == "buffer" and shard.is_buffer_full,
            )
            for shard in shards
            for problem in shard.build_problems
        )
        self._publish(tuple(sorted(found, key=lambda problem: not problem.is_full)[:BUILD_PROBLEMS_REPORTED_MAX]))
        full = {
            (problem.table_uuid, problem.shard)
            for problem in self.list_all()
            if problem.is_full and problem.node_id != node_id
        }
        for shard in shards:
            shard.note_other_copies(is_any_full=(shard.table_uuid, shard.shard) in full)

    def _publish(self, problems: tuple[CopyProblem, ...]) -> None:
        """Send this node's problems to all nodes if they have changed or are due to be repeated."""
        transport, node_id, now = self._cluster.transport, self._cluster.node_id, self._clock.monotonic()
        sent, sent_at = self._reports.get(node_id, ((), now))
        if problems != sent or now - sent_at >= BUILD_PROBLEMS_REPEAT_S:
            report = ProblemReport(problems)
            self._on_report(node_id, report)
            for peer in self._cluster.state.nodes:
                if peer != node_id and transport.message_version(peer) >= Capability.BUILD_PROBLEMS:
                    transport.notify(peer, BUILD_PROBLEMS, report)

    def _on_report(self, source: str, report: ProblemReport) -> None:
        members = self._cluster.state.nodes
        reports = {
            node_id: known for node_id, known in self._reports.items() if node_id != source and node_id in members
        }
        self._reports = {**reports, source: (report.problems, self._clock.monotonic())} if report.problems else reports
