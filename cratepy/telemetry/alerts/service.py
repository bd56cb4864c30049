"""Starts a node's work for rules once the cluster has any. Until then, the code for that is not even loaded."""

from __future__ import annotations

import importlib
import math

import trio

from cratepy.cluster.service import ClusterService
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.runtime.background import Task
from cratepy.statements.session.session import SessionServices
from cratepy.telemetry.alerts.sender_watch import SenderWatch
from cratepy.telemetry.alerts.state_files import StateFiles
from cratepy.telemetry.alerts.store import StateStore
from cratepy.telemetry.ingest.calls import IngestLoad


class RuleService:
    """The background work of rules on one node."""

    def __init__(
        self,
        cluster: ClusterService,
        services: SessionServices,
        load: IngestLoad,
        outside: ExternalAccessPolicy,
        files: StateFiles,
    ) -> None:
        self._cluster = cluster
        self._services = services
        self._load = load
        self._outside = outside
        self._store = StateStore(cluster, self._services.rule_states, files)
        self._watch = SenderWatch(cluster, self._services.clock, load.receipts, files)

    async def run(self) -> None:
        """Evaluate this node's share of the rules until cancelled."""
        self._store.start()
        self._watch.start()
        await self._cluster.tasks.complete(Task.RULE_SCHEDULE, self._load_when_needed)
        from cratepy.telemetry.alerts.schedule import RuleSchedule

        await RuleSchedule(self._cluster, self._services, self._store, self._watch, self._load, self._outside).run()

    async def _load_when_needed(self) -> None:
        await self._cluster.wait_for(lambda state: bool(state.objects_of_kind(RuleGroup)), timeout_s=math.inf)
        await trio.to_thread.run_sync(importlib.import_module, "cratepy.telemetry.alerts.schedule")
