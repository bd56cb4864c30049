"""Records the metrics of each EXPLAIN ANALYZE phase on the node that ran it, until the handler node collects them."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, PeerUnavailable, RequestTimeout
from cratepy.execution.engine.operator_metrics import PROFILED_DATA_FRAMES, profile_lines
from cratepy.execution.jobs import Operation
from cratepy.model.plan.plans import KeyUpdatePlan, Plan, list_all_forms
from cratepy.model.plan.scanned_tables import list_queries
from cratepy.runtime.clock import Clock
from cratepy.storage.cold.reader import PROFILED_FETCHES, FetchCounts

#: Statements for which a node keeps EXPLAIN ANALYZE metrics.
PROFILES_MAX: Final = 64

PROFILE: Final = "jobs/profile"


class Profile(msgspec.Struct, frozen=True):
    """Both the request for a job's profile (with no lines) and the reply."""

    job_id: str
    lines: tuple[str, ...] = ()


class Profiles:
    """Stores the EXPLAIN ANALYZE output lines of this node's phases, by job. One per node; use it on the event loop."""

    def __init__(self) -> None:
        self._lines: dict[str, list[str]] = {}

    def register(self, cluster: ClusterService) -> None:
        """Register the request handler that hands over and forgets this node's profile of a job."""
        cluster.transport.register(PROFILE, Profile, lambda _source, asked: self._take(asked.job_id))

    @contextlib.contextmanager
    def measure(self, name: str, operation: Operation, clock: Clock) -> Iterator[None]:
        """Measure the phase that runs in the ``with`` block, and store its profile lines under its job.

        ``name`` says which phase it is, and on which node.
        """
        frames: list[Any] = []
        began, before = clock.monotonic(), PROFILED_DATA_FRAMES.set(frames)
        fetches = FetchCounts()
        earlier_fetches = PROFILED_FETCHES.set(fetches)
        try:
            yield
        finally:
            PROFILED_FETCHES.reset(earlier_fetches)
            PROFILED_DATA_FRAMES.reset(before)
            lines = self._lines.setdefault(operation.entry.job_id, [])
            time = f"time={(clock.monotonic() - began) * 1000:.3f} ms"
            lines.append(
                f"Before phase {name} became a stream: {time}"
                if operation.needs_stream
                else f"Phase {name}: rows={operation.rows_given}, {time}, "
                f"read={operation.rows_read} rows, sent={operation.bytes_sent} bytes"
                + (f", spilled={operation.bytes_spilled} bytes" if operation.bytes_spilled else "")
            )
            if fetches.requests or fetches.cache_hits:
                lines.append(
                    f"Cold partitions: requests={fetches.requests}, fetched={fetches.fetched_bytes} bytes, "
                    f"cache hits={fetches.cache_hits}"
                )
            # A failed phase has no execution plan to read metrics from.
            if not isinstance(sys.exception(), Exception):
                lines += [line for frame in frames for line in profile_lines(*frame)]
            if len(self._lines) > PROFILES_MAX:
                del self._lines[next(iter(self._lines))]

    async def collect(self, job_id: str, plan: Plan, cluster: ClusterService) -> list[str]:
        """Fetch and return a job's profile lines from all nodes that ran its phases, including this one.

        The nodes then forget them. A node that does not answer gets a line that says so.
        """
        lines: list[str] = []
        queries = list(list_queries(plan.update if isinstance(plan, KeyUpdatePlan) else plan))
        queries += [subplan.plan for query in queries for subplan in query.subplans]
        phases = [phase for query in queries for part in list_all_forms(query) for phase in part.phases]
        for node_id in sorted({node_id for phase in phases for node_id in phase.nodes} - {cluster.node_id}):
            try:
                reply: Profile = await cluster.transport.request(
                    node_id, PROFILE, Profile(job_id), reply_type=Profile, timeout_s=limits.JOB_MESSAGE_TIMEOUT_S
                )
            except (PeerUnavailable, RequestTimeout, CrateError):
                lines.append(f"Node {node_id} gave no figures")
            else:
                lines += reply.lines
        return [*lines, *self._take(job_id).lines]

    def _take(self, job_id: str) -> Profile:
        """Remove and return this node's profile of the job."""
        return Profile(job_id, tuple(self._lines.pop(job_id, ())))
