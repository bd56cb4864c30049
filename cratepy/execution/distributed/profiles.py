"""Records the metrics of each EXPLAIN ANALYZE phase on the node that ran it, until the handler node collects them."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator, Sequence
from dataclasses import field
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, PeerUnavailable, RequestTimeout
from cratepy.execution.engine.operator_metrics import PROFILED_DATA_FRAMES, profile_lines
from cratepy.execution.jobs import Operation
from cratepy.model.plan.plans import KeyUpdatePlan, Plan, list_all_forms
from cratepy.model.plan.scanned_tables import list_queries
from cratepy.runtime.clock import Clock, read_processor_seconds
from cratepy.storage.cold.reader import PROFILED_FETCHES, FetchCounts
from cratepy.support.records import dataclass

#: Statements for which a node keeps EXPLAIN ANALYZE metrics.
PROFILES_MAX: Final = 64

PROFILE: Final = "jobs/profile"


class Profile(msgspec.Struct, frozen=True):
    """Both the request for a job's profile (with no lines) and the reply."""

    job_id: str
    lines: tuple[str, ...] = ()
    #: The node's name, and the processor time of its process from the start of its first phase to the end of its last.
    #: Earlier versions send neither.
    node_name: str = ""
    processor_ms: float = 0


@dataclass(slots=True)
class _Record:
    """What this node has measured of one job so far."""

    node_name: str
    began_processor_s: float
    processor_ms: float = 0
    lines: list[str] = field(default_factory=list)


class Profiles:
    """Stores the EXPLAIN ANALYZE output lines of this node's phases, by job. One per node; use it on the event loop."""

    def __init__(self) -> None:
        self._records: dict[str, _Record] = {}

    def register(self, cluster: ClusterService) -> None:
        """Register the request handler that hands over and forgets this node's profile of a job."""
        cluster.transport.register(PROFILE, Profile, lambda _source, asked: self._take(asked.job_id))

    @contextlib.contextmanager
    def measure(self, phase_id: int, node_name: str, operation: Operation, clock: Clock) -> Iterator[None]:
        """Measure the phase that runs in the ``with`` block, and store its profile lines under its job."""
        name = f"{phase_id} on {node_name}"
        record = self._records.setdefault(operation.entry.job_id, _Record(node_name, read_processor_seconds()))
        frames: list[Any] = []
        began, before = clock.monotonic(), PROFILED_DATA_FRAMES.set(frames)
        fetches = FetchCounts()
        earlier_fetches = PROFILED_FETCHES.set(fetches)
        try:
            yield
        finally:
            PROFILED_FETCHES.reset(earlier_fetches)
            PROFILED_DATA_FRAMES.reset(before)
            record.processor_ms = (read_processor_seconds() - record.began_processor_s) * 1000
            lines = record.lines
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
            if len(self._records) > PROFILES_MAX:
                del self._records[next(iter(self._records))]

    async def collect(self, job_id: str, plan: Plan, cluster: ClusterService) -> list[str]:
        """Fetch and return a job's profile lines from all nodes that ran its phases, including this one.

        The nodes then forget them. A node that does not answer gets a line that says so.
        """
        profiles: list[Profile] = []
        queries = list(list_queries(plan.update if isinstance(plan, KeyUpdatePlan) else plan))
        queries += [subplan.plan for query in queries for subplan in query.subplans]
        phases = [phase for query in queries for part in list_all_forms(query) for phase in part.phases]
        for node_id in sorted({node_id for phase in phases for node_id in phase.nodes} - {cluster.node_id}):
            try:
                reply: Profile = await cluster.transport.request(
                    node_id, PROFILE, Profile(job_id), reply_type=Profile, timeout_s=limits.JOB_MESSAGE_TIMEOUT_S
                )
            except PeerUnavailable, RequestTimeout, CrateError:
                reply = Profile(job_id, (f"Node {node_id} gave no figures",))
            profiles.append(reply)
        profiles.append(self._take(job_id))
        return [*(line for profile in profiles for line in profile.lines), *_describe_processor_times(profiles)]

    def _take(self, job_id: str) -> Profile:
        """Remove and return this node's profile of the job."""
        if (record := self._records.pop(job_id, None)) is None:
            return Profile(job_id)
        return Profile(job_id, tuple(record.lines), record.node_name, record.processor_ms)


def _describe_processor_times(profiles: Sequence[Profile]) -> list[str]:
    """Return the lines that show how the work was divided, or none unless several nodes have measured theirs."""
    used = {profile.node_name: profile.processor_ms for profile in profiles if profile.processor_ms}
    if len(used) < 2:
        return []
    busiest = max(used, key=used.__getitem__)
    return [
        "Processor time: " + ", ".join(f"{name}={used[name]:.1f} ms" for name in sorted(used)),
        f"Busiest node: {busiest}, share={used[busiest] / sum(used.values()):.0%}",
    ]
