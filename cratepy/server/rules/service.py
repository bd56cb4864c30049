"""Starts a node's work for rules once the cluster has any. Until then, the code for that is not even loaded."""

from __future__ import annotations

import importlib
import math
from pathlib import Path

import trio

from cratepy.cluster.service import ClusterService
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.server.ingest.calls import IngestLoad
from cratepy.server.rules.state_files import StateFiles
from cratepy.server.rules.store import StateStore
from cratepy.server.session.session import SessionServices
from cratepy.storage.io.filesystem import FileSystem


class RuleService:
    """The background work of rules on one node."""

    def __init__(
        self,
        cluster: ClusterService,
        services: SessionServices,
        load: IngestLoad,
        outside: ExternalAccessPolicy,
        *,
        files: FileSystem,
        path: Path,
    ) -> None:
        self._cluster = cluster
        self._services = services
        self._load = load
        self._outside = outside
        self._store = StateStore(cluster, services.rule_states, StateFiles(files, path))

    async def run(self) -> None:
        """Evaluate this node's share of the rules until cancelled."""
        self._store.start()
        await self._cluster.wait_for(lambda state: bool(state.objects_of_kind(RuleGroup)), timeout_s=math.inf)
        await trio.to_thread.run_sync(importlib.import_module, "cratepy.server.rules.schedule")
        from cratepy.server.rules.schedule import RuleSchedule

        await RuleSchedule(self._cluster, self._services, self._store, self._load, self._outside).run()
