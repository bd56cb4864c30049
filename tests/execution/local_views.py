"""Builds the local view of a node that has nothing to report but what a test gives it."""

from __future__ import annotations

from functools import partial

from cratepy.cluster.clocks.cluster_time import ClockProblems
from cratepy.execution.local_view import LocalView
from cratepy.model.cluster.node_health import HEALTHY

make_local_view = partial(
    LocalView,
    sessions=tuple,
    load_samples=tuple,
    task_statuses=dict,
    clock_problems=ClockProblems,
    missing_nodes=tuple,
    ingest_counts=tuple,
    scheduler=tuple,
    conflicts=tuple,
    data_path="/",
    progress=lambda _job_id: None,
    recoveries=dict,
    disk_problem=lambda: None,
    health=lambda: HEALTHY,
    dangling_tables=tuple,
    kept_names=tuple,
    memory_uses=tuple,
    pending_changes=int,
    transport_connections=int,
    state_reserve_bytes=int,
    snapshot_heads=lambda _repository: (),
    snapshot_verifications=lambda _repository: {},
)
